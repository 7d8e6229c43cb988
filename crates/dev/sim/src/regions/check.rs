//! The invariants. The oracle records each write's result and predecessors as it executes, and
//! does not rely on the lineages that it checks.

use std::collections::BTreeMap;

use slotward_regions::{Position, Role};
use slotward_types::{Millis, Slot};

use super::node::Node;
use super::shards::ShardRef;
use super::{Verdict, World, all_slots};

/// A slot's data at one position, and the positions and times of the writes that led there.
#[derive(Clone, Default)]
struct Version {
    list: Vec<u64>,
    writes: Vec<(Position, Millis)>,
}

#[derive(Default)]
pub(super) struct Oracle {
    versions: BTreeMap<(Slot, u64, u64), Version>,
    /// Whether nothing has happened that justifies a copy.
    pub(super) forbids_copies: bool,
    /// Whether a primary has lost data or a switch was forced.
    pub(super) may_diverge: bool,
    /// Whether an operator has allowed a follower to discard writes.
    pub(super) may_discard: bool,
}

fn key(slot: Slot, position: Position) -> (Slot, u64, u64) {
    (slot, position.era.0, position.count)
}

fn require(holds: bool, slot: Slot, violation: &str) -> Verdict {
    if holds { Ok(()) } else { Err(format!("slot {slot} {violation}")) }
}

impl Oracle {
    fn version(&self, slot: Slot, node: &Node) -> Option<&Version> {
        self.versions.get(&key(slot, node.positions.get(slot)?.position()))
    }

    fn writes(&self, slot: Slot, node: &Node) -> &[(Position, Millis)] {
        self.version(slot, node).map_or(&[], |version| &version.writes)
    }

    fn writes_at(&self, slot: Slot, position: Position) -> &[(Position, Millis)] {
        self.versions.get(&key(slot, position)).map_or(&[], |version| &version.writes)
    }

    /// Records the data of lineages that have just started.
    pub(super) fn on_started(&mut self, master: &Node) {
        for (slot, lineage) in master
            .positions
            .lineages(&all_slots())
            .iter()
            .filter(|(_, lineage)| lineage.position().count == 0)
        {
            self.versions.entry(key(*slot, lineage.position())).or_insert_with(|| Version {
                list: master.lists[slot.index()].clone(),
                writes: Vec::new(),
            });
        }
    }

    /// Executes a write on a primary's master.
    pub(super) fn write(&mut self, now: Millis, master: &mut Node, unit: Vec<u8>) -> Verdict {
        let before = master.positions.lineages(&all_slots());
        master.append(unit);
        for ((slot, old), new) in before
            .into_iter()
            .zip(master.positions.lineages(&all_slots()).values())
            .filter(|((_, old), new)| old != *new)
        {
            let version = Version {
                list: master.lists[slot.index()].clone(),
                writes: [self.writes_at(slot, old.position()), &[(new.position(), now)]].concat(),
            };
            require(
                self.versions.insert(key(slot, new.position()), version).is_none(),
                slot,
                "has two writes at one position",
            )?;
        }
        Ok(())
    }

    pub(super) fn check_copy(&self, slot: Slot, master: &Node, copied: Position) -> Verdict {
        require(!self.forbids_copies, slot, "is copied without cause")?;
        require(
            self.may_discard || self.writes_at(slot, copied).starts_with(self.writes(slot, master)),
            slot,
            "loses writes without an operator's decision",
        )
    }

    /// A loss report lists exactly the writes that the primary lacks.
    pub(super) fn check_report(
        &self,
        slot: Slot,
        master: &Node,
        theirs: Position,
        report: &[Position],
    ) -> Verdict {
        let lost = self
            .writes(slot, master)
            .iter()
            .filter(|write| !self.writes_at(slot, theirs).contains(write));
        require(lost.map(|(position, _)| position).eq(report), slot, "has a wrong loss report")
    }
}

impl World<'_> {
    pub(super) fn check_single_primary(&self, (site, shard): ShardRef) -> Verdict {
        let is_superseded =
            self.sites[1 - site].state.term > self.sites[site].shards[shard].applied.term;
        if is_superseded && !self.oracle.may_discard {
            Err("both regions accept writes".to_owned())
        } else {
            Ok(())
        }
    }

    /// After a planned switch, every node that may become a master has all writes.
    pub(super) fn check_switch(&self, site: usize) -> Verdict {
        if self.sites[1 - site].state.term > self.sites[site].state.term {
            return Ok(());
        }
        all_slots().slots().try_for_each(|slot| {
            let new = self.sites[site].owner(slot);
            let old = self.oracle.writes(slot, &self.sites[1 - site].owner(slot).nodes[0]);
            require(
                new.in_sync.iter().all(|node| self.oracle.writes(slot, &new.nodes[*node]) == old),
                slot,
                "can lose writes in a planned switch",
            )
        })
    }

    pub(super) fn check_step(&self) -> Verdict {
        for (site, slot) in
            (0..2).flat_map(|site| Slot::all().take(super::SLOTS).map(move |slot| (site, slot)))
        {
            let own = self.sites[site].owner(slot);
            let other = self.sites[1 - site].owner(slot);
            let master = &own.nodes[0];
            if master.positions.get(slot).is_none() {
                continue;
            }
            require(
                self.oracle
                    .version(slot, master)
                    .is_some_and(|version| version.list == master.lists[slot.index()]),
                slot,
                "has data that does not match its position",
            )?;
            if !other.applied.serves(&own.applied) {
                continue;
            }
            let ours = self.oracle.writes(slot, master);
            let theirs = self.oracle.writes(slot, &other.nodes[0]);
            if let Some(missing) = theirs.strip_prefix(ours) {
                let is_fresh = |as_of| missing.first().is_none_or(|(_, at)| *at >= as_of);
                let tenure =
                    self.sites[site].tenures(self.sites[site].owners[slot.index()])[slot.index()];
                require(
                    own.receiver.fresh_as_of(slot, tenure).is_none_or(is_fresh),
                    slot,
                    "is older than claimed",
                )?;
            } else {
                require(self.oracle.may_diverge, slot, "is not a prefix of the primary's history")?;
            }
        }
        Ok(())
    }

    pub(super) fn has_converged(&self) -> bool {
        let roles = self.sites.each_ref().map(|site| site.state.role);
        let agrees = |slot: Slot| {
            let mut copies =
                self.sites.iter().flat_map(|site| &site.owner(slot).nodes).map(|node| {
                    (
                        &node.lists[slot.index()],
                        node.positions.get(slot).map(|lineage| lineage.position()),
                    )
                });
            copies
                .next()
                .is_some_and(|first| first.1.is_some() && copies.all(|other| other == first))
        };
        roles.contains(&Role::Primary)
            && roles.contains(&Role::Following)
            && all_slots().slots().all(agrees)
    }
}
