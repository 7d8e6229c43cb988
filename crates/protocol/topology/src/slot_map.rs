//! Slot routing table for the hot path: one array lookup per key.

use std::sync::Arc;

use slotward_types::{NodeId, Slot};

use crate::SlotRanges;
use crate::redirect::{ClusterDown, Route};
use crate::topology::{Shard, Topology};

/// No shard: the slot is unassigned, or this node is in no shard.
const NO_SHARD: u16 = u16::MAX;

/// One node's view of slot ownership. Immutable: each new topology produces a new map.
#[derive(Debug, Clone)]
pub struct SlotMap {
    topology: Arc<Topology>,
    me: Option<NodeId>,
    /// For each slot, an index into `masters`.
    owners: Box<[u16]>,
    /// Each shard's master. All are present in the topology.
    masters: Vec<NodeId>,
    /// The shard that this node is master of.
    master_of: u16,
    /// The shard that this node is master of in the topology but may not serve yet.
    pending_master_of: u16,
    /// The shard that this node is a replica of.
    replica_of: u16,
    /// Whether every slot has an owner that serves it, or will soon.
    has_full_coverage: bool,
}

impl SlotMap {
    /// Builds the map of `topology` for the node `me`. Before `CLUSTER MEET`, a node sees only its
    /// own slots.
    pub fn new(topology: Arc<Topology>, me: Option<NodeId>) -> Self {
        let mut map = SlotMap {
            owners: vec![NO_SHARD; usize::from(Slot::COUNT)].into_boxed_slice(),
            masters: Vec::new(),
            master_of: NO_SHARD,
            pending_master_of: NO_SHARD,
            replica_of: NO_SHARD,
            has_full_coverage: false,
            me,
            topology: Arc::clone(&topology),
        };
        let is_unjoined = me
            .and_then(|me| topology.nodes.get(&me))
            .is_some_and(|node| node.is_cluster() && !node.met);
        for shard in topology.shards.values() {
            if !is_unjoined || me.is_some_and(|me| shard.members.contains(&me)) {
                map.add_shard(shard);
            }
        }
        map.has_full_coverage = !map.owners.contains(&NO_SHARD);
        map
    }

    fn add_shard(&mut self, shard: &Shard) {
        if !self.topology.nodes.contains_key(&shard.master.node) {
            return;
        }
        let index = u16::try_from(self.masters.len()).expect("fewer shards than slots");
        assert!(index != NO_SHARD, "fewer shards than slots");
        self.masters.push(shard.master.node);
        if self.me.is_some_and(|me| shard.members.contains(&me)) {
            if self.me == Some(shard.master.node) {
                self.master_of = index;
            } else {
                self.replica_of = index;
            }
        }
        for slot in shard.slots.slots() {
            assert_eq!(self.owners[slot.index()], NO_SHARD, "slot {slot} has two owners");
            self.owners[slot.index()] = index;
        }
    }

    /// Marks this node's promotion as incomplete: it serves only what a replica would, and redirects
    /// no client to itself.
    #[must_use]
    pub fn with_pending_promotion(mut self) -> Self {
        self.pending_master_of = std::mem::replace(&mut self.master_of, NO_SHARD);
        self
    }

    /// Marks coverage as incomplete because all members of a slot-owning shard have failed.
    #[must_use]
    pub fn with_lost_shard(mut self) -> Self {
        self.has_full_coverage = false;
        self
    }

    /// Routes a command on this slot. `replica_reads` is set for a read-only command from a
    /// `READONLY` client; `full_coverage` is `cluster-require-full-coverage`.
    #[inline]
    pub fn route(&self, slot: Slot, replica_reads: bool, full_coverage: bool) -> Route<'_> {
        let owner = self.owners[slot.index()];
        if owner == NO_SHARD {
            return Route::Down(ClusterDown::Unassigned);
        }
        if full_coverage && !self.has_full_coverage {
            return Route::Down(ClusterDown::State);
        }
        let is_copy = owner == self.replica_of || owner == self.pending_master_of;
        if owner == self.master_of || (replica_reads && is_copy) {
            return Route::Serve;
        }
        if owner == self.pending_master_of {
            return Route::Down(ClusterDown::State);
        }
        Route::Moved { slot, to: &self.topology.nodes[&self.masters[usize::from(owner)]] }
    }

    /// The master of the shard that owns the slot.
    #[inline]
    pub fn master_for(&self, slot: Slot) -> Option<NodeId> {
        self.masters.get(usize::from(self.owners[slot.index()])).copied()
    }

    /// Whether this node is the master of the shard that owns the slot.
    #[inline]
    pub fn is_mine(&self, slot: Slot) -> bool {
        self.master_of != NO_SHARD && self.owners[slot.index()] == self.master_of
    }

    /// The slots for which [`SlotMap::is_mine`] holds.
    pub fn my_slots(&self) -> SlotRanges {
        let me = self.me.filter(|_| self.master_of != NO_SHARD);
        let shard = me.and_then(|me| self.topology.shard_of(me));
        shard.map(|shard| shard.slots.clone()).unwrap_or_default()
    }

    /// Whether every slot has an owner that serves it, or will soon.
    pub fn is_covered(&self) -> bool {
        self.has_full_coverage
    }

    /// The version of the underlying topology.
    pub fn version(&self) -> u64 {
        self.topology.version
    }

    /// The underlying topology.
    pub fn topology(&self) -> &Arc<Topology> {
        &self.topology
    }

    /// The local node's id.
    pub fn me(&self) -> Option<NodeId> {
        self.me
    }

    /// Returns a map for `topology` if it is newer than the current one.
    #[must_use]
    pub fn rebuild_if_newer(&self, topology: &Arc<Topology>) -> Option<SlotMap> {
        (topology.version > self.version()).then(|| SlotMap::new(Arc::clone(topology), self.me))
    }
}
