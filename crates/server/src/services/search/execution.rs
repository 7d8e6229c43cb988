//! Running queries over the indexes of this node, a stretch at a time.

use std::sync::Arc;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use slotward_cluster::SlotRanges;
use slotward_commands::CmdError;
use slotward_keyspace::{Db, DbIndex, Keyspace, Locked};
use slotward_search::{Batch, Column, Definition, Dialect, Run, SearchError, Value};
use slotward_types::{Slot, slot_of};

use super::commands::warnings::Warnings;
use super::feed::Fed;
use super::shown::value_at;
use super::{Search, SearchIndex};
use crate::execution::call::NodeCall;

/// Steps of a query between which others have their turns.
const STEPS: u32 = 4096;
/// The same for documents that are read.
const LOADS_AT_ONCE: usize = 32;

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
    /// Columns that only documents have, and where they have them.
    loads: Vec<(usize, Box<[u8]>)>,
    dialect: Dialect,
    time_max: Option<Duration>,
    begun: Instant,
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
        let definition = index.definition();
        let columns = run.columns().iter().zip(names).enumerate();
        let loads = columns
            .filter(|(_, (column, _))| **column == Column::Load)
            .map(|(at, (_, name))| (at, source_of(&definition, name).into()));
        let loads = loads.collect();
        let time_max = (timeout_ms > 0).then(|| Duration::from_millis(timeout_ms));
        let (begun, spent) = (Instant::now(), Spent::default());
        Looking {
            index,
            run,
            loads,
            dialect,
            time_max,
            begun,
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

    /// Finds more documents. Says whether there may be others, and there is time for them.
    pub(super) async fn step(&mut self, call: &mut NodeCall<'_>, batch: &mut Batch) -> bool {
        self.was_incomplete |= call.node.search.is_scanning(&self.index);
        let (begun, before) = (Instant::now(), batch.rows.len());
        let (has_more, keys) = self.index.look(|content| {
            let has_more = self.run.step(&content.index, STEPS, batch);
            let key = |row: &(_, f64)| content.key(row.0).map(Box::from);
            (has_more, (!self.loads.is_empty()).then(|| batch.rows.iter().map(key).collect()))
        });
        let (found_at, rows) = (Instant::now(), (batch.rows.len() - before) as u64);
        self.spent.index += found_at - begun;
        self.spent.documents += rows;
        if let Some(keys) = keys {
            self.complete(call, batch, keys).await;
            self.spent.loads += found_at.elapsed();
            self.spent.loaded += rows;
        }
        self.timed_out = has_more && self.time_max.is_some_and(|max| self.begun.elapsed() > max);
        if !has_more || self.timed_out {
            return false;
        }
        rest(call).await;
        true
    }

    /// Puts in what only documents have. Leaves rows out whose documents are gone.
    async fn complete(
        &self,
        call: &mut NodeCall<'_>,
        batch: &mut Batch,
        keys: Vec<Option<Box<[u8]>>>,
    ) {
        let width = self.run.columns().len();
        let rows = std::mem::take(&mut batch.rows);
        let mut values = std::mem::take(&mut batch.values).into_iter();
        for (number, (row, key)) in rows.into_iter().zip(&keys).enumerate() {
            prepare_loads(call, &keys, number).await;
            let first = batch.values.len();
            batch.values.extend(values.by_ref().take(width));
            match key {
                Some(key) if self.load(call, key, &mut batch.values[first..]).await => {
                    batch.rows.push(row);
                }
                _ => batch.values.truncate(first),
            }
        }
    }

    /// Reads values from a document. False if it is gone.
    async fn load(&self, call: &mut NodeCall<'_>, key: &[u8], values: &mut [Value]) -> bool {
        call.in_slot(slot_of(key), DbIndex(0), |view, _| {
            let found = view.key(key);
            let Some(document) = view.peek(&found) else { return false };
            for (at, source) in &self.loads {
                values[*at] = value_at(key, &document, source, self.dialect);
            }
            true
        })
        .await
    }
}

/// Where documents have what a query calls so.
pub(super) fn source_of<'a>(definition: &'a Definition, name: &'a [u8]) -> &'a [u8] {
    definition.field(name).map_or(name, |field| &definition.fields[field].source)
}

/// To be called before the document at the key of this number is read. Now and then it lets others have their turns,
/// and has the processor fetch the next documents together.
pub(super) async fn prepare_loads(call: &NodeCall<'_>, keys: &[Option<Box<[u8]>>], number: usize) {
    if !number.is_multiple_of(LOADS_AT_ONCE) || call.held.is_some() {
        return;
    }
    if number > 0 {
        rest(call).await;
    }
    let keyspace = call.node.keyspace;
    let next = keys[number..].iter().take(LOADS_AT_ONCE).flatten();
    let next: Vec<_> = next.map(|key| keyspace.key(key)).collect();
    let _inside = call.worker.participant.enter();
    for fetch in [Keyspace::prefetch_slot, Keyspace::prefetch_group, Keyspace::prefetch_entry] {
        next.iter().for_each(|key| fetch(keyspace, DbIndex(0), key));
    }
}

/// Looks at the document at a key, if it is there.
pub(super) async fn read<R>(
    call: &mut NodeCall<'_>,
    key: &[u8],
    read: impl FnOnce(&mut Db<'_>) -> Option<R>,
) -> Option<R> {
    call.in_slot(slot_of(key), DbIndex(0), |view, _| read(view)).await
}
