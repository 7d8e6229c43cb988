//! A sentinel's full state as JSON, for `slotward cluster status` and operators' tools. Served by
//! `SENTINEL SLOTWARD-STATUS`, and by `SLOTWARD STATUS` on a node, which queries its sentinels.
//!
//! ```text
//! {
//!   "group": "6f…" or null,     the group's permanent name; null before it has one
//!   "version": 41,              version of the topology (index of its last log entry)
//!   "epoch": 3,                 highest epoch in use
//!   "slots_assigned": 16384,
//!   "quorum": bool,             a leader and a majority of the voters are reachable
//!   "disk_stalled": bool,       this sentinel waits for its disk, and may be out of date
//!   "features": ["open-slots"], supported by all sentinels
//!   "authentication": "enforced" | "pending" | "protected-mode" | "open",   of its gRPC port
//!   "term": 5,                  Raft term
//!   "leader": "127.0.0.1:26379" or null,
//!   "me": "127.0.0.1:26380",    the sentinel that answers
//!   "id", "zone",               its ID and its setting
//!   "timing": {"heartbeat_ms", "lease_ms", "drift_percent", "down_after_ms",
//!              "reconnect_wait_ms", "fencing_strict"},
//!   "sentinels": [ {"id", "address", "grpc_address", "leader": bool, "voter": bool,
//!                   "zone", "me": bool, "down": bool, "silence_ms"} ],
//!   "shards": [ {
//!     "id", "name", "epoch", "served": bool,
//!     "state": "ok" | "failing over" | "down" | "waiting",
//!                               waiting: the master is reachable but does not accept writes
//!     "slots": [[first, last], ...], "slots_count",
//!     "importing": [slot, ...],  slots that arrive key by key
//!     "master": node id, "promotable_version",
//!     "fencing": "possible" | "unknown" | "impossible",   of the master, for a forced promotion
//!     "crash_wait": {"ms",       from a crash of the master until a replica may be promoted
//!                    "reason": "direct" | "indirect" | "not connected" | "fencing strict"},
//!     "settings": {"write-acks", "insync-durable": bool, "stale-replica-failover": bool},
//!     "takeovers": [ {"epoch", "from": node id, "to": node id,
//!                     "taken", "end",   the old master's writes between these offsets are lost
//!                     "lost_bytes",     their difference
//!                     "exact": bool} ]  false: a lower bound. The last changes of master, oldest
//!                                       first
//!     "members": [ NODE plus {"role": "master" | "replica", "promotable": bool} ]   master first
//!   } ],
//!   "moves": [ {"slots", "from", "to"} ]    running slot moves, with shard names
//!   "unassigned": [ NODE ]      registered nodes in no shard
//!   "nodes_ahead": {id: version}   connected nodes that ignore the topology, registered or not
//!   "survival": [ {             for each running member, host and zone
//!     "kind": "node" | "sentinel" | "host" | "zone", "name",
//!     "loses": [name, ...],     the shards, and "sentinels" for their majority; empty if none
//!     "has_all_nodes": bool } ]
//! }
//! NODE = {"id", "address", "tls_port",
//!   "met": bool,                has joined the cluster (cluster nodes only)
//!   "incarnation", "zone", "priority",
//!   "state": "online" | "suspected" | "failed", "connected": bool, "silence_ms",
//!   "fitness": "removed" | "down" | "empty" | "syncing" | "serving" | "promotable",
//!   "unreached": [address, ...],   the voters to which it has no stream
//!   "doing": "unassigned" | "master" | "replica" | "halted" or null if never seen,
//!   "epoch", "history_epoch", "offset",
//!   "lag":                      bytes behind the master; null if either is unknown
//!   "link": "none" | "down" | "syncing" | "up" | "gone" or null,
//!   "serving": bool,            accepts writes, as of its last heartbeat
//!   "lease_ms_left",            of a lease that began with its last heartbeat; 0 if not serving
//!   "topology",                 the node's topology version
//!   "dns_stale": bool,          its host name does not lead to it yet
//!   "ahead": bool,              it knows a newer topology than the sentinels, and ignores theirs
//!   "features",                 supported by its version
//!   "rollback_files"            number of retained files
//!   "indexing"                  whether search indexes are being built
//!   "disk": "ok" | "hung" | "failing" | "read-only" | "full" or null if never seen
//! }
//! ```

use std::collections::BTreeSet;

use serde_json::{Value, json};
use slotward_failover::{LinkState, NodeRole};
use slotward_topology::survival::{DomainKind, Loss, Verdict};
use slotward_topology::{Liveness, Node, OpenSlot, PromotionRecord, Shard};
use slotward_types::NodeId;

use crate::control::SentinelView;
use crate::raft::{Member, raft_id};

/// Renders the status as seen by the sentinel `me`.
pub(crate) fn json(me: &Member, view: &SentinelView) -> String {
    let leader = view.group.leader.and_then(|leader| view.group.members.get(&leader));
    let topology = &view.topology;
    let timing = &topology.timing;
    let unassigned = topology.nodes.values().filter(|node| topology.shard_of(node.id).is_none());
    json!({
        "group": view.name.map(|name| name.to_string()),
        "version": topology.version,
        "epoch": topology.current_epoch().0,
        "slots_assigned": topology.slots_assigned(),
        "quorum": view.has_quorum(),
        "disk_stalled": view.group.is_disk_stalled,
        "features": view.features.names(),
        "authentication": view.authentication,
        "term": view.group.term,
        "leader": leader.map(|leader| &leader.resp),
        "me": me.resp,
        "id": me.id,
        "zone": view.zones.get(&raft_id(me)).map_or("", String::as_str),
        "timing": {
            "heartbeat_ms": timing.heartbeat.0,
            "lease_ms": timing.lease.0,
            "drift_percent": timing.drift_percent,
            "down_after_ms": timing.down_after.0,
            "reconnect_wait_ms": timing.reconnect_wait.0,
            "fencing_strict": timing.fencing_strict,
        },
        "sentinels": sentinels(me, view),
        "shards": topology.shards.values().map(|entry| shard(view, entry)).collect::<Vec<_>>(),
        "moves": moves(view),
        "unassigned": unassigned.map(|entry| node(view, entry, None)).collect::<Vec<_>>(),
        "nodes_ahead": Value::from_iter(view.nodes_ahead.iter().map(|(id, version)| (id.to_string(), *version))),
        "survival": survival(view),
    })
    .to_string()
}

fn survival(view: &SentinelView) -> Vec<Value> {
    let nodes = view.topology.nodes.values();
    let nodes: BTreeSet<String> =
        nodes.map(|node| format!("{}:{}", node.host, node.port)).collect();
    let describe = |Verdict { domain, losses, has_all_nodes }: Verdict<'_>| {
        let kind = match domain.kind {
            DomainKind::Process if nodes.contains(domain.name) => "node",
            DomainKind::Process => "sentinel",
            kind => kind.name(),
        };
        let losses: Vec<&str> = losses.into_iter().map(Loss::name).collect();
        json!({"kind": kind, "name": domain.name, "loses": losses, "has_all_nodes": has_all_nodes})
    };
    view.layout().verdicts().into_iter().map(describe).collect()
}

fn sentinels(me: &Member, view: &SentinelView) -> Vec<Value> {
    let mut members: Vec<_> = view.group.members.iter().collect();
    members.sort_by(|(_, a), (_, b)| a.resp.cmp(&b.resp));
    members
        .into_iter()
        .map(|(id, member)| {
            let (idle_time, down) = view.liveness.get(id).copied().unwrap_or_default();
            json!({
                "id": member.id,
                "address": member.resp,
                "grpc_address": member.grpc,
                "leader": view.group.leader == Some(*id),
                "voter": view.group.voters.contains(id),
                "zone": view.zone_of(*id, member),
                "me": member.id == me.id,
                "down": down,
                "silence_ms": idle_time.as_millis() as u64,
            })
        })
        .collect()
}

fn moves(view: &SentinelView) -> Vec<Value> {
    let name = |id| view.topology.shards.get(&id).map_or("", |shard| shard.name.as_str());
    let running = view.topology.moves.running.values();
    let shown = running.map(|slot_move| {
        json!({
            "slots": slot_move.slots.ranges(),
            "from": name(slot_move.source),
            "to": name(slot_move.target),
        })
    });
    shown.collect()
}

fn shard(view: &SentinelView, shard: &Shard) -> Value {
    let order = std::iter::once(shard.master.node).chain(shard.replicas());
    let nodes = order.filter_map(|id| view.topology.nodes.get(&id));
    let members: Vec<Value> = nodes
        .map(|member| {
            let mut value = node(view, member, Some(shard.master.node));
            let role = if member.id == shard.master.node { "master" } else { "replica" };
            value["role"] = role.into();
            value["promotable"] = shard.in_sync.members.contains(&member.member()).into();
            value
        })
        .collect();
    let open = view.topology.moves.open_slots_of(shard.id);
    let settings = view.topology.shard_settings(shard);
    let importing = open.filter(|(_, open)| matches!(open, OpenSlot::Importing(_)));
    json!({
        "id": shard.id.0,
        "name": shard.name,
        "epoch": shard.epoch.0,
        "served": shard.phase == slotward_topology::Phase::Served,
        "state": shard_state(view, shard),
        "slots": shard.slots.ranges(),
        "slots_count": shard.slots.count(),
        "importing": importing.map(|(slot, _)| slot.get()).collect::<Vec<_>>(),
        "master": shard.master.node.to_string(),
        "promotable_version": shard.in_sync.version,
        "fencing": view.fencing.get(&shard.id).map(|fencing| fencing.name()),
        "crash_wait": crash_wait(view, shard),
        "settings": {
            "write-acks": if settings.waits_in_sync { "insync" } else { "async" },
            "insync-durable": settings.is_durable,
            "stale-replica-failover": settings.stale_failover,
        },
        "takeovers": shard.takeovers.iter().map(takeover).collect::<Vec<_>>(),
        "members": members,
    })
}

/// How long this sentinel would wait after a crash of the master. Without proof, it waits for the lease.
fn crash_wait(view: &SentinelView, shard: &Shard) -> Value {
    let timing = &view.topology.timing;
    let (wait, reason) = match view.nodes.get(&shard.master.node).and_then(|it| it.is_direct) {
        _ if timing.fencing_strict => (timing.promise(), "fencing strict"),
        Some(true) => (timing.reconnect_wait, "direct"),
        Some(false) => (timing.promise(), "indirect"),
        None => (timing.promise(), "not connected"),
    };
    json!({"ms": wait.0, "reason": reason})
}

fn takeover(takeover: &PromotionRecord) -> Value {
    let cut = takeover.cut;
    json!({
        "epoch": takeover.epoch.0,
        "from": takeover.from.node.to_string(),
        "to": takeover.to.node.to_string(),
        "taken": cut.taken.0,
        "end": cut.end.0,
        "lost_bytes": cut.lost_bytes(),
        "exact": cut.exact,
    })
}

/// Returns the shard's `state` value.
pub(crate) fn shard_state(view: &SentinelView, shard: &Shard) -> &'static str {
    match view.nodes.get(&shard.master.node) {
        Some(status) if status.failing_over => "failing over",
        Some(status) if status.sdown || status.odown => "down",
        Some(status) if status.heartbeat.as_ref().is_some_and(|beat| beat.serving) => "ok",
        Some(status) if status.connected => "waiting",
        _ => "down",
    }
}

fn offset(view: &SentinelView, node: NodeId) -> Option<u64> {
    Some(view.nodes.get(&node)?.heartbeat.as_ref()?.history.offset.0)
}

fn node(view: &SentinelView, node: &Node, master: Option<NodeId>) -> Value {
    let status = view.nodes.get(&node.id);
    let beat = status.and_then(|status| status.heartbeat.as_ref());
    let idle_time = status.map_or(0, |status| status.since_heartbeat.0);
    let lag = master
        .and_then(|master| Some(offset(view, master)?.saturating_sub(offset(view, node.id)?)));

    let lease = beat.filter(|beat| beat.serving).map_or(0, |b| b.lease.0.saturating_sub(idle_time));
    json!({
        "id": node.id.to_string(),
        "address": format!("{}:{}", node.host, node.port),
        "tls_port": node.tls_port,
        "met": node.met,
        "incarnation": node.incarnation.0,
        "zone": node.zone,
        "priority": node.priority,
        "state": match view.health.of(node.id).liveness {
            Liveness::Online => "online",
            Liveness::Suspected => "suspected",
            Liveness::Failed => "failed",
        },
        "connected": status.is_some_and(|status| status.connected),
        "silence_ms": idle_time,
        "fitness": view.fitness(node.id).name(),
        "unreached": view.unreached_voters(node.id),
        "doing": beat.map(|beat| match beat.role {
            NodeRole::Unassigned => "unassigned",
            NodeRole::Master => "master",
            NodeRole::Replica => "replica",
            NodeRole::Halted => "halted",
        }),
        "epoch": beat.map(|beat| beat.epoch.0),
        "history_epoch": beat.map(|beat| beat.history.epoch.0),
        "offset": beat.map(|beat| beat.history.offset.0),
        "lag": lag,
        "link": beat.map(|beat| match beat.link {
            LinkState::None => "none",
            LinkState::Down => "down",
            LinkState::Syncing => "syncing",
            LinkState::Up => "up",
            LinkState::Gone => "gone",
        }),
        "serving": beat.is_some_and(|beat| beat.serving),
        "lease_ms_left": lease,
        "topology": beat.map(|beat| beat.topology),
        "dns_stale": view.stale_hosts.contains(&node.host),
        "ahead": beat.is_some_and(|beat| beat.ahead),
        "features": beat.map(|beat| beat.features.names()),
        "rollback_files": beat.map_or(0, |beat| beat.rollback_files),
        "indexing": beat.is_some_and(|beat| beat.indexing),
        "disk": beat.map(|beat| beat.disk.name()),
    })
}
