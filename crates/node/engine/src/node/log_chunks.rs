//! Parses the replication log for the counter, on several threads if it is behind.
//!
//! Parsing and finding each unit's slot is most of the work. Only the positions need the log's order.

use slotward_regions::Scope;
use slotward_replication::{Boundary, LogReader, LogSlice, StreamParser, Unit};
use slotward_runtime::threads;
use slotward_types::{ReplOffset, Slot};

use crate::node::Node;

/// A thread is started only for this many chunks: a millisecond or two of work.
const CHUNKS_PER_THREAD: usize = 4;
/// Parsing is at least this many times as fast as executing.
const WORKERS_PER_THREAD: usize = 3;

/// The log between two boundaries.
struct Chunk {
    start: Boundary,
    end: ReplOffset,
    slices: Vec<LogSlice>,
}

/// The units of a chunk.
pub(super) struct ParsedChunk {
    parser: StreamParser,
    slots: Vec<Option<Slot>>,
}

impl ParsedChunk {
    /// Each unit, with its slot if all its commands change only that one.
    pub(super) fn units(&self) -> impl Iterator<Item = (Unit<'_>, Option<Slot>)> {
        self.parser.last_units().iter().zip(self.slots.iter().copied())
    }
}

impl Chunk {
    fn parse(&self, node: &Node) -> Option<ParsedChunk> {
        let mut parser = node.log_parser(self.start.offset, self.start.db);
        self.slices.iter().for_each(|slice| parser.feed(slice));
        let is_cluster = node.is_cluster();
        let only_slot = |unit: Unit<'_>| {
            let mut scopes = unit.commands().map(|(db, argv)| node.scope_of(is_cluster, db, argv));
            let Scope::Slot(slot) = scopes.next()? else { return None };
            scopes.all(|scope| scope == Scope::Slot(slot)).then_some(slot)
        };
        let slots = parser.next_units(usize::MAX).ok()?.iter().map(only_slot).collect();
        // A chunk that does not end at its boundary would leave units uncounted.
        (parser.offset() == self.end).then_some(ParsedChunk { parser, slots })
    }
}

/// Reads and parses some of the log after the reader's position, where database `db` is selected.
/// Returns `None` if the log was reset.
pub(super) fn parse_next(
    node: &Node,
    reader: &mut LogReader,
    db: &mut u16,
) -> Option<Vec<ParsedChunk>> {
    let threads_max = node.worker_count().div_ceil(WORKERS_PER_THREAD).clamp(1, threads::cores());
    let mut ends = node.replication.boundaries(reader.position(), threads_max * CHUNKS_PER_THREAD);
    if ends.len() < 2 * CHUNKS_PER_THREAD {
        // One chunk at a time stays in the CPU's cache.
        ends.truncate(1);
    }
    let mut chunks = Vec::new();
    for end in ends {
        let start = Boundary { offset: reader.position(), db: *db };
        let mut slices = Vec::new();
        let len = end.offset.0.saturating_sub(start.offset.0) as usize;
        reader.read_slices(len, |slice| slices.push(slice)).ok()?;
        chunks.push(Chunk { start, end: end.offset, slices });
        *db = end.db;
    }
    let parse = |chunks: &[Chunk]| {
        Option::<Vec<_>>::from_iter(chunks.iter().map(|chunk| chunk.parse(node)))
    };
    let (own, rest) = chunks.split_at(chunks.len().min(CHUNKS_PER_THREAD));
    std::thread::scope(|scope| {
        let spawn = |part| {
            let builder = std::thread::Builder::new().name("region-parse".to_owned());
            builder.spawn_scoped(scope, move || parse(part)).map_err(|_| part)
        };
        let helpers: Vec<_> = rest.chunks(CHUNKS_PER_THREAD).map(spawn).collect();
        let mut parsed = parse(own)?;
        for helper in helpers {
            parsed.extend(match helper {
                Ok(thread) => thread.join().expect("parsing does not panic"),
                // The system has no thread to spare.
                Err(part) => parse(part),
            }?);
        }
        Some(parsed)
    })
}
