//! A connection to or from `region-port`, with keepalives, timeouts and the rate limit.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow};
use bytes::{Buf, BytesMut};
use serde::Serialize;
use serde::de::DeserializeOwned;
use slotward_engine::Node;
use slotward_regions::frame::{self, Codec, Decoder, HEADER_BYTES};
use slotward_runtime::congestion::Congestion;
use slotward_tls::Wire;
use tokio::io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::sync::mpsc;
use tokio::time::{timeout, timeout_at};

use super::protocol::Request;

const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
/// The time without any received byte after which the peer counts as unreachable.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(6);
/// The time for which a peer may apply backpressure.
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);
const CALL_TIMEOUT: Duration = Duration::from_secs(20);
const CHUNK_BYTES: usize = 64 << 10;
const QUEUED_MAX: usize = 4;
/// Under a rate limit, a second's allowance is sent in this many chunks.
const CHUNKS_PER_SECOND: u64 = 100;
/// Unused allowance is kept for this long, which makes up for late timers.
const BURST: Duration = Duration::from_millis(20);

/// Encoded messages, and whether they are data for the other region.
type Outgoing = (Vec<u8>, bool);

pub(super) struct Connection {
    node: Arc<Node>,
    reader: ReadHalf<Wire>,
    received: BytesMut,
    received_at: Instant,
    decoder: Decoder,
    outgoing: mpsc::Sender<Outgoing>,
}

impl Connection {
    pub(super) fn new(node: &Arc<Node>, wire: Wire) -> Connection {
        let congestion = Congestion::new(wire.socket());
        let ((reader, writer), (outgoing, queue)) =
            (tokio::io::split(wire), mpsc::channel(QUEUED_MAX));
        tokio::spawn(write_all(node.clone(), writer, congestion, queue));
        Connection {
            node: node.clone(),
            reader,
            received: BytesMut::new(),
            received_at: Instant::now(),
            decoder: Decoder::default(),
            outgoing,
        }
    }

    async fn enqueue(&self, message: &impl Serialize, is_data: bool) -> anyhow::Result<()> {
        let codec = if self.node.live.load().settings.region_compression == "lz4" {
            Codec::Lz4
        } else {
            Codec::None
        };
        self.outgoing
            .send((frame::encode(message, codec), is_data))
            .await
            .map_err(|_| anyhow!("the connection was closed"))
    }

    pub(super) async fn send(&self, message: &impl Serialize) -> anyhow::Result<()> {
        self.enqueue(message, false).await
    }

    pub(super) async fn reply(&self, value: &impl Serialize) -> anyhow::Result<()> {
        self.send(&Ok::<_, String>(value)).await
    }

    /// Sends a reply with `bytes` of units or of a copy, within the rate limit.
    pub(super) async fn reply_with_data(
        &self,
        value: &impl Serialize,
        bytes: usize,
    ) -> anyhow::Result<()> {
        self.node.regions.stats.sent_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        self.enqueue(&Ok::<_, String>(value), bytes > 0).await
    }

    /// Whether no message is queued, so that a few can be sent without waiting.
    pub(super) fn is_drained(&self) -> bool {
        self.outgoing.capacity() == QUEUED_MAX
    }

    /// Whether more has arrived than was received.
    pub(super) fn has_backlog(&self) -> bool {
        !self.received.is_empty()
    }

    /// Receives a message. Cancel-safe.
    pub(super) async fn receive<T: DeserializeOwned>(&mut self) -> anyhow::Result<T> {
        loop {
            while let Some((header, rest)) = self.received.split_first_chunk()
                && let Some(payload) = rest.get(..frame::payload_len(header)?)
            {
                let message = self.decoder.push(header, payload)?;
                let len = payload.len();
                self.received.advance(HEADER_BYTES + len);
                if let Some(message) = message {
                    return Ok(message);
                }
            }
            self.received.reserve(CHUNK_BYTES);
            match timeout_at(
                (self.received_at + IDLE_TIMEOUT).into(),
                self.reader.read_buf(&mut self.received),
            )
            .await
            {
                Err(_) => anyhow::bail!("the connection timed out"),
                Ok(Ok(1..)) => self.received_at = Instant::now(),
                Ok(Err(error)) if error.kind() != io::ErrorKind::UnexpectedEof => {
                    return Err(error.into());
                }
                Ok(_) => anyhow::bail!("the connection was closed"),
            }
        }
    }

    /// Receives a reply. Cancel-safe.
    pub(super) async fn receive_reply<T: DeserializeOwned>(&mut self) -> anyhow::Result<T> {
        self.receive::<Result<T, String>>().await?.map_err(anyhow::Error::msg)
    }

    /// Sends a request that has one reply.
    pub(super) async fn call<T: DeserializeOwned>(
        &mut self,
        request: &Request,
    ) -> anyhow::Result<T> {
        self.send(request).await?;
        timeout(CALL_TIMEOUT, self.receive_reply()).await.ok().context("the request timed out")?
    }

    /// Sends an error. Closing with unread input would reset the connection and discard it.
    pub(super) async fn close_with(mut self, error: &anyhow::Error) {
        if self.send(&Err::<(), _>(format!("{error:#}"))).await.is_ok() {
            let _closed =
                timeout(IDLE_TIMEOUT, tokio::io::copy(&mut self.reader, &mut tokio::io::sink()))
                    .await;
        }
    }
}

async fn write_all(
    node: Arc<Node>,
    mut writer: WriteHalf<Wire>,
    mut congestion: Option<Congestion>,
    mut queue: mpsc::Receiver<Outgoing>,
) -> io::Result<()> {
    while let Some((bytes, is_data)) = timeout(KEEPALIVE_INTERVAL, queue.recv())
        .await
        .unwrap_or_else(|_| Some((frame::keepalive(), false)))
    {
        let mut rest = &bytes[..];
        while !rest.is_empty() && !queue.is_closed() {
            let chunk = rest;
            let len = rest.len().min(CHUNK_BYTES);
            let len = if is_data { throttle(&node, len).await } else { len };
            congestion.iter_mut().for_each(Congestion::adapt);
            timeout(WRITE_TIMEOUT, writer.write_all(&chunk[..len])).await??;
            rest = &rest[len..];
        }
        timeout(WRITE_TIMEOUT, writer.flush()).await??;
    }
    Ok(())
}

/// Waits until `region-bytes-per-second` allows sending, and returns how much of `len` may be sent.
async fn throttle(node: &Node, mut len: usize) -> usize {
    let rate = node.live.load().settings.region_bytes_per_second;
    if rate > 0 {
        len = len.min(rate.div_ceil(CHUNKS_PER_SECOND) as usize);
        let start = {
            let mut busy_until = node.regions.busy_until.lock();
            let earliest = Instant::now() - BURST;
            let start = busy_until.map_or(earliest, |until| until.max(earliest));
            *busy_until = Some(start + Duration::from_secs_f64(len as f64 / rate as f64));
            start
        };
        tokio::time::sleep_until(start.into()).await;
    }
    node.regions.stats.wire_bytes.fetch_add(len as u64, Ordering::Relaxed);
    len
}
