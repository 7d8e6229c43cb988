//! The data node's state machine.
//!
//! After every event [`NodeMachine::settle`] compares what the node does with what the topology and
//! its own promises allow, raises the durable epoch first, and acts only when that is on disk.

mod heartbeat;
mod release;
mod rules;
mod stop;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use slotward_topology::{
    Features, Member, NodeKind, Phase, Shard, ShardId, Takeover, Timing, Topology,
};
use slotward_types::{Epoch, Millis, NodeId, ReplOffset};

use super::master::{FOR_EVER, Mastership};
use super::{
    DataPlane, HaltId, NodeConfig, NodeEffect, NodeEvent, NodeState, Outcome, PersistId, ProposalId,
};
use crate::entry::Entry;
use crate::message::{
    Ack, FailoverMode, FailoverRequest, History, LeaseAck, LeasePing, LinkState, NodeRole, Prepare,
    Prepared, SentinelId, ToNode, ToSentinel,
};
use crate::plant::enforced;
use crate::promise_for;
use stop::Stopping;

/// For how long all topologies that arrive may be outdated: a sentinel that starts replays its log.
const BEHIND_GRACE: Millis = Millis(1000);
/// For how long after it began to serve a master says at once that it has executed its first write.
const FIRST_WRITE_WAIT: Millis = Millis(10_000);

/// What the node does.
#[derive(Debug)]
enum Acting {
    /// It is in no shard.
    Unassigned,
    /// It serves nobody and follows nobody, until the log says what comes next.
    Halted { halting: Option<HaltId> },
    /// It follows.
    Replica { epoch: Epoch, master: Member, host: String, port: u16, link: LinkState },
    /// It is the master of this epoch.
    Master(Mastership),
    /// Its group was released: it is a plain server, and this machine has nothing to do any more.
    Released,
}

/// What the topology and the promises let it do.
#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    Unassigned,
    Wait,
    Replica { epoch: Epoch, master: Member, host: String, port: u16 },
    Master { epoch: Epoch },
    Released,
}

/// A link to a master that the other side closed.
#[derive(Debug)]
struct Loss {
    epoch: Epoch,
    host: String,
    port: u16,
    closed: Millis,
    probed: Millis,
    /// What the last probe found.
    reached: bool,
    /// The master's process has ended.
    gone: bool,
}

/// The data node's state machine.
#[derive(Debug)]
pub struct NodeMachine {
    config: NodeConfig,
    started: Millis,
    topology: Option<Arc<Topology>>,
    /// Since when the only topologies that arrive are outdated.
    behind_since: Option<Millis>,
    /// Since when the sentinel that leads has an older version than this node.
    leader_behind_since: Option<Millis>,
    /// What all sentinels support.
    features: Features,
    timing: Timing,
    voters: u32,
    sentinels: BTreeSet<SentinelId>,
    /// What is on disk, and what is to be.
    durable: NodeState,
    wanted: NodeState,
    persisting: Option<(PersistId, NodeState)>,
    acting: Acting,
    /// The lease announced to the data plane; none while it refuses.
    announced: Option<(Epoch, Millis)>,
    /// Whose copies the data plane was last told to wait for.
    awaited: Option<(Epoch, Vec<Member>)>,
    /// The newest epoch whose master's history ours is a prefix of (rule 5).
    history_epoch: Epoch,
    /// Per epoch: until when a master we acknowledged may count on it (rule 6).
    promises: BTreeMap<Epoch, Millis>,
    loss: Option<Loss>,
    /// Sentinels that asked for the present promise.
    asked: BTreeSet<SentinelId>,
    answered_gone: bool,
    /// A promise to make once this node holds enough.
    catching_up: Option<(SentinelId, Prepare, ReplOffset)>,
    seq: u64,
    sent: VecDeque<(u64, Epoch, Millis)>,
    beat_at: Millis,
    beat_now: bool,
    /// The first write of a new master is awaited, which sentinels tell people of.
    first_write: Option<FirstWrite>,
    /// The in-sync set is to be looked at before the next heartbeat.
    keep_now: bool,
    register_at: Millis,
    registering: Option<ProposalId>,
    /// Whether the topology knows it as it is.
    is_registered: bool,
    stopping: Option<Stopping>,
    stopped: bool,
    /// The end of our history as a master who was deposed, until the log knows it.
    ended: Option<Ended>,
    ids: u64,
}

/// When a master began to serve.
#[derive(Debug)]
struct FirstWrite {
    /// Where the last write before that ended.
    written: ReplOffset,
    /// Until when the first one is told at once, and not with the next heartbeat.
    until: Millis,
}

/// Where this node's history as a master ended.
#[derive(Debug)]
struct Ended {
    shard: ShardId,
    /// The epoch it was master in.
    epoch: Epoch,
    end: ReplOffset,
    /// When it was last proposed.
    proposed: Option<Millis>,
}

impl NodeMachine {
    /// A node that starts. It serves nobody until it has a topology.
    pub fn new(now: Millis, config: NodeConfig) -> Self {
        NodeMachine {
            started: now,
            topology: None,
            behind_since: None,
            leader_behind_since: None,
            features: Features::NONE,
            timing: Timing::default(),
            voters: config.sentinels,
            sentinels: BTreeSet::new(),
            durable: config.state,
            wanted: config.state,
            persisting: None,
            acting: Acting::Halted { halting: None },
            announced: None,
            awaited: None,
            history_epoch: config.history_epoch,
            promises: BTreeMap::new(),
            loss: None,
            asked: BTreeSet::new(),
            answered_gone: false,
            catching_up: None,
            seq: 0,
            sent: VecDeque::new(),
            beat_at: now,
            beat_now: true,
            first_write: None,
            keep_now: false,
            register_at: now,
            registering: None,
            is_registered: false,
            stopping: None,
            stopped: false,
            ended: None,
            ids: 0,
            config,
        }
    }

    /// Takes one event in.
    pub fn step(
        &mut self,
        now: Millis,
        data: DataPlane,
        event: NodeEvent,
        effects: &mut Vec<NodeEffect>,
    ) {
        if matches!(self.acting, Acting::Released) {
            return;
        }
        let before = self.wanted;
        self.on_event(now, data, event, effects);
        self.on_caught_up(data, effects);
        self.settle(now, effects);
        self.answer_prepare(data, effects);
        self.watch_loss(now, effects);
        self.keep_set(now, data, effects);
        self.announce_lease(now, data, effects);
        // After a lease that ended: what was executed under it is not answered by another term's set.
        self.announce_awaited(effects);
        self.register(now, effects);
        self.report_end(now, effects);
        self.stop(now, effects);
        self.notice_first_write(now, data);
        self.beat(now, data, effects);
        self.check(before);
    }

    /// Until then the passing of time alone changes nothing: it needs no [`NodeEvent::Tick`].
    pub fn idle_until(&self) -> Millis {
        let acts = match &self.acting {
            Acting::Unassigned | Acting::Released => true,
            Acting::Halted { .. } => false,
            Acting::Replica { link, .. } => *link == LinkState::Up,
            Acting::Master(_) => self.announced.is_some(),
        };
        let is_calm = acts
            && self.is_registered
            && !self.beat_now
            && self.first_write.is_none()
            && !self.keep_now
            && self.persisting.is_none()
            && self.loss.is_none()
            && self.asked.is_empty()
            && self.catching_up.is_none()
            && self.stopping.is_none()
            && self.ended.is_none();
        match self.announced {
            _ if !is_calm => Millis(0),
            Some((_, until)) => self.beat_at.min(until),
            None => self.beat_at,
        }
    }

    /// Whose history this node's data are, and the newest epoch in it: to be kept with the data, and
    /// given to the machine of the next run ([`NodeConfig::history_epoch`]) if it is in the same shard.
    pub fn history(&self) -> (Option<ShardId>, Epoch) {
        (self.wanted.shard, self.history_epoch)
    }

    /// What it does at present.
    pub fn role(&self) -> NodeRole {
        match &self.acting {
            Acting::Unassigned | Acting::Released => NodeRole::Unassigned,
            Acting::Halted { .. } => NodeRole::Halted,
            Acting::Replica { .. } => NodeRole::Replica,
            Acting::Master(_) => NodeRole::Master,
        }
    }

    /// The epoch it acts in; 0 if it does not.
    pub fn epoch(&self) -> Epoch {
        match &self.acting {
            Acting::Replica { epoch, .. } => *epoch,
            Acting::Master(master) => master.epoch,
            Acting::Unassigned | Acting::Halted { .. } | Acting::Released => Epoch(0),
        }
    }

    /// Until when, and in which epoch, it accepts writes; none if it refuses.
    pub fn serving(&self) -> Option<(Epoch, Millis)> {
        self.announced
    }

    /// Who it is.
    pub fn member(&self) -> Member {
        self.config.registration.member
    }

    /// The topology it has.
    pub fn topology(&self) -> Option<&Arc<Topology>> {
        self.topology.as_ref()
    }

    /// What all sentinels support, as the last one to answer has said.
    pub fn features(&self) -> Features {
        self.features
    }

    /// Whether the sentinels know less than this node: their folders were lost, or restored from old copies.
    pub fn is_ahead(&self, now: Millis) -> bool {
        let mut since = self.behind_since.into_iter().chain(self.leader_behind_since);
        since.any(|since| now.since(since) >= BEHIND_GRACE)
    }

    fn me(&self) -> NodeId {
        self.member().node
    }

    fn shard(&self) -> Option<&Shard> {
        self.topology.as_ref().and_then(|topology| topology.shard_of(self.me()))
    }

    fn next_id(&mut self) -> u64 {
        self.ids += 1;
        self.ids
    }

    /// What must hold after every step.
    fn check(&self, before: NodeState) {
        assert!(
            self.wanted.shard != before.shard || self.wanted.epoch >= before.epoch,
            "the epoch went back from {before:?} to {:?}",
            self.wanted
        );
        if let Acting::Master(Mastership { epoch, .. }) | Acting::Replica { epoch, .. } =
            &self.acting
        {
            assert!(
                self.durable.epoch >= *epoch,
                "rule 1: acting in epoch {epoch} with only {:?} on disk",
                self.durable
            );
        }
        if let Some((epoch, _)) = self.announced {
            let Acting::Master(master) = &self.acting else {
                panic!("accepting writes of epoch {epoch} without being master");
            };
            assert_eq!(master.epoch, epoch, "accepting writes in another epoch than the master's");
            enforced!(
                7,
                self.wanted.epoch == epoch,
                "accepting writes in epoch {epoch} after promising {:?}",
                self.wanted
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
                self.beat_now = true;
            }
            NodeEvent::SentinelDown(id) => {
                self.sentinels.remove(&id);
                // It may take the end of the stream for ours, so its acknowledgements count no more.
                if let Acting::Master(master) = &mut self.acting {
                    master.on_sentinel_down(id);
                }
            }
            NodeEvent::FromSentinel(id, message) => {
                self.on_message(now, data, id, message, effects)
            }
            NodeEvent::Persisted(id) => self.on_persisted(id),
            NodeEvent::Proposed(id, outcome) => self.on_proposed(id, &outcome),
            NodeEvent::Halted(id) => {
                if let Acting::Halted { halting } = &mut self.acting
                    && *halting == Some(id)
                {
                    *halting = None;
                    self.beat_now = true;
                }
            }
            NodeEvent::HistoryEnded { epoch, end } => {
                let shard = self.shard().map(|shard| shard.id);
                self.ended = shard.map(|shard| Ended { shard, epoch, end, proposed: None });
            }
            NodeEvent::LinkUp { epoch } => self.on_link(epoch, LinkState::Up),
            NodeEvent::LinkSyncing { epoch } => self.on_link(epoch, LinkState::Syncing),
            NodeEvent::LinkDown { closed } => self.on_link_down(now, closed, effects),
            NodeEvent::MasterProbed { epoch, reached } => {
                if let Some(loss) = self.loss.as_mut().filter(|loss| loss.epoch == epoch) {
                    loss.reached = reached;
                }
            }
            NodeEvent::LeasePing(ping) => self.on_lease_ping(now, data, ping, effects),
            NodeEvent::LeaseAck(ack) => {
                if let Acting::Master(master) = &mut self.acting {
                    master.on_replica_ack(now, data.offset, ack);
                    // Until it may succeed, a failover would find nobody: not at the next heartbeat.
                    self.keep_now |= !topology_has(self.topology.as_deref(), ack.from);
                }
            }
            NodeEvent::ReplicaGone { member, epoch } => {
                if let Acting::Master(master) = &mut self.acting {
                    master.on_replica_gone(member, epoch);
                }
            }
            NodeEvent::FailoverWished(mode) => self.on_failover_wished(mode, effects),
            NodeEvent::StopWished => {
                self.stopping.get_or_insert(Stopping { began: now, asked: None });
            }
            NodeEvent::StopCancelled => self.stopping = self.stopping.filter(|_| self.stopped),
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
            // For the shell, which shows it.
            ToNode::Health(_) => {}
            // The verdict of sentinels with an outdated log would be ignored, and the node halted for good.
            ToNode::Prepare(_) if self.is_ahead(now) => {}
            ToNode::Prepare(prepare) => self.on_prepare(data, from, prepare, effects),
        }
    }

    fn on_ack(&mut self, now: Millis, ack: Ack) {
        if ack.incarnation != self.member().incarnation {
            return;
        }
        self.voters = self.voters.max(ack.voters);
        if let Some((leaders, own)) = ack.leader_topology.zip(self.topology.as_ref()) {
            let since = self.leader_behind_since.or(Some(now));
            self.leader_behind_since = since.filter(|_| leaders < own.version);
        }
        if ack.voters > 0 {
            self.features = ack.features;
        }

        let Acting::Master(master) = &mut self.acting else { return };
        // Rule 8: only what was sent in this epoch, by this run, and acknowledged in it.
        let sent =
            self.sent.iter().find(|(seq, epoch, _)| *seq == ack.seq && *epoch == master.epoch);
        if let (Some(epoch), Some(&(_, _, sent))) = (ack.lease, sent)
            && epoch == master.epoch
        {
            master.on_sentinel_ack(now, ack.sentinel, sent);
        }
    }

    fn on_topology(&mut self, now: Millis, topology: Arc<Topology>, effects: &mut Vec<NodeEffect>) {
        let version = self.topology.as_ref().map(|known| known.version);
        if version > Some(topology.version) {
            return;
        }
        // Acting on it would serve slots that have moved away, and discard those that have arrived.
        let known = self.topology.as_ref().or(self.config.last_topology.as_ref());
        let is_placed = |known: &&Arc<Topology>| known.shard_of(self.me()).is_some();
        if known.filter(is_placed).is_some_and(|known| topology.is_behind(known)) {
            self.behind_since.get_or_insert(now);
            return;
        }
        // Only now: a restored log may have reached the same version by other entries.
        if version == Some(topology.version) {
            return;
        }
        self.behind_since = None;
        self.config.last_topology = None;
        self.timing = topology.timing.clone();
        let listed = self.shard().map(|shard| shard.in_sync.members.clone()).unwrap_or_default();
        self.topology = Some(Arc::clone(&topology));
        if let (Acting::Master(master), Some(shard)) =
            (&mut self.acting, topology.shard_of(self.config.registration.member.node))
        {
            master.on_topology(&listed, shard);
        }
        effects.push(NodeEffect::Publish(topology));
    }

    fn on_persisted(&mut self, id: PersistId) {
        if let Some((pending, state)) = self.persisting
            && pending == id
        {
            self.durable = state;
            self.persisting = None;
        }
    }

    fn on_proposed(&mut self, id: ProposalId, outcome: &Outcome) {
        if self.registering == Some(id) {
            self.registering = None;
        }
        if let Acting::Master(master) = &mut self.acting {
            master.on_proposed(id, outcome);
        }
    }

    fn on_link(&mut self, at: Epoch, state: LinkState) {
        let Acting::Replica { epoch, link, .. } = &mut self.acting else { return };
        if at != *epoch {
            return;
        }
        *link = state;
        self.loss = None;
        if state == LinkState::Up {
            self.history_epoch = at;
            self.beat_now = true;
        }
    }

    fn on_link_down(&mut self, now: Millis, closed: bool, effects: &mut Vec<NodeEffect>) {
        let Acting::Replica { epoch, link, host, port, .. } = &mut self.acting else { return };
        let was_up = *link == LinkState::Up;
        *link = LinkState::Down;
        if closed && was_up {
            let (epoch, host, port) = (*epoch, host.clone(), *port);
            effects.push(NodeEffect::ProbeMaster { epoch, host: host.clone(), port });
            let loss =
                Loss { epoch, host, port, closed: now, probed: now, reached: false, gone: false };
            self.loss = Some(loss);
        }
    }

    /// The other side closed the link and nobody has taken a connection since: after the reconnect
    /// wait that means its process has ended (the fast path).
    fn watch_loss(&mut self, now: Millis, effects: &mut Vec<NodeEffect>) {
        let wait = self.timing.reconnect_wait;
        let Some(loss) = self.loss.as_mut().filter(|loss| !loss.gone) else { return };
        if loss.reached && now.since(loss.probed) >= Millis(wait.0 / 2) {
            loss.probed = now;
            let (epoch, host, port) = (loss.epoch, loss.host.clone(), loss.port);
            effects.push(NodeEffect::ProbeMaster { epoch, host, port });
        } else if !loss.reached
            && now.since(loss.closed) >= wait
            && now.since(loss.probed) >= Millis(wait.0 / 2)
        {
            loss.gone = true;
            if let Acting::Replica { epoch, link, .. } = &mut self.acting
                && *epoch == loss.epoch
            {
                *link = LinkState::Gone;
            }
            self.beat_now = true;
        }
    }

    /// The master's clock arrived on the link: what we answer is also a promise, which counts from
    /// this receipt (rule 2).
    fn on_lease_ping(
        &mut self,
        now: Millis,
        data: DataPlane,
        ping: LeasePing,
        effects: &mut Vec<NodeEffect>,
    ) {
        let Acting::Replica { epoch, master, .. } = &self.acting else { return };
        // Rule 1: once a newer epoch is promised, nothing older is acknowledged.
        if ping.epoch != *epoch || ping.from != *master || self.wanted.epoch > ping.epoch {
            return;
        }
        // It steps back in order to stop, and would be taken in again.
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
        effects.push(NodeEffect::AnswerMaster(ack));
        self.plant_acks_of_others(ack, effects);
    }

    /// "Promise this epoch." What is older than what the topology says is not answered: the heartbeats tell the leader
    /// where we are.
    fn on_prepare(
        &mut self,
        data: DataPlane,
        from: SentinelId,
        prepare: Prepare,
        effects: &mut Vec<NodeEffect>,
    ) {
        let Some(shard) = self.shard().filter(|shard| shard.id == prepare.shard) else { return };
        let stale = self.wanted.shard == Some(shard.id) && prepare.epoch < self.wanted.epoch;
        if prepare.epoch <= shard.epoch {
            return;
        }
        if stale {
            return self.answer_older_prepare(data, from, prepare, effects);
        }
        if let (Some(offset), Acting::Replica { epoch, link: LinkState::Up, .. }) =
            (prepare.catch_up, &self.acting)
            && epoch.next() == prepare.epoch
            && data.offset < offset
        {
            self.catching_up = Some((from, prepare, offset));
            return;
        }
        self.promise(from, prepare, effects);
    }

    /// A later promise includes this one. The log is that far behind only after it was restored or rebuilt; without an
    /// answer it would never find a master. Once it has one, confirmations raise the epoch to the promised one (rule 7).
    fn answer_older_prepare(
        &self,
        data: DataPlane,
        from: SentinelId,
        prepare: Prepare,
        effects: &mut Vec<NodeEffect>,
    ) {
        if matches!(self.acting, Acting::Halted { halting: None }) && self.is_kept() {
            let history = History { epoch: self.history_epoch, offset: data.offset };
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
        if let Some((from, prepare, _)) =
            self.catching_up.take_if(|(_, _, offset)| data.offset >= *offset)
        {
            self.promise(from, prepare, effects);
        }
    }

    /// Stops what the node does in older epochs, for good (rule 7), and has the promise written.
    fn promise(&mut self, from: SentinelId, prepare: Prepare, effects: &mut Vec<NodeEffect>) {
        self.catching_up = None;
        let promised = NodeState { shard: Some(prepare.shard), epoch: prepare.epoch };
        if self.wanted != promised {
            self.raise(promised);
            self.asked.clear();
            self.answered_gone = false;
        }
        self.asked.insert(from);
        self.halt(effects);
    }

    /// The one place where the epoch to be kept on disk changes: within a shard it only rises.
    fn raise(&mut self, state: NodeState) {
        assert!(
            state.shard != self.wanted.shard || state.epoch >= self.wanted.epoch,
            "rule 1: {state:?} would lower {:?}",
            self.wanted
        );
        if state.shard != self.wanted.shard {
            // Another shard's epochs say nothing about the history of this one.
            self.history_epoch = Epoch(0);
            self.loss = None;
        }
        self.wanted = state;
    }

    fn halt(&mut self, effects: &mut Vec<NodeEffect>) {
        if matches!(self.acting, Acting::Halted { .. }) {
            return;
        }
        // The halt gives up the lease, once what was executed under it has been answered.
        self.announced = None;
        let id = HaltId(self.next_id());
        self.acting = Acting::Halted { halting: Some(id) };
        self.beat_now = true;
        effects.push(NodeEffect::Halt(id));
    }

    fn refuse(&mut self, effects: &mut Vec<NodeEffect>) {
        if self.announced.take().is_some() {
            effects.push(NodeEffect::RefuseWrites);
        }
    }

    /// What the topology and the promises let the node do now.
    fn verdict(&self) -> Verdict {
        let Some(topology) = &self.topology else { return Verdict::Wait };
        if self.released().is_some() {
            return Verdict::Released;
        }
        let member = self.member();
        match topology.nodes.get(&member.node) {
            Some(node) if node.incarnation == member.incarnation => {}
            // Not (yet) registered in this run.
            Some(_) => return Verdict::Wait,
            // A plain node belongs to a shard as soon as it has registered, and keeps its place in the history that it
            // followed until then. A cluster's node that was forgotten is in no shard.
            None if self.config.registration.kind != NodeKind::Cluster => return Verdict::Wait,
            None => return Verdict::Unassigned,
        }
        let Some(shard) = topology.shard_of(member.node) else { return Verdict::Unassigned };
        if self.awaits_newer(shard) {
            return Verdict::Wait;
        }
        let epoch = shard.epoch;
        if self.is_master_of(shard) {
            return Verdict::Master { epoch };
        }
        match topology.nodes.get(&shard.master.node) {
            Some(master) if shard.master.node != member.node => Verdict::Replica {
                epoch,
                master: shard.master,
                host: master.host.clone(),
                port: master.port,
            },
            _ => Verdict::Wait,
        }
    }

    /// Brings what the node does in line with the verdict: first the epoch to disk, then the act.
    fn settle(&mut self, now: Millis, effects: &mut Vec<NodeEffect>) {
        let verdict = self.verdict();
        let still_master =
            matches!((&self.acting, &verdict), (Acting::Master(_), Verdict::Master { .. }));
        // A master whose group is released goes on: see `release`.
        if !still_master && verdict != Verdict::Released {
            self.refuse(effects);
        }
        if let Verdict::Replica { epoch, .. } | Verdict::Master { epoch } = verdict {
            let state = NodeState { shard: self.shard().map(|shard| shard.id), epoch };
            if self.has_to_keep(state) {
                self.raise(state);
                self.asked.clear();
                self.catching_up = None;
            }
        }
        self.persist(effects);
        let has_epoch = matches!(verdict, Verdict::Replica { .. } | Verdict::Master { .. });
        if self.is_kept() || !has_epoch {
            self.act(now, verdict, effects);
        }
    }

    fn persist(&mut self, effects: &mut Vec<NodeEffect>) {
        let underway = self.persisting.map_or(self.durable, |(_, state)| state);
        if self.wanted != underway {
            let id = PersistId(self.next_id());
            self.persisting = Some((id, self.wanted));
            effects.push(NodeEffect::Persist(id, self.wanted));
        }
    }

    fn act(&mut self, now: Millis, verdict: Verdict, effects: &mut Vec<NodeEffect>) {
        match verdict {
            Verdict::Wait => self.halt(effects),
            Verdict::Released => self.leave(now, effects),
            Verdict::Unassigned => {
                if !matches!(self.acting, Acting::Unassigned) {
                    self.acting = Acting::Unassigned;
                    self.beat_now = true;
                    effects.push(NodeEffect::Detach);
                }
            }
            Verdict::Replica { epoch, master, host, port } => {
                self.follow(epoch, master, host, port, effects);
            }
            Verdict::Master { epoch } => self.become_master(now, epoch, effects),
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
        if let Acting::Replica { epoch: e, master: m, host: h, port: p, .. } = &self.acting
            && (*e, *m, h, *p) == (epoch, master, &host, port)
        {
            return;
        }
        self.loss = None;
        let link = LinkState::Down;
        self.acting = Acting::Replica { epoch, master, host: host.clone(), port, link };
        self.beat_now = true;
        effects.push(NodeEffect::Follow { epoch, master, host, port });
    }

    fn become_master(&mut self, now: Millis, epoch: Epoch, effects: &mut Vec<NodeEffect>) {
        if matches!(&self.acting, Acting::Master(master) if master.epoch == epoch) {
            return;
        }
        self.refuse(effects);
        let serve_from = self.promises_end(epoch);
        self.loss = None;
        self.history_epoch = epoch;
        self.acting = Acting::Master(Mastership::new(now, epoch, self.member(), serve_from));
        self.beat_now = true;
        effects.push(NodeEffect::BecomeMaster { epoch });
    }

    /// Answers who asked for the promise: when it is on disk and nothing moves any more.
    fn answer_prepare(&mut self, data: DataPlane, effects: &mut Vec<NodeEffect>) {
        if self.asked.is_empty() && (self.answered_gone || self.loss.is_none()) {
            return;
        }
        let Acting::Halted { halting: None } = self.acting else { return };
        let (Some(shard), true) = (self.wanted.shard, self.is_kept()) else { return };
        let epoch = self.wanted.epoch;
        if self.shard().is_none_or(|known| known.id != shard || known.epoch >= epoch) {
            return;
        }
        let master_gone =
            self.loss.as_ref().is_some_and(|loss| loss.gone && loss.epoch.next() == epoch);
        let prepared = Prepared {
            from: self.member(),
            shard,
            epoch,
            history: History { epoch: self.history_epoch, offset: data.offset },
            master_gone,
            was_master: self.shard().is_some_and(|known| known.master == self.member()),
        };
        if master_gone && !self.answered_gone {
            // News for whoever asked before.
            self.answered_gone = true;
            self.asked.clear();
            effects.push(NodeEffect::Broadcast(ToSentinel::Prepared(prepared)));
            return;
        }
        for sentinel in std::mem::take(&mut self.asked) {
            effects.push(NodeEffect::Send(sentinel, ToSentinel::Prepared(prepared)));
        }
    }

    /// As a master: begin a new shard's service, and keep the in-sync set, once per heartbeat.
    fn keep_set(&mut self, now: Millis, data: DataPlane, effects: &mut Vec<NodeEffect>) {
        let due = now >= self.beat_at || self.beat_now || std::mem::take(&mut self.keep_now);
        let Some(topology) = self.topology.clone().filter(|_| due) else { return };
        let Some(shard) = topology.shard_of(self.me()) else { return };
        let id = ProposalId(self.next_id());
        let lag_bytes_max = self.config.lag_bytes_max;
        let by = self.member();
        let Acting::Master(master) = &mut self.acting else { return };
        if shard.epoch != master.epoch || (self.stopping.is_some() && shard.phase == Phase::New) {
            return;
        }
        if shard.phase == Phase::New && !master.awaits(now, shard, self.config.followers) {
            let waiting =
                |(_, at): (ProposalId, Millis)| now.since(at) < topology.timing.down_after;
            if !master.first_serve.is_some_and(waiting) {
                master.first_serve = Some((id, now));
                let entry = Entry::Serve { shard: shard.id, epoch: master.epoch, by };
                effects.push(NodeEffect::Propose(id, entry));
            }
            return;
        }
        let entry = master.propose_set(now, &topology, shard, data, lag_bytes_max, id);
        self.keep_now |= master.has_called();
        effects.extend(entry.map(|entry| NodeEffect::Propose(id, entry)));
    }

    /// Tells the data plane what the lease has become. Writes are accepted only by a master whose
    /// shard may serve, whose own promises have run out, and whose lease runs (rules 2, 3, 6).
    fn announce_lease(&mut self, now: Millis, data: DataPlane, effects: &mut Vec<NodeEffect>) {
        let until = match (&self.acting, self.shard()) {
            (Acting::Master(master), Some(shard)) if self.may_serve(now, master, shard) => {
                let until =
                    master.lease_until(shard, &self.timing, self.majority(), data.stale_failover);
                Some((master.epoch, until))
            }
            _ => None,
        };
        if let Some((epoch, until)) = until {
            let longest = now + self.timing.lease;
            enforced!(2, until <= longest || until == FOR_EVER, "a lease beyond its length");
            enforced!(6, now >= self.promises_end(epoch), "a lease while own promises run");
        }
        match (until.filter(|&(_, until)| until > now), self.announced) {
            (None, Some(_)) => self.refuse(effects),
            (Some((epoch, until)), None) => {
                self.announced = Some((epoch, until));
                self.beat_now = true;
                let until_told = now + FIRST_WRITE_WAIT;
                self.first_write = Some(FirstWrite { written: data.written, until: until_told });
                effects.push(NodeEffect::AcceptWrites { epoch, until });
            }
            (Some((epoch, until)), Some(before)) if before != (epoch, until) => {
                self.announced = Some((epoch, until));
                effects.push(NodeEffect::Lease { epoch, until });
            }
            (None, None) | (Some(_), Some(_)) => {}
        }
    }

    fn announce_awaited(&mut self, effects: &mut Vec<NodeEffect>) {
        let (Acting::Master(master), Some(shard)) = (&self.acting, self.shard()) else { return };
        if shard.epoch != master.epoch {
            return;
        }
        let (epoch, mut members) = (master.epoch, master.needed(shard).collect::<Vec<_>>());
        members.sort_unstable();
        members.dedup();
        let awaited = Some((epoch, members.clone()));
        if self.awaited != awaited {
            self.awaited = awaited;
            effects.push(NodeEffect::Await { epoch, members });
        }
    }

    fn may_serve(&self, now: Millis, master: &Mastership, shard: &Shard) -> bool {
        let state = NodeState { shard: Some(shard.id), epoch: master.epoch };
        self.is_current(state)
            && shard.phase == Phase::Served
            && now >= master.serve_from
            && !self.stopped
    }

    fn majority(&self) -> usize {
        self.voters as usize / 2 + 1
    }

    /// Registers, until the topology knows this run of this node at this address.
    fn register(&mut self, now: Millis, effects: &mut Vec<NodeEffect>) {
        let wanted = &self.config.registration;
        let known = self.topology.as_ref().and_then(|all| all.nodes.get(&wanted.member.node));
        let registered = known.is_some_and(|known| *known == wanted.to_node(Some(known)));
        self.is_registered = registered;
        let reachable = !self.sentinels.is_empty() || self.config.sentinels == 0;
        let reachable = reachable && self.released().is_none() && !self.comes_back_too_early();
        if registered || !reachable || now < self.register_at || self.registering.is_some() {
            return;
        }
        self.register_at = now + self.timing.heartbeat + self.timing.heartbeat;
        let id = ProposalId(self.next_id());
        self.registering = Some(id);
        effects.push(NodeEffect::Propose(id, Entry::Register(self.config.registration.clone())));
    }

    /// A deposed master has the log know where its history ended, until it does.
    fn report_end(&mut self, now: Millis, effects: &mut Vec<NodeEffect>) {
        let (me, patience) = (self.member(), self.timing.down_after);
        let Some(ended) = &self.ended else { return };
        let shard = self.shard().filter(|shard| shard.id == ended.shard);
        let takeover = shard.and_then(|shard| {
            let mine = |takeover: &&Takeover| takeover.from == me && takeover.epoch > ended.epoch;
            shard.takeovers.iter().find(mine)
        });
        let Some(epoch) = takeover.filter(|found| !found.cut.exact).map(|found| found.epoch) else {
            self.ended = None;
            return;
        };
        let waiting = ended.proposed.is_some_and(|at| now.since(at) < patience);
        if waiting || self.sentinels.is_empty() {
            return;
        }
        let (shard, end) = (ended.shard, ended.end);
        self.ended = Some(Ended { proposed: Some(now), shard, epoch: ended.epoch, end });
        let id = ProposalId(self.next_id());
        effects.push(NodeEffect::Propose(id, Entry::ReportEnd { shard, epoch, by: me, end }));
    }

    fn on_failover_wished(&mut self, mode: FailoverMode, effects: &mut Vec<NodeEffect>) {
        let may_ask = match self.role() {
            NodeRole::Replica => true,
            // It has answered a failover that found no successor, or is a master that has restarted.
            NodeRole::Halted => mode == FailoverMode::Takeover,
            NodeRole::Master | NodeRole::Unassigned => false,
        };
        let Some(shard) = self.shard().filter(|_| may_ask) else { return };
        let request =
            FailoverRequest { shard: shard.id, epoch: shard.epoch, to: Some(self.me()), mode };
        effects.push(NodeEffect::Broadcast(ToSentinel::Failover(request)));
    }
}

/// Whether the member may succeed in its shard already.
fn topology_has(topology: Option<&Topology>, member: Member) -> bool {
    topology
        .and_then(|topology| topology.shard_of(member.node))
        .is_some_and(|shard| shard.in_sync.members.contains(&member))
}

// A lease that never ends must not be added to.
const _: () = assert!(FOR_EVER.0 == u64::MAX);
