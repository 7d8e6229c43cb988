//! Switches: state changes in the Raft logs, their late arrival at the masters, and the exchange
//! between the regions.

use slotward_regions::{Checkpoint, Plant, Region, Resync, Role, planted};
use slotward_types::UnixMillis;

use super::shards::ShardRef;
use super::{Site, Verdict, World, all_slots};

impl Site {
    fn total_checkpoint(&self) -> Option<Checkpoint> {
        Checkpoint::total(self.checkpoints.iter().flatten().cloned(), &all_slots())
    }
}

impl World<'_> {
    pub(super) fn transition(
        &mut self,
        site: usize,
        step: impl Fn(&Region) -> Option<Region>,
    ) -> bool {
        let own = &mut self.sites[site];
        let Some(next) = step(&own.state) else { return false };
        if !next.allows_changes() {
            own.cancel_moves(|_| true);
        }
        own.checkpoints.fill(None);
        own.state = next;
        true
    }

    pub(super) fn force(&mut self, site: usize) {
        let is_complete = all_slots()
            .slots()
            .all(|slot| self.sites[site].owner(slot).nodes[0].positions.get(slot).is_some());
        // Clocks may disagree by any amount.
        let now = UnixMillis(self.random.below(1000) as i64);
        if is_complete && self.transition(site, |own| Some(own.force(now, Resync::Rewind))) {
            let oracle = &mut self.oracle;
            oracle.may_diverge = true;
            oracle.may_discard = true;
            oracle.forbids_copies = false;
            self.report.forced_switches += 1;
        }
    }

    /// Lets masters apply the region's state, and report their checkpoints.
    pub(super) fn apply_roles(&mut self, site: usize) {
        for index in 0..self.sites[site].shards.len() {
            let applies = self.is_due(self.sites[site].shards[index].apply_rate);
            let reports = self.is_due(400);
            let own = &mut self.sites[site];
            let slots = own.slots_of(index);
            let may_apply = !own.is_handing_off(index);
            let shard = &mut own.shards[index];
            let is_replicated =
                shard.replicated() == shard.nodes[0].offset() || planted(Plant::TakesUnreplicated);
            if shard.applied == own.state {
                if reports
                    && is_replicated
                    && (own.checkpoints[index].is_none() || own.state.role == Role::Claiming)
                {
                    own.checkpoints[index] = Some(shard.nodes[0].positions.checkpoint(&slots));
                }
            } else if applies && may_apply {
                self.apply_role((site, index));
            }
        }
    }

    pub(super) fn apply_role(&mut self, (site, index): ShardRef) {
        let own = &mut self.sites[site];
        let shard = &mut own.shards[index];
        if std::mem::replace(&mut shard.applied, own.state.clone()).term != own.state.term {
            shard.end_links();
        }
        self.start_era((site, index));
    }

    /// Sends the region's state, and receives one of the other's, in any order.
    pub(super) fn exchange(&mut self, site: usize) -> Verdict {
        if self.is_due(400) {
            let message = (self.sites[site].state.clone(), self.sites[site].total_checkpoint());
            self.sites[1 - site].inbox.push(message);
        }
        while !self.sites[site].inbox.is_empty() && self.is_due(400) {
            let own = &mut self.sites[site];
            let (peer, last) =
                own.inbox.swap_remove(self.random.below(own.inbox.len() as u64) as usize);
            let reached = own.total_checkpoint();
            if self.transition(site, |own| own.take_over(reached.as_ref()?, &peer, last.as_ref()?))
            {
                self.report.planned_switches += 1;
                self.check_switch(site)?;
            }
            self.transition(site, |own| own.on_peer(&peer));
        }
        Ok(())
    }
}
