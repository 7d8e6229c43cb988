//! The source's end of a link: selects the units that a follower needs next.

use std::collections::{BTreeMap, VecDeque};

use serde::{Deserialize, Serialize};
use slotward_topology::SlotRanges;
use slotward_types::{Millis, ReplOffset, Slot};

use crate::block::Block;
use crate::lineage::Lineage;
use crate::message::{Lineages, Subscription, ToFollower};
use crate::plant::{Plant, planted};

/// Maximum number of unanswered probes. Further ones are dropped.
const PROBES_MAX: usize = 1024;

/// Rule 1: whether data up to `end` may leave the region, given the in-sync set's offset.
///
/// Any member of that set may be the next master. If a unit left earlier, a failover could lose it
/// here while the follower keeps it, and the slot would diverge.
pub fn is_replicated(end: ReplOffset, in_sync: ReplOffset) -> bool {
    end <= in_sync || planted(Plant::SendsUnreplicated)
}

/// A search for past units. Any node's log may be searched, in any order: units outside a slot's
/// lineage are recognized by their era (rule 6).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backfill(BTreeMap<Slot, Wanted>);

/// The units of `lineage` after `count`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Wanted {
    count: u64,
    lineage: Lineage,
}

impl Backfill {
    /// Requests the units of `lineage` after `count`.
    pub(crate) fn add(&mut self, slot: Slot, count: u64, lineage: &Lineage) {
        if count < lineage.position().count {
            self.0.insert(slot, Wanted { count, lineage: lineage.clone() });
        }
    }

    /// Whether all units were found.
    pub fn is_done(&self) -> bool {
        self.0.is_empty()
    }

    /// Each incomplete slot, with the count of the last unit found.
    pub fn counts(&self) -> impl Iterator<Item = (Slot, u64)> {
        self.0.iter().map(|(slot, wanted)| (*slot, wanted.count))
    }

    /// The incomplete slots.
    pub fn slots(&self) -> SlotRanges {
        self.0.keys().copied().collect()
    }

    /// The number of units still to find.
    pub fn remaining(&self) -> u64 {
        self.0
            .values()
            .map(|wanted| wanted.lineage.position().count.saturating_sub(wanted.count))
            .fold(0, u64::saturating_add)
    }

    /// Returns the units of a block that come next.
    pub fn select(&mut self, block: &Block) -> Block {
        block.filter(|entry| {
            let Some(Wanted { count, lineage }) = self.0.get_mut(&entry.slot) else { return false };
            // Rule 6: the log of a deposed master may have a unit with the right count that the
            // failover lost. Only its era tells it from the unit that replaced it.
            let is_next = entry.position.follows(*count)
                && entry.can_cross()
                && (lineage.includes(entry.position) || planted(Plant::ServesAnyEra));
            if is_next {
                *count = entry.position.count;
                if *count >= lineage.position().count {
                    self.0.remove(&entry.slot);
                }
            }
            is_next
        })
    }
}

#[derive(Debug, Clone, Copy)]
struct Stream {
    /// The count of the last unit sent or left to a backfill.
    count: u64,
    /// The first block after the subscription. Earlier ones may have units outside the lineage.
    first_block: u64,
}

/// The state of one link on the source's master. Blocks are numbered in the order of the node's
/// region log. The link ends with the master's epoch.
#[derive(Debug)]
pub struct Sender {
    streams: Vec<Option<Stream>>,
    slots: SlotRanges,
    next_block: u64,
    /// Unanswered probes, oldest first.
    probes: VecDeque<Probe>,
}

#[derive(Debug)]
struct Probe {
    /// The follower's time.
    sent: Millis,
    /// The end of the region log when the probe arrived.
    log_end: u64,
}

impl Sender {
    /// Starts a link without slots at the end of the log.
    pub fn new(log_end: u64) -> Sender {
        Sender {
            streams: Vec::new(),
            slots: SlotRanges::new(),
            next_block: log_end,
            probes: VecDeque::new(),
        }
    }

    /// The subscribed slots.
    pub fn slots(&self) -> &SlotRanges {
        &self.slots
    }

    /// The number of the block to pass to [`Sender::on_block`].
    pub fn next_block(&self) -> u64 {
        self.next_block
    }

    /// Handles a subscription, given the lineages of the owned slots at `log_end`. Once the
    /// in-sync set holds that end, send the reply and the backfill's units, then call
    /// [`Sender::end_backfill`].
    pub fn subscribe(
        &mut self,
        request: &Subscription,
        lineages: &Lineages,
        log_end: u64,
    ) -> (ToFollower, Backfill) {
        self.unsubscribe(&request.slots());
        let mut accepted = SlotRanges::new();
        let mut diverged = Lineages::new();
        let mut backfill = Backfill::default();
        for &(slot, position) in &request.positions {
            match lineages.get(&slot) {
                // The follower has a prefix of the slot's writes. The backfill covers the units up
                // to `log_end` and the stream those after it, so none is sent twice (rule 2).
                Some(lineage) if lineage.includes(position) => {
                    accepted.insert(slot);
                    backfill.add(slot, position.count, lineage);
                    self.streams.resize(self.streams.len().max(slot.index() + 1), None);
                    self.streams[slot.index()] =
                        Some(Stream { count: lineage.position().count, first_block: log_end });
                }
                // Rule 11: units applied on top of other data would give a state that neither
                // region ever had. The follower decides what to do.
                Some(lineage) => drop(diverged.insert(slot, lineage.clone())),
                // The slot is not here, or has no position yet. The follower asks again.
                None => {}
            }
        }
        self.slots.extend(&accepted);
        (ToFollower::Subscribed { serial: request.serial, accepted, diverged }, backfill)
    }

    /// Skips to `log_end` because the next block is no longer in memory. Continue as after
    /// [`Sender::subscribe`].
    pub fn skip_to(&mut self, lineages: &Lineages, log_end: u64) -> Backfill {
        let mut backfill = Backfill::default();
        for (slot, lineage) in lineages {
            if let Some(Some(stream)) = self.streams.get_mut(slot.index()) {
                backfill.add(*slot, stream.count, lineage);
                stream.count = lineage.position().count;
            }
        }
        self.next_block = log_end;
        backfill
    }

    /// Gives up the slots whose units were not found.
    pub fn end_backfill(&mut self, backfill: &Backfill) -> Option<ToFollower> {
        self.unsubscribe(&backfill.slots()).map(ToFollower::Missing)
    }

    /// Removes slots, and returns those that were subscribed, if any.
    pub fn unsubscribe(&mut self, slots: &SlotRanges) -> Option<SlotRanges> {
        if !slots.intersects(&self.slots) {
            return None;
        }
        let removed = slots.intersection(&self.slots);
        removed.slots().for_each(|slot| self.streams[slot.index()] = None);
        self.slots.remove(&removed);
        Some(removed)
    }

    /// Returns the messages for the next block. The in-sync set must hold the block, and slots that
    /// moved away before its end must have been removed.
    pub fn on_block(&mut self, block: &Block) -> impl Iterator<Item = ToFollower> + use<> {
        let mut missing = SlotRanges::new();
        let units = block.filter(|entry| {
            let Some(Some(stream)) = self.streams.get_mut(entry.slot.index()) else { return false };
            if self.next_block < stream.first_block {
                return false;
            }
            let is_next = entry.position.follows(stream.count) && entry.can_cross();
            if is_next {
                stream.count = entry.position.count;
            } else {
                // Rule 3: the stream cannot continue past a gap, so the slot is copied.
                missing.insert(entry.slot);
            }
            is_next
        });
        self.next_block += 1;
        let units = (!units.is_empty()).then_some(ToFollower::Units(units));
        units.into_iter().chain(self.unsubscribe(&missing).map(ToFollower::Missing))
    }

    /// Queues a probe. `log_end` includes unreplicated writes, which clients may have seen (rule 13).
    pub fn on_probe(&mut self, sent: Millis, log_end: u64) {
        if self.probes.len() < PROBES_MAX {
            self.probes.push_back(Probe { sent, log_end });
        }
    }

    /// Answers the newest probe whose units are all sent (rule 13). The master must hold its lease:
    /// otherwise a successor may have acknowledged writes that this log lacks.
    pub fn answer(&mut self) -> Option<ToFollower> {
        let is_due =
            |probe: &mut Probe| probe.log_end <= self.next_block || planted(Plant::AnswersEarly);
        let newest = std::iter::from_fn(|| self.probes.pop_front_if(is_due)).last()?;
        Some(ToFollower::Answer(newest.sent))
    }
}
