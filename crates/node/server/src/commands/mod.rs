//! The commands that belong to no subsystem: table rows and handlers, one module per family.

mod acl;
mod client;
mod client_filter;
mod cluster_keys;
mod cluster_pubsub;
mod config;
mod connection;
mod debug;
mod debug_benchmark;
mod debug_data;
mod debug_digest;
pub(crate) mod info;
mod key_counts;
mod keyspace;
mod lolwut;
mod memory;
mod memory_doctor;
pub(crate) mod module;
mod observe;
mod proxy;
mod pubsub;
mod scan;
mod script;
mod series;
mod server;
mod slotward;
mod tracking;
mod user_stats;

use slotward_engine::commands::call::NodeCommand;

/// The rows of all command families.
pub(crate) fn all() -> Vec<&'static [NodeCommand]> {
    vec![
        connection::COMMANDS,
        client::COMMANDS,
        keyspace::COMMANDS,
        scan::COMMANDS,
        series::COMMANDS,
        server::COMMANDS,
        memory::COMMANDS,
        module::COMMANDS,
        lolwut::COMMANDS,
        config::COMMANDS,
        debug::COMMANDS,
        slotward::COMMANDS,
        acl::COMMANDS,
        observe::COMMANDS,
        pubsub::COMMANDS,
        script::COMMANDS,
    ]
}
