//! The socket of the link to a master, and its entry in the client list.

use std::io;
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use slotward_clients::registry::{Client, mark};
use slotward_engine::node::Node;
use slotward_engine::worker::Worker;
use slotward_runtime::clock;
use slotward_runtime::stream::{Peer, Stream};
use tokio::time::{Instant, timeout};

use super::link_to_master::{LinkError, TICK};
use super::stream::READ_BYTES;

/// Longest line of a handshake.
const LINE_BYTES_MAX: usize = 4096;

/// The current `repl-timeout`.
pub(super) fn repl_timeout(node: &Node) -> Duration {
    Duration::from_secs(node.live.load().settings.repl_timeout)
}

/// The link's entry in the client list, through which it can be killed.
struct ClientEntry {
    node: Arc<Node>,
    client: Arc<Client>,
}

impl ClientEntry {
    fn register(worker: &Worker, stream: &Stream) -> io::Result<ClientEntry> {
        let node = worker.node.clone();
        let (peer, _) = stream.addresses()?;
        let socket = stream.as_raw_fd();
        let now = clock::unix_now();
        let client = node.clients.register(socket, Peer::Tcp(peer), now, worker.index);
        client.set_flag(mark::MASTER, true);
        Ok(ClientEntry { node, client })
    }
}

impl Drop for ClientEntry {
    fn drop(&mut self) {
        self.node.clients.unregister(self.client.id);
        self.client.detach_socket();
    }
}

/// The socket and its unconsumed input.
pub(super) struct Wire {
    /// Dropped first, since it refers to the socket's descriptor.
    client: ClientEntry,
    pub(super) stream: Stream,
    pub(super) received: Vec<u8>,
    /// The read buffer.
    chunk: Box<[u8]>,
}

impl Wire {
    /// Registers the connection in the client list.
    pub(super) fn new(worker: &Worker, stream: Stream) -> io::Result<Wire> {
        let client = ClientEntry::register(worker, &stream)?;
        Ok(Wire { client, stream, received: Vec::new(), chunk: vec![0; READ_BYTES].into() })
    }

    /// The current `repl-timeout`.
    pub(super) fn repl_timeout(&self) -> Duration {
        repl_timeout(&self.client.node)
    }

    pub(super) async fn write(&self, bytes: &[u8]) -> Result<(), LinkError> {
        let written = timeout(self.repl_timeout(), self.stream.write_all(bytes)).await;
        Ok(written.map_err(|_| LinkError::TimedOut)??)
    }

    /// Waits for bytes and appends them to `received`.
    pub(super) async fn read(&mut self) -> Result<(), LinkError> {
        let started_at = Instant::now();
        loop {
            match timeout(TICK, self.stream.readable()).await {
                Ok(ready) => ready?,
                // The setting may change meanwhile.
                Err(_) if started_at.elapsed() < self.repl_timeout() => continue,
                Err(_) => return Err(LinkError::TimedOut),
            }
            if self.try_read()? {
                return Ok(());
            }
        }
    }

    /// Reads without blocking. Returns `false` if nothing was available.
    pub(super) fn try_read(&mut self) -> Result<bool, LinkError> {
        match self.stream.try_read(&mut self.chunk) {
            Ok(0) => Err(LinkError::Closed),
            Ok(read) => {
                self.received.extend_from_slice(&self.chunk[..read]);
                let ClientEntry { node, client } = &self.client;
                client.bytes_in.add(read as u64);
                node.stats.shared.replication_in.fetch_add(read as u64, Ordering::Relaxed);
                Ok(true)
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    /// The next line, without its terminator.
    pub(super) async fn line(&mut self) -> Result<Vec<u8>, LinkError> {
        loop {
            if let Some(end) = memchr::memchr(b'\n', &self.received) {
                let mut line: Vec<u8> = self.received.drain(..=end).collect();
                line.pop();
                if line.last() == Some(&b'\r') {
                    line.pop();
                }
                return Ok(line);
            }
            if self.received.len() > LINE_BYTES_MAX {
                return Err(LinkError::LineTooLong);
            }
            self.read().await?;
        }
    }
}
