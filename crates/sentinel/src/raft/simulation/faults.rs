//! The faults and membership changes of a run.
//!
//! Any number of sentinels may be down or cut off at a time. Only one at a time loses what it has
//! fsynced, as Raft requires.

use std::time::Duration;

use super::disk::Backup;
use super::network::Conditions;
use super::sentinel::{Sentinel, Slot, random_id};
use super::world::World;
use crate::raft::raft_id;

const SENTINELS_MAX: usize = 5;

impl World {
    /// A sentinel, and often the leader.
    fn pick(&mut self) -> Slot {
        let is_leader = |it: &Sentinel| it.group().is_some_and(|group| group.status().is_leader);
        let leader = self.sentinels.iter().find(|(_, it)| is_leader(it)).map(|(slot, _)| *slot);
        let index = self.random.below(self.sentinels.len() as u64) as usize;
        let any = *self.sentinels.keys().nth(index).unwrap();
        leader.filter(|_| self.random.below(3) == 0).unwrap_or(any)
    }

    fn sentinel(&mut self, slot: Slot) -> &mut Sentinel {
        self.sentinels.get_mut(&slot).unwrap()
    }

    fn note(&self, slot: Slot, what: &str) {
        tracing::info!(ms = self.now_ms, slot, "fault: {what}");
    }

    fn suspend(&mut self, slot: Slot, what: &str) {
        self.note(slot, what);
        self.sentinel(slot).resumes_at_ms = self.now_ms + self.random.below(1200);
    }

    fn cut_power(&mut self, slot: Slot) {
        self.suspend(slot, "power cut");
        let sentinel = self.sentinels.get_mut(&slot).unwrap();
        sentinel.kill();
        sentinel.is_off = true;
        sentinel.hardware.disk.lock().unwrap().cut_power(&mut self.random);
    }

    pub(super) fn inject_fault(&mut self) {
        let slot = self.pick();
        let hardware = self.sentinels[&slot].hardware.clone();
        match self.random.below(13) {
            0..=2 => self.partition(slot),
            3 => {
                self.note(slot, "loss and jitter");
                self.network.conditions.loss_percent = self.random.below(30);
                self.network.conditions.jitter_ms = self.random.below(400);
            }
            4 => self.network.conditions = Conditions::default(),
            5 => {
                self.suspend(slot, "kill");
                self.sentinel(slot).kill();
            }
            6 => {
                self.note(slot, "kill in the next fsync");
                hardware.disk.lock().unwrap().kills_in_sync = true;
            }
            7 => self.cut_power(slot),
            8 => self
                .sentinels
                .keys()
                .copied()
                .collect::<Vec<_>>()
                .into_iter()
                .for_each(|slot| self.cut_power(slot)),
            9 => self.suspend(slot, "freeze"),
            10 => {
                self.note(slot, "slow disk");
                let ms_max = [50, 500, 5000][self.random.below(3) as usize];
                hardware.disk.lock().unwrap().latency =
                    Duration::from_millis(self.random.below(ms_max));
            }
            11 => {
                self.note(slot, "leadership transfer");
                self.sentinel(slot)
                    .spawn(|group| async move { group.transfer_leadership(|_| true).await });
            }
            _ => self.sentinel(slot).backup = Some(hardware.disk.lock().unwrap().backup()),
        }
    }

    fn partition(&mut self, slot: Slot) {
        let peer = self.pick();
        let all = || self.sentinels.keys().copied();
        let pairs = all().flat_map(|from| all().map(move |to| (from, to)));
        let is_inside = |other| other == slot || other == peer;
        let kind = self.random.below(5);
        let is_cut = |&(from, to): &(Slot, Slot)| match kind {
            0 => from == slot || to == slot,
            1 => from == slot,
            2 => to == slot,
            // All others still reach both.
            3 => is_inside(from) && is_inside(to),
            _ => is_inside(from) != is_inside(to),
        };
        self.network.conditions.cuts = pairs.filter(is_cut).collect();
        self.network.conditions.rejects = self.random.below(3) == 0;
        self.note(slot, &format!("partition {:?}", self.network.conditions.cuts));
    }

    /// Ends all faults.
    pub(super) fn heal(&mut self) {
        tracing::info!(ms = self.now_ms, "all faults end");
        self.network.conditions = Conditions::default();
        for sentinel in self.sentinels.values_mut() {
            sentinel.resumes_at_ms = 0;
            let mut disk = sentinel.hardware.disk.lock().unwrap();
            (disk.latency, disk.kills_in_sync) = (Duration::from_millis(1), false);
        }
    }

    /// Starts a change. The group must have finished the previous one.
    pub(super) fn change_membership(&mut self) {
        let slot = self.pick();
        if let Some(retired) = self.sentinels.values_mut().find(|it| it.is_retired) {
            retired.is_retired = false;
            return;
        }
        let has_spare = self.sentinels.len() > 3;
        match self.random.below(7) {
            0 | 1 if has_spare => {
                self.note(slot, "departure");
                let mut departed = self.sentinels.remove(&slot).unwrap();
                departed.kill();
                self.departed.insert(raft_id(&departed.member));
            }
            2 if has_spare => {
                self.note(slot, "retirement");
                self.sentinel(slot).is_retired = true;
            }
            3 => {
                self.suspend(slot, "lost directory");
                let sentinel = self.sentinels.get_mut(&slot).unwrap();
                sentinel.kill();
                sentinel.hardware.disk.lock().unwrap().restore(Backup::new());
                (sentinel.member.id, sentinel.backup) = (random_id(&mut self.random), None);
            }
            4 => {
                self.suspend(slot, "new address");
                let sentinel = self.sentinels.get_mut(&slot).unwrap();
                sentinel.kill();
                sentinel.change_address(&mut self.random);
            }
            5 if self.sentinels.values().any(|it| it.backup.is_some()) => self.restore_backup(),
            _ if self.sentinels.len() < SENTINELS_MAX => {
                let slot = self.sentinels.keys().next_back().unwrap() + 1;
                self.note(slot, "new sentinel");
                self.sentinels.insert(slot, Sentinel::new(self.plant, &mut self.random));
            }
            _ => {}
        }
    }

    /// Restores a directory once all other sentinels have everything that it has acknowledged.
    fn restore_backup(&mut self) {
        let (&slot, sentinel) =
            self.sentinels.iter_mut().find(|(_, it)| it.backup.is_some()).unwrap();
        sentinel.kill();
        sentinel.resumes_at_ms = u64::MAX;
        self.wait_for_progress(|_| true);
        self.suspend(slot, "restored directory");
        let sentinel = self.sentinel(slot);
        sentinel.hardware.disk.lock().unwrap().restore(sentinel.backup.take().unwrap());
    }
}
