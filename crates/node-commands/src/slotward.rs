//! `SLOTWARD`: internal commands that sentinels, other nodes and admin tools send to the client
//! port.

use std::sync::atomic::Ordering;

use slotward_commands::{Arg, CmdError, Command, Flags, Group, ProxyPolicy, Secrets};
use slotward_config::{REDACTED, SetError, bytes_of, text_of};
use slotward_failover::{DiskStatus, StageKey};
use slotward_node::cluster::control::{self, Control, HasVersion, SentinelGroup};
use slotward_node::cluster::fan_out::{self, ShardQuery as _};
use slotward_node::cluster::moves;
use slotward_node::execution::call::{
    CommandResult, Handler, HandlerFuture, NodeCall, NodeCommand,
};
use slotward_node::execution::rows::internal_subcommand as subcommand;
use slotward_node::persistence::encryption;
use slotward_node::settings::shared;
use slotward_node_base::services::pubsub::Scope;
use slotward_topology::{Member, MoveId};
use slotward_types::{Epoch, Incarnation};

use super::cluster_keys::KeysQuery;
use super::cluster_pubsub::SubscribersQuery;
use super::config::is_secret;
use super::key_counts::KeyCountsQuery;
use super::series::SeriesQuery;
use super::{ADMIN, container, membership, recovery, row};
use crate::proxy;
use crate::pubsub::relay;

const GROUP_ARGS: &[Arg] = &[
    Arg::string("group"),
    Arg::string("name"),
    Arg::string("host"),
    Arg::string("sentinel").multiple(),
];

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
                "rekey",
                2,
                "Reloads the encryption key file, and converts all files in the background.",
                &[],
            )
            .audited(),
            Handler::Async(rekey),
        ),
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
            subcommand(
                "fence",
                5,
                "Sets the fencing token for the keys that MIGRATE sends next.",
                &[Arg::string("node-id"), Arg::integer("epoch"), Arg::integer("attempt")],
            ),
            Handler::Immediate(super::migrate::fence),
        ),
        NodeCommand::new(
            subcommand(
                "attend",
                -6,
                "Joins the given sentinel group, unless sentinels are configured.",
                GROUP_ARGS,
            ),
            Handler::Async(attend),
        ),
        NodeCommand::new(
            subcommand(
                "rejoin",
                -6,
                "Like ATTEND, but fails on a master with its own data.",
                GROUP_ARGS,
            ),
            Handler::Async(attend),
        ),
        super::member_login::MEMBER,
        super::recall::RECALL,
        super::recall::SIGNED_RECALL,
        NodeCommand::new(
            subcommand("group", 2, "Returns this node's sentinel group and monitored name.", &[]),
            Handler::Async(group),
        ),
        NodeCommand::new(
            subcommand(
                "release",
                4,
                "Leaves permanently lost sentinels, and replicates the given master or NO ONE.",
                &[Arg::string("host"), Arg::string("port")],
            )
            .audited(),
            Handler::Async(release),
        ),
        NodeCommand::new(
            subcommand(
                "meet",
                -4,
                "Performs the node-to-node handshake of CLUSTER MEET.",
                &[
                    Arg::string("node-id"),
                    Arg::string("ip"),
                    Arg::string("group").optional(),
                    Arg::string("name").optional(),
                    Arg::string("host").optional(),
                    Arg::string("sentinel").optional().multiple(),
                ],
            ),
            Handler::Async(meet),
        ),
        NodeCommand::new(
            Command {
                flags: ADMIN.union(Flags::NO_AUTH).union(Flags::ALLOW_BUSY),
                secrets: Secrets::From(2),
                ..subcommand(
                    "identify",
                    3,
                    "Proves this node's identity to another member.",
                    &[Arg::string("challenge")],
                )
            },
            Handler::Immediate(identify),
        ),
        NodeCommand::new(
            Command {
                secrets: Secrets::From(2),
                ..subcommand(
                    "invite",
                    3,
                    "Sets a password for the sentinels that ATTEND names.",
                    &[Arg::string("password")],
                )
            },
            Handler::Immediate(invite),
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
            Command {
                flags: ADMIN.union(Flags::NO_MULTI).union(Flags::ALLOW_BUSY),
                ..subcommand(
                    "feed",
                    2,
                    "Sends notifications and invalidations for another node's clients.",
                    &[],
                )
            },
            Handler::Immediate(super::feed::feed),
        ),
        NodeCommand::new(
            subcommand("bus", 2, "Returns this node's ID and cluster bus port.", &[]),
            Handler::Immediate(bus),
        ),
        NodeCommand::new(
            subcommand(
                "hello",
                3,
                "Stores a sentinel's hello and returns the other sentinels' hellos.",
                &[Arg::string("hello")],
            ),
            Handler::Immediate(hello),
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
            subcommand(
                "takeslots",
                7,
                "Opens the stream of an incoming slot move.",
                &[
                    Arg::integer("move"),
                    Arg::integer("epoch"),
                    Arg::integer("attempt"),
                    Arg::string("node-id"),
                    Arg::integer("incarnation"),
                ],
            ),
            Handler::Immediate(takeslots),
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
                "backup",
                3,
                "Records the time of the last backup, for INFO.",
                &[Arg::integer("unix-time-seconds")],
            ),
            Handler::Immediate(super::backup::record_backup_time),
        ),
        NodeCommand::new(
            subcommand(
                "export",
                3,
                "Returns the identity for backups, or the commands that recreate the indexes or shared settings.",
                &[Arg::string("indexes|settings|identity")],
            ),
            Handler::Immediate(super::backup::export),
        ),
        NodeCommand::new(
            subcommand("status", 2, "Returns the sentinels' view of all nodes, as JSON.", &[]),
            Handler::Async(status),
        ),
        NodeCommand::new(
            subcommand(
                "topology",
                2,
                "Returns the version and the nodes of the last topology that the node \
                 accepted, as JSON.",
                &[],
            ),
            Handler::Async(recovery::topology),
        ),
        NodeCommand::new(
            subcommand(
                "rebuild",
                2,
                "Rebuilds the sentinel group from the node's topology, after its majority \
                 or its log is lost.",
                &[],
            )
            .audited(),
            Handler::Async(recovery::rebuild),
        ),
        NodeCommand::new(
            subcommand(
                "takeover",
                -2,
                "Promotes this node, even from outside the in-sync set. \
                 Writes that it lacks are lost.",
                &[Arg::word("accept-split-brain", "ACCEPT-SPLIT-BRAIN").optional()],
            )
            .audited(),
            Handler::Async(recovery::takeover),
        ),
        NodeCommand::new(
            subcommand("handover", 2, "Promotes this replica without losing writes.", &[])
                .audited(),
            Handler::Async(membership::handover),
        ),
        NodeCommand::new(
            subcommand("forget", 3, "Removes a stopped replica.", &[Arg::string("node-id")])
                .audited(),
            Handler::Async(membership::forget),
        ),
        NodeCommand::new(
            subcommand("discard", 2, "Moves an unassigned node's keys to a rollback file.", &[])
                .audited(),
            Handler::Async(membership::discard),
        ),
        NodeCommand::new(
            subcommand("applying", 3, "Records a run of cluster apply.", &[Arg::string("text")]),
            Handler::Immediate(membership::applying),
        ),
        NodeCommand::new(
            subcommand(
                "rollback",
                -3,
                "Lists, reads or deletes the node's rollback files, or marks one as replayed.",
                &[
                    Arg::string("list|read|mark|delete"),
                    Arg::string("name").optional(),
                    Arg::integer("offset").optional(),
                ],
            ),
            Handler::Async(recovery::rollback),
        ),
        NodeCommand::new(
            subcommand(
                "history",
                -2,
                "Returns the cluster history as a JSON array, optionally limited by start time \
                 (Unix milliseconds) and count.",
                &[
                    Arg::integer("milliseconds").token("SINCE").optional(),
                    Arg::integer("events").token("COUNT").optional(),
                ],
            ),
            Handler::Async(history),
        ),
        NodeCommand::new(
            subcommand(
                "times",
                -3,
                "Enables timestamps in a master's replication log for the given time, for `slotward backup --follow`.",
                &[Arg::integer("seconds"), Arg::string("node-id").optional().multiple()],
            ),
            Handler::Immediate(super::backup::times),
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
            _ => ask_features(call).await,
        }
    })
}

fn takeslots(call: &mut NodeCall<'_>) -> CommandResult {
    call.check_member_permissions()?;
    let number = |index| call.int(index).ok().and_then(|number| u64::try_from(number).ok());
    let parsed = || {
        let key = StageKey { id: MoveId(number(2)?), source_epoch: Epoch(number(3)?) };
        let attempt = u32::try_from(number(4)?).ok()?;
        let from =
            Member { node: call.text(5).parse().ok()?, incarnation: Incarnation(number(6)?) };
        Some(moves::Source { key, attempt, from })
    };
    let source = parsed().ok_or(CmdError::Syntax)?;
    call.reply.ok();
    call.session.takeover =
        Some(Box::new(move |detached| Box::pin(moves::serve(detached, source))));
    Ok(())
}

fn identify(call: &mut NodeCall<'_>) -> CommandResult {
    let me = call.node.cluster.slot_map.load().me();
    let keyring = &call.node.network.security.keyring;
    let proof =
        me.and_then(|me| slotward_auth::answer_challenge(keyring, me.as_bytes(), call.arg(2)));
    call.reply.bulk(&proof.ok_or(CmdError::text("NOAUTH Authentication required."))?);
    Ok(())
}

fn invite(call: &mut NodeCall<'_>) -> CommandResult {
    // A node that has joined already has the cluster key, and must not accept another.
    if !control::has_sentinels(call.node) {
        call.node.network.security.keyring.invite(call.arg(2));
    }
    call.reply.ok();
    Ok(())
}

fn bus(call: &mut NodeCall<'_>) -> CommandResult {
    call.reply.simple(&control::bus_info_reply(call.node));
    Ok(())
}

fn hello(call: &mut NodeCall<'_>) -> CommandResult {
    let peer_hellos =
        Control::of(call.node).sentinel_hellos.exchange(&call.text(2)).map_err(text_error)?;
    call.reply.array(peer_hellos.len());
    peer_hellos.iter().for_each(|text| call.reply.bulk(text.as_bytes()));
    Ok(())
}

fn publish(call: &mut NodeCall<'_>) -> CommandResult {
    relay(call, Scope::Channel)
}

fn spublish(call: &mut NodeCall<'_>) -> CommandResult {
    relay(call, Scope::Shard)
}

fn attend<'a>(call: &'a mut NodeCall<'_>) -> HandlerFuture<'a> {
    Box::pin(async move {
        if call.locked.is_some() {
            return Err(CmdError::text("ERR SLOTWARD ATTEND is not allowed in transactions"));
        }
        let args: Vec<String> = (2..call.argv.len()).map(|index| call.text(index)).collect();
        let sentinel_group = SentinelGroup::from_args(&args).map_err(text_error)?;
        let is_rejoin = call.is_word(1, "rejoin");
        control::join_sentinels(call.node, sentinel_group, is_rejoin).await.map_err(text_error)?;
        call.reply.ok();
        Ok(())
    })
}

fn group<'a>(call: &'a mut NodeCall<'_>) -> HandlerFuture<'a> {
    Box::pin(async move {
        let own_group = Control::of(call.node).sentinel_group.lock().await;
        let line = own_group.as_ref().map(control::group_line);
        call.reply.simple(&line.unwrap_or_default());
        Ok(())
    })
}

fn rekey<'a>(call: &'a mut NodeCall<'_>) -> HandlerFuture<'a> {
    Box::pin(async move {
        let settings = call.live.settings.clone();
        let sentinel_files = call.node.process.sentinel_files;
        if call.node.persistence.disk.status() == DiskStatus::Hung {
            return Err(CmdError::text("ERR The disk does not respond"));
        }
        let start =
            move || encryption::rekey(&settings, sentinel_files).map_err(std::io::Error::other);
        recovery::run_blocking(start).await?;
        call.reply.simple("Background rekeying started");
        Ok(())
    })
}

fn status<'a>(call: &'a mut NodeCall<'_>) -> HandlerFuture<'a> {
    Box::pin(async move {
        let json = control::status(call.node).await.map_err(text_error)?;
        call.reply.bulk(json.as_bytes());
        Ok(())
    })
}

fn history<'a>(call: &'a mut NodeCall<'_>) -> HandlerFuture<'a> {
    Box::pin(async move {
        let mut since = 0;
        let mut count = u64::MAX;
        let mut index = 2;
        while index < call.argv.len() {
            let option = match call.arg(index) {
                word if word.eq_ignore_ascii_case(b"SINCE") => &mut since,
                word if word.eq_ignore_ascii_case(b"COUNT") => &mut count,
                _ => return Err(CmdError::Syntax),
            };
            if index + 1 == call.argv.len() {
                return Err(CmdError::Syntax);
            }
            let number = u64::try_from(call.int(index + 1)?);
            *option = number.map_err(|_| CmdError::NotAnInteger)?;
            index += 2;
        }
        let json = control::history(call.node, since, count).await.map_err(text_error)?;
        call.reply.bulk(json.as_bytes());
        Ok(())
    })
}

fn release<'a>(call: &'a mut NodeCall<'_>) -> HandlerFuture<'a> {
    Box::pin(async move {
        if call.locked.is_some() {
            return Err(CmdError::text("ERR SLOTWARD RELEASE is not allowed in transactions"));
        }
        let master = if call.is_word(2, "no") && call.is_word(3, "one") {
            None
        } else {
            let port = u16::try_from(call.int(3)?).ok().filter(|port| *port > 0);
            Some((call.text(2), port.ok_or(CmdError::text("ERR Invalid master port"))?))
        };
        control::leave_sentinels(call.node, master).await.map_err(text_error)?;
        call.reply.ok();
        Ok(())
    })
}

fn meet<'a>(call: &'a mut NodeCall<'_>) -> HandlerFuture<'a> {
    Box::pin(async move {
        let peer_id = call.text(2).parse().map_err(|_| CmdError::Syntax)?;
        let args: Vec<String> = (4..call.argv.len()).map(|index| call.text(index)).collect();
        let peer_group = (!args.is_empty()).then(|| SentinelGroup::from_args(&args)).transpose();
        let peer_group = peer_group.map_err(text_error)?;
        let reply = control::on_meet(call.node, peer_id, &call.text(3), peer_group)
            .await
            .map_err(text_error)?;
        call.reply.simple(&reply);
        Ok(())
    })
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

fn text_error(text: String) -> CmdError {
    CmdError::Other(text.into())
}

/// Passes a query of `SLOTWARD ASK` to the feature that knows its kind.
async fn ask_features(call: &mut NodeCall<'_>) -> CommandResult {
    let node = call.node;
    for feature in &node.features {
        if let Some(outcome) = feature.answer(call).await {
            return outcome;
        }
    }
    Err(CmdError::text("ERR Unknown query type"))
}
