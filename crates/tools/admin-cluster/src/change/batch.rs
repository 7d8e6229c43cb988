//! Follows the outcome of slot moves, and makes the move after a failed one smaller.

use slotward_resp::Value;

/// After this many moves in a row have succeeded, the next may be twice as large.
const SUCCESSES_TO_GROW: u32 = 3;

/// The largest number of slots for the next move.
#[derive(Debug, Default)]
pub(crate) struct BatchLimit {
    /// `None` until a move has failed.
    slots: Option<usize>,
    successes: u32,
}

impl BatchLimit {
    /// Limits a number of slots.
    pub(crate) fn apply(&self, slots: usize) -> usize {
        self.slots.map_or(slots, |limit| limit.min(slots))
    }

    /// Records that a move of this many slots has failed.
    pub(crate) fn on_failure(&mut self, slots: usize) {
        *self = BatchLimit { slots: Some(slots.div_ceil(2)), successes: 0 };
    }

    /// Records a success. The limit grows again, since a failure may be due to one slot or a failover.
    pub(crate) fn on_success(&mut self) {
        self.successes += 1;
        if self.successes == SUCCESSES_TO_GROW {
            *self = BatchLimit { slots: self.slots.map(|it| it.saturating_mul(2)), successes: 0 };
        }
    }
}

/// A node's reply to `CLUSTER GETSLOTMIGRATIONS`.
#[derive(Debug)]
pub(crate) struct Moves(pub(crate) Value);

impl Moves {
    pub(crate) const COMMAND: &[&str] = &["CLUSTER", "GETSLOTMIGRATIONS"];

    fn all(&self) -> impl DoubleEndedIterator<Item = &Value> {
        self.0.as_array().unwrap_or_default().iter()
    }

    pub(super) fn is_any_running(&self) -> bool {
        self.all().any(is_running)
    }

    /// Keys that the running moves have copied.
    pub(super) fn keys_done(&self) -> i64 {
        let running = self.all().filter(|one| is_running(one));
        running.filter_map(|one| entry(one, "keys_done")?.as_integer()).sum()
    }

    /// Why the latest move has failed, if the node knows.
    pub(super) fn last_error(&self) -> Option<&str> {
        // The newest comes first, which decides within a second.
        let ended = self.all().rev().filter(|one| !is_running(one));
        let latest =
            ended.max_by_key(|one| entry(one, "create_time").and_then(Value::as_integer))?;
        text(latest, "message").filter(|message| !message.is_empty())
    }

    /// The message of an outgoing move that is not in `earlier` and has failed. It may be empty.
    pub(crate) fn failure_since(&self, earlier: &Moves) -> Option<&str> {
        let is_new = |one: &Value| earlier.all().all(|old| text(old, "name") != text(one, "name"));
        let failed = self.all().find(|one| {
            text(one, "operation") == Some("EXPORT")
                && matches!(text(one, "state"), Some("failed" | "cancelled"))
                && is_new(one)
        })?;
        Some(text(failed, "message").unwrap_or_default())
    }
}

fn is_running(one: &Value) -> bool {
    text(one, "state").is_some_and(|state| !matches!(state, "success" | "failed" | "cancelled"))
}

fn text<'v>(map: &'v Value, name: &str) -> Option<&'v str> {
    entry(map, name)?.as_str()
}

fn entry<'v>(map: &'v Value, name: &str) -> Option<&'v Value> {
    let mut pairs = map.as_array()?.as_chunks::<2>().0.iter();
    pairs.find(|pair| pair[0].as_str() == Some(name)).map(|pair| &pair[1])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_halves_down_to_one_slot_and_recovers() {
        let mut limit = BatchLimit::default();
        let mut tried = Vec::new();
        for _ in 0..6 {
            tried.push(limit.apply(10));
            limit.on_failure(limit.apply(10));
        }
        assert_eq!(tried, [10, 5, 3, 2, 1, 1]);
        (0..4 * SUCCESSES_TO_GROW).for_each(|_| limit.on_success());
        assert_eq!(limit.apply(10), 10);
    }

    #[test]
    fn only_a_new_failure_counts() {
        let moves = |states: &[(&str, &str)]| {
            let one = |(name, state): &(&str, &str)| {
                let words = ["name", name, "state", state, "operation", "EXPORT", "message", name];
                Value::Array(words.map(|word| Value::Bulk(word.into())).to_vec())
            };
            Moves(Value::Array(states.iter().map(one).collect()))
        };
        let earlier = moves(&[("old", "cancelled")]);
        for (state, want) in [("migrating", None), ("success", None), ("cancelled", Some("new"))] {
            let now = moves(&[("new", state), ("old", "cancelled")]);
            assert_eq!(now.failure_since(&earlier), want);
        }
    }
}
