//! The control task, which monitors the nodes. It owns the [`SentinelMachine`], with one inbox and
//! no lock.
//!
//! It only feeds events to the state machine and executes the effects. Its thread never blocks on
//! disk, so heartbeats are acknowledged while the Raft log is fsynced.
//!
//! **Invariant:** the state machine receives a new topology before the outcome of the proposal that
//! produced it.

mod announcer;
mod clock;
mod departed;
mod directory;
mod handover;
mod lifelines;
mod master_offsets;
mod peers;
mod pending_events;
mod propose;
mod revocations;
mod service;
mod views;
mod voters;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use slotward_failover::{
    ClusterEvent, Entry, EventKind, FailoverRequest, Fencing, NodeStatus, ProposalId,
    SentinelConfig, SentinelEffect, SentinelEvent, SentinelId, SentinelMachine, StreamId, ToNode,
    ToSentinel,
};
use slotward_proto::control::{SentinelMessage, Welcome};
use slotward_proto::{FromSentinel, InvalidMessage};
use slotward_tasks::{Timer, tick_after};
use slotward_topology::{Deployment, Features, Health, ShardId, Timing, Topology};
use slotward_types::{Incarnation, Millis, NodeId};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::events::Events;
use crate::raft::{ClusterHistory, Group, GroupId, RaftId, Status, history_entry};

pub(crate) use clock::now;
pub(crate) use departed::{forget_departed_nodes, forget_retired_sentinels};
pub(crate) use peers::Peers;
use pending_events::{Leader, PendingEvents};
pub(crate) use revocations::Revocations;
pub use revocations::RevocationsError;
pub(crate) use service::ControlService;
pub(crate) use voters::assign as assign_voters;

/// Tick interval just after a stream has closed.
const TICK_FAST: Duration = Duration::from_millis(10);
/// Duration of fast ticking after a stream closes.
const FAST_TICK_PERIOD: Duration = Duration::from_secs(3);
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(3);
/// The interval between attempts to commit an entry that verifies the majority.
const NO_OP_INTERVAL: Duration = Duration::from_millis(500);
const TIMING_RETRY_INTERVAL: Millis = Millis(1000);
const INBOX_CAPACITY: usize = 4096;
/// Maximum number of messages queued for a node before its stream is closed.
const OUTBOX_CAPACITY: usize = 256;

/// A snapshot of the sentinel's state.
#[derive(Debug, Clone)]
pub(crate) struct SentinelView {
    /// The current topology.
    pub(crate) topology: Arc<Topology>,
    /// The observed status of each node.
    pub(crate) nodes: BTreeMap<NodeId, NodeStatus>,
    /// For each shard, whether its master could be stopped for a forced promotion.
    pub(crate) fencing: BTreeMap<ShardId, Fencing>,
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
    pub(crate) liveness: BTreeMap<RaftId, (Duration, bool)>,
    /// The zones that the sentinels have announced.
    pub(crate) zones: BTreeMap<RaftId, String>,
    /// The ports for TLS clients that the sentinels have announced.
    pub(crate) tls_ports: BTreeMap<RaftId, u16>,
    /// The connected nodes that ignore this topology, each with the version of its own.
    pub(crate) nodes_ahead: BTreeMap<NodeId, u64>,
    /// The hosts that clients cannot reach by name yet.
    pub(crate) stale_hosts: BTreeSet<String>,
    /// The peers that have reached this process.
    pub(crate) greeted_by: BTreeSet<RaftId>,
    /// The cluster history.
    pub(crate) history: Arc<ClusterHistory>,
    /// Locally observed events, while the group cannot commit them.
    pub(crate) uncommitted_events: Vec<ClusterEvent>,
}

impl SentinelView {
    /// Whether the leader and a majority of the voters are reachable. Having a leader is not
    /// enough: a partitioned leader still considers itself the leader.
    pub(crate) fn has_quorum(&self) -> bool {
        let reachable = self.group.voters.iter().filter(|id| !self.is_down(**id)).count();
        self.group.leader.is_some_and(|id| !self.is_down(id))
            && reachable > self.group.voters.len() / 2
    }

    /// Whether this sentinel is considered unreachable.
    pub(crate) fn is_down(&self, id: RaftId) -> bool {
        self.liveness.get(&id).is_some_and(|(_, down)| *down)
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
    LifelineOpened(slotward_topology::Member, lifelines::OpenLifeline),
    LifelineClosed {
        id: StreamId,
        of: slotward_topology::Member,
        was_idle: bool,
    },
    SentinelView(oneshot::Sender<SentinelView>),
    /// Removes this unreachable sentinel, or all of them.
    RemoveUnreachable(Option<RaftId>),
    /// The gRPC addresses of possible members.
    PeerHints(Vec<String>),
    SetRetired(bool),
    /// A member's host name has another address.
    NamesChanged,
    Timing(Timing),
    Propose(Entry, oneshot::Sender<Result<(), String>>),
    /// An event for the cluster history.
    Record(ClusterEvent),
    /// Whether the proposed history events were committed.
    RecordResult(bool),
    /// The requester of the change that produced this topology version.
    RequestedBy(u64, String),
}

type Outbox = mpsc::Sender<Result<SentinelMessage, tonic::Status>>;

/// A cloneable handle to the control task.
#[derive(Clone)]
pub(crate) struct Control {
    inbox: mpsc::Sender<Message>,
    changes: Arc<AtomicU64>,
    /// The Pub/Sub events.
    pub(crate) events: Events,
}

/// The receiving end of [`Control`].
pub(crate) struct Inbox {
    messages: mpsc::Receiver<Message>,
}

impl Control {
    /// Creates a handle and the task's inbox.
    pub(crate) fn new() -> (Control, Inbox) {
        let (inbox, messages) = mpsc::channel(INBOX_CAPACITY);
        (Control { inbox, changes: Arc::default(), events: Events::new() }, Inbox { messages })
    }

    /// Returns a snapshot of the sentinel's state, or `None` during shutdown.
    pub(crate) async fn view(&self) -> Option<SentinelView> {
        let (reply, view) = oneshot::channel();
        self.inbox.send(Message::SentinelView(reply)).await.ok()?;
        view.await.ok()
    }

    /// A count that grows before anyone can learn of a change of the topology or the nodes' health.
    pub(crate) fn changes(&self) -> u64 {
        self.changes.load(Ordering::SeqCst)
    }

    /// Counts a change that the task is making, or will make before it builds another view.
    pub(crate) fn count_change(&self) {
        self.changes.fetch_add(1, Ordering::SeqCst);
    }

    /// Requests a manual failover, as `SENTINEL FAILOVER` does. Returns false, and requests nothing,
    /// if no majority could commit it.
    pub(crate) async fn fail_over(&self, request: FailoverRequest) -> bool {
        let can_commit = timeout(PROPOSE_TIMEOUT, self.commit_no_op()).await.is_ok();
        if can_commit {
            self.send_event(SentinelEvent::FailoverRequested(request)).await;
        }
        can_commit
    }

    /// Returns once the group has committed an entry. Attempts overlap, because one may be waiting
    /// for a hung leader that has since been replaced.
    async fn commit_no_op(&self) {
        let mut attempts = JoinSet::new();
        let mut ticks = tokio::time::interval(NO_OP_INTERVAL);
        loop {
            tokio::select! {
                _ = ticks.tick() => {
                    let control = self.clone();
                    attempts.spawn(async move { control.propose(Entry::no_op()).await });
                }
                Some(outcome) = attempts.join_next() => {
                    if matches!(outcome, Ok(Ok(()))) {
                        return;
                    }
                }
            }
        }
    }

    /// Removes the unreachable sentinels, or `only` that one, if this one is the leader.
    pub(crate) async fn remove_unreachable(&self, only: Option<RaftId>) {
        // Fails only when the task has ended.
        let _ = self.inbox.send(Message::RemoveUnreachable(only)).await;
    }

    /// Makes this sentinel look for its group at these gRPC addresses.
    pub(crate) async fn add_peer_hints(&self, addresses: Vec<String>) {
        // Fails only when the task has ended.
        let _ = self.inbox.send(Message::PeerHints(addresses)).await;
    }

    /// Makes this sentinel give up its vote, or take it back.
    pub(crate) async fn set_retired(&self, is_retired: bool) {
        // Fails only when the task has ended.
        let _ = self.inbox.send(Message::SetRetired(is_retired)).await;
    }

    /// Makes this sentinel announce the masters that have a new address under their old name.
    pub(crate) async fn on_names_changed(&self) {
        // Fails only when the task has ended.
        let _ = self.inbox.send(Message::NamesChanged).await;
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
    pub(crate) fn record(&self, event: ClusterEvent) {
        let _ = self.inbox.try_send(Message::Record(event));
    }

    /// Records the requester of the change that produced `version`.
    pub(crate) async fn record_requester(&self, version: u64, requester: String) {
        // Fails only when the task has ended.
        let _ = self.inbox.send(Message::RequestedBy(version, requester)).await;
    }

    /// Sets the timing that this sentinel proposes whenever it is the leader.
    pub(crate) async fn set_timing(&self, timing: Timing) {
        // Fails only when the task has ended.
        let _ = self.inbox.send(Message::Timing(timing)).await;
    }

    async fn send_event(&self, event: SentinelEvent) {
        // Fails only when the task has ended.
        let _ = self.inbox.send(Message::Event(event)).await;
    }
}

/// The resources that the task needs to execute effects.
pub(crate) struct TaskContext {
    /// Authenticates connections to the gRPC port.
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
    context: TaskContext,
    machine: SentinelMachine,
    announcer: announcer::Announcer,
    /// The open stream of each node.
    streams: BTreeMap<NodeId, Stream>,
    lifelines: lifelines::Lifelines,
    views: views::Views,
    deltas: DeltaCache,
    handovers: handover::DeferredHandovers,
    effects: Vec<SentinelEffect>,
    pending_events: PendingEvents,
    fast_tick_until: Millis,
    /// Whether this sentinel is a voter.
    is_voter: bool,
    /// The group's features, as last reported to the state machine.
    features: Features,
    /// The last logged leader.
    leader: Option<RaftId>,
    /// Earliest time to propose the configured timing again.
    propose_timing_at: Millis,
}

/// Caches the last topology delta, since most nodes are at the same version.
#[derive(Default)]
struct DeltaCache {
    versions: Option<(u64, u64, Option<Deployment>)>,
    message: SentinelMessage,
}

impl DeltaCache {
    fn message_for(
        &mut self,
        last_sent: Option<&Topology>,
        topology: &Arc<Topology>,
    ) -> SentinelMessage {
        let is_base = |last_sent: &&Topology| {
            last_sent.version <= topology.version && last_sent.owner() == topology.owner()
        };
        let Some(last_sent) = last_sent.filter(is_base) else {
            let full = ToNode::Topology(Arc::clone(topology));
            return (&FromSentinel::Protocol(full)).into();
        };
        let versions = Some((last_sent.version, topology.version, topology.owner()));
        if self.versions != versions {
            self.message = (&FromSentinel::Patch(Box::new(topology.diff_from(last_sent)))).into();
            self.versions = versions;
        }
        self.message.clone()
    }
}

struct Stream {
    id: StreamId,
    incarnation: Incarnation,
    outbox: Outbox,
    /// The last topology sent on this stream.
    last_sent: Option<Arc<Topology>>,
}

/// Runs the control task until shutdown.
pub(crate) async fn run(
    context: TaskContext,
    mut inbox: Inbox,
    topology: Arc<Topology>,
    mut applied: mpsc::UnboundedReceiver<Arc<Topology>>,
) {
    let events = context.control.events.clone();
    let announcer = announcer::Announcer::new(events, context.group.clone(), Arc::clone(&topology));
    let config = SentinelConfig {
        id: SentinelId(context.group.raft_id()),
        revoked: context.revocations.initial(),
        master_offsets: context.revocations.initial_offsets(),
        topology,
        log_end: context.group.log_end(),
    };
    slotward_tasks::spawn(views::separate_state(context.control.clone(), context.group.clone()));
    slotward_tasks::spawn(context.control.events.names.clone().refresh(context.control.clone()));
    let now = clock::now();
    let mut task = Task {
        machine: SentinelMachine::new(now, config),
        announcer,
        streams: BTreeMap::new(),
        lifelines: lifelines::Lifelines::default(),
        views: views::Views::default(),
        deltas: DeltaCache::default(),
        handovers: handover::DeferredHandovers::default(),
        effects: Vec::new(),
        pending_events: PendingEvents::default(),
        fast_tick_until: now,
        is_voter: false,
        features: Features::NONE,
        leader: None,
        propose_timing_at: now,
        context,
    };
    let mut status = task.context.group.watch();
    status.mark_changed();
    let mut last_tick = Instant::now();
    let mut timer = Timer::default();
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
            () = timer.sleep_until(task.next_tick(last_tick)) => {
                last_tick = Instant::now();
                task.step(SentinelEvent::Tick);
                task.update_features();
                task.propose_timing(clock::now());
                task.flush_history();
                task.resume_handovers();
            }
        }
    }
}

impl Task {
    /// The time of the next tick. A silent node is noticed on time, however rare the ticks are.
    fn next_tick(&self, last: Instant) -> Instant {
        let until_timeout =
            Duration::from_millis(self.machine.next_timeout().since(clock::now()).0);
        tick_after(last, self.tick_interval()).min(Instant::now() + until_timeout)
    }

    /// Returns the current tick interval.
    fn tick_interval(&self) -> Duration {
        let heartbeat = Duration::from_millis(self.machine.topology().timing.heartbeat.0);
        if clock::now() < self.fast_tick_until {
            return TICK_FAST;
        }
        // No decision depends on a non-voter.
        let is_steady = !self.is_voter || (self.handovers.is_empty() && self.machine.is_steady());
        if is_steady { heartbeat } else { heartbeat / 4 }
    }

    fn on_message(&mut self, message: Message) {
        match message {
            Message::Event(mut event) => {
                let is_from_node = matches!(event, SentinelEvent::FromNode(..));
                if let SentinelEvent::FailoverRequested(request)
                | SentinelEvent::FromNode(_, ToSentinel::Failover(request)) = &mut event
                {
                    // A stopping master has already waited for as long as it can.
                    let view = self.view();
                    let is_stopping = is_from_node && request.to.is_none();
                    if !is_stopping && self.handovers.defer(&view, *request) {
                        return;
                    }
                    handover::select_successor(&view, request);
                }
                if let SentinelEvent::StreamClosed(stream) = &event {
                    self.on_closed(*stream);
                }
                self.step(event);
            }
            Message::Opened { stream, node, outbox, accepted } => {
                let is_duplicate = self.machine.has_other_live_incarnation(clock::now(), node);
                // The node may have disconnected.
                if accepted.send(!is_duplicate).is_err() || is_duplicate {
                    return;
                }
                let open = self.streams.get(&node.node);
                // An old incarnation must not replace the current one. Dropping its outbox closes
                // its stream.
                if open.is_none_or(|open| open.incarnation <= node.incarnation) {
                    let incarnation = node.incarnation;
                    let open = Stream { id: stream, incarnation, outbox, last_sent: None };
                    self.streams.insert(node.node, open);
                    self.step(SentinelEvent::StreamOpened(stream, node));
                }
            }
            Message::LifelineOpened(of, lifeline) => self.on_lifeline(of, lifeline),
            Message::LifelineClosed { id, of, was_idle } => {
                if let Some(event) = self.lifelines.on_closed(id, of, was_idle) {
                    self.step(event);
                }
            }
            Message::RemoveUnreachable(only) => self.remove_unreachable(only),
            Message::PeerHints(addresses) => {
                addresses.iter().for_each(|address| self.context.group.add_peer_hint(address));
            }
            Message::SetRetired(is_retired) => self.context.group.set_retired(is_retired),
            Message::NamesChanged => self.announcer.on_names_changed(),
            Message::Timing(timing) => self.context.timing = Some(timing),
            Message::Propose(entry, reply) => {
                let group = self.context.group.clone();
                let peers = self.context.peers.clone();
                slotward_tasks::spawn(async move {
                    let limit = PROPOSE_TIMEOUT;
                    let result = propose::submit(&group, &peers, (entry, ""), limit, false).await;
                    // The caller may be gone.
                    let _ = reply.send(propose::for_client(result));
                });
            }
            Message::Record(event) => self.pending_events.add(clock::now(), event),
            Message::RecordResult(is_committed) => self.pending_events.on_proposed(is_committed),
            Message::RequestedBy(version, requester) => {
                self.pending_events.set_requester(version, &requester)
            }
            Message::SentinelView(reply) => {
                // The caller may be gone.
                let _ = reply.send(self.view());
            }
        }
    }

    /// Accepts a lifeline only beside a stream, so that a clone cannot replace the original's.
    fn on_lifeline(&mut self, of: slotward_topology::Member, lifeline: lifelines::OpenLifeline) {
        if self.streams.get(&of.node).is_some_and(|stream| stream.incarnation == of.incarnation) {
            let welcome = Welcome { sentinel: self.context.group.raft_id() };
            // The node may have disconnected, which is reported next.
            let _ = lifeline.call.try_send(Ok(welcome));
            let event = self.lifelines.on_opened(of, lifeline);
            self.step(event);
        }
    }

    fn resume_handovers(&mut self) {
        if self.handovers.is_empty() {
            return;
        }
        for request in self.handovers.take_ready(&self.view()) {
            self.on_message(Message::Event(SentinelEvent::FailoverRequested(request)));
        }
    }

    fn update_features(&mut self) {
        let features = self.context.group.features();
        if std::mem::replace(&mut self.features, features) != features {
            self.step(SentinelEvent::Features(features));
        }
    }

    fn remove_unreachable(&self, only: Option<RaftId>) {
        let group = self.context.group.clone();
        let peers = &self.context.peers;
        let status = group.status();
        let named = status.members.keys().copied().filter(|id| only.is_none_or(|only| only == *id));
        let unreachable: BTreeSet<RaftId> = named.filter(|id| peers.liveness_of(*id).1).collect();
        if !status.is_leader || unreachable.is_empty() {
            return;
        }
        slotward_tasks::spawn(async move {
            match timeout(PROPOSE_TIMEOUT, group.remove_members(unreachable)).await {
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
        self.fast_tick_until = clock::now() + Millis(FAST_TICK_PERIOD.as_millis() as u64);
    }

    fn on_status(&mut self, status: &Status) {
        let leader = status.leader.map(SentinelId);
        self.is_voter = status.voters.contains(&self.context.group.raft_id());
        let voters: BTreeSet<SentinelId> = status.voters.iter().copied().map(SentinelId).collect();
        if self.leader != status.leader {
            self.leader = status.leader;
            let address = status.leader.and_then(|leader| status.members.get(&leader));
            match address {
                _ if status.is_leader => {
                    tracing::info!(term = status.term, "this sentinel now leads the group");
                    let resp = &self.context.group.me().resp;
                    let text = format!("sentinel {resp} became leader in term {}", status.term);
                    let event = ClusterEvent::new(EventKind::Leader, text).with_address(resp);
                    self.pending_events.add(clock::now(), event);
                }
                Some(leader) => {
                    tracing::info!(term = status.term, "this sentinel now follows {}", leader.resp)
                }
                None => tracing::info!(term = status.term, "no known leader"),
            }
        }
        self.announcer.on_members_changed();
        // Nodes trust the features in any acknowledgement that counts voters, so these come first.
        self.update_features();
        self.step(SentinelEvent::MembersVersion(status.members_version));
        self.step(SentinelEvent::Leader { leader, voters });
    }

    /// As leader, proposes the configured timing if it is not in effect.
    fn propose_timing(&mut self, now: Millis) {
        let Some(timing) = self.context.timing.clone() else { return };
        let is_leader = self.leader == Some(self.context.group.raft_id());
        if !is_leader || now < self.propose_timing_at || self.machine.topology().timing == timing {
            return;
        }
        self.propose_timing_at = now + TIMING_RETRY_INTERVAL;
        let group = self.context.group.clone();
        slotward_tasks::spawn(async move {
            match group.propose(Entry::SetTiming(timing), PROPOSE_TIMEOUT).await {
                Ok(Ok(_)) => tracing::info!("timing settings applied"),
                Ok(Err(why)) => tracing::warn!("timing settings rejected: {why}"),
                Err(why) => tracing::warn!("cannot apply timing settings: {why}"),
            }
        });
    }

    /// As leader, proposes the pending history events.
    fn flush_history(&mut self) {
        let leader = match self.leader {
            Some(id) if id == self.context.group.raft_id() => Leader::Me,
            Some(_) => Leader::Another,
            None => Leader::Unknown,
        };
        let group = self.context.group.clone();
        let control = self.context.control.clone();
        let Some(events) = self.pending_events.next_batch(clock::now(), leader, || group.history())
        else {
            return;
        };
        slotward_tasks::spawn(async move {
            let outcome = group.propose(history_entry(&events), PROPOSE_TIMEOUT).await;
            // Fails only when the task has ended.
            let _ = control.inbox.send(Message::RecordResult(outcome.is_ok())).await;
        });
    }

    fn step(&mut self, event: SentinelEvent) {
        self.context.control.count_change();
        let mut effects = std::mem::take(&mut self.effects);
        let heard = match &event {
            SentinelEvent::FromNode(_, ToSentinel::Heartbeat(beat)) => Some(beat.from.node),
            _ => None,
        };
        self.machine.step(clock::now(), event, &mut effects);
        self.announcer.on_topology(&self.machine);
        effects.drain(..).for_each(|effect| self.perform(effect));
        if let Some(node) = heard {
            self.announcer.on_heartbeat(&self.machine, node);
        }
        self.effects = effects;
    }

    /// Starts executing an effect. Never blocks.
    fn perform(&mut self, effect: SentinelEffect) {
        let control = self.context.control.clone();
        match effect {
            SentinelEffect::Persist(id, revoked) => self.context.revocations.write(id, revoked),
            SentinelEffect::SaveOffsets(reached) => self.context.revocations.write_offsets(reached),
            SentinelEffect::ToNode(node, message) => self.send(node, message),
            SentinelEffect::ToPeer(peer, message) => {
                self.context.peers.send(&self.context.group, peer, message);
            }
            SentinelEffect::Propose(id, entry) => self.propose(id, entry),
            SentinelEffect::Probe { node, host, port } => {
                let limit = Duration::from_millis(self.machine.reconnect_wait(node).0);
                slotward_tasks::spawn(async move {
                    let reached = slotward_net::is_listening(&host, port, limit).await;
                    control.send_event(SentinelEvent::Probed(node, reached)).await;
                });
            }
            SentinelEffect::Publish { channel, node, details } => {
                self.announcer.publish(channel, node, &details)
            }
            SentinelEffect::RecordEvent(event) => self.pending_events.add(clock::now(), event),
        }
    }

    fn send(&mut self, node: NodeId, message: ToNode) {
        let Some(stream) = self.streams.get_mut(&node) else { return };
        let message = match message {
            ToNode::Topology(topology) => {
                let topology = self.views.for_node(topology, node);
                let last_sent = stream.last_sent.replace(Arc::clone(&topology));
                self.deltas.message_for(last_sent.as_deref(), &topology)
            }
            message => SentinelMessage::from(&FromSentinel::Protocol(message)),
        };
        if let Err(mpsc::error::TrySendError::Full(_)) = stream.outbox.try_send(Ok(message)) {
            // A topology or command must not be dropped. Closing the stream makes the node
            // reconnect and receive the current state.
            tracing::warn!(%node, "node reads too slowly; closing its stream");
            self.streams.remove(&node);
        }
    }

    fn propose(&self, id: ProposalId, entry: Entry) {
        let group = self.context.group.clone();
        let control = self.context.control.clone();
        slotward_tasks::spawn(async move {
            let outcome = propose::outcome(group.propose(entry, PROPOSE_TIMEOUT).await);
            control.send_event(SentinelEvent::Proposed(id, outcome)).await;
        });
    }

    fn view(&self) -> SentinelView {
        let now = clock::now();
        let topology = Arc::clone(self.machine.topology());
        let status = |&node: &NodeId| Some((node, self.machine.status(now, node)?));
        let fencing = |(&id, shard)| (id, self.machine.fencing(now, shard));
        let group = self.context.group.status();
        let liveness = |&id: &RaftId| (id, self.context.peers.liveness_of(id));
        let mut view = SentinelView {
            liveness: group.members.keys().map(liveness).collect(),
            history: self.context.group.history(),
            uncommitted_events: Vec::new(),
            zones: self.context.group.zones(),
            tls_ports: self.context.group.tls_ports(),
            nodes_ahead: self.machine.nodes_ahead(),
            stale_hosts: self.context.group.addresses().stale_hosts(),
            greeted_by: self.context.group.greeted_by().clone(),
            nodes: topology.nodes.keys().filter_map(status).collect(),
            fencing: topology.shards.iter().map(fencing).collect(),
            health: self.machine.health(),
            group,
            features: self.features,
            authentication: self.context.auth.status(),
            name: self.context.group.name(),
            topology,
        };
        if !view.has_quorum() {
            view.uncommitted_events = self.pending_events.uncommitted();
        }
        view
    }
}

/// Logs an invalid message from a peer and converts the error to a gRPC status.
fn invalid_message(error: InvalidMessage) -> tonic::Status {
    tracing::warn!("invalid message: {error}");
    error.into()
}
