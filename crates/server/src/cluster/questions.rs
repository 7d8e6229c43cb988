//! Fan-out queries over all slots (such as `TS.MRANGE`), which any cluster node can coordinate.
//!
//! The coordinator queries its own slots, and sends `SLOTWARD ASK` to the other masters. Each
//! replies for the slots it serves, under its lease. Slots that have moved are omitted and retried
//! at their new owner.
//!
//! **Invariant:** a result covers each slot exactly once, or the query fails.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use slotward_client::RespClient;
use slotward_commands::CmdError;
use slotward_keyspace::DbIndex;
use slotward_resp::{Args, Value, encode_command};
use slotward_topology::SlotRanges;
use slotward_types::{NodeId, Slot};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use crate::execution::call::{CommandResult, NodeCall};
use crate::node::Node;
use crate::services::cached_sockets::Purpose;

/// Timeout for covering all slots. Longer than a failover takes.
const PATIENCE: Duration = Duration::from_secs(15);
/// The interval at which a pending request checks whether its slots have a new master.
const LOOK: Duration = Duration::from_millis(100);
/// The delay before retrying slots that no reply covered.
const AGAIN: Duration = Duration::from_millis(20);
/// Allowance for a reply's slot list, on top of its payload.
const EXTRA_BYTES: usize = 1 << 20;

/// A query that each shard evaluates on its own slots.
pub(crate) trait Question: Sized {
    /// The query's type name in `SLOTWARD ASK`.
    const KIND: &'static str;
    /// One item of the result.
    type Part;

    /// Parses the query.
    fn parse(words: Args<'_>) -> Result<Self, CmdError>;

    /// Evaluates the query on the locally served subset of `slots`, and returns that subset with
    /// the results.
    async fn look(
        &self,
        call: &mut NodeCall<'_>,
        slots: &SlotRanges,
    ) -> Result<Answer<Self::Part>, CmdError>;

    /// Encodes results for another node.
    fn encode(parts: &[Self::Part]) -> Vec<u8>;

    /// Decodes the output of [`ShardQuery::encode`]; `None` if it is invalid.
    fn decode(bytes: &[u8]) -> Option<Vec<Self::Part>>;
}

/// The result for a subset of the slots.
pub(crate) struct Answer<P> {
    /// The slots covered.
    pub(crate) slots: SlotRanges,
    /// The items found in them.
    pub(crate) parts: Vec<P>,
}

/// Runs a query on all slots of the node or its cluster. `words` are the arguments it was parsed
/// from.
pub(crate) async fn ask_all<Q: Question>(
    call: &mut NodeCall<'_>,
    question: &Q,
    words: Args<'_>,
) -> Result<Vec<Q::Part>, CmdError> {
    if !call.live.settings.cluster_enabled {
        return Ok(question.look(call, &SlotRanges::full()).await?.parts);
    }
    if call.held.is_some() {
        return Err(CmdError::text(
            "ERR A cluster-wide command cannot run inside a transaction or a script",
        ));
    }
    let (mut left, mut parts) = (SlotRanges::full(), Vec::new());
    let deadline = Instant::now() + PATIENCE;
    loop {
        let plan = Plan::new(call, &mut left)?;
        let asker = Asker { node: call.node, worker: call.worker.index.into(), db: call.conn.db };
        let others =
            plan.others.into_iter().map(|other| other.ask(&asker, (Q::KIND, words), deadline));
        let others: Vec<_> = others.collect();
        let mut answers = Vec::new();
        if !plan.own.is_empty() {
            answers.push(question.look(call, &plan.own).await?);
        }
        for other in others {
            // The task always replies unless the node is shutting down.
            let Ok(Some((slots, bytes))) = other.await else { continue };
            let text = "ERR Another node sent a reply in an unknown format";
            let parts = Q::decode(&bytes).ok_or(CmdError::text(text))?;
            answers.push(Answer { slots, parts });
        }
        for answer in answers {
            // Covered slots are never requested again, so none can be reported twice.
            assert!(left.includes(&answer.slots), "a reply covers slots that were not requested");
            left.remove(&answer.slots);
            parts.extend(answer.parts);
        }
        let Some(first) = left.slots().next() else { return Ok(parts) };
        if Instant::now() > deadline {
            let count = left.count();
            let text = format!("CLUSTERDOWN {count} slots are unavailable, including slot {first}");
            return Err(CmdError::Other(text.into()));
        }
        sleep(AGAIN).await;
    }
}

/// Sends a query that covers no slots to the other nodes selected by `filter`, including replicas.
pub(crate) fn ask_nodes(
    node: &Node,
    wants: impl Fn(NodeId) -> bool,
    question: (&str, Args<'_>),
    deadline: Instant,
) -> Vec<Asked> {
    let (map, tls) = (node.slot_map.load(), node.live.load().settings.tls_cluster);
    let asker = Asker { node, worker: 0, db: DbIndex(0) };
    let mut nodes = map.topology().visible_to(map.me());
    nodes.retain(|other| map.me() != Some(other.id) && wants(other.id));
    let others = nodes.into_iter().map(|other| Other {
        id: other.id,
        host: other.host.clone(),
        port: other.port_for(tls),
        slots: SlotRanges::new(),
    });
    others.map(|other| other.ask(&asker, question, deadline)).collect()
}

/// Resolves to the slots a node covered and its encoded result, or `None` on failure.
type Asked = oneshot::Receiver<Option<(SlotRanges, Vec<u8>)>>;

/// The origin of a fan-out query.
struct Asker<'a> {
    node: &'a Node,
    /// The worker that waits for the replies.
    worker: usize,
    db: DbIndex,
}

/// The assignment of slots to nodes.
struct Plan {
    own: SlotRanges,
    others: Vec<Other>,
}

/// A remote node and the slots to query there.
struct Other {
    id: NodeId,
    host: String,
    port: u16,
    slots: SlotRanges,
}

impl Plan {
    /// Plans a query on `slots`. Unassigned slots are skipped, or fail the query if full coverage
    /// is required.
    fn new(call: &NodeCall<'_>, slots: &mut SlotRanges) -> Result<Plan, CmdError> {
        let settings = &call.live.settings;
        let map = call.node.slot_map.load();
        let topology = map.topology();
        let (mut plan, mut owned) =
            (Plan { own: SlotRanges::new(), others: Vec::new() }, SlotRanges::new());
        for shard in topology.shards.values() {
            let wanted = shard.slots.common(slots);
            owned.extend(&wanted);
            if wanted.is_empty() {
                continue;
            }
            let id = shard.master.node;
            if map.me() == Some(id) {
                plan.own = wanted;
            } else if let Some(node) = topology.nodes.get(&id) {
                let (host, port) = (node.host.clone(), node.port_for(settings.tls_cluster));
                plan.others.push(Other { id, host, port, slots: wanted });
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

impl Other {
    /// Sends the query in a separate task.
    fn ask(
        self,
        asker: &Asker<'_>,
        (kind, question): (&str, Args<'_>),
        deadline: Instant,
    ) -> Asked {
        let mut out = Vec::new();
        let live = asker.node.live.load();
        let (user, password) = live.settings.member_login();
        if !password.is_empty() {
            encode_command(&mut out, [&b"AUTH"[..], user, password]);
        }
        let (db, slots) = (asker.db.0.to_string(), self.slots.to_string());
        let mut words: Vec<&[u8]> =
            vec![b"SLOTWARD", b"ASK", kind.as_bytes(), db.as_bytes(), slots.as_bytes()];
        words.extend(question.iter());
        encode_command(&mut out, words);
        let count = if password.is_empty() { 1 } else { 2 };
        let bytes_max = live.data.string_bytes_max + EXTRA_BYTES;
        let (sender, receiver) = oneshot::channel();
        asker.node.spawn_on(asker.worker, move |worker| async move {
            let node = worker.node.clone();
            let answer = self.answer(&node, (&out, count, bytes_max), deadline).await;
            let answer = answer.inspect_err(|error| {
                tracing::debug!(%error, node = %self.id, "fan-out query failed");
            });
            // The coordinator may have stopped waiting.
            let _gone = sender.send(answer.ok());
        });
        receiver
    }

    async fn answer(
        &self,
        node: &Arc<Node>,
        (out, count, bytes_max): (&[u8], usize, usize),
        deadline: Instant,
    ) -> io::Result<(SlotRanges, Vec<u8>)> {
        let sockets = &node.cached_sockets;
        let mut kept = sockets.take(Purpose::Questions, &self.host, self.port);
        loop {
            let was_kept = kept.is_some();
            let talking = async {
                let stream = match kept.take() {
                    Some(stream) => stream,
                    None => {
                        let tls = node.security.of_cluster(&node.live.load().settings);
                        let stream =
                            slotward_tls::connect(tls.as_deref(), &self.host, self.port).await?;
                        node.verify_member(stream, &self.host, self.port).await?
                    }
                };
                let mut client = RespClient::new(stream, LOOK).with_replies_of(bytes_max);
                let replies = client.exchange(out, count).await?;
                Ok((client.into_parts().0, replies))
            };
            match self.while_master(node, talking, deadline).await {
                Ok((stream, mut replies)) => {
                    sockets.keep(Purpose::Questions, &self.host, self.port, stream);
                    return self.read(replies.pop().expect("exchange returns all replies"));
                }
                // The cached connection may have been closed. Retry on a new one.
                Err(error) if was_kept && error.kind() != io::ErrorKind::TimedOut => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Awaits `future` until the deadline, or until the node is no longer master of any requested
    /// slot.
    async fn while_master<T>(
        &self,
        node: &Node,
        future: impl Future<Output = io::Result<T>>,
        deadline: Instant,
    ) -> io::Result<T> {
        let mut future = std::pin::pin!(future);
        loop {
            if let Ok(outcome) = timeout(LOOK, &mut future).await {
                return outcome;
            }
            let map = node.slot_map.load();
            let is_master =
                map.topology().shards.values().any(|shard| {
                    shard.master.node == self.id && shard.slots.intersects(&self.slots)
                });
            if !(is_master || self.slots.is_empty()) || Instant::now() > deadline {
                return Err(io::ErrorKind::TimedOut.into());
            }
        }
    }

    fn read(&self, reply: Value) -> io::Result<(SlotRanges, Vec<u8>)> {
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
pub(crate) async fn answer<Q: Question>(call: &mut NodeCall<'_>) -> CommandResult {
    let database = call.int(3)?;
    let database = u16::try_from(database).ok().filter(|db| *db < call.node.keyspace.databases());
    call.conn.db = DbIndex(database.ok_or(CmdError::DbOutOfRange)?);
    let slots = parse_slots(call.arg(4)).ok_or(CmdError::Syntax)?;
    let question = Q::parse(call.argv.from(5))?;
    let answer = question.look(call, &slots).await?;
    if !answer.slots.is_empty() {
        call.conn.tell_of_all(call.word);
    }
    call.reply.array(2);
    call.reply.bulk(answer.slots.to_string().as_bytes());
    call.reply.bulk(&Q::encode(&answer.parts));
    Ok(())
}

/// Whether this node replies for the slot. During a key-by-key migration, it reports the keys that
/// it still has.
pub(crate) fn is_served(node: &Node, slot: Slot) -> bool {
    node.served.contains(slot)
        || node.open_slots.is_open(slot) && node.slot_map.load().is_mine(slot)
}

/// The subset of `slots` that this node replies for.
pub(crate) fn served_of(node: &Node, slots: &SlotRanges) -> SlotRanges {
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
    fn slots_read_back() {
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
