//! Per-slot command costs, for `CLUSTER SLOT-STATS`.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use slotward_types::Slot;

/// Ticks, bytes of commands, bytes of replies.
pub type Costs = [u64; 3];

/// Totals by slot, allocated on first use.
#[derive(Debug, Default)]
pub struct SlotCosts(OnceLock<Box<[[AtomicU64; 3]]>>);

impl SlotCosts {
    /// Adds a command's costs to a slot.
    pub fn add(&self, slot: Slot, costs: Costs) {
        let sums = self.0.get_or_init(|| Slot::all().map(|_| Default::default()).collect());
        for (sum, cost) in sums[slot.index()].iter().zip(costs) {
            sum.fetch_add(cost, Ordering::Relaxed);
        }
    }

    /// A slot's total costs.
    pub fn of(&self, slot: Slot) -> Costs {
        let read = |sums: &[AtomicU64; 3]| sums.each_ref().map(|sum| sum.load(Ordering::Relaxed));
        self.0.get().map_or([0; 3], |sums| read(&sums[slot.index()]))
    }

    /// Resets the matching slots.
    pub fn reset(&self, is_reset: impl Fn(Slot) -> bool) {
        let Some(sums) = self.0.get() else { return };
        for slot in Slot::all().filter(|slot| is_reset(*slot)) {
            sums[slot.index()].iter().for_each(|sum| sum.store(0, Ordering::Relaxed));
        }
    }
}
