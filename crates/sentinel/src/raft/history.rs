//! The cluster history: events observed by sentinels, numbered and ordered by the Raft log.
//!
//! ```text
//! entry     Entry::SetCommon { version: Entry::HISTORY_VERSION, payload: JSON array of events }
//! snapshot  JSON array of events, after the topology
//! ```
//!
//! There is no dedicated entry type, because older sentinels would halt on it and stall the group
//! during an upgrade. They read this entry as an update to a stale version, and reject it.
//!
//! **Invariant:** events are in log order, regardless of their timestamps.

use std::collections::VecDeque;
use std::io;

use slotward_failover::{ClusterEvent, Entry};

/// Maximum number of events retained. The oldest are dropped first.
const EVENTS_MAX: usize = 5000;
/// Maximum number of events per log entry.
pub(crate) const BATCH_MAX: usize = 500;
/// Number of event ids reserved for each log entry.
const IDS_PER_ENTRY: u64 = 1000;
const _: () = assert!((BATCH_MAX as u64) < IDS_PER_ENTRY);
/// Maximum clock skew between two sentinels that report the same event.
const CLOCK_SKEW_MS: u64 = 10_000;
/// Number of recent events searched for a duplicate.
const DEDUP_WINDOW: usize = 1000;

/// Builds the log entry for these events.
pub(crate) fn entry(events: &[ClusterEvent]) -> Entry {
    Entry::history(serde_json::to_vec(events).expect("events serialize to JSON"))
}

/// Returns the events of a history entry, or `None` for other entries. An undecodable payload is
/// skipped, since nothing depends on it.
pub(super) fn events_in(entry: &Entry) -> Option<Vec<ClusterEvent>> {
    match entry {
        Entry::SetCommon { version: Entry::HISTORY_VERSION, payload, .. } => {
            Some(serde_json::from_slice(payload).unwrap_or_default())
        }
        _ => None,
    }
}

/// The events, oldest first.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ClusterHistory(VecDeque<ClusterEvent>);

impl ClusterHistory {
    /// Appends the events of a log entry.
    pub(crate) fn add(&mut self, index: u64, events: Vec<ClusterEvent>) {
        let numbered = (index * IDS_PER_ENTRY + 1..).zip(events.into_iter().take(BATCH_MAX));
        self.0.extend(numbered.map(|(id, event)| ClusterEvent { id, ..event }));
        let surplus = self.0.len().saturating_sub(EVENTS_MAX);
        self.0.drain(..surplus);
    }

    /// Whether any sentinel has already recorded this event.
    pub(crate) fn contains(&self, event: &ClusterEvent) -> bool {
        let recent = self.0.iter().rev().take(DEDUP_WINDOW);
        let mut near = recent.filter(|known| known.at_ms.abs_diff(event.at_ms) <= CLOCK_SKEW_MS);
        near.any(|known| known.is_same(event))
    }

    /// Returns the last `count` events since `since_ms` as a JSON array, with the uncommitted ones
    /// at the end.
    ///
    /// Clocks may jump, so all events after the first match are included, regardless of timestamp.
    pub(crate) fn json(&self, uncommitted: &[ClusterEvent], since_ms: u64, count: usize) -> String {
        let all: Vec<&ClusterEvent> =
            self.0.iter().chain(uncommitted).skip_while(|event| event.at_ms < since_ms).collect();
        let shown = &all[all.len().saturating_sub(count)..];
        serde_json::to_string(shown).expect("events serialize to JSON")
    }

    /// Encodes the history for a snapshot.
    pub(super) fn encode(&self) -> io::Result<Vec<u8>> {
        serde_json::to_vec(&self.0).map_err(io::Error::other)
    }

    /// Decodes the history. Snapshots from older versions have none.
    pub(super) fn decode(bytes: &[u8]) -> io::Result<Option<ClusterHistory>> {
        if bytes.is_empty() {
            return Ok(None);
        }
        let events = serde_json::from_slice(bytes)?;
        Ok(Some(ClusterHistory(events)))
    }
}

#[cfg(test)]
mod tests {
    use slotward_failover::EventKind;
    use slotward_topology::Topology;

    use super::*;

    fn event(at_ms: u64, text: &str) -> ClusterEvent {
        ClusterEvent { at_ms, ..ClusterEvent::new(EventKind::Silent, text).with_address("a:1") }
    }

    fn texts(json: &str) -> Vec<String> {
        let events: Vec<ClusterEvent> = serde_json::from_str(json).unwrap();
        events.into_iter().map(|event| event.text).collect()
    }

    #[test]
    fn older_sentinels_reject_a_history_entry() {
        let entry = entry(&[event(1, "x")]);
        assert_eq!(events_in(&entry).unwrap(), [event(1, "x")]);
        let mut topology = Topology::default();
        assert!(slotward_failover::apply(&mut topology, 1, &entry).is_err());
        assert_eq!(topology, Topology::default());
    }

    #[test]
    fn clock_jumps_do_not_affect_order_or_queries() {
        let mut history = ClusterHistory::default();
        history.add(7, vec![event(1000, "a"), event(1_000_000, "ahead")]);
        history.add(9, vec![event(1100, "back"), event(1200, "b")]);
        let uncommitted = [event(1300, "fresh")];
        for (since, count, want) in [
            (0, 9, &["a", "ahead", "back", "b", "fresh"][..]),
            (0, 2, &["b", "fresh"]),
            (1001, 9, &["ahead", "back", "b", "fresh"]),
            (2_000_000, 9, &[]),
        ] {
            assert_eq!(texts(&history.json(&uncommitted, since, count)), want, "since {since}");
        }
        let ids: Vec<u64> = history.0.iter().map(|event| event.id).collect();
        assert_eq!(ids, [7001, 7002, 9001, 9002], "rising");
    }

    #[test]
    fn history_is_bounded_and_round_trips() {
        let mut history = ClusterHistory::default();
        for index in 0..EVENTS_MAX as u64 + 10 {
            history.add(index, vec![event(index, "x")]);
        }
        assert_eq!((history.0.len(), history.0[0].at_ms), (EVENTS_MAX, 10));
        let read = ClusterHistory::decode(&history.encode().unwrap()).unwrap();
        assert_eq!(read, Some(history));
        assert_eq!(ClusterHistory::decode(&[]).unwrap(), None);
    }

    #[test]
    fn duplicate_events_are_detected() {
        let mut history = ClusterHistory::default();
        history.add(1, vec![event(50_000, "has been silent for 1200 ms")]);
        assert!(history.contains(&event(50_020, "has been silent for 1220 ms")));
        assert!(!history.contains(&event(90_000, "has been silent for 1200 ms")), "once more");
        let other = ClusterEvent::new(EventKind::Heard, "").with_address("a:1");
        assert!(!history.contains(&ClusterEvent { at_ms: 50_000, ..other }));
    }
}
