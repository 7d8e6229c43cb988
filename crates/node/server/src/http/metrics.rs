//! `/metrics`: the node's `INFO` fields as Prometheus metrics, and those of its embedded sentinel.
//!
//! The applier worker collects them, because the low-priority HTTP thread could be preempted while
//! holding a lock that workers need (priority inversion). The result is cached, so scrapes take at
//! most 5 % of the time regardless of their rate.

use std::sync::Arc;
use std::time::{Duration, Instant};

use slotward_cluster::control::Control;
use slotward_engine::Node;
use slotward_http::{Bytes, Response, Status};
use slotward_runtime::clock;
use tokio::sync::{Mutex, oneshot};

use crate::commands::info;

/// The cache's lifetime, as a multiple of the time taken to render it.
const CACHE_TTL_FACTOR: u32 = 20;
/// Timeout for the applier to collect the metrics.
const COLLECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for the embedded sentinel's metrics. The node's own are served without them then.
const SENTINEL_TIMEOUT: Duration = Duration::from_secs(1);

/// The cached response.
#[derive(Default)]
pub(super) struct Metrics(Mutex<Option<CachedMetrics>>);

struct CachedMetrics {
    text: Bytes,
    expires_at: Instant,
}

impl Metrics {
    /// Returns the metrics, from the cache if it is fresh.
    pub(super) async fn respond(&self, node: &Arc<Node>) -> Response {
        // Concurrent requests wait for one refresh.
        let mut cache = self.0.lock().await;
        if let Some(text) = cache.as_ref().filter(|text| Instant::now() < text.expires_at) {
            return Response::ok(slotward_metrics::CONTENT_TYPE, text.text.clone());
        }
        let (sender, receiver) = oneshot::channel();
        let task_node = Arc::clone(node);
        node.spawn_on_applier(move |_| async move {
            let started = Instant::now();
            let sections = ["everything", slotward_metrics::SECTION].map(str::to_owned);
            let info = info::render(&task_node, &sections, info::PortKind::Direct);
            let sentinel = Control::of(&task_node).sentinel_host.request_metrics();
            // The request may have been cancelled.
            let _ = sender.send((info, sentinel, started.elapsed()));
        });
        let Ok(Ok((info, sentinel, collect_time))) =
            tokio::time::timeout(COLLECT_TIMEOUT, receiver).await
        else {
            return Response::text(
                Status::SERVICE_UNAVAILABLE,
                "the node is busy or shutting down",
            );
        };
        let sentinel = tokio::time::timeout(SENTINEL_TIMEOUT, sentinel).await;
        let started = Instant::now();
        let mut text = slotward_metrics::node(&info, clock::unix_now().0 as f64 / 1000.0).render();
        if let Ok(Ok(sentinel_text)) = sentinel {
            // The two have no metric in common, so each family still appears once.
            text.push_str(&sentinel_text);
        }
        let text = Bytes::from(text);
        let now = Instant::now();
        let expires_at = now + (collect_time + (now - started)) * CACHE_TTL_FACTOR;
        *cache = Some(CachedMetrics { text: text.clone(), expires_at });
        Response::ok(slotward_metrics::CONTENT_TYPE, text)
    }
}
