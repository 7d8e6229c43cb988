//! Cluster operations for a controller, such as the Kubernetes operator. All calls block.

use anyhow::Context;
use serde::Serialize;
use slotward_admin_client::access::Access;
use slotward_admin_client::client::TlsOptions;
use slotward_config::LimitChange;
use slotward_resp::info::field;
use slotward_tls::TlsClient;

use super::apply::{DesiredState, Driver, Outcome};
use super::ok_to_stop::{obstacle, shard_at};
use super::status::{Report, SentinelOptions};
use super::{CALL_TIMEOUT, capacity, password};

/// A handle on one cluster or non-clustered group.
pub struct ManagedCluster(Driver);

/// The cluster's status at one moment.
#[derive(Debug, Clone)]
pub struct Snapshot(Report);

/// A shard's members and size.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ShardSummary {
    /// The shard's name.
    pub name: String,
    /// The master's address.
    pub master: String,
    /// The replicas' addresses.
    pub replicas: Vec<String>,
    /// The number of slots.
    pub slots: usize,
}

impl Default for ManagedCluster {
    fn default() -> ManagedCluster {
        ManagedCluster(Driver::new(Access::default(), SentinelOptions::default()))
    }
}

impl ManagedCluster {
    /// Sets the nodes and sentinels to query, nodes first, and the credentials. The second password
    /// is tried if the first is rejected.
    pub fn configure(
        &mut self,
        seeds: Vec<String>,
        passwords: [Option<&str>; 2],
        tls: Option<TlsClient>,
    ) {
        let access =
            Access::default().with_tls(tls.map(TlsOptions::from_client).unwrap_or_default());
        self.0.access =
            access.with_seeds(seeds).with_password(passwords[0]).with_fallback(passwords[1]);
    }

    /// Reads the status.
    ///
    /// # Errors
    /// If no member returns it.
    pub fn observe(&mut self) -> anyhow::Result<Snapshot> {
        self.0.observe().map(Snapshot)
    }

    /// Takes one step of `slotward cluster apply`.
    ///
    /// # Errors
    /// If the step fails. It is safe to retry.
    pub fn converge(
        &mut self,
        snapshot: &Snapshot,
        desired: &DesiredState,
    ) -> anyhow::Result<Outcome> {
        self.0.step(&snapshot.0, desired)
    }

    /// Checks the memory limit with which the nodes are about to be restarted.
    ///
    /// # Errors
    /// If a running node holds more than that.
    pub fn check_restart(&self, snapshot: &Snapshot, next: &LimitChange) -> anyhow::Result<()> {
        let running = snapshot.0.nodes().filter(|node| node.is_online());
        let nodes = Vec::from_iter(running.map(|node| node.address.clone()));
        capacity::check_restart(&self.0.access, &nodes, next)
    }

    /// Requests that this replica take over from its master.
    ///
    /// # Errors
    /// If the replica refuses.
    pub fn hand_over(&self, snapshot: &Snapshot, to: &str) -> anyhow::Result<()> {
        let node = snapshot.0.nodes().find(|node| node.address == to && node.can_take_over());
        self.0.hand_over(node.with_context(|| format!("{to} cannot take over"))?)
    }

    /// Joins the active regions at `peer`, unless this one is active. Returns what the join still waits
    /// for, if anything. It never replaces data.
    ///
    /// # Errors
    /// If a region is not ready, or this one has keys.
    pub fn join_regions(&self, peer: &str) -> anyhow::Result<Option<String>> {
        super::regions::active::ensure_joined(&self.0.access, peer)
    }

    /// Adds a password for the nodes' default user or, with `revoke_others`, makes it the only one.
    ///
    /// # Errors
    /// If a running node does not apply the change. It is safe to retry.
    pub fn set_node_password(&self, password: &str, revoke_others: bool) -> anyhow::Result<()> {
        password::rotate_default(&self.0.access, password, revoke_others)
    }

    /// Makes the running sentinels accept exactly these passwords, until they restart.
    ///
    /// # Errors
    /// If one of them refuses.
    pub fn set_sentinel_passwords(
        &self,
        snapshot: &Snapshot,
        passwords: &[&str],
    ) -> anyhow::Result<()> {
        let rules = Vec::from_iter(passwords.iter().map(|password| format!(">{password}")));
        let mut command = vec!["ACL", "SETUSER", "default", "resetpass"];
        command.extend(rules.iter().map(String::as_str));
        let mut running = snapshot.0.sentinels.iter().filter(|one| !one.down);
        running.try_for_each(|one| self.0.call_sentinel(&one.address, &command))
    }

    /// The time of the newest backup that a running node knows of, in Unix seconds.
    pub fn last_backup_time(&self, snapshot: &Snapshot) -> Option<u64> {
        // A backup covers all shards and is reported to every node, so one answer is enough.
        snapshot.0.nodes().filter(|node| node.is_in_sync()).find_map(|node| {
            let mut client =
                self.0.access.connect_with_timeout(&node.address, CALL_TIMEOUT).ok()?;
            let info = client.text(&["INFO", "persistence"]).ok()?;
            field(&info, "slotward_last_backup_time")?.parse().ok().filter(|time| *time > 0)
        })
    }

    /// The expiry time of the certificate that a member serves, in Unix seconds.
    pub fn certificate_expiry(&self, address: &str) -> Option<u64> {
        self.0.access.tls().certificate_expiry(address, CALL_TIMEOUT)
    }
}

impl Snapshot {
    /// Parses the reply to `SLOTWARD STATUS`.
    ///
    /// # Errors
    /// If it is malformed.
    pub fn from_json(status: serde_json::Value) -> serde_json::Result<Snapshot> {
        serde_json::from_value(status).map(Snapshot)
    }

    /// The shards.
    pub fn shards(&self) -> Vec<ShardSummary> {
        let shards = self.0.shards.iter().map(|shard| {
            let mut members = shard.members.iter().map(|node| node.address.clone());
            let master = members.next().unwrap_or_default();
            ShardSummary {
                name: shard.name.clone(),
                master,
                replicas: members.collect(),
                slots: shard.slot_count(),
            }
        });
        shards.collect()
    }

    /// Returns the reason why some keys cannot be written, if any.
    pub fn outage(&self) -> Option<String> {
        if self.0.shards.is_empty() || (1..16384).contains(&self.0.slots_assigned) {
            return Some("the cluster is not formed".to_owned());
        }
        self.0.unavailable_shards().next().map(|(_, why)| why)
    }

    /// Whether the sentinels have a leader and a majority.
    pub fn has_quorum(&self) -> bool {
        !self.0.sentinels.is_empty() && self.0.quorum_problem().is_none()
    }

    /// Whether this member is running and, if it is in a shard, in sync.
    pub fn is_healthy(&self, address: &str) -> bool {
        let mut nodes = self.0.nodes().filter(|node| node.address == address);
        nodes.any(|node| node.is_in_sync() || (node.is_online() && node.role.is_empty()))
            || self.0.sentinels.iter().any(|one| one.address == address && !one.down)
    }

    /// Whether this member is a master or the sentinels' leader.
    pub fn is_leading(&self, address: &str) -> bool {
        self.0.leader.as_deref() == Some(address)
            || self.0.nodes().any(|node| node.address == address && node.role == "master")
    }

    /// The replicas to which this master can hand over.
    pub fn successors(&self, master: &str) -> Vec<String> {
        let members = shard_at(&self.0, master)
            .filter(|_| self.is_leading(master))
            .into_iter()
            .flat_map(|shard| &shard.members);
        members
            .filter(|node| node.can_take_over() && node.address != master)
            .map(|node| node.address.clone())
            .collect()
    }

    /// Returns the reason why this member must keep running, if any.
    pub fn stop_obstacle(&self, address: &str) -> Option<String> {
        obstacle(&self.0, address)
    }

    /// Whether other running members have all of this member's data.
    pub fn has_other_copy(&self, address: &str) -> bool {
        let has_others = match shard_at(&self.0, address) {
            Some(shard) => shard.members.len() > 1,
            None => self.0.sentinels.iter().any(|one| one.address != address),
        };
        has_others && self.has_quorum() && self.stop_obstacle(address).is_none()
    }
}
