//! Peer sentinels: discovery, pings and hello messages.

use slotward_types::{Millis, NodeId};

use crate::Address;
use crate::group::Group;
use crate::hello::{CHANNEL, Hello};
use crate::link::CommandLink;
use crate::monitor::{Destination, Effect, LinkOwner, Monitor, MonitorShared, RequestKind};

/// Maximum number of sentinels tracked per group, since any client that may publish can announce
/// one.
const SENTINELS_MAX: usize = 100;

/// Another sentinel, shared by all groups.
#[derive(Debug)]
pub(crate) struct Peer {
    pub(crate) address: Address,
    pub(crate) commands: CommandLink,
}

/// Per-group state of another sentinel.
#[derive(Debug)]
pub(crate) struct GroupPeer {
    pub(crate) hello_received_at: Millis,
    hello_sent_at: Option<Millis>,
    pub(crate) down_since: Option<Millis>,
    /// Times of the last query about the master and of the last reply.
    pub(crate) queried_at: Option<Millis>,
    pub(crate) replied_at: Option<Millis>,
    /// The peer's last reply: whether it considers the master down, and its vote with the epoch.
    pub(crate) reports_down: bool,
    pub(crate) vote: Option<(NodeId, u64)>,
}

impl Monitor {
    /// Maintains the connections to the other sentinels, and pings them.
    pub(crate) fn maintain_peers(&mut self) {
        let down_after = self.groups.values().map(|group| group.settings.down_after).min();
        let Some(down_after) = down_after else { return };
        let mut peers = std::mem::take(&mut self.shared.peers);
        for (id, Peer { address, commands: pulse }) in &mut peers {
            let shared = &mut self.shared;
            pulse.close_if_stalled(shared, down_after);
            pulse.link.ensure_connected(shared, || {
                (LinkOwner::Peer(*id), Destination::Sentinel(address.clone()))
            });
            pulse.ping(shared, down_after, "PING");
        }
        self.shared.peers = peers;
    }
}

impl Group {
    /// Adds or updates another sentinel.
    pub(crate) fn upsert_sentinel(
        &mut self,
        shared: &mut MonitorShared,
        id: NodeId,
        address: &Address,
    ) {
        let now = shared.now;
        if !self.sentinels.contains_key(&id) {
            // A new id at a known address means that the sentinel at that address lost its old id.
            let known_ids: Vec<NodeId> = self.sentinels.keys().copied().collect();
            for old in known_ids {
                if shared.peers.get(&old).is_some_and(|peer| peer.address == *address) {
                    self.sentinels.remove(&old);
                }
            }
            if self.sentinels.len() >= SENTINELS_MAX {
                return;
            }
        }
        let peer = shared
            .peers
            .entry(id)
            .or_insert_with(|| Peer { address: address.clone(), commands: CommandLink::new(now) });
        let address_changed = peer.address != *address;
        if address_changed {
            peer.address = address.clone();
            let mut pulse = std::mem::replace(&mut peer.commands, CommandLink::new(now));
            pulse.close(shared);
        }
        let is_new = !self.sentinels.contains_key(&id);
        let other = self.sentinels.entry(id).or_insert(GroupPeer {
            hello_received_at: now,
            hello_sent_at: None,
            down_since: None,
            queried_at: None,
            replied_at: None,
            reports_down: false,
            vote: None,
        });
        other.hello_received_at = now;
        if is_new || address_changed {
            let channel = if is_new { "+sentinel" } else { "+sentinel-address-switch" };
            self.emit_sentinel_event(shared, channel, id);
            shared.persist();
        }
    }

    /// Handles another sentinel's hello message.
    pub(crate) fn on_hello(&mut self, shared: &mut MonitorShared, hello: &Hello) {
        self.upsert_sentinel(shared, hello.id, &hello.address);
        shared.raise_epoch(&self.name, hello.epoch);
        if hello.config_epoch <= self.config_epoch {
            return;
        }
        self.config_epoch = hello.config_epoch;
        if !self.servers[&self.master].has_address(&hello.master) {
            self.emit_sentinel_event(shared, "+config-update-from", hello.id);
            let from = self.announced_address(shared, self.master);
            shared.effects.push(Effect::MasterChanged {
                group: self.name.clone(),
                is_leader: false,
                from,
                to: hello.master.clone(),
            });
            self.switch_master(shared, &hello.master);
        }
        shared.persist();
    }

    /// Whether the hellos received after `time` would have told us of any failover. Half of the
    /// sentinels overlap with every majority that could have elected a leader.
    pub(crate) fn is_config_confirmed_since(&self, time: Millis) -> bool {
        let heard = self.sentinels.values().filter(|peer| peer.hello_received_at > time).count();
        (1 + heard) * 2 > self.sentinels.len()
    }

    /// Publishes a hello to every server and peer for which one is due.
    pub(crate) fn send_hello(&mut self, shared: &mut MonitorShared) {
        let now = shared.now;
        let mut hello = Hello {
            id: shared.me.id,
            address: Address::new("", shared.me.port),
            epoch: shared.epoch,
            group: self.name.clone(),
            master: self.master_address(shared),
            config_epoch: self.config_epoch,
        };
        let host = shared.me.host.clone();
        let mut text = |commands: &CommandLink| {
            hello.address.host.clone_from(host.as_ref().unwrap_or(&commands.local_host));
            hello.to_string()
        };
        let period = shared.periods.publish;
        let due = |at: Option<Millis>| at.is_none_or(|at| now.since(at) >= period);
        let publish = self.settings.command("PUBLISH");
        // A paused `PUBLISH` would hold up the commands that end the pause.
        let paused = self.is_handing_over().then_some(self.master);
        for (_, server) in self.servers.iter_mut().filter(|(id, _)| Some(**id) != paused) {
            if due(server.hello_sent_at) && server.commands.link.is_open() {
                let text = text(&server.commands);
                server.commands.send(shared, RequestKind::Command, &[publish, CHANNEL, &text]);
                server.hello_sent_at = Some(now);
            }
        }
        let mut peers = std::mem::take(&mut shared.peers);
        for (id, other) in &mut self.sentinels {
            let Some(peer) = peers.get_mut(id).filter(|_| due(other.hello_sent_at)) else {
                continue;
            };
            if peer.commands.link.is_open() {
                let text = text(&peer.commands);
                peer.commands.send(shared, RequestKind::Command, &["PUBLISH", CHANNEL, &text]);
                other.hello_sent_at = Some(now);
            }
        }
        shared.peers = peers;
    }

    /// Publishes a hello to all servers and peers immediately.
    pub(crate) fn force_hello(&mut self, shared: &mut MonitorShared) {
        self.servers.values_mut().for_each(|server| server.hello_sent_at = None);
        self.sentinels.values_mut().for_each(|other| other.hello_sent_at = None);
        self.send_hello(shared);
    }
}
