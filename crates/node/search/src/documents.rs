//! Search commands that write documents: `FT.ADD`, `FT.DEL`, and dropping an index with its
//! documents.
//!
//! They are propagated to replicas and the AOF as `HSET` and `DEL`.

use serde::{Deserialize, Serialize};
use slotward_cluster::fan_out::is_served;
use slotward_commands::{CmdError, EventClass, IndirectAccess};
use slotward_crdt::Change;
use slotward_engine::commands::call::{CommandResult, NodeCall};
use slotward_indexer::copied::Sources;
use slotward_keyspace::{Db, DbIndex, ValueRef};
use slotward_resp::OwnedArgs;
use slotward_search::{AddRequest, Definition, KeyType};
use slotward_types::slot_of;

use super::fan_out::{IndexRequest, PartialResult};
use super::find_index;
use super::query::command_error;

/// Documents deleted between yields.
const KEYS_PER_TURN: usize = 16;

/// The only indexed database.
const DB: DbIndex = DbIndex(0);

/// `FT.ADD name key score [REPLACE [PARTIAL] [NOCREATE]] [IF condition] … FIELDS field value …`
pub(super) async fn add(call: &mut NodeCall<'_>) -> CommandResult {
    let argv = call.argv;
    let definition = find_index(call, call.arg(1))?.definition();
    if definition.key_type != KeyType::Hash {
        return Err(CmdError::text("FT.ADD writes hashes, but this index covers JSON documents"));
    }
    let key = &argv[2];
    let args = argv.from(3).iter().collect::<Vec<_>>();
    let request = AddRequest::parse(&args, &definition).map_err(command_error)?;
    if request.has_condition() && !call.check_access(DB, IndirectAccess::Read(key)) {
        return Err(CmdError::text("NOPERM No permissions to access a key"));
    }
    call.in_slot(slot_of(key), DB, |view, call| {
        check_ownership(call, key)?;
        if call.node.is_active_region() {
            return Err(slotward_commands::unmergeable_error("FT.ADD"));
        }
        if !may_write(view, key, &definition, &request)? {
            call.reply.simple("NOADD");
            return Ok(());
        }
        let mut commands = Vec::new();
        if !request.is_partial && remove(view, key) {
            commands.push(("del", EventClass::GENERIC, [&b"DEL"[..], key].into_iter().collect()));
        }
        if !request.fields.is_empty() {
            let hashed_key = view.key(key);
            let hash = view.hash_or_new(&hashed_key)?;
            for (field, value) in &request.fields {
                hash.insert(field, value, &call.live.data.limits);
            }
            let pairs = request.fields.iter().flat_map(|(field, value)| [*field, *value]);
            let command = [&b"HSET"[..], key].into_iter().chain(pairs).collect();
            commands.push(("hset", EventClass::HASH, command));
        }
        propagate_writes(call, view, key, commands);
        call.reply.ok();
        Ok(())
    })
    .await
}

/// Whether the request's conditions allow the write, given the existing document, if any.
fn may_write(
    view: &mut Db<'_>,
    key: &[u8],
    definition: &Definition,
    request: &AddRequest<'_>,
) -> Result<bool, CmdError> {
    let hashed_key = view.key(key);
    let Some(value) = view.peek(&hashed_key) else {
        let not_found = CmdError::text("Document does not exist");
        return if request.must_exist { Err(not_found) } else { Ok(true) };
    };
    let document = Sources::of(definition).copy(key, &value, None);
    let document = document.ok_or(CmdError::text("Invalid Redis key"))?;
    if !request.replaces {
        return Err(CmdError::text("Document already exists"));
    }
    request.allows(definition, &document).map_err(command_error)
}

/// Acknowledges that a node has deleted its documents of an index.
#[derive(Serialize, Deserialize)]
pub(super) struct Deleted;

impl PartialResult for Deleted {
    const KIND: &'static str = "drop-documents";

    /// Deletes the documents in the slots that are served here.
    async fn compute(
        call: &mut NodeCall<'_>,
        IndexRequest { index, .. }: IndexRequest<'_>,
    ) -> Result<Deleted, CmdError> {
        let keys: Vec<Box<[u8]>> = index.read(|content| content.keys().map(Box::from).collect());
        for (number, key) in keys.iter().enumerate() {
            if is_served(call.node, slot_of(key)) || !call.node.is_cluster() {
                delete(call, key, Some(index.definition().key_type)).await?;
            }
            if number % KEYS_PER_TURN == KEYS_PER_TURN - 1 && call.locked.is_none() {
                tokio::task::yield_now().await;
            }
        }
        Ok(Deleted)
    }
}

/// `FT.DEL name key`
pub(super) async fn delete_one(call: &mut NodeCall<'_>) -> CommandResult {
    find_index(call, call.arg(1))?;
    let key = call.arg(2).to_vec();
    let is_removed = delete(call, &key, None).await?;
    call.reply.integer(is_removed.into());
    Ok(())
}

/// Deletes a document as `DEL` does. Returns whether it existed.
async fn delete(
    call: &mut NodeCall<'_>,
    key: &[u8],
    key_type: Option<KeyType>,
) -> Result<bool, CmdError> {
    call.in_slot(slot_of(key), DB, |view, call| {
        check_ownership(call, key)?;
        // Another client may have replaced the document since the index listed it.
        let hashed_key = view.key(key);
        let is_document = matches!(
            (key_type, view.peek(&hashed_key)),
            (None, _)
                | (Some(KeyType::Hash), Some(ValueRef::Hash(_)))
                | (Some(KeyType::Json), Some(ValueRef::Json(_)))
        );
        let is_removed = is_document && remove(view, key);
        if is_removed {
            let command = [&b"DEL"[..], key].into_iter().collect();
            propagate_writes(call, view, key, vec![("del", EventClass::GENERIC, command)]);
        }
        Ok(is_removed)
    })
    .await
}

/// Rechecks role and slot ownership, which may have changed while waiting for the slot lock.
fn check_ownership(call: &NodeCall<'_>, key: &[u8]) -> CommandResult {
    if call.node.role.load() != call.role {
        return Err(CmdError::text("UNBLOCKED this node is not the master any more"));
    }
    call.node.regions.gate().check_writable()?;
    if call.node.is_cluster() && !is_served(call.node, slot_of(key)) {
        return Err(CmdError::text("TRYAGAIN the key's slot has moved"));
    }
    Ok(())
}

fn remove(view: &mut Db<'_>, key: &[u8]) -> bool {
    let hashed_key = view.key(key);
    view.remove(&hashed_key)
}

/// Propagates a key's writes and publishes their keyspace events. The slot must be locked.
fn propagate_writes(
    call: &mut NodeCall<'_>,
    view: &mut Db<'_>,
    key: &[u8],
    writes: Vec<(&'static str, EventClass, OwnedArgs)>,
) {
    if writes.is_empty() {
        return;
    }
    call.worker.stats.changes.add(1);
    // Propagate expirations first: the old key's deletion must not follow the new write.
    call.propagate_expired(view);
    // An active region gets here only with a deletion.
    let notes = call.node.record_removal(DB, key, vec![Change::Deleted]);
    let commands = writes.iter().map(|(.., command)| command).chain(&notes);
    call.output.has_written = true;
    match &mut call.unit.pending_effects {
        Some(buffered) => buffered.extend(commands.map(|command| (DB, command.clone()))),
        None => {
            call.node.replication.append_timestamp(call.now);
            let commands: Vec<_> = commands.map(|command| (DB, command.as_args())).collect();
            call.caller.last_write = call.node.replication.append(Some(slot_of(key)), &commands);
        }
    }
    for (name, class, _) in writes {
        call.node.pubsub.notifier(call.live.data.notify).notify((class, name), DB, key);
    }
    call.node.tracking.flush();
}
