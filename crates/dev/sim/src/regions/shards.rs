//! Events inside a region: writes, replication, failovers, restarts and slot moves.

use std::collections::BTreeSet;

use slotward_regions::{Era, Plant, Receiver, Record, Region, Role, Scope, Tenure, planted};
use slotward_topology::SlotRanges;
use slotward_types::{ReplOffset, Slot};

use super::node::{self, Node};
use super::{SLOTS, Site, Verdict, World, all_slots};

/// The indexes of a region and of one of its shards.
pub(super) type ShardRef = (usize, usize);

pub(super) struct Shard {
    /// The master comes first.
    pub(super) nodes: Vec<Node>,
    pub(super) in_sync: BTreeSet<usize>,
    /// Increases with each change of master or term, which ends the master's links.
    pub(super) generation: u64,
    /// The state that the master has applied, and its chance per step to apply the latest.
    pub(super) applied: Region,
    pub(super) apply_rate: u64,
    pub(super) receiver: Receiver,
    departures: [u32; SLOTS],
}

impl Shard {
    pub(super) fn new(nodes: usize, state: &Region, apply_rate: u64) -> Shard {
        Shard {
            nodes: vec![Node::default(); nodes],
            in_sync: (0..nodes).collect(),
            generation: 0,
            applied: state.clone(),
            apply_rate,
            receiver: Receiver::default(),
            departures: [0; SLOTS],
        }
    }

    /// The offset that the whole in-sync set has reached.
    pub(super) fn replicated(&self) -> ReplOffset {
        self.in_sync
            .iter()
            .map(|node| self.nodes[*node].offset())
            .min()
            .expect("the master is in sync")
    }

    pub(super) fn end_links(&mut self) {
        self.generation += 1;
        self.receiver = Receiver::default();
    }

    fn forget(&mut self, slot: Slot) {
        self.departures[slot.index()] += 1;
        self.nodes[0].clear(slot);
    }
}

#[derive(Clone, Copy)]
pub(super) struct Move {
    slot: Slot,
    from: usize,
    to: usize,
    /// The source's offset at the snapshot, and the offset sent since.
    start: ReplOffset,
    sent: usize,
    /// During the handoff: the target's offset after the last unit.
    end: Option<ReplOffset>,
}

impl Site {
    pub(super) fn slots_of(&self, shard: usize) -> SlotRanges {
        all_slots().slots().filter(|slot| self.owners[slot.index()] == shard).collect()
    }

    pub(super) fn owner(&self, slot: Slot) -> &Shard {
        &self.shards[self.owners[slot.index()]]
    }

    pub(super) fn tenures(&self, shard: usize) -> [Option<Tenure>; SLOTS] {
        std::array::from_fn(|slot| {
            (self.owners[slot] == shard).then(|| Tenure(self.shards[shard].departures[slot]))
        })
    }

    /// Whether the shard has locked a slot for a handoff.
    pub(super) fn is_handing_off(&self, shard: usize) -> bool {
        self.moves.iter().any(|running| running.from == shard && running.end.is_some())
    }

    pub(super) fn cancel_moves(&mut self, which: impl FnMut(&mut Move) -> bool) {
        self.moves
            .extract_if(.., which)
            .for_each(|cancelled| self.shards[cancelled.to].forget(cancelled.slot));
    }
}

impl World<'_> {
    pub(super) fn shard(&mut self, (site, shard): ShardRef) -> &mut Shard {
        &mut self.sites[site].shards[shard]
    }

    pub(super) fn write(&mut self, site: usize) -> Verdict {
        let slot = self.any_slot();
        let other = self.any_slot();
        let id = self.next_serial();
        let shard = self.sites[site].owners[slot.index()];
        if self.shard((site, shard)).applied.role != Role::Primary
            || self.sites[site].is_handing_off(shard)
        {
            return Ok(());
        }
        let owned = self.sites[site].slots_of(shard);
        let mut units = node::push(slot, id);
        if self.random.chance(40) {
            self.sites[site].cancel_moves(|running| running.to == shard);
            units = [node::command(&["FLUSHALL"]), units].concat();
        } else if owned.contains(other) && self.random.chance(200) {
            units.extend(node::push(other, id));
        }
        self.report.writes += 1;
        self.check_single_primary((site, shard))?;
        self.oracle.write(
            self.now,
            &mut self.sites[site].shards[shard].nodes[0],
            node::transaction(&units),
        )
    }

    pub(super) fn replicate(&mut self, site: usize) {
        for shard in &mut self.sites[site].shards {
            let (master, replicas) = shard.nodes.split_first_mut().expect("a shard has a master");
            for (index, replica) in (1..).zip(replicas) {
                let count = if self.is_settling {
                    usize::MAX
                } else {
                    self.random.one_of(&[0, 0, 0, 1, 2, 6])
                };
                master.log[replica.log.len()..]
                    .iter()
                    .take(count)
                    .for_each(|unit| replica.append(unit.clone()));
                if count > 0 && replica.offset() == master.offset() {
                    shard.in_sync.insert(index);
                }
            }
        }
    }

    pub(super) fn evict_replica(&mut self, at: ShardRef) {
        let replica = self.random.one_of(&[1, 2]);
        self.shard(at).in_sync.remove(&replica);
    }

    pub(super) fn fail_over(&mut self, at: ShardRef) {
        let successor = self.random.one_of(&[1, 2]);
        let is_replaced = self.random.chance(500);
        let shard = self.shard(at);
        if !shard.in_sync.contains(&successor) {
            return;
        }
        shard.nodes.swap(0, successor);
        let master = shard.nodes[0].clone();
        shard
            .nodes
            .iter_mut()
            .filter(|node| node.offset() > master.offset())
            .for_each(|node| node.load(&master));
        if is_replaced {
            shard.nodes[successor] = master;
        }
        self.report.failovers += 1;
        self.on_promoted(at);
    }

    /// All nodes of a primary's shard restart from older files.
    pub(super) fn restart_shard(&mut self, at: ShardRef) {
        if self.sites[at.0].state.role != Role::Primary {
            return;
        }
        let lost = self.random.below(12) as usize;
        let mut older = Node::default();
        let shard = self.shard(at);
        let log = &shard.nodes[0].log;
        // A slot move commits only once it is on disk.
        let durable = log
            .iter()
            .rposition(|unit| Record::from_unit(unit).is_some())
            .map_or(0, |index| index + 1);
        log[..durable.max(log.len().saturating_sub(lost))]
            .iter()
            .for_each(|unit| older.append(unit.clone()));
        shard.nodes.iter_mut().for_each(|node| node.load(&older));
        self.oracle.may_diverge = true;
        self.oracle.forbids_copies = false;
        self.report.restarts += 1;
        self.on_promoted(at);
    }

    fn on_promoted(&mut self, at @ (site, shard): ShardRef) {
        let own = &mut self.sites[site];
        own.cancel_moves(|running| running.from == shard || running.to == shard);
        all_slots()
            .slots()
            .filter(|slot| own.owners[slot.index()] != shard)
            .for_each(|slot| own.shards[shard].forget(slot));
        own.shards[shard].end_links();
        own.shards[shard].applied = own.state.clone();
        if planted(Plant::PromotionIgnoresRole) && own.state.role == Role::Yielding {
            own.shards[shard].applied.role = Role::Primary;
        }
        self.start_era(at);
    }

    pub(super) fn start_era(&mut self, (site, shard): ShardRef) {
        let record = Record::Start(self.sites[site].slots_of(shard), Era(self.next_serial()));
        let shard = &mut self.sites[site].shards[shard];
        if shard.applied.role == Role::Primary {
            shard.nodes[0].record(&record);
            self.oracle.on_started(&shard.nodes[0]);
        }
    }

    pub(super) fn trim_logs(&mut self, at: ShardRef) {
        self.shard(at)
            .nodes
            .iter_mut()
            .for_each(|node| node.trimmed = node.blocks.len().saturating_sub(3));
        self.oracle.forbids_copies = false;
    }

    pub(super) fn begin_move(&mut self, (site, to): ShardRef) {
        let slot = self.any_slot();
        let own = &mut self.sites[site];
        let from = own.owners[slot.index()];
        let slots = SlotRanges::from_iter([slot]);
        // The masters learn of a move after the state that precedes it.
        let knows_term =
            [from, to].iter().all(|shard| own.shards[*shard].applied.term == own.state.term);
        if from == to
            || !knows_term
            || !own.state.allows_changes()
            || own.moves.iter().any(|running| running.slot == slot)
        {
            return;
        }
        let [source, target] = own
            .shards
            .get_disjoint_mut([from, to])
            .expect("the shards differ")
            .map(|shard| &mut shard.nodes[0]);
        target.fill(slot, &source.lists[slot.index()]);
        Record::Set(source.positions.lineages(&slots))
            .for_move(&slots)
            .iter()
            .for_each(|record| target.record(record));
        own.moves.push(Move {
            slot,
            from,
            to,
            start: source.offset(),
            sent: source.log.len(),
            end: None,
        });
    }

    pub(super) fn advance_moves(&mut self, site: usize) -> Verdict {
        for mut running in std::mem::take(&mut self.sites[site].moves) {
            if !self.is_due(600) || self.advance_move(site, &mut running)? {
                self.sites[site].moves.push(running);
            }
        }
        Ok(())
    }

    /// Returns whether the move continues.
    fn advance_move(&mut self, site: usize, running: &mut Move) -> Result<bool, String> {
        let serial = self.next_serial();
        let own = &mut self.sites[site];
        let slot = running.slot;
        let ([source, target], slots) = (
            own.shards.get_disjoint_mut([running.from, running.to]).expect("the shards differ"),
            SlotRanges::from_iter([slot]),
        );
        if let Some(end) = running.end {
            if target.replicated() < end {
                return Ok(true);
            }
            // A key may expire on the source before it stops counting.
            if source.applied.role == Role::Primary {
                self.oracle.write(self.now, &mut source.nodes[0], node::push(slot, serial))?;
            }
            source.forget(slot);
            own.owners[slot.index()] = running.to;
            // The target applies a switch before it uses a slot that arrived later.
            if target.applied.term < own.state.term {
                self.apply_role((site, running.to));
            }
            self.report.moves += 1;
            return Ok(false);
        }
        for unit in
            &source.nodes[0].log[std::mem::replace(&mut running.sent, source.nodes[0].log.len())..]
        {
            Record::from_unit(unit)
                .and_then(|record| record.for_move(&slots))
                .iter()
                .for_each(|record| target.nodes[0].record(record));
            let scopes = node::scopes(unit);
            if !scopes.contains(&Scope::Slot(slot)) && !scopes.contains(&Scope::Flush(None)) {
                continue;
            }
            if scopes.iter().any(|scope| *scope != Scope::Slot(slot)) {
                target.forget(slot);
                return Ok(false);
            }
            target.nodes[0].append(unit.clone());
        }
        if source.replicated() >= running.start || planted(Plant::MoveSkipsSourceWait) {
            target.nodes[0].record(&Record::Era(slots, Era(serial)));
            running.end = Some(target.nodes[0].offset());
        }
        Ok(true)
    }
}
