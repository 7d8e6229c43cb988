//! A single-node cluster: without sentinels, the node owns its topology and applies topology
//! entries locally. It needs no lease, since no other node can serve.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::Context;
use parking_lot::Mutex;
use slotward_encryption::key_store;
use slotward_engine::node::Node;
use slotward_failover::{Entry, NodeRole, PromotionBasis, Registration, Rejected, apply};
use slotward_resp::known_error;
use slotward_topology::{Member, Phase, SlotMap, SlotRanges, Topology};
use slotward_types::Epoch;

use super::state_file::StateFile;
use super::{ClusterChange, ClusterChangeError, NODE_STOPPING, changes};
use crate::open_slots;

/// The topology authority of a single-node cluster.
#[derive(Debug)]
pub(super) struct LocalAuthority {
    me: Member,
    topology: Mutex<Topology>,
    path: PathBuf,
    /// Held for its file lock until sentinels take over.
    file: Mutex<Option<StateFile>>,
    /// Whether changes are refused because sentinels are about to take over.
    frozen: AtomicBool,
}

impl LocalAuthority {
    /// Loads the saved topology and registers this incarnation.
    pub(super) fn start(
        node: &Node,
        file: StateFile,
        path: PathBuf,
        registration: Registration,
    ) -> anyhow::Result<LocalAuthority> {
        let topology = match key_store().read(&path) {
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
            frozen: AtomicBool::new(false),
        };
        authority.commit(node, &Entry::Register(registration)).context("cannot register")?;
        authority.resume(node).context("cannot resume after the restart")?;
        authority.publish(node);
        Ok(authority)
    }

    /// After a restart, promotes the shard's only member in a new epoch.
    fn resume(&self, node: &Node) -> Result<(), CommitError> {
        let mut entries = Vec::new();
        if let Some(shard) = self.topology.lock().shard_of(self.me.node)
            && shard.master != self.me
        {
            let basis = if shard.phase == Phase::New {
                PromotionBasis::NeverServed
            } else {
                PromotionBasis::AllRestarted
            };
            entries.push(Entry::Promote {
                shard: shard.id,
                epoch: shard.epoch,
                to: self.me,
                basis,
                cut: None,
            });
        }
        entries.iter().try_for_each(|entry| self.commit(node, entry))
    }

    /// Applies an entry: on disk first, then to the node.
    fn commit(&self, node: &Node, entry: &Entry) -> Result<(), CommitError> {
        let mut topology = self.topology.lock();
        let mut next = topology.clone();
        let index = next.version + 1;
        apply(&mut next, index, entry)?;
        if next != *topology {
            let bytes = postcard::to_vec(&next).map_err(std::io::Error::other)?;
            key_store().replace(&self.path, &bytes)?;
            *topology = next;
        }
        drop(topology);
        self.publish(node);
        Ok(())
    }

    fn publish(&self, node: &Node) {
        let topology = self.topology.lock();
        let map = SlotMap::new(Arc::new(topology.clone()), Some(self.me.node));
        open_slots::publish(node, &Arc::new(map));
        node.on_slots_changed();
    }

    /// This node's id and incarnation.
    pub(super) fn member(&self) -> Member {
        self.me
    }

    /// Returns the shard's epoch and slots. Without a shard, the epoch is the configured one, or
    /// zero.
    pub(super) fn epoch_and_slots(&self) -> (Epoch, SlotRanges) {
        let topology = self.topology.lock();
        let me = self.me.node;
        match topology.shard_of(me) {
            Some(shard) => (shard.epoch, shard.slots.clone()),
            None => (
                topology.nodes.get(&me).map_or(Epoch(0), |node| node.config_epoch),
                SlotRanges::default(),
            ),
        }
    }

    /// Updates the node's registration.
    pub(super) fn announce(&self, node: &Node, registration: Registration) {
        if let Err(error) = self.commit(node, &Entry::Register(registration)) {
            tracing::warn!("cannot update this node's registration: {error}");
        }
    }

    /// Sets whether changes are refused.
    pub(super) fn set_frozen(&self, frozen: bool) {
        self.frozen.store(frozen, Ordering::SeqCst);
    }

    /// Gives up local authority. The first call returns the node's state file.
    pub(super) fn leave(&self) -> Option<StateFile> {
        let file = self.file.lock().take()?;
        // The file's contents are now in the sentinels' log.
        if let Err(error) = key_store().remove(&self.path)
            && error.kind() != std::io::ErrorKind::NotFound
        {
            tracing::warn!("cannot remove {}: {error}", self.path.display());
        }
        Some(file)
    }

    /// Handles a client's change request. The worker's other clients do not wait for the disk.
    pub(super) async fn change(
        self: &Arc<Self>,
        node: &Arc<Node>,
        change: ClusterChange,
    ) -> Result<String, ClusterChangeError> {
        let (authority, task_node) = (Arc::clone(self), Arc::clone(node));
        let task = slotward_tasks::spawn_blocking(move || authority.execute(&task_node, change));
        let (reply, then_flush) = task.await.map_err(|_| NODE_STOPPING)??;
        if then_flush {
            changes::flush_data(node).await;
        }
        Ok(reply)
    }

    /// Returns the reply, and whether the data must be flushed.
    fn execute(
        &self,
        node: &Arc<Node>,
        change: ClusterChange,
    ) -> Result<(String, bool), ClusterChangeError> {
        if self.frozen.load(Ordering::SeqCst) {
            return Err(known_error::JOINING.into());
        }
        if let ClusterChange::Replicate(master) = change {
            return Err(Rejected::UnknownNode(master).into());
        }
        let topology = Arc::new(self.topology.lock().clone());
        let ctx = changes::ChangeContext {
            node,
            topology: Some(&topology),
            me: self.me,
            role: NodeRole::Master,
            has_sentinels: false,
        };
        match changes::plan(&ctx, change)? {
            changes::Plan::Done(reply) => Ok((reply, false)),
            changes::Plan::Failover(_) => Err("ERR there is no node to fail over to".into()),
            changes::Plan::Propose { entry, reply, then_flush } => {
                self.commit(node, &entry)?;
                Ok((reply, then_flush))
            }
        }
    }
}

/// A failure to apply an entry.
#[derive(Debug, thiserror::Error)]
enum CommitError {
    #[error(transparent)]
    Rejected(#[from] Rejected),
    #[error("ERR cannot write the cluster's state: {0}")]
    Disk(#[from] std::io::Error),
}

impl From<CommitError> for ClusterChangeError {
    fn from(error: CommitError) -> ClusterChangeError {
        match error {
            CommitError::Rejected(rejected) => rejected.into(),
            CommitError::Disk(_) => error.to_string().into(),
        }
    }
}
