//! The worker barrier: runs an action while no command is executing.
//!
//! Every thread that executes commands (a worker, a replica's applier, a snapshot thread) is a
//! [`Participant`] and holds a [`BarrierGuard`] while executing. An action that needs the whole
//! keyspace raises the barrier. Participants check for this between commands and release their
//! guards until it is lowered; the action runs once all guards are released. If a guard is held for
//! over a millisecond (a slow command), the barrier is lowered and raised again later, so the
//! action waits instead of the clients.
//!
//! **Invariants:** while an action runs, no [`BarrierGuard`] is held; the action's effects are
//! visible to every participant that enters afterwards. A slot is locked only under a guard or
//! under [`Barrier::multi_slot_lock`], so an action can lock any slot without deadlock.
//!
//! A suspended script holds a [`LongBarrierGuard`] while its worker does other work. No action is
//! attempted until that guard is dropped.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex, RwLock};

/// Maximum time an attempt waits for participants before it backs off.
const ATTEMPT_WINDOW: Duration = Duration::from_millis(1);

/// A participant's flag, padded to avoid false sharing: it is written for every batch.
#[repr(align(128))]
#[derive(Debug, Default)]
struct BarrierFlag {
    active: AtomicBool,
}

/// The barrier of a node.
#[derive(Debug, Default)]
pub(crate) struct Barrier {
    raised: AtomicBool,
    flags: RwLock<Vec<Arc<BarrierFlag>>>,
    /// Held shared by operations that hold one slot while waiting for another, and exclusively by
    /// an action, so that no slot is locked while the action runs.
    multi_slot_lock: Arc<tokio::sync::RwLock<()>>,
    /// Number of live [`LongBarrierGuard`]s.
    long_guards: AtomicUsize,
    /// Number of pending actions.
    pending_actions: AtomicUsize,
    wait_lock: Mutex<()>,
    lowered: Condvar,
}

/// Counts an action for as long as it waits.
struct PendingAction<'b>(&'b AtomicUsize);

impl<'b> PendingAction<'b> {
    fn new(count: &'b AtomicUsize) -> Self {
        count.fetch_add(1, Ordering::Relaxed);
        PendingAction(count)
    }
}

impl Drop for PendingAction<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A thread's registration with the barrier.
#[derive(Debug)]
pub(crate) struct Participant {
    barrier: Arc<Barrier>,
    flag: Arc<BarrierFlag>,
}

/// Proof that no whole-keyspace action runs while it exists.
#[derive(Debug)]
pub(crate) struct BarrierGuard<'p> {
    participant: &'p Participant,
}

impl Barrier {
    /// Registers a new participant.
    pub(crate) fn participant(self: &Arc<Self>) -> Participant {
        let flag = Arc::new(BarrierFlag::default());
        self.flags.write().push(flag.clone());
        Participant { barrier: self.clone(), flag }
    }

    /// Runs `action` while no command is executing. The caller must not hold a guard.
    pub(crate) async fn run<R>(&self, action: impl FnOnce() -> R) -> R {
        let mut action = Some(action);
        self.run_when(|| action.take().map(|action| action())).await
    }

    /// Like [`Barrier::run`], but tries only once. Returns `None` if the action did not run.
    pub(crate) fn try_run<R>(&self, action: impl FnOnce() -> R) -> Option<R> {
        let _pending = PendingAction::new(&self.pending_actions);
        let _exclusive = self.multi_slot_lock.try_write().ok()?;
        if self.has_long_guards() {
            return None;
        }
        let mut action = Some(action);
        self.attempt(&mut || action.take().map(|action| action()))
    }

    /// Like [`Barrier::run`], but the action may return `None` to be retried later.
    pub(crate) async fn run_when<R>(&self, mut action: impl FnMut() -> Option<R>) -> R {
        let _pending = PendingAction::new(&self.pending_actions);
        loop {
            let exclusive = self.multi_slot_lock.write().await;
            while self.long_guards.load(Ordering::Relaxed) == 0 {
                if let Some(result) = self.attempt(&mut action) {
                    return result;
                }
                // Participants get at least as much time as the attempt took from them.
                tokio::time::sleep(ATTEMPT_WINDOW).await;
            }
            // A suspended script may take long. Let multi-slot operations proceed meanwhile.
            drop(exclusive);
            tokio::time::sleep(ATTEMPT_WINDOW).await;
        }
    }

    /// Whether an action is pending, so long-running participants should release their guards soon.
    #[inline]
    pub(crate) fn has_pending_action(&self) -> bool {
        self.pending_actions.load(Ordering::Relaxed) > 0
    }

    /// Whether a suspended script holds a [`LongBarrierGuard`].
    pub(crate) fn has_long_guards(&self) -> bool {
        self.long_guards.load(Ordering::Relaxed) > 0
    }

    /// Whether an action is running or being attempted.
    pub(crate) fn is_raised(&self) -> bool {
        self.raised.load(Ordering::SeqCst)
    }

    /// The multi-slot lock, held by an operation that may wait for a slot while it holds another.
    /// Used only by `execution::locking`.
    pub(crate) fn multi_slot_lock(&self) -> &Arc<tokio::sync::RwLock<()>> {
        &self.multi_slot_lock
    }

    fn attempt<R>(&self, action: &mut impl FnMut() -> Option<R>) -> Option<R> {
        // Held throughout, so that no participant can register and enter unnoticed.
        let flags = self.flags.read();
        // SeqCst here and in `Participant::enter`: each side stores its flag and then loads the
        // other's, so at least one sees the other.
        self.raised.store(true, Ordering::SeqCst);
        let deadline = Instant::now() + ATTEMPT_WINDOW;
        let are_clear = || flags.iter().all(|flag| flag.clears_before(deadline));
        // Check twice: a thread may have set a second flag before clearing its first. After the
        // first pass it cannot set another.
        let result = if are_clear() && are_clear() { action() } else { None };
        self.raised.store(false, Ordering::SeqCst);
        drop(self.wait_lock.lock());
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
        let mut wait_lock = self.wait_lock.lock();
        while self.raised.load(Ordering::SeqCst) {
            self.lowered.wait(&mut wait_lock);
        }
    }
}

impl BarrierFlag {
    fn clears_before(&self, deadline: Instant) -> bool {
        let mut spins = 0u32;
        while self.active.load(Ordering::SeqCst) {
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
    /// If this participant already holds a guard.
    #[inline]
    pub(crate) fn enter(&self) -> BarrierGuard<'_> {
        assert!(!self.flag.active.load(Ordering::Relaxed), "a participant entered twice");
        loop {
            self.flag.active.store(true, Ordering::SeqCst);
            if !self.barrier.raised.load(Ordering::SeqCst) {
                return BarrierGuard { participant: self };
            }
            self.flag.active.store(false, Ordering::SeqCst);
            self.barrier.wait_until_lowered();
        }
    }
}

/// Like [`BarrierGuard`], but may outlive the worker's own guard.
#[derive(Debug)]
pub(crate) struct LongBarrierGuard(Participant);

impl Barrier {
    /// Returns a guard with a separate flag. The caller must hold a [`BarrierGuard`], and may drop
    /// that afterwards.
    pub(crate) fn long_guard(self: &Arc<Self>) -> LongBarrierGuard {
        let participant = self.participant();
        self.long_guards.fetch_add(1, Ordering::Relaxed);
        participant.flag.active.store(true, Ordering::SeqCst);
        LongBarrierGuard(participant)
    }
}

impl Drop for LongBarrierGuard {
    fn drop(&mut self) {
        self.0.flag.active.store(false, Ordering::SeqCst);
        self.0.barrier.long_guards.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Drop for Participant {
    fn drop(&mut self) {
        self.barrier.flags.write().retain(|flag| !Arc::ptr_eq(flag, &self.flag));
    }
}

impl BarrierGuard<'_> {
    /// Whether an action is waiting for guards to be released. Check between commands.
    #[inline]
    pub(crate) fn should_yield(&self) -> bool {
        self.participant.barrier.raised.load(Ordering::Relaxed)
    }

    /// Lets the waiting action run. The caller holds no slot.
    #[cold]
    pub(crate) fn yield_to_action(&mut self) {
        self.participant.flag.active.store(false, Ordering::SeqCst);
        self.participant.barrier.wait_until_lowered();
        std::mem::forget(self.participant.enter());
    }
}

impl Drop for BarrierGuard<'_> {
    #[inline]
    fn drop(&mut self) {
        self.participant.flag.active.store(false, Ordering::Release);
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
                inside.yield_to_action();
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
                    assert_eq!(first, second, "round {round}: a worker was inside");
                    assert!(first >= last, "counters only grow");
                    last = first;
                }
            });
            stop.store(true, Ordering::Relaxed);
            let rounds: Vec<u64> =
                workers.into_iter().map(|worker| worker.join().expect("no panic")).collect();
            assert!(rounds.iter().sum::<u64>() > 0, "no worker made progress: {rounds:?}");
        });
    }

    #[test]
    fn a_blocked_action_backs_off() {
        let barrier = Arc::new(Barrier::default());
        let participant = barrier.participant();
        let inside = participant.enter();
        assert_eq!(barrier.attempt(&mut || Some(1)), None, "a worker is inside");
        assert!(!barrier.raised.load(Ordering::SeqCst), "other workers are not blocked meanwhile");
        drop(inside);
        assert_eq!(barrier.attempt(&mut || Some(1)), Some(1));
        assert_eq!(barrier.attempt(&mut || None::<u8>), None, "the action's own refusal");
    }

    #[test]
    fn a_long_guard_blocks_actions() {
        let barrier = Arc::new(Barrier::default());
        let worker = barrier.participant();
        let inside = worker.enter();
        let script = barrier.long_guard();
        drop(inside);
        assert_eq!(barrier.attempt(&mut || Some(1)), None, "the script is inside");
        drop(worker.enter());
        drop(script);
        assert_eq!(barrier.attempt(&mut || Some(1)), Some(1));
    }

    #[test]
    fn a_dropped_participant_does_not_block_actions() {
        let barrier = Arc::new(Barrier::default());
        let participant = barrier.participant();
        std::mem::forget(participant.enter());
        drop(participant);
        assert_eq!(barrier.attempt(&mut || Some(())), Some(()));
    }
}
