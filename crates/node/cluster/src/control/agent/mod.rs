//! The task that owns the node's state machine. All input arrives through one channel, so no lock
//! is needed.

mod outage;
mod recovery;
mod sentinels;
mod state_changes;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use slotward_config::SentinelAddress;
use slotward_encryption::key_store;
use slotward_engine::node::Node;
use slotward_engine::node::live::own_shard_settings;
use slotward_engine::state::disk_health::DiskUser;
use slotward_failover::{
    DataPlane, Entry, FailoverMode, MoveEvent, NodeConfig, NodeEffect, NodeEvent, NodeMachine,
    NodeRole, Outcome, PersistId, ProposalId, Registration, Rejected, SentinelId, ToNode,
};
use slotward_proto::control::NodeMessage;
use slotward_runtime::clock;
use slotward_storage::{Storage, disk_monitor};
use slotward_system::LogContext;
use slotward_tasks::{Timer, tick_after};
use slotward_topology::{
    Health, PromotionRecord, ReleasedGroup, ShardId, SharedStateKind, Topology,
};
use slotward_types::{Epoch, Incarnation, Millis, ReplOffset};
use tokio::sync::{mpsc, oneshot, watch};

use super::emptied::EmptyShardTracker;
use super::orders::{self, DataPlaneControl, Order};
use super::orphans::Orphans;
use super::proposals::{can_commit, propose_with_retry};
use super::roster::{self, Identity, Members, Refusal, Roster};
use super::state_file::StateFile;
use super::streams::{self, Proposal, Sentinel, Stream};
use super::takeover::Deposed;
use super::{
    ClusterChange, ClusterChangeError, NO_REQUESTER, SentinelGroup, changes, own_state, release,
    replacement, topology_file,
};

/// The tick interval while the state machine is not idle. Well below the heartbeat interval and the
/// reconnect wait.
const TICK: Duration = Duration::from_millis(10);
/// Maximum time that a client waits for its committed change to reach this node.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(2);
/// The interval between checks for orphaned masters.
const ORPHAN_CHECK_INTERVAL: Millis = Millis(1000);
/// The lag that a replica may have on joining the in-sync set is based on this, without `repl-max-lag`.
const UNBOUNDED_LAG: Millis = Millis(60_000);
const PROBE_TIMEOUT: Duration = Duration::from_millis(20);
const NO_MAJORITY: &str = "NOQUORUM a majority of sentinels is unreachable, so no failover is \
    possible: start them, or run slotward cluster recover";
/// The retry interval for writing the node's state.
const STATE_RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// A message to the agent.
#[derive(Debug)]
pub(super) enum Input {
    /// An event for the state machine.
    Event(NodeEvent),
    /// A stream to the sentinel at this address opened. Carries its outgoing queue.
    StreamOpened(SentinelId, Arc<str>, mpsc::Sender<NodeMessage>),
    /// The stream to this address closed, or could not be opened.
    StreamClosed(Arc<str>),
    /// This sentinel has answered at this address. Requests whether to attach to it.
    Identified(Arc<str>, Identity, oneshot::Sender<Option<Refusal>>),
    /// A client's change request, with the client's identity.
    Change(ClusterChange, String, oneshot::Sender<Result<String, ClusterChangeError>>),
    /// Requests the cluster status from the sentinels.
    Status(oneshot::Sender<Option<String>>),
    /// Requests the last topology that the node accepted.
    LastTopology(oneshot::Sender<Option<String>>),
    /// Requests a rebuild of the sentinel group from the last accepted topology.
    Rebuild(oneshot::Sender<Result<(), String>>),
    /// A sentinel is connected to another process with this node's id.
    Duplicate,
    /// The log has registered this later incarnation of the node.
    Superseded(Incarnation),
    /// Requests the cluster history.
    History { since_ms: u64, count: u64, to: oneshot::Sender<Option<String>> },
    /// Requests whether the sentinels can commit an entry now.
    HasQuorum(oneshot::Sender<bool>),
    /// Proposes an entry without waiting. The outcome shows in the topology.
    Propose(Entry),
    /// Proposes state that the sentinels lack, until they have accepted or rejected it.
    Offer(Entry),
    /// Republishes the slot map to the data plane.
    Republish,
    /// The outcome of a change. The client gets its reply once this node has that topology version.
    ChangeDone(Waiter),
    /// The settings changed, and possibly this node's registration with the given sentinel group.
    /// The sender is dropped once the change is visible locally.
    Announce(Option<SentinelGroup>, std::sync::mpsc::Sender<()>),
    /// Replaces the seeds.
    Sentinels(Vec<SentinelAddress>),
    /// More addresses to try, if no sentinel answers.
    SentinelHints(Vec<SentinelAddress>),
    /// Requests shutdown. The sender is notified when the process may exit.
    Stop(oneshot::Sender<()>),
    /// Shutdown was aborted.
    StopCancelled,
    /// An operator releases the node while its sentinels are unreachable.
    Release(ReleasedGroup, oneshot::Sender<Result<(), String>>),
    /// The node is a plain server now.
    Released,
}

/// A client waiting for its change to reach this node.
#[derive(Debug)]
pub(super) struct Waiter {
    version: u64,
    deadline: Instant,
    /// Whether to flush the node's data after it has left its shard.
    then_flush: bool,
    reply: Result<String, ClusterChangeError>,
    reply_tx: oneshot::Sender<Result<String, ClusterChangeError>>,
}

/// The agent's startup parameters.
pub(super) struct AgentParams {
    pub(super) node: Arc<Node>,
    pub(super) file: StateFile,
    pub(super) topology_path: PathBuf,
    pub(super) config: NodeConfig,
    /// This node's desired registration.
    pub(super) myself: Registration,
    pub(super) roster: Roster,
    pub(super) inbox: (mpsc::UnboundedSender<Input>, mpsc::UnboundedReceiver<Input>),
}

struct Agent {
    node: Arc<Node>,
    machine: NodeMachine,
    myself: Registration,
    roster: Roster,
    /// The members as they are, or are about to be, on disk.
    stored_members: watch::Sender<Members>,
    outage: outage::Outage,
    /// The client for each address, and the task that maintains its stream.
    stream_tasks: BTreeMap<Arc<str>, (Sentinel, tokio::task::AbortHandle)>,
    inbox_tx: mpsc::UnboundedSender<Input>,
    streams: BTreeMap<SentinelId, Stream>,
    orders: mpsc::UnboundedSender<Order>,
    persist_tx: mpsc::UnboundedSender<(PersistId, slotward_failover::NodeState)>,
    data_plane: Rc<DataPlaneControl>,
    waiters: Vec<Waiter>,
    stop_waiters: Vec<oneshot::Sender<()>>,
    empty_shard: EmptyShardTracker,
    orphans: Orphans,
    /// The time of the last check for orphaned masters.
    orphans_checked_at: Millis,
    effects: Vec<NodeEffect>,
    file: Arc<StateFile>,
    topology_path: PathBuf,
    /// The last accepted topology, possibly from an earlier incarnation. Persisted to
    /// `topology_path`.
    accepted_topology: watch::Sender<Arc<Topology>>,
    /// Whether this incarnation has ever been registered.
    was_registered: bool,
    /// The last logged state, to avoid duplicate messages.
    was_ahead: bool,
    is_superseded: bool,
    /// The removed shard whose keys have been handed to [`Order::SaveAbandonedKeys`].
    saved_shard: Option<ShardId>,
    /// Whether [`Order::Release`], the last data plane operation, has been queued.
    is_released: bool,
}

/// Runs the node's side of the control plane until shutdown. Must be called inside a `LocalSet`.
pub(super) async fn run(params: AgentParams) {
    let AgentParams { node, file, topology_path, config, myself, roster, inbox: (inbox_tx, inbox) } =
        params;
    let me = file.member();
    let data_plane = DataPlaneControl::new(Arc::clone(&node), me);
    if let Some(topology) = &config.last_topology {
        data_plane.note_advertised(topology);
    }
    let (orders, order_rx) = mpsc::unbounded_channel();
    let (persist_tx, state_rx) = mpsc::unbounded_channel();
    slotward_tasks::spawn_local(orders::run(Rc::clone(&data_plane), order_rx, inbox_tx.clone()));
    let file = Arc::new(file);
    let state_disk = Arc::clone(&node.persistence.disk.state);
    slotward_tasks::spawn_local(write_states(
        Arc::clone(&file),
        state_disk,
        state_rx,
        inbox_tx.clone(),
    ));
    disk_monitor::start_probe(&node, file.lock_path());
    let (accepted_topology, topology_rx) =
        watch::channel(config.last_topology.clone().unwrap_or_default());
    slotward_tasks::spawn_local(topology_file::run_writer(topology_path.clone(), topology_rx));
    let (stored_members, members_rx) = watch::channel(roster.members().clone());
    let members_path = roster::path(node.live.load().settings.own_port());
    slotward_tasks::spawn_local(sentinels::write_members(members_path, members_rx));
    let mut agent = Agent {
        file,
        topology_path,
        accepted_topology,
        was_registered: false,
        was_ahead: false,
        is_superseded: false,
        saved_shard: None,
        machine: NodeMachine::new(clock::boot_now(), config),
        node,
        myself,
        roster,
        stored_members,
        outage: outage::Outage::default(),
        stream_tasks: BTreeMap::new(),
        inbox_tx,
        streams: BTreeMap::new(),
        orders,
        persist_tx,
        data_plane,
        waiters: Vec::new(),
        stop_waiters: Vec::new(),
        orphans: Orphans::default(),
        empty_shard: EmptyShardTracker::default(),
        orphans_checked_at: Millis(0),
        effects: Vec::new(),
        is_released: false,
    };
    agent.connect();
    handle_inputs(agent, inbox).await;
}

/// A time at which a heartbeat is due, such that heartbeats leave at the ticks that all processes
/// share. It is half a [`TICK`] early, because the agent rounds up to its next one.
pub(super) fn heartbeat_origin() -> Millis {
    let now = Instant::now();
    let delay = tick_after(now + TICK, Duration::from_secs(1)) - now - TICK / 2;
    clock::boot_now() + Millis(delay.as_millis() as u64)
}

/// Drives the agent until the node stops or is released.
async fn handle_inputs(mut agent: Agent, mut inbox: mpsc::UnboundedReceiver<Input>) {
    let mut last_tick = Instant::now();
    let mut timer = Timer::default();
    loop {
        // Pause while a worker is stuck, so that sentinels and replicas see the node as hung.
        while agent.node.process.stalls.is_stuck() {
            tokio::time::sleep(TICK).await;
        }
        tokio::select! {
            input = inbox.recv() => match input {
                Some(Input::Released) | None => return,
                Some(input) => agent.on_input(input),
            },
            () = timer.sleep_until(agent.next_tick(last_tick)) => {
                last_tick = Instant::now();
                agent.on_tick();
            }
            () = agent.node.process.shutdown.stopping() => return,
        }
    }
}

/// Persists promises in order, skipping superseded states. Each write replaces the whole file, so a
/// failed write can be retried.
async fn write_states(
    file: Arc<StateFile>,
    disk: Arc<DiskUser>,
    mut states: mpsc::UnboundedReceiver<(PersistId, slotward_failover::NodeState)>,
    inbox: mpsc::UnboundedSender<Input>,
) {
    while let Some(mut newest) = states.recv().await {
        loop {
            while let Ok(newer) = states.try_recv() {
                newest = newer;
            }
            let file = Arc::clone(&file);
            let disk = Arc::clone(&disk);
            let state = newest.1;
            // The disk monitor reports an error.
            let write = move || disk.write(|| file.write(state));
            if let Ok(Ok(())) = slotward_tasks::spawn_blocking(write).await {
                break;
            }
            tokio::time::sleep(STATE_RETRY_INTERVAL).await;
        }
        if inbox.send(Input::Event(NodeEvent::Persisted(newest.0))).is_err() {
            return;
        }
    }
}

impl Agent {
    /// The time of the next tick.
    fn next_tick(&self, last: Instant) -> Instant {
        let idle = match self.waiters[..] {
            [] => self.machine.idle_until().since(clock::boot_now()),
            _ => Millis(0),
        };
        let orphans = last + Duration::from_millis(ORPHAN_CHECK_INTERVAL.0);
        let due = if idle.0 == 0 { last } else { Instant::now() + Duration::from_millis(idle.0) };
        tick_after(due.min(orphans), TICK)
    }

    fn on_tick(&mut self) {
        self.step(NodeEvent::Tick);
        let now = clock::boot_now();
        if now.since(self.orphans_checked_at) >= ORPHAN_CHECK_INTERVAL {
            self.orphans_checked_at = now;
            self.reassign_if_needed(now);
            self.log_stale_sentinels();
            self.save_abandoned_keys();
            self.maintain_rollbacks();
            self.follow_members();
            self.rebuild_lost_group(now);
            self.advise_on_outage(now);
        }
    }

    /// Reassigns this node if needed: replaces its former identity after its directory was lost or,
    /// if selected, replicates an orphaned master or the master that took its slots.
    fn reassign_if_needed(&mut self, now: Millis) {
        let settings = &self.node.live.load().settings;
        let Some(topology) = self.machine.topology() else { return };
        if settings.cluster_enabled
            && let Some(step) = replacement::next_step(
                self.myself.member.node,
                topology,
                &self.node.cluster.health.load(),
            )
            && (topology.shard_of(self.myself.member.node).is_some()
                || !changes::has_keys(&self.node))
        {
            tracing::info!(?step, "replacing the previous node at this address");
            let (to, _reply) = oneshot::channel();
            return self.on_change(step, NO_REQUESTER.to_owned(), to);
        }
        if !settings.cluster_enabled || !settings.cluster_allow_replica_migration {
            return;
        }
        let me = self.myself.member.node;
        let barrier = settings.cluster_migration_barrier as usize;
        let health = self.node.cluster.health.load();
        let new_owner = || self.empty_shard.migration_target(now, me, topology);
        let new_owner = || new_owner().filter(|_| self.node.cluster.open_slots.is_empty());
        let orphan = self.orphans.migration_target(now, me, topology, &health, barrier);
        if let Some(master) = orphan.or_else(new_owner) {
            tracing::info!(%master, "migrating to a master that is orphaned or took this node's slots");
            // If this is rejected, the next check retries if still needed.
            let (to, _reply) = oneshot::channel();
            self.on_change(ClusterChange::Replicate(master), NO_REQUESTER.to_owned(), to);
        }
    }

    fn on_input(&mut self, input: Input) {
        match input {
            Input::Event(event) => self.on_event(event),
            Input::Identified(address, identity, to) => {
                // The task may have been ended.
                let _closed = to.send(self.admit(address, identity));
            }
            Input::StreamOpened(id, address, outbox) => {
                self.on_stream_opened(id, Stream::new(address, outbox));
            }
            Input::StreamClosed(address) => self.on_stream_closed(&address),
            Input::Sentinels(addresses) => {
                self.roster.set_seeds(addresses);
                self.connect();
            }
            Input::SentinelHints(addresses) => {
                self.roster.set_hints(addresses);
                self.connect();
            }
            Input::Change(change, by, to) => self.on_change(change, by, to),
            Input::Propose(entry) => {
                let sentinels = self.sentinels_connected_first();
                slotward_tasks::spawn_local(async move {
                    drop(
                        streams::propose(
                            &sentinels,
                            Proposal::anonymous(&entry),
                            streams::REQUEST_TIMEOUT,
                        )
                        .await,
                    );
                });
            }
            Input::Offer(entry) => self.offer(entry),
            Input::Announce(sentinel_group, published) => {
                self.announce(sentinel_group.as_ref(), published)
            }
            Input::LastTopology(to) => self.describe_topology(to),
            Input::Rebuild(to) => self.rebuild(to),
            Input::HasQuorum(to) => self.check_quorum(move |has_quorum| {
                // The caller may be gone.
                let _closed = to.send(has_quorum);
            }),
            Input::Duplicate => self.on_duplicate(),
            Input::Superseded(by) => self.on_superseded(by),
            Input::Status(to) => self.describe_status(to),
            Input::History { since_ms, count, to } => {
                let sentinels = self.sentinels_connected_first();
                slotward_tasks::spawn_local(async move {
                    drop(to.send(streams::history(&sentinels, since_ms, count).await));
                });
            }
            Input::Republish => self.data_plane.republish(),
            Input::ChangeDone(waiter) => {
                self.waiters.push(waiter);
                self.reply_to_waiters();
            }
            Input::Stop(done) => {
                self.stop_waiters.push(done);
                self.step(NodeEvent::StopRequested);
            }
            Input::StopCancelled => {
                self.stop_waiters.clear();
                self.step(NodeEvent::StopCancelled);
            }
            Input::Release(released, to) => drop(to.send(self.release(released))),
            Input::Released => {}
        }
    }

    fn announce(
        &mut self,
        sentinel_group: Option<&SentinelGroup>,
        published: std::sync::mpsc::Sender<()>,
    ) {
        let settings = &self.node.live.load().settings;
        let myself = super::registration(settings, self.myself.member, sentinel_group);
        let known = self.machine.topology().cloned().unwrap_or_default();
        self.data_plane.publish(&orders::with_myself(known, &myself));
        drop(published);
        if self.myself != myself {
            super::set_local_host(&self.node, &myself);
            self.myself = myself.clone();
            self.step(NodeEvent::Announced(Box::new(myself)));
        }
    }

    /// Passes an event to the state machine, after handling the parts that concern the agent.
    fn on_event(&mut self, event: NodeEvent) {
        if let NodeEvent::FromSentinel(..) = event {
            self.node.cluster.moves.replica_slots.on_sentinel_contact(clock::boot_now());
        }
        if let NodeEvent::FromSentinel(_, ToNode::Health(health)) = &event {
            let before = self.node.cluster.health.swap(self.adjusted_health(health));
            let has_lost_shard = |health: &Health| {
                self.machine.topology().is_some_and(|known| known.has_lost_shard(health))
            };
            if has_lost_shard(&before) != has_lost_shard(health) {
                self.data_plane.republish();
            }
        }
        if let NodeEvent::FromSentinel(id, ToNode::Ack(ack)) = &event
            && let Some(stream) = self.streams.get_mut(id)
        {
            stream.on_ack(ack.seq);
            stream.is_leader = ack.leader_topology.is_some();
        }
        // A new voter misses the nodes soon after it has joined, so this cannot wait for a tick.
        if matches!(event, NodeEvent::FromSentinel(..))
            && self.node.cluster.directory.take_members_changed()
        {
            self.follow_members();
        }
        if let NodeEvent::HistoryEnded { epoch, end } = event {
            self.report_discarded_writes(epoch, end);
        }
        self.step(event);
    }

    /// Releases the node at an operator's request. Allowed only if no sentinel is reachable.
    fn release(&mut self, released: ReleasedGroup) -> Result<(), String> {
        if let Some(open) = self.streams.values().next() {
            return Err(release::sentinel_reachable_error(&open.address));
        }
        self.perform(NodeEffect::Release(released));
        Ok(())
    }

    fn step(&mut self, event: NodeEvent) {
        if self.is_released {
            return;
        }
        let (repl_id, offset) = self.node.replication.id_and_offset();
        let in_sync = self.node.in_sync.is_used(&self.node);
        let last_write_offset = self.node.replication.last_write_offset();
        let rollback_files = self.node.subsystem::<Storage>().rollbacks.count();
        let data = DataPlane {
            repl_id,
            offset,
            last_write_offset,
            in_sync,
            settings: own_shard_settings(&self.node.live.load().settings),
            rollback_files,
            indexing: self.node.is_indexing(),
            disk: self.node.persistence.disk.status(),
            cannot_persist: self.node.persistence.aof.write_error().is_some()
                || self.node.persistence.saves.refuses_writes(&self.node.live.load().settings),
            lag_max: Some(self.node.live.load().lag_max().unwrap_or(UNBOUNDED_LAG)),
        };
        let mut effects = std::mem::take(&mut self.effects);
        self.machine.step(clock::boot_now(), data, event, &mut effects);
        let (shard, epoch) = self.machine.data_epoch();
        self.node.replication.advance_shard_epoch(shard.map(|shard| (shard, epoch)));
        for effect in effects.drain(..) {
            self.perform(effect);
        }
        self.effects = effects;
        // Must run after queueing the data plane operations for a newer topology.
        self.reply_to_waiters();
    }

    fn perform(&mut self, effect: NodeEffect) {
        match effect {
            NodeEffect::Persist(id, state) => {
                // The writer exits only after the agent's inbox has closed.
                let _result = self.persist_tx.send((id, state));
            }
            NodeEffect::Broadcast(message) => {
                for stream in self.streams.values_mut() {
                    stream.send(message.clone());
                }
            }
            NodeEffect::Send(id, message) => {
                if let Some(stream) = self.streams.get_mut(&id) {
                    stream.send(message);
                }
            }
            NodeEffect::Propose(id, entry) if self.evicts_while_blocked(&entry) => {
                drop(self.inbox_tx.send(Input::Event(NodeEvent::Proposed(id, Outcome::Unknown))));
            }
            NodeEffect::Propose(id, entry) => self.propose(id, entry),
            NodeEffect::Follow { epoch, master, host, port } => {
                let use_tls = self.node.live.load().settings.tls_replication;
                let known = self.machine.topology().and_then(|all| all.nodes.get(&master.node));
                let port = known.map_or(port, |known| known.port_for(use_tls));
                tracing::info!(%epoch, master = %master.node, host, port, "starting replication from master");
                self.order(Order::Follow { epoch, master, host, port });
            }
            NodeEffect::BecomeMaster { epoch } => {
                tracing::info!(%epoch, "becoming master");
                self.order(Order::BecomeMaster { epoch });
            }
            NodeEffect::Detach => self.order(Order::Detach),
            NodeEffect::Release(released) => {
                self.is_released = true;
                // The file may not exist.
                let _absent = key_store().remove(&self.topology_path);
                let _absent =
                    std::fs::remove_file(roster::path(self.node.live.load().settings.own_port()));
                self.order(Order::Release(released));
            }
            NodeEffect::Halt(id) => self.order(Order::Halt(id)),
            NodeEffect::AcceptWrites { epoch, until } => {
                tracing::info!(%epoch, "accepting writes");
                self.data_plane.set_lease(Some((epoch, until)));
            }
            NodeEffect::Lease { epoch, until } => self.data_plane.renew_lease(epoch, until),
            NodeEffect::RefuseWrites => {
                tracing::info!("refusing writes");
                self.data_plane.set_lease(None);
            }
            NodeEffect::Await { epoch, members } => self.node.in_sync.set_awaited(epoch, members),
            NodeEffect::Publish(topology) => self.publish(topology),
            NodeEffect::PingReplicas(ping) => self.node.replication.ping_replicas(&ping),
            NodeEffect::ReplyToMaster(ack) => self.node.replication.send_lease_ack(&ack),
            NodeEffect::ProbeMaster { epoch, host, port } => self.probe(epoch, host, port),
            NodeEffect::Resume => self.order(Order::Resume),
            NodeEffect::Stop => {
                match self.machine.role() {
                    NodeRole::Master | NodeRole::Halted => {
                        tracing::warn!(
                            "no replica took over from this master: its shard is unavailable"
                        );
                    }
                    NodeRole::Replica | NodeRole::Unassigned => {}
                }
                let done = std::mem::take(&mut self.stop_waiters);
                self.order(Order::Stop(done));
            }
        }
    }

    /// Reports the writes discarded after this node was deposed as master of `epoch`.
    fn report_discarded_writes(&self, epoch: Epoch, end: ReplOffset) {
        let me = self.machine.member();
        let shard = self.machine.topology().and_then(|topology| topology.shard_of(me.node));
        let deposed_this_node =
            |takeover: &&PromotionRecord| takeover.from == me && takeover.epoch > epoch;
        let takeover = shard.and_then(|shard| shard.takeovers.iter().find(deposed_this_node));
        let Some(PromotionRecord { to, cut, .. }) = takeover else { return };
        let taken = cut.taken;
        let lost = end.0.saturating_sub(cut.taken.0);
        if lost == 0 {
            tracing::info!(%epoch, %end, to = %to.node, "deposed: the new master has all writes");
        } else {
            self.node.pubsub.feeds.on_writes_discarded();
            tracing::warn!(
                %epoch, %taken, %end, to = %to.node,
                "deposed: discarding {lost} bytes of unreplicated writes"
            );
        }
    }

    fn order(&self, order: Order) {
        assert!(self.orders.send(order).is_ok(), "the order task outlives the agent");
    }

    fn publish(&mut self, mut topology: Arc<Topology>) {
        let me = self.myself.member;
        let previous = Arc::clone(&self.accepted_topology.borrow());
        for entry in own_state::recover(&mut topology, &previous, me) {
            self.offer(entry);
        }
        // Queue cluster-wide state before any operation that lets the node serve. A master promoted
        // during a switch between regions must not accept a write before it knows that its region
        // has yielded. See docs/internals/cross-region.md.
        for kind in SharedStateKind::ALL {
            // Outside cluster mode, these are replicated with the data.
            let is_data = matches!(kind, SharedStateKind::Functions | SharedStateKind::Indexes);
            let is_shared = !is_data || self.node.is_cluster();
            if is_shared && let Some(source) = self.data_plane.state(kind).update(&topology, me) {
                let state = topology.shared_state(kind).clone();
                self.order(Order::ApplySharedState(kind, source, state));
            }
        }
        self.node.inherit_settings(topology.inherited_settings(self.myself.member.node));
        self.update_log_context(&topology);
        self.accepted_topology.send_replace(Arc::clone(&topology));
        self.note_unrelated_data(&previous, &topology);
        self.keep_for_rollback(previous);
        let is_registered = topology.nodes.get(&me.node).is_some_and(|node| node.member() == me);
        self.was_registered |= is_registered;
        self.node.cluster.is_registered.store(is_registered, Ordering::Relaxed);
        self.empty_shard.on_topology(clock::boot_now(), self.myself.member.node, &topology);
        let local_view = orders::with_myself(topology.clone(), &self.myself);
        self.data_plane.publish(&local_view);
        self.node.cluster.moves.notify(MoveEvent::Topology(topology));
    }

    /// Adds this node's address, shard and epoch to the log context.
    fn update_log_context(&self, topology: &Topology) {
        let me = self.myself.member.node;
        let shard = topology.shard_of(me);
        slotward_system::set_log_context(LogContext {
            node: Some(format!("{}:{}", self.myself.host, self.myself.port)),
            shard: shard.map(|shard| shard.name.clone()),
            epoch: shard.map(|shard| shard.epoch.0),
        });
    }

    fn reply_to_waiters(&mut self) {
        if self.waiters.is_empty() {
            return;
        }
        let version = self.machine.topology().map_or(0, |topology| topology.version);
        let now = Instant::now();
        let is_complete = self.data_plane.is_shared_state_applied();
        let due = |waiter: &mut Waiter| {
            (waiter.version <= version && is_complete) || waiter.deadline <= now
        };
        for waiter in self.waiters.extract_if(.., due).collect::<Vec<_>>() {
            let Waiter { then_flush, reply, reply_tx: to, .. } = waiter;
            if then_flush && reply.is_ok() {
                self.order(Order::FlushData { reply, to });
            } else {
                // The client may have disconnected.
                drop(to.send(reply));
            }
        }
    }

    /// Whether the entry shrinks the in-sync set while a worker is blocked. The replica may in fact
    /// have acknowledged, and is needed as a successor.
    fn evicts_while_blocked(&self, entry: &Entry) -> bool {
        let Entry::SetInSync { shard, members, .. } = entry else { return false };
        let shard = self.machine.topology().and_then(|topology| topology.shards.get(shard));
        self.node.process.stalls.is_blocked()
            && shard.is_some_and(|shard| !shard.in_sync.members.is_subset(members))
    }

    fn propose(&self, id: ProposalId, entry: Entry) {
        let node = self.node.clone();
        let sentinels = self.sentinels_connected_first();
        let inbox = self.inbox_tx.clone();
        slotward_tasks::spawn_local(async move {
            let outcome = match streams::propose(
                &sentinels,
                Proposal::anonymous(&entry),
                streams::REQUEST_TIMEOUT,
            )
            .await
            {
                Some((outcome, _)) => outcome,
                None => {
                    // No sentinel accepted the proposal. The state machine retries if needed.
                    tokio::time::sleep(Duration::from_millis(100)).await;
                    Outcome::Unknown
                }
            };
            if let Outcome::Rejected(rejected) = &outcome {
                tracing::debug!("refused: {rejected}");
            }
            if matches!(entry, Entry::Register(_)) {
                record_registration(&node, &outcome);
            }
            if let (Entry::Register(registration), Outcome::Rejected(Rejected::StaleIncarnation)) =
                (&entry, &outcome)
                && let Some(sentinel) = sentinels.first()
                && let Some(topology) = sentinel.topology(streams::REQUEST_TIMEOUT).await
                && let Some(newer_node) = topology
                    .nodes
                    .get(&registration.member.node)
                    .filter(|node| node.incarnation > registration.member.incarnation)
            {
                drop(inbox.send(Input::Superseded(newer_node.incarnation)));
            }
            drop(inbox.send(Input::Event(NodeEvent::Proposed(id, outcome))));
        });
    }

    /// Tells `then` whether the sentinels can commit an entry now. Open streams do not prove that:
    /// the sentinels may hang, or be cut off from each other.
    fn check_quorum(&self, then: impl FnOnce(bool) + 'static) {
        if !self.has_sentinel_quorum() {
            return then(false);
        }
        let sentinels = self.sentinels_connected_first();
        slotward_tasks::spawn_local(async move { then(can_commit(sentinels).await) });
    }

    /// Requests a failover to this node, unless it is known to fail.
    fn request_failover(
        &self,
        mode: FailoverMode,
        reply_tx: oneshot::Sender<Result<String, ClusterChangeError>>,
    ) {
        let topology = self.machine.topology().filter(|_| mode == FailoverMode::Takeover);
        let deposed = topology.and_then(|topology| Deposed::by(self.machine.member(), topology));
        let sentinels = self.sentinels_connected_first();
        let inbox = self.inbox_tx.clone();
        self.check_quorum(move |has_quorum| {
            if !has_quorum {
                return drop(reply_tx.send(Err(NO_MAJORITY.into())));
            }
            slotward_tasks::spawn_local(async move {
                let mode = match deposed {
                    Some(deposed) => deposed.check(&sentinels).await,
                    None => Ok(mode),
                };
                if let Ok(mode) = mode {
                    drop(inbox.send(Input::Event(NodeEvent::FailoverRequested(mode))));
                }
                drop(reply_tx.send(mode.map(|_| "OK".to_owned()).map_err(Into::into)));
            });
        });
    }

    fn probe(&self, epoch: Epoch, host: String, port: u16) {
        let inbox = self.inbox_tx.clone();
        slotward_tasks::spawn_local(async move {
            let reached = slotward_net::is_listening(&host, port, PROBE_TIMEOUT).await;
            let event = NodeEvent::MasterProbed { epoch, reached };
            drop(inbox.send(Input::Event(event)));
        });
    }

    /// Handles a client's change request: replies immediately if possible, and otherwise proposes
    /// an entry.
    fn on_change(
        &mut self,
        change: ClusterChange,
        by: String,
        reply_tx: oneshot::Sender<Result<String, ClusterChangeError>>,
    ) {
        if let ClusterChange::SetCommon { kind, .. } = change
            && let Err(refusal) = self.check_state_change(kind)
        {
            return drop(reply_tx.send(Err(refusal)));
        }
        let view = changes::ChangeContext {
            node: &self.node,
            topology: self.machine.topology(),
            me: self.machine.member(),
            role: self.machine.role(),
            has_sentinels: true,
        };
        match changes::plan(&view, change) {
            Err(refusal) => drop(reply_tx.send(Err(refusal.into()))),
            Ok(changes::Plan::Failover(mode)) => self.request_failover(mode, reply_tx),
            Ok(changes::Plan::Done(reply)) => drop(reply_tx.send(Ok(reply))),
            Ok(changes::Plan::Propose { entry, reply, then_flush }) => {
                let sentinels = self.sentinels_connected_first();
                let inbox = self.inbox_tx.clone();
                let node = Arc::clone(&self.node);
                let me = self.myself.member.node;
                slotward_tasks::spawn_local(async move {
                    let proposal = Proposal { entry: &entry, by: &by };
                    let result = propose_with_retry(&node, &sentinels, me, proposal).await;
                    let version = *result.as_ref().unwrap_or(&0);
                    let reply = result.map(|_| reply);
                    let deadline = Instant::now() + PROPAGATION_TIMEOUT;
                    let waiter = Waiter { version, deadline, then_flush, reply, reply_tx };
                    drop(inbox.send(Input::ChangeDone(waiter)));
                });
            }
        }
    }
}

/// Logs a refused registration once, and keeps its cause for the readiness check. The node retries,
/// but serves nothing meanwhile.
fn record_registration(node: &Node, outcome: &Outcome) {
    let Outcome::Rejected(Rejected::Refused(cause)) = outcome else { return };
    let text = format!("the sentinels refuse to register this node: {cause}");
    if node.cluster.registration_error.lock().replace(text.clone()).as_ref() != Some(&text) {
        tracing::error!("{text}");
    }
}
