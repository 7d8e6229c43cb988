//! Helpers for the node commands that only a master or an AOF sends.

use slotward_clients::registry::mark;
use slotward_commands::CmdError;
use slotward_keyspace::{Db, DbIndex, ExpiryPolicy};
use slotward_types::Slot;

use crate::commands::call::{CommandResult, NodeCall};

/// Refuses the command if a client has sent it.
pub fn require_replay(call: &mut NodeCall<'_>) -> CommandResult {
    if call.caller.client.has_flag(mark::MASTER) {
        Ok(())
    } else {
        Err(CmdError::text("ERR This command is accepted only from a master or an AOF"))
    }
}

/// Deletes the keys of a slot that the call holds. Waiting for the slot here could deadlock: it may
/// have been granted to a client whose worker is stopped at the barrier.
pub fn delete_slot(call: &mut NodeCall<'_>, db: DbIndex, slot: Slot) -> CommandResult {
    let keyspace = call.node.keyspace;
    let locked = call.locked.as_deref_mut().filter(|locked| locked.holds(slot));
    let locked = locked.ok_or(CmdError::text("ERR internal error: the slot is not locked"))?;
    let mut view =
        Db::new(keyspace, locked, db, call.now, ExpiryPolicy::Ignore, &call.live.data.limits);
    let mut names = Vec::new();
    let mut cursor = 0;
    loop {
        cursor = view.scan_keys(slot, cursor, &mut |entry| names.push(entry.key.to_vec()));
        call.effects.add_changes(
            names.drain(..).filter(|name| view.remove(&keyspace.key(name))).count() as u64,
        );
        if cursor == 0 {
            return Ok(());
        }
    }
}
