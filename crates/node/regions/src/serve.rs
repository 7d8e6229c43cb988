//! Serves `region-port`: authenticates a connection, then handles or relays its requests.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use serde::de::DeserializeOwned;
use serde_bytes::ByteBuf;
use slotward_cluster::control::NO_REQUESTER;
use slotward_engine::Node;
use slotward_regions::Block;
use slotward_regions::frame::{self, Decoder, HEADER_BYTES};
use slotward_runtime::congestion;
use slotward_tls::Wire;
use slotward_topology::SharedStateKind;
use tokio::io::{AsyncReadExt, copy as copy_bytes, split};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{LocalSet, spawn_local};
use tokio::time::timeout;

use super::active::protocol::{Envelope, Purpose, RELAY};
use super::connection::{Connection, IDLE_TIMEOUT};
use super::master::Master;
use super::protocol::{Hello, Request, VERSION};
use super::{
    RETRY_DELAY, active, backfill, copy, definitions, dial, exchange, members, pairing, replica,
    source, status, verify,
};

/// Maximum number of connections that have not completed the TLS handshake.
const HANDSHAKES_MAX: usize = 256;
const RELOAD_INTERVAL: Duration = Duration::from_secs(5);

pub(super) fn start(node: &Arc<Node>, listeners: Vec<std::net::TcpListener>) -> anyhow::Result<()> {
    dial::tls(node)?;
    let node = node.clone();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let listeners = {
        let _guard = runtime.enter();
        listeners.into_iter().map(TcpListener::from_std).collect::<Result<Vec<_>, _>>()?
    };
    std::thread::Builder::new().name("region-port".to_owned()).spawn(move || {
        let tasks = LocalSet::new();
        for listener in listeners {
            tasks.spawn_local(accept(node.clone(), listener));
        }
        tasks.spawn_local(reload_certificates(node.clone()));
        tasks.block_on(&runtime, node.process.shutdown.stopping());
    })?;
    Ok(())
}

/// Keeps the reported expiry time current while there are no new connections.
async fn reload_certificates(node: Arc<Node>) {
    loop {
        tokio::time::sleep(RELOAD_INTERVAL).await;
        // Only the first load can fail, and `start` has made it.
        let _loaded = dial::tls(&node);
    }
}

async fn accept(node: Arc<Node>, listener: TcpListener) {
    let handshakes = Rc::new(());
    loop {
        match listener.accept().await {
            Ok((socket, _)) if Rc::strong_count(&handshakes) <= HANDSHAKES_MAX => {
                drop(spawn_local(serve(node.clone(), socket, handshakes.clone())))
            }
            Ok(_) => {}
            // For example, the process is out of file descriptors.
            Err(_) => tokio::time::sleep(RETRY_DELAY).await,
        }
    }
}

async fn serve(node: Arc<Node>, socket: TcpStream, handshake: Rc<()>) -> anyhow::Result<()> {
    let peer = socket.peer_addr()?;
    let mut wire = slotward_tls::accept_member(&*dial::tls(&node)?, socket)
        .await
        .inspect_err(|error| node.network.security.failures.record(peer, error))?;
    drop(handshake);
    match timeout(IDLE_TIMEOUT, route(&node, &mut wire)).await? {
        Ok(Some(target)) => relay(wire, target).await,
        Ok(None) => {
            let mut connection = Connection::new(&node, wire);
            match handle_requests(&node, &mut connection).await {
                Ok((envelope, purpose)) => active::attach(&node, connection, envelope, purpose),
                Err(error) => connection.close_with(&error).await,
            }
        }
        Err(error) => Connection::new(&node, wire).close_with(&error).await,
    }
    Ok(())
}

/// Reads a message of one frame, and no byte beyond it.
async fn read_exact<T: DeserializeOwned>(wire: &mut Wire) -> anyhow::Result<T> {
    let mut header = [0; HEADER_BYTES];
    wire.read_exact(&mut header).await?;
    let mut payload = vec![0; frame::payload_len(&header)?];
    wire.read_exact(&mut payload).await?;
    Decoder::default().push(&header, &payload)?.context("the hello is too long")
}

/// Reads the hello. Returns a connection to its target, unless that is this node.
async fn route(node: &Arc<Node>, wire: &mut Wire) -> anyhow::Result<Option<Wire>> {
    let version: u32 = read_exact(wire).await?;
    if version == RELAY {
        return active::route::open_relay(node, read_exact(wire).await?).await.map(Some);
    }
    ensure!(
        version == VERSION,
        "the node speaks version {VERSION} of the region protocol, not {version}"
    );
    let Hello { target, from } = read_exact(wire).await?;
    ensure!(node.role.load().is_managed(), pairing::NO_SENTINELS);
    let id = target.or(members::own_master(node)).context("the node is in no shard")?;
    if node.cluster.slot_map.load().me() != Some(id) {
        return dial::open_member(node, id, from)
            .await
            .map(Some)
            .with_context(|| format!("cannot relay to node {id}"));
    }
    // The client expects a serving master of its own pair. Failing here lets it try another
    // address.
    if let Some(from) = from {
        Master::new(node)?;
        pairing::ensure_paired(node, &from)?;
    }
    Ok(None)
}

/// Copies in both directions. The target closes the connection when the client is silent.
async fn relay(client: Wire, target: Wire) {
    congestion::tolerate_loss(client.socket());
    let [(mut from_client, mut to_client), (mut from_target, mut to_target)] =
        [client, target].map(split);
    tokio::select! {
        _ = copy_bytes(&mut from_client, &mut to_target) => {}
        _ = copy_bytes(&mut from_target, &mut to_client) => {}
    }
}

/// Runs until the connection fails, or an active region turns it into a link.
async fn handle_requests(
    node: &Arc<Node>,
    connection: &mut Connection,
) -> anyhow::Result<(Envelope, Purpose)> {
    connection.reply(&()).await?;
    // A follower keeps the connection of a copy open until it has the writes since.
    let mut log_hold = None;
    loop {
        match connection.receive().await? {
            Request::NodeStatus => connection.reply(&status::node_status(node)).await,
            Request::RegionStatus => connection.reply(&status::region_status(node).await).await,
            Request::NodeFacts => connection.reply(&pairing::node_facts(node)).await,
            Request::RegionFacts => connection.reply(&pairing::region_facts(node).await?).await,
            Request::Checkpoint(state) => {
                connection.reply(&exchange::checkpoint(node, &state).await?).await
            }
            Request::Users => {
                connection.reply(&definitions::payload(node, SharedStateKind::Users)).await
            }
            Request::Encryption => connection.reply(&super::encrypted::info()).await,
            Request::Lag => connection.reply(&replica::master_lag(node)).await,
            Request::Search(mut wanted) => {
                backfill::search_own_log(node, &mut wanted, &mut async |block| {
                    connection.reply(&Some(block)).await
                })
                .await?;
                connection.reply(&None::<Block>).await
            }
            Request::Pair(state) => {
                connection.reply(&pairing::pair(node, NO_REQUESTER.to_owned(), &state).await?).await
            }
            Request::Unpair(follower) => {
                connection.reply(&pairing::unpair(node, &follower).await?).await
            }
            Request::Exchange(request) => {
                connection.reply(&exchange::reply(node, &request).await?).await
            }
            Request::Verify(request) => {
                connection.reply(&ByteBuf::from(verify::handle(node, &request).await?)).await
            }
            Request::Link(follower) => {
                let Err(error) = source::serve(Master::new(node)?, connection, follower).await;
                Err(error)
            }
            Request::Active(request) => active::reply(node, connection, request).await,
            Request::Retired => Err(slotward_regions::active::TooOld.into()),
            Request::Attach(envelope, purpose) => return Ok((envelope, purpose)),
            Request::Copy(follower, slots) => {
                let sent = copy::send(Master::new(node)?, connection, &follower, &slots).await;
                sent.map(|hold| drop(log_hold.replace(hold)))
            }
        }?;
    }
}
