//! Finds the current masters of a cluster, a sentinel group or a single server.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use anyhow::{anyhow, ensure};
use slotward_admin_client::access::{Shard, Topology};
use slotward_resp::info::{field, fields, subfield};

use super::side::{Side, Unavailable, is_refusal};
use crate::backup::state::strings;

/// The longest chain of replicas that leads to a master.
const HOPS_MAX: usize = 8;

/// A master at the last refresh.
#[derive(Clone)]
pub(super) struct Master {
    pub(super) shard: Shard,
    info: BTreeMap<String, String>,
    /// How far its clock is ahead of ours.
    pub(super) clock_lead_ms: i64,
}

impl Master {
    pub(super) fn address(&self) -> &str {
        &self.shard.master
    }

    /// A field of `INFO`; empty if it is missing.
    pub(super) fn field(&self, name: &str) -> &str {
        self.info.get(name).map_or("", String::as_str)
    }

    pub(super) fn number(&self, name: &str) -> u64 {
        self.field(name).parse().unwrap_or(0)
    }

    /// One count of `INFO keyspace`, for each database that holds keys.
    pub(super) fn keyspace(&self, count: &str) -> impl Iterator<Item = (u16, u64)> {
        self.info.iter().filter_map(move |(name, line)| {
            Some((name.strip_prefix("db")?.parse().ok()?, subfield(line, count)?.parse().ok()?))
        })
    }

    /// The databases that may hold keys. Some services report none.
    pub(super) fn databases(&self) -> BTreeSet<u16> {
        self.keyspace("keys").map(|(db, _)| db).chain([0]).collect()
    }

    /// Identifies the process. Empty if the server reports nothing that does.
    pub(super) fn run_id(&self) -> &str {
        match self.field("run_id") {
            "" => self.field("master_replid"),
            id => id,
        }
    }

    pub(super) fn key_count(&self) -> u64 {
        self.keyspace("keys").map(|(_, count)| count).sum()
    }

    /// IDs of which at least one survives a failover.
    pub(super) fn ids(&self) -> impl Iterator<Item = &str> {
        ["master_replid", "master_replid2", "run_id"]
            .into_iter()
            .map(|name| self.field(name))
            .filter(|id| id.contains(|digit| digit != '0'))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Product {
    Redis,
    Valkey,
    Slotward,
}

pub(super) fn is_sentinel(info: &str) -> bool {
    ["redis_mode", "server_mode"].iter().any(|name| field(info, name) == Some("sentinel"))
}

impl Side {
    /// Reads the topology and each master's `INFO`.
    pub(super) fn refresh(&mut self) -> anyhow::Result<()> {
        let mut first_error = None;
        for _ in 0..self.seeds.len() {
            match self.topology_from(self.seeds[0].clone()) {
                // A node that was cut off may keep naming a former master.
                Ok(topology) => {
                    return self.read_masters(topology).inspect_err(|_| {
                        self.seeds.rotate_left(1);
                        self.forget_probed_topology();
                    });
                }
                Err(error) => first_error = first_error.or(Some(error)),
            }
            self.seeds.rotate_left(1);
        }
        Err(first_error.unwrap_or_else(|| anyhow!("no node is specified")))
    }

    fn topology_from(&mut self, mut address: String) -> anyhow::Result<Topology> {
        let uses_sentinel = is_sentinel(
            &self.with_client(&address, |client| Ok(client.text(&["INFO", "server"])?))?,
        );
        if uses_sentinel {
            address = self.master_at_sentinel(&address)?;
        }
        for _ in 0..HOPS_MAX {
            let topology = self.topology_at(&address)?;
            topology.check_full_coverage().map_err(|error| Unavailable(error.to_string()))?;
            if topology.is_cluster || topology.shards[0].master == address {
                if !uses_sentinel {
                    self.adopt_seeds(&topology);
                }
                return Ok(topology);
            }
            address.clone_from(&topology.shards[0].master);
        }
        Err(Unavailable(format!("{address} leads to no master")).into())
    }

    fn topology_at(&mut self, address: &str) -> anyhow::Result<Topology> {
        if !self.hides_topology {
            let access = self.access.clone();
            match self.with_client(address, |client| access.topology_at(client, address.to_owned()))
            {
                Err(error) if is_refusal(&error) => self.hides_topology = true,
                outcome => return outcome,
            }
        }
        self.topology_from_redirects(address)
    }

    /// Prefers the current members, because a seed may leave and become a deployment of its own.
    fn adopt_seeds(&mut self, topology: &Topology) {
        let members = topology
            .shards
            .iter()
            .flat_map(|shard| [&shard.master].into_iter().chain(&shard.replicas));
        for address in members {
            if !self.seeds.contains(address) {
                self.seeds.push(address.clone());
            }
        }
        if !topology.is_cluster {
            self.seeds.sort_by_key(|seed| *seed != topology.shards[0].master);
        }
    }

    fn master_at_sentinel(&mut self, sentinel: &str) -> anyhow::Result<String> {
        let name = match self.group.clone() {
            Some(name) => name,
            None => {
                let groups = self.call(sentinel, &["SENTINEL", "MASTERS"])?;
                let names: Vec<_> = groups
                    .as_array()
                    .unwrap_or_default()
                    .iter()
                    .filter_map(|group| group.as_array()?.get(1)?.as_str())
                    .collect();
                ensure!(
                    names.len() == 1,
                    "{sentinel} monitors the groups {names:?}: choose one with --from-group or --to-group"
                );
                self.group.insert(names[0].to_owned()).clone()
            }
        };
        let address =
            strings(&self.call(sentinel, &["SENTINEL", "GET-MASTER-ADDR-BY-NAME", &name])?);
        ensure!(
            address.len() == 2,
            Unavailable(format!("{sentinel} knows no master of the group {name:?}"))
        );
        Ok(String::from_utf8(address.join(&b':'))?)
    }

    fn read_masters(&mut self, topology: Topology) -> anyhow::Result<()> {
        let mut masters = Vec::new();
        for shard in topology.shards {
            self.members.extend(shard.replicas.iter().chain([&shard.master]).cloned());
            let has_slots = !shard.slots.is_empty();
            match self.read_master(shard) {
                // A master without slots may be importing its first one.
                Ok(master) if has_slots || master.key_count() > 0 => masters.push(master),
                Err(error) if has_slots => return Err(error),
                _ => {}
            }
        }
        let shards = masters.iter().map(|master| master.shard.clone()).collect();
        self.deployment.set_topology(Topology { is_cluster: topology.is_cluster, shards });
        self.is_cluster = topology.is_cluster;
        self.masters = masters;
        Ok(())
    }

    fn read_master(&mut self, shard: Shard) -> anyhow::Result<Master> {
        let address = &shard.master;
        let info = self.with_client(address, |client| Ok(client.text(&["INFO"])?))?;
        ensure!(
            !matches!(field(&info, "role"), Some("slave" | "replica"))
                && field(&info, "loading") != Some("1"),
            Unavailable(format!("{address} does not serve as a master"))
        );
        ensure!(
            field(&info, "master_replid").is_some() || field(&info, "slotward_version").is_none(),
            "{address} is a proxy: specify the port of a node"
        );
        let micros = field(&info, "server_time_usec").and_then(|text| text.parse::<i64>().ok());
        let clock_lead_ms =
            micros.map_or(0, |micros| micros / 1000 - jiff::Timestamp::now().as_millisecond());
        let info = fields(&info).map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        Ok(Master { shard, info, clock_lead_ms })
    }

    /// Changes whenever acknowledged writes may have been lost, or keys may have moved.
    pub(super) fn fingerprint(&self) -> String {
        let masters = self.masters.iter().map(|master| {
            (
                master.address(),
                &master.shard.slots,
                master.field("master_replid"),
                master.field("run_id"),
            )
        });
        format!("{:?}", masters.collect::<Vec<_>>())
    }

    pub(super) fn ids(&self) -> Vec<String> {
        let ids: Vec<String> =
            self.masters.iter().flat_map(Master::ids).map(str::to_owned).collect();
        if ids.is_empty() { self.addresses() } else { ids }
    }

    pub(super) fn addresses(&self) -> Vec<String> {
        self.masters.iter().map(|master| master.address().to_owned()).collect()
    }

    pub(super) fn key_count(&self) -> u64 {
        self.masters.iter().map(Master::key_count).sum()
    }

    pub(super) fn product(&self) -> Product {
        let has = |name| !self.masters[0].field(name).is_empty();
        if has("slotward_version") {
            Product::Slotward
        } else if has("valkey_version") {
            Product::Valkey
        } else {
            Product::Redis
        }
    }

    pub(super) fn is_keydb(&self) -> bool {
        !self.masters[0].field("mvcc_depth").is_empty()
    }

    /// Whether every master reports at least this Redis version.
    pub(super) fn is_at_least(&self, version: [u32; 2]) -> bool {
        self.masters.iter().all(|master| {
            master
                .field("redis_version")
                .split('.')
                .filter_map(|part| part.parse::<u32>().ok())
                .ge(version)
        })
    }

    /// The latest time on any master's clock.
    pub(super) fn now_ms(&self) -> i64 {
        jiff::Timestamp::now().as_millisecond()
            + self.masters.iter().map(|master| master.clock_lead_ms).max().unwrap_or(0)
    }
}

impl fmt::Display for Side {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let product = format!("{:?}", self.product());
        let version = self.masters[0].field(&format!("{}_version", product.to_lowercase()));
        let layout = if self.is_cluster {
            format!("cluster of {} masters", self.masters.len())
        } else {
            format!("master {}", self.masters[0].address())
        };
        write!(out, "{product} {version}, {layout}, {} keys", self.key_count())
    }
}
