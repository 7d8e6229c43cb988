//! The worker barrier: runs an action while no command is executing.
//!
//! Every thread that executes commands (a worker, a replica's applier, a snapshot thread) is a
//! [`Participant`] and holds a [`BarrierGuard`] while executing. An action that needs the whole
//! keyspace raises the barrier. Participants check for this between commands and release their
//! guards until it is lowered; the action runs once all guards are released. If a guard is held for
//! over a millisecond (a slow command), the barrier is lowered until that guard is released, so the
//! action waits instead of the clients. Meanwhile, a [`Hold`] keeps other slow commands from
//! starting, so that the action does not wait for one after another.
//!
//! **Invariants:** while an action runs, no [`BarrierGuard`] is held; the action's effects are
//! visible to every participant that enters afterwards. A slot is locked only under a guard or
//! under [`Barrier::multi_slot_lock`], so an action can lock any slot without deadlock.
//!
//! A suspended script holds a [`LongBarrierGuard`] while its worker does other work. No action is
//! attempted until that guard is dropped.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex, RwLock};

/// Time for which a first attempt waits for participants before it backs off.
const ATTEMPT_WINDOW: Duration = Duration::from_millis(1);
/// The window doubles with each failure, up to this. All commands wait during it.
const ATTEMPT_WINDOW_MAX: Duration = Duration::from_millis(128);

/// A participant's flag, padded to avoid false sharing: it is written for every batch.
#[repr(align(128))]
#[derive(Debug, Default)]
struct BarrierFlag {
    /// Incremented when a guard is taken and when it is released, so it is odd while one is held.
    generation: AtomicU64,
}

/// The commands that must not start, because an action is waiting. Each includes the ones before
/// it. An action moves on to the next whenever a new slow command has got in its way.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Hold {
    /// A command that was recently slow on the same connection.
    RecentlySlow = 1,
    /// A command that is not known to be fast, with a large key or request.
    Large,
    /// Any command that is not known to be fast.
    NotFast,
}

impl Hold {
    const ALL: [Hold; 3] = [Hold::RecentlySlow, Hold::Large, Hold::NotFast];
}

/// The result of raising the barrier once.
#[derive(Debug)]
enum Attempt<R> {
    /// The action ran, with this result.
    Ran(Option<R>),
    /// These guards were not released in time: their flags and generations.
    Blocked(Vec<(Arc<BarrierFlag>, u64)>),
}

impl<R> Attempt<R> {
    fn result(self) -> Option<R> {
        match self {
            Attempt::Ran(result) => result,
            Attempt::Blocked(_) => None,
        }
    }
}

/// The barrier of a node.
#[derive(Debug, Default)]
pub struct Barrier {
    raised: AtomicBool,
    /// The widest of `holds`, or 0.
    widest_hold: AtomicU8,
    /// The holds of the pending actions.
    holds: Mutex<Vec<Hold>>,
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

/// Keeps a hold in effect until it is dropped.
struct HoldGuard<'b>(&'b Barrier, Hold);

impl<'b> HoldGuard<'b> {
    fn new(barrier: &'b Barrier, hold: Hold) -> Self {
        barrier.update_holds(|holds| holds.push(hold));
        HoldGuard(barrier, hold)
    }
}

impl Drop for HoldGuard<'_> {
    fn drop(&mut self) {
        self.0.update_holds(|holds| {
            let index = holds.iter().position(|hold| *hold == self.1).expect("added in `new`");
            holds.swap_remove(index);
        });
    }
}

/// A thread's registration with the barrier.
#[derive(Debug)]
pub struct Participant {
    barrier: Arc<Barrier>,
    flag: Arc<BarrierFlag>,
}

/// Proof that no whole-keyspace action runs while it exists.
#[derive(Debug)]
pub struct BarrierGuard<'p> {
    participant: &'p Participant,
    has_waited: bool,
}

impl Barrier {
    /// Registers a new participant.
    pub fn participant(self: &Arc<Self>) -> Participant {
        let flag = Arc::new(BarrierFlag::default());
        self.flags.write().push(flag.clone());
        Participant { barrier: self.clone(), flag }
    }

    /// Runs `action` while no command is executing. The caller must not hold a guard.
    pub async fn run<R>(&self, action: impl FnOnce() -> R) -> R {
        let mut action = Some(action);
        self.run_when(|| action.take().map(|action| action())).await
    }

    /// Like [`Barrier::run`], but tries only once. Returns `None` if the action did not run.
    pub fn try_run<R>(&self, action: impl FnOnce() -> R) -> Option<R> {
        let _pending = PendingAction::new(&self.pending_actions);
        let _exclusive = self.multi_slot_lock.try_write().ok()?;
        if self.has_long_guards() {
            return None;
        }
        let mut action = Some(action);
        self.attempt(ATTEMPT_WINDOW, &mut || action.take().map(|action| action())).result()
    }

    /// Like [`Barrier::run`], but the action may return `None` to be retried later.
    pub async fn run_when<R>(&self, mut action: impl FnMut() -> Option<R>) -> R {
        let _pending = PendingAction::new(&self.pending_actions);
        let mut window = ATTEMPT_WINDOW;
        let mut next_holds = Hold::ALL.into_iter();
        let mut holds = Vec::new();
        loop {
            let attempt = {
                // Released while waiting, so that multi-slot operations can proceed.
                let _exclusive = self.multi_slot_lock.write().await;
                if self.has_long_guards() {
                    Attempt::Ran(None)
                } else {
                    self.attempt(window, &mut action)
                }
            };
            match attempt {
                Attempt::Ran(Some(result)) => return result,
                Attempt::Ran(None) => tokio::time::sleep(ATTEMPT_WINDOW).await,
                Attempt::Blocked(guards) => {
                    holds.extend(next_holds.next().map(|hold| HoldGuard::new(self, hold)));
                    // Participants get at least as much time as the attempt took from them.
                    tokio::time::sleep(window).await;
                    while guards.iter().any(|(flag, generation)| flag.is_at(*generation)) {
                        tokio::time::sleep(ATTEMPT_WINDOW).await;
                    }
                    window = (2 * window).min(ATTEMPT_WINDOW_MAX);
                }
            }
        }
    }

    fn update_holds(&self, change: impl FnOnce(&mut Vec<Hold>)) {
        let mut holds = self.holds.lock();
        change(&mut holds);
        let widest = holds.iter().max().map_or(0, |hold| *hold as u8);
        self.widest_hold.store(widest, Ordering::Relaxed);
    }

    /// Whether these commands must not start. None is held while a script is suspended, which may
    /// take any time and keeps the action from running anyway.
    #[inline]
    pub fn holds(&self, hold: Hold) -> bool {
        self.widest_hold.load(Ordering::Relaxed) >= hold as u8 && !self.has_long_guards()
    }

    /// Waits until no command is held.
    pub async fn wait_for_release(&self) {
        while self.holds(Hold::RecentlySlow) {
            tokio::time::sleep(ATTEMPT_WINDOW).await;
        }
    }

    /// Whether an action is pending, so long-running participants should release their guards soon.
    #[inline]
    pub fn has_pending_action(&self) -> bool {
        self.pending_actions.load(Ordering::Relaxed) > 0
    }

    /// Whether a suspended script holds a [`LongBarrierGuard`].
    pub fn has_long_guards(&self) -> bool {
        self.long_guards.load(Ordering::Relaxed) > 0
    }

    /// Whether an action is running or being attempted.
    pub fn is_raised(&self) -> bool {
        self.raised.load(Ordering::SeqCst)
    }

    /// The multi-slot lock, held by an operation that may wait for a slot while it holds another.
    /// Used only by the engine's `locks`.
    pub fn multi_slot_lock(&self) -> &Arc<tokio::sync::RwLock<()>> {
        &self.multi_slot_lock
    }

    fn attempt<R>(&self, window: Duration, action: &mut impl FnMut() -> Option<R>) -> Attempt<R> {
        // Held throughout, so that no participant can register and enter unnoticed.
        let flags = self.flags.read();
        // SeqCst here and in `Participant::enter`: each side stores its flag and then loads the
        // other's, so at least one sees the other.
        self.raised.store(true, Ordering::SeqCst);
        let deadline = Instant::now() + window;
        let are_clear = || flags.iter().all(|flag| flag.clears_before(deadline));
        // Check twice: a thread may have set a second flag before clearing its first. After the
        // first pass it cannot set another.
        let result = if are_clear() && are_clear() {
            Attempt::Ran(action())
        } else {
            let held = |flag: &Arc<BarrierFlag>| Some((flag.clone(), flag.held_generation()?));
            Attempt::Blocked(flags.iter().filter_map(held).collect())
        };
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
    /// Sets or clears the flag. Only its owner calls this, so no atomic increment is needed.
    #[inline]
    fn toggle(&self, ordering: Ordering) {
        self.generation.store(self.generation.load(Ordering::Relaxed) + 1, ordering);
    }

    /// The generation of the guard that is held, if any.
    #[inline]
    fn held_generation(&self) -> Option<u64> {
        Some(self.generation.load(Ordering::SeqCst)).filter(|generation| generation % 2 == 1)
    }

    fn is_at(&self, generation: u64) -> bool {
        self.generation.load(Ordering::Relaxed) == generation
    }

    fn clears_before(&self, deadline: Instant) -> bool {
        let mut spins = 0u32;
        while self.held_generation().is_some() {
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
    pub fn enter(&self) -> BarrierGuard<'_> {
        assert!(self.flag.held_generation().is_none(), "a participant entered twice");
        let mut has_waited = false;
        loop {
            self.flag.toggle(Ordering::SeqCst);
            if !self.barrier.raised.load(Ordering::SeqCst) {
                return BarrierGuard { participant: self, has_waited };
            }
            self.flag.toggle(Ordering::SeqCst);
            self.barrier.wait_until_lowered();
            has_waited = true;
        }
    }
}

/// Like [`BarrierGuard`], but may outlive the worker's own guard.
#[derive(Debug)]
pub struct LongBarrierGuard(Participant);

impl Barrier {
    /// Returns a guard with a separate flag. The caller must hold a [`BarrierGuard`], and may drop
    /// that afterwards.
    pub fn long_guard(self: &Arc<Self>) -> LongBarrierGuard {
        let participant = self.participant();
        self.long_guards.fetch_add(1, Ordering::Relaxed);
        participant.flag.toggle(Ordering::SeqCst);
        LongBarrierGuard(participant)
    }
}

impl Drop for LongBarrierGuard {
    fn drop(&mut self) {
        self.0.flag.toggle(Ordering::SeqCst);
        self.0.barrier.long_guards.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Drop for Participant {
    fn drop(&mut self) {
        self.barrier.flags.write().retain(|flag| !Arc::ptr_eq(flag, &self.flag));
    }
}

impl BarrierGuard<'_> {
    /// Whether entering had to wait for an action.
    #[inline]
    pub fn has_waited(&self) -> bool {
        self.has_waited
    }

    /// Whether an action is waiting for guards to be released. Check between commands.
    #[inline]
    pub fn should_yield(&self) -> bool {
        self.participant.barrier.raised.load(Ordering::Relaxed)
    }

    /// Lets the waiting action run. The caller holds no slot.
    #[cold]
    pub fn yield_to_action(&mut self) {
        self.participant.flag.toggle(Ordering::SeqCst);
        self.participant.barrier.wait_until_lowered();
        std::mem::forget(self.participant.enter());
    }
}

impl Drop for BarrierGuard<'_> {
    #[inline]
    fn drop(&mut self) {
        self.participant.flag.toggle(Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
        assert_eq!(
            barrier.attempt(ATTEMPT_WINDOW, &mut || Some(1)).result(),
            None,
            "a worker is inside"
        );
        assert!(!barrier.raised.load(Ordering::SeqCst), "other workers are not blocked meanwhile");
        drop(inside);
        assert_eq!(barrier.attempt(ATTEMPT_WINDOW, &mut || Some(1)).result(), Some(1));
        assert_eq!(
            barrier.attempt(ATTEMPT_WINDOW, &mut || None::<u8>).result(),
            None,
            "the action's own refusal"
        );
    }

    #[test]
    fn the_hold_widens_only_for_a_new_slow_command() {
        let barrier = Arc::new(Barrier::default());
        let (first, second) = (barrier.participant(), barrier.participant());
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_time().build().expect("a runtime");
        let commands = async {
            let running = first.enter();
            tokio::time::sleep(20 * ATTEMPT_WINDOW).await;
            assert!(barrier.holds(Hold::RecentlySlow) && !barrier.holds(Hold::Large));
            let next = second.enter();
            drop(running);
            while !barrier.holds(Hold::Large) {
                tokio::time::sleep(ATTEMPT_WINDOW).await;
            }
            assert!(!barrier.holds(Hold::NotFast));
            drop(next);
            barrier.wait_for_release().await;
        };
        runtime.block_on(async { tokio::join!(commands, barrier.run(|| ())) });
    }

    #[test]
    fn a_long_guard_blocks_actions() {
        let barrier = Arc::new(Barrier::default());
        let worker = barrier.participant();
        let inside = worker.enter();
        let script = barrier.long_guard();
        drop(inside);
        assert_eq!(
            barrier.attempt(ATTEMPT_WINDOW, &mut || Some(1)).result(),
            None,
            "the script is inside"
        );
        drop(worker.enter());
        drop(script);
        assert_eq!(barrier.attempt(ATTEMPT_WINDOW, &mut || Some(1)).result(), Some(1));
    }

    #[test]
    fn a_dropped_participant_does_not_block_actions() {
        let barrier = Arc::new(Barrier::default());
        let participant = barrier.participant();
        std::mem::forget(participant.enter());
        drop(participant);
        assert_eq!(barrier.attempt(ATTEMPT_WINDOW, &mut || Some(())).result(), Some(()));
    }
}
