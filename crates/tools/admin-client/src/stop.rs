//! Graceful shutdown on signals: work in progress is rolled back or finished before the process
//! exits.

use std::io::Write;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use tokio::signal::unix::{SignalKind, signal};

static STOP_REQUESTED: AtomicBool = AtomicBool::new(false);

/// The process received `SIGINT`, `SIGTERM` or `SIGHUP`.
#[derive(Debug, thiserror::Error)]
#[error("it was interrupted")]
pub struct Interrupted;

/// Whether the process was started with `nohup`. A handler would undo that.
fn ignores_hangups() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let ignored = ignored.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    ignored.is_none_or(|mask| mask & 1 << (SignalKind::hangup().as_raw_value() - 1) != 0)
}

/// Installs signal handlers that request shutdown instead of terminating the process.
pub fn listen() -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    let (mut interrupt, mut terminate, mut hangup) = {
        let _guard = runtime.enter();
        let hangup = if ignores_hangups() { SignalKind::terminate() } else { SignalKind::hangup() };
        (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?, signal(hangup)?)
    };
    // The thread runs until the process exits.
    std::thread::spawn(move || {
        runtime.block_on(async {
            tokio::select! {
                _ = interrupt.recv() => {}
                _ = terminate.recv() => {}
                _ = hangup.recv() => {}
            }
            STOP_REQUESTED.store(true, Ordering::Relaxed);
            // A second Ctrl-C forces an exit. Wrapper processes may deliver the first signal twice.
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

/// Like [`listen`], but forces an exit `timeout` after the signal.
pub fn listen_with_timeout(timeout: Duration) -> anyhow::Result<()> {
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

/// Whether shutdown was requested.
pub fn is_requested() -> bool {
    STOP_REQUESTED.load(Ordering::Relaxed)
}

/// Fails if shutdown was requested.
pub fn check() -> Result<(), Interrupted> {
    if is_requested() { Err(Interrupted) } else { Ok(()) }
}

/// Sleeps, returning early if shutdown is requested.
pub fn sleep(time: Duration) {
    let started = Instant::now();
    while !is_requested() && started.elapsed() < time {
        std::thread::sleep(Duration::from_millis(50));
    }
}
