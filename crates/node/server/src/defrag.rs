//! The defragmentation thread.
//!
//! A pass visits every key and index, and moves the allocations in sparse pages. It runs beside the
//! workers, and holds one slot or index for a few microseconds at a time.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use slotward_engine::Node;
use slotward_engine::memory::defrag::{Excess, active_effort};
use slotward_engine::node::live::LiveSettings;
use slotward_keyspace::{Db, DbIndex, DefragCursor, ExpiryPolicy, Locked};
use slotward_runtime::barrier::Participant;
use slotward_runtime::clock;
use slotward_runtime::memory::{self, Usage};
use slotward_runtime::threads::{Yielder, allow_preemption, pin_to_cpus};
use slotward_types::{Defrag, Slot, UnixMillis};

/// Interval between checks of resident memory while clients write, and otherwise.
const BUSY_INTERVAL: Duration = Duration::from_millis(10);
const IDLE_INTERVAL: Duration = Duration::from_millis(100);
/// Interval between checks of the `activedefrag` thresholds.
const MEASURE_INTERVAL: Duration = Duration::from_millis(500);
/// A pass that freed less than this fraction of the fragmented bytes is not repeated at once.
const PROGRESS_DIVISOR: u64 = 8;
const FUTILE_PASS_DELAY: Duration = Duration::from_secs(10);
/// A slot that stays locked for this many attempts is left for the next pass.
const LOCK_ATTEMPTS: u32 = 20;
const LOCK_RETRY_DELAY: Duration = Duration::from_micros(50);

/// Starts the thread. It sleeps unless `activedefrag` or `maxmemory` is set.
///
/// # Errors
/// If the thread cannot be spawned.
pub(crate) fn start(node: &Arc<Node>) -> std::io::Result<()> {
    if memory::has_own_allocator() {
        let node = node.clone();
        std::thread::Builder::new().name("defrag".into()).spawn(move || run(&node))?;
    }
    Ok(())
}

fn run(node: &Node) {
    // It holds slot locks, so it must not wait for a CPU at a low priority.
    allow_preemption();
    pin_to_cpus(&node.live.load().settings.bio_cpulist);
    slotward_allocator::disable_thread_caches();
    let participant = node.barrier.participant();
    let mut changes = 0;
    let mut measured_at = Instant::now();
    // The end of a pass that achieved little, and the fragmented bytes that it left.
    let mut futile: Option<(Instant, u64)> = None;
    loop {
        let live = node.live.load_full();
        let is_busy = std::mem::replace(&mut changes, node.stats.changes()) != changes;
        let interval = if limits_resident(&live) {
            Some(if is_busy { BUSY_INTERVAL } else { IDLE_INTERVAL })
        } else {
            live.settings.activedefrag.then_some(MEASURE_INTERVAL)
        };
        let has_new_settings = node.housekeeping.defrag.wakeup.wait(interval);
        let live = node.live.load_full();
        let is_due = live.settings.activedefrag
            && (has_new_settings || measured_at.elapsed() >= MEASURE_INTERVAL);
        let is_excessive = excess_after_purge(&live, Excess::High) >= Excess::High;
        if !(is_due || is_excessive) || node.process.timers_paused.load(Ordering::Relaxed) {
            continue;
        }
        let usage = memory::measure();
        measured_at = Instant::now();
        let before = fragmented(&usage);
        let is_worse = |bytes| before > bytes + bytes / PROGRESS_DIVISOR;
        futile.take_if(|(at, bytes)| {
            has_new_settings || is_worse(*bytes) || at.elapsed() > FUTILE_PASS_DELAY
        });
        if futile.is_some() {
            std::thread::sleep(IDLE_INTERVAL / 2);
        } else if is_excessive || active_effort(&live.settings, before, usage.allocated).is_some() {
            let has_moved_many = Pass::new(node, &participant, usage).run();
            let after = fragmented(&memory::measure());
            // Writers may have fragmented as much as the pass has freed.
            let is_futile =
                after > before - before / PROGRESS_DIVISOR && !(is_busy && has_moved_many);
            futile = is_futile.then(|| (Instant::now(), after));
        }
    }
}

/// Asks the threads that execute commands to empty their allocator caches, which would keep sparse
/// pages allocated. Does not wait for them.
fn flush_worker_caches(node: &Node) {
    let flush = |_| async { slotward_allocator::flush_thread_caches() };
    (0..node.worker_count()).for_each(|worker| node.spawn_on(worker, flush));
    node.spawn_on_applier(flush);
}

fn fragmented(usage: &Usage) -> u64 {
    usage.active.saturating_sub(usage.allocated)
}

fn limits_resident(live: &LiveSettings) -> bool {
    live.maxmemory > 0 && live.settings.maxmemory_defrag
}

/// Grades resident memory. From `purge_at`, returns free pages to the OS first.
fn excess_after_purge(live: &LiveSettings, purge_at: Excess) -> Excess {
    let excess = || Excess::of(memory::resident().anonymous, memory::allocated(), live.maxmemory);
    match limits_resident(live).then(excess) {
        Some(before) if before >= purge_at => {
            memory::purge();
            excess()
        }
        before => before.unwrap_or(Excess::None),
    }
}

/// One pass over all keys and indexes.
struct Pass<'n> {
    node: &'n Node,
    participant: &'n Participant,
    live: Arc<LiveSettings>,
    /// The memory usage at the start.
    usage: Usage,
    defrag: Defrag,
    yielder: Yielder,
    slice_start: Instant,
    /// Whether resident memory has exceeded `maxmemory` during the pass.
    is_urgent: bool,
    /// The thread's CPU time at the end of the last slice.
    cpu_time: Duration,
    /// The hits and misses that the statistics include.
    published: (u64, u64),
}

impl<'n> Pass<'n> {
    fn new(node: &'n Node, participant: &'n Participant, usage: Usage) -> Pass<'n> {
        let live = node.live.load_full();
        let defrag = Defrag::new(slotward_allocator::prepare_move);
        Pass {
            node,
            participant,
            live,
            usage,
            defrag,
            yielder: Yielder::low_latency(),
            slice_start: Instant::now(),
            is_urgent: false,
            cpu_time: clock::thread_cpu_time(),
            published: (0, 0),
        }
    }

    /// Returns whether the pass moved a significant share of the allocations.
    fn run(mut self) -> bool {
        let state = &self.node.housekeeping.defrag;
        let stats = &self.node.stats.shared;
        state.started_at.store(clock::boot_now().0, Ordering::Relaxed);
        flush_worker_caches(self.node);
        let _cancelled = self.visit_all();
        memory::trim();
        self.publish_counts();
        stats.defrag_ms.fetch_add(state.running_ms(), Ordering::Relaxed);
        state.effort.store(0, Ordering::Relaxed);
        state.is_throttling.store(false, Ordering::Relaxed);
        self.defrag.hits > self.defrag.misses / PROGRESS_DIVISOR
    }

    fn visit_all(&mut self) -> ControlFlow<()> {
        self.update_effort()?;
        let keyspace = self.node.keyspace;
        for db in (0..keyspace.databases()).map(DbIndex) {
            keyspace.used_slots(db).try_for_each(|slot| self.visit_slot(db, slot))?;
        }
        for index in self.node.search.all() {
            for step in 0.. {
                if !index.defragment(step, &mut self.defrag) {
                    break;
                }
                self.pace()?;
            }
        }
        ControlFlow::Continue(())
    }

    fn visit_slot(&mut self, db: DbIndex, slot: Slot) -> ControlFlow<()> {
        let mut cursor = DefragCursor::default();
        let mut attempts = 0;
        let mut has_more = true;
        while has_more && attempts < LOCK_ATTEMPTS {
            match self.step(db, slot, &mut cursor) {
                Some(more) => (has_more, attempts) = (more, 0),
                None => {
                    attempts += 1;
                    std::thread::sleep(LOCK_RETRY_DELAY);
                }
            }
            self.pace()?;
        }
        let stats = &self.node.stats.shared;
        stats.defrag_key_hits.fetch_add(cursor.key_hits, Ordering::Relaxed);
        stats.defrag_key_misses.fetch_add(cursor.key_misses, Ordering::Relaxed);
        ControlFlow::Continue(())
    }

    /// Returns whether the slot needs more steps, or `None` if it is locked.
    fn step(&mut self, db: DbIndex, slot: Slot, cursor: &mut DefragCursor) -> Option<bool> {
        let (_barrier_guard, keyspace) = (self.participant.enter(), self.node.keyspace);
        let mut locked = Locked::from(keyspace.try_lock(slot)?);
        let mut view = Db::new(
            keyspace,
            &mut locked,
            db,
            UnixMillis(0),
            ExpiryPolicy::Ignore,
            &self.live.data.limits,
        );
        let elements_max = self.live.settings.active_defrag_max_scan_fields as usize;
        Some(view.defragment(slot, cursor, elements_max, &mut self.defrag))
    }

    /// Sleeps after each time slice, to stay within the CPU percentage. Breaks if defragmentation
    /// was turned off.
    fn pace(&mut self) -> ControlFlow<()> {
        self.yielder.maybe_yield();
        if self.slice_start.elapsed().as_micros() < self.live.settings.active_defrag_cycle_us.into()
        {
            return ControlFlow::Continue(());
        }
        self.publish_counts();
        let effort = self.update_effort()?;
        let cpu_time = clock::thread_cpu_time();
        let period = (cpu_time - std::mem::replace(&mut self.cpu_time, cpu_time)) * 100 / effort;
        if effort < 100 {
            self.node
                .housekeeping
                .defrag
                .wakeup
                .wait(Some(period.saturating_sub(self.slice_start.elapsed())));
        }
        self.slice_start = Instant::now();
        ControlFlow::Continue(())
    }

    fn update_effort(&mut self) -> ControlFlow<(), u32> {
        self.live = self.node.live.load_full();
        let state = &self.node.housekeeping.defrag;
        let excess = excess_after_purge(&self.live, Excess::Critical);
        self.is_urgent = limits_resident(&self.live) && (self.is_urgent || excess >= Excess::High);
        let configured =
            active_effort(&self.live.settings, fragmented(&self.usage), self.usage.allocated);
        let Some(effort) = self.is_urgent.then_some(100).or(configured) else {
            return ControlFlow::Break(());
        };
        // Delaying writers is pointless if the pass finds little to move.
        let is_effective = self.defrag.hits >= self.defrag.misses / 64;
        state.is_throttling.store(excess == Excess::Critical && is_effective, Ordering::Relaxed);
        state.effort.store(effort, Ordering::Release);
        ControlFlow::Continue(effort)
    }

    fn publish_counts(&mut self) {
        let stats = &self.node.stats.shared;
        let (hits, misses) =
            std::mem::replace(&mut self.published, (self.defrag.hits, self.defrag.misses));
        stats.defrag_hits.fetch_add(self.defrag.hits - hits, Ordering::Relaxed);
        stats.defrag_misses.fetch_add(self.defrag.misses - misses, Ordering::Relaxed);
    }
}
