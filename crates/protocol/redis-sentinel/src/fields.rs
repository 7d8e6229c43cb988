//! The reply fields of `SENTINEL MASTER`, `REPLICAS` and `SENTINELS`, in Redis Sentinel's order.

use slotward_types::{Millis, NodeId};

use crate::Address;
use crate::failover::Trigger;
use crate::group::Group;
use crate::link::CommandLink;
use crate::monitor::{Monitor, MonitorShared};
use crate::server::{Reconf, Server, ServerId};

/// Names and values.
pub type Fields = Vec<(&'static str, String)>;

impl Monitor {
    /// Returns the master address to report to clients.
    pub fn master_address(&self, name: &str) -> Option<Address> {
        self.groups.get(name).map(|group| group.master_address(&self.shared))
    }

    /// Returns the name and master address of each group in which no replica is being promoted.
    pub fn settled_masters(&self) -> impl Iterator<Item = (&str, Address)> {
        let settled = self.groups.values().filter(|group| group.promoted_replica().is_none());
        settled.map(|group| (group.name.as_str(), group.master_address(&self.shared)))
    }

    /// Returns the fields of a group's master.
    pub fn master(&self, now: Millis, name: &str) -> Option<Fields> {
        self.groups.get(name).map(|group| group.master_fields(&self.shared, now))
    }

    /// Returns the fields of a group's announced replicas.
    pub fn replicas(&self, now: Millis, name: &str) -> Option<Vec<Fields>> {
        let group = self.groups.get(name)?;
        let announced = |server: &Server| server.report.as_ref().is_none_or(|it| it.is_announced);
        let replicas = group.replicas().filter(|(_, server)| announced(server));
        Some(replicas.map(|(id, _)| group.replica_fields(&self.shared, now, id)).collect())
    }

    /// Returns the fields of a group's other sentinels.
    pub fn sentinels(&self, now: Millis, name: &str) -> Option<Vec<Fields>> {
        let group = self.groups.get(name)?;
        let others = group.sentinels.keys();
        Some(others.filter_map(|id| group.sentinel_fields(&self.shared, now, *id)).collect())
    }

    /// Returns the age and text of each server's last `INFO` reply, the master first.
    pub fn info_cache(&self, now: Millis, name: &str) -> Option<Vec<(Millis, &str)>> {
        let group = self.groups.get(name)?;
        let replicas = group.replicas().map(|(_, server)| server);
        let all = std::iter::once(&group.servers[&group.master]).chain(replicas);
        Some(all.map(|server| (age(now, server.info_at), server.info.as_str())).collect())
    }

    /// A group's line in `INFO sentinel`, with this address for its master.
    pub fn info_line(&self, name: &str, address: &Address) -> Option<String> {
        let group = self.groups.get(name)?;
        let master = &group.servers[&group.master];
        let status = match (group.odown_since, master.down_since) {
            (Some(_), _) => "odown",
            (None, Some(_)) => "sdown",
            (None, None) => "ok",
        };
        Some(format!(
            "name={name},status={status},address={address},slaves={},sentinels={}",
            group.replicas().count(),
            group.sentinels.len() + 1,
        ))
    }
}

fn age(now: Millis, at: Option<Millis>) -> Millis {
    at.map_or(Millis(0), |at| now.since(at))
}

fn join_flags(flags: &[(&str, bool)]) -> String {
    let set: Vec<&str> = flags.iter().filter(|(_, set)| *set).map(|(flag, _)| *flag).collect();
    set.join(",")
}

/// The leading fields common to all instance types.
fn instance_fields(
    name: String,
    at: &Address,
    run_id: &str,
    flags: String,
    link: &CommandLink,
) -> Fields {
    vec![
        ("name", name),
        ("ip", at.host.clone()),
        ("port", at.port.to_string()),
        ("runid", run_id.to_owned()),
        ("flags", flags),
        ("link-pending-commands", link.pending_requests.to_string()),
        ("link-refcount", "1".to_owned()),
    ]
}

fn push_ping_fields(
    fields: &mut Fields,
    now: Millis,
    link: &CommandLink,
    down: [Option<Millis>; 2],
) {
    fields.extend([
        ("last-ping-sent", age(now, link.ping_pending_since).0.to_string()),
        ("last-ok-ping-reply", now.since(link.last_valid_reply).0.to_string()),
        ("last-ping-reply", now.since(link.last_reply).0.to_string()),
    ]);
    for (name, since) in ["s-down-time", "o-down-time"].into_iter().zip(down) {
        if let Some(since) = since {
            fields.push((name, now.since(since).0.to_string()));
        }
    }
}

impl Group {
    fn flags(&self, id: ServerId) -> String {
        let server = &self.servers[&id];
        let is_master = id == self.master;
        let failover = self.failover.as_ref().filter(|_| is_master);
        let trigger = failover.map(|failover| failover.trigger);
        join_flags(&[
            ("s_down", server.down_since.is_some()),
            ("o_down", is_master && self.odown_since.is_some()),
            ("master", is_master),
            ("slave", !is_master),
            ("disconnected", !server.commands.link.is_open()),
            ("failover_in_progress", failover.is_some()),
            ("promoted", self.is_selected(id)),
            ("reconf_sent", matches!(server.reconf, Reconf::Sent(_))),
            ("reconf_inprog", server.reconf == Reconf::InProgress),
            ("reconf_done", server.reconf == Reconf::Done),
            ("force_failover", trigger == Some(Trigger::Manual)),
            ("coordinated_failover", trigger == Some(Trigger::Coordinated)),
            ("script_kill_sent", server.script_kill_sent),
            ("master_reboot", is_master && server.rebooted_at.is_some()),
        ])
    }

    fn server_fields(
        &self,
        shared: &MonitorShared,
        now: Millis,
        id: ServerId,
        name: String,
    ) -> Fields {
        let server = &self.servers[&id];
        let run_id = server.report.as_ref().map_or("", |report| &report.run_id);
        let at = self.announced_address(shared, id);
        let mut fields = instance_fields(name, &at, run_id, self.flags(id), &server.commands);
        let odown = self.odown_since.filter(|_| id == self.master);
        if let Some(failover) = self.failover.as_ref().filter(|_| id == self.master) {
            fields.push(("failover-state", failover.step.name().to_owned()));
        }
        push_ping_fields(&mut fields, now, &server.commands, [server.down_since, odown]);
        fields.extend([
            ("down-after-milliseconds", self.settings.down_after.0.to_string()),
            ("info-refresh", age(now, server.info_at).0.to_string()),
            ("role-reported", server.role.name().to_owned()),
            ("role-reported-time", now.since(server.role_since).0.to_string()),
        ]);
        fields
    }

    fn master_fields(&self, shared: &MonitorShared, now: Millis) -> Fields {
        let mut fields = self.server_fields(shared, now, self.master, self.name.clone());
        fields.extend([
            ("config-epoch", self.config_epoch.to_string()),
            ("num-slaves", self.replicas().count().to_string()),
            ("num-other-sentinels", self.sentinels.len().to_string()),
            ("quorum", self.settings.quorum.to_string()),
            ("failover-timeout", self.settings.failover_timeout.0.to_string()),
            ("parallel-syncs", self.settings.parallel_syncs.to_string()),
        ]);
        fields
    }

    fn replica_fields(&self, shared: &MonitorShared, now: Millis, id: ServerId) -> Fields {
        let at = self.announced_address(shared, id);
        let mut fields = self.server_fields(shared, now, id, at.to_string());
        let report = self.servers[&id].report.as_ref();
        let master = report.and_then(|report| report.master.clone());
        let link_is_up = report.is_some_and(|report| report.link_is_up);
        let down_for = report.map_or(0, |report| report.link_down_seconds * 1000);
        fields.extend([
            ("master-link-down-time", down_for.to_string()),
            ("master-link-status", if link_is_up { "ok" } else { "err" }.to_owned()),
            ("master-host", master.as_ref().map_or("?", |at| &at.host).to_owned()),
            ("master-port", master.as_ref().map_or(0, |at| at.port).to_string()),
            ("slave-priority", report.map_or(100, |report| report.priority).to_string()),
            ("slave-repl-offset", report.map_or(0, |report| report.offset).to_string()),
            ("replica-announced", "1".to_owned()),
        ]);
        fields
    }

    fn sentinel_fields(&self, shared: &MonitorShared, now: Millis, id: NodeId) -> Option<Fields> {
        let other = self.sentinels.get(&id)?;
        let peer = shared.peers.get(&id)?;
        let flags = join_flags(&[
            ("s_down", other.down_since.is_some()),
            ("sentinel", true),
            ("disconnected", !peer.commands.link.is_open()),
            ("master_down", other.reports_down),
        ]);
        let run_id = id.to_string();
        let mut fields =
            instance_fields(run_id.clone(), &peer.address, &run_id, flags, &peer.commands);
        push_ping_fields(&mut fields, now, &peer.commands, [other.down_since, None]);
        let vote = other.vote;
        fields.extend([
            ("down-after-milliseconds", self.settings.down_after.0.to_string()),
            ("last-hello-message", now.since(other.hello_received_at).0.to_string()),
            ("voted-leader", vote.map_or_else(|| "?".to_owned(), |(leader, _)| leader.to_string())),
            ("voted-leader-epoch", vote.map_or(0, |(_, epoch)| epoch).to_string()),
        ]);
        Some(fields)
    }
}
