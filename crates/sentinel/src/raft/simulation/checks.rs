//! What must hold whatever fails. Each proposal adds a name of its own to a set in the topology, so
//! a topology shows which proposals have been applied.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use slotward_topology::Topology;

use crate::raft::{GroupId, ProposeError, RaftId, RaftOutcome};

#[derive(Default)]
pub(super) struct Checks {
    versions: BTreeMap<u64, Arc<Topology>>,
    leaders: BTreeMap<u64, RaftId>,
    group: Option<GroupId>,
    /// The proposals that were reported to have no effect.
    refused: BTreeSet<String>,
    pub(super) violation: Option<String>,
}

impl Checks {
    pub(super) fn require(&mut self, holds: bool, violation: impl FnOnce() -> String) {
        if !holds {
            self.violation.get_or_insert_with(violation);
        }
    }

    /// All sentinels apply the same entries, and no later version lacks one.
    pub(super) fn on_applied(&mut self, topology: Arc<Topology>) {
        let version = topology.version;
        let names = &topology.unmanaged.claimed;
        if let Some(first) = self.versions.get(&version) {
            let is_same = first.unmanaged.claimed == *names;
            return self.require(is_same, || format!("version {version} has two contents"));
        }
        let earlier = self.versions.range(..version).next_back();
        let later = self.versions.range(version..).next();
        let is_in_order = earlier.is_none_or(|(_, it)| it.unmanaged.claimed.is_subset(names))
            && later.is_none_or(|(_, it)| names.is_subset(&it.unmanaged.claimed));
        self.require(is_in_order, || format!("an entry was lost next to version {version}"));
        let has_refused = !self.refused.is_disjoint(names);
        self.require(!has_refused, || format!("version {version} has a refused proposal"));
        self.versions.insert(version, topology);
    }

    /// A proposal's result is true.
    pub(super) fn on_result(&mut self, name: String, result: Result<RaftOutcome, ProposeError>) {
        let is_in = |topology: &Arc<Topology>| topology.unmanaged.claimed.contains(&name);
        match result {
            Ok(Ok(version)) => {
                let is_applied = self.versions.get(&version).is_some_and(is_in);
                self.require(is_applied, || format!("{name} is not in version {version}"));
            }
            Ok(Err(_)) | Err(ProposeError::NotLeader) => {
                let is_applied = self.versions.values().next_back().is_some_and(is_in);
                self.require(!is_applied, || format!("{name} was applied, and then refused"));
                self.refused.insert(name);
            }
            Err(ProposeError::Unknown(_)) => {}
        }
    }

    pub(super) fn on_leader(&mut self, term: u64, id: RaftId) {
        let is_only = *self.leaders.entry(term).or_insert(id) == id;
        self.require(is_only, || format!("term {term} has two leaders"));
    }

    pub(super) fn on_group(&mut self, group: GroupId) {
        let is_only = *self.group.get_or_insert(group) == group;
        self.require(is_only, || "two groups were formed".to_owned());
    }
}
