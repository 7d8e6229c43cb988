//! The simulated world: virtual time, processes and event dispatch.
//!
//! Time is in microseconds, so that the state machines' millisecond clocks are as coarse as in
//! production.

mod clients;
mod folders;
mod group;
mod meter;
mod net;
mod node;
mod plane;
mod sentinel;
mod view;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap, VecDeque};
use std::sync::Arc;

use slotward_failover::{
    DiskStatus, NodeEvent, NodeMachine, NodeState, PersistId, PromotionBasis, Revocations,
    SentinelEvent, SentinelId, SentinelMachine, ToNode, ToSentinel,
};
use slotward_topology::{ShardId, Timing, Topology};
use slotward_types::{Epoch, Incarnation, Millis, NodeId};

use crate::check::Checker;
use crate::faults::Faults;
use crate::random::Random;

use clients::Client;
use group::Group;
pub use meter::{Meter, RealClock};
use net::{ConnId, Net, Tcp};
use plane::{LinkMessage, NodeDataPlane};

/// A process index. Sentinels come first, then the nodes in shard order.
pub type Proc = usize;

/// One millisecond, in microseconds.
pub(crate) const MS: u64 = 1000;

const TICK: u64 = 10 * MS;
const MAINTENANCE_INTERVAL: u64 = 10 * MS;

/// A world's configuration.
#[derive(Debug, Clone)]
pub struct Plan {
    /// The seed of all randomness.
    pub seed: u64,
    /// Number of sentinels.
    pub sentinels: usize,
    /// Initial number of voters.
    pub voters: usize,
    /// Number of nodes in each shard.
    pub shards: Vec<usize>,
    /// The timing settings.
    pub timing: Timing,
    /// Maximum clock drift between processes, in percent. The protocol tolerates up to the margin
    /// in `timing`.
    pub drift_percent: u64,
    /// The replication link's idle timeout, in microseconds.
    pub repl_timeout_us: u64,
    /// Whether a lifeline closes only with its node or proxy. Otherwise it closes with every stream,
    /// which only forced promotions cannot bear.
    pub has_lifelines: bool,
    /// Whether each node reaches the other processes through a proxy of its own.
    pub has_proxies: bool,
}

impl Plan {
    /// One shard of `nodes` nodes and three sentinels, with default timing.
    pub fn one_shard(seed: u64, nodes: usize) -> Plan {
        Plan {
            seed,
            sentinels: 3,
            voters: 3,
            shards: vec![nodes],
            timing: Timing::default(),
            drift_percent: 8,
            repl_timeout_us: 6_000 * MS,
            has_lifelines: false,
            has_proxies: false,
        }
    }
}

enum Machine {
    Sentinel(Box<SentinelMachine>),
    Node(Box<NodeMachine>),
}

/// State that survives a crash.
#[derive(Debug, Default)]
struct Disk {
    revoked: Revocations,
    state: NodeState,
    /// The state at the last backup.
    backup: NodeState,
    /// Increases on every start, even after a restore: the server derives it from the clock.
    incarnation: u64,
    /// In-flight writes, in order.
    pending_writes: VecDeque<DiskWrite>,
    busy_until: u64,
    /// The status that a node reports in this period.
    fault: Option<(DiskStatus, std::ops::Range<u64>)>,
}

#[derive(Debug, Clone)]
enum DiskWrite {
    Revoked(Revocations),
    State(NodeState),
}

/// A process's clock: its initial offset, and its rate in microseconds per second.
#[derive(Debug, Clone, Copy)]
struct Clock {
    offset: u64,
    rate: u64,
}

struct Process {
    machine: Option<Machine>,
    /// Incremented on every start. Events for an earlier run are dropped.
    run: u64,
    frozen: bool,
    clock: Clock,
    disk: Disk,
    /// Events received while the process was frozen.
    deferred_events: VecDeque<Event>,
    /// Open streams: a node's to sentinels, or a sentinel's to nodes.
    streams: BTreeMap<Proc, ConnId>,
    /// Time of the last message from each peer.
    last_received: BTreeMap<Proc, u64>,
    /// A node's data plane. Unused in a sentinel.
    plane: NodeDataPlane,
}

#[derive(Debug, Clone)]
enum Event {
    Tick,
    /// A leader notification: delayed, but never reordered.
    Elected,
    Sentinel(SentinelEvent),
    Node(NodeEvent),
    DiskWriteDone(PersistId),
    /// A message on a stream between a node and a sentinel.
    ToSentinel(ConnId, ToSentinel),
    ToNode(ConnId, ToNode),
    /// A role change has completed.
    RoleChangeDone(u64),
    /// A message on a replication link.
    LinkMessage(ConnId, LinkMessage),
    /// The peer closed the connection.
    Closed(ConnId),
    /// The next step of a client operation.
    Op(u64),
    /// The process exits voluntarily.
    Exit,
}

impl Event {
    /// Whether the event is omitted from the trace.
    fn is_quiet(&self) -> bool {
        matches!(
            self,
            Event::Tick
                | Event::ToSentinel(_, ToSentinel::Heartbeat(_))
                | Event::ToNode(_, ToNode::Ack(_) | ToNode::Health(_) | ToNode::Topology(_))
                | Event::Op(_)
                | Event::Node(NodeEvent::LeaseAck(_) | NodeEvent::LeasePing(_))
                | Event::LinkMessage(..)
                | Event::RoleChangeDone(_)
        )
    }
}

enum Scheduled {
    /// A process-local event.
    Due {
        to: Proc,
        run: u64,
        event: Event,
    },
    /// A message delivery.
    Arrive {
        from: Proc,
        to: Proc,
        run: u64,
        event: Event,
    },
    Commit(group::Proposal),
    Maintain,
    Clients,
}

/// Receives trace lines.
type Tracer = Box<dyn FnMut(&str)>;

/// The simulation's state.
pub struct World {
    pub(crate) now: u64,
    pub(crate) random: Random,
    pub(crate) faults: Faults,
    /// The nodes that have `stale-replica-failover`.
    pub(crate) stale_failover: BTreeSet<Proc>,
    plan: Plan,
    queue: BinaryHeap<Reverse<(u64, u64, usize)>>,
    scheduled: Vec<Option<Scheduled>>,
    free_indexes: Vec<usize>,
    sequence: u64,
    procs: Vec<Process>,
    net: Net,
    group: Group,
    clients: Vec<Client>,
    ops: Vec<clients::Op>,
    pub(crate) checker: Checker,
    ready_to_exit: BTreeSet<Proc>,
    /// Whether clients are paused.
    pub(crate) clients_paused: bool,
    /// The channels of the sentinels' events.
    pub(crate) published: Vec<&'static str>,
    trace: Option<Tracer>,
    /// Number of events processed.
    pub(crate) events: u64,
    meter: Option<Meter>,
}

pub(crate) fn node_id(proc: Proc) -> NodeId {
    let [low, high, ..] = (proc + 1).to_le_bytes();
    let mut bytes = [low; 20];
    bytes[0] = high;
    NodeId::from_bytes(bytes)
}

impl World {
    /// Creates a world and starts all processes.
    pub fn new(plan: Plan) -> World {
        let mut random = Random::new(plan.seed);
        let nodes: usize = plan.shards.iter().sum();
        let procs = (0..plan.sentinels + nodes)
            .map(|proc| Process {
                machine: None,
                run: 0,
                frozen: false,
                clock: Clock {
                    offset: random.below(1_000_000_000) + 10_000_000,
                    rate: clock_rate(&mut random, plan.drift_percent),
                },
                disk: Disk::default(),
                deferred_events: VecDeque::new(),
                streams: BTreeMap::new(),
                last_received: BTreeMap::new(),
                plane: NodeDataPlane::new(proc, &mut random),
            })
            .collect();
        let mut world = World {
            now: 0,
            random,
            faults: Faults::none(),
            stale_failover: BTreeSet::new(),
            queue: BinaryHeap::new(),
            scheduled: Vec::new(),
            free_indexes: Vec::new(),
            sequence: 0,
            procs,
            net: Net::default(),
            group: Group::new(plan.timing.clone(), plan.sentinels, plan.voters),
            clients: plan.shards.iter().map(|_| Client::default()).collect(),
            ops: Vec::new(),
            checker: Checker::new(plan.shards.len()),
            ready_to_exit: BTreeSet::new(),
            clients_paused: false,
            published: Vec::new(),
            trace: None,
            events: 0,
            meter: None,
            plan,
        };
        for proc in 0..world.procs.len() {
            world.start(proc);
        }
        world.schedule(MS, Scheduled::Maintain);
        world.schedule(100 * MS, Scheduled::Clients);
        world
    }

    /// Enables tracing.
    pub fn set_tracer(&mut self, tracer: impl FnMut(&str) + 'static) {
        self.trace = Some(Box::new(tracer));
    }

    fn trace_line(&mut self, line: impl FnOnce(&World) -> String) {
        if self.trace.is_some() {
            let text = line(self);
            let text = format!("{:>9.3} ms  {text}", self.now as f64 / MS as f64);
            if let Some(trace) = &mut self.trace {
                trace(&text);
            }
        }
    }

    // --- process identity

    /// Every node.
    pub fn nodes(&self) -> std::ops::Range<Proc> {
        self.plan.sentinels..self.procs.len()
    }

    /// Every sentinel.
    pub fn sentinels(&self) -> std::ops::Range<Proc> {
        0..self.plan.sentinels
    }

    /// Every process.
    pub(crate) fn procs(&self) -> std::ops::Range<Proc> {
        0..self.procs.len()
    }

    fn is_sentinel(&self, proc: Proc) -> bool {
        proc < self.plan.sentinels
    }

    /// Returns the zero-based index of the node's shard.
    pub(crate) fn shard_index(&self, node: Proc) -> usize {
        let mut first = self.plan.sentinels;
        for (index, nodes) in self.plan.shards.iter().enumerate() {
            first += nodes;
            if node < first {
                return index;
            }
        }
        unreachable!("{node} is not a node")
    }

    /// The nodes of the shard.
    pub fn shard_nodes(&self, shard: usize) -> std::ops::Range<Proc> {
        let first = self.plan.sentinels + self.plan.shards[..shard].iter().sum::<usize>();
        first..first + self.plan.shards[shard]
    }

    pub(crate) fn group_name(shard: usize) -> String {
        format!("shard-{}", shard_label(shard))
    }

    fn proc_of(&self, node: NodeId) -> Proc {
        let bytes = node.as_bytes();
        usize::from(u16::from_le_bytes([bytes[1], bytes[0]])) - 1
    }

    /// A process's name in the trace.
    pub(crate) fn name(&self, proc: Proc) -> String {
        if self.is_sentinel(proc) {
            format!("s{}", proc + 1)
        } else {
            let shard = self.shard_index(proc);
            let index = proc - self.shard_nodes(shard).start + 1;
            format!("{}{index}", shard_label(shard))
        }
    }

    /// Whether the process runs (frozen or not).
    pub fn is_alive(&self, proc: Proc) -> bool {
        self.procs[proc].machine.is_some()
    }

    fn is_running(&self, proc: Proc) -> bool {
        self.is_alive(proc) && !self.procs[proc].frozen
    }

    fn local_time(&self, proc: Proc) -> Millis {
        let clock = self.procs[proc].clock;
        Millis(
            (clock.offset
                + self.now / 1_000_000 * clock.rate
                + self.now % 1_000_000 * clock.rate / 1_000_000)
                / MS,
        )
    }

    fn member(&self, proc: Proc) -> slotward_topology::Member {
        let incarnation = Incarnation(self.procs[proc].disk.incarnation);
        slotward_topology::Member { node: node_id(proc), incarnation }
    }

    // --- time

    fn schedule(&mut self, delay: u64, item: Scheduled) {
        self.sequence += 1;
        let index = match self.free_indexes.pop() {
            Some(index) => {
                self.scheduled[index] = Some(item);
                index
            }
            None => {
                self.scheduled.push(Some(item));
                self.scheduled.len() - 1
            }
        };
        self.queue.push(Reverse((self.now + delay, self.sequence, index)));
    }

    /// Schedules a process-local event.
    fn schedule_local(&mut self, delay: u64, to: Proc, event: Event) {
        let run = self.procs[to].run;
        self.schedule(delay, Scheduled::Due { to, run, event });
    }

    fn run_to(&mut self, until: u64) {
        while let Some(&Reverse((at, _, index))) = self.queue.peek() {
            if at > until || self.checker.violation.is_some() {
                break;
            }
            self.queue.pop();
            self.now = at;
            let item = self.scheduled[index].take().expect("a queued event exists");
            self.free_indexes.push(index);
            self.events += 1;
            self.dispatch(item);
        }
        self.now = self.now.max(until);
    }

    /// Starts a new cost measurement and returns the previous one.
    pub fn measure(&mut self, clock: RealClock) -> Meter {
        let mut previous = self.meter.take().unwrap_or_else(|| Meter::new(clock));
        self.meter = Some(previous.next());
        previous
    }

    /// Runs for `ms` milliseconds.
    pub fn run_for(&mut self, ms: u64) {
        self.run_to(self.now + ms * MS);
    }

    /// Runs until the condition holds, for at most `ms` milliseconds. Returns whether it holds.
    pub(crate) fn run_until(&mut self, ms: u64, condition: impl Fn(&World) -> bool) -> bool {
        let until = self.now + ms * MS;
        while !condition(self) && self.now < until && self.checker.violation.is_none() {
            self.run_to(self.now + 50);
        }
        condition(self)
    }

    /// Elapsed simulated time, in milliseconds.
    pub fn now_ms(&self) -> u64 {
        self.now / MS
    }

    fn dispatch(&mut self, item: Scheduled) {
        match item {
            Scheduled::Due { to, run, event } => self.deliver(to, run, event),
            Scheduled::Arrive { from, to, run, event } => {
                if self.net.is_reachable(from, to) {
                    self.receive(from, to, run, event);
                } else {
                    self.net.hold_back(from, to, run, event);
                }
            }
            Scheduled::Commit(proposal) => self.commit(proposal),
            Scheduled::Maintain => {
                self.maintain();
                self.schedule(MAINTENANCE_INTERVAL, Scheduled::Maintain);
            }
            Scheduled::Clients => {
                self.issue_client_ops();
                let delay = 2 * MS + self.random.below(14 * MS);
                self.schedule(delay, Scheduled::Clients);
            }
        }
    }

    /// Delivers an event unless the process has restarted. Queues it while the process is frozen.
    fn deliver(&mut self, to: Proc, run: u64, event: Event) {
        if !self.is_alive(to) || self.procs[to].run != run {
            return;
        }
        if self.procs[to].frozen {
            if matches!(event, Event::Tick) {
                self.schedule_local(TICK, to, event);
            } else {
                self.procs[to].deferred_events.push_back(event);
            }
        } else {
            self.handle(to, event);
        }
    }

    fn handle(&mut self, proc: Proc, event: Event) {
        if !event.is_quiet() {
            self.trace_line(|world| world.describe(proc, &event));
        }
        match event {
            Event::Tick => {
                self.schedule_local(TICK, proc, Event::Tick);
                if self.is_sentinel(proc) {
                    self.step_sentinel(proc, SentinelEvent::Tick);
                } else {
                    let now = self.local_time(proc);
                    let is_due = |machine: &Machine| matches!(machine, Machine::Node(node) if node.idle_until() <= now);
                    if self.procs[proc].machine.as_ref().is_some_and(is_due) {
                        self.step_node(proc, NodeEvent::Tick);
                    }
                    self.maintain_link(proc);
                }
            }
            Event::Elected => {
                let voters = (0..self.group.voters).map(|s| SentinelId(s as u64)).collect();
                let leader = Some(SentinelId(self.group.leader as u64));
                self.step_sentinel(proc, SentinelEvent::Leader { leader, voters });
                self.step_sentinel(proc, SentinelEvent::Features(slotward_topology::Features::ALL));
            }
            Event::Sentinel(event) => self.step_sentinel(proc, event),
            Event::Node(event) => self.step_node(proc, event),
            Event::DiskWriteDone(id) => self.on_written(proc, id),
            Event::ToSentinel(conn, message) => {
                let stream = slotward_failover::StreamId(conn.0);
                self.step_sentinel(proc, SentinelEvent::FromNode(stream, message));
            }
            Event::ToNode(conn, message) => self.on_sentinel(proc, conn, message),
            Event::RoleChangeDone(number) => self.role_change_done(proc, number),
            Event::LinkMessage(conn, message) => self.on_link(proc, conn, message),
            Event::Closed(conn) => self.on_closed(proc, conn),
            Event::Op(op) => self.advance_op(proc, op),
            Event::Exit => self.kill(proc),
        }
    }

    // --- process lifecycle

    /// Starts a process; a node starts empty.
    pub fn start(&mut self, proc: Proc) {
        self.start_with_data_permille(proc, 0);
    }

    /// Starts a sentinel whose topology is `changes` versions behind.
    pub(crate) fn start_behind(&mut self, sentinel: Proc, changes: usize) {
        self.group.recover_topology(sentinel, changes);
        self.start(sentinel);
    }

    /// Starts a process. A node recovers `kept_per_mille` of its data.
    pub(crate) fn start_with_data_permille(&mut self, proc: Proc, kept_per_mille: u64) {
        assert!(!self.is_alive(proc), "{proc} is already running");
        self.procs[proc].run += 1;
        self.procs[proc].frozen = false;
        self.procs[proc].deferred_events.clear();
        self.trace_line(|world| format!("{} starts", world.name(proc)));
        let machine = if self.is_sentinel(proc) {
            Machine::Sentinel(Box::new(self.new_sentinel(proc)))
        } else {
            Machine::Node(Box::new(self.new_node(proc, kept_per_mille)))
        };
        self.procs[proc].machine = Some(machine);
        if self.is_sentinel(proc) {
            self.schedule_local(MS, proc, Event::Elected);
        }
        self.schedule_local(MS, proc, Event::Tick);
    }

    /// Kills the process. The kernel closes its connections, so reachable peers notice.
    pub fn kill(&mut self, proc: Proc) {
        if self.terminate(proc) {
            self.trace_line(|world| format!("{} is killed", world.name(proc)));
            for (other, conn) in std::mem::take(&mut self.procs[proc].streams) {
                self.send_close(proc, other, conn);
            }
            for (other, conn) in self.procs[proc].plane.take_links() {
                self.send_close(proc, other, conn);
            }
        }
    }

    /// Simulates a power failure: peers are not notified.
    pub fn power_off(&mut self, proc: Proc) {
        if self.terminate(proc) {
            self.trace_line(|world| format!("{} loses its power", world.name(proc)));
            self.procs[proc].streams.clear();
            self.procs[proc].plane.take_links();
            self.net.powered_off.insert(proc);
        }
    }

    fn terminate(&mut self, proc: Proc) -> bool {
        if self.procs[proc].machine.take().is_none() {
            return false;
        }
        self.procs[proc].frozen = false;
        // An in-flight write may or may not have reached the disk.
        while let Some(write) = self.procs[proc].disk.pending_writes.pop_front() {
            if !self.random.chance(500) {
                break;
            }
            self.apply_write(proc, write);
        }
        self.procs[proc].disk.pending_writes.clear();
        true
    }

    /// Simulates `SIGSTOP` or a paused machine. Incoming events are queued.
    pub fn freeze(&mut self, proc: Proc) {
        if self.is_running(proc) {
            self.trace_line(|world| format!("{} freezes", world.name(proc)));
            self.procs[proc].frozen = true;
        }
    }

    /// Resumes a frozen process. Its threads run in random order.
    pub fn thaw(&mut self, proc: Proc) {
        if !self.procs[proc].frozen {
            return;
        }
        self.trace_line(|world| format!("{} thaws", world.name(proc)));
        self.procs[proc].frozen = false;
        let waiting = std::mem::take(&mut self.procs[proc].deferred_events);
        let (workers, control): (Vec<Event>, Vec<Event>) =
            waiting.into_iter().partition(|event| matches!(event, Event::Op(_)));
        let (first, second) =
            if self.random.chance(500) { (workers, control) } else { (control, workers) };
        for event in first.into_iter().chain(second) {
            if self.is_running(proc) {
                self.handle(proc, event);
            }
        }
    }

    /// Blocks traffic in one direction.
    pub fn cut_link(&mut self, from: Proc, to: Proc) {
        if self.net.cuts.insert((from, to)) {
            self.trace_line(|world| {
                format!("traffic blocked from {} to {}", world.name(from), world.name(to))
            });
        }
    }

    /// Restores traffic in one direction, and delivers TCP's retransmissions.
    pub fn restore_link(&mut self, from: Proc, to: Proc) {
        if self.net.cuts.remove(&(from, to)) {
            self.trace_line(|world| {
                format!("traffic restored from {} to {}", world.name(from), world.name(to))
            });
            self.release_held(from, to);
        }
    }

    /// Blocks traffic in both directions.
    pub fn partition(&mut self, one: Proc, other: Proc) {
        self.cut_link(one, other);
        self.cut_link(other, one);
    }

    /// Partitions a process from all others.
    pub fn isolate(&mut self, proc: Proc) {
        for other in self.procs().filter(|&other| other != proc) {
            self.partition(proc, other);
        }
    }

    /// Isolates each of these processes.
    pub(crate) fn isolate_all(&mut self, procs: &[Proc]) {
        procs.iter().for_each(|&proc| self.isolate(proc));
    }

    /// Heals all partitions of a process.
    pub fn rejoin(&mut self, proc: Proc) {
        for other in self.procs() {
            self.restore_link(proc, other);
            self.restore_link(other, proc);
        }
    }

    /// Clears all faults and starts all stopped processes.
    pub fn heal(&mut self) {
        self.trace_line(|_| "--- the faults end".to_owned());
        self.faults = Faults::none();
        for (from, to) in self.net.cuts.clone() {
            self.restore_link(from, to);
        }
        for proc in self.procs() {
            self.thaw(proc);
            if !self.is_alive(proc) {
                self.start(proc);
            }
        }
    }

    // --- disks

    fn persist(&mut self, proc: Proc, id: PersistId, write: DiskWrite) {
        let latency = self.random.below(self.faults.disk_max_us.max(MS)) + 200;
        let disk = &mut self.procs[proc].disk;
        disk.pending_writes.push_back(write);
        disk.busy_until = disk.busy_until.max(self.now) + latency;
        let delay = disk.busy_until - self.now;
        self.schedule_local(delay, proc, Event::DiskWriteDone(id));
    }

    /// Stalls the process's disk for `ms` milliseconds.
    pub(crate) fn stall_disk(&mut self, proc: Proc, ms: u64) {
        self.procs[proc].disk.busy_until = self.now + ms * MS;
    }

    fn on_written(&mut self, proc: Proc, id: PersistId) {
        let write = self.procs[proc].disk.pending_writes.pop_front().expect("a write is in flight");
        self.apply_write(proc, write);
        if self.is_sentinel(proc) {
            self.step_sentinel(proc, SentinelEvent::Persisted(id));
        } else {
            self.step_node(proc, NodeEvent::Persisted(id));
        }
    }

    fn apply_write(&mut self, proc: Proc, write: DiskWrite) {
        let disk = &mut self.procs[proc].disk;
        match write {
            DiskWrite::Revoked(revoked) => disk.revoked = revoked,
            DiskWrite::State(state) => disk.state = state,
        }
    }

    /// Background work: elections, stream reconnects and log replication.
    fn maintain(&mut self) {
        self.elect();
        self.open_streams();
        for sentinel in self.sentinels() {
            self.catch_up_log(sentinel);
        }
    }

    fn can_connect(&self, from: Proc, to: Proc) -> bool {
        self.is_alive(to) && self.net.is_connected(from, to)
    }

    /// The topology as committed.
    pub(crate) fn topology(&self) -> &Arc<Topology> {
        self.group.latest_topology()
    }

    /// The promotions so far: time, shard and basis.
    pub(crate) fn promotions(&self) -> &[(u64, ShardId, PromotionBasis)] {
        &self.group.promotions
    }

    /// The epoch of the shard, as committed.
    pub fn epoch(&self, shard: usize) -> Epoch {
        let shard = self.topology().shard_named(&World::group_name(shard));
        shard.map_or(Epoch(0), |shard| shard.epoch)
    }
}

/// A shard's label: `a` to `z`, then numbers.
fn shard_label(shard: usize) -> String {
    match u8::try_from(shard) {
        Ok(index @ 0..26) => char::from(b'a' + index).to_string(),
        _ => shard.to_string(),
    }
}

/// Picks a clock rate within the drift margin. Each extreme is as likely as all other rates
/// combined.
fn clock_rate(random: &mut Random, drift_percent: u64) -> u64 {
    let drift_max = drift_percent * 10_000;
    1_000_000
        + match random.below(3) {
            0 => 0,
            1 => drift_max,
            _ => random.below(drift_max + 1),
        }
}

impl Tcp {
    /// Returns the event's connection, if any.
    fn of(event: &Event) -> Option<ConnId> {
        match event {
            Event::ToSentinel(conn, _)
            | Event::ToNode(conn, _)
            | Event::LinkMessage(conn, _)
            | Event::Closed(conn) => Some(*conn),
            _ => None,
        }
    }
}
