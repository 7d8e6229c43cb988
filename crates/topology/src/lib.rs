//! Who owns which slot, and how clients are told.
//!
//! Holds the [`Topology`] (nodes, shards, slots, epochs) as data, the compact [`SlotMap`] that a
//! data node asks for every key, and the replies of `CLUSTER SLOTS|SHARDS|NODES|INFO|…` for a given
//! point of view. Does not decide ownership: log entries do, in `failover`, and their verdicts
//! arrive here as a newer topology. Says nothing about leases: "the map says this slot is mine" is
//! not yet "I may serve it".
//!
//! **Invariant:** a map is replaced by one of a newer version or not at all.

pub mod cluster_nodes;
mod features;
mod lineage;
mod moves;
mod patch;
mod ranges;
pub mod rebalance;
mod redirect;
mod render;
mod slot_map;
mod topology;
mod unmanaged;
mod viewpoint;

pub use features::Features;
pub use lineage::GENERATION_STEP;
pub use moves::{Arrival, MOVES_MAX, Move, MoveId, Moves, OpenSlot};
pub use patch::TopologyPatch;
pub use ranges::{InvalidRange, SlotRanges, to_ranges};
pub use redirect::{CROSS_SLOT, ClusterDown, Route};
pub use render::{BusLink, BusTraffic, Seen, info, links, nodes, replicas, shards, slots};
pub use slot_map::SlotMap;
pub use topology::{
    COMMON_BYTES_MAX, Common, CommonKind, Cut, Health, InSyncSet, InvalidTiming, Liveness, Member,
    Node, NodeHealth, NodeKind, Phase, Places, Shard, ShardId, TAKEOVERS_MAX, Takeover, Timing,
    Topology,
};
pub use unmanaged::{FormerMaster, Released, Unmanaged};
pub use viewpoint::{EndpointType, ForClients, Viewpoint};
