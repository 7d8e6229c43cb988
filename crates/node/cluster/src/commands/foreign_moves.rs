//! The commands that Redis and Valkey write to their AOFs and replicas when they move slots.

use slotward_commands::{Arg, Command, Flags, Group};
use slotward_engine::apply::deleted_slots;
use slotward_engine::apply::replayed::{delete_slot, require_replay};
use slotward_engine::commands::call::{CommandResult, Handler, NodeCall, NodeCommand};
use slotward_engine::commands::rows::{ADMIN, row};
use slotward_keyspace::DbIndex;
use slotward_types::Slot;

const DELETES: Flags = Flags::ADMIN.union(Flags::WRITE).union(Flags::WHOLE_DATABASES);

/// The top-level rows of this module.
pub(crate) const COMMANDS: &[NodeCommand] = &[NodeCommand::new(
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
