//! What a connection beyond `maxclients` may run.

use std::sync::atomic::Ordering;

use slotward_clients::reserved_connections::Rank;
use slotward_commands::{Flags, Group};
use slotward_system::DescriptorReserve;

use crate::connection::caller::Caller;
use crate::connection::session::ClientSession;
use crate::node::Node;
use crate::pipeline::context::ExecutionContext;
use crate::pipeline::{Check, Request, Stop};

/// The error for a client that gets no connection.
pub const MAX_CLIENTS: &str = "ERR max number of clients reached";

impl ClientSession {
    /// Protects a reserved connection whose user may run `CLIENT KILL`. Call after a login.
    pub fn rank_login(&self, node: &Node, caller: &Caller) {
        if let (Some(reservation), Some(account)) = (&self.reservation, &caller.account)
            && account.may_run(node.commands.registry(), "client|kill")
        {
            reservation.raise(Rank::Privileged);
        }
    }

    /// Makes a reserved connection an ordinary one if there is room again. If there is not, closes it
    /// after the reply and returns `false`.
    pub fn leave_reserve(&mut self, node: &Node) -> bool {
        if self.reservation.is_none() {
            return true;
        }
        let has_room = node.clients.count() <= node.live.load().settings.maxclients as usize
            && self.client.dup_socket().is_some_and(|it| DescriptorReserve::has_headroom(&it));
        if has_room {
            self.reservation = None;
        } else {
            node.stats.connections_refused.fetch_add(1, Ordering::Relaxed);
            self.closing = true;
        }
        has_room
    }
}

impl ExecutionContext<'_> {
    /// Refuses an application's commands on a reserved connection.
    #[cold]
    pub(crate) fn check_reserved(&mut self, request: &Request<'_>) -> Result<(), Stop> {
        let Some(reservation) = &self.session.reservation else { return Ok(()) };
        // Another node sets a fence before it sends the keys of a migrating slot.
        if self.caller.account.is_some()
            && (self.caller.client.is_operator() || self.session.fence.is_some())
        {
            reservation.raise(Rank::Operator);
            return Ok(());
        }
        let row = self.node.commands.registry().command(request.id);
        if request.info.flags.contains(Flags::ADMIN) || row.name.eq_ignore_ascii_case("migrate") {
            reservation.raise(Rank::Administrator);
            return Ok(());
        }
        let is_administration =
            matches!(row.group, Group::Connection | Group::Server | Group::Cluster)
                && !row.selects_database
                && request.slots.is_empty();
        if is_administration || self.session.leave_reserve(self.node) {
            return Ok(());
        }
        Err(Stop::reject(Check::Reserved, MAX_CLIENTS))
    }
}
