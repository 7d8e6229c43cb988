//! Export and import of keys as JSON Lines, and deletion or expiry by pattern, for the command line and
//! the console.
//!
//! Works as an ordinary client of a node, a group or a cluster. Files and progress displays belong to
//! the caller.
//!
//! Collections are imported with `RESTORE`, the only command that checks for an existing key and
//! writes a whole value with its TTL in one step.
//!
//! **Invariants:** memory use depends on the largest value, not on the number of keys. A key is
//! imported by one command, so it is complete or untouched. Every omitted key is counted.

mod decode;
mod demand;
mod encode;
mod export;
mod frame;
mod import;
mod memory;
mod migrating;
mod read;
mod reader;
mod record;
mod router;
mod scan;
mod sweep;

pub use export::{ExportCounts, Exporter};
pub use frame::LineParser;
pub use import::{ImportCounts, Importer, Line};
pub use memory::{KEY_OVERHEAD_BYTES, NoRoom, NodeMemory, parse_slot_stats};
pub use router::{Endpoint, Router};
pub use scan::Selection;
pub use sweep::{Action, Sweep, SweepCounts, TtlCondition};

/// Why a transfer stopped.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A connection failed.
    #[error("{0}: {1}")]
    Connection(String, std::io::Error),
    /// A server returned an error reply.
    #[error("{0}")]
    Reply(String),
    /// A line is invalid, or was rejected by a server.
    #[error("line {0}: {1}")]
    Line(u64, String),
    /// A value exceeds [`Endpoint::value_bytes_max`].
    #[error("the value of the key \"{}\" is too large", .0.escape_ascii())]
    TooLarge(Vec<u8>),
    /// The transfer would exceed a master's `maxmemory`.
    #[error(transparent)]
    NoRoom(#[from] NoRoom),
    /// The deployment's state does not allow a complete transfer.
    #[error("{0}")]
    Unavailable(String),
}
