//! Propagates a command's changes to subscribers and the replication log.

use slotward_commands::{EventClass, Expiration, Flags};
use slotward_keyspace::{DbEvents, DbIndex};
use slotward_resp::{Args, OwnedArgs};
use slotward_types::{ReplOffset, Slot};

use crate::execution::data_command::DataCall;
use crate::execution::execute::ExecutionContext;

impl ExecutionContext<'_> {
    /// Publishes keyspace notifications: expirations first, then events recorded by the keyspace,
    /// then the handler's.
    #[cold]
    pub(super) fn notify(
        &mut self,
        event_classes: EventClass,
        data: &DataCall<'_>,
        expired: &[Expiration],
        db_events: DbEvents,
    ) {
        let node = self.node;
        expired
            .iter()
            .for_each(|expiration| node.pubsub.notify_expiration(event_classes, expiration));
        node.pubsub.notify_command(
            event_classes,
            (db_events, self.effects.events()),
            data.flags.contains(Flags::READ),
        );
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
        if !expired.is_empty() {
            self.node.stats.shared.on_expirations(&expired);
        }
        if !self.node.replication.is_propagating() {
            if !self.admission.role.is_master() {
                self.node.expiry.on_replica.track(self.node, self.conn.db, argv);
            }
            return;
        }
        let is_verbatim = expired.is_empty() && changes > 0 && self.effects.rewritten().is_none();
        let is_staged = is_verbatim
            && self.conn.pending_effects.is_none()
            && !self.node.commands.has_renamed()
            && self.stage(slot, argv);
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
        let db = self.conn.db;
        if let Some(pending) = &mut self.conn.pending_effects {
            // In a transaction, buffer the effects and append them atomically at the end.
            pending
                .extend(expired.into_iter().map(|expiration| (expiration.db, expiration.command)));
            match self.effects.rewritten() {
                Some(commands) => pending.extend(commands.iter().map(|c| (db, c.clone()))),
                None if changes > 0 => pending.push((db, argv.into())),
                None => {}
            }
            return;
        }
        self.append_staged();
        let mut commands: smallvec::SmallVec<[(DbIndex, Args<'_>); 4]> = expired
            .iter()
            .map(|expiration| (expiration.db, expiration.command.as_args()))
            .collect();
        match self.effects.rewritten() {
            Some(rewritten) => commands.extend(rewritten.iter().map(|c| (db, c.as_args()))),
            None if changes > 0 => commands.push((db, argv)),
            None => {}
        }
        if !commands.is_empty() {
            self.conn.last_write = self.append(slot, &commands);
        }
    }

    #[inline]
    fn append(&self, slot: Option<Slot>, commands: &[(DbIndex, Args<'_>)]) -> ReplOffset {
        self.node.replication.append_timestamp(self.admission.now);
        self.node.replication.append(slot, commands)
    }
}
