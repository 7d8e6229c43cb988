//! The commands that Redis and Valkey write to their AOFs and replicas when they move slots.

use slotward_commands::{Arg, CmdError, Command, Flags, Group};
use slotward_keyspace::{Db, DbIndex, ExpiryPolicy};
use slotward_types::Slot;

use super::{ADMIN, row};
use crate::execution::apply::deleted_slots;
use crate::execution::call::{CommandResult, Handler, NodeCall, NodeCommand};
use crate::services::clients::mark;

const DELETES: Flags = Flags::ADMIN.union(Flags::WRITE).union(Flags::WHOLE_DATABASES);

/// The top-level rows of this module.
pub(super) const COMMANDS: &[NodeCommand] = &[NodeCommand::new(
    Command {
        args: &[
            Arg::integer("numranges").token("RANGES"),
            Arg::block("range", &[Arg::integer("startslot"), Arg::integer("endslot")]).multiple(),
        ],
        ..row(
            "trimslots",
            -5,
            DELETES,
            Group::Server,
            "8.4.0",
            "Deletes the keys of slots. Accepted only from a master or an AOF.",
        )
    },
    Handler::Exclusive(delete_slots),
)];

pub(super) const FLUSHSLOT: NodeCommand = NodeCommand::new(
    Command {
        args: &[Arg::integer("slot"), Arg::string("async|sync").optional()],
        ..row(
            "flushslot",
            -3,
            DELETES,
            Group::Cluster,
            "9.0.0",
            "Deletes the keys of a slot. Accepted only from a master or an AOF.",
        )
    },
    Handler::Exclusive(delete_slots),
);

// The imported keys, and their deletion after a failed import, arrive as ordinary commands.
pub(super) const SYNCSLOTS: NodeCommand = NodeCommand::new(
    Command {
        args: &[Arg::string("step").multiple()],
        ..row(
            "syncslots",
            -3,
            ADMIN.without(Flags::NOSCRIPT),
            Group::Cluster,
            "9.0.0",
            "Marks a step of a slot move. Accepted only from a master or an AOF.",
        )
    },
    Handler::Immediate(require_replay),
);

pub(super) fn require_replay(call: &mut NodeCall<'_>) -> CommandResult {
    match call.conn.client.has_flag(mark::MASTER) {
        true => Ok(()),
        false => Err(CmdError::text("ERR This command is accepted only from a master or an AOF")),
    }
}

fn delete_slots(call: &mut NodeCall<'_>) -> CommandResult {
    require_replay(call)?;
    let keyspace = call.node.keyspace;
    let slots = deleted_slots(call.argv)?;
    for db in (0..keyspace.databases()).map(DbIndex) {
        let used: Vec<Slot> =
            keyspace.used_slots(db).filter(|slot| slots.contains(*slot)).collect();
        used.into_iter().try_for_each(|slot| delete_slot(call, db, slot))?;
    }
    Ok(())
}

/// Deletes the keys of a slot that the call holds. Waiting for the slot here could deadlock: it may
/// have been granted to a client whose worker is stopped at the barrier.
pub(super) fn delete_slot(call: &mut NodeCall<'_>, db: DbIndex, slot: Slot) -> CommandResult {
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
