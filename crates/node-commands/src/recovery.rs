//! The subcommands of `SLOTWARD` that `slotward cluster recover` and `slotward cluster rollback` use.

use serde_json::json;
use slotward_commands::CmdError;
use slotward_node::cluster::control::{self, ClusterChange};
use slotward_node::execution::call::{HandlerFuture, NodeCall};
use slotward_node_base::services::rollback;
use slotward_resp::known_error;

use super::cluster::text_error;
use super::setslot::change_cluster;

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

/// `SLOTWARD ROLLBACK LIST | READ name offset | MARK name | DELETE name`
pub(super) fn rollback<'a>(call: &'a mut NodeCall<'_>) -> HandlerFuture<'a> {
    Box::pin(async move {
        let node = call.node.clone();
        let settings = call.live.settings.clone();
        match (call.text(2).to_ascii_uppercase().as_str(), call.argv.len()) {
            ("LIST", 3) => {
                let files = run_blocking(move || rollback::list(&settings)).await?;
                let shown = files.iter().map(|file| json!({"name": file.name, "bytes": file.bytes, "created_ms": file.created.0, "reason": file.reason, "replayed_ms": file.replayed.map(|at| at.0)}));
                call.reply.bulk(serde_json::Value::from_iter(shown).to_string().as_bytes());
            }
            ("READ", 5) => {
                let offset = u64::try_from(call.int(4)?).map_err(|_| CmdError::NotAnInteger)?;
                let name = call.text(3);
                let bytes = run_blocking(move || rollback::read(&settings, &name, offset)).await?;
                call.reply.bulk(&bytes);
            }
            ("MARK", 4) => {
                let name = call.text(3);
                run_blocking(move || rollback::mark_replayed(&settings, &name)).await?;
                call.reply.ok();
            }
            ("DELETE", 4) => {
                let name = call.text(3);
                run_blocking(move || node.persistence.rollbacks.delete(&settings, &name)).await?;
                call.reply.ok();
            }
            _ => return Err(CmdError::Syntax),
        }
        Ok(())
    })
}

pub(super) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> std::io::Result<T> + Send + 'static,
) -> Result<T, CmdError> {
    let result =
        slotward_tasks::spawn_blocking(work).await.map_err(std::io::Error::other).flatten();
    result.map_err(|error| text_error(format!("ERR {error}")))
}
