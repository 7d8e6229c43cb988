//! Cleanup for an aborted drill, since only the drill knows which nodes are frozen or isolated.

use std::collections::BTreeMap;
use std::io::Write;
use std::sync::Arc;

use anyhow::Context;
use parking_lot::Mutex;

/// An undo action.
pub(super) type Step = Box<dyn FnOnce() -> anyhow::Result<()> + Send>;

/// Pending undo actions by node. Clones share the list.
#[derive(Clone, Default)]
pub(super) struct Undo(Arc<Mutex<BTreeMap<String, Step>>>);

impl Undo {
    /// Registers the undo action for a node.
    pub(super) fn add(&self, node: &str, step: Step) {
        self.0.lock().insert(node.to_owned(), step);
    }

    /// Removes a node's undo action.
    pub(super) fn remove(&self, node: &str) {
        self.0.lock().remove(node);
    }

    /// Runs all pending actions.
    pub(super) fn run(&self) {
        for (node, step) in std::mem::take(&mut *self.0.lock()) {
            if let Err(error) = step() {
                let _ = writeln!(std::io::stderr(), "{node} was left as it is: {error:#}");
            }
        }
    }
}

/// Runs the pending actions before exiting on `SIGINT` or `SIGTERM`.
pub(super) fn on_interrupt(undo: &Undo) -> anyhow::Result<()> {
    use tokio::signal::unix::{SignalKind, signal};
    let undo = undo.clone();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let (mut interrupt, mut terminate) = {
        let _guard = runtime.enter();
        (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?)
    };
    let wait = move || {
        runtime.block_on(async {
            tokio::select! {
                _ = interrupt.recv() => {}
                _ = terminate.recv() => {}
            }
        });
        undo.run();
        let _ = writeln!(std::io::stderr(), "\nInterrupted; stopped nodes are not restarted.");
        std::process::exit(130);
    };
    std::thread::Builder::new()
        .name("interrupt".to_owned())
        .spawn(wait)
        .context("cannot spawn the signal thread")?;
    Ok(())
}
