//! Cluster formation without external sentinels. The first `CLUSTER MEET` bootstraps a sentinel
//! group, and each node runs an embedded sentinel. This is transparent to clients.
//!
//! ```text
//! node:  CLUSTER MEET other     ── SLOTWARD MEET id ip [its group] ──►  other
//!                               ◄── shared group ─────────────────────
//! ```
//!
//! A node without a group joins the peer's; if neither has a group, the peer bootstraps it. A node
//! that owned its topology first writes its slots and epoch to the group's Raft log.
//!
//! **Invariant:** a node's authority changes only while `sentinel_group` is locked, and only
//! after its local state is in the group's log.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use parking_lot::Mutex;
use slotward_client::refusals::{self, Link};
use slotward_clients::pause::Paused;
use slotward_config::{SentinelAddress, Settings};
use slotward_engine::node::{Grant, Node};
use slotward_failover::Entry;
use slotward_resp::{KnownError, known_error};
use slotward_runtime::clock;
use slotward_types::{Epoch, Millis, NodeId};
use socket2::{Domain, Socket, Type};
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, sleep, timeout};

use super::agent::Input;
use super::local::LocalAuthority;
use super::proposals::propose_with_retry;
use super::sentinel_group::SentinelGroup;
use super::streams::{Proposal, Sentinel};
use super::{
    Authority, ClusterChange, ControlHandle, DIR, NODE_STOPPING, announced_host, announced_port,
    registration,
};
use crate::control::Control;

/// Maximum time to retry a node that is itself joining a group.
const BUSY_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum time that an incoming request waits for the group lock.
const LOCK_TIMEOUT: Duration = Duration::from_millis(200);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum wait for a node to register after the handshake.
const REGISTER_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum time that commands are paused while the node changes its authority.
const PAUSE_MAX: Millis = Millis(3000);
/// The reply of a node that meets itself.
const MYSELF: &str = "MYSELF";

/// The configuration of an embedded sentinel.
pub struct EmbeddedSentinelConfig {
    /// The directory for the sentinel's Raft log.
    pub dir: PathBuf,
    /// The announced host of the node and the sentinel.
    pub host: String,
    /// The node's announced client port.
    pub port: u16,
    /// The listening port, which is the cluster bus port.
    pub grpc_port: u16,
    /// Other members of the group. If empty, the sentinel bootstraps a new group.
    pub seeds: Vec<SentinelAddress>,
    /// Called with the group's name and the voters' addresses, initially and on every change.
    pub on_group: GroupCallback,
    /// The node's certificates and keys.
    pub connector: slotward_auth::Connector,
}

/// A handle to a running embedded sentinel.
pub struct EmbeddedSentinel {
    /// Gives the sentinel a possible peer address, as `host:port`.
    pub add_peer_hint: Box<dyn Fn(&str) + Send>,
    /// Requests the sentinel's metrics, as text. Drops the sender if it has none.
    pub request_metrics: Box<dyn Fn(oneshot::Sender<String>) + Send>,
    /// Stops the sentinel.
    pub stop: Box<dyn FnOnce() + Send>,
}

/// A callback that receives a group's name and its voters' addresses.
pub type GroupCallback = Box<dyn Fn(&str, &[String]) + Send>;
/// Starts an embedded sentinel, and blocks until it is running.
pub type SentinelLauncher = Arc<
    dyn Fn(&Settings, EmbeddedSentinelConfig) -> anyhow::Result<EmbeddedSentinel> + Send + Sync,
>;

/// Manages this node's embedded sentinel, if any.
pub struct SentinelHost {
    launcher: Option<SentinelLauncher>,
    running: Mutex<Option<EmbeddedSentinel>>,
    /// Reserves the sentinel's port until it starts, so that no outgoing connection takes it.
    reserved_port: Mutex<Option<Socket>>,
    /// The group's name and voters.
    voters: watch::Sender<Option<(String, Vec<String>)>>,
}

impl SentinelHost {
    /// Creates the manager. `launcher` starts the sentinel when needed.
    pub(crate) fn new(launcher: Option<SentinelLauncher>) -> SentinelHost {
        let voters = watch::Sender::new(None);
        SentinelHost {
            launcher,
            running: Mutex::default(),
            reserved_port: Mutex::default(),
            voters,
        }
    }

    /// Reserves a port for a future sentinel.
    pub(super) fn reserve_port(&self, port: u16) {
        let result = Socket::new(Domain::IPV4, Type::STREAM, None).and_then(|socket| {
            socket.set_reuse_address(true)?;
            socket.bind(&SocketAddr::from((Ipv4Addr::UNSPECIFIED, port)).into())?;
            Ok(socket)
        });
        match result {
            Ok(socket) => *self.reserved_port.lock() = Some(socket),
            Err(error) => tracing::warn!("cannot reserve cluster bus port {port}: {error}"),
        }
    }

    /// Whether an embedded sentinel is running.
    pub(super) fn is_running(&self) -> bool {
        self.running.lock().is_some()
    }

    /// Requests the sentinel's metrics, in the Prometheus text format. The channel closes if there
    /// are none.
    pub fn request_metrics(&self) -> oneshot::Receiver<String> {
        let (sender, receiver) = oneshot::channel();
        // The lock is held while the sentinel starts, which a worker must not wait for.
        if let Some(Some(sentinel)) = self.running.try_lock().as_deref() {
            (sentinel.request_metrics)(sender);
        }
        receiver
    }

    /// Shuts the sentinel down gracefully.
    pub fn stop(&self) {
        let running = self.running.lock().take();
        if let Some(sentinel) = running {
            (sentinel.stop)();
        }
    }

    /// Gives the sentinel a possible peer address.
    fn add_peer_hint(&self, host: &str, port: u16) {
        if let Some(sentinel) = &*self.running.lock() {
            let host = if host.contains(':') { format!("[{host}]") } else { host.to_owned() };
            (sentinel.add_peer_hint)(&format!("{host}:{port}"));
        }
    }
}

/// `CLUSTER MEET`: joins this node and the one at the given address into one cluster.
///
/// # Errors
/// Returns the error reply.
pub async fn meet(
    node: &Arc<Node>,
    host: String,
    port: u16,
    cport: Option<u16>,
) -> Result<String, String> {
    let control = Control::of(node).handle.get().ok_or(NODE_STOPPING)?;
    super::encrypted::check_meet(node, &host, port).await?;
    let change = ClusterChange::Meet { host: host.clone(), port, cport };
    // This fails if the sentinels cannot reach each other. Fall back to the full handshake.
    if !control.is_local()
        && is_registered(node, &host, port).await
        && let Ok(reply) = control.change(change).await
    {
        return Ok(reply);
    }
    let deadline = Instant::now() + BUSY_TIMEOUT;
    loop {
        match join_with(node, &host, port, cport).await {
            Ok(JoinOutcome::SameGroup) => break,
            Ok(JoinOutcome::Myself | JoinOutcome::Rejoined) => return Ok("OK".to_owned()),
            Err(JoinError::Refused(text))
                if KnownError::Joining.matches(&text) && Instant::now() < deadline =>
            {
                // Jitter, so that two nodes waiting for each other do not retry simultaneously.
                let jitter_ms = node.cluster.slot_map.load().me().map_or(0, |me| me.as_bytes()[0]);
                sleep(Duration::from_millis(20 + u64::from(jitter_ms))).await;
            }
            // The peer may still register with our sentinels, so propose the MEET anyway.
            Err(JoinError::Unreachable(_)) if !control.is_local() => break,
            Err(JoinError::Refused(text)) => return Err(text),
            Err(JoinError::Unreachable(why)) => {
                return Err(format!("ERR cannot meet {host}:{port}: {why}"));
            }
        }
    }
    let (host, port) = announced_address(node, &host, port).await.unwrap_or((host, port));
    let result = control.change(ClusterChange::Meet { host, port, cport }).await;
    result.map_err(|error| error.text)
}

/// Whether the topology has the node that runs at this address. A node that has left the cluster
/// stays registered for a while, and another with an empty directory may have taken its address.
async fn is_registered(node: &Node, host: &str, port: u16) -> bool {
    let topology = Arc::clone(node.cluster.slot_map.load().topology());
    let known_host = super::changes::known_host(&topology, host, port);
    let Some(known) = known_host.and_then(|host| topology.node_at(&host, port)) else {
        return false;
    };
    if known.met {
        return true;
    }
    // A node that cannot be asked is presumed to be the registered one.
    query_id(node, host, port).await.is_none_or(|id| id == known.id)
}

/// The ID of the node that answers at this address.
async fn query_id(node: &Node, host: &str, port: u16) -> Option<NodeId> {
    let query = async {
        let stream = node.connect(node.live.load().settings.tls_cluster, host, port).await.ok()?;
        let mut peer = node.log_in(stream, Grant::Join).await.ok()?;
        let reply = peer.request_text(&["SLOTWARD", "BUS"]).await.ok()?;
        reply.split_once(' ')?.0.parse::<NodeId>().ok()
    };
    timeout(CONNECT_TIMEOUT, query).await.ok().flatten()
}

/// The address under which the node at this one has registered. It may announce a host name, or a
/// published port.
async fn announced_address(node: &Node, host: &str, port: u16) -> Option<(String, u16)> {
    let id = query_id(node, host, port).await?;
    let deadline = Instant::now() + REGISTER_TIMEOUT;
    while Instant::now() < deadline {
        if let Some(known) = node.cluster.slot_map.load().topology().nodes.get(&id) {
            return Some((known.host.clone(), known.port));
        }
        sleep(POLL_INTERVAL).await;
    }
    None
}

/// The outcome of the handshake.
enum JoinOutcome {
    /// Both nodes belong to the same sentinel group.
    SameGroup,
    /// The address was this node's own.
    Myself,
    /// Both nodes were already in the same cluster, and their sentinels are reconnecting.
    Rejoined,
}

/// A failed handshake.
enum JoinError {
    Unreachable(std::io::Error),
    /// The error reply.
    Refused(String),
}

impl From<std::io::Error> for JoinError {
    fn from(error: std::io::Error) -> JoinError {
        JoinError::Unreachable(error)
    }
}

impl From<String> for JoinError {
    fn from(text: String) -> JoinError {
        JoinError::Refused(text)
    }
}

async fn join_with(
    node: &Arc<Node>,
    host: &str,
    port: u16,
    cport: Option<u16>,
) -> Result<JoinOutcome, JoinError> {
    let mut own_group = Control::of(node).sentinel_group.lock().await;
    let use_tls = node.live.load().settings.tls_cluster;
    let connecting = timeout(CONNECT_TIMEOUT, node.connect(use_tls, host, port));
    let stream = connecting.await.map_err(std::io::Error::from)??;
    let to_join_error = |error: std::io::Error| JoinError::Refused(error.to_string());
    let ip = stream.addresses()?.1.ip().to_string();
    let login = refusals::track(Link::Join, (host, port), node.log_in(stream, Grant::Join).await);
    let mut peer = login.map_err(to_join_error)?;
    let me = node.cluster.slot_map.load().me().ok_or_else(|| NODE_STOPPING.to_owned())?.to_string();
    let mut argv = vec!["SLOTWARD".to_owned(), "MEET".to_owned(), me, ip];
    argv.extend(own_group.iter().flat_map(|group| group.to_args(node)));
    let reply = refusals::track(Link::Join, (host, port), peer.request_text(&argv).await);
    let reply = reply.map_err(to_join_error)?;
    if reply == MYSELF {
        return Ok(JoinOutcome::Myself);
    }
    let argv: Vec<String> = reply.split(' ').map(str::to_owned).collect();
    let peer_group = SentinelGroup::from_args(&argv)?;
    if own_group.is_none() {
        join(node, &mut own_group, peer_group).await?;
        return Ok(JoinOutcome::SameGroup);
    }
    super::send_to_agent(node, Input::SentinelHints(peer_group.sentinels));
    // Either node's address may have changed, so the sentinels must find their leader first.
    let reply = peer.request_text(&["SLOTWARD", "BUS"]).await.unwrap_or_default();
    let (id, bus_port) = reply.split_once(' ').unwrap_or_default();
    if let Some(bus_port) =
        cport.or_else(|| bus_port.parse().ok()).or_else(|| port.checked_add(10_000))
    {
        Control::of(node).sentinel_host.add_peer_hint(host, bus_port);
    }
    let map = node.cluster.slot_map.load();
    let known = id.parse().ok().and_then(|id: NodeId| map.topology().nodes.get(&id));
    // A node that has not reached its sentinels since startup has no topology. The peer reported
    // the same group, and joining requires the sentinels, so the peer must already be a member.
    let was_member = map.topology().version == 0 || known.is_some_and(|known| known.met);
    Ok(if was_member { JoinOutcome::Rejoined } else { JoinOutcome::SameGroup })
}

/// Returns the node's id and its embedded sentinel's announced port.
pub fn bus_info_reply(node: &Node) -> String {
    let settings = &node.live.load().settings;
    let port = match settings.cluster_announce_bus_port {
        0 => settings.bus_port().unwrap_or_default(),
        announced => announced,
    };
    let id = node.cluster.slot_map.load().me().map(|id| id.to_string()).unwrap_or_default();
    format!("{id} {port}")
}

/// Handles `SLOTWARD MEET` from another node. Returns the group that both will belong to.
///
/// # Errors
/// Returns the error reply.
pub async fn on_meet(
    node: &Arc<Node>,
    by: NodeId,
    own_ip: &str,
    peer_group: Option<SentinelGroup>,
) -> Result<String, String> {
    if node.cluster.slot_map.load().me() == Some(by) {
        return Ok(MYSELF.to_owned());
    }
    if !node.is_cluster() {
        return Err("ERR This instance has cluster support disabled".to_owned());
    }
    let mut own_group = timeout(LOCK_TIMEOUT, Control::of(node).sentinel_group.lock())
        .await
        .map_err(|_| known_error::JOINING.to_owned())?;
    match (&*own_group, peer_group) {
        (Some(local_group), Some(peer_group)) if local_group.group != peer_group.group => {
            return Err(
                "ERR the two nodes belong to clusters with different sentinel groups".to_owned()
            );
        }
        (Some(_), Some(peer_group)) => {
            super::send_to_agent(node, Input::SentinelHints(peer_group.sentinels));
        }
        (Some(_), None) => {}
        (None, Some(peer_group)) => join(node, &mut own_group, peer_group).await?,
        (None, None) => bootstrap_group(node, &mut own_group, own_ip).await?,
    }
    Ok(own_group.iter().flat_map(|group| group.to_args(node)).collect::<Vec<_>>().join(" "))
}

/// Bootstraps a group with this node's sentinel as its first member, and joins it.
async fn bootstrap_group(
    node: &Arc<Node>,
    own_group: &mut Option<SentinelGroup>,
    own_ip: &str,
) -> Result<(), String> {
    let settings = node.live.load().settings.clone();
    let peer = SentinelAddress { host: own_ip.to_owned(), port: 1, grpc_port: 1 };
    let mut voters = Control::of(node).sentinel_host.voters.subscribe();
    spawn_sentinel(node, announced_host(&settings, "", &[peer]), Vec::new()).await?;
    let result = timeout(BOOTSTRAP_TIMEOUT, voters.wait_for(Option::is_some)).await;
    let (group, voters) =
        result.ok().and_then(|known| known.ok()?.clone()).ok_or(known_error::FORMING_TIMED_OUT)?;
    enter_group(node, own_group, SentinelGroup::of_cluster(group, &voters)?).await
}

/// Joins another node's group, and starts an embedded sentinel if the group uses them.
async fn join(
    node: &Arc<Node>,
    own_group: &mut Option<SentinelGroup>,
    peer_group: SentinelGroup,
) -> Result<(), String> {
    let connector = node.network.security.connector(&node.live.load().settings);
    let mut refusal = None;
    for sentinel in &peer_group.sentinels {
        refusal = connector.auth_error(&sentinel.host, sentinel.grpc_port).await;
        if refusal.is_none() {
            break;
        }
    }
    if let Some(refusal) = refusal {
        return Err(format!("ERR the new node cannot join the sentinels: {refusal}"));
    }
    enter_group(node, own_group, peer_group.clone()).await?;
    if peer_group.is_embedded() {
        let host = announced_host(&node.live.load().settings, "", &peer_group.sentinels);
        spawn_sentinel(node, host, peer_group.sentinels).await?;
    }
    Ok(())
}

/// Restarts the embedded sentinel of a node that already belongs to a group.
pub(super) fn resume(node: &Arc<Node>, sentinel_group: &SentinelGroup) -> anyhow::Result<()> {
    let settings = node.live.load().settings.clone();
    if settings.cluster_enabled && sentinel_group.is_embedded() {
        let host = announced_host(&settings, "", &sentinel_group.sentinels);
        start_sentinel(node, host, sentinel_group.sentinels.clone())?;
    }
    Ok(())
}

async fn spawn_sentinel(
    node: &Arc<Node>,
    host: String,
    seeds: Vec<SentinelAddress>,
) -> Result<(), String> {
    let node = Arc::clone(node);
    let result = slotward_tasks::spawn_blocking(move || start_sentinel(&node, host, seeds)).await;
    let result = result.map_err(anyhow::Error::from).flatten();
    result.map_err(|error| format!("ERR cannot start this node's sentinel: {error:#}"))
}

fn start_sentinel(
    node: &Arc<Node>,
    host: String,
    seeds: Vec<SentinelAddress>,
) -> anyhow::Result<()> {
    let settings = node.live.load().settings.clone();
    let mut running = Control::of(node).sentinel_host.running.lock();
    if running.is_some() {
        return Ok(());
    }
    let start = Control::of(node)
        .sentinel_host
        .launcher
        .as_ref()
        .context("this build has no embedded sentinel")?;
    let port = settings.own_port();
    let voters = Control::of(node).sentinel_host.voters.clone();
    let config = EmbeddedSentinelConfig {
        dir: Path::new(DIR).join(format!("slotward-sentinel-{port}")),
        host,
        port: announced_port(&settings),
        grpc_port: settings
            .bus_port()
            .context("the cluster bus would have a port above 65535: set cluster-port")?,
        seeds,
        connector: node.network.security.connector(&settings),
        on_group: Box::new(move |group, members| {
            voters.send_replace(Some((group.to_owned(), members.to_vec())));
        }),
    };
    drop(Control::of(node).sentinel_host.reserved_port.lock().take());
    *running = Some(start(&settings, config)?);
    let task_node = Arc::clone(node);
    node.spawn_on(0, move |_| follow_voters(task_node));
    Ok(())
}

/// Keeps the node connected to the current voters.
async fn follow_voters(node: Arc<Node>) {
    let mut voters = Control::of(&node).sentinel_host.voters.subscribe();
    voters.mark_changed();
    while voters.changed().await.is_ok() {
        let Some((group, members)) = voters.borrow_and_update().clone() else { continue };
        let mut own_group = Control::of(&node).sentinel_group.lock().await;
        // Skip during bootstrap, which records the voters itself.
        let Some(known) = own_group.as_ref().filter(|known| known.group == group) else { continue };
        let Ok(next) = SentinelGroup::of_cluster(group, &members) else { continue };
        if next == *known {
            continue;
        }
        if let Err(error) = next.persist(&node).await {
            tracing::error!("cannot save the sentinel list: {error}");
        }
        super::send_to_agent(&node, Input::Sentinels(next.sentinels.clone()));
        *own_group = Some(next);
    }
}

/// Transfers authority from the node to this group, after writing its local state to the group's
/// log.
async fn enter_group(
    node: &Arc<Node>,
    own_group: &mut Option<SentinelGroup>,
    sentinel_group: SentinelGroup,
) -> Result<(), String> {
    let control = Control::of(node).handle.get().ok_or(NODE_STOPPING)?;
    let authority = control.authority.load_full();
    let Authority::Local(local) = &*authority else {
        return Err("ERR this node is already managed by sentinels".to_owned());
    };
    local.set_frozen(true);
    let result = transfer_authority(node, control, local, &sentinel_group).await;
    local.set_frozen(result.is_ok());
    result?;
    tracing::info!(group = %sentinel_group.group, "joined a cluster with sentinels");
    *own_group = Some(sentinel_group);
    Ok(())
}

async fn transfer_authority(
    node: &Arc<Node>,
    control: &ControlHandle,
    local: &LocalAuthority,
    sentinel_group: &SentinelGroup,
) -> Result<(), String> {
    let settings = node.live.load().settings.clone();
    let registration = registration(&settings, local.member(), Some(sentinel_group));
    let connector = node.network.security.connector(&settings);
    let sentinels = sentinel_group.sentinels.iter().map(|at| Sentinel::new(at, connector.clone()));
    let sentinels = sentinels.collect::<anyhow::Result<Vec<_>>>();
    let sentinels = sentinels.map_err(|error| format!("ERR {error:#}"))?;
    let me = registration.member;
    let id = registration.member.node;
    let propose =
        async |entry| propose_with_retry(node, &sentinels, id, Proposal::anonymous(&entry)).await;
    propose(Entry::Register(registration.clone())).await.map_err(|refusal| refusal.text)?;
    let (epoch, slots) = local.epoch_and_slots();
    if epoch > Epoch(0) {
        // If the epoch is already in use, the group assigns another.
        let _result = propose(Entry::SetConfigEpoch { node: me, epoch }).await;
    }
    if !slots.is_empty() {
        propose(Entry::AddSlots { node: me, slots }).await.map_err(|refusal| refusal.text)?;
    }
    let result = sentinel_group.persist(node).await;
    result.map_err(|error| format!("ERR cannot save the sentinel list: {error}"))?;
    // Pause clients instead of returning errors.
    let until = clock::boot_now() + PAUSE_MAX;
    node.barrier.run(|| node.pause.hold(Paused::Everything, until)).await;
    slotward_replica::enter_managed_mode(node).await;
    let file = local.leave().ok_or(NODE_STOPPING)?;
    let inbox = super::connect(node, &sentinel_group.sentinels, file, registration);
    let inbox = inbox.map_err(|error| format!("ERR cannot connect to the sentinels: {error:#}"))?;
    control.authority.store(Arc::new(Authority::Sentinels(inbox)));
    Ok(())
}
