//! The state that commands share with the tasks of persistence, replication and the cluster.
//!
//! Commands read it and append to the log. The tasks, in the crates above the engine, drive it.
//! Nothing here knows the node, so the path of a command depends on none of those tasks.

pub mod aof;
pub mod copies;
pub mod disk_health;
pub mod fencing;
pub mod http_port;
pub mod listening;
pub mod loading;
pub(crate) mod log_timestamps;
pub mod master_link;
pub mod migration_gate;
pub mod move_reports;
pub mod moves;
pub mod open_slots;
pub(crate) mod read_order;
pub mod regions;
pub mod release_marker;
pub mod replica_slots;
pub mod replicas;
pub mod replication;
pub mod saves;
pub mod shutdown;
pub mod snapshot_size;
pub mod stalls;
pub mod tier;
pub mod tls;
