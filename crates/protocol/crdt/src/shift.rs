//! Takes back the time of a clock that was ahead when a master started (rule 29).
//!
//! No other region knows the versions of a slot that is not confirmed. They can therefore all be moved
//! back by the same amount, as long as they stay after those from before the start.

use std::sync::Arc;

use crate::clock::{Clock, RegionId, Timestamp, Vector, Version};
use crate::element::Element;
use crate::link::CLOCK_SKEW_MS_MAX;
use crate::metadata::SlotState;
use crate::name::Kind;
use crate::plant::{Plant, planted};
use crate::positions::Position;
use crate::record::Record;
use crate::table::Table;

/// Moves one region's timestamps back, from `start` on.
#[derive(Clone, Copy)]
pub(crate) struct Shift {
    region: RegionId,
    start: Timestamp,
    amount: u64,
}

impl Shift {
    /// The shift that a slot needs for other regions to accept its writes, if there is one.
    pub(crate) fn for_clock(clock: &Clock, now: Timestamp) -> Option<Shift> {
        let is_ahead = |time: &Timestamp| time.millis().0 - now.millis().0 > CLOCK_SKEW_MS_MAX;
        let resumed = clock.resumed.filter(|_| !planted(Plant::KeepsWrongFloor))?;
        let start = [resumed.floor, clock.floor].into_iter().find(is_ahead)?;

        let region = clock.identity.region;
        let mut earlier = clock.vector;
        // Of a master in between, only the time is known at which it has ended.
        earlier[region] =
            if start == resumed.floor { resumed.written } else { resumed.written.max(now) };
        let kept = earlier.latest().max(clock.progress.heard[region]).max(clock.progress.stable);
        let latest = clock.floor.max(clock.vector[region]);
        let amount = (latest.0 - now.0).min(start.0.saturating_sub(kept.0 + 1));
        (amount > 0 && !is_ahead(&kept)).then_some(Shift { region, start, amount })
    }

    pub(crate) fn version(self, Version { mut time, region }: Version) -> Version {
        if region == self.region && time >= self.start {
            time.0 -= self.amount;
        }
        Version { time, region }
    }

    /// For a time of the shifted region.
    fn time(self, time: &mut Timestamp) {
        *time = self.version(Version { time: *time, region: self.region }).time;
    }

    fn vector(self, vector: &mut Vector) {
        self.time(&mut vector[self.region]);
    }

    fn element(self, element: &mut Element) {
        self.vector(&mut element.changed);
        self.time(&mut element.removed_at);
        element.mark.iter_mut().for_each(|mark| self.vector(mark));
        element.assignment.iter_mut().for_each(|it| it.version = self.version(it.version));
        for run in element.runs.iter_mut().filter(|run| run.first.region == self.region) {
            for time in [&mut run.first.time, &mut run.last, &mut run.reset_at] {
                self.time(time);
            }
        }
    }

    fn record(self, record: &Record) -> Record {
        if let Some((mut name, mut element)) = record.member() {
            self.element(&mut element);
            if let Some(position) = Position::of(&name).filter(|_| name.kind == Kind::List) {
                name = position.shifted(self).name();
            }
            return Record::of_member(&record.key(), &name, element);
        }
        let mut head = record.head();
        head.fill.iter_mut().for_each(|fill| fill.version = self.version(fill.version));
        head.created_at.iter_mut().for_each(|at| self.time(at));
        head.deleted_at.iter_mut().for_each(|at| self.time(at));
        self.vector(&mut head.cleared);
        self.vector(&mut head.definite);
        self.element(&mut head.string);
        self.element(&mut head.expiry);
        Record::of_head(&record.key(), head)
    }

    pub(crate) fn state(self, mut state: SlotState) -> SlotState {
        let clock = &mut state.clock;
        self.vector(&mut clock.vector);
        self.time(&mut clock.floor);
        clock.resumed.iter_mut().for_each(|resumed| self.time(&mut resumed.floor));
        self.vector(&mut state.pruned);
        self.vector(&mut state.pruned_marks);
        state.lists = state.lists.shifted(self);
        let mut table = Table::default();
        state.table().records().for_each(|record| table.insert(self.record(record)));
        state.table = (!table.is_empty()).then(|| Arc::new(table));
        state
    }
}
