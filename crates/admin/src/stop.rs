//! Being asked to stop: what was begun is taken back or brought to its end, then the process ends.

use std::io::Write;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use tokio::signal::unix::{SignalKind, signal};

static STOPPED: AtomicBool = AtomicBool::new(false);

/// Somebody pressed Ctrl-C, or the system wants the process to end.
#[derive(Debug, thiserror::Error)]
#[error("it was interrupted")]
pub(crate) struct Interrupted;

/// Has signals noted from now on, instead of ending the process at once.
pub(crate) fn listen() -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    let (mut interrupt, mut terminate) = {
        let _inside = runtime.enter();
        (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?)
    };
    // It ends with the process.
    std::thread::spawn(move || {
        runtime.block_on(async {
            tokio::select! { _ = interrupt.recv() => {}, _ = terminate.recv() => {} }
            STOPPED.store(true, Ordering::Relaxed);
            // A second Ctrl-C ends a process that hangs. Wrappers may deliver the first one twice.
            let first = Instant::now();
            while interrupt.recv().await.is_some() {
                if first.elapsed() > Duration::from_secs(1) {
                    #[allow(clippy::exit, reason = "other threads may be blocked")]
                    std::process::exit(130);
                }
            }
        });
    });
    Ok(())
}

/// As [`listen`], and exits if the process still runs `timeout` after the signal.
pub(crate) fn listen_with_timeout(timeout: Duration) -> anyhow::Result<()> {
    std::thread::spawn(move || {
        sleep(Duration::MAX);
        std::thread::sleep(timeout);
        let _ = writeln!(
            std::io::stderr(),
            "Error: interrupted while waiting for a node or the store; temporary files may remain"
        );
        #[allow(clippy::exit, reason = "the main thread is blocked")]
        std::process::exit(130);
    });
    listen()
}

/// Whether the process is to end.
pub(crate) fn is_asked() -> bool {
    STOPPED.load(Ordering::Relaxed)
}

/// Gives up if the process is to end.
pub(crate) fn check() -> Result<(), Interrupted> {
    if is_asked() { Err(Interrupted) } else { Ok(()) }
}

/// Sleeps, but no longer once the process is to end.
pub(crate) fn sleep(time: Duration) {
    let begun = Instant::now();
    while !is_asked() && begun.elapsed() < time {
        std::thread::sleep(Duration::from_millis(50));
    }
}
