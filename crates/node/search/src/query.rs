//! Runs queries on this node's indexes, one time slice at a time.

use std::iter::once;
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use slotward_commands::CmdError;
use slotward_engine::commands::call::NodeCall;
use slotward_indexer::loader::{LOADS_PER_SLICE, Loader, prefetch};
use slotward_indexer::renames::{Location, RenamePosition};
use slotward_indexer::{Search, SearchIndex};
use slotward_keyspace::{Db, DbIndex, ValueRef};
use slotward_runtime::barrier::Participant;
use slotward_search::{Batch, Dialect, Locator, Run, SearchError};
use slotward_topology::SlotRanges;
use slotward_types::{Slot, slot_of};

use crate::warnings::Warnings;

/// Query steps per time slice.
const STEPS_PER_SLICE: u32 = 4096;

/// Converts a search error to a command error.
pub(super) fn command_error(error: SearchError) -> CmdError {
    CmdError::Other(error.to_string().into())
}

/// Yields to other clients, unless a transaction or script blocks them anyway.
pub(super) async fn yield_to_clients(call: &NodeCall<'_>) {
    if call.locked.is_none() {
        call.worker.yield_slice().await;
    }
}

/// A breakdown of a query's run time.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct QueryTimings {
    /// Time spent in the index, and the number of documents found.
    pub(super) index: Duration,
    pub(super) documents: u64,
    /// Time spent loading documents, and the number loaded.
    pub(super) loads: Duration,
    pub(super) loaded: u64,
}

/// A running query.
pub(super) struct RunningQuery {
    index: Arc<SearchIndex>,
    run: Run,
    pub(super) loader: Loader,
    timeout: Option<Duration>,
    started: Instant,
    /// More documents may match.
    has_more: bool,
    /// The query timed out before visiting all documents.
    pub(super) timed_out: bool,
    /// The index was still being built during the query.
    was_incomplete: bool,
    pub(super) timings: QueryTimings,
}

impl RunningQuery {
    /// Starts a query, restricted to `slots` if given. `names` are the row columns. A timeout of 0
    /// means none.
    pub(super) fn new(
        index: Arc<SearchIndex>,
        mut run: Run,
        names: &[Box<[u8]>],
        (dialect, timeout_ms): (Dialect, u64),
        slots: Option<&SlotRanges>,
    ) -> RunningQuery {
        if let Some(slots) = slots {
            run.only_partitions(slots.slots().map(Slot::index));
        }
        let loader = Loader::new(&index.definition(), run.columns(), names, dialect);
        let timeout = (timeout_ms > 0).then(|| Duration::from_millis(timeout_ms));
        let started = Instant::now();
        let timings = QueryTimings::default();
        RunningQuery {
            index,
            run,
            loader,
            timeout,
            started,
            has_more: true,
            timed_out: false,
            was_incomplete: false,
            timings,
        }
    }

    /// The reasons the result may be incomplete.
    pub(super) fn warnings(&self) -> Warnings {
        let is_incomplete = self.was_incomplete;
        Warnings { timed_out: self.timed_out, is_incomplete, is_truncated: self.run.is_truncated() }
    }

    /// Restarts the timeout.
    pub(super) fn restart_timeout(&mut self) {
        self.started = Instant::now();
        self.timed_out = false;
    }

    /// Whether more documents may match and the query has not timed out.
    pub(super) fn can_continue(&self) -> bool {
        self.has_more && !self.timed_out
    }

    /// Whether the last batch still needs document values loaded.
    pub(super) fn is_loading(&self) -> bool {
        !self.loader.pending().is_empty()
    }

    /// See [`Run::progress`].
    pub(super) fn progress(&self) -> f64 {
        self.run.progress()
    }

    /// Fills an empty batch, or completes one that [is loading](RunningQuery::is_loading). Then
    /// yields if there is more to do.
    pub(super) async fn step(&mut self, call: &mut NodeCall<'_>, batch: &mut Batch) {
        if !self.is_loading() {
            self.was_incomplete |= call.live.settings.search_partial_results
                && call.node.search.is_scanning(&self.index);
            self.search_slice(&call.node.search, batch);
        }
        if self.is_loading() {
            let started = Instant::now();
            self.load(call, batch).await;
            self.timings.loads += started.elapsed();
        }
        if self.can_continue() {
            yield_to_clients(call).await;
        }
    }

    /// Non-blocking variant of [`RunningQuery::step`] for query threads. Returns false at a locked
    /// slot or a document on disk.
    pub(super) fn try_step(
        &mut self,
        search: &Search,
        participant: &Participant,
        batch: &mut Batch,
    ) -> bool {
        if !self.is_loading() {
            self.search_slice(search, batch);
            return true;
        }
        let started = Instant::now();
        let got_lock =
            self.loader.try_load_slice((search, &self.index), &participant.enter(), batch);
        self.timings.loads += started.elapsed();
        got_lock
    }

    /// Searches the index for one time slice, filling an empty batch.
    fn search_slice(&mut self, search: &Search, batch: &mut Batch) {
        let started = Instant::now();
        let as_of = search.renames.applied();
        self.index.read(|content| {
            self.has_more = self.run.step(&content.index, STEPS_PER_SLICE, batch);
            if self.loader.is_needed() {
                let keys = batch.rows.iter().map(|row| content.key(row.0).map(Box::from));
                self.loader.begin(keys.collect(), as_of);
            }
        });
        let now = Instant::now();
        self.timings.index += now - started;
        self.timings.documents += batch.rows.len() as u64;
        self.timings.loaded += self.loader.pending().len() as u64;
        self.timed_out = self.has_more && self.timeout.is_some_and(|max| now - self.started > max);
    }

    /// Loads the values of all pending rows.
    async fn load(&mut self, call: &mut NodeCall<'_>, batch: &mut Batch) {
        for number in 0.. {
            if !self.is_loading() {
                break;
            }
            prepare_loads(call, self.loader.pending(), number).await;
            match self.loader.next_slot() {
                Some(slot) => {
                    call.in_slot(slot, DbIndex(0), |view, call| {
                        self.loader.load_or_follow((&call.node.search, &self.index), view, batch);
                    })
                    .await;
                }
                None => self.loader.load_next(None, batch),
            }
        }
    }
}

/// Periodically yields and prefetches the next documents. Call before loading each document: `keys`
/// starts with that document's key, and `loaded` counts the documents already loaded.
pub(super) async fn prepare_loads(
    call: &mut NodeCall<'_>,
    keys: &[Option<Box<[u8]>>],
    loaded: usize,
) {
    if !loaded.is_multiple_of(LOADS_PER_SLICE) || call.locked.is_some() {
        return;
    }
    if loaded > 0 {
        yield_to_clients(call).await;
    }
    // Documents are on disk if they did not fit in memory when their index was created.
    let documents = keys.iter().take(LOADS_PER_SLICE).flatten();
    call.prefetch_keys(DbIndex(0), documents.map(|key| &**key)).await;
    prefetch(call.node.keyspace, &call.worker.participant.enter(), keys);
}

/// Runs `read` with the key's slot locked.
pub(super) async fn read<R>(
    call: &mut NodeCall<'_>,
    key: &[u8],
    read: impl FnOnce(&mut Db<'_>) -> Option<R>,
) -> Option<R> {
    call.prefetch_keys(DbIndex(0), once(key)).await;
    call.in_slot(slot_of(key), DbIndex(0), |view, _| read(view)).await
}

/// A document that a query has matched.
pub(super) struct Match<'i> {
    pub(super) index: &'i SearchIndex,
    pub(super) locator: Locator,
    /// Its key, and the renames that the key reflects.
    pub(super) key: Box<[u8]>,
    pub(super) as_of: RenamePosition,
}

impl Match<'_> {
    /// Runs `read` on the document, under its current key. `None` if it was deleted.
    pub(super) async fn read<R>(
        &mut self,
        call: &mut NodeCall<'_>,
        mut read: impl FnMut(&[u8], &ValueRef<'_>) -> R,
    ) -> Option<R> {
        loop {
            let key = &self.key;
            call.prefetch_keys(DbIndex(0), once(&**key)).await;
            let result = call.in_slot(slot_of(key), DbIndex(0), |view, call| {
                match call.node.search.locate(self.index, (self.locator, key), self.as_of) {
                    Location::Unchanged => {
                        Ok(view.peek(&view.key(key)).map(|document| read(key, &document)))
                    }
                    Location::Renamed(new_key) => Err(new_key),
                    Location::Outside => Ok(None),
                }
            });
            match result.await {
                Ok(found) => return found,
                Err(new_key) => self.key = new_key,
            }
        }
    }
}
