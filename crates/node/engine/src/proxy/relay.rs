//! The proxy ports of a non-clustered group. The entry copies bytes without parsing them, so every
//! feature works as on a direct connection.

use std::io;
use std::sync::atomic::{Ordering, fence};
use std::time::Duration;

use slotward_client::refusals::Link;
use slotward_clients::proxy::{Endpoint, Upstream};
use slotward_clients::registry::{Client, mark};
use slotward_clients::stats::Counter;
use slotward_resp::{ErrorCode, Reply};
use slotward_runtime::clock;
use slotward_runtime::stream::Stream;
use tokio::time::{Instant, sleep, timeout_at};

use super::{RETRY_DELAY_MAX, RETRY_TIMEOUT, connect, peers};
use crate::node::Node;

/// The most that is buffered in each direction.
const CHUNK_BYTES: usize = 16 << 10;
/// Time for a former master's last replies to arrive.
const CLOSE_GRACE: Duration = Duration::from_millis(20);
/// The retry interval after a refusal that no failover will end, such as a wrong password.
const REFUSAL_DELAY: Duration = Duration::from_millis(500);

/// What became of a new connection.
#[derive(PartialEq, Eq)]
pub enum Outcome {
    /// This node serves it.
    Local,
    /// It was relayed or refused, and has ended.
    Closed,
}

/// Binds a client to an endpoint, if this node can serve as that endpoint now.
pub fn try_serve(node: &Node, client: &Client, endpoint: Endpoint) -> bool {
    client.set_flag(endpoint.flag(), true);
    // Either a demotion sees the flag, or this sees the demotion.
    fence(Ordering::SeqCst);
    let role = node.role.load();
    let is_ready = !node.persistence.loading.is_active()
        && if role.is_master() {
            node.role.holds_lease(role)
        } else {
            endpoint == Endpoint::Reader && node.replication.data_age().is_some()
        };
    client.set_flag(endpoint.flag(), is_ready);
    is_ready
}

/// Finds the node that serves a new client, and relays to it unless it is this one. `user` is the
/// user of the client's certificate, or empty.
pub async fn route(
    node: &Node,
    stream: &Stream,
    client: &Client,
    endpoint: Endpoint,
    user: &[u8],
) -> Outcome {
    client.set_flag(mark::RELAYED, true);
    let mut error = "The group has no master".to_owned();
    let found = timeout_at(
        Instant::now() + RETRY_TIMEOUT,
        Box::pin(find_upstream(node, client, endpoint, user, &mut error)),
    )
    .await;
    match found {
        Ok(None) => {
            client.last_active.store(clock::unix_now().0, Ordering::Relaxed);
            client.set_flag(mark::RELAYED, false);
            return Outcome::Local;
        }
        Ok(Some((upstream, link))) => {
            node.network.proxy.links.fetch_add(1, Ordering::Relaxed);
            let requests = async {
                let _ended = copy(node, client, (stream, &link), &client.bytes_in).await;
                // The remaining replies are still relayed.
                link.shut_down_writes();
                std::future::pending().await
            };
            tokio::select! {
                () = requests => {}
                _ended = copy(node, client, (&link, stream), &client.bytes_out) => {}
                () = replaced(node, endpoint, &upstream) => {}
            }
            node.network.proxy.links.fetch_sub(1, Ordering::Relaxed);
        }
        Err(_) => {
            node.network.proxy.failed_requests.fetch_add(1, Ordering::Relaxed);
            node.observe.log_proxy_failure(clock::unix_now().0 / 1000, &error);
            refuse(stream, &error);
        }
    }
    Outcome::Closed
}

fn refuse(stream: &Stream, error: &str) {
    let mut reply = Reply::default();
    reply.error(&format!("MASTERDOWN {error}"));
    // Closing with unread input would reset the connection before the client has read the error.
    let _discarded = stream.try_read(&mut [0; CHUNK_BYTES]);
    let _best_effort = stream.try_write(reply.as_bytes());
}

/// Retries until a node accepts the client. Returns `None` for this node.
async fn find_upstream(
    node: &Node,
    client: &Client,
    endpoint: Endpoint,
    user: &[u8],
    last_error: &mut String,
) -> Option<(Upstream, Stream)> {
    let address = client.address();
    let mut tries_replica = endpoint == Endpoint::Reader;
    loop {
        let mut delay = RETRY_DELAY_MAX;
        match if tries_replica {
            peers::group_reader(node, client.id)
        } else {
            peers::group_master(node)
        } {
            Some(Upstream::Local) if try_serve(node, client, endpoint) => return None,
            Some(Upstream::Local) | None => {}
            // The address could be a proxy port that leads back here.
            Some(Upstream::Address(host, port)) if !node.replication.is_linked() => {
                *last_error = format!("This node's replication link to {host}:{port} is down");
            }
            Some(upstream) => tokio::select! {
                result = connect::open_relay(node, &upstream, endpoint, user, &address) => match connect::track(node, Link::Proxy, &upstream, result) {
                    Ok(link) => return Some((upstream, link)),
                    Err(error) => {
                        *last_error = connect::describe_failure(node, &upstream, &error);
                        if !tries_replica && is_refusal(&error) {
                            delay = REFUSAL_DELAY;
                        }
                    }
                },
                () = replaced(node, endpoint, &upstream) => {}
            },
        }
        tries_replica = endpoint == Endpoint::Reader && !tries_replica;
        sleep(delay).await;
    }
}

/// Whether the other node is running, and has refused the connection because of its settings.
fn is_refusal(error: &io::Error) -> bool {
    use ErrorCode::{Denied, Generic, NoAuth, NoPerm, WrongPass};
    error.kind() == io::ErrorKind::Unsupported
        || matches!(
            ErrorCode::of(&error.to_string()),
            WrongPass | NoAuth | NoPerm | Denied | Generic
        )
}

/// Completes when `upstream` should no longer serve the endpoint.
async fn replaced(node: &Node, endpoint: Endpoint, upstream: &Upstream) {
    if let (Endpoint::Reader, Upstream::Member(id)) = (endpoint, upstream) {
        return peers::failed(node, *id).await;
    }
    let mut status = node.network.proxy.peers.subscribe();
    while peers::group_master(node).is_none_or(|master| master == *upstream)
        && status.changed().await.is_ok()
    {}
    sleep(CLOSE_GRACE).await;
}

/// Copies until the end of the input.
async fn copy(
    node: &Node,
    client: &Client,
    (from, to): (&Stream, &Stream),
    counter: &Counter,
) -> io::Result<()> {
    loop {
        from.readable().await?;
        let chunk = match read_chunk(from) {
            Ok(chunk) if chunk.is_empty() => return Ok(()),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => continue,
            chunk => chunk?,
        };
        to.write_all(&chunk).await?;
        counter.add(chunk.len() as u64);
        client.last_active.store(clock::unix_now().0, Ordering::Relaxed);
        node.network.proxy.relayed_bytes.fetch_add(chunk.len() as u64, Ordering::Relaxed);
        tokio::task::consume_budget().await;
    }
}

/// Reads through the stack, so that an idle connection holds no buffer.
fn read_chunk(from: &Stream) -> io::Result<Vec<u8>> {
    let mut buffer = [0; CHUNK_BYTES];
    let len = from.try_read(&mut buffer)?;
    Ok(buffer[..len].to_vec())
}
