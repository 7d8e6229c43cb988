//! Splits one shard's log into segments, and resumes it after a failover.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use slotward_replication::{Granted, Resume, StreamParser, Unit};
use slotward_resp::info::field;
use slotward_types::slot_of;

use super::{Piece, QUEUE_BYTES_MAX, Queue, histories};
use crate::backup::STREAM_LIMITS;
use crate::backup::archive::FileWriter;
use crate::backup::cut::Point;
use crate::backup::link::{LinkError, NodeStream};
use crate::backup::losses::Lookout;
use crate::backup::manifest::{Stretch, shard_file};
use crate::backup::ownership::Claim;
use crate::backup::shard::Copier;

/// A live log carries a time mark every second.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(60);
/// Grace period for a failover to propagate while all masters are reachable but none has the
/// history.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum size of a buffered segment. A larger one is streamed to the store and cannot survive an
/// outage.
const PIECE_BYTES_MAX: usize = 32 << 20;

pub(in crate::backup) struct Follower<'a> {
    link: NodeStream,
    parser: StreamParser,
    received: Resume,
    cutter: Cutter<'a>,
}

impl<'a> Follower<'a> {
    pub(in crate::backup) fn new(
        copier: &'a Copier<'a>,
        queue: &'a Queue,
        link: NodeStream,
        point: Point,
    ) -> Follower<'a> {
        let second = point.clock_ms.div_euclid(1000);
        let cutter = Cutter {
            copier,
            queue,
            log_bytes_max: PIECE_BYTES_MAX
                .min(QUEUE_BYTES_MAX / 8 / queue.state.lock().pieces.len()),
            lookout: Lookout::new(second),
            claim: None,
            second,
            closed: second,
            number: 1,
            stretch: Stretch {
                from: point.offset.0,
                to: point.offset.0,
                second,
                ..Stretch::default()
            },
            log: Vec::new(),
            has_commands: false,
            file: None,
        };
        let parser = StreamParser::new(point.offset, 0, STREAM_LIMITS);
        Follower {
            link,
            parser,
            received: Resume { id: point.history, next: point.offset },
            cutter,
        }
    }

    /// Runs until the chain ends. `ahead` holds bytes already received.
    pub(in crate::backup) fn run(mut self, ahead: Vec<u8>) {
        if let Err(error) = self.follow(ahead) {
            self.cutter.queue.end_at(self.cutter.closed, Some(error));
        }
    }

    fn follow(&mut self, mut bytes: Vec<u8>) -> anyhow::Result<()> {
        let (queue, mut heard) = (self.cutter.queue, Instant::now());
        loop {
            self.received.next.0 += bytes.len() as u64;
            self.cutter.copier.bar.inc(bytes.len() as u64);
            self.parser.feed(&bytes);
            while let Some(unit) = self.parser.next_unit()? {
                self.cutter.add(&unit)?;
            }
            if self.cutter.second >= queue.last() {
                return self.cutter.finish();
            }
            if !std::mem::take(&mut bytes).is_empty() {
                heard = Instant::now();
            }
            match self.link.stream() {
                Err(LinkError::GivenUp) => return Ok(()),
                Ok(more) if !more.is_empty() || heard.elapsed() < IDLE_TIMEOUT => bytes = more,
                _ => match self.reconnect() {
                    Ok(link) => (self.link, heard) = (link, Instant::now()),
                    Err(error) => queue.end_at(self.cutter.second, Some(error)),
                },
            }
        }
    }

    /// Continues at the received offset, with whichever node has the history.
    fn reconnect(&mut self) -> anyhow::Result<NodeStream> {
        let (Cutter { copier, queue, .. }, begun) = (&self.cutter, Instant::now());
        let (shard, mut failed_at) = (copier.index + 1, begun);
        loop {
            let is_over = begun.elapsed() > RECONNECT_TIMEOUT
                || queue.is_ending()
                || copier.given_up.load(Ordering::Relaxed);
            match self.resume() {
                Ok(Some((link, Granted::Continue { id }))) => {
                    self.received.id = id.unwrap_or(self.received.id);
                    return Ok(link);
                }
                Ok(Some(_)) => bail!(
                    "the log of shard {shard} does not continue where the backup ends (repl-backlog-size)"
                ),
                Ok(None) if is_over || failed_at.elapsed() > SEARCH_TIMEOUT => {
                    bail!("no node continues the log of shard {shard}")
                }
                Ok(None) => {}
                Err(error) if is_over => return Err(error),
                Err(_) => failed_at = Instant::now(),
            }
            std::thread::sleep(Duration::from_millis(200));
        }
    }

    /// Returns `None` if all masters reply but none has the history received so far.
    fn resume(&self) -> anyhow::Result<Option<(NodeStream, Granted)>> {
        let Copier { access, given_up, .. } = self.cutter.copier;
        let continues = |address: &str| {
            let info = access.connect(address)?.text(&["INFO", "replication"])?;
            let offset = field(&info, "master_repl_offset").and_then(|text| text.parse().ok());
            anyhow::Ok(
                offset >= Some(self.received.next.0)
                    && histories(&info).any(|id| id == self.received.id.to_string()),
            )
        };
        let (shards, mut outcome) =
            (self.cutter.queue.state.lock().topology.shards.clone(), Ok(None));
        for shard in shards {
            match continues(&shard.master) {
                Ok(true) => {
                    let open =
                        |node: &str| NodeStream::open(access, node, Some(self.received), given_up);
                    let replica = access.best_source(&shard);
                    // A replica that has just restarted has no backlog.
                    if replica != shard.master
                        && continues(&replica).unwrap_or(false)
                        && let Ok(link @ (_, Granted::Continue { .. })) = open(&replica)
                    {
                        return Ok(Some(link));
                    }
                    return Ok(Some(open(&shard.master)?));
                }
                Ok(false) => {}
                Err(error) => outcome = Err(error),
            }
        }
        outcome
    }
}

/// Builds the current segment.
struct Cutter<'a> {
    copier: &'a Copier<'a>,
    queue: &'a Queue,
    log_bytes_max: usize,
    lookout: Lookout,
    claim: Option<Claim>,
    /// The last second that the log has marked.
    second: i64,
    /// The second at which the previous segment ends.
    closed: i64,
    number: u32,
    stretch: Stretch,
    log: Vec<u8>,
    has_commands: bool,
    file: Option<FileWriter>,
}

impl Cutter<'_> {
    fn add(&mut self, unit: &Unit<'_>) -> anyhow::Result<()> {
        self.append(unit.bytes()).context("cannot write the log")?;
        self.stretch.to = unit.end.0;
        self.has_commands |= !unit.is_signal;
        if !self.is_of_moved_slot(unit) {
            self.lookout.see(unit);
        }
        if let Some(new) = Claim::of(unit, self.second)
            && self
                .claim
                .as_ref()
                .is_none_or(|old| old.owned != new.owned || old.importing != new.importing)
        {
            self.stretch.claims.push(self.claim.insert(new).clone());
        }
        if let Some(second) = unit.second {
            self.second = self.second.max(second);
            self.queue.state.lock().claiming[self.copier.index] = Some(self.claim.is_some());
        }
        // The clock may have crossed several segment boundaries at once.
        while self.second >= self.next_end() {
            self.close(self.next_end())?;
        }
        Ok(())
    }

    fn next_end(&self) -> i64 {
        self.queue.first + i64::from(self.number - 1) * self.queue.period
    }

    /// Whether `unit` deletes keys that another shard now owns, which is not data loss.
    fn is_of_moved_slot(&self, unit: &Unit<'_>) -> bool {
        let removal = unit.commands().next().filter(|(_, args)| args.get(0) == Some(b"UNLINK"));
        let key = removal.and_then(|(_, args)| args.get(1));
        key.zip(self.claim.as_ref()).is_some_and(|(key, claim)| !claim.owned.contains(slot_of(key)))
    }

    fn append(&mut self, bytes: &[u8]) -> anyhow::Result<()> {
        if self.file.is_none() && self.log.len() + bytes.len() > self.log_bytes_max {
            let name = shard_file(Some(self.number), self.copier.index, "aof");
            self.file
                .insert(self.copier.archive.create(&name, 0)?)
                .write_all(&std::mem::take(&mut self.log))?;
        }
        match &mut self.file {
            Some(file) => file.write_all(bytes)?,
            None => self.log.extend_from_slice(bytes),
        }
        Ok(())
    }

    fn close(&mut self, until: i64) -> anyhow::Result<()> {
        let next = Stretch {
            from: self.stretch.to,
            to: self.stretch.to,
            second: self.second,
            ..Stretch::default()
        };
        let stretch = Stretch {
            log: self.file.take().map(FileWriter::finish).transpose()?,
            losses: self.lookout.take(),
            ..std::mem::replace(&mut self.stretch, next)
        };
        let log =
            if std::mem::take(&mut self.has_commands) { self.log.clone() } else { Vec::new() };
        self.log.clear();
        self.queue.push(self.copier.index, Piece { until, stretch, log });
        (self.closed, self.number) = (until, self.number + 1);
        self.queue.check_room()
    }

    fn finish(&mut self) -> anyhow::Result<()> {
        if self.closed < self.queue.last() { self.close(self.second) } else { Ok(()) }
    }
}
