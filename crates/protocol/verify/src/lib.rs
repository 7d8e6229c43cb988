//! Shows whether two nodes hold the same data, while both take writes.
//!
//! A master starts a snapshot and, at the same instant, puts a [`Mark`] into its replication stream.
//! Each replica, and each master of a follower region, starts a snapshot when it reaches the mark.
//! The snapshots must be equal, whatever the lag. Each node reduces its own to a [`Summary`]. The
//! server takes the snapshots, and `slotward cluster verify` compares the summaries.
//!
//! **Invariant:** a slot is compared only between snapshots that follow the same writes to it.

mod protocol;
mod summary;

pub use protocol::{Mark, Member, Request, Response, decode, encode};
pub use summary::{Checksum, Difference, DifferenceKind, KeyDigest, Summary};
