//! The node's side of replication: its log, the replicas that follow it, the master it follows.
//!
//! The decisions are `slotward_replication`'s; here are the sockets and the timers. Whether the node
//! follows, and whom, is decided by `REPLICAOF` in a node without sentinels, and by the control
//! plane in one with them.
//!
//! **Invariants:** while the node follows, only its master's bytes enter its log; a change between
//! following and not happens inside the worker barrier; the old copy of the data lives until the
//! new one is complete.

mod bulk;
mod commands;
mod divergence;
mod drain;
mod follower;
mod handover;
mod info;
mod link;
mod load;
mod pace;
mod session;
mod snapshot;
mod stream;
mod times;
mod wire;

use std::cell::RefCell;
use std::fmt;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::{Mutex, RwLock};
use slotward_config::Settings;
use slotward_failover::{LeaseAck, LeasePing, NodeEvent};
use slotward_keyspace::DbIndex;
use slotward_rdb::StreamAux;
use slotward_replication::{
    Batch, FrameReader, Log, LogReader, Member, Retention, StreamPoint, Target,
};
use slotward_resp::Args;
use slotward_topology::ShardId;
use slotward_types::{Epoch, Millis, ReplId, ReplOffset, Slot};

use crate::execution::in_sync::SlotEnds;
use crate::node::Node;
use crate::persistence::aof::Phase;
use crate::platform::random::random_id;

pub(crate) use commands::COMMANDS;
pub(crate) use drain::{leave_in_order, report_lag, stay};
use handover::Handover;
pub(crate) use info::info;
use link::{LinkPhase, MasterLink, Order};
use session::Replicas;
use snapshot::FullSyncs;
use times::Times;

/// Whom the control plane has this node follow.
#[derive(Debug, Clone)]
pub(crate) struct FollowOrder {
    /// The epoch of the shard.
    pub(crate) epoch: Epoch,
    /// The master.
    pub(crate) master: slotward_topology::Member,
    /// This node.
    pub(crate) us: slotward_topology::Member,
    /// Where the master is: host…
    pub(crate) host: String,
    /// …and port.
    pub(crate) port: u16,
}

/// Takes what the control plane has to know; called from any thread, must not block.
pub(crate) type EventSink = Arc<dyn Fn(NodeEvent) + Send + Sync>;

/// The replication of this node.
pub(crate) struct Replication {
    log: Arc<Log>,
    /// Whether effects of this node's own are appended: somebody listens, and it does not follow.
    wanted: AtomicBool,
    following: AtomicBool,
    pub(crate) replicas: Replicas,
    full_syncs: FullSyncs,
    link: MasterLink,
    handover: Handover,
    /// Held while `REPLICAOF` changes role and link, which takes several steps.
    switching: tokio::sync::Mutex<()>,
    /// What this node is in a shard that sentinels manage.
    us: Mutex<Option<Member>>,
    /// In a managed shard: which shard's history the data are, and the newest epoch in it.
    history: Mutex<Option<(ShardId, Epoch)>>,
    /// Where each slot's last change ends in the log, once this node was master of a managed shard.
    ends: OnceLock<SlotEnds>,
    events: RwLock<Option<EventSink>>,
    counters: Counters,
    times: Times,
}

/// What `INFO stats` shows.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    /// Full synchronisations given.
    pub(crate) full: AtomicU64,
    /// Partial ones given.
    pub(crate) partial: AtomicU64,
    /// Partial ones asked for in vain.
    pub(crate) refused: AtomicU64,
    /// Whether there ever was one that was given.
    any: AtomicBool,
}

impl Counters {
    fn on_given(&self, counter: &AtomicU64) {
        counter.fetch_add(1, Ordering::Relaxed);
        self.any.store(true, Ordering::Relaxed);
    }

    /// Starts counting anew.
    pub(crate) fn reset(&self) {
        for counter in [&self.full, &self.partial, &self.refused] {
            counter.store(0, Ordering::Relaxed);
        }
    }
}

impl fmt::Debug for Replication {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Replication").field("end", &self.log.end()).finish_non_exhaustive()
    }
}

thread_local! {
    static BATCH: RefCell<Batch> = RefCell::new(Batch::new());
}

impl Replication {
    pub(crate) fn new(settings: &Settings, managed: bool) -> Self {
        let log = Arc::new(Log::new(random_id(), retention(settings)));
        if managed || settings.cluster_enabled {
            log.activate(random_id());
        }
        Replication {
            wanted: AtomicBool::new(log.is_active()),
            following: AtomicBool::new(false),
            log,
            replicas: Replicas::default(),
            full_syncs: FullSyncs::default(),
            link: MasterLink::default(),
            handover: Handover::default(),
            switching: tokio::sync::Mutex::default(),
            us: Mutex::new(None),
            history: Mutex::new(None),
            ends: OnceLock::new(),
            events: RwLock::default(),
            counters: Counters::default(),
            times: Times::default(),
        }
    }

    /// Whether effects have to be appended.
    #[inline]
    pub(crate) fn wants_writes(&self) -> bool {
        self.wanted.load(Ordering::Relaxed)
    }

    /// Appends the effects of one execution, in one piece (as a transaction if there are several
    /// commands); gives the offset after them. To be called under the locks of their slots; `slot`
    /// is `None` for what touches several.
    pub(crate) fn append(
        &self,
        slot: Option<Slot>,
        commands: &[(DbIndex, Args<'_>)],
    ) -> ReplOffset {
        if !self.wants_writes() {
            // What clients change on a writable replica stays local: its log is its master's.
            return self.offset();
        }
        if let [(db, args)] = commands
            && let Some(bytes) = args.as_received()
        {
            return self.append_encoded(slot, *db, bytes);
        }
        let target = slot.map_or(Target::Barrier, Target::Slot);
        let end = BATCH.with_borrow_mut(|batch| {
            batch.clear();
            for (db, args) in commands {
                batch.command(db.0, target, args.iter());
            }
            self.log.append(batch)
        });
        self.note_end(slot, end)
    }

    /// The same for commands that are encoded, are all for this database, and do not have to take effect as one.
    pub(crate) fn append_encoded(
        &self,
        slot: Option<Slot>,
        db: DbIndex,
        bytes: &[u8],
    ) -> ReplOffset {
        let target = slot.map_or(Target::Barrier, Target::Slot);
        self.note_end(slot, self.log.append_one(db.0, target, bytes))
    }

    /// The same for several, each with the slot that it changes and its place in the input. All the slots
    /// are held.
    pub(crate) fn append_each(
        &self,
        db: DbIndex,
        input: &[u8],
        commands: &[(Slot, Range<usize>)],
    ) -> ReplOffset {
        let end = self.log.append_each(db.0, input, commands);
        if let Some(ends) = self.ends.get() {
            commands.iter().for_each(|(slot, _)| ends.note(Some(*slot), end));
        }
        end
    }

    fn note_end(&self, slot: Option<Slot>, end: ReplOffset) -> ReplOffset {
        if let Some(ends) = self.ends.get() {
            ends.note(slot, end);
        }
        end
    }

    /// Where the last change of the slot ends in the log; the end of the log if that is not known. The
    /// caller holds the slot.
    pub(crate) fn end_of(&self, slot: Slot) -> ReplOffset {
        self.ends.get().map_or_else(|| self.offset(), |ends| ends.get(slot))
    }

    /// Wakes those who send the log to replicas; called once per batch of commands.
    #[inline]
    pub(crate) fn wake(&self) {
        self.log.wake();
    }

    /// Appends a command of the node's own that has no effect on data (`PING`, `REPLCONF GETACK`).
    /// The caller is inside the barrier.
    fn append_signal(&self, words: &[&[u8]]) {
        if self.wants_writes() {
            let mut batch = Batch::new();
            // In whatever database the stream is; 0 if it is in none.
            let db = self.log.db().unwrap_or(0);
            batch.command(db, Target::Barrier, words.iter().copied());
            self.log.append_signal(&batch);
            self.log.wake();
        }
    }

    /// Where the log is, if it records. The caller holds the worker barrier.
    pub(crate) fn point(&self) -> Option<StreamPoint> {
        self.log.point()
    }

    /// The data set was read from disk and stood there in a stream. Nothing is executed yet.
    ///
    /// A replica goes on from there. A master, too, lets others go on up to there, but not beyond: it
    /// may have written more in its last run, which they know under the old name.
    pub(crate) fn came_back(&self, stream: StreamAux, is_master: bool) {
        self.log.restart(stream.id, stream.offset, stream.db);
        if is_master {
            self.log.promote(random_id());
        }
        self.wanted.store(is_master, Ordering::SeqCst);
        self.following.store(!is_master, Ordering::Release);
    }

    /// Which shard's history the data are, and the newest epoch in it, if sentinels manage the shard.
    pub(crate) fn history(&self) -> Option<(ShardId, Epoch)> {
        *self.history.lock()
    }

    /// Says which shard's history the data are.
    pub(crate) fn set_history(&self, history: Option<(ShardId, Epoch)>) {
        *self.history.lock() = history;
    }

    /// The same from the control plane, which may not know yet of a data set that has just been replaced. Data keep their
    /// history while the node waits for those of another shard.
    pub(crate) fn advance_history(&self, next: Option<(ShardId, Epoch)>) {
        let mut history = self.history.lock();
        let stays = history.zip(next).is_some_and(|((shard, epoch), (to, at))| {
            at == Epoch(0) || (shard == to && at < epoch)
        });
        if !stays {
            *history = next;
        }
    }

    /// Whether others have, or had, the same stream.
    pub(crate) fn is_shared(&self) -> bool {
        self.is_following() || self.counters.any.load(Ordering::Relaxed)
    }

    /// Asks the replicas how far they are.
    pub(crate) fn ask_for_acks(&self) {
        self.append_signal(&[b"REPLCONF", b"GETACK", b"*"]);
    }

    /// Reads the log from this instant on, for a file whose data set is a snapshot of it; a master
    /// records from now on, if it did not. The caller is inside an action of the barrier.
    pub(crate) fn read_on(&self, new_id: ReplId) -> (LogReader, StreamPoint) {
        let is_master = !self.is_following();
        if is_master {
            self.log.activate(new_id);
            self.wanted.store(true, Ordering::SeqCst);
        }
        self.log.attach_at_end(is_master)
    }

    /// Reads the log batch by batch from this instant on. The caller is inside an action of the barrier.
    pub(crate) fn read_frames(&self) -> FrameReader {
        FrameReader::attach(&self.log)
    }

    /// The same point, for who reads already.
    pub(crate) fn mark_end(&self) -> StreamPoint {
        self.log.mark_end(!self.is_following())
    }

    /// What of the log only concerns those who follow.
    pub(crate) fn signals(
        &self,
        from: ReplOffset,
        to: ReplOffset,
        out: &mut Vec<(ReplOffset, ReplOffset)>,
    ) {
        self.log.signals(from, to, out);
    }

    /// Offset after the last byte of the log.
    pub(crate) fn offset(&self) -> ReplOffset {
        self.log.end()
    }

    /// Memory that the log holds, for replicas and for those that may come back.
    pub(crate) fn memory_bytes(&self) -> u64 {
        self.log.status().memory_bytes
    }

    /// Memory beside the `backlog` that the settings ask for: what replicas have not read or their sockets have
    /// not taken, and room for more.
    pub(crate) fn bytes_beyond(&self, backlog: u64) -> u64 {
        let log = self.log.status();
        let unwritten = self.replicas.all().iter().map(|replica| replica.unwritten()).sum::<u64>();
        log.memory_bytes + unwritten - backlog.min(log.end.0 - log.first.0)
    }

    /// Whether a snapshot for replicas is being made.
    pub(crate) fn is_making_snapshot(&self) -> bool {
        self.full_syncs.is_running()
    }

    /// How often replicas were synchronised.
    pub(crate) fn counters(&self) -> &Counters {
        &self.counters
    }

    /// Takes changed settings over.
    pub(crate) fn on_settings(&self, settings: &Settings) {
        self.log.set_retention(retention(settings));
    }

    /// Whether this node follows a master, or is told to.
    pub(crate) fn is_following(&self) -> bool {
        self.following.load(Ordering::Acquire)
    }

    /// As a replica: how old what is here may be. None before it has had its master's data.
    pub(crate) fn age(&self) -> Option<Millis> {
        self.link.was_synchronised().then(|| self.link.staleness())
    }

    /// As a replica: whether the link to the master is up, so that what is here is not stale.
    pub(crate) fn is_in_sync(&self) -> bool {
        self.link.is_up()
    }

    /// As a replica: whether a new data set comes; the old one is served meanwhile.
    pub(crate) fn is_receiving(&self) -> bool {
        self.link.phase() == LinkPhase::Syncing
    }

    /// As a replica: how old what is here may be.
    pub(crate) fn staleness(&self) -> Millis {
        self.link.staleness()
    }

    /// As a master: whether so many replicas follow closely as the settings ask for.
    pub(crate) fn has_good_replicas(&self, settings: &Settings) -> bool {
        let good = self.replicas.good(settings.min_replicas_max_lag);
        good >= settings.min_replicas_to_write as usize
    }

    // --- what the control plane orders and asks

    /// Who is told of acknowledgements, lease pings and the state of the link.
    pub(crate) fn set_event_sink(&self, sink: EventSink) {
        *self.events.write() = Some(sink);
    }

    /// From now on sentinels decide whom the node follows.
    pub(crate) async fn manage(&self, node: &Node) {
        let new_id = random_id();
        node.barrier
            .run(|| {
                self.log.activate(new_id);
                self.wanted.store(!self.is_following(), Ordering::SeqCst);
                node.role.manage();
            })
            .await;
    }

    /// Sentinels decide no more: the node is a master from now on, or follows this one. What was executed has been
    /// answered, and nothing is being executed.
    pub(crate) async fn release(&self, node: &Node, master: Option<(String, u16)>) {
        *self.us.lock() = None;
        *self.events.write() = None;
        self.set_history(None);
        match master {
            Some((host, port)) => {
                node.barrier.run(|| node.role.release(false)).await;
                commands::replicate_from(node, host, port).await;
            }
            None => {
                // Before it may write: what it executes has to enter the log.
                self.end_following(node).await;
                commands::note_master(node, "");
                node.barrier.run(|| node.role.release(true)).await;
            }
        }
    }

    fn tell(&self, event: NodeEvent) {
        if let Some(sink) = &*self.events.read() {
            sink(event);
        }
    }

    /// The name of the present history, and how far the log goes (a replica's: applied).
    pub(crate) fn data_plane(&self) -> (ReplId, ReplOffset) {
        let resume = self.log.resume();
        (resume.id, resume.next)
    }

    /// Offset after the last command about data.
    pub(crate) fn written(&self) -> ReplOffset {
        self.log.written()
    }

    /// Follows a master of a managed shard. Gives the end of the log at the moment from which
    /// nothing of this node's own is appended any more.
    pub(crate) async fn follow(&self, node: &Node, order: FollowOrder) -> ReplOffset {
        let member = |member: slotward_topology::Member| Member {
            node: member.node,
            incarnation: member.incarnation,
            epoch: order.epoch,
        };
        *self.us.lock() = Some(member(order.us));
        let members = Some((member(order.us), member(order.master)));
        self.begin_following(node, Order { host: order.host, port: order.port, members }).await
    }

    /// Stops following; what was received is applied first. As a master: returns once nothing is
    /// being executed (the caller has seen to it that nothing begins). Replicas keep their links.
    pub(crate) async fn halt(&self, node: &Node) {
        self.link.halt().await;
        node.barrier.run(|| ()).await;
    }

    /// Makes this node the master of what it holds, in a new epoch. Links of older epochs end.
    pub(crate) async fn become_master(
        &self,
        node: &Node,
        us: slotward_topology::Member,
        epoch: Epoch,
    ) {
        let us = Member { node: us.node, incarnation: us.incarnation, epoch };
        *self.us.lock() = Some(us);
        self.end_following(node).await;
        // What is here already, others of the shard may lack.
        let end = self.offset();
        self.ends.get_or_init(|| SlotEnds::new(end)).note(None, end);
        self.replicas.kick();
    }

    /// Makes this node a master of nothing, in no shard.
    pub(crate) async fn detach(&self, node: &Node) {
        *self.us.lock() = None;
        self.end_following(node).await;
        self.replicas.kick();
    }

    /// Sends the master's clock to all replicas of the same epoch.
    pub(crate) fn ping_replicas(&self, ping: &LeasePing) {
        self.replicas.ping(ping);
    }

    /// Answers the master on the link: an acknowledgement that is also a promise.
    pub(crate) fn answer_master(&self, ack: &LeaseAck) {
        self.link.answer(ack);
    }

    /// No replica has been here for long: a master that records for replicas alone ceases to.
    async fn forget_backlog(&self, node: &Node) {
        let is_for_replicas = || {
            !self.is_following()
                && self.log.is_active()
                && self.replicas.all().is_empty()
                && node.aof.phase() == Phase::Off
                && !node.is_cluster()
                && !node.role.load().is_managed()
        };
        if !is_for_replicas() {
            return;
        }
        let stop = || {
            if is_for_replicas() {
                self.wanted.store(false, Ordering::SeqCst);
                self.log.deactivate();
            }
        };
        node.barrier.run(stop).await;
        tracing::info!("Replication backlog freed: no replicas for repl-backlog-ttl seconds.");
    }

    // --- following and not

    /// A transaction has the node follow somebody, or nobody, once it is over: it is told so from now on.
    fn announce(&self, follows: bool) {
        if follows {
            self.following.store(true, Ordering::Release);
        }
    }

    async fn begin_following(&self, node: &Node, order: Order) -> ReplOffset {
        self.following.store(true, Ordering::Release);
        // From here on nothing of this node's own is appended.
        let stopped = || {
            self.wanted.store(false, Ordering::SeqCst);
            self.log.end()
        };
        let end = node.barrier.run(stopped).await;
        // A replica of a managed shard has to shake hands anew, in the new epoch.
        if order.members.is_some() {
            self.replicas.kick();
        }
        self.link.follow(order);
        end
    }

    async fn end_following(&self, node: &Node) {
        self.link.halt().await;
        let new_id = random_id();
        node.barrier
            .run(|| {
                let was_following = self.following.swap(false, Ordering::AcqRel);
                if was_following {
                    self.log.promote(new_id);
                    // Replicas learn the new name by asking to go on under the old one, before anything is written.
                    self.replicas.kick();
                }
                if node.aof.phase() != Phase::Off {
                    self.log.activate(new_id);
                }
                self.wanted.store(self.log.is_active(), Ordering::SeqCst);
            })
            .await;
    }
}

/// Starts what runs beside the workers' connections: the link to a master, signs of life.
pub(crate) fn start(node: &Arc<Node>) {
    node.spawn_on_applier(follower::manage);
    node.spawn_on_applier(session::keep_alive);
    let settings = node.live.load().settings.clone();
    if let Some(master) = settings.replicaof.clone().filter(|_| !node.role.load().is_managed()) {
        let starting = node.clone();
        node.spawn_on_applier(move |_| async move {
            commands::replicate_from(&starting, master.host, master.port).await;
        });
    }
}

fn retention(settings: &Settings) -> Retention {
    let hard = settings.client_output_buffer_limit.replica.hard_bytes;
    Retention {
        backlog_bytes: settings.repl_backlog_size,
        reader_lag_bytes_max: (hard > 0).then_some(hard),
    }
}
