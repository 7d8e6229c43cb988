//! Opens authenticated connections on behalf of clients.

use std::io;
use std::os::unix::net::UnixStream;
use std::sync::atomic::Ordering;

use slotward_client::RespClient;
use slotward_client::refusals::{self, Link};
use slotward_clients::proxy::{Endpoint, Upstream};
use slotward_resp::{KnownError, Value};
use slotward_runtime::stream::{AcceptedSocket, Stream};
use slotward_types::{Millis, NodeId};
use socket2::SockRef;
use tokio::time::timeout;

use super::RETRY_TIMEOUT;
use crate::node::{Grant, Node};
use crate::output::in_sync::WriteAcks;
use crate::worker::{Access, Job, Worker};

/// These detect a partition between two nodes that both still reach the sentinels.
const KEEPALIVE_SECONDS: u32 = 6;
const UNACKNOWLEDGED_TIMEOUT_MS: u32 = 15_000;

/// The client state that is fixed for a link's lifetime.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LinkOptions {
    pub(super) user: Box<[u8]>,
    pub(super) endpoint: Endpoint,
    pub(super) write_acks: WriteAcks,
    pub(super) staleness_max: Option<Millis>,
}

/// Connects and logs in to a cluster node, which may be this one.
pub(super) async fn open_member(worker: &Worker, id: NodeId) -> io::Result<RespClient<Stream>> {
    let node = &worker.node;
    let stream = if node.cluster.slot_map.load().me() == Some(id) {
        connect_locally(worker)?
    } else {
        connect(node, &Upstream::Member(id)).await?
    };
    node.log_in(stream, Grant::Link(id)).await
}

/// Opens a link to a cluster node.
pub(super) async fn open_link(
    worker: &Worker,
    owner: NodeId,
    options: &LinkOptions,
) -> io::Result<Stream> {
    let open = async {
        let mut client = open_member(worker, owner).await?;
        let staleness = options.staleness_max.map_or(0, |limit| limit.0).to_string();
        let rest = ["", options.endpoint.name(), options.write_acks.name(), &staleness];
        act_as(&mut client, &options.user, &rest).await?;
        Ok(client.into_parts().0)
    };
    track(&worker.node, Link::Proxy, &Upstream::Member(owner), open.await)
}

/// Opens the connection for one client of a non-clustered group. Unless `user` is set, the client
/// must log in itself.
pub(super) async fn open_relay(
    node: &Node,
    upstream: &Upstream,
    endpoint: Endpoint,
    user: &[u8],
    address: &str,
) -> io::Result<Stream> {
    let grant = match upstream {
        Upstream::Member(id) => Grant::Link(*id),
        Upstream::Local | Upstream::Address(..) => Grant::None,
    };
    let mut client = node.log_in(connect(node, upstream).await?, grant).await?;
    act_as(&mut client, user, &[address, endpoint.name()]).await?;
    Ok(client.into_parts().0)
}

async fn act_as(client: &mut RespClient<Stream>, user: &[u8], rest: &[&str]) -> io::Result<()> {
    let mut argv = vec![&b"SLOTWARD"[..], b"AS", user];
    argv.extend(rest.iter().map(|word| word.as_bytes()));
    match client.request(&argv).await? {
        Value::Error(text) if KnownError::Unsupported.matches(&text) => Err(io::Error::new(
            io::ErrorKind::Unsupported,
            "its version does not support proxy ports",
        )),
        Value::Error(text) => Err(io::Error::other(text)),
        _ => Ok(()),
    }
}

fn connect_locally(worker: &Worker) -> io::Result<Stream> {
    let (near, far) = UnixStream::pair()?;
    near.set_nonblocking(true)?;
    far.set_nonblocking(true)?;
    worker.node.clients.pending_count.fetch_add(1, Ordering::Relaxed);
    worker.node.send(
        worker.index.into(),
        Job::Serve(AcceptedSocket::Unix(far, "proxy".into()), Access::Direct),
    );
    Ok(Stream::Unix(tokio::net::UnixStream::from_std(near)?))
}

async fn connect(node: &Node, upstream: &Upstream) -> io::Result<Stream> {
    let (host, port) =
        address_of(node, upstream).ok_or_else(|| io::Error::other("it is not in the topology"))?;
    let stream = timeout(RETRY_TIMEOUT, node.connect(uses_tls(node), &host, port)).await??;
    stream.with_socket(|socket| {
        rustix::net::sockopt::set_tcp_user_timeout(socket, UNACKNOWLEDGED_TIMEOUT_MS)?;
        slotward_system::set_keepalive(&SockRef::from(&socket), KEEPALIVE_SECONDS)
    })?;
    match upstream {
        Upstream::Member(_) => node.verify_member(stream, &host, port).await,
        _ => Ok(stream),
    }
}

fn uses_tls(node: &Node) -> bool {
    let settings = &node.live.load().settings;
    if settings.cluster_enabled { settings.tls_cluster } else { settings.tls_replication }
}

pub(super) fn address_of(node: &Node, upstream: &Upstream) -> Option<(String, u16)> {
    match upstream {
        Upstream::Local => None,
        Upstream::Address(host, port) => Some((host.clone(), *port)),
        Upstream::Member(id) => {
            let map = node.cluster.slot_map.load();
            map.topology()
                .nodes
                .get(id)
                .map(|other| (other.host.clone(), other.port_for(uses_tls(node))))
        }
    }
}

/// Records whether a node has refused a link.
pub(super) fn track<T>(
    node: &Node,
    link: Link,
    upstream: &Upstream,
    result: io::Result<T>,
) -> io::Result<T> {
    match address_of(node, upstream) {
        Some((host, port)) => refusals::track(link, (&host, port), result),
        None => result,
    }
}

/// Names the node and the cause, for an error reply.
pub(super) fn describe_failure(node: &Node, upstream: &Upstream, error: &io::Error) -> String {
    format!("Forwarding to {} failed: {error}", name_of(node, upstream))
}

/// A node's address, for messages.
pub(super) fn name_of(node: &Node, upstream: &Upstream) -> String {
    address_of(node, upstream)
        .map_or_else(|| "a node".into(), |(host, port)| format!("{host}:{port}"))
}
