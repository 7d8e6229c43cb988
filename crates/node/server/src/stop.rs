//! The steps between a request to shut down and the stop of the workers.
//!
//! A running script delays the handover and the final snapshot, which both need the barrier. It gets
//! time to finish, and is then undone. If that is impossible, the node
//! exits around it: its effects are in no log, and its locks keep everything else from seeing them.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use slotward_cluster::control;
use slotward_config::Settings;
use slotward_engine::Node;
use slotward_engine::state::aof::Phase;
use slotward_engine::state::shutdown::ShutdownOptions;
use slotward_storage::{aof, saves};
use tokio::signal::unix::{Signal, SignalKind, signal};

/// The polling interval while `DEBUG PAUSE-CRON` is active.
const PAUSE_POLL_INTERVAL: Duration = Duration::from_millis(10);
const SCRIPT_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Scripts get half of `shutdown-timeout` to finish, and at least this long.
const SCRIPT_WAIT_MIN: Duration = Duration::from_secs(5);
/// A script that is still running this long after it was asked to stop cannot be undone.
const UNDO_TIME_MAX: Duration = Duration::from_secs(1);

/// How a shutdown has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Exit {
    /// Everything that should be on disk is there, or will be once the AOF is closed.
    Complete,
    /// A script has prevented the final snapshot, and there is no AOF.
    Unsaved,
}

/// Waits for a signal or `SHUTDOWN`, then leaves the shard gracefully and saves the data.
pub(crate) async fn wait_for_shutdown(node: &Arc<Node>, signals: &mut Signals) -> Exit {
    let shutdown = &node.process.shutdown;
    loop {
        let is_signal = tokio::select! {
            name = signals.next() => {
                tracing::warn!("Received {name} scheduling shutdown...");
                shutdown.request(shutdown_options(&node.live.load().settings, name));
                true
            }
            () = shutdown.requested() => false,
        };
        let exit = tokio::select! {
            may_exit = prepare_exit(node, signals) => may_exit.then_some(Exit::Complete),
            () = interrupt_scripts(node) => exit_around_script(node, is_signal).await,
        };
        // `SHUTDOWN ABORT` has replied that the node stays, so it counts until the last moment.
        match exit {
            Some(exit) if shutdown.commit() => return exit,
            Some(_) => tracing::warn!("Shutdown manually aborted."),
            None => {}
        }
        slotward_replica::cancel_drain(node);
        control::cancel_stop(node);
    }
}

/// Leaves the shard and saves the data. Returns `false` if the shutdown was aborted or has failed. A
/// second request, or SIGINT after a signal, skips the wait for leaving the shard.
async fn prepare_exit(node: &Arc<Node>, signals: &mut Signals) -> bool {
    let shutdown = &node.process.shutdown;
    let drain = async {
        while node.process.timers_paused.load(Ordering::Relaxed) {
            tokio::time::sleep(PAUSE_POLL_INTERVAL).await;
        }
        slotward_replica::drain_for_shutdown(node, control::stop(node)).await;
        if node.scripts.longest_running().is_some() {
            node.barrier.run(|| ()).await;
        }
    };
    tokio::select! {
        () = drain => {}
        () = shutdown.immediate_requested() => {}
        name = signals.next_interrupt() => {
            tracing::warn!("Received {name} while shutting down: no longer waiting for replicas");
        }
        () = shutdown.cancelled() => {
            tracing::warn!("Shutdown manually aborted.");
            return false;
        }
    }
    slotward_replica::report_lag(node);
    let may_exit = aof::may_shut_down(node, shutdown.options())
        && tokio::select! {
            is_saved = saves::save_on_shutdown(node, shutdown.options()) => is_saved,
            never = stop_save_when_aborted(node) => never,
        };
    if !may_exit {
        fail(node);
    }
    may_exit
}

/// Cancels the final snapshot after `SHUTDOWN ABORT`, because clients wait for it. Never returns.
async fn stop_save_when_aborted(node: &Node) -> bool {
    node.process.shutdown.cancelled().await;
    node.persistence.saves.stop();
    std::future::pending().await
}

fn fail(node: &Node) {
    tracing::warn!("Errors trying to shut down the server. Check the logs for more information.");
    node.process.shutdown.fail();
}

/// Ends the scripts that delay the shutdown for too long. Returns only if one cannot be ended.
async fn interrupt_scripts(node: &Node) {
    let requested_at = Instant::now();
    let timeout = Duration::from_secs(node.live.load().settings.shutdown_timeout);
    let wait_max = SCRIPT_WAIT_MIN.max(timeout / 2);
    loop {
        tokio::time::sleep(SCRIPT_POLL_INTERVAL).await;
        let elapsed = requested_at.elapsed();
        // The `BUSY` error advises `SHUTDOWN NOSAVE` to end a script.
        let is_urgent = node.process.shutdown.options().save == Some(false);
        if !is_urgent && elapsed < wait_max {
            continue;
        }
        let is_stuck = node.scripts.ask_to_stop() >= UNDO_TIME_MAX;
        // Giving up would lose writes, so the script gets all the time that there is.
        if is_stuck && (elapsed >= timeout || !needs_snapshot(node)) {
            return;
        }
    }
}

/// Whether the shutdown must save a snapshot, because it was asked to or there is no AOF.
fn needs_snapshot(node: &Node) -> bool {
    let options = node.process.shutdown.options();
    match node.persistence.aof.phase() {
        Phase::On => options.save == Some(true),
        Phase::Starting | Phase::Off => saves::saves_on_shutdown(node, options),
    }
}

/// Prepares to exit while a script holds some of its writes in memory, so that no snapshot can be
/// taken. Returns `None` if the shutdown is refused.
async fn exit_around_script(node: &Node, is_signal: bool) -> Option<Exit> {
    let options = node.process.shutdown.options();
    let needs_snapshot = needs_snapshot(node);
    // A supervisor would kill the process next, but a client can choose.
    if needs_snapshot && !is_signal && !options.force {
        tracing::warn!(
            "A script has written and does not end, so no snapshot can be saved, can't exit. \
             SHUTDOWN NOSAVE discards the script, and without an AOF all unsaved writes."
        );
        fail(node);
        return None;
    }
    tracing::warn!(
        "A script has written and does not end. Exiting without its writes, a handover or a snapshot."
    );
    node.persistence.saves.stop();
    slotward_replica::drain_around_script(node).await;
    slotward_replica::report_lag(node);
    Some(if needs_snapshot { Exit::Unsaved } else { Exit::Complete })
}

/// The shutdown options configured for this signal.
fn shutdown_options(settings: &Settings, signal: &str) -> ShutdownOptions {
    let configured = match signal {
        "SIGINT" => settings.shutdown_on_sigint,
        _ => settings.shutdown_on_sigterm,
    };
    ShutdownOptions { now: configured.now, save: configured.save, force: configured.force }
}

/// The termination signals.
pub(crate) struct Signals {
    terminate: Signal,
    interrupt: Signal,
    /// Catches SIGXFSZ, so that exceeding the file size limit fails the write instead of killing
    /// the process.
    _file_size: Signal,
}

impl Signals {
    pub(crate) fn new() -> std::io::Result<Signals> {
        Ok(Signals {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            _file_size: signal(SignalKind::from_raw(libc::SIGXFSZ))?,
        })
    }

    /// Waits for SIGINT, which forces an immediate shutdown. Repeated SIGTERMs are ignored, since
    /// supervisors send them automatically.
    async fn next_interrupt(&mut self) -> &'static str {
        loop {
            match self.next().await {
                "SIGTERM" => tracing::warn!("Received SIGTERM again: shutdown already in progress"),
                name => return name,
            }
        }
    }

    /// Waits for the next signal and returns its name.
    pub(crate) async fn next(&mut self) -> &'static str {
        tokio::select! {
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.interrupt.recv() => "SIGINT",
        }
    }
}
