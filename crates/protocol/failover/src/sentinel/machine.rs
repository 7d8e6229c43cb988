//! The state machine that every sentinel runs, leader or not.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use slotward_topology::{
    Features, Health, Liveness, Member, Node, NodeHealth, Shard, ShardId, Topology,
};
use slotward_types::{Epoch, Millis, NodeId, ReplOffset};

use super::announce::publish;
use super::disks::disk_event;
use super::leader::{Fencing, LeaderState, LeaderView};
use super::requests::RecentRequests;
use super::watch::{DownCause, WatchedNode};
use super::{
    MasterOffsets, NodeStatus, Revocations, SentinelConfig, SentinelEffect, SentinelEvent, StreamId,
};
use crate::history::{ClusterEvent, EventKind, address, changes};
use crate::message::{
    Ack, FailoverRequest, Heartbeat, LinkState, NodeRole, PeerMessage, SentinelId, ToNode,
    ToSentinel, Vote,
};
use crate::node::PersistId;
use crate::plant::{Plant, enforced, planted};
use crate::promise_for;

/// The interval between health broadcasts.
const HEALTH_INTERVAL: Millis = Millis(1000);
/// The interval at which a sentinel that is not the leader repeats an unchanged broadcast.
const FOLLOWER_HEALTH_REPEAT: Millis = Millis(5000);
/// The interval grows by `HEALTH_INTERVAL` per this many nodes, because the traffic is quadratic.
/// Important changes are sent immediately.
const NODES_PER_HEALTH_INTERVAL: u64 = 100;
/// Above this many nodes, messages within the same millisecond are evaluated as one batch, even
/// during failovers.
const LARGE_CLUSTER_NODES: usize = 200;
/// The interval at which the masters' offsets are saved.
const SAVE_OFFSETS_INTERVAL: Millis = Millis(1000);
/// Minimum interval between scans of all nodes that are triggered only by heartbeats.
const HEARTBEAT_BATCH_WINDOW: Millis = Millis(5);
/// A replica needs no lease, so only one in this many of its unchanged heartbeats gets a reply. A
/// lease, and so `down_after`, spans at least four.
const REPLICA_HEARTBEATS_PER_ACK: u64 = 3;
/// The time of the last change of voters, if there was none.
const NEVER: Millis = Millis(0);

/// The sentinel's state machine.
#[derive(Debug)]
pub struct SentinelMachine {
    id: SentinelId,
    topology: Arc<Topology>,
    voters: BTreeSet<SentinelId>,
    /// The index of the log entry that set `voters`.
    members_version: u64,
    /// The features supported by all members of the Raft group.
    features: Features,
    leader: Option<SentinelId>,
    /// The time this sentinel started, or last resumed from a stall.
    listening_since: Millis,
    last_step: Millis,
    nodes: BTreeMap<NodeId, WatchedNode>,
    streams: BTreeMap<StreamId, NodeId>,
    /// The highest revoked epoch per shard. `durable` is the copy on disk (rule 1).
    revoked: Revocations,
    durable: Revocations,
    pending_persist: Option<(PersistId, Revocations)>,
    /// For each shard, the expiry time of our last acknowledgement. Missing shards count from
    /// startup (rule 2).
    ack_expiry: BTreeMap<ShardId, Millis>,
    started_at: Millis,
    /// When the group's voters last changed, or [`NEVER`].
    voters_changed_at: Millis,
    /// The votes of all sentinels for each shard's current epoch.
    votes: BTreeMap<ShardId, BTreeMap<SentinelId, Vote>>,
    /// Shards for which `+odown` has been published.
    odown: BTreeSet<ShardId>,
    /// New masters that are not yet known to serve.
    awaiting_serve: BTreeMap<ShardId, Epoch>,
    /// New masters with no observed write yet, and the end offset of the last write before their
    /// promotion.
    awaiting_first_write: BTreeMap<ShardId, (Epoch, ReplOffset)>,
    /// The last Raft log index at startup. Replaying up to this index adds no events to the cluster
    /// history.
    log_end: u64,
    leader_state: Option<LeaderState>,
    recent_requests: RecentRequests,
    /// The last reported epoch and offset of each shard's master: a lower bound on the master's
    /// final offset if it fails.
    master_offsets: MasterOffsets,
    /// The last saved copy of `master_offsets`.
    saved_offsets: MasterOffsets,
    save_offsets_at: Millis,
    next_vote_at: Millis,
    vote_now: bool,
    next_health_at: Millis,
    /// The last health broadcast, and its time.
    last_health: Option<(Arc<Health>, Millis)>,
    /// The time of the last scan of all nodes.
    scanned_at: Millis,
    /// Whether an event that matters has arrived since that scan.
    has_news: bool,
    next_timeout: Millis,
    last_id: u64,
}

impl SentinelMachine {
    /// Creates the state machine. Startup counts as the time of the last heartbeat and
    /// acknowledgement.
    pub fn new(now: Millis, config: SentinelConfig) -> Self {
        SentinelMachine {
            id: config.id,
            topology: config.topology,
            voters: BTreeSet::new(),
            members_version: 0,
            features: Features::NONE,
            leader: None,
            listening_since: now,
            last_step: now,
            nodes: BTreeMap::new(),
            streams: BTreeMap::new(),
            durable: config.revoked.clone(),
            revoked: config.revoked,
            pending_persist: None,
            ack_expiry: BTreeMap::new(),
            started_at: now,
            voters_changed_at: NEVER,
            votes: BTreeMap::new(),
            odown: BTreeSet::new(),
            awaiting_serve: BTreeMap::new(),
            awaiting_first_write: BTreeMap::new(),
            log_end: config.log_end,
            leader_state: None,
            recent_requests: RecentRequests::default(),
            saved_offsets: config.master_offsets.clone(),
            master_offsets: config.master_offsets,
            save_offsets_at: now,
            next_vote_at: now,
            vote_now: false,
            next_health_at: now,
            last_health: None,
            scanned_at: Millis(0),
            has_news: false,
            next_timeout: now,
            last_id: 0,
        }
    }

    /// Processes one event.
    pub fn step(&mut self, now: Millis, event: SentinelEvent, effects: &mut Vec<SentinelEffect>) {
        let batch_window = self.batch_window(&event);
        // A heartbeat counts only if it reports a change.
        self.has_news |= !matches!(event, SentinelEvent::FromNode(_, ToSentinel::Heartbeat(_)));
        self.detect_stall(now);
        self.on_event(now, event, effects);
        if now.since(self.scanned_at) < batch_window {
            return;
        }
        self.scanned_at = now;
        self.has_news = false;
        self.detect_failures(now, effects);
        self.persist(effects);
        self.vote(now, effects);
        self.step_leader(now, effects);
        self.probe(now, effects);
        self.broadcast_health(now, effects);
        self.save_offsets(now, effects);
    }

    /// The time after a scan of all nodes during which this event does not trigger another. With a
    /// thousand nodes, messages arrive constantly and a scan is expensive.
    fn batch_window(&self, event: &SentinelEvent) -> Millis {
        let has_work = self.leader_state.as_ref().is_some_and(LeaderState::has_work);
        match event {
            SentinelEvent::FromNode(_, ToSentinel::Heartbeat(_)) if !has_work => {
                HEARTBEAT_BATCH_WINDOW
            }
            SentinelEvent::FromNode(..) | SentinelEvent::FromPeer(..)
                if self.topology.nodes.len() > LARGE_CLUSTER_NODES =>
            {
                Millis(1)
            }
            _ => Millis(0),
        }
    }

    /// Whether nothing is pending, so that a [`SentinelEvent::Tick`] is needed only once per heartbeat
    /// interval and at [`SentinelMachine::next_timeout`].
    pub fn is_steady(&self) -> bool {
        !self.has_news
            && self.pending_persist.is_none()
            && self.votes.is_empty()
            && self.awaiting_serve.is_empty()
            && !self.leader_state.as_ref().is_some_and(LeaderState::has_work)
    }

    /// No silent node times out before this time.
    pub fn next_timeout(&self) -> Millis {
        self.next_timeout
    }

    /// The last applied topology.
    pub fn topology(&self) -> &Arc<Topology> {
        &self.topology
    }

    /// The last heartbeat from the node's current incarnation.
    pub fn heartbeat(&self, node: NodeId) -> Option<&Heartbeat> {
        self.nodes.get(&node)?.heartbeat.as_ref()
    }

    /// Returns a node's status.
    pub fn status(&self, now: Millis, node: NodeId) -> Option<NodeStatus> {
        self.topology.nodes.get(&node)?;
        let shard = self.topology.shard_of(node);
        let master_of = shard.filter(|shard| shard.master.node == node).map(|shard| shard.id);
        let watched = self.nodes.get(&node);
        let last_contact = watched.map_or(self.listening_since, |watched| watched.last_seen);
        Some(NodeStatus {
            heartbeat: watched.and_then(|watched| watched.heartbeat.clone()),
            since_heartbeat: now.since(last_contact),
            connected: watched.is_some_and(|watched| watched.stream.is_some()),
            is_direct: watched.and_then(WatchedNode::is_direct),
            sdown: watched.is_some_and(|watched| watched.sdown),
            odown: master_of.is_some_and(|shard| self.odown.contains(&shard)),
            failing_over: shard.is_some_and(|shard| {
                self.leader_state
                    .as_ref()
                    .is_some_and(|leader_state| leader_state.is_busy(shard.id))
            }),
        })
    }

    /// Returns the health of all nodes, for `CLUSTER NODES` and similar commands.
    pub fn health(&self) -> Health {
        let shards = self.topology.shards.values();
        let masters: BTreeMap<NodeId, ShardId> =
            shards.map(|shard| (shard.master.node, shard.id)).collect();
        let health_of = |node: &NodeId| {
            let watched = self.nodes.get(node);
            let liveness = match (watched.is_some_and(|w| w.sdown), masters.get(node)) {
                (false, _) => Liveness::Online,
                (true, Some(shard)) if !self.odown.contains(shard) => Liveness::Suspected,
                (true, _) => Liveness::Failed,
            };
            let heartbeat = watched.and_then(|watched| watched.heartbeat.as_ref());
            let detached = heartbeat.filter(|beat| beat.link != LinkState::Up);
            NodeHealth {
                liveness,
                offset: heartbeat.map(|beat| beat.history.offset).unwrap_or_default(),
                loading: heartbeat.is_some_and(|beat| beat.link == LinkState::Syncing),
                detached: detached.is_some(),
                empty: detached.is_some_and(|beat| beat.history.epoch == Epoch(0)),
                waiting: liveness == Liveness::Online
                    && masters.get(node).is_some_and(|id| {
                        !heartbeat.is_some_and(|beat| is_serving(&self.topology.shards[id], beat))
                    }),
            }
        };
        Health(self.topology.nodes.keys().map(|node| (*node, health_of(node))).collect())
    }

    /// The connected nodes that ignore this topology, each with the version of its own.
    pub fn nodes_ahead(&self) -> BTreeMap<NodeId, u64> {
        let connected = self.nodes.values().filter(|watched| watched.stream.is_some());
        let ahead =
            connected.filter_map(|watched| watched.heartbeat.as_ref().filter(|beat| beat.ahead));
        ahead.map(|beat| (beat.from.node, beat.last_topology)).collect()
    }

    /// Whether another incarnation of this node is connected and sending heartbeats. If so,
    /// `member` was started from a copy of its directory, or the other incarnation has only just
    /// exited.
    pub fn has_other_live_incarnation(&self, now: Millis, member: Member) -> bool {
        self.nodes.get(&member.node).is_some_and(|watched| {
            watched.incarnation != member.incarnation
                && watched.is_reachable(now, watched.incarnation, &self.topology.timing)
        })
    }

    /// The quorum size.
    pub fn majority(&self) -> usize {
        self.voters.len() / 2 + 1
    }

    /// The current leader, if known.
    pub fn leader(&self) -> Option<SentinelId> {
        self.leader
    }

    /// Whether the voters are known, and this sentinel is not among them.
    fn is_learner(&self) -> bool {
        !self.voters.is_empty() && !self.voters.contains(&self.id)
    }

    /// Detects a stall of this sentinel, so that the heartbeats it missed do not count against the
    /// nodes.
    fn detect_stall(&mut self, now: Millis) {
        let stall_threshold = Millis(self.topology.timing.down_after.0 / 2);
        if now.since(self.last_step) > stall_threshold {
            self.listening_since = now;
        }
        self.last_step = now;
    }

    fn watched_mut(&mut self, member: Member) -> Option<&mut WatchedNode> {
        self.nodes.get_mut(&member.node).filter(|watched| watched.incarnation == member.incarnation)
    }

    fn on_event(&mut self, now: Millis, event: SentinelEvent, effects: &mut Vec<SentinelEffect>) {
        match event {
            SentinelEvent::Tick => {}
            SentinelEvent::StreamOpened(stream, member) => {
                self.on_opened(now, stream, member, effects);
            }
            SentinelEvent::StreamClosed(stream) => self.on_closed(now, stream, effects),
            SentinelEvent::LifelineOpened { of, is_direct } => {
                if let Some(watched) = self.watched_mut(of) {
                    watched.on_lifeline_opened(is_direct);
                }
            }
            SentinelEvent::LifelineClosed { of, was_idle } => {
                if let Some(watched) = self.watched_mut(of) {
                    watched.on_lifeline_closed(now, was_idle);
                }
            }
            SentinelEvent::RoundTrip(stream, round_trip) => {
                let node = self.streams.get(&stream);
                if let Some(watched) = node.and_then(|node| self.nodes.get_mut(node)) {
                    watched.round_trip = round_trip;
                }
            }
            SentinelEvent::FromNode(stream, message) => {
                self.on_node(now, stream, message, effects);
            }
            SentinelEvent::FromPeer(from, message) => self.on_peer(from, message, effects),
            SentinelEvent::Leader { leader, voters } => {
                let has_changed = leader != self.leader;
                self.on_leader(now, leader, voters);
                if has_changed {
                    for request in self.recent_requests.valid(now) {
                        self.route_request(request, effects);
                    }
                }
            }
            SentinelEvent::MembersVersion(version) => self.members_version = version,
            SentinelEvent::Features(features) => self.features = features,
            SentinelEvent::Applied(topology) => self.on_applied(now, topology, effects),
            SentinelEvent::Proposed(id, outcome) => {
                if let Some(leader_state) = &mut self.leader_state {
                    leader_state.on_proposed(now, id, &outcome);
                }
            }
            SentinelEvent::Probed(node, is_reachable) => {
                if let Some(watched) = self.nodes.get_mut(&node) {
                    watched.on_probed(is_reachable);
                }
            }
            SentinelEvent::Persisted(id) => {
                if let Some((_, revoked)) =
                    self.pending_persist.take_if(|(pending, _)| *pending == id)
                {
                    self.durable = revoked;
                    self.vote_now = true;
                }
            }
            SentinelEvent::FailoverRequested(request) => self.on_request(now, request, effects),
        }
    }

    /// The timeout for this node to reopen a closed stream, and for a probe.
    pub fn reconnect_wait(&self, node: NodeId) -> Millis {
        let timing = &self.topology.timing;
        self.nodes.get(&node).map_or(timing.reconnect_wait, |node| node.reconnect_wait(timing))
    }

    fn on_opened(
        &mut self,
        now: Millis,
        stream: StreamId,
        member: Member,
        effects: &mut Vec<SentinelEffect>,
    ) {
        let watched = self
            .nodes
            .entry(member.node)
            .or_insert_with(|| WatchedNode::new(now, member.incarnation));
        let restarted = watched.incarnation < member.incarnation;
        if !watched.on_opened(now, stream, member.incarnation) {
            return;
        }
        self.streams.retain(|_, node| *node != member.node);
        self.streams.insert(stream, member.node);
        if restarted {
            publish(effects, "+reboot", member.node);
        }
        let topology = ToNode::Topology(Arc::clone(&self.topology));
        effects.push(SentinelEffect::ToNode(member.node, topology));
        effects.push(SentinelEffect::ToNode(member.node, ToNode::Health(Arc::new(self.health()))));
    }

    fn on_closed(&mut self, now: Millis, stream: StreamId, effects: &mut Vec<SentinelEffect>) {
        let Some(id) = self.streams.remove(&stream) else { return };
        let Some(watched) = self.nodes.get_mut(&id) else { return };
        if watched.on_closed(now, stream, &self.topology.timing)
            && let Some(node) = self.topology.nodes.get(&id)
        {
            let host = node.host.clone();
            let port = node.port;
            effects.push(SentinelEffect::Probe { node: id, host, port });
        }
    }

    fn on_node(
        &mut self,
        now: Millis,
        stream: StreamId,
        message: ToSentinel,
        effects: &mut Vec<SentinelEffect>,
    ) {
        let Some(&node) = self.streams.get(&stream) else { return };
        match message {
            ToSentinel::Heartbeat(beat) => {
                let incarnation = self.nodes.get(&node).map(|watched| watched.incarnation);
                if beat.from.node == node && incarnation == Some(beat.from.incarnation) {
                    self.on_heartbeat(now, beat, effects);
                }
            }
            ToSentinel::Prepared(prepared) => {
                if let Some(leader_state) =
                    self.leader_state.as_mut().filter(|_| prepared.from.node == node)
                {
                    leader_state.on_prepared(now, prepared);
                }
            }
            ToSentinel::Failover(request) => self.on_request(now, request, effects),
        }
    }

    fn on_heartbeat(&mut self, now: Millis, beat: Heartbeat, effects: &mut Vec<SentinelEffect>) {
        let lease = self.acknowledge(now, &beat);
        let ack = Ack {
            sentinel: self.id,
            voters: u32::try_from(self.voters.len()).unwrap_or(u32::MAX),
            members_version: self.members_version,
            incarnation: beat.from.incarnation,
            seq: beat.seq,
            lease,
            features: self.features,
            leader_topology: self.leader_state.as_ref().map(|_| self.topology.version),
        };
        let node = beat.from.node;
        let last = self.nodes.get(&node).and_then(|watched| watched.heartbeat.as_ref());
        let is_repeat = last.is_some_and(|last| beat.repeats(last));
        self.has_news |= !is_repeat;
        let is_replica = beat.role == NodeRole::Replica;
        if !(is_replica && is_repeat) || beat.seq.is_multiple_of(REPLICA_HEARTBEATS_PER_ACK) {
            effects.push(SentinelEffect::ToNode(node, ToNode::Ack(ack)));
        }
        if beat.topology < self.topology.version {
            let topology = ToNode::Topology(Arc::clone(&self.topology));
            effects.push(SentinelEffect::ToNode(node, topology));
        }
        self.detect_failover_end(&beat, effects);
        self.detect_first_write(&beat, effects);
        self.track_master_offset(&beat);
        let delay = self.health_delay();
        if let Some(watched) = self.nodes.get_mut(&node) {
            let serving_epoch = |beat: &Heartbeat| beat.serving.then_some(beat.epoch);
            if watched.heartbeat.as_ref().and_then(serving_epoch) != serving_epoch(&beat) {
                self.next_health_at = self.next_health_at.min(now + delay);
            }
            if let Some(node) = self.topology.nodes.get(&node)
                && watched.disk() != beat.disk
            {
                let event = disk_event(node, self.topology.shard_of(node.id), beat.disk);
                effects.push(SentinelEffect::RecordEvent(event));
            }
            watched.on_heartbeat(now, beat);
        }
    }

    /// The only place that grants a lease (rules 1 and 4): only to a master, in an epoch above all
    /// revoked epochs and not below the topology's. The acknowledgement is a promise, measured from
    /// the heartbeat's arrival (rule 2).
    ///
    /// A non-voter (one with a new disk that has not rejoined yet) promises nothing: it may replace
    /// a sentinel that had revoked the epoch, and would create a false majority.
    fn acknowledge(&mut self, now: Millis, beat: &Heartbeat) -> Option<Epoch> {
        if !self.voters.contains(&self.id) {
            return None;
        }
        let shard = self.topology.shards.get(&beat.shard?)?;
        let revoked = self.revoked.get(&shard.id).copied().unwrap_or_default();
        let may_ack = beat.role == NodeRole::Master
            && beat.epoch >= shard.epoch
            && is_above_revoked(beat.epoch, revoked)
            && is_appointed_master(shard, beat);
        if !may_ack {
            return None;
        }
        enforced!(1, beat.epoch > revoked, "acknowledging epoch {}, which is revoked", beat.epoch);
        let until = now + promise_for(&self.topology.timing, beat.lease);
        let promised = self.ack_expiry.entry(shard.id).or_default();
        *promised = until.max(*promised);
        Some(beat.epoch)
    }

    fn track_master_offset(&mut self, beat: &Heartbeat) {
        let Some(shard) = beat.shard.and_then(|id| self.topology.shards.get(&id)) else { return };
        if shard.master == beat.from
            && beat.role == NodeRole::Master
            && beat.history.epoch == shard.epoch
        {
            let known = self.master_offsets.entry(shard.id).or_insert((shard.epoch, ReplOffset(0)));
            *known = (beat.history.epoch, beat.written).max(*known);
        }
    }

    fn save_offsets(&mut self, now: Millis, effects: &mut Vec<SentinelEffect>) {
        if now >= self.save_offsets_at && self.master_offsets != self.saved_offsets {
            self.save_offsets_at = now + SAVE_OFFSETS_INTERVAL;
            self.saved_offsets = self.master_offsets.clone();
            effects.push(SentinelEffect::SaveOffsets(self.master_offsets.clone()));
        }
    }

    fn detect_failover_end(&mut self, beat: &Heartbeat, effects: &mut Vec<SentinelEffect>) {
        let Some(id) = beat.shard.filter(|_| beat.serving) else { return };
        let Some(shard) = self.topology.shards.get(&id) else { return };
        if shard.master == beat.from && self.awaiting_serve.get(&id) == Some(&beat.epoch) {
            self.awaiting_serve.remove(&id);
            if self.topology.version > self.log_end
                && let Some(node) = self.topology.nodes.get(&beat.from.node)
            {
                let text = format!("{} accepts writes", address(node));
                let event =
                    ClusterEvent::new(EventKind::Serving, text).with_node(node).with_shard(shard);
                effects.push(SentinelEffect::RecordEvent(event));
            }
        }
    }

    fn detect_first_write(&mut self, beat: &Heartbeat, effects: &mut Vec<SentinelEffect>) {
        let Some(shard) = beat.shard.and_then(|id| self.topology.shards.get(&id)) else { return };
        let Some(&(epoch, before)) = self.awaiting_first_write.get(&shard.id) else { return };
        let is_new = (shard.master, shard.epoch) == (beat.from, beat.epoch);
        if !is_new || epoch != beat.epoch || beat.written <= before {
            return;
        }
        self.awaiting_first_write.remove(&shard.id);
        if let Some(node) = self.topology.nodes.get(&beat.from.node) {
            let text = format!("{} has executed its first write as master", address(node));
            let event =
                ClusterEvent::new(EventKind::FirstWrite, text).with_node(node).with_shard(shard);
            effects.push(SentinelEffect::RecordEvent(event));
        }
    }

    fn on_peer(
        &mut self,
        from: SentinelId,
        message: PeerMessage,
        effects: &mut Vec<SentinelEffect>,
    ) {
        match message {
            PeerMessage::Vote(vote) => self.count_vote(from, vote, effects),
            PeerMessage::Failover(request) => self.route_request(request, effects),
            PeerMessage::Revoke { shard, epoch } => {
                if self.topology.shards.get(&shard).is_some_and(|known| known.epoch == epoch) {
                    self.revoke(shard, epoch);
                }
            }
        }
    }

    fn on_request(
        &mut self,
        now: Millis,
        request: FailoverRequest,
        effects: &mut Vec<SentinelEffect>,
    ) {
        self.recent_requests.record(now, request);
        self.route_request(request, effects);
    }

    /// Handles a failover request, or forwards it to the leader.
    fn route_request(&mut self, request: FailoverRequest, effects: &mut Vec<SentinelEffect>) {
        match (&mut self.leader_state, self.leader) {
            (Some(leader_state), _) => {
                let shard = self.topology.shards.get(&request.shard);
                let shard = shard.filter(|shard| shard.epoch == request.epoch);
                let node = request.to.and_then(|node| self.topology.nodes.get(&node));
                if leader_state.on_request(request)
                    && let Some(shard) = shard
                {
                    let to = node.map_or_else(|| "another node".to_owned(), address);
                    let text = format!("manual failover to {to} requested");
                    let event = ClusterEvent::new(EventKind::Requested, text).with_shard(shard);
                    effects.push(SentinelEffect::RecordEvent(event));
                }
            }
            (None, Some(leader)) if leader != self.id => {
                effects.push(SentinelEffect::ToPeer(leader, PeerMessage::Failover(request)));
            }
            (None, _) => {}
        }
    }

    /// Handles a leader or voter change. A majority of the new voters may not overlap with the
    /// majority that last granted a lease, so after a membership change every voter acts as if it
    /// had just granted a lease (rule 2).
    fn on_leader(&mut self, now: Millis, leader: Option<SentinelId>, voters: BTreeSet<SentinelId>) {
        if !self.voters.is_empty() && self.voters != voters {
            self.voters_changed_at = now;
        }
        // Nodes may only now start to send heartbeats here.
        if self.is_learner() && voters.contains(&self.id) {
            self.listening_since = now;
            self.nodes.values_mut().for_each(WatchedNode::forget_closed_stream);
        }
        self.voters = voters;
        self.leader = leader;
        if leader != Some(self.id) {
            self.leader_state = None;
        } else if self.leader_state.is_none() {
            self.leader_state = Some(LeaderState::new());
        }
        self.vote_now = true;
    }

    fn on_applied(
        &mut self,
        now: Millis,
        topology: Arc<Topology>,
        effects: &mut Vec<SentinelEffect>,
    ) {
        if topology.version <= self.topology.version {
            return;
        }
        let before = std::mem::replace(&mut self.topology, Arc::clone(&topology));
        self.plant_lifted_revocations();
        for shard in topology.shards.values() {
            let Some(old) = before.shards.get(&shard.id) else { continue };
            if old.epoch < shard.epoch {
                self.awaiting_serve.insert(shard.id, shard.epoch);
                self.next_health_at = self.next_health_at.min(now + self.health_delay());
                // A new epoch resets the down state.
                self.odown.remove(&shard.id);
            }
        }
        if before.generation() < topology.generation() {
            if topology.version > self.log_end {
                let text = "the sentinel group was rebuilt from the topology of the nodes";
                effects
                    .push(SentinelEffect::RecordEvent(ClusterEvent::new(EventKind::Rebuilt, text)));
            }
        } else if topology.version > self.log_end {
            self.record_changes(&before, effects);
        }
        self.votes.retain(|id, votes| {
            let epoch = topology.shards.get(id).map(|shard| shard.epoch);
            votes.retain(|_, vote| epoch.is_some_and(|epoch| vote.epoch >= epoch));
            !votes.is_empty()
        });
        self.awaiting_serve.retain(|id, _| topology.shards.contains_key(id));
        self.odown.retain(|id| topology.shards.contains_key(id));
        // During log replay at startup, the saved offsets are ahead of the topology.
        let is_removed =
            |id: &ShardId| before.shards.contains_key(id) && !topology.shards.contains_key(id);
        self.master_offsets.retain(|id, _| !is_removed(id));
        for node in topology.nodes.values() {
            self.nodes.entry(node.id).or_insert_with(|| WatchedNode::new(now, node.incarnation));
        }
        self.nodes.retain(|id, node| topology.nodes.contains_key(id) || node.stream.is_some());
        // The leader pushes every topology; nodes that miss it get it with their next heartbeat.
        // All sentinels push a new master immediately.
        let has_new_master = topology.shards.values().any(|shard| {
            before.shards.get(&shard.id).is_none_or(|before| before.epoch != shard.epoch)
        });
        if self.leader_state.is_some() || has_new_master {
            for &node in self.streams.values() {
                let push = ToNode::Topology(Arc::clone(&topology));
                effects.push(SentinelEffect::ToNode(node, push));
            }
        }
    }

    /// Records the last log entry's changes in the cluster history.
    fn record_changes(&mut self, before: &Topology, effects: &mut Vec<SentinelEffect>) {
        let is_down = |id| self.nodes.get(&id).is_some_and(|node| node.sdown);
        let events = changes(before, &self.topology, is_down);
        effects.extend(events.into_iter().map(SentinelEffect::RecordEvent));
        for shard in self.topology.shards.values() {
            let takeover = shard.last_promotion().filter(|takeover| takeover.epoch == shard.epoch);
            let old = before.shards.get(&shard.id);
            if let Some(takeover) = takeover.filter(|_| old.is_some_and(|o| o.epoch < shard.epoch))
            {
                self.awaiting_first_write.insert(shard.id, (shard.epoch, takeover.cut.taken));
            }
        }
        self.awaiting_first_write.retain(|id, _| self.topology.shards.contains_key(id));
    }

    /// Marks nodes subjectively down, and revokes the epochs of down masters.
    fn detect_failures(&mut self, now: Millis, effects: &mut Vec<SentinelEffect>) {
        let topology = Arc::clone(&self.topology);
        let is_learner = self.is_learner();
        self.next_timeout = now + topology.timing.down_after;
        for node in topology.nodes.values() {
            let listening_since = self.listening_since;
            let watched = self
                .nodes
                .entry(node.id)
                .or_insert_with(|| WatchedNode::new(now, node.incarnation));
            // Nodes do not connect to an embedded sentinel that has no vote.
            let expects_heartbeats = !is_learner || watched.stream.is_some();
            let timeout = watched.timeout(listening_since, &topology.timing);
            if now < timeout {
                self.next_timeout = self.next_timeout.min(timeout);
            }
            let is_silent = expects_heartbeats && now >= timeout;
            let down = is_silent || watched.is_cut_off(now);
            if down != watched.sdown {
                watched.sdown = down;
                self.next_health_at = now;
                effects.push(SentinelEffect::RecordEvent(reachability_event(
                    node,
                    topology.shard_of(node.id),
                    down.then(|| watched.downtime(now, listening_since)),
                )));
                publish(effects, if down { "+sdown" } else { "-sdown" }, node.id);
            }
        }
        // A learner grants no lease, so it has none to stop. A revocation would outlast the
        // failure, and depose a healthy master once this sentinel becomes a voter.
        if is_learner {
            return;
        }
        for shard in topology.shards.values() {
            if self.master_down(shard) {
                self.revoke(shard.id, shard.epoch);
            }
        }
    }

    /// Whether the master is unreachable or has restarted.
    fn master_down(&self, shard: &Shard) -> bool {
        let registered = self.topology.nodes.get(&shard.master.node);
        let incarnation = shard.master.incarnation;
        let Some(watched) = self.nodes.get(&shard.master.node) else { return false };
        let has_restarted = watched.incarnation > incarnation
            || registered.is_some_and(|node| node.incarnation > incarnation);
        watched.sdown || (has_restarted && restart_ends_term())
    }

    /// Stops acknowledging this and all older epochs of the shard.
    ///
    /// This is never undone, since the leader may have counted the vote. If the master turns out to
    /// be alive, it is confirmed in the next epoch (rule 7).
    fn revoke(&mut self, shard: ShardId, epoch: Epoch) {
        let revoked = self.revoked.entry(shard).or_default();
        *revoked = epoch.max(*revoked);
    }

    fn persist(&mut self, effects: &mut Vec<SentinelEffect>) {
        let submitted = self.pending_persist.as_ref().map_or(&self.durable, |(_, revoked)| revoked);
        if *submitted != self.revoked {
            for (id, epoch) in &self.revoked {
                let shard = self.topology.shards.get(id).filter(|shard| shard.epoch == *epoch);
                if let Some(shard) = shard.filter(|_| submitted.get(id) < Some(epoch)) {
                    effects.push(SentinelEffect::RecordEvent(revoked(&self.topology, shard)));
                }
            }
            self.last_id += 1;
            let id = PersistId(self.last_id);
            self.pending_persist = Some((id, self.revoked.clone()));
            effects.push(SentinelEffect::Persist(id, self.revoked.clone()));
        }
    }

    /// Broadcasts revocations once they are durable (rule 1), and resends them until the epoch
    /// ends. Non-voters send nothing, as their votes would not count.
    fn vote(&mut self, now: Millis, effects: &mut Vec<SentinelEffect>) {
        if !self.voters.contains(&self.id) {
            return;
        }
        let topology = Arc::clone(&self.topology);
        let due = now >= self.next_vote_at || self.vote_now;
        let mut own_votes = Vec::new();
        for shard in topology.shards.values() {
            // A sentinel that voted and then forgot its revocation in a crash would renew the lease
            // that the leader takes to have ended.
            if self.durable_revocations().get(&shard.id) >= Some(&shard.epoch) {
                let vote = self.my_vote(now, shard);
                let known = self.votes.get(&shard.id).and_then(|votes| votes.get(&self.id));
                // Send changes that matter to the leader immediately.
                let has_changed = known.is_none_or(|known| {
                    (known.epoch, known.gone, known.hears, known.ack_left == Millis(0))
                        != (vote.epoch, vote.gone, vote.hears, vote.ack_left == Millis(0))
                });
                if due || has_changed {
                    own_votes.push(vote);
                }
            }
        }
        if due {
            self.vote_now = false;
            self.next_vote_at = now + topology.timing.heartbeat;
        }
        for vote in own_votes {
            let durable = self.durable.get(&vote.shard).copied().unwrap_or_default();
            enforced!(1, durable >= vote.epoch, "voting before the revocation is on disk");
            for &peer in self.voters.iter().filter(|&&peer| peer != self.id) {
                effects.push(SentinelEffect::ToPeer(peer, PeerMessage::Vote(vote)));
            }
            self.count_vote(self.id, vote, effects);
        }
    }

    /// Rule 1: the durable revocations, the only ones that may be voted on.
    fn durable_revocations(&self) -> &Revocations {
        if planted(Plant::RevocationNotDurable) { &self.revoked } else { &self.durable }
    }

    /// Planted bug: the next log entry clears all revocations.
    fn plant_lifted_revocations(&mut self) {
        if planted(Plant::RevocationLiftedByVersion) {
            self.revoked.clear();
            self.durable.clear();
        }
    }

    /// Rule 2: the expiry time of promises unknown to this process: its own from before a restart,
    /// and those of other sentinels from before a membership change.
    fn unknown_promise_expiry(&self) -> Millis {
        let promise = self.topology.timing.promise();
        let since_start = if planted(Plant::SentinelSkipsStartupWait) {
            Millis(0)
        } else {
            self.started_at + promise
        };
        if self.voters_changed_at == NEVER || planted(Plant::NoVoterChangeWait) {
            return since_start;
        }
        since_start.max(self.voters_changed_at + promise)
    }

    fn my_vote(&self, now: Millis, shard: &Shard) -> Vote {
        let timing = &self.topology.timing;
        let known = self.ack_expiry.get(&shard.id).copied().unwrap_or_default();
        // Rule 2: a revocation stops new acknowledgements, but earlier ones still run. The leader
        // waits until `ack_left` is 0 for a majority.
        let until = known.max(self.unknown_promise_expiry());
        let watched = self.nodes.get(&shard.master.node);
        let incarnation = shard.master.incarnation;
        let has_exited =
            |watched: &WatchedNode| watched.incarnation > incarnation || watched.has_exited(now);
        Vote {
            shard: shard.id,
            epoch: shard.epoch,
            ack_left: until.since(now),
            gone: watched.is_some_and(has_exited),
            hears: watched.is_some_and(|watched| watched.is_reachable(now, incarnation, timing)),
        }
    }

    fn count_vote(&mut self, from: SentinelId, vote: Vote, effects: &mut Vec<SentinelEffect>) {
        let Some(shard) = self.topology.shards.get(&vote.shard) else { return };
        if vote.epoch < shard.epoch || !self.voters.contains(&from) {
            return;
        }
        let votes = self.votes.entry(vote.shard).or_default();
        votes.insert(from, vote);
        let is_down_vote = |vote: &&Vote| vote.epoch == shard.epoch && !vote.hears;
        let down = votes.values().filter(is_down_vote).count();
        let quorum = self.voters.len() / 2 + 1;
        if down >= quorum && self.odown.insert(shard.id) {
            self.next_health_at = Millis(0);
            let node = shard.master.node;
            let details = format!("#quorum {down}/{quorum}");
            effects.push(SentinelEffect::Publish { channel: "+odown", node, details });
            if let Some(node) = self.topology.nodes.get(&shard.master.node) {
                let name = address(node);
                let total = self.voters.len();
                let text = format!("{name} is down: {down} of {total} sentinels cannot reach it");
                let event =
                    ClusterEvent::new(EventKind::Down, text).with_node(node).with_shard(shard);
                effects.push(SentinelEffect::RecordEvent(event));
            }
        } else if down < quorum && self.odown.remove(&shard.id) {
            publish(effects, "-odown", shard.master.node);
        }
    }

    fn step_leader(&mut self, now: Millis, effects: &mut Vec<SentinelEffect>) {
        let Some(mut leader_state) = self.leader_state.take() else { return };
        let mut last_id = self.last_id;
        for (shard, epoch) in leader_state.step(now, &self.view(), &mut last_id, effects) {
            self.revoke(shard, epoch);
        }
        self.last_id = last_id;
        self.leader_state = Some(leader_state);
        self.persist(effects);
    }

    fn view(&self) -> LeaderView<'_> {
        LeaderView {
            me: self.id,
            topology: &self.topology,
            nodes: &self.nodes,
            votes: &self.votes,
            voters: &self.voters,
            master_offsets: &self.master_offsets,
        }
    }

    /// Whether the shard's master could be stopped for a forced promotion, as seen from here.
    pub fn fencing(&self, now: Millis, shard: &Shard) -> Fencing {
        self.view().fencing(now, shard)
    }

    fn probe(&mut self, now: Millis, effects: &mut Vec<SentinelEffect>) {
        for (id, watched) in &mut self.nodes {
            if let Some(node) = self.topology.nodes.get(id)
                && watched.probe_due(now, &self.topology.timing)
            {
                let host = node.host.clone();
                let port = node.port;
                effects.push(SentinelEffect::Probe { node: *id, host, port });
            }
        }
    }

    /// The delay for batching changes in masters' serving state, since each broadcast sends all
    /// nodes' health to all nodes.
    fn health_delay(&self) -> Millis {
        Millis(self.topology.nodes.len() as u64 / NODES_PER_HEALTH_INTERVAL * HEALTH_INTERVAL.0)
    }

    fn broadcast_health(&mut self, now: Millis, effects: &mut Vec<SentinelEffect>) {
        if now < self.next_health_at {
            return;
        }
        let scale = (self.topology.nodes.len() as u64).div_ceil(NODES_PER_HEALTH_INTERVAL).max(1);
        self.next_health_at = now + Millis(HEALTH_INTERVAL.0 * scale);
        let health = Arc::new(self.health());
        // The leader's broadcasts already correct any node that another sentinel has misinformed.
        let is_follower = self.leader.is_some_and(|leader| leader != self.id);
        let is_recent = |(last, at): &(Arc<Health>, Millis)| {
            *last == health && now.since(*at) < FOLLOWER_HEALTH_REPEAT
        };
        if is_follower && self.last_health.as_ref().is_some_and(is_recent) {
            return;
        }
        self.last_health = Some((Arc::clone(&health), now));
        for &node in self.streams.values() {
            effects.push(SentinelEffect::ToNode(node, ToNode::Health(Arc::clone(&health))));
        }
    }
}

/// Builds the event for a reachability change. `downtime` is the time unreachable and its cause;
/// `None` means reachable again.
fn reachability_event(
    node: &Node,
    shard: Option<&Shard>,
    downtime: Option<(Millis, DownCause)>,
) -> ClusterEvent {
    let name = address(node);
    let event = match downtime {
        None => ClusterEvent::new(EventKind::Heard, format!("{name} is reachable again")),
        Some((time, cause)) => {
            let closed = "its connection closed and reconnecting failed";
            let text = match cause {
                DownCause::Exited => format!("{name} has exited: {closed}"),
                DownCause::CutOff => format!("{name} has exited or is cut off: {closed}"),
                DownCause::Silent => format!("{name} has sent no heartbeat for {} ms", time.0),
            };
            ClusterEvent::new(EventKind::Silent, text).with_duration(time)
        }
    };
    let event = event.with_address(name);
    if let Some(shard) = shard { event.with_shard(shard) } else { event }
}

fn revoked(topology: &Topology, shard: &Shard) -> ClusterEvent {
    let master = topology.nodes.get(&shard.master.node);
    let name = master.map_or_else(|| shard.master.node.to_string(), address);
    let text = format!("the lease of {name} was revoked in epoch {}", shard.epoch);
    ClusterEvent::new(EventKind::Revoked, text).with_address(name).with_shard(shard)
}

/// Whether this heartbeat shows the shard's master serving in the shard's epoch or a newer epoch.
fn is_serving(shard: &Shard, beat: &Heartbeat) -> bool {
    beat.serving && beat.epoch >= shard.epoch
}

/// Rule 1: only epochs above every revoked one are acknowledged.
fn is_above_revoked(epoch: Epoch, revoked: Epoch) -> bool {
    epoch > revoked
        || planted(Plant::AckRevoked)
        || (planted(Plant::RevokesExactEpochOnly) && epoch != revoked)
}

/// Rule 4: whether the sender is the incarnation that the log made master, or is in an epoch not
/// yet known here.
fn is_appointed_master(shard: &Shard, beat: &Heartbeat) -> bool {
    beat.epoch > shard.epoch || shard.master == beat.from || planted(Plant::RestartKeepsMasterRole)
}

/// Rule 4: whether a restart ends a master's term.
fn restart_ends_term() -> bool {
    !planted(Plant::RestartKeepsMasterRole)
}
