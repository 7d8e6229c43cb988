//! Applies a stream in batches, on several threads if it is far enough behind to need them.
//!
//! The stream's own thread parses the next batch while workers apply the last one. Threads claim
//! [lanes](super::schedule) as they become free, so a busy worker delays nothing. Units of
//! different slots then run out of order, so this is done only while no client
//! [reads](crate::state::read_order).
//!
//! **Invariant:** no barrier action runs between a batch's first command and its `on_applied`
//! callback, so whole-keyspace operations see data consistent with the log.

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use slotward_replication::Unit;
use slotward_runtime::barrier::LongBarrierGuard;
use slotward_runtime::threads;
use tokio::sync::Notify;

use super::schedule::{Lane, Schedule, Scheduler};
use super::unit_batch::{MayAddRules, UnitBatch};
use super::{Applier, ApplyError, Failure, OnHang, Prepared, read_ahead};
use crate::node::Node;
use crate::state::read_order::UnorderedBatch;
use crate::worker::Worker;

/// A batch is full at this many units or arguments: about a millisecond of work.
const UNITS_MAX: usize = 2048;
const WEIGHT_MAX: usize = 16 << 10;
/// Batches of slow commands get smaller, so that each takes about this long. The log, and with it
/// the acknowledged offset, advances only between batches.
const BATCH_TIME: Duration = Duration::from_millis(10);
/// The most units in a batch of unknown commands, and the factor by which fast batches grow.
const FIRST_UNITS_MAX: usize = 64;
const GROWTH_FACTOR: usize = 8;
/// Arguments per thread at which waking it pays off.
const WEIGHT_PER_THREAD: usize = 512;
/// Parsing cannot feed more threads.
const THREADS_MAX: usize = 16;
/// More lanes than threads even out their load.
const LANES_PER_THREAD: usize = 2;
/// A unit with more bytes per argument, or in total, would cost more to copy than a batch saves.
const BYTES_PER_ARGUMENT_MAX: usize = 4 << 10;
const UNIT_BYTES_MAX: usize = 1 << 20;

/// Receives each applied batch in order, with its failed commands. Their units and all others ran.
pub trait OnApplied: FnMut(&UnitBatch, &[Failure]) {}

impl<F: FnMut(&UnitBatch, &[Failure])> OnApplied for F {}

/// Collects units into batches and applies them. Call [`BatchApplier::finish`] before applying a
/// unit in any other way, and before dropping it.
pub struct BatchApplier {
    worker: Rc<Worker>,
    /// Whether other threads may help. That costs CPU time.
    pub is_behind: bool,
    /// What to do while a read of the tier hangs.
    pub on_hang: OnHang,
    filling: UnitBatch,
    /// The number of units at which the current batch is full.
    units_max: usize,
    /// The buffers of the last batch that ran on several threads.
    spare: UnitBatch,
    running: Option<(Arc<SharedBatch>, LongBarrierGuard)>,
    may_add_rules: MayAddRules,
    scheduler: Scheduler,
}

impl BatchApplier {
    /// Creates an empty applier that uses one thread.
    pub fn new(worker: &Rc<Worker>) -> BatchApplier {
        BatchApplier {
            worker: worker.clone(),
            is_behind: false,
            on_hang: OnHang::Wait,
            filling: UnitBatch::default(),
            units_max: FIRST_UNITS_MAX,
            spare: UnitBatch::default(),
            running: None,
            may_add_rules: MayAddRules::default(),
            scheduler: Scheduler::default(),
        }
    }

    /// Adds a unit to the current batch, if it is suitable. Starts no batch while a barrier action
    /// is pending, which would otherwise never find a gap.
    #[inline]
    pub fn try_queue(&mut self, unit: &Unit<'_>) -> bool {
        let node = &self.worker.node;
        let bytes = unit.bytes().len();
        if bytes > BYTES_PER_ARGUMENT_MAX {
            let arguments: usize = unit.commands().map(|(_, argv)| argv.len()).sum();
            if bytes > UNIT_BYTES_MAX.min(arguments * BYTES_PER_ARGUMENT_MAX) {
                return false;
            }
        }
        if self.filling.bytes().is_empty() && node.barrier.has_pending_action() {
            return false;
        }
        self.filling.try_push(node, unit, &mut self.may_add_rules)
    }

    /// Whether the current batch should be submitted.
    #[inline]
    pub fn is_full(&self) -> bool {
        self.filling.len() >= self.units_max || self.filling.weight() >= WEIGHT_MAX
    }

    /// Completes the previous batch, and starts the current one.
    ///
    /// # Errors
    /// The first command that failed. Nothing is left to apply: any later batch is discarded.
    pub async fn submit(&mut self, on_applied: &mut impl OnApplied) -> Result<(), Failure> {
        let units = self.filling.len();
        if units == 0 {
            return self.join_and_start(on_applied).await;
        }
        let started_at = Instant::now();
        let outcome = self.join_and_start(on_applied).await;
        let elapsed = started_at.elapsed();
        if elapsed > BATCH_TIME {
            self.units_max =
                ((units as f64 * BATCH_TIME.div_duration_f64(elapsed)) as usize).max(1);
        } else if elapsed < BATCH_TIME / GROWTH_FACTOR as u32 {
            self.units_max = self.units_max.max(units * GROWTH_FACTOR).min(UNITS_MAX);
        } else if elapsed < BATCH_TIME / 2 {
            self.units_max = self.units_max.max(units * 2).min(UNITS_MAX);
        }
        outcome
    }

    async fn join_and_start(&mut self, on_applied: &mut impl OnApplied) -> Result<(), Failure> {
        self.join(on_applied).await.inspect_err(|_| self.filling.clear())?;
        if self.filling.bytes().is_empty() {
            return Ok(());
        }
        // The guard would make barrier actions wait for the disk too.
        let values = self.prepare_from(0).await.inspect_err(|_| self.filling.clear())?;
        let worker = &self.worker;
        let long_guard = worker.long_guard();
        // A batch that must wait for more values runs in order, so that it can be interrupted.
        let may_share = self.is_behind && values.units_left == 0;
        let threads = if may_share { threads_for(&worker.node, self.filling.weight()) } else { 1 };
        let unordered = if threads > 1 { begin_unordered(&worker.node) } else { None };
        if unordered.is_none() {
            let failures = self.apply_in_order(values).await;
            if let Some(stop) = failures.last().filter(|failure| failure.error.is_interrupted) {
                self.filling.truncate(stop.unit);
            }
            if !self.filling.bytes().is_empty() {
                on_applied(&self.filling, &failures);
            }
            self.filling.clear();
            return failures.into_iter().next().map_or(Ok(()), Err);
        }
        let batch = &mut self.filling;
        let slots = (0..batch.len()).map(|unit| batch.slots(unit));
        let schedule = self.scheduler.schedule(slots, (threads * LANES_PER_THREAD) as u16);
        let batch = std::mem::replace(batch, std::mem::take(&mut self.spare));
        let shared = Arc::new(SharedBatch {
            batch,
            schedule,
            progress: Mutex::new(Progress { unordered, ..Progress::default() }),
            on_wave_end: Notify::new(),
            _values: values,
        });
        shared.recruit(&worker.node, 0);
        self.running = Some((shared, long_guard));
        Ok(())
    }

    /// Reads ahead for the current batch, from this unit on.
    async fn prepare_from(&self, unit: usize) -> Result<Prepared, Failure> {
        let units = (unit..self.filling.len()).map(|unit| self.filling.calls(unit));
        let values = read_ahead(&self.worker, units, self.on_hang).await;
        values.ok_or_else(|| Failure { unit, error: ApplyError::interrupted() })
    }

    /// Applies the current batch on this thread. `values` are those of its first units.
    async fn apply_in_order(&self, mut values: Prepared) -> Vec<Failure> {
        let batch = &self.filling;
        let mut applier = Applier::new(&self.worker);
        applier.on_hang = self.on_hang;
        let mut failures = Vec::new();
        let mut start = 0;
        loop {
            let end = batch.len() - values.units_left;
            applier.apply_units(batch, start..end, &mut failures).await;
            drop(values);
            if end == batch.len() || failures.last().is_some_and(|last| last.error.is_interrupted) {
                return failures;
            }
            start = end;
            values = match self.prepare_from(start).await {
                Ok(values) => values,
                Err(failure) => {
                    failures.push(failure);
                    return failures;
                }
            };
        }
    }

    /// Applies all queued units.
    ///
    /// # Errors
    /// See [`BatchApplier::submit`].
    pub async fn finish(&mut self, on_applied: &mut impl OnApplied) -> Result<(), Failure> {
        self.may_add_rules = MayAddRules::default();
        self.submit(on_applied).await?;
        if !self.is_behind {
            self.units_max = self.units_max.min(FIRST_UNITS_MAX);
        }
        self.join(on_applied).await
    }

    /// Frees the buffers that are kept between batches. Call it after [`BatchApplier::finish`].
    pub fn release_buffers(&mut self) {
        debug_assert!(self.filling.bytes().is_empty(), "no unit is queued");
        self.filling = UnitBatch::default();
        self.spare = UnitBatch::default();
    }

    /// Helps to apply the running batch until it is complete.
    async fn join(&mut self, on_applied: &mut impl OnApplied) -> Result<(), Failure> {
        let Some((shared, _long_guard)) = self.running.take() else { return Ok(()) };
        let mut failures = loop {
            while shared.apply_next_lane(&self.worker).await {}
            if let Some(failures) = shared.take_outcome() {
                break failures;
            }
            // At shutdown a worker may drop its lane. The batch then never completes, and its
            // guard keeps snapshots from seeing a part of it.
            shared.on_wave_end.notified().await;
        };
        failures.sort_by_key(|failure| failure.unit);
        on_applied(&shared.batch, &failures);
        // A worker that was too busy to help may still have a reference.
        if let Some(SharedBatch { mut batch, .. }) = Arc::into_inner(shared) {
            batch.clear();
            self.spare = batch;
        }
        failures.into_iter().next().map_or(Ok(()), Err)
    }
}

/// Permission to apply a batch out of order, unless a client could notice.
fn begin_unordered(node: &Node) -> Option<UnorderedBatch> {
    // A suspended script reads further slots without another check.
    if node.scripts.longest_running().is_some() {
        return None;
    }
    node.replication.read_order.begin_unordered(Instant::now())
}

/// The number of threads for this much work, including the caller's.
fn threads_for(node: &Node, weight: usize) -> usize {
    let available = (node.worker_count() + 1).min(threads::cores());
    (weight / WEIGHT_PER_THREAD).clamp(1, available.min(THREADS_MAX))
}

/// A batch that several threads apply.
struct SharedBatch {
    batch: UnitBatch,
    schedule: Schedule,
    progress: Mutex<Progress>,
    on_wave_end: Notify,
    _values: Prepared,
}

#[derive(Default)]
struct Progress {
    /// The numbers of lanes that were claimed, and that are complete.
    claimed: usize,
    completed: usize,
    failures: Vec<Failure>,
    /// Dropped with the last lane: the stream's thread may be waiting for the disk by then.
    unordered: Option<UnorderedBatch>,
}

impl SharedBatch {
    fn units(&self, lane: &Lane) -> impl Iterator<Item = usize> + Clone {
        self.schedule.units[lane.units.clone()].iter().map(|unit| usize::from(*unit))
    }

    /// Asks workers to help with the wave that starts at this lane.
    fn recruit(self: &Arc<Self>, node: &Node, first_lane: usize) {
        static NEXT_WORKER: AtomicUsize = AtomicUsize::new(0);
        let lanes = &self.schedule.lanes[first_lane..];
        let Some(wave) = lanes.chunk_by(|lane, next| lane.wave == next.wave).next() else { return };
        let weight = if wave.len() == self.schedule.lanes.len() {
            self.batch.weight()
        } else {
            wave.iter()
                .flat_map(|lane| self.units(lane))
                .map(|unit| self.batch.weight_of(unit))
                .sum()
        };
        // The first wave always gets a worker, so that it starts while the next batch is parsed.
        let helpers =
            (threads_for(node, weight).min(wave.len()) - 1).max(usize::from(first_lane == 0));
        let first_worker = NEXT_WORKER.fetch_add(helpers, Ordering::Relaxed);
        for index in 0..helpers {
            // A weak reference, so that a stuck worker's inbox keeps no batch in memory.
            let shared = Arc::downgrade(self);
            node.spawn_on(first_worker.wrapping_add(index), move |worker| async move {
                while let Some(shared) = shared.upgrade()
                    && shared.apply_next_lane(&worker).await
                {
                    drop(shared);
                    tokio::task::yield_now().await;
                }
            });
        }
    }

    /// Claims a lane and applies it. Returns `false` if the current wave has none left.
    async fn apply_next_lane(self: &Arc<Self>, worker: &Rc<Worker>) -> bool {
        let Some(lane) = self.claim() else { return false };
        let mut failures = Vec::new();
        Applier::new(worker).apply_units(&self.batch, self.units(lane), &mut failures).await;
        let mut progress = self.progress.lock();
        progress.failures.append(&mut failures);
        progress.completed += 1;
        let next_lane = progress.completed;
        if next_lane == self.schedule.lanes.len() {
            progress.unordered = None;
        }
        let is_wave_end = next_lane == progress.claimed
            && self.schedule.lanes.get(next_lane).is_none_or(|next| next.wave != lane.wave);
        drop(progress);
        if is_wave_end {
            self.recruit(&worker.node, next_lane);
            self.on_wave_end.notify_one();
        }
        true
    }

    fn claim(&self) -> Option<&Lane> {
        let mut progress = self.progress.lock();
        let lanes = &self.schedule.lanes;
        let lane = lanes.get(progress.claimed)?;
        let is_idle = progress.completed == progress.claimed;
        if !is_idle && lanes[progress.claimed - 1].wave != lane.wave {
            return None;
        }
        progress.claimed += 1;
        Some(lane)
    }

    /// The failures, once all lanes are complete.
    fn take_outcome(&self) -> Option<Vec<Failure>> {
        let mut progress = self.progress.lock();
        (progress.completed == self.schedule.lanes.len())
            .then(|| std::mem::take(&mut progress.failures))
    }
}
