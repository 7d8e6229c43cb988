//! Executes the effects of a node's state machine.

use slotward_failover::{
    DataPlane, NodeConfig, NodeEffect, NodeEvent, NodeMachine, Registration, SentinelId, ToNode,
    ToSentinel,
};
use slotward_topology::{ClientEndpoints, NodeKind};
use slotward_types::Millis;

use super::net::ConnId;
use super::plane::{NodeDataPlane, RoleChange};
use super::{DiskWrite, Event, MS, Machine, Meter, Proc, World};
use crate::history::WRITE_BYTES;

/// Maximum lag of a replica that is proposed for the in-sync set.
const LAG_BYTES_MAX: u64 = 10 * WRITE_BYTES;

impl World {
    pub(super) fn new_node(&mut self, proc: Proc, kept_per_mille: u64) -> NodeMachine {
        self.net.powered_off.remove(&proc);
        let old_plane = &self.procs[proc].plane;
        let len = old_plane.history.len() * kept_per_mille as usize / 1000;
        let plane = NodeDataPlane::restarted(proc, &mut self.random, old_plane, len);
        let history_epoch = plane.history.last_epoch();
        self.procs[proc].plane = plane;
        self.procs[proc].disk.incarnation += 1;
        let group = World::group_name(self.shard_index(proc));
        let config = NodeConfig {
            registration: Registration {
                member: self.member(proc),
                host: "10.0.0.1".to_owned(),
                port: proc as u16,
                cport: 0,
                tls_port: 0,
                kind: NodeKind::Plain { group },
                zone: String::new(),
                priority: 100,
                for_clients: ClientEndpoints::default(),
            },
            sentinel_count: self.plan.voters as u32,
            state: self.procs[proc].disk.state,
            history_epoch,
            lag_bytes_max: LAG_BYTES_MAX,
            handover_timeout: Millis(5000),
            replica_count: 0,
            last_topology: None,
            heartbeat_origin: self.local_time(proc),
        };
        NodeMachine::new(self.local_time(proc), config)
    }

    pub(super) fn step_node(&mut self, proc: Proc, event: NodeEvent) {
        let now = self.local_time(proc);
        let resume = self.procs[proc].plane.log.resume_position();
        let data = DataPlane {
            repl_id: resume.id,
            offset: resume.next,
            last_write_offset: resume.next,
            in_sync: !self.plan.seed.is_multiple_of(4),
            settings: slotward_topology::ShardSettings {
                stale_failover: self.stale_failover.contains(&proc),
                ..Default::default()
            },
            rollback_files: 0,
            indexing: false,
            disk: self.disk_status(proc),
            cannot_persist: false,
            lag_max: None,
        };
        if let NodeEvent::LeaseAck(ack) = &event {
            self.procs[proc].plane.high_water.on_ack(ack.epoch, ack.from, ack.offset);
        }
        let mut effects = Vec::new();
        let started = self.meter.as_ref().map(Meter::now);
        if let Some(Machine::Node(machine)) = &mut self.procs[proc].machine {
            machine.step(now, data, event, &mut effects);
        }
        if let (Some(meter), Some(started)) = (&mut self.meter, started) {
            meter.record_cpu_time(proc, started);
        }
        for effect in effects {
            self.perform_node(proc, effect);
        }
        if !self.procs[proc].plane.held_replies.is_empty() {
            self.release_held_replies(proc);
        }
    }

    fn perform_node(&mut self, proc: Proc, effect: NodeEffect) {
        match effect {
            NodeEffect::Persist(id, state) => self.persist(proc, id, DiskWrite::State(state)),
            NodeEffect::Broadcast(message) => {
                for (to, conn) in self.procs[proc].streams.clone() {
                    self.send_on_stream(proc, to, conn, message.clone());
                }
            }
            NodeEffect::Send(to, message) => {
                let to = to.0 as usize;
                if let Some(&conn) = self.procs[proc].streams.get(&to) {
                    self.send_on_stream(proc, to, conn, message);
                }
            }
            NodeEffect::Propose(id, entry) => self.propose(proc, id, entry),
            NodeEffect::Follow { epoch, master, .. } => {
                let to = self.proc_of(master.node);
                self.queue_role_change(proc, RoleChange::Follow { epoch, master, proc: to });
            }
            NodeEffect::BecomeMaster { epoch } => {
                self.queue_role_change(proc, RoleChange::BecomeMaster { epoch })
            }
            NodeEffect::Detach => self.queue_role_change(proc, RoleChange::Detach),
            NodeEffect::Release(_) => unreachable!("no operator releases a group in this world"),
            NodeEffect::Halt(id) => self.queue_role_change(proc, RoleChange::Halt(id)),
            NodeEffect::AcceptWrites { epoch, until } => {
                self.trace_line(|world| {
                    format!("{} accepts writes in epoch {epoch}", world.name(proc))
                });
                self.checker.serving_starts.push((self.now, proc, epoch));
                self.set_lease(proc, Some((epoch, until)));
            }
            NodeEffect::Lease { epoch, until } => self.set_lease(proc, Some((epoch, until))),
            NodeEffect::RefuseWrites => {
                self.trace_line(|world| format!("{} refuses writes", world.name(proc)));
                self.set_lease(proc, None);
            }
            NodeEffect::Await { epoch, members } => {
                self.procs[proc].plane.high_water.set_required(epoch, members);
            }
            NodeEffect::Publish(_) => {}
            NodeEffect::PingReplicas(ping) => self.ping_replicas(proc, ping),
            NodeEffect::ReplyToMaster(ack) => self.ack_lease(proc, ack),
            NodeEffect::ProbeMaster { epoch, port, .. } => {
                let reached = self.can_connect(proc, usize::from(port));
                let delay = MS + self.random.below(20 * MS);
                let event = Event::Node(NodeEvent::MasterProbed { epoch, reached });
                self.schedule_local(delay, proc, event);
            }
            NodeEffect::Resume => unreachable!("no shutdown is aborted in this world"),
            NodeEffect::Stop => {
                self.trace_line(|world| format!("{} may stop", world.name(proc)));
                self.ready_to_exit.insert(proc);
                self.schedule_local(MS, proc, Event::Exit);
            }
        }
    }

    fn send_on_stream(&mut self, proc: Proc, to: Proc, conn: ConnId, message: ToSentinel) {
        self.send_on(conn, proc, to, Event::ToSentinel(conn, message));
    }

    pub(super) fn on_sentinel(&mut self, proc: Proc, conn: ConnId, message: ToNode) {
        let from = self.procs[proc].streams.iter().find(|(_, known)| **known == conn);
        if let Some((&sentinel, _)) = from {
            let from = SentinelId(sentinel as u64);
            self.step_node(proc, NodeEvent::FromSentinel(from, message));
        }
    }

    /// Sends an event to a node, as a client or operator would.
    pub fn send_to_node(&mut self, node: Proc, event: NodeEvent) {
        self.step_node(node, event);
    }

    /// Sends an event to a node if it is running and not frozen.
    pub(crate) fn send_if_running(&mut self, node: Proc, event: NodeEvent) {
        if self.is_running(node) {
            self.trace_line(|world| format!("{} receives: {event:?}", world.name(node)));
            self.step_node(node, event);
        }
    }

    #[cfg(test)]
    /// Whether the node has signalled that it is ready to exit.
    pub(crate) fn is_ready_to_exit(&self, proc: Proc) -> bool {
        self.ready_to_exit.contains(&proc)
    }
}
