//! Decides where this node's users, settings, functions and indexes come from, as it joins or
//! leaves a deployment, or finds that the sentinels have lost them.

use std::cell::Cell;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use slotward_clients::acl::Acl;
use slotward_clients::acl::files::cache_path;
use slotward_config::{Settings, SharedSettings};
use slotward_encryption::key_store;
use slotward_engine::node::Node;
use slotward_engine::script;
use slotward_failover::{Entry, Proposer, StateEdit};
use slotward_indexer::shared::encode_payload;
use slotward_rdb::dump_functions;
use slotward_search::StoredSearch;
use slotward_topology::{Deployment, Member, Phase, SharedState, SharedStateKind, Topology};

use super::Control;
use super::versions::applied_version;
use crate::users;

/// Where one kind of state comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    /// The sentinels' log has this version for this deployment.
    Log(Option<Deployment>, u64),
    /// The node's deployment has none. The node uses its own configuration like the other members,
    /// and discards its copy of an earlier deployment's or log's state.
    Configuration,
    /// The node's deployment has none, and takes over what this node has.
    Offered(Proposer),
    /// The node is outside the cluster. What it has is now its own.
    Left,
    /// It is not known yet. The node keeps what it has.
    Undecided,
}

impl Source {
    fn of(topology: &Topology, me: Member, kind: SharedStateKind) -> Source {
        let version = topology.shared_state(kind).version;
        if version > 0 || !kind.is_per_deployment() {
            return Source::Log(topology.owner().filter(|_| kind.is_per_deployment()), version);
        }
        if topology.owner() == Some(Deployment::Node(me.node)) {
            return Source::Left;
        }
        let Some(by) = as_member(topology, me) else { return Source::Undecided };
        let shard = topology.shard_of(me.node);
        let is_cluster = by.deployment == Deployment::Cluster;
        // A master protects the group's data with its users, also under other sentinels. A cluster
        // must not get the users of any node that joins it.
        let offers = if is_cluster {
            kind == SharedStateKind::Functions
        } else {
            shard.is_some_and(|shard| shard.master.node == me.node)
        };
        let awaits_master = !is_cluster && shard.is_some_and(|shard| shard.phase == Phase::New);
        let is_lost = topology.is_recovering(by.deployment, kind);
        match offers {
            true if topology.is_separated() && !is_lost => Source::Offered(by),
            false if !awaits_master && !is_lost => Source::Configuration,
            _ => Source::Undecided,
        }
    }

    fn version(self) -> u64 {
        if let Source::Log(_, version) = self { version } else { 0 }
    }
}

/// This incarnation as a member of its cluster or group.
fn as_member(topology: &Topology, me: Member) -> Option<Proposer> {
    topology.nodes.get(&me.node).filter(|node| node.member() == me)?;
    Some(Proposer { member: me, deployment: topology.membership(me.node)? })
}

/// The progress of one kind of state on this node.
pub(super) struct StateTracker {
    kind: SharedStateKind,
    /// The source of the last queued update.
    source: Cell<Source>,
    /// The number of queued updates.
    pending: Cell<usize>,
    /// Whether the state in effect, or its cached copy, came from a log.
    has_copy: Cell<bool>,
}

impl StateTracker {
    pub(super) fn new(node: &Node, kind: SharedStateKind) -> StateTracker {
        let settings = &node.live.load().settings;
        let is_cached = match kind {
            SharedStateKind::Users => cache_path(settings).exists(),
            SharedStateKind::Settings => cached_settings(settings).iter().len() > 0,
            _ => false,
        };
        StateTracker {
            kind,
            source: Cell::new(Source::Log(None, 0)),
            pending: Cell::new(0),
            has_copy: Cell::new(is_cached || applied_version(node, kind) > 0),
        }
    }

    /// Returns the source in this topology if it has changed. The caller must then queue a call of
    /// [`StateTracker::apply`].
    pub(super) fn update(&self, topology: &Topology, me: Member) -> Option<Source> {
        let source = Source::of(topology, me, self.kind);
        let has_changed = self.source.replace(source) != source;
        self.pending.set(self.pending.get() + usize::from(has_changed));
        has_changed.then_some(source)
    }

    /// Whether an update is queued.
    pub(super) fn is_pending(&self) -> bool {
        self.pending.get() > 0
    }

    /// Whether the last queued version is in effect.
    pub(super) fn is_applied(&self, node: &Node) -> bool {
        applied_version(node, self.kind) == self.source.get().version()
    }

    /// Puts the state into effect. Returns the entry to propose, if the node has state to offer.
    pub(super) async fn apply(
        &self,
        node: &Arc<Node>,
        source: Source,
        state: SharedState,
    ) -> Option<Entry> {
        let kind = self.kind;
        match source {
            Source::Log(..) => {
                install(node, kind, state).await;
                self.has_copy.set(true);
            }
            Source::Configuration if self.has_copy.take() => discard(node, kind).await,
            Source::Left if kind == SharedStateKind::Settings => {
                node.config.current.lock().adopt_shared();
                keep(node, kind).await;
            }
            _ => keep(node, kind).await,
        }
        self.pending.set(self.pending.get() - 1);
        let Source::Offered(by) = source else { return None };
        let payload = match kind {
            SharedStateKind::Functions => script::stored_functions(node)?,
            SharedStateKind::Users if self.has_copy.get() => users::users_payload(node),
            SharedStateKind::Settings if self.has_copy.get() => settings_payload(node).await?,
            _ => return None,
        };
        Some(Entry::ChangeState { by, kind, version: 0, edit: StateEdit::Replace(payload) })
    }
}

async fn install(node: &Arc<Node>, kind: SharedStateKind, state: SharedState) {
    match kind {
        SharedStateKind::Functions => script::install_cluster_functions(node, state).await,
        SharedStateKind::Users => users::apply_cluster_users(node, state).await,
        SharedStateKind::Settings => (Control::of(node).apply_settings)(node, state).await,
        SharedStateKind::Indexes => {
            let SharedState { version, payload } = state;
            node.barrier.run(|| node.search.apply_cluster_definitions(version, &payload)).await;
        }
        SharedStateKind::Regions => node.apply_regions(&state).await,
        SharedStateKind::AuthKeys => node.apply_auth_keys(&state),
    }
}

/// Leaves the state in effect, as version 0.
async fn keep(node: &Arc<Node>, kind: SharedStateKind) {
    let payload = match kind {
        _ if applied_version(node, kind) == 0 => return,
        SharedStateKind::Users => return node.acl.version.store(0, Ordering::Release),
        SharedStateKind::Settings => return node.config.shared_version.store(0, Ordering::Release),
        SharedStateKind::Functions => dump_functions(node.scripts.functions.load().sources(), true),
        SharedStateKind::Indexes => encode_payload(&node.search.stored()),
        SharedStateKind::Regions | SharedStateKind::AuthKeys => return,
    };
    install(node, kind, SharedState { version: 0, payload }).await;
}

/// Returns to the node's own configuration.
async fn discard(node: &Arc<Node>, kind: SharedStateKind) {
    let payload = match kind {
        SharedStateKind::Users => match configured_users(node).await {
            Ok(payload) => payload,
            Err(error) => {
                tracing::error!("cannot return to the users of the configuration: {error:#}");
                return keep(node, kind).await;
            }
        },
        SharedStateKind::Indexes => encode_payload(&StoredSearch::default()),
        _ => Vec::new(),
    };
    tracing::warn!("this node's cluster or group has no shared {kind}: discarding an older copy");
    install(node, kind, SharedState { version: 0, payload }).await;
    if kind == SharedStateKind::Users {
        let path = cache_path(&node.live.load().settings);
        // If the file stays, the next start discards it again.
        drop(slotward_tasks::spawn_blocking(move || key_store().remove(&path)).await);
    }
}

/// The users with which the node would start if it had no sentinels.
async fn configured_users(node: &Arc<Node>) -> anyhow::Result<Vec<u8>> {
    let node = Arc::clone(node);
    let read = move || -> anyhow::Result<Vec<u8>> {
        let config = node.config.current.lock().local();
        Ok(Acl::new(node.commands.registry(), &config, false)?.users().to_acl_file())
    };
    slotward_tasks::spawn_blocking(read).await?
}

/// The path of the node's cached copy of the shared settings.
pub fn settings_cache_path(settings: &Settings) -> PathBuf {
    format!("slotward-settings-{}.conf", settings.own_port()).into()
}

fn cached_settings(settings: &Settings) -> SharedSettings {
    let text = key_store().read_to_string(&settings_cache_path(settings));
    SharedSettings::parse(&text.unwrap_or_default())
}

/// The settings that were last shared, with their current values.
async fn settings_payload(node: &Node) -> Option<Vec<u8>> {
    let settings = node.live.load().settings.clone();
    let mut cached =
        slotward_tasks::spawn_blocking(move || cached_settings(&settings)).await.ok()?;
    let names: Vec<String> = cached.iter().map(|(name, _)| name.to_owned()).collect();
    for (name, value) in node.config.current.lock().get(&names) {
        // A value that cannot be shared leaves the cached one.
        let _result = cached.set(name, &value);
    }
    (!names.is_empty()).then(|| cached.to_text().into_bytes())
}

/// Completes the topology of a rebuilt log with the later state that this node has in `previous`.
/// Returns the entries that restore it in the log.
pub(super) fn recover(topology: &mut Arc<Topology>, previous: &Topology, me: Member) -> Vec<Entry> {
    let Some(deployment) = topology.owner() else { return Vec::new() };
    let is_registered = topology.nodes.get(&me.node).is_some_and(|node| node.member() == me);
    let mut entries = Vec::new();
    for kind in SharedStateKind::PER_DEPLOYMENT {
        let own = previous.state_of(deployment, kind);
        if topology.is_recovering(deployment, kind)
            && own.version > topology.shared_state(kind).version
        {
            *Arc::make_mut(topology).shared_state_mut(kind) = own.clone();
            let by = Proposer { member: me, deployment };
            let edit = StateEdit::Restore(own.payload.clone());
            entries.push(Entry::ChangeState { by, kind, version: own.version, edit });
        }
    }
    if is_registered { entries } else { Vec::new() }
}
