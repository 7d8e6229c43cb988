//! Fan-out queries over all slots (such as `TS.MRANGE`), which any cluster node can coordinate.
//!
//! The coordinator queries its own slots, and sends `SLOTWARD ASK` to the other masters. Each
//! replies for the slots it serves, under its lease. Slots that have moved are omitted and retried
//! at their new owner.
//!
//! **Invariant:** a result covers each slot exactly once, or the query fails.

mod migrating;

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use slotward_client::RespClient;
use slotward_client::refusals::{self, Link};
use slotward_commands::CmdError;
use slotward_engine::commands::call::{CommandResult, NodeCall};
use slotward_engine::node::{Grant, Node};
use slotward_engine::output::in_sync::WriteAcks;
use slotward_keyspace::DbIndex;
use slotward_resp::{Args, ErrorCode, KnownError, Value, encode_command};
use slotward_tls::Wire;
use slotward_topology::{Liveness, SlotRanges};
use slotward_types::{NodeId, Slot};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use crate::Cluster;
use crate::cached_sockets::Purpose;

pub use migrating::requested_kind;

/// Timeout for covering all slots. Longer than a failover takes.
const QUERY_TIMEOUT: Duration = Duration::from_secs(15);
/// Maximum time that a shard may wait before it runs a query.
pub const SHARD_WAIT_MAX: Duration = Duration::from_secs(12);
/// The interval at which a pending request checks whether its slots have a new master.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The delay before retrying slots that no reply covered.
const RETRY_DELAY: Duration = Duration::from_millis(20);
/// The further delay after a node has refused a query, since each attempt then needs a new connection.
const REFUSAL_DELAY: Duration = Duration::from_millis(200);
/// Allowance for a reply's slot list, on top of its payload.
const SLOT_LIST_BYTES_MAX: usize = 1 << 20;

/// A query that each shard evaluates on its own slots.
#[expect(async_fn_in_trait, reason = "a query stays on its worker, so it need not be `Send`")]
pub trait ShardQuery: Sized {
    /// The query's type name in `SLOTWARD ASK`.
    const KIND: &'static str;
    /// One item of the result.
    type Part;

    /// Parses the query.
    fn parse(args: Args<'_>) -> Result<Self, CmdError>;

    /// Evaluates the query on the locally served subset of `slots`, and returns that subset with
    /// the results.
    async fn run_local(
        &self,
        call: &mut NodeCall<'_>,
        slots: &SlotRanges,
    ) -> Result<ShardReply<Self::Part>, CmdError>;

    /// Encodes results for another node.
    fn encode(parts: &[Self::Part]) -> Vec<u8>;

    /// Decodes the output of [`ShardQuery::encode`]; `None` if it is invalid.
    fn decode(bytes: &[u8]) -> Option<Vec<Self::Part>>;
}

/// The result for a subset of the slots.
pub struct ShardReply<P> {
    /// The slots covered.
    pub slots: SlotRanges,
    /// The items found in the covered slots.
    pub parts: Vec<P>,
}

/// Runs a query on all slots of the node or its cluster. `args` are the query's unparsed arguments.
pub async fn query_all<Q: ShardQuery>(
    call: &mut NodeCall<'_>,
    query: &Q,
    args: Args<'_>,
) -> Result<Vec<Q::Part>, CmdError> {
    query_slots(call, query, args, SlotRanges::full()).await
}

/// Like [`query_all`], for some of the slots.
pub async fn query_slots<Q: ShardQuery>(
    call: &mut NodeCall<'_>,
    query: &Q,
    args: Args<'_>,
    slots: SlotRanges,
) -> Result<Vec<Q::Part>, CmdError> {
    if !call.live.settings.cluster_enabled {
        return Ok(query.run_local(call, &slots).await?.parts);
    }
    if call.locked.is_some() {
        return Err(CmdError::text(
            "ERR A cluster-wide command cannot run inside a transaction or a script",
        ));
    }
    let mut uncovered = slots;
    let mut complete = Vec::new();
    let mut last_error = String::new();
    let deadline = Instant::now() + QUERY_TIMEOUT;
    loop {
        let plan = Plan::new(call, &mut uncovered)?;
        let coordinator = Coordinator::of(call);
        let others = plan
            .remotes
            .into_iter()
            .map(|other| other.spawn_query(&coordinator, (Q::KIND, args), deadline));
        let others: Vec<_> = others.collect();
        let mut replies = Vec::new();
        if !plan.local.is_empty() {
            replies.push(migrating::run_as_owner(call, query, args, &plan.local).await?);
        }
        for other in others {
            replies.extend(receive::<Q>(other, &mut last_error).await?);
        }
        for reply in replies {
            // Covered slots are never requested again, so none can be reported twice.
            assert!(
                uncovered.includes(&reply.slots),
                "a reply covers slots that were not requested"
            );
            uncovered.remove(&reply.slots);
            complete.push(reply);
        }
        let Some(first) = uncovered.slots().next() else {
            // A fixed order gives the same pages on every coordinator.
            complete.sort_by_key(|reply| reply.slots.ranges().first().copied());
            return Ok(complete.into_iter().flat_map(|reply| reply.parts).collect());
        };
        if Instant::now() > deadline {
            let count = uncovered.count();
            let text = format!(
                "CLUSTERDOWN {count} slots are unavailable, including slot {first}{last_error}"
            );
            return Err(CmdError::Other(text.into()));
        }
        sleep(RETRY_DELAY).await;
    }
}

/// Waits for another node's reply. Returns `None` after a failure that a retry may resolve.
async fn receive<Q: ShardQuery>(
    pending: PendingReply,
    last_error: &mut String,
) -> Result<Option<ShardReply<Q::Part>>, CmdError> {
    match pending.await {
        Ok(Ok((slots, bytes))) => {
            let text = "ERR Another node sent a reply in an unknown format";
            return Ok(Some(ShardReply {
                slots,
                parts: Q::decode(&bytes).ok_or(CmdError::text(text))?,
            }));
        }
        Ok(Err(error)) if is_final(&error.to_string()) => {
            return Err(CmdError::Other(error.to_string().into()));
        }
        Ok(Err(error)) => {
            *last_error = format!(" (last error: {error})");
            if refusals::is_refusal(&error.to_string()) {
                sleep(REFUSAL_DELAY).await;
            }
        }
        // This node is shutting down.
        Err(_) => {}
    }
    Ok(None)
}

/// Whether a retry would get the same error.
fn is_final(error: &str) -> bool {
    KnownError::IndexUnavailable.matches(error) || ErrorCode::of(error) == ErrorCode::Oom
}

/// Runs a query that covers no slots on the other nodes selected by `filter`, including replicas.
/// Returns each node's result, without retrying. Failed nodes are left out.
pub async fn query_nodes<Q: ShardQuery>(
    node: &Node,
    filter: impl Fn(NodeId) -> bool,
    args: Args<'_>,
    deadline: Instant,
) -> Vec<io::Result<Vec<Q::Part>>> {
    let filter = |id| !has_failed(node, id) && filter(id);
    let mut results = Vec::new();
    for pending in spawn_on_nodes(node, filter, (Q::KIND, args), deadline) {
        // The sender is dropped only if this node is shutting down.
        let Ok(reply) = pending.await else { continue };
        let decode = |(_, bytes): (_, Vec<u8>)| {
            Q::decode(&bytes).ok_or_else(|| io::ErrorKind::InvalidData.into())
        };
        results.push(reply.and_then(decode));
    }
    results
}

fn has_failed(node: &Node, id: NodeId) -> bool {
    node.cluster.health.load().of(id).liveness == Liveness::Failed
}

fn spawn_on_nodes(
    node: &Node,
    filter: impl Fn(NodeId) -> bool,
    query: (&str, Args<'_>),
    deadline: Instant,
) -> Vec<PendingReply> {
    let map = node.cluster.slot_map.load();
    let tls = node.live.load().settings.tls_cluster;
    let coordinator = Coordinator { node, worker: 0, db: DbIndex(0), is_in_sync: false };
    let mut nodes = map.topology().visible_to(map.me());
    nodes.retain(|other| map.me() != Some(other.id) && filter(other.id));
    let others = nodes.into_iter().map(|other| RemoteNode {
        id: other.id,
        host: other.host.clone(),
        port: other.port_for(tls),
        slots: SlotRanges::new(),
        is_importing: false,
    });
    others.map(|other| other.spawn_query(&coordinator, query, deadline)).collect()
}

/// Resolves to the slots a node covered and its encoded result.
type PendingReply = oneshot::Receiver<io::Result<(SlotRanges, Vec<u8>)>>;

/// The origin of a fan-out query.
struct Coordinator<'a> {
    node: &'a Node,
    /// The worker that waits for the replies.
    worker: usize,
    db: DbIndex,
    /// The client must not see writes that a failover could undo, on any shard.
    is_in_sync: bool,
}

impl<'a> Coordinator<'a> {
    fn of(call: &NodeCall<'a>) -> Coordinator<'a> {
        Coordinator {
            node: call.node,
            worker: call.worker.index.into(),
            db: call.caller.db,
            is_in_sync: call.caller.write_acks == WriteAcks::InSync,
        }
    }
}

/// The assignment of slots to nodes.
struct Plan {
    local: SlotRanges,
    remotes: Vec<RemoteNode>,
}

/// A remote node and the slots to query there.
struct RemoteNode {
    id: NodeId,
    host: String,
    port: u16,
    slots: SlotRanges,
    /// Whether the node imports the slots instead of owning them.
    is_importing: bool,
}

impl Plan {
    /// Plans a query on `slots`. Unassigned slots are skipped, or fail the query if full coverage
    /// is required.
    fn new(call: &NodeCall<'_>, slots: &mut SlotRanges) -> Result<Plan, CmdError> {
        let settings = &call.live.settings;
        let map = call.node.cluster.slot_map.load();
        let topology = map.topology();
        let mut plan = Plan { local: SlotRanges::new(), remotes: Vec::new() };
        let mut owned = SlotRanges::new();
        for shard in topology.shards.values() {
            let shard_slots = shard.slots.intersection(slots);
            owned.extend(&shard_slots);
            if shard_slots.is_empty() {
                continue;
            }
            let id = shard.master.node;
            if map.me() == Some(id) {
                plan.local = shard_slots;
            } else if let Some(node) = topology.nodes.get(&id) {
                let host = node.host.clone();
                let port = node.port_for(settings.tls_cluster);
                plan.remotes.push(RemoteNode {
                    id,
                    host,
                    port,
                    slots: shard_slots,
                    is_importing: false,
                });
            }
        }
        if owned != *slots {
            if settings.cluster_require_full_coverage {
                return Err(CmdError::text("CLUSTERDOWN Hash slot not served"));
            }
            *slots = owned;
        }
        Ok(plan)
    }
}

impl RemoteNode {
    /// Sends the query in a separate task.
    fn spawn_query(
        self,
        coordinator: &Coordinator<'_>,
        (kind, query): (&str, Args<'_>),
        deadline: Instant,
    ) -> PendingReply {
        let mut out = Vec::new();
        let live = coordinator.node.live.load();
        let mut purpose = Purpose::FanOut;
        if coordinator.is_in_sync {
            purpose = Purpose::InSyncFanOut;
            encode_command(&mut out, [b"CLIENT".as_slice(), b"WRITE-ACKS", b"INSYNC"]);
        }
        let db = coordinator.db.0.to_string();
        let slots = self.slots.to_string();
        let mut args: Vec<&[u8]> =
            vec![b"SLOTWARD", b"ASK", kind.as_bytes(), db.as_bytes(), slots.as_bytes()];
        args.extend(query.iter());
        encode_command(&mut out, args);
        let count = 1 + usize::from(coordinator.is_in_sync);
        let bytes_max = live.data.string_bytes_max + SLOT_LIST_BYTES_MAX;
        let (sender, receiver) = oneshot::channel();
        coordinator.node.spawn_on(coordinator.worker, move |worker| async move {
            let node = worker.node.clone();
            let reply = self.request(&node, purpose, (&out, count, bytes_max), deadline).await;
            let reply = refusals::track(Link::FanOut, (&self.host, self.port), reply);
            let reply = reply.inspect_err(|error| {
                tracing::debug!(%error, node = %self.id, "fan-out query failed");
            });
            // The coordinator may have stopped waiting.
            let _result = sender.send(reply);
        });
        receiver
    }

    async fn request(
        &self,
        node: &Arc<Node>,
        purpose: Purpose,
        (out, count, bytes_max): (&[u8], usize, usize),
        deadline: Instant,
    ) -> io::Result<(SlotRanges, Vec<u8>)> {
        let sockets = &node.subsystem::<Cluster>().cached_sockets;
        let mut cached = sockets.take(purpose, &self.host, self.port);
        loop {
            let was_cached = cached.is_some();
            let exchange = async {
                let stream = match cached.take() {
                    Some(stream) => stream,
                    None => self.connect(node).await?,
                };
                let mut client =
                    RespClient::new(stream, POLL_INTERVAL).with_max_reply_bytes(bytes_max);
                let replies = client.pipeline(out, count).await?;
                // Such a connection is not kept: the next one logs in as this node would now.
                if let Some(refusal) = replies.iter().find_map(refusals::of_reply) {
                    return Err(io::Error::other(refusal));
                }
                Ok((client.into_parts().0, replies))
            };
            match self.while_master(node, exchange, deadline).await {
                Ok((stream, mut replies)) => {
                    sockets.put(purpose, &self.host, self.port, stream);
                    if let (Purpose::InSyncFanOut, [.., Value::Error(refusal), _]) =
                        (purpose, &replies[..])
                    {
                        return Err(io::Error::other(refusal.clone()));
                    }
                    return self.parse_reply(replies.pop().expect("exchange returns all replies"));
                }
                // The cached connection may have been closed. Retry on a new one.
                Err(error) if was_cached && error.kind() != io::ErrorKind::TimedOut => {}
                Err(error) => return Err(error),
            }
        }
    }

    async fn connect(&self, node: &Node) -> io::Result<Wire> {
        let tls = node.network.security.cluster_tls(&node.live.load().settings);
        let stream = slotward_tls::connect(tls.as_deref(), &self.host, self.port).await?;
        let stream = node.verify_member(stream, &self.host, self.port).await?;
        Ok(node.log_in(stream, Grant::Link(self.id)).await?.into_parts().0)
    }

    /// Awaits `future` until the deadline, or until the node is no longer master of any requested
    /// slot. Without slots, the wait also ends if the node fails.
    async fn while_master<T>(
        &self,
        node: &Node,
        future: impl Future<Output = io::Result<T>>,
        deadline: Instant,
    ) -> io::Result<T> {
        let mut future = std::pin::pin!(future);
        loop {
            if let Ok(outcome) = timeout(POLL_INTERVAL, &mut future).await {
                return outcome;
            }
            if self.slots.is_empty() && has_failed(node, self.id) {
                return Err(io::ErrorKind::HostUnreachable.into());
            }
            let map = node.cluster.slot_map.load();
            let is_master = map.topology().shards.values().any(|shard| {
                shard.master.node == self.id
                    && (self.is_importing || shard.slots.intersects(&self.slots))
            });
            if !(is_master || self.slots.is_empty()) || Instant::now() > deadline {
                return Err(io::ErrorKind::TimedOut.into());
            }
        }
    }

    fn parse_reply(&self, reply: Value) -> io::Result<(SlotRanges, Vec<u8>)> {
        let reply = match reply {
            Value::Array(items) => <[Value; 2]>::try_from(items).ok(),
            Value::Error(text) => return Err(io::Error::other(text)),
            _ => None,
        };
        let Some([Value::Bulk(slots), Value::Bulk(parts)]) = reply else {
            return Err(io::ErrorKind::InvalidData.into());
        };
        let slots = parse_slots(&slots).filter(|slots| self.slots.includes(slots));
        Ok((slots.ok_or(io::ErrorKind::InvalidData)?, parts))
    }
}

/// Parses slots in the display format of [`SlotRanges`].
fn parse_slots(text: &[u8]) -> Option<SlotRanges> {
    let mut slots = SlotRanges::new();
    for range in std::str::from_utf8(text).ok()?.split_ascii_whitespace() {
        let (from, to) = range.split_once('-').unwrap_or((range, range));
        slots.insert_range(from.parse().ok()?, to.parse().ok()?).ok()?;
    }
    Some(slots)
}

/// Handles `SLOTWARD ASK kind database slots arg…` for the locally served slots.
pub async fn reply<Q: ShardQuery>(call: &mut NodeCall<'_>) -> CommandResult {
    let database = call.int(3)?;
    let database = u16::try_from(database).ok().filter(|db| *db < call.node.keyspace.databases());
    call.caller.db = DbIndex(database.ok_or(CmdError::DbOutOfRange)?);
    let slots = parse_slots(call.arg(4)).ok_or(CmdError::Syntax)?;
    let query = Q::parse(call.argv.from(5))?;
    let reply = migrating::run_requested(call, &query, &slots).await?;
    if !reply.slots.is_empty() {
        call.output.depend_on_whole_log(call.role);
    }
    call.reply.array(2);
    call.reply.bulk(reply.slots.to_string().as_bytes());
    call.reply.bulk(&Q::encode(&reply.parts));
    Ok(())
}

/// Whether this node replies for the slot. During a key-by-key migration, each side reports the
/// keys that it has.
pub fn is_served(node: &Node, slot: Slot) -> bool {
    node.cluster.served_slots.contains(slot) || node.cluster.open_slots.is_open(slot)
}

/// The subset of `slots` that this node replies for.
pub fn served_subset(node: &Node, slots: &SlotRanges) -> SlotRanges {
    let mut served = slots.clone();
    if node.is_cluster() {
        // Collect the unserved slots, usually none: collecting thousands of served ones would take
        // longer than most queries.
        served.remove(&slots.slots().filter(|slot| !is_served(node, *slot)).collect());
    }
    served
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_round_trip() {
        let mut slots = SlotRanges::new();
        for (from, to) in [(0, 5460), (5462, 5462), (16_000, 16_383)] {
            slots.insert_range(from, to).unwrap();
        }
        assert_eq!(parse_slots(slots.to_string().as_bytes()), Some(slots));
        assert_eq!(parse_slots(b""), Some(SlotRanges::new()));
        for bad in ["x", "5-", "7-5", "0-16384", "1,2"] {
            assert_eq!(parse_slots(bad.as_bytes()), None, "{bad}");
        }
    }
}
