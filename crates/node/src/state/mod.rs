//! The state that commands share with the tasks of persistence, replication and the cluster.
//!
//! Commands read it and append to the log. The tasks, in the layers above `execution`, drive it.
//! Nothing here knows the node, so the path of a command depends on none of those tasks.

pub mod aof;
pub(crate) mod full_syncs;
pub(crate) mod handover;
pub(crate) mod log_timestamps;
pub(crate) mod master_link;
pub mod moves;
pub mod open_slots;
pub(crate) mod read_order;
pub mod replicas;
pub mod replication;
