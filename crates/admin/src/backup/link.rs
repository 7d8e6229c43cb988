//! Following a node as a replica does, without keeping a data set.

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

/// How long it may take until a node is spoken to.
const CONNECTING: Duration = Duration::from_secs(10);
/// How long a read waits before it is looked whether to stop.
const MOMENT: Duration = Duration::from_millis(100);
/// A node says something more often than that, if only `PING`.
const SILENCE: Duration = Duration::from_secs(60);
const ACK_PERIOD: Duration = Duration::from_secs(1);
const PIECE_BYTES: usize = 256 << 10;

/// Why nothing more comes.
#[derive(Debug, thiserror::Error)]
pub(super) enum LinkError {
    /// We wanted it so.
    #[error("it was given up")]
    GivenUp,
    /// The connection broke.
    #[error("the link to a node broke: {0}")]
    Broken(#[from] io::Error),
    /// The node does not give what it was asked for.
    #[error("{0}")]
    Refused(#[from] HandshakeError),
    /// Nothing was heard for long.
    #[error("a node says nothing any more")]
    Silent,
}

/// A link to a node that sends what it has.
pub(super) struct NodeStream {
    stream: Box<dyn Stream>,
    /// Received and not taken yet.
    received: Vec<u8>,
    piece: Vec<u8>,
    heard: Instant,
    acked: Instant,
    given_up: Arc<AtomicBool>,
}

impl NodeStream {
    /// Asks a node for its data set, or for what follows a position.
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

    /// The next line, without its end.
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

    /// Waits a moment for more.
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

    /// Passes the data set on as it comes.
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
                    // Some nodes go on only when they hear that it has arrived.
                    return Ok(self.acknowledge()?);
                }
                PayloadProgress::More => self.received.clear(),
            }
            self.receive()?;
        }
    }

    /// Keeps the link alive for a moment, without taking anything.
    pub(super) fn wait(&mut self) -> Result<(), LinkError> {
        std::thread::sleep(MOMENT);
        self.heard = Instant::now();
        if self.acked.elapsed() >= ACK_PERIOD { self.acknowledge() } else { Ok(()) }
    }

    /// The stream as it comes; nothing, if nothing has come within a moment.
    pub(super) fn stream(&mut self) -> Result<Vec<u8>, LinkError> {
        if self.acked.elapsed() >= ACK_PERIOD {
            self.acknowledge()?;
        }
        if self.received.is_empty() {
            self.receive()?;
        }
        Ok(std::mem::take(&mut self.received))
    }

    /// Says that we are there. Not how far we are: nobody may count on us for a copy (`WAIT`).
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
