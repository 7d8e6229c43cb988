//! AOF commands.

use std::sync::atomic::Ordering;

use slotward_commands::CmdError;
use slotward_engine::commands::call::{CommandResult, NodeCall};
use slotward_engine::pipeline::admission::LOADING;

use crate::aof::load::reload_aof;
use crate::aof::rewrite;
use crate::aof::state::AofState;

/// `BGREWRITEAOF`
pub(crate) fn bgrewriteaof(call: &mut NodeCall<'_>) -> CommandResult {
    if !rewrite::request(call.node) {
        return Err(CmdError::text(
            "ERR Background append only file rewriting already in progress",
        ));
    }
    call.reply.simple("Background append only file rewriting started");
    Ok(())
}

/// `DEBUG LOADAOF`: drops the data set and reloads it from the AOF.
pub async fn debug_load(call: &mut NodeCall<'_>) -> CommandResult {
    // It would drop the keys that the other load has read, and declare that load complete.
    if call.node.persistence.loading.is_active() {
        return Err(CmdError::text(LOADING));
    }
    reload_aof(call.node).await.map_err(|error| {
        CmdError::Other(format!("ERR Error trying to load the AOF files: {error:#}").into())
    })?;
    call.reply.ok();
    Ok(())
}

/// `DEBUG AOF-FLUSH-SLEEP`: sets the delay before each AOF write, in microseconds.
pub fn debug_flush_sleep(call: &mut NodeCall<'_>) -> CommandResult {
    let micros = u64::try_from(call.int(2)?).map_err(|_| CmdError::NotAnInteger)?;
    AofState::of(call.node).flush_sleep_us.store(micros, Ordering::Relaxed);
    call.reply.ok();
    Ok(())
}
