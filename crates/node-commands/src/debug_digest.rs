//! `DEBUG DIGEST` and `DEBUG DIGEST-VALUE`.

use std::iter::once;

use slotward_commands::{CmdError, Digest, digest_entry, digest_slot, digest_value};
use slotward_keyspace::{DbIndex, OffloadedEntries};
use slotward_node::execution::call::{CommandResult, NodeCall};
use slotward_node::execution::tier;
use slotward_node_base::services::tier::DISK_HUNG;
use slotward_types::Slot;

const STOPPING: CmdError = CmdError::text("ERR The server is shutting down");

pub(super) async fn data_set(call: &mut NodeCall<'_>) -> CommandResult {
    let mut sum = Digest::default();
    let scope = call.node.digest_scope();
    for db in (0..call.node.keyspace.databases()).map(DbIndex) {
        // One for each database: `SWAPDB` could otherwise make it hold a record twice.
        let mut offloaded = OffloadedEntries::default();
        let mut next = Some(Slot::ZERO);
        while let Some(slot) = next.and_then(|from| call.node.keyspace.next_used_slot(db, from)) {
            let resident =
                call.in_slot(slot, db, |view, _| digest_slot(view, slot, scope, &mut offloaded));
            sum.mix(resident.await);
            next = Slot::new(u64::from(slot.get()) + 1).ok();
        }
        sum.mix(digest_offloaded(call, offloaded).await?);
    }
    call.reply.simple(&sum.to_string());
    Ok(())
}

/// Reads the values in file order, and on another thread unless the caller is a transaction.
async fn digest_offloaded(
    call: &NodeCall<'_>,
    offloaded: OffloadedEntries,
) -> Result<Digest, CmdError> {
    let Some(tier) = call.node.tier().filter(|_| !offloaded.is_empty()) else {
        return Ok(Digest::default());
    };
    let node = call.node.clone();
    let read = move || {
        let scope = node.digest_scope();
        let mut sum = Digest::default();
        offloaded.read(node.keyspace, |db, entry| {
            sum.mix(digest_entry(db, entry, scope));
            if node.process.shutdown.is_stopping() { Err(STOPPING) } else { Ok(()) }
        })?;
        Ok(sum)
    };
    if call.locked.is_some() {
        return read();
    }
    match tier.unless_hung(slotward_tasks::spawn_blocking(read), || true).await {
        Some(outcome) => outcome.unwrap_or(Err(STOPPING)),
        None => Err(CmdError::text(DISK_HUNG)),
    }
}

pub(super) async fn values(call: &mut NodeCall<'_>) -> CommandResult {
    let scope = call.node.digest_scope();
    let db = call.conn.db;
    let mut digests = Vec::new();
    for name in call.argv.from(2).iter() {
        tier::try_prefetch_keys(call, once(name)).await?;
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
