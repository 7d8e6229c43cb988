//! A worker thread: one runtime, its assigned connections, and the jobs sent to it.

use std::rc::Rc;
use std::sync::Arc;
use std::thread::JoinHandle;

use anyhow::Context;
use slotward_engine::Node;
use slotward_engine::connection::pubsub;
use slotward_engine::worker::{Job, Worker};
use slotward_runtime::threads::{pin_to_cpus, prefer_low_latency};
use tokio::runtime::{LocalOptions, RuntimeMetrics};
use tokio::sync::mpsc;

use crate::connections::connection_limit::ConnectionLimiter;
use crate::connections::{connection, relocation};

/// A running worker.
pub(crate) struct WorkerThread {
    pub(crate) thread: JoinHandle<()>,
    pub(crate) metrics: RuntimeMetrics,
}

/// Starts the worker threads. The last one serves no connections: it
/// applies the replication stream. They exit when the node shuts down.
pub(crate) fn start_all(
    node: &Arc<Node>,
    inboxes: Vec<mpsc::UnboundedReceiver<Job>>,
) -> anyhow::Result<Vec<WorkerThread>> {
    let start_one = |(index, inbox)| {
        start(node, index, inbox).with_context(|| format!("cannot start worker {index}"))
    };
    inboxes.into_iter().enumerate().map(start_one).collect()
}

fn start(
    node: &Arc<Node>,
    index: usize,
    inbox: mpsc::UnboundedReceiver<Job>,
) -> anyhow::Result<WorkerThread> {
    let node = node.clone();
    // The caller waits for the worker to start.
    let (started_tx, started_rx) = std::sync::mpsc::sync_channel(1);
    let thread = std::thread::Builder::new().name(format!("worker-{index}")).spawn(move || {
        // A thread-local runtime, since a `LocalSet` would schedule each task twice. It must be
        // built on its own thread.
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_io()
            .enable_time()
            .build_local(LocalOptions::default());
        let runtime = match runtime {
            Ok(runtime) => runtime,
            Err(error) => return drop(started_tx.send(Err(error))),
        };
        pin_to_cpus(&node.live.load().settings.server_cpulist);
        prefer_low_latency();
        runtime.block_on(async {
            let _sent = started_tx.send(Ok(runtime.metrics()));
            run(node.clone(), index, inbox).await;
        });
        // Dropping a suspended script would unlock its half-written keys, while other threads still
        // serve clients and take snapshots.
        if node.barrier.has_long_guards() {
            std::mem::forget(runtime);
        }
    })?;
    let metrics = started_rx.recv()??;
    Ok(WorkerThread { thread, metrics })
}

async fn run(node: Arc<Node>, index: usize, mut inbox: mpsc::UnboundedReceiver<Job>) {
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
                ));
            }
            Some(Job::Adopt(invitation)) => {
                tokio::task::spawn_local(relocation::adopt(
                    worker.clone(),
                    invitation,
                    limiter.clone(),
                ));
            }
            Some(Job::Run(task)) => {
                tokio::task::spawn_local(task(worker.clone()));
            }
            None => return finish_round(&worker).await,
        }
    }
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
