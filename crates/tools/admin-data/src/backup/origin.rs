//! Tells which backups in a store are of the same deployment.
//!
//! A wrong match lets `--keep` delete another deployment's backups, whereas a missed one only keeps
//! old backups. So each pair of backups is compared by the strongest evidence that both have.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use slotward_admin_client::access::{Access, Shard, Topology};
use slotward_encryption::Policy;
use slotward_resp::info::field;

use super::manifest::{Manifest, ShardCopy};
use super::pool::Pool;
use super::state::strings;

/// The cluster, group or server that a backup was taken of.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Origin {
    /// The sentinels' permanent name, followed by that of the group unless it is a cluster. It
    /// outlives every node.
    deployment: Option<String>,
    /// The IDs that the nodes keep in their data directories.
    node_ids: BTreeSet<String>,
    /// For servers without such an ID: their run IDs, and their addresses on this client's host.
    locations: BTreeSet<String>,
    /// The checksums of the manifests that `--adopt` has declared to be of this deployment.
    pub(super) adopted: BTreeSet<String>,
    /// Whether a node encrypts its files.
    pub(super) is_encrypted: bool,
}

/// What suffices to match a backup that names no origin, as before version 0.6.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Evidence {
    /// The same replication ID, which is proof.
    History,
    /// Also the same address. Servers on different hosts may share it, so it justifies no deletion.
    Address,
}

impl Origin {
    /// Asks the nodes. Only the masters must reply.
    pub(super) fn read(pool: &mut Pool<'_>, topology: &Topology) -> anyhow::Result<Origin> {
        let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
        let mut origin = Origin::default();
        let mut group = None;
        for shard in topology.shards.iter().filter(|shard| !shard.slots.is_empty()) {
            let master_info = pool.with(&shard.master, |client| client.text(&["INFO"]))?;
            let mut members = vec![(&shard.master, master_info.clone())];
            for replica in &shard.replicas {
                let info = pool.with(replica, |client| client.text(&["INFO"])).unwrap_or_default();
                // Here, the address that the master reports may lead to another server.
                if field(&info, "master_replid") == field(&master_info, "master_replid") {
                    members.push((replica, info));
                }
            }
            for (address, info) in members {
                origin.is_encrypted |= Policy::from_info(&info) != Policy::Plaintext;
                origin.locations.extend(field(&info, "run_id").map(str::to_owned));
                origin.locations.insert(format!("{}/{address}", host.trim()));
                if field(&info, "slotward_version").is_some()
                    && let Some((id, shard_name)) = identity(pool, address)
                {
                    origin.node_ids.insert(id);
                    group = group.or(shard_name);
                }
            }
        }
        let suffix = if topology.is_cluster {
            Some(String::new())
        } else {
            group.map(|name| format!("/{name}"))
        };
        let master = &topology.shards[0].master;
        origin.deployment =
            suffix.and_then(|suffix| sentinels_name(pool, master).map(|name| name + &suffix));
        Ok(origin)
    }

    fn matches(&self, other: &Origin) -> bool {
        let have_ids = !self.node_ids.is_empty() && !other.node_ids.is_empty();
        match self.deployment.as_ref().zip(other.deployment.as_ref()) {
            // One node may have moved to another deployment. All have if the sentinels were rebuilt.
            Some((own, others)) => own == others || have_ids && self.node_ids == other.node_ids,
            None if have_ids => !self.node_ids.is_disjoint(&other.node_ids),
            None => !self.locations.is_disjoint(&other.locations),
        }
    }
}

/// As much of the manifest of a backup taken now as a [`Lineage`] needs.
pub(super) fn next_manifest(access: &Access) -> anyhow::Result<Manifest> {
    let mut pool = Pool::new(access);
    let topology = pool.topology()?;
    let origin = Origin::read(&mut pool, &topology)?;
    let mut shards = Vec::new();
    for Shard { master, replicas, .. } in topology.shards {
        let info = pool.with(&master, |client| client.text(&["INFO", "replication"]))?;
        let history = field(&info, "master_replid").unwrap_or_default().to_owned();
        let source = replicas.first().unwrap_or(&master).clone();
        shards.push(ShardCopy { master, source, history, ..ShardCopy::default() });
    }
    Ok(Manifest { origin: Some(origin), shards, ..Manifest::default() })
}

/// A node's ID, and the name of its shard if it has sentinels.
fn identity(pool: &mut Pool<'_>, address: &str) -> Option<(String, Option<String>)> {
    let reply = pool.with(address, |client| client.call(&["SLOTWARD", "EXPORT", "identity"]));
    let words = strings(&reply.ok()?);
    let mut words = words.iter().map(|word| String::from_utf8_lossy(word).into_owned());
    Some((words.next()?, words.next()))
}

fn sentinels_name(pool: &mut Pool<'_>, address: &str) -> Option<String> {
    let status = pool.with(address, |client| client.text(&["SLOTWARD", "STATUS"])).ok()?;
    let status: serde_json::Value = serde_json::from_str(&status).ok()?;
    status["group"].as_str().map(str::to_owned)
}

/// The backups of one deployment, from a given one back in time.
///
/// Only older backups can join. If a replica becomes a server of its own, both sides thus share the
/// backups from before, and neither owns the other's later ones.
pub(super) struct Lineage<'m> {
    evidence: Evidence,
    members: Vec<&'m Manifest>,
}

impl<'m> Lineage<'m> {
    pub(super) fn new(newest: &'m Manifest, evidence: Evidence) -> Lineage<'m> {
        Lineage { evidence, members: vec![newest] }
    }

    /// Adds the backup if it belongs here. Offer the backups from the newest to the oldest.
    pub(super) fn admit(&mut self, older: &'m Manifest) -> bool {
        let belongs = self.members.iter().rev().any(|newer| continues(newer, older, self.evidence));
        self.members.extend(belongs.then_some(older));
        belongs
    }
}

fn continues(newer: &Manifest, older: &Manifest, evidence: Evidence) -> bool {
    match (&newer.origin, &older.origin) {
        (Some(origin), _) if origin.adopted.contains(&older.checksum) => true,
        (Some(newer), Some(older)) => newer.matches(older),
        _ => newer.shards.iter().any(|new| {
            older.shards.iter().any(|old| {
                let is_at = |address| [&old.master, &old.source].contains(&address);
                new.history == old.history
                    || evidence == Evidence::Address && (is_at(&new.master) || is_at(&new.source))
            })
        }),
    }
}
