//! What operators and disks do to a node's folder.

use super::{MS, Proc, World};

impl World {
    /// Takes a copy of what the node has promised so far.
    pub(crate) fn copy_folder(&mut self, proc: Proc) {
        self.procs[proc].disk.copy = self.procs[proc].disk.state;
    }

    /// Kills the node and starts it from the copy, with so much of its data. Its promises since are forgotten.
    pub(crate) fn restore_folder(&mut self, proc: Proc, kept_per_mille: u64) {
        self.kill(proc);
        self.say(|world| format!("{} gets an old copy of its folder", world.name(proc)));
        self.procs[proc].disk.state = self.procs[proc].disk.copy;
        self.watch.acted.remove(&proc);
        self.start_with(proc, kept_per_mille);
    }

    /// The disk is full for so many milliseconds: writes are repeated until they succeed.
    pub(crate) fn fill_disk(&mut self, proc: Proc, ms: u64) {
        self.say(|world| format!("the disk of {} is full for {ms} ms", world.name(proc)));
        let disk = &mut self.procs[proc].disk;
        disk.free_at = disk.free_at.max(self.now + ms * MS);
    }

    /// Whether every sentinel would refuse a process that is started from a copy of this node's folder.
    #[cfg(test)]
    pub(crate) fn refuses_clone_of(&self, proc: Proc) -> bool {
        let mut clone = self.member(proc);
        clone.incarnation.0 += 1;
        self.sentinels().all(|sentinel| match &self.procs[sentinel].machine {
            Some(super::Machine::Sentinel(machine)) => {
                machine.hears_other_run(self.local(sentinel), clone)
            }
            _ => false,
        })
    }
}
