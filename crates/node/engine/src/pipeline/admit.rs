//! The first step: the checks that need no locks.
//!
//! Everything on the path of a plain command is inlined. The origin is a constant at each call, so
//! the compiler drops the checks that it omits.

use std::sync::atomic::Ordering;

use slotward_clients::pause::Paused;
use slotward_commands::{CommandLookup, Flags};
use slotward_runtime::barrier::Hold;

use super::{Check, Origin, Request, Stop};
use crate::commands::call::{Exec, Handler};
use crate::memory::eviction;
use crate::pipeline::admission::OUT_OF_MEMORY;
use crate::pipeline::context::{ExecutionContext, Wait};

const READ_ONLY_SCRIPT: &str = "ERR Write commands are not allowed from read-only scripts.";

/// Proof that a request has passed [`ExecutionContext::admit`].
#[derive(Clone, Copy)]
pub(crate) struct Admitted<'r> {
    origin: Origin<'r>,
    request: &'r Request<'r>,
    is_out_of_memory: bool,
}

impl<'r> Admitted<'r> {
    /// Where the request comes from.
    #[inline]
    pub(crate) fn origin(&self) -> Origin<'r> {
        self.origin
    }

    /// The request.
    #[inline]
    pub(crate) fn request(&self) -> &'r Request<'r> {
        self.request
    }

    /// Whether memory is above `maxmemory`, and no key can be evicted.
    pub(crate) fn is_out_of_memory(&self) -> bool {
        self.is_out_of_memory
    }
}

impl ExecutionContext<'_> {
    /// Runs the checks that need no locks.
    ///
    /// A client that may not run a command learns nothing else, so permissions come before the node's
    /// state. Keys are evicted only for a command that the role allows. The pause comes last: a
    /// command that will be refused anyway should not wait first.
    ///
    /// # Errors
    /// At the first check that fails.
    #[inline(always)]
    pub(crate) fn admit<'r>(
        &mut self,
        origin: Origin<'r>,
        request: &'r Request<'r>,
    ) -> Result<Admitted<'r>, Stop> {
        if origin.runs(Check::Arity) {
            self.check_arity(origin, request)?;
        }
        if origin.runs(Check::Nesting) {
            self.check_nesting(origin, request)?;
        }
        if origin.runs(Check::Permissions) {
            self.check_permissions(origin, request)?;
        }
        if origin.runs(Check::Reserved) && self.session.reservation.is_some() {
            self.check_reserved(request)?;
        }
        if origin.runs(Check::Subscriber) {
            self.check_subscriber(request)?;
        }
        if origin.runs(Check::Busy) {
            self.check_busy(request)?;
        }
        if origin.runs(Check::Mergeable) {
            self.check_mergeable(origin, request)?;
        }
        if origin.runs(Check::Barrier) {
            self.check_barrier(request)?;
        }
        if origin.runs(Check::RoutingUnlocked) {
            self.check_redirect(origin, request)?;
        }
        if origin.runs(Check::FreeMemory) {
            self.check_free_memory(request)?;
        }
        if origin.runs(Check::Role) {
            self.check_role(origin, request)?;
        }
        let is_out_of_memory = origin.runs(Check::Memory) && self.check_memory(origin, request)?;
        if origin.runs(Check::Pause) {
            self.check_pause(origin, request)?;
        }
        Ok(Admitted { origin, request, is_out_of_memory })
    }

    #[inline(always)]
    fn check_arity(&self, origin: Origin<'_>, request: &Request<'_>) -> Result<(), Stop> {
        let info = request.info;
        if info.arity.accepts(request.argv.len()) && !matches!(info.exec, Exec::Container) {
            return Ok(());
        }
        Err(self.arity_error(origin, request))
    }

    #[cold]
    fn arity_error(&self, origin: Origin<'_>, request: &Request<'_>) -> Stop {
        let Request { id, argv, info, .. } = *request;
        let registry = self.node.commands.registry();
        if matches!(origin, Origin::Script(_)) {
            let text = "ERR Wrong number of args calling Redis command from script";
            return Stop::reject(Check::Arity, text);
        }
        if matches!(info.exec, Exec::Container) && argv.len() > 1 {
            let lookup = CommandLookup::UnknownSubcommand(id);
            return Stop::reject(Check::Arity, registry.unknown_command_error(lookup, argv));
        }
        Stop::reject(Check::Arity, registry.arity_error(id))
    }

    #[inline(always)]
    fn check_nesting(&self, origin: Origin<'_>, request: &Request<'_>) -> Result<(), Stop> {
        let reject = |text: &'static str| Err(Stop::Reject(Check::Nesting, text.into()));
        let flags = request.info.flags;
        if matches!(origin, Origin::Queueing) {
            if flags.contains(Flags::NO_MULTI) {
                return reject("ERR Command not allowed inside a transaction");
            }
            return Ok(());
        }
        if matches!(origin, Origin::Script(_)) {
            let is_forbidden = flags.contains(Flags::NOSCRIPT)
                && !self.node.scripts.allows_noscript.load(Ordering::Relaxed);
            if is_forbidden || matches!(request.info.exec, Exec::Script(_)) {
                return reject("ERR This Redis command is not allowed from script");
            }
            if self.admission.is_stale() && !flags.contains(Flags::STALE) {
                return reject("ERR Can not execute the command on a stale replica");
            }
        }
        // A dry run must not end the module's command.
        let is_dry_run = matches!(origin, Origin::Module(_, options) if options.is_dry_run);
        if self.session.proxy.is_some()
            && !is_dry_run
            && let Some(error) = self.proxy_error_in_script(request.id)
        {
            return Err(Stop::Reject(Check::Nesting, error.into()));
        }
        Ok(())
    }

    #[inline(always)]
    fn check_subscriber(&self, request: &Request<'_>) -> Result<(), Stop> {
        if self.session.receives_pushes
            && !request.flags.contains(Flags::WHILE_SUBSCRIBED)
            && self.caller.is_in_subscriber_mode()
        {
            return Err(self.subscriber_error(request));
        }
        Ok(())
    }

    #[cold]
    fn subscriber_error(&self, request: &Request<'_>) -> Stop {
        let name = self.node.commands.registry().full_name(request.id);
        let text = format!(
            "ERR Can't execute '{name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / \
             RESET are allowed in this context"
        );
        Stop::Reject(Check::Subscriber, text.into())
    }

    #[inline(always)]
    fn check_busy(&self, request: &Request<'_>) -> Result<(), Stop> {
        match self.admission.busy_error {
            Some(text) if !request.info.flags.contains(Flags::ALLOW_BUSY) => {
                Err(Stop::Reject(Check::Busy, text.into()))
            }
            _ => Ok(()),
        }
    }

    #[inline(always)]
    fn check_barrier(&self, request: &Request<'_>) -> Result<(), Stop> {
        if self.node.barrier.holds(Hold::RecentlySlow) && self.is_held(request) {
            return Err(Stop::Wait(Wait::Barrier));
        }
        Ok(())
    }

    /// Data and module commands are routed later, under their locks.
    #[inline(always)]
    fn check_redirect(&mut self, origin: Origin<'_>, request: &Request<'_>) -> Result<(), Stop> {
        let Request { id, argv, slots, info, .. } = *request;
        let is_queued = matches!(origin, Origin::Queueing);
        let route = |context: &mut Self| {
            if is_queued {
                context.route_queued(id, argv, info.flags, slots)
            } else {
                context.route_node_command(slots, info.flags)
            }
        };
        if !(is_queued || request.is_node_command(origin)) || route(self).is_ok() {
            return Ok(());
        }
        // During a handover, no node serves the slot for a moment. If that has ended just now, the
        // second attempt has the new route.
        if self.node.pause.hold_mode() != Paused::Nothing {
            return Err(Stop::Wait(Wait::Pause { may_write: true }));
        }
        route(self).map_err(|error| Stop::reject(Check::RoutingUnlocked, error))
    }

    #[inline(always)]
    fn check_role(&self, origin: Origin<'_>, request: &Request<'_>) -> Result<(), Stop> {
        match self.role_refusal(origin, request) {
            None => Ok(()),
            Some(text) => Err(self.refuse(origin, request, Check::Role, text)),
        }
    }

    #[inline(always)]
    fn role_refusal(&self, origin: Origin<'_>, request: &Request<'_>) -> Option<&'static str> {
        let admission = self.admission;
        let flags = request.flags;
        match origin {
            Origin::Script(script) => {
                if script.is_read_only && may_replicate(flags) {
                    return Some(READ_ONLY_SCRIPT);
                }
                // Only the first write counts: a script that has written must not stop halfway.
                if script.has_written {
                    return None;
                }
                if !request.writes() {
                    return admission.missing_data_refusal(flags);
                }
            }
            Origin::Module(module, _) | Origin::ModuleKey(module) => {
                if module.is_admitted_write || !request.writes() {
                    return None;
                }
                if module.is_read_only {
                    return Some(READ_ONLY_SCRIPT);
                }
            }
            // Each of its commands must then allow stale data too.
            Origin::ScriptStart { .. } | Origin::QueuedScript
                if admission.is_stale() && flags.contains(Flags::STALE) =>
            {
                return None;
            }
            // The reply is dropped if the node's role changes before it is sent.
            Origin::Unblocked if !request.writes() => return None,
            // It is refused only if all writes are, because only then does its key stay ready.
            Origin::Unblocked => return admission.refusal(Flags::WRITE),
            Origin::Queueing if !is_checked_when_queued(request) => return None,
            Origin::TransactionLocked(_) if !flags.accesses_data() => {
                return admission.stale_refusal(flags);
            }
            // Without a lease, refuse the read now. Otherwise its connection would be closed.
            Origin::Client
                if matches!(request.info.exec, Exec::Node(Handler::Immediate(_)))
                    && flags.contains(Flags::READ)
                    && !self.node.role.holds_lease(admission.role) => {}
            // Operators need commands such as `INFO` most when the node has no lease.
            _ if request.is_node_command(origin) && !request.writes() => {
                return admission.stale_refusal(flags);
            }
            _ => {}
        }
        admission.refusal(flags)
    }

    /// Returns `Ok(true)` if memory is above `maxmemory`, but this command is allowed.
    #[inline(always)]
    fn check_memory(&mut self, origin: Origin<'_>, request: &Request<'_>) -> Result<bool, Stop> {
        if !self.admission.limits_memory {
            return Ok(false);
        }
        if self.has_memory_for(origin, request) {
            return Ok(false);
        }
        // Redis accepts member TTLs at any usage. Refusing them only well above the limit lets a
        // client set the TTL of what it has just written.
        let is_refused = request.flags.contains(Flags::DENYOOM)
            || (request.flags.contains(Flags::SETS_MEMBER_TTLS)
                && !matches!(origin, Origin::Script(_) | Origin::Module(..))
                && eviction::is_far_above_target(self.node, &self.admission.live));
        if is_refused {
            return Err(self.refuse(origin, request, Check::Memory, OUT_OF_MEMORY));
        }
        Ok(true)
    }

    /// Evicts keys if the origin can, even for a read.
    #[inline(always)]
    fn has_memory_for(&mut self, origin: Origin<'_>, request: &Request<'_>) -> bool {
        let flags = request.flags;
        match (origin, request.info.exec) {
            // Nothing is evicted during a script, so the state at its start counts, until it writes.
            (Origin::Script(script), _) => {
                !script.is_out_of_memory || script.has_written || !request.writes()
            }
            (Origin::Module(_, options), _) => {
                !(options.checks_memory && self.is_above_maxmemory())
            }
            // Eviction has run before, and cannot reach the slots that it has locked since.
            (Origin::ScriptStart { was_parked: true }, _) if self.could_evict() => true,
            (Origin::ScriptStart { .. } | Origin::QueuedScript, Exec::Script(invocation)) => {
                self.make_room(!invocation.read_only)
            }
            (Origin::Queueing, _) if !is_checked_when_queued(request) => true,
            // A refusal by the role follows under the locks, and may become a redirect.
            (Origin::TransactionUnlocked, _)
                if !request.writes() || self.admission.refusal(flags).is_some() =>
            {
                true
            }
            _ if request.is_node_command(origin)
                && !request.writes()
                && !flags.contains(Flags::PUBSUB.union(Flags::DENYOOM)) =>
            {
                true
            }
            _ => self.make_room(
                flags.contains(Flags::DENYOOM) || flags.contains(Flags::SETS_MEMBER_TTLS),
            ),
        }
    }

    /// Turns a refusal into a wait or a redirect, if either lets the client succeed.
    #[cold]
    fn refuse(
        &self,
        origin: Origin<'_>,
        request: &Request<'_>,
        check: Check,
        text: &'static str,
    ) -> Stop {
        let cannot_wait = matches!(
            origin,
            Origin::Unblocked
                | Origin::InTransaction
                | Origin::QueuedScript
                | Origin::Script(_)
                | Origin::Module(..)
                | Origin::ModuleKey(_)
        );
        let is_node_command = request.is_node_command(origin);
        let may_wait = !cannot_wait && (!is_node_command || request.flags.accesses_data());
        // During a handover, the right answer depends on who becomes master. Its pause may also have
        // ended just now, and waiting then only renews the admission.
        if may_wait
            && (self.node.pause.hold_mode() != Paused::Nothing
                || self.admission.predates_lease(self.node))
        {
            return Stop::Wait(Wait::Pause { may_write: true });
        }
        let is_master = self.admission.role.is_master();
        let routed = match (origin, request.slots) {
            (Origin::Client | Origin::Resumed, [slot]) if !is_node_command => {
                self.route(*slot, request.flags)
            }
            (Origin::ScriptStart { .. }, slots) if !is_master => {
                self.route_all(slots, request.flags)
            }
            (Origin::TransactionLocked(_), slots) if !is_master => {
                self.route_all(slots, super::locked::transaction_routing(request))
            }
            _ => Ok(()),
        };
        match routed {
            Ok(()) => Stop::Reject(check, text.into()),
            Err(redirect) => Stop::reject(Check::RoutingLocked, redirect),
        }
    }

    #[inline(always)]
    fn check_pause(&self, origin: Origin<'_>, request: &Request<'_>) -> Result<(), Stop> {
        if !self.is_paused(origin, request) {
            return Ok(());
        }
        Err(match origin {
            // A module's command cannot be suspended for this, or started again.
            Origin::Module(..) | Origin::ModuleKey(_) => {
                Stop::Reject(Check::Pause, "TRYAGAIN Writes are paused".into())
            }
            _ => Stop::Wait(Wait::Pause { may_write: may_replicate(request.flags) }),
        })
    }

    /// Whether a pause applies to the request. Unlike [`ExecutionContext::admit`], this has no side
    /// effects.
    #[inline(always)]
    pub(crate) fn is_paused(&self, origin: Origin<'_>, request: &Request<'_>) -> bool {
        let pause = &self.node.pause;
        let flags = request.flags;
        let mode = match origin {
            Origin::Module(module, _) | Origin::ModuleKey(module)
                if module.is_admitted_write || !request.writes() =>
            {
                return false;
            }
            Origin::Forwarded
                if self.session.transaction.is_some() && !flags.contains(Flags::RUNS_QUEUE) =>
            {
                return false;
            }
            // A handover of this node concerns neither other nodes' keys nor commands without data.
            Origin::Forwarded => pause.client_mode(),
            _ if request.is_node_command(origin) && !flags.accesses_data() => {
                // The node may not be a master, so it must not say so or feed a replica.
                if pause.is_in_startup_wait() && !flags.contains(Flags::ALLOW_BUSY) {
                    return true;
                }
                // Outside a cluster, messages travel in the log, whose end a handover has fixed.
                if may_replicate(flags) && !self.node.is_cluster() {
                    pause.data_mode()
                } else {
                    pause.client_mode()
                }
            }
            _ => pause.data_mode(),
        };
        match mode {
            Paused::Nothing => false,
            Paused::Writes => may_replicate(flags),
            Paused::Everything => true,
        }
    }
}

/// Whether a command may add to the replication log.
#[inline]
fn may_replicate(flags: Flags) -> bool {
    flags.contains(Flags::WRITE) || flags.contains(Flags::MAY_REPLICATE)
}

/// Whether a refusal aborts the transaction as soon as the command is queued. Node commands and
/// scripts that do not write are left to `EXEC`.
#[inline]
fn is_checked_when_queued(request: &Request<'_>) -> bool {
    matches!(request.info.exec, Exec::Data(_) | Exec::Module(_)) || request.writes()
}
