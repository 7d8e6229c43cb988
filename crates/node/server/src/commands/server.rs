//! Server introspection commands and `SHUTDOWN`.

use slotward_clients::registry::mark;
use slotward_commands::{
    Arg, CmdError, Command, Flags, Group, Nesting, ProxyPolicy, Secrets, command_count,
    command_docs, command_getkeys, command_getkeysandflags, command_info, command_list,
};
use slotward_engine::commands::call::{
    CommandResult, Handler, HandlerFuture, NodeCall, NodeCommand,
};
use slotward_engine::commands::rows::{ADMIN, ANYTIME, row};
use slotward_engine::pipeline::audit;
use slotward_engine::state::shutdown::ShutdownOptions;
use slotward_runtime::clock;
use slotward_types::Slot;

use crate::commands::info;
use crate::commands::key_counts::KeyCounts;

const fn server(
    name: &'static str,
    arity: i16,
    flags: Flags,
    since: &'static str,
    summary: &'static str,
) -> Command {
    row(name, arity, flags, Group::Server, since, summary)
}

/// The row of `COMMAND` or a subcommand. They are in the connection category because clients call
/// them on connect.
const fn introspection_row(
    name: &'static str,
    arity: i16,
    since: &'static str,
    summary: &'static str,
) -> Command {
    Command { categories: &["connection"], ..server(name, arity, ANYTIME, since, summary) }
}

/// The command table rows of this module.
pub(crate) const COMMANDS: &[NodeCommand] = &[
    NodeCommand::new(
        Command {
            args: &[Arg::string("section").optional().multiple()],
            categories: &["dangerous"],
            proxy: Some(ProxyPolicy::EntryWithTotals),
            ..server("info", -1, ANYTIME, "1.0.0", "Returns node statistics.").with_tips(&[
                "nondeterministic_output",
                "request_policy:all_shards",
                "response_policy:special",
            ])
        },
        Handler::Immediate(info_command),
    )
    .across_shards(|call| Box::pin(info_with_totals(call))),
    NodeCommand::new(
        Command {
            proxy: Some(ProxyPolicy::Anywhere),
            nesting: Nesting::Repeatable,
            ..server(
                "time",
                1,
                ANYTIME.union(Flags::FAST),
                "2.6.0",
                "Returns the node's Unix time.",
            )
        }
        .with_tips(&["nondeterministic_output"]),
        Handler::Immediate(time),
    ),
    NodeCommand::new(
        Command {
            args: &[Arg::string("option").optional().multiple()],
            ..server(
                "shutdown",
                -1,
                ADMIN.union(Flags::NO_MULTI).union(Flags::ALLOW_BUSY).union(Flags::AUDITED),
                "1.0.0",
                "Shuts the node down.",
            )
        },
        Handler::Async(shutdown),
    ),
    NodeCommand {
        row: introspection_row("command", -1, "2.8.13", "Returns metadata for all commands.")
            .with_tips(&["nondeterministic_output_order"]),
        run: Some(Handler::Immediate(command)),
        across_shards: None,
        subcommands: &[
            NodeCommand::new(
                introspection_row("count", 2, "2.8.13", "Returns the number of commands."),
                Handler::Immediate(command_count_),
            ),
            NodeCommand::new(
                Command {
                    args: &[Arg::string("command-name").optional().multiple()],
                    ..introspection_row("info", -2, "2.8.13", "Returns command metadata.")
                        .with_tips(&["nondeterministic_output_order"])
                },
                Handler::Immediate(command_info_),
            ),
            NodeCommand::new(
                Command {
                    args: &[Arg::string("command-name").optional().multiple()],
                    ..introspection_row("docs", -2, "7.0.0", "Returns command documentation.")
                        .with_tips(&["nondeterministic_output_order"])
                },
                Handler::Immediate(command_docs_),
            ),
            NodeCommand::new(
                Command {
                    args: &[Arg::string("filterby").optional().multiple()],
                    ..introspection_row("list", -2, "7.0.0", "Lists the names of commands.")
                        .with_tips(&["nondeterministic_output_order"])
                },
                Handler::Immediate(command_list_),
            ),
            NodeCommand::new(
                Command {
                    args: &[Arg::string("command"), Arg::string("arg").optional().multiple()],
                    secrets: Secrets::From(3),
                    ..introspection_row(
                        "getkeys",
                        -3,
                        "2.8.13",
                        "Returns a command's key arguments.",
                    )
                },
                Handler::Immediate(command_getkeys_),
            ),
            NodeCommand::new(
                Command {
                    args: &[Arg::string("command"), Arg::string("arg").optional().multiple()],
                    secrets: Secrets::From(3),
                    ..introspection_row(
                        "getkeysandflags",
                        -3,
                        "7.0.0",
                        "Returns a command's key arguments and their access flags.",
                    )
                },
                Handler::Immediate(command_getkeysandflags_),
            ),
            NodeCommand::new(
                introspection_row("help", 2, "5.0.0", "Lists the subcommands."),
                Handler::Immediate(command_help),
            ),
        ],
    },
];

fn info_command(call: &mut NodeCall<'_>) -> CommandResult {
    reply_info(call, None)
}

/// `INFO` on a cluster's proxy port.
async fn info_with_totals(call: &mut NodeCall<'_>) -> CommandResult {
    if !info::includes(&requested_sections(call), "keyspace") {
        return reply_info(call, None);
    }
    let totals = KeyCounts::of_cluster(call).await;
    reply_info(call, Some(&totals))
}

fn requested_sections(call: &NodeCall<'_>) -> Vec<String> {
    (1..call.argv.len()).map(|index| call.text(index).to_ascii_lowercase()).collect()
}

fn reply_info(call: &mut NodeCall<'_>, totals: Option<&[KeyCounts]>) -> CommandResult {
    /// Preallocated capacity, enough for most `INFO` replies.
    const REPLY_BYTES: usize = 16 << 10;
    // Allocate before sampling memory usage, so that consecutive calls report the same value.
    call.reply.buffer_mut().reserve(REPLY_BYTES);
    let sections = requested_sections(call);
    let port = if call.session.is_proxy_client() {
        info::PortKind::ClusterProxy(totals)
    } else if call.caller.client.has_any_flag(mark::MASTER_ONLY | mark::READER) {
        info::PortKind::GroupProxy
    } else {
        info::PortKind::Direct
    };
    let text = info::render(call.node, &sections, port);
    call.reply.verbatim("txt", text.as_bytes());
    Ok(())
}

fn time(call: &mut NodeCall<'_>) -> CommandResult {
    let mut micros = clock::unix_micros();
    if call.effects.is_scripted() {
        // As in Redis, time is frozen until the script counts as busy.
        let first = *call.unit.script_micros.get_or_insert(micros);
        if micros.abs_diff(first) / 1000 <= call.live.settings.busy_reply_threshold {
            micros = first;
        }
    }
    call.reply.array(2);
    call.reply.bulk((micros / 1_000_000).to_string().as_bytes());
    call.reply.bulk((micros % 1_000_000).to_string().as_bytes());
    Ok(())
}

/// On success the connection just closes. A reply is sent only if the shutdown is aborted.
fn shutdown<'a>(call: &'a mut NodeCall<'_>) -> HandlerFuture<'a> {
    Box::pin(async move {
        let mut request = ShutdownOptions::default();
        let mut abort = false;
        let mut is_safe = false;
        for index in 1..call.argv.len() {
            match call.text(index).to_ascii_uppercase().as_str() {
                "NOSAVE" if request.save != Some(true) => request.save = Some(false),
                "SAVE" if request.save != Some(false) => request.save = Some(true),
                "NOW" => request.now = true,
                "FORCE" => request.force = true,
                "ABORT" => abort = true,
                // A master always tries to hand over.
                "FAILOVER" => {}
                "SAFE" => is_safe = true,
                _ => return Err(CmdError::Syntax),
            }
        }
        if abort && call.argv.len() > 2 {
            return Err(CmdError::Syntax);
        }
        if abort {
            if !call.node.process.shutdown.cancel() {
                return Err(CmdError::text("ERR No shutdown in progress."));
            }
            call.reply.simple("OK");
            return Ok(());
        }
        if is_safe
            && !request.force
            && call.node.is_cluster()
            && Slot::all().any(|slot| call.node.cluster.slot_map.load().is_mine(slot))
        {
            return Err(CmdError::text("ERR Errors trying to SHUTDOWN: this master serves slots"));
        }
        tracing::warn!("User requested shutdown...");
        audit::audit_before_run(call);
        if let Some(connection) = call.caller.client.dup_socket() {
            call.node.process.shutdown.keep_open(connection);
        }
        call.node.process.shutdown.request(request);
        call.node.process.shutdown.cancelled().await;
        Err(CmdError::text("ERR Errors trying to SHUTDOWN. Check logs."))
    })
}

fn command(call: &mut NodeCall<'_>) -> CommandResult {
    command_info(call.node.commands.registry(), call.argv.from(call.argv.len()), call.reply);
    Ok(())
}

fn command_count_(call: &mut NodeCall<'_>) -> CommandResult {
    command_count(call.node.commands.registry(), call.reply);
    Ok(())
}

/// The size of a long command description. A name may be repeated.
const DESCRIPTION_BYTES: usize = 8 << 10;

fn command_info_(call: &mut NodeCall<'_>) -> CommandResult {
    call.live.data.memory_limit.check(call.argv.len() * DESCRIPTION_BYTES)?;
    command_info(call.node.commands.registry(), call.argv.from(2), call.reply);
    Ok(())
}

fn command_docs_(call: &mut NodeCall<'_>) -> CommandResult {
    call.live.data.memory_limit.check(call.argv.len() * DESCRIPTION_BYTES)?;
    command_docs(call.node.commands.registry(), call.argv.from(2), call.reply);
    Ok(())
}

fn command_list_(call: &mut NodeCall<'_>) -> CommandResult {
    command_list(call.node.commands.registry(), call.argv.from(2), call.reply)
}

fn command_getkeys_(call: &mut NodeCall<'_>) -> CommandResult {
    command_getkeys(call.node.commands.registry(), call.argv.from(2), call.reply)
}

fn command_getkeysandflags_(call: &mut NodeCall<'_>) -> CommandResult {
    command_getkeysandflags(call.node.commands.registry(), call.argv.from(2), call.reply)
}

fn command_help(call: &mut NodeCall<'_>) -> CommandResult {
    slotward_engine::commands::rows::help(
        call,
        "COMMAND",
        &[
            "COUNT",
            "INFO [<name> ...] | DOCS [<name> ...]",
            "LIST [FILTERBY MODULE <name>|ACLCAT <category>|PATTERN <pattern>]",
            "GETKEYS <command> [<arg> ...] | GETKEYSANDFLAGS <command> [<arg> ...]",
        ],
    );
    Ok(())
}
