//! Executes the effects of a sentinel's state machine.

use slotward_failover::{
    MasterOffsets, SentinelConfig, SentinelEffect, SentinelEvent, SentinelId, SentinelMachine,
};
use std::sync::Arc;

use super::{DiskWrite, Event, MS, Machine, Meter, Proc, World};

impl World {
    pub(super) fn new_sentinel(&mut self, proc: Proc) -> SentinelMachine {
        let behind = if self.random.chance(300) { self.random.below(4) as usize } else { 0 };
        let config = SentinelConfig {
            id: SentinelId(proc as u64),
            revoked: self.procs[proc].disk.revoked.clone(),
            master_offsets: MasterOffsets::new(),
            topology: self.group.recover_topology(proc, behind),
            log_end: 0,
        };
        SentinelMachine::new(self.local_time(proc), config)
    }

    pub(super) fn step_sentinel(&mut self, proc: Proc, event: SentinelEvent) {
        let now = self.local_time(proc);
        let mut effects = Vec::new();
        let started = self.meter.as_ref().map(Meter::now);
        if let Some(Machine::Sentinel(machine)) = &mut self.procs[proc].machine {
            machine.step(now, event, &mut effects);
        }
        if let (Some(meter), Some(started)) = (&mut self.meter, started) {
            meter.record_cpu_time(proc, started);
        }
        for effect in effects {
            self.perform_sentinel(proc, effect);
        }
    }

    fn perform_sentinel(&mut self, proc: Proc, effect: SentinelEffect) {
        let me = SentinelId(proc as u64);
        match effect {
            SentinelEffect::Persist(id, revoked) => {
                self.trace_line(|world| format!("{} revokes {revoked:?}", world.name(proc)));
                self.persist(proc, id, DiskWrite::Revoked(revoked));
            }
            // These are used only for reporting.
            SentinelEffect::SaveOffsets(_) | SentinelEffect::RecordEvent(_) => {}
            SentinelEffect::ToNode(node, message) => {
                let to = self.proc_of(node);
                if let Some(&conn) = self.procs[proc].streams.get(&to) {
                    self.send_on(conn, proc, to, Event::ToNode(conn, message));
                }
            }
            SentinelEffect::ToPeer(to, message) => {
                let event = Event::Sentinel(SentinelEvent::FromPeer(me, message));
                self.send_datagram(proc, to.0 as usize, event);
            }
            SentinelEffect::Propose(id, entry) => self.propose(proc, id, entry),
            SentinelEffect::Probe { node, .. } => {
                let to = self.proc_of(node);
                let reached = self.can_connect(proc, to);
                let after = MS + self.random.below(20 * MS);
                let event = Event::Sentinel(SentinelEvent::Probed(node, reached));
                self.schedule_local(after, proc, event);
            }
            SentinelEffect::Publish { channel, .. } => self.published.push(channel),
        }
    }

    pub(super) fn sentinel_machine(&self, proc: Proc) -> Option<&SentinelMachine> {
        match &self.procs[proc].machine {
            Some(Machine::Sentinel(machine)) => Some(machine),
            _ => None,
        }
    }

    /// Whether the sentinel's topology is current and every epoch it revoked is superseded.
    pub(super) fn is_settled(&self, sentinel: Proc) -> bool {
        let topology = self.topology();
        self.sentinel_machine(sentinel).is_some_and(|machine| {
            Arc::ptr_eq(machine.topology(), topology) || machine.topology() == topology
        }) && self.procs[sentinel]
            .disk
            .revoked
            .iter()
            .all(|(id, revoked)| topology.shards.get(id).is_none_or(|s| s.epoch > *revoked))
    }

    /// Sends an event to a sentinel, as a client or operator would.
    pub fn send_to_sentinel(&mut self, sentinel: Proc, event: SentinelEvent) {
        self.step_sentinel(sentinel, event);
    }
}
