//! Where threads run, and which of them let others go first.

use std::time::{Duration, Instant};

use rustix::thread::{CpuSet, sched_setaffinity};
use slotward_config::CpuList;
use slotward_keyspace::WalkStep;

/// From now on this thread, and those that it starts, run on these processors, if any are named.
pub(crate) fn keep_to(processors: &CpuList) {
    if processors.numbers.is_empty() {
        return;
    }
    let mut set = CpuSet::new();
    let known = processors.numbers.iter().filter(|number| **number < CpuSet::MAX_CPU);
    known.for_each(|number| set.set(*number));
    if let Err(error) = sched_setaffinity(None, &set) {
        tracing::warn!(%error, "a thread cannot be kept to its processors");
    }
}

/// Where processors are scarce, this thread gets one soon after it wakes, for shorter stretches; its share
/// stays the same.
pub(crate) fn answer_promptly() {
    /// The shortest that Linux grants.
    const SLICE: Duration = Duration::from_micros(100);
    ask_for_slices(SLICE);
}

/// How long threads in the background go on at a stretch where others wait. It is longer than that of threads that
/// serve clients, which therefore interrupt them; and short, since a thread that gives way may lose a whole one.
const BACKGROUND_SLICE: Duration = Duration::from_micros(250);

/// Where processors are scarce, threads that serve clients go before this one from now on.
pub(crate) fn stand_back() {
    be_nicer(10);
}

/// The same for a thread that holds nothing for which clients wait: who may hold something goes before it.
pub(crate) fn stand_far_back() {
    be_nicer(15);
}

/// By so much, as `nice` counts, for this thread alone.
fn be_nicer(by: i32) {
    // A wish, no more.
    let _wished = rustix::process::nice(by);
    ask_for_slices(BACKGROUND_SLICE);
}

/// How long this thread may keep its processor while others wait for it; zero stands for the usual time.
/// Only Linux 6.12 and later heed it (`sched_setattr(2)`, `sched_runtime`).
#[allow(unsafe_code)]
fn ask_for_slices(slice: Duration) {
    // SAFETY: plain numbers, for which zeroes are valid.
    let mut attributes: libc::sched_attr = unsafe { std::mem::zeroed() };
    let size = size_of::<libc::sched_attr>();
    // SAFETY: the kernel writes at most `size` bytes to what the pointer shows, which lives in this frame.
    let known = unsafe { libc::syscall(libc::SYS_sched_getattr, 0, &raw mut attributes, size, 0) };
    if known == 0 {
        attributes.sched_runtime = slice.as_nanos() as u64;
        // A wish, no more.
        // SAFETY: the kernel reads as many bytes as `attributes.size` says, which it has just set itself.
        unsafe { libc::syscall(libc::SYS_sched_setattr, 0, &raw const attributes, 0) };
    }
}

/// The manners of a thread with much to do: between two pieces of work it lets those go first who wait
/// for its processor. The system itself would look after them at its next tick, up to 4 ms later.
#[derive(Debug)]
pub(crate) struct Courtesy {
    again_at: Instant,
    /// It works at least so long before it gives way again.
    shortest: Duration,
}

impl Courtesy {
    pub(crate) fn new() -> Courtesy {
        // After less work it would lose more of its share than it has used.
        Courtesy { again_at: Instant::now(), shortest: Duration::from_micros(100) }
    }

    /// For a thread that [answers promptly](answer_promptly) itself, and that others cannot interrupt therefore. Its
    /// slices are short, so it loses little when it gives way.
    pub(crate) fn among_equals() -> Courtesy {
        Courtesy { shortest: Duration::from_micros(50), ..Courtesy::new() }
    }

    /// To be called after a fraction of a millisecond of work.
    pub(crate) fn give_way(&mut self) {
        /// Of the time that others took, this part goes to the thread before it gives way again: it must
        /// come to an end where processors are never free.
        const PART: u32 = 8;
        let begun = Instant::now();
        if begun < self.again_at {
            return;
        }
        std::thread::yield_now();
        let back = Instant::now();
        self.again_at = back + ((back - begun) / PART).clamp(self.shortest, BACKGROUND_SLICE);
    }

    /// The same after a turn of a walk through the keyspace.
    pub(crate) fn after_walk(&mut self, walked: WalkStep) {
        /// About as long as a worker takes for the requests that it finds at once.
        const MOMENT: Duration = Duration::from_micros(50);
        if walked == WalkStep::UntilWanted {
            std::thread::sleep(MOMENT);
        } else {
            self.give_way();
        }
    }
}
