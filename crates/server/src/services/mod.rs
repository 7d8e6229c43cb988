//! Stateful subsystems of a node, such as ACLs, pub/sub, statistics and client tracking.

pub(crate) mod acl;
pub(crate) mod balance;
pub(crate) mod cached_sockets;
pub(crate) mod client_eviction;
pub(crate) mod clients;
pub(crate) mod defrag;
pub(crate) mod disk_health;
pub(crate) mod eviction;
pub(crate) mod fencing;
pub(crate) mod held_replies;
pub(crate) mod http_port;
pub(crate) mod listening;
pub(crate) mod maintenance;
pub(crate) mod observe;
pub(crate) mod pause;
pub(crate) mod pressure;
pub(crate) mod proxy;
pub(crate) mod pubsub;
pub(crate) mod regions;
pub(crate) mod replica_slots;
pub(crate) mod rollback;
pub(crate) mod stalls;
pub(crate) mod stats;
pub(crate) mod tls;
pub(crate) mod tracking;
pub(crate) mod ttl_sample;
