//! Cluster history events that this sentinel has observed but that are not committed yet.
//!
//! Every sentinel observes nearly all events. The leader commits them in batches, so that a
//! failover does not wait for them. Followers buffer theirs for a while in case they become the
//! leader.

use std::collections::VecDeque;
use std::time::{SystemTime, UNIX_EPOCH};

use slotward_failover::ClusterEvent;
use slotward_types::Millis;

use crate::raft::{BATCH_MAX, ClusterHistory};

/// Batching delay before events are proposed.
const BATCH_DELAY: Millis = Millis(300);
/// Retention time on a follower. Events do not expire while there is no leader.
const FOLLOWER_RETENTION: Millis = Millis(10_000);
/// Maximum number of pending events. The oldest are dropped first.
const PENDING_MAX: usize = 5000;

/// Events waiting to be committed.
#[derive(Debug, Default)]
pub(super) struct PendingEvents {
    pending: VecDeque<(Millis, ClusterEvent)>,
    /// The events of the in-flight proposal.
    proposed: Vec<(Millis, ClusterEvent)>,
    /// Whether the log may already contain some pending events, from another sentinel or a proposal
    /// with an unknown outcome.
    needs_dedup: bool,
    /// Whether an empty proposal is in flight.
    is_syncing: bool,
    /// Whether the last proposal of this term has been applied, and so everything before it.
    is_caught_up: bool,
    is_leader: bool,
}

impl PendingEvents {
    /// Timestamps and queues an event.
    pub(super) fn add(&mut self, now: Millis, mut event: ClusterEvent) {
        event.at_ms = wall_clock_ms();
        if self.pending.back_mut().is_some_and(|(_, last)| last.try_merge(&event)) {
            return;
        }
        self.pending.push_back((now, event));
        let surplus = self.pending.len().saturating_sub(PENDING_MAX);
        self.pending.drain(..surplus);
    }

    /// Sets the requester on the events of this topology version.
    pub(super) fn set_requester(&mut self, version: u64, requester: &str) {
        let is_of_version = |event: &&mut ClusterEvent| event.version == version;
        let pending = self.pending.iter_mut().map(|(_, event)| event);
        pending.filter(is_of_version).for_each(|event| event.by = Some(requester.to_owned()));
    }

    /// Returns the batch to propose now, if any.
    pub(super) fn next_batch(
        &mut self,
        now: Millis,
        leader: Leader,
        history: impl Fn() -> std::sync::Arc<ClusterHistory>,
    ) -> Option<Vec<ClusterEvent>> {
        let was_leader = std::mem::replace(&mut self.is_leader, leader == Leader::Me);
        match leader {
            Leader::Me => {}
            Leader::Another => {
                self.pending.retain(|(at, _)| now.since(*at) < FOLLOWER_RETENTION);
                return None;
            }
            Leader::Unknown => return None,
        }
        self.needs_dedup |= !was_leader;
        self.is_caught_up &= was_leader;
        let is_due = self.pending.front().is_some_and(|(at, _)| now.since(*at) >= BATCH_DELAY);
        if !is_due || self.is_syncing || !self.proposed.is_empty() {
            return None;
        }
        if self.needs_dedup && !self.is_caught_up {
            // Earlier entries may not be applied yet. Propose an empty one as a barrier.
            self.is_syncing = true;
            return Some(Vec::new());
        }
        if std::mem::take(&mut self.needs_dedup) {
            let history = history();
            self.pending.retain(|(_, event)| !history.contains(event));
        }
        let count = self.pending.len().min(BATCH_MAX);
        self.proposed = self.pending.drain(..count).collect();
        let events = self.proposed.iter().map(|(_, event)| event.clone()).collect::<Vec<_>>();
        (!events.is_empty()).then_some(events)
    }

    /// Handles the outcome of the last proposal. Events that may not be committed are retried.
    pub(super) fn on_proposed(&mut self, is_committed: bool) {
        let proposed = std::mem::take(&mut self.proposed);
        self.is_syncing = false;
        self.is_caught_up = is_committed;
        if !is_committed {
            self.needs_dedup = true;
            proposed.into_iter().rev().for_each(|event| self.pending.push_front(event));
        }
    }

    /// Returns the uncommitted events.
    pub(super) fn uncommitted(&self) -> Vec<ClusterEvent> {
        let all = self.proposed.iter().chain(&self.pending);
        all.map(|(_, event)| event.clone()).collect()
    }
}

/// The group's leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Leader {
    /// This sentinel.
    Me,
    /// Another sentinel.
    Another,
    /// No leader is known.
    Unknown,
}

/// Unix time in milliseconds.
fn wall_clock_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use slotward_failover::EventKind;

    use super::*;

    fn texts(events: Option<Vec<ClusterEvent>>) -> Vec<String> {
        events.unwrap_or_default().into_iter().map(|event| event.text).collect()
    }

    #[test]
    fn each_event_is_committed_once_across_leaders() {
        let silent = |node: &str| ClusterEvent::new(EventKind::Silent, node).with_address(node);
        let mut notes = PendingEvents::default();
        let empty = || Arc::new(ClusterHistory::default());
        notes.add(Millis(0), silent("forgotten"));
        assert_eq!(notes.next_batch(Millis(10_000), Leader::Another, empty), None);
        notes.add(Millis(10_000), silent("a"));
        notes.add(Millis(10_001), silent("b"));
        assert_eq!(notes.next_batch(Millis(10_100), Leader::Unknown, empty), None);
        assert_eq!(
            notes.uncommitted().len(),
            2,
            "they are known although the log has none of them"
        );

        // The previous leader committed "a".
        let known = || {
            let mut history = ClusterHistory::default();
            let at_ms = wall_clock_ms();
            history.add(1, vec![ClusterEvent { at_ms, ..silent("a") }]);
            Arc::new(history)
        };
        assert_eq!(
            notes.next_batch(Millis(10_300), Leader::Me, empty),
            Some(Vec::new()),
            "it is not applied yet"
        );
        notes.on_proposed(true);
        assert_eq!(texts(notes.next_batch(Millis(10_400), Leader::Me, known)), ["b"]);
        notes.add(Millis(10_500), silent("c"));
        assert_eq!(
            notes.next_batch(Millis(11_000), Leader::Me, known),
            None,
            "one after the other"
        );
        notes.on_proposed(false);
        assert_eq!(notes.next_batch(Millis(11_050), Leader::Me, known), Some(Vec::new()));
        notes.on_proposed(true);
        assert_eq!(texts(notes.next_batch(Millis(11_100), Leader::Me, known)), ["b", "c"]);
        notes.on_proposed(true);
        assert!(notes.uncommitted().is_empty());
        // A second event for the same node, under the same leader.
        notes.add(Millis(12_000), silent("a"));
        assert_eq!(texts(notes.next_batch(Millis(13_000), Leader::Me, known)), ["a"]);
    }

    #[test]
    fn an_event_records_its_requester() {
        let mut notes = PendingEvents::default();
        let event = ClusterEvent { version: 7, ..ClusterEvent::new(EventKind::Users, "x") };
        notes.add(Millis(0), event);
        notes.add(Millis(0), ClusterEvent::new(EventKind::Silent, "y"));
        notes.set_requester(7, "alice");
        let requester: Vec<Option<String>> =
            notes.uncommitted().into_iter().map(|event| event.by).collect();
        assert_eq!(requester, [Some("alice".to_owned()), None]);
    }
}
