//! Regions join and are removed. Each learns of that at another time.

use slotward_crdt::RegionId;

use super::shard::Shard;
use super::{Report, World};

/// The state of a region ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Seat {
    Vacant,
    /// The field tells apart the regions that have had the ID.
    Live(u64),
    /// The region is still counted, but has no links (rule 14).
    Closing,
}

/// The regions whose seats match.
pub(super) fn regions(seats: &[Seat], matches: fn(Seat) -> bool) -> Vec<RegionId> {
    RegionId::all().zip(seats).filter(|(_, seat)| matches(**seat)).map(|(id, _)| id).collect()
}

impl World {
    pub(super) fn members(&self) -> Vec<RegionId> {
        regions(&self.seats, |seat| matches!(seat, Seat::Live(_)))
    }

    /// Whether two regions take each other for members.
    pub(super) fn know_each_other(&self, first: usize, second: usize) -> bool {
        [first, second]
            .into_iter()
            .all(|region| self.shards[first].seats[region] == self.shards[second].seats[region])
    }

    /// Lets a member learn of the latest changes. A removed region never does, and keeps writing.
    pub(super) fn spread_membership(&mut self, region: usize) {
        if self.seats[region] != Seat::Closing && self.shards[region].seats != self.seats {
            let shard = &mut self.shards[region];
            for link in self.links.iter().filter(|link| link.target == region) {
                shard.receivers[link.source].close(link.id);
            }
            shard.start_session(self.seats.clone());
        }
        for closed in
            regions(&self.seats, |seat| seat == Seat::Closing).into_iter().map(RegionId::index)
        {
            if self.member_shards().all(|shard| shard.seats[closed] == Seat::Closing) {
                self.seats[closed] = Seat::Vacant;
            }
        }
    }

    pub(super) fn change_membership(&mut self, report: &mut Report) {
        let id = self.random.one_of(&regions(&self.seats, |_| true));
        let region = id.index();
        // Removing the only region with data would lose it.
        let has_other_copy =
            self.member_shards().any(|it| it.id != id && it.clock().is_confirmed());
        match self.seats[region] {
            Seat::Live(_) if self.members().len() > 2 && has_other_copy => {
                self.seats[region] = Seat::Closing;
                report.removals += 1;
            }
            Seat::Vacant if !self.seats.contains(&Seat::Closing) => {
                // That takes longer than clocks differ.
                self.now += super::SKEW_MAX as i64;
                self.seats[region] = Seat::Live(self.now as u64);
                self.links.retain(|link| link.source != region && link.target != region);
                self.shards[region] = Shard::new(id, self.seats.clone());
                self.change_master(region, 0, true);
                report.joins += 1;
            }
            _ => {}
        }
    }
}
