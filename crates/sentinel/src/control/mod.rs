//! The control task, which monitors the nodes. It owns the [`SentinelMachine`], with one inbox and
//! no lock.
//!
//! It only feeds events to the state machine and executes the effects. Its thread never blocks on
//! disk, so heartbeats are acknowledged while the Raft log is fsynced.
//!
//! **Invariant:** a topology reaches the machine before the outcome of the proposal that made it.

mod clock;
mod notes;
mod peers;
mod propose;
mod reached;
mod revocations;
mod seats;
mod service;
mod strangers;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use slotward_failover::{
    ClusterEvent, Entry, EventKind, FailoverRequest, NodeStatus, ProposalId, SentinelConfig,
    SentinelEffect, SentinelEvent, SentinelId, SentinelMachine, StreamId, ToNode,
};
use slotward_proto::control::SentinelMessage;
use slotward_proto::{FromSentinel, InvalidMessage};
use slotward_topology::{Features, Health, Timing, Topology};
use slotward_types::{Incarnation, Millis, NodeId};
use tokio::net::TcpStream;
use tokio::sync::{broadcast, mpsc, oneshot};
use tokio::time::{Instant, timeout};

use crate::raft::{ClusterHistory, Group, GroupId, RaftId, Status, history_entry};

pub(crate) use clock::now;
use notes::{Leader, Notes};
pub(crate) use peers::Peers;
pub(crate) use revocations::Revocations;
pub use revocations::RevocationsError;
pub(crate) use seats::assign as assign_seats;
pub(crate) use service::ControlService;
pub(crate) use strangers::forget_strangers;

/// Tick interval just after a stream has closed.
const TICK_FAST: Duration = Duration::from_millis(10);
/// Duration of fast ticking after a stream closes.
const FAST_FOR: Duration = Duration::from_secs(3);
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_TIMING: Millis = Millis(1000);
const INBOX: usize = 4096;
/// Maximum number of messages queued for a node before its stream is closed.
const OUTBOX: usize = 256;
const EVENTS: usize = 4096;

/// A message for subscribers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Published {
    /// `+sdown`, `+switch-master`…
    pub(crate) channel: &'static str,
    /// The payload.
    pub(crate) message: String,
}

/// A snapshot of the sentinel's state.
#[derive(Debug, Clone)]
pub(crate) struct SentinelView {
    /// The current topology.
    pub(crate) topology: Arc<Topology>,
    /// The observed status of each node.
    pub(crate) nodes: BTreeMap<NodeId, NodeStatus>,
    /// Node health, for `CLUSTER` replies.
    pub(crate) health: Health,
    /// The Raft group's status.
    pub(crate) group: Status,
    /// The features that all members support.
    pub(crate) features: Features,
    /// How the gRPC port is protected.
    pub(crate) authentication: &'static str,
    /// The group's name, once this sentinel belongs to one.
    pub(crate) name: Option<GroupId>,
    /// For each peer, the time since its last reply and whether it is considered down.
    pub(crate) silence: BTreeMap<RaftId, (Duration, bool)>,
    /// The cluster history.
    pub(crate) history: Arc<ClusterHistory>,
    /// Locally observed events, while the group cannot commit them.
    pub(crate) fresh: Vec<ClusterEvent>,
}

impl SentinelView {
    /// Whether the leader and a majority of the voters are reachable. Having a leader is not
    /// enough: a partitioned leader still considers itself the leader.
    pub(crate) fn can_decide(&self) -> bool {
        let is_down = |id: &RaftId| self.silence.get(id).is_some_and(|(_, down)| *down);
        let heard = self.group.voters.iter().filter(|id| !is_down(id)).count();
        self.group.leader.is_some_and(|id| !is_down(&id)) && heard > self.group.voters.len() / 2
    }
}

/// A message to the control task.
enum Message {
    Event(SentinelEvent),
    Opened {
        stream: StreamId,
        node: slotward_topology::Member,
        outbox: Outbox,
        /// Receives whether the stream was accepted.
        accepted: oneshot::Sender<bool>,
    },
    SentinelView(oneshot::Sender<SentinelView>),
    ForgetSilent,
    Timing(Timing),
    Propose(Entry, oneshot::Sender<Result<(), String>>),
    /// An event for the cluster history.
    Note(ClusterEvent),
    /// Whether the proposed history events were committed.
    Noted(bool),
    /// The requester of the change that produced this topology version.
    AskedBy(u64, String),
}

type Outbox = mpsc::Sender<Result<SentinelMessage, tonic::Status>>;

/// A cloneable handle to the control task.
#[derive(Clone)]
pub(crate) struct Control {
    inbox: mpsc::Sender<Message>,
    events: broadcast::Sender<Arc<Published>>,
}

/// The receiving end of [`Control`].
pub(crate) struct Inbox {
    messages: mpsc::Receiver<Message>,
}

impl Control {
    /// Creates a handle and the task's inbox.
    pub(crate) fn new() -> (Control, Inbox) {
        let (inbox, messages) = mpsc::channel(INBOX);
        let (events, _) = broadcast::channel(EVENTS);
        (Control { inbox, events }, Inbox { messages })
    }

    /// Returns a snapshot of the sentinel's state, or `None` during shutdown.
    pub(crate) async fn view(&self) -> Option<SentinelView> {
        let (reply, view) = oneshot::channel();
        self.inbox.send(Message::SentinelView(reply)).await.ok()?;
        view.await.ok()
    }

    /// Requests a manual failover, as `SENTINEL FAILOVER` does.
    pub(crate) async fn fail_over(&self, request: FailoverRequest) {
        self.tell(SentinelEvent::FailoverWished(request)).await;
    }

    /// Removes unreachable sentinels from the group, if this one is the leader.
    pub(crate) async fn forget_silent(&self) {
        // Fails only when the task has ended.
        let _ = self.inbox.send(Message::ForgetSilent).await;
    }

    /// Proposes an entry, forwarding it to the leader if needed.
    ///
    /// # Errors
    /// The error reply, if the entry was not applied or its outcome is unknown.
    pub(crate) async fn propose(&self, entry: Entry) -> Result<(), String> {
        let (reply, outcome) = oneshot::channel();
        let stopping = || "ERR this sentinel is stopping".to_owned();
        let sent = self.inbox.send(Message::Propose(entry, reply)).await;
        sent.map_err(|_| stopping())?;
        outcome.await.map_err(|_| stopping())?
    }

    /// Records an event in the cluster history. Drops it if the inbox is full.
    pub(crate) fn note(&self, event: ClusterEvent) {
        let _ = self.inbox.try_send(Message::Note(event));
    }

    /// Records the requester of the change that produced `version`.
    pub(crate) async fn asked_by(&self, version: u64, by: String) {
        // Fails only when the task has ended.
        let _ = self.inbox.send(Message::AskedBy(version, by)).await;
    }

    /// Sets the timing that this sentinel proposes whenever it is the leader.
    pub(crate) async fn set_timing(&self, timing: Timing) {
        // Fails only when the task has ended.
        let _ = self.inbox.send(Message::Timing(timing)).await;
    }

    /// Subscribes to all future events.
    pub(crate) fn subscribe(&self) -> broadcast::Receiver<Arc<Published>> {
        self.events.subscribe()
    }

    /// Logs an event and publishes it to subscribers.
    pub(crate) fn publish(&self, channel: &'static str, message: String) {
        tracing::info!("{channel} {message}");
        // There may be no subscribers.
        let _ = self.events.send(Arc::new(Published { channel, message }));
    }

    async fn tell(&self, event: SentinelEvent) {
        // Fails only when the task has ended.
        let _ = self.inbox.send(Message::Event(event)).await;
    }
}

/// The resources that the task needs to execute effects.
pub(crate) struct Watch {
    /// Guards the gRPC port.
    pub(crate) auth: Arc<crate::auth::Authenticator>,
    pub(crate) control: Control,
    pub(crate) group: Group,
    pub(crate) peers: Peers,
    pub(crate) revocations: Revocations,
    /// The timing to propose when this sentinel is the leader.
    pub(crate) timing: Option<Timing>,
}

/// The task's own state.
struct Task {
    watch: Watch,
    machine: SentinelMachine,
    /// The open stream of each node.
    streams: BTreeMap<NodeId, Stream>,
    news: News,
    effects: Vec<SentinelEffect>,
    notes: Notes,
    fast_until: Millis,
    /// Whether this sentinel is a voter.
    votes: bool,
    /// The group's features, as last reported to the state machine.
    features: Features,
    /// The last logged leader.
    leader: Option<RaftId>,
    /// Earliest time to propose the configured timing again.
    timing_at: Millis,
}

/// Caches the last topology delta, since most nodes are at the same version.
#[derive(Default)]
struct News {
    versions: Option<(u64, u64)>,
    message: SentinelMessage,
}

impl News {
    fn of(&mut self, told: Option<&Topology>, topology: &Arc<Topology>) -> SentinelMessage {
        let Some(told) = told.filter(|told| told.version <= topology.version) else {
            let whole = ToNode::Topology(Arc::clone(topology));
            return (&FromSentinel::Says(whole)).into();
        };
        let versions = Some((told.version, topology.version));
        if self.versions != versions {
            self.message = (&FromSentinel::Changes(Box::new(topology.since(told)))).into();
            self.versions = versions;
        }
        self.message.clone()
    }
}

struct Stream {
    id: StreamId,
    run: Incarnation,
    outbox: Outbox,
    /// The last topology sent on this stream.
    told: Option<Arc<Topology>>,
}

/// Runs until its thread ends.
pub(crate) async fn run(
    watch: Watch,
    mut inbox: Inbox,
    topology: Arc<Topology>,
    mut applied: mpsc::UnboundedReceiver<Arc<Topology>>,
) {
    let config = SentinelConfig {
        id: SentinelId(watch.group.raft_id()),
        revoked: watch.revocations.initial(),
        reached: watch.revocations.initially_reached(),
        topology,
        log_end: watch.group.log_end(),
    };
    let now = clock::now();
    let mut task = Task {
        machine: SentinelMachine::new(now, config),
        streams: BTreeMap::new(),
        news: News::default(),
        effects: Vec::new(),
        notes: Notes::default(),
        fast_until: now,
        votes: false,
        features: Features::NONE,
        leader: None,
        timing_at: now,
        watch,
    };
    let mut status = task.watch.group.watch();
    status.mark_changed();
    let mut ticked = Instant::now();
    loop {
        tokio::select! {
                    // The topologies first: see the invariant above.
                    biased;
                    Some(topology) = applied.recv() => task.step(SentinelEvent::Applied(topology)),
                    Ok(()) = status.changed() => {
                        let status = status.borrow_and_update().clone();
                        task.on_status(&status);
                    }
                    message = inbox.messages.recv() => match message {
                        Some(message) => task.on_message(message),
                        None => return,
                    },
                    () = tokio::time::sleep_until(ticked + task.pause()) => {
                        ticked = Instant::now();
                        task.step(SentinelEvent::Tick);
        task.update_features();
                        task.put_timing_in_force(clock::now());
                        task.write_notes();
                    }
                }
    }
}

impl Task {
    /// Returns the current tick interval.
    fn pause(&self) -> Duration {
        let heartbeat = Duration::from_millis(self.machine.topology().timing.heartbeat.0);
        match (clock::now() < self.fast_until, self.votes) {
            (true, _) => TICK_FAST,
            (false, true) => heartbeat / 4,
            // No decision depends on a non-voter.
            (false, false) => heartbeat,
        }
    }

    fn on_message(&mut self, message: Message) {
        match message {
            Message::Event(event) => {
                if let SentinelEvent::StreamClosed(stream) = &event {
                    self.on_closed(*stream);
                }
                self.step(event);
            }
            Message::Opened { stream, node, outbox, accepted } => {
                let is_clone = self.machine.hears_other_run(clock::now(), node);
                // The node may have gone.
                if accepted.send(!is_clone).is_err() || is_clone {
                    return;
                }
                let open = self.streams.get(&node.node);
                // An old incarnation must not replace the current one. Dropping its outbox closes
                // its stream.
                if open.is_none_or(|open| open.run <= node.incarnation) {
                    let run = node.incarnation;
                    let open = Stream { id: stream, run, outbox, told: None };
                    self.streams.insert(node.node, open);
                    self.step(SentinelEvent::StreamOpened(stream, node));
                }
            }
            Message::ForgetSilent => self.forget_silent(),
            Message::Timing(timing) => self.watch.timing = Some(timing),
            Message::Propose(entry, reply) => {
                let (group, peers) = (self.watch.group.clone(), self.watch.peers.clone());
                tokio::spawn(async move {
                    let limit = PROPOSE_TIMEOUT;
                    let said = propose::anywhere(&group, &peers, (entry, ""), limit, false).await;
                    // The caller may be gone.
                    let _ = reply.send(propose::for_client(said));
                });
            }
            Message::Note(event) => self.notes.add(clock::now(), event),
            Message::Noted(is_kept) => self.notes.on_proposed(is_kept),
            Message::AskedBy(version, by) => self.notes.attribute(version, &by),
            Message::SentinelView(reply) => {
                // The caller may be gone.
                let _ = reply.send(self.view());
            }
        }
    }

    fn update_features(&mut self) {
        let features = self.watch.group.features();
        if std::mem::replace(&mut self.features, features) != features {
            self.step(SentinelEvent::Features(features));
        }
    }

    fn forget_silent(&self) {
        let (group, peers) = (self.watch.group.clone(), &self.watch.peers);
        let status = group.status();
        let silent: BTreeSet<RaftId> =
            status.members.keys().copied().filter(|id| peers.silence(*id).1).collect();
        if !status.leading || silent.is_empty() {
            return;
        }
        tokio::spawn(async move {
            match timeout(PROPOSE_TIMEOUT, group.expel(silent)).await {
                Ok(Ok(())) => {}
                Ok(Err(error)) => tracing::warn!("cannot remove unreachable sentinels: {error}"),
                Err(_) => {
                    tracing::warn!("cannot remove unreachable sentinels: no majority is reachable")
                }
            }
        });
    }

    fn on_closed(&mut self, stream: StreamId) {
        self.streams.retain(|_, open| open.id != stream);
        self.fast_until = clock::now() + Millis(FAST_FOR.as_millis() as u64);
    }

    fn on_status(&mut self, status: &Status) {
        let leader = status.leader.map(SentinelId);
        self.votes = status.voters.contains(&self.watch.group.raft_id());
        let voters: BTreeSet<SentinelId> = status.voters.iter().copied().map(SentinelId).collect();
        if self.leader != status.leader {
            self.leader = status.leader;
            let address = status.leader.and_then(|leader| status.members.get(&leader));
            match address {
                _ if status.leading => {
                    tracing::info!(term = status.term, "this sentinel now leads the group");
                    let resp = &self.watch.group.me().resp;
                    let text = format!("sentinel {resp} became leader in term {}", status.term);
                    let event = ClusterEvent::new(EventKind::Leader, text).at(resp);
                    self.notes.add(clock::now(), event);
                }
                Some(leader) => {
                    tracing::info!(term = status.term, "this sentinel now follows {}", leader.resp)
                }
                None => tracing::info!(term = status.term, "no known leader"),
            }
        }
        self.step(SentinelEvent::Leader { leader, voters });
    }

    /// As leader, proposes the configured timing if it is not in effect.
    fn put_timing_in_force(&mut self, now: Millis) {
        let Some(timing) = self.watch.timing.clone() else { return };
        let leads = self.leader == Some(self.watch.group.raft_id());
        if !leads || now < self.timing_at || self.machine.topology().timing == timing {
            return;
        }
        self.timing_at = now + RETRY_TIMING;
        let group = self.watch.group.clone();
        tokio::spawn(async move {
            match group.propose(Entry::SetTiming(timing), PROPOSE_TIMEOUT).await {
                Ok(Ok(_)) => tracing::info!("timing settings applied"),
                Ok(Err(why)) => tracing::warn!("timing settings rejected: {why}"),
                Err(why) => tracing::warn!("cannot apply timing settings: {why}"),
            }
        });
    }

    /// As leader, proposes the pending history events.
    fn write_notes(&mut self) {
        let leader = match self.leader {
            Some(id) if id == self.watch.group.raft_id() => Leader::Me,
            Some(_) => Leader::Another,
            None => Leader::Nobody,
        };
        let (group, control) = (self.watch.group.clone(), self.watch.control.clone());
        let Some(events) = self.notes.due(clock::now(), leader, || group.history()) else { return };
        tokio::spawn(async move {
            let outcome = group.propose(history_entry(&events), PROPOSE_TIMEOUT).await;
            // Fails only when the task has ended.
            let _ = control.inbox.send(Message::Noted(outcome.is_ok())).await;
        });
    }

    fn step(&mut self, event: SentinelEvent) {
        let mut effects = std::mem::take(&mut self.effects);
        self.machine.step(clock::now(), event, &mut effects);
        effects.drain(..).for_each(|effect| self.perform(effect));
        self.effects = effects;
    }

    /// Starts executing an effect. Never blocks.
    fn perform(&mut self, effect: SentinelEffect) {
        let control = self.watch.control.clone();
        match effect {
            SentinelEffect::Persist(id, revoked) => self.watch.revocations.write(id, revoked),
            SentinelEffect::Remember(reached) => self.watch.revocations.remember(reached),
            SentinelEffect::ToNode(node, message) => self.send(node, message),
            SentinelEffect::ToPeer(peer, message) => {
                self.watch.peers.tell(&self.watch.group, peer, message);
            }
            SentinelEffect::Propose(id, entry) => self.propose(id, entry),
            SentinelEffect::Probe { node, host, port } => {
                let limit = Duration::from_millis(self.machine.reconnect_wait(node).0);
                tokio::spawn(async move {
                    let reached = probe(&host, port, limit).await;
                    control.tell(SentinelEvent::Probed(node, reached)).await;
                });
            }
            SentinelEffect::Publish { channel, message } => control.publish(channel, message),
            SentinelEffect::Note(event) => self.notes.add(clock::now(), event),
        }
    }

    fn send(&mut self, node: NodeId, message: ToNode) {
        let Some(stream) = self.streams.get_mut(&node) else { return };
        let message = match message {
            ToNode::Topology(topology) => {
                let told = stream.told.replace(Arc::clone(&topology));
                self.news.of(told.as_deref(), &topology)
            }
            message => SentinelMessage::from(&FromSentinel::Says(message)),
        };
        if let Err(mpsc::error::TrySendError::Full(_)) = stream.outbox.try_send(Ok(message)) {
            // A topology or command must not be dropped. Closing the stream makes the node
            // reconnect and receive the current state.
            tracing::warn!(%node, "node reads too slowly; closing its stream");
            self.streams.remove(&node);
        }
    }

    fn propose(&self, id: ProposalId, entry: Entry) {
        let (group, control) = (self.watch.group.clone(), self.watch.control.clone());
        tokio::spawn(async move {
            let outcome = propose::outcome(group.propose(entry, PROPOSE_TIMEOUT).await);
            control.tell(SentinelEvent::Proposed(id, outcome)).await;
        });
    }

    fn view(&self) -> SentinelView {
        let now = clock::now();
        let topology = Arc::clone(self.machine.topology());
        let status = |&node: &NodeId| Some((node, self.machine.status(now, node)?));
        let group = self.watch.group.status();
        let silence = |&id: &RaftId| (id, self.watch.peers.silence(id));
        let mut view = SentinelView {
            silence: group.members.keys().map(silence).collect(),
            history: self.watch.group.history(),
            fresh: Vec::new(),
            nodes: topology.nodes.keys().filter_map(status).collect(),
            health: self.machine.health(),
            group,
            features: self.features,
            authentication: self.watch.auth.status(),
            name: self.watch.group.name(),
            topology,
        };
        if !view.can_decide() {
            view.fresh = self.notes.fresh();
        }
        view
    }
}

/// Whether a TCP connection to the address succeeds within `limit`.
async fn probe(host: &str, port: u16, limit: Duration) -> bool {
    let host = host.trim_start_matches('[').trim_end_matches(']');
    matches!(timeout(limit, TcpStream::connect((host, port))).await, Ok(Ok(_)))
}

/// Logs an invalid message from a peer and converts the error to a gRPC status.
fn refused(error: InvalidMessage) -> tonic::Status {
    tracing::warn!("invalid message: {error}");
    error.into()
}
