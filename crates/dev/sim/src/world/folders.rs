//! Data directory faults: backup, restore, cloning, and disks that hang, fail or fill up.

use slotward_failover::DiskStatus;

use super::{MS, Proc, World};

/// The time after which a node reports a hung disk. Shorter than in production, so that more runs
/// reach it.
const DISK_TIMEOUT: u64 = 1_500 * MS;

impl World {
    /// Backs up the node's persisted state.
    pub(crate) fn back_up_dir(&mut self, proc: Proc) {
        self.procs[proc].disk.backup = self.procs[proc].disk.state;
    }

    /// Kills the node and restarts it from the backup with `kept_per_mille` of its data. Later
    /// promises are lost.
    pub(crate) fn restore_dir(&mut self, proc: Proc, kept_per_mille: u64) {
        self.kill(proc);
        self.trace_line(|world| format!("{} is restored from a backup", world.name(proc)));
        self.procs[proc].disk.state = self.procs[proc].disk.backup;
        self.checker.highest_epochs.remove(&proc);
        self.start_with_data_permille(proc, kept_per_mille);
    }

    /// Breaks the disk for `ms` milliseconds. Writes are retried until they succeed.
    pub(crate) fn break_disk(&mut self, proc: Proc, status: DiskStatus, ms: u64) {
        self.trace_line(|world| {
            format!("the disk of {} is {} for {ms} ms", world.name(proc), status.name())
        });
        let noticed_at = self.now + if status == DiskStatus::Hung { DISK_TIMEOUT } else { 0 };
        let disk = &mut self.procs[proc].disk;
        disk.busy_until = disk.busy_until.max(self.now + ms * MS);
        disk.fault = Some((status, noticed_at..disk.busy_until));
    }

    /// The status that a node reports.
    pub(super) fn disk_status(&self, proc: Proc) -> DiskStatus {
        match &self.procs[proc].disk.fault {
            Some((status, period)) if period.contains(&self.now) => *status,
            _ => DiskStatus::Healthy,
        }
    }

    /// Whether every sentinel would reject a process started from a copy of this node's directory.
    #[cfg(test)]
    pub(crate) fn refuses_clone_of(&self, proc: Proc) -> bool {
        let mut clone = self.member(proc);
        clone.incarnation.0 += 1;
        self.sentinels().all(|sentinel| match &self.procs[sentinel].machine {
            Some(super::Machine::Sentinel(machine)) => {
                machine.has_other_live_incarnation(self.local_time(sentinel), clone)
            }
            _ => false,
        })
    }
}
