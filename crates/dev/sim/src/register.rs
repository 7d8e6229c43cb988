//! A linearizability checker for a single register.
//!
//! Written values are unique, which reduces the check to intervals (Gibbons and Korach). The
//! operations on one value form its zone, from their earliest end to their latest start. In a
//! forward zone the end comes first. No two forward zones may overlap, and no backward zone may lie
//! entirely inside one.

use std::collections::BTreeMap;

/// A completed operation, or a write with an unknown outcome.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Call {
    /// The value written or read. 0 is the initial value.
    pub(crate) value: u64,
    pub(crate) is_write: bool,
    pub(crate) started_at: u64,
    /// `u64::MAX` if there was no reply.
    pub(crate) ended_at: u64,
}

#[derive(Debug, Clone, Copy)]
struct Zone {
    value: u64,
    first_end: u64,
    last_begin: u64,
}

impl Zone {
    /// Whether this is a forward zone: the register must hold the value from the earliest end to
    /// the latest start.
    fn is_forward(&self) -> bool {
        self.first_end < self.last_begin
    }
}

/// Returns an error if the history is not linearizable.
pub(crate) fn check(calls: &[Call]) -> Result<(), String> {
    let mut zones: BTreeMap<u64, Zone> = BTreeMap::new();
    let mut write_starts: BTreeMap<u64, u64> = BTreeMap::from([(0, 0)]);
    let start = Zone { value: 0, first_end: 0, last_begin: 0 };
    zones.insert(0, start);
    for call in calls.iter().filter(|call| call.is_write) {
        write_starts.insert(call.value, call.started_at);
    }
    for call in calls {
        let Some(&started_at) = write_starts.get(&call.value) else {
            return Err(format!("value {} was read and never written", call.value));
        };
        if call.ended_at < started_at {
            return Err(format!("value {} was read before it was written", call.value));
        }
        let first_end = call.ended_at;
        let last_begin = call.started_at;
        let new = Zone { value: call.value, first_end, last_begin };
        let zone = zones.entry(call.value).or_insert(new);
        zone.first_end = zone.first_end.min(call.ended_at);
        zone.last_begin = zone.last_begin.max(call.started_at);
    }
    let (mut forward, backward): (Vec<Zone>, Vec<Zone>) =
        zones.into_values().partition(Zone::is_forward);
    forward.sort_unstable_by_key(|zone| zone.first_end);
    for pair in forward.windows(2) {
        if pair[1].first_end < pair[0].last_begin {
            return Err(format!(
                "values {} and {} were current at the same time",
                pair[0].value, pair[1].value
            ));
        }
    }
    for zone in backward {
        let index = forward.partition_point(|forward| forward.first_end < zone.last_begin);
        if index > 0 && zone.first_end < forward[index - 1].last_begin {
            let current = forward[index - 1].value;
            return Err(format!("value {} was written while {current} stayed current", zone.value));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(value: u64, started_at: u64, ended_at: u64) -> Call {
        Call { value, is_write: true, started_at, ended_at }
    }

    fn read(value: u64, started_at: u64, ended_at: u64) -> Call {
        Call { value, is_write: false, started_at, ended_at }
    }

    #[test]
    fn only_linearizable_histories_pass() {
        for (why, calls, fine) in [
            ("nothing", vec![], true),
            ("what was written is read", vec![write(1, 10, 20), read(1, 30, 40)], true),
            ("a lost write", vec![write(1, 10, 20), read(0, 30, 40)], false),
            ("a stale read", vec![write(1, 1, 2), write(2, 3, 4), read(1, 5, 6)], false),
            (
                "two at once, either may be last",
                vec![write(1, 10, 30), write(2, 20, 40), read(1, 50, 60)],
                true,
            ),
            (
                "seen new, then old",
                vec![write(1, 1, 2), write(2, 10, u64::MAX), read(2, 20, 30), read(1, 40, 50)],
                false,
            ),
            ("unanswered and never seen", vec![write(1, 10, u64::MAX), read(0, 50, 60)], true),
            ("unanswered and seen", vec![write(1, 10, u64::MAX), read(1, 50, 60)], true),
            ("out of nowhere", vec![read(7, 1, 2)], false),
            ("before it was written", vec![read(1, 1, 2), write(1, 5, 6)], false),
            (
                "an overwritten value is not back",
                vec![write(1, 1, 2), write(2, 3, 4), read(2, 5, 6), write(3, 5, 20), read(1, 7, 8)],
                false,
            ),
        ] {
            assert_eq!(check(&calls).is_ok(), fine, "{why}: {:?}", check(&calls));
        }
    }
}
