//! How nodes without a group of sentinels beside them become a cluster. The first that meets another
//! founds a group; its sentinels live in the nodes, each of which brings one. `CLUSTER MEET` is all
//! that clients see of it.
//!
//! ```text
//! asked: CLUSTER MEET other     ── SLOTWARD MEET id ip [its group] ──►  other
//!                               ◄── the group of both ────────────────
//! ```
//!
//! Who has no group takes the other's; if neither has one, the other founds it. Slots, epoch and
//! functions of a node that was its own authority are entered in the group's log before it gives that up.
//!
//! **Invariant:** who decides about a node changes while [`Node::sentinel_group`] is held, and what it held as
//! its own is in the group's log by then.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use parking_lot::Mutex;
use slotward_config::{SentinelAddress, Settings};
use slotward_failover::Entry;
use slotward_topology::CommonKind;
use slotward_types::{Epoch, Millis, NodeId};
use socket2::{Domain, Socket, Type};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::agent::{self, Input};
use super::local::LocalAuthority;
use super::sentinel_group::SentinelGroup;
use super::streams::Sentinel;
use super::{Authority, ClusterChange, ControlHandle, DIR, GONE, announced_host, registration};
use crate::execution::script;
use crate::node::Node;
use crate::platform::clock;
use crate::services::pause::Paused;

/// How long a node is tried again that is itself about to join others.
const BUSY_PATIENCE: Duration = Duration::from_secs(10);
/// How long who asks waits for a node that changes its group.
const LOCK_PATIENCE: Duration = Duration::from_millis(200);
const CONNECT_PATIENCE: Duration = Duration::from_secs(2);
const FOUND_PATIENCE: Duration = Duration::from_secs(10);
/// How long commands are held at most while the node changes who decides about it.
const HOLD: Millis = Millis(3000);
/// The answer of a node that was told to meet itself.
const MYSELF: &str = "MYSELF";
const BUSY: &str = "TRYAGAIN this node is joining others";

/// A sentinel that is to live in this process.
pub struct SentinelSeat {
    /// Where it keeps its log.
    pub dir: PathBuf,
    /// The host at which others reach the node, and it.
    pub host: String,
    /// The node's client port.
    pub port: u16,
    /// The port that it listens on: that of the cluster bus.
    pub grpc_port: u16,
    /// Others of its group. With none it founds one.
    pub seeds: Vec<SentinelAddress>,
    /// To be told the group's name and where those who vote are reached: at first, and when that changes.
    pub on_group: HearOfGroup,
    /// The node's certificates and keys.
    pub connector: slotward_auth::Connector,
}

/// A sentinel that lives in this process.
pub struct HostedSentinel {
    /// Tells it where another sentinel of its group may be: `host:port`.
    pub introduce: Box<dyn Fn(&str) + Send>,
    /// Stops it.
    pub stop: Box<dyn FnOnce() + Send>,
}

/// Takes a group's name and the addresses of those who vote in it.
pub type HearOfGroup = Box<dyn Fn(&str, &[String]) + Send>;
/// Starts one. Blocks until it runs.
pub type HostSentinel =
    Arc<dyn Fn(&Settings, SentinelSeat) -> anyhow::Result<HostedSentinel> + Send + Sync>;

/// The sentinel that lives in this node, if one does.
pub(crate) struct Hosting {
    host: Option<HostSentinel>,
    running: Mutex<Option<HostedSentinel>>,
    /// Keeps the sentinel's port until there is one: any outgoing connection might take it.
    port: Mutex<Option<Socket>>,
    /// Its group's name, and who votes there.
    voters: watch::Sender<Option<(String, Vec<String>)>>,
}

impl Hosting {
    /// None lives here yet; `host` makes one.
    pub(crate) fn new(host: Option<HostSentinel>) -> Hosting {
        let voters = watch::Sender::new(None);
        Hosting { host, running: Mutex::default(), port: Mutex::default(), voters }
    }

    /// Keeps a port for the sentinel that may come.
    pub(super) fn keep_port(&self, port: u16) {
        let kept = Socket::new(Domain::IPV4, Type::STREAM, None).and_then(|socket| {
            socket.set_reuse_address(true)?;
            socket.bind(&SocketAddr::from((Ipv4Addr::UNSPECIFIED, port)).into())?;
            Ok(socket)
        });
        match kept {
            Ok(socket) => *self.port.lock() = Some(socket),
            Err(error) => tracing::warn!("the cluster bus cannot have port {port}: {error}"),
        }
    }

    /// Whether a sentinel lives in this node.
    pub(super) fn is_running(&self) -> bool {
        self.running.lock().is_some()
    }

    /// Has it leave its group in order.
    pub(crate) fn stop(&self) {
        let running = self.running.lock().take();
        if let Some(sentinel) = running {
            (sentinel.stop)();
        }
    }

    /// Tells it where another of its group may be.
    fn introduce(&self, host: &str, port: u16) {
        if let Some(sentinel) = &*self.running.lock() {
            let host = if host.contains(':') { format!("[{host}]") } else { host.to_owned() };
            (sentinel.introduce)(&format!("{host}:{port}"));
        }
    }
}

/// `CLUSTER MEET`: brings the node at this address into this one's cluster, or this one into its.
///
/// # Errors
/// The reply's text.
pub(crate) async fn meet(
    node: &Arc<Node>,
    host: String,
    port: u16,
    cport: Option<u16>,
) -> Result<String, String> {
    let control = node.control.get().ok_or(GONE)?;
    let is_known = {
        let map = node.slot_map.load();
        !control.is_local() && super::changes::known_host(map.topology(), &host, port).is_some()
    };
    let meeting = ClusterChange::Meet { host: host.clone(), port, cport };
    // Nobody takes that while the sentinels have lost each other: then the two go on from the beginning.
    if is_known && let Ok(answer) = control.change(meeting).await {
        return Ok(answer);
    }
    let patience = Instant::now() + BUSY_PATIENCE;
    loop {
        match join_with(node, (&host, port, cport)).await {
            Ok(Joined::Together) => break,
            Ok(Joined::Alone | Joined::Again) => return Ok("OK".to_owned()),
            Err(Apart::Refused(text)) if text == BUSY && Instant::now() < patience => {
                // Two nodes that wait for each other do not come back at the same moment.
                let own = node.slot_map.load().me().map_or(0, |me| me.as_bytes()[0]);
                sleep(Duration::from_millis(20 + u64::from(own))).await;
            }
            // Its sentinels may still be waiting for it to register.
            Err(Apart::Unreachable(_)) if !control.is_local() => break,
            Err(Apart::Refused(text)) => return Err(text),
            Err(Apart::Unreachable(why)) => {
                return Err(format!("ERR cannot meet {host}:{port}: {why}"));
            }
        }
    }
    let met = control.change(ClusterChange::Meet { host, port, cport }).await;
    met.map_err(|refused| refused.text)
}

/// What comes of looking for another node.
enum Joined {
    /// Both belong to one group.
    Together,
    /// It was this node itself.
    Alone,
    /// They are in one cluster already, and their sentinels find each other again.
    Again,
}

/// Why two nodes do not come together.
enum Apart {
    Unreachable(std::io::Error),
    /// The reply's text.
    Refused(String),
}

impl From<std::io::Error> for Apart {
    fn from(error: std::io::Error) -> Apart {
        Apart::Unreachable(error)
    }
}

impl From<String> for Apart {
    fn from(text: String) -> Apart {
        Apart::Refused(text)
    }
}

async fn join_with(
    node: &Arc<Node>,
    (host, port, cport): (&str, u16, Option<u16>),
) -> Result<Joined, Apart> {
    let mut own_group = node.sentinel_group.lock().await;
    let secured = node.live.load().settings.tls_cluster;
    let connecting = timeout(CONNECT_PATIENCE, node.connect(secured, host, port));
    let stream = connecting.await.map_err(std::io::Error::from)??;
    let refused = |error: std::io::Error| Apart::Refused(error.to_string());
    let ip = stream.addresses()?.1.ip().to_string();
    let mut other = node.log_in(stream).await.map_err(refused)?;
    let me = node.slot_map.load().me().ok_or_else(|| GONE.to_owned())?.to_string();
    let mut words = vec!["SLOTWARD".to_owned(), "MEET".to_owned(), me, ip];
    words.extend(own_group.iter().flat_map(SentinelGroup::to_words));
    let answer = other.ask_text(&words).await.map_err(refused)?;
    if answer == MYSELF {
        return Ok(Joined::Alone);
    }
    if own_group.is_none() {
        let words: Vec<String> = answer.split(' ').map(str::to_owned).collect();
        join(node, &mut own_group, SentinelGroup::from_words(&words)?).await?;
        return Ok(Joined::Together);
    }
    // It may have moved, as this one may: whoever leads their sentinels has to be found first.
    let answer = other.ask_text(&["SLOTWARD", "BUS"]).await.unwrap_or_default();
    let (id, bus) = answer.split_once(' ').unwrap_or_default();
    if let Some(bus) = cport.or_else(|| bus.parse().ok()).or_else(|| port.checked_add(10_000)) {
        node.hosting.introduce(host, bus);
    }
    let map = node.slot_map.load();
    let known = id.parse().ok().and_then(|id: NodeId| map.topology().nodes.get(&id));
    // A node that has not heard its sentinels since its start knows nobody. The other one has answered for the same
    // group, which nobody joins without them: it belonged to it before.
    let is_again = map.topology().version == 0 || known.is_some_and(|known| known.met);
    Ok(if is_again { Joined::Again } else { Joined::Together })
}

/// The node's id, and the port at which others reach the sentinel that lives in it.
pub(crate) fn bus(node: &Node) -> String {
    let settings = &node.live.load().settings;
    let port = match settings.cluster_announce_bus_port {
        0 => settings.bus_port().unwrap_or_default(),
        announced => announced,
    };
    let id = node.slot_map.load().me().map(|id| id.to_string()).unwrap_or_default();
    format!("{id} {port}")
}

/// Another node has been told to meet this one: they are to belong to one group. Gives that group.
///
/// # Errors
/// The reply's text.
pub(crate) async fn met(
    node: &Arc<Node>,
    by: NodeId,
    own_ip: &str,
    theirs: Option<SentinelGroup>,
) -> Result<String, String> {
    if node.slot_map.load().me() == Some(by) {
        return Ok(MYSELF.to_owned());
    }
    if !node.is_cluster() {
        return Err("ERR This instance has cluster support disabled".to_owned());
    }
    let mut own_group =
        timeout(LOCK_PATIENCE, node.sentinel_group.lock()).await.map_err(|_| BUSY.to_owned())?;
    match (&*own_group, theirs) {
        (Some(mine), Some(theirs)) if mine.group != theirs.group => {
            return Err(
                "ERR the two nodes belong to clusters with sentinels of their own".to_owned()
            );
        }
        (Some(_), _) => {}
        (None, Some(theirs)) => join(node, &mut own_group, theirs).await?,
        (None, None) => found(node, &mut own_group, own_ip).await?,
    }
    Ok(own_group.iter().flat_map(SentinelGroup::to_words).collect::<Vec<_>>().join(" "))
}

/// Founds a group of which this node's sentinel is the first member, and joins it.
async fn found(
    node: &Arc<Node>,
    own_group: &mut Option<SentinelGroup>,
    own_ip: &str,
) -> Result<(), String> {
    let settings = node.live.load().settings.clone();
    let way = SentinelAddress { host: own_ip.to_owned(), port: 1, grpc_port: 1 };
    let mut voters = node.hosting.voters.subscribe();
    host_sentinel(node, announced_host(&settings, "", &[way]), Vec::new()).await?;
    let formed = timeout(FOUND_PATIENCE, voters.wait_for(Option::is_some)).await;
    let (group, voters) = formed
        .ok()
        .and_then(|known| known.ok()?.clone())
        .ok_or("ERR the group of sentinels does not come about")?;
    enter(node, own_group, SentinelGroup::of_cluster(group, &voters)?).await
}

/// Joins the group of another node, and brings a sentinel of its own if all do.
async fn join(
    node: &Arc<Node>,
    own_group: &mut Option<SentinelGroup>,
    theirs: SentinelGroup,
) -> Result<(), String> {
    let connector = node.security.connector(&node.live.load().settings);
    let mut refusal = None;
    for sentinel in &theirs.sentinels {
        refusal = connector.refusal(&sentinel.host, sentinel.grpc_port).await;
        if refusal.is_none() {
            break;
        }
    }
    if let Some(refusal) = refusal {
        return Err(format!("ERR the new node cannot join the sentinels: {refusal}"));
    }
    enter(node, own_group, theirs.clone()).await?;
    if theirs.lives_in_nodes() {
        let host = announced_host(&node.live.load().settings, "", &theirs.sentinels);
        host_sentinel(node, host, theirs.sentinels).await?;
    }
    Ok(())
}

/// Starts the sentinel of a node that has belonged to a group since an earlier run.
pub(super) fn resume(node: &Arc<Node>, sentinel_group: &SentinelGroup) -> anyhow::Result<()> {
    let settings = node.live.load().settings.clone();
    if settings.cluster_enabled && sentinel_group.lives_in_nodes() {
        let host = announced_host(&settings, "", &sentinel_group.sentinels);
        start_sentinel(node, host, sentinel_group.sentinels.clone())?;
    }
    Ok(())
}

async fn host_sentinel(
    node: &Arc<Node>,
    host: String,
    seeds: Vec<SentinelAddress>,
) -> Result<(), String> {
    let node = Arc::clone(node);
    let started = tokio::task::spawn_blocking(move || start_sentinel(&node, host, seeds)).await;
    let started = started.map_err(anyhow::Error::from).flatten();
    started.map_err(|error| format!("ERR cannot start this node's sentinel: {error:#}"))
}

fn start_sentinel(
    node: &Arc<Node>,
    host: String,
    seeds: Vec<SentinelAddress>,
) -> anyhow::Result<()> {
    let settings = node.live.load().settings.clone();
    let mut running = node.hosting.running.lock();
    if running.is_some() {
        return Ok(());
    }
    let start = node.hosting.host.as_ref().context("none is built in")?;
    let port = settings.own_port();
    let voters = node.hosting.voters.clone();
    let seat = SentinelSeat {
        dir: Path::new(DIR).join(format!("slotward-sentinel-{port}")),
        host,
        port,
        grpc_port: settings
            .bus_port()
            .context("the cluster bus would have a port above 65535: set cluster-port")?,
        seeds,
        connector: node.security.connector(&settings),
        on_group: Box::new(move |group, members| {
            voters.send_replace(Some((group.to_owned(), members.to_vec())));
        }),
    };
    drop(node.hosting.port.lock().take());
    *running = Some(start(&settings, seat)?);
    let following = Arc::clone(node);
    node.spawn_on(0, move |_| follow_voters(following));
    Ok(())
}

/// Keeps the node connected to those who vote, for as long as it runs.
async fn follow_voters(node: Arc<Node>) {
    let mut voters = node.hosting.voters.subscribe();
    voters.mark_changed();
    while voters.changed().await.is_ok() {
        let Some((group, members)) = voters.borrow_and_update().clone() else { continue };
        let mut own_group = node.sentinel_group.lock().await;
        // Not while the group is being founded: whoever does that knows who they are.
        let Some(known) = own_group.as_ref().filter(|known| known.group == group) else { continue };
        let Ok(next) = SentinelGroup::of_cluster(group, &members) else { continue };
        if next == *known {
            continue;
        }
        if let Err(error) = next.keep(&node).await {
            tracing::error!("cannot write down who the sentinels are: {error}");
        }
        super::say(&node, Input::Sentinels(next.sentinels.clone()));
        *own_group = Some(next);
    }
}

/// The node gives up deciding for itself: what it owns goes into the log of this group, which decides
/// from now on.
async fn enter(
    node: &Arc<Node>,
    own_group: &mut Option<SentinelGroup>,
    circle: SentinelGroup,
) -> Result<(), String> {
    let control = node.control.get().ok_or(GONE)?;
    let authority = control.authority.load_full();
    let Authority::Local(local) = &*authority else {
        return Err("ERR this node attends to sentinels already".to_owned());
    };
    local.stand_still(true);
    let entered = carry_over(node, control, local, &circle).await;
    local.stand_still(entered.is_ok());
    entered?;
    tracing::info!(group = %circle.group, "belongs to a cluster with sentinels from now on");
    *own_group = Some(circle);
    Ok(())
}

async fn carry_over(
    node: &Arc<Node>,
    control: &ControlHandle,
    local: &LocalAuthority,
    circle: &SentinelGroup,
) -> Result<(), String> {
    let settings = node.live.load().settings.clone();
    let registration = registration(&settings, local.member(), Some(circle));
    let connector = node.security.connector(&settings);
    let sentinels = circle.sentinels.iter().map(|at| Sentinel::new(at, connector.clone()));
    let sentinels = sentinels.collect::<anyhow::Result<Vec<_>>>();
    let sentinels = sentinels.map_err(|error| format!("ERR {error:#}"))?;
    let (me, id) = (registration.member, registration.member.node);
    let ask = async |entry| agent::ask(&sentinels, id, (&entry, ""), String::new()).await.1;
    ask(Entry::Register(registration.clone())).await.map_err(|refusal| refusal.text)?;
    let (epoch, slots) = local.owned();
    if epoch > Epoch(0) {
        // Another node may have that epoch: then the group chooses one.
        let _epoch = ask(Entry::SetConfigEpoch { node: me, epoch }).await;
    }
    if !slots.is_empty() {
        ask(Entry::AddSlots { node: me, slots }).await.map_err(|refusal| refusal.text)?;
    }
    if let Some(payload) = script::stored_functions(node) {
        // The cluster may have functions already: those count.
        let kind = CommonKind::Functions;
        let _theirs = ask(Entry::SetCommon { kind, version: 0, payload }).await;
    }
    let kept = circle.keep(node).await;
    kept.map_err(|error| format!("ERR cannot write down who the sentinels are: {error}"))?;
    // Clients notice a pause and no refusal.
    let until = clock::boot_now() + HOLD;
    node.barrier.run(|| node.pause.hold(Paused::Everything, until)).await;
    node.replication.manage(node).await;
    let file = local.leave().ok_or(GONE)?;
    let health = control.health.clone();
    let inbox = super::connect(node, &circle.sentinels, file, registration, health);
    let inbox = inbox.map_err(|error| format!("ERR cannot attend to the sentinels: {error:#}"))?;
    control.authority.store(Arc::new(Authority::Sentinels(inbox)));
    Ok(())
}
