//! A follower's master: decides for each slot whether to subscribe, apply, copy or stop.
//!
//! **Invariant:** data that the primary lacks is replaced only after it was saved to a rollback
//! file (rule 11). Slots without a position are exempt: they are new to the pair, or half written.

use std::collections::BTreeMap;
use std::sync::Arc;

use slotward_topology::SlotRanges;
use slotward_types::{Millis, Slot};

use crate::block::Entry;
use crate::lineage::{Era, Position};
use crate::message::{Lineages, Subscription, ToSource};
use crate::plant::{Plant, planted};
use crate::positions::SlotPositions;
use crate::record::Record;
use crate::region::Resync;
use crate::sender::Backfill;
use crate::status::Progress;

/// The time after which a stopped slot is tried again.
const RETRY_DELAY: Millis = Millis(2000);
pub(crate) const DIVERGED: &str = "the primary lacks writes that this region has: keep them with 'slotward cluster switch --force', or discard them with 'slotward cluster follow --replace'";
/// The start of the reason for which diverged slots stop if their rollback file cannot be written.
pub const UNSAVED: &str = "cannot save the writes that the primary lacks";

/// Identifies a connection to a source master. Never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct LinkId(pub u64);

/// Identifies one uninterrupted ownership of a slot by this master.
///
/// A slot that leaves and returns has advanced on another master meanwhile. Units that were
/// requested before it left would be checked against an outdated count (rule 4).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Tenure(pub u32);

impl Tenure {
    /// Rule 4: whether the slot, whose tenure is now `current`, has stayed here.
    fn lasts(self, current: Option<Tenure>) -> bool {
        current.is_some_and(|current| current == self || planted(Plant::SubscriptionOutlivesSlot))
    }
}

/// The source sent a unit out of order. The link must be closed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the primary sent unit {count} of slot {slot} out of order")]
pub struct UnexpectedUnit {
    slot: Slot,
    count: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Idle,
    Requested { link: LinkId, serial: u64 },
    Streaming(LinkId),
    NeedsCopy,
    Copying,
    StoppedUntil(Millis),
}

#[derive(Debug)]
struct SlotState {
    tenure: Tenure,
    phase: Phase,
    /// While subscribed: the count of the last unit, and the era that the next would be counted in.
    count: u64,
    next_era: Era,
    /// The slot has all writes that the primary acknowledged before this time.
    fresh_as_of: Option<Millis>,
    /// The position at which the slot's data went to a rollback file. Any copy may replace that data.
    saved_at: Option<Position>,
    /// The reason for the last stop, until the slot has caught up again.
    problem: Option<Arc<str>>,
}

/// The fields of [`crate::ToFollower::Subscribed`].
#[derive(Debug, Clone, Copy)]
pub struct SubscriptionReply<'r> {
    /// The serial number of the subscription that this answers.
    pub serial: u64,
    /// The slots whose units follow.
    pub accepted: &'r SlotRanges,
    /// The source's lineages that do not include the follower's position.
    pub diverged: &'r Lineages,
}

/// Slots to replace with a copy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CopyJob(BTreeMap<Slot, Tenure>);

impl CopyJob {
    /// Whether the copy may still change this slot. Check under the slot's lock.
    pub fn covers(&self, slot: Slot, tenure: Option<Tenure>) -> bool {
        self.0.get(&slot).is_some_and(|own| own.lasts(tenure))
    }

    /// The slots that the copy may still change.
    pub fn slots(&self, tenure: impl Fn(Slot) -> Option<Tenure>) -> SlotRanges {
        self.0.keys().copied().filter(|slot| self.covers(*slot, tenure(*slot))).collect()
    }
}

/// Data that the primary lacks. Save it to a rollback file, then call [`Receiver::on_saved`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Divergence {
    /// The affected slots.
    pub job: CopyJob,
    /// The units after the last common one.
    pub surplus: Backfill,
    /// The slots without a common unit.
    pub unrelated: SlotRanges,
}

/// A summary that exists while all slots stream, so that probes cost no scan of the slots.
#[derive(Debug, Default)]
struct Steady {
    slots: usize,
    /// The latest answer for all slots of each link.
    answers: BTreeMap<LinkId, Millis>,
}

impl Steady {
    fn of(slots: &[Option<SlotState>]) -> Option<Steady> {
        let mut steady = Steady::default();
        for state in slots.iter().flatten() {
            let (Phase::Streaming(link), Some(as_of), None) =
                (state.phase, state.fresh_as_of, &state.problem)
            else {
                return None;
            };
            let oldest = steady.answers.entry(link).or_insert(as_of);
            *oldest = as_of.min(*oldest);
            steady.slots += 1;
        }
        Some(steady)
    }

    fn fresh_as_of(&self, state: &SlotState) -> Option<Millis> {
        let Phase::Streaming(link) = state.phase else { return None };
        self.answers.get(&link).copied()
    }
}

/// The state of a follower's master, for one epoch.
#[derive(Debug, Default)]
pub struct Receiver {
    slots: Vec<Option<SlotState>>,
    serial: u64,
    unsubscriptions: BTreeMap<LinkId, SlotRanges>,
    steady: Option<Steady>,
}

impl Receiver {
    /// Call before changing a slot's phase.
    fn leave_steady(&mut self) {
        if let Some(steady) = self.steady.take() {
            for state in self.slots.iter_mut().flatten() {
                state.fresh_as_of = steady.fresh_as_of(state);
            }
        }
    }

    fn get(&mut self, slot: Slot) -> Option<&mut SlotState> {
        self.leave_steady();
        self.slots.get_mut(slot.index())?.as_mut()
    }

    fn each(&mut self) -> impl Iterator<Item = (Slot, &mut SlotState)> {
        self.leave_steady();
        Slot::all().zip(&mut self.slots).filter_map(|(slot, state)| Some((slot, state.as_mut()?)))
    }

    fn unsubscribe(&mut self, slot: Slot) {
        if let Some(Phase::Requested { link, .. } | Phase::Streaming(link)) =
            self.get(slot).map(|state| state.phase)
        {
            self.unsubscriptions.entry(link).or_default().insert(slot);
        }
    }

    /// Updates the ownership of the slots in `all`. Slots that arrive or return start afresh.
    pub fn on_ownership(
        &mut self,
        all: &SlotRanges,
        mut tenure: impl FnMut(Slot) -> Option<Tenure>,
    ) {
        for slot in all.slots() {
            let current = tenure(slot);
            let state = self.slots.get(slot.index()).and_then(Option::as_ref);
            if state.map_or(current.is_none(), |state| state.tenure.lasts(current)) {
                continue;
            }
            self.unsubscribe(slot);
            self.slots.resize_with(self.slots.len().max(slot.index() + 1), || None);
            self.slots[slot.index()] = current.map(|tenure| SlotState {
                tenure,
                phase: Phase::Idle,
                // Both are set from the lineage when the slot is requested.
                count: 0,
                next_era: Era(0),
                fresh_as_of: None,
                saved_at: None,
                problem: None,
            });
        }
    }

    /// Returns the requests to send on a link whose source owns `slots`. `positions` must be current.
    pub fn requests(
        &mut self,
        now: Millis,
        link: LinkId,
        slots: &SlotRanges,
        positions: &SlotPositions,
    ) -> Vec<ToSource> {
        if self.steady.is_some() && !self.unsubscriptions.contains_key(&link) {
            return Vec::new();
        }
        self.serial += 1;
        let serial = self.serial;
        let mut requested = Vec::new();
        for slot in slots.slots() {
            let Some(state) = self.get(slot) else { continue };
            let is_due = match state.phase {
                Phase::Idle => true,
                Phase::StoppedUntil(retry_at) => retry_at <= now,
                _ => false,
            };
            if !is_due {
                continue;
            }
            match positions.get(slot) {
                Some(lineage) if state.saved_at != Some(lineage.position()) => {
                    state.phase = Phase::Requested { link, serial };
                    state.count = lineage.position().count;
                    state.next_era = lineage.next_era;
                    requested.push((slot, lineage.position()));
                }
                // There is no position to continue from, or it is known to have diverged.
                _ => state.phase = Phase::NeedsCopy,
            }
        }
        let mut requests = Vec::new();
        // A slot may be in both requests. In the other order, its new subscription would end at
        // once.
        if let Some(slots) = self.unsubscriptions.remove(&link) {
            requests.push(ToSource::Unsubscribe(slots));
        }
        if !requested.is_empty() {
            requests.push(ToSource::Subscribe(Subscription { serial, positions: requested }));
        }
        requests
    }

    /// Handles [`crate::ToFollower::Subscribed`]. Diverged slots stop unless `resync` allows
    /// replacing them (rule 11).
    pub fn on_subscribed(
        &mut self,
        now: Millis,
        link: LinkId,
        reply: SubscriptionReply<'_>,
        resync: Resync,
        positions: &SlotPositions,
    ) -> Option<Divergence> {
        let SubscriptionReply { serial, accepted, diverged } = reply;
        let resync = if planted(Plant::ReplacesDiverged) { Resync::Replace } else { resync };
        let mut found = Divergence {
            job: CopyJob(BTreeMap::new()),
            surplus: Backfill::default(),
            unrelated: SlotRanges::new(),
        };
        let mut stopped = SlotRanges::new();
        // Rule 4: the units after an older reply continue from an older position.
        let is_reply = |phase: Phase| match phase {
            Phase::Requested { link: asked, serial: newest } => {
                asked == link && (newest == serial || planted(Plant::AcceptsOldSubscription))
            }
            _ => false,
        };
        for (slot, state) in self.each().filter(|(_, state)| is_reply(state.phase)) {
            state.phase =
                if accepted.contains(slot) { Phase::Streaming(link) } else { Phase::Idle };
            let Some((theirs, ours)) = diverged.get(&slot).zip(positions.get(slot)) else {
                continue;
            };
            match (ours.common_count(theirs), resync) {
                // The units after the last common one are the lost writes.
                (Some(count), Resync::Rewind | Resync::Replace) => {
                    found.surplus.add(slot, count, ours)
                }
                (None, Resync::Replace) => found.unrelated.insert(slot),
                // Nobody has chosen the primary's data over this region's. The primary may have
                // restarted empty, and then this is the only copy.
                _ => {
                    stopped.insert(slot);
                    continue;
                }
            }
            // No copy starts in this phase. `on_saved` schedules it once the data is safe.
            state.phase = Phase::Copying;
            found.job.0.insert(slot, state.tenure);
        }
        self.stop(now, &stopped, DIVERGED);
        (!found.job.0.is_empty()).then_some(found)
    }

    /// Whether to apply a unit. Check under the slot's lock.
    ///
    /// # Errors
    /// If the unit does not follow the last one.
    pub fn accepts(
        &self,
        link: LinkId,
        entry: &Entry<'_>,
        tenure: Option<Tenure>,
    ) -> Result<bool, UnexpectedUnit> {
        let Some(Some(state)) = self.slots.get(entry.slot.index()) else { return Ok(false) };
        // Rule 4: units may still be in flight for a subscription that has ended. Dropping them is
        // safe, because the next subscription starts from the slot's position.
        if state.phase != Phase::Streaming(link) || !state.tenure.lasts(tenure) {
            return Ok(false);
        }
        // Rules 2 and 3: commands such as `INCR` can be neither repeated nor skipped.
        if !entry.position.follows(state.count) {
            return Err(UnexpectedUnit { slot: entry.slot, count: entry.position.count });
        }
        Ok(true)
    }

    /// Notes that an accepted unit was applied. Returns a record to log before it (rule 10).
    ///
    /// This region derives positions from its own log. Without the record it would count the unit
    /// in the previous era, and its position would be in no lineage of the primary.
    pub fn on_applied(&mut self, entry: &Entry<'_>) -> Option<Record> {
        let state = self.slots.get_mut(entry.slot.index())?.as_mut()?;
        let era = entry.position.era;
        state.count = entry.position.count;
        let previous_era = std::mem::replace(&mut state.next_era, era);
        if previous_era == era || planted(Plant::ForgetsEras) {
            return None;
        }
        Some(Record::Era(SlotRanges::from_iter([entry.slot]), era))
    }

    fn end_streams(&mut self, link: LinkId, slots: &SlotRanges, next: Phase) {
        let ended = self
            .each()
            .filter(|(slot, state)| state.phase == Phase::Streaming(link) && slots.contains(*slot));
        ended.for_each(|(_, state)| state.phase = next);
    }

    /// Handles [`crate::ToFollower::Missing`].
    pub fn on_missing(&mut self, link: LinkId, slots: &SlotRanges) {
        self.end_streams(link, slots, Phase::NeedsCopy);
    }

    /// Handles [`crate::ToFollower::Moved`].
    pub fn on_moved(&mut self, link: LinkId, slots: &SlotRanges) {
        self.end_streams(link, slots, Phase::Idle);
    }

    /// Handles [`crate::ToFollower::Answer`]. Ownership must be current.
    pub fn on_answer(&mut self, link: LinkId, sent: Millis) {
        if let Some(steady) = &mut self.steady {
            steady.answers.entry(link).and_modify(|as_of| *as_of = sent);
            return;
        }
        for state in self.slots.iter_mut().flatten() {
            // Rule 14: the answer says nothing about slots on other links, or in a copy.
            if state.phase == Phase::Streaming(link) || planted(Plant::AnswerCoversAllSlots) {
                state.fresh_as_of = Some(sent);
                state.problem = None;
            }
        }
        self.steady = Steady::of(&self.slots);
    }

    /// Releases the slots of a closed link. Its remaining messages are ignored.
    pub fn on_link_closed(&mut self, link: LinkId) {
        self.unsubscriptions.remove(&link);
        for (_, state) in self.each() {
            if matches!(state.phase, Phase::Requested { link: own, .. } | Phase::Streaming(own) if own == link)
            {
                state.phase = Phase::Idle;
            }
        }
    }

    /// Stops slots for a while. They keep their data.
    pub fn stop(&mut self, now: Millis, slots: &SlotRanges, why: &str) {
        let why = Arc::<str>::from(why);
        for slot in slots.slots() {
            self.unsubscribe(slot);
            if let Some(state) = self.get(slot) {
                state.phase = Phase::StoppedUntil(now + RETRY_DELAY);
                state.problem = Some(why.clone());
            }
        }
    }

    /// Takes up to `max` of these slots that need a copy.
    pub fn next_copy(&mut self, slots: &SlotRanges, max: usize) -> Option<CopyJob> {
        if self.steady.is_some() {
            return None;
        }
        let due = self
            .each()
            .filter(|(slot, state)| state.phase == Phase::NeedsCopy && slots.contains(*slot));
        let job: BTreeMap<_, _> = due
            .take(max)
            .map(|(slot, state)| {
                state.phase = Phase::Copying;
                (slot, state.tenure)
            })
            .collect();
        (!job.is_empty()).then_some(CopyJob(job))
    }

    fn end_job(&mut self, job: &CopyJob, next: Phase) {
        let ended = self.each().filter(|(slot, state)| {
            state.phase == Phase::Copying && job.covers(*slot, Some(state.tenure))
        });
        ended.for_each(|(_, state)| state.phase = next);
    }

    /// Schedules the copy of diverged slots whose data is saved.
    pub fn on_saved(&mut self, job: &CopyJob, positions: &SlotPositions) {
        for (slot, state) in
            self.each().filter(|(slot, state)| job.covers(*slot, Some(state.tenure)))
        {
            state.saved_at = positions.get(slot).map(|lineage| lineage.position());
            state.problem = None;
        }
        self.end_job(job, Phase::NeedsCopy);
    }

    /// The slots that a copy with these lineages may replace. The primary may have lost data since
    /// the copy was scheduled (rule 11).
    pub fn replaceable(
        &self,
        job: &CopyJob,
        copied: &Lineages,
        positions: &SlotPositions,
    ) -> SlotRanges {
        let may_replace = |slot: &Slot| {
            let (Some(Some(state)), Some(theirs)) =
                (self.slots.get(slot.index()), copied.get(slot))
            else {
                return false;
            };
            let Some(ours) = positions.get(*slot) else { return true };
            // Every write that the slot has now must survive, in a rollback file or in the copy.
            let is_saved = state.saved_at == Some(ours.position());
            is_saved || theirs.includes(ours.position())
        };
        job.0.keys().copied().filter(may_replace).collect()
    }

    /// Ends a copy, complete or not. Its slots continue from their positions, if they have any.
    pub fn on_copy_ended(&mut self, job: &CopyJob) {
        self.end_job(job, Phase::Idle);
    }

    /// The time before which the slot has all acknowledged writes, if known.
    pub fn fresh_as_of(&self, slot: Slot, tenure: Option<Tenure>) -> Option<Millis> {
        let state =
            self.slots.get(slot.index())?.as_ref().filter(|state| state.tenure.lasts(tenure))?;
        self.steady.as_ref().map_or(state.fresh_as_of, |steady| steady.fresh_as_of(state))
    }

    /// Whether a slot of a copy that ended at `ended_at` still needs earlier units of the source.
    pub fn is_catching_up(&self, job: &CopyJob, ended_at: Millis) -> bool {
        job.0.iter().any(|(slot, tenure)| {
            let state = self.slots.get(slot.index()).and_then(Option::as_ref);
            let may_resume = state.is_some_and(|state| {
                state.tenure == *tenure
                    && matches!(
                        state.phase,
                        Phase::Idle | Phase::Requested { .. } | Phase::Streaming(_)
                    )
            });
            may_resume && self.fresh_as_of(*slot, Some(*tenure)) < Some(ended_at)
        })
    }

    /// The earliest [`Receiver::fresh_as_of`] of all owned slots, or `now` if there are none.
    pub fn oldest(&self, now: Millis) -> Option<Millis> {
        if let Some(steady) = &self.steady {
            return Some(steady.answers.values().copied().fold(now, Millis::min));
        }
        // `None` is the least value, so one slot without a bound leaves the whole without one.
        self.slots.iter().flatten().map(|state| state.fresh_as_of).fold(Some(now), Option::min)
    }

    /// Summarizes the slots' states.
    pub fn progress(&self) -> Progress {
        if let Some(steady) = &self.steady {
            return Progress { streaming: steady.slots, ..Progress::default() };
        }
        let mut progress = Progress::default();
        let mut stopped = BTreeMap::<&str, SlotRanges>::new();
        for (slot, state) in Slot::all().zip(&self.slots) {
            match state {
                Some(SlotState { problem: Some(why), .. }) => {
                    stopped.entry(why).or_default().insert(slot)
                }
                Some(SlotState { phase: Phase::Streaming(_), .. }) => progress.streaming += 1,
                _ => {}
            }
            progress.copying += usize::from(matches!(
                state,
                Some(SlotState { phase: Phase::NeedsCopy | Phase::Copying, .. })
            ));
        }
        progress.stopped =
            stopped.into_iter().map(|(why, slots)| (why.to_owned(), slots)).collect();
        progress
    }
}
