//! The changes that have waited during a snapshot, until the replica has caught up with them.
//!
//! A tool's link goes on like this for good. Writers never slow down for it, so a burst or an outage of
//! its storage would otherwise cost it its position.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use slotward_engine::node::Node;
use slotward_engine::state::copies::{CopyKind, CopyProgress, CopySample};
use slotward_engine::state::replicas::Replica;
use slotward_engine::state::snapshot_size::SnapshotSize;
use slotward_replication::{LogReader, push_stream_header};
use slotward_runtime::clock;
use slotward_types::ReplOffset;

use super::{Session, SessionError, count_written};
use crate::copy::{Backlog, CHUNK_BYTES, Next};
use crate::output::Output;
use crate::pacing::FullSyncPacer;

/// How often the progress and the write limit are updated during a snapshot.
const UPDATE_INTERVAL: Duration = Duration::from_millis(20);
/// A tool that had caught up is listed again when it is this far behind.
const LISTED_BYTES_MIN: u64 = 8 << 20;

/// A link's backlog and progress.
pub(super) struct Transfer {
    node: Arc<Node>,
    replica: Arc<Replica>,
    peer: String,
    /// `None` if the peer wants only the snapshot.
    backlog: Option<Backlog<LogReader>>,
    /// `None` while the peer has caught up.
    progress: Option<Arc<CopyProgress>>,
    start: ReplOffset,
    sent_offset: ReplOffset,
    sent_bytes: Rc<Cell<u64>>,
}

impl Transfer {
    /// Starts to collect the changes from the reader's position on.
    pub(super) fn start(session: &Session, reader: LogReader) -> Result<Transfer, SessionError> {
        let Session { node, replica, .. } = session;
        let start = reader.position();
        let backlog = (!replica.peer.rdb_only).then(|| Backlog::start(node, reader)).transpose()?;
        let peer = match replica.peer.listening_port {
            0 => session.connection.client.address().into_owned(),
            port => format!("{}:{port}", replica.ip),
        };
        let mut transfer = Transfer {
            node: node.clone(),
            replica: replica.clone(),
            peer,
            backlog,
            progress: None,
            start,
            sent_offset: start,
            sent_bytes: session.sent_bytes.clone(),
        };
        transfer.list();
        Ok(transfer)
    }

    /// Shows the copy to operators.
    fn list(&mut self) {
        let kind = if self.replica.is_follower { CopyKind::FullSync } else { CopyKind::Backup };
        self.progress = Some(self.node.replication.copies.register(kind, self.peer.clone()));
    }

    /// Fails if a replica's changes are lost. A tool may not need them all.
    fn check_backlog(&self) -> Result<(), SessionError> {
        let status =
            self.backlog.as_ref().filter(|_| self.replica.is_follower).map(Backlog::status);
        match status.and_then(|status| status.error.get().cloned()) {
            Some(error) => Err(error.into()),
            None => Ok(()),
        }
    }

    /// The offset up to which the peer has got the changes.
    pub(super) fn sent_offset(&self) -> ReplOffset {
        self.sent_offset
    }

    /// Reports the progress and paces writers while the snapshot is sent and loaded. Returns only if
    /// the changes are lost, without which the snapshot is of no use.
    pub(super) async fn watch_snapshot(&self, size: &SnapshotSize) -> SessionError {
        let status = self.backlog.as_ref().map(Backlog::status);
        let mut pacer = FullSyncPacer::new(self.start);
        loop {
            self.record(Some(size.expected_bytes().saturating_sub(self.sent_bytes.get())));
            if let Err(error) = self.check_backlog() {
                return error;
            }
            if let Some((status, progress)) = status.as_deref().zip(self.progress.as_ref()) {
                let time_left = progress.report().snapshot_time_left();
                pacer.update(&self.node, &self.replica, status, time_left);
            }
            tokio::time::sleep(UPDATE_INTERVAL).await;
        }
    }

    fn waiting_bytes(&self) -> u64 {
        self.node.replication.offset().0.saturating_sub(self.sent_offset.0)
    }

    fn record(&self, snapshot_left_bytes: Option<u64>) {
        let Some(progress) = &self.progress else { return };
        let mut sample = CopySample {
            sent_bytes: self.sent_bytes.get(),
            snapshot_left_bytes,
            ..CopySample::default()
        };
        if let Some(status) = self.backlog.as_ref().map(Backlog::status) {
            sample.written_bytes = self.node.replication.offset().0.saturating_sub(self.start.0);
            sample.waiting_bytes = self.waiting_bytes();
            sample.spooled_bytes = status.disk_bytes.load(Ordering::Relaxed);
        }
        progress.record(clock::boot_now(), sample);
    }

    /// Reports the progress of the changes, unless few of them wait.
    fn on_progress(&mut self) {
        if self.progress.is_none() && self.waiting_bytes() >= LISTED_BYTES_MIN {
            self.list();
        }
        self.record(None);
        if self.waiting_bytes() < CHUNK_BYTES as u64 {
            self.progress = None;
        }
    }
}

impl Session {
    /// Sends the backlog. Returns the log's reader once a replica has caught up.
    pub(super) async fn send_backlog(
        &mut self,
        mut transfer: Transfer,
    ) -> Result<LogReader, SessionError> {
        let framed = self.replica.peer.member.is_some();
        let mut out = Output::default();
        if !self.replica.peer.is_copy_only {
            transfer.backlog.iter().for_each(Backlog::return_reader);
        }
        transfer.on_progress();
        loop {
            if framed && out.is_empty() {
                self.push_lease_ping(&mut out);
            }
            let stream = &self.connection.stream;
            let backlog = transfer.backlog.as_mut().expect("the peer follows the log");
            tokio::select! {
                ready = stream.readable() => {
                    ready?;
                    self.receive()?;
                }
                ready = stream.writable(), if !out.is_empty() => {
                    ready?;
                    self.on_written(count_written(out.write_to(stream))?);
                    // The backlog may have gigabytes, and the worker's clients go first.
                    tokio::task::yield_now().await;
                }
                next = backlog.next(), if out.is_empty() => {
                    let (changes, end) = match next? {
                        Next::Changes(changes, end) => (changes, end),
                        Next::Reader(reader) => return Ok(reader),
                    };
                    // As in `fill`: the changes may be from under a new replication ID.
                    self.check_disconnect()?;
                    if framed {
                        push_stream_header(&mut out.tail, changes.len());
                    }
                    out.tail.extend_from_slice(&changes);
                    if let Some(pacer) = &mut self.pacer {
                        pacer.on_sent(end);
                    }
                    transfer.sent_offset = end;
                    transfer.on_progress();
                }
                () = self.replica.notify.notified() => self.check_disconnect()?,
                _ = self.ticks.tick() => {
                    self.check_peer()?;
                    transfer.check_backlog()?;
                    transfer.on_progress();
                }
            }
        }
    }
}
