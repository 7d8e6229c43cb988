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
    /// Whether the master may lose slots.
    pub can_donate: bool,
    /// Whether the master may receive slots.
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

    /// The total load of the master's slots.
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
    let total_weight: f64 = owners.iter().map(|owner| owner.weight).sum();
    if total_weight <= 0.0 {
        return Err(NoTarget::ZeroWeights);
    }
    let share = |owner: &Owner| total * owner.weight / total_weight;
    let surplus = owners.iter().map(|owner| owner.load(loads) - share(owner)).collect();
    let mut balancer = Balancer { owners, loads, surplus, moved: BTreeMap::new() };
    let is_balanced = |(owner, surplus): (&Owner, &f64)| {
        if owner.weight > 0.0 {
            surplus.abs() <= tolerance * share(owner)
        } else {
            owner.slots.is_empty()
        }
    };
    if !balancer.owners.iter().zip(&balancer.surplus).all(is_balanced) {
        balancer.run()?;
    }
    Ok(balancer.transfers())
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
                let amount = if is_draining { deficit } else { deficit.min(self.surplus[source]) };
                self.move_load(source, target, amount);
            }
            // Slots too heavy for any target's spare capacity must still move.
            while is_draining && let Some(slot) = self.owners[source].slots.pop() {
                let target = *self.targets().first().ok_or(NoTarget::NoneAllowed)?;
                self.move_slot(source, target, slot);
            }
        }
        // Even out the rest between the most and least loaded owners, while that narrows their gap.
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

    /// Moves slots with a total load of about `amount`, each of which reduces the remaining
    /// difference. Returns whether any moved.
    fn move_load(&mut self, source: usize, target: usize, mut amount: f64) -> bool {
        if source == target {
            return false;
        }
        let loads = self.loads;
        let load = |slot: &u16| loads[usize::from(*slot)];
        let mut slots = std::mem::take(&mut self.owners[source].slots);
        let mut to_move = Vec::new();
        // First take single slots that cover most of the amount.
        let is_near =
            |slot: &u16, amount: f64| load(slot) * 2.0 > amount && load(slot) < 2.0 * amount;
        let distance = |slot: &u16, amount: f64| (load(slot) - amount).abs();
        while let Some(at) = (0..slots.len())
            .rev()
            .filter(|at| is_near(&slots[*at], amount))
            .min_by(|a, b| distance(&slots[*a], amount).total_cmp(&distance(&slots[*b], amount)))
        {
            amount -= load(&slots[at]);
            to_move.push(slots.remove(at));
        }
        // Then take slots from the end. Zero-load slots move too if that keeps a range contiguous.
        let mut too_heavy = Vec::new();
        let mut zero_load_run = 0;
        while amount > 0.0
            && let Some(slot) = slots.pop()
        {
            if load(&slot) < 2.0 * amount {
                amount -= load(&slot);
                zero_load_run = if load(&slot) > 0.0 { 0 } else { zero_load_run + 1 };
                to_move.push(slot);
            } else {
                too_heavy.push(slot);
            }
        }
        slots.extend(too_heavy);
        slots.extend(to_move.split_off(to_move.len() - zero_load_run));
        slots.sort_unstable();
        self.owners[source].slots = slots;
        for slot in &to_move {
            self.move_slot(source, target, *slot);
        }
        !to_move.is_empty()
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
            let from = owners[source].address.clone();
            let to = owners[target].address.clone();
            Transfer { from, to, slots }
        });
        transfers.collect()
    }
}
