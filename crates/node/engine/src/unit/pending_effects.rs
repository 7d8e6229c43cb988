//! The effects of a running transaction or script, which are appended to the log together.

use slotward_keyspace::DbIndex;
use slotward_resp::{Args, OwnedArgs, Span};
use smallvec::SmallVec;

type Effect = (DbIndex, OwnedArgs);

/// Buffered commands in execution order, and the memory that they use.
#[derive(Debug, Default)]
pub struct PendingEffects {
    commands: Vec<Effect>,
    /// The ascending indexes of the commands that remove expired data.
    expirations: Vec<usize>,
    bytes: usize,
}

impl PendingEffects {
    /// Adds a command.
    pub fn push(&mut self, effect: Effect) {
        self.bytes += size(&effect);
        self.commands.push(effect);
    }

    /// Adds commands.
    pub fn extend(&mut self, effects: impl Iterator<Item = Effect>) {
        effects.for_each(|effect| self.push(effect));
    }

    pub(crate) fn push_expiration(&mut self, effect: Effect) {
        self.expirations.push(self.len());
        self.push(effect);
    }

    /// The commands from index `start` on.
    pub fn since(&self, start: usize) -> &[Effect] {
        &self.commands[start..]
    }

    fn expirations_since(&self, start: usize) -> &[usize] {
        &self.expirations[self.expirations.partition_point(|index| *index < start)..]
    }

    /// Whether any command from `start` on does more than remove expired data.
    pub(crate) fn has_writes_since(&self, start: usize) -> bool {
        self.since(start).len() > self.expirations_since(start).len()
    }

    /// Drops the commands from `start` on, except those that remove expired data.
    pub(crate) fn keep_expirations_since(&mut self, start: usize) {
        let kept: Vec<Effect> = self
            .expirations_since(start)
            .iter()
            .map(|index| self.commands[*index].clone())
            .collect();
        self.truncate(start);
        kept.into_iter().for_each(|effect| self.push_expiration(effect));
    }

    /// The number of commands.
    pub fn len(&self) -> usize {
        self.commands.len()
    }

    /// Whether there are no commands.
    pub fn is_empty(&self) -> bool {
        self.commands.is_empty()
    }

    /// The memory that the commands use.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Keeps only the first `len` commands.
    pub fn truncate(&mut self, len: usize) {
        self.bytes -= self.commands.iter().skip(len).map(size).sum::<usize>();
        self.commands.truncate(len);
        self.expirations.truncate(self.expirations.partition_point(|index| *index < len));
    }

    /// The commands, as the replication log takes them.
    pub(crate) fn as_commands(&self) -> SmallVec<(DbIndex, Args<'_>), 4> {
        self.commands.iter().map(|(db, args)| (*db, args.as_args())).collect()
    }
}

fn size((_, command): &Effect) -> usize {
    let args = command.as_args();
    size_of::<Effect>() + args.len() * size_of::<Span>() + args.bytes_total()
}
