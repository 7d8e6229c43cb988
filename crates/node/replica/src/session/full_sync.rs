//! Sends a replica its snapshot, while the changes since wait in a backlog.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::{Duration, Instant};

use slotward_encryption::SpoolFile;
use slotward_engine::state::replicas::ReplicaState;
use slotward_replication::{RdbFilter, StreamPoint};
use slotward_runtime::random::random_id;
use slotward_storage::snapshot::PreparedSnapshot;
use socket2::SockRef;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::catch_up::Transfer;
use super::{Session, SessionError};
use crate::KEEPALIVE;
use crate::ReplicaSubsystem;
use crate::bulk::RdbSender;
use crate::copy::CHUNK_BYTES;
use crate::snapshot::new_eof_mark;
use crate::snapshot_queue::{Chunk, RdbBody, StartedSnapshot};

/// Timeout for an RDB-only replica to finish reading and close.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

impl Session {
    pub(super) async fn full_sync(&mut self) -> Result<Transfer, SessionError> {
        let node = self.node.clone();
        node.replication.counters.on_sync_served(&node.replication.counters.full);
        if self.replica.peer.rdb_filter != RdbFilter::Everything {
            return self.sync_without_keys().await;
        }
        let replica = self.replica.clone();
        let mut started =
            pin!(node.subsystem::<ReplicaSubsystem>().full_syncs.join_next(&node, &replica.peer));
        let started = self.keep_alive_until(started.as_mut()).await?;
        let started = started.map_err(|error| SessionError::Snapshot(error.to_string()))?;
        let StartedSnapshot { reader, body, point, progress } = started;
        let transfer = Transfer::start(self, reader)?;
        self.send_fullresync(&point).await?;
        tokio::select! {
            biased;
            result = self.send_snapshot(body) => result?,
            error = transfer.watch_snapshot(&progress.size) => return Err(error),
        }
        Ok(transfer)
    }

    async fn send_snapshot(&mut self, body: RdbBody) -> Result<(), SessionError> {
        match body {
            RdbBody::Streamed { mark, mut chunks } => {
                self.write_all(&[b"$EOF:", &mark[..], b"\r\n"].concat()).await?;
                let mut rdb_sender = self.rdb_sender()?;
                while let Some(chunk) = self.next_chunk(&mut chunks).await? {
                    self.send(&mut rdb_sender, chunk.map_err(SessionError::Snapshot)?).await?;
                }
                self.finish(rdb_sender).await?;
                self.write_all(&mark).await?;
                self.wait_for_ack().await?;
            }
            RdbBody::Spooled(spooled) => {
                let mut spooled = pin!(spooled);
                let spool = self.keep_alive_until(spooled.as_mut()).await?;
                let (file, len) = spool
                    .map_err(|_| "its thread exited".to_owned())
                    .and_then(|spool| spool)
                    .map_err(SessionError::Snapshot)?;
                self.replica.set_state(ReplicaState::Sending);
                self.write_all(format!("${len}\r\n").as_bytes()).await?;
                self.send_file(&file, len).await?;
            }
        }
        Ok(())
    }

    async fn send_fullresync(&self, point: &StreamPoint) -> Result<(), SessionError> {
        if self.request.psync {
            let line = format!("+FULLRESYNC {} {}\r\n", point.id, point.offset);
            self.write_all(line.as_bytes()).await?;
        }
        Ok(())
    }

    /// Sends an RDB without keys (`rdb-filter-only`), which is ready immediately.
    async fn sync_without_keys(&mut self) -> Result<Transfer, SessionError> {
        let node = self.node.clone();
        let mut prepared = PreparedSnapshot::new(&node, Arc::default());
        let with_functions = self.replica.peer.rdb_filter == RdbFilter::Functions;
        let new_id = random_id();
        let (reader, point, data) = node
            .barrier
            .run(|| {
                let (reader, point) = node.replication.attach_reader(new_id);
                (reader, point, prepared.empty_rdb(point, with_functions))
            })
            .await;
        let transfer = Transfer::start(self, reader)?;
        self.send_fullresync(&point).await?;
        if self.replica.peer.supports_eof {
            let mark = new_eof_mark();
            self.write_all(&[b"$EOF:", &mark[..], b"\r\n", &data[..], &mark[..]].concat()).await?;
            self.wait_for_ack().await?;
        } else {
            self.write_all(&[format!("${}\r\n", data.len()).as_bytes(), &data].concat()).await?;
        }
        Ok(transfer)
    }

    /// Half-closes the link of an RDB-only replica and waits for it to close. Closing with unread
    /// input would reset the connection and lose in-flight data.
    pub(super) async fn close_gracefully(&mut self) -> Result<(), SessionError> {
        tracing::info!(replica = self.replica.ip, "RDB-only transfer complete, closing the link");
        let Some(socket) = self.connection.stream.plain_socket() else { return Ok(()) };
        SockRef::from(&socket).shutdown(std::net::Shutdown::Write)?;
        match timeout(CLOSE_TIMEOUT, self.until_closed()).await {
            Ok(SessionError::Closed) | Err(_) => Ok(()),
            Ok(error) => Err(error),
        }
    }

    /// Drains the replica's input until it disconnects.
    async fn until_closed(&mut self) -> SessionError {
        loop {
            if let Err(error) = self.connection.stream.readable().await {
                return error.into();
            }
            if let Err(ended) = self.receive() {
                return ended;
            }
        }
    }

    /// The next RDB chunk. Reads the replica's keepalives meanwhile.
    async fn next_chunk(
        &mut self,
        chunks: &mut mpsc::Receiver<Chunk>,
    ) -> Result<Option<Chunk>, SessionError> {
        loop {
            let stream = &self.connection.stream;
            tokio::select! {
                biased;
                chunk = chunks.recv() => return Ok(chunk),
                ready = stream.readable() => {
                    ready?;
                    self.receive()?;
                }
            }
        }
    }

    async fn send_file(&mut self, file: &SpoolFile, len: u64) -> Result<(), SessionError> {
        let mut file = file.reader()?;
        let mut rdb_sender = self.rdb_sender()?;
        let mut at = 0;
        while at < len {
            let chunk_len = usize::try_from(len - at).unwrap_or(usize::MAX).min(CHUNK_BYTES);
            let mut chunk = vec![0; chunk_len];
            // The file was just written, so this read hits the page cache.
            file.read_exact(&mut chunk)?;
            self.send(&mut rdb_sender, Arc::new(chunk)).await?;
            at += chunk_len as u64;
        }
        self.finish(rdb_sender).await
    }

    /// Starts the RDB sender thread. Returns `None` with TLS, where the worker must encrypt the
    /// data.
    fn rdb_sender(&self) -> Result<Option<RdbSender>, SessionError> {
        let start = |socket| RdbSender::start(socket, self.repl_timeout());
        Ok(self.connection.stream.plain_socket().map(start).transpose()?)
    }

    async fn send(
        &self,
        rdb_sender: &mut Option<RdbSender>,
        chunk: Arc<Vec<u8>>,
    ) -> Result<(), SessionError> {
        match rdb_sender {
            Some(rdb_sender) => {
                self.on_written(chunk.len());
                rdb_sender.send(chunk).await.map_err(SessionError::from_send_error)
            }
            None => self.write_all(&chunk).await,
        }
    }

    async fn finish(&self, rdb_sender: Option<RdbSender>) -> Result<(), SessionError> {
        match rdb_sender {
            Some(rdb_sender) => rdb_sender.finish().await.map_err(SessionError::from_send_error),
            None => Ok(()),
        }
    }

    /// Awaits a slow operation while sending empty lines as keepalives.
    async fn keep_alive_until<T>(
        &mut self,
        mut future: Pin<&mut impl Future<Output = T>>,
    ) -> Result<T, SessionError> {
        loop {
            let stream = &self.connection.stream;
            tokio::select! {
                result = &mut future => return Ok(result),
                ready = stream.readable() => {
                    ready?;
                    self.receive()?;
                }
                () = self.replica.notify.notified() => self.check_disconnect()?,
                _ = self.ticks.tick() => {
                    // A node stalled in the barrier must not send keepalives.
                    drop(self.connection.worker.participant.enter());
                    self.write_all(KEEPALIVE).await?;
                }
            }
        }
    }

    /// Waits for the first acknowledgement before streaming. A replica looks for the EOF marker at
    /// the end of its input, so further bytes would hide it.
    async fn wait_for_ack(&mut self) -> Result<(), SessionError> {
        if self.replica.peer.rdb_only {
            return Ok(());
        }
        // Loading has no time limit as long as the replica sends keepalives.
        let mut last_io = Instant::now();
        while !self.has_acked {
            let stream = &self.connection.stream;
            tokio::select! {
                ready = stream.readable() => {
                    ready?;
                    self.receive()?;
                    last_io = Instant::now();
                }
                () = self.replica.notify.notified() => self.check_disconnect()?,
                _ = self.ticks.tick() => {
                    if last_io.elapsed() > self.repl_timeout() {
                        return Err(SessionError::TimedOut);
                    }
                }
            }
        }
        Ok(())
    }
}
