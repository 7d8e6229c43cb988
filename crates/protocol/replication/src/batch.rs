//! The effects of one operation, encoded outside the log's lock.

use slotward_resp::encode_command;
use slotward_types::Slot;

/// Buffer capacity retained when a batch is cleared.
const RETAINED_CAPACITY: usize = 64 << 10;

/// The scope of a change, used by readers that filter by slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Target {
    /// Only keys of this slot.
    Slot(Slot),
    /// Several slots or the whole keyspace. Ordered relative to all other batches.
    Barrier,
}

/// The encoded commands that one operation propagates. Multiple commands form a transaction.
#[derive(Debug, Default)]
pub struct Batch {
    bytes: Vec<u8>,
    commands: Vec<BatchEntry>,
    target: Option<Target>,
}

/// One command of a batch: its database and its end offset in the batch's bytes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct BatchEntry {
    pub(crate) db: u16,
    pub(crate) end: usize,
}

impl Batch {
    /// Creates an empty batch.
    pub fn new() -> Batch {
        Batch::default()
    }

    /// Clears the batch, retaining a moderate capacity for reuse.
    pub fn clear(&mut self) {
        self.bytes.clear();
        self.bytes.shrink_to(RETAINED_CAPACITY);
        self.commands.clear();
        self.commands.shrink_to(RETAINED_CAPACITY / size_of::<BatchEntry>());
        self.target = None;
    }

    /// Whether the batch has no commands.
    pub fn is_empty(&self) -> bool {
        self.commands.is_empty()
    }

    /// The number of commands.
    pub fn len(&self) -> usize {
        self.commands.len()
    }

    /// Adds a command that runs in database `db` and changes `target`.
    pub fn command<'a, I>(&mut self, db: u16, target: Target, args: I)
    where
        I: IntoIterator<Item = &'a [u8]>,
        I::IntoIter: ExactSizeIterator,
    {
        encode_command(&mut self.bytes, args);
        self.commands.push(BatchEntry { db, end: self.bytes.len() });
        self.target = Some(match self.target {
            None => target,
            Some(before) if before == target => target,
            Some(_) => Target::Barrier,
        });
    }

    /// The combined target of all commands. Panics if the batch is empty.
    pub(crate) fn target(&self) -> Target {
        self.target.expect("the batch is not empty")
    }

    /// The commands in order: database and encoded bytes.
    pub(crate) fn entries(&self) -> impl Iterator<Item = (u16, &[u8])> {
        let mut start = 0;
        self.commands.iter().map(move |entry| {
            let bytes = &self.bytes[start..entry.end];
            start = entry.end;
            (entry.db, bytes)
        })
    }

    /// Returns the database and the encoded commands, if all commands use the same database.
    pub(crate) fn as_single_db(&self) -> Option<(u16, &[u8])> {
        let db = self.commands.first()?.db;
        self.commands.iter().all(|entry| entry.db == db).then_some((db, &self.bytes))
    }
}
