//! Node-level commands: table rows and handlers, one module per family.

mod acl;
mod aof;
pub mod backup;
mod client;
mod client_filter;
mod cluster;
mod cluster_keys;
mod cluster_pubsub;
mod config;
mod connection;
mod debug;
mod debug_benchmark;
mod debug_data;
mod debug_digest;
mod feed;
mod foreign_moves;
pub mod info;
mod info_value;
mod key_counts;
mod keyspace;
mod lolwut;
mod member_login;
mod membership;
mod memory;
mod memory_doctor;
mod migrate;
pub mod module;
mod observe;
mod persistence;
mod proxy;
mod pubsub;
mod recall;
mod recovery;
mod replication;
mod scan;
mod script;
mod series;
mod server;
mod setslot;
mod slot_moves;
mod slot_stats;
mod slotward;
mod tracking;
mod transaction;
mod user_stats;

use slotward_node::execution::call::NodeCommand;
use slotward_node::execution::rows::{ADMIN, ANYTIME, NODE, container, db_index, help, row};

/// The Slotward version.
const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The rows of all command families.
pub fn all() -> Vec<&'static [NodeCommand]> {
    vec![
        connection::COMMANDS,
        client::COMMANDS,
        transaction::COMMANDS,
        keyspace::COMMANDS,
        scan::COMMANDS,
        series::COMMANDS,
        server::COMMANDS,
        persistence::COMMANDS,
        memory::COMMANDS,
        migrate::COMMANDS,
        module::COMMANDS,
        lolwut::COMMANDS,
        config::COMMANDS,
        debug::COMMANDS,
        cluster::COMMANDS,
        foreign_moves::COMMANDS,
        slotward::COMMANDS,
        acl::COMMANDS,
        observe::COMMANDS,
        pubsub::COMMANDS,
        replication::COMMANDS,
        script::COMMANDS,
    ]
}
