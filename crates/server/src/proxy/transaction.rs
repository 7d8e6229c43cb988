//! Transactions at the entry. `MULTI` names no slot, so the commands are queued until `EXEC`.

use slotward_commands::Flags;
use slotward_proxy::{CROSS_SLOT, Policy, Target};
use slotward_types::{Slot, slot_of};

use super::entry::{Request, may_write};
use super::session::WindowKind;
use crate::execution::execute::{ExecutionContext, Flow};
use crate::execution::transaction::{Transaction, WATCH_INSIDE_MULTI, execabort_error};

impl ExecutionContext<'_> {
    pub(super) fn forward_watch(&mut self, request: &Request<'_>) -> Flow {
        let slot = request.slots[0];
        let session = self.conn.session();
        if session.watch.as_ref().is_some_and(|watch| watch.slot != slot) {
            return self.reject(request.id, CROSS_SLOT);
        }
        session.window.pipeline.push(Target::Slot(slot), request.argv, false);
        session.window.kind = WindowKind::Watch(slot);
        session.window.needs_own_link = true;
        self.finish_queueing(false)
    }

    pub(super) fn intercept_in_transaction(&mut self, request: &Request<'_>) -> Option<Flow> {
        let id = request.id;
        match request.policy {
            Policy::Exec => self.forward_exec(request),
            Policy::Watch => {
                let error = Err(WATCH_INSIDE_MULTI);
                self.finish_command(id, self.reply.len(), error, request.argv);
                Some(Flow::Next)
            }
            _ if request.info.flags.contains(Flags::NO_MULTI) => None,
            Policy::Owner | Policy::Split(_) => Some(self.queue_command(id, request.argv)),
            policy if policy.involves_all_shards() || policy == Policy::Wait => {
                Some(self.reject(id, &self.all_shards_error(id)))
            }
            _ => None,
        }
    }

    /// Returns `None` if the transaction is aborted or needs no other node.
    fn forward_exec(&mut self, exec: &Request<'_>) -> Option<Flow> {
        let node = self.node;
        let watched_slot = self.conn.session().watch.as_ref().map(|watch| watch.slot);
        let has_owner = |id| {
            matches!(
                node.network.proxy.policy(node.commands.registry(), id),
                Policy::Owner | Policy::Split(_)
            )
        };
        let transaction = self.conn.transaction.take_if(|transaction| {
            !transaction.is_aborted()
                && (watched_slot.is_some() || transaction.commands().any(|(id, _)| has_owner(id)))
        })?;
        let watch = self.conn.session().watch.take();
        self.conn.end_transaction();
        let target = match self.transaction_slot(&transaction, watched_slot) {
            Ok(slot) => self.target_for(slot),
            Err(error) => return Some(self.reject(exec.id, &error)),
        };
        transaction
            .commands()
            .for_each(|(id, argv)| self.prepare_window(node.commands.info(id), argv));
        let writes = transaction.commands().any(|(id, _)| may_write(node.commands.info(id)));
        let session = self.conn.session();
        session.window.pipeline.push_transaction(
            target,
            transaction.commands().map(|(_, argv)| argv),
            exec.argv,
            writes,
        );
        session.window.kind =
            if watch.is_some() { WindowKind::WatchedExec } else { WindowKind::Single };
        session.watch = watch;
        Some(self.finish_queueing(false))
    }

    /// Checks that one node can run the whole transaction.
    fn transaction_slot(
        &self,
        transaction: &Transaction,
        mut slot: Option<Slot>,
    ) -> Result<Option<Slot>, String> {
        for (id, argv) in transaction.commands() {
            if !self.node.network.proxy.policy(self.node.commands.registry(), id).runs_at_owner() {
                let name = self.display_name(id);
                return Err(execabort_error(&format!(
                    "ERR {name} cannot share a transaction with keys on a cluster's proxy port"
                )));
            }
            if self
                .keys_of(id, argv)
                .into_iter()
                .map(slot_of)
                .any(|own| *slot.get_or_insert(own) != own)
            {
                return Err(CROSS_SLOT.into());
            }
        }
        Ok(slot)
    }
}
