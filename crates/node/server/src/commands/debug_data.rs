//! `DEBUG RELOAD` and `DEBUG POPULATE`.

use std::sync::Arc;
use std::time::Duration;

use slotward_clients::pause::Paused;
use slotward_commands::CmdError;
use slotward_engine::commands::call::{CommandResult, NodeCall};
use slotward_engine::pipeline::admission::LOADING;
use slotward_engine::state::loading::LoadProgress;
use slotward_engine::state::regions::Mode;
use slotward_engine::{Node, script};
use slotward_keyspace::{Keyspace, StrBuf, Value};
use slotward_persistence::Disk;
use slotward_runtime::{clock, memory};
use slotward_storage::load::{self, ExpiredKeyPolicy, LoadError};
use slotward_storage::saves;
use slotward_types::Millis;
use tokio::sync::oneshot;

/// Maximum time that a reload pauses other clients.
const RELOAD_PAUSE_MAX: Duration = Duration::from_secs(3600);
const NO_ROOM: CmdError = CmdError::text(
    "OOM DEBUG RELOAD has no memory for a second copy of the data. It needs none on a master without \
     slot moves or a second region, unless NOSAVE is given.",
);
/// Keys created between two yields.
const KEYS_PER_TURN: i64 = 256;

/// Saves and reloads the data, pausing data commands meanwhile.
pub(super) async fn reload(call: &mut NodeCall<'_>) -> CommandResult {
    let mut save = true;
    let mut flush = true;
    let mut merge = false;
    for index in 2..call.argv.len() {
        match call.text(index).to_ascii_uppercase().as_str() {
            // Only affects function libraries: duplicate keys are always accepted.
            "MERGE" => merge = true,
            "NOFLUSH" => flush = false,
            "NOSAVE" => save = false,
            _ => {
                return Err(CmdError::text(
                    "ERR DEBUG RELOAD only supports the MERGE, NOFLUSH and NOSAVE options.",
                ));
            }
        }
    }
    let node = call.node.clone();
    if node.persistence.loading.is_active() {
        return Err(CmdError::text(LOADING));
    }
    let _pause = PauseGuard::new(&node).await;
    // A file that was just saved has the same keys, so it can overwrite them one by one.
    let is_in_place = flush && !has_room_for_a_copy(&node);
    if is_in_place && !(save && is_only_writer(&node)) {
        return Err(NO_ROOM);
    }
    let saved_offset = save.then(|| node.replication.last_write_offset());
    if save {
        saves::save(&node).await.map_err(|error| CmdError::Other(error.into()))?;
    }
    // No role change, slot move or snapshot can start meanwhile.
    let _long_guard = is_in_place.then(|| call.worker.long_guard());
    if is_in_place
        && !(is_only_writer(&node) && saved_offset == Some(node.replication.last_write_offset()))
    {
        return Err(NO_ROOM);
    }
    let load_error = |error: String| {
        CmdError::Other(format!("ERR Error trying to load the RDB dump: {error}").into())
    };
    let functions = load_snapshot(&node, flush && !is_in_place, saved_offset)
        .await
        .map_err(|error| load_error(error.to_string()))?;
    let base = if flush {
        script::Functions::empty()
    } else {
        script::Functions::clone(&node.scripts.functions.load())
    };
    let options = script::LoadOptions { replace: merge, has_timeout: false };
    script::reload_functions(call.worker, base, &functions, options).map_err(load_error)?;
    call.reply.ok();
    Ok(())
}

/// Whether a second copy of the data fits.
fn has_room_for_a_copy(node: &Node) -> bool {
    node.can_exceed_memory()
        || memory::allocated() + node.keyspace.memory_used()
            <= load::swap_ceiling(&node.live.load())
}

/// Whether only clients change the data, so that a pause stops all writes.
fn is_only_writer(node: &Node) -> bool {
    node.role.load().is_master()
        && node.regions.gate().mode() == Mode::Off
        && node.cluster.slot_map.load().topology().moves.running.is_empty()
}

/// Pauses data commands until dropped.
struct PauseGuard(Arc<Node>);

impl PauseGuard {
    async fn new(node: &Arc<Node>) -> PauseGuard {
        let until = clock::boot_now() + Millis(RELOAD_PAUSE_MAX.as_millis() as u64);
        node.barrier.run(|| node.pause.hold(Paused::Everything, until)).await;
        PauseGuard(node.clone())
    }
}

impl Drop for PauseGuard {
    fn drop(&mut self) {
        self.0.pause.release_hold();
    }
}

/// Loads the snapshot file and returns its function libraries.
async fn load_snapshot(
    node: &Arc<Node>,
    flush: bool,
    saved_offset: Option<slotward_types::ReplOffset>,
) -> anyhow::Result<Vec<Vec<u8>>> {
    let settings = node.live.load().settings.clone();
    let (directory, name) = saves::rdb_location(&settings)?;
    let file = directory.open(&name)?;
    let (sender, receiver) = oneshot::channel();
    let thread_node = node.clone();
    std::thread::Builder::new().name("load".into()).spawn(move || {
        let staging = flush.then(|| thread_node.keyspace.new_staging());
        let target: &Keyspace = staging.as_ref().unwrap_or(thread_node.keyspace);
        let live = thread_node.live.load_full();
        let loaded =
            load::load(file, target, &live, ExpiredKeyPolicy::Keep, 2, &LoadProgress::default());
        // The receiver may have been dropped.
        let _ignored = sender
            .send(loaded.map(|(metadata, ..)| (metadata.parts.into_function_sources(), staging)));
    })?;
    let (functions, staging) = receiver.await.map_err(|_| LoadError::ThreadExited)??;
    let Some(staging) = staging else { return Ok(functions) };
    let old = node
        .barrier
        .run(|| {
            // The pause does not block the replication stream.
            if saved_offset.is_some_and(|offset| offset != node.replication.last_write_offset()) {
                tracing::warn!(
                    "DEBUG RELOAD keeps the data in memory: it has changed since the snapshot"
                );
                return None;
            }
            let old = node.keyspace.replace(&staging);
            node.tracking.flush();
            Some(old)
        })
        .await;
    node.housekeeping.lazy_free.drop_later((old, staging));
    Ok(functions)
}

/// Creates keys, skipping existing ones. They are not replicated.
pub(super) async fn populate(call: &mut NodeCall<'_>) -> CommandResult {
    let count = call.int(2)?;
    let prefix = if call.argv.len() > 3 { call.arg(3).to_vec() } else { b"key".to_vec() };
    let size = if call.argv.len() > 4 { Some(call.int(4)?) } else { None };
    let out_of_range = || CmdError::text("ERR value is out of range, must be positive");
    let size = size.map(usize::try_from).transpose().map_err(|_| out_of_range())?;
    if count < 0 || size.is_some_and(|size| size as u64 > call.live.settings.proto_max_bulk_len) {
        return Err(out_of_range());
    }
    let db = call.caller.db;
    for number in 0..count {
        let name = [&prefix, format!(":{number}").as_bytes()].concat();
        let mut value = format!("value:{number}").into_bytes();
        if let Some(size) = size {
            value.resize(size, 0);
        }
        let key = call.node.keyspace.key(&name);
        call.in_slot(key.slot, db, |view, _| {
            if !view.exists(&key) {
                view.insert(&key, Value::String(StrBuf::Bytes(value)), None);
            }
        })
        .await;
        if number % KEYS_PER_TURN == KEYS_PER_TURN - 1 && call.locked.is_none() {
            tokio::task::yield_now().await;
        }
    }
    call.reply.ok();
    Ok(())
}
