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
//! snapshot is replicated and saved.

pub(super) const PART: &[u8] = b"PART";
pub(super) const ENTRIES: &[u8] = b"ENTRIES";
pub(super) const FINAL: &[u8] = b"FINAL";

/// The offset of every `PART` but the last. An incomplete snapshot matches no offset.
pub(super) const MORE_PARTS: &str = "";
