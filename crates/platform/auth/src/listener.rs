//! Incoming gRPC connections. A peer is authenticated before HTTP/2 begins, so no method can be left unguarded.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker, ready};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use slotward_net::Syn;
use slotward_tls::{Handshakes, Wire};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream, lookup_host};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::server::Connected;

use crate::connector::Connector;
use crate::handshake::{self, MAGIC};
use crate::key::Key;

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// A process that closes a connection itself says so in HTTP/2 first. If its FIN comes later than
/// this, the server has already acted on that.
const IDLE_MIN: Duration = Duration::from_millis(50);
/// The first byte that a TLS client sends.
const TLS_HANDSHAKE_RECORD: u8 = 0x16;
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// Decides which connections reach the gRPC server.
#[derive(Debug, Default)]
pub struct Listener {
    security: Connector,
    /// Hosts that are admitted in protected mode.
    known_hosts: Mutex<BTreeSet<String>>,
    peers: Mutex<Vec<Weak<Peer>>>,
    warned_at: Mutex<Option<Instant>>,
}

/// The remote end of an open connection. Available in the request extensions.
#[derive(Debug)]
pub struct Peer {
    /// The source address of the connection.
    pub ip: IpAddr,
    key: Option<Key>,
    /// Wakes the connection's task. `None` once the connection is revoked.
    read_waker: Mutex<Option<Waker>>,
    /// The connection's first packet.
    pub syn: Option<Syn>,
    has_closed_idle: AtomicBool,
}

impl Peer {
    /// Whether the connection has ended with a FIN and no last message, as a kernel closes it for a
    /// process that has died. A firewall sends a reset instead.
    pub fn has_closed_idle(&self) -> bool {
        self.has_closed_idle.load(Ordering::Acquire)
    }
}

impl Listener {
    /// Uses the same certificates and keys as the outgoing connections.
    pub fn new(security: Connector) -> Listener {
        Listener { security, ..Listener::default() }
    }

    /// Sets the names and addresses of the members' hosts.
    pub fn set_known_hosts(&self, hosts: BTreeSet<String>) {
        *self.known_hosts.lock() = hosts;
    }

    /// Closes the connections that would be refused now, except those of `members`.
    pub fn revoke_stale(&self, members: &[Arc<Peer>]) {
        let mut peers = self.peers.lock();
        peers.retain(|peer| peer.strong_count() > 0);
        if !self.security.keyring.is_enforced() {
            return;
        }
        let Some(keys) = self.security.keyring.complete_keys() else { return };
        let members: BTreeSet<_> = members.iter().map(Arc::as_ptr).collect();
        for peer in
            peers.iter().filter(|peer| !members.contains(&peer.as_ptr())).filter_map(Weak::upgrade)
        {
            if peer.key.is_none_or(|key| !keys.contains(&key)) {
                peer.read_waker.lock().take().into_iter().for_each(Waker::wake);
            }
        }
    }

    /// Returns the stream of admitted connections on `socket`.
    pub fn incoming(
        self: Arc<Self>,
        socket: TcpListener,
    ) -> ReceiverStream<io::Result<Connection>> {
        Syn::save_on(&socket);
        let (sender, connections) = mpsc::channel(1);
        tokio::spawn(async move {
            let mut handshakes = Handshakes::default();
            loop {
                handshakes.wait_for_capacity().await;
                let accepted = tokio::select! {
                    accepted = socket.accept() => accepted,
                    () = sender.closed() => return,
                };
                let Ok((stream, from)) = accepted.inspect_err(|error| self.warn(error)) else {
                    tokio::time::sleep(Duration::from_millis(50)).await;
                    continue;
                };
                let this = Arc::clone(&self);
                let sender = sender.clone();
                let task = tokio::spawn(async move {
                    match timeout(HANDSHAKE_TIMEOUT, this.admit(stream, from)).await {
                        Ok(Ok(connection)) => drop(sender.send(Ok(connection)).await),
                        Ok(Err(error)) if error.kind() == io::ErrorKind::PermissionDenied => {
                            this.warn(&error)
                        }
                        failed => tracing::debug!(%from, ?failed, "a gRPC handshake failed"),
                    }
                });
                handshakes.add(task.abort_handle());
            }
        });
        ReceiverStream::new(connections)
    }

    fn warn(&self, error: &io::Error) {
        let mut warned_at = self.warned_at.lock();
        if warned_at.is_none_or(|at| at.elapsed() > WARNING_INTERVAL) {
            *warned_at = Some(Instant::now());
            tracing::warn!("refused a gRPC connection: {error}");
        }
    }

    async fn admit(&self, stream: TcpStream, from: SocketAddr) -> io::Result<Connection> {
        let denied = |reason: &str| {
            io::Error::new(io::ErrorKind::PermissionDenied, format!("{from}: {reason}"))
        };
        stream.set_nodelay(true)?;
        let syn = Syn::take(&stream);
        let mut wire = self.accept(stream).await.map_err(|error| match error.kind() {
            io::ErrorKind::InvalidData => denied(&error.to_string()),
            _ => error,
        })?;
        let head = handshake::receive(&mut wire).await?;
        let refusal =
            self.refusal_without_key(from.ip().to_canonical(), wire.has_peer_certificate()).await;
        let mut key = None;
        let mut buffered_preface = head.to_vec();
        if head == MAGIC {
            let keys = self.security.keyring.keys().await;
            let binding = wire.channel_binding()?;
            let speaks_tls = self.security.preferred_tls().is_some();
            key = handshake::as_server(&mut wire, &keys, &binding, refusal.is_none(), speaks_tls)
                .await?;
            buffered_preface.clear();
        }
        if let (None, Some(reason)) = (key, refusal) {
            return Err(denied(reason));
        }
        let peer = Arc::new(Peer {
            ip: from.ip().to_canonical(),
            key,
            read_waker: Mutex::new(Some(Waker::noop().clone())),
            syn,
            has_closed_idle: AtomicBool::new(false),
        });
        self.peers.lock().push(Arc::downgrade(&peer));
        Ok(Connection { wire, buffered_preface, peer, received_at: Instant::now() })
    }

    /// Without `tls-cluster`, the peer chooses: version 0.5 speaks only plaintext then.
    async fn accept(&self, stream: TcpStream) -> io::Result<Wire> {
        if let Some(tls) = &self.security.tls {
            return slotward_tls::accept_member(tls, stream).await;
        }
        if let Some(tls) = self.security.preferred_tls() {
            let mut first = [0];
            stream.peek(&mut first).await?;
            if first == [TLS_HANDSHAKE_RECORD] {
                return slotward_tls::accept(tls, stream).await;
            }
        }
        Ok(Wire::Plain(stream))
    }

    async fn refusal_without_key(
        &self,
        from: IpAddr,
        has_certificate: bool,
    ) -> Option<&'static str> {
        let keyring = &self.security.keyring;
        if keyring.is_enforced() {
            return Some("it lacks the cluster's masterauth or cluster-secret");
        }
        let is_refused = keyring.is_in_protected_mode()
            && !has_certificate
            && !from.is_loopback()
            && !self.is_known_host(from).await;
        is_refused.then_some(
            "protected mode is on: set masterauth here, or protected-mode no on a trusted network",
        )
    }

    async fn is_known_host(&self, from: IpAddr) -> bool {
        let hosts = self.known_hosts.lock().clone();
        let has_address = move |host: String| async move {
            let found = lookup_host((host.trim_matches(['[', ']']), 0)).await;
            found.is_ok_and(|mut addresses| addresses.any(|address| address.ip() == from))
        };
        let mut lookups: JoinSet<bool> = hosts.into_iter().map(has_address).collect();
        while let Some(found) = lookups.join_next().await {
            if found.unwrap_or(false) {
                return true;
            }
        }
        false
    }
}

/// An admitted connection.
#[derive(Debug)]
pub struct Connection {
    wire: Wire,
    /// The start of the HTTP/2 preface, if received instead of a handshake.
    buffered_preface: Vec<u8>,
    peer: Arc<Peer>,
    received_at: Instant,
}

impl Connection {
    /// Reads from the peer, and notes how the connection ends.
    fn poll_wire(
        &mut self,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let room = buffer.remaining();
        let result = ready!(Pin::new(&mut self.wire).poll_read(context, buffer));
        let is_fin = match &result {
            Ok(()) => room > 0 && buffer.remaining() == room,
            // TLS reports a FIN without its closing message as an error.
            Err(error) => error.kind() == io::ErrorKind::UnexpectedEof,
        };
        if is_fin && self.received_at.elapsed() >= IDLE_MIN {
            self.peer.has_closed_idle.store(true, Ordering::Release);
        }
        // Also after a reset, since the next read returns no bytes, like one after a FIN.
        self.received_at = Instant::now();
        Poll::Ready(result)
    }
}

impl Connected for Connection {
    type ConnectInfo = Arc<Peer>;

    fn connect_info(&self) -> Arc<Peer> {
        Arc::clone(&self.peer)
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match &mut *self.peer.read_waker.lock() {
            Some(waker) => waker.clone_from(context.waker()),
            None => return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into())),
        }
        if self.buffered_preface.is_empty() {
            return self.poll_wire(context, buffer);
        }
        let count = self.buffered_preface.len().min(buffer.remaining());
        buffer.put_slice(self.buffered_preface.drain(..count).as_slice());
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.wire).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.wire).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.wire).poll_shutdown(context)
    }
}
