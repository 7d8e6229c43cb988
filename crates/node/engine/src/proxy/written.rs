//! The shards that a client has written to, for `WAIT` and `WAITAOF`.

use slotward_topology::{Member, ShardId, Topology};
use slotward_types::{Epoch, NodeId};

struct Written {
    master: NodeId,
    /// The master and epoch of the oldest write that no wait has confirmed.
    unconfirmed: Option<(Member, Epoch)>,
}

/// The masters that have accepted a client's writes.
#[derive(Default)]
pub(super) struct WrittenShards(Vec<Written>);

impl WrittenShards {
    /// `topology` must not be newer than the write.
    pub(super) fn record(&mut self, topology: &Topology, master: NodeId) {
        let current =
            || Some((topology.nodes.get(&master)?.member(), topology.shard_of(master)?.epoch));
        match self.0.iter_mut().find(|written| written.master == master) {
            Some(written) => written.unconfirmed = written.unconfirmed.or_else(current),
            None => self.0.push(Written { master, unconfirmed: current() }),
        }
    }

    pub(super) fn contains(&self, topology: &Topology, shard: ShardId) -> bool {
        self.0
            .iter()
            .any(|written| topology.shard_of(written.master).is_some_and(|own| own.id == shard))
    }

    /// Whether a failover or restart may have discarded a write. The new master's replicas would
    /// acknowledge a log without it.
    pub(super) fn may_be_lost(&self, topology: &Topology) -> bool {
        self.0.iter().filter_map(|written| written.unconfirmed).any(|(master, epoch)| {
            let promotions = topology.shards.values().flat_map(|shard| &shard.takeovers);
            let shard = topology.shard_of(master.node);
            let mut later = promotions
                .filter(|promotion| {
                    promotion.epoch > epoch
                        && (promotion.from == master
                            || shard.is_some_and(|shard| shard.takeovers.contains(promotion)))
                })
                .peekable();
            match later.peek() {
                Some(_) => {
                    later.any(|promotion| !promotion.cut.exact || promotion.cut.lost_bytes() > 0)
                }
                None => {
                    topology.nodes.get(&master.node).is_some_and(|node| node.member() != master)
                }
            }
        })
    }

    /// Records that the client knows the outcome of its writes so far.
    pub(super) fn settle(&mut self) {
        self.0.iter_mut().for_each(|written| written.unconfirmed = None);
    }
}
