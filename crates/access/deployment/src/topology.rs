//! The shards of a deployment, as a client sees them.

use slotward_resp::info::{field, subfield};
use slotward_topology::SlotRanges;
use slotward_topology::cluster_nodes::NodeLine;
use slotward_types::Slot;

/// Why a node's view of the deployment is of no use.
#[derive(Debug, thiserror::Error)]
pub enum TopologyError {
    /// There are no shards.
    #[error(
        "the node reports no cluster; for a group without slots, specify a data node, not a sentinel"
    )]
    NoCluster,
    /// Only this many slots have a master.
    #[error("{0} of {count} slots have a master: slot coverage is incomplete", count = Slot::COUNT)]
    Uncovered(usize),
    /// `INFO` lacks a field.
    #[error("{address} does not report its {name}")]
    MissingField {
        /// The node.
        address: String,
        /// The field.
        name: &'static str,
    },
}

/// The nodes that hold the same slots.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Shard {
    /// Inclusive slot ranges.
    pub slots: Vec<(u16, u16)>,
    /// The master's address.
    pub master: String,
    /// The replicas' addresses.
    pub replicas: Vec<String>,
}

impl Shard {
    /// The slots, as a set.
    pub fn slot_ranges(&self) -> SlotRanges {
        let numbers = self.slots.iter().flat_map(|(first, last)| *first..=*last);
        numbers.filter_map(|number| Slot::new(number.into()).ok()).collect()
    }
}

/// The shards, in the order of their slots.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Topology {
    /// Whether cluster mode is enabled. If not, a single shard owns all slots.
    pub is_cluster: bool,
    /// The shards.
    pub shards: Vec<Shard>,
}

impl Topology {
    /// The shards with slots in a reply to `CLUSTER NODES`.
    pub fn of_cluster(lines: &[NodeLine]) -> Topology {
        let mut shards: Vec<Shard> = lines
            .iter()
            .filter(|line| line.has_flag("master") && !line.slots.is_empty())
            .map(|master| Shard {
                slots: master.slots.clone(),
                master: master.address.clone(),
                replicas: master
                    .replicas(lines)
                    .filter(|line| !line.has_flag("fail"))
                    .map(|line| line.address.clone())
                    .collect(),
            })
            .collect();
        shards.sort_by_key(|shard| shard.slots[0]);
        Topology { is_cluster: true, shards }
    }

    /// A master and its replicas, from the `INFO` of one of them.
    pub fn of_group(queried: &str, info: &str) -> Result<Topology, TopologyError> {
        let get = |name: &'static str| {
            field(info, name)
                .ok_or_else(|| TopologyError::MissingField { address: queried.to_owned(), name })
        };
        if get("role")? == "slave" {
            let master = format!("{}:{}", get("master_host")?, get("master_port")?);
            return Ok(Topology::of_master(master, vec![queried.to_owned()]));
        }
        let replicas =
            (0..).map_while(|index| field(info, &format!("slave{index}"))).filter_map(|text| {
                let value = |name| subfield(text, name);
                let address = format!("{}:{}", value("ip")?, value("port")?);
                (value("state") == Some("online") && !is_tool_link(text)).then_some(address)
            });
        Ok(Topology::of_master(queried.to_owned(), replicas.collect()))
    }

    pub(crate) fn of_master(master: String, replicas: Vec<String>) -> Topology {
        let shard = Shard { slots: vec![(0, Slot::COUNT - 1)], master, replicas };
        Topology { is_cluster: false, shards: vec![shard] }
    }

    /// Fails unless every slot has a master.
    pub fn check_full_coverage(&self) -> Result<(), TopologyError> {
        if self.shards.is_empty() {
            return Err(TopologyError::NoCluster);
        }
        let count = |(first, last): &(u16, u16)| usize::from(last - first) + 1;
        let owned: usize = self.shards.iter().flat_map(|shard| &shard.slots).map(count).sum();
        if owned == usize::from(Slot::COUNT) {
            Ok(())
        } else {
            Err(TopologyError::Uncovered(owned))
        }
    }

    /// Returns each master's slot ranges and address.
    pub fn owners(&self) -> impl Iterator<Item = (&[(u16, u16)], &str)> {
        self.shards.iter().map(|shard| (&shard.slots[..], &shard.master[..]))
    }

    /// The masters' addresses.
    pub fn masters(&self) -> Vec<String> {
        self.shards.iter().map(|shard| shard.master.clone()).collect()
    }
}

/// A table of each slot's shard.
#[derive(Debug, Default)]
pub struct SlotOwners(Vec<Option<usize>>);

impl SlotOwners {
    /// Builds the table for a topology.
    pub fn new(topology: &Topology) -> SlotOwners {
        let mut owners = vec![None; Slot::COUNT.into()];
        for (index, shard) in topology.shards.iter().enumerate() {
            for slot in shard.slots.iter().flat_map(|(first, last)| *first..=*last) {
                if let Some(owner) = owners.get_mut(usize::from(slot)) {
                    *owner = Some(index);
                }
            }
        }
        SlotOwners(owners)
    }

    /// The index in [`Topology::shards`] of the shard that owns a slot.
    pub fn shard_of(&self, slot: Slot) -> Option<usize> {
        *self.0.get(slot.index())?
    }
}

/// Whether a replica's line in `INFO` is that of a backup or a migration, which has no port.
pub fn is_tool_link(line: &str) -> bool {
    matches!(subfield(line, "port"), Some("0" | "-1"))
}
