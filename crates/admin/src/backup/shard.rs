//! Backs up one shard: its snapshot, its log up to the cut and, with `--follow`, the log after it.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::mpsc::{Receiver, Sender, TryRecvError};

use anyhow::{Context, bail, ensure};
use indicatif::ProgressBar;
use slotward_keyspace::EncodingLimits;
use slotward_rdb::{Event, ReadLimits, Reader};
use slotward_replication::{Framing, SyncGrant};
use slotward_resp::info::field;

use super::archive::{Archive, FileDigest, FileWriter};
use super::cut::CutPoint;
use super::follow::{Follower, Queue};
use super::link::{LinkError, NodeStream};
use super::manifest::{ShardCopy, shard_file};
use super::ownership::Claim;
use super::trial::SnapshotValidator;
use crate::access::{Access, Shard};

/// Maximum number of log bytes buffered while waiting for the cut, which is taken soon after the
/// last shard starts. Any excess waits on the node.
const READ_AHEAD_BYTES_MAX: usize = 64 << 20;
/// Size of the snapshot prefix that is searched for AUX fields.
const HEAD_BYTES: usize = 4 << 10;

/// Progress reports from a shard's thread until the backup is complete.
pub(super) enum Report {
    /// The node has started sending a snapshot taken at some offset.
    Started,
    /// The shard is stored up to the cut.
    Copied(Box<ShardCopy>),
    Failed(anyhow::Error),
}

/// The cut, as sent to a shard's thread.
pub(super) struct CutNotice {
    /// The shard's position at the cut.
    pub(super) point: CutPoint,
    pub(super) claim: Claim,
    /// Destination of the log after the cut, with `--follow`.
    pub(super) queue: Option<Arc<Queue>>,
}

/// The state of a shard's copy thread.
pub(super) struct Copier<'c> {
    pub(super) access: &'c Access,
    pub(super) archive: Archive<'c>,
    pub(super) index: usize,
    pub(super) shard: &'c Shard,
    pub(super) reports: Sender<(usize, Report)>,
    pub(super) cut_notices: Receiver<CutNotice>,
    pub(super) cancelled: Arc<AtomicBool>,
    pub(super) bar: ProgressBar,
}

impl Copier<'_> {
    /// Runs to completion and reports any failure.
    pub(super) fn run(mut self) {
        if let Err(error) = self.copy() {
            self.send_report(Report::Failed(error));
        }
    }

    fn send_report(&self, report: Report) {
        // The receiver is gone if the backup was cancelled.
        let _ignored = self.reports.send((self.index, report));
    }

    fn create_file(&self, kind: &str, bytes: u64) -> anyhow::Result<FileWriter> {
        self.archive.create(&shard_file(None, self.index, kind), bytes)
    }

    /// Estimates an upper bound of the snapshot's size, which rarely exceeds the node's memory
    /// usage.
    fn estimate_size(&self, source: &str, framing: &Framing) -> u64 {
        if let Framing::Length(bytes) = framing {
            return *bytes;
        }
        let info = self.access.connect(source).and_then(|mut it| it.text(&["INFO", "memory"]));
        let used = info.ok().and_then(|info| field(&info, "used_memory")?.parse::<u64>().ok());
        used.unwrap_or_default().saturating_mul(2)
    }

    fn copy(&mut self) -> anyhow::Result<()> {
        let source = self.access.best_source(self.shard);
        let (mut link, granted) = NodeStream::open(self.access, &source, None, &self.cancelled)?;
        let SyncGrant::Full { id, offset, framing } = granted else {
            bail!("{source} did not grant a full sync");
        };
        self.send_report(Report::Started);
        if let Framing::Length(bytes) = framing {
            self.bar.set_length(bytes);
        }
        // Slotward nodes cannot contain unsupported types.
        let info = self.access.connect(&source)?.text(&["INFO", "server"])?;
        let is_slotward = field(&info, "slotward_version").is_some();
        let mut validator = if is_slotward { None } else { Some(SnapshotValidator::begin()?) };
        let mut base = self.create_file("rdb", self.estimate_size(&source, &framing))?;
        let mut head = Vec::new();
        link.payload(framing, |bytes| {
            self.bar.inc(bytes.len() as u64);
            let count = HEAD_BYTES.saturating_sub(head.len()).min(bytes.len());
            head.extend_from_slice(&bytes[..count]);
            if let Some(validator) = &mut validator {
                validator.feed(bytes);
            }
            base.write_all(bytes).context("cannot write the data set")
        })?;
        validator.map_or(Ok(()), SnapshotValidator::finish)?;
        let base = base.finish()?;
        let mut buffered = Vec::new();
        let CutNotice { point, claim, queue } = self.wait_for_cut(&mut link, &mut buffered)?;
        ensure!(
            point.repl_id == id && point.offset >= offset,
            LinkError::Broken(std::io::Error::other("the shard has changed its master"))
        );
        let bytes = usize::try_from(point.offset.0 - offset.0)?;
        let log = self.store_log(bytes, &mut link, &mut buffered)?;
        let database = database_of(&head);
        self.send_report(Report::Copied(Box::new(ShardCopy {
            slots: claim.owned.into(),
            importing: claim.importing,
            master: self.shard.master.clone(),
            source,
            history: id.to_string(),
            base,
            base_offset: offset.0,
            database,
            log,
            offset: point.offset.0,
            clock_ms: point.clock_ms,
        })));
        if let Some(queue) = queue {
            Follower::new(self, &queue, link, point).run(buffered);
        }
        Ok(())
    }

    /// Waits for the cut while keeping the link alive.
    fn wait_for_cut(
        &self,
        link: &mut NodeStream,
        buffered: &mut Vec<u8>,
    ) -> anyhow::Result<CutNotice> {
        loop {
            match self.cut_notices.try_recv() {
                Ok(cut) => return Ok(cut),
                Err(TryRecvError::Disconnected) => return Err(LinkError::Cancelled.into()),
                Err(TryRecvError::Empty) if buffered.len() < READ_AHEAD_BYTES_MAX => {
                    buffered.extend(link.stream()?);
                }
                Err(TryRecvError::Empty) => link.wait()?,
            }
        }
    }

    /// Stores the next `bytes` bytes of the stream. Any excess remains in `buffered`.
    fn store_log(
        &self,
        bytes: usize,
        link: &mut NodeStream,
        buffered: &mut Vec<u8>,
    ) -> anyhow::Result<Option<FileDigest>> {
        if bytes == 0 {
            return Ok(None);
        }
        let mut log = self.create_file("aof", bytes as u64)?;
        let mut left = bytes;
        loop {
            let part = left.min(buffered.len());
            log.write_all(&buffered[..part]).context("cannot write the log")?;
            buffered.drain(..part);
            left -= part;
            if left == 0 {
                return log.finish().map(Some);
            }
            *buffered = link.stream()?;
        }
    }
}

/// Returns the stream's selected database after the snapshot, if the snapshot records it.
fn database_of(head: &[u8]) -> Option<u16> {
    let limits = EncodingLimits::default();
    let mut reader = Reader::new(head, &limits, ReadLimits::default());
    while let Ok(Event::Aux { name, value }) = reader.next_event() {
        if name == b"repl-stream-db" {
            return std::str::from_utf8(&value).ok()?.parse().ok();
        }
    }
    None
}
