//! How much of its log a master knows to be held by everybody who may succeed it.

use std::collections::BTreeMap;

use slotward_topology::Member;
use slotward_types::{Epoch, ReplOffset};

use crate::plant::{Plant, planted};

/// The high-water mark: whoever is promoted has the log up to there.
///
/// Kept by the data plane, which hears acknowledgements first; the machine says whose copies count
/// ([`NodeEffect::Await`]).
///
/// [`NodeEffect::Await`]: super::NodeEffect::Await
#[derive(Debug, Default)]
pub struct HighWater {
    epoch: Epoch,
    awaited: Vec<Member>,
    held: BTreeMap<Member, ReplOffset>,
}

impl HighWater {
    /// The master of this epoch needs the copies of these members. Of a new epoch nothing is known
    /// (rule 8).
    pub fn set_awaited(&mut self, epoch: Epoch, members: Vec<Member>) {
        if epoch != self.epoch {
            self.epoch = epoch;
            self.held.clear();
        }
        self.awaited = members;
    }

    /// A replica, on a link of this epoch, acknowledged the log up to here. Each speaks for itself.
    pub fn on_ack(&mut self, epoch: Epoch, from: Member, offset: ReplOffset) {
        if epoch == self.epoch {
            let held = self.held.entry(from).or_default();
            *held = offset.max(*held);
        }
    }

    /// Whose copies count.
    pub fn awaited(&self) -> &[Member] {
        &self.awaited
    }

    /// Up to where all of them hold the log; without end if nobody may succeed the master. It falls when
    /// somebody is to join who lacks some of it.
    pub fn mark(&self) -> ReplOffset {
        let held = |member| self.held.get(member).copied().unwrap_or(unheard());
        self.awaited.iter().map(held).min().unwrap_or(ReplOffset(u64::MAX))
    }
}

/// Of whom nothing was heard in this epoch, nothing is known.
fn unheard() -> ReplOffset {
    if planted(Plant::InheritedHighWater) { ReplOffset(u64::MAX) } else { ReplOffset(0) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use slotward_types::{Incarnation, NodeId};

    #[test]
    fn the_mark_is_what_all_hold_in_this_epoch() {
        let member =
            |id| Member { node: NodeId::from_bytes([id; 20]), incarnation: Incarnation(1) };
        let (a, b) = (member(1), member(2));
        let mut water = HighWater::default();
        water.set_awaited(Epoch(3), vec![]);
        assert_eq!(water.mark(), ReplOffset(u64::MAX), "nobody may succeed");
        water.on_ack(Epoch(3), a, ReplOffset(10));
        water.set_awaited(Epoch(3), vec![a, b]);
        assert_eq!(water.mark(), ReplOffset(0), "b has said nothing");
        water.on_ack(Epoch(3), b, ReplOffset(7));
        water.on_ack(Epoch(3), b, ReplOffset(5));
        assert_eq!(water.mark(), ReplOffset(7), "what was held is held");
        water.on_ack(Epoch(2), b, ReplOffset(20));
        assert_eq!(water.mark(), ReplOffset(7), "another epoch's words");
        water.set_awaited(Epoch(4), vec![a]);
        assert_eq!(water.mark(), ReplOffset(0), "a new epoch inherits nothing");
    }
}
