//! Merges the deltas of many slots, on several threads if there are enough.
//!
//! All slots are locked first. Where [order](super::source) matters, they stay locked until one
//! transaction of the log has all changes, so that neither a client nor a replica sees a part.

use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use parking_lot::Mutex;
use slotward_crdt::{Delta, LinkId, SlotState, Store};
use slotward_engine::apply::Applier;
use slotward_engine::worker::Worker;
use slotward_keyspace::Locked;
use slotward_runtime::threads;
use slotward_storage::rollback;
use slotward_topology::SlotRanges;
use slotward_types::Slot;
use tokio::sync::Notify;
use tokio::task::yield_now;

use super::room::Room;
use super::session::{Peer, Session};
use super::slot_access::{self, Hold, SHORT_BYTES_MAX, SHORT_SLOTS_MAX, lock_all};
use super::slot_merge::{Outcome, SlotMerge, Unlogged};

/// The number of slots that a thread takes at a time.
const SLOTS_PER_CLAIM: usize = 64;
/// The bytes of deltas per thread at which waking it pays off.
const BYTES_PER_THREAD: usize = 32 << 10;

/// By slot: deltas in their order, each with the serial number of its batch.
type Deltas = BTreeMap<Slot, Vec<(u64, Delta)>>;

/// The merges that threads claim as they become free, so that a busy worker delays nothing.
struct Work {
    room: Room,
    is_one_step: bool,
    unclaimed: Mutex<Vec<SlotMerge>>,
    slots_per_claim: usize,
    done: Mutex<Vec<SlotMerge>>,
    on_done: Notify,
}

impl Work {
    /// Merges the small deltas of some slots. Returns `false` if none were left.
    async fn run_next(&self, worker: &Rc<Worker>) -> bool {
        let mut claimed = {
            let mut unclaimed = self.unclaimed.lock();
            let rest = unclaimed.len().saturating_sub(self.slots_per_claim);
            unclaimed.split_off(rest)
        };
        if claimed.is_empty() {
            return false;
        }
        let mut applier = Applier::new(worker);
        for merge in &mut claimed {
            merge.run(&mut applier, self.room, false).await;
            if !self.is_one_step {
                merge.log_alone(&applier);
            }
        }
        self.done.lock().append(&mut claimed);
        self.on_done.notify_one();
        true
    }

    /// Asks workers to help.
    fn recruit(self: &Arc<Self>, worker: &Worker, helpers: usize) {
        static NEXT_WORKER: AtomicUsize = AtomicUsize::new(0);
        let first = NEXT_WORKER.fetch_add(helpers, Ordering::Relaxed);
        for index in 0..helpers {
            let work = self.clone();
            worker.node.spawn_on(first.wrapping_add(index), move |worker| async move {
                while work.run_next(&worker).await {
                    yield_now().await;
                }
            });
        }
    }
}

/// Keeps slots out of heartbeats and reports while it lives.
struct Busy<'s>(&'s Session, SlotRanges);

impl<'s> Busy<'s> {
    fn new<'m>(session: &'s Session, merges: impl Iterator<Item = &'m SlotMerge>) -> Busy<'s> {
        let slots: SlotRanges = merges.map(|merge| merge.slot).collect();
        session.busy.borrow_mut().push(slots.clone());
        Busy(session, slots)
    }
}

impl Drop for Busy<'_> {
    fn drop(&mut self) {
        let mut busy = self.0.busy.borrow_mut();
        if let Some(index) = busy.iter().position(|slots| *slots == self.1) {
            busy.swap_remove(index);
        }
    }
}

impl Session {
    /// Merges the deltas that are still accepted once their slots are locked.
    pub(super) async fn merge(
        &self,
        peer: &Peer,
        link: LinkId,
        deltas: impl Iterator<Item = (u64, Delta)>,
        is_one_step: bool,
    ) -> anyhow::Result<()> {
        let node = &self.node;
        let mut by_slot = Deltas::new();
        for (serial, delta) in deltas {
            if delta.is_copy() && peer.receiver.borrow().accepts(link, serial, delta.slot) {
                self.save_earlier_keys(delta.slot).await?;
            }
            by_slot.entry(delta.slot).or_default().push((serial, delta));
        }
        if by_slot.is_empty() {
            return Ok(());
        }
        self.wait_for_sweep().await;
        let room = Room::make(&self.worker, is_one_step).await;
        let (turn, mut hold, locked) = loop {
            // One long hold after another would keep a barrier action from ever running.
            self.wait_until(|| self.is_writable() && !node.barrier.has_pending_action()).await?;
            let turn = self.merging.lock().await;
            let locked = lock_all(&self.worker, || by_slot.keys().copied().collect()).await;
            if let Some((hold, locked)) = locked.filter(|_| self.is_writable()) {
                break (turn, hold, locked);
            }
        };

        let mut merges = self.accept(peer, link, by_slot, locked);
        let all = Busy::new(self, merges.iter());
        if is_one_step && self.lacks_prefix(&mut merges, &mut hold).await? {
            // Later steps build on this one, so all slots must be subscribed again.
            let mut receiver = peer.receiver.borrow_mut();
            for slot in Slot::all() {
                if receiver.accepts(link, u64::MAX, slot) {
                    receiver.on_delta(slot, false);
                }
            }
            return Ok(());
        }
        let mut merges = self.merge_small(merges, room, is_one_step, &mut hold).await;
        // A large delta holds up only its own slot, unless the others must wait for it anyway.
        let is_pending = |merge: &SlotMerge| matches!(merge.outcome, Outcome::Pending);
        let _large = Busy::new(self, merges.iter().filter(|merge| is_pending(merge)));
        let _kept = is_one_step.then_some((all, turn));

        let mut applier = Applier::new(&self.worker);
        for merge in merges.iter_mut().filter(|merge| is_pending(merge)) {
            hold.make_long();
            merge.run(&mut applier, room, true).await;
            if !is_one_step {
                merge.log_alone(&applier);
            }
        }
        if is_one_step {
            log_together(&applier, &mut merges);
        }
        node.replication.wake();
        self.report(peer, link, merges)
    }

    /// Pairs the locked slots with their deltas.
    fn accept(
        &self,
        peer: &Peer,
        link: LinkId,
        deltas: Deltas,
        locked: Locked<'static>,
    ) -> Vec<SlotMerge> {
        let receiver = peer.receiver.borrow();
        let mut merges = Vec::new();
        for ((slot, mut deltas), guard) in deltas.into_iter().zip(locked.into_guards()) {
            deltas.retain(|(serial, _)| receiver.accepts(link, *serial, slot));
            let Some((_, first)) = deltas.first() else { continue };
            let clock = first.is_copy().then(|| self.metadata().clock(slot)).flatten();
            merges.push(SlotMerge {
                slot,
                locked: guard.into(),
                deltas: deltas.into_iter().map(|(_, it)| Arc::new(it)).collect::<VecDeque<_>>(),
                loss: clock.and_then(|it| self.recovery.borrow().loss(slot, &it, &self.regions)),
                unlogged: Unlogged::default(),
                outcome: Outcome::Pending,
            });
        }
        drop(receiver);
        for moved in merges.extract_if(.., |merge| !self.node.owns(merge.slot)) {
            peer.receiver.borrow_mut().on_delta(moved.slot, false);
        }
        merges
    }

    /// Whether a delta omits the start of a string that this node lacks, as after an eviction. Such
    /// a delta is refused, because the rest would be appended to another value.
    async fn lacks_prefix(
        &self,
        merges: &mut [SlotMerge],
        hold: &mut Hold<'_>,
    ) -> anyhow::Result<bool> {
        for merge in merges.iter_mut().filter(|it| it.deltas.iter().any(|it| it.has_prefixes())) {
            let deltas = merge.deltas.clone();
            let is_large = deltas.iter().map(|it| it.bytes()).sum::<usize>() > SHORT_BYTES_MAX;
            if is_large {
                hold.make_long();
            }
            let (is_lacking, _) =
                slot_access::read(&self.node, &mut merge.locked, is_large, move |_, store| {
                    Delta::lack_prefix(deltas.iter().map(Arc::as_ref), store)
                })
                .await?;
            if is_lacking? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Merges all but the large deltas. Returns the merges by slot.
    async fn merge_small(
        &self,
        merges: Vec<SlotMerge>,
        room: Room,
        is_one_step: bool,
        hold: &mut Hold<'_>,
    ) -> Vec<SlotMerge> {
        let count = merges.len();
        let bytes: usize = merges.iter().flat_map(|it| &it.deltas).map(|it| it.bytes()).sum();
        let available = (self.node.worker_count() + 1).min(threads::cores());
        let threads = (bytes / BYTES_PER_THREAD).min(available).min(count).max(1);
        if threads > 1 || count > SHORT_SLOTS_MAX || bytes > SHORT_BYTES_MAX {
            hold.make_long();
        }
        let work = Arc::new(Work {
            room,
            is_one_step,
            unclaimed: Mutex::new(merges),
            slots_per_claim: (count * BYTES_PER_THREAD / bytes.max(1)).clamp(1, SLOTS_PER_CLAIM),
            done: Mutex::default(),
            on_done: Notify::new(),
        });
        work.recruit(&self.worker, threads - 1);
        while work.run_next(&self.worker).await {
            if hold.is_long() {
                yield_now().await;
            }
        }
        // At shutdown a worker may drop its slots. The merge then never completes, and its hold keeps
        // snapshots from seeing a part of it.
        while work.done.lock().len() < count {
            work.on_done.notified().await;
        }
        let mut merges = std::mem::take(&mut *work.done.lock());
        merges.sort_unstable_by_key(|merge| merge.slot);
        merges
    }

    /// Tells the link what has become of each slot. Returns the first error.
    fn report(&self, peer: &Peer, link: LinkId, merges: Vec<SlotMerge>) -> anyhow::Result<()> {
        let mut receiver = peer.receiver.borrow_mut();
        let mut stopped = self.stopped.borrow_mut();
        let mut result = Ok(());
        for SlotMerge { slot, outcome, .. } in merges {
            if receiver.accepts(link, u64::MAX, slot) {
                receiver.on_delta(slot, matches!(outcome, Outcome::Applied));
            }
            match outcome {
                Outcome::Applied => _ = stopped.remove(&slot),
                Outcome::OutOfMemory => _ = stopped.insert(slot, Instant::now()),
                Outcome::Failed(error) => result = result.and(Err(error)),
                Outcome::Pending | Outcome::Refused => {}
            }
        }
        result
    }

    /// Before a blank slot's first copy, saves keys that predate the membership to a rollback file.
    /// The other region may never have had them.
    async fn save_earlier_keys(&self, slot: Slot) -> anyhow::Result<()> {
        let metadata = self.metadata();
        let is_blank = |slot: &Slot| metadata.clock(*slot).is_some_and(|clock| clock.is_blank());
        let mut saved = self.saved.lock().await;
        if !is_blank(&slot) || saved.contains(slot) {
            return Ok(());
        }
        let (has_earlier_keys, _) = {
            let (barrier, guard) = self.worker.lock(slot).await;
            let mut hold = Hold::new(&self.node, barrier);
            let mut locked = Locked::from(guard);
            let is_large = slot_access::is_large(&self.node, &mut locked, slot, true);
            if is_large {
                hold.make_long();
            }
            let state = metadata.read(slot, SlotState::clone);
            slot_access::read(&self.node, &mut locked, is_large, move |_, store| {
                state.map(|state| !store.keys(slot).iter().all(|key| state.has_records(key)))
            })
            .await?
        };
        if has_earlier_keys == Some(true) {
            let slots: SlotRanges = self.owned_slots().slots().filter(is_blank).collect();
            rollback::save_replaced_slots(&self.node, &slots).await?;
            saved.extend(&slots);
        }
        Ok(())
    }
}

/// Logs all merges as one transaction, and releases their slots.
fn log_together(applier: &Applier<'_>, merges: &mut [SlotMerge]) {
    let mut all = Unlogged::default();
    let mut guards = Vec::new();
    for merge in merges {
        all.append(std::mem::take(&mut merge.unlogged));
        guards.extend(std::mem::take(&mut merge.locked).into_guards());
    }
    all.log(applier, &mut Locked::from_iter(guards));
}
