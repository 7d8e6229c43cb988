//! The node's side of the control plane: heartbeats, leases, the topology, proposals.
//!
//! A thin I/O layer around `slotward_failover::NodeMachine`, on a dedicated thread: `agent` owns
//! the state machine, `streams` connects to the sentinels, `orders` runs slow operations such as
//! role changes, and `state_file` persists state. A cluster node without sentinels owns its
//! topology (`local`).
//!
//! **Invariant:** workers learn role, epoch and lease only from here, and the lease last.

mod agent;
mod changes;
mod common;
mod consent;
mod demotion;
mod directory;
mod emptied;
mod encrypted;
mod join;
mod lifeline;
mod local;
mod orders;
mod orphans;
mod own_state;
mod plane;
mod proposals;
mod release;
mod replacement;
mod roster;
mod sentinel_group;
mod state_file;
mod streams;
mod takeover;
#[cfg(test)]
mod tests;
mod topology_file;
mod versions;

use std::net::UdpSocket;
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::Duration;

use anyhow::Context;
use arc_swap::ArcSwap;
use slotward_clients::pause::Paused;
use slotward_clients::registry::Client;
use slotward_config::{SentinelAddress, Settings};
use slotward_engine::node::Node;
use slotward_engine::node::subsystem::LocalFuture;
use slotward_engine::state::release_marker::{has_release_marker, is_released};
use slotward_failover::{Entry, NodeConfig, NodeState, Registration};
use slotward_net::LocalHost;
use slotward_resp::known_error;
use slotward_runtime::clock;
use slotward_storage::Storage;
use slotward_topology::{ClientEndpoints, Health, Member, NodeKind, Topology};
use slotward_types::{Epoch, Millis, NodeId};
use tokio::sync::{mpsc, oneshot};

use agent::{AgentParams, Input};
use local::LocalAuthority;
use orders::DataPlaneControl;
use roster::Roster;
use state_file::StateFile;

pub use changes::has_keys_in;
pub use common::update_shared_state;
pub use consent::group_line;
pub use join::{EmbeddedSentinel, EmbeddedSentinelConfig, GroupCallback, SentinelLauncher};
pub use join::{SentinelHost, bus_info_reply, meet, on_meet};
pub use own_state::settings_cache_path;
pub use plane::Control;
pub use release::leave_sentinels;
pub use sentinel_group::{SentinelGroup, SentinelHellos};
pub use slotward_engine::node::cluster_change::ClusterChange;
pub use slotward_engine::node::cluster_change::ClusterChangeError;
pub use versions::{HasVersion, check_shared_state};

/// Maximum lag at which a replica is proposed for the in-sync set.
const LAG_BYTES_MAX: u64 = 1 << 20;
/// Maximum time that a graceful shutdown waits for a successor.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(5);

/// The requester of a change that names no client. Sentinels record no requester for it.
pub const NO_REQUESTER: &str = "";

/// A handle for requesting cluster changes.
#[derive(Debug)]
pub struct ControlHandle {
    /// Replaced when the node joins a group or leaves its sentinels.
    authority: ArcSwap<Authority>,
    node: Weak<Node>,
}

#[derive(Debug)]
enum Authority {
    Sentinels(mpsc::UnboundedSender<Input>),
    Local(Arc<LocalAuthority>),
    /// The node was released: it is a plain server.
    Unmanaged,
}

const NODE_STOPPING: &str = "ERR the node is stopping";
/// Maximum time that data commands are paused at startup, until the sentinels assign a role.
const STARTUP_PAUSE_MAX: Millis = Millis(1000);

impl ControlHandle {
    fn is_local(&self) -> bool {
        matches!(**self.authority.load(), Authority::Local(_))
    }

    /// Sends to the agent, if there is one.
    fn send_to_agent(&self, input: Input) {
        if let Authority::Sentinels(inbox) = &**self.authority.load() {
            // An error means that the agent has exited.
            drop(inbox.send(input));
        }
    }

    /// Requests a change. Returns the simple string reply.
    pub async fn change(&self, change: ClusterChange) -> Result<String, ClusterChangeError> {
        self.change_by(NO_REQUESTER.to_owned(), change).await
    }

    /// Like `change`, but records the client in the cluster history.
    pub async fn change_for(
        &self,
        client: &Client,
        change: ClusterChange,
    ) -> Result<String, ClusterChangeError> {
        self.change_by(client.user_and_address(), change).await
    }

    /// Boxed, because each crate that awaits an `async fn` compiles it again.
    #[inline(never)]
    fn change_by(
        &self,
        by: String,
        change: ClusterChange,
    ) -> LocalFuture<'_, Result<String, ClusterChangeError>> {
        Box::pin(self.request_change(by, change))
    }

    async fn request_change(
        &self,
        by: String,
        change: ClusterChange,
    ) -> Result<String, ClusterChangeError> {
        match &*self.authority.load_full() {
            Authority::Local(local) => {
                let node = self.node.upgrade().ok_or(NODE_STOPPING)?;
                local.change(&node, change).await
            }
            Authority::Unmanaged => Err("ERR This instance has cluster support disabled".into()),
            Authority::Sentinels(inbox) => {
                let version_query = match change {
                    ClusterChange::SetCommon { kind, version, .. } => {
                        Some(HasVersion { kind, version: version + 1 })
                    }
                    _ => None,
                };
                let (reply_tx, reply) = oneshot::channel();
                inbox.send(Input::Change(change, by, reply_tx)).map_err(|_| NODE_STOPPING)?;
                let reply = reply.await.map_err(|_| NODE_STOPPING)??;
                if let Some((version_query, node)) = version_query.zip(self.node.upgrade()) {
                    version_query.wait_for_all_nodes(&node).await;
                }
                Ok(reply)
            }
        }
    }
}

/// Proposes an entry to the sentinels. The outcome shows in the topology.
pub fn propose(node: &Node, entry: Entry) {
    send_to_agent(node, Input::Propose(entry));
}

/// Whether the sentinels can commit an entry now. Ask before a step that stops clients until a
/// later entry is committed.
pub async fn has_quorum(node: &Node) -> bool {
    let (reply_tx, reply) = oneshot::channel();
    send_to_agent(node, Input::HasQuorum(reply_tx));
    reply.await.unwrap_or(false)
}

/// Recomputes the slots served by this node.
pub(crate) fn republish(node: &Node) {
    send_to_agent(node, Input::Republish);
}

fn send_to_agent(node: &Node, input: Input) {
    if let Some(control) = Control::of(node).handle.get() {
        control.send_to_agent(input);
    }
}

/// Whether functions are cluster-wide state kept by the sentinels. Otherwise they are part of the
/// data.
pub fn shares_functions(node: &Node) -> bool {
    node.is_cluster() && has_sentinels(node)
}

/// Whether sentinels manage the node. If so, they also keep the cluster-wide users.
pub fn has_sentinels(node: &Node) -> bool {
    let is_managed =
        |control: &ControlHandle| matches!(**control.authority.load(), Authority::Sentinels(_));
    Control::of(node).handle.get().is_some_and(is_managed)
}

/// Returns the sentinels' view of all nodes, as JSON.
///
/// # Errors
/// Returns the error reply.
pub async fn status(node: &Node) -> Result<String, String> {
    let (reply_tx, reply) = oneshot::channel();
    if !has_sentinels(node) {
        return Err(known_error::NO_SENTINELS.to_owned());
    }
    send_to_agent(node, Input::Status(reply_tx));
    let document = reply.await.map_err(|_| NODE_STOPPING)?;
    document.ok_or_else(|| "NOQUORUM none of this node's sentinels answers".to_owned())
}

/// Returns the last `count` cluster events since `since_ms`, as a JSON array.
///
/// # Errors
/// Returns the error reply.
pub async fn history(node: &Node, since_ms: u64, count: u64) -> Result<String, String> {
    let (reply_tx, reply) = oneshot::channel();
    if !has_sentinels(node) {
        return Err("ERR this node has no sentinels, which keep the history".to_owned());
    }
    send_to_agent(node, Input::History { since_ms, count, to: reply_tx });
    let document = reply.await.map_err(|_| NODE_STOPPING)?;
    document.ok_or_else(|| "NOQUORUM none of this node's sentinels returned the history".to_owned())
}

/// The last topology that the node accepted, as a JSON document for `slotward cluster recover`.
pub async fn last_topology(node: &Node) -> Option<String> {
    let (reply_tx, reply) = oneshot::channel();
    send_to_agent(node, Input::LastTopology(reply_tx));
    reply.await.ok().flatten()
}

/// Requests that the sentinels rebuild their group from the node's last topology.
///
/// # Errors
/// Returns the error reply.
pub async fn rebuild(node: &Node) -> Result<(), String> {
    let (reply_tx, reply) = oneshot::channel();
    send_to_agent(node, Input::Rebuild(reply_tx));
    reply.await.map_err(|_| known_error::NO_SENTINELS)?
}

/// Returns the health of all nodes, using local state for whether this master is serving.
pub fn health(node: &Node) -> Health {
    let mut health = Health::clone(&node.cluster.health.load());
    let map = node.cluster.slot_map.load();
    let role = node.role.load();
    if let Some(me) = map.me().filter(|_| role.is_managed()) {
        let mastered = map.topology().shard_of(me).filter(|shard| shard.master.node == me);
        let serves =
            |epoch| role.is_master() && role.epoch() == epoch && node.role.holds_lease(role);
        health.0.entry(me).or_default().waiting =
            mastered.is_some_and(|shard| !serves(shard.epoch));
    }
    health
}

/// The data directory, which is the process's working directory.
const DIR: &str = ".";

/// Returns the node's sentinel group at startup: the configured one, or the one saved by an earlier
/// incarnation.
pub fn sentinel_group(settings: &Settings) -> anyhow::Result<Option<SentinelGroup>> {
    directory::rename_for_port(Path::new(DIR), settings)
        .context("cannot scan the data directory")?;
    match SentinelGroup::from_settings(settings) {
        None => SentinelGroup::read(Path::new(DIR), settings.own_port()),
        configured => Ok(configured.filter(|_| !is_released(settings))),
    }
}

/// Starts the control plane if the node is in cluster mode or has sentinels.
pub fn start(node: &Arc<Node>) -> anyhow::Result<()> {
    let settings = node.live.load().settings.clone();
    let sentinel_group = Control::of(node).sentinel_group.blocking_lock().clone();
    if sentinel_group.is_none() && !settings.cluster_enabled {
        return Ok(());
    }
    if let Some(sentinel_group) = &sentinel_group {
        join::resume(node, sentinel_group)?;
    }
    start_authority(node, sentinel_group.as_ref())
}

fn start_authority(node: &Arc<Node>, sentinel_group: Option<&SentinelGroup>) -> anyhow::Result<()> {
    let settings = node.live.load().settings.clone();
    let dir = Path::new(DIR);
    let port = settings.own_port();
    let file = StateFile::open(dir, port, random_node_id()?)?;
    let registration = registration(&settings, file.member(), sentinel_group);
    // A released node that is taken over again already has a handle.
    let existing = Control::of(node).handle.get();

    let authority = match sentinel_group {
        None => {
            let path = dir.join(format!("slotward-topology-{port}.bin"));
            let local = Arc::new(LocalAuthority::start(node, file, path, registration)?);
            if let Some(port) = settings.bus_port().filter(|_| settings.cluster_enabled) {
                Control::of(node).sentinel_host.reserve_port(port);
            }
            Authority::Local(local)
        }
        Some(sentinel_group) => {
            node.pause.hold(Paused::Everything, clock::boot_now() + STARTUP_PAUSE_MAX);
            let sentinels = &sentinel_group.sentinels;
            Authority::Sentinels(connect(node, sentinels, file, registration)?)
        }
    };
    if let Some(control) = existing {
        control.authority.store(Arc::new(authority));
        return Ok(());
    }
    let authority = ArcSwap::from_pointee(authority);
    let handle = ControlHandle { authority, node: Arc::downgrade(node) };
    assert!(Control::of(node).handle.set(handle).is_ok(), "the control plane starts once");
    Ok(())
}

/// Handles a group announcement from sentinels that monitor this node. A node with configured
/// sentinels takes only their addresses from it; any other joins one group permanently. A master with its own data refuses
/// to rejoin a shard, which would overwrite that data.
///
/// # Errors
/// Returns the error reply.
pub async fn join_sentinels(
    node: &Arc<Node>,
    sentinel_group: SentinelGroup,
    rejoins: bool,
) -> Result<(), String> {
    let settings = node.live.load().settings.clone();
    let was_released = has_release_marker(&settings);
    if !settings.sentinels.is_empty() && !was_released {
        send_to_agent(node, Input::SentinelHints(sentinel_group.sentinels));
        return Ok(());
    }
    if settings.cluster_enabled {
        return Err("ERR a cluster node joins others with CLUSTER MEET".to_owned());
    }
    // The control plane starts after loading, and would otherwise start twice.
    if node.persistence.loading.is_active() {
        return Err("LOADING Redis is loading the dataset in memory".to_owned());
    }
    let mut own_group = Control::of(node).sentinel_group.lock().await;
    if let Some(known) = &*own_group {
        // A group that was rebuilt from nothing has a new name.
        let is_own =
            [&known.group, &node.cluster.directory.group()].contains(&&sentinel_group.group);
        if !is_own || known.name != sentinel_group.name {
            return Err(format!(
                "ERR this node belongs to the shard {} of the sentinels' group {}",
                known.name, known.group
            ));
        }
        if *known == sentinel_group {
            return Ok(());
        }
    } else if rejoins && node.role.load().is_master() && changes::has_keys(node) {
        return Err("ERR this node is a master with its own data".to_owned());
    } else {
        let is_new = consent::check_join(node, &sentinel_group).await?;
        if was_released || is_new {
            // The node's persisted promises belong to a shard that no longer exists.
            let file = random_node_id()
                .and_then(|id| StateFile::open(Path::new(DIR), settings.own_port(), id));
            let result = file.and_then(|file| Ok(file.write(NodeState::default())?));
            result.map_err(|error| format!("ERR cannot forget the former group: {error:#}"))?;
        }
    }
    let saved = sentinel_group.persist(node).await;
    saved.map_err(|error| format!("ERR cannot save the sentinel list: {error}"))?;
    if has_sentinels(node) {
        send_to_agent(node, Input::Sentinels(sentinel_group.sentinels.clone()));
    } else {
        tracing::info!(group = %sentinel_group.group, "now managed by the sentinel group");
        slotward_replica::enter_managed_mode(node).await;
        // Keep the replicated data unchanged until a master is assigned.
        slotward_replica::stop_replicating(node).await;
        let task_node = Arc::clone(node);
        let task_group = sentinel_group.clone();
        let begun =
            slotward_tasks::spawn_blocking(move || start_authority(&task_node, Some(&task_group)))
                .await;
        begun
            .map_err(anyhow::Error::from)
            .flatten()
            .map_err(|error| format!("ERR cannot connect to the sentinels: {error:#}"))?;
    }
    *own_group = Some(sentinel_group);
    Ok(())
}

/// Updates the node's registration from its settings. If it changes, waits until the change is
/// visible locally, so that the client can read it back.
pub fn on_settings(node: &Arc<Node>, affects_registration: bool) {
    /// Maximum wait for the change to become visible. Enough even for a busy agent.
    const PUBLISH_TIMEOUT: Duration = Duration::from_millis(50);
    if Control::of(node).handle.get().is_none() {
        return;
    }
    let (published, published_rx) = std::sync::mpsc::channel();
    if let Ok(own_group) = Control::of(node).sentinel_group.try_lock() {
        announce(node, own_group.as_ref(), published);
        if affects_registration {
            // The sender is dropped once the change is published.
            let _result = published_rx.recv_timeout(PUBLISH_TIMEOUT);
        }
        return;
    }
    let task_node = Arc::clone(node);
    node.spawn_on(0, async move |_| {
        announce(
            &task_node,
            Control::of(&task_node).sentinel_group.lock().await.as_ref(),
            published,
        );
    });
}

fn announce(
    node: &Node,
    sentinel_group: Option<&SentinelGroup>,
    published: std::sync::mpsc::Sender<()>,
) {
    let (Some(control), live) = (Control::of(node).handle.get(), node.live.load()) else { return };
    match &**control.authority.load() {
        Authority::Sentinels(_) => {
            control.send_to_agent(Input::Announce(sentinel_group.cloned(), published))
        }
        Authority::Local(local) => {
            local.announce(node, registration(&live.settings, local.member(), None));
        }
        Authority::Unmanaged => {}
    }
}

/// Leaves the shard gracefully: a master with a successor hands over, and a replica leaves the
/// in-sync set. Returns once execution has stopped and the process may exit.
pub async fn stop(node: &Node) {
    let (done, stopped) = oneshot::channel();
    send_to_agent(node, Input::Stop(done));
    // An error means that no agent is running, so there is nothing to wait for.
    let _result = stopped.await;
}

/// Cancels [`stop`]. A completed handover is not reverted.
pub fn cancel_stop(node: &Node) {
    send_to_agent(node, Input::StopCancelled);
}

/// Starts the thread that talks to the sentinels.
fn connect(
    node: &Arc<Node>,
    sentinels: &[SentinelAddress],
    file: StateFile,
    registration: Registration,
) -> anyhow::Result<mpsc::UnboundedSender<Input>> {
    let (to_agent, inbox) = mpsc::unbounded_channel();
    let events = to_agent.clone();
    node.replication.set_event_sink(Arc::new(move |event| {
        // The agent ends with the process.
        drop(events.send(Input::Event(event)));
    }));
    let myself = registration.clone();
    set_local_host(node, &myself);
    let initial_topology = orders::with_myself(Arc::new(Topology::default()), &myself);
    if node.is_cluster() {
        crate::moves::start_task(node, file.member());
    }
    // A master without a lease serves nothing, as required until the sentinels assign a role.
    // A replica that is adopted while it runs goes on answering reads.
    let is_starting = node.persistence.loading.is_active();
    node.role.set_role(is_starting || !node.replication.is_following(), Epoch(0));
    DataPlaneControl::new(Arc::clone(node), file.member()).publish(&initial_topology);
    // Epochs of another shard are meaningless in this one.
    let saved =
        node.replication.shard_epoch().filter(|(shard, _)| Some(*shard) == file.state().shard);
    let topology_path = topology_file::path(node.live.load().settings.own_port());
    let has_same_shard = |topology: &Topology| {
        topology.shard_of(file.member().node).map(|shard| shard.id) == file.state().shard
    };
    if let Err(error) =
        node.subsystem::<Storage>().rollbacks.prune(&node.live.load().settings, clock::unix_now())
    {
        tracing::warn!("cannot read the rollback directory: {error}");
    }
    // Without the file, the seeds still lead to the group.
    let stored = std::fs::read_to_string(roster::path(node.live.load().settings.own_port()));
    let roster = Roster::new(sentinels.to_vec(), &stored.unwrap_or_default());
    let config = NodeConfig {
        last_topology: topology_file::read(&topology_path).filter(has_same_shard).map(Arc::new),
        registration,
        sentinel_count: u32::try_from(roster.size())?,
        state: file.state(),
        history_epoch: saved.map_or(Epoch(0), |(_, epoch)| epoch),
        lag_bytes_max: LAG_BYTES_MAX,
        heartbeat_origin: agent::heartbeat_origin(),
        handover_timeout: Millis(HANDOVER_TIMEOUT.as_millis() as u64),
        replica_count: if node.is_cluster() {
            0
        } else {
            node.replication.replicas.without_tools().len()
        },
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let node = Arc::clone(node);
    let inbox = (to_agent.clone(), inbox);
    let params = AgentParams { node, file, topology_path, config, myself, roster, inbox };
    std::thread::Builder::new()
        .name("control".to_owned())
        .spawn(move || {
            let tasks = tokio::task::LocalSet::new();
            tasks.block_on(&runtime, agent::run(params));
        })
        .context("cannot start the control thread")?;
    Ok(to_agent)
}

/// Reports this node's IP address from now on, unless its announced port is mapped to another.
fn set_local_host(node: &Node, myself: &Registration) {
    let settings = &node.live.load().settings;
    // A wildcard does not parse, which yields the empty list.
    let bound: Result<Vec<_>, _> =
        settings.bind.iter().map(|word| word.trim_start_matches('-').parse()).collect();
    let is_direct = (myself.port, myself.tls_port) == (settings.own_port(), settings.tls_port);
    let local = is_direct.then(|| LocalHost::new(&myself.host, bound.unwrap_or_default()));
    node.cluster.directory.set_local(local.flatten(), myself.port);
}

/// Builds this node's registration.
fn registration(
    settings: &Settings,
    member: Member,
    sentinel_group: Option<&SentinelGroup>,
) -> Registration {
    let port = announced_port(settings);
    let tls_port = match settings.cluster_announce_tls_port {
        0 if settings.port == 0 => port,
        0 if announces_tls_port(settings) => settings.replica_announce_port,
        0 => settings.tls_port,
        announced => announced,
    };
    let cport = [settings.cluster_announce_bus_port, settings.cluster_port]
        .into_iter()
        .find(|&port| port > 0)
        .unwrap_or_else(|| port.checked_add(10_000).unwrap_or(0));
    let kind = if settings.cluster_enabled {
        NodeKind::Cluster
    } else {
        NodeKind::Plain {
            group: sentinel_group.map_or(&settings.shard_name, |known| &known.name).clone(),
        }
    };
    let priority = if settings.cluster_replica_no_failover { 0 } else { settings.replica_priority };
    let zone = settings.zone.clone();
    let (announced, sentinels) =
        sentinel_group.map_or(("", &[][..]), |known| (known.host.as_str(), &known.sentinels[..]));
    Registration {
        member,
        host: announced_host(settings, announced, sentinels),
        port,
        cport,
        tls_port,
        kind,
        zone,
        priority,
        for_clients: ClientEndpoints {
            hostname: settings.cluster_announce_hostname.clone(),
            ipv4: settings.cluster_announce_client_ipv4.clone(),
            ipv6: settings.cluster_announce_client_ipv6.clone(),
            port: settings.cluster_announce_client_port,
            tls_port: settings.cluster_announce_client_tls_port,
            hidden: !settings.replica_announced,
        },
    }
}

/// The port in this node's address. That is its TLS port if it has no other.
fn announced_port(settings: &Settings) -> u16 {
    let only_port = if settings.port == 0 { settings.cluster_announce_tls_port } else { 0 };
    let as_replica = if announces_tls_port(settings) { 0 } else { settings.replica_announce_port };
    [settings.cluster_announce_port, only_port, as_replica, settings.announce_port]
        .into_iter()
        .find(|&port| port > 0)
        .unwrap_or_else(|| settings.own_port())
}

/// Whether `replica-announce-port` stands for the TLS port of a node that also has a plain one. As
/// in Redis, it is the port that replication uses.
fn announces_tls_port(settings: &Settings) -> bool {
    let has_both = settings.port != 0 && settings.tls_port != 0;
    has_both
        && settings.tls_replication
        && !settings.cluster_enabled
        && settings.replica_announce_port != 0
}

/// The host to announce. In order of preference: the configured host, the host known to the
/// sentinels, the bind address, or the local address used to reach a sentinel.
fn announced_host(settings: &Settings, announced: &str, sentinels: &[SentinelAddress]) -> String {
    let configured =
        [&settings.cluster_announce_ip, &settings.replica_announce_ip, &settings.announce_ip];
    if let Some(host) = configured.into_iter().find(|host| !host.is_empty()) {
        return host.clone();
    }
    if !announced.is_empty() {
        return announced.to_owned();
    }
    let bind_hosts = settings.bind.iter().map(|bind| bind.trim_start_matches('-'));
    let bind_hosts = bind_hosts.filter(|bind| !["*", "::*", "0.0.0.0", "::"].contains(bind));
    if let Some(host) = bind_hosts.into_iter().next() {
        return host.to_owned();
    }
    let local_ip_for = |address: &SentinelAddress| {
        let any = if address.host.contains(':') { "[::]:0" } else { "0.0.0.0:0" };
        // No packet is sent: the kernel only selects the source address.
        let socket = UdpSocket::bind(any).ok()?;
        socket.connect((address.host.as_str(), address.grpc_port)).ok()?;
        Some(socket.local_addr().ok()?.ip().to_string())
    };
    sentinels.iter().find_map(local_ip_for).unwrap_or_else(|| "127.0.0.1".to_owned())
}

fn random_node_id() -> anyhow::Result<NodeId> {
    Ok(NodeId::from_bytes(slotward_system::random_bytes()?))
}
