//! Runs scripts in parallel although their keys are not known in advance.
//!
//! A script that may need any slot could deadlock with another. So it never waits: it takes slots
//! only if they are free, and keeps a copy of each key that it changes. If it needs a slot that is
//! locked, or a step that cannot be undone, it takes the multi-slot lock exclusively. If that is not
//! free either, it is abandoned: its keys are restored, and it runs again under that lock. The same
//! applies to a whole transaction that contains such a script.
//!
//! **Invariant:** until a speculation ends, its slots stay locked, and nothing that it has done is
//! logged or published.

use std::sync::atomic::Ordering;

use slotward_commands::{CommandId, Event, Expiration, Flags, KeyShape};
use slotward_keyspace::{Db, DbEvents, DbIndex, ExpiryPolicy, Locked, SavedKey};
use slotward_resp::Args;

use crate::execution::call::{CommandInfo, Exec};
use crate::execution::execute::ExecutionContext;
use crate::execution::locking::ExclusiveGuard;

/// Copying a larger value would cost more than running in parallel gains.
const VALUE_BYTES_MAX: usize = 4 << 10;
const KEYS_MAX: usize = 64;
/// Commands whose keyspace notifications may be held back.
const NOTIFICATIONS_MAX: usize = 256;

/// What is needed to undo or to complete a speculative script or transaction.
pub(crate) struct Speculation {
    saved: Vec<(DbIndex, Box<[u8]>, SavedKey)>,
    notifications: Vec<Notifications>,
    /// The connection's database and the length of its replies at the start.
    db: DbIndex,
    reply_start: usize,
    /// It needed the multi-slot lock in vain. No further command may run.
    pub(crate) is_abandoned: bool,
    /// The transaction's last script was killed, and must not run again after a rollback.
    pub(super) is_script_killed: bool,
}

/// The keyspace notifications of one command.
pub(super) struct Notifications {
    pub(super) expired: Vec<Expiration>,
    pub(super) db_events: DbEvents,
    pub(super) events: Vec<Event>,
    pub(super) is_read: bool,
}

impl Speculation {
    /// Holds back a command's notifications until the speculation ends.
    pub(super) fn defer(&mut self, notifications: Notifications) {
        let Notifications { expired, db_events, events, .. } = &notifications;
        if !expired.is_empty() || !db_events.is_empty() || !events.is_empty() {
            self.notifications.push(notifications);
        }
    }

    /// Saves a key before a command that may change it. Returns `false` if that costs too much.
    fn save(&mut self, db: &Db<'_>, name: &[u8], writes: bool) -> bool {
        let key = db.key(name);
        let is_saved =
            || self.saved.iter().any(|(at, saved, _)| *at == db.index() && **saved == *name);
        if (!writes && !db.has_expired_data(&key)) || is_saved() {
            return true;
        }
        if self.saved.len() == KEYS_MAX {
            return false;
        }
        let Some(saved) = db.save(&key, VALUE_BYTES_MAX) else { return false };
        self.saved.push((db.index(), name.into(), saved));
        true
    }
}

impl ExecutionContext<'_> {
    /// Whether scripts may speculate. `MONITOR` would show the commands of an abandoned attempt.
    pub(super) fn may_speculate(&self) -> bool {
        // The metadata of an active region cannot be rolled back.
        !self.node.observe.has_watchers() && !self.admission.records_changes
    }

    /// Starts recording how to undo the following commands.
    pub(super) fn begin_speculation(&mut self) {
        self.conn.speculation = Some(Box::new(Speculation {
            saved: Vec::new(),
            notifications: Vec::new(),
            db: self.conn.db,
            reply_start: self.reply.len(),
            is_abandoned: false,
            is_script_killed: false,
        }));
    }

    /// Whether the running script or transaction must be undone.
    #[inline]
    pub(super) fn is_abandoned(&self) -> bool {
        self.conn.speculation.as_ref().is_some_and(|speculation| speculation.is_abandoned)
    }

    /// Prepares to undo a command, whose keys' slots are locked. Returns `false` if it cannot be
    /// undone: see [`ExecutionContext::try_exclusive`].
    pub(super) fn prepare_undo(
        &mut self,
        (id, info): (CommandId, &CommandInfo),
        argv: Args<'_>,
        locked: &mut Locked<'static>,
    ) -> bool {
        let Some(speculation) = self.conn.speculation.as_deref_mut() else { return true };
        let registry = self.node.commands.registry();
        let admission = self.admission;
        if !matches!(info.exec, Exec::Data(_)) {
            return matches!(registry.full_name(id), "time" | "ping" | "echo" | "select");
        }
        // `PFCOUNT` is a read that updates its key.
        let writes = info.flags.contains(Flags::WRITE) || info.flags.contains(Flags::MAY_REPLICATE);
        if !info.is_self_contained
            || info.flags.contains(Flags::FOLLOWS_COMPACTION_RULES)
            || speculation.notifications.len() >= NOTIFICATIONS_MAX
        {
            return false;
        }
        let policy = ExpiryPolicy::Ignore;
        let limits = &admission.live.data.limits;
        let db = Db::new(self.node.keyspace, locked, self.conn.db, admission.now, policy, limits);
        if let KeyShape::One(index) = info.shape {
            return argv.get(index.into()).is_none_or(|name| speculation.save(&db, name, writes));
        }
        let mut indexes = Vec::new();
        registry.key_indexes(id, argv, &mut indexes).is_ok()
            && indexes.iter().all(|index| speculation.save(&db, &argv[*index], writes))
    }

    /// Takes the multi-slot lock exclusively, if it is free. That ends any speculation, since the
    /// holder may wait for slots. If it is not free, any speculation is abandoned.
    pub(super) fn try_exclusive(&mut self) -> Option<ExclusiveGuard> {
        let exclusive = ExclusiveGuard::try_acquire(self.worker);
        match (&exclusive, &mut self.conn.speculation) {
            (Some(_), _) => self.end_speculation(),
            (None, Some(speculation)) => speculation.is_abandoned = true,
            (None, None) => {}
        }
        exclusive
    }

    /// Makes the commands so far final.
    #[inline]
    pub(super) fn end_speculation(&mut self) {
        let Some(speculation) = self.conn.speculation.take() else { return };
        assert!(!speculation.is_abandoned, "an abandoned speculation must be rolled back");
        for Notifications { expired, db_events, events, is_read } in speculation.notifications {
            self.publish_notifications(&expired, (db_events, &events), is_read);
        }
    }

    /// Undoes an abandoned speculation: its writes, its effects and its replies.
    #[cold]
    pub(super) fn roll_back(&mut self, locked: &mut Locked<'static>) {
        let speculation = self.conn.speculation.take().expect("a speculation was abandoned");
        let node = self.node;
        let now = self.admission.now;
        let policy = ExpiryPolicy::Ignore;
        let limits = &self.admission.live.data.limits;
        let mut db = Db::new(node.keyspace, locked, speculation.db, now, policy, limits);
        db.set_actor(self.conn.client.id);
        for (index, name, saved) in speculation.saved {
            db.select(index);
            db.restore(&node.keyspace.key(&name), saved);
        }
        drop(db);
        node.tracking.flush();
        node.stats.shared.script_restarts.fetch_add(1, Ordering::Relaxed);
        self.conn.pending_effects = None;
        self.conn.db = speculation.db;
        self.reply.truncate(speculation.reply_start);
    }
}
