//! Sends a snapshot and then the changes since, with memory only for what is in flight.
//!
//! Full syncs, backups, slot moves and regions' copies all have these two parts. The snapshot's output
//! goes through an [`Outbox`], and the changes wait in a [`Backlog`]. Both put what the receiver cannot
//! take yet into a spool on disk. `docs/internals/replication.md` has the reasons.

mod backlog;
mod outbox;

pub use backlog::{Backlog, BacklogError, BacklogStatus, ChangeReader, Next};
pub use outbox::Outbox;

/// The size in which snapshots and changes are passed on.
pub const CHUNK_BYTES: usize = 256 << 10;
/// Chunks that may be queued for one connection.
pub const QUEUED_CHUNKS_MAX: usize = 8;
