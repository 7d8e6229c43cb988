//! The commands that Redis and Valkey write to their AOFs and replicas when they move slots.

use slotward_commands::{Arg, CmdError, Command, Flags, Group};
use slotward_keyspace::{Db, DbIndex, ExpiryPolicy, Locked};
use slotward_topology::SlotRanges;
use slotward_types::Slot;

use super::{ADMIN, row};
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
    Handler::Exclusive(trimslots),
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
    Handler::Exclusive(flushslot),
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

fn trimslots(call: &mut NodeCall<'_>) -> CommandResult {
    let argc = call.argv.len();
    if !call.is_word(1, "RANGES") || call.int(2)?.checked_mul(2) != Some(argc as i64 - 3) {
        return Err(CmdError::Syntax);
    }
    delete_slots(call, (3..argc).step_by(2).map(|index| (index, index + 1)))
}

fn flushslot(call: &mut NodeCall<'_>) -> CommandResult {
    delete_slots(call, [(2, 2)])
}

/// `ranges` has the argument indexes of each first and last slot.
fn delete_slots(
    call: &mut NodeCall<'_>,
    ranges: impl IntoIterator<Item = (usize, usize)>,
) -> CommandResult {
    const INVALID: CmdError = CmdError::text("ERR Invalid or out of range slot");
    require_replay(call)?;
    let (mut slots, number) =
        (SlotRanges::new(), |index| u16::try_from(call.int(index)?).map_err(|_| INVALID));
    for (first, last) in ranges {
        slots.insert_range(number(first)?, number(last)?).map_err(|_| INVALID)?;
    }
    let keyspace = call.node.keyspace;
    for db in (0..keyspace.databases()).map(DbIndex) {
        let used: Vec<Slot> =
            keyspace.used_slots(db).filter(|slot| slots.contains(*slot)).collect();
        used.into_iter().for_each(|slot| delete_slot(call, db, slot));
    }
    Ok(())
}

pub(super) fn delete_slot(call: &mut NodeCall<'_>, db: DbIndex, slot: Slot) {
    let keyspace = call.node.keyspace;
    let locked = match call.locked.as_deref_mut().filter(|locked| locked.holds(slot)) {
        Some(locked) => locked,
        // Inside the barrier, only background threads hold slots, and only briefly.
        None => &mut Locked::from(keyspace.lock_blocking(slot)),
    };
    let mut view =
        Db::new(keyspace, locked, db, call.now, ExpiryPolicy::Ignore, &call.live.data.limits);
    let (mut names, mut cursor) = (Vec::new(), 0);
    loop {
        cursor = view.scan_slot(slot, cursor, &mut |entry| names.push(entry.key.to_vec()));
        call.effects.add_changes(
            names.drain(..).filter(|name| view.remove(&keyspace.key(name))).count() as u64,
        );
        if cursor == 0 {
            return;
        }
    }
}
