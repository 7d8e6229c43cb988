//! The topology: nodes, shards and slot ownership.
//!
//! Plain data with query methods, changed only by applying log entries (`failover::apply`).
//! Transient observations (offsets, reachability) are kept separately, in [`Health`].

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, OnceLock};

use serde::{Deserialize, Serialize};
use slotward_types::{Epoch, Incarnation, Millis, NodeId, ReplOffset, Slot};

use crate::deployment::Sharing;
use crate::features::Features;
use crate::moves::Moves;
use crate::ranges::SlotRanges;
use crate::unmanaged::UnmanagedGroups;
use crate::viewpoint::{ClientEndpoints, Viewpoint};

/// One incarnation of a node, used to identify masters and in-sync set members. A restarted node is
/// a different member, even if it kept its data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Member {
    /// The node.
    pub node: NodeId,
    /// The node's incarnation.
    pub incarnation: Incarnation,
}

/// A shard's permanent id. Never reused.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
pub struct ShardId(pub u64);

impl ShardId {
    /// In the form of `CLUSTER MYSHARDID`: 40 hexadecimal digits.
    pub fn to_hex(self) -> String {
        format!("{:040x}", self.0)
    }
}

impl fmt::Display for ShardId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The mode that a node was started in.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum NodeKind {
    /// `cluster-enabled yes`: owns slots, joins by `CLUSTER MEET`.
    Cluster,
    /// `cluster-enabled no`: joins the named single-shard group by registering.
    Plain {
        /// The group, which is also the name of its shard (`mymaster`).
        group: String,
    },
}

/// A `slotward server` that has registered.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    /// The node's permanent id.
    pub id: NodeId,
    /// The current incarnation.
    pub incarnation: Incarnation,
    /// The announced host.
    pub host: String,
    /// The announced client port; the TLS port if there is no plaintext port.
    pub port: u16,
    /// The TLS port, or 0 if there is none.
    pub tls_port: u16,
    /// The port shown after `@`; nothing needs to listen there.
    pub cport: u16,
    /// The mode that the node was started in.
    pub kind: NodeKind,
    /// Whether the node has joined the cluster (`CLUSTER MEET`). Until then it lists only itself.
    pub met: bool,
    /// Free-form failure domain; empty if not configured.
    pub zone: String,
    /// Like Redis's `replica-priority`: lower values are preferred, and 0 is never promoted.
    pub priority: u32,
    /// Client-facing addresses that supplement or override the host and ports.
    pub for_clients: ClientEndpoints,
    /// Set by `CLUSTER SET-CONFIG-EPOCH` while the node had no shard, or raised above all other
    /// epochs at its last promotion. For display only: see [`Topology::config_epoch`].
    pub config_epoch: Epoch,
    /// The node's last report. Serialized separately, like [`Topology::unmanaged`].
    #[serde(skip)]
    pub safety: crate::SafetyReport,
}

impl Node {
    /// The node in its current incarnation.
    pub fn member(&self) -> Member {
        Member { node: self.id, incarnation: self.incarnation }
    }

    /// Returns the port for a TLS or plaintext connection.
    pub fn port_for(&self, tls: bool) -> u16 {
        if tls && self.tls_port != 0 { self.tls_port } else { self.port }
    }

    /// Whether the node was started with `cluster-enabled yes`.
    pub fn is_cluster(&self) -> bool {
        self.kind == NodeKind::Cluster
    }
}

/// Whether a shard may hold data yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// The shard has never accepted a write: any member may become master.
    New,
    /// The shard has served clients: only members of the in-sync set may become master.
    Served,
}

/// The node incarnations eligible for promotion. Always includes the master.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InSyncSet {
    /// Incremented on every change.
    pub version: u64,
    /// The members.
    pub members: BTreeSet<Member>,
}

/// The point where a new master's replication log diverges from the old master's: writes from
/// `taken` to `end` are lost. Replication is asynchronous, so this can happen in any failover
/// without the old master's consent. The range is recorded so that the loss is never silent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DivergencePoint {
    /// The new master's offset at promotion. Both logs are identical up to here.
    pub taken: ReplOffset,
    /// The end offset of the old master's log; at least `taken`.
    pub end: ReplOffset,
    /// Whether the old master reported `end` after it stopped executing. Otherwise `end` is its
    /// last known offset, a lower bound.
    pub exact: bool,
}

impl DivergencePoint {
    /// The number of bytes lost from the old master's log; a lower bound unless `exact` is set.
    pub fn lost_bytes(&self) -> u64 {
        self.end.0.saturating_sub(self.taken.0)
    }
}

/// A change of a shard's master.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PromotionRecord {
    /// The new epoch.
    pub epoch: Epoch,
    /// The old master.
    pub from: Member,
    /// The new master.
    pub to: Member,
    /// The point where the two masters' replication logs diverge.
    pub cut: DivergencePoint,
}

/// Maximum number of recent promotions recorded per shard.
pub const PROMOTIONS_MAX: usize = 8;

/// A master and its replicas.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shard {
    /// The shard's permanent id.
    pub id: ShardId,
    /// The operator-facing name: `shard-1`, `mymaster`.
    pub name: String,
    /// Incremented whenever the master changes or is reconfirmed.
    pub epoch: Epoch,
    /// The member that may accept writes in this epoch.
    pub master: Member,
    /// Whether this epoch's promotion skipped the wait for the previous master's lease, because
    /// that master was known to be dead or had consented.
    pub waived: bool,
    /// The nodes of the shard, master included.
    pub members: BTreeSet<NodeId>,
    /// The members eligible for promotion.
    pub in_sync: InSyncSet,
    /// The shard's slots; none in a plain group.
    pub slots: SlotRanges,
    /// Whether the shard may hold data.
    pub phase: Phase,
    /// Recent master changes, oldest first; at most [`PROMOTIONS_MAX`].
    pub takeovers: Vec<PromotionRecord>,
}

impl Shard {
    /// Whether the shard owns slots and all its members have failed.
    pub fn is_lost(&self, health: &Health) -> bool {
        let has_failed = |node: &NodeId| health.of(*node).liveness == Liveness::Failed;
        !self.slots.is_empty() && self.members.iter().all(has_failed)
    }

    /// The last change of master, if there was one.
    pub fn last_promotion(&self) -> Option<&PromotionRecord> {
        self.takeovers.last()
    }

    /// Returns the offset up to which a replication log ending at (`epoch`, `offset`) matches the
    /// current master's.
    pub fn common_offset(&self, epoch: Epoch, offset: ReplOffset) -> ReplOffset {
        if epoch == Epoch(0) {
            return ReplOffset(0);
        }
        // A node that missed a promotion may still hold the writes that the promotion discarded.
        let later = self.takeovers.iter().filter(|promotion| promotion.epoch > epoch);
        later.map(|promotion| promotion.cut.taken).fold(offset, ReplOffset::min)
    }

    /// The members other than the master.
    pub fn replicas(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.members.iter().copied().filter(|&node| node != self.master.node)
    }
}

/// Failover timeouts and safety margins. Stored in the log so that all processes agree.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timing {
    /// The heartbeat interval.
    pub heartbeat: Millis,
    /// The lease duration, measured from when the master sent the acknowledged message.
    pub lease: Millis,
    /// Maximum clock drift, as a percentage of the lease.
    pub drift_percent: u32,
    /// Time without a heartbeat after which a sentinel considers a node down.
    pub down_after: Millis,
    /// Time allowed for a closed stream to reconnect before fast failover treats the node as dead.
    pub reconnect_wait: Millis,
    /// Whether to wait for lease expiry even if the master's process is known to have exited.
    pub fencing_strict: bool,
}

impl Default for Timing {
    fn default() -> Self {
        Timing {
            heartbeat: Millis(100),
            lease: Millis(1000),
            drift_percent: 10,
            down_after: Millis(1200),
            reconnect_wait: Millis(50),
            fencing_strict: false,
        }
    }
}

/// An inconsistent timing configuration.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidTiming {
    /// The heartbeat interval is zero.
    #[error("the heartbeat interval must be at least 1 ms")]
    NoHeartbeat,
    /// Fewer than four heartbeats in a lease.
    #[error("lease must last at least four heartbeats")]
    LeaseTooShort,
    /// A node could be considered down while its lease is still valid.
    #[error("down-after must be at least the lease plus its drift margin")]
    DownAfterTooShort,
    /// A duration exceeds one day, or the drift margin exceeds 100 %.
    #[error("durations must not exceed one day, and the drift margin must not exceed 100 percent")]
    TooLong,
}

impl Timing {
    /// The time to wait after acknowledging a lease: its duration plus the drift margin.
    pub fn promise(&self) -> Millis {
        self.promise_for(self.lease)
    }

    /// Like `promise`, for a master that relies on `lease`. The master sends that value in its
    /// messages so that both sides agree even while the setting changes.
    pub fn promise_for(&self, lease: Millis) -> Millis {
        let lease = lease.max(self.lease).0;
        Millis(lease + (lease * u64::from(self.drift_percent)).div_ceil(100))
    }

    /// Checks that the values are consistent.
    ///
    /// # Errors
    /// Returns the violated constraint.
    pub fn check(&self) -> Result<(), InvalidTiming> {
        const DAY: Millis = Millis(86_400_000);
        if self.heartbeat.0 == 0 {
            return Err(InvalidTiming::NoHeartbeat);
        }
        if self.drift_percent > 100
            || [self.heartbeat, self.lease, self.down_after, self.reconnect_wait]
                .iter()
                .any(|&time| time > DAY)
        {
            return Err(InvalidTiming::TooLong);
        }
        if self.lease.0 < self.heartbeat.0 * 4 {
            return Err(InvalidTiming::LeaseTooShort);
        }
        if self.down_after < self.promise() {
            return Err(InvalidTiming::DownAfterTooShort);
        }
        Ok(())
    }
}

/// A kind of cluster-wide state distributed with the topology.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum SharedStateKind {
    /// Function libraries, in `FUNCTION DUMP` format.
    Functions,
    /// Users, in ACL file format with hashed passwords.
    Users,
    /// Settings, in configuration file format.
    Settings,
    /// Definitions of search indexes.
    Indexes,
    /// The keys with which members authenticate to each other.
    AuthKeys,
    /// Roles in replication between regions.
    Regions,
}

impl SharedStateKind {
    /// Every kind.
    pub const ALL: [SharedStateKind; 6] = [
        SharedStateKind::Functions,
        SharedStateKind::Users,
        SharedStateKind::Settings,
        SharedStateKind::Indexes,
        SharedStateKind::AuthKeys,
        SharedStateKind::Regions,
    ];

    /// The kinds that each [`crate::Deployment`] has for itself.
    pub const PER_DEPLOYMENT: [SharedStateKind; 4] = [
        SharedStateKind::Functions,
        SharedStateKind::Users,
        SharedStateKind::Settings,
        SharedStateKind::Indexes,
    ];

    /// Whether this is one of [`SharedStateKind::PER_DEPLOYMENT`].
    pub fn is_per_deployment(self) -> bool {
        SharedStateKind::PER_DEPLOYMENT.contains(&self)
    }
}

impl fmt::Display for SharedStateKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            SharedStateKind::Functions => "functions",
            SharedStateKind::Users => "users",
            SharedStateKind::Settings => "settings",
            SharedStateKind::Indexes => "index definitions",
            SharedStateKind::AuthKeys => "authentication keys",
            SharedStateKind::Regions => "regions",
        })
    }
}

/// The latest version of one kind of cluster-wide state.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct SharedState {
    /// Incremented on every change; 0 while each node still uses its local state.
    pub version: u64,
    /// The complete state, at most [`SHARED_STATE_BYTES_MAX`] bytes.
    pub payload: Vec<u8>,
}

/// Maximum size of each cluster-wide payload. Payloads are sent with every full topology.
pub const SHARED_STATE_BYTES_MAX: usize = 1 << 20;

/// The cluster's configuration as of one entry of the sentinels' log.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Topology {
    /// The index of the last log entry that changed the topology.
    pub version: u64,
    /// Every registered node.
    pub nodes: BTreeMap<NodeId, Node>,
    /// Every shard.
    pub shards: BTreeMap<ShardId, Shard>,
    /// Total number of shards created, and therefore the next shard's id.
    pub shards_ever: u64,
    /// Cluster-wide failover timing.
    pub timing: Timing,
    /// Slot moves between shards.
    pub moves: Moves,
    /// Cluster-wide function libraries.
    pub functions: SharedState,
    /// Cluster-wide ACL users.
    pub users: SharedState,
    /// Cluster-wide settings, which override local settings.
    pub settings: SharedState,
    /// Groups that the log does not manage. Serialized separately, so that the other fields keep
    /// the format of older versions.
    #[serde(skip)]
    pub unmanaged: UnmanagedGroups,
    /// Search index definitions. Serialized separately, like `unmanaged`.
    #[serde(skip)]
    pub indexes: SharedState,
    /// Member authentication keys. Serialized separately, like `unmanaged`.
    #[serde(skip)]
    pub auth_keys: SharedState,
    /// Roles in replication between regions. Serialized separately, like `unmanaged`.
    #[serde(skip)]
    pub regions: SharedState,
    /// Whose state `functions`, `users`, `settings` and `indexes` are. Serialized separately, like
    /// `unmanaged`.
    #[serde(skip)]
    pub sharing: Sharing,
    /// The features that log entries have required: a sentinel without them cannot join. Serialized
    /// separately, like `unmanaged`.
    #[serde(skip)]
    pub features_used: Features,
    /// Lookup cache derived from `shards`.
    #[serde(skip)]
    pub places: ShardHints,
}

/// A lazily built node-to-shard index. Only a hint, since the shards may have changed since it was
/// built. Ignored in comparisons.
#[derive(Default)]
pub struct ShardHints(OnceLock<BTreeMap<NodeId, ShardId>>);

impl Clone for ShardHints {
    fn clone(&self) -> Self {
        ShardHints::default()
    }
}

impl PartialEq for ShardHints {
    fn eq(&self, _: &ShardHints) -> bool {
        true
    }
}

impl Eq for ShardHints {}

impl fmt::Debug for ShardHints {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("..")
    }
}

impl Topology {
    /// Returns the cluster-wide state of this kind.
    pub fn shared_state(&self, kind: SharedStateKind) -> &SharedState {
        match kind {
            SharedStateKind::Functions => &self.functions,
            SharedStateKind::Users => &self.users,
            SharedStateKind::Settings => &self.settings,
            SharedStateKind::Indexes => &self.indexes,
            SharedStateKind::AuthKeys => &self.auth_keys,
            SharedStateKind::Regions => &self.regions,
        }
    }

    /// Returns the cluster-wide state of this kind, mutably.
    pub fn shared_state_mut(&mut self, kind: SharedStateKind) -> &mut SharedState {
        match kind {
            SharedStateKind::Functions => &mut self.functions,
            SharedStateKind::Users => &mut self.users,
            SharedStateKind::Settings => &mut self.settings,
            SharedStateKind::Indexes => &mut self.indexes,
            SharedStateKind::AuthKeys => &mut self.auth_keys,
            SharedStateKind::Regions => &mut self.regions,
        }
    }

    /// Whether all members of some slot-owning shard have failed, so that no failover can restore
    /// it.
    pub fn has_lost_shard(&self, health: &Health) -> bool {
        self.shards.values().any(|shard| shard.is_lost(health))
    }

    /// Whether some slot-owning shard has no serving master.
    pub fn has_failed_master(&self, health: &Health) -> bool {
        let has_failed = |shard: &Shard| {
            let node_health = health.of(shard.master.node);
            let master_node = self.nodes.get(&shard.master.node);
            node_health.liveness == Liveness::Failed
                || node_health.waiting
                || master_node.is_some_and(|master_node| master_node.member() != shard.master)
        };
        self.shards.values().any(|shard| !shard.slots.is_empty() && has_failed(shard))
    }

    /// The shard that the node is a member of.
    pub fn shard_of(&self, node: NodeId) -> Option<&Shard> {
        let has_node = |shard: &&Shard| shard.members.contains(&node);
        let shard_hints = self.places.0.get_or_init(|| {
            let shards = self.shards.values();
            shards.flat_map(|shard| shard.members.iter().map(|node| (*node, shard.id))).collect()
        });
        let hinted = shard_hints.get(&node).and_then(|id| self.shards.get(id)).filter(has_node);
        hinted.or_else(|| self.shards.values().find(has_node))
    }

    /// The shard that owns the slot.
    pub fn owner_of(&self, slot: Slot) -> Option<&Shard> {
        self.shards.values().find(|shard| shard.slots.contains(slot))
    }

    /// Looks up a shard by name. If there is only one shard, `mymaster` also matches it.
    pub fn shard_named(&self, name: &str) -> Option<&Shard> {
        let sole_shard = || self.shards.values().next().filter(|_| self.shards.len() == 1);
        let by_name = self.shards.values().find(|shard| shard.name == name);
        by_name.or_else(|| sole_shard().filter(|_| name == "mymaster"))
    }

    /// The shard of the plain group of this name.
    pub fn plain_group(&self, name: &str) -> Option<&Shard> {
        let is_plain = |shard: &&Shard| {
            self.nodes.get(&shard.master.node).is_some_and(|node| !node.is_cluster())
        };
        self.shards.values().find(|shard| shard.name == name).filter(is_plain)
    }

    /// The node that announced this address.
    pub fn node_at(&self, host: &str, port: u16) -> Option<&Node> {
        self.nodes
            .values()
            .find(|node| node.host == host && [node.port, node.tls_port].contains(&port))
    }

    /// Returns the topology with the hosts and ports that this client should use.
    #[must_use]
    pub fn for_client(self: &Arc<Self>, client: &Viewpoint) -> Arc<Topology> {
        let is_unchanged =
            |node: &Node| (client.ip(node), client.port(node)) == (&node.host, node.port);
        if self.nodes.values().all(is_unchanged) {
            return Arc::clone(self);
        }
        let mut topology = Topology::clone(self);
        for node in topology.nodes.values_mut() {
            (node.host, node.port) = (client.ip(node).to_owned(), client.port(node));
            if client.over_tls {
                node.tls_port = node.port;
            }
            let ClientEndpoints { hostname, hidden, .. } = std::mem::take(&mut node.for_clients);
            node.for_clients = ClientEndpoints { hostname, hidden, ..ClientEndpoints::default() };
        }
        Arc::new(topology)
    }

    /// The configuration epoch shown to clients for a shard. On each failover Redis picks an epoch
    /// above all others, and tools wait for that increase. The epochs that the protocol uses are
    /// sequential per shard.
    pub fn config_epoch(&self, shard: &Shard) -> Epoch {
        let node_epoch =
            self.nodes.get(&shard.master.node).map_or(Epoch(0), |node| node.config_epoch);
        shard.epoch.max(node_epoch)
    }

    /// The highest epoch in use (`cluster_current_epoch`).
    pub fn current_epoch(&self) -> Epoch {
        let shards = self.shards.values().map(|shard| shard.epoch);
        let nodes = self.nodes.values().map(|node| node.config_epoch);
        shards.chain(nodes).max().unwrap_or_default()
    }

    /// The number of assigned slots.
    pub fn slots_assigned(&self) -> usize {
        self.shards.values().map(|shard| shard.slots.count()).sum()
    }

    /// The nodes visible to `viewer`: only itself before `CLUSTER MEET`, then all joined nodes.
    /// Without a viewer (on a sentinel): every cluster node that has joined or is in a shard.
    pub fn visible_to(&self, viewer: Option<NodeId>) -> Vec<&Node> {
        let has_joined = |node: &&Node| node.met && node.is_cluster();
        match viewer {
            None => self
                .nodes
                .values()
                .filter(|node| node.is_cluster() && (node.met || self.shard_of(node.id).is_some()))
                .collect(),
            Some(me) => match self.nodes.get(&me) {
                Some(myself) if !has_joined(&myself) => vec![myself],
                _ => self.nodes.values().filter(has_joined).collect(),
            },
        }
    }
}

/// A node's reachability, as seen by the sentinels.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub enum Liveness {
    /// Reachable.
    #[default]
    Online,
    /// Unreachable from the reporting sentinel (`fail?`).
    Suspected,
    /// Unreachable from a majority of sentinels (`fail`).
    Failed,
}

/// The observed health of one node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct NodeHealth {
    /// The node's reachability.
    pub liveness: Liveness,
    /// The last reported replication offset.
    pub offset: ReplOffset,
    /// Whether a full sync is in progress.
    pub loading: bool,
    /// Whether the node is a master that is up but not serving.
    pub waiting: bool,
    /// Whether the node's link to a master is not up.
    pub detached: bool,
    /// Whether the node has never had its shard's data.
    pub empty: bool,
}

/// The observed health of all nodes. A node without an entry is assumed to be online.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Health(pub BTreeMap<NodeId, NodeHealth>);

impl Health {
    /// Returns the health of this node.
    pub fn of(&self, node: NodeId) -> NodeHealth {
        self.0.get(&node).copied().unwrap_or_default()
    }
}
