//! Connection commands: authentication, protocol negotiation and database selection.

use slotward_clients::registry::mark;
use slotward_commands::{
    AccessScope, Arg, CmdError, Databases, Flags, Group, Nesting, ProxyPolicy, Secrets,
};
use slotward_engine::commands::call::{CommandResult, Handler, NodeCall, NodeCommand};
use slotward_engine::commands::rows::{NODE, db_index, row};
use slotward_engine::connection::caller::ReplyMode;
use slotward_engine::output::in_sync::WriteAcks;
use slotward_engine::pipeline::acl;
use slotward_engine::pipeline::admission::MISCONF;
use slotward_keyspace::DbIndex;
use slotward_resp::Protocol;

use super::module::reply_module_list;

const ALWAYS_ALLOWED: Flags =
    NODE.union(Flags::FAST).union(Flags::NO_AUTH).union(Flags::ALLOW_BUSY);

/// The command table rows of this module.
pub(crate) const COMMANDS: &[NodeCommand] = &[
    NodeCommand::new(
        slotward_commands::Command {
            args: &[Arg::string("message").optional()],
            proxy: Some(ProxyPolicy::Anywhere),
            nesting: Nesting::Repeatable,
            ..row(
                "ping",
                -1,
                Flags::FAST.union(Flags::WHILE_SUBSCRIBED),
                Group::Connection,
                "1.0.0",
                "Replies with PONG or the given message.",
            )
            .with_tips(&["request_policy:all_shards", "response_policy:all_succeeded"])
        },
        Handler::Immediate(ping),
    ),
    NodeCommand::new(
        slotward_commands::Command {
            args: &[Arg::string("message")],
            proxy: Some(ProxyPolicy::Anywhere),
            nesting: Nesting::Repeatable,
            ..row(
                "echo",
                2,
                Flags::FAST.union(slotward_engine::commands::rows::ANYTIME),
                Group::Connection,
                "1.0.0",
                "Replies with the given message.",
            )
        },
        Handler::Immediate(echo),
    ),
    NodeCommand::new(
        row(
            "quit",
            -1,
            ALWAYS_ALLOWED.union(Flags::NOT_QUEUED).union(Flags::WHILE_SUBSCRIBED),
            Group::Connection,
            "1.0.0",
            "Closes this connection after replying.",
        ),
        Handler::Immediate(quit),
    ),
    NodeCommand::new(
        row(
            "reset",
            1,
            ALWAYS_ALLOWED.union(Flags::NOT_QUEUED).union(Flags::WHILE_SUBSCRIBED),
            Group::Connection,
            "6.2.0",
            "Restores the connection's initial state.",
        ),
        Handler::Immediate(reset),
    ),
    NodeCommand::new(
        slotward_commands::Command {
            scope: AccessScope::databases(Databases::At(&[1])),
            args: &[Arg::integer("index")],
            nesting: Nesting::Repeatable,
            selects_database: true,
            ..row(
                "select",
                2,
                Flags::FAST.union(slotward_engine::commands::rows::ANYTIME),
                Group::Connection,
                "1.0.0",
                "Switches to another database.",
            )
        },
        Handler::Immediate(select),
    ),
    NodeCommand::new(
        slotward_commands::Command {
            args: &[
                Arg::integer("protover").optional(),
                Arg::block("auth", &[Arg::string("username"), Arg::string("password")])
                    .token("AUTH")
                    .optional(),
                Arg::string("clientname").token("SETNAME").optional(),
            ],
            secrets: Secrets::After(&[("AUTH", 2)]),
            ..row(
                "hello",
                -1,
                ALWAYS_ALLOWED,
                Group::Connection,
                "6.0.0",
                "Selects the protocol, authenticates and returns server properties.",
            )
        },
        Handler::Immediate(hello),
    ),
    NodeCommand::new(
        slotward_commands::Command {
            args: &[Arg::string("username").optional(), Arg::string("password")],
            secrets: Secrets::From(1),
            ..row(
                "auth",
                -2,
                ALWAYS_ALLOWED,
                Group::Connection,
                "1.0.0",
                "Authenticates the connection.",
            )
        },
        Handler::Immediate(auth),
    ),
];

fn ping(call: &mut NodeCall<'_>) -> CommandResult {
    if call.argv.len() <= 2 && call.caller.is_in_subscriber_mode() {
        // Use the Pub/Sub message format, the only one that the client expects.
        call.reply.array(2);
        call.reply.bulk(b"pong");
        call.reply.bulk(call.argv.get(1).unwrap_or_default());
        return Ok(());
    }
    // `PING` is used as a health check, so report failures.
    if call.node.process.stalls.is_stuck() {
        return Err(CmdError::text("ERR a worker of this node is stuck: see its log"));
    }
    if call.role.is_master() && call.node.persistence.saves.refuses_writes(&call.live.settings) {
        return Err(CmdError::text(MISCONF));
    }
    match call.argv.len() {
        1 => call.reply.simple("PONG"),
        2 => call.reply.bulk(&call.argv[1]),
        _ => return Err(CmdError::WrongArgCount("ping")),
    }
    Ok(())
}

fn echo(call: &mut NodeCall<'_>) -> CommandResult {
    call.reply.bulk(&call.argv[1]);
    Ok(())
}

fn quit(call: &mut NodeCall<'_>) -> CommandResult {
    call.session.closing = true;
    call.reply.ok();
    Ok(())
}

fn reset(call: &mut NodeCall<'_>) -> CommandResult {
    call.session.end_transaction();
    call.session.unsubscribe_all(call.worker);
    call.session.disable_tracking(call.node);
    call.node.observe.remove_monitor(&call.caller.client);
    call.caller.db = DbIndex::default();
    call.caller.readonly = call.caller.client.has_flag(mark::READER);
    call.caller.fieldsets.clear();
    call.session.asking = false;
    call.caller.no_touch = false;
    call.caller.staleness_max = None;
    call.session.set_command_order(None);
    call.caller.set_write_acks(call.node, WriteAcks::Default);
    call.output.refresh_ack_mode(call.caller.write_acks, call.role, call.live.waits_in_sync);
    call.caller.reply_mode = ReplyMode::On;
    call.caller.set_account(call.node.acl.implicit_account());
    call.caller
        .client
        .set_flag(mark::READONLY | mark::NO_EVICT | mark::NO_TOUCH | mark::MAINTENANCE, false);
    call.caller.client.names.lock().name.clear();
    call.caller.set_protocol(Protocol::Resp2, call.reply);
    call.reply.simple("RESET");
    Ok(())
}

fn select(call: &mut NodeCall<'_>) -> CommandResult {
    let number = slotward_commands::parse_integer(&call.argv[1]).ok_or(CmdError::NotAnInteger)?;
    if call.live.data.is_single_db_cluster() && number != 0 {
        return Err(CmdError::text(if call.session.is_proxy_client() {
            "ERR DB index is out of range: set cluster-databases for more than one"
        } else {
            "ERR SELECT is not allowed in cluster mode"
        }));
    }
    call.caller.db = db_index(call, 1)?;
    call.reply.ok();
    Ok(())
}

const WRONG_PASSWORD: CmdError =
    CmdError::text("WRONGPASS invalid username-password pair or user is disabled.");

fn auth(call: &mut NodeCall<'_>) -> CommandResult {
    let (name, password) = match call.argv.len() {
        2 if call.node.acl.is_default_nopass() => {
            return Err(CmdError::text(
                "ERR AUTH <password> called without any password configured for the default user. \
                 Are you sure your configuration is correct?",
            ));
        }
        2 => (slotward_acl::DEFAULT_USER, &call.argv[1]),
        3 => (&call.argv[1], &call.argv[2]),
        _ => return Err(CmdError::Syntax),
    };
    let account = acl::authenticate_user(call, name, password).ok_or(WRONG_PASSWORD)?;
    call.caller.set_account(Some(account));
    call.session.rank_login(call.node, call.caller);
    call.reply.ok();
    Ok(())
}

fn hello(call: &mut NodeCall<'_>) -> CommandResult {
    let mut protocol = call.caller.protocol;
    if call.argv.len() > 1 {
        protocol = match slotward_commands::parse_integer(&call.argv[1]) {
            Some(2) => Protocol::Resp2,
            Some(3) => Protocol::Resp3,
            Some(_) => return Err(CmdError::text("NOPROTO unsupported protocol version")),
            None => {
                return Err(CmdError::text(
                    "ERR Protocol version is not an integer or out of range",
                ));
            }
        };
    }
    let mut name = None;
    let mut credentials = None;
    let mut at = 2;
    while at < call.argv.len() {
        let args_left = call.argv.len() - at - 1;
        if call.is_word(at, "AUTH") && args_left >= 2 {
            credentials = Some((&call.argv[at + 1], &call.argv[at + 2]));
            at += 3;
        } else if call.is_word(at, "SETNAME") && args_left >= 1 {
            name = Some(super::client::valid_name(&call.argv[at + 1])?);
            at += 2;
        } else {
            return Err(CmdError::Other(
                format!("ERR Syntax error in HELLO option '{}'", call.text(at)).into(),
            ));
        }
    }
    let account = match credentials {
        Some((name, password)) => {
            Some(acl::authenticate_user(call, name, password).ok_or(WRONG_PASSWORD)?)
        }
        None => call.caller.account.clone().or_else(|| call.node.acl.implicit_account()),
    };
    if account.is_none() {
        return Err(CmdError::text(
            "NOAUTH HELLO must be called with the client already authenticated, otherwise the \
             HELLO <proto> AUTH <user> <pass> option can be used to authenticate the client and \
             select the RESP protocol version at the same time",
        ));
    }
    call.caller.set_account(account);
    call.session.rank_login(call.node, call.caller);
    if let Some(name) = name {
        call.caller.client.names.lock().name = name;
    }
    call.caller.set_protocol(protocol, call.reply);
    write_hello(call);
    Ok(())
}

fn write_hello(call: &mut NodeCall<'_>) {
    let is_proxied = call.session.is_proxy_client();
    let mode =
        if call.live.settings.cluster_enabled && !is_proxied { "cluster" } else { "standalone" };
    let role = if call.node.role.load().is_master() || is_proxied { "master" } else { "replica" };
    let zone = &call.live.settings.zone;
    // `slotward export` must know, also as a user without `INFO`. Other clients get Redis's fields.
    let reports_encryption = slotward_encryption::key_store().is_enabled()
        && call.caller.client.names.lock().name == slotward_client::NAME_TOOL[3];
    let reply = &mut *call.reply;
    reply.map(7 + usize::from(!zone.is_empty()) + usize::from(reports_encryption));
    for (field, value) in [("server", "redis"), ("version", slotward_types::REDIS_VERSION)] {
        reply.bulk(field.as_bytes());
        reply.bulk(value.as_bytes());
    }
    reply.bulk(b"proto");
    reply.integer(if reply.protocol() == Protocol::Resp3 { 3 } else { 2 });
    reply.bulk(b"id");
    reply.integer(call.caller.client.id as i64);
    for (field, value) in [("mode", mode), ("role", role)] {
        reply.bulk(field.as_bytes());
        reply.bulk(value.as_bytes());
    }
    reply.bulk(b"modules");
    reply_module_list(reply);
    if !zone.is_empty() {
        reply.bulk(b"availability_zone");
        reply.bulk(zone.as_bytes());
    }
    if reports_encryption {
        reply.bulk(b"encrypted");
        reply.integer(1);
    }
}
