//! Detects stuck workers.
//!
//! Each worker that is awake periodically gets a no-op task, and is stuck if it does not run it
//! within `worker-timeout-ms`. Long scripts and blocking commands yield to other tasks, so they do
//! not count.
//!
//! While a worker is stuck, the node fails its health checks, sends no heartbeats, and exits
//! immediately on shutdown.

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use std::{fs, io, thread};

use slotward_commands::CommandId;
use slotward_engine::Node;
use slotward_engine::worker::Worker;
use slotward_storage::aof;
use tokio::runtime::RuntimeMetrics;

use crate::connections::worker::WorkerThread;

const INTERVAL_MS: u64 = 250;
/// Timeout for fsyncing the AOF before a stuck node exits.
const SYNC_TIMEOUT: Duration = Duration::from_secs(2);

struct Probe {
    metrics: RuntimeMetrics,
    /// The probe task holds a clone of this token until it has run.
    token: Arc<()>,
    /// Counted in ticks rather than wall time, so that a suspended process does not look stuck.
    waited_ms: u64,
    is_stuck: bool,
}

/// Starts the watchdog thread, which exits with the workers.
pub(crate) fn start(node: &Arc<Node>, workers: &[WorkerThread]) -> io::Result<()> {
    let node = Arc::clone(node);
    let probes = workers.iter().map(|worker| Probe::new(worker.metrics.clone())).collect();
    thread::Builder::new().name("watchdog".into()).spawn(move || run(&node, probes)).map(drop)
}

fn run(node: &Arc<Node>, mut probes: Vec<Probe>) {
    while !node.process.shutdown.is_stopping() || probes.iter().any(Probe::is_pending) {
        thread::sleep(Duration::from_millis(INTERVAL_MS));
        probes.iter_mut().enumerate().for_each(|(index, probe)| probe.check(node, index));
        let is_stuck = probes.iter().any(|probe| probe.is_stuck);
        node.process.stalls.set(probes.iter().any(|probe| probe.waited_ms > 0), is_stuck);
        if is_stuck && node.process.shutdown.is_requested() {
            exit(node);
        }
    }
}

impl Probe {
    fn new(metrics: RuntimeMetrics) -> Probe {
        Probe { metrics, token: Arc::default(), waited_ms: 0, is_stuck: false }
    }

    /// Whether the worker waits for events. The runtime counts both falling asleep and waking up.
    fn is_asleep(&self) -> bool {
        self.metrics.worker_park_unpark_count(0) % 2 == 1
    }

    fn is_pending(&self) -> bool {
        Arc::strong_count(&self.token) > 1
    }

    fn check(&mut self, node: &Node, index: usize) {
        if !self.is_pending() {
            if std::mem::take(&mut self.is_stuck) {
                tracing::warn!("worker-{index} runs again after {} ms", self.waited_ms);
            }
            self.waited_ms = 0;
            if self.is_asleep() {
                return;
            }
            let token = Arc::clone(&self.token);
            let task = move |_: Rc<Worker>| async move { drop(token) };
            return if index < node.worker_count() {
                node.spawn_on(index, task)
            } else {
                node.spawn_on_applier(task)
            };
        }
        self.waited_ms += INTERVAL_MS;
        let timeout_ms = node.live.load().settings.worker_timeout_ms;
        if timeout_ms > 0 && self.waited_ms >= timeout_ms && !self.is_stuck {
            self.is_stuck = true;
            let command =
                node.stats.worker(index).last_command.load(Ordering::Relaxed).checked_sub(1);
            tracing::error!(
                event = "worker-stuck",
                last_command = command.map(|id| node.commands.registry().full_name(CommandId(id))),
                thread = thread_state(index),
                advice = "a replica takes over; SIGTERM stops this node without a snapshot",
                "worker-{index} is stuck: it has run no other task for {} ms",
                self.waited_ms
            );
        }
    }
}

/// The id of a worker's thread, and the kernel function in which it waits.
fn thread_state(index: usize) -> Option<String> {
    fs::read_dir("/proc/self/task").ok()?.flatten().find_map(|task| {
        let read = |name| fs::read_to_string(task.path().join(name)).ok();
        read("comm").filter(|name| name.trim() == format!("worker-{index}"))?;
        let wchan =
            read("wchan").filter(|name| name != "0").map(|name| format!(" waits in {name}"));
        Some(format!("{}{}", task.file_name().display(), wchan.unwrap_or_default()))
    })
}

fn exit(node: &Arc<Node>) -> ! {
    tracing::error!("a worker is stuck: exiting without a handover or a snapshot");
    let (node, (done_tx, done_rx)) = (Arc::clone(node), std::sync::mpsc::channel::<()>());
    // Flush on another thread: the stuck worker may hold a lock that the flush needs.
    let _thread = thread::Builder::new().spawn(move || {
        aof::finish(&node);
        drop(done_tx);
    });
    let _ignored = done_rx.recv_timeout(SYNC_TIMEOUT);
    std::process::exit(1)
}
