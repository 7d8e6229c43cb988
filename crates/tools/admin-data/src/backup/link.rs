//! A replication link that follows a node like a replica, without keeping a data set.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, TryRecvError};
use std::time::{Duration, Instant};

use slotward_admin_client::access::Access;
use slotward_admin_client::client::{self, Stream};
use slotward_config::bytes_of;
use slotward_replication::{
    Framing, Handshake, HandshakeError, HandshakeParams, Payload, PayloadProgress, Resume,
    SyncGrant,
};
use slotward_resp::info::field;
use slotward_resp::{KnownError, encode_command};

/// Timeout for establishing the connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Read timeout between cancellation checks.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A live node sends data, at least a `PING`, more often than this.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
const ACK_PERIOD: Duration = Duration::from_secs(1);
const READ_BUFFER_BYTES: usize = 256 << 10;
/// Beyond this, a link that is ahead of its consumer reads only enough to stay open.
const READ_AHEAD_BYTES: usize = 64 << 20;

/// The reason a link ended.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LinkError {
    /// Cancelled locally.
    #[error("cancelled")]
    Cancelled,
    /// The connection broke.
    #[error("the link to a node broke: {0}")]
    Broken(#[from] io::Error),
    /// The node refused the sync request.
    #[error("{0}")]
    Refused(#[from] HandshakeError),
    /// The idle timeout expired.
    #[error("the link to a node timed out")]
    TimedOut,
    /// The node had too many writes waiting for the link.
    #[error(
        "{0} closed the link, because the writes during its snapshot exceeded its \
         client-output-buffer-limit for replicas. If it has the memory for them, lift the limit for \
         the time of the copy: CONFIG SET client-output-buffer-limit \"replica 0 0 0\""
    )]
    OutputLimit(String),
}

/// Finds out whether a node has closed a link for its output buffer limit, which it does silently.
pub(crate) struct OutputLimitWatch<'a> {
    access: &'a Access,
    address: &'a str,
    count_before: Option<u64>,
}

impl<'a> OutputLimitWatch<'a> {
    /// Call before the link is opened.
    pub(crate) fn start(access: &'a Access, address: &'a str) -> OutputLimitWatch<'a> {
        OutputLimitWatch { access, address, count_before: limit_disconnections(access, address) }
    }

    /// Replaces the error of a broken link by its cause, if that is the limit.
    pub(crate) fn explain(&self, error: anyhow::Error) -> anyhow::Error {
        let is_limit = matches!(error.downcast_ref(), Some(LinkError::Broken(_)))
            && self.count_before.is_some()
            && limit_disconnections(self.access, self.address) > self.count_before;
        if is_limit { LinkError::OutputLimit(self.address.to_owned()).into() } else { error }
    }
}

fn limit_disconnections(access: &Access, address: &str) -> Option<u64> {
    let info = access.connect(address).ok()?.text(&["INFO", "stats"]).ok()?;
    field(&info, "client_output_buffer_limit_disconnections")?.parse().ok()
}

/// A replication link to a node.
pub(crate) struct NodeStream {
    stream: Box<dyn Stream>,
    /// Bytes received but not yet consumed.
    received: Vec<u8>,
    read_buffer: Vec<u8>,
    last_received: Instant,
    last_ack: Instant,
    acked_offset: u64,
    cancelled: Arc<AtomicBool>,
}

impl NodeStream {
    /// Requests a full sync, or a partial sync from `resume`.
    pub(crate) fn open(
        access: &Access,
        address: &str,
        resume: Option<Resume>,
        cancelled: &Arc<AtomicBool>,
    ) -> Result<(NodeStream, SyncGrant), LinkError> {
        NodeStream::open_with(
            access,
            address,
            HandshakeParams { resume, ..HandshakeParams::default() },
            cancelled,
        )
    }

    /// Like [`NodeStream::open`]. The credentials come from `access`.
    pub(crate) fn open_with(
        access: &Access,
        address: &str,
        params: HandshakeParams,
        cancelled: &Arc<AtomicBool>,
    ) -> Result<(NodeStream, SyncGrant), LinkError> {
        let socket = client::connect_tcp(address, CONNECT_TIMEOUT)?;
        socket.set_read_timeout(Some(CONNECT_TIMEOUT))?;
        socket.set_write_timeout(Some(IDLE_TIMEOUT))?;
        let stream = access.tls().wrap(address, socket.try_clone()?)?;
        socket.set_read_timeout(Some(POLL_INTERVAL))?;
        let now = Instant::now();
        let received = Vec::new();
        let read_buffer = vec![0; READ_BUFFER_BYTES];
        let cancelled = cancelled.clone();
        let mut link = NodeStream {
            stream,
            received,
            read_buffer,
            last_received: now,
            last_ack: now,
            acked_offset: 0,
            cancelled,
        };
        let access = access.refreshed();
        let (user, password) = access.credentials();
        let mut out = Vec::new();
        let params = HandshakeParams {
            user: user.map(bytes_of),
            password: password.map(bytes_of),
            is_copy_only: true,
            ..params
        };
        let mut handshake = Handshake::begin(params, &mut out);
        loop {
            link.stream.write_all(&out)?;
            out.clear();
            let mut line = link.line()?;
            // The password may be meant for other servers.
            if KnownError::NoPasswordSet.matches(&String::from_utf8_lossy(&line)) {
                line = b"+OK".to_vec();
            }
            if let Some(granted) = handshake.on_line(&line, &mut out)? {
                return Ok((link, granted));
            }
        }
    }

    /// Reads the next line, without its terminator.
    fn line(&mut self) -> Result<Vec<u8>, LinkError> {
        loop {
            if let Some(end) = self.received.iter().position(|byte| *byte == b'\n') {
                let mut line: Vec<u8> = self.received.drain(..=end).collect();
                line.truncate(line.trim_ascii_end().len());
                return Ok(line);
            }
            self.receive()?;
        }
    }

    /// Waits up to one poll interval for more data.
    fn receive(&mut self) -> Result<(), LinkError> {
        if self.cancelled.load(Ordering::Relaxed) {
            return Err(LinkError::Cancelled);
        }
        match self.stream.read(&mut self.read_buffer) {
            Ok(0) => return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()),
            Ok(read) => {
                self.received.extend_from_slice(&self.read_buffer[..read]);
                self.last_received = Instant::now();
            }
            Err(error) if !is_timeout(&error) => return Err(error.into()),
            Err(_) if self.last_received.elapsed() > IDLE_TIMEOUT => {
                return Err(LinkError::TimedOut);
            }
            Err(_) => {}
        }
        Ok(())
    }

    /// Streams the snapshot to `sink`.
    pub(crate) fn payload(
        &mut self,
        framing: Framing,
        mut sink: impl FnMut(&[u8]) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let mut payload = Payload::new(framing);
        let mut out = Vec::new();
        loop {
            let progress = payload.feed(&self.received, &mut out);
            sink(&out)?;
            out.clear();
            match progress {
                PayloadProgress::Done { rest } => {
                    self.received.drain(..rest);
                    // Some nodes only start streaming once the snapshot is acknowledged.
                    return Ok(self.acknowledge()?);
                }
                PayloadProgress::Incomplete => self.received.clear(),
            }
            self.receive()?;
        }
    }

    /// Keeps the link open for a moment while nobody consumes it. [`NodeStream::stream`] returns
    /// the bytes later.
    pub(crate) fn read_ahead(&mut self) -> Result<(), LinkError> {
        // A node closes a link that accepts nothing, even if it acknowledges.
        if self.received.len() >= READ_AHEAD_BYTES {
            std::thread::sleep(ACK_PERIOD);
        }
        if self.last_ack.elapsed() >= ACK_PERIOD {
            self.acknowledge()?;
        }
        self.receive()
    }

    /// Keeps the link open during `work`. If it breaks meanwhile, its next use fails too.
    pub(crate) fn keep_open_during<T>(&mut self, work: impl FnOnce() -> T) -> T {
        std::thread::scope(|scope| {
            let (_working, ended) = mpsc::channel::<()>();
            scope.spawn(move || {
                // Most work is over before it is worth a read, which would have to time out.
                let _ = ended.recv_timeout(POLL_INTERVAL);
                while ended.try_recv() == Err(TryRecvError::Empty) && self.read_ahead().is_ok() {}
            });
            work()
        })
    }

    /// Returns the next bytes of the stream; empty if none arrive within one poll interval.
    pub(crate) fn stream(&mut self) -> Result<Vec<u8>, LinkError> {
        if self.last_ack.elapsed() >= ACK_PERIOD {
            self.acknowledge()?;
        }
        if self.received.is_empty() {
            self.receive()?;
        }
        Ok(std::mem::take(&mut self.received))
    }

    /// Acknowledges an offset that the node must not wait for in vain.
    pub(crate) fn acknowledge_up_to(&mut self, offset: u64) -> Result<(), LinkError> {
        self.acked_offset = offset;
        self.acknowledge()
    }

    /// Sends a heartbeat. The offset does not advance, so that `WAIT` does not count this link as a copy.
    fn acknowledge(&mut self) -> Result<(), LinkError> {
        self.last_ack = Instant::now();
        let mut out = Vec::new();
        encode_command(
            &mut out,
            ["REPLCONF", "ACK", &self.acked_offset.to_string()].map(str::as_bytes),
        );
        Ok(self.stream.write_all(&out)?)
    }
}

fn is_timeout(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut | io::ErrorKind::Interrupted
    )
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::os::unix::net::UnixStream;

    use super::*;

    #[test]
    fn a_link_reads_and_acknowledges_during_other_work() {
        let (socket, mut node) = UnixStream::pair().unwrap();
        socket.set_read_timeout(Some(POLL_INTERVAL)).unwrap();
        node.set_write_timeout(Some(CONNECT_TIMEOUT)).unwrap();
        node.set_read_timeout(Some(CONNECT_TIMEOUT)).unwrap();
        let mut link = NodeStream {
            stream: Box::new(socket),
            received: Vec::new(),
            read_buffer: vec![0; READ_BUFFER_BYTES],
            last_received: Instant::now(),
            last_ack: Instant::now(),
            acked_offset: 0,
            cancelled: Arc::default(),
        };
        // More than the socket holds.
        let log = vec![7; 4 << 20];
        link.keep_open_during(|| {
            node.write_all(&log).unwrap();
            node.read_exact(&mut [0; 4]).unwrap();
        });
        let mut received = Vec::new();
        while received.len() < log.len() {
            received.extend(link.stream().unwrap());
        }
        assert!(received == log);
    }
}
