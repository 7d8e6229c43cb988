//! Splits one shard's log into segments, resumes it after a failover, and retires a shard that has left.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use slotward_replication::{Resume, StreamParser, SyncGrant, Unit};
use slotward_resp::info::field;
use slotward_types::slot_of;

use super::{PendingSegment, QUEUE_BYTES_MAX, Queue, State, replication_ids};
use crate::backup::STREAM_LIMITS;
use crate::backup::archive::FileWriter;
use crate::backup::cut::CutPoint;
use crate::backup::link::{LinkError, NodeStream};
use crate::backup::losses::LossDetector;
use crate::backup::manifest::{LogSegment, shard_file};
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
const SEGMENT_BYTES_MAX: usize = 32 << 20;

pub(in crate::backup) struct Follower<'a> {
    link: NodeStream,
    parser: StreamParser,
    received: Resume,
    segmenter: Segmenter<'a>,
}

impl<'a> Follower<'a> {
    pub(in crate::backup) fn new(
        copier: &'a Copier<'a>,
        queue: &'a Queue,
        index: usize,
        link: NodeStream,
        point: CutPoint,
    ) -> Follower<'a> {
        let second = point.clock_ms.div_euclid(1000);
        let state = queue.state.lock();
        let number = state.shards[index].first_number;
        let segmenter = Segmenter {
            copier,
            queue,
            index,
            is_added: state.shards[index].new_copy.is_some(),
            log_bytes_max: SEGMENT_BYTES_MAX.min(QUEUE_BYTES_MAX / 8 / state.shards.len()),
            loss_detector: LossDetector::new(second),
            claim: None,
            second,
            closed_until: queue.end_of(number - 1),
            number,
            segment: LogSegment {
                from: point.offset.0,
                to: point.offset.0,
                second,
                ..LogSegment::default()
            },
            log: Vec::new(),
            has_commands: false,
            file: None,
        };
        let parser = StreamParser::new(point.offset, 0, STREAM_LIMITS);
        Follower {
            link,
            parser,
            received: Resume { id: point.repl_id, next: point.offset },
            segmenter,
        }
    }

    /// Runs until the chain ends. `buffered` holds bytes already received.
    pub(in crate::backup) fn run(mut self, buffered: Vec<u8>) {
        if let Err(error) = self.follow(buffered) {
            self.segmenter.queue.end_at(self.segmenter.closed_until, Some(error));
        }
    }

    fn follow(&mut self, mut bytes: Vec<u8>) -> anyhow::Result<()> {
        let queue = self.segmenter.queue;
        let mut last_received = Instant::now();
        loop {
            self.received.next.0 += bytes.len() as u64;
            self.segmenter.copier.bar.inc(bytes.len() as u64);
            self.parser.feed(&bytes);
            while let Some(unit) = self.parser.next_unit()? {
                self.segmenter.add(&unit)?;
            }
            if self.segmenter.second >= queue.end_second() {
                return self.segmenter.finish();
            }
            if self.segmenter.retire()? {
                return Ok(());
            }
            if !std::mem::take(&mut bytes).is_empty() {
                last_received = Instant::now();
            }
            match self.link.stream() {
                Err(LinkError::Cancelled) => return Ok(()),
                Ok(more) if !more.is_empty() || last_received.elapsed() < IDLE_TIMEOUT => {
                    bytes = more
                }
                _ => match self.reconnect() {
                    Ok(Some(link)) => (self.link, last_received) = (link, Instant::now()),
                    Ok(None) => {}
                    Err(error) => queue.end_at(self.segmenter.second, Some(error)),
                },
            }
        }
    }

    /// Continues at the received offset, with whichever node has the history. Returns `None` if
    /// the shard can be retired instead.
    fn reconnect(&mut self) -> anyhow::Result<Option<NodeStream>> {
        let (Segmenter { copier, queue, index, .. }, started) = (&self.segmenter, Instant::now());
        let shard = index + 1;
        let mut failed_at = started;
        loop {
            let state = queue.state.lock();
            if self.segmenter.has_handed_over(&state) {
                if state.shards[*index].is_gone {
                    return Ok(None);
                }
                // No data are at stake, so the monitor has time to notice.
                failed_at = Instant::now();
            }
            drop(state);
            let must_give_up = started.elapsed() > RECONNECT_TIMEOUT
                || queue.is_ending()
                || copier.cancelled.load(Ordering::Relaxed);
            match self.resume() {
                Ok(Some((link, SyncGrant::Continue { id }))) => {
                    self.received.id = id.unwrap_or(self.received.id);
                    queue.state.lock().repl_ids.insert(self.received.id.to_string(), *index);
                    return Ok(Some(link));
                }
                Ok(Some(_)) => bail!(
                    "the log of shard {shard} does not continue where the backup ends (repl-backlog-size)"
                ),
                Ok(None) if must_give_up || failed_at.elapsed() > SEARCH_TIMEOUT => {
                    bail!("no node continues the log of shard {shard}")
                }
                Ok(None) => {}
                Err(error) if must_give_up => return Err(error),
                Err(_) => failed_at = Instant::now(),
            }
            std::thread::sleep(Duration::from_millis(200));
        }
    }

    /// Returns `None` if all masters reply but none has the history received so far.
    fn resume(&self) -> anyhow::Result<Option<(NodeStream, SyncGrant)>> {
        let Copier { access, cancelled: given_up, .. } = self.segmenter.copier;
        let has_history = |address: &str| {
            let info = access.connect(address)?.text(&["INFO", "replication"])?;
            let offset = field(&info, "master_repl_offset").and_then(|text| text.parse().ok());
            anyhow::Ok(
                offset >= Some(self.received.next.0)
                    && replication_ids(&info).any(|id| id == self.received.id.to_string()),
            )
        };
        let (shards, mut outcome) =
            (self.segmenter.queue.state.lock().topology.shards.clone(), Ok(None));
        for shard in shards {
            match has_history(&shard.master) {
                Ok(true) => {
                    let open =
                        |node: &str| NodeStream::open(access, node, Some(self.received), given_up);
                    let replica = access.best_source(&shard);
                    // A replica that has just restarted has no backlog.
                    if replica != shard.master
                        && has_history(&replica).unwrap_or(false)
                        && let Ok(link @ (_, SyncGrant::Continue { .. })) = open(&replica)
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
struct Segmenter<'a> {
    copier: &'a Copier<'a>,
    queue: &'a Queue,
    /// The shard's position in the increments.
    index: usize,
    /// Whether the shard was added after the cut.
    is_added: bool,
    log_bytes_max: usize,
    loss_detector: LossDetector,
    claim: Option<Claim>,
    /// The last timestamp seen in the log, in seconds.
    second: i64,
    /// The second at which the previous segment ends.
    closed_until: i64,
    number: u32,
    segment: LogSegment,
    log: Vec<u8>,
    has_commands: bool,
    file: Option<FileWriter>,
}

impl Segmenter<'_> {
    fn add(&mut self, unit: &Unit<'_>) -> anyhow::Result<()> {
        self.append(unit.bytes()).context("cannot write the log")?;
        self.segment.to = unit.end.0;
        self.has_commands |= !unit.is_control;
        if !self.is_moved_slot_cleanup(unit) {
            self.loss_detector.observe(unit);
        }
        if let Some(new) = Claim::from_unit(unit, self.second)
            && self
                .claim
                .as_ref()
                .is_none_or(|old| old.owned != new.owned || old.importing != new.importing)
        {
            self.queue.state.lock().claims.push(new.clone());
            self.segment.claims.push(self.claim.insert(new).clone());
        }
        if let Some(second) = unit.timestamp_s {
            self.second = self.second.max(second);
            self.queue.state.lock().shards[self.index].reports_slots = Some(self.claim.is_some());
        }
        // The clock may have crossed several segment boundaries at once.
        while self.second >= self.next_end() {
            self.close(self.next_end())?;
        }
        Ok(())
    }

    fn next_end(&self) -> i64 {
        self.queue.end_of(self.number)
    }

    /// Whether `unit` deletes keys that another shard now owns, which is not data loss.
    fn is_moved_slot_cleanup(&self, unit: &Unit<'_>) -> bool {
        let removal = unit.commands().next().filter(|(_, args)| args.get(0) == Some(b"UNLINK"));
        let key = removal.and_then(|(_, args)| args.get(1));
        key.zip(self.claim.as_ref()).is_some_and(|(key, claim)| !claim.owned.contains(slot_of(key)))
    }

    fn append(&mut self, bytes: &[u8]) -> anyhow::Result<()> {
        if self.file.is_none() && self.log.len() + bytes.len() > self.log_bytes_max {
            let name = shard_file(Some(self.number), self.index, "aof");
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
        let next = LogSegment {
            from: self.segment.to,
            to: self.segment.to,
            second: self.second,
            ..LogSegment::default()
        };
        let mut segment = LogSegment {
            log: self.file.take().map(FileWriter::finish).transpose()?,
            losses: self.loss_detector.take(),
            ..std::mem::replace(&mut self.segment, next)
        };
        let mut log =
            if std::mem::take(&mut self.has_commands) { self.log.clone() } else { Vec::new() };
        self.log.clear();
        let name = shard_file(Some(self.number), self.index, "aof");
        // After an error, the uploader tries again.
        if !log.is_empty()
            && self.queue.is_crowded(until)
            && let Ok(file) = self.copier.archive.put(&name, &log, false)
        {
            segment.log = Some(file);
            log = Vec::new();
        }
        self.queue.push(self.index, PendingSegment { until, segment, log });
        (self.closed_until, self.number) = (until, self.number + 1);
        self.queue.check_capacity()
    }

    /// Whether a restore to any later second needs nothing from this shard. A removal may end its log
    /// before it reports the loss of its slots, so the claims of their new owners count too.
    fn has_handed_over(&self, state: &State) -> bool {
        // A log that lags may have yet to report slots.
        if self.second < state.shards[self.index].had_slots_at {
            return false;
        }
        let Some(own) = &self.claim else { return self.is_added };
        let mut slots = own.owned.clone();
        slots.extend(&own.importing);
        let newer =
            state.claims.iter().filter(|it| it.version > own.version && it.second <= self.second);
        newer.for_each(|claim| slots.remove(&claim.owned));
        slots.is_empty()
    }

    /// Ends the shard's log if it has left the cluster with all slots handed over. Returns whether it did.
    fn retire(&mut self) -> anyhow::Result<bool> {
        let mut state = self.queue.state.lock();
        if !state.shards[self.index].is_gone || !self.has_handed_over(&state) {
            return Ok(false);
        }
        // If its master returns, the monitor must treat it as new.
        state.repl_ids.retain(|_, index| *index != self.index);
        state.shards[self.index].reports_slots = Some(true);
        drop(state);
        let version = self.claim.as_ref().map_or(0, |claim| claim.version);
        self.segment.claims.push(Claim {
            offset: self.segment.to,
            second: self.second,
            version,
            ..Claim::default()
        });
        self.close(self.next_end())?;
        self.queue.state.lock().shards[self.index].placeholder = Some(self.segment.clone());
        Ok(true)
    }

    fn finish(&mut self) -> anyhow::Result<()> {
        if self.closed_until < self.queue.end_second() { self.close(self.second) } else { Ok(()) }
    }
}
