//! Tiered storage: loads values for commands, and makes writers wait for free memory.
//!
//! The server's threads offload and compact. See docs/internals/tiering.md.
//!
//! **Invariant:** a command's result never depends on whether its values were prefetched. The keyspace
//! reads any that were not, at the cost of blocking its thread.

mod checks;
mod lookup;
mod placement;
mod spill;
mod streams;
mod waits;

pub(crate) use lookup::hold;
pub use lookup::{lock_briefly, view};
pub(crate) use placement::record_uses;
pub use spill::{Placement, Spill};
pub(crate) use streams::{Prepared, StreamCommand, prepare_to_apply};
pub use waits::Loads;
pub(crate) use waits::ROUNDS_MAX;
