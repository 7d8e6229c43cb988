//! Writes increments to the store, retrying through outages.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::ensure;
use jiff::Timestamp;
use slotward_admin_client::output::{report, warn};
use slotward_admin_client::stop;

use super::{PendingSegment, Queue};
use crate::backup::archive::Archive;
use crate::backup::losses;
use crate::backup::manifest::{
    Change, FORMAT, FORMAT_WITH_NEW_SHARDS, HEAD, Head, Increment, MANIFEST, Manifest, ShardCopy,
    increment_name, shard_file,
};
use crate::backup::pool::Pool;

const POLL_INTERVAL: Duration = Duration::from_millis(20);
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// Timeout for the shards to reach the chain's last second.
const END_TIMEOUT: Duration = Duration::from_secs(30);
/// Interval between repeated warnings.
const WARN_INTERVAL: Duration = Duration::from_secs(60);

struct PendingIncrement {
    until: i64,
    new_shards: Vec<ShardCopy>,
    segments: Vec<PendingSegment>,
}

pub(in crate::backup) struct Uploader<'a> {
    archive: Archive<'a>,
    queue: &'a Queue,
    pool: Pool<'a>,
    head: Head,
    /// The second up to which increments have been uploaded.
    until: i64,
}

impl<'a> Uploader<'a> {
    pub(in crate::backup) fn new(
        archive: Archive<'a>,
        queue: &'a Queue,
        pool: Pool<'a>,
        manifest: &Manifest,
    ) -> Uploader<'a> {
        let head = Head { checksum: manifest.checksum.clone(), ..Head::default() };
        Uploader { archive, queue, pool, head, until: manifest.first_second() - 1 }
    }

    /// Runs until the chain ends. Returns `Ok` if the stop was requested and nothing is missing.
    pub(in crate::backup) fn run(mut self) -> anyhow::Result<()> {
        let mut last_progress = Instant::now();
        while self.until < self.queue.end_second() {
            if !self.queue.is_ending() {
                last_progress = Instant::now();
            }
            if stop::is_requested() {
                self.queue.end_at((self.queue.now_ms() + 500) / 1000 + 1, None);
            }
            if let Some(pending) = self.next_increment() {
                self.queue.state.lock().is_uploading = true;
                self.upload(pending)?;
                self.queue.state.lock().is_uploading = false;
                last_progress = Instant::now();
            } else {
                ensure!(
                    last_progress.elapsed() < END_TIMEOUT,
                    "timed out waiting for a shard's log: the last seconds are missing"
                );
                thread::sleep(POLL_INTERVAL);
            }
        }
        self.write_head(None);
        self.queue.state.lock().failure.take().map_or(Ok(()), Err)
    }

    /// Returns the next increment, once every shard has its segment and its end is verified.
    fn next_increment(&self) -> Option<PendingIncrement> {
        let state = &mut *self.queue.state.lock();
        let count =
            state.shards.iter().take_while(|it| it.first_number <= state.next_number).count();
        let shards = &mut state.shards[..count];
        let until = shards.iter().try_fold(state.end_second, |until, shard| {
            match shard.segments.front() {
                Some(segment) => Some(until.min(segment.until)),
                None => shard.placeholder.is_some().then_some(until),
            }
        })?;
        if until > state.verified_until || until <= self.until {
            return None;
        }
        let mut pending = PendingIncrement { until, new_shards: Vec::new(), segments: Vec::new() };
        for shard in shards {
            pending.new_shards.extend(shard.new_copy.take());
            let queued = shard.segments.pop_front().inspect(|it| state.bytes -= it.memory());
            let placeholder = || {
                Some(PendingSegment { until, segment: shard.placeholder.clone()?, log: Vec::new() })
            };
            pending.segments.extend(queued.or_else(placeholder));
        }
        state.next_number += 1;
        Some(pending)
    }

    fn upload(&mut self, pending: PendingIncrement) -> anyhow::Result<()> {
        let PendingIncrement { until, new_shards, mut segments } = pending;
        let archive = self.archive;
        let number = self.head.number + 1;
        Self::retry(|| upload_logs(archive, number, &mut segments))?;
        let increment = Increment {
            format: if new_shards.is_empty() { FORMAT } else { FORMAT_WITH_NEW_SHARDS },
            until,
            new_shards,
            shards: segments.into_iter().map(|shard| shard.segment).collect(),
            functions: None,
            changes: self.upload_changes(number, until)?,
            previous: self.head.checksum.clone(),
        };
        self.head.checksum =
            Self::retry(|| archive.write_json(&increment_name(number), &increment))?;
        self.head.number = number;
        self.until = until;
        self.write_head(Some(until + self.queue.period));
        ensure!(
            !matches!(archive.store.open(&archive.path(MANIFEST), 0), Ok(None)),
            "the backup is no longer in the store"
        );
        for line in losses::list(&[increment]) {
            report(&format!("Backup {}: {line}", archive.name));
        }
        self.announce();
        report(&format!(
            "Backup {}: can be restored to any second up to {}.",
            archive.name,
            Timestamp::from_second(until)?
        ));
        Ok(())
    }

    fn upload_changes(&self, number: u32, until: i64) -> anyhow::Result<Vec<Change>> {
        let archive = self.archive;
        let mut changes = Vec::new();
        let due: Vec<_> = {
            let mut state = self.queue.state.lock();
            let count = state.changes.iter().take_while(|(second, ..)| *second < until).count();
            state.changes.drain(..count).collect()
        };
        for (at, (second, kind, content)) in due.into_iter().enumerate() {
            let file =
                Self::retry(|| kind.store(archive, &format!("{number:06}-{}-", at + 1), &content))?;
            self.queue.state.lock().bytes -= content.len();
            changes.push(Change { second, kind, file });
        }
        Ok(changes)
    }

    /// Notifies the nodes, unless another increment is pending: a node that is down must not slow
    /// the uploads.
    fn announce(&mut self) {
        let state = self.queue.state.lock();
        let is_last =
            state.shards.iter().any(|it| it.placeholder.is_none() && it.segments.is_empty());
        if is_last || self.until >= state.end_second {
            let topology = state.topology.clone();
            drop(state);
            self.pool.report_backup_time(&topology, self.until);
        }
    }

    /// Some stores forbid overwriting. The chain is valid with an older head.
    fn write_head(&mut self, next_at: Option<i64>) {
        self.head.next_at = next_at;
        let _older = self.archive.write_json(HEAD, &self.head);
    }

    /// Retries a write until it succeeds or shutdown is requested.
    fn retry<T>(mut write: impl FnMut() -> anyhow::Result<T>) -> anyhow::Result<T> {
        let mut warn_at = Instant::now();
        loop {
            let is_last = stop::is_requested();
            match write() {
                Err(error) if !is_last => {
                    if Instant::now() >= warn_at {
                        warn(&format!("{error:#}; retrying"));
                        warn_at = Instant::now() + WARN_INTERVAL;
                    }
                    stop::sleep(RETRY_DELAY);
                }
                outcome => return outcome,
            }
        }
    }
}

/// Concurrently uploads the logs that are not in the store yet.
fn upload_logs(
    archive: Archive<'_>,
    number: u32,
    segments: &mut [PendingSegment],
) -> anyhow::Result<()> {
    let upload = move |index: usize, shard: &mut PendingSegment| {
        shard.segment.log =
            Some(archive.put(&shard_file(Some(number), index, "aof"), &shard.log, false)?);
        shard.log = Vec::new();
        anyhow::Ok(())
    };
    thread::scope(|scope| {
        let pending = segments.iter_mut().enumerate().filter(|(_, shard)| !shard.log.is_empty());
        let threads: Vec<_> =
            pending.map(|(index, shard)| scope.spawn(move || upload(index, shard))).collect();
        threads.into_iter().try_for_each(|thread| thread.join().expect("upload thread panicked"))
    })
}
