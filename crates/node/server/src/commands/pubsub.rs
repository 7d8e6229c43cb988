//! The subscription commands, `PUBLISH` and `PUBSUB`.

use std::sync::Arc;

use slotward_clients::pubsub::Scope;
use slotward_clients::registry::mark;
use slotward_commands::{
    Access, AccessScope, Arg, BeginSearch, Channels, CmdError, Command, FindKeys, Flags, Group,
    KeySpec, ProxyPolicy,
};
use slotward_engine::commands::call::{CommandResult, Handler, NodeCall, NodeCommand};
use slotward_engine::commands::rows::{ANYTIME, container, help, row};
use slotward_engine::proxy::feeds;
use slotward_proxy::is_notification_channel;
use slotward_resp::encoded_len;
use slotward_types::{glob_match, slot_of};

use crate::commands::cluster_pubsub;

const SUBSCRIBE_FLAGS: Flags =
    ANYTIME.union(Flags::PUBSUB).union(Flags::NOSCRIPT).union(Flags::WHILE_SUBSCRIBED);
const PUBLISH_FLAGS: Flags =
    ANYTIME.union(Flags::PUBSUB).union(Flags::FAST).union(Flags::MAY_REPLICATE);
const INSPECT_FLAGS: Flags = ANYTIME.union(Flags::PUBSUB);

const CHANNELS: &[Arg] = &[Arg::string("channel").multiple()];
const OPTIONAL_CHANNELS: &[Arg] = &[Arg::string("channel").optional().multiple()];
const SHARD_CHANNELS: &[Arg] = &[Arg::string("shardchannel").multiple()];
const OPTIONAL_SHARD_CHANNELS: &[Arg] = &[Arg::string("shardchannel").optional().multiple()];
const PATTERN: &[Arg] = &[Arg::pattern("pattern").optional()];

const fn shard_channels(last: i16) -> KeySpec {
    KeySpec {
        begin: BeginSearch::Index(1),
        find: FindKeys::Range { last, step: 1, limit: 0 },
        access: Access::NOT_KEY,
    }
}

const fn pubsub_row(
    name: &'static str,
    arity: i16,
    flags: Flags,
    since: &'static str,
    summary: &'static str,
    complexity: &'static str,
    args: &'static [Arg],
) -> Command {
    Command { args, complexity, ..row(name, arity, flags, Group::PubSub, since, summary) }
}

/// The command table rows.
pub(crate) const COMMANDS: &[NodeCommand] = &[
    NodeCommand::new(
        Command {
            scope: AccessScope::channels(Channels::From(1)),
            ..pubsub_row(
                "subscribe",
                -2,
                SUBSCRIBE_FLAGS.union(Flags::DENYOOM),
                "2.0.0",
                "Subscribes to channels.",
                "O(N) in the number of channels",
                CHANNELS,
            )
        },
        Handler::ImmediateOrAsync(
            |call| try_subscribe(call, Scope::Channel),
            |call| Box::pin(subscribe(call, Scope::Channel)),
        ),
    ),
    NodeCommand::new(
        pubsub_row(
            "unsubscribe",
            -1,
            SUBSCRIBE_FLAGS,
            "2.0.0",
            "Unsubscribes from the given channels, or from all.",
            "O(N) in the number of channels",
            OPTIONAL_CHANNELS,
        ),
        Handler::Immediate(unsubscribe),
    ),
    NodeCommand::new(
        Command {
            scope: AccessScope::channels(Channels::Patterns(1)),
            ..pubsub_row(
                "psubscribe",
                -2,
                SUBSCRIBE_FLAGS.union(Flags::DENYOOM),
                "2.0.0",
                "Subscribes to channels that match glob patterns.",
                "O(N) in the number of patterns",
                &[Arg::pattern("pattern").multiple()],
            )
        },
        Handler::ImmediateOrAsync(
            |call| try_subscribe(call, Scope::Pattern),
            |call| Box::pin(subscribe(call, Scope::Pattern)),
        ),
    ),
    NodeCommand::new(
        pubsub_row(
            "punsubscribe",
            -1,
            SUBSCRIBE_FLAGS,
            "2.0.0",
            "Unsubscribes from the given patterns, or from all.",
            "O(N) in the number of patterns",
            &[Arg::pattern("pattern").optional().multiple()],
        ),
        Handler::Immediate(punsubscribe),
    ),
    NodeCommand::new(
        Command {
            keys: &[shard_channels(-1)],
            scope: AccessScope::channels(Channels::From(1)),
            proxy: Some(ProxyPolicy::Unsupported),
            ..pubsub_row(
                "ssubscribe",
                -2,
                SUBSCRIBE_FLAGS.union(Flags::DENYOOM),
                "7.0.0",
                "Subscribes to shard channels.",
                "O(N) in the number of shard channels",
                SHARD_CHANNELS,
            )
        },
        Handler::Immediate(ssubscribe),
    ),
    NodeCommand::new(
        Command {
            keys: &[shard_channels(-1)],
            proxy: Some(ProxyPolicy::Unsupported),
            ..pubsub_row(
                "sunsubscribe",
                -1,
                SUBSCRIBE_FLAGS,
                "7.0.0",
                "Unsubscribes from the given shard channels, or from all.",
                "O(N) in the number of shard channels",
                OPTIONAL_SHARD_CHANNELS,
            )
        },
        Handler::Immediate(sunsubscribe),
    ),
    NodeCommand::new(
        Command {
            scope: AccessScope::channels(Channels::At(1)),
            proxy: Some(ProxyPolicy::Anywhere),
            ..pubsub_row(
                "publish",
                3,
                PUBLISH_FLAGS,
                "2.0.0",
                "Sends a message to a channel's subscribers.",
                "O(N+M) in the number of subscribers and of subscribed patterns",
                &[Arg::string("channel"), Arg::string("message")],
            )
        },
        Handler::Immediate(publish),
    ),
    NodeCommand::new(
        Command {
            keys: &[shard_channels(0)],
            scope: AccessScope::channels(Channels::At(1)),
            ..pubsub_row(
                "spublish",
                3,
                PUBLISH_FLAGS,
                "7.0.0",
                "Sends a message to a shard channel's subscribers.",
                "O(N) in the number of subscribers",
                &[Arg::string("shardchannel"), Arg::string("message")],
            )
        },
        Handler::Immediate(spublish),
    ),
    NodeCommand::container(
        container("pubsub", Group::PubSub, "2.8.0", "Inspects channels and subscriptions."),
        &[
            NodeCommand::new(
                pubsub_row(
                    "channels",
                    -2,
                    INSPECT_FLAGS,
                    "2.8.0",
                    "Lists the channels that have subscribers.",
                    "O(N) in the number of channels",
                    PATTERN,
                ),
                Handler::Immediate(channels),
            )
            .across_shards(|call| Box::pin(cluster_pubsub::list(call, Scope::Channel))),
            NodeCommand::new(
                pubsub_row(
                    "numpat",
                    2,
                    INSPECT_FLAGS,
                    "2.8.0",
                    "Counts the patterns that have subscribers.",
                    "O(1)",
                    &[],
                ),
                Handler::Immediate(numpat),
            )
            .across_shards(|call| Box::pin(cluster_pubsub::numpat(call))),
            NodeCommand::new(
                pubsub_row(
                    "numsub",
                    -2,
                    INSPECT_FLAGS,
                    "2.8.0",
                    "Counts the subscribers of each given channel.",
                    "O(N) in the number of channels",
                    OPTIONAL_CHANNELS,
                ),
                Handler::Immediate(numsub),
            )
            .across_shards(|call| Box::pin(cluster_pubsub::count(call, Scope::Channel))),
            NodeCommand::new(
                pubsub_row(
                    "shardchannels",
                    -2,
                    INSPECT_FLAGS,
                    "7.0.0",
                    "Lists the shard channels that have subscribers.",
                    "O(N) in the number of shard channels",
                    PATTERN,
                ),
                Handler::Immediate(shardchannels),
            )
            .across_shards(|call| Box::pin(cluster_pubsub::list(call, Scope::Shard))),
            NodeCommand::new(
                pubsub_row(
                    "shardnumsub",
                    -2,
                    INSPECT_FLAGS,
                    "7.0.0",
                    "Counts the subscribers of each given shard channel.",
                    "O(N) in the number of shard channels",
                    OPTIONAL_SHARD_CHANNELS,
                ),
                Handler::Immediate(shardnumsub),
            )
            .across_shards(|call| Box::pin(cluster_pubsub::count(call, Scope::Shard))),
            NodeCommand::new(
                Command {
                    categories: &["-pubsub"],
                    ..row("help", 2, ANYTIME, Group::PubSub, "6.2.0", "Lists the subcommands.")
                },
                Handler::Immediate(pubsub_help),
            ),
        ],
    ),
];

/// Writes a confirmation with the connection's subscription count. Shard channels are counted
/// separately.
fn confirm(call: &mut NodeCall<'_>, kind: &[u8], scope: Scope, name: Option<&[u8]>) {
    let mailbox = &call.session.mailbox();
    let count = match scope {
        Scope::Shard => mailbox.subscription_count(scope),
        _ => {
            mailbox.subscription_count(Scope::Channel) + mailbox.subscription_count(Scope::Pattern)
        }
    };
    // A push is not a reply, so it is sent even with `CLIENT REPLY OFF`.
    call.output.is_push_reply = true;
    call.reply.push(3);
    call.reply.bulk(kind);
    call.reply.bulk_or_null(name);
    call.reply.integer(count as i64);
}

fn add_subscriptions(call: &mut NodeCall<'_>, scope: Scope) -> CommandResult {
    let argv = call.argv;
    if scope == Scope::Pattern {
        argv.from(1).iter().try_for_each(slotward_types::check_glob)?;
    }
    for name in argv.from(1).iter() {
        call.session.subscribe(call.worker, scope, name);
        confirm(call, scope.subscribe_kind(), scope, Some(name));
    }
    Ok(())
}

fn remove_subscriptions(call: &mut NodeCall<'_>, scope: Scope) -> CommandResult {
    let argv = call.argv;
    let mut names: Vec<Arc<[u8]>> = argv.from(1).iter().map(Arc::from).collect();
    if argv.len() == 1 {
        names = call.session.mailbox().names(scope);
        if names.is_empty() {
            confirm(call, scope.unsubscribe_kind(), scope, None);
        }
    }
    for name in names {
        call.session.unsubscribe(call.worker, scope, &name);
        confirm(call, scope.unsubscribe_kind(), scope, Some(&name));
    }
    Ok(())
}

/// The names that are new to the connection, and need the notifications of other nodes.
fn cluster_wide_names<'a>(call: &NodeCall<'a>, scope: Scope) -> Vec<&'a [u8]> {
    let session = &*call.session;
    let names = call.argv.from(1).iter();
    let names = names.filter(|name| session.cluster_interest(call.node, scope, name).is_some());
    names.filter(|name| !session.mailbox().has_subscribed(scope, name)).collect()
}

/// Subscribes, unless that must wait for other nodes.
fn try_subscribe(call: &mut NodeCall<'_>, scope: Scope) -> Option<CommandResult> {
    cluster_wide_names(call, scope).is_empty().then(|| add_subscriptions(call, scope))
}

/// Confirms the subscriptions once the other nodes know of them, so that no later event is missed.
async fn subscribe(call: &mut NodeCall<'_>, scope: Scope) -> CommandResult {
    let names = cluster_wide_names(call, scope);
    let before = call.session.mailbox().names(scope);
    add_subscriptions(call, scope)?;
    // A transaction cannot wait.
    if names.is_empty() || call.locked.is_some() {
        return Ok(());
    }
    // A pattern such as `*` is mainly for published messages, which need no feeds.
    let needs_feeds = names.into_iter().any(is_notification_channel);
    let Some(refusal) = feeds::ping(call.node, None).await.filter(|_| needs_feeds) else {
        return Ok(());
    };
    for name in call.session.mailbox().names(scope).iter().filter(|name| !before.contains(name)) {
        call.session.unsubscribe(call.worker, scope, name);
    }
    Err(CmdError::Other(format!("ERR {refusal}").into()))
}

fn unsubscribe(call: &mut NodeCall<'_>) -> CommandResult {
    remove_subscriptions(call, Scope::Channel)
}

fn punsubscribe(call: &mut NodeCall<'_>) -> CommandResult {
    remove_subscriptions(call, Scope::Pattern)
}

fn ssubscribe(call: &mut NodeCall<'_>) -> CommandResult {
    add_subscriptions(call, Scope::Shard)
}

fn sunsubscribe(call: &mut NodeCall<'_>) -> CommandResult {
    remove_subscriptions(call, Scope::Shard)
}

fn send(call: &mut NodeCall<'_>, scope: Scope) -> CommandResult {
    let node = call.node;
    let argv = call.argv;
    let db = call.caller.db;
    let channel = &argv[1];
    let text = &argv[2];
    let is_cluster = call.live.settings.cluster_enabled;
    let is_replayed = call.caller.client.has_flag(mark::MASTER);
    // The AOF holds the messages that were sent to replicas. Subscribers have had them already.
    if is_replayed && node.persistence.loading.is_active() {
        call.reply.integer(0);
        return Ok(());
    }
    let NodeCall { caller, unit, output, .. } = call;
    output.has_published = true;
    // Append under the channel's lock, so that log order matches channel order: replicas publish
    // the message to their own subscribers. In a cluster, replicas receive it over the pub/sub
    // links instead.
    let receivers = node.pubsub.publish(scope, channel, text, || {
        // A master has passed on what its replicas get from it.
        if !is_replayed {
            node.subsystems.iter().for_each(|it| it.on_publish(node, scope, channel, text));
        }
        if is_cluster {
            slotward_cluster::pubsub::send(node, scope, channel, text);
        } else if node.replication.is_propagating() {
            let original = node.commands.with_original_name(argv);
            let command = original.unwrap_or_else(|| argv.into());
            // A message need not be durable, but it takes room in the log.
            output.has_written |= node.persistence.aof.is_far_behind(node.replication.offset());
            if let Some(buffered) = &mut unit.pending_effects {
                buffered.push((db, command));
            } else {
                let commands = [(db, command.as_args())];
                caller.last_write = node.replication.append(Some(slot_of(channel)), &commands);
            }
        }
    });
    call.reply.integer(receivers as i64);
    Ok(())
}

fn publish(call: &mut NodeCall<'_>) -> CommandResult {
    send(call, Scope::Channel)
}

fn spublish(call: &mut NodeCall<'_>) -> CommandResult {
    send(call, Scope::Shard)
}

/// Delivers a message forwarded by another node to local subscribers only.
pub(crate) fn relay(call: &mut NodeCall<'_>, scope: Scope) -> CommandResult {
    let channel = &call.argv[2];
    let text = &call.argv[3];
    call.node.pubsub.links.on_received(encoded_len(call.argv));
    let receivers = call.node.pubsub.publish(scope, channel, text, || ());
    call.output.has_published = true;
    call.reply.integer(receivers as i64);
    Ok(())
}

/// The optional pattern of `PUBSUB CHANNELS` and `SHARDCHANNELS`.
pub(crate) fn pattern_of<'c>(call: &NodeCall<'c>) -> Result<Option<&'c [u8]>, CmdError> {
    if call.argv.len() > 3 {
        return Err(usage_error(call));
    }
    let pattern = call.argv.get(2);
    pattern.map_or(Ok(()), slotward_types::check_glob)?;
    Ok(pattern)
}

fn list(call: &mut NodeCall<'_>, scope: Scope) -> CommandResult {
    let pattern = pattern_of(call)?;
    let mut names = Vec::new();
    call.node.pubsub.for_each_name(scope, |name, _| {
        if pattern.is_none_or(|pattern| glob_match(pattern, name)) {
            names.push(Arc::clone(name));
        }
    });
    call.reply.array(names.len());
    names.iter().for_each(|name| call.reply.bulk(name));
    Ok(())
}

fn usage_error(call: &NodeCall<'_>) -> CmdError {
    CmdError::Other(
        format!(
            "ERR unknown subcommand or wrong number of arguments for '{}'. Try PUBSUB HELP.",
            call.text(1)
        )
        .into(),
    )
}

fn count(call: &mut NodeCall<'_>, scope: Scope) -> CommandResult {
    let names = call.argv.from(2);
    call.reply.array(2 * names.len());
    for name in names.iter() {
        call.reply.bulk(name);
        call.reply.integer(call.node.pubsub.subscribers(scope, name) as i64);
    }
    Ok(())
}

fn channels(call: &mut NodeCall<'_>) -> CommandResult {
    list(call, Scope::Channel)
}

fn shardchannels(call: &mut NodeCall<'_>) -> CommandResult {
    list(call, Scope::Shard)
}

fn numsub(call: &mut NodeCall<'_>) -> CommandResult {
    count(call, Scope::Channel)
}

fn shardnumsub(call: &mut NodeCall<'_>) -> CommandResult {
    count(call, Scope::Shard)
}

fn numpat(call: &mut NodeCall<'_>) -> CommandResult {
    call.reply.integer(call.node.pubsub.count(Scope::Pattern) as i64);
    Ok(())
}

fn pubsub_help(call: &mut NodeCall<'_>) -> CommandResult {
    help(
        call,
        "PUBSUB",
        &[
            "CHANNELS [<pattern>] | SHARDCHANNELS [<pattern>]",
            "NUMSUB [<channel> ...] | SHARDNUMSUB [<shardchannel> ...]",
            "NUMPAT",
        ],
    );
    Ok(())
}
