//! The effects of a running transaction or script, which are appended to the log together.

use slotward_keyspace::DbIndex;
use slotward_resp::{Args, OwnedArgs, Span};
use smallvec::SmallVec;

type Effect = (DbIndex, OwnedArgs);

/// Buffered commands in execution order, and the memory that they use.
#[derive(Debug, Default)]
pub(crate) struct PendingEffects {
    commands: Vec<Effect>,
    bytes: usize,
}

impl PendingEffects {
    pub(crate) fn push(&mut self, effect: Effect) {
        self.bytes += size(&effect);
        self.commands.push(effect);
    }

    pub(crate) fn extend(&mut self, effects: impl Iterator<Item = Effect>) {
        effects.for_each(|effect| self.push(effect));
    }

    pub(crate) fn len(&self) -> usize {
        self.commands.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.commands.is_empty()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Keeps only the first `len` commands.
    pub(crate) fn truncate(&mut self, len: usize) {
        self.bytes -= self.commands.iter().skip(len).map(size).sum::<usize>();
        self.commands.truncate(len);
    }

    /// The commands, as the replication log takes them.
    pub(crate) fn as_commands(&self) -> SmallVec<[(DbIndex, Args<'_>); 4]> {
        self.commands.iter().map(|(db, args)| (*db, args.as_args())).collect()
    }
}

fn size((_, command): &Effect) -> usize {
    let args = command.as_args();
    size_of::<Effect>() + args.len() * size_of::<Span>() + args.bytes_total()
}
