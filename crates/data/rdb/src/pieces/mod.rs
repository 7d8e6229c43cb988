//! Copies a large value in pieces, so that neither side holds it twice, or stalls on it.
//!
//! [`split()`] turns a value into commands. The first replaces the key by the start of the value, and
//! each `RESTORE-PIECE` after it has [`add_piece`] extend that. A piece has the footer of a `DUMP`
//! payload:
//!
//! ```text
//! tag (1)  header  {1 record}  0  version (2)  CRC-64 (8)
//! ```
//!
//! A record is one element, such as a member, a block of a stream or a chunk of a series. It is
//! never divided. Pieces are kept in AOFs and backups, so the layout of a tag must not change.
//!
//! **Invariants:** after each piece the key holds a valid value, since a snapshot may save it. A
//! piece that is refused changes nothing. A piece does not create the key, unless it is the first:
//! a key that was evicted meanwhile stays missing, instead of returning in part.

mod add;
mod split;

pub use add::add_piece;
pub use split::{needs_pieces, split};

/// The size at which a piece is complete. It takes a few milliseconds at most to add.
pub const PIECE_BYTES: usize = 64 << 10;

/// The field of `INFO replication` that is 1 if the node and all its replicas know `RESTORE-PIECE`.
pub const ACCEPTS_PIECES_FIELD: &str = "slotward_accepts_pieces";

/// What a piece holds, with its header and its records. A *position* is the number of elements that
/// the value must already have, so that a lost or repeated piece is noticed.
mod tag {
    /// Position, final length; bytes.
    pub(super) const STRING: u8 = 1;
    /// Position; element.
    pub(super) const LIST: u8 = 2;
    /// Field, value.
    pub(super) const HASH: u8 = 3;
    /// Member.
    pub(super) const SET: u8 = 4;
    /// Member, score.
    pub(super) const ZSET: u8 = 5;
    /// Member, expiry time.
    pub(super) const MEMBER_TTLS: u8 = 6;
    /// Index, element.
    pub(super) const ARRAY: u8 = 7;
    /// Text, score, payload.
    pub(super) const SUGGESTIONS: u8 = 8;
    /// A container's path as member indexes, position; name if it is an object, text.
    pub(super) const JSON: u8 = 9;
    /// Newest sample; chunk.
    pub(super) const SERIES: u8 = 10;
    /// One record: a sketch with only zeros. It replaces the key.
    pub(super) const BLANK_SKETCH: u8 = 11;
    /// Size of the sketch's data; one record: offset, bytes.
    pub(super) const SKETCH_DATA: u8 = 12;
    /// Index in the heap; fingerprint, count, item.
    pub(super) const TOP_ITEMS: u8 = 13;
    /// Position, number of inserts; element with its links to earlier ones.
    pub(super) const VECTORS: u8 = 14;
    /// First element; all links of an element, in their final order.
    pub(super) const LINK_ORDER: u8 = 15;
    /// First ID, listpack.
    pub(super) const STREAM_BLOCKS: u8 = 16;
    /// One record: length, last ID, highest deleted ID, entries added.
    pub(super) const STREAM_COUNTERS: u8 = 17;
    /// Name, last ID, entries read.
    pub(super) const GROUPS: u8 = 18;
    /// Group; name, seen time, active time.
    pub(super) const CONSUMERS: u8 = 19;
    /// Group, consumer unless they are released; ID, delivery time, deliveries.
    pub(super) const PENDING: u8 = 20;
    /// Producer, IID, ID.
    pub(super) const IIDS: u8 = 21;
    /// One record: duration, IIDs per producer, IIDs added, duplicates.
    pub(super) const IDEMPOTENCY: u8 = 22;
}

/// Precedes each record.
const RECORD: u8 = 1;
/// Follows the last record.
const END: u8 = 0;
