//! Shares a snapshot's scan between its thread and helpers.
//!
//! The slots are cut into blocks, which the threads take in turn. A helper encodes and compresses
//! its entries, and hands them to the snapshot's thread, which alone writes the stream. Helpers work
//! only while the rest of the process leaves a core idle, so they take none from clients.

use std::cell::RefCell;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, SyncSender};
use std::thread::Scope;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use slotward_engine::node::Node;
use slotward_keyspace::{SnapshotId, WalkCursor, WalkOutput, WalkStep};
use slotward_rdb::Section;
use slotward_runtime::barrier::Participant;
use slotward_runtime::clock;
use slotward_runtime::threads::{Yielder, cores};
use slotward_types::Slot;

use super::Sink;

/// Entries scanned between barrier checks. Takes a fraction of a millisecond.
pub(super) const STEP_ENTRIES: usize = 128;
/// The same when `rdb-key-save-delay` is set.
pub(super) const DELAYED_STEP_ENTRIES: usize = 8;
/// The same for a helper, which holds up to three steps in memory. One can take 16 KiB per entry.
const HELPER_STEP_ENTRIES: usize = 64;
/// More would only wait for the disk or the network.
const HELPERS_MAX: usize = 7;
/// One helper starts per this much data, so that its buffers stay within the memory plan.
const DATA_BYTES_PER_HELPER: u64 = 64 << 20;
const SLOTS_PER_BLOCK: usize = 32;
/// A helper hands over its entries at this size, or after this many steps.
const SECTION_BYTES: usize = 128 << 10;
const SECTION_STEPS_MAX: usize = 128;
/// How often the idle cores are counted. The kernel charges CPU time only every few milliseconds.
const MEASURE_INTERVAL: Duration = Duration::from_millis(40);
/// The longest that a thread waits before it looks for work again.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// What the scanning threads share.
pub(super) struct Scan<'s> {
    node: &'s Node,
    id: SnapshotId,
    sink: &'s Sink,
    helper_count: usize,
    /// The unfinished blocks that no thread holds. The last is next.
    blocks: Mutex<Vec<WalkCursor>>,
    /// The number of helpers that may work at present.
    helpers_allowed: AtomicUsize,
    helper_cpu_micros: AtomicU64,
    is_abandoned: AtomicBool,
}

impl<'s> Scan<'s> {
    /// Call on the snapshot's thread, whose CPU affinity the helpers inherit.
    pub(super) fn new(node: &'s Node, id: SnapshotId, sink: &'s Sink) -> Scan<'s> {
        let by_size = (node.keyspace.memory_used() / DATA_BYTES_PER_HELPER) as usize;
        let own_cores = std::thread::available_parallelism().map_or(1, usize::from).min(cores());
        let helper_count = by_size.min(own_cores - 1).min(HELPERS_MAX);
        let slots = sink.slots.clone();
        let blocks = if helper_count == 0 {
            vec![slots.map_or_else(WalkCursor::default, WalkCursor::within)]
        } else {
            let slots = slots.unwrap_or_else(|| Slot::all().collect());
            let blocks = slots.chunks(SLOTS_PER_BLOCK).rev();
            blocks.map(|block| WalkCursor::within(block.into())).collect()
        };
        Scan {
            node,
            id,
            sink,
            helper_count,
            blocks: Mutex::new(blocks),
            helpers_allowed: AtomicUsize::new(0),
            helper_cpu_micros: AtomicU64::new(0),
            is_abandoned: AtomicBool::new(false),
        }
    }

    fn has_blocks(&self) -> bool {
        !self.blocks.lock().is_empty()
    }

    /// Runs on a helper's thread until no block is left to take.
    fn help(&self, rank: usize, sections: &SyncSender<Section>) {
        let participant = self.node.barrier.participant();
        let mut scanner = Scanner::new(self, &participant);
        let mut section = Section::compressing(self.sink.options);
        let mut yielder = Yielder::new();
        let mut cpu_time = Duration::ZERO;
        while self.has_blocks() && !self.is_abandoned.load(Ordering::Relaxed) {
            if rank >= self.helpers_allowed.load(Ordering::Relaxed) {
                std::thread::sleep(POLL_INTERVAL);
                continue;
            }
            for _ in 0..SECTION_STEPS_MAX {
                // Writers wait for a frozen value, so no more are frozen than the snapshot's thread
                // is about to write. That thread takes no section meanwhile, which stops this one.
                if section.len() >= SECTION_BYTES
                    || self.sink.has_large()
                    || !scanner.step(HELPER_STEP_ENTRIES)
                {
                    break;
                }
                section.append(&mut scanner.scanned);
                yielder.after_walk(scanner.last_step);
            }
            // No block waits for a helper that may not go on.
            self.blocks.lock().extend(scanner.block.take());
            let before = std::mem::replace(&mut cpu_time, clock::thread_cpu_time());
            let micros = (cpu_time - before).as_micros() as u64;
            self.helper_cpu_micros.fetch_add(micros, Ordering::Relaxed);
            if sections.send(section.take()).is_err() {
                return;
            }
        }
    }
}

/// One thread's part in a scan.
pub(super) struct Scanner<'s> {
    scan: &'s Scan<'s>,
    participant: &'s Participant,
    block: Option<WalkCursor>,
    /// Entries encoded under slot locks. They are compressed after unlocking.
    pub(super) scanned: Section,
    pub(super) last_step: WalkStep,
}

impl<'s> Scanner<'s> {
    pub(super) fn new(scan: &'s Scan<'s>, participant: &'s Participant) -> Scanner<'s> {
        let scanned = Section::new(scan.sink.options);
        Scanner { scan, participant, block: None, scanned, last_step: WalkStep::More }
    }

    /// Scans about this many entries. Returns `false` if there is no block to take.
    pub(super) fn step(&mut self, entries: usize) -> bool {
        let Scan { node, id, sink, blocks, .. } = self.scan;
        let Some(mut block) = self.block.take().or_else(|| blocks.lock().pop()) else {
            return false;
        };
        let scanned = RefCell::new(&mut self.scanned);
        let output: WalkOutput<'_> =
            &|db, entries| sink.encode(&mut scanned.borrow_mut(), db, entries);
        // The walk locks slots, which requires a guard. It is held for one step only, so that a
        // barrier action does not wait for the whole snapshot.
        let _barrier_guard = self.participant.enter();
        self.last_step = node.keyspace.walk_snapshot_into(*id, &mut block, entries, output);
        self.block = (self.last_step != WalkStep::Done).then_some(block);
        true
    }
}

/// The helpers, as the snapshot's thread sees them. They exit soon after this is dropped.
pub(super) struct Helpers<'s> {
    scan: &'s Scan<'s>,
    sections: Receiver<Section>,
    received: Option<Section>,
    measured_at: Instant,
    /// The CPU seconds that the process had then spent outside the scan.
    other_cpu_seconds: f64,
}

impl<'s> Helpers<'s> {
    pub(super) fn start(scan: &'s Scan<'s>, scope: &'s Scope<'s, '_>) -> Helpers<'s> {
        let (sender, sections) = mpsc::sync_channel(scan.helper_count);
        for rank in 0..scan.helper_count {
            let sender = sender.clone();
            let thread = std::thread::Builder::new().name("snapshot-scan".into());
            // The other threads take over the blocks of one that cannot start.
            let _helper = thread.spawn_scoped(scope, move || scan.help(rank, &sender));
        }
        let (measured_at, other_cpu_seconds) = (Instant::now(), other_cpu_seconds(scan));
        Helpers { scan, sections, received: None, measured_at, other_cpu_seconds }
    }

    /// Lets as many helpers work as there are idle cores, and none under `rdb-key-save-delay`.
    pub(super) fn adjust(&mut self, is_delayed: bool) {
        if self.scan.helper_count == 0 || self.measured_at.elapsed() < MEASURE_INTERVAL {
            return;
        }
        let elapsed = std::mem::replace(&mut self.measured_at, Instant::now()).elapsed();
        let before = std::mem::replace(&mut self.other_cpu_seconds, other_cpu_seconds(self.scan));
        let busy_cores = (self.other_cpu_seconds - before) / elapsed.as_secs_f64();
        let allowed = if is_delayed { 0 } else { idle_cores(cores(), busy_cores) };
        self.scan.helpers_allowed.store(allowed, Ordering::Relaxed);
    }

    /// Takes finished sections, but no more than helpers make in one step of the snapshot's thread.
    pub(super) fn sections(&mut self) -> impl Iterator<Item = Section> {
        self.received
            .take()
            .into_iter()
            .chain(self.sections.try_iter().take(self.scan.helper_count))
    }

    /// Waits briefly for a section. Returns whether the scan is complete. The caller holds no block,
    /// and has taken the section of the last call.
    pub(super) fn wait(&mut self) -> bool {
        let received = self.sections.recv_timeout(POLL_INTERVAL);
        // A helper returns its block and sends its entries before it exits.
        let have_exited = matches!(received, Err(RecvTimeoutError::Disconnected));
        self.received = received.ok();
        have_exited && !self.scan.has_blocks()
    }
}

impl Drop for Helpers<'_> {
    fn drop(&mut self) {
        self.scan.is_abandoned.store(true, Ordering::Relaxed);
    }
}

/// Call on the snapshot's thread.
fn other_cpu_seconds(scan: &Scan<'_>) -> f64 {
    let helpers = Duration::from_micros(scan.helper_cpu_micros.load(Ordering::Relaxed));
    let process = clock::cpu_seconds();
    process.user + process.system - (clock::thread_cpu_time() + helpers).as_secs_f64()
}

/// The cores that are mostly idle, apart from one for the snapshot's thread.
fn idle_cores(cores: usize, busy_cores: f64) -> usize {
    cores.saturating_sub(1 + busy_cores.round() as usize)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn helpers_get_only_idle_cores() {
        for (cores, busy_cores, want) in
            [(1, 0.0, 0), (2, 0.3, 1), (2, 0.6, 0), (16, 11.8, 3), (16, 17.0, 0), (4, -0.7, 3)]
        {
            assert_eq!(idle_cores(cores, busy_cores), want, "{busy_cores} of {cores}");
        }
    }
}
