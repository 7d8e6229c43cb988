//! Undoes a script or transaction that the node has interrupted.
//!
//! Before each write, the log keeps a copy of the key. Copying must stay cheap, so a change to a
//! large value, or a write that reaches beyond its keys, makes the log incomplete. Such a script
//! is never interrupted: it runs to its end, or until the process exits.
//!
//! **Invariant:** while an undo log is open, the slots of its keys stay locked, and none of their
//! changes is in the replication log.

use hashbrown::HashTable;
use slotward_allocator::thread_allocated_bytes;
use slotward_commands::{Flags, KeyShape};
use slotward_keyspace::{Db, DbIndex, ExpiryPolicy, Key, Locked, SavedKey};
use slotward_resp::ErrorCode;
use smallvec::SmallVec;

use crate::commands::call::Exec;
use crate::pipeline::Request;
use crate::pipeline::admission::OUT_OF_MEMORY;
use crate::pipeline::context::ExecutionContext;
use crate::unit::pending_effects::PendingEffects;

/// Copying a larger value would cost more than most commands that change it.
const VALUE_BYTES_MAX: usize = 4 << 10;
/// A log may use this fraction of the memory that a script may allocate, within these bounds.
const LOG_BYTES_DIVISOR: usize = 4;
const LOG_BYTES_MIN: usize = 32 << 20;
const LOG_BYTES_MAX: usize = 256 << 20;
/// A log with room for more keys is freed instead of being reused.
const REUSED_KEYS_MAX: usize = 64;

/// The earlier state of the keys that a script or transaction has changed.
#[derive(Default)]
pub(crate) struct UndoLog {
    keys: HashTable<SavedCopy>,
    /// The memory that may still be used for copies.
    bytes_left: i64,
    /// The connection's database and the length of its replies at the start.
    db: DbIndex,
    reply_start: usize,
    /// Whether restoring the keys would revert everything.
    is_complete: bool,
    /// The number of effects before the last command, if that was a read of keys without a copy. It
    /// may have removed expired ones, which would be lost with the other effects.
    effects_before_read: Option<usize>,
    has_writes: bool,
    /// The error with which the node has cut the work short.
    failure: Option<String>,
}

struct SavedCopy {
    hash: u64,
    db: DbIndex,
    name: SmallVec<u8, 40>,
    state: SavedKey,
}

/// Which keys of a command need a copy.
#[derive(Clone, Copy)]
struct CopyRule {
    /// A read changes only keys with expired data.
    is_write: bool,
    /// Whether a value may be read from the disk for its copy.
    reads_disk: bool,
}

impl UndoLog {
    /// The number of keys that have a copy.
    pub(crate) fn key_count(&self) -> usize {
        self.keys.len()
    }

    /// Copies a key before a command that may change it. Returns `false` if that costs too much.
    fn save(&mut self, db: &Db<'_>, key: Key<'_>, rule: CopyRule) -> bool {
        let name = key.bytes;
        let is_same = |copy: &SavedCopy| copy.db == db.index() && *copy.name == *name;
        if (!rule.is_write && !db.has_expired_data(&key))
            || self.keys.find(key.hash, is_same).is_some()
        {
            return true;
        }
        if self.bytes_left <= 0 || (!rule.reads_disk && db.needs_disk(&key)) {
            return false;
        }
        let allocated = thread_allocated_bytes();
        let Some(state) = db.save(&key, VALUE_BYTES_MAX) else { return false };
        let copy = SavedCopy { hash: key.hash, db: db.index(), name: SmallVec::from(name), state };
        self.keys.insert_unique(key.hash, copy, |copy| copy.hash);
        self.bytes_left -= thread_allocated_bytes() - allocated;
        true
    }
}

impl ExecutionContext<'_> {
    /// Starts recording how to undo the following commands.
    pub(crate) fn begin_undo(&mut self) {
        let limit = self.admission.live.atomic_memory_limit.bytes;
        let mut log = self.worker.spare_undo_log.take().unwrap_or_default();
        log.bytes_left = (limit / LOG_BYTES_DIVISOR).clamp(LOG_BYTES_MIN, LOG_BYTES_MAX) as i64;
        log.db = self.caller.db;
        log.reply_start = self.reply.len();
        log.is_complete = true;
        log.effects_before_read = None;
        log.has_writes = false;
        log.failure = None;
        self.unit.undo = Some(log);
    }

    /// Makes the commands so far final.
    #[inline]
    pub(crate) fn end_undo(&mut self) {
        let Some(mut log) = self.unit.undo.take() else { return };
        if log.keys.capacity() <= REUSED_KEYS_MAX {
            log.keys.clear();
            self.worker.spare_undo_log.set(Some(log));
        }
    }

    /// Prepares to undo a command, whose keys' slots are locked. Returns whether the log is sure to be
    /// complete afterwards.
    pub(crate) fn prepare_undo(
        &mut self,
        request: &Request<'_>,
        locked: &mut Locked<'static>,
    ) -> bool {
        let Request { id, info, argv, .. } = *request;
        let can_undo = self.can_undo();
        let effect_count = self.effect_count();
        let Some(log) = self.unit.undo.as_deref_mut() else { return false };
        log.is_complete = can_undo;
        log.effects_before_read = None;
        if !can_undo {
            return false;
        }
        if matches!(info.exec, Exec::Node(_)) && !info.flags.accesses_data() {
            // What a script may not call, such as `SUBSCRIBE`, changes the connection or the node.
            log.is_complete = !info.flags.contains(Flags::NOSCRIPT);
            return log.is_complete;
        }
        let admission = self.admission;
        // `PFCOUNT` is a read that updates its key.
        let is_write =
            info.flags.contains(Flags::WRITE) || info.flags.contains(Flags::MAY_REPLICATE);
        log.has_writes |= is_write;
        if !is_write && !info.is_self_contained && !matches!(info.exec, Exec::Module(_)) {
            log.effects_before_read = Some(effect_count);
            return false;
        }
        if !info.is_self_contained
            || info.flags.contains(Flags::FOLLOWS_COMPACTION_RULES)
            || (is_write && !admission.can_undo_writes())
        {
            log.is_complete = false;
            return false;
        }

        // Running in parallel is worth a read from the disk, but a possible interruption is not.
        let reads_disk = self.unit.speculation.is_some();
        let rule = CopyRule { is_write, reads_disk };
        let policy = ExpiryPolicy::Ignore;
        let limits = &admission.live.data.limits;
        let db = Db::new(self.node.keyspace, locked, self.caller.db, admission.now, policy, limits);
        log.is_complete = if let KeyShape::One(index) = info.shape {
            let key = request.key.or_else(|| argv.get(index.into()).map(|name| db.key(name)));
            key.is_none_or(|key| log.save(&db, key, rule))
        } else {
            let mut indexes = Vec::new();
            self.node.commands.registry().key_indexes(id, argv, &mut indexes).is_ok()
                && indexes.iter().all(|index| log.save(&db, db.key(&argv[*index]), rule))
        };
        log.is_complete
    }

    /// Whether everything that the running script or transaction has done can be undone.
    #[inline]
    pub(crate) fn can_undo(&self) -> bool {
        self.unit.undo.as_ref().is_some_and(|log| {
            log.is_complete
                && log.effects_before_read.is_none_or(|count| count == self.effect_count())
        })
    }

    #[inline]
    fn effect_count(&self) -> usize {
        self.unit.pending_effects.as_ref().map_or(0, PendingEffects::len)
    }

    /// Records that the node has ended a script or a command that would otherwise have gone on.
    pub(crate) fn note_failure(&mut self, text: &str) {
        if let Some(log) = &mut self.unit.undo {
            log.failure.get_or_insert_with(|| text.to_owned());
        }
    }

    /// Like [`ExecutionContext::note_failure`], and a transaction ends even if it has not written yet.
    pub(crate) fn note_interruption(&mut self, text: &str) {
        self.note_failure(text);
        if let Some(log) = &mut self.unit.undo {
            log.has_writes = true;
        }
    }

    /// The recorded failure, if it has left some writes done that can be undone.
    #[inline]
    pub(crate) fn failure_to_undo(&self) -> Option<&str> {
        let log = self.unit.undo.as_deref()?;
        log.failure.as_deref().filter(|_| log.has_writes && self.can_undo())
    }

    /// Restores the keys, and discards the effects and replies since [`ExecutionContext::begin_undo`].
    #[cold]
    pub(crate) fn undo(&mut self, locked: &mut Locked<'static>) {
        let log = self.unit.undo.take().expect("an undo log is open");
        let node = self.node;
        let policy = ExpiryPolicy::Ignore;
        let limits = &self.admission.live.data.limits;
        let mut db = Db::new(node.keyspace, locked, log.db, self.admission.now, policy, limits);
        db.set_actor(self.caller.client.writer_id());
        for copy in log.keys {
            db.select(copy.db);
            db.restore(&node.keyspace.key(&copy.name), copy.state);
        }
        drop(db);
        node.tracking.flush();
        self.unit.speculation = None;
        self.unit.pending_effects = None;
        self.caller.db = log.db;
        self.reply.truncate(log.reply_start);
    }
}

/// Whether an error comes from a memory limit that Redis does not have.
pub(crate) fn is_limit_error(text: &str) -> bool {
    ErrorCode::of(text) == ErrorCode::Oom && text != OUT_OF_MEMORY
}

/// The text of a data command's reply, if [`is_limit_error`] holds for it.
#[inline]
pub(crate) fn limit_error(reply: &[u8]) -> Option<&str> {
    let text = std::str::from_utf8(reply.strip_prefix(b"-")?).ok()?.trim_end();
    is_limit_error(text).then_some(text)
}
