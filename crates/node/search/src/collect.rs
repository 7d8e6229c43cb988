//! Feeds a query's matches to a collector that sorts or groups them: first on the worker, then on a
//! query thread.

use std::sync::Arc;
use std::time::{Duration, Instant};

use slotward_commands::CmdError;
use slotward_engine::commands::call::NodeCall;
use slotward_indexer::Search;
use slotward_runtime::barrier::Participant;
use slotward_runtime::working_memory::WorkingMemory;
use slotward_search::{Aggregation, Batch, Hits, SearchError};

use super::query::{RunningQuery, command_error};

/// Run time after which a query moves to a query thread. For shorter queries, the handoff cost
/// would dominate.
const WORKER_TIME_MAX: Duration = Duration::from_micros(250);
/// Consecutive failed slot locks before a query thread returns the query to its worker. Most locks
/// are released quickly.
const LOCK_FAILURES_MAX: u32 = 16;

/// A consumer of a query's matches.
pub(super) trait Collector: Send + 'static {
    /// Drains the batch. Returns true if the collector needs more matches and has no pending
    /// output.
    fn consume(&mut self, batch: &mut Batch) -> Result<bool, SearchError>;
}

impl Collector for Hits {
    fn consume(&mut self, batch: &mut Batch) -> Result<bool, SearchError> {
        self.add(batch);
        Ok(self.wants_more())
    }
}

impl Collector for Aggregation {
    fn consume(&mut self, batch: &mut Batch) -> Result<bool, SearchError> {
        self.add(batch)?;
        Ok(self.wants_more() && !self.has_ready())
    }
}

/// A query and its collector: the state sent to a query thread.
struct Collection<C> {
    search: Arc<Search>,
    query: RunningQuery,
    batch: Batch,
    collector: C,
    /// Allocations made on the query thread.
    working: WorkingMemory,
    /// Whether to fetch more matches.
    should_continue: Result<bool, SearchError>,
    /// Consecutive time slices that ended at a locked slot.
    lock_failures: u32,
}

impl<C: Collector> Collection<C> {
    /// Passes the batch to the collector.
    fn flush_batch(&mut self) {
        let wants_more = self.collector.consume(&mut self.batch);
        self.should_continue = wants_more.map(|wants_more| wants_more && self.query.can_continue());
    }

    fn should_continue(&self) -> bool {
        !self.query.loader.is_over_limit() && matches!(self.should_continue, Ok(true))
    }

    /// Runs one time slice on a query thread. Returns whether to stay on that thread.
    fn run_slice(&mut self, participant: &Participant) -> bool {
        let mut working = std::mem::take(&mut self.working);
        working.measure(|| {
            let got_lock = self.query.try_step(&self.search, participant, &mut self.batch);
            self.lock_failures = if got_lock { 0 } else { self.lock_failures + 1 };
            if !self.query.is_loading() {
                self.flush_batch();
            }
        });
        self.working = working;
        self.should_continue() && self.lock_failures < LOCK_FAILURES_MAX
    }
}

/// Detects long-running queries.
struct LongQueryDetector {
    started: Instant,
    /// The end of the last time slice, and the progress at that point.
    last_slice: (Instant, f64),
}

impl LongQueryDetector {
    fn new(now: Instant) -> LongQueryDetector {
        LongQueryDetector { started: now, last_slice: (now, 0.0) }
    }

    /// Whether the query has exceeded its time on the worker, or will at the rate of its last time
    /// slice. The first slice is not representative: it stores documents, whereas later slices only
    /// count them.
    fn is_long(&mut self, now: Instant, progress: f64) -> bool {
        let (at, prev_progress) = std::mem::replace(&mut self.last_slice, (now, progress));
        let seconds_left =
            || (now - at).as_secs_f64() * (1.0 - progress) / (progress - prev_progress);
        now - self.started >= WORKER_TIME_MAX
            || 0.0 < prev_progress
                && prev_progress < progress
                && seconds_left() >= WORKER_TIME_MAX.as_secs_f64()
    }
}

/// Feeds documents to the collector while it wants more and the query [can
/// continue](RunningQuery::can_continue).
///
/// Only a worker can wait for a slot lock, so a blocked query returns to its worker. A query in a
/// transaction or script stays on the worker, since it blocks other clients anyway.
pub(super) async fn collect<C: Collector>(
    call: &mut NodeCall<'_>,
    mut query: RunningQuery,
    collector: C,
) -> Result<(RunningQuery, C), CmdError> {
    query.loader.bytes_max = call.live.data.memory_limit.bytes;
    let search = call.node.search.clone();
    let batch = Batch::default();
    let mut collection = Collection {
        search,
        query,
        batch,
        collector,
        working: WorkingMemory::default(),
        should_continue: Ok(true),
        lock_failures: 0,
    };
    let mut detector = LongQueryDetector::new(Instant::now());
    // Let the collector indicate up front whether it needs rows at all.
    collection.flush_batch();
    while collection.should_continue() {
        collection.query.step(call, &mut collection.batch).await;
        collection.flush_batch();
        if collection.should_continue()
            && call.locked.is_none()
            && detector.is_long(Instant::now(), collection.query.progress())
        {
            let threads = &call.node.search.query_threads;
            let barrier = &call.node.barrier;
            collection = threads.run(barrier, collection, Collection::run_slice).await;
            collection.working.transfer();
        }
    }
    if collection.query.loader.is_over_limit() {
        return Err(call.live.data.memory_limit.error());
    }
    collection.should_continue.map_err(command_error)?;
    Ok((collection.query, collection.collector))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the time slice after which a query counts as long. Each slice is (microseconds,
    /// progress at its end).
    fn long_after(slices: &[(u64, f64)]) -> Option<usize> {
        let mut now = Instant::now();
        let mut detector = LongQueryDetector::new(now);
        slices.iter().position(|&(micros, progress)| {
            now += Duration::from_micros(micros);
            detector.is_long(now, progress)
        })
    }

    #[test]
    fn detects_long_query_by_elapsed_or_projected_time() {
        assert_eq!(long_after(&[(20, 0.01), (20, 0.02)]), Some(1));
        assert_eq!(long_after(&[(20, 0.01), (20, 0.3), (20, 0.6), (20, 0.9)]), None);
        assert_eq!(long_after(&[(100, 0.0), (100, 0.0), (100, 0.0)]), Some(2));
        assert_eq!(
            long_after(&[(20, 0.5), (20, 0.5), (20, 0.1)]),
            None,
            "it has begun another pass"
        );
    }
}
