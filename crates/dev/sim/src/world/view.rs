//! Queries for checkers and scenarios, and trace formatting.

use slotward_failover::{Entry, NodeEvent, PeerMessage, SentinelEvent, ToNode, ToSentinel};
use slotward_types::Epoch;

use super::plane::RoleChange;
use super::{Event, MS, Machine, Proc, World};
use crate::history::LogMark;

impl World {
    pub(crate) fn trace_text(&mut self, text: &str) {
        self.trace_line(|_| text.to_owned());
    }

    pub(crate) fn shard_count(&self) -> usize {
        self.plan.shards.len()
    }

    pub(crate) fn has_lease(&self, proc: Proc) -> bool {
        self.holds_lease(proc)
    }

    pub(crate) fn role_epoch(&self, proc: Proc) -> Epoch {
        self.procs[proc].plane.role.epoch
    }

    pub(crate) fn log_includes(&self, proc: Proc, mark: LogMark) -> bool {
        self.procs[proc].plane.history.includes(mark)
    }

    /// The node's current incarnation.
    pub(crate) fn member_of(&self, node: Proc) -> slotward_topology::Member {
        self.member(node)
    }

    /// The shard's master according to the topology.
    pub(crate) fn topology_master(&self, shard: usize) -> Proc {
        let shard =
            self.topology().shard_named(&World::group_name(shard)).expect("the shard has formed");
        self.proc_of(shard.master.node)
    }

    /// Whether the node's current incarnation is in the in-sync set.
    pub(crate) fn is_in_sync(&self, node: Proc) -> bool {
        let shard = World::group_name(self.shard_index(node));
        let shard = self.topology().shard_named(&shard);
        shard.is_some_and(|shard| shard.in_sync.members.contains(&self.member(node)))
    }

    /// Whether the node's replication link is up.
    pub(crate) fn is_linked(&self, node: Proc) -> bool {
        self.procs[node].plane.is_linked()
    }

    /// Whether the node is in a full sync.
    pub(crate) fn is_syncing(&self, node: Proc) -> bool {
        self.procs[node].plane.is_syncing()
    }

    /// Number of writes that the node has.
    pub(crate) fn data_len(&self, proc: Proc) -> usize {
        self.procs[proc].plane.history.len()
    }

    /// The node that accepts writes of the shard now.
    pub fn master(&self, shard: usize) -> Option<Proc> {
        self.shard_nodes(shard).find(|&node| self.is_running(node) && self.holds_lease(node))
    }

    /// Whether every shard has one master with all replicas in sync, and no promise or revocation
    /// is outstanding (rule 7).
    pub fn has_converged(&self) -> bool {
        (0..self.shard_count()).all(|shard| self.shard_converged(shard))
            && self.sentinels().all(|sentinel| self.is_settled(sentinel))
    }

    fn shard_converged(&self, index: usize) -> bool {
        let Some(master) = self.master(index) else { return false };
        let Some(shard) = self.topology().shard_named(&World::group_name(index)) else {
            return false;
        };
        let history = &self.procs[master].plane.history;
        let is_in_epoch = |node: Proc| self.procs[node].disk.state.epoch == shard.epoch;
        let is_caught_up = |node: Proc| {
            let plane = &self.procs[node].plane;
            plane.is_linked()
                && plane.history.len() + 20 > history.len()
                && plane.history.is_prefix_of(history)
        };
        shard.in_sync.members.len() == self.shard_nodes(index).len()
            && self.shard_nodes(index).all(|node| self.is_running(node) && is_in_epoch(node))
            && self.shard_nodes(index).filter(|&node| node != master).all(is_caught_up)
    }

    /// Runs until the cluster converges, for at most `ms` milliseconds.
    pub fn converges_within(&mut self, ms: u64) -> bool {
        let until = self.now + ms * MS;
        while self.now < until && self.checker.violation.is_none() {
            if self.has_converged() {
                return true;
            }
            // A node may exit only now from an earlier stop request. Restart it, as its supervisor
            // would.
            for proc in self.procs().filter(|&proc| !self.is_alive(proc)).collect::<Vec<_>>() {
                self.start(proc);
            }
            self.run_for(20);
        }
        self.has_converged()
    }

    /// The first invariant violation.
    pub fn violation(&self) -> Option<&str> {
        self.checker.violation.as_deref()
    }

    /// Dumps the state, for failure messages.
    pub fn dump_state(&self) -> String {
        let mut text = format!("leader {}\n", self.name(self.group.leader));
        for shard in self.topology().shards.values() {
            let in_sync: Vec<String> =
                shard.in_sync.members.iter().map(|m| self.member_name(*m)).collect();
            text.push_str(&format!(
                "{}: epoch {} master {} set {} (version {}) {:?}\n",
                shard.name,
                shard.epoch,
                self.member_name(shard.master),
                in_sync.join(" "),
                shard.in_sync.version,
                shard.phase,
            ));
        }
        for (proc, process) in self.procs.iter().enumerate() {
            let state = match &process.machine {
                None => "is down".to_owned(),
                Some(Machine::Sentinel(machine)) => format!(
                    "topology {} revoked {:?} settled {}",
                    machine.topology().version,
                    process.disk.revoked,
                    self.is_settled(proc)
                ),
                Some(Machine::Node(machine)) => format!(
                    "run {} {:?} in {} lease {} persisted {:?} linked {} {} writes, {} streams",
                    process.disk.incarnation,
                    machine.role(),
                    machine.epoch(),
                    self.holds_lease(proc),
                    process.disk.state,
                    process.plane.is_linked(),
                    process.plane.history.len(),
                    process.streams.len(),
                ),
            };
            let frozen = if process.frozen { " frozen" } else { "" };
            text.push_str(&format!("{}: {state}{frozen}\n", self.name(proc)));
        }
        text
    }

    fn member_name(&self, member: slotward_topology::Member) -> String {
        format!("{}#{}", self.name(self.proc_of(member.node)), member.incarnation.0)
    }

    pub(super) fn describe_entry(&self, entry: &Entry) -> String {
        match entry {
            Entry::Register(new) => format!("{} registers", self.member_name(new.member)),
            Entry::Serve { shard, epoch, by } => {
                format!("shard {shard} begins to serve, {} in epoch {epoch}", self.member_name(*by))
            }
            Entry::SetInSync { shard, epoch, version, by, members } => {
                let names: Vec<String> = members.iter().map(|m| self.member_name(*m)).collect();
                format!(
                    "{} sets the in-sync set of shard {shard}, epoch {epoch}, version {version}: {}",
                    self.member_name(*by),
                    names.join(" ")
                )
            }
            Entry::Promote { shard, epoch, to, basis, .. } => format!(
                "{} becomes master of shard {shard} after epoch {epoch}: {basis:?}",
                self.member_name(*to)
            ),
            other => format!("{other:?}"),
        }
    }

    pub(super) fn describe_role_change(&self, change: &RoleChange) -> String {
        match change {
            RoleChange::Follow { epoch, master, .. } => {
                format!("'follow {} in epoch {epoch}'", self.member_name(*master))
            }
            RoleChange::BecomeMaster { epoch } => format!("'become master in epoch {epoch}'"),
            RoleChange::Detach => "'detach'".to_owned(),
            RoleChange::Halt(_) => "'halt'".to_owned(),
        }
    }

    pub(super) fn describe(&self, proc: Proc, event: &Event) -> String {
        let me = self.name(proc);
        match event {
            Event::Elected => format!("{me} learns that {} leads", self.name(self.group.leader)),
            Event::DiskWriteDone(_) => format!("{me} completes a disk write"),
            Event::ToSentinel(_, ToSentinel::Prepared(p)) => format!(
                "{me} receives: {} has promised epoch {}, is at {} of epoch {}{}",
                self.member_name(p.from),
                p.epoch,
                p.history.offset,
                p.history.epoch,
                if p.master_gone { ", its master is gone" } else { "" },
            ),
            Event::ToSentinel(_, ToSentinel::Failover(request)) => {
                format!("{me} is asked for a failover: {:?}", request.mode)
            }
            Event::ToNode(_, ToNode::Prepare(prepare)) => {
                format!(
                    "{me} is asked to promise epoch {} of shard {}",
                    prepare.epoch, prepare.shard
                )
            }
            Event::Sentinel(SentinelEvent::FromPeer(from, PeerMessage::Vote(vote))) => format!(
                "{me} receives: s{} has revoked epoch {} of shard {}, {} ms left{}{}",
                from.0 + 1,
                vote.epoch,
                vote.shard,
                vote.ack_left.0,
                if vote.gone { ", the master is gone" } else { "" },
                if vote.hears { ", the master is reachable" } else { "" },
            ),
            Event::Node(NodeEvent::LinkDown { closed }) => {
                format!("{me} loses its link{}", if *closed { ": closed" } else { "" })
            }
            Event::Closed(_) => format!("{me} sees a connection close"),
            Event::Node(event) => format!("{me}: {event:?}"),
            Event::Sentinel(event) => format!("{me}: {event:?}"),
            other => format!("{me}: {other:?}"),
        }
    }
}
