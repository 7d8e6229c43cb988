//! Opens connections to `region-port`, in this region and in the other.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, bail, ensure};
use slotward_client::refusals::{self, Link};
use slotward_config::{Config, Settings};
use slotward_engine::node::{Grant, Node};
use slotward_engine::state::regions::Endpoint;
use slotward_regions::Region;
use slotward_regions::frame::{self, Codec};
use slotward_resp::KnownError;
use slotward_tls::{Tls, Wire};
use slotward_types::{NodeId, host_port};
use tokio::io::AsyncWriteExt;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::connection::{Connection, IDLE_TIMEOUT};
use super::protocol::{Hello, VERSION};

/// The time after which the certificate files are read again.
const CERTIFICATE_TTL: Duration = Duration::from_secs(1);
/// The time after which a member is asked for its endpoint again.
const ENDPOINT_TTL: Duration = Duration::from_secs(60);
/// The delay before the next address is tried in parallel.
const NEXT_ADDRESS_DELAY: Duration = Duration::from_millis(800);
/// The timeout for an urgent request to a node of this region.
pub(super) const MEMBER_TIMEOUT: Duration = Duration::from_millis(1500);

/// The TLS configuration of `region-port`. It trusts no CA of the client port, because an
/// application's certificate must not give access to all data.
pub(super) fn tls(node: &Node) -> anyhow::Result<Arc<Tls>> {
    let mut cached = node.regions.tls.lock();
    let tls = match &*cached {
        Some((at, tls)) if at.elapsed() < CERTIFICATE_TTL => return Ok(tls.clone()),
        Some((_, old)) => load_tls(&node.live.load().settings).unwrap_or_else(|error| {
            tracing::warn!("keeping the previous certificates: {error:#}");
            old.clone()
        }),
        None => {
            let settings = &node.live.load().settings;
            let tls = load_tls(settings)?;
            ensure!(
                !slotward_tls::shares_client_ca(settings, &settings.region_ca_cert_file)?,
                "region-ca-cert-file has a CA of the clients, so any client's certificate could read all data \
                 without a password: give the regions a CA of their own"
            );
            tls
        }
    };
    *cached = Some((Instant::now(), tls.clone()));
    let expires_at = tls.configs().map_or(0, |configs| configs.expires_at);
    node.network.security.region_cert_expires_at.store(expires_at, Ordering::Relaxed);
    Ok(tls)
}

fn load_tls(settings: &Settings) -> anyhow::Result<Arc<Tls>> {
    ensure!(settings.region_port != 0, "region-port is not set");
    let files =
        [&settings.region_cert_file, &settings.region_key_file, &settings.region_ca_cert_file]
            .map(String::clone);
    ensure!(
        !files.iter().any(String::is_empty),
        "region-port needs region-cert-file, region-key-file and region-ca-cert-file"
    );
    let [tls_cert_file, tls_key_file, tls_ca_cert_file] = files;
    let defaults = Settings::clone(Config::new().settings());
    let settings = Settings {
        tls_cert_file,
        tls_key_file,
        tls_ca_cert_file,
        tls_cluster: true,
        tls_session_caching: false,
        ..defaults
    };
    Tls::new(&settings).context("cannot load the certificates of region-port")
}

/// This node's endpoint.
pub(crate) fn own_endpoint(node: &Node) -> Endpoint {
    let map = node.cluster.slot_map.load();
    let settings = node.live.load().settings.clone();
    let announced = match map.me().and_then(|me| map.topology().nodes.get(&me)) {
        Some(me) if settings.region_announce.is_empty() => {
            format!("{}:{}", me.host, settings.region_port)
        }
        _ => settings.region_announce.clone(),
    };
    Endpoint { port: settings.region_port, announced }
}

/// Asks a node of this region for its endpoint, on its client port. Returns its host too.
pub(super) async fn endpoint_of(node: &Node, id: NodeId) -> anyhow::Result<(String, Endpoint)> {
    let map = node.cluster.slot_map.load_full();
    let kind = node.kind();
    let other = map
        .topology()
        .nodes
        .get(&id)
        .filter(|other| Some(&other.kind) == kind.as_ref())
        .context("the node is not in this region")?;
    if map.me() == Some(id) {
        return Ok((other.host.clone(), own_endpoint(node)));
    }
    {
        let mut endpoints = node.regions.endpoints.lock();
        endpoints.retain(|_, (at, _)| at.elapsed() < ENDPOINT_TTL);
        if let Some((_, endpoint)) = endpoints.get(&other.member()) {
            return Ok((other.host.clone(), endpoint.clone()));
        }
    }
    let reply = match call_client_port(node, id, &["SLOTWARD", "REGIONPORT"]).await {
        Err(error) if KnownError::UnknownSubcommand.matches(&error.to_string()) => {
            bail!("its version lacks the feature regions: upgrade it")
        }
        reply => reply?,
    };
    let (port, announced) = reply.split_once(' ').context("invalid reply")?;
    let endpoint = Endpoint { port: port.parse()?, announced: announced.to_owned() };
    ensure!(endpoint.port != 0, "region-port is not set");
    node.regions.endpoints.lock().insert(other.member(), (Instant::now(), endpoint.clone()));
    Ok((other.host.clone(), endpoint))
}

/// Sends a command to the client port of a node of this region. That needs no region certificate.
pub(super) async fn call_client_port(
    node: &Node,
    id: NodeId,
    words: &[&str],
) -> anyhow::Result<String> {
    let map = node.cluster.slot_map.load_full();
    let other = map.topology().nodes.get(&id).context("the node is not in this region")?;
    let use_tls = {
        let settings = &node.live.load().settings;
        if settings.cluster_enabled { settings.tls_cluster } else { settings.tls_replication }
    };
    let port = other.port_for(use_tls);
    let stream = node.connect_member(use_tls, &other.host, port).await?;
    let request = async { node.log_in(stream, Grant::Link(id)).await?.request_text(words).await };
    Ok(refusals::track(Link::Regions, (&other.host, port), request.await)?)
}

/// The first bytes on a connection.
pub(super) fn greeting(hello: &Hello) -> Vec<u8> {
    [frame::encode(&VERSION, Codec::None), frame::encode(hello, Codec::None)].concat()
}

async fn open(node: &Node, host: &str, port: u16, greeting: &[u8]) -> anyhow::Result<Wire> {
    let mut wire = slotward_tls::connect(Some(&*tls(node)?), host, port).await?;
    wire.write_all(greeting).await?;
    wire.flush().await?;
    Ok(wire)
}

/// Sends a hello to a node of this region, without reading the reply.
pub(super) async fn open_member(
    node: &Node,
    id: NodeId,
    from: Option<Region>,
) -> anyhow::Result<Wire> {
    let opening = async {
        let (host, endpoint) = endpoint_of(node, id).await?;
        open(node, &host, endpoint.port, &greeting(&Hello { target: Some(id), from })).await
    };
    timeout(IDLE_TIMEOUT, opening).await.ok().context("the connection timed out")?
}

async fn confirm(node: &Arc<Node>, wire: Wire) -> anyhow::Result<Connection> {
    let mut connection = Connection::new(node, wire);
    connection.receive_reply::<()>().await?;
    Ok(connection)
}

/// Connects to a node of this region.
pub(super) async fn member(node: &Arc<Node>, id: NodeId) -> anyhow::Result<Connection> {
    confirm(node, open_member(node, id, None).await?).await
}

/// Connects to the other region of the pair, preferably at `first`.
pub(super) async fn peer(
    node: &Arc<Node>,
    region: &Region,
    target: Option<NodeId>,
    first: Option<String>,
) -> anyhow::Result<Connection> {
    let addresses = Vec::from_iter(first.into_iter().chain(peer_addresses(node, region)));
    any(node, &addresses, Hello { target, from: Some(region.clone()) }).await
}

/// Connects to a node of the other region, which need not be a master.
pub(super) async fn peer_node(
    node: &Arc<Node>,
    region: &Region,
    id: NodeId,
) -> anyhow::Result<Connection> {
    any(node, &peer_addresses(node, region), Hello { target: Some(id), from: None }).await
}

fn peer_addresses(node: &Node, region: &Region) -> Vec<String> {
    let last = node.regions.peer_address.lock().clone();
    last.iter().chain(&region.seeds).chain(&region.peer_addresses).cloned().collect()
}

/// Connects to the first of these addresses that accepts the hello.
pub(super) async fn any(
    node: &Arc<Node>,
    addresses: &[String],
    hello: Hello,
) -> anyhow::Result<Connection> {
    any_with(node, addresses, greeting(&hello)).await
}

/// Like [`any`], with a [`greeting`] that may ask for a relay first.
pub(super) async fn any_with(
    node: &Arc<Node>,
    addresses: &[String],
    greeting: Vec<u8>,
) -> anyhow::Result<Connection> {
    let mut attempts = JoinSet::new();
    let mut seen = BTreeSet::new();
    let mut failure = None::<anyhow::Error>;
    let mut untried = addresses.iter().filter(|address| seen.insert(*address)).cloned();
    loop {
        if let Some(address) = untried.next() {
            let node = node.clone();
            let greeting = greeting.clone();
            attempts.spawn_local(async move {
                let connecting = async {
                    let (host, port) = host_port::parse(&address).context("expected HOST:PORT")?;
                    let wire = open(&node, host, port, &greeting).await?;
                    confirm(&node, wire).await
                };
                let connection =
                    connecting.await.map_err(explain).with_context(|| address.clone())?;
                *node.regions.peer_address.lock() = Some(address);
                anyhow::Ok(connection)
            });
        }
        let Ok(attempt) = timeout(NEXT_ADDRESS_DELAY, attempts.join_next()).await else { continue };
        match attempt.transpose()? {
            Some(Ok(connection)) => return Ok(connection),
            // A node's refusal says more than an unreachable address.
            Some(Err(error))
                if failure.as_ref().is_none_or(|first| {
                    first.is::<std::io::Error>() && !error.is::<std::io::Error>()
                }) =>
            {
                failure = Some(error)
            }
            Some(Err(_)) => {}
            None => {
                return Err(
                    failure.unwrap_or_else(|| anyhow!("no address of the other region is known"))
                );
            }
        }
    }
}

/// Adds advice to a failed TLS handshake.
fn explain(error: anyhow::Error) -> anyhow::Error {
    match error.downcast_ref::<std::io::Error>() {
        Some(cause) if cause.kind() == std::io::ErrorKind::InvalidData => anyhow!(
            "{cause} (the address must be a region-port, and each side's region-ca-cert-file must trust the other's certificate)"
        ),
        _ => error,
    }
}
