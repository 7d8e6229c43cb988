//! Independent commands that are appended to the log together, to take its lock once.

use slotward_resp::{Args, encode_command};
use slotward_types::Slot;

/// Buffer capacity retained when a sequence is cleared.
const RETAINED_CAPACITY: usize = 64 << 10;

/// Encoded commands that each change one slot. Unlike a [`Batch`](crate::Batch), they form no
/// transaction.
#[derive(Debug, Default)]
pub struct Sequence {
    bytes: Vec<u8>,
    entries: Vec<SequenceEntry>,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct SequenceEntry {
    pub(crate) db: u16,
    pub(crate) slot: Slot,
    pub(crate) len: usize,
}

impl Sequence {
    /// Whether there are no commands.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Adds a command.
    pub fn push(&mut self, db: u16, slot: Slot, argv: Args<'_>) {
        let start = self.bytes.len();
        encode_command(&mut self.bytes, argv.iter());
        self.entries.push(SequenceEntry { db, slot, len: self.bytes.len() - start });
    }

    /// Adds a command that is already encoded.
    #[inline]
    pub fn push_encoded(&mut self, db: u16, slot: Slot, command: &[u8]) {
        self.bytes.extend_from_slice(command);
        self.entries.push(SequenceEntry { db, slot, len: command.len() });
    }

    /// Adds a transaction whose commands are all for one database and slot.
    pub fn push_transaction<'a>(
        &mut self,
        db: u16,
        slot: Slot,
        commands: impl Iterator<Item = Args<'a>>,
    ) {
        let start = self.bytes.len();
        crate::encode_transaction(&mut self.bytes, |out| {
            commands.for_each(|argv| encode_command(out, argv.iter()));
        });
        self.entries.push(SequenceEntry { db, slot, len: self.bytes.len() - start });
    }

    /// The slot of each command.
    pub fn slots(&self) -> impl Iterator<Item = Slot> {
        self.entries.iter().map(|entry| entry.slot)
    }

    /// Removes all commands, retaining a moderate capacity for reuse.
    pub fn clear(&mut self) {
        self.bytes.clear();
        self.bytes.shrink_to(RETAINED_CAPACITY);
        self.entries.clear();
    }

    /// The consecutive commands of each database, and their bytes.
    pub(crate) fn by_db(&self) -> impl Iterator<Item = (&[SequenceEntry], &[u8])> {
        let mut rest = &self.bytes[..];
        self.entries.chunk_by(|entry, next| entry.db == next.db).map(move |entries| {
            let (bytes, after) = rest.split_at(entries.iter().map(|entry| entry.len).sum());
            rest = after;
            (entries, bytes)
        })
    }
}
