//! Finds the masters of a source that refuses `CLUSTER NODES`, from the redirects for a key of each slot.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use slotward_admin_client::access::{Shard, Topology, group_topology};
use slotward_admin_client::client::{Client, ClientError};
use slotward_deployment::Redirect;
use slotward_resp::info::field;
use slotward_resp::{Value, encode_command};
use slotward_topology::SlotRanges;
use slotward_types::{Slot, tag_of};

use super::deployment::Deployment;

/// How long a result is reused, unless a redirect or an error shows that it is outdated.
const TTL: Duration = Duration::from_secs(30);
const PIPELINE_SLOTS: usize = 1024;

impl Deployment {
    pub(super) fn topology_from_redirects(&mut self, seed: &str) -> anyhow::Result<Topology> {
        if let Some((_, topology)) =
            self.probed_topology.as_ref().filter(|(at, _)| at.elapsed() < TTL)
        {
            return Ok(topology.clone());
        }
        let info = self.with_client(seed, |client| Ok(client.text(&["INFO"])?))?;
        if field(&info, "cluster_enabled") != Some("1")
            && field(&info, "redis_mode") != Some("cluster")
        {
            // The proxy of a managed service may report no role.
            let info = if field(&info, "role").is_some() { &info } else { "role:master" };
            return group_topology(seed, info);
        }
        let mut presumed = self.find_owners(seed, &SlotRanges::full())?;
        // The seed may be a name for any node, so another master is asked for its real address.
        if let Some(other) = presumed.keys().find(|address| *address != seed).cloned() {
            presumed = self.find_owners(&other, &SlotRanges::full())?;
        }
        // Only its owner knows that a slot is being moved, and to which node.
        let mut owners = BTreeMap::<String, SlotRanges>::new();
        for (address, slots) in presumed {
            for (owner, slots) in self.find_owners(&address, &slots)? {
                owners.entry(owner).or_default().extend(&slots);
            }
        }
        let mut shards: Vec<Shard> = owners
            .into_iter()
            .map(|(master, slots)| Shard {
                slots: slots.ranges().to_vec(),
                master,
                replicas: Vec::new(),
            })
            .collect();
        shards.sort_by_key(|shard| shard.slots.first().map_or(Slot::COUNT, |(first, _)| *first));
        let topology = Topology { is_cluster: true, shards };
        self.probed_topology = Some((Instant::now(), topology.clone()));
        Ok(topology)
    }

    /// The owners of these slots, as one node sees them. Includes the nodes that import one.
    fn find_owners(
        &mut self,
        address: &str,
        slots: &SlotRanges,
    ) -> anyhow::Result<BTreeMap<String, SlotRanges>> {
        let mut owners = BTreeMap::<String, SlotRanges>::new();
        for chunk in Vec::from_iter(slots.slots()).chunks(PIPELINE_SLOTS) {
            let replies = self.with_client(address, |client| Ok(probe_slots(client, chunk)?))?;
            for (slot, reply) in chunk.iter().zip(replies) {
                let owner = match (Redirect::parse(&reply, address), reply) {
                    (Some(redirect), _) if redirect.is_ask => {
                        owners.entry(redirect.address).or_default();
                        address.to_owned()
                    }
                    (Some(redirect), _) => redirect.address,
                    (None, Value::Error(text)) => {
                        return Err(ClientError::ErrorReply(address.to_owned(), text).into());
                    }
                    (None, _) => address.to_owned(),
                };
                owners.entry(owner).or_default().insert(*slot);
            }
        }
        Ok(owners)
    }
}

/// A key of this slot that no application uses.
pub(super) fn probe_key(slot: Slot) -> String {
    format!("{{{}}}slotward-migrate-probe", tag_of(slot))
}

fn probe_slots(client: &mut Client, slots: &[Slot]) -> Result<Vec<Value>, ClientError> {
    let mut requests = Vec::new();
    for slot in slots {
        encode_command(&mut requests, [b"EXISTS", probe_key(*slot).as_bytes()]);
    }
    client.send(&requests)?;
    slots.iter().map(|_| client.receive_value()).collect()
}
