//! A sentinel embedded in a data node. A supervisor thread restarts the sentinel after a disk
//! error.

use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use tokio::sync::oneshot;

use crate::shard_metrics::ShardMetrics;
use crate::{Sentinel, SentinelConfig, SentinelError};

const RESTART_INTERVAL: Duration = Duration::from_secs(1);

type SharedSentinel = Arc<Mutex<Option<Sentinel>>>;

/// A sentinel that is restarted when it fails.
pub struct Embedded {
    running: SharedSentinel,
    stop: Sender<()>,
    supervisor: JoinHandle<()>,
}

impl Embedded {
    /// Starts the sentinel. `on_voters` is called as for [`Sentinel::watch_voters`].
    ///
    /// # Errors
    /// When the first start fails.
    pub fn start(
        config: SentinelConfig,
        on_voters: impl Fn(&str, &[String]) + Send + 'static,
    ) -> Result<Embedded, SentinelError> {
        let dir = config.dir.clone();
        let on_voters = Arc::new(Mutex::new(on_voters));
        let start = move || {
            let sentinel = Sentinel::start(config.clone())?;
            let on_voters = Arc::clone(&on_voters);
            sentinel.watch_voters(move |group, voters| lock(&on_voters)(group, voters));
            Ok::<Sentinel, SentinelError>(sentinel)
        };
        let running = Arc::new(Mutex::new(Some(start()?)));
        let (stop, stopped) = channel();
        let supervised = Arc::clone(&running);
        let supervise = move || {
            while stopped.recv_timeout(RESTART_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                let failed = lock(&supervised).take_if(|sentinel| sentinel.has_failed());
                if let Some(failed) = failed {
                    tracing::error!(
                        "this node's sentinel has failed; it restarts when its disk can be written"
                    );
                    failed.stop();
                }
                if lock(&supervised).is_none() {
                    let started =
                        start().inspect_err(|error| tracing::debug!("not restarted: {error}"));
                    *lock(&supervised) = started.ok();
                }
            }
        };
        let supervisor = std::thread::Builder::new().name("sentinel-watch".into()).spawn(supervise);
        let supervisor = supervisor.map_err(|source| SentinelError::Dir { path: dir, source })?;
        Ok(Embedded { running, stop, supervisor })
    }

    /// See [`Sentinel::peer_hint_callback`].
    pub fn peer_hint_callback(&self) -> impl Fn(&str) + Send + use<> {
        let running = Arc::clone(&self.running);
        move |address| {
            lock(&running).iter().for_each(|sentinel| sentinel.peer_hint_callback()(address))
        }
    }

    /// Returns a callback that requests the sentinel's metrics, in the Prometheus text format. It
    /// drops the sender if the sentinel is restarting or has no vote.
    pub fn metrics_callback(&self) -> impl Fn(oneshot::Sender<String>) + Send + use<> {
        let running = Arc::clone(&self.running);
        let metrics = Arc::new(ShardMetrics::default());
        move |text| {
            if let Some(sentinel) = &*lock(&running) {
                sentinel.render_metrics(Arc::clone(&metrics), text);
            }
        }
    }

    /// Shuts the sentinel down gracefully.
    pub fn stop(self) {
        drop(self.stop);
        // A panic has been reported by the thread itself.
        let _result = self.supervisor.join();
        let running = lock(&self.running).take();
        running.into_iter().for_each(Sentinel::stop);
    }
}

fn lock<T>(shared: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    shared.lock().expect("the lock is not poisoned")
}
