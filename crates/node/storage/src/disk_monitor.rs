//! Judges the health of the disk, and probes it while sentinels manage the node.

use std::fs::OpenOptions;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use slotward_config::Settings;
use slotward_engine::node::Node;
use slotward_engine::state::disk_health::DiskFault;
use slotward_failover::DiskStatus;
use slotward_types::Millis;

const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// While the disk is known to hang, clients wait only this long for the AOF.
const KNOWN_HANG_WAIT: Millis = Millis(1000);

/// Updates the disk's status. `elapsed` is the timer's interval rather than the real time, so that
/// the disk of a suspended process does not look hung.
pub fn tick(node: &Node, elapsed: Millis) {
    let disk = &node.persistence.disk;
    let settings = node.live.load().settings.clone();
    check_users(node, elapsed);
    let fault = find_hang(node, &settings).or_else(|| find_error(node, &settings));
    let status = fault.as_ref().map(|fault| fault.status).unwrap_or_default();
    let aof_wait_max = KNOWN_HANG_WAIT.min(Millis(settings.disk_timeout_ms));
    node.persistence
        .aof
        .set_hung(status == DiskStatus::Hung && disk.aof.blocked_for() >= aof_wait_max);
    let has_changed = status != disk.status();
    let last_directory = disk.directory(&settings);
    disk.set_fault(fault, Millis(settings.disk_timeout_ms));
    match status {
        _ if !has_changed => {}
        DiskStatus::Healthy => tracing::warn!("the disk of {last_directory} works again"),
        _ => tracing::error!(
            event = "disk-failed",
            advice = "repair or replace this disk; the node recovers by itself once it works",
            "the disk of {} is {}: {}",
            disk.directory(&settings),
            status.name(),
            disk.cause()
        ),
    }
}

fn check_users(node: &Node, elapsed: Millis) {
    for user in node.persistence.disk.timed_users() {
        user.check(elapsed);
    }
}

fn find_blocked_user(node: &Node, settings: &Settings) -> Option<DiskFault> {
    let disk = &node.persistence.disk;
    let timeout_ms = settings.disk_timeout_ms;
    let mut users = disk.timed_users().into_iter();
    users.find(|user| timeout_ms > 0 && user.blocked_for().0 >= timeout_ms).map(|user| user.hung())
}

fn find_hang(node: &Node, settings: &Settings) -> Option<DiskFault> {
    let disk = &node.persistence.disk;
    let timeout_ms = settings.disk_timeout_ms;
    if timeout_ms == 0 {
        return None;
    }
    if let Some(fault) = find_blocked_user(node, settings) {
        return Some(fault);
    }
    // A disk whose calls each take about the timeout must not seem to recover between them.
    let is_still_slow = disk.probe_ms.load(Ordering::Relaxed) >= timeout_ms.div_ceil(2);
    (disk.status() == DiskStatus::Hung && is_still_slow).then(|| disk.probe.hung())
}

fn find_error(node: &Node, settings: &Settings) -> Option<DiskFault> {
    let disk = &node.persistence.disk;
    let snapshots =
        || disk.snapshots.fault().filter(|_| node.persistence.saves.refuses_writes(settings));
    disk.aof.fault().or_else(snapshots).or_else(|| disk.other_fault())
}

/// Waits until the disk is known to hang.
pub(crate) async fn hang(node: &Node) {
    while node.persistence.disk.status() != DiskStatus::Hung {
        tokio::time::sleep(PROBE_INTERVAL).await;
    }
}

/// Ends the process if the disk hangs during the last steps of a shutdown, when [`tick`] no longer
/// runs.
pub fn guard_exit(node: &Arc<Node>) {
    let node = Arc::clone(node);
    let run = move || loop {
        std::thread::sleep(PROBE_INTERVAL);
        check_users(&node, Millis(PROBE_INTERVAL.as_millis() as u64));
        if let Some(fault) = find_blocked_user(&node, &node.live.load().settings) {
            tracing::error!("exiting without closing the files: {}", fault.cause);
            std::process::exit(1);
        }
    };
    if let Err(error) = std::thread::Builder::new().name("exit-guard".into()).spawn(run) {
        tracing::warn!("cannot start the thread that watches the disk: {error}");
    }
}

/// Starts a thread that overwrites and fsyncs one byte of `path`, until the node stops or leaves its
/// sentinels.
pub fn start_probe(node: &Arc<Node>, path: PathBuf) {
    let node = Arc::clone(node);
    let run = move || {
        let disk = &node.persistence.disk;
        while node.role.load().is_managed() && !node.process.shutdown.is_stopping() {
            let started = Instant::now();
            // The user keeps the error, and `tick` reports it.
            let _result = disk.probe.write(|| {
                let result = probe(&path);
                disk.probe_ms.store(started.elapsed().as_millis() as u64, Ordering::Relaxed);
                result
            });
            slotward_tasks::sleep_until_tick(PROBE_INTERVAL);
        }
        disk.probe_ms.store(0, Ordering::Relaxed);
        disk.probe.set_error(None);
        disk.state.set_error(None);
    };
    if let Err(error) = std::thread::Builder::new().name("disk-probe".into()).spawn(run) {
        tracing::error!("cannot start the thread that probes the disk: {error}");
    }
}

/// Opens the file each time, which fails once the file system is read-only. Overwriting needs no
/// new block, so the fsync does not wait for other files' data.
fn probe(path: &Path) -> io::Result<()> {
    let file = OpenOptions::new().write(true).create(true).truncate(false).open(path)?;
    file.write_all_at(b"\n", 0)?;
    file.sync_data()
}
