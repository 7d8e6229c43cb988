//! Decides whether a client's command must wait for its values, or for free memory.

use slotward_clients::registry::mark;
use slotward_commands::{CommandId, Flags, KeyShape, ValueUse};
use slotward_keyspace::Locked;
use slotward_resp::Args;
use slotward_tier::Location;

use super::lookup::{Lookup, may_load};
use super::waits::must_wait_for_memory;
use crate::commands::call::{CommandInfo, Exec};
use crate::memory::eviction;
use crate::pipeline::admission::OUT_OF_MEMORY;
use crate::pipeline::context::{ExecutionContext, Wait};
use crate::pipeline::{Check, Origin, Request, Stop};
use crate::state::tier::{TierStatus, total_loaded_bytes};
use crate::unit::transaction::Transaction;

impl ExecutionContext<'_> {
    /// Makes a write wait while offloading is behind. Without a tier, this costs one branch.
    #[inline(always)]
    pub(crate) fn check_free_memory(&mut self, request: &Request<'_>) -> Result<(), Stop> {
        if self.node.tier().is_none() {
            return Ok(());
        }
        self.check_offloading(request)
    }

    fn check_offloading(&mut self, request: &Request<'_>) -> Result<(), Stop> {
        let mut has_memory = false;
        if let Some(loads) = &mut self.unit.loads {
            has_memory = std::mem::take(&mut loads.has_memory);
            // The command has found its values missing after it had waited for its slots.
            if !loads.wanted.is_empty() {
                let locations = std::mem::take(&mut loads.wanted);
                return self.require_offloaded(request.info, locations);
            }
        }
        let allocates = |info: &CommandInfo| match info.exec {
            Exec::Script(invocation) => !invocation.read_only,
            _ => info.flags.contains(Flags::DENYOOM),
        };
        if !has_memory
            && self.any_command(request.info, allocates)
            && must_wait_for_memory(self.node, self.admission.live.maxmemory)
        {
            return Err(Stop::Wait(Wait::FreeMemory));
        }
        Ok(())
    }

    /// Whether `test` holds for the command, or for any queued one if it is `EXEC`.
    #[inline]
    fn any_command(&self, info: &CommandInfo, test: impl Fn(&CommandInfo) -> bool) -> bool {
        match &self.session.transaction {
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
        let mut lookup = Lookup::new(self.node, &self.admission.live, locked, self.caller.db);
        lookup.add_command(id, argv);
        lookup.finish()
    }

    /// Makes a request wait for the offloaded values of its keys. Without a tier, this costs one
    /// branch.
    #[inline(always)]
    pub(crate) fn check_values(
        &mut self,
        origin: Origin<'_>,
        request: &Request<'_>,
        locked: &mut Locked<'static>,
    ) -> Result<(), Stop> {
        if self.node.tier().is_none() {
            return Ok(());
        }
        match (origin, request.info.exec) {
            (Origin::TransactionLocked(transaction), _) => {
                self.check_queued_values(transaction, locked)
            }
            // Another wait would lose the slots that it has found, and some value may always move.
            (Origin::Resumed, Exec::Data(_)) if self.has_derived_values(request) => Ok(()),
            (_, Exec::Data(_)) => self.check_data_values(request, locked),
            // After its first admission, a node command is outside the barrier and may lock no slot.
            (Origin::Resumed, Exec::Node(_)) => Ok(()),
            (_, Exec::Node(_)) if !request.writes() => Ok(()),
            // The debugger starts its script outside the loop that serves waits.
            _ if self.session.debug.is_some() => Ok(()),
            _ => {
                let locations = self.locate_values(request.id, request.argv, locked);
                self.require(request.info, locations)
            }
        }
    }

    /// Whether the command derives further keys, and has waited for their values.
    fn has_derived_values(&self, request: &Request<'_>) -> bool {
        let value_use = self.node.commands.registry().command(request.id).value_use;
        self.unit.loads.is_some() && matches!(value_use, ValueUse::Derived(_))
    }

    /// If the transaction must wait, its `EXEC` is admitted again, which parks or rejects it.
    fn check_queued_values(
        &mut self,
        transaction: &Transaction,
        locked: &mut Locked<'static>,
    ) -> Result<(), Stop> {
        // After an abandoned attempt, the transaction has ended and cannot be admitted again.
        if !self.caller.client.has_flag(mark::MULTI) {
            return Ok(());
        }
        let mut lookup = Lookup::new(self.node, &self.admission.live, locked, self.caller.db);
        transaction.commands().for_each(|(id, argv)| lookup.add_command(id, argv));
        let needs_memory = lookup.needs_memory;
        let locations = lookup.finish();
        if locations.is_empty() && self.unit.loads.is_none() {
            return Ok(());
        }
        self.claim(locations, needs_memory)
    }

    fn check_data_values(
        &mut self,
        request: &Request<'_>,
        locked: &mut Locked<'static>,
    ) -> Result<(), Stop> {
        let mut lookup = Lookup::new(self.node, &self.admission.live, locked, self.caller.db);
        let command = self.node.commands.registry().command(request.id);
        match (&request.key, request.info.shape) {
            (Some(key), KeyShape::One(_)) if !matches!(command.value_use, ValueUse::Derived(_)) => {
                if command.needs_values(request.argv) {
                    lookup.add_key(key);
                }
            }
            _ => lookup.add_command(request.id, request.argv),
        }
        let locations = lookup.finish();
        self.require(request.info, locations)
    }

    #[inline]
    fn require(&mut self, info: &CommandInfo, locations: Vec<Location>) -> Result<(), Stop> {
        if !locations.is_empty() {
            return self.require_offloaded(info, locations);
        }
        if let Some(loads) = &mut self.unit.loads {
            loads.rounds = 0;
        }
        Ok(())
    }

    #[cold]
    fn require_offloaded(
        &mut self,
        info: &CommandInfo,
        locations: Vec<Location>,
    ) -> Result<(), Stop> {
        let limit = self.admission.live.atomic_memory_limit;
        limit
            .check(total_loaded_bytes(&locations))
            .map_err(|error| Stop::reject(Check::ValuesInMemory, error))?;
        let needs_memory = match &self.unit.loads {
            Some(loads) if info.flags.contains(Flags::RUNS_QUEUE) => loads.needs_memory,
            _ => may_load(info),
        };
        // A script on its own may only read, so it is refused at its first write.
        if needs_memory && !matches!(info.exec, Exec::Script(_)) && self.cannot_load() {
            return Err(Stop::reject(Check::ValuesInMemory, OUT_OF_MEMORY));
        }
        self.claim(locations, needs_memory)
    }

    fn claim(&mut self, locations: Vec<Location>, needs_memory: bool) -> Result<(), Stop> {
        let loads = self.unit.loads.get_or_insert_default();
        loads.needs_memory = needs_memory;
        if loads.claim(locations) { Ok(()) } else { Err(Stop::Wait(Wait::Load)) }
    }

    /// Whether no further value may return to memory, because no other can leave it.
    pub(crate) fn cannot_load(&self) -> bool {
        let evicts = || !self.node.is_tier(TierStatus::Stalled) && self.could_evict();
        !self.node.is_tier(TierStatus::Working) && self.is_far_above_limit() && !evicts()
    }

    /// Whether memory exceeds `maxmemory` by more than the usual overshoot.
    pub(crate) fn is_far_above_limit(&self) -> bool {
        let live = &self.admission.live;
        live.maxmemory > 0 && eviction::is_far_above_target(self.node, live)
    }
}
