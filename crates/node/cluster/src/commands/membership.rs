//! The subcommands of `SLOTWARD` that `slotward cluster apply` uses.

use slotward_commands::CmdError;
use slotward_engine::commands::call::{CommandResult, HandlerFuture, NodeCall};
use slotward_engine::commands::rows::text_error;
use slotward_failover::{ClusterEvent, Entry, EventKind};
use slotward_resp::known_error;
use slotward_runtime::clock;
use slotward_storage::rollback;
use slotward_types::Slot;

use super::setslot::change_cluster;
use crate::control::{self, ClusterChange};

/// `SLOTWARD HANDOVER`
pub(super) fn handover<'a>(call: &'a mut NodeCall<'_>) -> HandlerFuture<'a> {
    Box::pin(change(call, ClusterChange::Failover { force: false, accepts_split_brain: false }))
}

/// `SLOTWARD FORGET node-id`
pub(super) fn forget<'a>(call: &'a mut NodeCall<'_>) -> HandlerFuture<'a> {
    Box::pin(async move {
        let id = call.text(2).parse().map_err(|_| CmdError::text("ERR Invalid node ID"))?;
        change(call, ClusterChange::Forget(id)).await
    })
}

/// `SLOTWARD DISCARD`
pub(super) fn discard<'a>(call: &'a mut NodeCall<'_>) -> HandlerFuture<'a> {
    Box::pin(async move {
        check_context(call)?;
        let map = call.node.cluster.slot_map.load_full();
        if !call.node.is_cluster()
            || map.me().is_none_or(|me| map.topology().shard_of(me).is_some())
        {
            return Err(CmdError::text("ERR this node is in a shard"));
        }
        if call.node.persistence.loading.is_active() || map.topology().slots_assigned() == 0 {
            return Err(CmdError::text("TRYAGAIN this node is still starting"));
        }
        let saved = rollback::save_slots(call.node, &Slot::all().collect()).await;
        saved.map_err(|error| text_error(format!("ERR {error:#}")))?;
        change(call, ClusterChange::Discard).await
    })
}

/// `SLOTWARD APPLYING text`
pub(super) fn applying(call: &mut NodeCall<'_>) -> CommandResult {
    check_context(call)?;
    let event = ClusterEvent {
        at_ms: clock::unix_now().0.unsigned_abs(),
        by: Some(call.caller.client.user_and_address()),
        ..ClusterEvent::new(EventKind::Apply, call.text(2).replace(char::is_control, " "))
    };
    control::propose(
        call.node,
        Entry::history(serde_json::to_vec(&[event]).expect("events serialize")),
    );
    call.reply.ok();
    Ok(())
}

fn check_context(call: &NodeCall<'_>) -> CommandResult {
    if call.locked.is_some() {
        return Err(CmdError::text("ERR Cluster changes are not allowed in transactions"));
    }
    if !control::has_sentinels(call.node) {
        return Err(CmdError::text(known_error::NO_SENTINELS));
    }
    Ok(())
}

async fn change(call: &mut NodeCall<'_>, change: ClusterChange) -> CommandResult {
    check_context(call)?;
    let client = call.caller.client.clone();
    change_cluster(call.node, &client, change).await?;
    call.reply.ok();
    Ok(())
}
