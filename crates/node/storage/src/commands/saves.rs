//! `SAVE`, `BGSAVE`, `LASTSAVE` and `BGREWRITEAOF`.

use slotward_commands::{Arg, CmdError, Command, Flags, Group};
use slotward_engine::commands::call::{
    CommandResult, Handler, HandlerFuture, NodeCall, NodeCommand,
};
use slotward_engine::commands::rows::{ANYTIME, row};

use crate::saves;

const SAVE_FLAGS: Flags = Flags::ADMIN.union(Flags::NOSCRIPT).union(Flags::NO_ASYNC_LOADING);

/// The command table rows of this module.
pub(crate) const COMMANDS: &[NodeCommand] = &[
    NodeCommand::new(
        row(
            "bgrewriteaof",
            1,
            SAVE_FLAGS,
            Group::Server,
            "1.0.0",
            "Rewrites the append-only file in the background.",
        ),
        Handler::Immediate(super::aof::bgrewriteaof),
    ),
    NodeCommand::new(
        Command {
            complexity: "O(N) with the number of keys",
            ..row(
                "save",
                1,
                SAVE_FLAGS.union(Flags::NO_MULTI),
                Group::Server,
                "1.0.0",
                "Writes a snapshot to disk and waits for it.",
            )
        },
        Handler::Async(save),
    ),
    NodeCommand::new(
        Command {
            args: &[Arg::word("schedule", "SCHEDULE").optional().since("3.2.2")],
            complexity: "O(1)",
            history: &[("3.2.2", "SCHEDULE, which is never needed here.")],
            ..row(
                "bgsave",
                -1,
                SAVE_FLAGS,
                Group::Server,
                "1.0.0",
                "Writes a snapshot to disk in the background.",
            )
        },
        Handler::Async(bgsave),
    ),
    NodeCommand::new(
        Command {
            categories: &["admin", "dangerous"],
            ..row(
                "lastsave",
                1,
                ANYTIME.union(Flags::FAST),
                Group::Server,
                "1.0.0",
                "Returns the Unix time of the last snapshot.",
            )
            .with_tips(&["nondeterministic_output"])
        },
        Handler::Immediate(lastsave),
    ),
];

/// Blocks only the calling client.
fn save<'a>(call: &'a mut NodeCall<'_>) -> HandlerFuture<'a> {
    Box::pin(async move {
        saves::save(call.node).await.map_err(|error| CmdError::Other(error.into()))?;
        call.reply.ok();
        Ok(())
    })
}

fn bgsave<'a>(call: &'a mut NodeCall<'_>) -> HandlerFuture<'a> {
    Box::pin(async move {
        match call.argv.len() {
            1 => {}
            2 if call.is_word(1, "SCHEDULE") => {}
            _ => return Err(CmdError::Syntax),
        }
        if call.locked.is_some() {
            // A snapshot cannot start inside a transaction, so schedule it for right after.
            if call.node.persistence.saves.state().running.is_some() {
                return Err(CmdError::text("ERR Background save already in progress"));
            }
            let node = call.node.clone();
            call.node.spawn_on_applier(move |_| async move {
                // Any error has already been logged.
                let _logged = saves::begin(&node).await;
            });
            call.reply.simple("Background saving scheduled");
            return Ok(());
        }
        let result = saves::begin_for_client(call.node).await;
        result.map_err(|error| CmdError::Other(error.to_string().into()))?;
        call.reply.simple("Background saving started");
        Ok(())
    })
}

fn lastsave(call: &mut NodeCall<'_>) -> CommandResult {
    call.reply.integer(call.node.persistence.saves.state().last_save_s);
    Ok(())
}
