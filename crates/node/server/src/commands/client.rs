//! `CLIENT`: inspects, configures and closes connections.

use slotward_clients::pause::Paused;
use slotward_clients::registry::{Client, mark};
use slotward_commands::{Arg, CmdError, Command, CommandId, Flags, Group};
use slotward_engine::blocking::{self, UnblockMode};
use slotward_engine::commands::call::{CommandResult, Handler, NodeCall, NodeCommand};
use slotward_engine::commands::rows::{ADMIN, ANYTIME, NODE, container, row};
use slotward_engine::connection::caller::ReplyMode;
use slotward_engine::output::in_sync::{NO_IN_SYNC_SET, WriteAcks};
use slotward_proxy::CommandOrder;
use slotward_runtime::clock;
use slotward_types::Millis;

use super::client_filter::Filter;
use crate::commands::tracking;

const fn subcommand(
    name: &'static str,
    arity: i16,
    flags: Flags,
    since: &'static str,
    summary: &'static str,
    args: &'static [Arg],
) -> Command {
    Command { args, ..row(name, arity, flags, Group::Connection, since, summary) }
}

const ON_OFF: &[Arg] = &[Arg::one_of("enabled", &[Arg::word("on", "ON"), Arg::word("off", "OFF")])];

const TRACKING: &[Arg] = &[
    Arg::one_of("status", &[Arg::word("on", "ON"), Arg::word("off", "OFF")]),
    Arg::integer("client-id").token("REDIRECT").optional(),
    Arg::string("prefix").token("PREFIX").optional().multiple(),
    Arg::word("bcast", "BCAST").optional(),
    Arg::word("optin", "OPTIN").optional(),
    Arg::word("optout", "OPTOUT").optional(),
    Arg::word("noloop", "NOLOOP").optional(),
];

/// The command table rows of this module.
pub(crate) const COMMANDS: &[NodeCommand] = &[NodeCommand::container(
    container("client", Group::Connection, "2.4.0", "Inspects and manages client connections."),
    &[
        NodeCommand::new(
            subcommand("id", 2, NODE, "5.0.0", "Returns the connection's ID.", &[]),
            Handler::Immediate(id),
        ),
        NodeCommand::new(
            subcommand("getname", 2, NODE, "2.6.9", "Returns the connection's name.", &[]),
            Handler::Immediate(getname),
        ),
        NodeCommand::new(
            subcommand(
                "setname",
                3,
                NODE,
                "2.6.9",
                "Assigns a name to the connection.",
                &[Arg::string("name")],
            )
            .with_tips(&["request_policy:all_nodes", "response_policy:all_succeeded"]),
            Handler::Immediate(setname),
        ),
        NodeCommand::new(
            subcommand(
                "setinfo",
                4,
                NODE,
                "7.2.0",
                "Sets the client library's name or version.",
                &[Arg::string("attr"), Arg::string("value")],
            )
            .with_tips(&["request_policy:all_nodes", "response_policy:all_succeeded"]),
            Handler::Immediate(setinfo),
        ),
        NodeCommand::new(
            subcommand("info", 2, NODE, "6.2.0", "Returns this connection's properties.", &[])
                .with_tips(&["nondeterministic_output"]),
            Handler::Immediate(info),
        ),
        NodeCommand::new(
            subcommand(
                "list",
                -2,
                ADMIN,
                "2.4.0",
                "Lists client connections and their properties.",
                &[
                    Arg::string("client-type").token("TYPE").optional(),
                    Arg::integer("client-id").token("ID").optional().multiple(),
                    Arg::string("filter").optional().multiple(),
                ],
            )
            .with_tips(&["nondeterministic_output"]),
            Handler::Immediate(list),
        ),
        NodeCommand::new(
            subcommand(
                "kill",
                -3,
                ADMIN,
                "2.4.0",
                "Closes the connections that match a filter.",
                &[Arg::string("filter").multiple()],
            ),
            Handler::Immediate(kill),
        ),
        NodeCommand::new(
            subcommand(
                "reply",
                3,
                NODE,
                "3.2.0",
                "Enables, disables or skips replies on this connection.",
                &[Arg::one_of(
                    "action",
                    &[Arg::word("on", "ON"), Arg::word("off", "OFF"), Arg::word("skip", "SKIP")],
                )],
            ),
            Handler::Immediate(reply),
        ),
        NodeCommand::new(
            subcommand(
                "no-evict",
                3,
                ADMIN,
                "7.0.0",
                "Exempts the connection from client eviction.",
                ON_OFF,
            ),
            Handler::Immediate(no_evict),
        ),
        NodeCommand::new(
            subcommand(
                "no-touch",
                3,
                NODE,
                "7.2.0",
                "Stops this connection from updating LRU/LFU data.",
                ON_OFF,
            ),
            Handler::Immediate(no_touch),
        ),
        NodeCommand::new(
            subcommand(
                "max-staleness",
                3,
                NODE,
                "7.2.0",
                "Sets the maximum staleness of reads from a replica; 0 means no limit.",
                &[Arg::integer("milliseconds")],
            ),
            Handler::Immediate(max_staleness),
        ),
        NodeCommand::new(
            subcommand(
                "write-acks",
                3,
                NODE,
                "7.2.0",
                "Sets whether replies wait for the in-sync replicas.",
                &[Arg::one_of(
                    "mode",
                    &[
                        Arg::word("async", "ASYNC"),
                        Arg::word("insync", "INSYNC"),
                        Arg::word("default", "DEFAULT"),
                    ],
                )],
            ),
            Handler::Immediate(write_acks),
        ),
        NodeCommand::new(
            subcommand(
                "order",
                3,
                NODE,
                "7.2.0",
                "Sets which pipelined commands keep their order across slots, on a cluster's proxy port.",
                &[Arg::one_of(
                    "mode",
                    &[
                        Arg::word("slot", "SLOT"),
                        Arg::word("writes", "WRITES"),
                        Arg::word("all", "ALL"),
                        Arg::word("default", "DEFAULT"),
                    ],
                )],
            ),
            Handler::Immediate(order),
        ),
        NodeCommand::new(
            subcommand(
                "pause",
                -3,
                ADMIN,
                "3.0.0",
                "Pauses all commands, or only writes, for a given time.",
                &[
                    Arg::integer("timeout"),
                    Arg::one_of("mode", &[Arg::word("write", "WRITE"), Arg::word("all", "ALL")])
                        .optional(),
                ],
            ),
            Handler::Exclusive(pause),
        ),
        NodeCommand::new(
            subcommand("unpause", 2, ADMIN, "6.2.0", "Resumes paused clients.", &[]),
            Handler::Immediate(unpause),
        ),
        NodeCommand::new(
            subcommand(
                "unblock",
                -3,
                ADMIN,
                "5.0.0",
                "Wakes a client from a blocking command.",
                &[Arg::integer("client-id"), Arg::string("how").optional()],
            ),
            Handler::Immediate(unblock),
        ),
        NodeCommand::new(
            subcommand(
                "getredir",
                2,
                NODE,
                "6.0.0",
                "Returns the ID of the client that receives invalidations.",
                &[],
            ),
            Handler::Immediate(tracking::getredir),
        ),
        NodeCommand::new(
            subcommand(
                "trackinginfo",
                2,
                NODE,
                "6.2.0",
                "Returns the connection's tracking settings.",
                &[],
            ),
            Handler::Immediate(tracking::trackinginfo),
        ),
        NodeCommand::new(
            subcommand(
                "tracking",
                -3,
                NODE,
                "6.0.0",
                "Enables or disables invalidation messages for client-side caching.",
                TRACKING,
            ),
            Handler::ImmediateOrAsync(tracking::try_tracking, |call| {
                Box::pin(tracking::tracking(call))
            }),
        ),
        NodeCommand::new(
            subcommand(
                "caching",
                3,
                NODE,
                "6.0.0",
                "Sets whether the next command's keys are tracked.",
                &[Arg::one_of("mode", &[Arg::word("yes", "YES"), Arg::word("no", "NO")])],
            ),
            Handler::Immediate(tracking::caching),
        ),
        NodeCommand::new(
            subcommand(
                "maint_notifications",
                -3,
                NODE,
                "8.2.0",
                "Enables or disables push messages about handovers and slot moves.",
                &[
                    Arg::one_of("enabled", &[Arg::word("on", "ON"), Arg::word("off", "OFF")]),
                    Arg::string("type").token("MOVING-ENDPOINT-TYPE").optional(),
                ],
            ),
            Handler::Immediate(maint_notifications),
        ),
        NodeCommand::new(
            subcommand(
                "capa",
                -3,
                NODE,
                "8.0.0",
                "Declares capabilities of the client, such as `redirect`.",
                &[Arg::string("capability").multiple()],
            ),
            Handler::Immediate(capa),
        ),
        NodeCommand::new(
            subcommand("help", 2, ANYTIME, "5.0.0", "Lists the subcommands.", &[]),
            Handler::Immediate(help),
        ),
    ],
)];

fn id(call: &mut NodeCall<'_>) -> CommandResult {
    call.reply.integer(call.caller.client.id as i64);
    Ok(())
}

fn getname(call: &mut NodeCall<'_>) -> CommandResult {
    let name = call.caller.client.names.lock().name.clone();
    call.reply.bulk_or_null((!name.is_empty()).then_some(name.as_bytes()));
    Ok(())
}

/// Validates that a name can be shown in `CLIENT LIST`.
pub(super) fn valid_name(bytes: &[u8]) -> Result<String, CmdError> {
    printable(bytes).ok_or(CmdError::text(
        "ERR Client names cannot contain spaces, newlines or special characters.",
    ))
}

fn printable(bytes: &[u8]) -> Option<String> {
    let valid = bytes.iter().all(|byte| (b'!'..=b'~').contains(byte));
    valid.then(|| String::from_utf8_lossy(bytes).into_owned())
}

fn setname(call: &mut NodeCall<'_>) -> CommandResult {
    call.caller.client.names.lock().name = valid_name(call.arg(2))?;
    call.reply.ok();
    Ok(())
}

fn setinfo(call: &mut NodeCall<'_>) -> CommandResult {
    let attribute = call.text(2).to_ascii_lowercase();
    if !matches!(attribute.as_str(), "lib-name" | "lib-ver") {
        return Err(CmdError::Other(format!("ERR Unrecognized option '{}'", call.text(2)).into()));
    }
    let value = printable(call.arg(3)).ok_or_else(|| {
        CmdError::Other(
            format!("ERR {attribute} cannot contain spaces, newlines or special characters.")
                .into(),
        )
    })?;
    let mut names = call.caller.client.names.lock();
    if attribute == "lib-name" {
        names.lib_name = value;
    } else {
        names.lib_version = value;
    }
    drop(names);
    call.reply.ok();
    Ok(())
}

fn describe(call: &NodeCall<'_>, client: &Client) -> String {
    use std::sync::atomic::Ordering;
    if client.id == call.caller.client.id {
        // Other clients are shown as of their last batch; the caller sees its own current state.
        client.last_active.store(call.now.0, Ordering::Relaxed);
        client.db.store(call.caller.db.0, Ordering::Relaxed);
        client.last_command.store(call.caller.last_command, Ordering::Relaxed);
    }
    let last = client.last_command.load(Ordering::Relaxed);
    let command = if last == u16::MAX {
        "NULL"
    } else {
        call.node.commands.registry().full_name(CommandId(last))
    };
    client.describe(call.now, command)
}

fn info(call: &mut NodeCall<'_>) -> CommandResult {
    let line = describe(call, &call.caller.client) + "\n";
    call.reply.verbatim("txt", line.as_bytes());
    Ok(())
}

fn list(call: &mut NodeCall<'_>) -> CommandResult {
    let mut text = String::new();
    for client in Filter::parse(call, false)?.find(call) {
        text += &describe(call, &client);
        text.push('\n');
    }
    call.reply.verbatim("txt", text.as_bytes());
    Ok(())
}

fn kill(call: &mut NodeCall<'_>) -> CommandResult {
    let old_form = call.argv.len() == 3;
    let filter =
        if old_form { Filter::by_address(call.text(2)) } else { Filter::parse(call, true)? };
    let mut victims = filter.find(call);
    if filter.selects_by_origin() {
        // Unless a client is blocked on it, a link may already carry the commands of others.
        victims
            .retain(|client| !client.has_flag(mark::PROXY_LINK) || client.has_flag(mark::BLOCKED));
    }
    for client in &victims {
        if client.id == call.caller.client.id {
            // Close the calling connection only after the reply.
            call.session.closing = true;
        } else {
            client.kill();
        }
    }
    match (old_form, victims.len()) {
        (true, 0) => return Err(CmdError::text("ERR No such client")),
        (true, _) => call.reply.ok(),
        (false, count) => call.reply.integer(count as i64),
    }
    Ok(())
}

fn reply(call: &mut NodeCall<'_>) -> CommandResult {
    if call.is_word(2, "ON") {
        call.caller.reply_mode = ReplyMode::On;
        call.reply.ok();
    } else if call.is_word(2, "OFF") {
        call.caller.reply_mode = ReplyMode::Off;
    } else if call.is_word(2, "SKIP") {
        if call.caller.reply_mode != ReplyMode::Off {
            call.caller.reply_mode = ReplyMode::SkipNext;
        }
    } else {
        return Err(CmdError::Syntax);
    }
    Ok(())
}

fn parse_on_off(call: &NodeCall<'_>) -> Result<bool, CmdError> {
    if call.is_word(2, "ON") {
        Ok(true)
    } else if call.is_word(2, "OFF") {
        Ok(false)
    } else {
        Err(CmdError::Syntax)
    }
}

fn no_evict(call: &mut NodeCall<'_>) -> CommandResult {
    let on = parse_on_off(call)?;
    call.caller.client.set_flag(mark::NO_EVICT, on);
    call.reply.ok();
    Ok(())
}

fn maint_notifications(call: &mut NodeCall<'_>) -> CommandResult {
    let on = parse_on_off(call)?;
    let takes_endpoint = match call.argv.len() {
        3 => true,
        5 if call.is_word(3, "MOVING-ENDPOINT-TYPE") => {
            match call.text(4).to_ascii_lowercase().as_str() {
                "internal-ip" | "internal-fqdn" => true,
                "external-ip" | "external-fqdn" | "none" => false,
                _ => return Err(CmdError::text("ERR unknown moving-endpoint-type")),
            }
        }
        _ => return Err(CmdError::Syntax),
    };
    // These ports hide the topology.
    let client = &call.caller.client;
    client.set_flag(
        mark::MAINTENANCE,
        on && !call.session.is_proxy_client() && !client.has_flag(mark::READER),
    );
    client.set_flag(mark::MOVING_ENDPOINT, takes_endpoint && !client.has_flag(mark::MASTER_ONLY));
    client.set_flag(mark::MOVING_NULL, call.is_word(4, "NONE"));
    for notification in call.node.cluster.maintenance.running() {
        call.session
            .mailbox()
            .put_notification(&notification, &call.live.settings.client_output_buffer_limit.pubsub);
    }
    call.reply.ok();
    Ok(())
}

/// Unknown capabilities are ignored, as in Valkey.
fn capa(call: &mut NodeCall<'_>) -> CommandResult {
    if (2..call.argv.len()).any(|index| call.is_word(index, "REDIRECT")) {
        call.caller.client.set_flag(mark::REDIRECT, true);
    }
    call.reply.ok();
    Ok(())
}

fn no_touch(call: &mut NodeCall<'_>) -> CommandResult {
    let on = parse_on_off(call)?;
    call.caller.client.set_flag(mark::NO_TOUCH, on);
    call.caller.no_touch = on;
    call.reply.ok();
    Ok(())
}

/// Takes effect with the next batch of commands.
fn max_staleness(call: &mut NodeCall<'_>) -> CommandResult {
    let millis = u64::try_from(call.int(2)?).map_err(|_| CmdError::NotAnInteger)?;
    call.caller.staleness_max = (millis > 0).then_some(Millis(millis));
    call.reply.ok();
    Ok(())
}

fn write_acks(call: &mut NodeCall<'_>) -> CommandResult {
    let acks = WriteAcks::parse(call.arg(2)).ok_or(CmdError::Syntax)?;
    if acks == WriteAcks::InSync && !call.role.is_managed() {
        return Err(CmdError::text(NO_IN_SYNC_SET));
    }
    call.caller.set_write_acks(call.node, acks);
    call.output.refresh_ack_mode(call.caller.write_acks, call.role, call.live.waits_in_sync);
    call.reply.ok();
    Ok(())
}

fn order(call: &mut NodeCall<'_>) -> CommandResult {
    let order = if call.is_word(2, "default") {
        None
    } else {
        Some(CommandOrder::parse(call.arg(2)).ok_or(CmdError::Syntax)?)
    };
    call.session.set_command_order(order);
    call.reply.ok();
    Ok(())
}

fn pause(call: &mut NodeCall<'_>) -> CommandResult {
    let timeout =
        call.int(2).map_err(|_| CmdError::text("ERR timeout is not an integer or out of range"))?;
    let timeout = u64::try_from(timeout).map_err(|_| CmdError::text("ERR timeout is negative"))?;
    let mode = match call.argv.len() {
        3 => Paused::Everything,
        4 if call.is_word(3, "ALL") => Paused::Everything,
        4 if call.is_word(3, "WRITE") => Paused::Writes,
        _ => return Err(CmdError::Syntax),
    };
    let until = clock::boot_now().0.saturating_add(timeout);
    call.node.pause.begin(mode, Millis(until));
    call.reply.ok();
    Ok(())
}

fn unpause(call: &mut NodeCall<'_>) -> CommandResult {
    call.node.pause.end();
    call.reply.ok();
    Ok(())
}

fn unblock(call: &mut NodeCall<'_>) -> CommandResult {
    let id = call.int(2)?;
    if call.argv.len() > 4
        || (call.argv.len() == 4 && !call.is_word(3, "TIMEOUT") && !call.is_word(3, "ERROR"))
    {
        return Err(CmdError::text("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR"));
    }
    let is_error = call.argv.len() == 4 && call.is_word(3, "ERROR");
    let mode = if is_error { UnblockMode::Error } else { UnblockMode::Timeout };
    let client = u64::try_from(id).ok().and_then(|id| call.node.clients.get(id));
    let unblocked = client.is_some_and(|client| blocking::unblock(call.node, &client, mode));
    call.reply.integer(i64::from(unblocked));
    Ok(())
}

fn help(call: &mut NodeCall<'_>) -> CommandResult {
    slotward_engine::commands::rows::help(
        call,
        "CLIENT",
        &[
            "ID | INFO | GETNAME | SETNAME <name> | SETINFO LIB-NAME|LIB-VER <value>",
            "KILL <addr> | KILL <filter> ... | LIST [<filter> ...], where a filter is one of",
            "    ID <id> ... | TYPE normal|master|replica|pubsub | USER <name> | ADDR <addr> | LADDR <addr>",
            "    IP <ip> | NAME <name> | LIB-NAME <name> | LIB-VER <version> | FLAGS <flags> | DB <db>",
            "    (each also with NOT- in front) | MAXAGE <seconds> | IDLE <seconds> | SKIPME yes|no",
            "REPLY ON|OFF|SKIP",
            "CAPA <capability> ... | MAINT_NOTIFICATIONS ON|OFF [MOVING-ENDPOINT-TYPE <type>]",
            "PAUSE <milliseconds> [WRITE|ALL] | UNPAUSE",
            "NO-EVICT ON|OFF | NO-TOUCH ON|OFF",
            "WRITE-ACKS ASYNC|INSYNC|DEFAULT | MAX-STALENESS <milliseconds>",
            "ORDER SLOT|WRITES|ALL|DEFAULT",
            "UNBLOCK <id> [TIMEOUT|ERROR]",
            "TRACKING ON|OFF [REDIRECT <id>] [BCAST] [PREFIX <prefix> ...] [OPTIN] [OPTOUT] [NOLOOP]",
            "CACHING YES|NO | TRACKINGINFO | GETREDIR",
        ],
    );
    Ok(())
}
