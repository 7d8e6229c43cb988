//! A sentinel's command table, and the handlers of its general commands.

use std::sync::atomic::Ordering;

use slotward_commands::{
    AccessScope, Channels, CmdError, CommandId, CommandLookup, Flags, command_count, command_docs,
    command_getkeys, command_getkeysandflags, command_info, command_list,
};
use slotward_encryption::key_store;
use slotward_failover::FailoverRequest;
use slotward_resp::{Args, Protocol, Reply};
use slotward_topology::{BusTraffic, Timing, TopologyView, Viewpoint};
use slotward_types::{Epoch, REDIS_VERSION, UnixMillis, slot_of};

use super::server::Server;
use super::session::Session;
use super::table::{ADMIN, AUDITED, FAST, NO_AUTH, PUBSUB, Row, SLOW, TABLE};
use super::{acl, audit, clients, sentinel, users, watched};
use crate::control::{SentinelView, now};

const SLOTWARD_VERSION: &str = env!("CARGO_PKG_VERSION");

/// One command being executed.
pub(crate) struct Call<'a> {
    /// State shared by all connections.
    pub(crate) server: &'a Server,
    /// The connection.
    pub(crate) session: &'a mut Session,
    /// A snapshot of the sentinel's state.
    pub(crate) view: &'a SentinelView,
    /// Name and arguments.
    pub(crate) args: Args<'a>,
    /// The reply buffer.
    pub(crate) reply: &'a mut Reply,
    /// Set if the call changed nothing, so that it is not audited.
    pub(crate) skip_audit: bool,
    /// The action to run after the handler.
    pub(crate) follow_up: FollowUp,
}

/// An action that the connection's task runs after a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum FollowUp {
    /// Only send the reply.
    Nothing,
    /// Close the connection.
    Close,
    /// Request a failover if a majority can commit it, then reply.
    FailOver(FailoverRequest),
    /// Remove this unreachable sentinel from the Raft group, or all of them.
    RemoveUnreachable(Option<crate::raft::RaftId>),
    /// Look for the Raft group at these gRPC addresses.
    Join(Vec<String>),
    /// Give up this sentinel's vote, or take it back.
    SetRetired(bool),
    /// Apply these timing settings.
    SetTiming(Timing),
    /// Release a group from Raft management at this epoch, then reply.
    Release(String, Epoch),
    /// Clear a group's released state.
    ForgetRelease(String),
    /// Start to convert the files to the current key, then reply.
    Rekey,
    /// Shut down gracefully.
    Stop,
}

/// A handler's result. The error is the full reply text, including the error code.
pub(crate) type HandlerResult = Result<(), String>;

const PUBLISH: Flags = FAST.union(Flags::PUBSUB).union(Flags::MAY_REPLICATE);
const ABOUT_CLIENTS: (&str, &str) = ("2.4.0", "Manages client connections.");

/// Every command.
pub(super) static COMMANDS: &[Row] = &[
    Row::new("acl", -2, SLOW, ("6.0.0", "Manages users and permissions."), container)
        .with_subcommands(acl::ACL),
    Row::connection("auth", -2, NO_AUTH, ("1.0.0", "Authenticates as a user."), users::auth),
    Row::new("client", -2, SLOW, ABOUT_CLIENTS, container).with_subcommands(clients::CLIENT),
    Row::new("cluster", -2, FAST, ("3.0.0", "Inspects the cluster topology."), container)
        .with_subcommands(CLUSTER),
    Row::connection("command", -1, SLOW, ("2.8.13", "Describes the commands."), command)
        .with_subcommands(COMMAND),
    Row::connection("hello", -1, NO_AUTH, ("6.0.0", "Negotiates the protocol version."), hello),
    Row::new("info", -1, SLOW, ("1.0.0", "Returns the sentinel's state and statistics."), info)
        .with_categories(&["dangerous"]),
    Row::connection(
        "ping",
        -1,
        FAST.union(Flags::WHILE_SUBSCRIBED),
        ("1.0.0", "Checks that the sentinel is responsive."),
        ping,
    ),
    Row::new("psubscribe", -2, PUBSUB, ("2.0.0", "Subscribes to events by pattern."), psubscribe)
        .with_channels(AccessScope::channels(Channels::Patterns(1))),
    Row::new("publish", 3, PUBLISH, ("2.0.0", "Accepts a peer's hello message."), publish),
    Row::new("punsubscribe", -1, PUBSUB, ("2.0.0", "Unsubscribes from patterns."), punsubscribe),
    Row::connection(
        "quit",
        -1,
        NO_AUTH.union(Flags::WHILE_SUBSCRIBED),
        ("1.0.0", "Disconnects the client."),
        quit,
    ),
    Row::connection(
        "reset",
        1,
        NO_AUTH.union(Flags::WHILE_SUBSCRIBED),
        ("6.2.0", "Restores the connection's initial state."),
        reset,
    ),
    Row::new("role", 1, FAST, ("2.8.12", "Returns the role and the monitored masters."), role)
        .with_categories(&["admin", "dangerous"]),
    Row::new("sentinel", -2, ADMIN, ("2.8.4", "Manages monitored masters."), container)
        .with_subcommands(sentinel::SUBCOMMANDS),
    Row::new("shutdown", -1, AUDITED, ("1.0.0", "Stops the sentinel."), shutdown),
    Row::new("subscribe", -2, PUBSUB, ("2.0.0", "Subscribes to event channels."), subscribe)
        .with_channels(AccessScope::channels(Channels::From(1))),
    Row::new("unsubscribe", -1, PUBSUB, ("2.0.0", "Unsubscribes from channels."), unsubscribe),
];

static CLUSTER: &[Row] = &[
    Row::new("info", 2, FAST, ("3.0.0", "Describes the cluster."), |call| {
        let text = slotward_topology::info(
            &cluster_view(call.view, &call.session.viewpoint),
            true,
            &BusTraffic::default(),
        );
        call.reply.verbatim("txt", text.as_bytes());
        Ok(())
    }),
    Row::new("keyslot", 3, FAST, ("3.0.0", "Computes a key's hash slot."), |call| {
        call.reply.integer(slot_of(&call.args[2]).get().into());
        Ok(())
    }),
    Row::new("myid", 2, FAST, ("3.0.0", "Returns this sentinel's ID."), |call| {
        call.reply.bulk(call.server.me.id.as_bytes());
        Ok(())
    }),
    Row::new("nodes", 2, FAST, ("3.0.0", "Lists the nodes, one per line."), |call| {
        let text = slotward_topology::nodes(&cluster_view(call.view, &call.session.viewpoint));
        call.reply.verbatim("txt", text.as_bytes());
        Ok(())
    }),
    Row::new("shards", 2, FAST, ("7.0.0", "Describes the shards."), |call| {
        let view = cluster_view(call.view, &call.session.viewpoint);
        call.server.cluster_replies.shards(&call.view.topology, &view, call.reply);
        Ok(())
    }),
    Row::new("slots", 2, FAST, ("3.0.0", "Lists slot ranges and their nodes."), |call| {
        let view = cluster_view(call.view, &call.session.viewpoint);
        call.server.cluster_replies.slots(&call.view.topology, &view, call.reply);
        Ok(())
    }),
];

static COMMAND: &[Row] = &[
    Row::connection("count", 2, SLOW, ("2.8.13", "Counts the commands."), |call| {
        command_count(&TABLE.registry, call.reply);
        Ok(())
    }),
    Row::connection("docs", -2, SLOW, ("7.0.0", "Returns command documentation."), |call| {
        command_docs(&TABLE.registry, call.args.from(2), call.reply);
        Ok(())
    }),
    Row::connection("getkeys", -3, SLOW, ("2.8.13", "Extracts a command's keys."), |call| {
        command_getkeys(&TABLE.registry, call.args.from(2), call.reply).map_err(|it| it.to_string())
    }),
    Row::connection(
        "getkeysandflags",
        -3,
        SLOW,
        ("7.0.0", "Extracts a command's keys and how it accesses them."),
        |call| {
            let result = command_getkeysandflags(&TABLE.registry, call.args.from(2), call.reply);
            result.map_err(|it| it.to_string())
        },
    ),
    Row::connection("help", 2, SLOW, ("5.0.0", "Lists the subcommands."), help),
    Row::connection("info", -2, SLOW, ("2.8.13", "Describes commands."), command),
    Row::connection("list", -2, SLOW, ("7.0.0", "Lists the command names."), |call| {
        command_list(&TABLE.registry, call.args.from(2), call.reply).map_err(|it| it.to_string())
    }),
];

/// Executes one command and writes its reply or error.
pub(crate) fn execute(call: &mut Call<'_>) {
    let reply_start = call.reply.len();
    let result = admit(call).and_then(|id| {
        let result = TABLE.handler(id)(call);
        audit::record(call, id, &result);
        result
    });
    if let Err(error) = result {
        call.reply.truncate(reply_start);
        call.reply.error(&error);
    }
    call.server.stats.commands.fetch_add(1, Ordering::Relaxed);
    if !call.args[0].eq_ignore_ascii_case(b"client") {
        call.session.is_caching_set = false;
    }
}

/// Looks up the command and checks that it may run. The order of the checks determines which error
/// a client sees.
fn admit(call: &mut Call<'_>) -> Result<CommandId, String> {
    let registry = &TABLE.registry;
    let found = registry.find(call.args);
    let CommandLookup::Command(id) = found else {
        return Err(registry.unknown_command_error(found, call.args).to_string());
    };
    call.session.last_command = Some(id);
    let command = registry.command(id);
    if !command.arity.accepts(call.args.len()) {
        return Err(registry.arity_error(id).to_string());
    }
    if !command.flags.contains(Flags::NO_AUTH) {
        users::check(call, id)?;
    }
    let allowed = command.flags.contains(Flags::WHILE_SUBSCRIBED);
    if call.session.is_subscribed() && call.session.protocol == Protocol::Resp2 && !allowed {
        return Err(format!(
            "ERR Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET \
             are allowed in this context",
            registry.full_name(id)
        ));
    }
    Ok(id)
}

/// Placeholder handler: a missing or unknown subcommand is rejected earlier.
fn container(_: &mut Call<'_>) -> HandlerResult {
    Err("ERR syntax error".into())
}

/// The `HELP` subcommand of any command.
pub(super) fn help(call: &mut Call<'_>) -> HandlerResult {
    let id = TABLE.registry.by_name(&call.args[0]).expect("the command was found by this name");
    let command = TABLE.registry.command(id);
    slotward_commands::help(&command.name.to_uppercase(), command.subcommands, call.reply);
    Ok(())
}

/// Parses an integer argument.
pub(super) fn integer(bytes: &[u8]) -> Result<i64, String> {
    slotward_commands::parse_integer(bytes).ok_or_else(|| CmdError::NotAnInteger.to_string())
}

/// The wall-clock time.
pub(super) fn unix_now() -> UnixMillis {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    UnixMillis(now.map_or(0, |now| now.as_millis() as i64))
}

/// Converts at most `len` bytes of client input to text, lossily.
pub(crate) fn printable(bytes: &[u8], len: usize) -> String {
    String::from_utf8_lossy(&bytes[..bytes.len().min(len)]).into_owned()
}

/// Returns the bytes as text if they are valid UTF-8.
pub(crate) fn text(bytes: &[u8]) -> Option<&str> {
    std::str::from_utf8(bytes).ok()
}

fn cluster_view<'a>(view: &'a SentinelView, client: &'a Viewpoint) -> TopologyView<'a> {
    TopologyView {
        topology: &view.topology,
        viewer: None,
        health: &view.health,
        now: unix_now(),
        client,
    }
}

fn ping(call: &mut Call<'_>) -> HandlerResult {
    let message = call.args.get(1);
    if call.args.len() > 2 {
        return Err("ERR wrong number of arguments for 'ping' command".into());
    }
    if call.session.is_subscribed() && call.session.protocol == Protocol::Resp2 {
        call.reply.array(2);
        call.reply.bulk(b"pong");
        call.reply.bulk(message.unwrap_or_default());
    } else {
        match message {
            Some(message) => call.reply.bulk(message),
            None => call.reply.simple("PONG"),
        }
    }
    Ok(())
}

fn hello(call: &mut Call<'_>) -> HandlerResult {
    let mut args = call.args.from(1).iter();
    let mut protocol = call.session.protocol;
    if let Some(version) = args.next() {
        protocol = match version {
            b"2" => Protocol::Resp2,
            b"3" => Protocol::Resp3,
            _ if text(version).is_some_and(|version| version.parse::<i64>().is_ok()) => {
                return Err("NOPROTO unsupported protocol version".into());
            }
            _ => return Err("ERR Protocol version is not an integer or out of range".into()),
        };
    }
    let mut name = None;
    while let Some(option) = args.next() {
        let syntax = || format!("ERR Syntax error in HELLO option '{}'", printable(option, 128));
        if option.eq_ignore_ascii_case(b"auth") {
            let user = args.next().ok_or_else(syntax)?;
            let password = args.next().ok_or_else(syntax)?;
            users::log_in(call, user, password)?;
        } else if option.eq_ignore_ascii_case(b"setname") {
            name = Some(clients::name(args.next().ok_or_else(syntax)?)?);
        } else {
            return Err(syntax());
        }
    }
    if call.session.user.is_none() {
        return Err(
            "NOAUTH HELLO must be called with the client already authenticated, otherwise \
                    the HELLO <proto> AUTH <user> <pass> option can be used to authenticate the \
                    client and select the RESP protocol version at the same time"
                .into(),
        );
    }
    if let Some(name) = name {
        call.session.name = name;
    }
    call.session.protocol = protocol;
    call.reply.set_protocol(protocol);
    call.reply.map(6);
    call.reply.bulk(b"server");
    call.reply.bulk(b"redis");
    call.reply.bulk(b"version");
    call.reply.bulk(REDIS_VERSION.as_bytes());
    call.reply.bulk(b"proto");
    call.reply.integer(if protocol == Protocol::Resp3 { 3 } else { 2 });
    call.reply.bulk(b"id");
    call.reply.integer(call.session.id as i64);
    call.reply.bulk(b"mode");
    call.reply.bulk(b"sentinel");
    call.reply.bulk(b"modules");
    call.reply.array(0);
    Ok(())
}

fn quit(call: &mut Call<'_>) -> HandlerResult {
    call.reply.ok();
    call.follow_up = FollowUp::Close;
    Ok(())
}

fn reset(call: &mut Call<'_>) -> HandlerResult {
    call.session.reset(users::initial_user(call.server));
    call.reply.set_protocol(Protocol::Resp2);
    call.reply.simple("RESET");
    Ok(())
}

fn shutdown(call: &mut Call<'_>) -> HandlerResult {
    for option in call.args.from(1).iter() {
        // There is no data to save and no replica to wait for, so the options have no effect.
        let known = [&b"nosave"[..], b"save", b"now", b"force", b"abort"];
        if !known.iter().any(|known| known.eq_ignore_ascii_case(option)) {
            return Err("ERR syntax error".into());
        }
        if option.eq_ignore_ascii_case(b"abort") {
            return Err("ERR No shutdown in progress.".into());
        }
    }
    call.follow_up = FollowUp::Stop;
    Ok(())
}

fn role(call: &mut Call<'_>) -> HandlerResult {
    call.reply.array(2);
    call.reply.bulk(b"sentinel");
    let shards = call.view.topology.shards.values().map(|shard| shard.name.clone());
    let names: Vec<String> = shards.chain(watched::names(call)).collect();
    call.reply.array(names.len());
    names.iter().for_each(|name| call.reply.bulk(name.as_bytes()));
    Ok(())
}

/// Other sentinels also publish hello messages to us directly.
fn publish(call: &mut Call<'_>) -> HandlerResult {
    if &call.args[1] != slotward_redis_sentinel::CHANNEL.as_bytes() {
        return Err("ERR Only HELLO messages are accepted by Sentinel instances.".into());
    }
    if let Some(text) = text(&call.args[2]) {
        call.server.watched.with(|state| state.monitor.on_hello(now(), text));
    }
    call.reply.integer(1);
    Ok(())
}

/// A subscriber would keep a connection that is reserved for administration.
fn check_not_reserved(call: &Call<'_>) -> HandlerResult {
    if call.session.is_reserved { Err("ERR max number of clients reached".into()) } else { Ok(()) }
}

fn subscribe(call: &mut Call<'_>) -> HandlerResult {
    check_not_reserved(call)?;
    for channel in call.args.from(1).iter() {
        call.session.channels.insert(channel.to_vec());
        confirm_subscription(call, b"subscribe", Some(channel));
    }
    Ok(())
}

fn psubscribe(call: &mut Call<'_>) -> HandlerResult {
    check_not_reserved(call)?;
    for pattern in call.args.from(1).iter() {
        call.session.patterns.insert(pattern.to_vec());
        confirm_subscription(call, b"psubscribe", Some(pattern));
    }
    Ok(())
}

fn unsubscribe(call: &mut Call<'_>) -> HandlerResult {
    let names: Vec<Vec<u8>> = match call.args.len() {
        1 => call.session.channels.iter().cloned().collect(),
        _ => call.args.from(1).iter().map(<[u8]>::to_vec).collect(),
    };
    for channel in &names {
        call.session.channels.remove(channel);
        confirm_subscription(call, b"unsubscribe", Some(channel));
    }
    if names.is_empty() {
        confirm_subscription(call, b"unsubscribe", None);
    }
    Ok(())
}

fn punsubscribe(call: &mut Call<'_>) -> HandlerResult {
    let names: Vec<Vec<u8>> = match call.args.len() {
        1 => call.session.patterns.iter().cloned().collect(),
        _ => call.args.from(1).iter().map(<[u8]>::to_vec).collect(),
    };
    for pattern in &names {
        call.session.patterns.remove(pattern);
        confirm_subscription(call, b"punsubscribe", Some(pattern));
    }
    if names.is_empty() {
        confirm_subscription(call, b"punsubscribe", None);
    }
    Ok(())
}

fn confirm_subscription(call: &mut Call<'_>, kind: &[u8], channel: Option<&[u8]>) {
    call.reply.push(3);
    call.reply.bulk(kind);
    call.reply.bulk_or_null(channel);
    call.reply.integer(call.session.subscriptions() as i64);
}

fn command(call: &mut Call<'_>) -> HandlerResult {
    command_info(&TABLE.registry, call.args.from(2), call.reply);
    Ok(())
}

type Section = fn(&Call<'_>) -> String;

fn info(call: &mut Call<'_>) -> HandlerResult {
    let sections: [(&str, Section); 6] = [
        ("server", info_server),
        ("clients", info_clients),
        ("stats", info_stats),
        ("cpu", info_cpu),
        ("encryption", info_encryption),
        ("sentinel", sentinel::info),
    ];
    let requested: Vec<String> =
        call.args.from(1).iter().map(|arg| printable(arg, 64).to_lowercase()).collect();
    let all = requested.is_empty()
        || requested.iter().any(|w| matches!(w.as_str(), "all" | "default" | "everything"));
    let texts: Vec<String> = sections
        .iter()
        .filter(|(name, _)| all || requested.iter().any(|requested| requested == name))
        .map(|(_, section)| section(call))
        .collect();
    call.reply.verbatim("txt", texts.join("\r\n").as_bytes());
    Ok(())
}

fn info_server(call: &Call<'_>) -> String {
    let uptime = call.server.started_at.elapsed().as_secs();
    let fields = [
        ("redis_version", REDIS_VERSION.to_owned()),
        ("slotward_version", SLOTWARD_VERSION.to_owned()),
        ("redis_mode", "sentinel".to_owned()),
        ("os", std::env::consts::OS.to_owned()),
        ("arch_bits", usize::BITS.to_string()),
        ("process_id", std::process::id().to_string()),
        ("run_id", call.server.me.id.clone()),
        ("tcp_port", call.server.port.to_string()),
        ("uptime_in_seconds", uptime.to_string()),
        ("uptime_in_days", (uptime / 86_400).to_string()),
        ("config_file", call.server.config_file.clone()),
    ];
    let configs = call.server.tls.as_ref().and_then(|tls| tls.configs());
    let expiry =
        configs.map(|configs| ("slotward_tls_certificate_expires", configs.expires_at.to_string()));
    let refused = slotward_client::refusals::info();
    let refused = refused.iter().map(|(name, value)| (name.as_str(), value.clone()));
    section("Server", &fields.into_iter().chain(expiry).chain(refused).collect::<Vec<_>>())
}

fn info_clients(call: &Call<'_>) -> String {
    let clients: Vec<_> = call.server.clients().iter().map(|client| client.info()).collect();
    let tracking = clients.iter().filter(|client| client.redirect.is_some()).count();
    let subscribed = clients.iter().filter(|client| client.is_subscribed()).count();
    let fields = [
        ("connected_clients", clients.len().to_string()),
        ("maxclients", call.server.clients_max.to_string()),
        ("tracking_clients", tracking.to_string()),
        ("pubsub_clients", subscribed.to_string()),
    ];
    section("Clients", &fields)
}

fn info_stats(call: &Call<'_>) -> String {
    let stats = &call.server.stats;
    let counters = [
        ("total_connections_received", &stats.connections),
        ("total_commands_processed", &stats.commands),
    ];
    let fields = counters.map(|(name, count)| (name, count.load(Ordering::Relaxed).to_string()));
    section("Stats", &fields)
}

fn info_encryption(_: &Call<'_>) -> String {
    let info = key_store().info();
    let fields: Vec<_> = info.iter().map(|(name, value)| (name.as_str(), value.clone())).collect();
    section("Encryption", &fields)
}

/// CPU time of this process, in seconds.
fn info_cpu(_: &Call<'_>) -> String {
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
    // The name of the program, in parentheses, may hold spaces.
    let fields = stat.rsplit_once(')').map_or("", |(_, fields)| fields);
    let ticks = |index| fields.split_whitespace().nth(index).and_then(|word| word.parse().ok());
    // Linux reports these in 1/100 s, regardless of the kernel's tick rate.
    let seconds = |index| format!("{:.6}", ticks(index).unwrap_or(0.0) / 100.0);
    section("CPU", &[("used_cpu_sys", seconds(12)), ("used_cpu_user", seconds(11))])
}

/// A section of `INFO`.
pub(crate) fn section(title: &str, fields: &[(&str, String)]) -> String {
    let lines: String = fields.iter().map(|(name, value)| format!("{name}:{value}\r\n")).collect();
    format!("# {title}\r\n{lines}")
}
