//! `PUBSUB` for all nodes, on a cluster's proxy port. Replicas have subscribers too.

use std::collections::BTreeMap;
use std::io;
use std::time::{Duration, Instant};

use slotward_client::refusals;
use slotward_clients::pubsub::Scope;
use slotward_cluster::fan_out::{ShardQuery, ShardReply, query_nodes};
use slotward_commands::CmdError;
use slotward_engine::Node;
use slotward_engine::commands::call::{CommandResult, NodeCall};
use slotward_resp::{Args, ErrorCode, OwnedArgs, Reply, decode_value};
use slotward_topology::SlotRanges;
use slotward_types::glob_match;

use crate::commands::pubsub::pattern_of;

/// Longer than the sentinels take to declare a frozen node failed.
const QUERY_TIMEOUT: Duration = Duration::from_secs(15);
const SCOPES: [(Scope, &[u8]); 3] =
    [(Scope::Channel, b"CHANNEL"), (Scope::Pattern, b"PATTERN"), (Scope::Shard, b"SHARD")];

/// A channel or pattern, and the number of its subscribers.
type Subscribed = (Vec<u8>, usize);

/// Finds the names that have subscribers on a node: `scope NAMED name…` or `scope MATCH [pattern]`.
pub(super) struct SubscribersQuery {
    scope: Scope,
    selection: Selection,
}

enum Selection {
    Named(Vec<Vec<u8>>),
    Matching(Option<Vec<u8>>),
}

/// `PUBSUB CHANNELS` and `SHARDCHANNELS`.
pub(super) async fn list(call: &mut NodeCall<'_>, scope: Scope) -> CommandResult {
    let found = query(call.node, scope, b"MATCH", pattern_of(call)?).await?;
    call.reply.array(found.len());
    found.keys().for_each(|name| call.reply.bulk(name));
    Ok(())
}

/// `PUBSUB NUMSUB` and `SHARDNUMSUB`.
pub(super) async fn count(call: &mut NodeCall<'_>, scope: Scope) -> CommandResult {
    let names = call.argv.from(2);
    let found = query(call.node, scope, b"NAMED", names.iter()).await?;
    call.reply.array(2 * names.len());
    for name in names.iter() {
        call.reply.bulk(name);
        call.reply.integer(found.get(name).map_or(0, |count| *count as i64));
    }
    Ok(())
}

/// `PUBSUB NUMPAT`. A pattern counts once, however many nodes have it.
pub(super) async fn numpat(call: &mut NodeCall<'_>) -> CommandResult {
    let found = query(call.node, Scope::Pattern, b"MATCH", None).await?;
    call.reply.integer(found.len() as i64);
    Ok(())
}

async fn query<'a>(
    node: &Node,
    scope: Scope,
    selection: &'a [u8],
    words: impl IntoIterator<Item = &'a [u8]>,
) -> Result<BTreeMap<Vec<u8>, usize>, CmdError> {
    let scope_name = SCOPES.iter().filter(|(known, _)| *known == scope).map(|(_, name)| *name);
    let args: OwnedArgs = scope_name.chain([selection]).chain(words).collect();
    let deadline = Instant::now() + QUERY_TIMEOUT;
    let others = query_nodes::<SubscribersQuery>(node, |_| true, args.as_args(), deadline).await;
    let mut found = BTreeMap::from_iter(SubscribersQuery::parse(args.as_args())?.find(node));
    for result in others {
        match result {
            Ok(parts) => {
                parts
                    .into_iter()
                    .for_each(|(name, count)| *found.entry(name).or_default() += count);
            }
            Err(error) if may_hide_subscribers(&error) => {
                let text =
                    format!("TRYAGAIN Another node has not reported its subscribers: {error}");
                return Err(CmdError::Other(text.into()));
            }
            Err(_) => {}
        }
    }
    Ok(found)
}

/// Whether the node is running. One that is down has no subscribers.
fn may_hide_subscribers(error: &io::Error) -> bool {
    let text = error.to_string();
    matches!(error.kind(), io::ErrorKind::TimedOut | io::ErrorKind::InvalidData)
        || refusals::is_refusal(&text)
        || ErrorCode::of(&text) == ErrorCode::Busy
}

impl SubscribersQuery {
    fn find(&self, node: &Node) -> Vec<Subscribed> {
        let mut found = Vec::new();
        match &self.selection {
            Selection::Named(names) => {
                let count =
                    |name: &Vec<u8>| (name.clone(), node.pubsub.subscribers(self.scope, name));
                found.extend(names.iter().map(count));
            }
            Selection::Matching(pattern) => node.pubsub.for_each_name(self.scope, |name, count| {
                if pattern.as_ref().is_none_or(|pattern| glob_match(pattern, name)) {
                    found.push((name.to_vec(), count));
                }
            }),
        }
        found
    }
}

impl ShardQuery for SubscribersQuery {
    const KIND: &'static str = "subscribers";
    type Part = Subscribed;

    fn parse(args: Args<'_>) -> Result<SubscribersQuery, CmdError> {
        let (scope, _) =
            *SCOPES.iter().find(|(_, name)| *name == &args[0]).ok_or(CmdError::Syntax)?;
        let selection = match args.get(1) {
            Some(b"NAMED") if scope != Scope::Pattern => {
                // A name that is given twice must not count twice.
                let mut names: Vec<_> = args.from(2).iter().map(<[u8]>::to_vec).collect();
                names.sort_unstable();
                names.dedup();
                Selection::Named(names)
            }
            Some(b"MATCH") if args.len() <= 3 => {
                args.get(2).map_or(Ok(()), slotward_types::check_glob)?;
                Selection::Matching(args.get(2).map(<[u8]>::to_vec))
            }
            _ => return Err(CmdError::Syntax),
        };
        Ok(SubscribersQuery { scope, selection })
    }

    async fn run_local(
        &self,
        call: &mut NodeCall<'_>,
        _: &SlotRanges,
    ) -> Result<ShardReply<Subscribed>, CmdError> {
        Ok(ShardReply { slots: SlotRanges::new(), parts: self.find(call.node) })
    }

    fn encode(parts: &[Subscribed]) -> Vec<u8> {
        let mut out = Reply::default();
        out.array(2 * parts.len());
        for (name, count) in parts {
            out.bulk(name);
            out.integer(*count as i64);
        }
        out.into_buffer()
    }

    fn decode(bytes: &[u8]) -> Option<Vec<Subscribed>> {
        let (reply, _) = decode_value(bytes).ok()??;
        let pairs = reply.as_array()?.as_chunks::<2>().0.iter();
        pairs
            .map(|[name, count]| {
                Some((name.as_bytes()?.to_vec(), count.as_integer()?.try_into().ok()?))
            })
            .collect()
    }
}
