//! The simulated world: the sentinels' log, the nodes and the in-flight events.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use slotward_failover::{
    Admission, Entry, MoveConfig, MoveEffect, MoveEvent, MoveRecord, Piece, Plant, PromotionBasis,
    Registration, StageKey, apply, planted,
};
use slotward_topology::{ClientEndpoints, Member, MoveId, NodeKind, ShardId, SlotRanges, Topology};
use slotward_types::{Epoch, Incarnation, Millis, NodeId, Slot};

use super::node::{Node, Operation, Record, Reply, SlotData};

/// Number of slots with data, initially split evenly among the shards.
pub(super) const SLOTS: u16 = 6;

/// An in-flight event. The driver decides when and whether it is delivered.
#[derive(Debug, Clone)]
pub(super) enum InFlight {
    Topology {
        to: usize,
        run: u64,
        topology: Arc<Topology>,
    },
    /// A proposal for the sentinels' log.
    Propose(Entry),
    /// The role change that follows a topology, once the node's epoch is durable.
    Role {
        to: usize,
        run: u64,
        epoch: Epoch,
    },
    /// The worker barrier.
    Barrier {
        to: usize,
        run: u64,
        id: MoveId,
    },
    Open {
        from: (usize, u64),
        to: usize,
        key: StageKey,
        attempt: u32,
    },
    Piece {
        from: (usize, u64),
        to: usize,
        key: StageKey,
        attempt: u32,
        piece: Piece,
        data: Arc<SlotData>,
    },
    /// A notification from a target to a source.
    Notify {
        to: usize,
        run: u64,
        event: MoveEvent,
    },
    /// A command that has been routed but has not locked its slot yet.
    Execute {
        to: usize,
        run: u64,
        slot: u16,
        write: u64,
        routed: Admission,
    },
    Reply {
        to: usize,
        run: u64,
        reply: Reply,
    },
}

impl InFlight {
    pub(super) fn to(&self) -> Option<usize> {
        match self {
            InFlight::Propose(_) => None,
            InFlight::Topology { to, .. }
            | InFlight::Role { to, .. }
            | InFlight::Barrier { to, .. }
            | InFlight::Open { to, .. }
            | InFlight::Piece { to, .. }
            | InFlight::Notify { to, .. }
            | InFlight::Execute { to, .. }
            | InFlight::Reply { to, .. } => Some(*to),
        }
    }

    /// Whether the network can drop or duplicate this event.
    pub(super) fn is_message(&self) -> bool {
        !matches!(
            self,
            InFlight::Role { .. }
                | InFlight::Barrier { .. }
                | InFlight::Execute { .. }
                | InFlight::Reply { .. }
        )
    }
}

/// A run's statistics.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Report {
    /// Moves begun.
    pub started: u64,
    /// Moves committed.
    pub committed: u64,
    /// Promotions, including reconfirmations of the current master.
    pub failovers: u64,
    /// Writes acknowledged.
    pub acknowledged: u64,
    /// Acknowledged writes that were lost, as asynchronous replication allows.
    pub lost_writes: u64,
}

/// The record of an executed write.
#[derive(Debug, Clone, Copy)]
struct Execution {
    /// Whether the executing node was the master of the slot's owner at that time.
    by_owner: bool,
}

pub(super) struct World {
    pub(super) now: u64,
    pub(super) in_sync: bool,
    pub(super) topology: Arc<Topology>,
    index: u64,
    pub(super) nodes: Vec<Node>,
    pub(super) in_flight: Vec<InFlight>,
    serial: u64,
    writes: u64,
    executed: BTreeMap<u64, Execution>,
    /// Per slot: the acknowledged writes that must not be lost.
    pub(super) acked: SlotData,
    committed: BTreeSet<MoveId>,
    pub(super) report: Report,
    /// The first invariant violation.
    pub(super) violation: Option<String>,
    pub(super) trace: Option<Vec<String>>,
}

pub(super) fn shard(number: u64) -> ShardId {
    ShardId(number)
}

impl World {
    /// Creates shards of `per_shard` nodes, all in sync. The first node of each is its master.
    pub(super) fn new(shards: usize, per_shard: usize, in_sync: bool) -> Self {
        let mut world = World {
            now: 1_000,
            in_sync,
            topology: Arc::default(),
            index: 0,
            nodes: Vec::new(),
            in_flight: Vec::new(),
            serial: 0,
            writes: 0,
            executed: BTreeMap::new(),
            acked: SlotData::new(),
            committed: BTreeSet::new(),
            report: Report::default(),
            violation: None,
            trace: None,
        };
        for index in 0..shards * per_shard {
            let member = Member { node: node_id(index), incarnation: Incarnation(1) };
            let shard = shard((index / per_shard) as u64 + 1);
            let config = world.config(member);
            world.nodes.push(Node::start(config, shard, 1, Vec::new()));
            world.register(index);
            let by = node_id(0);
            let host = "h".to_owned();
            let port = 7000 + index as u16;
            world.commit(&Entry::Meet { by, host, port }).expect("the node is registered");
        }
        let slots_per_shard = SLOTS / shards as u16;
        for number in 0..shards {
            let first = number as u16 * slots_per_shard;
            let slots =
                SlotRanges::try_from(vec![(first, first + slots_per_shard - 1)]).expect("a range");
            let master = world.nodes[number * per_shard].member;
            world.commit(&Entry::AddSlots { node: master, slots }).expect("free slots");
            let id = world.topology.shard_of(master.node).expect("just created").id;
            let epoch = world.topology.shards[&id].epoch;
            let mut members = BTreeSet::from([master]);
            for replica in 1..per_shard {
                let node = world.nodes[number * per_shard + replica].member;
                let master = master.node;
                world.commit(&Entry::Replicate { node, master }).expect("the target is a master");
                members.insert(node);
            }
            let by = master;
            world
                .commit(&Entry::Serve { shard: id, epoch, by })
                .expect("the proposer is the shard's master");
            let set = Entry::SetInSync { shard: id, epoch, version: 1, by, members };
            world.commit(&set).expect("all are members of the shard");
        }
        world.in_flight.clear();
        for index in 0..world.nodes.len() {
            world.send_topology(index);
        }
        world
    }

    fn config(&self, me: Member) -> MoveConfig {
        MoveConfig {
            me,
            in_sync: self.in_sync,
            lag_bytes_max: 1,
            delay_max: Millis(0),
            pause_max: Millis(200),
            stall_max: Millis(300),
            retry_interval: Millis(50),
            attempts_max: 4,
        }
    }

    pub(super) fn trace_line(&mut self, line: impl FnOnce(&World) -> String) {
        let Some(mut trace) = self.trace.take() else { return };
        trace.push(format!("{:>6} {}", self.now, line(self)));
        self.trace = Some(trace);
    }

    pub(super) fn report_violation(&mut self, violation: String) {
        self.trace_line(|_| format!("VIOLATION {violation}"));
        self.violation.get_or_insert(violation);
    }

    fn register(&mut self, index: usize) {
        let registration = Registration {
            member: self.nodes[index].member,
            host: "h".to_owned(),
            port: 7000 + index as u16,
            cport: 17_000 + index as u16,
            tls_port: 0,
            kind: NodeKind::Cluster,
            zone: String::new(),
            priority: 100,
            for_clients: ClientEndpoints::default(),
        };
        self.commit(&Entry::Register(registration)).expect("the incarnation is new");
    }

    fn send_topology(&mut self, to: usize) {
        let run = self.nodes[to].run;
        let topology = Arc::clone(&self.topology);
        self.in_flight.push(InFlight::Topology { to, run, topology });
    }

    /// Commits an entry and broadcasts the new topology.
    pub(super) fn commit(&mut self, entry: &Entry) -> Result<(), String> {
        self.index += 1;
        let before = self.topology.version;
        let outcome = apply(Arc::make_mut(&mut self.topology), self.index, entry);
        self.trace_line(|_| format!("log: {entry:?}: {outcome:?}"));
        outcome.map_err(|error| error.to_string())?;
        if self.topology.version > before {
            self.committed.extend(self.topology.moves.arrived.keys());
            for to in 0..self.nodes.len() {
                if self.nodes[to].is_up {
                    self.send_topology(to);
                }
            }
            self.check_all();
        }
        Ok(())
    }

    pub(super) fn master_of(&self, shard: ShardId) -> usize {
        index_of(self.topology.shards[&shard].master.node)
    }

    pub(super) fn owner_of(&self, slot: u16) -> ShardId {
        self.topology.owner_of(to_slot(slot)).expect("every slot has an owner").id
    }

    /// Whether the node holds its shard's lease. Failure detection and promises are not modelled: a
    /// promotion transfers the lease immediately.
    pub(super) fn has_lease(&self, index: usize) -> bool {
        let node = &self.nodes[index];
        self.topology.shards.get(&node.shard).is_some_and(|shard| {
            node.master_epoch == Some(shard.epoch) && shard.master == node.member
        })
    }

    /// Feeds an event to a node's state machine. `data` is a piece's payload, and `peer` its
    /// sender.
    pub(super) fn step(
        &mut self,
        index: usize,
        event: MoveEvent,
        data: &Arc<SlotData>,
        peer: (usize, u64),
    ) {
        let mut effects = Vec::new();
        let now = Millis(self.now);
        let node = &mut self.nodes[index];
        let position = node.data();
        self.trace_line(|_| format!("n{index} <- {}", describe_event(&event)));
        let node = &mut self.nodes[index];
        node.machine.step(now, position, event, &mut effects);
        for effect in effects {
            self.trace_line(|_| format!("n{index} -> {effect:?}"));
            self.perform(index, effect, data, peer);
        }
        self.check(index);
    }

    fn perform(
        &mut self,
        index: usize,
        effect: MoveEffect,
        data: &Arc<SlotData>,
        peer: (usize, u64),
    ) {
        let node = &mut self.nodes[index];
        let run = node.run;
        let me = (index, node.run);
        match effect {
            MoveEffect::Propose(entry) => {
                if let Entry::CommitMove { id, .. } = entry
                    && !node.has_snapshot_within(id, node.saved)
                {
                    self.report_violation(format!(
                        "n{index} commits move {id}, which a power cut would lose"
                    ));
                }
                self.in_flight.push(InFlight::Propose(entry));
            }
            MoveEffect::Flush { .. } => node.flushing = true,
            MoveEffect::Append(record) => {
                if let MoveRecord::Install { key, .. } = &record
                    && !self.committed.contains(&key.id)
                {
                    let id = key.id;
                    self.report_violation(format!(
                        "n{index} shows the copy of move {id} before its commit"
                    ));
                }
                let piece = matches!(record, MoveRecord::Piece { .. });
                let data = if piece { Arc::clone(data) } else { Arc::default() };
                self.append(index, Operation::Move(record, data));
            }
            MoveEffect::OpenStream { key, attempt, to, slots } => {
                let to = index_of(to.node);
                node.open_stream(key, attempt, to, slots);
                self.in_flight.push(InFlight::Open { from: me, to, key, attempt });
            }
            MoveEffect::CloseStream { id } => {
                node.streams.remove(&id);
            }
            MoveEffect::Pause { id, .. } => {
                self.in_flight.push(InFlight::Barrier { to: index, run, id });
            }
            MoveEffect::SendFinal { id, end, .. } => {
                if let Some(out) = node.streams.get_mut(&id) {
                    out.end = Some(end.0 as usize);
                }
            }
            // Blocked clients are not modelled; they retry.
            MoveEffect::Resume { .. } | MoveEffect::Redirect { .. } => {}
            MoveEffect::RefuseStream { id, attempt } => {
                let event = MoveEvent::StreamDown { id, attempt };
                self.in_flight.push(InFlight::Notify { to: peer.0, run: peer.1, event });
            }
            MoveEffect::ReportStaged { id, attempt, to, upto, replicated: held } => {
                let to = index_of(to.node);
                let run = self.nodes[to].run;
                let event = MoveEvent::Staged { id, attempt, upto, replicated: held };
                self.in_flight.push(InFlight::Notify { to, run, event });
            }
        }
    }

    fn append(&mut self, index: usize, what: Operation) {
        self.serial += 1;
        self.nodes[index].append(Record { serial: self.serial, operation: what });
    }

    /// Delivers an event.
    pub(super) fn deliver(&mut self, flight: InFlight) {
        let no_data = Arc::default();
        let is_current_run =
            |world: &World, to: usize, run| world.nodes[to].is_up && world.nodes[to].run == run;
        match flight {
            InFlight::Propose(entry) => drop(self.commit(&entry)),
            InFlight::Topology { to, run, topology } if is_current_run(self, to, run) => {
                let epoch = topology.shards[&self.nodes[to].shard].epoch;
                self.step(to, MoveEvent::Topology(topology), &no_data, (to, run));
                if epoch > self.nodes[to].role_epoch {
                    self.in_flight.push(InFlight::Role { to, run, epoch });
                }
            }
            InFlight::Role { to, run, epoch } if is_current_run(self, to, run) => {
                self.apply_role(to, epoch)
            }
            InFlight::Barrier { to, run, id } if is_current_run(self, to, run) => {
                let end = self.nodes[to].end();
                self.step(to, MoveEvent::Paused { id, end }, &no_data, (to, run));
            }
            InFlight::Open { from, to, key, attempt } if self.nodes[to].is_up => {
                let event =
                    MoveEvent::StreamOpened { key, attempt, from: self.nodes[from.0].member };
                self.step(to, event, &no_data, from);
            }
            InFlight::Piece { from, to, key, attempt, piece, data } if self.nodes[to].is_up => {
                let empty = matches!(piece, Piece::Entries(..)) && data.is_empty();
                self.step(to, MoveEvent::Piece { key, attempt, piece, empty }, &data, from);
            }
            InFlight::Notify { to, run, event } if is_current_run(self, to, run) => {
                self.step(to, event, &no_data, (to, run));
            }
            InFlight::Execute { to, run, slot, write, routed } if is_current_run(self, to, run) => {
                self.execute(to, slot, write, routed);
            }
            InFlight::Reply { to, run, reply } if is_current_run(self, to, run) => {
                self.send_reply(to, run, reply)
            }
            _ => {}
        }
    }

    /// Models the role change that the node's `failover` state machine makes once the epoch is
    /// durable.
    fn apply_role(&mut self, index: usize, epoch: Epoch) {
        if epoch <= self.nodes[index].role_epoch {
            return;
        }
        // Skip the role change if a newer epoch has superseded it.
        let Some((master, set)) = self.promotion(index, epoch) else { return };
        let run = self.nodes[index].run;
        let node = &mut self.nodes[index];
        node.role_epoch = epoch;
        node.streams.clear();
        let event = if master == node.member {
            node.master_epoch = Some(epoch);
            node.following = None;
            node.in_sync_replicas = set.into_iter().filter(|&other| other != index).collect();
            node.acked.clear();
            node.high_water = 0;
            node.inherited_len = node.log.len();
            MoveEvent::BecameMaster(epoch)
        } else {
            (node.master_epoch, node.following) = (None, Some((epoch, index_of(master.node))));
            MoveEvent::NotMaster
        };
        self.step(index, event, &Arc::default(), (index, run));
    }

    /// Returns the master and the in-sync set, if `epoch` is still current.
    fn promotion(&self, index: usize, epoch: Epoch) -> Option<(Member, BTreeSet<usize>)> {
        let shard = &self.topology.shards[&self.nodes[index].shard];
        let set = shard.in_sync.members.iter().map(|member| index_of(member.node)).collect();
        (shard.epoch == epoch).then_some((shard.master, set))
    }

    /// Routes a client's write on a node. The slot is locked in a later step.
    pub(super) fn write(&mut self, to: usize, slot: u16) {
        if !self.nodes[to].is_running() {
            return;
        }
        let routed = self.nodes[to].machine.admit(to_slot(slot));
        if let Admission::Execute(_) = routed {
            self.writes += 1;
            let run = self.nodes[to].run;
            let write = self.writes;
            self.in_flight.push(InFlight::Execute { to, run, slot, write, routed });
        }
    }

    /// Under the slot's lock, rechecks ownership and logs the write.
    fn execute(&mut self, index: usize, slot: u16, write: u64, routed: Admission) {
        let current = self.nodes[index].machine.admit(to_slot(slot));
        let admitted = if planted(Plant::MoveOwnerBeforeLock) { routed } else { current };
        let (Admission::Execute(_), Some(epoch)) = (admitted, self.nodes[index].master_epoch)
        else {
            return;
        };
        let by_owner = self.owner_of(slot) == self.nodes[index].shard && self.has_lease(index);
        self.executed.insert(write, Execution { by_owner });
        self.trace_line(|_| {
            format!("n{index} executes write {write} on slot {slot} in epoch {}", epoch.0)
        });
        let at = self.nodes[index].log.len();
        self.append(index, Operation::Write { slot, write });
        let run = self.nodes[index].run;
        let reply = Reply { slot, write, log_index: at, epoch };
        self.in_flight.push(InFlight::Reply { to: index, run, reply });
    }

    /// Rule 10: a reply is sent only under the lease, in the epoch of its execution.
    fn send_reply(&mut self, to: usize, run: u64, reply: Reply) {
        let node = &self.nodes[to];
        let same_epoch = node.master_epoch == Some(reply.epoch);
        if !(same_epoch || planted(Plant::MoveReplyOfOlderEpoch) && node.master_epoch.is_some()) {
            // Replies from an earlier epoch are dropped, unless the bug is planted.
            if planted(Plant::MoveReplyOfOlderEpoch) {
                self.in_flight.push(InFlight::Reply { to, run, reply });
            }
            return;
        }
        if !self.has_lease(to) {
            if planted(Plant::MoveReplyOfOlderEpoch) {
                self.in_flight.push(InFlight::Reply { to, run, reply });
            }
            return;
        }
        if self.in_sync && node.replicated() <= reply.log_index {
            self.in_flight.push(InFlight::Reply { to, run, reply });
            return;
        }
        let Reply { slot, write, .. } = reply;
        self.trace_line(|_| format!("n{to} acknowledges write {write} on slot {slot}"));
        self.report.acknowledged += 1;
        self.acked.entry(slot).or_default().insert(write);
        if !self.executed[&write].by_owner {
            self.report_violation(format!(
                "write {write}, executed by n{to}, not the owner of slot {slot}, is acknowledged"
            ));
        }
        self.check_all();
    }

    /// A replica acknowledges its position and fetches more records.
    pub(super) fn pull(&mut self, index: usize, records_max: usize) {
        let Some((epoch, master)) = self.nodes[index].following else { return };
        let linked =
            self.nodes[master].is_running() && self.nodes[master].master_epoch == Some(epoch);
        if !linked || !self.nodes[index].is_running() {
            return;
        }
        if !self.nodes[index].is_prefix_of(&self.nodes[master].log) {
            // A full sync, which replaces the old copy atomically.
            let log = self.nodes[master].log.clone();
            let live = self.nodes[master].live.clone();
            let staged = self.nodes[master].staged.clone();
            let node = &mut self.nodes[index];
            node.log = log;
            node.live = live;
            node.staged = staged;
            node.saved = 0;
            return;
        }
        let log_len = self.nodes[index].log.len();
        self.nodes[master].acked.insert(index, log_len);
        let upto = self.nodes[master].log.len().min(log_len.saturating_add(records_max));
        let records = self.nodes[master].log[log_len..upto].to_vec();
        for record in records {
            self.nodes[index].append(record);
        }
    }

    /// A source sends its next piece.
    pub(super) fn send_next_piece(&mut self, index: usize, id: MoveId, records_max: usize) {
        if !self.nodes[index].is_running() {
            return;
        }
        let node = &mut self.nodes[index];
        let from = (index, node.run);
        if let Some((piece, data)) = node.next_piece(id, records_max) {
            let out = &node.streams[&id];
            let to = out.to;
            let key = out.key;
            let attempt = out.attempt;
            let is_copy = matches!(piece, Piece::Part(..));
            self.in_flight.push(InFlight::Piece { from, to, key, attempt, piece, data });
            if is_copy {
                self.step(index, MoveEvent::CopyProgress { id, attempt }, &Arc::default(), from);
            }
        }
    }

    pub(super) fn tick(&mut self, index: usize) {
        if self.nodes[index].is_running() {
            let run = self.nodes[index].run;
            self.step(index, MoveEvent::Tick, &Arc::default(), (index, run));
        }
    }

    /// Starts a slot move, unless the log rejects it.
    pub(super) fn begin(
        &mut self,
        slots: &[u16],
        source: ShardId,
        target: ShardId,
    ) -> Option<MoveId> {
        let slots: SlotRanges = slots.iter().map(|&slot| to_slot(slot)).collect();
        let epoch = |shard| self.topology.shards[&shard].epoch;
        let source_epoch = epoch(source);
        let target_epoch = epoch(target);
        let entry = Entry::BeginMove { slots, source, source_epoch, target, target_epoch };
        self.commit(&entry).ok()?;
        self.report.started += 1;
        Some(MoveId(self.topology.moves.ever))
    }

    /// Promotes an in-sync member, or confirms the current master.
    pub(super) fn fail_over(&mut self, shard: ShardId, to: usize) {
        let current = &self.topology.shards[&shard];
        let member = self.nodes[to].member;
        let confirmed = current.master == member;
        if !current.in_sync.members.contains(&member) {
            return;
        }
        if !confirmed {
            // A candidate stops replicating before it reports its offset.
            self.nodes[to].following = None;
            self.check_lost_writes(shard, to);
        }
        let basis = if confirmed { PromotionBasis::Confirmed } else { PromotionBasis::RanOut };
        let epoch = self.topology.shards[&shard].epoch;
        let entry = Entry::Promote { shard, epoch, to: member, basis, cut: None };
        self.commit(&entry).expect("the candidate is in sync");
        self.report.failovers += 1;
    }

    /// Updates the in-sync set: removes dead incarnations and `excluded`, and adds replicas that
    /// have caught up.
    pub(super) fn update_in_sync_set(&mut self, shard: ShardId, excluded: Option<usize>) {
        let master = self.master_of(shard);
        let node = &self.nodes[master];
        let Some(epoch) = node.master_epoch.filter(|_| node.is_running() && self.has_lease(master))
        else {
            return;
        };
        let current = &self.topology.shards[&shard];
        let required_len = node.high_water.max(node.inherited_len).max(node.replicated());
        let is_caught_up = |index: usize| {
            let replica = &self.nodes[index];
            replica.is_up
                && replica.following == Some((epoch, master))
                && replica.is_prefix_of(&node.log)
                && replica.log.len() >= required_len
                && node.acked.get(&index).is_some_and(|&acked| acked >= required_len)
        };
        let members: BTreeSet<Member> = current
            .members
            .iter()
            .map(|&id| index_of(id))
            .filter(|&index| {
                let member = self.nodes[index].member;
                let stays = current.in_sync.members.contains(&member) && self.nodes[index].is_up;
                index == master || Some(index) != excluded && (stays || is_caught_up(index))
            })
            .map(|index| self.nodes[index].member)
            .collect();
        if members == current.in_sync.members {
            return;
        }
        let version = current.in_sync.version;
        let by = current.master;
        let set = members.iter().map(|member| index_of(member.node));
        let set: BTreeSet<usize> = set.filter(|&index| index != master).collect();
        // Rule 3 is tested elsewhere. Here the master and the log change atomically.
        if self.commit(&Entry::SetInSync { shard, epoch, version, by, members }).is_ok() {
            self.nodes[master].in_sync_replicas = set;
        }
    }

    pub(super) fn crash(&mut self, index: usize) {
        self.nodes[index].is_up = false;
        self.trace_line(|_| format!("n{index} dies"));
    }

    /// Restarts a node with the first `keep` records of its log.
    pub(super) fn restart(&mut self, index: usize, keep: usize) {
        let old = &self.nodes[index];
        let incarnation = Incarnation(old.member.incarnation.0 + 1);
        let member = Member { incarnation, ..old.member };
        let log = old.log[..keep.min(old.log.len())].to_vec();
        let shard = old.shard;
        let run = old.run + 1;
        self.trace_line(|_| format!("n{index} starts again with {} records", log.len()));
        self.nodes[index] = Node::start(self.config(member), shard, run, log);
        self.register(index);
    }

    /// Runs one fault-free round, delivering all events that are not held back.
    pub(super) fn run_round(&mut self, held_back: &dyn Fn(&InFlight) -> bool) {
        let (delayed, ready) = std::mem::take(&mut self.in_flight).into_iter().partition(held_back);
        self.in_flight = delayed;
        let (for_frozen, ready): (Vec<InFlight>, Vec<InFlight>) = ready
            .into_iter()
            .partition(|flight| flight.to().is_some_and(|to| self.nodes[to].frozen));
        self.in_flight.extend(for_frozen);
        for flight in ready {
            self.deliver(flight);
        }
        for index in 0..self.nodes.len() {
            self.run_turn(index);
        }
        self.now += 5;
    }

    /// Runs one node's part of a round.
    pub(super) fn run_turn(&mut self, index: usize) {
        self.pull(index, usize::MAX);
        let streams: Vec<MoveId> = self.nodes[index].streams.keys().copied().collect();
        for id in streams {
            self.send_next_piece(index, id, usize::MAX);
        }
        self.tick(index);
    }

    /// Stops the faults: all nodes run, and every shard has a master.
    pub(super) fn heal(&mut self) {
        for index in 0..self.nodes.len() {
            self.nodes[index].frozen = false;
            if !self.nodes[index].is_up {
                let keep = self.nodes[index].log.len();
                self.restart(index, keep);
            }
        }
        let shards: Vec<ShardId> = self.topology.shards.keys().copied().collect();
        for &shard in &shards {
            self.replace_lost_master(shard);
        }
        for index in 0..self.nodes.len() {
            self.send_topology(index);
        }
    }

    /// Promotes an in-sync member if the shard's master has stopped.
    pub(super) fn replace_lost_master(&mut self, shard: ShardId) {
        let current = &self.topology.shards[&shard];
        let master = index_of(current.master.node);
        if self.nodes[master].is_up && self.nodes[master].member == current.master {
            return;
        }
        let candidate = current.in_sync.members.iter().find(|member| {
            let node = &self.nodes[index_of(member.node)];
            node.is_up && node.member == **member
        });
        if let Some(candidate) = candidate {
            self.fail_over(shard, index_of(candidate.node));
        }
    }

    pub(super) fn finish(&mut self) {
        self.report.committed = self.committed.len() as u64;
    }
}

pub(super) fn node_id(index: usize) -> NodeId {
    NodeId::from_bytes([index as u8 + 1; 20])
}

pub(super) fn index_of(node: NodeId) -> usize {
    usize::from(node.as_bytes()[0]) - 1
}

pub(super) fn to_slot(slot: u16) -> Slot {
    Slot::new(u64::from(slot)).expect("the slot is in range")
}

fn describe_event(event: &MoveEvent) -> String {
    match event {
        MoveEvent::Topology(topology) => format!("topology {}", topology.version),
        other => format!("{other:?}"),
    }
}
