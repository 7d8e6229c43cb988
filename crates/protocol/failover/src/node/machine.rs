//! The data node's state machine.
//!
//! After every event, [`NodeMachine::reconcile_role`] reconciles the node's role with the topology
//! and the node's promises. A new epoch is persisted before the node acts in it.

mod heartbeat;
mod link;
mod persist;
mod release;
mod rules;
mod safety;
mod stop;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use slotward_topology::{
    Member, NodeKind, Phase, PromotionRecord, Shard, ShardId, Timing, Topology,
};
use slotward_types::{Epoch, Millis, NodeId, ReplOffset};

use super::master::Mastership;
use super::voter_count::VoterCount;
use super::{
    DataPlane, FOREVER, HaltId, NodeConfig, NodeEffect, NodeEvent, NodeState, Outcome, ProposalId,
};
use crate::entry::Entry;
use crate::message::{
    Ack, FailoverMode, FailoverRequest, LeaseAck, LeasePing, LinkState, NodeRole, Prepare,
    Prepared, ReplPosition, SentinelId, ToNode, ToSentinel,
};
use crate::plant::enforced;
use crate::promise_for;
use persist::PendingPersist;
use safety::ProposedReport;
use stop::{GracefulStop, RunState};

/// Grace period for receiving only stale topologies, as happens while a starting sentinel replays
/// its log.
const STALE_TOPOLOGY_GRACE: Millis = Millis(1000);
/// The period after a promoted master starts serving in which its first write triggers an immediate
/// heartbeat.
const FIRST_WRITE_WAIT: Millis = Millis(10_000);

/// The node's current role and its state.
#[derive(Debug)]
enum RoleState {
    /// Not in a shard.
    Unassigned,
    /// Neither serving nor replicating, until the log decides the next epoch.
    Halted { pending_halt: Option<HaltId> },
    /// Replicating from a master.
    Replica { epoch: Epoch, master: Member, host: String, port: u16, link: LinkState },
    /// Master in this epoch.
    Master(Mastership),
    /// The group was released: the node is a plain server and this state machine is inactive.
    Released,
}

/// The role that the topology and the node's promises allow.
#[derive(Debug, PartialEq, Eq)]
enum DesiredRole {
    Unassigned,
    Wait,
    Replica { epoch: Epoch, master: Member, host: String, port: u16 },
    Master { epoch: Epoch },
    Released,
}

/// A replication link that the master closed.
#[derive(Debug)]
struct LostLink {
    epoch: Epoch,
    host: String,
    port: u16,
    closed_at: Millis,
    probed_at: Millis,
    /// Whether the last probe connected.
    probe_connected: bool,
    /// The master's process has exited.
    master_exited: bool,
}

/// The data node's state machine.
#[derive(Debug)]
pub struct NodeMachine {
    config: NodeConfig,
    started_at: Millis,
    topology: Option<Arc<Topology>>,
    /// The time since which only stale topologies have arrived.
    stale_since: Option<Millis>,
    /// Whether a stale topology had at least this node's version. Sentinels that are merely replaying
    /// their log have a lower one, so this needs no grace period.
    has_diverged: bool,
    /// The time since which the sentinel leader has had an older topology than this node.
    leader_behind_since: Option<Millis>,
    timing: Timing,
    voter_count: VoterCount,
    sentinels: BTreeSet<SentinelId>,
    /// The state on disk. `desired` is the state to persist.
    durable: NodeState,
    desired: NodeState,
    pending_persist: Option<PendingPersist>,
    /// A state that the node acts on although its disk has not stored it yet.
    unsaved: Option<NodeState>,
    role_state: RoleState,
    /// The lease announced to the data plane; `None` while writes are refused.
    announced_lease: Option<(Epoch, Millis)>,
    /// The required replicas last announced to the data plane.
    required_replicas: Option<(Epoch, Vec<Member>)>,
    /// The epoch of the last entry in this node's replication log (rule 5).
    history_epoch: Epoch,
    /// For each epoch, the expiry time of our promise to its master (rule 6).
    promises: BTreeMap<Epoch, Millis>,
    lost_link: Option<LostLink>,
    /// Sentinels waiting for a reply to the current prepare.
    pending_prepares: BTreeSet<SentinelId>,
    reported_exit: bool,
    /// A promise deferred until this node has caught up.
    deferred_prepare: Option<DeferredPrepare>,
    seq: u64,
    sent_heartbeats: VecDeque<SentHeartbeat>,
    next_heartbeat_at: Millis,
    heartbeat_due: bool,
    /// Set while waiting for a new master's first write, which sentinels record in the cluster
    /// history.
    first_write: Option<FirstWrite>,
    /// Re-evaluate the in-sync set without waiting for the next heartbeat.
    update_in_sync_now: bool,
    register_at: Millis,
    register_proposal: Option<ProposalId>,
    /// Whether the topology matches this node's registration.
    is_registered: bool,
    stopping: Option<GracefulStop>,
    run_state: RunState,
    /// This node's final offset as a deposed master, kept until it is committed to the Raft log.
    final_offset: Option<FinalOffset>,
    proposed_report: Option<ProposedReport>,
    last_id: u64,
}

/// A recent heartbeat. The lease that its acknowledgement grants starts at `at` (rule 2).
#[derive(Debug)]
struct SentHeartbeat {
    seq: u64,
    epoch: Epoch,
    at: Millis,
}

/// The prepare of a handover, received before the old master's last writes.
#[derive(Debug)]
struct DeferredPrepare {
    from: SentinelId,
    prepare: Prepare,
    /// The old master's final offset.
    offset: ReplOffset,
}

/// State for detecting a new master's first write.
#[derive(Debug)]
struct FirstWrite {
    /// The end offset of the last write before the master started serving.
    last_write_offset: ReplOffset,
    /// Until this time, the first write triggers an immediate heartbeat.
    deadline: Millis,
}

/// This node's final offset as a master.
#[derive(Debug)]
struct FinalOffset {
    shard: ShardId,
    /// The epoch in which this node was master.
    epoch: Epoch,
    end: ReplOffset,
    /// When the offset was last proposed.
    proposed_at: Option<Millis>,
}

impl NodeMachine {
    /// Creates the state machine at node startup. The node does not serve until it has a topology.
    pub fn new(now: Millis, config: NodeConfig) -> Self {
        NodeMachine {
            started_at: now,
            topology: None,
            stale_since: None,
            has_diverged: false,
            leader_behind_since: None,
            timing: Timing::default(),
            voter_count: VoterCount::new(config.sentinel_count),
            sentinels: BTreeSet::new(),
            durable: config.state,
            desired: config.state,
            pending_persist: None,
            unsaved: None,
            role_state: RoleState::Halted { pending_halt: None },
            announced_lease: None,
            required_replicas: None,
            history_epoch: config.history_epoch,
            promises: BTreeMap::new(),
            lost_link: None,
            pending_prepares: BTreeSet::new(),
            reported_exit: false,
            deferred_prepare: None,
            seq: 0,
            sent_heartbeats: VecDeque::new(),
            next_heartbeat_at: now,
            heartbeat_due: true,
            first_write: None,
            update_in_sync_now: false,
            register_at: now,
            register_proposal: None,
            is_registered: false,
            stopping: None,
            run_state: RunState::Running,
            final_offset: None,
            proposed_report: None,
            last_id: 0,
            config,
        }
    }

    /// Processes one event.
    pub fn step(
        &mut self,
        now: Millis,
        data: DataPlane,
        event: NodeEvent,
        effects: &mut Vec<NodeEffect>,
    ) {
        if matches!(self.role_state, RoleState::Released) {
            return;
        }
        let before = self.desired;
        self.on_event(now, data, event, effects);
        self.on_caught_up(data, effects);
        self.reconcile_role(now, data, effects);
        self.reply_to_prepare(data, effects);
        self.probe_lost_link(now, effects);
        self.maintain_in_sync_set(now, data, effects);
        self.announce_lease(now, data, effects);
        // Must follow `announce_lease`, so that another term's in-sync set cannot release replies
        // to writes made under an expired lease.
        self.announce_required_replicas(effects);
        self.register(now, effects);
        self.report_safety(now, data, effects);
        self.report_final_offset(now, effects);
        self.stop(now, effects);
        self.detect_first_write(now, data);
        self.send_heartbeat(now, data, effects);
        self.check_invariants(before);
    }

    /// The time until which no [`NodeEvent::Tick`] is needed.
    pub fn idle_until(&self) -> Millis {
        let is_steady = match &self.role_state {
            RoleState::Unassigned | RoleState::Released => true,
            RoleState::Halted { .. } => false,
            RoleState::Replica { link, .. } => *link == LinkState::Up,
            RoleState::Master(_) => self.announced_lease.is_some(),
        };
        let is_idle = is_steady
            && self.is_registered
            && !self.heartbeat_due
            && self.first_write.is_none()
            && !self.update_in_sync_now
            && self.may_act()
            && self.lost_link.is_none()
            && self.pending_prepares.is_empty()
            && self.deferred_prepare.is_none()
            && self.stopping.is_none()
            && self.final_offset.is_none();
        match self.announced_lease {
            _ if !is_idle => Millis(0),
            Some((_, until)) => self.next_heartbeat_at.min(until),
            None => self.next_heartbeat_at,
        }
    }

    /// The shard and newest epoch of this node's data. Persist them with the data, and pass the
    /// epoch to the next incarnation ([`NodeConfig::history_epoch`]) if it is in the same shard.
    pub fn data_epoch(&self) -> (Option<ShardId>, Epoch) {
        (self.desired.shard, self.history_epoch)
    }

    /// Declares that the node's data have nothing in common with its shard's, although the numbers
    /// match. It then counts as empty until it has synced. Returns `false` on a master, whose data
    /// are the shard's.
    pub fn disown_data(&mut self) -> bool {
        let is_disowned = !matches!(self.role_state, RoleState::Master(_));
        if is_disowned {
            self.history_epoch = Epoch(0);
            self.heartbeat_due = true;
        }
        is_disowned
    }

    /// The current role.
    pub fn role(&self) -> NodeRole {
        match &self.role_state {
            RoleState::Unassigned | RoleState::Released => NodeRole::Unassigned,
            RoleState::Halted { .. } => NodeRole::Halted,
            RoleState::Replica { .. } => NodeRole::Replica,
            RoleState::Master(_) => NodeRole::Master,
        }
    }

    /// The epoch in which the node acts as master or replica; otherwise 0.
    pub fn epoch(&self) -> Epoch {
        match &self.role_state {
            RoleState::Replica { epoch, .. } => *epoch,
            RoleState::Master(master) => master.epoch,
            RoleState::Unassigned | RoleState::Halted { .. } | RoleState::Released => Epoch(0),
        }
    }

    /// The epoch and expiry time of the write lease; `None` if writes are refused.
    pub fn write_lease(&self) -> Option<(Epoch, Millis)> {
        self.announced_lease
    }

    /// This node's id and incarnation.
    pub fn member(&self) -> Member {
        self.config.registration.member
    }

    /// The current topology.
    pub fn topology(&self) -> Option<&Arc<Topology>> {
        self.topology.as_ref()
    }

    /// Whether the sentinels' topology is older than this node's, because their directories were
    /// lost or restored from old backups.
    pub fn is_ahead(&self, now: Millis) -> bool {
        let mut since = self.stale_since.into_iter().chain(self.leader_behind_since);
        self.has_diverged || since.any(|since| now.since(since) >= STALE_TOPOLOGY_GRACE)
    }

    fn me(&self) -> NodeId {
        self.member().node
    }

    fn shard(&self) -> Option<&Shard> {
        self.topology.as_ref().and_then(|topology| topology.shard_of(self.me()))
    }

    fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    /// Asserts the invariants that hold after every step.
    fn check_invariants(&self, before: NodeState) {
        assert!(
            self.desired.shard != before.shard || self.desired.epoch >= before.epoch,
            "the epoch went back from {before:?} to {:?}",
            self.desired
        );
        if let RoleState::Master(Mastership { epoch, .. }) | RoleState::Replica { epoch, .. } =
            &self.role_state
        {
            assert!(
                self.effective_state().epoch >= *epoch,
                "rule 1: acting in epoch {epoch} with only {:?} on disk",
                self.durable
            );
        }
        if let Some((epoch, _)) = self.announced_lease {
            let RoleState::Master(master) = &self.role_state else {
                panic!("accepting writes of epoch {epoch} without being master");
            };
            assert_eq!(master.epoch, epoch, "lease epoch must match the master's epoch");
            enforced!(
                7,
                self.desired.epoch == epoch,
                "accepting writes in epoch {epoch} after promising {:?}",
                self.desired
            );
        }
    }

    fn on_event(
        &mut self,
        now: Millis,
        data: DataPlane,
        event: NodeEvent,
        effects: &mut Vec<NodeEffect>,
    ) {
        match event {
            NodeEvent::Tick => {}
            NodeEvent::Announced(registration) => self.config.registration = *registration,
            NodeEvent::SentinelUp(id) => {
                self.sentinels.insert(id);
                self.heartbeat_due = true;
            }
            NodeEvent::SentinelDown(id) => {
                self.sentinels.remove(&id);
                // The sentinel may conclude that this process has exited, so its acknowledgements
                // no longer count.
                if let RoleState::Master(master) = &mut self.role_state {
                    master.on_sentinel_down(id);
                }
            }
            NodeEvent::FromSentinel(id, message) => {
                self.on_message(now, data, id, message, effects)
            }
            NodeEvent::Persisted(id) => self.on_persisted(id),
            NodeEvent::Proposed(id, outcome) => self.on_proposed(id, &outcome),
            NodeEvent::Halted(id) => {
                if let RoleState::Halted { pending_halt } = &mut self.role_state
                    && *pending_halt == Some(id)
                {
                    *pending_halt = None;
                    self.heartbeat_due = true;
                }
            }
            NodeEvent::HistoryEnded { epoch, end } => {
                let shard = self.shard().map(|shard| shard.id);
                self.final_offset =
                    shard.map(|shard| FinalOffset { shard, epoch, end, proposed_at: None });
            }
            NodeEvent::LinkUp { epoch } => self.on_link(epoch, LinkState::Up),
            NodeEvent::LinkSyncing { epoch } => self.on_link(epoch, LinkState::Syncing),
            NodeEvent::LinkDown { closed } => self.on_link_down(now, closed, effects),
            NodeEvent::MasterProbed { epoch, reached } => self.on_master_probed(epoch, reached),
            NodeEvent::LeasePing(ping) => self.on_lease_ping(now, data, ping, effects),
            NodeEvent::LeaseAck(ack) => {
                if let RoleState::Master(master) = &mut self.role_state {
                    master.on_replica_ack(now, data.offset, ack);
                    // Do not wait for the next heartbeat: until the replica is in the in-sync set,
                    // a failover may have no candidate.
                    self.update_in_sync_now |=
                        !is_in_sync_member(self.topology.as_deref(), ack.from);
                }
            }
            NodeEvent::ReplicaGone { member, epoch } => {
                if let RoleState::Master(master) = &mut self.role_state {
                    master.on_replica_gone(member, epoch);
                }
            }
            NodeEvent::FailoverRequested(mode) => self.on_failover_requested(mode, effects),
            NodeEvent::StopRequested => {
                self.stopping.get_or_insert(GracefulStop { started_at: now, last_request: None });
            }
            NodeEvent::StopCancelled => self.cancel_stop(effects),
            NodeEvent::Resumed => self.run_state = RunState::Running,
        }
    }

    fn on_message(
        &mut self,
        now: Millis,
        data: DataPlane,
        from: SentinelId,
        message: ToNode,
        effects: &mut Vec<NodeEffect>,
    ) {
        match message {
            ToNode::Ack(ack) => self.on_ack(now, ack),
            ToNode::Topology(topology) => self.on_topology(now, topology, effects),
            // Node health is only for display; the I/O layer handles it.
            ToNode::Health(_) => {}
            // A decision by sentinels with a stale log would be ignored, leaving the node halted
            // forever.
            ToNode::Prepare(_) if self.is_ahead(now) => {}
            ToNode::Prepare(prepare) => self.on_prepare(data, from, prepare, effects),
        }
    }

    fn on_ack(&mut self, now: Millis, ack: Ack) {
        if ack.incarnation != self.member().incarnation {
            return;
        }
        self.voter_count.on_ack(now, &ack, self.timing.promise());
        if let Some((leader_version, topology)) = ack.leader_topology.zip(self.topology.as_ref()) {
            let since = self.leader_behind_since.or(Some(now));
            self.leader_behind_since = since.filter(|_| leader_version < topology.version);
        }

        let RoleState::Master(master) = &mut self.role_state else { return };
        // Rule 8: count only heartbeats that this incarnation sent, and that were acknowledged, in
        // this epoch.
        let sent = self
            .sent_heartbeats
            .iter()
            .find(|sent| sent.seq == ack.seq && sent.epoch == master.epoch);
        if let Some(sent) = sent
            && ack.lease == Some(master.epoch)
        {
            master.on_sentinel_ack(now, ack.sentinel, sent.at);
        }
    }

    fn on_topology(&mut self, now: Millis, topology: Arc<Topology>, effects: &mut Vec<NodeEffect>) {
        let version = self.topology.as_ref().map(|known| known.version);
        if version > Some(topology.version) {
            return;
        }
        // Acting on a stale topology would serve slots that have moved away and discard slots that
        // have arrived.
        let known = self.topology.as_ref().or(self.config.last_topology.as_ref());
        let is_in_shard = |known: &&Arc<Topology>| known.shard_of(self.me()).is_some();
        if let Some(known) = known.filter(is_in_shard)
            && topology.is_behind(known)
        {
            self.stale_since.get_or_insert(now);
            self.has_diverged |= topology.version >= known.version;
            return;
        }
        // Must follow the check above: a restored log may reach the same version through different
        // entries.
        if version == Some(topology.version) {
            return;
        }
        self.stale_since = None;
        self.has_diverged = false;
        self.config.last_topology = None;
        self.timing = topology.timing.clone();
        let old_in_sync =
            self.shard().map(|shard| shard.in_sync.members.clone()).unwrap_or_default();
        self.topology = Some(Arc::clone(&topology));
        if let (RoleState::Master(master), Some(shard)) =
            (&mut self.role_state, topology.shard_of(self.config.registration.member.node))
        {
            master.on_topology(&old_in_sync, shard);
        }
        effects.push(NodeEffect::Publish(topology));
    }

    fn on_proposed(&mut self, id: ProposalId, outcome: &Outcome) {
        if self.register_proposal == Some(id) {
            self.register_proposal = None;
        }
        if let RoleState::Master(master) = &mut self.role_state {
            master.on_proposed(id, outcome);
        }
    }

    /// Handles the master's lease ping. The reply is also a promise, measured from the time of
    /// receipt (rule 2).
    fn on_lease_ping(
        &mut self,
        now: Millis,
        data: DataPlane,
        ping: LeasePing,
        effects: &mut Vec<NodeEffect>,
    ) {
        let RoleState::Replica { epoch, master, .. } = &self.role_state else { return };
        // Rule 1: once a newer epoch is promised, nothing older is acknowledged.
        if ping.epoch != *epoch || ping.from != *master || self.desired.epoch > ping.epoch {
            return;
        }
        // A stopping replica is leaving the in-sync set; acknowledging would add it again.
        if self.stopping.is_some() {
            return;
        }
        let until = now + promise_for(&self.timing, ping.lease);
        let promised = self.promises.entry(ping.epoch).or_default();
        *promised = until.max(*promised);
        let ack = LeaseAck {
            from: self.config.registration.member,
            epoch: ping.epoch,
            sent: ping.sent,
            offset: data.offset,
        };
        effects.push(NodeEffect::ReplyToMaster(ack));
        self.plant_acks_of_others(ack, effects);
    }

    /// Handles a prepare. Epochs that the topology has already reached are ignored: heartbeats
    /// report our epoch to the leader.
    fn on_prepare(
        &mut self,
        data: DataPlane,
        from: SentinelId,
        prepare: Prepare,
        effects: &mut Vec<NodeEffect>,
    ) {
        let Some(shard) = self.shard().filter(|shard| shard.id == prepare.shard) else { return };
        let stale = self.desired.shard == Some(shard.id) && prepare.epoch < self.desired.epoch;
        if prepare.epoch <= shard.epoch {
            return;
        }
        if stale {
            return self.reply_to_older_prepare(data, from, prepare, effects);
        }
        if let (Some(offset), RoleState::Replica { epoch, link: LinkState::Up, .. }) =
            (prepare.catch_up, &self.role_state)
            && epoch.next() == prepare.epoch
            && data.offset < offset
        {
            // A promise stops replication, so promising now would lose the master's last writes.
            self.deferred_prepare = Some(DeferredPrepare { from, prepare, offset });
            return;
        }
        self.promise(from, prepare, effects);
    }

    /// Replies to a prepare that a later promise already covers. This happens only after the Raft
    /// log was restored or rebuilt, and without a reply the sentinels would never elect a master.
    /// After the election, confirmations raise the shard's epoch to the promised epoch (rule 7).
    fn reply_to_older_prepare(
        &self,
        data: DataPlane,
        from: SentinelId,
        prepare: Prepare,
        effects: &mut Vec<NodeEffect>,
    ) {
        if matches!(self.role_state, RoleState::Halted { pending_halt: None }) && self.may_act() {
            let history = ReplPosition { epoch: self.history_epoch, offset: data.offset };
            let Prepare { shard, epoch, .. } = prepare;
            let prepared = Prepared {
                from: self.member(),
                shard,
                epoch,
                history,
                master_gone: false,
                was_master: false,
            };
            effects.push(NodeEffect::Send(from, ToSentinel::Prepared(prepared)));
        }
    }

    fn on_caught_up(&mut self, data: DataPlane, effects: &mut Vec<NodeEffect>) {
        if let Some(DeferredPrepare { from, prepare, .. }) =
            self.deferred_prepare.take_if(|deferred| data.offset >= deferred.offset)
        {
            self.promise(from, prepare, effects);
        }
    }

    /// Permanently stops acting in older epochs (rule 7) and schedules the promise to be persisted.
    fn promise(&mut self, from: SentinelId, prepare: Prepare, effects: &mut Vec<NodeEffect>) {
        self.deferred_prepare = None;
        let promised = NodeState { shard: Some(prepare.shard), epoch: prepare.epoch };
        if self.desired != promised {
            self.raise_epoch(promised);
            self.pending_prepares.clear();
            self.reported_exit = false;
        }
        self.pending_prepares.insert(from);
        self.halt(effects);
    }

    /// The only place that changes the epoch to persist. Within a shard it never decreases.
    fn raise_epoch(&mut self, state: NodeState) {
        assert!(
            state.shard != self.desired.shard || state.epoch >= self.desired.epoch,
            "rule 1: {state:?} would lower {:?}",
            self.desired
        );
        if state.shard != self.desired.shard {
            // Epochs of different shards are not comparable.
            self.history_epoch = Epoch(0);
            self.lost_link = None;
        }
        self.desired = state;
    }

    fn halt(&mut self, effects: &mut Vec<NodeEffect>) {
        if matches!(self.role_state, RoleState::Halted { .. }) {
            return;
        }
        // The halt gives up the lease after replying to the commands executed under it.
        self.announced_lease = None;
        let id = HaltId(self.next_id());
        self.role_state = RoleState::Halted { pending_halt: Some(id) };
        self.heartbeat_due = true;
        effects.push(NodeEffect::Halt(id));
    }

    fn refuse_writes(&mut self, effects: &mut Vec<NodeEffect>) {
        if self.announced_lease.take().is_some() {
            effects.push(NodeEffect::RefuseWrites);
        }
    }

    /// Returns the role that the topology and the node's promises currently allow.
    fn desired_role(&self) -> DesiredRole {
        let Some(topology) = &self.topology else { return DesiredRole::Wait };
        if self.release_record().is_some() {
            return DesiredRole::Released;
        }
        let member = self.member();
        match topology.nodes.get(&member.node) {
            Some(node) if node.incarnation == member.incarnation => {}
            // This incarnation is not registered yet.
            Some(_) => return DesiredRole::Wait,
            // A plain node joins a shard as soon as it registers, and keeps its replication
            // position until then. A forgotten cluster node is in no shard.
            None if self.config.registration.kind != NodeKind::Cluster => return DesiredRole::Wait,
            None => return DesiredRole::Unassigned,
        }
        let Some(shard) = topology.shard_of(member.node) else { return DesiredRole::Unassigned };
        // Rule 7: the leader may already have used this node's promise. Resuming in the old epoch
        // could put a second master beside the one that it is about to commit.
        if self.awaits_newer_epoch(shard) {
            return DesiredRole::Wait;
        }
        let epoch = shard.epoch;
        if self.is_master_of(shard) {
            return DesiredRole::Master { epoch };
        }
        match topology.nodes.get(&shard.master.node) {
            Some(master) if shard.master.node != member.node => DesiredRole::Replica {
                epoch,
                master: shard.master,
                host: master.host.clone(),
                port: master.port,
            },
            // Rule 4: the master is this node's previous incarnation, whose last writes it may
            // lack.
            _ => DesiredRole::Wait,
        }
    }

    /// Transitions to the desired role: persists the epoch first, then acts.
    fn reconcile_role(&mut self, now: Millis, data: DataPlane, effects: &mut Vec<NodeEffect>) {
        let desired_role = self.desired_role();
        let still_master = matches!(
            (&self.role_state, &desired_role),
            (RoleState::Master(_), DesiredRole::Master { .. })
        );
        // Writes stop at once, without waiting for the disk: stopping early is always safe. A
        // master whose group is released keeps serving: see `release`.
        if !still_master && desired_role != DesiredRole::Released {
            self.refuse_writes(effects);
        }
        if let DesiredRole::Replica { epoch, .. } | DesiredRole::Master { epoch } = desired_role {
            let state = NodeState { shard: self.shard().map(|shard| shard.id), epoch };
            if self.must_persist(state) {
                self.raise_epoch(state);
                self.pending_prepares.clear();
                self.deferred_prepare = None;
            }
        }
        self.persist(now, effects);
        self.stop_waiting_for_disk(now, data.disk);
        let has_epoch =
            matches!(desired_role, DesiredRole::Replica { .. } | DesiredRole::Master { .. });
        // Rule 1: a node that acted in an epoch and forgot it in a crash could act in an older one
        // again. `stop_waiting_for_disk` makes the one exception.
        if self.may_act() || !has_epoch {
            self.enter_role(now, desired_role, effects);
        }
    }

    fn enter_role(
        &mut self,
        now: Millis,
        desired_role: DesiredRole,
        effects: &mut Vec<NodeEffect>,
    ) {
        match desired_role {
            DesiredRole::Wait => self.halt(effects),
            DesiredRole::Released => self.leave_group(now, effects),
            DesiredRole::Unassigned => {
                if !matches!(self.role_state, RoleState::Unassigned) {
                    self.role_state = RoleState::Unassigned;
                    self.heartbeat_due = true;
                    effects.push(NodeEffect::Detach);
                }
            }
            DesiredRole::Replica { epoch, master, host, port } => {
                self.follow(epoch, master, host, port, effects);
            }
            DesiredRole::Master { epoch } => self.become_master(now, epoch, effects),
        }
    }

    fn follow(
        &mut self,
        epoch: Epoch,
        master: Member,
        host: String,
        port: u16,
        effects: &mut Vec<NodeEffect>,
    ) {
        if let RoleState::Replica { epoch: e, master: m, host: h, port: p, .. } = &self.role_state
            && (*e, *m, h, *p) == (epoch, master, &host, port)
        {
            return;
        }
        self.lost_link = None;
        let link = LinkState::Down;
        self.role_state = RoleState::Replica { epoch, master, host: host.clone(), port, link };
        self.heartbeat_due = true;
        effects.push(NodeEffect::Follow { epoch, master, host, port });
    }

    fn become_master(&mut self, now: Millis, epoch: Epoch, effects: &mut Vec<NodeEffect>) {
        if matches!(&self.role_state, RoleState::Master(master) if master.epoch == epoch) {
            return;
        }
        self.refuse_writes(effects);
        // Rule 6: an earlier master may still hold a lease that rests on this node's promise.
        let serve_from = self.promise_expiry(epoch);
        self.lost_link = None;
        self.history_epoch = epoch;
        self.role_state = RoleState::Master(Mastership::new(now, epoch, self.member(), serve_from));
        self.heartbeat_due = true;
        effects.push(NodeEffect::BecomeMaster { epoch });
    }

    /// Replies to pending prepares, once the node may act on its promise and the data plane has
    /// halted.
    fn reply_to_prepare(&mut self, data: DataPlane, effects: &mut Vec<NodeEffect>) {
        if self.pending_prepares.is_empty() && (self.reported_exit || self.lost_link.is_none()) {
            return;
        }
        // The leader compares the reported offsets, and takes a master's reply as its consent. The
        // offset is final, and the lease given up, only once the halt is complete.
        let RoleState::Halted { pending_halt: None } = self.role_state else { return };
        if !self.may_act() {
            return;
        }
        let Some(shard) = self.desired.shard else { return };
        let epoch = self.desired.epoch;
        if self.shard().is_none_or(|known| known.id != shard || known.epoch >= epoch) {
            return;
        }
        let master_gone = self
            .lost_link
            .as_ref()
            .is_some_and(|lost_link| lost_link.master_exited && lost_link.epoch.next() == epoch);
        let prepared = Prepared {
            from: self.member(),
            shard,
            epoch,
            history: ReplPosition { epoch: self.history_epoch, offset: data.offset },
            master_gone,
            was_master: self.shard().is_some_and(|known| known.master == self.member()),
        };
        if master_gone && !self.reported_exit {
            // Also update the sentinels that already received a reply.
            self.reported_exit = true;
            self.pending_prepares.clear();
            effects.push(NodeEffect::Broadcast(ToSentinel::Prepared(prepared)));
            return;
        }
        for sentinel in std::mem::take(&mut self.pending_prepares) {
            effects.push(NodeEffect::Send(sentinel, ToSentinel::Prepared(prepared)));
        }
    }

    /// On a master, once per heartbeat: proposes that a new shard start serving, and maintains the
    /// in-sync set.
    fn maintain_in_sync_set(
        &mut self,
        now: Millis,
        data: DataPlane,
        effects: &mut Vec<NodeEffect>,
    ) {
        let due = now >= self.next_heartbeat_at
            || self.heartbeat_due
            || std::mem::take(&mut self.update_in_sync_now);
        let Some(topology) = self.topology.clone().filter(|_| due) else { return };
        let Some(shard) = topology.shard_of(self.me()) else { return };
        let id = ProposalId(self.next_id());
        let lag_bytes_max = self.config.lag_bytes_max;
        let by = self.member();
        let RoleState::Master(master) = &mut self.role_state else { return };
        if shard.epoch != master.epoch || (self.stopping.is_some() && shard.phase == Phase::New) {
            return;
        }
        if shard.phase == Phase::New
            && !master.awaits_replicas(now, shard, self.config.replica_count)
        {
            let waiting =
                |(_, at): (ProposalId, Millis)| now.since(at) < topology.timing.down_after;
            if !master.serve_proposal.is_some_and(waiting) {
                master.serve_proposal = Some((id, now));
                let entry = Entry::Serve { shard: shard.id, epoch: master.epoch, by };
                effects.push(NodeEffect::Propose(id, entry));
            }
            return;
        }
        let entry = master.propose_in_sync(now, &topology, shard, data, lag_bytes_max, id);
        self.update_in_sync_now |= master.has_new_joiner();
        effects.extend(entry.map(|entry| NodeEffect::Propose(id, entry)));
    }

    /// Notifies the data plane of lease changes. A master accepts writes only if its shard may
    /// serve, its own promises have expired and its lease is valid (rules 2, 3, 6).
    fn announce_lease(&mut self, now: Millis, data: DataPlane, effects: &mut Vec<NodeEffect>) {
        let until = match (&self.role_state, self.shard()) {
            (RoleState::Master(master), Some(shard)) if self.may_serve(now, master, shard) => {
                let needs_sentinels = self.needs_sentinels(data);
                let until =
                    master.lease_until(shard, &self.timing, self.majority(), needs_sentinels);
                Some((master.epoch, until))
            }
            _ => None,
        };
        if let Some((epoch, until)) = until {
            let max_expiry = now + self.timing.lease;
            enforced!(
                2,
                until <= max_expiry || until == FOREVER,
                "lease exceeds the configured duration"
            );
            enforced!(
                6,
                now >= self.promise_expiry(epoch),
                "lease held before own promises expired"
            );
        }
        match (until.filter(|&(_, until)| until > now), self.announced_lease) {
            (None, Some(_)) => self.refuse_writes(effects),
            (Some((epoch, until)), None) => {
                self.announced_lease = Some((epoch, until));
                self.discharge_promises(epoch);
                self.heartbeat_due = true;
                let promotion = self.shard().and_then(|shard| shard.last_promotion());
                let is_promoted = promotion.is_some_and(|promotion| promotion.epoch == epoch);
                self.first_write = is_promoted.then_some(FirstWrite {
                    last_write_offset: data.last_write_offset,
                    deadline: now + FIRST_WRITE_WAIT,
                });
                effects.push(NodeEffect::AcceptWrites { epoch, until });
            }
            (Some((epoch, until)), Some(before)) if before != (epoch, until) => {
                self.announced_lease = Some((epoch, until));
                effects.push(NodeEffect::Lease { epoch, until });
            }
            (None, None) | (Some(_), Some(_)) => {}
        }
    }

    fn announce_required_replicas(&mut self, effects: &mut Vec<NodeEffect>) {
        let (RoleState::Master(master), Some(shard)) = (&self.role_state, self.shard()) else {
            return;
        };
        if shard.epoch != master.epoch {
            return;
        }
        let epoch = master.epoch;
        let mut members = master.required_replicas(shard).collect::<Vec<_>>();
        members.sort_unstable();
        members.dedup();
        let required = Some((epoch, members.clone()));
        if self.required_replicas != required {
            self.required_replicas = required;
            effects.push(NodeEffect::Await { epoch, members });
        }
    }

    /// Whether the master may use a lease: it has promised no newer epoch (rule 7), the log knows
    /// that the shard serves, and its own promises have expired (rule 6).
    fn may_serve(&self, now: Millis, master: &Mastership, shard: &Shard) -> bool {
        let state = NodeState { shard: Some(shard.id), epoch: master.epoch };
        self.is_current(state)
            && shard.phase == Phase::Served
            && now >= master.serve_from
            // The timing may have been raised since then.
            && now >= self.promise_expiry(master.epoch)
            && self.run_state == RunState::Running
    }

    /// The number of sentinels that make a majority of the voters.
    pub fn majority(&self) -> usize {
        self.voter_count.majority()
    }

    /// Retries registration until the topology has this incarnation at this address.
    fn register(&mut self, now: Millis, effects: &mut Vec<NodeEffect>) {
        let desired = &self.config.registration;
        let known =
            self.topology.as_ref().and_then(|topology| topology.nodes.get(&desired.member.node));
        let registered = known.is_some_and(|known| *known == desired.to_node(Some(known)));
        self.is_registered = registered;
        let reachable = !self.sentinels.is_empty() || self.config.sentinel_count == 0;
        let reachable =
            reachable && self.release_record().is_none() && !self.must_defer_registration();
        if registered || !reachable || now < self.register_at || self.register_proposal.is_some() {
            return;
        }
        self.register_at = now + self.timing.heartbeat + self.timing.heartbeat;
        let id = ProposalId(self.next_id());
        self.register_proposal = Some(id);
        effects.push(NodeEffect::Propose(id, Entry::Register(self.config.registration.clone())));
    }

    /// On a deposed master, proposes its final offset until the log has recorded it.
    fn report_final_offset(&mut self, now: Millis, effects: &mut Vec<NodeEffect>) {
        let me = self.member();
        let retry_interval = self.timing.down_after;
        let Some(final_offset) = &self.final_offset else { return };
        let shard = self.shard().filter(|shard| shard.id == final_offset.shard);
        let takeover = shard.and_then(|shard| {
            let deposed_this_node = |takeover: &&PromotionRecord| {
                takeover.from == me && takeover.epoch > final_offset.epoch
            };
            shard.takeovers.iter().find(deposed_this_node)
        });
        let Some(epoch) = takeover.filter(|found| !found.cut.exact).map(|found| found.epoch) else {
            self.final_offset = None;
            return;
        };
        let waiting = final_offset.proposed_at.is_some_and(|at| now.since(at) < retry_interval);
        if waiting || self.sentinels.is_empty() {
            return;
        }
        let shard = final_offset.shard;
        let end = final_offset.end;
        self.final_offset =
            Some(FinalOffset { proposed_at: Some(now), shard, epoch: final_offset.epoch, end });
        let id = ProposalId(self.next_id());
        effects.push(NodeEffect::Propose(id, Entry::ReportEnd { shard, epoch, by: me, end }));
    }

    fn on_failover_requested(&mut self, mode: FailoverMode, effects: &mut Vec<NodeEffect>) {
        let may_request = match self.role() {
            NodeRole::Replica => true,
            // The node promised in a failover that found no successor, or is a restarted master.
            NodeRole::Halted => mode.is_takeover(),
            NodeRole::Master | NodeRole::Unassigned => false,
        };
        let Some(shard) = self.shard().filter(|_| may_request) else { return };
        let request =
            FailoverRequest { shard: shard.id, epoch: shard.epoch, to: Some(self.me()), mode };
        effects.push(NodeEffect::Broadcast(ToSentinel::Failover(request)));
    }
}

/// Whether the member is already in its shard's in-sync set.
fn is_in_sync_member(topology: Option<&Topology>, member: Member) -> bool {
    topology
        .and_then(|topology| topology.shard_of(member.node))
        .is_some_and(|shard| shard.in_sync.members.contains(&member))
}

// Adding to an infinite lease would overflow.
const _: () = assert!(FOREVER.0 == u64::MAX);
