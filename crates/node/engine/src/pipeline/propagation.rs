//! Propagates a command's changes to subscribers and the replication log.

use slotward_commands::{Event, Expiration, Flags};
use slotward_keyspace::{DbEvents, DbIndex};
use slotward_resp::{Args, OwnedArgs};
use slotward_types::{ReplOffset, Slot};

use crate::pipeline::Request;
use crate::pipeline::context::ExecutionContext;
use crate::unit::speculation::Notifications;

impl ExecutionContext<'_> {
    /// Publishes the last command's keyspace notifications, or defers them if it may be undone.
    #[cold]
    pub(crate) fn notify(
        &mut self,
        request: &Request<'_>,
        expired: &[Expiration],
        db_events: DbEvents,
    ) {
        let events = self.effects.events();
        let is_read = request.flags.contains(Flags::READ);
        match &mut self.unit.speculation {
            Some(speculation) => {
                let expired = expired.to_vec();
                let events = events.to_vec();
                speculation.defer(Notifications { expired, db_events, events, is_read });
            }
            None => self.publish_notifications(expired, (db_events, events), is_read),
        }
    }

    /// Publishes expirations first, then events recorded by the keyspace, then the handler's.
    pub(crate) fn publish_notifications(
        &self,
        expired: &[Expiration],
        events: (DbEvents, &[Event]),
        is_read: bool,
    ) {
        let notifier = self.node.pubsub.notifier(self.admission.live.data.notify);
        expired.iter().for_each(|expiration| notifier.notify_expiration(expiration));
        notifier.notify_command(events, is_read);
    }

    /// Appends the last command's effects: deletions of expired keys, then the rewritten or
    /// original command.
    pub(crate) fn propagate(
        &mut self,
        slot: Option<Slot>,
        argv: Args<'_>,
        expired: Vec<Expiration>,
    ) {
        let changes = self.effects.changes();
        self.worker.stats.changes.add(changes);
        let is_write = changes > 0 || self.effects.rewritten().is_some();
        self.output.has_written |= is_write;
        if !expired.is_empty() {
            self.node.stats.shared.on_expirations(&expired);
        }
        if !self.node.replication.is_propagating() {
            if !self.admission.role.is_master() && !self.admission.is_replay() {
                self.node.housekeeping.expiry.on_replica.track(self.node, self.caller.db, argv);
            }
            return;
        }
        let is_staged = expired.is_empty()
            && !self.unit.is_atomic()
            && !self.node.commands.has_renamed()
            && is_write
            && slot.is_some_and(|slot| self.stage(slot, argv));
        if !is_staged {
            self.propagate_now(slot, argv, expired);
        }
    }

    /// The slow path, kept separate so that the fast path stays short.
    #[inline(never)]
    fn propagate_now(&mut self, slot: Option<Slot>, argv: Args<'_>, mut expired: Vec<Expiration>) {
        for expiration in &mut expired {
            self.node.regions.mark_automatic(&mut expiration.command);
        }
        let changes = self.effects.changes();
        let original = self.node.commands.with_original_name(argv);
        let argv = original.as_ref().map_or(argv, OwnedArgs::as_args);
        let db = self.caller.db;
        if let Some(pending) = &mut self.unit.pending_effects {
            // In a transaction, buffer the effects and append them atomically at the end.
            for expiration in expired {
                pending.push_expiration((expiration.db, expiration.command));
            }
            match self.effects.rewritten() {
                Some(commands) => pending.extend(commands.iter().map(|c| (db, c.clone()))),
                None if changes > 0 => pending.push((db, argv.into())),
                None => {}
            }
            return;
        }
        self.append_staged();
        let mut commands: smallvec::SmallVec<(DbIndex, Args<'_>), 4> = expired
            .iter()
            .map(|expiration| (expiration.db, expiration.command.as_args()))
            .collect();
        match self.effects.rewritten() {
            Some(rewritten) => commands.extend(rewritten.iter().map(|c| (db, c.as_args()))),
            None if changes > 0 => commands.push((db, argv)),
            None => {}
        }
        if !commands.is_empty() {
            self.caller.last_write = self.append(slot, &commands);
        }
    }

    #[inline]
    fn append(&self, slot: Option<Slot>, commands: &[(DbIndex, Args<'_>)]) -> ReplOffset {
        self.node.replication.append_timestamp(self.admission.now);
        self.node.replication.append(slot, commands)
    }
}
