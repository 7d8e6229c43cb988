//! The commands of a sentinel: one row each, and those that are not about masters.

use slotward_commands::{
    Channels, CommandId, Flags, Found, Reach, command_count, command_docs, command_info,
    command_list,
};
use slotward_failover::FailoverRequest;
use slotward_resp::{Args, Protocol, Reply};
use slotward_topology::{BusTraffic, Seen, Timing, Viewpoint};
use slotward_types::{Epoch, REDIS_VERSION, UnixMillis, slot_of};

use super::server::Server;
use super::session::Session;
use super::table::{ADMIN, CHANGE, FAST, OPEN, PUBSUB, Row, TABLE};
use super::{audit, clients, sentinel, users, watched};
use crate::control::{SentinelView, now};

const SLOTWARD_VERSION: &str = env!("CARGO_PKG_VERSION");

/// One command being executed.
pub(crate) struct Call<'a> {
    /// What all connections share.
    pub(crate) server: &'a Server,
    /// The connection.
    pub(crate) session: &'a mut Session,
    /// What the sentinel knows.
    pub(crate) view: &'a SentinelView,
    /// Name and arguments.
    pub(crate) args: Args<'a>,
    /// Where the reply goes.
    pub(crate) reply: &'a mut Reply,
    /// Nothing was to be changed: operators need not know of it.
    pub(crate) only_asked: bool,
    /// What is to be done after it.
    pub(crate) then: Then,
}

/// What a command asks of its connection's task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Then {
    /// Only to send the reply.
    Nothing,
    /// To close the connection.
    Close,
    /// To ask for a failover.
    FailOver(FailoverRequest),
    /// To have the silent sentinels leave the group.
    ForgetSilent,
    /// To have these times put in force.
    Time(Timing),
    /// To have the log let go of a group in this epoch, and only then to answer.
    Release(String, Epoch),
    /// To have the log forget that it once let go of a group.
    ForgetRelease(String),
    /// To end the process in order.
    Stop,
}

/// What a handler answers when it refuses: the whole error, prefix included.
pub(crate) type Handled = Result<(), String>;

const ABOUT_CLIENTS: (&str, &str) = ("2.4.0", "Commands about connections.");

/// Every command.
pub(super) static COMMANDS: &[Row] = &[
    Row::new("acl", -2, ADMIN, ("6.0.0", "Commands about users."), container).above(users::ACL),
    Row::new("auth", -2, OPEN, ("1.0.0", "Logs the connection in."), users::auth),
    Row::new("client", -2, FAST, ABOUT_CLIENTS, container).above(clients::CLIENT),
    Row::new("cluster", -2, FAST, ("3.0.0", "Tells who owns which slots."), container)
        .above(CLUSTER),
    Row::new("command", -1, FAST, ("2.8.13", "Describes the commands."), command).above(COMMAND),
    Row::new("hello", -1, OPEN, ("6.0.0", "Chooses the protocol."), hello),
    Row::new("info", -1, FAST, ("1.0.0", "Describes the sentinel."), info),
    Row::new(
        "ping",
        -1,
        FAST.and(Flags::WHILE_SUBSCRIBED),
        ("1.0.0", "Tells whether somebody is there."),
        ping,
    ),
    Row::new("psubscribe", -2, PUBSUB, ("2.0.0", "Listens for events of patterns."), psubscribe)
        .reaching(Reach::channels(Channels::Patterns(1))),
    Row::new("publish", 3, PUBSUB, ("2.0.0", "Hears what another sentinel says."), publish),
    Row::new("punsubscribe", -1, PUBSUB, ("2.0.0", "Stops listening."), punsubscribe),
    Row::new("quit", -1, OPEN.and(Flags::WHILE_SUBSCRIBED), ("1.0.0", "Closes."), quit),
    Row::new(
        "reset",
        1,
        OPEN.and(Flags::WHILE_SUBSCRIBED),
        ("6.2.0", "Puts the connection back to its beginning."),
        reset,
    ),
    Row::new("role", 1, FAST, ("2.8.12", "Names the masters."), role),
    Row::new("sentinel", -2, ADMIN, ("2.8.4", "Commands about masters."), container)
        .above(sentinel::SUBCOMMANDS),
    Row::new("shutdown", -1, CHANGE, ("1.0.0", "Ends the process."), shutdown),
    Row::new("subscribe", -2, PUBSUB, ("2.0.0", "Listens for events."), subscribe)
        .reaching(Reach::channels(Channels::From(1))),
    Row::new("unsubscribe", -1, PUBSUB, ("2.0.0", "Stops listening."), unsubscribe),
];

static CLUSTER: &[Row] = &[
    Row::new("info", 2, FAST, ("3.0.0", "Describes the cluster."), |call| {
        let text = slotward_topology::info(
            &seen(call.view, &call.session.viewpoint),
            true,
            &BusTraffic::default(),
        );
        call.reply.verbatim("txt", text.as_bytes());
        Ok(())
    }),
    Row::new("keyslot", 3, FAST, ("3.0.0", "Tells the slot of a key."), |call| {
        call.reply.integer(slot_of(&call.args[2]).get().into());
        Ok(())
    }),
    Row::new("myid", 2, FAST, ("3.0.0", "Tells this sentinel's id."), |call| {
        call.reply.bulk(call.server.me.id.as_bytes());
        Ok(())
    }),
    Row::new("nodes", 2, FAST, ("3.0.0", "Describes the nodes, a line each."), |call| {
        let text = slotward_topology::nodes(&seen(call.view, &call.session.viewpoint));
        call.reply.verbatim("txt", text.as_bytes());
        Ok(())
    }),
    Row::new("shards", 2, FAST, ("7.0.0", "Describes the shards."), |call| {
        slotward_topology::shards(&seen(call.view, &call.session.viewpoint), call.reply);
        Ok(())
    }),
    Row::new("slots", 2, FAST, ("3.0.0", "Tells who serves which slots."), |call| {
        slotward_topology::slots(&seen(call.view, &call.session.viewpoint), call.reply);
        Ok(())
    }),
];

static COMMAND: &[Row] = &[
    Row::new("count", 2, FAST, ("2.8.13", "Counts the commands."), |call| {
        command_count(&TABLE.registry, call.reply);
        Ok(())
    }),
    Row::new("docs", -2, FAST, ("7.0.0", "Documents commands."), |call| {
        command_docs(&TABLE.registry, call.args.from(2), call.reply);
        Ok(())
    }),
    Row::new("info", -2, FAST, ("2.8.13", "Describes commands."), command),
    Row::new("list", -2, FAST, ("7.0.0", "Names the commands."), |call| {
        command_list(&TABLE.registry, call.args.from(2), call.reply).map_err(|it| it.to_string())
    }),
];

/// Executes one command; whatever happens, there is a reply.
pub(crate) fn execute(call: &mut Call<'_>) {
    let begun = call.reply.len();
    let done = admit(call).and_then(|id| {
        let done = TABLE.handler(id)(call);
        audit::note(call, id, &done);
        done
    });
    if let Err(error) = done {
        call.reply.truncate(begun);
        call.reply.error(&error);
    }
}

/// Finds the command and asks whether it may run now. The order of the questions decides which
/// error a client sees.
fn admit(call: &Call<'_>) -> Result<CommandId, String> {
    let registry = &TABLE.registry;
    let found = registry.find(call.args);
    let Found::Command(id) = found else {
        return Err(registry.unknown_text(found, call.args).to_string());
    };
    let command = registry.command(id);
    if !command.arity.admits(call.args.len()) {
        return Err(registry.arity_text(id).to_string());
    }
    if !command.flags.has(Flags::NO_AUTH) {
        users::check(call, id)?;
    }
    let allowed = command.flags.has(Flags::WHILE_SUBSCRIBED);
    if call.session.is_subscribed() && call.session.protocol == Protocol::Resp2 && !allowed {
        return Err(format!(
            "ERR Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET \
             are allowed in this context",
            registry.full_name(id)
        ));
    }
    Ok(id)
}

/// A command that needs a second word, and a second word that it does not know, never come so far.
fn container(_: &mut Call<'_>) -> Handled {
    Err("ERR syntax error".into())
}

/// At most `len` bytes of what a client sent, fit to be shown to it.
pub(crate) fn printable(bytes: &[u8], len: usize) -> String {
    String::from_utf8_lossy(&bytes[..bytes.len().min(len)]).into_owned()
}

/// Text without the bytes that cannot be.
pub(crate) fn text(bytes: &[u8]) -> Option<&str> {
    std::str::from_utf8(bytes).ok()
}

fn seen<'a>(view: &'a SentinelView, client: &'a Viewpoint) -> Seen<'a> {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    Seen {
        topology: &view.topology,
        viewer: None,
        health: &view.health,
        now: UnixMillis(now.map_or(0, |now| now.as_millis() as i64)),
        client,
    }
}

fn ping(call: &mut Call<'_>) -> Handled {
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

fn hello(call: &mut Call<'_>) -> Handled {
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
            users::log_in(call.server, call.session, user, password)?;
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

fn quit(call: &mut Call<'_>) -> Handled {
    call.reply.ok();
    call.then = Then::Close;
    Ok(())
}

fn reset(call: &mut Call<'_>) -> Handled {
    call.session.reset(users::newcomer(call.server));
    call.reply.set_protocol(Protocol::Resp2);
    call.reply.simple("RESET");
    Ok(())
}

fn shutdown(call: &mut Call<'_>) -> Handled {
    for option in call.args.from(1).iter() {
        // There is nothing to save and nobody to wait for: the options change nothing.
        let known = [&b"nosave"[..], b"save", b"now", b"force", b"abort"];
        if !known.iter().any(|known| known.eq_ignore_ascii_case(option)) {
            return Err("ERR syntax error".into());
        }
        if option.eq_ignore_ascii_case(b"abort") {
            return Err("ERR No shutdown in progress.".into());
        }
    }
    call.then = Then::Stop;
    Ok(())
}

fn role(call: &mut Call<'_>) -> Handled {
    call.reply.array(2);
    call.reply.bulk(b"sentinel");
    let shards = call.view.topology.shards.values().map(|shard| shard.name.clone());
    let names: Vec<String> = shards.chain(watched::names(call)).collect();
    call.reply.array(names.len());
    names.iter().for_each(|name| call.reply.bulk(name.as_bytes()));
    Ok(())
}

/// Other sentinels say hello here, too.
fn publish(call: &mut Call<'_>) -> Handled {
    if &call.args[1] != slotward_redis_sentinel::CHANNEL.as_bytes() {
        return Err("ERR Only HELLO messages are accepted by Sentinel instances.".into());
    }
    if let Some(text) = text(&call.args[2]) {
        call.server.watched.with(|state| state.monitor.on_hello(now(), text));
    }
    call.reply.integer(1);
    Ok(())
}

fn subscribe(call: &mut Call<'_>) -> Handled {
    for channel in call.args.from(1).iter() {
        call.session.channels.insert(channel.to_vec());
        confirm(call, b"subscribe", Some(channel));
    }
    Ok(())
}

fn psubscribe(call: &mut Call<'_>) -> Handled {
    for pattern in call.args.from(1).iter() {
        call.session.patterns.insert(pattern.to_vec());
        confirm(call, b"psubscribe", Some(pattern));
    }
    Ok(())
}

fn unsubscribe(call: &mut Call<'_>) -> Handled {
    let named: Vec<Vec<u8>> = match call.args.len() {
        1 => call.session.channels.iter().cloned().collect(),
        _ => call.args.from(1).iter().map(<[u8]>::to_vec).collect(),
    };
    for channel in &named {
        call.session.channels.remove(channel);
        confirm(call, b"unsubscribe", Some(channel));
    }
    if named.is_empty() {
        confirm(call, b"unsubscribe", None);
    }
    Ok(())
}

fn punsubscribe(call: &mut Call<'_>) -> Handled {
    let named: Vec<Vec<u8>> = match call.args.len() {
        1 => call.session.patterns.iter().cloned().collect(),
        _ => call.args.from(1).iter().map(<[u8]>::to_vec).collect(),
    };
    for pattern in &named {
        call.session.patterns.remove(pattern);
        confirm(call, b"punsubscribe", Some(pattern));
    }
    if named.is_empty() {
        confirm(call, b"punsubscribe", None);
    }
    Ok(())
}

fn confirm(call: &mut Call<'_>, kind: &[u8], what: Option<&[u8]>) {
    call.reply.push(3);
    call.reply.bulk(kind);
    call.reply.bulk_or_null(what);
    call.reply.integer(call.session.subscriptions() as i64);
}

fn command(call: &mut Call<'_>) -> Handled {
    command_info(&TABLE.registry, call.args.from(2), call.reply);
    Ok(())
}

type Section = fn(&Call<'_>) -> String;

fn info(call: &mut Call<'_>) -> Handled {
    let sections: [(&str, Section); 4] = [
        ("server", info_server),
        ("clients", info_clients),
        ("cpu", info_cpu),
        ("sentinel", sentinel::info),
    ];
    let wanted: Vec<String> =
        call.args.from(1).iter().map(|arg| printable(arg, 64).to_lowercase()).collect();
    let all = wanted.is_empty()
        || wanted.iter().any(|w| matches!(w.as_str(), "all" | "default" | "everything"));
    let texts: Vec<String> = sections
        .iter()
        .filter(|(name, _)| all || wanted.iter().any(|wanted| wanted == name))
        .map(|(_, section)| section(call))
        .collect();
    call.reply.verbatim("txt", texts.join("\r\n").as_bytes());
    Ok(())
}

fn info_server(call: &Call<'_>) -> String {
    let uptime = call.server.started.elapsed().as_secs();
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
    ];
    let rules = call.server.tls.as_ref().and_then(|tls| tls.rules());
    let expiry = rules.map(|rules| ("slotward_tls_certificate_expires", rules.expires.to_string()));
    section("Server", &fields.into_iter().chain(expiry).collect::<Vec<_>>())
}

fn info_clients(call: &Call<'_>) -> String {
    let clients = call.server.client_count();
    let fields = [
        ("connected_clients", clients.to_string()),
        ("maxclients", call.server.clients_max.to_string()),
    ];
    section("Clients", &fields)
}

/// Processor time of this process, in seconds.
fn info_cpu(_: &Call<'_>) -> String {
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
    // The name of the program, in parentheses, may hold spaces.
    let fields = stat.rsplit_once(')').map_or("", |(_, fields)| fields);
    let ticks = |index| fields.split_whitespace().nth(index).and_then(|word| word.parse().ok());
    // Linux counts hundredths, whatever its own clock does.
    let seconds = |index| format!("{:.6}", ticks(index).unwrap_or(0.0) / 100.0);
    section("CPU", &[("used_cpu_sys", seconds(12)), ("used_cpu_user", seconds(11))])
}

/// A section of `INFO`.
pub(crate) fn section(title: &str, fields: &[(&str, String)]) -> String {
    let lines: String = fields.iter().map(|(name, value)| format!("{name}:{value}\r\n")).collect();
    format!("# {title}\r\n{lines}")
}
