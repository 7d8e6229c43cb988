//! Backs up one shard: its snapshot, its log up to the cut and, with `--follow`, the log after it.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::mpsc::{Receiver, Sender, TryRecvError};

use anyhow::{Context, bail, ensure};
use indicatif::ProgressBar;
use slotward_keyspace::EncodingLimits;
use slotward_rdb::{Event, ReadLimits, Reader};
use slotward_replication::{Framing, Granted};
use slotward_resp::info::field;

use super::archive::{Archive, FileSeal, FileWriter};
use super::cut::Point;
use super::follow::{Follower, Queue};
use super::link::{LinkError, NodeStream};
use super::manifest::{ShardCopy, shard_file};
use super::ownership::Claim;
use super::trial::Trial;
use crate::access::{Access, Shard};

/// Maximum number of log bytes buffered while waiting for the cut, which is taken soon after the
/// last shard starts. Any excess waits on the node.
const AHEAD_BYTES: usize = 64 << 20;
/// Size of the snapshot prefix that is searched for AUX fields.
const HEAD_BYTES: usize = 4 << 10;

/// Progress reports from a shard's thread until the backup is complete.
pub(super) enum Report {
    /// The node has started sending a snapshot taken at some offset.
    Begun,
    /// The shard is stored up to the cut.
    Copied(Box<ShardCopy>),
    Failed(anyhow::Error),
}

/// The cut, as sent to a shard's thread.
pub(super) struct Order {
    /// The shard's position at the cut.
    pub(super) point: Point,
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
    pub(super) orders: Receiver<Order>,
    pub(super) given_up: Arc<AtomicBool>,
    pub(super) bar: ProgressBar,
}

impl Copier<'_> {
    /// Runs to completion and reports any failure.
    pub(super) fn run(mut self) {
        if let Err(error) = self.copy() {
            self.tell(Report::Failed(error));
        }
    }

    fn tell(&self, report: Report) {
        // The receiver is gone if the backup was cancelled.
        let _unheard = self.reports.send((self.index, report));
    }

    fn file(&self, kind: &str, bytes: u64) -> anyhow::Result<FileWriter> {
        self.archive.create(&shard_file(None, self.index, kind), bytes)
    }

    /// Estimates an upper bound of the snapshot's size, which rarely exceeds the node's memory
    /// usage.
    fn expected(&self, source: &str, framing: &Framing) -> u64 {
        if let Framing::Length(bytes) = framing {
            return *bytes;
        }
        let info = self.access.connect(source).and_then(|mut it| it.text(&["INFO", "memory"]));
        let used = info.ok().and_then(|info| field(&info, "used_memory")?.parse::<u64>().ok());
        used.unwrap_or_default().saturating_mul(2)
    }

    fn copy(&mut self) -> anyhow::Result<()> {
        let source = self.access.best_source(self.shard);
        let (mut link, granted) = NodeStream::open(self.access, &source, None, &self.given_up)?;
        let Granted::Full { id, offset, framing } = granted else {
            bail!("{source} did not grant a full sync");
        };
        self.tell(Report::Begun);
        if let Framing::Length(bytes) = framing {
            self.bar.set_length(bytes);
        }
        // Slotward nodes cannot contain unsupported types.
        let info = self.access.connect(&source)?.text(&["INFO", "server"])?;
        let is_ours = field(&info, "slotward_version").is_some();
        let mut trial = if is_ours { None } else { Some(Trial::begin()?) };
        let mut base = self.file("rdb", self.expected(&source, &framing))?;
        let mut head = Vec::new();
        link.payload(framing, |bytes| {
            self.bar.inc(bytes.len() as u64);
            let room = HEAD_BYTES.saturating_sub(head.len()).min(bytes.len());
            head.extend_from_slice(&bytes[..room]);
            if let Some(trial) = &mut trial {
                trial.feed(bytes);
            }
            base.write_all(bytes).context("cannot write the data set")
        })?;
        trial.map_or(Ok(()), Trial::finish)?;
        let base = base.finish()?;
        let mut ahead = Vec::new();
        let Order { point, claim, queue } = self.order(&mut link, &mut ahead)?;
        ensure!(
            point.history == id && point.offset >= offset,
            LinkError::Broken(std::io::Error::other("the shard has changed its master"))
        );
        let bytes = usize::try_from(point.offset.0 - offset.0)?;
        let log = self.up_to(bytes, &mut link, &mut ahead)?;
        let database = database_of(&head);
        self.tell(Report::Copied(Box::new(ShardCopy {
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
            Follower::new(self, &queue, link, point).run(ahead);
        }
        Ok(())
    }

    /// Waits for the cut while keeping the link alive.
    fn order(&self, link: &mut NodeStream, ahead: &mut Vec<u8>) -> anyhow::Result<Order> {
        loop {
            match self.orders.try_recv() {
                Ok(order) => return Ok(order),
                Err(TryRecvError::Disconnected) => return Err(LinkError::GivenUp.into()),
                Err(TryRecvError::Empty) if ahead.len() < AHEAD_BYTES => {
                    ahead.extend(link.stream()?);
                }
                Err(TryRecvError::Empty) => link.wait()?,
            }
        }
    }

    /// Stores the next `bytes` bytes of the stream. Any excess remains in `ahead`.
    fn up_to(
        &self,
        bytes: usize,
        link: &mut NodeStream,
        ahead: &mut Vec<u8>,
    ) -> anyhow::Result<Option<FileSeal>> {
        if bytes == 0 {
            return Ok(None);
        }
        let mut log = self.file("aof", bytes as u64)?;
        let mut left = bytes;
        loop {
            let part = left.min(ahead.len());
            log.write_all(&ahead[..part]).context("cannot write the log")?;
            ahead.drain(..part);
            left -= part;
            if left == 0 {
                return log.finish().map(Some);
            }
            *ahead = link.stream()?;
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
