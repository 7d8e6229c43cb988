//! Derives Redis Sentinel's events for managed groups from the topology and the heartbeats.

use std::collections::BTreeMap;
use std::sync::Arc;

use slotward_failover::{LinkState, NodeRole, SentinelMachine};
use slotward_redis_sentinel::Subject;
use slotward_topology::{Member, Node, Shard, Topology};
use slotward_types::{Epoch, NodeId, host_port};

use crate::events::{Endpoint, Event, Events, Mode};
use crate::raft::{Group, Status};

/// The name under which clients also find the only shard of a cluster.
const ALIAS: &str = "mymaster";

/// What subscribers have been told.
pub(super) struct Announcer {
    events: Events,
    group: Group,
    topology: Arc<Topology>,
    /// The last log entry from before this process took part. Scripts must not act on those.
    history_end: Option<u64>,
    /// Whether the entry being announced is one of them.
    is_history: bool,
    /// The incarnation and epoch in which each replica was announced as usable.
    usable: BTreeMap<NodeId, (Member, Epoch)>,
    /// The replicas that have not been seen following their new master yet.
    switching: BTreeMap<NodeId, FormerRole>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FormerRole {
    Master,
    Replica,
}

/// Builds an event about a shard's master or one of its replicas.
fn about(topology: &Topology, channel: &'static str, node: NodeId) -> Option<Event> {
    let shard = topology.shard_of(node)?;
    let master = Endpoint::node(topology.nodes.get(&shard.master.node)?);
    let subject = if node == shard.master.node {
        Subject::Master(master)
    } else {
        Subject::Replica { replica: Endpoint::node(topology.nodes.get(&node)?), master }
    };
    Some(Event::new(channel, &shard.name, subject))
}

/// Whether clients are told the same about both.
fn is_same_address(a: &Node, b: &Node) -> bool {
    (&a.host, a.port, a.tls_port, &a.for_clients) == (&b.host, b.port, b.tls_port, &b.for_clients)
}

impl Announcer {
    pub(super) fn new(events: Events, group: Group, topology: Arc<Topology>) -> Announcer {
        let announcer = Announcer {
            events,
            group,
            topology,
            history_end: None,
            is_history: true,
            usable: BTreeMap::new(),
            switching: BTreeMap::new(),
        };
        announcer.on_members_changed();
        announcer.on_names_changed();
        announcer
    }

    /// Has the host names of all nodes and sentinels resolved.
    pub(super) fn on_members_changed(&self) {
        let status = self.group.status();
        let sentinels = status.members.values().map(|member| host_port::host(&member.resp));
        let nodes = self.topology.nodes.values().map(|node| node.host.as_str());
        self.events.names.set_hosts(nodes.chain(sentinels));
    }

    /// Announces the masters whose names lead to other addresses now.
    pub(super) fn on_names_changed(&self) {
        let is_leader = self.group.status().is_leader;
        self.topology.shards.values().for_each(|shard| self.announce_master(shard, is_leader));
    }

    /// Publishes an event of the state machine, if its node is in a shard.
    pub(super) fn publish(&self, channel: &'static str, node: NodeId, details: &str) {
        if let Some(event) = about(&self.topology, channel, node) {
            self.events.publish(event.with_details(details));
        }
    }

    /// Publishes an event that follows from a log entry.
    fn publish_change(&self, event: Option<Event>) {
        match event {
            Some(event) if self.is_history => self.events.publish_without_script(event),
            Some(event) => self.events.publish(event),
            None => {}
        }
    }

    /// Announces the changes in the machine's topology since the last call.
    pub(super) fn on_topology(&mut self, machine: &SentinelMachine) {
        let after = machine.topology();
        if Arc::ptr_eq(&self.topology, after) {
            return;
        }
        let before = std::mem::replace(&mut self.topology, Arc::clone(after));
        self.on_members_changed();
        let status = self.group.status();
        if status.members.contains_key(&self.group.raft_id()) {
            self.history_end.get_or_insert(self.group.log_end().max(status.members_version));
        }
        self.is_history = self.history_end.is_none_or(|end| after.version <= end);
        let is_same = |a: &Shard, b: &&Shard| a.name == b.name;
        for old in before.shards.values() {
            if after.shards.get(&old.id).filter(|new| is_same(old, new)).is_none() {
                self.publish_change(about(&before, "-monitor", old.master.node));
                self.events.set_removed(&old.name);
            }
        }
        for shard in after.shards.values() {
            match before.shards.get(&shard.id).filter(|old| is_same(shard, old)) {
                Some(old) => self.on_shard_changed(machine, &before, (old, shard), &status),
                None => self.on_shard_added(shard, &status),
            }
            // Its heartbeat may have arrived before the log entry.
            shard.replicas().for_each(|node| self.on_heartbeat(machine, node));
        }
        let is_replica = |id: &NodeId| after.shard_of(*id).is_some_and(|it| it.master.node != *id);
        self.usable.retain(|id, _| is_replica(id));
        self.switching.retain(|id, _| is_replica(id));
    }

    fn on_shard_added(&self, shard: &Shard, status: &Status) {
        if self.events.mode(&shard.name).is_none() {
            let quorum = format!("quorum {}", status.voters.len() / 2 + 1);
            let event = about(&self.topology, "+monitor", shard.master.node);
            self.publish_change(event.map(|event| event.with_details(quorum)));
        }
        self.announce_master(shard, status.is_leader);
        shard.replicas().for_each(|id| self.publish_change(about(&self.topology, "+slave", id)));
    }

    fn on_shard_changed(
        &mut self,
        machine: &SentinelMachine,
        before: &Topology,
        (old, shard): (&Shard, &Shard),
        status: &Status,
    ) {
        let after = machine.topology();
        if old.epoch < shard.epoch {
            let event = Event::new("+new-epoch", &shard.name, Subject::Nothing);
            self.publish_change(Some(event.with_details(shard.epoch.to_string())));
        }
        let is_failover = old.master.node != shard.master.node;
        if is_failover {
            self.on_failover(before, old, shard);
        }
        let has_moved = |id: NodeId| match (before.nodes.get(&id), after.nodes.get(&id)) {
            (Some(old), Some(new)) => !is_same_address(old, new),
            _ => true,
        };
        if is_failover || has_moved(shard.master.node) {
            self.announce_master(shard, status.is_leader);
        }
        for id in shard.replicas() {
            if is_failover || !old.members.contains(&id) || has_moved(id) {
                self.publish_change(about(after, "+slave", id));
            }
            // Clients know the old master as a replica from now on.
            if is_failover && machine.status(super::now(), id).is_some_and(|status| status.sdown) {
                self.publish_change(about(after, "+sdown", id));
            }
        }
        self.announce_data_loss(old, shard);
    }

    /// Publishes the last steps of a failover, which name the old master. An operator may listen on
    /// any sentinel, so all of them do.
    fn on_failover(&mut self, before: &Topology, old: &Shard, shard: &Shard) {
        self.publish_change(about(before, "+failover-state-reconf-slaves", old.master.node));
        for id in shard.replicas() {
            if id == old.master.node {
                self.switching.insert(id, FormerRole::Master);
            } else {
                self.switching.entry(id).or_insert(FormerRole::Replica);
                self.publish_change(about(before, "+slave-reconf-sent", id));
            }
        }
        self.publish_change(about(before, "+failover-end", old.master.node));
        if self.is_history {
            shard.replicas().for_each(|id| _ = self.switching.remove(&id));
        }
    }

    /// Publishes `+switch-master` if subscribers know another master under the shard's name.
    fn announce_master(&self, shard: &Shard, is_leader: bool) {
        let Some(master) = self.topology.nodes.get(&shard.master.node) else { return };
        // Subscribers would take the name for another master. The lookup's end leads here again.
        if self.events.names.is_pending(&master.host) {
            return;
        }
        let switch = self.events.set_master(&shard.name, Endpoint::node(master), Mode::Managed);
        let Some(switch) = switch else { return };
        if !self.is_history {
            self.events.run_reconfig_script(&switch, is_leader);
        }
        let has_alias =
            master.is_cluster() && self.topology.shards.len() == 1 && shard.name != ALIAS;
        let alias = has_alias.then(|| Event { group: ALIAS.to_owned(), ..switch.clone() });
        self.publish_change(Some(switch));
        alias.into_iter().for_each(|event| self.events.publish_without_script(event));
    }

    /// Publishes the data lost in a failover: an estimate at promotion, and the exact amount once the
    /// old master has reported its final offset.
    fn announce_data_loss(&self, old: &Shard, shard: &Shard) {
        for takeover in shard.takeovers.iter().filter(|takeover| !old.takeovers.contains(takeover))
        {
            let unknown = || Endpoint::Watched(slotward_redis_sentinel::Address::new("?", 0));
            let node = self.topology.nodes.get(&takeover.from.node);
            let master = node.map_or_else(unknown, Endpoint::node);
            let cut = takeover.cut;
            let details = format!(
                "{} taken {} end {} lost {} {}",
                takeover.from.node,
                cut.taken,
                cut.end,
                cut.lost_bytes(),
                if cut.exact { "exactly" } else { "at-least" },
            );
            let subject = Subject::FormerMaster { epoch: takeover.epoch.0, master };
            let event = Event::new("+left-behind", &shard.name, subject);
            self.publish_change(Some(event.with_details(details)));
        }
    }

    /// Announces a replica that has begun to follow its master, or has become usable. Lettuce skips a
    /// replica that is loading, and looks again only after an event.
    pub(super) fn on_heartbeat(&mut self, machine: &SentinelMachine, node: NodeId) {
        let topology = machine.topology();
        let (Some(beat), Some(shard)) = (machine.heartbeat(node), topology.shard_of(node)) else {
            return;
        };
        let is_following = beat.role == NodeRole::Replica
            && beat.epoch == shard.epoch
            && shard.master.node != node;
        if is_following && self.switching.get(&node) == Some(&FormerRole::Master) {
            self.switching.remove(&node);
            self.publish("+convert-to-slave", node, "");
            self.publish("+role-change", node, "new reported role is slave");
        }
        if !is_following || beat.link != LinkState::Up {
            self.usable.remove(&node);
            return;
        }
        let state = (beat.from, beat.epoch);
        if self.usable.get(&node) == Some(&state)
            || !topology.fitness(&machine.health(), node).has_data()
        {
            return;
        }
        self.usable.insert(node, state);
        if self.switching.remove(&node).is_some() {
            self.publish("+slave-reconf-inprog", node, "");
            self.publish("+slave-reconf-done", node, "");
        }
        self.publish("+slave", node, "");
    }
}
