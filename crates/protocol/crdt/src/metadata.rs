//! The metadata of a node's slots.
//!
//! Each slot's has its own mutex. Whatever reads or changes values also needs the slot's lock in
//! the keyspace. Heartbeats and garbage collection do not, so a busy slot cannot delay them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicIsize, AtomicU32, Ordering};

use parking_lot::Mutex;
use slotward_topology::SlotRanges;
use slotward_types::Slot;

use crate::clock::{Clock, RegionSet, Timestamp, Vector};
use crate::list::Lists;
use crate::name::KeyName;
use crate::note::{Note, ProgressGroups};
use crate::prune::with_last_deletion;
use crate::record::{Head, Record};
use crate::recovery::Recovery;
use crate::shift::Shift;
use crate::store::Store;
use crate::table::{EMPTY, Table};
use crate::write::{Change, Writer};

/// One slot's metadata.
#[derive(Debug, Clone)]
pub struct SlotState {
    /// What the slot knows about each region.
    pub clock: Clock,
    /// Shared with snapshots, and copied if it changes before they have written it.
    pub(crate) table: Option<Arc<Table>>,
    pub(crate) lists: Lists,
    /// No other region has this one's later writes. It is not logged, so it covers all writes that
    /// come from a log.
    pub(crate) sent_at: Timestamp,
    /// Covers the tombstones that were [pruned](crate::prune), here or in a region that this one has merged.
    pub(crate) pruned: Vector,
    /// The part of those that may have been tentative deletions of keys.
    pub(crate) pruned_marks: Vector,
    /// Covers the records that pruning has looked at.
    pub(crate) swept: Vector,
}

impl SlotState {
    fn new(clock: Clock) -> SlotState {
        SlotState {
            clock,
            table: None,
            lists: Lists::default(),
            sent_at: clock.vector.latest(),
            pruned: Vector::default(),
            pruned_marks: Vector::default(),
            swept: Vector::default(),
        }
    }

    pub(crate) fn table(&self) -> &Table {
        self.table.as_deref().unwrap_or(&EMPTY)
    }

    /// A key's head, without what has become stable.
    pub(crate) fn head(&self, key: &KeyName) -> Head {
        let (mut head, _) = self.table().key(key);
        head.collect(self.clock.progress.stable);
        head
    }

    /// The number of recently changed elements, which bounds the work for a delta.
    pub fn changed_elements(&self) -> usize {
        self.table().elements
    }

    /// The slot's share of [`Metadata::bytes`].
    pub fn bytes(&self) -> u64 {
        self.table().bytes() as u64
    }

    /// The slot's share of [`Metadata::held_bytes`].
    fn held_bytes(&self) -> isize {
        self.table().held_bytes(self.clock.is_confirmed()) as isize
    }

    pub(crate) fn edit_table(&mut self, edit: impl FnOnce(&mut Table)) {
        edit(Arc::make_mut(self.table.get_or_insert_default()));
        self.table.take_if(|table| table.is_empty());
    }

    pub(crate) fn insert(&mut self, records: &[Record]) {
        let stable = self.clock.progress.stable;
        self.edit_table(|table| {
            for record in records {
                table.insert(with_last_deletion(table, record, stable));
            }
        });
    }

    fn collect(&mut self, limit: usize) -> usize {
        // A table that a snapshot still needs would have to be copied.
        let Some(table) = self.table.as_mut().and_then(Arc::get_mut) else { return 0 };
        let count = table.collect(&self.clock.vector, self.clock.progress.stable, limit);
        self.table.take_if(|table| table.is_empty());
        count
    }

    /// Whether the key has changed recently.
    pub fn has_records(&self, key: &KeyName) -> bool {
        let (head, mut members) = self.table().key(key);
        head != Default::default() || members.next().is_some()
    }

    /// Whether an increment counts as part of a run that was last extended after `after`.
    #[cfg(feature = "plants")]
    pub fn is_in_run(
        &self,
        key: &KeyName,
        name: &crate::Name,
        version: crate::Version,
        after: Timestamp,
    ) -> bool {
        let element = match name.kind {
            crate::Kind::String => self.table().key(key).0.string,
            _ => self.table().member(key, name).unwrap_or_default(),
        };
        let mut runs = element.runs.iter().filter(|run| run.first.region == version.region);
        runs.any(|run| run.first <= version && version.time <= run.last && run.last > after)
    }
}

/// The metadata of all slots.
#[derive(Debug)]
pub struct Metadata {
    slots: Box<[Mutex<Option<SlotState>>]>,
    /// Changes with a slot's vector and its recovery, so that senders find the changed slots without
    /// locking.
    revisions: Box<[AtomicU32]>,
    /// A copy of [`Clock::is_confirmed`], which links read with each heartbeat.
    confirmed: Box<[AtomicBool]>,
    bytes: AtomicIsize,
    held_bytes: AtomicIsize,
    open_slots: AtomicIsize,
}

impl Default for Metadata {
    fn default() -> Metadata {
        Metadata::new(Slot::COUNT.into())
    }
}

impl Metadata {
    /// Room for the first `slots` slots, none of which has metadata yet.
    pub fn new(slots: usize) -> Metadata {
        Metadata {
            slots: (0..slots).map(|_| Mutex::default()).collect(),
            revisions: (0..slots).map(|_| AtomicU32::default()).collect(),
            confirmed: (0..slots).map(|_| AtomicBool::default()).collect(),
            bytes: AtomicIsize::new(0),
            held_bytes: AtomicIsize::new(0),
            open_slots: AtomicIsize::new(0),
        }
    }

    pub(crate) fn slot_count(&self) -> usize {
        self.slots.len()
    }

    /// Whether no slot has metadata.
    pub fn is_empty(&self) -> bool {
        self.open_slots.load(Ordering::Relaxed) == 0
    }

    /// An estimate of the memory that records use.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed).max(0) as u64
    }

    /// The part of that memory which remembers deletions, and which neither pruning nor eviction frees.
    pub fn held_bytes(&self) -> u64 {
        self.held_bytes.load(Ordering::Relaxed).max(0) as u64
    }

    fn add_held_bytes(&self, growth: isize) {
        if growth != 0 {
            self.held_bytes.fetch_add(growth, Ordering::Relaxed);
        }
    }

    pub(crate) fn revision(&self, slot: Slot) -> u32 {
        self.revisions[slot.index()].load(Ordering::Relaxed)
    }

    /// Call with the slot's mutex held, which makes an atomic addition unnecessary.
    fn bump_revision(&self, slot: Slot) {
        self.revisions[slot.index()].store(self.revision(slot).wrapping_add(1), Ordering::Relaxed);
    }

    pub(crate) fn is_confirmed(&self, slot: Slot) -> bool {
        self.confirmed[slot.index()].load(Ordering::Relaxed)
    }

    /// Call with the slot's mutex held.
    fn on_recovery_step(&self, slot: Slot, is_confirmed: bool) {
        self.confirmed[slot.index()].store(is_confirmed, Ordering::Relaxed);
        self.bump_revision(slot);
    }

    /// Calls `read` if the slot has metadata.
    pub fn read<R>(&self, slot: Slot, read: impl FnOnce(&SlotState) -> R) -> Option<R> {
        self.slots[slot.index()].lock().as_ref().map(read)
    }

    /// The slot's clock, if it has metadata.
    pub fn clock(&self, slot: Slot) -> Option<Clock> {
        self.read(slot, |state| state.clock)
    }

    /// A slot's state, whose writes count as sent from now on. The slot must be locked.
    pub(crate) fn clone_for_delta(&self, slot: Slot) -> Option<SlotState> {
        self.edit(slot, |state| {
            state.sent_at = state.clock.vector.latest();
            state.clone()
        })
    }

    fn edit_clocks(&self, slots: &SlotRanges, mut edit: impl FnMut(Slot, &mut Clock)) {
        for slot in slots.slots() {
            if let Some(SlotState { clock, table, .. }) = &mut *self.slots[slot.index()].lock() {
                let was_confirmed = clock.is_confirmed();
                let before = (clock.floor, was_confirmed);
                edit(slot, clock);
                if before != (clock.floor, clock.is_confirmed()) {
                    self.on_recovery_step(slot, clock.is_confirmed());
                    let table = table.as_deref().unwrap_or(&EMPTY);
                    let held = |is_confirmed| table.held_bytes(is_confirmed) as isize;
                    self.add_held_bytes(held(clock.is_confirmed()) - held(was_confirmed));
                }
            }
        }
    }

    fn edit<R>(&self, slot: Slot, edit: impl FnOnce(&mut SlotState) -> R) -> Option<R> {
        let mut state = self.slots[slot.index()].lock();
        let state = state.as_mut()?;
        let before = state.table().bytes();
        let held_before = state.held_bytes();
        let result = edit(state);
        self.add_held_bytes(state.held_bytes() - held_before);
        let growth = state.table().bytes() as isize - before as isize;
        if growth != 0 {
            self.bytes.fetch_add(growth, Ordering::Relaxed);
        }
        Some(result)
    }

    fn replace(&self, slot: Slot, new: Option<SlotState>) -> Option<SlotState> {
        let bytes =
            |state: &Option<SlotState>| state.as_ref().map_or(0, |it| it.table().bytes() as isize);
        let mut state = self.slots[slot.index()].lock();
        self.bytes.fetch_add(bytes(&new) - bytes(&state), Ordering::Relaxed);
        let held = |state: &Option<SlotState>| state.as_ref().map_or(0, SlotState::held_bytes);
        self.add_held_bytes(held(&new) - held(&state));
        let opened = isize::from(new.is_some()) - isize::from(state.is_some());
        self.open_slots.fetch_add(opened, Ordering::Relaxed);
        self.on_recovery_step(slot, new.as_ref().is_some_and(|it| it.clock.is_confirmed()));
        std::mem::replace(&mut state, new)
    }

    /// Exchanges the contents with those of `other`, as when a snapshot was loaded.
    pub fn swap(&self, other: &Metadata) {
        for slot in Slot::all().take(self.slots.len()) {
            other.replace(slot, self.replace(slot, other.replace(slot, None)));
        }
    }

    /// Records changes to a slot that `store` already has, and returns the notes to log with them.
    /// Returns `None` if the slot must be [opened](Note::Open) first.
    pub fn write<'a>(
        &self,
        slot: Slot,
        store: &dyn Store,
        changes: impl IntoIterator<Item = (&'a KeyName, &'a Change)>,
        now: Timestamp,
    ) -> Option<Vec<Note>> {
        self.edit(slot, |state| {
            self.bump_revision(slot);
            Writer::new(slot, state, store, now).write_all(changes)
        })
    }

    /// Confirms the slots that are intact, and advances those that are confirmed. Returns the
    /// notes to log, which have already taken effect.
    pub fn heartbeat(
        &self,
        slots: &SlotRanges,
        regions: &RegionSet,
        recovery: &mut Recovery,
        now: Timestamp,
    ) -> Vec<Note> {
        let mut confirmed = Vec::new();
        let mut asked_again = Vec::new();
        let mut advanced = ProgressGroups::default();
        // Adjacent slots usually have the same progress, before and after.
        let mut last = None;
        self.edit_clocks(slots, |slot, clock| {
            if !clock.is_confirmed() {
                if recovery.starts_second_round(slot, clock, regions) {
                    // The new floor makes the links ask for new reports.
                    clock.resume(now);
                    asked_again.push(slot);
                }
                if !recovery.is_intact(slot, clock, regions) {
                    return;
                }
                clock.resumed = None;
                confirmed.push(slot);
            }
            recovery.forget(slot);
            match &last {
                Some((before, after)) if *before == clock.progress => clock.progress = *after,
                _ => {
                    let before = clock.progress;
                    clock.progress.heartbeat(clock.identity.region, regions, now);
                    last = Some((before, clock.progress));
                }
            }
            advanced.insert(slot, &clock.progress);
        });
        let mut notes = Vec::new();
        if !asked_again.is_empty() {
            notes.push(Note::Resume(asked_again.into_iter().collect(), now));
        }
        if !confirmed.is_empty() {
            notes.push(Note::Confirm(confirmed.into_iter().collect()));
        }
        notes.extend(Some(advanced.take()).filter(|groups| !groups.is_empty()).map(Note::Advance));
        notes
    }

    /// Rule 29: whether any of these slots has started at a time that is far ahead of `now`, and can
    /// still forget it.
    pub fn has_started_ahead(&self, slots: &SlotRanges, now: Timestamp) -> bool {
        slots
            .slots()
            .any(|slot| self.clock(slot).and_then(|it| Shift::for_clock(&it, now)).is_some())
    }

    /// The notes that make those slots start at `now` instead. No write may be in progress.
    pub fn correct_start(&self, slots: &SlotRanges, now: Timestamp) -> Vec<Note> {
        let Snapshot(states) = self.snapshot(slots);
        let correct = |(slot, state): (Slot, SlotState)| {
            Some((slot, Shift::for_clock(&state.clock, now)?.state(state)))
        };
        Snapshot(states.into_iter().filter_map(correct).collect()).into_notes().collect()
    }

    /// Drops the stable metadata of up to `limit` records, and returns their number.
    pub fn collect(&self, slot: Slot, limit: usize) -> usize {
        self.edit(slot, |state| state.collect(limit)).unwrap_or(0)
    }

    /// The time up to which a [`Note::Prune`] has to look at about this many records in each slot.
    pub fn pruning_horizon(&self, slots: &SlotRanges, records: usize) -> Timestamp {
        let of_slot = |slot| self.read(slot, |state| state.pruning_horizon(records));
        slots.slots().filter_map(of_slot).min().unwrap_or(Timestamp(u64::MAX))
    }

    /// Makes a note take effect.
    pub fn apply(&self, note: &Note) {
        match note {
            Note::Update { slot, vector, stable, records } => {
                self.edit(*slot, |state| {
                    state.clock.vector.merge(vector);
                    state.sent_at = state.clock.vector.latest();
                    state.clock.progress.stable = state.clock.progress.stable.max(*stable);
                    state.insert(records);
                    // This bounds the memory while a long log is replayed.
                    state.collect(2 * records.len());
                    self.bump_revision(*slot);
                });
            }
            Note::Advance(groups) => {
                for (progress, slots) in groups {
                    self.edit_clocks(slots, |_, clock| clock.progress.merge(progress));
                }
            }
            Note::Open(slots, identity, now) => {
                for slot in slots.slots() {
                    if self.clock(slot).is_none_or(|clock| clock.identity != *identity) {
                        let clock = Clock::blank(*identity, *now);
                        self.replace(slot, Some(SlotState::new(clock)));
                    }
                }
            }
            Note::Resume(slots, now) => self.edit_clocks(slots, |_, clock| clock.resume(*now)),
            Note::Confirm(slots) => self.edit_clocks(slots, |_, clock| clock.resumed = None),
            Note::Load(slot, clock) => {
                self.replace(*slot, Some(SlotState::new(**clock)));
            }
            Note::List(slot, key, splices) => {
                self.edit(*slot, |state| state.lists.apply(key, splices));
            }
            Note::Prune(slots, pruning) => {
                for slot in slots.slots() {
                    self.edit(slot, |state| state.prune(pruning));
                }
            }
            Note::Pruned(slot, pruned) => {
                self.edit(*slot, |state| {
                    state.pruned.merge(pruned);
                    state.pruned_marks.merge(pruned);
                });
            }
            Note::Forget(slots) => {
                for slot in slots.slots() {
                    self.replace(slot, None);
                }
            }
        }
    }

    /// Captures these slots without copying their records. No write may be in progress.
    pub fn snapshot(&self, slots: &SlotRanges) -> Snapshot {
        let capture = |slot| self.read(slot, |state| (slot, state.clone()));
        Snapshot(slots.slots().filter_map(capture).collect())
    }
}

/// The metadata of some slots at a point in time.
#[derive(Debug, Default)]
pub struct Snapshot(Vec<(Slot, SlotState)>);

impl Snapshot {
    /// The notes that restore it.
    pub fn into_notes(self) -> impl Iterator<Item = Note> {
        self.0.into_iter().flat_map(|(slot, SlotState { clock, table, lists, pruned, .. })| {
            let updates =
                table.map(|it| Note::updates(slot, &clock, it.records().cloned().collect()));
            [Note::Load(slot, Box::new(clock))]
                .into_iter()
                .chain(updates.into_iter().flatten())
                .chain(lists.notes(slot))
                .chain(
                    (pruned.latest() > clock.progress.stable).then_some(Note::Pruned(slot, pruned)),
                )
        })
    }
}
