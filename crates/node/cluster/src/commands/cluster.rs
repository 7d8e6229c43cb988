//! `CLUSTER`, and the per-connection cluster commands. Topology changes become proposals to the
//! sentinels, or are applied locally in a single-node cluster.

use slotward_clients::registry::mark;
use slotward_commands::{Arg, CmdError, Command, Flags, Group};
use slotward_engine::commands::call::{
    CommandResult, Handler, HandlerFuture, NodeCall, NodeCommand,
};
use slotward_engine::commands::rows::{ANYTIME, container, row, text_error};
use slotward_keyspace::Db;
use slotward_resp::known_error;
use slotward_topology::{SlotMap, TopologyView};
use slotward_types::{NodeId, Slot, slot_of};

use super::foreign_moves;
use super::setslot::setslot;
use super::slot_moves::{cancelslotmigrations, getslotmigrations, migrateslots, migration};
use super::slot_stats::{SLOT_STATS_ARGS, slot_stats};
use crate::control::{self, ClusterChange, Control};

const CLUSTER_ADMIN: Flags = Flags::ADMIN.union(Flags::STALE).union(Flags::NO_ASYNC_LOADING);
const TOPOLOGY_CHANGE: Flags = CLUSTER_ADMIN.union(Flags::AUDITED);

const fn cluster(
    name: &'static str,
    arity: i16,
    flags: Flags,
    since: &'static str,
    summary: &'static str,
    args: &'static [Arg],
) -> Command {
    Command { args, ..row(name, arity, flags, Group::Cluster, since, summary) }
}

/// The row of a command that sets a connection's cluster mode.
const fn connection_row(name: &'static str, flags: Flags, summary: &'static str) -> Command {
    Command { categories: &["connection"], ..row(name, 1, flags, Group::Cluster, "3.0.0", summary) }
}

const SLOTS_ARG: &[Arg] = &[Arg::integer("slot").multiple()];
const RANGES_ARG: &[Arg] =
    &[Arg::block("range", &[Arg::integer("start-slot"), Arg::integer("end-slot")]).multiple()];
const NODE_ARG: &[Arg] = &[Arg::string("node-id")];

/// The command table rows of this module.
pub(crate) const COMMANDS: &[NodeCommand] = &[
    NodeCommand::new(
        connection_row(
            "asking",
            Flags::FAST,
            "Lets the next command use a slot that is being imported.",
        ),
        Handler::Immediate(asking),
    ),
    NodeCommand::new(
        connection_row(
            "readonly",
            ANYTIME.union(Flags::FAST),
            "Lets a replica serve this connection's reads.",
        ),
        Handler::Immediate(readonly),
    ),
    NodeCommand::new(
        connection_row(
            "readwrite",
            ANYTIME.union(Flags::FAST),
            "Redirects this connection's reads to the master again.",
        ),
        Handler::Immediate(readwrite),
    ),
    NodeCommand::container(
        container("cluster", Group::Cluster, "3.0.0", "Inspects and manages the cluster."),
        &[
            foreign_moves::FLUSHSLOT,
            foreign_moves::SYNCSLOTS,
            NodeCommand::new(
                cluster(
                    "info",
                    2,
                    ANYTIME,
                    "3.0.0",
                    "Returns the cluster's state and statistics.",
                    &[],
                )
                .with_tips(&["nondeterministic_output"]),
                Handler::Immediate(info),
            ),
            NodeCommand::new(
                cluster("nodes", 2, ANYTIME, "3.0.0", "Lists the nodes.", &[])
                    .with_tips(&["nondeterministic_output"]),
                Handler::Immediate(nodes),
            ),
            NodeCommand::new(
                cluster(
                    "slots",
                    2,
                    ANYTIME,
                    "3.0.0",
                    "Lists slot ranges and the nodes that serve them.",
                    &[],
                )
                .with_tips(&["nondeterministic_output"]),
                Handler::Immediate(slots),
            ),
            NodeCommand::new(
                cluster(
                    "shards",
                    2,
                    ANYTIME,
                    "7.0.0",
                    "Lists the shards with their slots and nodes.",
                    &[],
                )
                .with_tips(&["nondeterministic_output"]),
                Handler::Immediate(shards),
            ),
            NodeCommand::new(
                cluster("links", 2, ANYTIME, "7.0.0", "Lists this node's cluster bus links.", &[])
                    .with_tips(&["nondeterministic_output"]),
                Handler::Immediate(links),
            ),
            NodeCommand::new(
                cluster("myid", 2, ANYTIME, "3.0.0", "Returns this node's ID.", &[]),
                Handler::Immediate(myid),
            ),
            NodeCommand::new(
                cluster("myshardid", 2, ANYTIME, "7.2.0", "Returns this shard's ID.", &[])
                    .with_tips(&["nondeterministic_output"]),
                Handler::Immediate(myshardid),
            ),
            NodeCommand::new(
                cluster(
                    "replicas",
                    3,
                    ANYTIME.union(Flags::ADMIN),
                    "5.0.0",
                    "Lists the replicas of a master.",
                    NODE_ARG,
                )
                .with_tips(&["nondeterministic_output"]),
                Handler::Immediate(replicas),
            ),
            NodeCommand::new(
                cluster(
                    "slaves",
                    3,
                    ANYTIME.union(Flags::ADMIN),
                    "3.0.0",
                    "Lists the replicas of a master.",
                    NODE_ARG,
                )
                .with_tips(&["nondeterministic_output"]),
                Handler::Immediate(replicas),
            ),
            NodeCommand::new(
                cluster(
                    "keyslot",
                    3,
                    ANYTIME,
                    "3.0.0",
                    "Computes a key's hash slot.",
                    &[Arg::string("key")],
                ),
                Handler::Immediate(keyslot),
            ),
            NodeCommand::new(
                cluster(
                    "countkeysinslot",
                    3,
                    Flags::STALE,
                    "3.0.0",
                    "Counts the keys in a slot.",
                    &[Arg::integer("slot")],
                ),
                Handler::ImmediateOrAsync(try_countkeysinslot, countkeysinslot),
            ),
            NodeCommand::new(
                cluster(
                    "getkeysinslot",
                    4,
                    Flags::STALE,
                    "3.0.0",
                    "Lists the keys in a slot.",
                    &[Arg::integer("slot"), Arg::integer("count")],
                )
                .with_tips(&["nondeterministic_output"]),
                Handler::Async(getkeysinslot),
            ),
            NodeCommand::new(
                cluster(
                    "slot-stats",
                    -4,
                    ANYTIME,
                    "8.2.0",
                    "Returns key counts and resource usage for this shard's slots.",
                    SLOT_STATS_ARGS,
                )
                .with_tips(&["nondeterministic_output", "request_policy:all_shards"]),
                Handler::Async(slot_stats),
            ),
            NodeCommand::new(
                cluster(
                    "count-failure-reports",
                    3,
                    ANYTIME.union(Flags::ADMIN),
                    "3.0.0",
                    "Always returns 0, because the sentinels detect failures.",
                    NODE_ARG,
                )
                .with_tips(&["nondeterministic_output"]),
                Handler::Immediate(count_failure_reports),
            ),
            NodeCommand::new(
                cluster(
                    "meet",
                    -4,
                    TOPOLOGY_CHANGE,
                    "3.0.0",
                    "Joins this node and another into one cluster.",
                    &[
                        Arg::string("ip"),
                        Arg::integer("port"),
                        Arg::integer("cluster-bus-port").optional(),
                    ],
                ),
                Handler::Async(change),
            ),
            NodeCommand::new(
                cluster(
                    "addslots",
                    -3,
                    TOPOLOGY_CHANGE,
                    "3.0.0",
                    "Assigns unowned slots to this node.",
                    SLOTS_ARG,
                ),
                Handler::Async(change),
            ),
            NodeCommand::new(
                cluster(
                    "addslotsrange",
                    -4,
                    TOPOLOGY_CHANGE,
                    "7.0.0",
                    "Assigns ranges of unowned slots to this node.",
                    RANGES_ARG,
                ),
                Handler::Async(change),
            ),
            NodeCommand::new(
                cluster("delslots", -3, TOPOLOGY_CHANGE, "3.0.0", "Unassigns slots.", SLOTS_ARG),
                Handler::Async(change),
            ),
            NodeCommand::new(
                cluster(
                    "delslotsrange",
                    -4,
                    TOPOLOGY_CHANGE,
                    "7.0.0",
                    "Unassigns ranges of slots.",
                    RANGES_ARG,
                ),
                Handler::Async(change),
            ),
            NodeCommand::new(
                cluster(
                    "flushslots",
                    2,
                    TOPOLOGY_CHANGE,
                    "3.0.0",
                    "Unassigns all of this node's slots.",
                    &[],
                ),
                Handler::Async(change),
            ),
            NodeCommand::new(
                cluster(
                    "replicate",
                    3,
                    TOPOLOGY_CHANGE,
                    "3.0.0",
                    "Makes this node a replica of a master.",
                    NODE_ARG,
                ),
                Handler::Async(change),
            ),
            NodeCommand::new(
                cluster(
                    "forget",
                    3,
                    TOPOLOGY_CHANGE,
                    "3.0.0",
                    "Removes a node from the cluster.",
                    NODE_ARG,
                ),
                Handler::Async(change),
            ),
            NodeCommand::new(
                cluster(
                    "reset",
                    -2,
                    Flags::ADMIN.union(Flags::STALE).union(Flags::NOSCRIPT).union(Flags::AUDITED),
                    "3.0.0",
                    "Removes this node from its shard and the cluster.",
                    &[Arg::one_of(
                        "reset-type",
                        &[Arg::word("hard", "HARD"), Arg::word("soft", "SOFT")],
                    )
                    .optional()],
                ),
                Handler::Async(change),
            ),
            NodeCommand::new(
                cluster(
                    "bumpepoch",
                    2,
                    TOPOLOGY_CHANGE,
                    "3.0.0",
                    "Makes this shard's epoch the highest.",
                    &[],
                )
                .with_tips(&["nondeterministic_output"]),
                Handler::Async(change),
            ),
            NodeCommand::new(
                cluster(
                    "set-config-epoch",
                    3,
                    TOPOLOGY_CHANGE,
                    "3.0.0",
                    "Sets a new node's config epoch.",
                    &[Arg::integer("config-epoch")],
                ),
                Handler::Async(change),
            ),
            NodeCommand::new(
                cluster(
                    "failover",
                    -2,
                    TOPOLOGY_CHANGE,
                    "3.0.0",
                    "Promotes this replica with a manual failover.",
                    &[Arg::one_of(
                        "options",
                        &[Arg::word("force", "FORCE"), Arg::word("takeover", "TAKEOVER")],
                    )
                    .optional()],
                ),
                Handler::Async(change),
            ),
            NodeCommand::new(
                cluster(
                    "setslot",
                    -4,
                    TOPOLOGY_CHANGE,
                    "3.0.0",
                    "Marks a slot as migrating, importing or stable, or sets its owner.",
                    &[
                        Arg::integer("slot"),
                        Arg::one_of(
                            "subcommand",
                            &[
                                Arg::string("importing").token("IMPORTING"),
                                Arg::string("migrating").token("MIGRATING"),
                                Arg::string("node").token("NODE"),
                                Arg::word("stable", "STABLE"),
                            ],
                        ),
                    ],
                ),
                Handler::Async(setslot),
            ),
            NodeCommand::new(
                cluster(
                    "migrateslots",
                    -4,
                    TOPOLOGY_CHANGE,
                    "9.0.0",
                    "Moves slots atomically to other masters (Valkey command).",
                    &[Arg::block(
                        "move",
                        &[
                            Arg::block(
                                "range",
                                &[Arg::integer("start-slot"), Arg::integer("end-slot")],
                            )
                            .token("SLOTSRANGE")
                            .multiple(),
                            Arg::string("node-id").token("NODE"),
                        ],
                    )
                    .multiple()],
                ),
                Handler::Async(migrateslots),
            ),
            NodeCommand::new(
                cluster(
                    "getslotmigrations",
                    2,
                    CLUSTER_ADMIN,
                    "9.0.0",
                    "Lists this shard's slot moves (Valkey command).",
                    &[],
                ),
                Handler::Immediate(getslotmigrations),
            ),
            NodeCommand::new(
                cluster(
                    "cancelslotmigrations",
                    2,
                    TOPOLOGY_CHANGE,
                    "9.0.0",
                    "Cancels this node's outgoing slot moves (Valkey command).",
                    &[],
                ),
                Handler::Async(cancelslotmigrations),
            ),
            NodeCommand::new(
                cluster(
                    "migration",
                    -4,
                    TOPOLOGY_CHANGE,
                    "8.4.0",
                    "Starts, inspects or cancels an atomic slot import.",
                    &[Arg::one_of(
                        "subcommand",
                        &[
                            Arg::block(
                                "import",
                                &[Arg::integer("start-slot"), Arg::integer("end-slot")],
                            )
                            .token("IMPORT")
                            .multiple(),
                            Arg::string("cancel").token("CANCEL"),
                            Arg::string("status").token("STATUS"),
                        ],
                    )],
                ),
                Handler::Async(migration),
            ),
            NodeCommand::new(
                cluster(
                    "saveconfig",
                    2,
                    CLUSTER_ADMIN,
                    "3.0.0",
                    "Does nothing: cluster state is saved automatically.",
                    &[],
                ),
                Handler::Immediate(saveconfig),
            ),
            NodeCommand::new(
                cluster("help", 2, ANYTIME, "5.0.0", "Lists the subcommands.", &[]),
                Handler::Immediate(help),
            ),
        ],
    ),
];

/// Refuses a command on a node outside cluster mode.
pub fn require_cluster_mode(call: &NodeCall<'_>) -> CommandResult {
    if call.live.settings.cluster_enabled {
        Ok(())
    } else {
        Err(CmdError::text("ERR This instance has cluster support disabled"))
    }
}

/// Calls `show` with this node's view of the cluster.
fn view<R>(
    call: &mut NodeCall<'_>,
    show: impl FnOnce(&TopologyView<'_>, &mut NodeCall<'_>, &SlotMap) -> R,
) -> Result<R, CmdError> {
    require_cluster_mode(call)?;
    let map = call.node.cluster.slot_map.load_full();
    let health = control::health(call.node);
    let client = call.caller.client.viewpoint(&call.live.settings);
    let topology = map.topology();
    let now = call.now;
    let view = TopologyView { topology, viewer: map.me(), health: &health, now, client: &client };
    Ok(show(&view, call, &map))
}

fn asking(call: &mut NodeCall<'_>) -> CommandResult {
    require_cluster_mode(call)?;
    call.session.asking = true;
    call.reply.ok();
    Ok(())
}

fn readonly(call: &mut NodeCall<'_>) -> CommandResult {
    require_cluster_mode(call)?;
    call.caller.readonly = true;
    call.caller.client.set_flag(mark::READONLY, true);
    call.reply.ok();
    Ok(())
}

fn readwrite(call: &mut NodeCall<'_>) -> CommandResult {
    require_cluster_mode(call)?;
    call.caller.readonly = false;
    call.caller.client.set_flag(mark::READONLY, false);
    call.reply.ok();
    Ok(())
}

fn info(call: &mut NodeCall<'_>) -> CommandResult {
    let full_coverage = call.live.settings.cluster_require_full_coverage;
    view(call, |view, call, _| {
        let traffic = call.node.pubsub.links.traffic();
        let text = slotward_topology::info(view, full_coverage, &traffic);
        call.reply.verbatim("txt", text.as_bytes());
    })
}

fn nodes(call: &mut NodeCall<'_>) -> CommandResult {
    view(call, |view, call, _| {
        let mut text = slotward_topology::nodes(view);
        let open_slots = call.node.cluster.open_slots.nodes_suffix();
        if let Some(line) = text.find("myself").filter(|_| !open_slots.is_empty()) {
            let end = text[line..].find('\n').map_or(text.len(), |end| line + end);
            text.insert_str(end, &open_slots);
        }
        call.reply.verbatim("txt", text.as_bytes());
    })
}

fn slots(call: &mut NodeCall<'_>) -> CommandResult {
    view(call, |view, call, map| {
        call.node.subsystem::<crate::Cluster>().replies.slots(map.topology(), view, call.reply);
    })
}

fn shards(call: &mut NodeCall<'_>) -> CommandResult {
    view(call, |view, call, map| {
        call.node.subsystem::<crate::Cluster>().replies.shards(map.topology(), view, call.reply);
    })
}

fn links(call: &mut NodeCall<'_>) -> CommandResult {
    require_cluster_mode(call)?;
    slotward_topology::links(&call.node.pubsub.links.connected(), call.reply);
    Ok(())
}

fn myid(call: &mut NodeCall<'_>) -> CommandResult {
    view(call, |_, call, map| match map.me() {
        Some(id) => {
            call.reply.bulk(id.to_string().as_bytes());
            Ok(())
        }
        None => Err(CmdError::text(known_error::NO_ID_YET)),
    })?
}

fn myshardid(call: &mut NodeCall<'_>) -> CommandResult {
    view(call, |view, call, map| {
        let shard = map.me().and_then(|me| view.topology.shard_of(me));
        let id = shard.map_or(0, |shard| shard.id.0);
        call.reply.bulk(format!("{id:040x}").as_bytes());
    })
}

fn replicas(call: &mut NodeCall<'_>) -> CommandResult {
    view(call, |view, call, _| {
        let node = call.argv.get(2).unwrap_or_default();
        slotward_topology::replicas(view, node, call.reply).map_err(text_error)
    })?
}

fn keyslot(call: &mut NodeCall<'_>) -> CommandResult {
    require_cluster_mode(call)?;
    call.reply.integer(slot_of(call.arg(2)).get().into());
    Ok(())
}

pub(super) fn slot(call: &NodeCall<'_>, index: usize) -> Result<Slot, CmdError> {
    call.int(index)
        .ok()
        .and_then(|number| u64::try_from(number).ok())
        .and_then(|number| Slot::new(number).ok())
        .ok_or(CmdError::text("ERR Invalid or out of range slot"))
}

fn slot_to_count(call: &NodeCall<'_>) -> Result<Slot, CmdError> {
    require_cluster_mode(call)?;
    slot(call, 2).map_err(|_| CmdError::text("ERR Invalid slot"))
}

fn reply_key_count(view: &Db<'_>, call: &mut NodeCall<'_>, slot: Slot) -> CommandResult {
    call.reply.integer(if call.node.hides_slot(slot) { 0 } else { view.slot_len(slot) as i64 });
    Ok(())
}

/// The fast path, for an unlocked slot: tools ask for thousands in one pipeline.
fn try_countkeysinslot(call: &mut NodeCall<'_>) -> Option<CommandResult> {
    let slot = slot_to_count(call).ok()?;
    call.try_in_slot(slot, call.caller.db, |view, call| reply_key_count(view, call, slot))
}

fn countkeysinslot<'a>(call: &'a mut NodeCall<'_>) -> HandlerFuture<'a> {
    Box::pin(async move {
        let slot = slot_to_count(call)?;
        call.in_slot(slot, call.caller.db, |view, call| reply_key_count(view, call, slot)).await
    })
}

fn getkeysinslot<'a>(call: &'a mut NodeCall<'_>) -> HandlerFuture<'a> {
    Box::pin(async move {
        require_cluster_mode(call)?;
        let invalid = || CmdError::text("ERR Invalid slot or number of keys");
        let slot = slot(call, 2).map_err(|_| invalid())?;
        let max = usize::try_from(call.int(3)?).map_err(|_| invalid())?;
        let keys = call
            .in_slot(slot, call.caller.db, |view, call| {
                let max = if call.node.hides_slot(slot) { 0 } else { max };
                let mut keys: Vec<Vec<u8>> = Vec::new();
                let mut cursor = 0;
                while keys.len() < max {
                    cursor = view.scan_keys(slot, cursor, &mut |entry| {
                        if keys.len() < max {
                            keys.push(entry.key.to_vec());
                        }
                    });
                    if cursor == 0 {
                        break;
                    }
                }
                keys
            })
            .await;
        call.reply.array(keys.len());
        keys.iter().for_each(|key| call.reply.bulk(key));
        Ok(())
    })
}

fn count_failure_reports(call: &mut NodeCall<'_>) -> CommandResult {
    require_cluster_mode(call)?;
    node_id(call, 2)?;
    call.reply.integer(0);
    Ok(())
}

fn saveconfig(call: &mut NodeCall<'_>) -> CommandResult {
    require_cluster_mode(call)?;
    // Nothing to do: essential state is persisted before the node acts on it.
    call.reply.ok();
    Ok(())
}

fn node_id(call: &NodeCall<'_>, index: usize) -> Result<NodeId, CmdError> {
    let text = call.text(index);
    text.parse().map_err(|_| text_error(format!("ERR Unknown node {text}")))
}

fn port(call: &NodeCall<'_>, index: usize, what: &str) -> Result<u16, CmdError> {
    let number = call.int(index).ok().and_then(|number| u16::try_from(number).ok());
    number
        .filter(|port| *port > 0)
        .ok_or_else(|| text_error(format!("ERR Invalid {what} specified: {}", call.text(index))))
}

fn parse_slots(call: &NodeCall<'_>) -> Result<Vec<Slot>, CmdError> {
    let slots =
        (2..call.argv.len()).map(|index| slot(call, index)).collect::<Result<Vec<_>, _>>()?;
    reject_duplicates(slots)
}

fn parse_slot_ranges(call: &NodeCall<'_>) -> Result<Vec<Slot>, CmdError> {
    if !call.argv.len().is_multiple_of(2) {
        let name = call.text(1).to_ascii_lowercase();
        return Err(text_error(format!(
            "ERR wrong number of arguments for 'cluster|{name}' command"
        )));
    }
    let mut slots = Vec::new();
    for index in (2..call.argv.len()).step_by(2) {
        let start = slot(call, index)?;
        let end = slot(call, index + 1)?;
        if start > end {
            return Err(text_error(format!(
                "ERR start slot number {start} is greater than end slot number {end}"
            )));
        }
        slots.extend(Slot::all().filter(|slot| (start..=end).contains(slot)));
    }
    reject_duplicates(slots)
}

fn reject_duplicates(slots: Vec<Slot>) -> Result<Vec<Slot>, CmdError> {
    let mut sorted = slots.clone();
    sorted.sort_unstable();
    match sorted.windows(2).find(|pair| pair[0] == pair[1]) {
        Some(pair) => Err(text_error(format!("ERR Slot {} specified multiple times", pair[0]))),
        None => Ok(slots),
    }
}

/// Parses the requested change, selected by the subcommand's name.
fn parse_change(call: &NodeCall<'_>) -> Result<ClusterChange, CmdError> {
    let option = || call.argv.get(2).map(|_| call.text(2).to_ascii_uppercase());
    Ok(match call.text(1).to_ascii_lowercase().as_str() {
        "meet" => ClusterChange::Meet {
            host: call.text(2),
            port: port(call, 3, "base port")?,
            cport: (call.argv.len() > 4).then(|| port(call, 4, "bus port")).transpose()?,
        },
        "addslots" => ClusterChange::AddSlots(parse_slots(call)?),
        "addslotsrange" => ClusterChange::AddSlots(parse_slot_ranges(call)?),
        "delslots" => ClusterChange::DelSlots(parse_slots(call)?),
        "delslotsrange" => ClusterChange::DelSlots(parse_slot_ranges(call)?),
        "flushslots" => ClusterChange::FlushSlots,
        "replicate" => ClusterChange::Replicate(node_id(call, 2)?),
        "forget" => ClusterChange::Forget(node_id(call, 2)?),
        "reset" => match option().as_deref() {
            None | Some("SOFT") => ClusterChange::Reset { hard: false },
            Some("HARD") => ClusterChange::Reset { hard: true },
            Some(_) => return Err(CmdError::Syntax),
        },
        "bumpepoch" => ClusterChange::BumpEpoch,
        "set-config-epoch" => {
            let epoch = call.int(2)?;
            let epoch = u64::try_from(epoch)
                .map_err(|_| text_error(format!("ERR Invalid config epoch specified: {epoch}")))?;
            ClusterChange::SetConfigEpoch(epoch)
        }
        "failover" => match option().as_deref() {
            None => ClusterChange::Failover { force: false, accepts_split_brain: false },
            Some("FORCE" | "TAKEOVER") => {
                ClusterChange::Failover { force: true, accepts_split_brain: false }
            }
            Some(_) => return Err(CmdError::Syntax),
        },
        other => unreachable!("not a topology change subcommand: {other}"),
    })
}

fn change<'a>(call: &'a mut NodeCall<'_>) -> HandlerFuture<'a> {
    Box::pin(async move {
        require_cluster_mode(call)?;
        let change = parse_change(call)?;
        check_no_slot_locks(call)?;
        let node = call.node.clone();
        if let ClusterChange::Meet { host, port, cport } = change {
            let reply = control::meet(&node, host, port, cport).await.map_err(text_error)?;
            call.reply.simple(&reply);
            return Ok(());
        }
        let control = Control::of(&node)
            .handle
            .get()
            .ok_or(CmdError::text("ERR the control plane is not running"))?;
        let reply = control.change_for(&call.caller.client, change).await;
        let reply = reply.map_err(|refusal| text_error(refusal.text))?;
        call.reply.simple(&reply);
        Ok(())
    })
}

/// A transaction that holds slot locks cannot wait for the sentinels, and must not leave a change
/// in flight.
pub(super) fn check_no_slot_locks(call: &NodeCall<'_>) -> CommandResult {
    if call.locked.is_some() && control::has_sentinels(call.node) {
        Err(CmdError::text(
            "ERR A transaction that changes the topology may contain only CLUSTER commands",
        ))
    } else {
        Ok(())
    }
}

fn help(call: &mut NodeCall<'_>) -> CommandResult {
    slotward_engine::commands::rows::help(
        call,
        "CLUSTER",
        &[
            "INFO | NODES | SLOTS | SHARDS | LINKS | MYID | MYSHARDID",
            "REPLICAS <node-id> | COUNT-FAILURE-REPORTS <node-id>",
            "KEYSLOT <key> | COUNTKEYSINSLOT <slot> | GETKEYSINSLOT <slot> <count>",
            "SLOT-STATS SLOTSRANGE <start> <end> | ORDERBY <metric> [LIMIT <count>] [ASC|DESC]",
            "MEET <ip> <port> [<bus-port>] | FORGET <node-id> | RESET [HARD|SOFT]",
            "ADDSLOTS <slot> [<slot> ...] | ADDSLOTSRANGE <start> <end> [<start> <end> ...]",
            "DELSLOTS <slot> [<slot> ...] | DELSLOTSRANGE <start> <end> [<start> <end> ...]",
            "SETSLOT <slot> IMPORTING|MIGRATING|NODE <node-id> | SETSLOT <slot> STABLE",
            "FLUSHSLOTS | REPLICATE <node-id> | FAILOVER [FORCE|TAKEOVER]",
            "BUMPEPOCH | SET-CONFIG-EPOCH <epoch> | SAVECONFIG",
        ],
    );
    Ok(())
}
