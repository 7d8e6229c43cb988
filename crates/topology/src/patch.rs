//! What makes a topology of an older one: it travels to every node with every change, and most changes are small.

use std::collections::BTreeMap;

use slotward_types::NodeId;

use crate::topology::{Common, CommonKind, ShardId, Topology};

/// The difference of two topologies.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopologyPatch {
    /// The version that it changes.
    pub base: u64,
    /// The newer topology, without the nodes and shards that are as they were, and without what all nodes have
    /// alike where its version is the old one.
    pub changed: Topology,
    /// Nodes that are gone.
    pub gone_nodes: Vec<NodeId>,
    /// Shards that are gone.
    pub gone_shards: Vec<ShardId>,
}

impl Topology {
    /// What makes this topology of an older one.
    pub fn since(&self, base: &Topology) -> TopologyPatch {
        let mut changed = Topology {
            version: self.version,
            nodes: changed(&base.nodes, &self.nodes),
            shards: changed(&base.shards, &self.shards),
            shards_ever: self.shards_ever,
            timing: self.timing.clone(),
            moves: self.moves.clone(),
            unmanaged: self.unmanaged.clone(),
            features_used: self.features_used,
            ..Topology::default()
        };
        for kind in CommonKind::ALL {
            let (old, new) = (base.common(kind), self.common(kind));
            let payload = if old.version == new.version { Vec::new() } else { new.payload.clone() };
            *changed.common_mut(kind) = Common { version: new.version, payload };
        }
        TopologyPatch {
            base: base.version,
            changed,
            gone_nodes: gone(&base.nodes, &self.nodes),
            gone_shards: gone(&base.shards, &self.shards),
        }
    }
}

impl TopologyPatch {
    /// The newer topology; none if `base` is not what it changes.
    pub fn apply(self, base: &Topology) -> Option<Topology> {
        if base.version != self.base {
            return None;
        }
        let mut next = self.changed;
        complete(&mut next.nodes, &base.nodes, &self.gone_nodes);
        complete(&mut next.shards, &base.shards, &self.gone_shards);
        for kind in CommonKind::ALL {
            let old = base.common(kind);
            if old.version == next.common(kind).version {
                *next.common_mut(kind) = old.clone();
            }
        }
        Some(next)
    }
}

/// What is new, or not as it was.
fn changed<K: Ord + Copy, V: PartialEq + Clone>(
    old: &BTreeMap<K, V>,
    new: &BTreeMap<K, V>,
) -> BTreeMap<K, V> {
    let others = new.iter().filter(|(key, value)| old.get(key) != Some(value));
    others.map(|(key, value)| (*key, value.clone())).collect()
}

fn gone<K: Ord + Copy, V>(old: &BTreeMap<K, V>, new: &BTreeMap<K, V>) -> Vec<K> {
    old.keys().filter(|key| !new.contains_key(key)).copied().collect()
}

/// Adds what is as it was.
fn complete<K: Ord + Copy, V: Clone>(new: &mut BTreeMap<K, V>, old: &BTreeMap<K, V>, gone: &[K]) {
    for (key, value) in old.iter().filter(|(key, _)| !gone.contains(key)) {
        new.entry(*key).or_insert_with(|| value.clone());
    }
}
