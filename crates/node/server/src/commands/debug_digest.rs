//! `DEBUG DIGEST` and `DEBUG DIGEST-VALUE`.

use std::iter::once;

use slotward_commands::{CmdError, Digest, digest_entry, digest_slot, digest_value};
use slotward_engine::commands::call::{CommandResult, NodeCall};
use slotward_keyspace::DbIndex;
use slotward_types::Slot;

const STOPPING: CmdError = CmdError::text("ERR The server is shutting down");

pub(super) async fn data_set(call: &mut NodeCall<'_>) -> CommandResult {
    let mut sum = Digest::default();
    let scope = call.node.digest_scope();
    for db in (0..call.node.keyspace.databases()).map(DbIndex) {
        // One for each database: `SWAPDB` could otherwise make it hold a record twice.
        let mut remaining = Default::default();
        let mut next = Some(Slot::ZERO);
        while let Some(slot) = next.and_then(|from| call.node.keyspace.next_used_slot(db, from)) {
            let resident =
                call.in_slot(slot, db, |view, _| digest_slot(view, slot, scope, &mut remaining));
            sum.mix(resident.await);
            next = Slot::new(u64::from(slot.get()) + 1).ok();
        }
        if remaining.is_empty() {
            continue;
        }
        let node = call.node.clone();
        let add_remaining = move || {
            remaining.read(node.keyspace, |db, entry| {
                sum.mix(digest_entry(db, entry, scope));
                if node.process.shutdown.is_stopping() { Err(STOPPING) } else { Ok(()) }
            })?;
            Ok(sum)
        };
        sum = call.read_from_disk(add_remaining).await?.unwrap_or(Err(STOPPING))?;
    }
    call.reply.simple(&sum.to_string());
    Ok(())
}

pub(super) async fn values(call: &mut NodeCall<'_>) -> CommandResult {
    let scope = call.node.digest_scope();
    let db = call.caller.db;
    let mut digests = Vec::new();
    for name in call.argv.from(2).iter() {
        call.try_prefetch_keys(once(name)).await?;
        let key = call.node.keyspace.key(name);
        let digest = call.in_slot(key.slot, db, |view, _| {
            let expires_at = view.expires_at(&key).flatten();
            view.value(&key).map(|value| digest_value(value, expires_at, scope))
        });
        digests.push(digest.await.unwrap_or_default());
    }
    call.reply.array(digests.len());
    digests.iter().for_each(|digest| call.reply.simple(&digest.to_string()));
    Ok(())
}
