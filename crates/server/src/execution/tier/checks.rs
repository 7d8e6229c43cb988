//! Decides whether a client's command must wait for its values, or for room in memory.

use slotward_commands::{CommandId, Flags, KeyShape};
use slotward_keyspace::Locked;
use slotward_resp::Args;
use slotward_tier::Location;

use super::lookup::{Lookup, may_load};
use super::waits::must_wait_for_room;
use crate::execution::admission::OUT_OF_MEMORY;
use crate::execution::call::{CommandInfo, Exec};
use crate::execution::data_command::DataCall;
use crate::execution::eviction;
use crate::execution::execute::{ExecutionContext, Flow, Wait};
use crate::execution::transaction::Transaction;
use crate::services::tier::{TierStatus, total_loaded_bytes};

impl ExecutionContext<'_> {
    /// The checks before any command of a node with a tier. Returns `None` if it may go on.
    pub(crate) fn check_tier(
        &mut self,
        id: CommandId,
        info: &CommandInfo,
        argv: Args<'_>,
    ) -> Option<Flow> {
        let mut has_room = false;
        if let Some(loads) = &mut self.conn.loads {
            has_room = std::mem::take(&mut loads.has_room);
            // The command has found its values missing after it had waited for its slots.
            if !loads.wanted.is_empty() {
                let locations = std::mem::take(&mut loads.wanted);
                return self.require_offloaded(id, locations);
            }
        }
        let allocates = |info: &CommandInfo| match info.exec {
            Exec::Script(invocation) => !invocation.read_only,
            _ => info.flags.contains(Flags::DENYOOM),
        };
        if !has_room
            && self.any_command(info, allocates)
            && must_wait_for_room(self.node, self.admission.live.maxmemory)
        {
            return Some(Flow::Wait(Wait::Room));
        }
        // All others check their values under their slots' locks.
        if !matches!(info.exec, Exec::Node(_)) || !info.flags.contains(Flags::WRITE) {
            return None;
        }
        self.check_declared_values(id, argv, &mut Locked::new())
    }

    /// Whether `test` holds for the command, or for any queued one if it is `EXEC`.
    #[inline]
    fn any_command(&self, info: &CommandInfo, test: impl Fn(&CommandInfo) -> bool) -> bool {
        match &self.conn.transaction {
            Some(transaction) if info.flags.contains(Flags::RUNS_QUEUE) => {
                transaction.commands().any(|(id, _)| test(self.node.commands.info(id)))
            }
            _ => test(info),
        }
    }

    /// The records of the offloaded values that a command declares.
    pub(crate) fn locate_values(
        &self,
        id: CommandId,
        argv: Args<'_>,
        locked: &mut Locked<'static>,
    ) -> Vec<Location> {
        let mut lookup = Lookup::new(self.node, &self.admission.live, locked, self.conn.db);
        lookup.add_command(id, argv);
        lookup.finish()
    }

    /// Whether a transaction whose slots are locked must wait for values. Its `EXEC` must then be
    /// admitted again, which parks or rejects it.
    #[inline]
    pub(crate) fn lacks_values(
        &mut self,
        transaction: &Transaction,
        locked: &mut Locked<'static>,
    ) -> bool {
        if self.node.tier().is_none() {
            return false;
        }
        let mut lookup = Lookup::new(self.node, &self.admission.live, locked, self.conn.db);
        transaction.commands().for_each(|(id, argv)| lookup.add_command(id, argv));
        let needs_room = lookup.needs_room;
        let locations = lookup.finish();
        if locations.is_empty() && self.conn.loads.is_none() {
            return false;
        }
        let loads = self.conn.loads.get_or_insert_default();
        loads.needs_room = needs_room;
        !loads.claim(locations)
    }

    /// Checks the values of a data command whose slots are locked. Returns `None` if it may run.
    pub(crate) fn check_data_values(
        &mut self,
        data: &DataCall<'_>,
        locked: &mut Locked<'static>,
    ) -> Option<Flow> {
        let commands = &self.node.commands;
        let mut lookup = Lookup::new(self.node, &self.admission.live, locked, self.conn.db);
        match (&data.key, commands.info(data.id).shape) {
            (Some(key), KeyShape::One(_)) => {
                if commands.registry().command(data.id).needs_values(data.argv) {
                    lookup.add_key(key);
                }
            }
            _ => lookup.add_command(data.id, data.argv),
        }
        let locations = lookup.finish();
        self.require(data.id, locations)
    }

    /// Checks the values of any other command's declared keys. Returns `None` if it may run.
    pub(crate) fn check_declared_values(
        &mut self,
        id: CommandId,
        argv: Args<'_>,
        locked: &mut Locked<'static>,
    ) -> Option<Flow> {
        // The debugger starts its script outside the loop that serves waits.
        if self.conn.debug.is_some() {
            return None;
        }
        let locations = self.locate_values(id, argv, locked);
        self.require(id, locations)
    }

    #[inline]
    fn require(&mut self, id: CommandId, locations: Vec<Location>) -> Option<Flow> {
        if !locations.is_empty() {
            return self.require_offloaded(id, locations);
        }
        if let Some(loads) = &mut self.conn.loads {
            loads.rounds = 0;
        }
        None
    }

    #[cold]
    fn require_offloaded(&mut self, id: CommandId, locations: Vec<Location>) -> Option<Flow> {
        let info = *self.node.commands.info(id);
        if let Err(error) =
            self.admission.live.atomic_memory_limit.check(total_loaded_bytes(&locations))
        {
            return Some(self.reject_or_abort(id, info.flags, &error.to_string()));
        }
        let needs_room = match &self.conn.loads {
            Some(loads) if info.flags.contains(Flags::RUNS_QUEUE) => loads.needs_room,
            _ => may_load(&info),
        };
        // A script on its own may only read, so it is refused at its first write.
        if needs_room && !matches!(info.exec, Exec::Script(_)) && self.cannot_load() {
            return Some(self.reject_or_abort(id, info.flags, OUT_OF_MEMORY));
        }
        let loads = self.conn.loads.get_or_insert_default();
        loads.needs_room = needs_room;
        (!loads.claim(locations)).then_some(Flow::Wait(Wait::Load))
    }

    /// Whether no further value may return to memory, because no other can leave it.
    pub(crate) fn cannot_load(&self) -> bool {
        !self.node.is_tier(TierStatus::Working) && self.is_far_above_limit()
    }

    /// Whether memory exceeds `maxmemory` by more than the usual overshoot.
    pub(crate) fn is_far_above_limit(&self) -> bool {
        let live = &self.admission.live;
        live.maxmemory > 0 && eviction::is_far_above_target(self.node, live)
    }
}
