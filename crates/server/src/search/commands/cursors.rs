//! `WITHCURSOR` and `FT.CURSOR`: aggregations that are suspended between reads.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use slotward_commands::CmdError;
use slotward_proxy::{CURSOR_COUNTER_BITS, cursor_prefix};
use slotward_search::CursorOptions;

use super::super::SearchIndex;
use super::aggregate::Pipeline;
use super::find_index;
use super::settings::check_timeout;
use crate::execution::call::{CommandResult, NodeCall};
use crate::platform::working_memory::WorkingMemory;

/// Default number of rows per read.
const DEFAULT_PAGE_ROWS: usize = 1000;
/// Default and maximum idle timeout of a cursor.
const IDLE_MAX: Duration = Duration::from_secs(300);
/// Maximum number of open cursors per index.
const CURSORS_MAX: usize = 128;

/// A node's idle cursors. A cursor is taken out while it is being read.
#[derive(Default)]
pub(crate) struct Cursors(Mutex<CursorTable>);

#[derive(Default)]
struct CursorTable {
    cursors: BTreeMap<u64, Cursor>,
    /// The last cursor ID. IDs need not be unguessable: a client that may read the cursor may also
    /// query its index.
    last_id: u64,
}

struct Cursor {
    index_name: Box<[u8]>,
    pipeline: Pipeline,
    page_rows: usize,
    idle_timeout: Duration,
    read_at: Instant,
    /// No keys are evicted for the rows that the cursor holds.
    _memory: WorkingMemory,
}

impl Cursors {
    /// Removes cursors past their idle timeout, since they pin old documents in their indexes.
    /// Returns the number removed.
    pub(crate) fn remove_expired(&self) -> usize {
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
    pub(super) fn count(&self, index: &[u8]) -> (usize, usize) {
        self.remove_expired();
        let table = self.0.lock();
        let index_cursors = table.cursors.values().filter(|cursor| *cursor.index_name == *index);
        (table.cursors.len(), index_cursors.count())
    }

    /// Stores the rest of a result as a cursor and returns its ID.
    pub(super) fn insert(
        &self,
        id_prefix: Option<u64>,
        index: &SearchIndex,
        pipeline: Pipeline,
        options: CursorOptions,
    ) -> Result<u64, CmdError> {
        if self.count(&index.name).1 >= CURSORS_MAX {
            return Err(CmdError::text("Too many cursors allocated for index"));
        }
        let cursor = Cursor {
            index_name: index.name.clone(),
            pipeline,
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

    fn take(&self, index: &SearchIndex, cursor_id: u64) -> Option<Cursor> {
        let cursors = &mut self.0.lock().cursors;
        cursors.get(&cursor_id).filter(|cursor| cursor.index_name == index.name)?;
        cursors.remove(&cursor_id).filter(|cursor| cursor.read_at.elapsed() < cursor.idle_timeout)
    }
}

/// Replies with the first page and a cursor for the rest.
pub(super) async fn open(
    call: &mut NodeCall<'_>,
    index: &SearchIndex,
    mut pipeline: Pipeline,
    options: CursorOptions,
) -> CommandResult {
    let has_more =
        reply_rows(call, &mut pipeline, options.count.unwrap_or(DEFAULT_PAGE_ROWS)).await?;
    let cursor_id = if has_more {
        call.node.search.cursors.insert(id_prefix(call), index, pipeline, options)?
    } else {
        0
    };
    call.reply.unsigned(cursor_id);
    Ok(())
}

/// A proxy client's next request may reach another node, so its cursor IDs identify this one.
pub(super) fn id_prefix(call: &NodeCall<'_>) -> Option<u64> {
    call.node.slot_map.load().me().filter(|_| call.conn.is_proxy_client()).map(cursor_prefix)
}

/// Writes the reply except for the cursor ID. Returns whether the cursor stays open; as in Redis,
/// it does after every full page.
async fn reply_rows(
    call: &mut NodeCall<'_>,
    pipeline: &mut Pipeline,
    count: usize,
) -> Result<bool, CmdError> {
    let rows = pipeline.next_rows(call, count).await?;
    check_timeout(call, pipeline.warnings.timed_out, true)?;
    call.reply.array(2);
    pipeline.reply(call.reply, &rows, rows.len() as u64);
    Ok(rows.len() == count || !pipeline.is_exhausted())
}

/// `FT.CURSOR READ|DEL|GC name number [COUNT rows]`
pub(super) async fn cursor(call: &mut NodeCall<'_>) -> CommandResult {
    let index = find_index(call, call.arg(2))?;
    let cursor_id = call.int(3).ok().and_then(|cursor_id| u64::try_from(cursor_id).ok());
    let cursor_id = cursor_id.ok_or(CmdError::text("Bad cursor ID"))?;
    if call.is_word(1, "GC") {
        call.reply.unsigned(call.node.search.cursors.remove_expired() as u64);
        return Ok(());
    }
    let is_read = call.is_word(1, "READ");
    let count = match call.argv.len() {
        _ if call.is_word(1, "DEL") => None,
        _ if !is_read => return Err(CmdError::text("Unknown subcommand")),
        4 => None,
        6 if call.is_word(4, "COUNT") => {
            let count = call.int(5).ok().and_then(|count| usize::try_from(count).ok());
            Some(count.filter(|count| *count > 0).ok_or(CmdError::text("Bad value for COUNT"))?)
        }
        _ => return Err(CmdError::Syntax),
    };
    let search = call.node.search.clone();
    let not_found = if is_read { "Cursor not found" } else { "Cursor does not exist" };
    let mut cursor = search.cursors.take(&index, cursor_id).ok_or(CmdError::text(not_found))?;
    if !is_read {
        call.reply.ok();
        return Ok(());
    }
    let has_more =
        reply_rows(call, &mut cursor.pipeline, count.unwrap_or(cursor.page_rows)).await?;
    call.reply.unsigned(if has_more { cursor_id } else { 0 });
    if has_more {
        let cursor = Cursor { read_at: Instant::now(), ..cursor };
        search.cursors.0.lock().cursors.insert(cursor_id, cursor);
    }
    Ok(())
}
