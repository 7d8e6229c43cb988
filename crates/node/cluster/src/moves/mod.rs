//! Atomic slot moves: executes the effects of `slotward_failover::MoveMachine`.
//!
//! The source's master sends a snapshot of the slots, then later writes (`source`). The target's
//! master executes them as its own commands (`target`), so they reach its replicas and files. It
//! does not serve the slots until the sentinels' log assigns them to its shard. During the final
//! handoff the source holds the slot locks: commands wait, then execute or are redirected.
//!
//! **Invariant:** data in another shard's slots is never visible, and is deleted before the slots
//! return by other means.

mod clear;
mod connection;
pub mod copy;
mod filter;
pub mod flush;
pub mod measure;
mod pacer;
mod quorum;
mod source;
mod target;
mod wire;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::Context;
use slotward_engine::apply::{Applier, ApplyError, PREFETCH_GROUP, SingleKeyCommand, slot_of_unit};
use slotward_engine::locks::{self, SharedGuard};
use slotward_engine::memory::eviction::{self, MemoryStatus};
use slotward_engine::node::Node;
use slotward_engine::state::moves::{Event, StageAck, UnservedSlots};
use slotward_engine::worker::Worker;
use slotward_failover::{
    Entry, MoveConfig, MoveEffect, MoveEvent, MoveMachine, MoveOffsets, MoveRecord, Piece, StageKey,
};
use slotward_keyspace::{DbIndex, Locked};
use slotward_regions::Record;
use slotward_replication::{Unit, Units};
use slotward_resp::Args;
use slotward_runtime::clock;
use slotward_storage::rollback;
use slotward_topology::{Liveness, Member, MoveId, SlotRanges, Topology};
use slotward_types::{Millis, ReplOffset};
use smallvec::SmallVec;
use tokio::sync::mpsc;
use tokio::time::{MissedTickBehavior, interval, timeout};

use crate::control;
use flush::DurableOffsets;
use pacer::Pacer;
use quorum::QuorumGate;
use source::{Job, OutgoingCopy};

pub use target::{Source, serve};

/// The tick interval while a move is in progress.
const TICK: Duration = Duration::from_millis(10);
/// Timeout for the source to lock all slots for the final handoff.
const LOCK_TIMEOUT: Duration = Duration::from_millis(500);
/// Timeout for a step of an incoming move while the slots of an outgoing one are paused.
const PAUSED_STEP_TIMEOUT: Duration = Duration::from_secs(5);

/// Starts the slot move task.
pub(crate) fn start_task(node: &Arc<Node>, me: Member) {
    let moves = &node.cluster.moves;
    let (inbox, events) = mpsc::unbounded_channel();
    assert!(moves.inbox.set(inbox).is_ok(), "slot moves start once");
    node.spawn_on_applier(move |worker| run(worker, me, events));
}

/// Called before a database flush, which also deletes staged data.
pub fn on_flush(node: &Node) {
    let moves = &node.cluster.moves;
    // The flush is no part of the source's era.
    let staged = moves.unserved.lock().staged.clone();
    staged.values().for_each(|slots| node.begin_era(slots));
    moves.flush_count.fetch_add(1, Ordering::SeqCst);
}

/// Slots locked until the move is committed or cancelled. Also holds the multi-slot lock, so that
/// no barrier action finds them locked.
struct PausedSlots {
    _slots: Locked<'static>,
    _multi_slot: SharedGuard,
}

struct MoveDriver {
    worker: Rc<Worker>,
    node: Arc<Node>,
    me: Member,
    machine: MoveMachine,
    topology: Arc<Topology>,
    outgoing: BTreeMap<MoveId, OutgoingCopy>,
    paused: BTreeMap<MoveId, PausedSlots>,
    quorum: QuorumGate,
    /// The reply channels of connected sources.
    acks: BTreeMap<(MoveId, u32), mpsc::UnboundedSender<StageAck>>,
    staged: BTreeMap<StageKey, SlotRanges>,
    /// The last observed flush count.
    flush_count: u64,
    /// Copies that a flush or an error has left incomplete. They are not committed unless they
    /// restart.
    invalidated: BTreeSet<MoveId>,
    /// The payload of the piece being processed.
    commands: Vec<u8>,
    pacer: Pacer,
    was_busy: bool,
}

async fn run(worker: Rc<Worker>, me: Member, mut events: mpsc::UnboundedReceiver<Event>) {
    let node = worker.node.clone();
    let config = MoveConfig {
        me,
        // Whatever `write-acks` says, the commit waits until the in-sync set has the whole copy.
        in_sync: true,
        lag_bytes_max: node.live.load().settings.cluster_slot_migration_handoff_max_lag_bytes,
        delay_max: Millis(250),
        pause_max: Millis(1000),
        stall_max: Millis(10_000),
        retry_interval: Millis(200),
        attempts_max: 5,
    };
    let mut driver = MoveDriver {
        machine: MoveMachine::new(config),
        worker,
        node: node.clone(),
        me,
        topology: Arc::default(),
        outgoing: BTreeMap::new(),
        paused: BTreeMap::new(),
        quorum: QuorumGate::default(),
        acks: BTreeMap::new(),
        staged: BTreeMap::new(),
        flush_count: 0,
        invalidated: BTreeSet::new(),
        commands: Vec::new(),
        pacer: Pacer::default(),
        was_busy: false,
    };
    slotward_tasks::spawn_local(clear::run(driver.worker.clone()));
    let mut ticks = interval(TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let event = if driver.was_busy {
            tokio::select! {
                biased;
                event = events.recv() => event,
                () = node.replication.replicas.ack_notify().notified() => Some(tick()),
                _ = ticks.tick() => Some(tick()),
            }
        } else {
            events.recv().await
        };
        match event {
            Some(event) => driver.on_event(event).await,
            None => return,
        }
    }
}

fn tick() -> Event {
    Event::Machine(MoveEvent::Tick)
}

impl MoveDriver {
    async fn on_event(&mut self, event: Event) {
        self.check_flushes();
        match event {
            Event::Machine(event) => {
                let event = self.quorum.filter(&self.node, event);
                self.step(event).await;
            }
            Event::QuorumChecked(verified_at) => {
                for report in self.quorum.on_checked(verified_at) {
                    self.step(report).await;
                }
            }
            Event::SteppedDown(done) => {
                self.step(MoveEvent::NotMaster).await;
                // The receiver may have been dropped.
                let _result = done.send(());
            }
            Event::Opened { key, attempt, from, acks, done } => {
                self.acks.retain(|_, acks| !acks.is_closed());
                self.acks.insert((key.id, attempt), acks);
                self.step(MoveEvent::StreamOpened { key, attempt, from }).await;
                let _result = done.send(());
            }
            Event::Piece { key, attempt, piece, commands, done } => {
                let empty = commands.is_empty();
                self.commands = commands;
                self.step(MoveEvent::Piece { key, attempt, piece, empty }).await;
                let _result = done.send(());
            }
        }
        self.node.cluster.moves.has_paused_slots.store(!self.paused.is_empty(), Ordering::SeqCst);
        let is_busy = !self.machine.is_idle();
        if is_busy != std::mem::replace(&mut self.was_busy, is_busy) {
            // The machine waits for acknowledgements.
            self.node.in_sync.request_prompt_acks(is_busy);
        }
    }

    /// Invalidates staged copies after a flush. A flush after this check counts as following the
    /// slots' arrival: if the machine now proposes the commit, the source has already paused.
    fn check_flushes(&mut self) {
        let flush_count = self.node.cluster.moves.flush_count.load(Ordering::SeqCst);
        if flush_count != std::mem::replace(&mut self.flush_count, flush_count) {
            // The state machine still takes these copies for complete, so their commits are
            // withheld in `perform`.
            self.invalidated.extend(self.staged.keys().map(|key| key.id));
            // This closes the sources' connections.
            self.acks.clear();
        }
    }

    async fn step(&mut self, event: MoveEvent) {
        let mut events = VecDeque::from([event]);
        while let Some(event) = events.pop_front() {
            match &event {
                MoveEvent::Topology(topology) => self.on_topology(topology),
                MoveEvent::BecameMaster(_) => {
                    self.reset_epoch_state();
                    self.node.cluster.moves.stepping_down.store(false, Ordering::SeqCst);
                }
                MoveEvent::NotMaster => self.reset_epoch_state(),
                _ => {}
            }
            let end = self.node.replication.offset();
            let DurableOffsets { saved, fsynced } = flush::durable_offsets(&self.node, end);
            let (replicated, _) = self.node.in_sync.status(end);
            let offsets = MoveOffsets { end, replicated, saved, fsynced };
            let mut effects = Vec::new();
            self.machine.step(clock::boot_now(), offsets, event, &mut effects);
            // All effects complete before the next event. The machine takes the end of the log at
            // its next step for the position of the records that it has just appended.
            for effect in effects {
                events.extend(self.perform(effect).await);
            }
        }
    }

    /// Resets the per-epoch record of unserved slots. Another master may have imported the same
    /// slots since.
    fn reset_epoch_state(&mut self) {
        self.staged.clear();
        self.invalidated.clear();
        // Nothing is known about what an earlier master deleted, or how far that has spread.
        *self.node.cluster.moves.unconfirmed_removals.lock() = SlotRanges::full();
        self.node.cluster.moves.saved_offset.store(0, Ordering::Release);
        *self.node.cluster.moves.unserved.lock() = UnservedSlots::default();
        control::republish(&self.node);
    }

    fn on_topology(&mut self, topology: &Arc<Topology>) {
        if topology.version > self.topology.version {
            let now = clock::unix_now();
            let reports_max = self.node.live.load().settings.cluster_slot_migration_log_max_len;
            self.node.cluster.moves.reports.on_topology(
                now,
                reports_max,
                self.me.node,
                &self.topology,
                topology,
            );
            self.topology = topology.clone();
        }
    }

    /// Executes an effect, and returns any resulting event for the state machine.
    async fn perform(&mut self, effect: MoveEffect) -> Option<MoveEvent> {
        match effect {
            MoveEffect::Propose(Entry::CommitMove { id, .. }) if self.invalidated.contains(&id) => {
            }
            MoveEffect::Propose(entry) => control::propose(&self.node, entry),
            MoveEffect::Append(record) => return self.apply_record(record).await,
            MoveEffect::OpenStream { key, attempt, to, slots } => {
                let job = Job { key, attempt, from: self.me, to, slots };
                self.outgoing.insert(key.id, OutgoingCopy::start(&self.worker, job));
            }
            // Unlocking is safe even after a commit: the node publishes the slots of a topology
            // before this task receives it, so the waiting commands find the new owner.
            MoveEffect::CloseStream { id } => {
                self.outgoing.remove(&id);
                self.paused.remove(&id);
            }
            MoveEffect::Pause { id, slots } => return self.pause(id, &slots).await,
            MoveEffect::Resume { id } | MoveEffect::Redirect { id } => {
                self.paused.remove(&id);
            }
            // `pause` already gave the sender the final offset.
            MoveEffect::SendFinal { .. } => {}
            MoveEffect::Flush { id, needs_snapshot } => {
                let node = Arc::clone(&self.node);
                slotward_tasks::spawn_local(async move {
                    let is_on_disk = flush::flush(&node, needs_snapshot).await;
                    if !is_on_disk {
                        tracing::error!("slot move {id}: its copy cannot be written to disk");
                    }
                    node.cluster.moves.notify(if is_on_disk {
                        MoveEvent::Tick
                    } else {
                        MoveEvent::StageFailed(id)
                    });
                });
                // The machine records the piece's end offset in its next step, which must not see
                // more than is being flushed.
                return Some(MoveEvent::Tick);
            }
            MoveEffect::RefuseStream { id, attempt } => {
                self.acks.remove(&(id, attempt));
            }
            MoveEffect::ReportStaged { id, attempt, to: _, upto, replicated } => {
                if let Some(acks) = self.acks.get(&(id, attempt)) {
                    // The source may have disconnected.
                    let _result = acks.send(StageAck { upto, replicated });
                }
            }
        }
        None
    }

    /// Locks the slots. On timeout, no locks are held and no final offset was sent.
    ///
    /// A write is appended under its slot lock. With all the locks held, the log therefore has
    /// every write to the slots, and its end is the final offset. Commands that wait for a lock
    /// check ownership once they have it, so none writes to a slot that has moved meanwhile.
    async fn pause(&mut self, id: MoveId, slots: &SlotRanges) -> Option<MoveEvent> {
        let lock_future = locks::lock_outside_barrier(&self.node, slots.slots());
        let Ok((multi_slot, locked)) = timeout(LOCK_TIMEOUT, lock_future).await else {
            let attempt = self.outgoing.get(&id)?.attempt;
            tracing::warn!("slot move {id}: a command holds one of the slots for too long");
            return Some(MoveEvent::StreamDown { id, attempt });
        };
        self.node.cluster.moves.has_paused_slots.store(true, Ordering::SeqCst);
        let end = self.node.replication.offset();
        if let Some(outgoing) = self.outgoing.get(&id) {
            outgoing.end_at(end);
        }
        self.paused.insert(id, PausedSlots { _slots: locked, _multi_slot: multi_slot });
        Some(MoveEvent::Paused { id, end })
    }

    /// Keeps the positions of a cluster with regions consistent with a step of a move.
    fn update_positions(&self, record: &MoveRecord) {
        let node = &self.node;
        let _barrier = self.worker.participant.enter();
        match record {
            MoveRecord::Begin { slots, .. }
            | MoveRecord::Discard { slots }
            | MoveRecord::Leave { slots } => node.forget_positions(slots),
            MoveRecord::Drop { key } => {
                if let Some(slots) = self.staged.get(key) {
                    node.forget_positions(slots);
                }
            }
            MoveRecord::Piece { key, piece: Piece::Final(_) } => {
                if let Some(slots) = self.staged.get(key) {
                    node.begin_era(slots);
                }
            }
            MoveRecord::Piece { .. } | MoveRecord::Install { .. } => {}
        }
    }

    async fn apply_record(&mut self, record: MoveRecord) -> Option<MoveEvent> {
        self.update_positions(&record);
        match record {
            MoveRecord::Begin { key, slots, attempt: _ } => {
                return self.begin_staging(key, slots).await;
            }
            MoveRecord::Discard { slots } => self.discard(&slots),
            MoveRecord::Piece { key, piece } => {
                let commands = std::mem::take(&mut self.commands);
                if !self.staged.contains_key(&key)
                    || self.node.cluster.moves.is_clearing_for(key.id)
                {
                    self.invalidated.insert(key.id);
                    return Some(MoveEvent::StageFailed(key.id));
                }
                if let Err(error) = self.limit_wait(self.store(&commands)).await.flatten() {
                    // The machine has counted the piece as staged, and the cancel that follows is
                    // only a proposal. No commit may overtake it.
                    self.invalidated.insert(key.id);
                    tracing::error!("slot move {}: its copy cannot be stored: {error:#}", key.id);
                    self.node.cluster.moves.reports.on_error(key.id, format!("{error:#}"));
                    return Some(MoveEvent::StageFailed(key.id));
                }
                if let Piece::Part(..) = piece {
                    self.pacer.after_batch(&self.node).await;
                }
            }
            MoveRecord::Install { key, slots: _ } => self.unstage(key),
            MoveRecord::Drop { key } => {
                if let Some(slots) = self.staged.get(&key) {
                    if self.have_live_owner(slots) {
                        self.clear(&clear::slots_with_keys(&self.node, slots));
                    } else {
                        self.discard(slots);
                    }
                }
                self.unstage(key);
            }
            MoveRecord::Leave { slots } => self.clear(&slots),
        }
        None
    }

    /// Schedules the keys of these slots to be deleted.
    fn clear(&self, slots: &SlotRanges) {
        self.node.cluster.moves.unserved.lock().to_clear.extend(slots);
        self.node.cluster.moves.clear_wakeup.notify_one();
    }

    /// Schedules the keys of these slots to be saved to a rollback file and then deleted.
    fn discard(&self, slots: &SlotRanges) {
        let stranded = clear::slots_with_keys(&self.node, slots);
        self.node.cluster.moves.unserved.lock().to_save.extend(&stranded);
        self.node.cluster.moves.clear_wakeup.notify_one();
    }

    /// Whether an online master owns these slots. If not, a staged copy may be the only copy.
    fn have_live_owner(&self, slots: &SlotRanges) -> bool {
        let health = control::health(&self.node);
        self.topology.shards.values().any(|shard| {
            shard.slots.includes(slots) && health.of(shard.master.node).liveness == Liveness::Online
        })
    }

    /// Has the slots cleared for a new copy, whose pieces wait for that. Keys that are not left over
    /// from a move go to a rollback file first.
    ///
    /// The copy only adds keys. An old key that the source has since deleted would reappear, and
    /// commands such as `RPUSH` would extend an old value.
    async fn begin_staging(&mut self, key: StageKey, slots: SlotRanges) -> Option<MoveEvent> {
        let used = clear::slots_with_keys(&self.node, &slots);
        let mut stranded = used.clone();
        stranded.remove(&stranded.intersection(&self.node.cluster.moves.unserved.lock().to_clear));
        if !stranded.is_empty()
            && !self.staged.contains_key(&key)
            && let Err(error) =
                self.limit_wait(rollback::save_slots(&self.node, &stranded)).await.flatten()
        {
            tracing::error!("slot move {}: the slots hold other keys here: {error:#}", key.id);
            self.invalidated.insert(key.id);
            return Some(MoveEvent::StageFailed(key.id));
        }
        {
            let mut unserved = self.node.cluster.moves.unserved.lock();
            // One lock covers the change of lists, so the slots stay hidden throughout.
            unserved.to_save.remove(&slots);
            unserved.to_clear.remove(&slots);
            unserved.staged.insert(key.id, slots.clone());
        }
        self.clear(&used);
        self.invalidated.remove(&key.id);
        self.staged.insert(key, slots);
        None
    }

    /// Runs a step of an incoming move, with a timeout if an outgoing one is paused. Only this task
    /// can end the pause, and the step may wait for a barrier action that the pause blocks.
    async fn limit_wait<T>(&self, step: impl Future<Output = T>) -> anyhow::Result<T> {
        if self.paused.is_empty() {
            return Ok(step.await);
        }
        timeout(PAUSED_STEP_TIMEOUT, step)
            .await
            .context("timed out while an outgoing move is paused")
    }

    fn unstage(&mut self, key: StageKey) {
        self.staged.remove(&key);
        self.node.cluster.moves.unserved.lock().staged.remove(&key.id);
        control::republish(&self.node);
    }

    /// Like [`MoveDriver::execute`], but fails if the node cannot hold the data. The source may have
    /// many times this node's memory, and still serves the slots.
    async fn store(&self, commands: &[u8]) -> anyhow::Result<()> {
        let evict = || eviction::evict_slice(&self.worker) != MemoryStatus::Full;
        self.node.within_capacity(evict, Box::pin(self.execute(commands))).await?
    }

    /// Executes commands of the source, and appends them to our log.
    ///
    /// A failed command is not appended, since our replicas and our own AOF could not apply it either.
    /// What it leaves behind is cleared with the slots when the move is cancelled.
    async fn execute(&self, commands: &[u8]) -> anyhow::Result<()> {
        let node = &self.node;
        let mut parser = node.log_parser(ReplOffset(0), 0);
        parser.feed(commands);
        let mut applier = Applier::new(&self.worker);
        loop {
            let units = parser.next_units(PREFETCH_GROUP)?;
            let mut at = 0;
            while at < units.len() {
                anyhow::ensure!(clear::may_append(node).await, "this node is no longer master");
                at += match same_slot_batch(node, &units, at)[..] {
                    [] => {
                        execute_unit(&mut applier, &units.get(at)).await?;
                        1
                    }
                    ref batch => {
                        let (slot, db) = batch[0].slot_and_db();
                        let range = at..at + batch.len();
                        let append = || {
                            node.replication.append_timestamp(clock::unix_now());
                            node.replication.append_encoded(Some(slot), db, units.bytes(range));
                        };
                        applier.apply_in_slot(batch, append).await;
                        batch.len()
                    }
                };
                // Incomplete slots must not be served.
                applier.outcome()?;
            }
            if units.is_empty() {
                node.replication.wake();
                return Ok(());
            }
        }
    }
}

/// Returns the consecutive commands from index `from` that target the same slot. Nearly all
/// commands of a copy can be batched this way.
fn same_slot_batch<'u>(
    node: &Node,
    units: &Units<'u>,
    from: usize,
) -> SmallVec<SingleKeyCommand<'u>, PREFETCH_GROUP> {
    let simple = |unit: Unit<'u>| match unit.len() {
        1 if !unit.has_attachments => unit
            .commands()
            .next()
            .and_then(|(db, argv)| SingleKeyCommand::of(node, DbIndex(db), argv)),
        _ => None,
    };
    let mut slot_and_db = None;
    let simple = units.iter().skip(from).map_while(simple);
    simple
        .take_while(|cmd| *slot_and_db.get_or_insert(cmd.slot_and_db()) == cmd.slot_and_db())
        .collect()
}

/// Executes one command, or one transaction.
async fn execute_unit(applier: &mut Applier<'_>, unit: &Unit<'_>) -> anyhow::Result<()> {
    let commands: SmallVec<(DbIndex, Args<'_>), 4> =
        unit.commands().map(|(db, args)| (DbIndex(db), args)).collect();
    let attachments =
        if unit.has_attachments { Node::known_attachments(unit.bytes()) } else { Vec::new() };
    if !commands.is_empty() || !attachments.is_empty() {
        let node = &applier.worker().node;
        ApplyError::check(node, &commands)?;
        let slot = slot_of_unit(node, &commands);
        let mut applied = Ok(());
        let append = |has_succeeded: bool| {
            if !has_succeeded {
                return;
            }
            if !attachments.is_empty() {
                applied = node.apply_attachments(unit.bytes());
            }
            node.append_with_attachments(slot, &commands, &attachments);
        };
        applier.apply_if(&commands, || true, append).await;
        applied?;
    } else if let Some(record) = Record::from_unit(unit.bytes()) {
        let _barrier = applier.worker().participant.enter();
        applier.worker().node.append_record(&record);
    }
    Ok(())
}
