//! Expiry: removes keys and fields whose time has come, as fast as they come.
//!
//! Every worker takes part, in short stretches between which its connections have their turns. Slots are dealt out in
//! blocks to whoever has time, so that none waits for a worker that is busy. How soon a worker looks again depends on
//! how much it has found: hardly more than one of [`KEYS_PER_DEAD`] keys that end should be one that has ended. A
//! stretch removes somewhat more keys than clients have added since the last one: so there are never many, whatever
//! the clients write, and no stretch takes much longer than their writes did.

use std::ops::Range;
use std::rc::Rc;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::{Duration, Instant};

use slotward_keyspace::{Db, DbIndex, ExpiryPolicy, Keyspace, Locked, SlotGuard};
use slotward_types::{Slot, UnixMillis};
use smallvec::SmallVec;

use crate::execution::worker::Worker;
use crate::node::Node;
use crate::node::live::Live;
use crate::platform::clock;
use crate::services::observe::Storm;

/// Between two looks for keys whose time has come, while there are few.
const PERIOD: Duration = Duration::from_millis(100);
/// The same while there are many: the timer knows no shorter time.
const PERIOD_MIN: Duration = Duration::from_millis(1);
/// So many keys that end are there, at least, for each that should be gone.
const KEYS_PER_DEAD: u64 = 100;
/// So few that should be gone are no reason to look more often.
const DEAD_MIN: u64 = 50;
/// At a stretch, before the connections of the worker have a turn, per unit of `active-expire-effort`.
const STRETCH_PER_EFFORT: Duration = Duration::from_micros(100);
/// The same on top of it.
const STRETCH: Duration = Duration::from_micros(100);
/// The longest stretch: it goes on for as long as clients have written more than is removed...
const STRETCH_MAX: Duration = Duration::from_micros(500);
/// ...but may always take as long as they have just had, up to this.
const STRETCH_ALIKE_MAX: Duration = Duration::from_millis(10);
/// Slots that are visited together, so that memory is read for all of them at once.
const TOGETHER: usize = 8;
/// Keys looked at in one slot before its lock is given up.
const KEYS_PER_LOCK: usize = 64;
/// The same where others want the slot, too, so that it took a wait to get it.
const KEYS_PER_WAIT: usize = 512;
/// How long a wait for a slot takes at most; then it is left for the next time.
const WAIT_MAX: Duration = Duration::from_millis(5);
/// Slots that are dealt out together.
const BLOCK: u16 = 256;
const BLOCKS: u16 = Slot::COUNT / BLOCK;

// No slot is left out.
const _: () = assert!(BLOCKS * BLOCK == Slot::COUNT && 65_536 % BLOCKS as u32 == 0);

type SomeSlots = SmallVec<[Slot; TOGETHER]>;

/// Whose turn it is.
#[derive(Debug, Default)]
pub(crate) struct Rota {
    next: AtomicU16,
}

impl Rota {
    /// The slots that have not been looked at for the longest time.
    fn next_block(&self) -> Range<u16> {
        let first = self.next.fetch_add(1, Ordering::Relaxed) % BLOCKS * BLOCK;
        first..first + BLOCK
    }
}

/// Removes what is due for as long as the node runs, on this worker.
pub(crate) async fn run(worker: Rc<Worker>) {
    let (mut pause, mut looked_at, mut debt) = (PERIOD, Instant::now(), Debt::default());
    loop {
        tokio::time::sleep(pause).await;
        if !is_allowed(&worker.node) {
            pause = PERIOD;
            continue;
        }
        debt.grow(&worker.node);
        let removed = Cycle::new(&worker, &mut debt).run().await;
        // Nothing is due any more, whatever was written.
        debt.keys = 0;
        let left = keys_that_end(&worker.node) / worker.node.worker_count() as u64;
        pause = pause_after(looked_at.elapsed(), removed, left);
        looked_at = Instant::now();
    }
}

/// Only a master removes keys: its replicas hear of it from the log.
fn is_allowed(node: &Node) -> bool {
    node.active_expiry.load(Ordering::Relaxed)
        && !node.timers_paused.load(Ordering::Relaxed)
        && node.expiry_policy() == ExpiryPolicy::Delete
        && !node.loading.is_active()
}

fn keys_that_end(node: &Node) -> u64 {
    let keyspace: &Keyspace = node.keyspace;
    let keys: u64 = (0..keyspace.databases()).map(|db| keyspace.volatile_keys(DbIndex(db))).sum();
    keys + keyspace.hashes_with_ending_fields() as u64
}

/// How long to wait when `removed` keys were found in the time since the last look, and so many are left.
fn pause_after(elapsed: Duration, removed: u64, left: u64) -> Duration {
    let bearable = (left / KEYS_PER_DEAD).max(DEAD_MIN);
    let next = elapsed.as_secs_f64() * bearable as f64 / removed.max(1) as f64;
    // Keys end in bursts, so one look that finds nothing does not say much.
    let longest = (2 * elapsed).clamp(PERIOD_MIN, PERIOD);
    Duration::from_secs_f64(next.min(PERIOD.as_secs_f64())).clamp(PERIOD_MIN, longest)
}

/// How many keys a worker removes before its connections have their next turn. Whoever gives keys an end pays for it:
/// where nobody does, what is left from before can take its time.
#[derive(Debug, Default)]
struct Debt {
    keys: u64,
    /// How many keys that end there had ever been when this was last looked at.
    known: u64,
}

impl Debt {
    /// Adds this worker's share of what clients have written since the last look.
    fn grow(&mut self, node: &Node) {
        let expired = node.stats.rare.expired_keys.load(Ordering::Relaxed);
        let known = keys_that_end(node) + expired;
        let new = known.saturating_sub(self.known) / node.worker_count().max(1) as u64;
        // Somewhat more than come, so that there are fewer in the end.
        self.keys += new + new / 4;
        self.known = known;
    }
}

/// One round of a worker through its share of the slots.
struct Cycle<'w> {
    worker: &'w Rc<Worker>,
    live: std::sync::Arc<Live>,
    debt: &'w mut Debt,
    removed: u64,
    /// When the present stretch began.
    begun: Instant,
    stretch: Duration,
    /// How long the present stretch may become.
    longest: Duration,
}

impl<'w> Cycle<'w> {
    fn new(worker: &'w Rc<Worker>, debt: &'w mut Debt) -> Cycle<'w> {
        let live = worker.node.live.load_full();
        let stretch = STRETCH + STRETCH_PER_EFFORT * live.settings.active_expire_effort;
        let longest = STRETCH_MAX;
        Cycle { worker, live, debt, removed: 0, begun: Instant::now(), stretch, longest }
    }

    async fn run(mut self) -> u64 {
        let node = &self.worker.node;
        for _ in 0..usize::from(BLOCKS).div_ceil(node.worker_count().max(1)) {
            // What becomes due meanwhile is for the next time, or this one might never end.
            let (now, mut slots) = (clock::unix_now(), node.expiry.next_block());
            let mut due = SomeSlots::new();
            loop {
                let room = TOGETHER - due.len();
                due.extend(node.keyspace.due_slots(now, slots.clone()).take(room));
                let Some(last) = due.last() else { break };
                slots.start = slots.start.max(last.get() + 1);
                let taken = self.visit(&mut due, now);
                for slot in taken {
                    self.wait_for(slot, now).await;
                }
                if self.is_to_rest() {
                    self.rest().await;
                }
            }
        }
        self.end_stretch();
        self.removed
    }

    /// Removes due keys of these slots and leaves those of them in the list that have more. Returns those that
    /// somebody else holds.
    fn visit(&mut self, slots: &mut SomeSlots, now: UnixMillis) -> SomeSlots {
        let _inside = self.worker.participant.enter();
        let keyspace = self.worker.node.keyspace;
        let (mut held, mut taken) =
            (SmallVec::<[SlotGuard<'_>; TOGETHER]>::new(), SomeSlots::new());
        for slot in slots.drain(..) {
            match keyspace.try_lock(slot) {
                Some(guard) => held.push(guard),
                None => taken.push(slot),
            }
        }
        keyspace.prefetch_due(&held);
        for guard in held {
            let slot = guard.slot();
            if let Some(removed) = expire(self.worker, &self.live, guard, KEYS_PER_LOCK, now) {
                self.count(removed);
                slots.extend(keyspace.is_due(slot, now).then_some(slot));
            }
        }
        taken
    }

    fn count(&mut self, removed: usize) {
        self.removed += removed as u64;
        self.debt.keys = self.debt.keys.saturating_sub(removed as u64);
    }

    /// Takes its turn where others queue for the slot: it would never be found free.
    async fn wait_for(&mut self, slot: Slot, now: UnixMillis) {
        self.end_stretch();
        let held = tokio::time::timeout(WAIT_MAX, self.worker.lock(slot)).await;
        self.begun = Instant::now();
        if let Ok((_inside, guard)) = held
            && let Some(removed) = expire(self.worker, &self.live, guard, KEYS_PER_WAIT, now)
        {
            self.count(removed);
        }
    }

    fn is_to_rest(&self) -> bool {
        let elapsed = self.begun.elapsed();
        elapsed > self.stretch && (self.debt.keys == 0 || elapsed > self.longest)
    }

    /// Lets the connections of the worker have their turns.
    async fn rest(&mut self) {
        self.worker.node.stats.rare.expiry_cut_short.fetch_add(1, Ordering::Relaxed);
        self.end_stretch();
        // A time in which the worker had no processor was nobody's turn, and clients have waited for it already.
        let rested = clock::thread_time();
        self.worker.give_way().await;
        self.begun = Instant::now();
        self.longest = (clock::thread_time() - rested).clamp(STRETCH_MAX, STRETCH_ALIKE_MAX);
        self.debt.grow(&self.worker.node);
    }

    fn end_stretch(&self) {
        let (took, settings) = (self.begun.elapsed(), &self.live.settings);
        self.worker.stats.expiry_micros.add(took.as_micros() as u64);
        self.worker.node.observe.note_piece(settings, Storm::Expiry, took);
    }
}

/// Removes keys of a slot that were due then, looking at about so many. Returns how many it has removed; `None` if
/// nothing may be removed there at the moment. The caller is inside the barrier.
fn expire(
    worker: &Worker,
    live: &Live,
    guard: SlotGuard<'static>,
    budget: usize,
    now: UnixMillis,
) -> Option<usize> {
    let (node, slot) = (&worker.node, guard.slot());
    // The owner says when a key ends; a copy of it may be about to get another end.
    if node.expiry_policy() != ExpiryPolicy::Delete || node.moves.hides(slot) {
        return None;
    }
    let (mut locked, is_told) = (Locked::from(guard), node.tells_of_expiry());
    let (policy, limits) = (ExpiryPolicy::Delete, &live.data.limits);
    let mut db = Db::new(node.keyspace, &mut locked, DbIndex(0), now, policy, limits);
    if is_told {
        db.expire_due(slot, budget);
        return Some(node.propagate_expired(&mut db));
    }
    db.forget_expired();
    let (removed, hashes) = (db.expire_due(slot, budget), db.take_expired_fields());
    let fields: usize = hashes.iter().map(|hash| hash.fields.len()).sum();
    Some(node.count_expired(removed - fields, &hashes))
}

/// What came of an attempt to make room by removing what is due.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Room {
    /// There is room, or there will be: more is due than could be removed now.
    Made,
    /// Nothing is due any more.
    Lacking,
}

/// Removes what is due until there is room, for no longer than `patience`. The caller is inside the barrier.
pub(crate) fn make_room(worker: &Worker, live: &Live, patience: Option<Duration>) -> Room {
    let (node, now) = (&worker.node, clock::unix_now());
    if !node.active_expiry.load(Ordering::Relaxed) || worker.nothing_due.get() == now {
        return Room::Lacking;
    }
    let (begun, mut is_taken) = (Instant::now(), false);
    for _ in 0..BLOCKS {
        let mut slots = node.expiry.next_block();
        while let Some(slot) = node.keyspace.next_due_slot(now, slots.clone()) {
            let held = node.keyspace.try_lock(slot);
            is_taken |= held.is_none();
            let removed = held.and_then(|guard| expire(worker, live, guard, KEYS_PER_LOCK, now));
            if removed.is_none() {
                slots.start = slot.get() + 1;
            }
            if node.memory_estimate() <= live.settings.maxmemory
                || patience.is_some_and(|patience| begun.elapsed() > patience)
            {
                return Room::Made;
            }
        }
    }
    // Who holds a slot gives it up in a moment, unless it is a script that takes long.
    if is_taken && !node.barrier.has_long_stays() {
        return Room::Made;
    }
    worker.nothing_due.set(now);
    Room::Lacking
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_more_is_due_the_sooner_it_is_looked_for() {
        let ms = Duration::from_millis;
        for (why, elapsed, removed, left, want) in [
            ("nothing is due", ms(10), 0, 1_000_000, ms(20)),
            ("nor was it before", ms(90), 0, 1_000_000, ms(100)),
            ("few keys", ms(100), 50, 0, ms(100)),
            ("one in ten", ms(100), 100_000, 1_000_000, ms(10)),
            ("as it should be", ms(5), 1_000, 100_000, ms(5)),
            ("fewer", ms(5), 625, 100_000, ms(8)),
            ("everything at once", ms(100), 1_000_000, 0, ms(1)),
        ] {
            let next = pause_after(elapsed, removed, left);
            assert!(next.abs_diff(want) < Duration::from_micros(10), "{why}: {next:?}");
        }
    }

    #[test]
    fn every_slot_has_its_turn() {
        let rota = Rota { next: AtomicU16::new(u16::MAX - 5) };
        let mut seen: Vec<u16> = (0..BLOCKS).flat_map(|_| rota.next_block()).collect();
        seen.sort_unstable();
        assert!(seen.into_iter().eq(0..Slot::COUNT));
    }
}
