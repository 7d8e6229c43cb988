//! The number of voters, of which a master's lease needs a majority.
//!
//! A sentinel with an outdated or empty membership must not shrink that majority. But after the
//! group has really shrunk, a majority of the old number may need every remaining sentinel.

use slotward_types::Millis;

use crate::message::Ack;

/// Rises at once, and falls only to the count of the newest membership.
#[derive(Debug)]
pub(super) struct VoterCount {
    count: u32,
    /// The version and the count of the newest membership that any sentinel has reported.
    newest: (u64, u32),
    /// The last time that a sentinel reported another membership than that.
    disputed_at: Millis,
}

impl VoterCount {
    pub(super) fn new(count: u32) -> VoterCount {
        VoterCount { count, newest: (0, count), disputed_at: Millis(0) }
    }

    pub(super) fn majority(&self) -> usize {
        self.count as usize / 2 + 1
    }

    /// `promise` is the time for which an acknowledgement counts.
    pub(super) fn on_ack(&mut self, now: Millis, ack: &Ack, promise: Millis) {
        self.count = self.count.max(ack.voters);
        // A sentinel without a group grants no lease. One of version 0.5 reports version 0.
        if ack.voters == 0 {
            return;
        }
        if ack.members_version == 0 || ack.members_version != self.newest.0 {
            self.newest = self.newest.max((ack.members_version, ack.voters));
            self.disputed_at = now;
        } else if now.since(self.disputed_at) > promise {
            // The acknowledgements of former voters have expired, so all that count are from
            // voters of this membership.
            self.count = ack.voters;
        }
    }
}

#[cfg(test)]
mod tests {
    use slotward_topology::Features;
    use slotward_types::Incarnation;

    use super::*;
    use crate::message::SentinelId;

    /// The majority after acknowledgements of (time, version, voters), for a node with five seeds.
    fn majority_after(acks: &[(u64, u64, u32)]) -> usize {
        let mut count = VoterCount::new(5);
        for &(now, members_version, voters) in acks {
            let ack = Ack {
                sentinel: SentinelId(1),
                voters,
                members_version,
                incarnation: Incarnation(1),
                seq: 1,
                lease: None,
                features: Features::ALL,
                leader_topology: None,
            };
            count.on_ack(Millis(now), &ack, Millis(1000));
        }
        count.majority()
    }

    #[test]
    fn the_majority_falls_only_once_all_sentinels_agree() {
        for (why, acks, want) in [
            ("it rises at once", &[(5000, 9, 7)][..], 4),
            ("earlier acknowledgements still count", &[(5000, 9, 3), (6000, 9, 3)], 3),
            ("the group has shrunk", &[(5000, 9, 3), (6001, 9, 3)], 2),
            ("a former voter still acknowledges", &[(5000, 9, 3), (5900, 4, 5), (6001, 9, 3)], 3),
            ("a restored directory", &[(5000, 9, 5), (5001, 2, 1), (9000, 2, 1)], 3),
            ("an older version", &[(5000, 0, 3), (9000, 0, 3)], 3),
            ("an empty sentinel", &[(5000, 9, 3), (5900, 0, 0), (6001, 9, 3)], 2),
        ] {
            assert_eq!(majority_after(acks), want, "{why}");
        }
    }
}
