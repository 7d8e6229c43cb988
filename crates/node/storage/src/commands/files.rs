//! The subcommands of `SLOTWARD` that concern the node's files and its backups.

use serde_json::json;
use slotward_commands::{Arg, CmdError};
use slotward_engine::commands::call::{Handler, HandlerFuture, NodeCall, NodeCommand};
use slotward_engine::commands::rows::{internal_subcommand as subcommand, text_error};
use slotward_failover::DiskStatus;

use crate::{Storage, encryption, rollback_files};

/// The rows to add to `SLOTWARD`.
pub(crate) const SUBCOMMANDS: &[NodeCommand] = &[
    NodeCommand::new(
        subcommand(
            "rekey",
            2,
            "Reloads the encryption key file, and converts all files in the background.",
            &[],
        )
        .audited(),
        Handler::Async(rekey),
    ),
    NodeCommand::new(
        subcommand(
            "rollback",
            -3,
            "Lists, reads or deletes the node's rollback files, or marks one as replayed.",
            &[
                Arg::string("list|read|mark|delete"),
                Arg::string("name").optional(),
                Arg::integer("offset").optional(),
            ],
        ),
        Handler::Async(rollback),
    ),
    NodeCommand::new(
        subcommand(
            "backup",
            3,
            "Records the time of the last backup, for INFO.",
            &[Arg::integer("unix-time-seconds")],
        ),
        Handler::Immediate(super::backup::record_backup_time),
    ),
    NodeCommand::new(
        subcommand(
            "times",
            -3,
            "Enables timestamps in a master's replication log for the given time, for `slotward backup --follow`.",
            &[Arg::integer("seconds"), Arg::string("node-id").optional().multiple()],
        ),
        Handler::Immediate(super::backup::times),
    ),
];

fn rekey<'a>(call: &'a mut NodeCall<'_>) -> HandlerFuture<'a> {
    Box::pin(async move {
        let settings = call.live.settings.clone();
        let sentinel_files = call.node.process.sentinel_files;
        if call.node.persistence.disk.status() == DiskStatus::Hung {
            return Err(CmdError::text("ERR The disk does not respond"));
        }
        let start =
            move || encryption::rekey(&settings, sentinel_files).map_err(std::io::Error::other);
        run_blocking(start).await?;
        call.reply.simple("Background rekeying started");
        Ok(())
    })
}

/// `SLOTWARD ROLLBACK LIST | READ name offset | MARK name | DELETE name`
fn rollback<'a>(call: &'a mut NodeCall<'_>) -> HandlerFuture<'a> {
    Box::pin(async move {
        let node = call.node.clone();
        let settings = call.live.settings.clone();
        match (call.text(2).to_ascii_uppercase().as_str(), call.argv.len()) {
            ("LIST", 3) => {
                let files = run_blocking(move || rollback_files::list(&settings)).await?;
                let shown = files.iter().map(|file| json!({"name": file.name, "bytes": file.bytes, "created_ms": file.created.0, "reason": file.reason, "replayed_ms": file.replayed.map(|at| at.0)}));
                call.reply.bulk(serde_json::Value::from_iter(shown).to_string().as_bytes());
            }
            ("READ", 5) => {
                let offset = u64::try_from(call.int(4)?).map_err(|_| CmdError::NotAnInteger)?;
                let name = call.text(3);
                let bytes =
                    run_blocking(move || rollback_files::read(&settings, &name, offset)).await?;
                call.reply.bulk(&bytes);
            }
            ("MARK", 4) => {
                let name = call.text(3);
                run_blocking(move || rollback_files::mark_replayed(&settings, &name)).await?;
                call.reply.ok();
            }
            ("DELETE", 4) => {
                let name = call.text(3);
                run_blocking(move || {
                    node.subsystem::<Storage>().rollbacks.delete(&settings, &name)
                })
                .await?;
                call.reply.ok();
            }
            _ => return Err(CmdError::Syntax),
        }
        Ok(())
    })
}

async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> std::io::Result<T> + Send + 'static,
) -> Result<T, CmdError> {
    let result =
        slotward_tasks::spawn_blocking(work).await.map_err(std::io::Error::other).flatten();
    result.map_err(|error| text_error(format!("ERR {error}")))
}
