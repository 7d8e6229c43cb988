//! The record of a shard's slots in its replication log.

use std::fmt;

use crate::SlotRanges;

/// The argument of `PING "slots VERSION;OWNED;IMPORTING"`. It states which keys of the log are valid
/// from its offset on.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SlotMarker {
    /// The topology's version.
    pub version: u64,
    /// The slots of the shard.
    pub owned: SlotRanges,
    /// The slots being imported key by key.
    pub importing: SlotRanges,
}

impl SlotMarker {
    /// Parses an encoded control command. Returns `None` unless it is a marker.
    pub fn from_command(bytes: &[u8]) -> Option<SlotMarker> {
        let text = str::from_utf8(bytes).ok()?;
        let mut fields = text.lines().last()?.strip_prefix("slots ")?.split(';');
        Some(SlotMarker {
            version: fields.next()?.parse().ok()?,
            owned: fields.next()?.parse().ok()?,
            importing: fields.next()?.parse().ok()?,
        })
    }
}

impl fmt::Display for SlotMarker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "slots {};{};{}", self.version, self.owned, self.importing)
    }
}
