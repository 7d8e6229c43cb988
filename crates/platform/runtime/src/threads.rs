//! Thread scheduling: CPU affinity, time slices and yielding.

use std::sync::OnceLock;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use rustix::thread::{CpuSet, sched_setaffinity};
use slotward_config::CpuList;
use slotward_keyspace::WalkStep;
use slotward_system::may_schedule;

/// The number of cores that the process could use at startup.
pub fn cores() -> usize {
    static CORES: OnceLock<usize> = OnceLock::new();
    *CORES.get_or_init(|| std::thread::available_parallelism().map_or(1, usize::from))
}

/// Pins this thread, and threads it spawns, to the given CPUs. An empty list does nothing.
pub fn pin_to_cpus(cpus: &CpuList) {
    if cpus.numbers.is_empty() || !may_schedule() {
        return;
    }
    let mut set = CpuSet::new();
    let valid = cpus.numbers.iter().filter(|number| **number < CpuSet::MAX_CPU);
    valid.for_each(|number| set.set(*number));
    if let Err(error) = sched_setaffinity(None, &set) {
        tracing::warn!(%error, "cannot set a thread's CPU affinity");
    }
}

/// Requests short time slices, so that under CPU contention this thread is scheduled soon after
/// waking. Its CPU share is unchanged.
pub fn prefer_low_latency() {
    /// The minimum time slice on Linux.
    const SLICE: Duration = Duration::from_micros(100);
    set_time_slice(SLICE);
}

/// Time slice of background threads. Longer than that of workers, so that workers preempt them, but
/// still short, since a yielding thread may forfeit a whole slice.
const BACKGROUND_SLICE: Duration = Duration::from_micros(250);

/// Lets workers preempt this thread and those that it spawns, without reducing their CPU share.
/// A lower priority would starve them on a busy host, and with them all that wait for their locks.
pub fn allow_preemption() {
    set_time_slice(BACKGROUND_SLICE);
}

/// Sets this thread's time slice; zero means the default. Only Linux 6.12 and later honour it
/// (`sched_setattr(2)`, `sched_runtime`).
#[allow(unsafe_code)]
fn set_time_slice(slice: Duration) {
    if !may_schedule() {
        return;
    }
    // SAFETY: plain numbers, for which zeroes are valid.
    let mut attributes: libc::sched_attr = unsafe { std::mem::zeroed() };
    let size = size_of::<libc::sched_attr>();
    // SAFETY: the kernel writes at most `size` bytes to `attributes`, which lives in this frame.
    let status = unsafe { libc::syscall(libc::SYS_sched_getattr, 0, &raw mut attributes, size, 0) };
    if status == 0 {
        attributes.sched_runtime = slice.as_nanos() as u64;
        // Best effort.
        // SAFETY: the kernel reads `attributes.size` bytes, a size that it has just set itself.
        unsafe { libc::syscall(libc::SYS_sched_setattr, 0, &raw const attributes, 0) };
    }
}

/// Cooperative yielding for a busy thread: between units of work, it lets other runnable threads
/// use its CPU. The kernel would otherwise preempt it only at the next tick, up to 4 ms later.
#[derive(Debug)]
pub struct Yielder {
    next_yield_at: Instant,
    /// Minimum run time between yields.
    run_time_min: Duration,
}

impl Default for Yielder {
    fn default() -> Yielder {
        Yielder::new()
    }
}

impl Yielder {
    /// Starts the first time slice.
    pub fn new() -> Yielder {
        // Yielding sooner would forfeit more CPU share than the thread has used.
        Yielder { next_yield_at: Instant::now(), run_time_min: Duration::from_micros(100) }
    }

    /// For a thread with [short time slices](prefer_low_latency), which workers cannot preempt. It
    /// loses little by yielding.
    pub fn low_latency() -> Yielder {
        Yielder { run_time_min: Duration::from_micros(50), ..Yielder::new() }
    }

    /// Yields if due. Call after a fraction of a millisecond of work.
    pub fn maybe_yield(&mut self) {
        /// The thread runs for this fraction of the time it yielded before yielding again, so it
        /// makes progress even when the CPUs are saturated.
        const RUN_TIME_DIVISOR: u32 = 8;
        let yielded_at = Instant::now();
        if yielded_at < self.next_yield_at {
            return;
        }
        std::thread::yield_now();
        let resumed_at = Instant::now();
        self.next_yield_at = resumed_at
            + ((resumed_at - yielded_at) / RUN_TIME_DIVISOR)
                .clamp(self.run_time_min, BACKGROUND_SLICE);
    }

    /// Yields after a step of a keyspace scan, or sleeps briefly if the step was contended.
    pub fn after_walk(&mut self, step: WalkStep) {
        /// Roughly the time a worker needs for one round of requests.
        const BACKOFF: Duration = Duration::from_micros(50);
        if step == WalkStep::Contended {
            std::thread::sleep(BACKOFF);
        } else {
            self.maybe_yield();
        }
    }
}

/// Wakes a background thread.
#[derive(Debug, Default)]
pub struct Wakeup {
    notified: Mutex<bool>,
    changed: Condvar,
}

impl Wakeup {
    /// Wakes the waiting thread.
    pub fn notify(&self) {
        *self.notified.lock() = true;
        self.changed.notify_one();
    }

    /// Waits for a notification, for at most `timeout`. Returns whether it was notified.
    pub fn wait(&self, timeout: Option<Duration>) -> bool {
        let mut notified = self.notified.lock();
        if !*notified {
            match timeout {
                Some(timeout) => drop(self.changed.wait_for(&mut notified, timeout)),
                None => self.changed.wait(&mut notified),
            }
        }
        std::mem::take(&mut *notified)
    }
}
