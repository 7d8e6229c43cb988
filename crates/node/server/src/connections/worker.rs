//! A worker thread: one runtime, its assigned connections, and the jobs sent to it.

use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;

use anyhow::Context;
use slotward_engine::Node;
use slotward_engine::connection::pubsub;
use slotward_engine::worker::{Job, Worker};
use slotward_runtime::threads::{pin_to_cpus, prefer_low_latency};
use slotward_uring::Ring;
use tokio::runtime::{LocalOptions, RuntimeMetrics};
use tokio::sync::mpsc;

use crate::connections::connection_limit::ConnectionLimiter;
use crate::connections::{connection, relocation};

/// A running worker.
pub(crate) struct WorkerThread {
    pub(crate) thread: JoinHandle<()>,
    pub(crate) metrics: RuntimeMetrics,
}

/// Starts the worker threads and logs their I/O backend. The last one serves no connections: it
/// applies the replication stream. They exit when the node shuts down.
pub(crate) fn start_all(
    node: &Arc<Node>,
    inboxes: Vec<mpsc::UnboundedReceiver<Job>>,
) -> anyhow::Result<Vec<WorkerThread>> {
    let uring_mode = node.live.load().settings.io_uring;
    let mut threads = Vec::new();
    let mut rings = 0;
    let mut ring_error = None;
    for (index, inbox) in inboxes.into_iter().enumerate() {
        let wants_ring = uring_mode != "no" && index < node.worker_count();
        let (thread, ring) = start(node, index, inbox, wants_ring)
            .with_context(|| format!("cannot start worker {index}"))?;
        threads.push(thread);
        match ring {
            Some(Ok(())) => rings += 1,
            Some(Err(error)) => ring_error = Some(error),
            None => {}
        }
    }
    node.clients.uses_io_uring.store(rings > 0, Ordering::Relaxed);
    match ring_error {
        Some(error) if uring_mode == "yes" => anyhow::bail!(
            "io-uring is yes, but the kernel refuses io_uring: {error}. It needs Linux 6.0, and the default rules \
             of containers forbid it. Set io-uring to auto or no"
        ),
        Some(error) if rings > 0 => tracing::info!(
            "Clients are served through io_uring by {rings} workers, and through epoll by the others: {error}"
        ),
        Some(error) => {
            tracing::info!(
                "Clients are served through epoll: the kernel refuses io_uring: {error}"
            );
        }
        None if rings > 0 => tracing::info!("Clients are served through io_uring"),
        None => tracing::info!("Clients are served through epoll"),
    }
    Ok(threads)
}

/// Starts one worker. Returns its thread and, if a ring was requested, the result of creating it.
fn start(
    node: &Arc<Node>,
    index: usize,
    inbox: mpsc::UnboundedReceiver<Job>,
    wants_ring: bool,
) -> anyhow::Result<(WorkerThread, Option<io::Result<()>>)> {
    let node = node.clone();
    // The caller waits for the worker to start.
    let (started_tx, started_rx) = std::sync::mpsc::sync_channel(1);
    let thread = std::thread::Builder::new().name(format!("worker-{index}")).spawn(move || {
        // A thread-local runtime, since a `LocalSet` would schedule each task twice. It must be
        // built on its own thread.
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_io()
            .enable_time()
            .on_thread_unpark(slotward_uring::reap)
            .build_local(LocalOptions::default());
        let runtime = match runtime {
            Ok(runtime) => runtime,
            Err(error) => return drop(started_tx.send(Err(error))),
        };
        pin_to_cpus(&node.live.load().settings.server_cpulist);
        prefer_low_latency();
        runtime.block_on(async {
            let mut ring = None;
            let outcome = wants_ring.then(|| Ring::start().map(|new_ring| ring = Some(new_ring)));
            let _sent = started_tx.send(Ok((runtime.metrics(), outcome)));
            run(node.clone(), index, inbox, ring).await;
        });
        // Dropping a suspended script would unlock its half-written keys, while other threads still
        // serve clients and take snapshots.
        if node.barrier.has_long_guards() {
            std::mem::forget(runtime);
        }
    })?;
    let (metrics, ring) = started_rx.recv()??;
    Ok((WorkerThread { thread, metrics }, ring))
}

async fn run(
    node: Arc<Node>,
    index: usize,
    mut inbox: mpsc::UnboundedReceiver<Job>,
    ring: Option<Ring>,
) {
    let worker = Worker::new(&node, index);
    let limiter = Rc::new(ConnectionLimiter::default());
    tokio::task::spawn_local(pubsub::run(worker.clone()));
    let task_worker = worker.clone();
    slotward_tasks::spawn_local(async move {
        task_worker.node.held_replies.forward_wakeups(&task_worker.reply_waiters).await
    });
    loop {
        let job = tokio::select! {
            job = inbox.recv() => job,
            () = node.process.shutdown.stopping() => None,
        };
        match job {
            Some(Job::Serve(accepted, access)) => {
                tokio::task::spawn_local(connection::serve(
                    worker.clone(),
                    (accepted, access),
                    limiter.clone(),
                    ring.clone().filter(|_| should_use_ring(&node)),
                ));
            }
            Some(Job::Adopt(invitation)) => {
                let ring = ring.clone().filter(|_| should_use_ring(&node));
                tokio::task::spawn_local(relocation::adopt(
                    worker.clone(),
                    invitation,
                    limiter.clone(),
                    ring,
                ));
            }
            Some(Job::Run(task)) => {
                tokio::task::spawn_local(task(worker.clone()));
            }
            None => return finish_round(&worker).await,
        }
    }
}

/// Whether a new connection should use `io_uring`, which pays off only with replies to batch.
fn should_use_ring(node: &Node) -> bool {
    // Tests use few connections, and should still exercise the ring.
    const EPOLL_CLIENTS_PER_WORKER: usize = if cfg!(debug_assertions) { 0 } else { 2 };
    node.clients.count() > EPOLL_CLIENTS_PER_WORKER * node.worker_count()
        || node.live.load().settings.io_uring == "yes"
}

/// Lets connections flush pending replies, and replicas' links the writes that they are batching.
/// Bounded, because new work can keep arriving.
async fn finish_round(worker: &Worker) {
    const ROUNDS_MAX: usize = 16;
    worker.node.replication.send_promptly();
    tokio::task::yield_now().await;
    for _ in 0..ROUNDS_MAX {
        if worker.deferred_replies.get() == 0 && worker.pending_replies.is_zero() {
            return;
        }
        tokio::task::yield_now().await;
    }
}
