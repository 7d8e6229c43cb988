//! Tiered storage: offloads values, loads them for commands, and compacts the tier.
//!
//! See docs/internals/tiering.md.
//!
//! **Invariant:** a command's result never depends on whether its values were prefetched. The keyspace
//! reads any that were not, at the cost of blocking its thread.

mod checks;
mod compactor;
mod lookup;
mod offloader;
mod placement;
mod streams;
mod waits;

use std::sync::Arc;

use crate::node::Node;

pub(crate) use lookup::hold;
pub(crate) use streams::{Prepared, StreamCommand, prepare_to_apply};
pub use waits::{Loads, prefetch_keys, try_prefetch_keys};
pub(crate) use waits::{wait_for_room, wait_for_values};

/// Opens the tier and starts its threads, if there is a `tier-dir`.
pub fn start(node: &Arc<Node>) -> anyhow::Result<()> {
    node.open_tier()?;
    if node.tier().is_none() {
        return Ok(());
    }
    let spawn = |name: &str, run: fn(&Node)| {
        let node = node.clone();
        std::thread::Builder::new().name(name.into()).spawn(move || run(&node))
    };
    spawn("tier-offload", offloader::run)?;
    spawn("tier-compact", compactor::run)?;
    Ok(())
}
