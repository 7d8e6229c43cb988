//! The words on the connection of a slot move, after `SLOTWARD TAKESLOTS`.
//!
//! The source sends RESP commands. All offsets count in the source's log.
//!
//! ```text
//! PART <number> <offset> <commands>    a part of the snapshot
//! ENTRIES <from> <to> <commands>       the changes to the slots between two offsets
//! FINAL <offset>                       the source has paused at this offset
//! ```
//!
//! The target answers with lines of `<offset> <0 or 1>`: how far its copy reaches, and whether the
//! snapshot is replicated and saved. While it is at work, it also sends [`KEEPALIVE`].

pub(super) const PART: &[u8] = b"PART";
pub(super) const ENTRIES: &[u8] = b"ENTRIES";
pub(super) const FINAL: &[u8] = b"FINAL";

/// The offset of every `PART` but the last. An incomplete snapshot matches no offset.
pub(super) const MORE_PARTS: &str = "";

/// A report of nothing, which shows that the target receives or waits for something that makes
/// progress. Its form is that of any report, so the source of the previous release accepts it.
pub(super) const KEEPALIVE: &str = "0 0";
