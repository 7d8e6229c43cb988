//! Slot ownership, and how it is reported to clients.
//!
//! Contains the [`Topology`] (nodes, shards, slots, epochs), the compact [`SlotMap`] that a data
//! node consults for every key, and the replies of `CLUSTER SLOTS|SHARDS|NODES|INFO|…` as seen from
//! a given node. Ownership is decided by log entries in `failover`; the result arrives here as a
//! newer topology. Leases are out of scope: owning a slot in the map is not sufficient to serve it.
//!
//! **Invariant:** a map is only ever replaced by a newer version.

pub mod cluster_nodes;
mod deployment;
mod features;
mod fitness;
mod lineage;
mod marker;
mod moves;
mod patch;
mod ranges;
pub mod rebalance;
mod redirect;
mod render;
mod reply_cache;
mod safety;
mod slot_map;
pub mod survival;
mod topology;
mod unmanaged;
mod viewpoint;
mod voters;

pub use deployment::{Deployment, DeploymentState, OwnedState, Sharing};
pub use features::{Features, TooOld};
pub use fitness::{Fitness, NodeFacts, Standing};
pub use lineage::GENERATION_STEP;
pub use marker::SlotMarker;
pub use moves::{CommittedMove, MOVES_MAX, Move, MoveId, Moves, OpenSlot};
pub use patch::TopologyPatch;
pub use ranges::{InvalidRange, SlotRanges, to_ranges};
pub use redirect::{CROSS_SLOT, ClusterDown, Route};
pub use render::{BusLink, BusTraffic, TopologyView, info, links, nodes, replicas, shards, slots};
pub use reply_cache::ReplyCache;
pub use safety::{SafetyReport, ShardSettings};
pub use slot_map::SlotMap;
pub use topology::{
    DivergencePoint, Health, InSyncSet, InvalidTiming, Liveness, Member, Node, NodeHealth,
    NodeKind, PROMOTIONS_MAX, Phase, PromotionRecord, SHARED_STATE_BYTES_MAX, Shard, ShardHints,
    ShardId, SharedState, SharedStateKind, Timing, Topology,
};
pub use unmanaged::{FormerMaster, ReleasedGroup, UnmanagedGroups};
pub use viewpoint::{ClientEndpoints, EndpointType, Viewpoint};
pub use voters::{VoterCandidate, choose_voters};
