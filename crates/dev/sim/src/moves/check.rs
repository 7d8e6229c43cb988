//! Slot move invariants, checked at every step.

use slotward_failover::Admission;
use slotward_topology::ShardId;
use slotward_types::Slot;

use super::world::{SLOTS, World, to_slot};

impl World {
    pub(super) fn check_all(&mut self) {
        for index in 0..self.nodes.len() {
            self.check(index);
        }
    }

    /// Checks that a node executes commands only for its shard's slots, and has all their
    /// acknowledged writes.
    pub(super) fn check(&mut self, index: usize) {
        if !self.nodes[index].is_up || !self.has_lease(index) {
            return;
        }
        for slot in 0..SLOTS {
            let node = &self.nodes[index];
            let Admission::Execute(_) = node.machine.admit(to_slot(slot)) else { continue };
            let owner = self.owner_of(slot);
            if owner != node.shard {
                let violation = format!(
                    "slot {slot} has two owners: shard {owner}, and n{index} that executes"
                );
                return self.report_violation(violation);
            }
            let live = node.live.get(&slot);
            let missing = self.acked.get(&slot).and_then(|acked| {
                acked.iter().find(|write| live.is_none_or(|live| !live.contains(write)))
            });
            if let Some(&write) = missing {
                let violation = format!(
                    "write {write} was acknowledged, and n{index} serves slot {slot} without it"
                );
                return self.report_violation(violation);
            }
        }
    }

    /// Accounts for the writes that the new master lacks. Only asynchronous replication may lose
    /// them.
    pub(super) fn check_lost_writes(&mut self, shard: ShardId, to: usize) {
        let slots = self.topology.shards[&shard].slots.clone();
        for (&id, arrival) in &self.topology.moves.arrived.clone() {
            if arrival.shard == shard && !self.nodes[to].has_snapshot(id) {
                self.report_violation(format!(
                    "n{to} may be promoted without the slots of move {id}"
                ));
            }
        }
        for slot in slots.slots().map(Slot::get).filter(|&slot| slot < SLOTS) {
            let Some(acked) = self.acked.get(&slot) else { continue };
            let missing: Vec<u64> =
                acked.iter().copied().filter(|&write| !self.has_write(to, slot, write)).collect();
            for write in missing {
                if self.in_sync {
                    self.report_violation(format!(
                        "n{to} may be promoted without write {write} of slot {slot}"
                    ));
                }
                self.report.lost_writes += 1;
                self.acked.entry(slot).or_default().remove(&write);
            }
        }
    }

    /// Whether a node has a write, served or staged.
    fn has_write(&self, index: usize, slot: u16, write: u64) -> bool {
        self.nodes[index].live.get(&slot).is_some_and(|writes| writes.contains(&write))
    }

    /// Returns the reason the world has not converged, if any.
    pub(super) fn convergence_blocker(&self) -> Option<String> {
        if let Some(id) = self.topology.moves.running.keys().next() {
            return Some(format!("move {id} never ends"));
        }
        if !self.in_flight.is_empty() {
            return Some(format!("{:?} never arrives", self.in_flight[0]));
        }
        for (index, node) in self.nodes.iter().enumerate() {
            let master = &self.nodes[self.master_of(node.shard)];
            if node.log.len() != master.log.len() || !node.is_prefix_of(&master.log) {
                return Some(format!("n{index} never catches up with its master"));
            }
            if !node.machine.stages().is_empty() {
                return Some(format!("n{index} keeps a staged copy"));
            }
            let owned = |slot: u16| self.owner_of(slot) == node.shard;
            if let Some(slot) = node.live.keys().find(|&&slot| !owned(slot)) {
                return Some(format!("n{index} keeps slot {slot}"));
            }
        }
        let unserved = (0..SLOTS).find(|&slot| {
            let master = &self.nodes[self.master_of(self.owner_of(slot))];
            !matches!(master.machine.admit(to_slot(slot)), Admission::Execute(_))
        });
        unserved.map(|slot| format!("slot {slot} is not served"))
    }
}
