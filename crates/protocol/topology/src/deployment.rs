//! Deployments: the owners of users, settings, functions and indexes.
//!
//! One group of sentinels may manage a cluster and any number of non-clustered groups. Its log has
//! the state of all of them. A node receives a view with the state of its own.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use slotward_types::NodeId;

use crate::features::Features;
use crate::topology::{ShardHints, ShardId, SharedState, SharedStateKind, Topology};

/// Nodes that share users, settings, functions and indexes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Deployment {
    /// The cluster.
    Cluster,
    /// A non-clustered group. A later group of the same name has another shard ID.
    Group(ShardId),
    /// A node outside the cluster: it was removed, or has not joined yet.
    Node(NodeId),
}

/// One kind of state of one deployment.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct OwnedState {
    /// The latest version that the log has.
    pub state: SharedState,
    /// Whether a member may have a later version, because the log was rebuilt from the view of
    /// another deployment. The next change ends this.
    pub is_recovering: bool,
}

/// A deployment's state. A missing kind has version 0.
pub type DeploymentState = BTreeMap<SharedStateKind, OwnedState>;

/// Whose users, settings, functions and indexes a topology has.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum Sharing {
    /// The topology's fields apply to all nodes. A log starts like this, until no sentinel or node
    /// of version 0.5 is left.
    #[default]
    Common,
    /// The sentinels' log. The topology's fields are empty. A removed node has an entry, so that it
    /// can be told from a new one.
    Separate(BTreeMap<Deployment, DeploymentState>),
    /// A node's view. The topology's fields are those of `owner`.
    View {
        /// `None` for a node that has not registered.
        owner: Option<Deployment>,
        /// See [`OwnedState::is_recovering`].
        recovering: Vec<SharedStateKind>,
    },
}

static NO_STATE: SharedState = SharedState { version: 0, payload: Vec::new() };

impl Topology {
    /// Whether each deployment has its own state.
    pub fn is_separated(&self) -> bool {
        self.sharing != Sharing::Common
    }

    /// The cluster or group that the node is a member of.
    pub fn membership(&self, node: NodeId) -> Option<Deployment> {
        let node = self.nodes.get(&node)?;
        if node.is_cluster() {
            (node.met || self.shard_of(node.id).is_some()).then_some(Deployment::Cluster)
        } else {
            self.shard_of(node.id).map(|shard| Deployment::Group(shard.id))
        }
    }

    /// The deployment whose state the node may change. Until the cluster has a member, the nodes
    /// that wait for its creation count as members.
    pub fn deployment_of(&self, node: NodeId) -> Option<Deployment> {
        self.membership(node).or_else(|| {
            let is_founder = self.nodes.get(&node)?.is_cluster()
                && !self.has_own_state(node)
                && self.visible_to(None).is_empty();
            Some(if is_founder { Deployment::Cluster } else { Deployment::Node(node) })
        })
    }

    /// Whether a change by this node reaches no other deployment, even with [`Sharing::Common`].
    pub fn is_in_sole_deployment(&self, node: NodeId) -> bool {
        let own = self.deployment_of(node);
        own.is_some()
            && self.nodes.keys().filter_map(|id| self.membership(*id)).all(|it| Some(it) == own)
    }

    fn has_own_state(&self, node: NodeId) -> bool {
        match &self.sharing {
            Sharing::Common => false,
            Sharing::Separate(states) => states.contains_key(&Deployment::Node(node)),
            Sharing::View { owner, .. } => *owner == Some(Deployment::Node(node)),
        }
    }

    /// The deployment whose state the node receives. A new cluster node gets the cluster's, so that
    /// an administrator can log in to add it.
    pub fn source_for(&self, node: NodeId) -> Option<Deployment> {
        if self.has_own_state(node) {
            return Some(Deployment::Node(node));
        }
        if self.nodes.get(&node)?.is_cluster() {
            Some(Deployment::Cluster)
        } else {
            self.membership(node)
        }
    }

    /// The deployment whose state this view has.
    pub fn owner(&self) -> Option<Deployment> {
        match self.sharing {
            Sharing::View { owner, .. } => owner,
            Sharing::Common | Sharing::Separate(_) => None,
        }
    }

    /// A deployment's state, as far as this topology has it.
    pub fn state_of(&self, deployment: Deployment, kind: SharedStateKind) -> &SharedState {
        match &self.sharing {
            _ if !kind.is_per_deployment() => self.shared_state(kind),
            Sharing::Separate(states) => {
                let owned = states.get(&deployment).and_then(|states| states.get(&kind));
                owned.map_or(&NO_STATE, |owned| &owned.state)
            }
            Sharing::View { owner, .. } if *owner != Some(deployment) => &NO_STATE,
            Sharing::View { .. } | Sharing::Common => self.shared_state(kind),
        }
    }

    /// See [`OwnedState::is_recovering`].
    pub fn is_recovering(&self, deployment: Deployment, kind: SharedStateKind) -> bool {
        match &self.sharing {
            Sharing::Common => false,
            Sharing::Separate(states) => {
                let owned = states.get(&deployment).and_then(|states| states.get(&kind));
                owned.is_some_and(|owned| owned.is_recovering)
            }
            Sharing::View { owner, recovering } => {
                *owner == Some(deployment) && recovering.contains(&kind)
            }
        }
    }

    /// Returns the sentinels' topology with the state of `owner`, and of no other deployment.
    #[must_use]
    pub fn view_for(&self, owner: Option<Deployment>) -> Topology {
        let state = |kind| owner.map_or(&NO_STATE, |owner| self.state_of(owner, kind)).clone();
        let is_recovering =
            |kind: &SharedStateKind| owner.is_some_and(|owner| self.is_recovering(owner, *kind));
        let recovering = SharedStateKind::PER_DEPLOYMENT.into_iter().filter(is_recovering);
        Topology {
            version: self.version,
            nodes: self.nodes.clone(),
            shards: self.shards.clone(),
            shards_ever: self.shards_ever,
            timing: self.timing.clone(),
            moves: self.moves.clone(),
            functions: state(SharedStateKind::Functions),
            users: state(SharedStateKind::Users),
            settings: state(SharedStateKind::Settings),
            indexes: state(SharedStateKind::Indexes),
            unmanaged: self.unmanaged.clone(),
            auth_keys: self.auth_keys.clone(),
            regions: self.regions.clone(),
            sharing: Sharing::View { owner, recovering: recovering.collect() },
            features_used: self.features_used,
            places: ShardHints::default(),
        }
    }

    /// Moves the users, settings, functions and indexes out of the topology's fields.
    pub fn take_state(&mut self) -> DeploymentState {
        let mut taken = DeploymentState::new();
        for kind in SharedStateKind::PER_DEPLOYMENT {
            let is_recovering = self.owner().is_some_and(|owner| self.is_recovering(owner, kind));
            let state = std::mem::take(self.shared_state_mut(kind));
            if state.version > 0 || is_recovering {
                taken.insert(kind, OwnedState { state, is_recovering });
            }
        }
        taken
    }

    /// Turns a node's view into the topology of a rebuilt log. The other deployments start with what
    /// the sentinel has in `local`, and their members restore the rest.
    #[must_use]
    pub fn into_log(mut self, local: &Topology) -> Topology {
        if !self.features_used.includes(Features::SEPARATE_STATE) {
            return self;
        }
        let owner = self.owner().or_else(|| {
            // Version 0.5 does not keep the owner.
            let node = self.nodes.keys().find(|node| self.is_in_sole_deployment(**node))?;
            self.membership(*node).filter(|_| !self.is_separated())
        });
        let own_state = self.take_state();
        let mut states = BTreeMap::new();
        for deployment in self.nodes.keys().filter_map(|node| self.deployment_of(*node)) {
            let recovering = |kind| {
                let state =
                    if local.is_separated() { local.state_of(deployment, kind) } else { &NO_STATE };
                (kind, OwnedState { state: state.clone(), is_recovering: true })
            };
            states
                .entry(deployment)
                .or_insert_with(|| SharedStateKind::PER_DEPLOYMENT.map(recovering).into());
        }
        if let Sharing::Separate(known) = &local.sharing {
            let is_removed = |it: &&Deployment| matches!(it, Deployment::Node(node) if !self.nodes.contains_key(node));
            states.extend(known.keys().filter(is_removed).map(|it| (*it, DeploymentState::new())));
        }
        states.extend(owner.map(|owner| (owner, own_state)));
        self.sharing = Sharing::Separate(states);
        self
    }
}
