//! Replication between regions (docs/internals/cross-region.md): sockets, files and timers around the
//! state machines of `slotward_regions`.
//!
//! `region-port` is served on its own thread. A follower's master applies units on the applier
//! thread, which it shares with slot moves.

pub(crate) mod active;
mod backfill;
mod commands;
mod connection;
mod copy;
mod definitions;
mod dial;
mod encrypted;
mod exchange;
mod follower;
mod master;
mod members;
mod memory;
mod meter;
mod pairing;
mod protocol;
mod replica;
mod serve;
mod source;
mod spool;
mod status;
mod subsystem;
mod switch;
pub(crate) mod verify;

use std::net::TcpListener;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use slotward_engine::Node;
use slotward_engine::state::regions::Mode;
use slotward_engine::worker::Worker;
use slotward_regions::Region;
use slotward_tasks::spawn_local;
use tokio::task::JoinHandle;

use master::Master;

pub(crate) use dial::own_endpoint;
pub(crate) use pairing::{FollowOptions, follow, unfollow};
pub(crate) use status::{info, node_status, peer_status, region_status};
pub use subsystem::RegionsSubsystem;
pub(crate) use switch::{SwitchKind, hold_copies, switch};

/// The interval of probes and of checks for a new role.
const TICK: Duration = Duration::from_millis(40);
/// The delay before a failed connection is opened again.
const RETRY_DELAY: Duration = Duration::from_millis(250);
/// The interval at which units are counted and written.
const LOG_INTERVAL: Duration = Duration::from_millis(10);
/// The time after which a follower abandons a planned switch.
const SWITCH_TIMEOUT: Duration = Duration::from_secs(5);
/// The time for which a primary waits for the other region, with writes or expiry paused.
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// Starts serving `region-port`, and following the region's role. Call after loading the data.
///
/// # Errors
/// If the certificates cannot be loaded.
fn start(node: &Arc<Node>, listeners: Option<Vec<TcpListener>>) -> anyhow::Result<()> {
    node.start_counting();
    node.spawn_on_applier(supervise);
    node.spawn_on_applier(active::supervise);
    listeners.map_or(Ok(()), |listeners| serve::start(node, listeners))
}

/// Completes the region log at shutdown.
fn finish(node: &Node) {
    if node.regions.is_counting() {
        node.count_units();
        write_log(node);
    }
}

fn write_log(node: &Node) {
    node.regions.log.flush(&node.live.load_full().settings);
}

/// Runs `work` periodically on its own thread, while the node keeps positions.
fn keep_running(
    node: &Arc<Node>,
    thread: &mut Option<std::thread::JoinHandle<()>>,
    name: &str,
    work: fn(&Node),
) {
    if !node.regions.is_counting() || thread.as_ref().is_some_and(|thread| !thread.is_finished()) {
        return;
    }
    let node = node.clone();
    let run = move || {
        while node.regions.is_counting() {
            work(&node);
            std::thread::sleep(LOG_INTERVAL);
        }
        work(&node);
    };
    *thread = std::thread::Builder::new()
        .name(name.to_owned())
        .spawn(run)
        .inspect_err(|error| tracing::error!("cannot start the {name} thread: {error}"))
        .ok();
}

/// Starts the tasks of the current role. Each ends by itself when its role does.
async fn supervise(worker: Rc<Worker>) {
    let node = &worker.node;
    let mut changed = worker.node.regions.changed.subscribe();
    let mut counting = None;
    let mut writing = None;
    let mut task = None::<JoinHandle<()>>;
    let mut state = None;
    let mut since = Instant::now();
    loop {
        keep_running(node, &mut counting, "region-count", |node| _ = node.count_units());
        keep_running(node, &mut writing, "region-log", write_log);
        let region = node.regions.region();
        let current = region.as_ref().map(|region| (region.term, region.role, region.attempt));
        if std::mem::replace(&mut state, current) != current {
            since = Instant::now();
            // Save points must cover new positions, even without a write.
            worker.stats.changes.add(1);
        }
        status::update_backlog(node);
        maintain(node, region.clone(), since.elapsed()).await;
        if let Some(region) = &region
            && task.as_ref().is_none_or(JoinHandle::is_finished)
        {
            task = match Master::new(node) {
                Ok(master) => Some(spawn_local(exchange::run(worker.clone(), master, region.pair))),
                Err(_) => Some(spawn_local(replica::track_freshness(node.clone()))),
            };
        }
        tokio::select! {
            _ = changed.changed() => {}
            () = tokio::time::sleep(TICK), if region.is_some() || node.regions.is_counting() => {}
        }
    }
}

/// Handles timeouts of a state that has lasted for `age`, and slots or data from elsewhere.
async fn maintain(node: &Arc<Node>, region: Option<Arc<Region>>, age: Duration) {
    let mode = || node.regions.gate().mode();
    let master = Master::new(node).ok();
    // Expiry does not wait forever for a region that cannot be reached.
    if region.is_some() && age > PAUSE_MAX {
        node.regions.has_asked_peer.store(true, Ordering::Relaxed);
    }
    let is_overdue =
        || age > PAUSE_MAX && mode() == Mode::Paused && node.regions.region() == region;
    // An overdue switch never resumes writes, because the follower may have taken over. Clients get
    // an error instead of waiting further.
    run_if(node, is_overdue, || node.set_region_mode(Mode::Undecided)).await;
    // Slots that were assigned without a move.
    let has_new_slots = || {
        mode() == Mode::Primary
            && master.as_ref().is_some_and(Master::may_append)
            && !node.incomplete_slots().is_empty()
    };
    run_if(node, has_new_slots, || node.start_lineages(node.incomplete_slots())).await;
    // A server without sentinels that has loaded or replicated a region's data.
    let is_standalone = || {
        let role = node.role.load();
        role.is_master()
            && !role.is_managed()
            && node.live.load().settings.replicaof.is_none()
            && node.regions.is_counting()
    };
    run_if(node, is_standalone, || node.log_region_role()).await;
    if age > SWITCH_TIMEOUT && master.is_some() {
        let abandon = |current: &Region| {
            // `age` is that of `region`. A newer attempt gets its own time.
            if Some(current) != region.as_deref() {
                return None;
            }
            current.on_timeout()
        };
        if let Err(error) = pairing::transition(node, abandon).await {
            tracing::debug!("cannot abandon the switch: {error:#}");
        }
    }
}

/// Runs a barrier action, if the condition holds before and inside the barrier.
async fn run_if(node: &Node, condition: impl Fn() -> bool, action: impl FnOnce()) {
    if condition() {
        node.barrier.run(|| condition().then(action)).await;
    }
}
