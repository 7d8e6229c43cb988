//! Assembles and runs a data node: listeners, workers, timers and the HTTP port.
//!
//! Replies are written after all ready connections have run, because waking a client costs more
//! than several commands.
//!
//! **Invariant:** only this crate knows all subsystems. Nothing below depends on it.

mod commands;
mod connections;
mod defrag;
mod host;
mod http;
mod run;
mod secrets;
mod stop;
mod timers;
mod watchdog;

pub use host::Host;
pub use run::{replay_aof, run};
pub use slotward_allocator::Allocator;
pub use slotward_cluster::control::{
    EmbeddedSentinel, EmbeddedSentinelConfig, GroupCallback, SentinelLauncher,
};

/// The Slotward version.
pub(crate) const VERSION: &str = env!("CARGO_PKG_VERSION");
