//! Streams to the sentinels. Each has a task that reconnects whenever the stream closes.

use std::collections::{BTreeSet, VecDeque};
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use slotward_auth::{Connector, Keyring};
use slotward_config::SentinelAddress;
use slotward_engine::node::directory::Directory;
use slotward_failover::{Entry, NodeEvent, Outcome, SentinelId, ToSentinel};
use slotward_proto::control::control_client::ControlClient;
use slotward_proto::control::{
    AuthAnnouncement, GetHistoryRequest, GetStatusRequest, GetTopologyRequest, NodeMessage,
    ProposeRequest, RebuildRequest, SentinelMessage,
};
use slotward_proto::raft::HelloRequest;
use slotward_proto::raft::raft_client::RaftClient;
use slotward_proto::{FromNode, FromSentinel};
use slotward_topology::{GENERATION_STEP, Member, Topology};
use slotward_types::Backoff;
use tokio::sync::{mpsc, oneshot};
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::{Channel, Endpoint};

use super::agent::Input;
use super::lifeline::Lifeline;
use super::roster::{Identity, Refusal};

/// Capacity of each sentinel's send queue. Excess messages are dropped, which is equivalent to late
/// delivery.
const OUTBOX_CAPACITY: usize = 256;
/// Timeout for opening a stream. Allows for five intercontinental round trips, as needed with TLS.
const OPEN_TIMEOUT: Duration = Duration::from_secs(3);
/// The HTTP/2 keepalive interval and timeout.
const KEEP_ALIVE: Duration = Duration::from_secs(1);
/// The first retry falls within the fast path's reconnect wait.
const RECONNECT_BACKOFF: Backoff =
    Backoff::new(Duration::from_millis(10), Duration::from_millis(500));
/// Being rejected for this long indicates a live duplicate process: an exited process would have
/// timed out sooner.
const DUPLICATE_AFTER: Duration = Duration::from_secs(3);
const REBUILD_TIMEOUT: Duration = Duration::from_secs(20);
const TOPOLOGY_BYTES_MAX: usize = 64 << 20;
/// Default timeout for requests to a sentinel.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_millis(1500);

const BULK_THRESHOLD_BYTES: usize = 16 << 10;
/// A proposal's timeout grows by one second per this many bytes.
const BYTES_PER_SECOND: usize = 64 << 10;
/// Maximum number of unacknowledged heartbeats tracked.
const UNACKED_MAX: usize = 64;
/// A replica's heartbeats are answered in threes, and some more may be on their way.
const SILENT_AFTER_HEARTBEATS: usize = 6;
const RTT_SAMPLES: usize = 8;

/// The interval between checks of an address at which the node does not attach. Well below the time
/// after which a sentinel that has just joined would miss the node.
const RECHECK_INTERVAL: Duration = Duration::from_millis(500);

const ANONYMOUS: &str = "the sentinel did not identify itself";
const FOREIGN_HINT: &str = "belongs to another group than this node, and is ignored";
const CLOSED_HINT: &str = "it closed the connection. If this persists, check masterauth, cluster-secret, tls-cluster and \
                      its protected-mode; its log has the cause";

/// An open stream to a sentinel.
#[derive(Debug)]
pub(super) struct Stream {
    pub(super) address: Arc<str>,
    outbox: mpsc::Sender<NodeMessage>,
    unacked: VecDeque<(u64, Instant)>,
    /// Recent round-trip times. The minimum estimates network latency; the others include queueing.
    round_trips: VecDeque<Duration>,
    /// Whether the last acknowledgement came from the leader.
    pub(super) is_leader: bool,
}

impl Stream {
    pub(super) fn new(address: Arc<str>, outbox: mpsc::Sender<NodeMessage>) -> Stream {
        Stream {
            address,
            outbox,
            unacked: VecDeque::new(),
            round_trips: VecDeque::new(),
            is_leader: false,
        }
    }

    /// Queues a message for the sentinel, or drops it if the queue is full.
    pub(super) fn send(&mut self, message: ToSentinel) {
        if let ToSentinel::Heartbeat(beat) = &message {
            self.unacked.push_back((beat.seq, Instant::now()));
            if self.unacked.len() > UNACKED_MAX {
                self.unacked.pop_front();
            }
        }
        let round_trip = self.round_trips.iter().min().copied().unwrap_or_default();
        let round_trip_ms = round_trip.as_millis() as u32;
        let message = NodeMessage { round_trip_ms, ..(&FromNode::Protocol(message)).into() };
        if self.outbox.try_send(message).is_err() {
            tracing::debug!("send queue for sentinel {} is full", self.address);
        }
    }

    /// Whether the sentinel has ignored several heartbeats. If it hangs, its stream stays open until
    /// the keepalive fails.
    pub(super) fn is_silent(&self) -> bool {
        self.unacked.len() > SILENT_AFTER_HEARTBEATS
    }

    /// Records the acknowledgement of heartbeat `seq`.
    pub(super) fn on_ack(&mut self, seq: u64) {
        let Some(index) = self.unacked.iter().position(|(sent_seq, _)| *sent_seq == seq) else {
            return;
        };
        let (_, at) = self.unacked.drain(..=index).next_back().expect("the range is not empty");
        self.round_trips.push_back(at.elapsed());
        if self.round_trips.len() > RTT_SAMPLES {
            self.round_trips.pop_front();
        }
    }
}

/// A client for one sentinel.
#[derive(Debug, Clone)]
pub(super) struct Sentinel {
    channel: Channel,
    /// A separate, lazily opened connection for large requests that would delay heartbeats.
    bulk_channel: Channel,
    /// Without a keepalive.
    lifeline_endpoint: Arc<Endpoint>,
    name: Arc<str>,
    connector: Connector,
}

impl Sentinel {
    pub(super) fn new(address: &SentinelAddress, connector: Connector) -> anyhow::Result<Sentinel> {
        let host = if address.host.contains(':') && !address.host.starts_with('[') {
            format!("[{}]", address.host)
        } else {
            address.host.clone()
        };
        let idle = Endpoint::from_shared(format!("http://{host}:{}", address.grpc_port))?;
        let endpoint = idle
            .clone()
            .http2_keep_alive_interval(KEEP_ALIVE)
            .keep_alive_timeout(KEEP_ALIVE)
            .keep_alive_while_idle(true);
        let open = || endpoint.connect_with_connector_lazy(connector.clone());
        Ok(Sentinel {
            channel: open(),
            bulk_channel: open(),
            name: Sentinel::name_of(address),
            lifeline_endpoint: Arc::new(idle),
            connector,
        })
    }

    /// The gRPC address of a sentinel with this address.
    pub(super) fn name_of(address: &SentinelAddress) -> Arc<str> {
        format!("{}:{}", address.host, address.grpc_port).into()
    }

    /// The sentinel's gRPC address.
    pub(super) fn name(&self) -> &Arc<str> {
        &self.name
    }

    /// Maintains a stream to the sentinel until `inbox` is closed.
    pub(super) async fn maintain_stream(
        self,
        member: Member,
        directory: Arc<Directory>,
        inbox: mpsc::UnboundedSender<Input>,
    ) {
        let mut backoff = RECONNECT_BACKOFF;
        let mut logged_errors = BTreeSet::new();
        let mut refused_since = None;
        let mut lifeline = Lifeline::default();
        while !inbox.is_closed() {
            let result = match self.identify(&directory, &inbox).await {
                Ok((id, None)) => {
                    self.run_stream(id, member, &directory, &inbox, &mut lifeline).await
                }
                Ok((_, Some(refusal))) => {
                    if refusal == Refusal::Foreign && logged_errors.insert(FOREIGN_HINT.to_owned())
                    {
                        tracing::warn!("sentinel {} {FOREIGN_HINT}", self.name);
                    }
                    tokio::time::sleep(RECHECK_INTERVAL).await;
                    continue;
                }
                Err(status) => Err(status),
            };
            // The inbox closes only at shutdown.
            let _result = inbox.send(Input::StreamClosed(Arc::clone(&self.name)));
            let is_refused =
                result.as_ref().is_err_and(|status| status.code() == tonic::Code::AlreadyExists);
            refused_since = is_refused.then(|| refused_since.unwrap_or_else(Instant::now));
            if refused_since.is_some_and(|since| since.elapsed() > DUPLICATE_AFTER) {
                drop(inbox.send(Input::Duplicate));
            }
            match result {
                Ok(()) => {
                    tracing::info!("the stream to sentinel {} ended", self.name);
                    backoff.reset();
                    logged_errors.clear();
                }
                Err(status) => {
                    let why = match status.code() {
                        tonic::Code::Unknown | tonic::Code::Cancelled => CLOSED_HINT,
                        _ => status.message(),
                    };
                    if logged_errors.insert(why.to_owned()) {
                        tracing::warn!("sentinel {} does not answer: {why}", self.name);
                    }
                }
            }
            tokio::time::sleep(backoff.next_delay()).await;
        }
    }

    /// Asks who is at this address, and asks the agent whether to attach to it.
    async fn identify(
        &self,
        directory: &Directory,
        inbox: &mpsc::UnboundedSender<Input>,
    ) -> Result<(SentinelId, Option<Refusal>), tonic::Status> {
        let mut client = RaftClient::new(self.channel.clone());
        let hello = HelloRequest {
            introduction: directory.introduction_for(&self.name),
            ..HelloRequest::default()
        };
        let reply = tokio::time::timeout(OPEN_TIMEOUT, client.hello(hello)).await;
        let reply = reply.map_err(|_| tonic::Status::deadline_exceeded("timed out"))??.into_inner();
        // A sentinel's Raft id is the start of its ID.
        let id_of = |sentinel: &slotward_proto::raft::Sentinel| {
            Some(SentinelId(u64::from_be_bytes(*sentinel.id.first_chunk()?)))
        };
        let id = reply.sentinel.as_ref().and_then(id_of);
        let id = id.ok_or_else(|| tonic::Status::internal(ANONYMOUS))?;
        let identity = Identity {
            id,
            members: reply.members.iter().filter_map(id_of).collect(),
            generation: reply.term / GENERATION_STEP,
            group: reply.group,
        };
        let (verdict_tx, verdict) = oneshot::channel();
        drop(inbox.send(Input::Identified(Arc::clone(&self.name), identity, verdict_tx)));
        Ok((id, verdict.await.map_err(|_| tonic::Status::aborted("the node is stopping"))?))
    }

    /// Runs one stream to the sentinel `id` until it closes. Returns an error if it could not be
    /// opened.
    async fn run_stream(
        &self,
        id: SentinelId,
        member: Member,
        directory: &Arc<Directory>,
        inbox: &mpsc::UnboundedSender<Input>,
        lifeline: &mut Lifeline,
    ) -> Result<(), tonic::Status> {
        let (outbox, outgoing) = mpsc::channel::<NodeMessage>(OUTBOX_CAPACITY);
        outbox.try_send((&FromNode::Open(member)).into()).expect("the outbox is empty");
        let client = ControlClient::new(self.channel.clone());
        let mut client = client.max_decoding_message_size(TOPOLOGY_BYTES_MAX);
        let opening = client.attach(
            ReceiverStream::new(outgoing)
                .map(announcer(Arc::clone(&self.connector.keyring), Arc::clone(directory))),
        );
        let timed_out = |_| tonic::Status::deadline_exceeded("timed out");
        let reply = tokio::time::timeout(OPEN_TIMEOUT, opening).await.map_err(timed_out)??;
        let mut incoming = reply.into_inner();
        let welcome = tokio::time::timeout(OPEN_TIMEOUT, incoming.message());
        let decode = |mut message: SentinelMessage| {
            directory.on_report(&self.name, message.directory.take());
            FromSentinel::try_from(message)
        };
        let welcome = welcome.await.map_err(timed_out)??.map(decode);
        if !matches!(welcome, Some(Ok(FromSentinel::Welcome(welcomer))) if welcomer == id) {
            return Err(tonic::Status::internal(ANONYMOUS));
        }
        tracing::info!("connected to sentinel {}", self.name);
        let mut inbox_open =
            inbox.send(Input::StreamOpened(id, Arc::clone(&self.name), outbox)).is_ok();
        let mut topology = Arc::default();
        let mut renewal = pin!(lifeline.maintain(&self.lifeline_endpoint, &self.connector, member));
        while inbox_open {
            let received = tokio::select! {
                received = incoming.message() => received,
                () = &mut renewal => break,
            };
            let message = match received {
                Ok(Some(message)) => message,
                Err(status) if status.code() == tonic::Code::OutOfRange => {
                    tracing::error!(
                        "cannot receive from sentinel {}: {}",
                        self.name,
                        status.message()
                    );
                    break;
                }
                Ok(None) | Err(_) => break,
            };
            let message = match decode(message) {
                Ok(message) => message,
                Err(error) => {
                    tracing::warn!("sentinel {} sent an invalid message: {error}", self.name);
                    continue;
                }
            };
            // If a patch does not apply, reconnect to get the full topology.
            let Some(resolved) = message.resolve(&mut topology) else { break };
            inbox_open = inbox.send(Input::Event(NodeEvent::FromSentinel(id, resolved))).is_ok();
        }
        Ok(())
    }

    /// Fetches this sentinel's topology; `None` on error or timeout.
    pub(super) async fn topology(&self, timeout: Duration) -> Option<Topology> {
        let client = ControlClient::new(self.channel.clone());
        let mut client = client.max_decoding_message_size(TOPOLOGY_BYTES_MAX);
        let request = client.get_topology(GetTopologyRequest {});
        let reply = tokio::time::timeout(timeout, request).await.ok()?.ok()?;
        reply.into_inner().topology?.try_into().ok()
    }

    /// Fetches this sentinel's status document; `None` on error or timeout.
    async fn status(&self, timeout: Duration) -> Option<String> {
        let client = ControlClient::new(self.channel.clone());
        let mut client = client.max_decoding_message_size(TOPOLOGY_BYTES_MAX);
        let request = client.get_status(GetStatusRequest {});
        Some(tokio::time::timeout(timeout, request).await.ok()?.ok()?.into_inner().json)
    }

    /// Fetches this sentinel's cluster history; `None` on error or timeout.
    async fn history(&self, since_ms: u64, count: u64, timeout: Duration) -> Option<String> {
        let client = ControlClient::new(self.channel.clone());
        let mut client = client.max_decoding_message_size(TOPOLOGY_BYTES_MAX);
        let request = client.get_history(GetHistoryRequest { since_ms, count });
        Some(tokio::time::timeout(timeout, request).await.ok()?.ok()?.into_inner().json)
    }

    /// Proposes an entry through this sentinel on behalf of `by`. `None` guarantees that it had no
    /// effect.
    async fn propose(
        &self,
        Proposal { entry, by }: Proposal<'_>,
        timeout: Duration,
    ) -> Option<(Outcome, u64)> {
        use slotward_proto::control::propose_reply::Outcome as Reply;
        let bytes = entry.payload_len();
        let channel = if bytes > BULK_THRESHOLD_BYTES { &self.bulk_channel } else { &self.channel };
        let timeout = timeout + Duration::from_secs((bytes / BYTES_PER_SECOND) as u64);
        let mut client = ControlClient::new(channel.clone());
        let request = ProposeRequest {
            entry: Some(entry.into()),
            timeout_ms: timeout.as_millis() as u32,
            forwarded: false,
            by: by.to_owned(),
        };
        let timeout = timeout + Duration::from_millis(500);
        match tokio::time::timeout(timeout, client.propose(request)).await {
            Ok(Ok(reply)) => {
                let reply = reply.into_inner();
                let version = match reply.outcome {
                    Some(Reply::Applied(version)) => version,
                    _ => 0,
                };
                Some((Outcome::try_from(reply).unwrap_or(Outcome::Unknown), version))
            }
            Ok(Err(status)) if status.code() == tonic::Code::Unavailable => None,
            Ok(Err(_)) | Err(_) => Some((Outcome::Unknown, 0)),
        }
    }
}

/// Adds the node's address to the first message of a stream, and its keys to a later one whenever
/// they have changed.
fn announcer(
    keyring: Arc<Keyring>,
    directory: Arc<Directory>,
) -> impl FnMut(NodeMessage) -> NodeMessage {
    let mut is_open = false;
    let mut sent = None;
    move |mut message| {
        if !std::mem::replace(&mut is_open, true) {
            message.address = directory.own_address();
        } else if let Some(new) = keyring.announcement().filter(|new| sent.as_ref() != Some(new)) {
            let keys = new.keys.iter().map(|key| key.0.to_vec()).collect();
            message.auth = Some(AuthAnnouncement {
                serial: new.serial,
                is_restricted: new.is_restricted,
                keys,
            });
            sent = Some(new);
        }
        message
    }
}

/// A sentinel's status document.
pub(super) struct Status {
    pub(super) document: serde_json::Value,
    version: u64,
    /// Whether the sentinel can reach a leader and a majority.
    pub(super) has_quorum: bool,
}

/// Returns the status of the first sentinel with a quorum and a working disk, or else the one with
/// the newest topology.
pub(super) async fn status(sentinels: &[Sentinel]) -> Option<Status> {
    let mut newest: Option<Status> = None;
    for sentinel in sentinels {
        let Some(json) = sentinel.status(REQUEST_TIMEOUT).await else { continue };
        let Ok(document) = serde_json::from_str::<serde_json::Value>(&json) else { continue };
        let has_quorum = document["quorum"].as_bool().unwrap_or(!document["leader"].is_null());
        let status =
            Status { version: document["version"].as_u64().unwrap_or(0), document, has_quorum };
        if has_quorum && status.document["disk_stalled"] != true {
            return Some(status);
        }
        newest = newest.filter(|newest| newest.version >= status.version).or(Some(status));
    }
    newest
}

/// Requests that the first responsive sentinel rebuild the group from this topology.
///
/// # Errors
/// Returns the error reply.
pub(super) async fn rebuild(sentinels: &[Sentinel], topology: &Topology) -> Result<(), String> {
    for sentinel in sentinels {
        // Only one sentinel may receive the request, so skip unresponsive ones first.
        if sentinel.status(REQUEST_TIMEOUT).await.is_none() {
            continue;
        }
        let mut client = ControlClient::new(sentinel.bulk_channel.clone());
        let request = client.rebuild(RebuildRequest { topology: Some(topology.into()) });
        return match tokio::time::timeout(REBUILD_TIMEOUT, request).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(status)) if status.code() == tonic::Code::Unimplemented => Err(format!(
                "ERR the sentinel {} is too old to rebuild its group: upgrade it",
                sentinel.name
            )),
            Ok(Err(status)) => Err(format!("ERR the group was not rebuilt: {}", status.message())),
            Err(_) => Err(format!("ERR the sentinel {} did not reply in time", sentinel.name)),
        };
    }
    Err("NOQUORUM none of this node's sentinels answers: start them, with empty directories if \
        theirs are lost"
        .to_owned())
}

/// Returns the cluster history from the first sentinel that replies.
pub(super) async fn history(sentinels: &[Sentinel], since_ms: u64, count: u64) -> Option<String> {
    for sentinel in sentinels {
        if let Some(json) = sentinel.history(since_ms, count, REQUEST_TIMEOUT).await {
            return Some(json);
        }
    }
    None
}

/// An entry for the sentinels' log.
#[derive(Clone, Copy)]
pub(super) struct Proposal<'p> {
    pub(super) entry: &'p Entry,
    /// Who asked for it, for the cluster history.
    pub(super) by: &'p str,
}

impl<'p> Proposal<'p> {
    /// An entry that the node proposes on its own.
    pub(super) fn anonymous(entry: &'p Entry) -> Self {
        Proposal { entry, by: super::NO_REQUESTER }
    }
}

/// Proposes an entry through any responsive sentinel. Returns the outcome and, if applied, the
/// resulting topology version; `None` if no sentinel accepted it.
pub(super) async fn propose(
    sentinels: &[Sentinel],
    proposal: Proposal<'_>,
    timeout: Duration,
) -> Option<(Outcome, u64)> {
    for sentinel in sentinels {
        if let Some(outcome) = sentinel.propose(proposal, timeout).await {
            return Some(outcome);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sentinel_is_silent_until_it_answers_a_recent_heartbeat() {
        let (outbox, _inbox) = mpsc::channel(1);
        let mut stream = Stream::new("s:1".into(), outbox);
        stream.unacked = (1..=12).map(|seq| (seq, Instant::now())).collect();
        stream.on_ack(1);
        assert!(stream.is_silent());
        stream.on_ack(9);
        assert!(!stream.is_silent());
    }

    #[test]
    fn round_trip_is_the_fastest_sample() {
        let (outbox, _inbox) = mpsc::channel(1);
        let mut stream = Stream::new("s:1".into(), outbox);
        let began = Instant::now();
        let ago = |ms| began - Duration::from_millis(ms);
        stream.unacked = [(1, ago(900)), (2, ago(400)), (3, ago(300)), (4, ago(100))].into();
        stream.on_ack(1);
        stream.on_ack(3);
        stream.on_ack(2);
        let fastest = *stream.round_trips.iter().min().unwrap();
        assert!((began - ago(300)..=ago(300).elapsed()).contains(&fastest), "{fastest:?}");
        assert_eq!(stream.round_trips.len(), 2, "an out-of-order reply is ignored");
        assert_eq!(stream.unacked.len(), 1, "the last is still in flight");
    }
}
