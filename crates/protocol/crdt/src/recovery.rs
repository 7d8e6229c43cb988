//! Finds out whether a new master has lost data that other regions rely on.
//!
//! Until it knows, its slots accept writes but exchange no deltas (rule 12).
//!
//! Regions cannot all be behind. Each would have to know of a later state of the next, and so of a
//! later state of itself.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use slotward_types::Slot;

use crate::clock::{Clock, RegionId, RegionSet, Timestamp, Vector};
use crate::plant::{Plant, planted};

/// What one region knows about another in a slot. It accepts nothing from older links afterwards.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The reporting region's vector.
    pub(crate) vector: Vector,
    /// The other region has promised to make no further write up to this time.
    pub(crate) heard: Timestamp,
    /// The other region has claimed to have all writes up to this time.
    pub received: Timestamp,
    is_blank: bool,
}

impl Report {
    pub(crate) fn new(clock: &Clock, about: RegionId) -> Report {
        let mut vector = clock.vector;
        if let Some(resumed) = clock.resumed {
            // Later writes have not left the region, and may yet get other versions.
            vector[clock.identity.region] = resumed.written;
        }
        Report {
            vector,
            // A joining region must also keep the promises that were made without counting it.
            heard: clock.progress.heard[about].max(clock.progress.received.latest()),
            received: clock.progress.received[about],
            is_blank: clock.is_blank(),
        }
    }

    fn shows_loss(&self, clock: &Clock, regions: &RegionSet) -> bool {
        let Some(resumed) = clock.resumed else { return false };
        let own = clock.identity.region;
        if resumed.is_blank && !planted(Plant::JoinsWithoutCopy) {
            // Rule 16: stable data has no versions, so vectors cannot show that it is missing.
            return regions.first() != Some(&own) || !self.is_blank;
        }
        if planted(Plant::ResumesAfterLoss) {
            return false;
        }
        // Heartbeats follow the writes before them. A region that lacks one of this slot's writes
        // therefore knows of no later state.
        if self.vector[own] != resumed.written {
            return self.vector[own] > resumed.written;
        }
        // Lost heartbeats matter only if they acknowledged writes that are now missing, or if the
        // clock has gone back behind their promise.
        let received = clock.progress.heard.earliest(regions).max(clock.progress.received[own]);
        let has_acknowledged_more = self.received > received;
        let lacks_writes = !clock.vector.includes(&self.vector);
        (has_acknowledged_more && lacks_writes && !planted(Plant::IgnoresLostMerges))
            || self.heard > resumed.floor
    }
}

struct Received {
    /// The slot's floor at the time. A report says nothing about a later change of master.
    floor: Timestamp,
    report: Report,
}

/// The reports that one master has for its unconfirmed slots. They hold for one set of regions.
#[derive(Default)]
pub struct Recovery {
    reports: BTreeMap<(Slot, RegionId), Received>,
    second_rounds: BTreeSet<Slot>,
}

impl Recovery {
    pub(crate) fn on_report(&mut self, slot: Slot, clock: &Clock, from: RegionId, report: Report) {
        if !clock.is_confirmed() {
            self.reports.insert((slot, from), Received { floor: clock.floor, report });
        }
    }

    /// The reports of all other regions, once they are complete.
    fn round(&self, slot: Slot, clock: &Clock, regions: &RegionSet) -> Option<Vec<Report>> {
        clock.resumed?;
        let report = |region: &RegionId| {
            let received = self.reports.get(&(slot, *region))?;
            (received.floor == clock.floor).then_some(received.report)
        };
        regions.iter().filter(|region| **region != clock.identity.region).map(report).collect()
    }

    /// Rule 13: after its report, a region may get lost writes from a third one, which may in turn lose
    /// them before it reports. Three or more regions are therefore asked twice.
    fn is_first_round(&self, slot: Slot, regions: &RegionSet) -> bool {
        regions.len() > 2
            && !self.second_rounds.contains(&slot)
            && !planted(Plant::TrustsFirstReports)
    }

    pub(crate) fn starts_second_round(
        &mut self,
        slot: Slot,
        clock: &Clock,
        regions: &RegionSet,
    ) -> bool {
        self.round(slot, clock, regions).is_some()
            && self.is_first_round(slot, regions)
            && self.second_rounds.insert(slot)
    }

    /// The reports of the last round.
    fn reports(&self, slot: Slot, clock: &Clock, regions: &RegionSet) -> Option<Vec<Report>> {
        self.round(slot, clock, regions).filter(|_| !self.is_first_round(slot, regions))
    }

    /// Whether to ask `peer` for the copy of a slot that needs one. Blank slots are all copied, so they
    /// are spread over the regions that have data. Others ask everyone, since any region may be waiting
    /// for a copy itself.
    pub(crate) fn is_source(&self, slot: Slot, clock: &Clock, peer: RegionId) -> bool {
        let has_data = |region: &RegionId| {
            self.reports.get(&(slot, *region)).is_some_and(|it| !it.report.is_blank)
        };
        let sources: Vec<RegionId> = RegionId::all().filter(has_data).collect();
        // Adjacent slots get the same source, so that they keep sharing their heartbeats.
        let chosen = sources.get(slot.index() * sources.len() / usize::from(Slot::COUNT));
        !clock.is_blank() || chosen.is_none_or(|chosen| *chosen == peer)
    }

    /// Whether an unconfirmed slot has turned out to be complete.
    pub(crate) fn is_intact(&self, slot: Slot, clock: &Clock, regions: &RegionSet) -> bool {
        let reports = self.reports(slot, clock, regions);
        reports.is_some_and(|reports| !reports.iter().any(|it| it.shows_loss(clock, regions)))
    }

    /// If the slot must be copied: what the other regions together know about this one.
    pub fn loss(&self, slot: Slot, clock: &Clock, regions: &RegionSet) -> Option<Report> {
        let reports = self.reports(slot, clock, regions)?;
        if !reports.iter().any(|report| report.shows_loss(clock, regions)) {
            return None;
        }
        let mut total = Report::default();
        for report in reports {
            total.vector.merge(&report.vector);
            total.heard = total.heard.max(report.heard);
            total.received = total.received.max(report.received);
        }
        Some(total)
    }

    pub(crate) fn forget(&mut self, slot: Slot) {
        if !self.reports.is_empty() {
            self.second_rounds.remove(&slot);
            for region in RegionId::all() {
                self.reports.remove(&(slot, region));
            }
        }
    }
}
