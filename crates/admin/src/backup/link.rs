//! A replication link that follows a node like a replica, without keeping a data set.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use slotward_config::bytes_of;
use slotward_replication::{
    Framing, Granted, Handshake, HandshakeError, Introduction, Payload, PayloadProgress, Resume,
};

use crate::access::Access;
use crate::client::{self, Stream};

/// Timeout for establishing the connection.
const CONNECTING: Duration = Duration::from_secs(10);
/// Read timeout between cancellation checks.
const MOMENT: Duration = Duration::from_millis(100);
/// A live node sends data, at least a `PING`, more often than this.
const SILENCE: Duration = Duration::from_secs(60);
const ACK_PERIOD: Duration = Duration::from_secs(1);
const PIECE_BYTES: usize = 256 << 10;

/// The reason a link ended.
#[derive(Debug, thiserror::Error)]
pub(super) enum LinkError {
    /// Cancelled locally.
    #[error("cancelled")]
    GivenUp,
    /// The connection broke.
    #[error("the link to a node broke: {0}")]
    Broken(#[from] io::Error),
    /// The node refused the sync request.
    #[error("{0}")]
    Refused(#[from] HandshakeError),
    /// The idle timeout expired.
    #[error("the link to a node timed out")]
    Silent,
}

/// A replication link to a node.
pub(super) struct NodeStream {
    stream: Box<dyn Stream>,
    /// Bytes received but not yet consumed.
    received: Vec<u8>,
    piece: Vec<u8>,
    heard: Instant,
    acked: Instant,
    given_up: Arc<AtomicBool>,
}

impl NodeStream {
    /// Requests a full sync, or a partial sync from `resume`.
    pub(super) fn open(
        access: &Access,
        address: &str,
        resume: Option<Resume>,
        given_up: &Arc<AtomicBool>,
    ) -> Result<(NodeStream, Granted), LinkError> {
        let socket = client::reach(address, CONNECTING)?;
        socket.set_read_timeout(Some(CONNECTING))?;
        socket.set_write_timeout(Some(SILENCE))?;
        let stream = client::secured(address, socket.try_clone()?)?;
        socket.set_read_timeout(Some(MOMENT))?;
        let now = Instant::now();
        let (received, piece) = (Vec::new(), vec![0; PIECE_BYTES]);
        let given_up = given_up.clone();
        let mut link = NodeStream { stream, received, piece, heard: now, acked: now, given_up };
        let access = access.refreshed();
        let (user, password) = access.identity();
        let mut out = Vec::new();
        let introduction = Introduction {
            user: user.map(bytes_of),
            password: password.map(bytes_of),
            resume,
            is_copy: true,
            ..Introduction::default()
        };
        let mut handshake = Handshake::begin(introduction, &mut out);
        loop {
            link.stream.write_all(&out)?;
            out.clear();
            let line = link.line()?;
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
        if self.given_up.load(Ordering::Relaxed) {
            return Err(LinkError::GivenUp);
        }
        match self.stream.read(&mut self.piece) {
            Ok(0) => return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()),
            Ok(read) => {
                self.received.extend_from_slice(&self.piece[..read]);
                self.heard = Instant::now();
            }
            Err(error) if !is_timeout(&error) => return Err(error.into()),
            Err(_) if self.heard.elapsed() > SILENCE => return Err(LinkError::Silent),
            Err(_) => {}
        }
        Ok(())
    }

    /// Streams the snapshot to `take`.
    pub(super) fn payload(
        &mut self,
        framing: Framing,
        mut take: impl FnMut(&[u8]) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let mut payload = Payload::new(framing);
        let mut out = Vec::new();
        loop {
            let progress = payload.feed(&self.received, &mut out);
            take(&out)?;
            out.clear();
            match progress {
                PayloadProgress::Done { rest } => {
                    self.received.drain(..rest);
                    // Some nodes only start streaming once the snapshot is acknowledged.
                    return Ok(self.acknowledge()?);
                }
                PayloadProgress::More => self.received.clear(),
            }
            self.receive()?;
        }
    }

    /// Keeps the link alive for one poll interval without reading.
    pub(super) fn wait(&mut self) -> Result<(), LinkError> {
        std::thread::sleep(MOMENT);
        self.heard = Instant::now();
        if self.acked.elapsed() >= ACK_PERIOD { self.acknowledge() } else { Ok(()) }
    }

    /// Returns the next bytes of the stream; empty if none arrive within one poll interval.
    pub(super) fn stream(&mut self) -> Result<Vec<u8>, LinkError> {
        if self.acked.elapsed() >= ACK_PERIOD {
            self.acknowledge()?;
        }
        if self.received.is_empty() {
            self.receive()?;
        }
        Ok(std::mem::take(&mut self.received))
    }

    /// Sends a heartbeat. The offset is always 0 so that `WAIT` never counts this link as a copy.
    fn acknowledge(&mut self) -> Result<(), LinkError> {
        self.acked = Instant::now();
        Ok(self.stream.write_all(b"*3\r\n$8\r\nREPLCONF\r\n$3\r\nACK\r\n$1\r\n0\r\n")?)
    }
}

fn is_timeout(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut | io::ErrorKind::Interrupted
    )
}
