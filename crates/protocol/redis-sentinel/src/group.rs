//! A group: a master, its replicas, and the sentinels that watch it.

use std::collections::BTreeMap;

use slotward_resp::{ErrorCode, Value};
use slotward_types::{Millis, NodeId};

use crate::failover::{Failover, Step};
use crate::info::{Report, Role};
use crate::monitor::{LinkAddresses, MonitorShared, Quorum, RequestKind, is_alive};
use crate::peers::GroupPeer;
use crate::server::{Reconf, Server, ServerId};
use crate::survey::is_slotward;
use crate::{Address, Notice, PersistedGroup, Subject};

/// Maximum number of replicas tracked per group.
const REPLICAS_MAX: usize = 1000;

/// A group's monitoring settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    /// Number of sentinels that must consider the master down.
    pub quorum: u32,
    /// Time without a valid reply after which a server or sentinel is considered down.
    pub down_after: Millis,
    /// Timeout of each failover step. The retry interval is twice as long.
    pub failover_timeout: Millis,
    /// Number of replicas reconfigured concurrently.
    pub parallel_syncs: u32,
    /// Time after which a restarted master that is still loading is considered down.
    pub reboot_down_after: Option<Millis>,
    /// Commands renamed on the servers, keyed by their original name in upper case.
    pub renamed_commands: BTreeMap<String, String>,
}

impl Settings {
    /// Returns a command's name on the monitored servers.
    pub(crate) fn command<'a>(&'a self, name: &'a str) -> &'a str {
        self.renamed_commands.get(name).map_or(name, String::as_str)
    }
}

/// The reason a manual failover was refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailoverRefused {
    /// No such group.
    Unknown,
    /// A failover is already in progress.
    InProgress,
    /// No replica is eligible.
    NoReplica,
    /// The master cannot hand over.
    NoMaster,
}

/// The state of a monitored group.
#[derive(Debug)]
pub(crate) struct Group {
    pub(crate) name: String,
    pub(crate) settings: Settings,
    pub(crate) servers: BTreeMap<ServerId, Server>,
    pub(crate) master: ServerId,
    last_server_id: u32,
    pub(crate) sentinels: BTreeMap<NodeId, GroupPeer>,
    /// The epoch in which the master was promoted.
    pub(crate) config_epoch: u64,
    /// Our last vote and its epoch.
    pub(crate) vote: Option<(NodeId, u64)>,
    /// When the master entered ODOWN.
    pub(crate) odown_since: Option<Millis>,
    pub(crate) failover: Option<Failover>,
    /// Earliest time of the next failover attempt.
    pub(crate) next_attempt_at: Millis,
    /// Number of consecutive attempts that found no eligible replica.
    pub(crate) failed_selections: u32,
    /// Whether failover is suspended because the Raft group is taking over.
    pub(crate) suspended: bool,
}

impl Group {
    pub(crate) fn new(
        shared: &mut MonitorShared,
        name: &str,
        settings: Settings,
        persisted: PersistedGroup,
    ) -> Group {
        let master = ServerId(0);
        // Our last vote may be lost, as after `SENTINEL REMOVE`, but it cannot be from a later
        // epoch than the current one.
        let assumed_vote = (shared.epoch > 0).then_some((shared.me.id, shared.epoch));
        let mut group = Group {
            name: name.to_owned(),
            settings,
            servers: BTreeMap::from([(
                master,
                Server::new(shared.now, persisted.master, Role::Master),
            )]),
            master,
            last_server_id: 0,
            sentinels: BTreeMap::new(),
            config_epoch: persisted.config_epoch,
            vote: persisted.vote.or(assumed_vote),
            odown_since: None,
            failover: None,
            next_attempt_at: shared.now,
            failed_selections: 0,
            suspended: false,
        };
        let quorum = group.settings.quorum.to_string();
        group.emit(shared, "+monitor", master, &["quorum", &quorum]);
        persisted.replicas.into_iter().for_each(|address| group.add_replica(shared, address));
        for server in group.servers.values_mut() {
            server.is_slotward_master = persisted.slotward_masters.contains(&server.address);
        }
        for (id, address) in &persisted.sentinels {
            group.upsert_sentinel(shared, *id, address);
        }
        group
    }

    pub(crate) fn persistent_state(&self, shared: &MonitorShared) -> PersistedGroup {
        let address = |id: &NodeId| Some((*id, shared.peers.get(id)?.address.clone()));
        // During a failover, the promoted replica is not yet `self.master`.
        let promoted = self.promoted_replica().unwrap_or(self.master);
        let others = self.servers.iter().filter(|(id, _)| **id != promoted);
        let masters = self.servers.values().filter(|server| server.is_slotward_master);
        PersistedGroup {
            master: self.servers[&promoted].address.clone(),
            config_epoch: self.config_epoch,
            vote: self.vote,
            replicas: others.map(|(_, server)| server.address.clone()).collect(),
            slotward_masters: masters.map(|server| server.address.clone()).collect(),
            sentinels: self.sentinels.keys().filter_map(address).collect(),
        }
    }

    fn add_replica(&mut self, shared: &mut MonitorShared, address: Address) {
        if self.servers.len() > REPLICAS_MAX
            || self.servers.values().any(|s| s.has_address(&address))
        {
            return;
        }
        let id = self.add_server(shared.now, address);
        self.emit(shared, "+slave", id, &[]);
        shared.persist();
    }

    fn add_server(&mut self, now: Millis, address: Address) -> ServerId {
        self.last_server_id += 1;
        let id = ServerId(self.last_server_id);
        self.servers.insert(id, Server::new(now, address, Role::Replica));
        id
    }

    /// The replicas.
    pub(crate) fn replicas(&self) -> impl Iterator<Item = (ServerId, &Server)> {
        let master = self.master;
        self.servers.iter().map(|(id, server)| (*id, server)).filter(move |(id, _)| *id != master)
    }

    pub(crate) fn on_tick(&mut self, shared: &mut MonitorShared) {
        let ids: Vec<ServerId> = self.servers.keys().copied().collect();
        for id in ids {
            let period = self.info_period(shared, id);
            let server = self.servers.get_mut(&id).expect("the id is a key of this map");
            server.maintain(shared, &self.settings, (&self.name, id), period);
        }
        self.send_hello(shared);
        self.check_subjectively_down(shared);
        if shared.tilt_since.is_none() {
            self.drive_failover(shared);
        }
    }

    /// Returns a server's `INFO` polling interval, which is shorter while a failover depends on it.
    fn info_period(&self, shared: &MonitorShared, id: ServerId) -> Millis {
        let default_period = shared.periods.info;
        let in_failover = self.failover.as_ref().is_some_and(|run| run.step != Step::Candidate);
        if in_failover {
            return default_period.min(Millis(200));
        }
        let down = self.servers[&self.master].down_since.is_some();
        let server = &self.servers[&id];
        let is_unlinked = server.report.as_ref().is_some_and(|report| {
            id != self.master && (report.role == Role::Master || !report.link_is_up)
        });
        if down || is_unlinked { default_period.min(Millis(1000)) } else { default_period }
    }

    /// Checks for ODOWN, advances the failover and queries the peers.
    pub(crate) fn drive_failover(&mut self, shared: &mut MonitorShared) {
        self.check_objectively_down(shared);
        self.start_failover_if_needed(shared);
        while self.advance_failover(shared) {}
        self.query_peers(shared);
    }

    pub(crate) fn on_opened(
        &mut self,
        shared: &mut MonitorShared,
        id: ServerId,
        addresses: LinkAddresses,
    ) {
        if let Some(server) = self.servers.get_mut(&id) {
            server.on_opened(shared, addresses);
            server.request_info(shared, &self.settings);
        }
    }

    pub(crate) fn on_replied(
        &mut self,
        shared: &mut MonitorShared,
        id: ServerId,
        request: &RequestKind,
        reply: &Value,
    ) {
        let Some(server) = self.servers.get_mut(&id) else { return };
        server.commands.pending_requests = server.commands.pending_requests.saturating_sub(1);
        match request {
            RequestKind::Ping => {
                server.commands.on_pong(shared.now, is_alive(reply));
                if matches!(reply, Value::Simple(_)) && is_alive(reply) {
                    server.rebooted_at = None;
                    server.script_kill_sent = false;
                }
                let busy =
                    matches!(reply, Value::Error(text) if ErrorCode::of(text) == ErrorCode::Busy);
                if busy && server.down_since.is_some() && !server.script_kill_sent {
                    server.script_kill_sent = true;
                    let script = self.settings.command("SCRIPT");
                    server.commands.send(shared, RequestKind::Command, &[script, "KILL"]);
                }
            }
            RequestKind::Info => {
                if let Some(report) = reply.as_str().and_then(Report::parse) {
                    server.info = reply.as_str().unwrap_or_default().to_owned();
                    self.on_report(shared, id, report);
                    if shared.tilt_since.is_none() {
                        self.drive_failover(shared);
                    }
                }
            }
            RequestKind::Handover => self.on_handover_reply(shared, reply),
            RequestKind::Down(_) | RequestKind::Command => {}
        }
    }

    /// Handles a server's `INFO` report.
    fn on_report(&mut self, shared: &mut MonitorShared, id: ServerId, report: Report) {
        let now = shared.now;
        let master = &self.servers[&self.master];
        let follows_master = report.master.as_ref().is_some_and(|at| master.has_address(at));
        let server = self.servers.get_mut(&id).expect("the server exists");
        server.is_switch_pending &= !follows_master;
        server.info_at = Some(now);
        let before = server.report.replace(report.clone());
        let role = server.role;
        let restarted = before.as_ref().is_some_and(|before| before.run_id != report.run_id);
        let master_changed = before.is_none_or(|before| before.master != report.master);
        if master_changed {
            server.master_changed_at = now;
        }
        if restarted {
            server.rebooted_at = Some(now);
        }
        if role != report.role {
            server.role = report.role;
            server.role_since = now;
        }
        let is_slotward_master = report.role == Role::Master && is_slotward(server);
        if std::mem::replace(&mut server.is_slotward_master, is_slotward_master)
            != is_slotward_master
        {
            shared.persist();
        }
        if restarted {
            self.emit(shared, "+reboot", id, &[]);
        }
        if role != report.role {
            let expected = if id == self.master { Role::Master } else { Role::Replica };
            let channel = if expected == report.role { "+role-change" } else { "-role-change" };
            self.emit(shared, channel, id, &["new", "reported", "role", "is", report.role.name()]);
        }
        if id == self.master {
            if report.role == Role::Master {
                report.replicas.into_iter().for_each(|address| self.add_replica(shared, address));
            }
        } else if shared.tilt_since.is_none() {
            self.fix_replica_config(shared, id, &report);
        }
    }

    /// Reconfigures a replica that reports the wrong role or master, unless our own failover caused
    /// that or our view may be stale.
    fn fix_replica_config(&mut self, shared: &mut MonitorShared, id: ServerId, report: &Report) {
        if self.failover.is_some() {
            return self.on_failover_report(shared, id, report);
        }
        let now = shared.now;
        // If other sentinels promoted this replica, their hello arrives within this time.
        let hello_wait = Millis(shared.periods.publish.0 * 5 / 4);
        let master = &self.servers[&self.master];
        let is_master_healthy = master.role == Role::Master
            && master.down_since.is_none()
            && master.info_at.is_some_and(|at| now.since(at) < Millis(shared.periods.info.0 * 2));
        let server = &self.servers[&id];
        let (channel, since) = match (report.role, &report.master) {
            (Role::Master, _) => ("+convert-to-slave", server.role_since),
            (Role::Replica, Some(upstream)) if !master.has_address(upstream) => {
                ("+fix-slave-config", server.master_changed_at)
            }
            _ => return,
        };
        let subscribed_since = server.pubsub.open_since.unwrap_or(now).max(since);
        if self.suspended
            || !is_master_healthy
            || now.since(subscribed_since) <= hello_wait
            || !server.is_up_for(now, hello_wait)
            || !(server.is_switch_pending || self.is_config_confirmed_since(subscribed_since))
        {
            return;
        }
        let to = self.announced_address(shared, self.master);
        let server = self.servers.get_mut(&id).expect("the server exists");
        server.send_replicaof(shared, &self.settings, Some(&to));
        self.emit(shared, channel, id, &[]);
    }

    /// Whether a reachable replica is not replicating from the master.
    pub(crate) fn is_misconfigured(&self, replica: &Server) -> bool {
        let master = &self.servers[&self.master];
        let upstream = replica.report.as_ref().and_then(|report| report.master.as_ref());
        replica.is_reachable() && !upstream.is_some_and(|upstream| master.has_address(upstream))
    }

    /// Switches to a new master. The old one becomes a replica.
    pub(crate) fn switch_master(&mut self, shared: &mut MonitorShared, to: &Address) {
        let now = shared.now;
        let from = self.announced_address(shared, self.master);
        let known =
            self.servers.iter().find(|(_, server)| server.has_address(to)).map(|(id, _)| *id);
        self.master = known.unwrap_or_else(|| self.add_server(now, to.clone()));
        for server in self.servers.values_mut() {
            server.reconf = Reconf::None;
            server.role_since = now;
            server.rebooted_at = None;
            server.is_switch_pending = true;
        }
        for other in self.sentinels.values_mut() {
            other.reports_down = false;
            other.queried_at = None;
        }
        self.failover = None;
        self.odown_since = None;
        self.next_attempt_at = now;
        self.failed_selections = 0;
        let to = self.announced_address(shared, self.master);
        shared.publish(Notice::new("+switch-master", &self.name, Subject::Switch { from, to }));
        self.replicas().for_each(|(id, _)| self.emit(shared, "+slave", id, &[]));
        shared.persist();
    }

    /// Forgets the other sentinels and all replicas, except reachable replicas that follow the
    /// wrong master.
    pub(crate) fn reset(&mut self, shared: &mut MonitorShared) {
        if let Some(promoted) = self.promoted_replica() {
            // Keep a completed promotion: the old master may never return, so the new one could not
            // be rediscovered.
            let to = self.servers[&promoted].address.clone();
            self.switch_master(shared, &to);
        }
        // Replicas are rediscovered through the master, except those that do not replicate from it
        // yet.
        let misconfigured = self.replicas().filter(|(_, server)| self.is_misconfigured(server));
        let known = PersistedGroup {
            config_epoch: self.config_epoch,
            vote: self.vote,
            replicas: misconfigured.map(|(_, server)| server.address.clone()).collect(),
            ..PersistedGroup::from_master(self.servers[&self.master].address.clone())
        };
        self.disconnect_servers(shared);
        let name = std::mem::take(&mut self.name);
        let settings = self.settings.clone();
        let effect_count = shared.effects.len();
        let suspended = self.suspended;
        *self = Group { suspended, ..Group::new(shared, &name, settings, known) };
        // Suppress the `+monitor` event.
        shared.effects.truncate(effect_count);
        self.emit(shared, "+reset-master", self.master, &[]);
    }

    pub(crate) fn disconnect_servers(&mut self, shared: &mut MonitorShared) {
        self.servers.values_mut().for_each(|server| server.disconnect(shared));
    }

    pub(crate) fn quorum(&self, shared: &MonitorShared) -> Quorum {
        let is_usable = |id: &NodeId| {
            let open = shared.peers.get(id).is_some_and(|peer| peer.commands.link.is_open());
            open && self.sentinels[id].down_since.is_none()
        };
        let usable = 1 + self.sentinels.keys().filter(|id| is_usable(id)).count();
        Quorum {
            usable,
            can_agree: usable >= self.settings.quorum as usize,
            can_elect: usable > self.sentinels.len().div_ceil(2),
        }
    }

    /// Returns the master address for clients. During a failover, it changes as soon as the replica
    /// is promoted.
    pub(crate) fn master_address(&self, shared: &MonitorShared) -> Address {
        self.announced_address(shared, self.promoted_replica().unwrap_or(self.master))
    }

    /// Returns the address to announce for a server.
    pub(crate) fn announced_address(&self, shared: &MonitorShared, id: ServerId) -> Address {
        let server = &self.servers[&id];
        match &server.ip {
            Some(ip) if !shared.me.announces_hostnames => Address::new(ip, server.address.port),
            _ => server.address.clone(),
        }
    }

    /// Emits an event about a server.
    pub(crate) fn emit(
        &self,
        shared: &mut MonitorShared,
        channel: &'static str,
        server_id: ServerId,
        extra: &[&str],
    ) {
        let master = self.announced_address(shared, self.master);
        let subject = if server_id == self.master {
            Subject::Master(master)
        } else {
            Subject::Replica { replica: self.announced_address(shared, server_id), master }
        };
        shared.publish(Notice::new(channel, &self.name, subject).with_details(extra.join(" ")));
    }

    /// Emits an event about another sentinel.
    pub(crate) fn emit_sentinel_event(
        &self,
        shared: &mut MonitorShared,
        channel: &'static str,
        id: NodeId,
    ) {
        let Some(peer) = shared.peers.get(&id) else { return };
        let subject = Subject::Sentinel {
            id: id.to_string(),
            sentinel: peer.address.clone(),
            master: self.announced_address(shared, self.master),
        };
        shared.publish(Notice::new(channel, &self.name, subject));
    }
}
