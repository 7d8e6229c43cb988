//! Splits a batch into lanes that different threads can apply at the same time.
//!
//! A lane is a list of units in stream order. Lanes are grouped into waves, which run one after
//! another. **Invariant:** the lanes of a wave share no slot, and each slot's units run in stream
//! order. Only a unit that joins the slots of two lanes needs a later wave.

use std::ops::Range;

use slotward_types::Slot;

/// A lane's position: its wave, and its number in that wave.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct LaneId {
    wave: u16,
    number: u16,
}

/// The units that one thread applies in order.
#[derive(Debug)]
pub(super) struct Lane {
    pub(super) wave: u16,
    /// A range of [`Schedule::units`].
    pub(super) units: Range<usize>,
}

/// The lanes of a batch.
#[derive(Debug)]
pub(super) struct Schedule {
    /// Sorted by wave. None is empty.
    pub(super) lanes: Vec<Lane>,
    /// Indexes of the batch's units.
    pub(super) units: Vec<u16>,
}

/// Builds schedules.
#[derive(Default)]
pub(super) struct Scheduler {
    /// The lane of each slot's last unit. All `None` between calls.
    owners: Vec<Option<LaneId>>,
}

impl Scheduler {
    /// Schedules units with at most `width` lanes per wave. Each unit has at least one slot.
    pub(super) fn schedule<'s>(
        &mut self,
        slots_by_unit: impl Iterator<Item = &'s [Slot]> + Clone,
        width: u16,
    ) -> Schedule {
        self.owners.resize(Slot::COUNT.into(), None);
        let mut placed: Vec<(LaneId, u16)> = Vec::new();
        for (unit, slots) in slots_by_unit.clone().enumerate() {
            let lane = self.lane_for(slots, width);
            slots.iter().for_each(|slot| self.owners[slot.index()] = Some(lane));
            placed.push((lane, u16::try_from(unit).expect("a batch has few units")));
        }
        slots_by_unit.flatten().for_each(|slot| self.owners[slot.index()] = None);
        // Stable, so each lane keeps the stream's order.
        placed.sort_by_key(|(lane, _)| *lane);
        let mut end = 0;
        let lanes = placed.chunk_by(|(lane, _), (next, _)| lane == next).map(|units| {
            end += units.len();
            Lane { wave: units[0].0.wave, units: end - units.len()..end }
        });
        Schedule { lanes: lanes.collect(), units: placed.iter().map(|(_, unit)| *unit).collect() }
    }

    /// A lane in which the unit runs after all earlier units of its slots.
    fn lane_for(&self, slots: &[Slot], width: u16) -> LaneId {
        let number = slots[0].get() % width;
        let mut owners = slots.iter().filter_map(|slot| self.owners[slot.index()]);
        match owners.clone().max() {
            None => LaneId { wave: 0, number },
            Some(last) if owners.all(|owner| owner == last || owner.wave < last.wave) => last,
            Some(last) => LaneId { wave: last.wave + 1, number },
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use slotward_commands::Random;

    use super::*;

    fn random_units(random: &mut Random, slot_count: u64, keys_max: u64) -> Vec<Vec<Slot>> {
        let mut unit = |_| {
            let keys = 1 + random.next_u64() % keys_max;
            (0..keys).map(|_| Slot::new(random.next_u64() % slot_count).unwrap()).collect()
        };
        (0..500).map(&mut unit).collect()
    }

    #[test]
    fn each_slot_keeps_its_order_and_has_one_lane_per_wave() {
        let (mut random, mut scheduler) = (Random::new(1), Scheduler::default());
        for (slot_count, keys_max) in [(1, 1), (5, 2), (100, 1), (100, 3), (16384, 1), (16384, 30)]
        {
            let units = random_units(&mut random, slot_count, keys_max);
            let schedule = scheduler.schedule(units.iter().map(Vec::as_slice), 8);
            let mut last = BTreeMap::new();
            for (number, lane) in schedule.lanes.iter().enumerate() {
                for unit in &schedule.units[lane.units.clone()] {
                    for slot in &units[usize::from(*unit)] {
                        let Some((wave, other, before)) =
                            last.insert(*slot, (lane.wave, number, *unit))
                        else {
                            continue;
                        };
                        assert!(before <= *unit && (wave < lane.wave || other == number));
                    }
                }
            }
            assert!(schedule.lanes.is_sorted_by_key(|lane| lane.wave));
            let mut all = schedule.units;
            all.sort_unstable();
            assert!(all.into_iter().eq(0..500));
            if keys_max == 1 {
                assert_eq!(schedule.lanes.len() as u64, slot_count.min(8), "one wave suffices");
            }
        }
    }
}
