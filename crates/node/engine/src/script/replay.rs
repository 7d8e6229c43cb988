//! Replays scripts logged by old Redis versions, which replicated scripts instead of their effects.

use std::rc::Rc;

use slotward_commands::CommandLookup;
use slotward_keyspace::DbIndex;
use slotward_resp::Args;
use slotward_runtime::clock;

use super::start::{acquire_locks, add_script, is_missing, run_queued};
use crate::apply::ApplyError;
use crate::commands::call::Exec;
use crate::connection::Conn;
use crate::connection::batch::Batch;
use crate::connection::caller::Caller;
use crate::node::Node;
use crate::pipeline::Request;
use crate::pipeline::admission::Admission;
use crate::unit::Unit;
use crate::worker::Worker;

/// Whether the command runs a script.
pub fn is_script(node: &Node, argv: Args<'_>) -> bool {
    match node.commands.find_logged(argv) {
        CommandLookup::Command(id) => matches!(node.commands.info(id).exec, Exec::Script(_)),
        _ => false,
    }
}

/// Caches the scripts in an old Redis RDB.
pub fn cache_scripts(worker: &Worker, sources: &[Vec<u8>]) {
    if sources.is_empty() {
        return;
    }
    let mut interpreter =
        worker.interpreters.take(worker, true).expect("the pool limit is bypassed");
    for text in sources {
        let added = add_script(&worker.node, &mut interpreter, text, true, clock::unix_now());
        if let Err(error) = added {
            // A later `EVALSHA` of this script reports the failure.
            tracing::warn!("cannot cache a script from the RDB: {error}");
        }
    }
    worker.interpreters.release(&worker.node, interpreter);
}

/// Replays a script without propagating its effects. Script errors are tolerated, since the
/// original run had them too. `on_done` is called before the script's locks are released.
///
/// # Errors
/// If the script is not cached.
pub async fn replay(
    worker: &Rc<Worker>,
    db: DbIndex,
    argv: Args<'_>,
    on_done: impl FnOnce(),
) -> Result<(), ApplyError> {
    let node = worker.node.clone();
    let CommandLookup::Command(id) = node.commands.find_logged(argv) else { return Ok(()) };
    let Exec::Script(invocation) = node.commands.info(id).exec else { return Ok(()) };
    let mut conn = Conn::local(Caller::for_replay(&node, db));
    // The script's source may be in a part of the log that this node does not have.
    let is_missing = is_missing(&node, invocation, argv);
    let mut scratch = worker.take_scratch();
    let mut batch = Batch::new(worker, &mut conn, &mut scratch, Admission::for_replay(&node));
    batch.unit = Unit::atomic();
    let (barrier_guard, locks) = acquire_locks(worker, &[], true).await;
    let mut barrier_guard = Some(barrier_guard);
    let mut locks = Some(locks);
    run_queued(&mut batch, &Request::new(&node, id, argv), &mut locks, &mut barrier_guard).await;
    // The log already has the script, so there are no effects to commit.
    node.tracking.flush();
    on_done();
    drop((locks, barrier_guard));
    let mut outcome = Ok(());
    if scratch.reply.as_bytes().starts_with(b"-") {
        let text = String::from_utf8_lossy(scratch.reply.as_bytes());
        let text = text.trim_start_matches('-').trim_end();
        if is_missing {
            outcome = Err(ApplyError::partial(&node, argv, text));
        } else {
            tracing::warn!("a script in the log failed: {text}");
        }
    }
    scratch.reply.truncate(0);
    outcome
}
