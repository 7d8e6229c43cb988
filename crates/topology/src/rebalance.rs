//! Plans the slot moves that balance a cluster, for the command line and the console.

use std::collections::BTreeMap;

use crate::cluster_nodes::NodeLine;

/// Slots that move between two owners.
#[derive(Debug, PartialEq, Eq)]
pub struct Transfer {
    /// The source's [`Owner::address`].
    pub from: String,
    /// The target's [`Owner::address`].
    pub to: String,
    /// The slots, in ascending order.
    pub slots: Vec<u16>,
}

/// Slots must move, but no owner can receive them.
#[derive(Debug, thiserror::Error)]
pub enum NoTarget {
    /// Every owner has the weight 0.
    #[error("no master would keep the slots: all weights are 0")]
    ZeroWeights,
    /// No owner with a weight may receive slots.
    #[error("no master may take the slots")]
    NoneAllowed,
}

/// A master during rebalancing.
#[derive(Debug, Clone, PartialEq)]
pub struct Owner {
    /// The master's address.
    pub address: String,
    /// Relative weight. Zero drains all its slots.
    pub weight: f64,
    /// The master's slots, ascending.
    pub slots: Vec<u16>,
    /// Whether it may lose slots.
    pub can_donate: bool,
    /// Whether it may receive slots.
    pub can_receive: bool,
}

impl Owner {
    /// A master with weight 1 that may both lose and receive slots.
    pub fn new(line: &NodeLine) -> Owner {
        Owner {
            address: line.address.clone(),
            weight: 1.0,
            slots: line.slots.iter().flat_map(|(first, last)| *first..=*last).collect(),
            can_donate: true,
            can_receive: true,
        }
    }

    /// The total load of its slots.
    pub fn load(&self, loads: &[f64]) -> f64 {
        // An empty `sum` is -0, which would show up in the output.
        self.slots.iter().fold(0.0, |sum, slot| sum + loads[usize::from(*slot)])
    }
}

/// Plans moves that bring each owner as close to its share as slot granularity allows; `loads` is
/// the load per slot. Does nothing if every owner is within `tolerance`, a fraction of its share.
///
/// # Errors
/// If an owner must be drained and no master can receive its slots.
pub fn balance(
    owners: &mut [Owner],
    loads: &[f64],
    tolerance: f64,
) -> Result<Vec<Transfer>, NoTarget> {
    let total: f64 = owners.iter().map(|owner| owner.load(loads)).sum();
    let weights: f64 = owners.iter().map(|owner| owner.weight).sum();
    if weights <= 0.0 {
        return Err(NoTarget::ZeroWeights);
    }
    let share = |owner: &Owner| total * owner.weight / weights;
    let surplus = owners.iter().map(|owner| owner.load(loads) - share(owner)).collect();
    let mut balancing = Balancer { owners, loads, surplus, moved: BTreeMap::new() };
    let is_balanced = |(owner, surplus): (&Owner, &f64)| match owner.weight > 0.0 {
        true => surplus.abs() <= tolerance * share(owner),
        false => owner.slots.is_empty(),
    };
    if !balancing.owners.iter().zip(&balancing.surplus).all(is_balanced) {
        balancing.run()?;
    }
    Ok(balancing.transfers())
}

struct Balancer<'a> {
    /// The owners, excluding the slots they have received.
    owners: &'a mut [Owner],
    loads: &'a [f64],
    /// Each owner's load in excess of its share.
    surplus: Vec<f64>,
    /// Moved slots by (source, target).
    moved: BTreeMap<(usize, usize), Vec<u16>>,
}

impl Balancer<'_> {
    fn run(&mut self) -> Result<(), NoTarget> {
        for source in self.sources() {
            let is_draining = self.owners[source].weight == 0.0;
            // Fill one target at a time to keep ranges contiguous.
            for target in self.targets() {
                let deficit = -self.surplus[target];
                let wanted = if is_draining { deficit } else { deficit.min(self.surplus[source]) };
                self.move_load(source, target, wanted);
            }
            // Slots too heavy for any target's spare capacity must still move.
            while is_draining && let Some(slot) = self.owners[source].slots.pop() {
                let target = *self.targets().first().ok_or(NoTarget::NoneAllowed)?;
                self.move_slot(source, target, slot);
            }
        }
        // Further moves help one side as much as they hurt the other, unless the two are far apart.
        while let (Some(&source), Some(&target)) = (self.sources().first(), self.targets().first())
            && self.move_load(source, target, (self.surplus[source] - self.surplus[target]) / 2.0)
        {
        }
        Ok(())
    }

    /// Eligible sources, largest surplus first.
    fn sources(&self) -> Vec<usize> {
        let is_eligible =
            |index: &usize| self.owners[*index].can_donate && !self.owners[*index].slots.is_empty();
        let mut sources: Vec<usize> = (0..self.owners.len()).filter(is_eligible).collect();
        sources.sort_by(|a, b| self.surplus[*b].total_cmp(&self.surplus[*a]));
        sources
    }

    /// Eligible targets, largest deficit first.
    fn targets(&self) -> Vec<usize> {
        let is_eligible =
            |index: &usize| self.owners[*index].can_receive && self.owners[*index].weight > 0.0;
        let mut targets: Vec<usize> = (0..self.owners.len()).filter(is_eligible).collect();
        targets.sort_by(|a, b| self.surplus[*a].total_cmp(&self.surplus[*b]));
        targets
    }

    /// Moves slots with a total load of about `wanted`, each of which reduces the remaining
    /// difference. Returns whether any moved.
    fn move_load(&mut self, source: usize, target: usize, mut wanted: f64) -> bool {
        if source == target {
            return false;
        }
        let loads = self.loads;
        let load = |slot: &u16| loads[usize::from(*slot)];
        let mut slots = std::mem::take(&mut self.owners[source].slots);
        let mut given = Vec::new();
        // First take single slots that cover most of the amount.
        let is_near =
            |slot: &u16, wanted: f64| load(slot) * 2.0 > wanted && load(slot) < 2.0 * wanted;
        let distance = |slot: &u16, wanted: f64| (load(slot) - wanted).abs();
        while let Some(at) = (0..slots.len())
            .rev()
            .filter(|at| is_near(&slots[*at], wanted))
            .min_by(|a, b| distance(&slots[*a], wanted).total_cmp(&distance(&slots[*b], wanted)))
        {
            wanted -= load(&slots[at]);
            given.push(slots.remove(at));
        }
        // Then take slots from the end. Zero-load slots move too if that keeps a range contiguous.
        let (mut kept, mut weightless) = (Vec::new(), 0);
        while wanted > 0.0
            && let Some(slot) = slots.pop()
        {
            if load(&slot) < 2.0 * wanted {
                wanted -= load(&slot);
                weightless = if load(&slot) > 0.0 { 0 } else { weightless + 1 };
                given.push(slot);
            } else {
                kept.push(slot);
            }
        }
        slots.extend(kept);
        slots.extend(given.split_off(given.len() - weightless));
        slots.sort_unstable();
        self.owners[source].slots = slots;
        for slot in &given {
            self.move_slot(source, target, *slot);
        }
        !given.is_empty()
    }

    fn move_slot(&mut self, source: usize, target: usize, slot: u16) {
        self.surplus[source] -= self.loads[usize::from(slot)];
        self.surplus[target] += self.loads[usize::from(slot)];
        self.moved.entry((source, target)).or_default().push(slot);
    }

    fn transfers(self) -> Vec<Transfer> {
        let Balancer { owners, moved, .. } = self;
        let transfers = moved.into_iter().map(|((source, target), mut slots)| {
            slots.sort_unstable();
            owners[target].slots.extend(&slots);
            let (from, to) = (owners[source].address.clone(), owners[target].address.clone());
            Transfer { from, to, slots }
        });
        transfers.collect()
    }
}
