//! Running queries over the indexes of this node, a stretch at a time.

use std::sync::Arc;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use slotward_commands::CmdError;
use slotward_keyspace::{Db, DbIndex, Locked};
use slotward_search::{Batch, Dialect, Run, SearchError};
use slotward_topology::SlotRanges;
use slotward_types::{Slot, slot_of};

use super::commands::warnings::Warnings;
use super::feed::Fed;
use super::loader::{LOADS_AT_ONCE, Loader, prefetch};
use super::{Search, SearchIndex};
use crate::execution::call::NodeCall;
use crate::platform::barrier::Participant;

/// Steps of a query between which others have their turns.
const STEPS: u32 = 4096;

/// The error with this text.
pub(super) fn refusal(error: SearchError) -> CmdError {
    CmdError::Other(error.to_string().into())
}

/// Lets other clients have their turns, unless a transaction or a script keeps them waiting anyway.
pub(super) async fn rest(call: &NodeCall<'_>) {
    if call.held.is_none() {
        call.worker.give_way().await;
    }
}

/// Has everything indexed that has been written before, for a look at this index.
pub(super) async fn catch_up(call: &mut NodeCall<'_>, index: &SearchIndex) {
    let search = call.node.search.clone();
    let (until, begun) = (search.now(), Instant::now());
    loop {
        let scans = search.wants_help(index, begun.elapsed());
        if let Some(locked) = &mut call.held {
            // A transaction holds all slots, and nobody else goes on meanwhile.
            if let Fed::More = step(&search, Some(locked), until, scans) {
                continue;
            }
            return;
        }
        let worker = call.worker.clone();
        let fed = {
            let _inside = worker.participant.enter();
            step(&search, None, until, scans)
        };
        let fed = match fed {
            Fed::Blocked(slot) => {
                let (_inside, guard) = worker.lock(slot).await;
                step(&search, Some(&mut Locked::from(guard)), until, scans)
            }
            fed => fed,
        };
        if fed == Fed::Done {
            return;
        }
        rest(call).await;
    }
}

fn step(search: &Search, mut held: Option<&mut Locked<'static>>, until: u64, scans: bool) -> Fed {
    match search.feed(held.as_deref_mut(), until) {
        Fed::Done if scans => search.scan(held, None),
        fed => fed,
    }
}

/// Where the time of a query has gone.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Spent {
    /// To find so many documents in the index.
    pub(super) index: Duration,
    pub(super) documents: u64,
    /// To read so many of them.
    pub(super) loads: Duration,
    pub(super) loaded: u64,
}

/// A query that is being answered.
pub(super) struct Looking {
    index: Arc<SearchIndex>,
    run: Run,
    loader: Loader,
    time_max: Option<Duration>,
    begun: Instant,
    /// There may be documents that it has not seen.
    has_more: bool,
    /// It ended before it had seen all documents.
    pub(super) timed_out: bool,
    /// The index was being built when it looked.
    was_incomplete: bool,
    pub(super) spent: Spent,
}

impl Looking {
    /// Looks for documents, those in these slots if some are named. Rows have values of these names. A time of 0 is
    /// no limit.
    pub(super) fn new(
        index: Arc<SearchIndex>,
        mut run: Run,
        names: &[Box<[u8]>],
        (dialect, timeout_ms): (Dialect, u64),
        slots: Option<&SlotRanges>,
    ) -> Looking {
        if let Some(slots) = slots {
            run.only_partitions(slots.slots().map(Slot::index));
        }
        let loader = Loader::new(&index.definition(), run.columns(), names, dialect);
        let time_max = (timeout_ms > 0).then(|| Duration::from_millis(timeout_ms));
        let (begun, spent) = (Instant::now(), Spent::default());
        Looking {
            index,
            run,
            loader,
            time_max,
            begun,
            has_more: true,
            timed_out: false,
            was_incomplete: false,
            spent,
        }
    }

    /// Why documents may be missing.
    pub(super) fn warnings(&self) -> Warnings {
        let is_incomplete = self.was_incomplete;
        Warnings { timed_out: self.timed_out, is_incomplete, is_truncated: self.run.is_truncated() }
    }

    /// Its time counts from now.
    pub(super) fn begin_time(&mut self) {
        (self.begun, self.timed_out) = (Instant::now(), false);
    }

    /// Whether there may be other documents, and there is time for them.
    pub(super) fn can_go_on(&self) -> bool {
        self.has_more && !self.timed_out
    }

    /// Whether the batch of the last stretch lacks values of documents.
    pub(super) fn is_loading(&self) -> bool {
        !self.loader.waiting().is_empty()
    }

    /// See [`Run::progress`].
    pub(super) fn progress(&self) -> f64 {
        self.run.progress()
    }

    /// Fills an empty batch, or completes one that [is loading](Looking::is_loading). Then it lets other clients have
    /// their turns, if it can go on.
    pub(super) async fn step(&mut self, call: &mut NodeCall<'_>, batch: &mut Batch) {
        if !self.is_loading() {
            self.find(&call.node.search, batch);
        }
        if self.is_loading() {
            let begun = Instant::now();
            self.load(call, batch).await;
            self.spent.loads += begun.elapsed();
        }
        if self.can_go_on() {
            rest(call).await;
        }
    }

    /// A stretch of the same, for a thread that cannot wait. False if it has come to a slot that is taken.
    pub(super) fn try_step(
        &mut self,
        search: &Search,
        participant: &Participant,
        batch: &mut Batch,
    ) -> bool {
        if !self.is_loading() {
            self.find(search, batch);
            return true;
        }
        let begun = Instant::now();
        let was_free = self.loader.try_some(search, &participant.enter(), batch);
        self.spent.loads += begun.elapsed();
        was_free
    }

    /// Looks into the index for a stretch, and fills an empty batch.
    fn find(&mut self, search: &Search, batch: &mut Batch) {
        self.was_incomplete |= search.is_scanning(&self.index);
        let begun = Instant::now();
        self.index.look(|content| {
            self.has_more = self.run.step(&content.index, STEPS, batch);
            if self.loader.is_needed() {
                let keys = batch.rows.iter().map(|row| content.key(row.0).map(Box::from));
                self.loader.begin(keys.collect());
            }
        });
        let now = Instant::now();
        self.spent.index += now - begun;
        self.spent.documents += batch.rows.len() as u64;
        self.spent.loaded += self.loader.waiting().len() as u64;
        self.timed_out = self.has_more && self.time_max.is_some_and(|max| now - self.begun > max);
    }

    /// Completes all rows that wait.
    async fn load(&mut self, call: &mut NodeCall<'_>, batch: &mut Batch) {
        for number in 0..self.loader.waiting().len() {
            prepare_loads(call, self.loader.waiting(), number).await;
            match self.loader.next_slot() {
                Some(slot) => {
                    call.in_slot(slot, DbIndex(0), |view, _| self.loader.put(Some(view), batch))
                        .await;
                }
                None => self.loader.put(None, batch),
            }
        }
    }
}

/// To be called before a document is read, with the keys from its own on, and how many were read before. Now and then it
/// lets others have their turns, and has the processor fetch the next documents together.
pub(super) async fn prepare_loads(call: &NodeCall<'_>, keys: &[Option<Box<[u8]>>], before: usize) {
    if !before.is_multiple_of(LOADS_AT_ONCE) || call.held.is_some() {
        return;
    }
    if before > 0 {
        rest(call).await;
    }
    prefetch(call.node.keyspace, &call.worker.participant.enter(), keys);
}

/// Looks at the document at a key, if it is there.
pub(super) async fn read<R>(
    call: &mut NodeCall<'_>,
    key: &[u8],
    read: impl FnOnce(&mut Db<'_>) -> Option<R>,
) -> Option<R> {
    call.in_slot(slot_of(key), DbIndex(0), |view, _| read(view)).await
}
