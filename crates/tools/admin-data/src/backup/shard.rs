//! Backs up one shard: its snapshot, its log up to the cut and, with `--follow`, the log after it.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::mpsc::{Receiver, Sender, TryRecvError};

use anyhow::{Context, bail, ensure};
use indicatif::ProgressBar;
use slotward_admin_client::access::{Access, Shard};
use slotward_keyspace::EncodingLimits;
use slotward_rdb::{Event, ReadLimits, Reader};
use slotward_replication::{Framing, SyncGrant};
use slotward_resp::info::field;
use slotward_types::{ReplId, ReplOffset};

use super::archive::{Archive, FileDigest, FileWriter};
use super::cut::{CutPoint, empty_master_point};
use super::follow::{Follower, Queue};
use super::link::{LinkError, NodeStream, OutputLimitWatch};
use super::manifest::{ShardCopy, shard_file};
use super::ownership::Claim;
use super::trial::SnapshotValidator;

/// Size of the snapshot prefix that is searched for AUX fields.
const HEAD_BYTES: usize = 4 << 10;

/// Progress reports from a shard's thread until the backup is complete.
pub(super) enum Report {
    /// The node at this address has started sending a snapshot taken at some offset.
    Started(String),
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
    /// Names the files of the snapshot and of the log up to the cut.
    pub(super) index: usize,
    pub(super) shard: &'c Shard,
    pub(super) cancelled: Arc<AtomicBool>,
    pub(super) bar: ProgressBar,
}

/// A stored snapshot, and the link on which its log follows.
struct Snapshot {
    link: NodeStream,
    /// The bytes of the log that have been received, but not stored.
    buffered: Vec<u8>,
    source: String,
    id: ReplId,
    offset: ReplOffset,
    file: FileDigest,
    database: Option<u16>,
}

impl Copier<'_> {
    /// Copies a shard of the base backup. Runs to completion and reports any failure.
    pub(super) fn run(self, reports: &Sender<(usize, Report)>, cut_notices: &Receiver<CutNotice>) {
        // The receiver is gone if the backup was cancelled.
        let send = |report| _ = reports.send((self.index, report));
        let source = self.access.best_source(self.shard);
        let output_limit = OutputLimitWatch::start(self.access, &source);
        let copy = || {
            let on_start = || send(Report::Started(source.clone()));
            let mut snapshot = self.store_snapshot(source.clone(), on_start)?;
            let CutNotice { point, claim, queue } = wait_for_cut(cut_notices, &mut snapshot.link)?;
            send(Report::Copied(Box::new(self.store_until(point, claim, &mut snapshot)?)));
            if let Some(queue) = queue {
                Follower::new(&self, &queue, self.index, snapshot.link, point)
                    .run(snapshot.buffered);
            }
            anyhow::Ok(())
        };
        if let Err(error) = copy() {
            send(Report::Failed(output_limit.explain(error)));
        }
    }

    /// Adds a master without slots to a running chain, and follows it. A failure leaves the chain as it is.
    pub(super) fn join(self, queue: &Queue) -> anyhow::Result<()> {
        let mut snapshot = self.store_snapshot(self.access.best_source(self.shard), || ())?;
        let point = empty_master_point(&mut self.access.connect(&self.shard.master)?)?;
        let index = queue.add_shard(self.store_until(point, Claim::default(), &mut snapshot)?);
        Follower::new(&self, queue, index, snapshot.link, point).run(snapshot.buffered);
        Ok(())
    }

    fn create_file(&self, kind: &str, bytes: u64) -> anyhow::Result<FileWriter> {
        self.archive.create(&shard_file(None, self.index, kind), bytes)
    }

    /// Estimates an upper bound of the snapshot's size, which rarely exceeds the node's memory
    /// usage and its offloaded values.
    fn estimate_size(&self, source: &str, framing: &Framing) -> u64 {
        if let Framing::Length(bytes) = framing {
            return *bytes;
        }
        let info = self.access.connect(source).and_then(|mut it| it.text(&["INFO"]));
        let info = info.unwrap_or_default();
        let sizes = ["used_memory", "tier_data_bytes"].into_iter();
        sizes.filter_map(|name| field(&info, name)?.parse::<u64>().ok()).sum::<u64>() * 2
    }

    fn store_snapshot(&self, source: String, on_start: impl FnOnce()) -> anyhow::Result<Snapshot> {
        let (mut link, granted) = NodeStream::open(self.access, &source, None, &self.cancelled)?;
        let SyncGrant::Full { id, offset, framing } = granted else {
            bail!("{source} did not grant a full sync");
        };
        on_start();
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
        // A store may take minutes to assemble or to sync a large file.
        let file = link.keep_open_during(|| {
            validator.map_or(Ok(()), SnapshotValidator::finish)?;
            base.finish()
        })?;
        Ok(Snapshot {
            link,
            buffered: Vec::new(),
            source,
            id,
            offset,
            file,
            database: database_of(&head),
        })
    }

    /// Stores the log from the snapshot to the cut.
    fn store_until(
        &self,
        point: CutPoint,
        claim: Claim,
        snapshot: &mut Snapshot,
    ) -> anyhow::Result<ShardCopy> {
        ensure!(
            point.repl_id == snapshot.id && point.offset >= snapshot.offset,
            LinkError::Broken(std::io::Error::other("the shard has changed its master"))
        );
        let bytes = usize::try_from(point.offset.0 - snapshot.offset.0)?;
        let log = self.store_log(bytes, &mut snapshot.link, &mut snapshot.buffered)?;
        Ok(ShardCopy {
            slots: claim.owned.into(),
            importing: claim.importing,
            master: self.shard.master.clone(),
            source: snapshot.source.clone(),
            history: snapshot.id.to_string(),
            base: snapshot.file.clone(),
            base_offset: snapshot.offset.0,
            database: snapshot.database,
            log,
            offset: point.offset.0,
            clock_ms: point.clock_ms,
        })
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
                return link.keep_open_during(|| log.finish()).map(Some);
            }
            *buffered = link.stream()?;
        }
    }
}

/// Waits for the cut while keeping the link alive.
fn wait_for_cut(
    cut_notices: &Receiver<CutNotice>,
    link: &mut NodeStream,
) -> anyhow::Result<CutNotice> {
    loop {
        match cut_notices.try_recv() {
            Ok(cut) => return Ok(cut),
            Err(TryRecvError::Disconnected) => return Err(LinkError::Cancelled.into()),
            Err(TryRecvError::Empty) => link.read_ahead()?,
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
