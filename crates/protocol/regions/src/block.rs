//! Blocks of units with their positions: the contents of the region log and of links.
//!
//! ```text
//! entry = slot: u16, count: u64, era: u64, db: u16, is_joined: u8, length: u32, commands
//! ```

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use slotward_types::Slot;

use crate::lineage::{Era, Position};

const ENTRY_HEADER_BYTES: usize = 25;

/// One slot's part of a unit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Entry<'b> {
    /// The only slot that `commands` change.
    pub slot: Slot,
    /// The unit's position in the slot's lineage.
    pub position: Position,
    /// The database of the first command.
    pub db: u16,
    /// Whether this entry and the preceding one are parts of one transaction.
    pub is_joined: bool,
    /// A command or transaction in RESP, or none if the unit [cannot cross](Entry::can_cross).
    pub commands: &'b [u8],
}

impl<'b> Entry<'b> {
    /// The `commands` of a unit that is too large, or cannot be split by slot. It still takes a
    /// count, so that the follower cannot pass it unnoticed (rule 3).
    pub(crate) const CANNOT_CROSS: &'static [u8] = &[];

    /// Whether the unit can be sent. Otherwise, the follower must copy the slot.
    pub fn can_cross(&self) -> bool {
        self.commands != Entry::CANNOT_CROSS
    }

    #[inline]
    fn take(bytes: &mut &'b [u8]) -> Option<Entry<'b>> {
        let (slot, rest) = bytes.split_first_chunk()?;
        let (count, rest) = rest.split_first_chunk()?;
        let (era, rest) = rest.split_first_chunk()?;
        let (db, rest) = rest.split_first_chunk()?;
        let (is_joined, rest) = rest.split_first()?;
        let (len, rest) = rest.split_first_chunk()?;
        let (commands, rest) = rest.split_at_checked(u32::from_le_bytes(*len) as usize)?;
        let slot = Slot::try_from(u16::from_le_bytes(*slot)).ok()?;
        let position =
            Position { era: Era(u64::from_le_bytes(*era)), count: u64::from_le_bytes(*count) };
        *bytes = rest;
        Some(Entry {
            slot,
            position,
            db: u16::from_le_bytes(*db),
            is_joined: *is_joined != 0,
            commands,
        })
    }
}

/// A sequence of entries.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "ByteBuf")]
pub struct Block(#[serde(with = "serde_bytes")] Vec<u8>);

impl TryFrom<ByteBuf> for Block {
    type Error = &'static str;

    fn try_from(bytes: ByteBuf) -> Result<Block, Self::Error> {
        let mut rest = &bytes[..];
        while Entry::take(&mut rest).is_some() {}
        if rest.is_empty() { Ok(Block(bytes.into_vec())) } else { Err("invalid entry") }
    }
}

impl Block {
    /// Appends an entry.
    #[inline]
    pub(crate) fn push(&mut self, entry: Entry<'_>) {
        let mut header = [0; ENTRY_HEADER_BYTES];
        header[..2].copy_from_slice(&entry.slot.get().to_le_bytes());
        header[2..10].copy_from_slice(&entry.position.count.to_le_bytes());
        header[10..18].copy_from_slice(&entry.position.era.0.to_le_bytes());
        header[18..20].copy_from_slice(&entry.db.to_le_bytes());
        header[20] = entry.is_joined.into();
        header[21..].copy_from_slice(&(entry.commands.len() as u32).to_le_bytes());
        self.0.extend_from_slice(&header);
        self.0.extend_from_slice(entry.commands);
    }

    /// The entries, in log order.
    pub fn entries(&self) -> impl Iterator<Item = Entry<'_>> {
        let mut rest = &self.0[..];
        std::iter::from_fn(move || Entry::take(&mut rest))
    }

    /// Copies the selected entries. Those of one transaction stay joined.
    pub(crate) fn filter(&self, mut select: impl FnMut(&Entry<'_>) -> bool) -> Block {
        // Runs of unchanged entries are copied at once.
        let mut selected = Block::default();
        let mut is_joined = false;
        let mut run = &self.0[..];
        let mut rest = &self.0[..];
        while let run_len = run.len() - rest.len()
            && let Some(entry) = Entry::take(&mut rest)
        {
            is_joined &= entry.is_joined;
            let is_selected = select(&entry);
            if !is_selected || is_joined != entry.is_joined {
                selected.0.extend_from_slice(&std::mem::replace(&mut run, rest)[..run_len]);
                if is_selected {
                    selected.push(Entry { is_joined, ..entry });
                }
            }
            is_joined |= is_selected;
        }
        selected.0.extend_from_slice(run);
        selected
    }

    /// Moves the entries into a block without spare capacity.
    #[must_use]
    pub fn take(&mut self) -> Block {
        self.0.shrink_to_fit();
        std::mem::take(self)
    }

    /// The size in bytes.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether there are no entries.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}
