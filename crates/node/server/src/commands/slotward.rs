//! `SLOTWARD`: internal commands that other nodes and admin tools send to the client port. The
//! subsystems add theirs.

use std::sync::atomic::Ordering;

use slotward_clients::pubsub::Scope;
use slotward_cluster::control::{self, HasVersion};
use slotward_cluster::fan_out::{self, ShardQuery as _};
use slotward_commands::{Arg, CmdError, Command, Flags, Group, ProxyPolicy, Secrets};
use slotward_config::{REDACTED, SetError, bytes_of, text_of};
use slotward_engine::commands::call::{
    CommandResult, Handler, HandlerFuture, NodeCall, NodeCommand,
};
use slotward_engine::commands::rows::{ADMIN, container, internal_subcommand as subcommand, row};
use slotward_settings::shared;
use slotward_topology::SharedStateKind;

use super::cluster_keys::KeysQuery;
use super::cluster_pubsub::SubscribersQuery;
use super::config::is_secret;
use super::key_counts::KeyCountsQuery;
use super::series::SeriesQuery;
use crate::commands::proxy;
use crate::commands::pubsub::relay;

/// The command table rows of this module.
pub(crate) const COMMANDS: &[NodeCommand] = &[NodeCommand::container(
    Command {
        proxy: Some(ProxyPolicy::Unsupported),
        ..container(
            "slotward",
            Group::Server,
            "1.0.0",
            "Internal commands for sentinels, other nodes and admin tools.",
        )
    },
    &[
        NodeCommand::new(
            subcommand(
                "rewrite",
                -3,
                "Writes only these settings to the configuration file.",
                &[Arg::string("setting").multiple()],
            )
            .audited(),
            Handler::Async(super::config::rewrite_named),
        ),
        NodeCommand::new(
            Command {
                flags: ADMIN
                    .union(Flags::NO_MULTI)
                    .union(Flags::ALLOW_BUSY)
                    .union(Flags::SKIP_SLOWLOG),
                ..subcommand(
                    "as",
                    -4,
                    "Serves this connection as a client of another node's proxy port.",
                    &[
                        Arg::string("user"),
                        Arg::string("address"),
                        Arg::string("primary|reader").optional(),
                        Arg::string("write-acks").optional(),
                        Arg::integer("max-staleness").optional(),
                    ],
                )
            },
            Handler::Immediate(proxy::act_as),
        ),
        NodeCommand::new(
            Command {
                proxy: Some(ProxyPolicy::Resume),
                ..subcommand(
                    "resume",
                    -6,
                    "Starts one client's commands on a proxy link.",
                    &[
                        Arg::string("address"),
                        Arg::string("name"),
                        Arg::integer("db"),
                        Arg::integer("flags"),
                        Arg::integer("reader").optional(),
                        Arg::string("script").optional().multiple(),
                    ],
                )
            },
            Handler::Immediate(proxy::resume),
        ),
        NodeCommand::new(
            subcommand(
                "publish",
                4,
                "Delivers a message from another node to local subscribers.",
                &[Arg::string("channel"), Arg::string("message")],
            ),
            Handler::Immediate(publish),
        ),
        NodeCommand::new(
            subcommand(
                "spublish",
                4,
                "Like PUBLISH, for a shard channel.",
                &[Arg::string("shardchannel"), Arg::string("message")],
            ),
            Handler::Immediate(spublish),
        ),
        NodeCommand::new(
            Command {
                flags: ADMIN.union(Flags::READ),
                ..subcommand(
                    "ask",
                    -6,
                    "Runs another node's fan-out query on the local slots.",
                    &[
                        Arg::string("kind"),
                        Arg::integer("db"),
                        Arg::string("slots"),
                        Arg::string("word").multiple(),
                    ],
                )
            },
            Handler::Async(ask),
        ),
        NodeCommand::new(
            Command {
                secrets: Secrets::ValuesOf(3, is_secret),
                args: &[
                    Arg::string("set|unset|local").optional(),
                    Arg::string("setting").optional().multiple(),
                ],
                ..row(
                    "settings",
                    -2,
                    ADMIN,
                    Group::Server,
                    "1.0.0",
                    "Returns, sets (name, value, …) or unsets cluster-wide settings, or returns a node's own values.",
                )
                .audited()
            },
            Handler::Async(settings),
        ),
        NodeCommand::new(
            subcommand(
                "export",
                3,
                "Returns the identity for backups, or the commands that recreate the indexes or shared settings.",
                &[Arg::string("indexes|settings|identity")],
            ),
            Handler::Immediate(export),
        ),
    ],
)];

fn ask<'a>(call: &'a mut NodeCall<'_>) -> HandlerFuture<'a> {
    Box::pin(async move {
        call.check_member_permissions()?;
        match fan_out::requested_kind(call) {
            kind if kind == SeriesQuery::KIND.as_bytes() => {
                fan_out::reply::<SeriesQuery>(call).await
            }
            kind if kind == HasVersion::KIND.as_bytes() => fan_out::reply::<HasVersion>(call).await,
            kind if kind == KeysQuery::KIND.as_bytes() => fan_out::reply::<KeysQuery>(call).await,
            kind if kind == KeyCountsQuery::KIND.as_bytes() => {
                fan_out::reply::<KeyCountsQuery>(call).await
            }
            kind if kind == SubscribersQuery::KIND.as_bytes() => {
                fan_out::reply::<SubscribersQuery>(call).await
            }
            _ => ask_subsystems(call).await,
        }
    })
}

fn publish(call: &mut NodeCall<'_>) -> CommandResult {
    relay(call, Scope::Channel)
}

fn spublish(call: &mut NodeCall<'_>) -> CommandResult {
    relay(call, Scope::Shard)
}

/// `SLOTWARD SETTINGS [SET|UNSET|LOCAL …]`. Without arguments, returns the version applied on this
/// node and the shared settings. `LOCAL` returns the values that would apply after an `UNSET` instead.
fn settings<'a>(call: &'a mut NodeCall<'_>) -> HandlerFuture<'a> {
    Box::pin(async move {
        let args: Vec<String> = call.argv.from(3).iter().map(text_of).collect();
        let to_error = |error: SetError| CmdError::Other(error.to_string().into());
        let is_local = call.is_word(2, "local") && !args.is_empty();
        if is_local {
            call.effects.set_query_only();
        } else if call.argv.len() > 2 && call.locked.is_some() {
            return Err(CmdError::text("ERR Shared settings cannot be changed in transactions"));
        } else if call.is_word(2, "set") && args.len() >= 2 && args.len().is_multiple_of(2) {
            shared::change(call.node, call.caller.client.user_and_address(), |settings| {
                let mut pairs = args.as_chunks::<2>().0.iter();
                pairs.try_for_each(|pair| settings.set(&pair[0], &pair[1])).map_err(to_error)
            })
            .await?;
        } else if call.is_word(2, "unset") && !args.is_empty() {
            shared::change(call.node, call.caller.client.user_and_address(), |settings| {
                args.iter().try_for_each(|name| settings.unset(name)).map_err(to_error)
            })
            .await?;
        } else if call.argv.len() > 2 {
            return Err(CmdError::Syntax);
        } else {
            call.effects.set_query_only();
        }
        let version = call.node.config.shared_version.load(Ordering::Acquire);
        let settings =
            if is_local { shared::local(call.node, &args) } else { shared::current(call.node).1 };
        call.reply.array(2);
        call.reply.integer(version as i64);
        call.reply.map(settings.iter().len());
        for (name, value) in settings.iter() {
            call.reply.bulk(&bytes_of(name));
            call.reply.bulk(&bytes_of(if is_secret(name.as_bytes()) { REDACTED } else { value }));
        }
        Ok(())
    })
}

/// Passes a query of `SLOTWARD ASK` to the subsystem that knows its kind.
async fn ask_subsystems(call: &mut NodeCall<'_>) -> CommandResult {
    let node = call.node;
    for subsystem in &node.subsystems {
        if let Some(outcome) = subsystem.answer(call).await {
            return outcome;
        }
    }
    Err(CmdError::text("ERR Unknown query type"))
}

/// `SLOTWARD EXPORT INDEXES|SETTINGS|IDENTITY`
fn export(call: &mut NodeCall<'_>) -> CommandResult {
    if call.is_word(2, "identity") {
        return slotward_storage::commands::backup::identity(call);
    }
    let commands = if call.is_word(2, "indexes") {
        control::check_shared_state(call.node, SharedStateKind::Indexes)?;
        call.node.search.stored().commands()
    } else if call.is_word(2, "settings") {
        control::check_shared_state(call.node, SharedStateKind::Settings)?;
        let (_, settings) = shared::current(call.node);
        let public = settings.iter().filter(|(name, _)| !slotward_config::is_secret(name));
        public.map(|(name, value)| ["CONFIG", "SET", name, value].map(bytes_of).to_vec()).collect()
    } else {
        return Err(CmdError::Syntax);
    };
    call.reply.array(commands.len());
    for argv in commands {
        call.reply.array(argv.len());
        argv.iter().for_each(|word| call.reply.bulk(word));
    }
    Ok(())
}
