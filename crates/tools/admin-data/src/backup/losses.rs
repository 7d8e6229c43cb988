//! Detects mass deletions, since an operator usually wants to restore to the second before one.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use slotward_replication::Unit;

use super::manifest::Increment;

/// Minimum number of keys deleted in one second to count as a mass deletion.
const KEYS_MIN: u64 = 1000;
/// Factor by which deletions must exceed the baseline: expiry and eviction delete keys all the
/// time.
const BASELINE_FACTOR: u64 = 8;
/// Maximum number of entries per shard and increment.
const LISTED_MAX: usize = 20;
/// Commands that flush or swap databases.
const DATABASE_COMMANDS: &[&str] = &["flushall", "flushdb", "swapdb"];

/// A mass deletion.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Loss {
    /// Unix time in seconds. A restore to this second yields the state before the deletion.
    pub(super) second: i64,
    /// The command.
    pub(super) command: String,
    /// The number of keys in the arguments, if any.
    pub(super) keys: u64,
}

/// Detects mass deletions in a shard's stream.
#[derive(Debug)]
pub(super) struct LossDetector {
    second: i64,
    /// Keys deleted individually in the current second. `baseline` is the moving average.
    removed: u64,
    baseline: u64,
    /// The last second in which a follower emptied a slot.
    emptied_at: Option<i64>,
    found: Vec<Loss>,
}

impl LossDetector {
    /// Creates a detector for a stream that starts in `second`.
    pub(super) fn new(second: i64) -> LossDetector {
        LossDetector { second, removed: 0, baseline: 0, emptied_at: None, found: Vec::new() }
    }

    /// Processes the next unit. A time mark precedes the first command of its second.
    pub(super) fn observe(&mut self, unit: &Unit<'_>) {
        if let Some(second) = unit.timestamp_s {
            self.end_second(second);
        }
        for (db, args) in unit.commands() {
            let Some(name) = args.get(0) else { continue };
            if name.eq_ignore_ascii_case(b"del") || name.eq_ignore_ascii_case(b"unlink") {
                self.removed += args.len() as u64 - 1;
            } else if slotward_regions::is_empty_command(args) {
                // A flush arrives slot by slot. Only the time before the first slot restores all keys.
                if self.emptied_at.replace(self.second).is_some_and(|last| self.second - last <= 1)
                {
                    continue;
                }
                let command = "A flush or copy from the primary region".to_owned();
                self.record(Loss { second: self.second, command, keys: 0 });
            } else if let Some(name) =
                DATABASE_COMMANDS.iter().find(|known| name.eq_ignore_ascii_case(known.as_bytes()))
            {
                let database =
                    if *name == "flushdb" { format!(" in database {db}") } else { String::new() };
                let command = format!("{}{database}", name.to_uppercase());
                self.record(Loss { second: self.second, command, keys: 0 });
            }
        }
    }

    fn end_second(&mut self, next: i64) {
        let removed = std::mem::take(&mut self.removed);
        if removed >= KEYS_MIN && removed > BASELINE_FACTOR * self.baseline {
            self.record(Loss { second: self.second, command: "DEL".to_owned(), keys: removed });
        }
        self.baseline = (self.baseline * 7 + removed) / 8;
        self.second = next;
    }

    fn record(&mut self, loss: Loss) {
        if self.found.len() < LISTED_MAX && !self.found.contains(&loss) {
            self.found.push(loss);
        }
    }

    /// Returns the deletions detected since the last call.
    pub(super) fn take(&mut self) -> Vec<Loss> {
        std::mem::take(&mut self.found)
    }
}

/// Formats the increments' mass deletions, one line per second and command, oldest first.
pub(super) fn list(increments: &[Increment]) -> Vec<String> {
    let mut by_second: BTreeMap<(i64, &str), (usize, u64)> = BTreeMap::new();
    let segments = increments.iter().flat_map(|increment| &increment.shards);
    for loss in segments.flat_map(|segment| &segment.losses) {
        let (shards, keys) = by_second.entry((loss.second, &loss.command)).or_default();
        *shards += 1;
        *keys += loss.keys;
    }
    let line = |((second, command), (shards, keys)): (&(i64, &str), &(usize, u64))| {
        let time = Timestamp::from_second(*second).ok()?;
        let keys = if *keys > 0 { format!(" of {keys} keys") } else { String::new() };
        let plural = if *shards == 1 { "" } else { "s" };
        Some(format!("{command}{keys} on {shards} shard{plural}; before it: --to-time {time}"))
    };
    by_second.iter().filter_map(line).collect()
}

#[cfg(test)]
mod tests {
    use slotward_replication::{StreamLimits, StreamParser};
    use slotward_resp::encode_command;
    use slotward_types::ReplOffset;

    use super::super::manifest::LogSegment;
    use super::*;

    fn detect(lines: &[&str]) -> Vec<Loss> {
        let limits = StreamLimits { databases: u16::MAX, annotated: false };
        let mut parser = StreamParser::new(ReplOffset(0), 0, limits);
        let mut bytes = Vec::new();
        for line in lines {
            let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
            encode_command(&mut bytes, words);
        }
        parser.feed(&bytes);
        let mut lookout = LossDetector::new(1);
        while let Some(unit) = parser.next_unit().unwrap() {
            lookout.observe(&unit);
        }
        lookout.take()
    }

    fn loss(second: i64, command: &str, keys: u64) -> Loss {
        Loss { second, command: command.to_owned(), keys }
    }

    #[test]
    fn flushes_are_detected_with_their_second() {
        let lines = [
            "flushall",
            "PING 5",
            "SET a 1",
            "SELECT 3",
            "MULTI",
            "FLUSHDB ASYNC",
            "EXEC",
            "PING 6",
        ];
        assert_eq!(detect(&lines), [loss(1, "FLUSHALL", 0), loss(5, "FLUSHDB in database 3", 0)]);
    }

    #[test]
    fn a_flush_from_the_primary_is_listed_at_its_start() {
        let empty = "SLOTWARD EMPTY a ALL";
        let found = detect(&["PING 5", empty, "PING 6", empty, "PING 7", empty, "PING 9", empty]);
        assert_eq!(Vec::from_iter(found.iter().map(|loss| loss.second)), [5, 9]);
    }

    #[test]
    fn deletions_above_baseline_are_detected() {
        let delete = |count: usize| format!("DEL{}", " k".repeat(count));
        let (many, few) = (delete(600), delete(400));
        let lines = ["PING 5", &many, &many, "PING 6", &few, &few, "PING 7"];
        assert_eq!(detect(&lines), [loss(5, "DEL", 1200)]);
        // A cache whose keys expire constantly.
        let mut lines = Vec::new();
        let marks: Vec<String> = (0..60).map(|second| format!("PING {second}")).collect();
        marks.iter().for_each(|mark| lines.extend([mark.as_str(), &many, &many]));
        assert_eq!(
            detect(&lines),
            [loss(0, "DEL", 1200)],
            "the first second has nothing to compare with"
        );
    }

    #[test]
    fn list_merges_shards_per_second() {
        let segment = |losses| LogSegment { losses, ..LogSegment::default() };
        let shards = vec![
            segment(vec![loss(7, "FLUSHALL", 0), loss(5, "DEL", 1000)]),
            segment(vec![loss(7, "FLUSHALL", 0)]),
        ];
        assert_eq!(
            list(&[Increment { shards, ..Increment::default() }]),
            [
                "DEL of 1000 keys on 1 shard; before it: --to-time 1970-01-01T00:00:05Z",
                "FLUSHALL on 2 shards; before it: --to-time 1970-01-01T00:00:07Z",
            ]
        );
    }
}
