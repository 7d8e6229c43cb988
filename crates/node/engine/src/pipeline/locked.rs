//! The second step: the checks whose answers hold only while the slots are locked.

use slotward_commands::{CmdError, Flags, KeyShape};
use slotward_keyspace::Locked;
use slotward_runtime::barrier::Hold;

use super::{Admitted, Check, Origin, Request, Stop};
use crate::commands::call::Exec;
use crate::locks::snapshot_refs;
use crate::pipeline::context::{ExecutionContext, Wait};
use crate::state::fencing;

/// Proof that a request has passed all checks. It holds until the slots are released.
#[derive(Clone, Copy)]
pub(crate) struct Ready<'r> {
    request: &'r Request<'r>,
}

impl<'r> Ready<'r> {
    /// The request.
    #[inline]
    pub(crate) fn request(&self) -> &'r Request<'r> {
        self.request
    }
}

impl ExecutionContext<'_> {
    /// Runs the checks that need the request's slots, which are `locked`.
    ///
    /// A role change, a pause and a slot move all wait for the slot locks. So once one of them has
    /// been acknowledged, no command passes here that should not. The waits come last, because only
    /// a command that will run on this node should cause one.
    ///
    /// # Errors
    /// At the first check that fails.
    #[inline(always)]
    pub(crate) fn check_locked<'r>(
        &mut self,
        admitted: Admitted<'r>,
        locked: &mut Locked<'static>,
    ) -> Result<Ready<'r>, Stop> {
        let origin = admitted.origin();
        let request = admitted.request();
        if origin.runs(Check::StillAdmitted) && self.is_outdated() {
            return Err(Stop::Readmit);
        }
        let was_asking = self.session.asking;
        if origin.runs(Check::RoutingLocked) {
            self.check_routing(origin, request, locked)?;
        }
        if origin.runs(Check::Budget) {
            self.check_budget(origin, request)
                .map_err(|error| Stop::reject(Check::Budget, error))?;
        }
        if let Err(stop) = self.check_waits(origin, request, locked) {
            // Routing has used up `ASKING`, but will run again after the wait.
            self.session.asking |= was_asking && matches!(stop, Stop::Wait(_));
            return Err(stop);
        }
        Ok(Ready { request })
    }

    #[inline(always)]
    fn check_waits(
        &mut self,
        origin: Origin<'_>,
        request: &Request<'_>,
        locked: &mut Locked<'static>,
    ) -> Result<(), Stop> {
        if origin.runs(Check::Order) && self.admission.applies_stream {
            self.check_order(request)?;
        }
        if origin.runs(Check::LargeKeys) {
            self.check_large_keys(request, locked)?;
        }
        if origin.runs(Check::Snapshot) {
            self.check_snapshot(request, locked)?;
        }
        if origin.runs(Check::ValuesInMemory) {
            self.check_values(origin, request, locked)?;
        }
        Ok(())
    }

    /// Whether the node's state has changed since the admission, or the client was killed.
    #[inline]
    pub(crate) fn is_outdated(&self) -> bool {
        self.admission.is_outdated(self.node) || self.caller.client.is_killed()
    }

    #[inline(always)]
    fn check_routing(
        &mut self,
        origin: Origin<'_>,
        request: &Request<'_>,
        locked: &mut Locked<'static>,
    ) -> Result<(), Stop> {
        let Request { id, argv, slots, info, .. } = *request;
        let routed = match (origin, slots) {
            (Origin::TransactionLocked(transaction), _) => {
                let flags = transaction_routing(request);
                self.route_transaction(transaction.commands(), slots, flags, locked)
            }
            // `Check::RoutingUnlocked` has routed it.
            _ if request.is_node_command(origin) => return Ok(()),
            (_, [_]) if info.flags.contains(Flags::ASKING) && self.is_fenced() => {
                Err(CmdError::text(fencing::STALE_TOKEN_ERROR))
            }
            (_, [slot]) if self.node.cluster.served_slots.contains(*slot) => return Ok(()),
            (_, [slot]) => self.route_command(id, argv, info.flags, *slot, locked),
            _ => self.route_all(slots, info.flags),
        };
        routed.map_err(|error| Stop::reject(Check::RoutingLocked, error))
    }

    #[inline(always)]
    fn check_budget(&self, origin: Origin<'_>, request: &Request<'_>) -> Result<(), CmdError> {
        match origin {
            // Scripts and modules check each command that they call.
            Origin::InTransaction if !request.is_data_command() => Ok(()),
            // The size of the queue bounds a transaction's effects.
            Origin::InTransaction => self.check_atomic_budget(request.flags),
            _ => {
                self.check_atomic_budget(request.flags)?;
                self.check_script_effects(request.flags)
            }
        }
    }

    fn check_order(&self, request: &Request<'_>) -> Result<(), Stop> {
        // Scripts and modules may read whatever their flags say, also in a transaction.
        let may_read = request.flags.accesses_data()
            || request.info.flags.contains(Flags::RUNS_QUEUE)
            || matches!(request.info.exec, Exec::Script(_) | Exec::Module(_));
        if may_read && !self.node.replication.read_order.admit_read() {
            return Err(Stop::Wait(Wait::Order));
        }
        Ok(())
    }

    #[inline(always)]
    fn check_large_keys(
        &mut self,
        request: &Request<'_>,
        locked: &mut Locked<'static>,
    ) -> Result<(), Stop> {
        if self.node.barrier.holds(Hold::RecentlySlow)
            && request.is_data_command()
            && self.is_held_with_keys(request, locked)
        {
            return Err(Stop::Wait(Wait::Barrier));
        }
        Ok(())
    }

    #[inline(always)]
    fn check_snapshot(
        &self,
        request: &Request<'_>,
        locked: &mut Locked<'static>,
    ) -> Result<(), Stop> {
        let may_write = match request.info.exec {
            // A script that declares no flags may write, although it was not admitted as a write.
            Exec::Script(_) => !request.flags.contains(Flags::READ),
            _ => request.writes(),
        };
        if !may_write || !self.node.keyspace.has_snapshots() {
            return Ok(());
        }
        let only_key = request.key.filter(|_| matches!(request.info.shape, KeyShape::One(_)));
        let command = (request.id, self.caller.db, request.argv);
        match snapshot_refs::find(self.node, locked, command, only_key) {
            Some(reference) => Err(Stop::Wait(Wait::Snapshot(reference))),
            None => Ok(()),
        }
    }
}

/// The flags by which a transaction is routed. Those of single commands, such as `ASKING`, do not
/// extend to the others.
pub(super) fn transaction_routing(request: &Request<'_>) -> Flags {
    if request.writes() { Flags::WRITE } else { Flags::READ }
}
