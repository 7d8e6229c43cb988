//! The gRPC control service: node streams, proposals and peer messages.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use slotward_failover::{Entry, SentinelEvent, SentinelId, StreamId, ToSentinel};
use slotward_net::Dialled;
use slotward_proto::control::control_server::Control as Service;
use slotward_proto::control::propose_reply::Outcome;
use slotward_proto::control::{
    GetHistoryReply, GetHistoryRequest, GetStatusReply, GetStatusRequest, GetTopologyReply,
    GetTopologyRequest, NodeMessage, PeerEnvelope, ProposeReply, ProposeRequest, RebuildReply,
    RebuildRequest, SentinelMessage, TellReply, Welcome,
};
use slotward_proto::{FromNode, FromSentinel};
use slotward_topology::Topology;
use slotward_types::Millis;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::codegen::BoxStream;
use tonic::{Request, Response, Status, Streaming};

use super::directory::DirectorySender;
use super::lifelines::OpenLifeline;
use super::{
    Control, Message, OUTBOX_CAPACITY, PROPOSE_TIMEOUT, Peers, SentinelView, invalid_message,
    propose,
};
use crate::auth::Authenticator;
use crate::raft::{Group, Member};
use crate::status;

const OPEN_TIMEOUT: Duration = Duration::from_secs(5);
/// Time allowed for a follower to apply a committed entry.
const APPLY_WAIT: Duration = Duration::from_millis(500);
const PROPOSE_TIMEOUT_MAX: Duration = Duration::from_secs(30);
/// Cap on reported round-trip times. Higher values indicate queueing, not distance.
const ROUND_TRIP_MS_MAX: u32 = 1000;
/// Maximum length of a requester's name. Longer names are truncated.
const REQUESTER_CHARS_MAX: usize = 200;

/// Handles control requests from nodes and other sentinels.
#[derive(Clone)]
pub(crate) struct ControlService {
    control: Control,
    group: Group,
    peers: Peers,
    me: Member,
    auth: Arc<Authenticator>,
    next_stream_id: Arc<AtomicU64>,
}

impl ControlService {
    /// Creates the service for this control task and Raft member.
    pub(crate) fn new(
        control: Control,
        group: Group,
        peers: Peers,
        auth: Arc<Authenticator>,
    ) -> Self {
        let me = group.me().clone();
        ControlService { control, group, peers, me, auth, next_stream_id: Arc::default() }
    }

    /// Whether the group needs no rebuild: it commits an entry that this sentinel applies, and its
    /// topology is not behind the node's. A responsive leader is not enough: it may have a restored
    /// log.
    async fn is_healthy(&self, node_topology: &Topology) -> bool {
        let no_events = (Entry::no_op(), "");
        let applied = self.group.applied_index();
        let reply =
            propose::submit(&self.group, &self.peers, no_events, PROPOSE_TIMEOUT, false).await;
        let Ok(ProposeReply { outcome: Some(Outcome::Applied(leader_version)) }) = reply else {
            return false;
        };
        tokio::time::sleep(APPLY_WAIT).await;
        let is_current = |view: SentinelView| {
            leader_version >= node_topology.version && !view.topology.is_behind(node_topology)
        };
        self.group.applied_index() > applied && self.control.view().await.is_some_and(is_current)
    }
}

#[tonic::async_trait]
impl Service for ControlService {
    type AttachStream = BoxStream<SentinelMessage>;

    async fn attach(
        &self,
        request: Request<Streaming<NodeMessage>>,
    ) -> Result<Response<Self::AttachStream>, Status> {
        let peer: Option<Arc<slotward_auth::Peer>> = request.extensions().get().cloned();
        let mut incoming = request.into_inner();
        let mut first = timeout(OPEN_TIMEOUT, incoming.message())
            .await
            .map_err(|_| Status::deadline_exceeded("timed out waiting for the first message"))??
            .ok_or_else(|| {
                Status::invalid_argument("the stream closed before the first message")
            })?;
        let reported = first.address.take().zip(peer.as_ref().map(|peer| peer.ip));
        let FromNode::Open(node) = FromNode::try_from(first).map_err(invalid_message)? else {
            return Err(Status::invalid_argument("the first message must identify the node"));
        };
        let stream = StreamId(self.next_stream_id.fetch_add(1, Ordering::Relaxed));
        let (outbox, outgoing) = mpsc::channel(OUTBOX_CAPACITY);
        let welcome = FromSentinel::Welcome(SentinelId(self.group.raft_id()));
        outbox.try_send(Ok((&welcome).into())).expect("the outbox is empty");
        let (accepted, is_accepted) = oneshot::channel();
        let opened = Message::Opened { stream, node, outbox, accepted };
        let stopping = |_| Status::unavailable("this sentinel is stopping");
        self.control.inbox.send(opened).await.map_err(stopping)?;
        if is_accepted.await == Ok(false) {
            return Err(Status::already_exists(format!(
                "another process is running as node {}",
                node.node
            )));
        }
        self.auth.on_attached(stream, node.node, peer);
        slotward_tasks::spawn(forward_node_messages(
            self.control.clone(),
            Arc::clone(&self.auth),
            stream,
            incoming,
        ));
        let mut directory = DirectorySender::new(self.group.clone(), reported);
        let outgoing = ReceiverStream::new(outgoing).map(move |mut message: Result<_, Status>| {
            message.iter_mut().for_each(|message| directory.attach_to(message));
            message
        });
        Ok(Response::new(Box::pin(outgoing)))
    }

    type LifelineStream = BoxStream<Welcome>;

    async fn lifeline(
        &self,
        request: Request<slotward_proto::control::Member>,
    ) -> Result<Response<Self::LifelineStream>, Status> {
        let peer: Option<Arc<slotward_auth::Peer>> = request.extensions().get().cloned();
        let header = request.metadata().get(Dialled::HEADER);
        let dialled = header.and_then(|value| Dialled::parse(value.to_str().ok()?));
        let syn = peer.as_ref().and_then(|peer| peer.syn);
        let is_direct = syn.zip(dialled).is_some_and(|(syn, dialled)| syn.is_from(dialled));
        let of = request.into_inner().try_into().map_err(invalid_message)?;
        let id = StreamId(self.next_stream_id.fetch_add(1, Ordering::Relaxed));
        let (call, replies) = mpsc::channel(1);
        let (is_alive, ended) = oneshot::channel::<()>();
        let inbox = self.control.inbox.clone();
        // One task sends both, so they arrive in order. They fail only when the sentinel stops.
        slotward_tasks::spawn(async move {
            let _ =
                inbox.send(Message::LifelineOpened(of, OpenLifeline { id, call, is_direct })).await;
            let _ = ended.await;
            let was_idle = peer.is_some_and(|peer| peer.has_closed_idle());
            let _ = inbox.send(Message::LifelineClosed { id, of, was_idle }).await;
        });
        // The server drops the replies when the connection closes.
        let replies = ReceiverStream::new(replies).map(move |reply| {
            let _held = &is_alive;
            reply
        });
        Ok(Response::new(Box::pin(replies)))
    }

    async fn propose(
        &self,
        request: Request<ProposeRequest>,
    ) -> Result<Response<ProposeReply>, Status> {
        let request = request.into_inner();
        let entry =
            request.entry.ok_or_else(|| Status::invalid_argument("the entry is missing"))?;
        let entry = Entry::try_from(entry).map_err(invalid_message)?;
        let limit = match request.timeout_ms {
            0 => PROPOSE_TIMEOUT,
            limit => Duration::from_millis(limit.into()).min(PROPOSE_TIMEOUT_MAX),
        };
        let by: String = request.by.chars().take(REQUESTER_CHARS_MAX).collect();
        let group = &self.group;
        let peers = &self.peers;
        let reply = propose::submit(group, peers, (entry, &by), limit, request.forwarded).await?;
        if let Some(Outcome::Applied(version)) = reply.outcome
            && !by.is_empty()
        {
            self.control.record_requester(version, by).await;
        }
        Ok(Response::new(reply))
    }

    async fn get_topology(
        &self,
        _request: Request<GetTopologyRequest>,
    ) -> Result<Response<GetTopologyReply>, Status> {
        let view = self.control.view().await;
        let view = view.ok_or_else(|| Status::unavailable("this sentinel is stopping"))?;
        let topology = Some(view.topology.as_ref().into());
        Ok(Response::new(GetTopologyReply { topology }))
    }

    async fn get_status(
        &self,
        _request: Request<GetStatusRequest>,
    ) -> Result<Response<GetStatusReply>, Status> {
        let view = self.control.view().await;
        let view = view.ok_or_else(|| Status::unavailable("this sentinel is stopping"))?;
        Ok(Response::new(GetStatusReply { json: status::json(&self.me, &view) }))
    }

    async fn get_history(
        &self,
        request: Request<GetHistoryRequest>,
    ) -> Result<Response<GetHistoryReply>, Status> {
        let GetHistoryRequest { since_ms, count } = request.into_inner();
        let view = self.control.view().await;
        let view = view.ok_or_else(|| Status::unavailable("this sentinel is stopping"))?;
        let count = usize::try_from(count).unwrap_or(usize::MAX);
        let json = view.history.json(&view.uncommitted_events, since_ms, count);
        Ok(Response::new(GetHistoryReply { json }))
    }

    async fn rebuild(
        &self,
        request: Request<RebuildRequest>,
    ) -> Result<Response<RebuildReply>, Status> {
        let topology = request.into_inner().topology;
        let topology =
            topology.ok_or_else(|| Status::invalid_argument("the topology is missing"))?;
        let topology = Topology::try_from(topology).map_err(invalid_message)?;
        if self.is_healthy(&topology).await {
            return Err(Status::failed_precondition(
                "the sentinels have a majority and a current topology",
            ));
        }
        self.group.rebuild(topology).await?;
        Ok(Response::new(RebuildReply {}))
    }

    async fn tell(&self, request: Request<PeerEnvelope>) -> Result<Response<TellReply>, Status> {
        let envelope = request.into_inner();
        if envelope.to != self.group.raft_id() {
            return Err(Status::failed_precondition(
                "this address now belongs to another sentinel",
            ));
        }
        if !self.group.status().members.contains_key(&envelope.from) {
            return Err(Status::permission_denied("not a member of this group"));
        }
        let message =
            envelope.message.ok_or_else(|| Status::invalid_argument("the message is missing"))?;
        let message = message.try_into().map_err(invalid_message)?;
        self.control.send_event(SentinelEvent::FromPeer(SentinelId(envelope.from), message)).await;
        Ok(Response::new(TellReply {}))
    }
}

/// Forwards the node's messages until its stream closes. Reporting the close immediately is the
/// fast path of failure detection.
async fn forward_node_messages(
    control: Control,
    auth: Arc<Authenticator>,
    stream: StreamId,
    mut incoming: Streaming<NodeMessage>,
) {
    let mut rtt_ms = 0;
    let mut is_too_old = false;
    loop {
        let mut message = match incoming.message().await {
            Ok(Some(message)) => message,
            Ok(None) | Err(_) => break,
        };
        if let Some(announcement) = message.auth.take() {
            auth.on_announcement(stream, announcement);
        }
        if message.round_trip_ms != rtt_ms {
            rtt_ms = message.round_trip_ms;
            let rtt = Millis(rtt_ms.min(ROUND_TRIP_MS_MAX).into());
            control.send_event(SentinelEvent::RoundTrip(stream, rtt)).await;
        }
        match FromNode::try_from(message) {
            // It counts as down, and is never promoted. Closing the stream would only make it reconnect.
            Ok(FromNode::Protocol(_)) if is_too_old => {}
            Ok(FromNode::Protocol(ToSentinel::Heartbeat(beat)))
                if let Err(error) = beat.features.check_version() =>
            {
                tracing::error!("ignoring node {}: {error}", beat.from.node);
                is_too_old = true;
            }
            Ok(FromNode::Protocol(message)) => {
                control.send_event(SentinelEvent::FromNode(stream, message)).await;
            }
            Ok(FromNode::Open(_)) => break,
            Err(error) => {
                invalid_message(error);
                break;
            }
        }
    }
    auth.on_closed(stream);
    control.send_event(SentinelEvent::StreamClosed(stream)).await;
}
