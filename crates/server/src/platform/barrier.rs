//! The worker barrier: runs an action while no command is executing.
//!
//! Every thread that executes commands (a worker, a replica's applier, a snapshot walker) is a
//! [`Participant`] and holds a [`BarrierGuard`] while it does; it is then "inside". An action that
//! needs the whole keyspace raises a flag. Participants check it between commands and stay outside
//! while it is up, and the action runs once all have left. If one stays inside for over a
//! millisecond (a slow command), the flag is lowered and raised again later: the action waits, not
//! the clients.
//!
//! **Invariants:** while an action runs, no [`BarrierGuard`] exists; its effects are visible to
//! every participant that enters afterwards. A slot is locked only from inside or under
//! [`Barrier::multi_slot_lock`], so an action can lock any slot without deadlock.
//!
//! A suspended script stays inside while its worker does other work. It has its own barrier flag,
//! and actions are not attempted until it has left.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex, RwLock};

/// Maximum time an attempt waits for participants before it backs off.
const WINDOW: Duration = Duration::from_millis(1);

/// One flag per cache line: a participant writes its own with every batch.
#[repr(align(128))]
#[derive(Debug, Default)]
struct Seat {
    inside: AtomicBool,
}

/// The barrier of a node.
#[derive(Debug, Default)]
pub(crate) struct Barrier {
    raised: AtomicBool,
    seats: RwLock<Vec<Arc<Seat>>>,
    /// Held shared by operations that hold one slot while waiting for another, and exclusively by
    /// an action, so that it finds no slot locked from outside the barrier.
    several: Arc<tokio::sync::RwLock<()>>,
    /// Number of live [`LongBarrierGuard`]s.
    staying: AtomicUsize,
    /// Number of pending actions.
    wanted: AtomicUsize,
    gate: Mutex<()>,
    lowered: Condvar,
}

/// Counts an action for as long as it waits.
struct Wanted<'b>(&'b AtomicUsize);

impl<'b> Wanted<'b> {
    fn new(count: &'b AtomicUsize) -> Self {
        count.fetch_add(1, Ordering::Relaxed);
        Wanted(count)
    }
}

impl Drop for Wanted<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A thread's registration with the barrier.
#[derive(Debug)]
pub(crate) struct Participant {
    barrier: Arc<Barrier>,
    seat: Arc<Seat>,
}

/// Proof that no whole-keyspace action runs while it exists.
#[derive(Debug)]
pub(crate) struct Inside<'p> {
    participant: &'p Participant,
}

impl Barrier {
    /// Registers a new participant.
    pub(crate) fn participant(self: &Arc<Self>) -> Participant {
        let seat = Arc::new(Seat::default());
        self.seats.write().push(seat.clone());
        Participant { barrier: self.clone(), seat }
    }

    /// Runs `action` while no command is executing. The caller must not be inside.
    pub(crate) async fn run<R>(&self, action: impl FnOnce() -> R) -> R {
        let mut action = Some(action);
        self.run_when(|| action.take().map(|action| action())).await
    }

    /// Like [`Barrier::run`], but tries only once. Returns `None` if the action did not run.
    pub(crate) fn run_now<R>(&self, action: impl FnOnce() -> R) -> Option<R> {
        let _wanted = Wanted::new(&self.wanted);
        let _nobody_holds_a_slot = self.several.try_write().ok()?;
        if self.has_long_stays() {
            return None;
        }
        let mut action = Some(action);
        self.attempt(&mut || action.take().map(|action| action()))
    }

    /// Like [`Barrier::run`], but the action may return `None` to be retried later.
    pub(crate) async fn run_when<R>(&self, mut action: impl FnMut() -> Option<R>) -> R {
        let _wanted = Wanted::new(&self.wanted);
        loop {
            let nobody_holds_a_slot = self.several.write().await;
            while self.staying.load(Ordering::Relaxed) == 0 {
                if let Some(result) = self.attempt(&mut action) {
                    return result;
                }
                // Participants get at least as much time as the attempt took from them.
                tokio::time::sleep(WINDOW).await;
            }
            // A suspended script may take long. Let multi-slot operations proceed meanwhile.
            drop(nobody_holds_a_slot);
            tokio::time::sleep(WINDOW).await;
        }
    }

    /// Whether an action is pending, so long-running participants should leave soon.
    #[inline]
    pub(crate) fn is_wanted(&self) -> bool {
        self.wanted.load(Ordering::Relaxed) > 0
    }

    /// Whether a suspended script holds a [`LongBarrierGuard`].
    pub(crate) fn has_long_stays(&self) -> bool {
        self.staying.load(Ordering::Relaxed) > 0
    }

    /// Whether an action runs.
    pub(crate) fn is_acting(&self) -> bool {
        self.raised.load(Ordering::SeqCst)
    }

    /// The multi-slot lock, held by a multi-slot operation for as long as it holds its slots. A
    /// single-slot operation stays inside throughout and does not need it. Used only by
    /// `execution::locking`.
    pub(crate) fn several(&self) -> &Arc<tokio::sync::RwLock<()>> {
        &self.several
    }

    fn attempt<R>(&self, action: &mut impl FnMut() -> Option<R>) -> Option<R> {
        // Held throughout, so that no participant can register and enter unnoticed.
        let seats = self.seats.read();
        // SeqCst here and in `Participant::enter`: each side stores its flag and then loads the
        // other's, so at least one sees the other.
        self.raised.store(true, Ordering::SeqCst);
        let deadline = Instant::now() + WINDOW;
        let are_empty = || seats.iter().all(|seat| seat.empties_before(deadline));
        // Check twice: a thread may have set a second flag before clearing its first. After the
        // first pass it cannot set another.
        let result = if are_empty() && are_empty() { action() } else { None };
        self.raised.store(false, Ordering::SeqCst);
        drop(self.gate.lock());
        self.lowered.notify_all();
        result
    }

    #[cold]
    fn wait_until_lowered(&self) {
        for _ in 0..64 {
            if !self.raised.load(Ordering::SeqCst) {
                return;
            }
            std::hint::spin_loop();
        }
        let mut gate = self.gate.lock();
        while self.raised.load(Ordering::SeqCst) {
            self.lowered.wait(&mut gate);
        }
    }
}

impl Seat {
    fn empties_before(&self, deadline: Instant) -> bool {
        let mut spins = 0u32;
        while self.inside.load(Ordering::SeqCst) {
            spins += 1;
            if spins < 64 {
                std::hint::spin_loop();
                continue;
            }
            if Instant::now() >= deadline {
                return false;
            }
            std::thread::yield_now();
        }
        true
    }
}

impl Participant {
    /// Enters the barrier, blocking while an action runs (for at most one window, usually not at
    /// all).
    ///
    /// # Panics
    /// When this participant is inside already.
    #[inline]
    pub(crate) fn enter(&self) -> Inside<'_> {
        assert!(!self.seat.inside.load(Ordering::Relaxed), "a participant entered twice");
        loop {
            self.seat.inside.store(true, Ordering::SeqCst);
            if !self.barrier.raised.load(Ordering::SeqCst) {
                return Inside { participant: self };
            }
            self.seat.inside.store(false, Ordering::SeqCst);
            self.barrier.wait_until_lowered();
        }
    }
}

/// Like [`BarrierGuard`], but may outlive the worker's own guard.
#[derive(Debug)]
pub(crate) struct Stay(Participant);

impl Barrier {
    /// Takes a separate flag for a caller that is already inside, which may then drop its first
    /// guard.
    pub(crate) fn stay(self: &Arc<Self>) -> Stay {
        let participant = self.participant();
        self.staying.fetch_add(1, Ordering::Relaxed);
        participant.seat.inside.store(true, Ordering::SeqCst);
        Stay(participant)
    }
}

impl Drop for Stay {
    fn drop(&mut self) {
        self.0.seat.inside.store(false, Ordering::SeqCst);
        self.0.barrier.staying.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Drop for Participant {
    fn drop(&mut self) {
        self.barrier.seats.write().retain(|seat| !Arc::ptr_eq(seat, &self.seat));
    }
}

impl Inside<'_> {
    /// Whether an action is waiting for participants to leave. Check between commands.
    #[inline]
    pub(crate) fn is_to_give_way(&self) -> bool {
        self.participant.barrier.raised.load(Ordering::Relaxed)
    }

    /// Lets the waiting action run. The caller holds no slot.
    #[cold]
    pub(crate) fn give_way(&mut self) {
        self.participant.seat.inside.store(false, Ordering::SeqCst);
        self.participant.barrier.wait_until_lowered();
        std::mem::forget(self.participant.enter());
    }
}

impl Drop for Inside<'_> {
    #[inline]
    fn drop(&mut self) {
        self.participant.seat.inside.store(false, Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::AtomicU64;

    /// Two counters that every participant increments together, without a lock.
    #[derive(Default)]
    struct Pair {
        first: AtomicU64,
        second: AtomicU64,
    }

    fn hammer(
        barrier: &Arc<Barrier>,
        pair: &Pair,
        begin: &std::sync::Barrier,
        stop: &AtomicBool,
    ) -> u64 {
        let participant = barrier.participant();
        let mut rounds = 0;
        begin.wait();
        while !stop.load(Ordering::Relaxed) {
            let mut inside = participant.enter();
            for _ in 0..16 {
                pair.first.fetch_add(1, Ordering::Relaxed);
                std::hint::spin_loop();
                pair.second.fetch_add(1, Ordering::Relaxed);
                inside.give_way();
            }
            rounds += 1;
        }
        rounds
    }

    #[test]
    fn an_action_never_sees_a_command_half_done() {
        let barrier = Arc::new(Barrier::default());
        let (pair, stop) = (Pair::default(), AtomicBool::new(false));
        let begin = std::sync::Barrier::new(5);
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_time().build().expect("a runtime");
        std::thread::scope(|scope| {
            let workers: Vec<_> =
                (0..4).map(|_| scope.spawn(|| hammer(&barrier, &pair, &begin, &stop))).collect();
            begin.wait();
            runtime.block_on(async {
                let mut last = 0;
                for round in 0..500 {
                    let (first, second) = barrier
                        .run(|| {
                            let first = pair.first.load(Ordering::Relaxed);
                            std::thread::yield_now();
                            (first, pair.second.load(Ordering::Relaxed))
                        })
                        .await;
                    assert_eq!(first, second, "round {round}: somebody was inside");
                    assert!(first >= last, "counters only grow");
                    last = first;
                }
            });
            stop.store(true, Ordering::Relaxed);
            let rounds: Vec<u64> =
                workers.into_iter().map(|worker| worker.join().expect("no panic")).collect();
            assert!(rounds.iter().sum::<u64>() > 0, "nobody got on: {rounds:?}");
        });
    }

    #[test]
    fn an_action_that_finds_no_moment_is_withdrawn() {
        let barrier = Arc::new(Barrier::default());
        let participant = barrier.participant();
        let inside = participant.enter();
        assert_eq!(barrier.attempt(&mut || Some(1)), None, "somebody is inside");
        assert!(!barrier.raised.load(Ordering::SeqCst), "nobody else is held up meanwhile");
        drop(inside);
        assert_eq!(barrier.attempt(&mut || Some(1)), Some(1));
        assert_eq!(barrier.attempt(&mut || None::<u8>), None, "the action's own refusal");
    }

    #[test]
    fn who_stays_on_another_seat_is_inside() {
        let barrier = Arc::new(Barrier::default());
        let worker = barrier.participant();
        let inside = worker.enter();
        let script = barrier.stay();
        drop(inside);
        assert_eq!(barrier.attempt(&mut || Some(1)), None, "the script is inside");
        drop(worker.enter());
        drop(script);
        assert_eq!(barrier.attempt(&mut || Some(1)), Some(1));
    }

    #[test]
    fn who_has_left_is_not_waited_for() {
        let barrier = Arc::new(Barrier::default());
        let participant = barrier.participant();
        std::mem::forget(participant.enter());
        drop(participant);
        assert_eq!(barrier.attempt(&mut || Some(())), Some(()));
    }
}
