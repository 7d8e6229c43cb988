//! `SLOTWARD RECALL` and `SIGNED-RECALL`: a group tells a node that it has a member's address.

use slotward_commands::{Arg, CmdError, Command, Flags, Secrets};
use slotward_engine::commands::call::{Handler, HandlerFuture, NodeCall, NodeCommand};
use slotward_engine::commands::rows::internal_subcommand as subcommand;

use crate::recall;

/// `ALLOW_BUSY` passes the wait at startup. `LOADING` is left out, because the node does not know
/// yet whether it is empty.
const FLAGS: Flags = Flags::ADMIN
    .union(Flags::NOSCRIPT)
    .union(Flags::STALE)
    .union(Flags::NO_MULTI)
    .union(Flags::ALLOW_BUSY);

pub(crate) const RECALL: NodeCommand = NodeCommand::new(
    Command {
        flags: FLAGS,
        ..subcommand("recall", 2, "Makes an empty master wait for its group's sentinels.", &[])
    },
    Handler::Async(recall),
);

pub(crate) const SIGNED_RECALL: NodeCommand = NodeCommand::new(
    Command {
        flags: FLAGS.union(Flags::NO_AUTH),
        secrets: Secrets::From(2),
        ..subcommand(
            "signed-recall",
            3,
            "Like RECALL, from a member that does not log in.",
            &[Arg::string("signature")],
        )
    },
    Handler::Async(signed_recall),
);

fn recall<'a>(call: &'a mut NodeCall<'_>) -> HandlerFuture<'a> {
    Box::pin(async move {
        recall::on_recall(call.node).await;
        call.reply.ok();
        Ok(())
    })
}

fn signed_recall<'a>(call: &'a mut NodeCall<'_>) -> HandlerFuture<'a> {
    Box::pin(async move {
        if !recall::is_signed_by_member(call.node, call.arg(2)).await {
            return Err(CmdError::text("NOAUTH Authentication required."));
        }
        recall(call).await
    })
}
