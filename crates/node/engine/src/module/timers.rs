//! Runs the timers of modules, each like a command without keys from a client with all permissions.

use std::rc::Rc;
use std::sync::Arc;

use slotward_clients::registry::Client;
use slotward_keyspace::DbIndex;
use slotward_modules::{Invocation, Timer};
use slotward_resp::{OwnedArgs, Reply};
use tokio::sync::Notify;

use super::effects::Journal;
use super::{ModuleCall, run_to_end, wait_until_free};
use crate::connection::Conn;
use crate::connection::batch::Batch;
use crate::connection::caller::Caller;
use crate::pipeline::admission::Admission;
use crate::script::host::{CallError, Session};
use crate::script::start::acquire_locks;
use crate::unit::Unit;
use crate::worker::Worker;

/// The task that runs all timers, one at a time.
pub async fn run(worker: Rc<Worker>) {
    let changed = Arc::new(Notify::new());
    let notify = changed.clone();
    slotward_modules::watch_timers(move || notify.notify_one());
    let mut last_error = String::new();
    loop {
        let Some(timer) = slotward_modules::next_timer() else {
            changed.notified().await;
            continue;
        };
        if !timer.remaining().is_zero() {
            let _elapsed = tokio::time::timeout(timer.remaining(), changed.notified()).await;
            continue;
        }
        // A periodic timer usually fails in the same way every time.
        if let Err(CallError::Refused(error)) = fire(&worker, timer).await
            && error != last_error
        {
            tracing::warn!("a timer of the module '{}' failed: {error}", timer.module.name());
            last_error = error.into_owned();
        }
        worker.yield_slice().await;
    }
}

/// Runs a timer, unless the node's state has changed first. It is then still the next one.
async fn fire(worker: &Rc<Worker>, timer: Timer) -> Result<(), CallError> {
    let node = &worker.node;
    // Its writes would be refused during a pause, and it could not be run again.
    node.pause.wait(true).await;
    wait_until_free(timer.module).await;
    let (barrier_guard, locks) = acquire_locks(worker, &[], true).await;
    let mut barrier_guard = Some(barrier_guard);
    if node.pause.blocks(true) || !timer.module.is_loaded() {
        return Ok(());
    }
    let caller = Caller::new(Client::unlisted(), Some(node.acl.superuser()));
    let mut conn = Conn::local(Caller { db: DbIndex(timer.db), ..caller });
    let mut scratch = worker.take_scratch();
    let mut batch = Batch::new(worker, &mut conn, &mut scratch, Admission::new(node));
    batch.unit = Unit::atomic();
    batch.scratch.effects.set_event_mask(batch.admission.live.data.notify);

    // The checks of its accesses need a row without keys. Each write is admitted by itself.
    let argv: OwnedArgs = [&b"module"[..]].into_iter().collect();
    let id = node.commands.registry().by_name(b"module").expect("a built-in command");
    let invocation = Invocation::for_timer(timer);
    let started_at = batch.last_tick;
    let journal = Journal::new(&batch.context(), id, invocation.command);
    let mut session = Session::new(locks, started_at);
    session.is_timer = true;
    session.suspended_modules.push(ModuleCall { id, invocation, journal, started_at });
    let reply = &mut Reply::default();
    let outcome =
        run_to_end(&mut batch, &mut session, id, argv.as_args(), reply, &mut barrier_guard).await;
    batch.context().commit(None, &mut session.locks.locked);
    node.replication.wake();
    outcome
}
