//! The `SENTINEL` commands, with Redis Sentinel's reply formats.
//!
//! Every shard appears as a named master. Redis Sentinel concepts map to their closest equivalent:
//! a ping is a heartbeat, the quorum is the Raft majority, and `SENTINEL RESET` only makes the
//! leader remove unreachable sentinels, since all other state comes from the Raft log rather than
//! gossip. Groups monitored with the Redis Sentinel protocol (`watched`) need no mapping.

use slotward_commands::Secrets;
use slotward_failover::{FailoverMode, FailoverRequest, LinkState, NodeRole, NodeStatus};
use slotward_redis_sentinel::{Address, Fields, Quorum};
use slotward_topology::{Node, Shard};
use slotward_types::{Millis, glob_match};

use super::commands::{Call, FollowUp, HandlerResult, help, section, text};
use super::table::{ADMIN, AUDITED, Row, SLOW};
use super::watched;
use crate::control::{SentinelView, now};
use crate::events::Endpoint;
use crate::raft::{Member, is_address, raft_id};
use crate::status;

/// The subcommands.
pub(super) static SUBCOMMANDS: &[Row] = &[
    Row::new("ckquorum", 3, ADMIN, ("2.8.4", "Checks whether a failover is possible."), ckquorum),
    Row::new("config", -4, AUDITED, ("6.2.0", "Shows or changes settings."), watched::config)
        .with_secrets(Secrets::After(&[("sentinel-pass", 1)])),
    Row::new("debug", -2, ADMIN, ("7.0.0", "Gets or sets internal timers."), watched::debug),
    Row::new("failover", -3, AUDITED, ("2.8.4", "Starts a manual failover."), failover),
    Row::new("flushconfig", 2, ADMIN, ("2.8.4", "Saves the config file."), watched::save),
    Row::new(
        "get-master-addr-by-name",
        3,
        ADMIN,
        ("2.8.4", "Returns a master's current address."),
        get_master_addr_by_name,
    ),
    Row::new("help", 2, SLOW, ("6.2.0", "Lists the subcommands."), help),
    Row::new("info-cache", -3, ADMIN, ("3.2.0", "Returns the servers' cached INFO."), info_cache),
    Row::new(
        "is-master-down-by-addr",
        6,
        ADMIN,
        ("2.8.4", "Reports whether a master is down, and optionally votes for a leader."),
        watched::is_master_down,
    ),
    Row::new("master", 3, ADMIN, ("2.8.4", "Describes a master."), master),
    Row::new("masters", 2, ADMIN, ("2.8.4", "Describes every master."), masters),
    Row::new("monitor", 6, AUDITED, ("2.8.4", "Adds a master to monitor."), watched::monitor),
    Row::new("myid", 2, ADMIN, ("6.2.0", "Returns this sentinel's ID."), |call| {
        call.reply.bulk(call.server.me.id.as_bytes());
        Ok(())
    }),
    Row::new(
        "pending-scripts",
        2,
        ADMIN,
        ("2.8.4", "Lists running and queued scripts."),
        watched::pending_scripts,
    ),
    Row::new("remove", 3, AUDITED, ("2.8.4", "Removes a monitored master."), watched::remove),
    Row::new("replicas", 3, ADMIN, ("5.0.0", "Describes a master's replicas."), replicas),
    Row::new("reset", 3, AUDITED, ("2.8.4", "Clears stale discovery state."), reset),
    Row::new("sentinels", 3, ADMIN, ("2.8.4", "Describes the other sentinels."), sentinels),
    Row::new("set", -5, AUDITED, ("2.8.4", "Sets a master's monitoring options."), watched::set)
        .with_secrets(Secrets::After(&[("auth-pass", 1), ("rename-command", 2)])),
    Row::new(
        "simulate-failure",
        -3,
        ADMIN,
        ("3.2.0", "Makes this sentinel crash during a failover, for testing."),
        watched::simulate_failure,
    ),
    Row::new("slaves", 3, ADMIN, ("2.8.0", "Describes a master's replicas."), replicas),
    Row::new(
        "slotward-forget",
        3,
        AUDITED,
        ("7.2.0", "On the leader, removes the unreachable sentinel with this ID."),
        forget,
    ),
    Row::new(
        "slotward-history",
        -2,
        ADMIN,
        ("7.2.0", "Returns the cluster history as JSON, filtered by SINCE (Unix ms) and COUNT."),
        history,
    ),
    Row::new(
        "slotward-join",
        -3,
        AUDITED,
        ("7.2.0", "Looks for this sentinel's group at these gRPC addresses."),
        join,
    ),
    Row::new(
        "slotward-rekey",
        2,
        AUDITED,
        ("7.2.0", "Reloads the encryption key file, and converts all files in the background."),
        |call| {
            call.follow_up = FollowUp::Rekey;
            Ok(())
        },
    ),
    Row::new("slotward-status", 2, ADMIN, ("7.2.0", "Returns the full status as JSON."), |call| {
        let text = status::json(&call.server.me, call.view);
        call.reply.bulk(text.as_bytes());
        Ok(())
    }),
    Row::new(
        "slotward-voter",
        3,
        AUDITED,
        ("7.2.0", "Gives up this sentinel's vote (NO), or takes it back (YES)."),
        voter,
    ),
];

/// Redis Sentinel's default failover timeout, reported only because clients read it. Our failovers
/// restart when the leader changes.
const FAILOVER_TIMEOUT_MS: u64 = 180_000;

/// `[SINCE ms] [COUNT n]`.
fn history(call: &mut Call<'_>) -> HandlerResult {
    let mut since = 0;
    let mut count = u64::MAX;
    let mut index = 2;
    while index < call.args.len() {
        let word = text(&call.args[index]).map(str::to_ascii_lowercase);
        let option = match word.as_deref() {
            Some("since") => &mut since,
            Some("count") => &mut count,
            _ => return Err("ERR syntax error".into()),
        };
        let number = (index + 1 < call.args.len()).then(|| text(&call.args[index + 1])).flatten();
        let number = number.and_then(|number| number.parse().ok());
        *option = number.ok_or("ERR value is not an integer or out of range")?;
        index += 2;
    }
    let count = usize::try_from(count).unwrap_or(usize::MAX);
    let json = call.view.history.json(&call.view.uncommitted_events, since, count);
    call.reply.bulk(json.as_bytes());
    Ok(())
}

fn get_master_addr_by_name(call: &mut Call<'_>) -> HandlerResult {
    let shard = text(&call.args[2]).and_then(|name| call.view.topology.shard_named(name));
    let master = shard.and_then(|shard| call.view.topology.nodes.get(&shard.master.node));
    let master = master.map(|node| address_of(call, node));
    match master.or_else(|| watched::master_address(call, text(&call.args[2])?)) {
        Some(Address { host, port }) => {
            call.reply.array(2);
            call.reply.bulk(host.as_bytes());
            call.reply.bulk_integer(port.into());
        }
        None => call.reply.null_array(),
    }
    Ok(())
}

/// The view has this client's ports already, and keeps the names for the tools.
fn address_of(call: &Call<'_>, node: &Node) -> Address {
    Address::new(call.server.control.events.names.for_clients(&node.host), node.port)
}

fn masters(call: &mut Call<'_>) -> HandlerResult {
    let shards = call.view.topology.shards.values().map(MasterRef::Shard);
    let masters = shards.chain(watched::names(call).into_iter().map(MasterRef::Group));
    let entries: Vec<Fields> = masters.map(|master| describe_master(call, &master)).collect();
    write_entries(call, &entries);
    Ok(())
}

fn master(call: &mut Call<'_>) -> HandlerResult {
    let fields = describe_master(call, &lookup_master(call)?);
    write_entry(call, &fields);
    Ok(())
}

fn describe_master(call: &Call<'_>, master: &MasterRef<'_>) -> Fields {
    let (name, fields) = match master {
        MasterRef::Shard(shard) => (&shard.name, master_fields(call, shard)),
        MasterRef::Group(name) => {
            let master = call.server.watched.with(|state| state.monitor.master(now(), name));
            (name, watched::translate_hosts(call, master.unwrap_or_default()))
        }
    };
    [fields, watched::script_fields(call, name)].concat()
}

fn replicas(call: &mut Call<'_>) -> HandlerResult {
    let shard = match lookup_master(call)? {
        MasterRef::Shard(shard) => shard,
        MasterRef::Group(name) => {
            let replicas = watched_replicas(call, &name);
            write_entries(call, &replicas);
            return Ok(());
        }
    };
    let view = call.view;
    let nodes = shard.replicas().filter_map(|node| view.topology.nodes.get(&node));
    // Clients know a replica by its address, which a member without its directory takes over.
    let is_superseded = |node: &Node| {
        let others = shard.members.iter().filter(|id| view.fitness(**id).is_running());
        let mut others = others.filter_map(|id| view.topology.nodes.get(id));
        others.any(|other| {
            other.id != node.id && (&other.host, other.port) == (&node.host, node.port)
        })
    };
    let nodes = nodes.filter(|node| !node.for_clients.hidden && !is_superseded(node));
    let mut entries: Vec<Fields> = nodes.map(|node| replica_fields(call, shard, node)).collect();
    // During an adoption, the replicas join the shard after their master.
    let has_yet_to_join = |fields: &Fields| {
        let has = |name, value: String| fields.contains(&(name, value));
        let mut members = shard.members.iter().filter_map(|id| view.topology.nodes.get(id));
        let is_member = members.any(|node| {
            has("ip", address_of(call, node).host)
                && [node.port, node.tls_port].iter().any(|port| has("port", port.to_string()))
        });
        !is_member && has("role-reported", "slave".to_owned())
    };
    entries.extend(watched_replicas(call, &shard.name).into_iter().filter(has_yet_to_join));
    write_entries(call, &entries);
    Ok(())
}

fn watched_replicas(call: &Call<'_>, name: &str) -> Vec<Fields> {
    let replicas = call.server.watched.with(|state| state.monitor.replicas(now(), name));
    replicas.into_iter().flatten().map(|fields| watched::translate_hosts(call, fields)).collect()
}

fn sentinels(call: &mut Call<'_>) -> HandlerResult {
    if let MasterRef::Group(name) = lookup_master(call)? {
        let others = call.server.watched.with(|state| state.monitor.sentinels(now(), &name));
        let others = others.into_iter().flatten();
        let others: Vec<Fields> = others.map(|it| watched::translate_hosts(call, it)).collect();
        write_entries(call, &others);
        return Ok(());
    }
    let view = call.view;
    let entries: Vec<Fields> = view
        .group
        .members
        .iter()
        .filter(|(_, member)| member.id != call.server.me.id)
        .map(|(id, member)| sentinel_fields(call, *id, member))
        .collect();
    write_entries(call, &entries);
    Ok(())
}

fn ckquorum(call: &mut Call<'_>) -> HandlerResult {
    let quorum = match lookup_master(call)? {
        MasterRef::Shard(_) => {
            let usable = usable(call.view);
            let has_majority = usable >= majority(call.view);
            Some(Quorum { usable, can_agree: has_majority, can_elect: has_majority })
        }
        MasterRef::Group(name) => call.server.watched.with(|state| state.monitor.quorum(&name)),
    };
    let Quorum { usable, can_agree, can_elect } = quorum.ok_or(NO_SUCH_MASTER)?;
    if can_agree && can_elect {
        let text = format!(
            "OK {usable} usable Sentinels. Quorum and failover authorization can be reached"
        );
        call.reply.simple(&text);
        return Ok(());
    }
    let mut text = format!("NOQUORUM {usable} usable Sentinels.");
    if !can_agree {
        text.push_str(
            " Not enough available Sentinels to reach the specified quorum for this master.",
        );
    }
    if !can_elect {
        text.push_str(
            " Not enough available Sentinels to reach the majority and authorize a failover",
        );
    }
    Err(text)
}

/// The reply to a failover that could not be committed.
pub(super) const NO_MAJORITY: &str = "NOQUORUM this sentinel cannot commit with a majority, so no \
    failover is possible: start the other sentinels, or run slotward cluster recover";

/// `SENTINEL FAILOVER name [COORDINATED]`. A managed master hands over whenever it can; the option
/// only rules out a failover without it.
fn failover(call: &mut Call<'_>) -> HandlerResult {
    let is_coordinated = match call.args.len() {
        3 => false,
        4 if call.args[3].eq_ignore_ascii_case(b"coordinated") => true,
        4 => return Err("ERR Unknown failover option specified".into()),
        _ => return Err("ERR wrong number of arguments for 'sentinel|failover' command".into()),
    };
    let shard = match lookup_master(call)? {
        MasterRef::Shard(shard) => shard,
        MasterRef::Group(name) => return watched::failover(call, &name, is_coordinated),
    };
    let view = call.view;
    if usable(view) < majority(view) {
        return Err(NO_MAJORITY.into());
    }
    let status = view.nodes.get(&shard.master.node);
    if status.is_some_and(|status| status.failing_over) {
        return Err("INPROG Failover already in progress".into());
    }
    let master_is_up = status.is_some_and(|status| status.connected && !status.sdown);
    let in_sync = shard.replicas().any(|node| {
        let member = shard.in_sync.members.iter().any(|member| member.node == node);
        let priority = view.topology.nodes.get(&node).map_or(0, |node| node.priority);
        let is_up = view.nodes.get(&node).is_some_and(|status| !status.sdown);
        let is_dns_stale = view
            .topology
            .nodes
            .get(&node)
            .is_some_and(|node| view.stale_hosts.contains(&node.host));
        member && priority > 0 && is_up && !(is_dns_stale && master_is_up)
    });
    if !in_sync {
        return Err("NOGOODSLAVE No suitable replica to promote".into());
    }
    if is_coordinated && !master_is_up {
        return Err(watched::NO_GOOD_MASTER.into());
    }
    let mode = if master_is_up { FailoverMode::HandOver } else { FailoverMode::Force };
    call.follow_up =
        FollowUp::FailOver(FailoverRequest { shard: shard.id, epoch: shard.epoch, to: None, mode });
    Ok(())
}

fn reset(call: &mut Call<'_>) -> HandlerResult {
    let pattern = &call.args[2];
    let mut matched = 0;
    for shard in call.view.topology.shards.values() {
        if glob_match(pattern, shard.name.as_bytes()) {
            call.server.control.events.publish_about_master("+reset-master", &shard.name, "");
            matched += 1;
        }
    }
    let reset = call.server.watched.with(|state| state.monitor.reset(now(), pattern));
    call.reply.integer((matched + reset) as i64);
    // Operators know that name from Redis, and a cluster's shards have others.
    if matched > 0 || (pattern == b"mymaster" && call.view.topology.slots_assigned() > 0) {
        call.follow_up = FollowUp::RemoveUnreachable(None);
    }
    Ok(())
}

fn forget(call: &mut Call<'_>) -> HandlerResult {
    let group = &call.view.group;
    if !group.is_leader {
        return Err("ERR this sentinel is not the leader".into());
    }
    let named = group.members.iter().find(|(_, member)| member.id.as_bytes() == &call.args[2][..]);
    let (&id, _) = named.ok_or("ERR no member has this ID")?;
    if !call.view.is_down(id) {
        return Err("ERR that sentinel is running: send it SENTINEL SLOTWARD-VOTER NO".into());
    }
    call.follow_up = FollowUp::RemoveUnreachable(Some(id));
    call.reply.ok();
    Ok(())
}

fn join(call: &mut Call<'_>) -> HandlerResult {
    let address =
        |index| text(&call.args[index]).filter(|text| is_address(text)).map(str::to_owned);
    let addresses: Option<Vec<String>> = (2..call.args.len()).map(address).collect();
    call.follow_up = FollowUp::Join(addresses.ok_or("ERR an address must be host:port")?);
    call.reply.ok();
    Ok(())
}

fn voter(call: &mut Call<'_>) -> HandlerResult {
    let is_retired = match text(&call.args[2]).map(str::to_ascii_lowercase).as_deref() {
        Some("no") => true,
        Some("yes") => false,
        _ => return Err("ERR syntax error".into()),
    };
    let voters = &call.view.group.voters;
    let has_spare = usable(call.view).saturating_sub(1) > voters.len().saturating_sub(1) / 2;
    if is_retired && voters.contains(&raft_id(&call.server.me)) && !has_spare {
        return Err("NOQUORUM the other sentinels would have no majority".into());
    }
    call.follow_up = FollowUp::SetRetired(is_retired);
    call.reply.ok();
    Ok(())
}

/// `SENTINEL INFO-CACHE name…`.
fn info_cache(call: &mut Call<'_>) -> HandlerResult {
    let view = call.view;
    let servers_of = |name| match view.topology.shard_named(name) {
        Some(shard) => {
            let nodes = std::iter::once(shard.master.node).chain(shard.replicas());
            let nodes = nodes.filter_map(|id| view.topology.nodes.get(&id));
            Some(nodes.map(|node| heartbeat_info(view, shard, node)).collect())
        }
        None => watched::info_cache(call, name),
    };
    let names = call.args.from(2).iter().filter_map(text);
    let groups: Vec<_> = names.filter_map(|name| Some((name, servers_of(name)?))).collect();
    call.reply.array(2 * groups.len());
    for (name, servers) in groups {
        call.reply.bulk(name.as_bytes());
        call.reply.array(servers.len());
        for (age, info) in servers {
            call.reply.array(2);
            call.reply.integer(age.0 as i64);
            call.reply.bulk_or_null(Some(info.as_bytes()).filter(|info| !info.is_empty()));
        }
    }
    Ok(())
}

/// Returns the age of a node's last heartbeat, and its content as `INFO` fields. Managed nodes are
/// not asked for `INFO`.
fn heartbeat_info(view: &SentinelView, shard: &Shard, node: &Node) -> (Millis, String) {
    let Some(status) = view.nodes.get(&node.id) else { return (Millis(0), String::new()) };
    let Some(beat) = &status.heartbeat else { return (Millis(0), String::new()) };
    let kind = if node.id == shard.master.node { "master" } else { "slave" };
    let offset = beat.history.offset.to_string();
    let mut fields = vec![("role", reported_role(kind, Some(status)).to_owned())];
    if let Some(master) = view.topology.nodes.get(&shard.master.node).filter(|_| kind == "slave") {
        fields.extend([
            ("master_host", master.host.clone()),
            ("master_port", master.port.to_string()),
            ("master_link_status", if beat.link == LinkState::Up { "up" } else { "down" }.into()),
            ("slave_repl_offset", offset.clone()),
            ("slave_priority", node.priority.to_string()),
        ]);
    }
    fields.extend([("master_replid", beat.repl_id.to_string()), ("master_repl_offset", offset)]);
    let server = [("run_id", node.id.to_string()), ("tcp_port", node.port.to_string())];
    let sections = [section("Server", &server), section("Replication", &fields)];
    (status.since_heartbeat, sections.join("\r\n"))
}

/// The `# Sentinel` section of `INFO`.
pub(crate) fn info(call: &Call<'_>) -> String {
    let view = call.view;
    let shards = view.topology.shards.values().map(|shard| info_line(call, shard));
    let lines = shards.chain(watched::info_lines(call)).enumerate();
    let lines: Vec<(String, String)> =
        lines.map(|(index, line)| (format!("master{index}"), line)).collect();
    let tilt_duration = watched::tilt_duration(call);
    let tilt_count = call.server.watched.with(|state| state.monitor.tilt_count());
    let jobs = call.server.control.events.scripts.jobs();
    let running = jobs.iter().filter(|job| job.pid.is_some()).count();
    let crashes = call.server.watched.with(|state| *state.monitor.crashes());
    let crashes = u8::from(crashes.after_election) + 2 * u8::from(crashes.after_promotion);
    let seconds =
        tilt_duration.map_or_else(|| "-1".to_owned(), |since| (since.0 / 1000).to_string());
    let mut fields: Vec<(&str, String)> = vec![
        ("sentinel_masters", lines.len().to_string()),
        ("sentinel_tilt", u8::from(tilt_duration.is_some()).to_string()),
        ("sentinel_tilt_since_seconds", seconds),
        ("sentinel_total_tilt", tilt_count.to_string()),
        ("sentinel_running_scripts", running.to_string()),
        ("sentinel_scripts_queue_length", jobs.len().to_string()),
        ("sentinel_simulate_failure_flags", crashes.to_string()),
    ];
    fields.extend(lines.iter().map(|(name, value)| (name.as_str(), value.clone())));
    section("Sentinel", &fields)
}

fn info_line(call: &Call<'_>, shard: &Shard) -> String {
    let view = call.view;
    let master = view.topology.nodes.get(&shard.master.node);
    let address = master.map(|node| address_of(call, node));
    let address = address.map(|it| format!("{}:{}", it.host, it.port)).unwrap_or_default();
    let status = match view.nodes.get(&shard.master.node) {
        Some(status) if status.odown => "odown",
        Some(status) if status.sdown => "sdown",
        _ => "ok",
    };
    format!(
        "name={},status={status},address={address},slaves={},sentinels={}",
        shard.name,
        shard.replicas().count(),
        view.group.voters.len(),
    )
}

const NO_SUCH_MASTER: &str = "ERR No such master with that name";

/// The result of looking up a master by name.
enum MasterRef<'a> {
    /// A shard of the topology.
    Shard(&'a Shard),
    /// A group monitored with the Redis Sentinel protocol.
    Group(String),
}

fn lookup_master<'a>(call: &Call<'a>) -> Result<MasterRef<'a>, String> {
    match text(&call.args[2]).and_then(|name| call.view.topology.shard_named(name)) {
        Some(shard) => Ok(MasterRef::Shard(shard)),
        None => watched::group_name(call).map(MasterRef::Group),
    }
}

fn majority(view: &SentinelView) -> usize {
    view.group.voters.len() / 2 + 1
}

/// Counts the reachable voters, including this sentinel.
fn usable(view: &SentinelView) -> usize {
    view.group.voters.iter().filter(|id| !view.is_down(**id)).count()
}

fn master_fields(call: &Call<'_>, shard: &Shard) -> Fields {
    let view = call.view;
    let Some(node) = view.topology.nodes.get(&shard.master.node) else { return Vec::new() };
    let status = view.nodes.get(&node.id);
    let mut fields = common_fields(call, &shard.name, node, "master", status);
    fields.extend([
        ("config-epoch", shard.epoch.to_string()),
        ("num-slaves", shard.replicas().count().to_string()),
        ("num-other-sentinels", view.group.members.len().saturating_sub(1).to_string()),
        ("quorum", majority(view).to_string()),
        ("failover-timeout", FAILOVER_TIMEOUT_MS.to_string()),
        ("parallel-syncs", shard.replicas().count().max(1).to_string()),
    ]);
    fields
}

fn replica_fields(call: &Call<'_>, shard: &Shard, node: &Node) -> Fields {
    let view = call.view;
    let status = view.nodes.get(&node.id);
    let name = format!("{}:{}", address_of(call, node).host, node.port);
    let mut fields = common_fields(call, &name, node, "slave", status);
    let beat = status.and_then(|status| status.heartbeat.as_ref());
    // Clients read from a replica whose link is `ok`.
    let up =
        view.fitness(node.id).has_data() && beat.is_some_and(|beat| beat.link == LinkState::Up);
    let idle_time = status.map_or(0, |status| status.since_heartbeat.0);
    let master = view.topology.nodes.get(&shard.master.node);
    fields.extend([
        ("master-link-down-time", if up { 0 } else { idle_time }.to_string()),
        ("master-link-status", if up { "ok" } else { "err" }.into()),
        ("master-host", master.map_or_else(|| "?".into(), |master| address_of(call, master).host)),
        ("master-port", master.map_or(0, |master| master.port).to_string()),
        ("slave-priority", node.priority.to_string()),
        ("slave-repl-offset", beat.map_or(0, |beat| beat.history.offset.0).to_string()),
        ("replica-announced", u8::from(!node.for_clients.hidden).to_string()),
    ]);
    fields
}

/// The fields common to masters and replicas, in Redis Sentinel's order.
fn common_fields(
    call: &Call<'_>,
    name: &str,
    node: &Node,
    kind: &str,
    status: Option<&NodeStatus>,
) -> Fields {
    let view = call.view;
    let idle_time = status.map_or(0, |status| status.since_heartbeat.0).to_string();
    let sdown = status.is_some_and(|status| status.sdown);
    let link = status.and_then(|status| Some(status.heartbeat.as_ref()?.link));
    let lacks_data = kind == "slave"
        && link != Some(LinkState::Up)
        && !view.topology.offers_replica(&view.health, node.id);
    let mut fields = vec![
        ("name", name.to_owned()),
        ("ip", address_of(call, node).host),
        ("port", node.port.to_string()),
        ("runid", node.id.to_string()),
        ("flags", flags(kind, status, lacks_data)),
        ("link-pending-commands", "0".into()),
        ("link-refcount", "1".into()),
    ];
    if kind == "master" && status.is_some_and(|status| status.failing_over) {
        fields.push(("failover-state", "select_slave".into()));
    }
    fields.extend([
        ("last-ping-sent", if sdown { idle_time.clone() } else { "0".into() }),
        ("last-ok-ping-reply", idle_time.clone()),
        ("last-ping-reply", idle_time.clone()),
    ]);
    let down_after = view.topology.timing.down_after.0;
    let down_for = status.map_or(0, |status| status.since_heartbeat.0.saturating_sub(down_after));
    if sdown {
        fields.push(("s-down-time", down_for.to_string()));
    }
    if status.is_some_and(|status| status.odown) {
        fields.push(("o-down-time", down_for.to_string()));
    }
    fields.extend([
        ("down-after-milliseconds", down_after.to_string()),
        ("info-refresh", idle_time.clone()),
        ("role-reported", reported_role(kind, status).into()),
        ("role-reported-time", idle_time),
    ]);
    fields
}

/// The role reported in the node's last heartbeat.
fn reported_role(kind: &str, status: Option<&NodeStatus>) -> &'static str {
    let beat = status.and_then(|status| status.heartbeat.as_ref());
    match beat.map(|beat| beat.role) {
        Some(NodeRole::Master) => "master",
        Some(NodeRole::Replica) => "slave",
        _ if kind == "master" => "master",
        _ => "slave",
    }
}

/// Lettuce, go-redis and redis-py choose replicas by these flags alone, so one that `lacks_data` is
/// shown as down.
fn flags(kind: &str, status: Option<&NodeStatus>, lacks_data: bool) -> String {
    let has = |test: fn(&NodeStatus) -> bool| status.is_some_and(test);
    let flags = [
        ("s_down", lacks_data || has(|status| status.sdown)),
        ("o_down", has(|status| status.odown)),
        (kind, true),
        ("disconnected", !has(|status| status.connected)),
        ("failover_in_progress", has(|status| status.failing_over)),
    ];
    let set: Vec<&str> = flags.iter().filter(|(_, set)| *set).map(|(flag, _)| *flag).collect();
    set.join(",")
}

fn sentinel_fields(call: &Call<'_>, id: u64, member: &Member) -> Fields {
    let view = call.view;
    let (idle_time, down) = view.liveness.get(&id).copied().unwrap_or_default();
    let address = Endpoint::sentinel(member, view.tls_ports.get(&id).copied());
    let address = address.resolved(&call.server.control.events.names);
    let address = address.address(&call.session.viewpoint);
    let idle_time = idle_time.as_millis().to_string();
    let leader = view.group.leader.and_then(|leader| view.group.members.get(&leader));
    let mut fields = vec![
        ("name", member.id.clone()),
        ("ip", address.host),
        ("port", address.port.to_string()),
        ("runid", member.id.clone()),
        ("flags", if down { "s_down,sentinel,disconnected" } else { "sentinel" }.into()),
        ("link-pending-commands", "0".into()),
        ("link-refcount", "1".into()),
        ("last-ping-sent", if down { idle_time.clone() } else { "0".into() }),
        ("last-ok-ping-reply", idle_time.clone()),
        ("last-ping-reply", idle_time.clone()),
    ];
    if down {
        fields.push(("s-down-time", idle_time.clone()));
    }
    fields.extend([
        ("down-after-milliseconds", view.topology.timing.down_after.0.to_string()),
        ("last-hello-message", idle_time),
        ("voted-leader", leader.map_or_else(|| "?".into(), |leader| leader.id.clone())),
        ("voted-leader-epoch", view.group.term.to_string()),
    ]);
    fields
}

fn write_entries(call: &mut Call<'_>, entries: &[Fields]) {
    call.reply.array(entries.len());
    entries.iter().for_each(|fields| write_entry(call, fields));
}

fn write_entry(call: &mut Call<'_>, fields: &Fields) {
    call.reply.map(fields.len());
    for (name, value) in fields {
        call.reply.bulk(name.as_bytes());
        call.reply.bulk(value.as_bytes());
    }
}
