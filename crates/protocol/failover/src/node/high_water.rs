//! Tracks the log offset that all of a master's possible successors have acknowledged.

use std::collections::BTreeMap;

use slotward_topology::Member;
use slotward_types::{Epoch, ReplOffset};

use crate::plant::{Plant, planted};

/// The mark of a master without a possible successor. No write waits for it.
const UNLIMITED: ReplOffset = ReplOffset(u64::MAX);

/// The high-water mark: any promoted replica has the log up to this offset.
///
/// Maintained by the data plane, which receives acknowledgements first. The state machine decides
/// which replicas count ([`NodeEffect::Await`]).
///
/// [`NodeEffect::Await`]: super::NodeEffect::Await
#[derive(Debug, Default)]
pub struct HighWater {
    epoch: Epoch,
    required_replicas: Vec<Member>,
    acked_offsets: BTreeMap<Member, ReplOffset>,
}

impl HighWater {
    /// Sets the replicas whose acknowledgements are required. A new epoch discards all earlier
    /// acknowledgements (rule 8).
    pub fn set_required(&mut self, epoch: Epoch, members: Vec<Member>) {
        if epoch != self.epoch {
            self.epoch = epoch;
            self.acked_offsets.clear();
        }
        self.required_replicas = members;
    }

    /// Records an acknowledgement received on a link of this epoch. It counts only for its sender.
    pub fn on_ack(&mut self, epoch: Epoch, from: Member, offset: ReplOffset) {
        if epoch == self.epoch {
            let acked = self.acked_offsets.entry(from).or_default();
            *acked = offset.max(*acked);
        }
    }

    /// The epoch whose acknowledgements count.
    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// The replicas whose acknowledgements are required.
    pub fn required_replicas(&self) -> &[Member] {
        &self.required_replicas
    }

    /// The lowest offset acknowledged by the required replicas, or the highest possible offset if
    /// there are none. Decreases when a lagging replica starts to join.
    pub fn mark(&self) -> ReplOffset {
        let acked = |member| self.acked_offsets.get(member).copied().unwrap_or(unacked_offset());
        self.required_replicas.iter().map(acked).min().unwrap_or(UNLIMITED)
    }
}

/// The offset assumed for a replica that has not acknowledged in this epoch. What it told an
/// earlier master may refer to writes that this one lacks (rule 8).
fn unacked_offset() -> ReplOffset {
    if planted(Plant::InheritedHighWater) { UNLIMITED } else { ReplOffset(0) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use slotward_types::{Incarnation, NodeId};

    #[test]
    fn mark_is_the_lowest_ack_of_this_epoch() {
        let member =
            |id| Member { node: NodeId::from_bytes([id; 20]), incarnation: Incarnation(1) };
        let (a, b) = (member(1), member(2));
        let mut water = HighWater::default();
        water.set_required(Epoch(3), vec![]);
        assert_eq!(water.mark(), UNLIMITED, "no replica may be promoted");
        water.on_ack(Epoch(3), a, ReplOffset(10));
        water.set_required(Epoch(3), vec![a, b]);
        assert_eq!(water.mark(), ReplOffset(0), "b has not reported");
        water.on_ack(Epoch(3), b, ReplOffset(7));
        water.on_ack(Epoch(3), b, ReplOffset(5));
        assert_eq!(water.mark(), ReplOffset(7), "what was held is held");
        water.on_ack(Epoch(2), b, ReplOffset(20));
        assert_eq!(water.mark(), ReplOffset(7), "a report from another epoch");
        water.set_required(Epoch(4), vec![a]);
        assert_eq!(water.mark(), ReplOffset(0), "a new epoch inherits nothing");
    }
}
