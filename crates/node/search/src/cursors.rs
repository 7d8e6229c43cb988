//! `WITHCURSOR` and `FT.CURSOR`.

use slotward_commands::CmdError;
use slotward_engine::commands::call::{CommandResult, NodeCall};
use slotward_indexer::SearchIndex;
use slotward_indexer::cursors::DEFAULT_PAGE_ROWS;
use slotward_proxy::cursor_prefix;
use slotward_search::CursorOptions;

use super::aggregate::Pipeline;
use super::find_index;
use super::settings::check_complete;
use super::warnings::Warnings;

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
    call.node
        .cluster
        .slot_map
        .load()
        .me()
        .filter(|_| call.session.is_proxy_client())
        .map(cursor_prefix)
}

/// Writes the reply except for the cursor ID. Returns whether the cursor stays open; as in Redis,
/// it does after every full page.
async fn reply_rows(
    call: &mut NodeCall<'_>,
    pipeline: &mut Pipeline,
    count: usize,
) -> Result<bool, CmdError> {
    let rows = pipeline.next_rows(call, count).await?;
    // A timeout loses no row: the next read resumes the query.
    check_complete(call, Warnings { timed_out: false, ..pipeline.warnings }, true)?;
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
    let pipeline = cursor.rows.downcast_mut().expect("every cursor holds a pipeline");
    let has_more = reply_rows(call, pipeline, count.unwrap_or(cursor.page_rows)).await?;
    call.reply.unsigned(if has_more { cursor_id } else { 0 });
    if has_more {
        search.cursors.put_back(cursor_id, cursor);
    }
    Ok(())
}
