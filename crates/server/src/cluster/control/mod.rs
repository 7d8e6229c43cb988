//! The node's side of the control plane: heartbeats, leases, the topology, proposals.
//!
//! A thin shell around `slotward_failover::NodeMachine`, on a thread of its own: `agent` owns the
//! machine, `streams` are the connections to the sentinels, `orders` carries out what takes time,
//! `state_file` is the disk. A node of a cluster without sentinels decides for itself (`local`).
//!
//! **Invariant:** workers learn role, epoch and lease only from here, and the lease last.

mod agent;
mod changes;
mod common;
mod consent;
mod emptied;
mod folder;
mod join;
mod local;
mod orders;
mod orphans;
mod own_place;
mod release;
mod sentinel_group;
mod state_file;
mod streams;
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
use slotward_config::{SentinelAddress, Settings};
use slotward_failover::{Entry, NodeConfig, NodeState, Registration};
use slotward_topology::{ForClients, Health, Member, NodeKind, Topology};
use slotward_types::{Epoch, Millis, NodeId};
use tokio::sync::{mpsc, oneshot};

use crate::node::Node;
pub(crate) use crate::node::cluster_change::{ClusterChange, NotChanged};
use crate::platform::clock;
use crate::services::clients::Client;
use crate::services::pause::Paused;
use agent::{Input, Parts};
pub(crate) use changes::has_keys_in;
pub(crate) use common::change_common;
pub(crate) use consent::group_line;
pub use join::{HearOfGroup, HostSentinel, HostedSentinel, SentinelSeat};
pub(crate) use join::{Hosting, bus, meet, met};
use local::LocalAuthority;
use orders::DataPlaneControl;
pub(crate) use release::{has_note, is_released, leave, on_master, recall};
pub(crate) use sentinel_group::{Meeting, SentinelGroup};
use state_file::StateFile;
use streams::Sentinel;
pub(crate) use versions::HasVersion;

/// A replica that lacks more than this is not proposed as a possible successor.
const LAG_BYTES_MAX: u64 = 1 << 20;
/// How long a graceful stop waits for a successor.
const STOP_WAIT: Duration = Duration::from_secs(5);

/// What asks for changes of the cluster.
#[derive(Debug)]
pub(crate) struct ControlHandle {
    /// Changes when the node joins others, or leaves its sentinels.
    authority: ArcSwap<Authority>,
    health: Arc<ArcSwap<Health>>,
    node: Weak<Node>,
}

#[derive(Debug)]
enum Authority {
    Sentinels(mpsc::UnboundedSender<Input>),
    Local(Box<LocalAuthority>),
    /// The node was released: it is a plain server.
    Nobody,
}

const GONE: &str = "ERR the node is stopping";
/// How long commands on data wait at most until the sentinels have told a node that starts what it is.
const FIRST_WORD: Millis = Millis(1000);

impl ControlHandle {
    fn is_local(&self) -> bool {
        matches!(**self.authority.load(), Authority::Local(_))
    }

    /// Tells the agent, if there is one.
    fn say(&self, input: Input) {
        if let Authority::Sentinels(inbox) = &**self.authority.load() {
            // An error says that the agent has ended.
            drop(inbox.send(input));
        }
    }

    /// Asks for a change. Gives the reply's simple string.
    pub(crate) async fn change(&self, change: ClusterChange) -> Result<String, NotChanged> {
        self.change_by(String::new(), change).await
    }

    /// The same for a client, whom the cluster's history names.
    pub(crate) async fn change_for(
        &self,
        client: &Client,
        change: ClusterChange,
    ) -> Result<String, NotChanged> {
        self.change_by(client.who(), change).await
    }

    async fn change_by(&self, by: String, change: ClusterChange) -> Result<String, NotChanged> {
        match &*self.authority.load_full() {
            Authority::Local(local) => {
                let node = self.node.upgrade().ok_or(GONE)?;
                local.change(&node, change).await
            }
            Authority::Nobody => Err("ERR This instance has cluster support disabled".into()),
            Authority::Sentinels(inbox) => {
                let awaited = match change {
                    ClusterChange::SetCommon { kind, version, .. } => {
                        Some(HasVersion { kind, version: version + 1 })
                    }
                    _ => None,
                };
                let (to, answer) = oneshot::channel();
                inbox.send(Input::Change(change, by, to)).map_err(|_| GONE)?;
                let answer = answer.await.map_err(|_| GONE)??;
                if let Some((awaited, node)) = awaited.zip(self.node.upgrade()) {
                    awaited.everywhere(&node).await;
                }
                Ok(answer)
            }
        }
    }
}

/// Puts an entry before the sentinels; what becomes of it shows in the topology.
pub(crate) fn propose(node: &Node, entry: Entry) {
    say(node, Input::Propose(entry));
}

/// Looks anew which slots are served here.
pub(crate) fn publish_again(node: &Node) {
    say(node, Input::PublishAgain);
}

fn say(node: &Node, input: Input) {
    if let Some(control) = node.control.get() {
        control.say(input);
    }
}

/// Whether the functions of the node are those of its cluster: kept by the sentinels, the same everywhere.
/// Elsewhere they are part of the data.
pub(crate) fn shares_functions(node: &Node) -> bool {
    node.is_cluster() && has_sentinels(node)
}

/// Whether sentinels decide about the node. Then they also keep the users, the same on all nodes.
pub(crate) fn has_sentinels(node: &Node) -> bool {
    let decide =
        |control: &ControlHandle| matches!(**control.authority.load(), Authority::Sentinels(_));
    node.control.get().is_some_and(decide)
}

/// What the node's sentinels know of all nodes, as a JSON document for operators.
///
/// # Errors
/// The reply's text.
pub(crate) async fn status(node: &Node) -> Result<String, String> {
    let (to, answer) = oneshot::channel();
    if !has_sentinels(node) {
        return Err("ERR this node has no sentinels".to_owned());
    }
    say(node, Input::Status(to));
    let told = answer.await.map_err(|_| GONE)?;
    told.ok_or_else(|| "NOQUORUM none of this node's sentinels answers".to_owned())
}

/// What happened to the cluster since a moment, the last `count` events, as a JSON array.
///
/// # Errors
/// The reply's text.
pub(crate) async fn history(node: &Node, since_ms: u64, count: u64) -> Result<String, String> {
    let (to, answer) = oneshot::channel();
    if !has_sentinels(node) {
        return Err("ERR this node has no sentinels, which keep the history".to_owned());
    }
    say(node, Input::History { since_ms, count, to });
    let told = answer.await.map_err(|_| GONE)?;
    told.ok_or_else(|| "NOQUORUM none of this node's sentinels tells the history".to_owned())
}

/// The last topology that the node accepted, as a JSON document for `slotward cluster recover`.
pub(crate) async fn last_topology(node: &Node) -> Option<String> {
    let (to, answer) = oneshot::channel();
    say(node, Input::LastTopology(to));
    answer.await.ok().flatten()
}

/// Has the node's sentinels rebuild their group from that topology.
///
/// # Errors
/// The reply's text.
pub(crate) async fn rebuild(node: &Node) -> Result<(), String> {
    let (to, answer) = oneshot::channel();
    say(node, Input::Rebuild(to));
    answer.await.map_err(|_| "ERR this node has no sentinels")?
}

/// What is seen of the nodes. Whether this one serves as a master is known best here.
pub(crate) fn health(node: &Node) -> Health {
    let mut health =
        node.control.get().map(|control| Health::clone(&control.health.load())).unwrap_or_default();
    let (map, word) = (node.slot_map.load(), node.role.load());
    if let Some(me) = map.me().filter(|_| word.is_managed()) {
        let mastered = map.topology().shard_of(me).filter(|shard| shard.master.node == me);
        let serves =
            |epoch| word.is_master() && word.epoch() == epoch && node.role.holds_lease(word);
        health.0.entry(me).or_default().waiting =
            mastered.is_some_and(|shard| !serves(shard.epoch));
    }
    health
}

/// The folder of the node's files: the process has changed into it.
const DIR: &str = ".";

/// Which sentinels a node with these settings has from its start: those that they name, or
/// those that it was told of in an earlier run.
pub(crate) fn sentinel_group(settings: &Settings) -> anyhow::Result<Option<SentinelGroup>> {
    folder::follow_port(Path::new(DIR), settings).context("cannot look for this node's files")?;
    match SentinelGroup::by_settings(settings) {
        None => SentinelGroup::read(Path::new(DIR), settings.own_port()),
        named => Ok(named.filter(|_| !is_released(settings))),
    }
}

/// Starts the control plane of a node of a cluster, or with sentinels.
pub(crate) fn start(node: &Arc<Node>) -> anyhow::Result<()> {
    let settings = node.live.load().settings.clone();
    let sentinel_group = node.sentinel_group.blocking_lock().clone();
    if sentinel_group.is_none() && !settings.cluster_enabled {
        return Ok(());
    }
    if let Some(sentinel_group) = &sentinel_group {
        join::resume(node, sentinel_group)?;
    }
    begin(node, sentinel_group.as_ref())
}

fn begin(node: &Arc<Node>, sentinel_group: Option<&SentinelGroup>) -> anyhow::Result<()> {
    let settings = node.live.load().settings.clone();
    let (dir, port) = (Path::new(DIR), settings.own_port());
    let file = StateFile::open(dir, port, random_node_id()?)?;
    let registration = registration(&settings, file.member(), sentinel_group);
    // One that was released and is taken over again has a handle.
    let before = node.control.get();
    let health = before.map_or_else(Arc::default, |control| control.health.clone());
    let authority = match sentinel_group {
        None => {
            let path = dir.join(format!("slotward-topology-{port}.bin"));
            let local = Box::new(LocalAuthority::start(node, file, path, registration)?);
            if let Some(port) = settings.bus_port().filter(|_| settings.cluster_enabled) {
                node.hosting.keep_port(port);
            }
            Authority::Local(local)
        }
        Some(sentinel_group) => {
            node.pause.hold(Paused::Everything, clock::boot_now() + FIRST_WORD);
            let sentinels = &sentinel_group.sentinels;
            Authority::Sentinels(connect(node, sentinels, file, registration, health.clone())?)
        }
    };
    if let Some(control) = before {
        control.authority.store(Arc::new(authority));
        return Ok(());
    }
    let authority = ArcSwap::from_pointee(authority);
    let handle = ControlHandle { authority, health, node: Arc::downgrade(node) };
    assert!(node.control.set(handle).is_ok(), "the control plane starts once");
    Ok(())
}

/// Sentinels that watch this node say that they are a group, and who belongs to it. A node whose
/// settings name its sentinels keeps to those; any other belongs to one group for good. One that is
/// to rejoin a shard, and so to take over its data, refuses if it is master of data of its own.
///
/// # Errors
/// The reply's text.
pub(crate) async fn join_sentinels(
    node: &Arc<Node>,
    sentinel_group: SentinelGroup,
    rejoins: bool,
) -> Result<(), String> {
    let settings = node.live.load().settings.clone();
    let was_released = has_note(&settings);
    if !settings.sentinels.is_empty() && !was_released {
        return Ok(());
    }
    if settings.cluster_enabled {
        return Err("ERR a node of a cluster is told of others with CLUSTER MEET".to_owned());
    }
    let mut own_group = node.sentinel_group.lock().await;
    if let Some(known) = &*own_group {
        if (&known.group, &known.name) != (&sentinel_group.group, &sentinel_group.name) {
            return Err(format!(
                "ERR this node belongs to the shard {} of the sentinels' group {}",
                known.name, known.group
            ));
        }
        if *known == sentinel_group {
            return Ok(());
        }
    } else if rejoins && node.role.load().is_master() && changes::has_keys(node) {
        return Err("ERR this node is master of data of its own".to_owned());
    } else {
        let is_new = consent::to_join(node, &sentinel_group).await?;
        if was_released || is_new {
            // What it promised was promised in a shard that is gone.
            let file = random_node_id()
                .and_then(|id| StateFile::open(Path::new(DIR), settings.own_port(), id));
            let forgotten = file.and_then(|file| Ok(file.write(NodeState::default())?));
            forgotten.map_err(|error| format!("ERR cannot forget the former group: {error:#}"))?;
        }
    }
    let kept = sentinel_group.keep(node).await;
    kept.map_err(|error| format!("ERR cannot write down who the sentinels are: {error}"))?;
    if has_sentinels(node) {
        say(node, Input::Sentinels(sentinel_group.sentinels.clone()));
    } else {
        tracing::info!(group = %sentinel_group.group, "attends to the sentinels' group from now on");
        node.replication.manage(node).await;
        // What it has from its master stays as it is until it is told whom to follow.
        node.replication.halt(node).await;
        let (starting, with) = (Arc::clone(node), sentinel_group.clone());
        let begun = tokio::task::spawn_blocking(move || begin(&starting, Some(&with))).await;
        begun
            .map_err(anyhow::Error::from)
            .flatten()
            .map_err(|error| format!("ERR cannot attend to the sentinels: {error:#}"))?;
    }
    *own_group = Some(sentinel_group);
    Ok(())
}

/// The node is to be known by its settings as they are now. If that changes it, returns when it shows here:
/// whoever made the change may look.
pub(crate) fn on_settings(node: &Arc<Node>, changes_it: bool) {
    /// More than the agent takes when it is busy.
    const PATIENCE: Duration = Duration::from_millis(50);
    if node.control.get().is_none() {
        return;
    }
    let (published, is_published) = std::sync::mpsc::channel();
    if let Ok(own_group) = node.sentinel_group.try_lock() {
        announce(node, own_group.as_ref(), published);
        if changes_it {
            // The sender is dropped when it is done.
            let _dropped = is_published.recv_timeout(PATIENCE);
        }
        return;
    }
    let waiting = Arc::clone(node);
    node.spawn_on(0, async move |_| {
        announce(&waiting, waiting.sentinel_group.lock().await.as_ref(), published);
    });
}

fn announce(
    node: &Node,
    sentinel_group: Option<&SentinelGroup>,
    published: std::sync::mpsc::Sender<()>,
) {
    let (Some(control), live) = (node.control.get(), node.live.load()) else { return };
    match &**control.authority.load() {
        Authority::Sentinels(_) => control.say(Input::Announce(sentinel_group.cloned(), published)),
        Authority::Local(local) => {
            local.announce(node, registration(&live.settings, local.member(), None));
        }
        Authority::Nobody => {}
    }
}

/// Has this node leave its shard in order: a master that somebody can succeed hands over, a replica
/// steps back. Returns when the process may end: nothing is executed any more.
pub(crate) async fn stop(node: &Node) {
    let (done, stopped) = oneshot::channel();
    say(node, Input::Stop(done));
    // An error says that there is no agent, or that it has ended, which is as good.
    let _ended = stopped.await;
}

/// Takes [`stop`] back. What has been handed over stays so.
pub(crate) fn cancel_stop(node: &Node) {
    say(node, Input::StopCancelled);
}

/// Starts the thread that talks to the sentinels.
fn connect(
    node: &Arc<Node>,
    sentinels: &[SentinelAddress],
    file: StateFile,
    registration: Registration,
    health: Arc<ArcSwap<Health>>,
) -> anyhow::Result<mpsc::UnboundedSender<Input>> {
    let (to_agent, inbox) = mpsc::unbounded_channel();
    let events = to_agent.clone();
    node.replication.set_event_sink(Arc::new(move |event| {
        // The agent ends with the process.
        drop(events.send(Input::Event(event)));
    }));
    let myself = registration.clone();
    let alone = orders::with_myself(Arc::new(Topology::default()), &myself);
    if node.is_cluster() {
        node.moves.start(node, file.member());
    }
    // A master without a lease serves nothing, which is right until the sentinels give it a role.
    node.role.set_role(true, Epoch(0));
    DataPlaneControl::new(Arc::clone(node), file.member()).publish(&alone);
    // What another shard's epochs were says nothing in this one.
    let kept = node.replication.history().filter(|(shard, _)| Some(*shard) == file.state().shard);
    let topology_path = topology_file::path(node.live.load().settings.own_port());
    let is_own = |topology: &Topology| {
        topology.shard_of(file.member().node).map(|shard| shard.id) == file.state().shard
    };
    if let Err(error) = node.rollbacks.prune(&node.live.load().settings, clock::unix_now()) {
        tracing::warn!("cannot read the folder of rollback files: {error}");
    }
    let config = NodeConfig {
        last_topology: topology_file::read(&topology_path).filter(is_own).map(Arc::new),
        registration,
        sentinels: u32::try_from(sentinels.len())?,
        state: file.state(),
        history_epoch: kept.map_or(Epoch(0), |(_, epoch)| epoch),
        lag_bytes_max: LAG_BYTES_MAX,
        stop_wait: Millis(STOP_WAIT.as_millis() as u64),
        followers: if node.is_cluster() { 0 } else { node.replication.replicas.all().len() },
    };
    let connector = node.security.connector(&node.live.load().settings);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let sentinels = {
        let _inside = runtime.enter();
        sentinels
            .iter()
            .map(|at| Sentinel::new(at, connector.clone()))
            .collect::<anyhow::Result<Vec<_>>>()?
    };
    let node = Arc::clone(node);
    let inbox = (to_agent.clone(), inbox);
    let parts = Parts { node, file, topology_path, config, myself, sentinels, health, inbox };
    std::thread::Builder::new()
        .name("control".to_owned())
        .spawn(move || {
            let tasks = tokio::task::LocalSet::new();
            tasks.block_on(&runtime, agent::run(parts));
        })
        .context("cannot start the control thread")?;
    Ok(to_agent)
}

/// How this node registers.
fn registration(
    settings: &Settings,
    member: Member,
    sentinel_group: Option<&SentinelGroup>,
) -> Registration {
    let port =
        [settings.cluster_announce_port, settings.replica_announce_port, settings.announce_port]
            .into_iter()
            .find(|&port| port > 0)
            .unwrap_or_else(|| settings.own_port());
    let tls_port = match settings.cluster_announce_tls_port {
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
    let (announced, ways) =
        sentinel_group.map_or(("", &[][..]), |known| (known.host.as_str(), &known.sentinels[..]));
    Registration {
        member,
        host: announced_host(settings, announced, ways),
        port,
        cport,
        tls_port,
        kind,
        zone,
        priority,
        for_clients: ForClients {
            hostname: settings.cluster_announce_hostname.clone(),
            ipv4: settings.cluster_announce_client_ipv4.clone(),
            ipv6: settings.cluster_announce_client_ipv6.clone(),
            port: settings.cluster_announce_client_port,
            tls_port: settings.cluster_announce_client_tls_port,
            hidden: !settings.replica_announced,
        },
    }
}

/// Where others reach this node: what the settings say, else how the sentinels know it, else the
/// address it listens on, else the one from which it reaches a sentinel.
fn announced_host(settings: &Settings, announced: &str, ways: &[SentinelAddress]) -> String {
    let said =
        [&settings.cluster_announce_ip, &settings.replica_announce_ip, &settings.announce_ip];
    if let Some(host) = said.into_iter().find(|host| !host.is_empty()) {
        return host.clone();
    }
    if !announced.is_empty() {
        return announced.to_owned();
    }
    let concrete = settings.bind.iter().map(|bind| bind.trim_start_matches('-'));
    let concrete = concrete.filter(|bind| !["*", "::*", "0.0.0.0", "::"].contains(bind));
    if let Some(host) = concrete.into_iter().next() {
        return host.to_owned();
    }
    let way_to = |address: &SentinelAddress| {
        let any = if address.host.contains(':') { "[::]:0" } else { "0.0.0.0:0" };
        // Nothing is sent: the kernel only chooses the source.
        let socket = UdpSocket::bind(any).ok()?;
        socket.connect((address.host.as_str(), address.grpc_port)).ok()?;
        Some(socket.local_addr().ok()?.ip().to_string())
    };
    ways.iter().find_map(way_to).unwrap_or_else(|| "127.0.0.1".to_owned())
}

fn random_node_id() -> anyhow::Result<NodeId> {
    Ok(NodeId::from_bytes(slotward_system::random_bytes()?))
}
