//! The table of open cursors: aggregations that are suspended between reads.

use std::any::Any;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use slotward_commands::CmdError;
use slotward_proxy::CURSOR_COUNTER_BITS;
use slotward_runtime::working_memory::WorkingMemory;
use slotward_search::CursorOptions;

use super::SearchIndex;

/// Default number of rows per read.
pub const DEFAULT_PAGE_ROWS: usize = 1000;
/// Default and maximum idle timeout of a cursor.
const IDLE_MAX: Duration = Duration::from_secs(300);
/// Maximum number of open cursors per index.
const CURSORS_MAX: usize = 128;

/// A node's idle cursors. A cursor is taken out while it is being read.
#[derive(Default)]
pub struct Cursors(Mutex<CursorTable>);

#[derive(Default)]
struct CursorTable {
    cursors: BTreeMap<u64, Cursor>,
    /// The last cursor ID. IDs need not be unguessable: a client that may read the cursor may also
    /// query its index.
    last_id: u64,
}

/// A suspended aggregation.
pub struct Cursor {
    index_name: Box<[u8]>,
    /// The rest of the result. Only the command layer knows its type.
    pub rows: Box<dyn Any + Send>,
    /// The default number of rows per read.
    pub page_rows: usize,
    idle_timeout: Duration,
    read_at: Instant,
    /// No keys are evicted for the rows that the cursor holds.
    _memory: WorkingMemory,
}

impl Cursors {
    /// Removes cursors past their idle timeout, since they pin old documents in their indexes.
    /// Returns the number removed.
    pub fn remove_expired(&self) -> usize {
        let is_expired =
            |_: &u64, cursor: &mut Cursor| cursor.read_at.elapsed() >= cursor.idle_timeout;
        let expired: Vec<_> = self.0.lock().cursors.extract_if(.., is_expired).collect();
        expired.len()
    }

    /// Removes an index's cursors, which would keep the index alive.
    pub(crate) fn take_all(&self, index: &[u8]) -> impl Send + use<> {
        let is_for_index = |_: &u64, cursor: &mut Cursor| *cursor.index_name == *index;
        self.0.lock().cursors.extract_if(.., is_for_index).collect::<Vec<_>>()
    }

    /// Returns the total number of cursors and the number for this index.
    pub fn count(&self, index: &[u8]) -> (usize, usize) {
        self.remove_expired();
        let table = self.0.lock();
        let index_cursors = table.cursors.values().filter(|cursor| *cursor.index_name == *index);
        (table.cursors.len(), index_cursors.count())
    }

    /// Stores the rest of a result as a cursor and returns its ID.
    pub fn insert(
        &self,
        id_prefix: Option<u64>,
        index: &SearchIndex,
        rows: impl Any + Send,
        options: CursorOptions,
    ) -> Result<u64, CmdError> {
        if self.count(&index.name).1 >= CURSORS_MAX {
            return Err(CmdError::text("Too many cursors allocated for index"));
        }
        let cursor = Cursor {
            index_name: index.name.clone(),
            rows: Box::new(rows),
            page_rows: options.count.unwrap_or(DEFAULT_PAGE_ROWS),
            idle_timeout: options.max_idle_ms.map_or(IDLE_MAX, Duration::from_millis).min(IDLE_MAX),
            read_at: Instant::now(),
            _memory: WorkingMemory::of_this_command(),
        };
        let mut table = self.0.lock();
        table.last_id += 1;
        let cursor_id = id_prefix
            .map_or(table.last_id, |prefix| prefix | (table.last_id % (1 << CURSOR_COUNTER_BITS)));
        table.cursors.insert(cursor_id, cursor);
        Ok(cursor_id)
    }

    /// Returns a cursor to the table after a read, and restarts its idle time.
    pub fn put_back(&self, cursor_id: u64, cursor: Cursor) {
        let cursor = Cursor { read_at: Instant::now(), ..cursor };
        self.0.lock().cursors.insert(cursor_id, cursor);
    }

    /// Takes a cursor out of the table, unless it has timed out or belongs to another index.
    pub fn take(&self, index: &SearchIndex, cursor_id: u64) -> Option<Cursor> {
        let cursors = &mut self.0.lock().cursors;
        cursors.get(&cursor_id).filter(|cursor| cursor.index_name == index.name)?;
        cursors.remove(&cursor_id).filter(|cursor| cursor.read_at.elapsed() < cursor.idle_timeout)
    }
}
