//! Both ends of a link, on which a master receives another region's changes to its slots.
//!
//! A link delivers its messages in order, or ends. It lasts no longer than either master's epoch.

use serde::{Deserialize, Serialize};
use slotward_topology::SlotRanges;
use slotward_types::{ReplOffset, Slot, UnixMillis};

use crate::Error;
use crate::clock::{Progress, RegionId, RegionSet, Timestamp, Vector};
use crate::delta::{Delta, Extent};
use crate::list::View;
use crate::merge::{MergeOptions, Merged};
use crate::metadata::{Metadata, SlotState};
use crate::note::Note;
use crate::plant::{Plant, planted};
use crate::prefix::SentStrings;
use crate::recovery::{Recovery, Report};
use crate::store::{Edit, Store};

/// Rule 15: how far another region's timestamps may be ahead of the local clock.
pub const CLOCK_SKEW_MS_MAX: i64 = 5000;

/// Rule 1: whether a message may leave that was built when the log ended at `end`.
pub fn may_send(end: ReplOffset, in_sync_offset: ReplOffset) -> bool {
    end <= in_sync_offset || planted(Plant::SendsUnreplicated)
}

/// Identifies one of a receiver's links.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LinkId(pub u64);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
enum Wanted {
    /// The slot is not confirmed yet. The source may need its report all the same.
    Nothing,
    /// A copy, and the deltas after it.
    Copy,
    Deltas,
}

/// A message to the source: changes of the link's slots.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Subscription {
    serial: u64,
    added: Vec<(Slot, Wanted, Report)>,
    removed: SlotRanges,
}

/// A message from the source.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Batch {
    /// The last subscription that the source had received.
    pub serial: u64,
    /// Those of one slot are in order.
    pub deltas: Vec<Delta>,
    /// Valid after the deltas.
    heartbeats: Vec<(Progress, SlotRanges)>,
    /// Slots whose subscriptions have ended.
    rejected: Vec<Slot>,
}

impl Batch {
    /// Whether there is nothing to send.
    pub fn is_empty(&self) -> bool {
        self.deltas.is_empty() && self.heartbeats.is_empty() && self.rejected.is_empty()
    }

    /// The slots that have a heartbeat.
    pub fn heartbeat_slots(&self) -> SlotRanges {
        let mut all = SlotRanges::new();
        self.heartbeats.iter().for_each(|(_, slots)| all.extend(slots));
        all
    }

    /// Checks rule 15.
    ///
    /// # Errors
    ///
    /// If a timestamp is too far ahead of `now`.
    pub fn check_clock(&self, now: UnixMillis) -> Result<(), Error> {
        let writes = self.deltas.iter().map(|delta| match &delta.extent {
            Extent::Since(_) => delta.vector.latest(),
            Extent::Copy(progress) => delta.vector.latest().max(progress.heard.latest()),
        });
        let heartbeats = self.heartbeats.iter().map(|(progress, _)| progress.heard.latest());
        let ahead = writes.chain(heartbeats).max().unwrap_or_default().millis().0 - now.0;
        if ahead > CLOCK_SKEW_MS_MAX && !planted(Plant::AcceptsAnyClock) {
            return Err(Error::ClockAhead(ahead / 1000));
        }
        Ok(())
    }
}

#[derive(Clone, Copy)]
struct Served {
    wanted: Wanted,
    /// The writes that the receiver has, or will have once the link has delivered them.
    since: Vector,
    /// The slot's floor when the report arrived.
    floor: Timestamp,
    /// The subscription that has brought the report.
    serial: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Visit {
    /// The batch has all there is to send for the slot.
    Done,
    /// Lock the slot, and visit it again with a store. The field is the time of its last write.
    NeedsStore(Timestamp),
}

/// The source's end of a link.
pub struct Sender {
    peer: RegionId,
    slots: Vec<Option<Served>>,
    /// By slot: its revision at the last complete visit.
    revisions: Vec<u32>,
    /// By slot: whether its writes up to that revision have been sent, and it is not known to be due.
    is_current: Vec<bool>,
    batch: Batch,
    batch_bytes: usize,
    sent: SentStrings,
}

impl Sender {
    /// A link to a master of `peer`, without any slots.
    pub fn new(peer: RegionId, metadata: &Metadata) -> Sender {
        Sender {
            peer,
            slots: vec![None; metadata.slot_count()],
            revisions: vec![0; metadata.slot_count()],
            is_current: vec![false; metadata.slot_count()],
            batch: Batch::default(),
            batch_bytes: 0,
            sent: SentStrings::default(),
        }
    }

    /// Handles a subscription. The batch must have been taken.
    pub fn subscribe(
        &mut self,
        subscription: Subscription,
        owned: &SlotRanges,
        metadata: &Metadata,
        recovery: &mut Recovery,
    ) {
        self.batch.serial = subscription.serial;
        for slot in subscription.removed.slots() {
            self.slots[slot.index()] = None;
            self.is_current[slot.index()] = false;
        }
        for (slot, wanted, report) in subscription.added {
            let Some(clock) = metadata.clock(slot).filter(|_| owned.contains(slot)) else {
                self.reject(slot);
                continue;
            };
            recovery.on_report(slot, &clock, self.peer, report);
            let Subscription { serial, .. } = subscription;
            self.slots[slot.index()] =
                Some(Served { wanted, since: report.vector, floor: clock.floor, serial });
            self.revisions[slot.index()] = metadata.revision(slot).wrapping_sub(1);
        }
    }

    /// Ends a slot's subscription, for example because it has moved.
    pub fn reject(&mut self, slot: Slot) {
        self.slots[slot.index()] = None;
        self.is_current[slot.index()] = false;
        self.batch.rejected.push(slot);
    }

    /// The slots that need a visit with a store. If there are none, the batches so far lead to the state
    /// that all slots had when the call began (rule 35).
    ///
    /// They are in the order of their last writes, so that a queue follows its jobs even where the order
    /// is not certain.
    pub fn lacking_slots(
        &mut self,
        metadata: &Metadata,
        is_owned: impl Fn(Slot) -> bool,
    ) -> Vec<Slot> {
        let mut lacking = Vec::new();
        for slot in self.due_slots(metadata) {
            if !is_owned(slot) {
                self.reject(slot);
            } else if let Ok(Visit::NeedsStore(written_at)) = self.visit_once(slot, metadata, None)
            {
                lacking.push((written_at, slot));
            }
        }
        lacking.sort_unstable();
        lacking.into_iter().map(|(_, slot)| slot).collect()
    }

    /// The slots that have changed since their last complete visit.
    fn due_slots(&mut self, metadata: &Metadata) -> Vec<Slot> {
        let mut due = Vec::new();
        for (slot, seen) in Slot::all().zip(&mut self.revisions) {
            let revision = metadata.revision(slot);
            if *seen == revision {
                continue;
            }
            self.is_current[slot.index()] = false;
            match self.slots[slot.index()] {
                Some(_) => due.push(slot),
                None => *seen = revision,
            }
        }
        due
    }

    /// Adds what the receiver lacks of an owned and locked slot to the batch.
    ///
    /// # Errors
    ///
    /// If all keys are due, and the slot has one that cannot be merged.
    pub fn visit(
        &mut self,
        slot: Slot,
        metadata: &Metadata,
        store: &dyn Store,
    ) -> Result<(), Error> {
        self.visit_once(slot, metadata, Some(store)).map(drop)
    }

    /// Only building a delta can fail.
    fn visit_once(
        &mut self,
        slot: Slot,
        metadata: &Metadata,
        store: Option<&dyn Store>,
    ) -> Result<Visit, Error> {
        // Read first, so that a write in between leaves the slot due.
        let revision = metadata.revision(slot);
        let visit_state = |state: &SlotState| self.visit_state(slot, state, store);
        let visit = match store {
            // Building a delta may take long, and heartbeats need the mutex.
            Some(_) => metadata.clone_for_delta(slot).as_ref().map(visit_state),
            None => metadata.read(slot, visit_state),
        };
        let visit = visit.unwrap_or_else(|| {
            self.reject(slot);
            Ok(Visit::Done)
        })?;
        if visit == Visit::Done || planted(Plant::EndsStepEarly) {
            self.revisions[slot.index()] = revision;
        }
        Ok(visit)
    }

    fn visit_state(
        &mut self,
        slot: Slot,
        state: &SlotState,
        store: Option<&dyn Store>,
    ) -> Result<Visit, Error> {
        let clock = &state.clock;
        let Some(served) = &mut self.slots[slot.index()] else { return Ok(Visit::Done) };
        if !clock.is_confirmed() && served.floor != clock.floor {
            // The slot has been with another master since, and needs a new report.
            self.reject(slot);
            return Ok(Visit::Done);
        }
        if !clock.is_confirmed() || served.wanted == Wanted::Nothing {
            return Ok(Visit::Done);
        }
        // The receiver has its own writes.
        served.since[self.peer] = clock.vector[self.peer];
        if served.wanted == Wanted::Copy || !served.since.includes(&clock.vector) {
            let Some(store) = store else { return Ok(Visit::NeedsStore(clock.vector.latest())) };
            let store = &View::new(store, state);
            self.sent.serial = served.serial;
            let delta = if served.wanted == Wanted::Copy {
                state.copy(slot, store, &mut self.sent)?
            } else {
                state.delta(slot, store, served.since, &mut self.sent)?
            };
            served.wanted = Wanted::Deltas;
            served.since = clock.vector;
            self.batch_bytes += delta.bytes();
            self.batch.deltas.push(delta);
        }
        self.is_current[slot.index()] = true;
        Ok(Visit::Done)
    }

    /// Adds a heartbeat to the batch, for the slots whose earlier writes have all been sent. It must
    /// have been made before the last call of [`Sender::lacking_slots`].
    pub fn add_heartbeat(&mut self, groups: &[(Progress, SlotRanges)]) {
        for (progress, slots) in groups {
            let current = slots.slots().filter(|slot| self.is_current[slot.index()]);
            let slots = SlotRanges::from_iter(current);
            self.batch.heartbeats.extend((!slots.is_empty()).then_some((*progress, slots)));
        }
    }

    /// Whether the receiver has subscribed to the slot.
    pub fn serves(&self, slot: Slot) -> bool {
        self.slots[slot.index()].is_some()
    }

    /// Whether the slot's next delta is a copy.
    pub fn is_copy_due(&self, slot: Slot) -> bool {
        self.slots[slot.index()].is_some_and(|served| served.wanted == Wanted::Copy)
    }

    /// Whether the slot's next delta has all keys.
    pub fn are_all_keys_due(&self, slot: Slot, metadata: &Metadata) -> bool {
        let Some(served) = &self.slots[slot.index()] else { return false };
        served.wanted == Wanted::Copy
            || metadata.read(slot, |state| state.pruned_beyond(&served.since)).flatten().is_some()
    }

    /// The size of the deltas in the batch.
    pub fn batch_bytes(&self) -> usize {
        self.batch_bytes
    }

    /// Takes the batch, which may be empty.
    pub fn take_batch(&mut self) -> Batch {
        let next = Batch { serial: self.batch.serial, ..Batch::default() };
        self.batch_bytes = 0;
        std::mem::replace(&mut self.batch, next)
    }
}

#[derive(Clone, Copy)]
struct Subscribed {
    link: LinkId,
    serial: u64,
    wanted: Wanted,
}

/// A master's end of all of its links to one region.
pub struct Receiver {
    peer: RegionId,
    /// Only a slot's newest subscription counts, which keeps its report true (rule 13).
    slots: Vec<Option<Subscribed>>,
    /// By slot: the writes that the other region had at its last heartbeat.
    known: Vec<Vector>,
    serial: u64,
}

impl Receiver {
    /// A receiver without subscriptions.
    pub fn new(peer: RegionId, metadata: &Metadata) -> Receiver {
        let count = metadata.slot_count();
        Receiver {
            peer,
            slots: vec![None; count],
            known: vec![Vector::default(); count],
            serial: 0,
        }
    }

    /// The writes that the other region is known to have in all of these slots.
    pub fn known_writes(&self, slots: &SlotRanges) -> Vector {
        let known = slots.slots().map(|slot| self.known[slot.index()]);
        known.reduce(Vector::intersection).unwrap_or_default()
    }

    /// The message that makes a link carry exactly these owned slots, unless it already does.
    pub fn subscribe(
        &mut self,
        link: LinkId,
        slots: &SlotRanges,
        metadata: &Metadata,
        recovery: &Recovery,
        regions: &RegionSet,
    ) -> Option<Subscription> {
        let serial = self.serial + 1;
        let mut added = Vec::new();
        let mut removed = Vec::new();
        for (slot, current) in Slot::all().zip(&mut self.slots) {
            let is_wanted = slots.contains(slot);
            let is_streaming =
                current.is_some_and(|it| it.link == link && it.wanted == Wanted::Deltas);
            if is_wanted && is_streaming && metadata.is_confirmed(slot) {
                continue;
            }
            let clock = is_wanted.then(|| metadata.clock(slot)).flatten();
            let Some(clock) = clock else {
                removed.extend(current.take_if(|current| current.link == link).map(|_| slot));
                continue;
            };
            let wanted = if clock.is_confirmed() {
                Wanted::Deltas
            } else if recovery.loss(slot, &clock, regions).is_some()
                && recovery.is_source(slot, &clock, self.peer)
            {
                Wanted::Copy
            } else {
                Wanted::Nothing
            };
            if current.is_none_or(|current| current.link != link || current.wanted != wanted) {
                *current = Some(Subscribed { link, serial, wanted });
                added.push((slot, wanted, Report::new(&clock, self.peer)));
            }
        }
        if added.is_empty() && removed.is_empty() {
            return None;
        }
        self.serial = serial;
        Some(Subscription { serial, added, removed: removed.into_iter().collect() })
    }

    /// Whether a batch with this serial number may change the slot.
    pub fn accepts(&self, link: LinkId, serial: u64, slot: Slot) -> bool {
        self.slots[slot.index()].is_some_and(|current| {
            (current.link == link && current.serial <= serial)
                || (current.link != link && planted(Plant::AcceptsOldLink))
        })
    }

    /// Whether deltas of the slot have been requested.
    pub fn is_streaming(&self, slot: Slot) -> bool {
        self.slots[slot.index()].is_some_and(|current| current.wanted == Wanted::Deltas)
    }

    /// Call for each accepted delta. After one that was not applied, the link's later deltas and
    /// heartbeats would claim writes that the slot lacks.
    pub fn on_delta(&mut self, slot: Slot, is_applied: bool) {
        match &mut self.slots[slot.index()] {
            Some(current) if is_applied => current.wanted = Wanted::Deltas,
            current => *current = None,
        }
    }

    /// Handles the rest of a batch after its deltas. Returns a note to apply and log.
    pub fn finish(
        &mut self,
        link: LinkId,
        batch: &Batch,
        owned: &SlotRanges,
        metadata: &Metadata,
    ) -> Option<Note> {
        for slot in &batch.rejected {
            if self.accepts(link, batch.serial, *slot) {
                self.slots[slot.index()] = None;
            }
        }
        let mut groups = Vec::new();
        for (progress, slots) in &batch.heartbeats {
            let is_accepted = |slot: &Slot| {
                self.accepts(link, batch.serial, *slot) && metadata.is_confirmed(*slot)
            };
            let slots: SlotRanges = slots.intersection(owned).slots().filter(is_accepted).collect();
            slots.slots().for_each(|slot| self.known[slot.index()] = progress.heard);
            groups.extend((!slots.is_empty()).then_some((*progress, slots)));
        }
        (!groups.is_empty()).then_some(Note::Advance(groups))
    }

    /// Accepts nothing more from a link. A region may stop counting another only after all of its
    /// links to it are closed (rule 14).
    pub fn close(&mut self, link: LinkId) {
        if !planted(Plant::AcceptsRemovedRegion) {
            for current in &mut self.slots {
                current.take_if(|current| current.link == link);
            }
        }
    }
}

impl Metadata {
    /// Works out what a delta changes, with its slot locked. The caller applies the edits and the
    /// notes together. Returns `None` if the delta does not fit the slot's state. The edits so far must
    /// then be discarded.
    ///
    /// A copy needs the slot's [`Recovery::loss`]. The slot must get no heartbeat until the notes are
    /// applied, because the merge may write.
    ///
    /// # Errors
    ///
    /// If the delta is damaged. Its edits must be discarded too.
    pub fn merge(
        &self,
        delta: &Delta,
        store: &dyn Store,
        loss: Option<Report>,
        options: MergeOptions,
        emit: &mut dyn FnMut(Edit),
    ) -> Result<Option<Merged>, Error> {
        let Some(state) = self.read(delta.slot, SlotState::clone) else { return Ok(None) };
        let store = &View::new(store, &state);
        match (&delta.extent, loss) {
            (Extent::Since(since), _) => state.merge(delta, since, store, options, emit),
            (Extent::Copy(progress), Some(loss)) => {
                state.rebase(delta, progress, &loss, store, options, emit)
            }
            (Extent::Copy(_), None) => Ok(None),
        }
    }
}
