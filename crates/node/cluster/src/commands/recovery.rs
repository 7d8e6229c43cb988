//! The subcommands of `SLOTWARD` that `slotward cluster recover` uses.

use slotward_commands::CmdError;
use slotward_engine::commands::call::{HandlerFuture, NodeCall};
use slotward_engine::commands::rows::text_error;
use slotward_resp::known_error;

use super::setslot::change_cluster;
use crate::control::{self, ClusterChange};

/// `SLOTWARD TOPOLOGY`
pub(super) fn topology<'a>(call: &'a mut NodeCall<'_>) -> HandlerFuture<'a> {
    Box::pin(async move {
        match control::last_topology(call.node).await {
            Some(json) => call.reply.bulk(json.as_bytes()),
            None => call.reply.null(),
        }
        Ok(())
    })
}

/// `SLOTWARD REBUILD`
pub(super) fn rebuild<'a>(call: &'a mut NodeCall<'_>) -> HandlerFuture<'a> {
    Box::pin(async move {
        if call.locked.is_some() {
            return Err(CmdError::text("ERR SLOTWARD REBUILD is not allowed in transactions"));
        }
        control::rebuild(call.node).await.map_err(text_error)?;
        call.reply.ok();
        Ok(())
    })
}

/// `SLOTWARD TAKEOVER [ACCEPT-SPLIT-BRAIN]`
pub(super) fn takeover<'a>(call: &'a mut NodeCall<'_>) -> HandlerFuture<'a> {
    Box::pin(async move {
        if !control::has_sentinels(call.node) {
            return Err(CmdError::text(known_error::NO_SENTINELS));
        }
        let accepts_split_brain = match call.argv.len() {
            2 => false,
            3 if call.arg(2).eq_ignore_ascii_case(b"ACCEPT-SPLIT-BRAIN") => true,
            _ => return Err(CmdError::Syntax),
        };
        let client = call.caller.client.clone();
        change_cluster(
            call.node,
            &client,
            ClusterChange::Failover { force: true, accepts_split_brain },
        )
        .await?;
        call.reply.ok();
        Ok(())
    })
}
