//! What a node knows about its clients, whichever worker serves them: the registry, their users and
//! buffers, Pub/Sub, tracking and statistics. Nothing here runs a command.
//!
//! A Pub/Sub message is encoded once for all workers, and a channel's messages are totally ordered. A
//! user's connections share one account, so ACL changes apply from the next command.

pub mod acl;
pub mod balance;
pub mod client_buffers;
pub mod client_eviction;
pub mod default_client_limit;
pub mod feeds;
pub mod held_replies;
pub mod maintenance;
pub mod observe;
pub mod pause;
pub mod proxy;
pub mod pubsub;
pub mod registry;
pub mod reserved_connections;
pub mod secret_record;
pub mod stats;
pub mod totals;
pub mod tracking;
