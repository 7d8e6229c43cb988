//! Fan-out queries on slots that migrate key by key.
//!
//! The owner answers for the whole slot: it adds the target's result to its own. A key that moved
//! between the two evaluations would be missed or counted twice, so queries and `MIGRATE` take
//! turns.

use std::time::Instant;

use slotward_commands::CmdError;
use slotward_engine::commands::call::NodeCall;
use slotward_resp::Args;
use slotward_topology::SlotRanges;

use super::{
    Coordinator, QUERY_TIMEOUT, RemoteNode, ShardQuery, ShardReply, receive, served_subset,
};
use crate::control::has_keys_in;

/// Prefix of the query type in the owner's request to the target.
const IMPORTED: &str = "imported-";

/// The query type of a `SLOTWARD ASK`.
pub fn requested_kind<'c>(call: &'c NodeCall<'_>) -> &'c [u8] {
    call.arg(2).strip_prefix(IMPORTED.as_bytes()).unwrap_or(call.arg(2))
}

/// Runs the query of a `SLOTWARD ASK`.
pub(super) async fn run_requested<Q: ShardQuery>(
    call: &mut NodeCall<'_>,
    query: &Q,
    slots: &SlotRanges,
) -> Result<ShardReply<Q::Part>, CmdError> {
    if slots.is_empty() || call.locked.is_some() {
        return query.run_local(call, slots).await;
    }
    if requested_kind(call) == call.arg(2) {
        return run_as_owner(call, query, call.argv.from(5), slots).await;
    }
    // The import may not have begun, or may have been cancelled.
    let node = call.node;
    let role = call.role;
    let is_current = !node.persistence.loading.is_active()
        && (node.role.holds_lease(role) && role.is_master() || is_unassigned(call));
    let served = served_subset(node, slots);
    let empty = slots
        .slots()
        .filter(|slot| is_current && !served.contains(*slot) && !has_keys_in(node, *slot))
        .collect();
    let mut reply = query.run_local(call, &served).await?;
    reply.slots.extend(&empty);
    Ok(reply)
}

fn is_unassigned(call: &NodeCall<'_>) -> bool {
    let map = call.node.cluster.slot_map.load();
    map.topology().slots_assigned() > 0
        && map.me().is_some_and(|me| map.topology().shard_of(me).is_none())
}

/// Evaluates a query on this node's own slots, including the keys that have migrated from them.
pub(super) async fn run_as_owner<Q: ShardQuery>(
    call: &mut NodeCall<'_>,
    query: &Q,
    args: Args<'_>,
    slots: &SlotRanges,
) -> Result<ShardReply<Q::Part>, CmdError> {
    let retry = || Ok(ShardReply { slots: SlotRanges::new(), parts: Vec::new() });
    let node = call.node;
    let gate = &call.node.cluster.open_slots.gate;
    let _turn =
        if node.cluster.open_slots.is_empty() { None } else { Some(gate.begin_query().await) };
    let Some(version) = gate.version() else { return retry() };
    let (targets, importing) = node.cluster.open_slots.by_direction();
    let mut owned = slots.clone();
    owned.remove(&importing);
    let mut reply = query.run_local(call, &owned).await?;
    for (id, migrating) in targets {
        let slots = migrating.intersection(&reply.slots);
        let map = node.cluster.slot_map.load_full();
        let Some(target) = map.topology().nodes.get(&id).filter(|_| !slots.is_empty()) else {
            continue;
        };
        let host = target.host.clone();
        let port = target.port_for(call.live.settings.tls_cluster);
        let remote = RemoteNode { id, host, port, slots: slots.clone(), is_importing: true };
        let coordinator = Coordinator::of(call);
        let kind = format!("{IMPORTED}{}", Q::KIND);
        let pending =
            remote.spawn_query(&coordinator, (&kind, args), Instant::now() + QUERY_TIMEOUT);
        match receive::<Q>(pending, &mut String::new()).await? {
            Some(imported) if imported.slots == slots => reply.parts.extend(imported.parts),
            _ if call.live.settings.search_partial_results => {}
            _ => return retry(),
        }
    }
    if gate.version() == Some(version) { Ok(reply) } else { retry() }
}
