//! Derives the slots' owners from redirects, for a user who may not read the topology.
//!
//! A node gets one harmless command per slot. It runs the command if it owns the slot, and otherwise
//! names the owner.

use std::collections::BTreeMap;

use slotward_resp::{Value, encode_command};
use slotward_topology::SlotRanges;
use slotward_types::{Slot, tag_of};

use crate::{Redirect, Refusal, Shard, Topology};

/// The command that is sent for each slot.
#[derive(Debug, Clone, Copy)]
pub enum Probe {
    /// Works for a user who is limited to some keys, but few servers have it.
    ClusterScan,
    /// Works on every server, and shows slots that are being moved. Takes the [`key`]'s suffix.
    Exists(&'static str),
}

impl Probe {
    /// Encodes one command per slot.
    pub fn commands(self, slots: &[Slot]) -> Vec<u8> {
        let mut commands = Vec::new();
        for &slot in slots {
            match self {
                Probe::ClusterScan => {
                    let cursor = format!("0-{{{}}}-0", tag_of(slot));
                    let slot = slot.to_string();
                    let words = ["CLUSTERSCAN", &cursor, "SLOT", &slot, "COUNT", "1", "MATCH", "?"];
                    encode_command(&mut commands, words.map(str::as_bytes));
                }
                Probe::Exists(suffix) => {
                    encode_command(&mut commands, [b"EXISTS", key(slot, suffix).as_bytes()]);
                }
            }
        }
        commands
    }
}

/// A key of this slot.
pub fn key(slot: Slot, suffix: &str) -> String {
    format!("{{{}}}{suffix}", tag_of(slot))
}

/// The slots of each master. A node that imports its first slot is listed with none.
#[derive(Debug, Default)]
pub struct Findings(pub BTreeMap<String, SlotRanges>);

impl Findings {
    /// Adds the replies of the node at `address` to the probes of these slots.
    ///
    /// # Errors
    /// On an error reply that is no redirect.
    pub fn add(
        &mut self,
        address: &str,
        slots: &[Slot],
        replies: Vec<Value>,
    ) -> Result<(), Refusal> {
        for (slot, reply) in slots.iter().zip(replies) {
            let owner = match (Redirect::parse(&reply, address), reply) {
                // Only a slot's owner sends `ASK`.
                (Some(redirect), _) if redirect.is_ask => {
                    self.0.entry(redirect.address).or_default();
                    address.to_owned()
                }
                (Some(redirect), _) => redirect.address,
                (None, Value::Error(text)) => {
                    return Err(Refusal { address: address.to_owned(), text });
                }
                (None, _) => address.to_owned(),
            };
            self.0.entry(owner).or_default().insert(*slot);
        }
        Ok(())
    }

    /// The masters, without replicas. Those without slots come last.
    pub fn into_topology(self) -> Topology {
        let shard = |(master, slots): (String, SlotRanges)| Shard {
            slots: slots.into(),
            master,
            replicas: Vec::new(),
        };
        let mut shards: Vec<Shard> = self.0.into_iter().map(shard).collect();
        shards.sort_by_key(|shard| shard.slots.first().map_or(Slot::COUNT, |(first, _)| *first));
        Topology { is_cluster: true, shards }
    }
}
