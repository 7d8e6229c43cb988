//! Runs scripts in parallel although their keys are not known in advance.
//!
//! A script that may need any slot could deadlock with another. So it never waits: it takes slots
//! only if they are free, and keeps an [undo log](super::undo). If it needs a slot that is
//! locked, or a step that cannot be undone, it takes the multi-slot lock exclusively. If that is not
//! free either, it is abandoned: its keys are restored, and it runs again under that lock. The same
//! applies to a whole transaction that contains such a script.
//!
//! With 12 workers on two cores, such scripts run 1.5 to 1.9 times as fast as if they took turns
//! (`make bench-speculation`). With one worker, it makes no difference.
//!
//! **Invariant:** until a speculation ends, its slots stay locked, and nothing that it has done is
//! logged or published.

use std::sync::atomic::Ordering;

use slotward_commands::{Event, Expiration, Nesting};
use slotward_keyspace::{DbEvents, Locked};

use crate::commands::call::Exec;
use crate::locks::ExclusiveGuard;
use crate::pipeline::Request;
use crate::pipeline::context::ExecutionContext;

/// Changing more keys twice would cost more than running in parallel gains.
const KEYS_MAX: usize = 64;
/// Commands whose keyspace notifications may be held back.
const NOTIFICATIONS_MAX: usize = 256;

/// The state of a speculative script or transaction.
#[derive(Default)]
pub(crate) struct Speculation {
    notifications: Vec<Notifications>,
    /// It needed the multi-slot lock in vain. No further command may run.
    pub(crate) is_abandoned: bool,
    /// The transaction's last script was killed, and must not run again after a rollback.
    pub(crate) is_script_killed: bool,
}

/// The keyspace notifications of one command.
pub(crate) struct Notifications {
    pub(crate) expired: Vec<Expiration>,
    pub(crate) db_events: DbEvents,
    pub(crate) events: Vec<Event>,
    pub(crate) is_read: bool,
}

impl Speculation {
    /// Holds back a command's notifications until the speculation ends.
    pub(crate) fn defer(&mut self, notifications: Notifications) {
        let Notifications { expired, db_events, events, .. } = &notifications;
        if !expired.is_empty() || !db_events.is_empty() || !events.is_empty() {
            self.notifications.push(notifications);
        }
    }
}

impl ExecutionContext<'_> {
    /// Whether scripts may speculate. `MONITOR` would show the commands of an abandoned attempt, and
    /// that attempt would use up `ASKING`.
    pub(crate) fn may_speculate(&self) -> bool {
        !self.node.observe.has_watchers()
            && self.admission.can_undo_writes()
            && !self.session.asking
    }

    /// Starts a speculation. The undo log must be open.
    pub(crate) fn begin_speculation(&mut self) {
        self.unit.speculation = Some(Box::default());
    }

    /// Whether the running script or transaction must be undone.
    #[inline]
    pub(crate) fn is_abandoned(&self) -> bool {
        self.unit.speculation.as_ref().is_some_and(|speculation| speculation.is_abandoned)
    }

    /// Prepares to undo a command, whose keys' slots are locked. Returns `false` if a speculation
    /// cannot go on: see [`ExecutionContext::try_exclusive`].
    #[inline]
    pub(crate) fn prepare_command(
        &mut self,
        request: &Request<'_>,
        locked: &mut Locked<'static>,
    ) -> bool {
        let can_undo = self.prepare_undo(request, locked);
        let (Some(speculation), Some(log)) = (&self.unit.speculation, &self.unit.undo) else {
            return true;
        };
        if !matches!(request.info.exec, Exec::Data(_)) {
            // Other commands, such as `PUBLISH`, must not run twice.
            return self.node.commands.registry().command(request.id).nesting
                == Nesting::Repeatable;
        }
        can_undo
            && log.key_count() <= KEYS_MAX
            && speculation.notifications.len() < NOTIFICATIONS_MAX
    }

    /// Takes the multi-slot lock exclusively, if it is free. That ends any speculation, since the
    /// holder may wait for slots. If it is not free, any speculation is abandoned.
    pub(crate) fn try_exclusive(&mut self) -> Option<ExclusiveGuard> {
        let exclusive = ExclusiveGuard::try_acquire(self.worker);
        match (&exclusive, &mut self.unit.speculation) {
            (Some(_), _) => self.end_speculation(),
            (None, Some(speculation)) => speculation.is_abandoned = true,
            (None, None) => {}
        }
        exclusive
    }

    /// Ends the speculation: the commands so far will not run again.
    #[inline]
    pub(crate) fn end_speculation(&mut self) {
        let Some(speculation) = self.unit.speculation.take() else { return };
        assert!(!speculation.is_abandoned, "an abandoned speculation must be rolled back");
        for Notifications { expired, db_events, events, is_read } in speculation.notifications {
            self.publish_notifications(&expired, (db_events, &events), is_read);
        }
    }

    /// Undoes an abandoned speculation. It has stopped before any command that has no copy.
    #[cold]
    pub(crate) fn roll_back(&mut self, locked: &mut Locked<'static>) {
        self.undo(locked);
        self.node.stats.shared.script_restarts.fetch_add(1, Ordering::Relaxed);
    }
}
