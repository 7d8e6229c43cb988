//! Writes the Raft log to its files. Records that arrive during an fsync are batched (group commit).

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use openraft::storage::IOFlushed;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::TypeConfig;
use super::wal::{Kind, Record, Wal, WalError};

/// Records to append.
pub(super) struct Job {
    pub(super) records: Vec<Record>,
    pub(super) done: Completion,
}

/// Who waits for a job.
pub(super) enum Completion {
    Flushed(IOFlushed<TypeConfig>),
    Durable(oneshot::Sender<io::Result<()>>),
    /// No waiter.
    Background,
    /// No waiter, and no fsync needed.
    NoSync,
}

/// How far the writer has come.
#[derive(Default)]
pub(super) struct WriterProgress {
    /// The start of the batch that is being written.
    busy_since: Mutex<Option<Instant>>,
    durable_index: AtomicU64,
}

impl WriterProgress {
    /// The time that the current batch has taken so far; zero if there is none.
    pub(super) fn busy_for(&self) -> Duration {
        let busy_since = self.busy_since.lock().expect("the lock is not poisoned");
        busy_since.map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// The index of the last entry that was fsynced.
    pub(super) fn durable_index(&self) -> u64 {
        self.durable_index.load(Ordering::Relaxed)
    }

    fn set_busy(&self, since: Option<Instant>) {
        *self.busy_since.lock().expect("the lock is not poisoned") = since;
    }
}

/// The log's files and the jobs for them.
pub(super) struct Writer {
    pub(super) wal: Wal,
    pub(super) queue: UnboundedReceiver<Job>,
    pub(super) progress: Arc<WriterProgress>,
}

impl Writer {
    /// Blocks until the queue is closed and empty.
    pub(super) fn run(mut self) {
        while let Some(first) = self.queue.blocking_recv() {
            let jobs = self.begin_batch(first);
            let result = self.write(&jobs, needs_sync(&jobs));
            self.end_batch(jobs, result);
        }
        if let Err(error) = self.wal.finish() {
            tracing::warn!("the Raft log was not closed cleanly: {error}");
        }
    }

    /// Returns `first` and all jobs that wait behind it.
    pub(super) fn begin_batch(&mut self, first: Job) -> Vec<Job> {
        self.progress.set_busy(Some(Instant::now()));
        let waiting = std::iter::from_fn(|| self.queue.try_recv().ok());
        std::iter::once(first).chain(waiting).collect()
    }

    pub(super) fn write(&mut self, jobs: &[Job], needs_sync: bool) -> Result<(), WalError> {
        jobs.iter().try_for_each(|job| self.wal.append(&job.records))?;
        if needs_sync {
            self.wal.sync()?;
        }
        if jobs.iter().flat_map(|job| &job.records).any(|record| record.kind == Kind::Purge) {
            self.wal.delete_purged()?;
        }
        Ok(())
    }

    /// Reports the result to those who wait for it.
    pub(super) fn end_batch(&self, jobs: Vec<Job>, result: Result<(), WalError>) {
        self.progress.set_busy(None);
        let mut records = jobs.iter().flat_map(|job| &job.records);
        if let Some(last) = records.rfind(|record| record.kind == Kind::Entry) {
            self.progress.durable_index.store(last.index, Ordering::Relaxed);
        }
        if let Err(error) = &result {
            tracing::error!("the Raft log cannot be written: {error}");
        }
        let outcome = || result.as_ref().copied().map_err(|e| io::Error::other(e.to_string()));
        for job in jobs {
            match job.done {
                Completion::Flushed(callback) => callback.io_completed(outcome()),
                // The receiver may have stopped waiting.
                Completion::Durable(done) => drop(done.send(outcome())),
                Completion::Background | Completion::NoSync => {}
            }
        }
    }
}

/// Whether any of the jobs must be durable.
pub(super) fn needs_sync(jobs: &[Job]) -> bool {
    jobs.iter().any(|job| !matches!(job.done, Completion::NoSync))
}
