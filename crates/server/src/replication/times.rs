//! Timestamps in the replication log, for point-in-time recovery: `PING <second>`.
//!
//! A timestamp precedes every command read in that second or later. A stream truncated there has
//! every write acknowledged before that second, by this node's clock, and none sent after it began.
//!
//! In a cluster, `PING "slots VERSION;OWNED;IMPORTING"` precedes each timestamp, and the first
//! write after the shard's slots change. It records which keys in the log are valid at that offset.

use std::sync::atomic::{AtomicI64, Ordering};

use parking_lot::Mutex;
use slotward_topology::SlotRanges;
use slotward_types::{Millis, UnixMillis};

use super::Replication;

/// Timestamps are disabled.
const NEVER: i64 = i64::MAX;
/// A promoted replica keeps writing timestamps for this long after its old master's last one.
const INHERITED: Millis = Millis(60_000);

/// The schedule of timestamps.
#[derive(Debug)]
pub(super) struct Times {
    next: AtomicI64,
    until: AtomicI64,
    turn: Mutex<Marks>,
}

#[derive(Debug, Default)]
struct Marks {
    /// The last second in the log.
    second: i64,
    /// The slot ownership marker; empty outside a cluster.
    slots: String,
}

impl Default for Times {
    fn default() -> Self {
        Times { next: AtomicI64::new(NEVER), until: AtomicI64::new(0), turn: Mutex::default() }
    }
}

impl Times {
    /// Enables timestamps at least until `until`.
    fn want(&self, until: UnixMillis) {
        self.until.fetch_max(until.0, Ordering::AcqRel);
        // If disabled, make a timestamp due immediately; otherwise keep the schedule.
        let _other = self.next.compare_exchange(NEVER, 0, Ordering::AcqRel, Ordering::Relaxed);
    }

    /// Whether it is time for a mark.
    #[inline]
    fn is_due(&self, now: UnixMillis) -> bool {
        now.0 >= self.next.load(Ordering::Acquire)
    }

    /// Appends a timestamp unless another thread just did. Every writer that finds one due calls
    /// this before its own append.
    #[cold]
    fn tell(&self, now: UnixMillis, mut append: impl FnMut(&str)) {
        let mut marks = self.turn.lock();
        if !self.is_due(now) {
            return;
        }
        if now.0 > self.until.load(Ordering::Acquire) {
            self.next.store(NEVER, Ordering::Release);
            return;
        }
        let second = now.0.div_euclid(1000);
        if !marks.slots.is_empty() {
            append(&marks.slots);
        }
        if std::mem::replace(&mut marks.second, second) != second {
            append(&second.to_string());
        }
        self.next.store((second + 1) * 1000, Ordering::Release);
    }
}

impl Replication {
    /// Appends a timestamp if due. Call before appending a command read at `now` or earlier.
    #[inline]
    pub(crate) fn tell_time(&self, now: UnixMillis) {
        if self.times.is_due(now) {
            self.times.tell(now, |mark| self.append_signal(&[b"PING", mark.as_bytes()]));
        }
    }

    /// Enables timestamps for this duration. The caller is inside the barrier and may append.
    pub(crate) fn tell_times_for(&self, now: UnixMillis, millis: Millis) {
        self.times.want(UnixMillis(now.0.saturating_add_unsigned(millis.0)));
        self.tell_time(now);
    }

    /// To be called before new slots are served, and before the keys of former ones are removed.
    pub(crate) fn on_slots(&self, version: u64, owned: &SlotRanges, importing: &SlotRanges) {
        let mut marks = self.times.turn.lock();
        marks.slots = format!("slots {version};{owned};{importing}");
        if self.times.next.load(Ordering::Acquire) != NEVER {
            self.times.next.store(0, Ordering::Release);
        }
    }

    /// Records a timestamp from the master, so that this node continues them if promoted.
    pub(super) fn on_second(&self, second: i64) {
        let marks = second.saturating_mul(1000);
        self.times.want(UnixMillis(marks.saturating_add_unsigned(INHERITED.0)));
        self.times.next.store(marks.saturating_add(1000), Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_second_is_told_once_and_only_while_somebody_wants_it() {
        let times = Times::default();
        let mut marks = Vec::new();
        let mut tell = |now| {
            if times.is_due(UnixMillis(now)) {
                times.tell(UnixMillis(now), |second| marks.push(second.parse::<i64>().unwrap()));
            }
        };
        tell(5000);
        times.want(UnixMillis(9000));
        for now in [5100, 5999, 6000, 6000, 5999, 8500, 8999, 9001, 10_000] {
            tell(now);
        }
        times.want(UnixMillis(20_000));
        tell(10_100);
        assert_eq!(marks, [5, 6, 8, 10]);
    }
}
