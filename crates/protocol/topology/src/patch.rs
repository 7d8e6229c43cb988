//! Topology deltas. Every change is sent to every node, and most changes are small.

use std::collections::BTreeMap;

use slotward_types::NodeId;

use crate::topology::{ShardId, SharedState, SharedStateKind, Topology};

/// The difference between two topologies.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopologyPatch {
    /// The version that the patch applies to.
    pub base_version: u64,
    /// The newer topology, omitting unchanged nodes, shards and cluster-wide payloads.
    pub changed: Topology,
    /// Removed nodes.
    pub removed_nodes: Vec<NodeId>,
    /// Removed shards.
    pub removed_shards: Vec<ShardId>,
}

impl Topology {
    /// Returns the patch that turns `base` into this topology. Both must have the same
    /// [`Topology::owner`], since equal versions stand for equal payloads.
    pub fn diff_from(&self, base: &Topology) -> TopologyPatch {
        let mut changed = Topology {
            version: self.version,
            nodes: changed(&base.nodes, &self.nodes),
            shards: changed(&base.shards, &self.shards),
            shards_ever: self.shards_ever,
            timing: self.timing.clone(),
            moves: self.moves.clone(),
            unmanaged: self.unmanaged.clone(),
            sharing: self.sharing.clone(),
            features_used: self.features_used,
            ..Topology::default()
        };
        for kind in SharedStateKind::ALL {
            let old = base.shared_state(kind);
            let new = self.shared_state(kind);
            let payload = if old.version == new.version { Vec::new() } else { new.payload.clone() };
            *changed.shared_state_mut(kind) = SharedState { version: new.version, payload };
        }
        TopologyPatch {
            base_version: base.version,
            changed,
            removed_nodes: removed(&base.nodes, &self.nodes),
            removed_shards: removed(&base.shards, &self.shards),
        }
    }
}

impl TopologyPatch {
    /// Returns the patched topology, or `None` if `base` has the wrong version.
    pub fn apply(self, base_version: &Topology) -> Option<Topology> {
        if base_version.version != self.base_version {
            return None;
        }
        let mut next = self.changed;
        copy_unchanged(&mut next.nodes, &base_version.nodes, &self.removed_nodes);
        copy_unchanged(&mut next.shards, &base_version.shards, &self.removed_shards);
        for kind in SharedStateKind::ALL {
            let old = base_version.shared_state(kind);
            if old.version == next.shared_state(kind).version {
                *next.shared_state_mut(kind) = old.clone();
            }
        }
        Some(next)
    }
}

/// Returns the added and modified entries.
fn changed<K: Ord + Copy, V: PartialEq + Clone>(
    old: &BTreeMap<K, V>,
    new: &BTreeMap<K, V>,
) -> BTreeMap<K, V> {
    let modified = new.iter().filter(|(key, value)| old.get(key) != Some(value));
    modified.map(|(key, value)| (*key, value.clone())).collect()
}

fn removed<K: Ord + Copy, V>(old: &BTreeMap<K, V>, new: &BTreeMap<K, V>) -> Vec<K> {
    old.keys().filter(|key| !new.contains_key(key)).copied().collect()
}

/// Copies the unchanged entries from `old`.
fn copy_unchanged<K: Ord + Copy, V: Clone>(
    new: &mut BTreeMap<K, V>,
    old: &BTreeMap<K, V>,
    removed: &[K],
) {
    for (key, value) in old.iter().filter(|(key, _)| !removed.contains(key)) {
        new.entry(*key).or_insert_with(|| value.clone());
    }
}
