//! Transactions at the entry. `MULTI` names no slot, so the commands are queued until `EXEC`.

use slotward_commands::Flags;
use slotward_proxy::{
    CROSS_SLOT, CROSS_SLOT_TRANSACTION, CommandOrder, Policy, SplitTransaction, Target,
};
use slotward_types::{Slot, slot_of};

use super::entry::{Request, may_write};
use super::session::WindowKind;
use crate::pipeline::Completion;
use crate::pipeline::context::{ExecutionContext, Flow};
use crate::unit::transaction::{Transaction, WATCH_INSIDE_MULTI, execabort_error};

impl ExecutionContext<'_> {
    pub(super) fn forward_watch(&mut self, request: &Request<'_>) -> Flow {
        let slot = request.slots[0];
        let session = self.session.proxy_entry();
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
                let outcome = Err(WATCH_INSIDE_MULTI);
                let reply_start = self.reply.len();
                self.finish_command(Completion { id, argv: request.argv, reply_start, outcome });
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
        let watched_slot = self.session.proxy_entry().watch.as_ref().map(|watch| watch.slot);
        let has_owner = |id| {
            matches!(
                node.network.proxy.policy(node.commands.registry(), id),
                Policy::Owner | Policy::Split(_)
            )
        };
        let transaction = self.session.transaction.take_if(|transaction| {
            !transaction.is_aborted()
                && (watched_slot.is_some() || transaction.commands().any(|(id, _)| has_owner(id)))
        })?;
        let watch = self.session.proxy_entry().watch.take();
        self.session.end_transaction();
        let (first_slot, is_cross_slot) = match self.transaction_slot(&transaction, watched_slot) {
            Ok(found) => found,
            Err(error) => return Some(self.reject(exec.id, &error)),
        };
        // `WATCH` promises that nothing runs after a change, which only one transaction can ensure.
        if is_cross_slot && watch.is_some() {
            return Some(self.reject(exec.id, CROSS_SLOT));
        }
        if is_cross_slot && !self.splits_transactions() {
            return Some(self.reject(exec.id, CROSS_SLOT_TRANSACTION));
        }
        transaction
            .commands()
            .for_each(|(id, argv)| self.prepare_window(node.commands.info(id), argv));
        if is_cross_slot && let Some(first_slot) = first_slot {
            let order = self.session.command_order(&self.admission.live.settings);
            let split = self.split_transaction(&transaction, order, first_slot);
            let window = &mut self.session.proxy_entry().window;
            window.pipeline.push_split_transaction(split, exec.argv);
            window.kind = WindowKind::Single;
            return Some(self.finish_queueing(false));
        }
        let target = self.target_for(first_slot);
        let writes = transaction.commands().any(|(id, _)| may_write(node.commands.info(id)));
        let session = self.session.proxy_entry();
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

    pub(super) fn splits_transactions(&self) -> bool {
        self.admission.live.settings.proxy_split_transactions
    }

    /// Groups the commands by slot. One without keys joins the command before it.
    fn split_transaction(
        &self,
        transaction: &Transaction,
        order: CommandOrder,
        mut slot: Slot,
    ) -> SplitTransaction {
        let commands = &self.node.commands;
        let mut split = SplitTransaction::new(order);
        for (id, argv) in transaction.commands() {
            let info = commands.info(id);
            let policy = self.node.network.proxy.policy(commands.registry(), id);
            slot = self.keys_of(id, argv).into_iter().next().map_or(slot, slot_of);
            let request = Request { id, info, policy, argv, slots: &[] };
            match (policy, request.split_keys()) {
                (Policy::Split(merge), Some(keys)) => {
                    split.push_split(argv, keys, may_write(info), merge)
                }
                _ if commands.registry().by_name(b"publish") == Some(id) => {
                    split.push_after_all(slot, argv)
                }
                // Any other command with keys in several slots was refused when it was queued.
                _ => split.push(slot, argv, may_write(info)),
            }
        }
        split
    }

    /// Checks that all commands can be forwarded. Returns the first slot, and whether there are others.
    fn transaction_slot(
        &self,
        transaction: &Transaction,
        mut slot: Option<Slot>,
    ) -> Result<(Option<Slot>, bool), String> {
        let mut is_cross_slot = false;
        for (id, argv) in transaction.commands() {
            if !self.node.network.proxy.policy(self.node.commands.registry(), id).runs_at_owner() {
                let name = self.display_name(id);
                return Err(execabort_error(&format!(
                    "ERR {name} cannot share a transaction with keys on a cluster's proxy port"
                )));
            }
            for own in self.keys_of(id, argv).into_iter().map(slot_of) {
                is_cross_slot |= *slot.get_or_insert(own) != own;
            }
        }
        Ok((slot, is_cross_slot))
    }
}
