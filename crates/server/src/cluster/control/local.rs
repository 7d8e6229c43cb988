//! A cluster of one: a node of a cluster without sentinels is its own authority. The same entries,
//! applied here; no lease, since nobody else may serve.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::Context;
use parking_lot::Mutex;
use slotward_failover::{Basis, Entry, NodeRole, Registration, Rejected, apply};
use slotward_topology::{Member, Phase, SlotMap, SlotRanges, Topology};
use slotward_types::Epoch;

use super::state_file::StateFile;
use super::{ClusterChange, NotChanged, changes};
use crate::cluster::open_slots;
use crate::execution;
use crate::node::Node;

/// What decides in a cluster of one.
#[derive(Debug)]
pub(super) struct LocalAuthority {
    me: Member,
    topology: Mutex<Topology>,
    path: PathBuf,
    /// Held for its lock, until others decide.
    file: Mutex<Option<StateFile>>,
    /// Whether nothing may change, since others are about to decide.
    still: AtomicBool,
}

impl LocalAuthority {
    /// Reads what was decided before, and goes on with this run of the node.
    pub(super) fn start(
        node: &Node,
        file: StateFile,
        path: PathBuf,
        registration: Registration,
    ) -> anyhow::Result<LocalAuthority> {
        let topology = match std::fs::read(&path) {
            Ok(bytes) => postcard::from_bytes(&bytes)
                .with_context(|| format!("{} is damaged: restore or remove it", path.display()))?,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Topology::default(),
            Err(error) => {
                return Err(error).with_context(|| format!("cannot read {}", path.display()));
            }
        };
        let me = registration.member;
        let authority = LocalAuthority {
            me,
            topology: Mutex::new(topology),
            path,
            file: Mutex::new(Some(file)),
            still: AtomicBool::new(false),
        };
        authority.decide(node, &Entry::Register(registration)).context("cannot register")?;
        authority.resume(node).context("cannot go on after the restart")?;
        authority.publish(node);
        Ok(authority)
    }

    /// After a restart the only member of the shard goes on, in a new epoch.
    fn resume(&self, node: &Node) -> Result<(), Refused> {
        let mut entries = Vec::new();
        if let Some(shard) = self.topology.lock().shard_of(self.me.node)
            && shard.master != self.me
        {
            let basis =
                if shard.phase == Phase::New { Basis::NeverServed } else { Basis::AllRestarted };
            entries.push(Entry::Promote {
                shard: shard.id,
                epoch: shard.epoch,
                to: self.me,
                basis,
                cut: None,
            });
        }
        entries.iter().try_for_each(|entry| self.decide(node, entry))
    }

    /// Applies an entry: on disk first, then to the node.
    fn decide(&self, node: &Node, entry: &Entry) -> Result<(), Refused> {
        let mut topology = self.topology.lock();
        let mut next = topology.clone();
        let index = next.version + 1;
        apply(&mut next, index, entry)?;
        if next != *topology {
            let bytes = postcard::to_allocvec(&next).map_err(std::io::Error::other)?;
            slotward_system::replace_private(&self.path, &bytes)?;
            *topology = next;
        }
        drop(topology);
        self.publish(node);
        Ok(())
    }

    fn publish(&self, node: &Node) {
        let topology = self.topology.lock();
        let map = SlotMap::new(Arc::new(topology.clone()), Some(self.me.node));
        open_slots::publish(node, &map);
        node.slot_map.store(Arc::new(map));
        execution::on_slots(node);
    }

    /// This run of this node.
    pub(super) fn member(&self) -> Member {
        self.me
    }

    /// The epoch that it was given or its shard has, zero if neither, and its slots.
    pub(super) fn owned(&self) -> (Epoch, SlotRanges) {
        let (topology, me) = (self.topology.lock(), self.me.node);
        match topology.shard_of(me) {
            Some(shard) => (shard.epoch, shard.slots.clone()),
            None => (
                topology.nodes.get(&me).map_or(Epoch(0), |node| node.config_epoch),
                SlotRanges::default(),
            ),
        }
    }

    /// The node is to be known like this from now on.
    pub(super) fn announce(&self, node: &Node, registration: Registration) {
        if let Err(error) = self.decide(node, &Entry::Register(registration)) {
            tracing::warn!("cannot announce this node anew: {error}");
        }
    }

    /// Whether changes are refused from now on.
    pub(super) fn stand_still(&self, still: bool) {
        self.still.store(still, Ordering::SeqCst);
    }

    /// Others decide from now on: gives them the node's memory of itself, once.
    pub(super) fn leave(&self) -> Option<StateFile> {
        let file = self.file.lock().take()?;
        // What it says is in their log.
        if let Err(error) = std::fs::remove_file(&self.path)
            && error.kind() != std::io::ErrorKind::NotFound
        {
            tracing::warn!("cannot remove {}: {error}", self.path.display());
        }
        Some(file)
    }

    /// A client asks for a change.
    pub(super) async fn change(
        &self,
        node: &Node,
        change: ClusterChange,
    ) -> Result<String, NotChanged> {
        if self.still.load(Ordering::SeqCst) {
            return Err("TRYAGAIN this node is joining others".into());
        }
        if let ClusterChange::Replicate(master) = change {
            return Err(Rejected::UnknownNode(master).into());
        }
        let topology = Arc::new(self.topology.lock().clone());
        let view = changes::ChangeContext {
            node,
            topology: Some(&topology),
            me: self.me,
            role: NodeRole::Master,
            features: slotward_topology::Features::NONE,
        };
        match changes::plan(&view, change)? {
            changes::Plan::Done(answer) => Ok(answer),
            changes::Plan::Failover(_) => Err("ERR there is nobody to fail over to".into()),
            changes::Plan::Propose { entry, answer, then_empty } => {
                self.decide(node, &entry)?;
                if then_empty {
                    changes::empty(node).await;
                }
                Ok(answer)
            }
        }
    }
}

/// Why nothing was decided.
#[derive(Debug, thiserror::Error)]
enum Refused {
    #[error(transparent)]
    Rejected(#[from] Rejected),
    #[error("ERR cannot write the cluster's state: {0}")]
    Disk(#[from] std::io::Error),
}

impl From<Refused> for NotChanged {
    fn from(refused: Refused) -> NotChanged {
        match refused {
            Refused::Rejected(rejected) => rejected.into(),
            Refused::Disk(_) => refused.to_string().into(),
        }
    }
}
