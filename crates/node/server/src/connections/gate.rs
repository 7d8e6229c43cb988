//! Decides whether a new connection is served, reserved for administration or refused.

use std::io;
use std::os::fd::AsFd;
use std::sync::atomic::Ordering;
use std::time::Duration;

use slotward_clients::proxy::Endpoint;
use slotward_engine::Node;
use slotward_engine::worker::Access;
use slotward_runtime::stream::AcceptedSocket;
use slotward_system::{DescriptorReserve, SpareDescriptor, has_pending_connection};
use tokio::time::sleep;

/// Unix socket connections allowed beyond `maxclients`, without the limits of reserved ones.
const UNIX_EXTRA_CLIENTS: usize = 32;

const MAX_CLIENTS_REPLY: &[u8] = b"-ERR max number of clients reached\r\n";
const PROTECTED_MODE_REPLY: &[u8] = b"-DENIED Protected mode is on and no password is set, so only clients on \
    this machine are served. Set requirepass, or protected-mode no where the network is trusted.\r\n";

/// The time for a worker to close a connection that was killed.
const CLOSE_DELAY: Duration = Duration::from_millis(5);
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Admits the connections of one listener.
pub(super) struct Gate<'n> {
    node: &'n Node,
    /// Set for a proxy port.
    endpoint: Option<Endpoint>,
    /// No error can be sent before a TLS handshake.
    uses_tls: bool,
    spare: SpareDescriptor,
}

impl Gate<'_> {
    pub(super) fn new(node: &Node, endpoint: Option<Endpoint>, uses_tls: bool) -> Gate<'_> {
        DescriptorReserve::refill();
        Gate { node, endpoint, uses_tls, spare: SpareDescriptor::default() }
    }

    /// Returns the connection if it is admitted, and closes it otherwise. `has_headroom` says whether
    /// the process has descriptors to spare.
    pub(super) async fn admit(
        &self,
        accepted: AcceptedSocket,
        has_headroom: bool,
    ) -> Option<(AcceptedSocket, Access)> {
        let node = self.node;
        node.stats.connections.fetch_add(1, Ordering::Relaxed);
        if self.is_protected_from(&accepted) {
            return self.refuse(accepted, PROTECTED_MODE_REPLY);
        }
        let is_unix = matches!(accepted, AcceptedSocket::Unix(..));
        let extra = if is_unix { UNIX_EXTRA_CLIENTS } else { 0 };
        let clients_max = node.live.load().settings.maxclients as usize + extra;
        if has_headroom && node.clients.count() < clients_max {
            return Some((accepted, self.endpoint.map_or(Access::Direct, Access::Proxy)));
        }
        // Proxy ports are for applications.
        if self.endpoint.is_some() {
            return self.refuse(accepted, MAX_CLIENTS_REPLY);
        }
        let (reservation, has_replaced) = node.clients.reserved.reserve().await;
        node.stats.connections_refused.fetch_add(has_replaced.into(), Ordering::Relaxed);
        Some((accepted, Access::Reserved(reservation)))
    }

    fn refuse<T>(&self, accepted: AcceptedSocket, reply: &[u8]) -> Option<T> {
        self.node.stats.connections_refused.fetch_add(1, Ordering::Relaxed);
        if !self.uses_tls {
            accepted.reject_with(reply);
        }
        None
    }

    /// Protected mode: without a password, only local clients are accepted.
    fn is_protected_from(&self, accepted: &AcceptedSocket) -> bool {
        let AcceptedSocket::Tcp(_, peer) = accepted else { return false };
        self.node.live.load().settings.protected_mode
            && self.node.acl.is_default_nopass()
            && !peer.ip().to_canonical().is_loopback()
    }

    /// Call when `accept` has failed. Without descriptors, frees one for a reserved connection, or else
    /// rejects the pending connections, which would otherwise hang in the backlog.
    pub(super) async fn recover(&mut self, listener: &impl AsFd, error: &io::Error) {
        let stats = &self.node.stats;
        if !SpareDescriptor::is_needed(error) {
            tracing::warn!(%error, "cannot accept a connection");
            return sleep(RETRY_DELAY).await;
        }
        if self.endpoint.is_none() && has_pending_connection(listener) {
            if DescriptorReserve::release_for(listener, error) {
                return;
            }
            let reserved = &self.node.clients.reserved;
            if reserved.count() > 0 {
                let has_closed = reserved.close_one().await;
                stats.connections_refused.fetch_add(has_closed.into(), Ordering::Relaxed);
                return sleep(CLOSE_DELAY).await;
            }
        }
        let refused =
            self.spare.refuse(listener, if self.uses_tls { b"" } else { MAX_CLIENTS_REPLY });
        stats.connections.fetch_add(refused, Ordering::Relaxed);
        stats.connections_refused.fetch_add(refused, Ordering::Relaxed);
        if refused == 0 {
            sleep(RETRY_DELAY).await;
        }
    }
}
