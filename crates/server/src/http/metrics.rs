//! `/metrics`: the node's `INFO` fields as Prometheus metrics.
//!
//! The applier worker collects them, because the low-priority HTTP thread could be preempted while
//! holding a lock that workers need (priority inversion). The result is cached, so scrapes take at
//! most 5 % of the time regardless of their rate.

use std::sync::Arc;
use std::time::{Duration, Instant};

use slotward_http::{Bytes, Response, Status};
use tokio::sync::{Mutex, oneshot};

use crate::commands::info;
use crate::node::Node;
use crate::platform::clock;

/// The cache's lifetime, as a multiple of the time taken to render it.
const REST: u32 = 20;
/// Timeout for the applier to collect the metrics.
const PATIENCE: Duration = Duration::from_secs(5);

/// The cached response.
#[derive(Default)]
pub(super) struct Metrics(Mutex<Option<Text>>);

struct Text {
    text: Bytes,
    good_until: Instant,
}

impl Metrics {
    /// Returns the metrics, from the cache if it is fresh.
    pub(super) async fn answer(&self, node: &Arc<Node>) -> Response {
        // Concurrent requests wait for one refresh.
        let mut last = self.0.lock().await;
        if let Some(text) = last.as_ref().filter(|text| Instant::now() < text.good_until) {
            return Response::ok(slotward_metrics::CONTENT_TYPE, text.text.clone());
        }
        let (told, counted) = oneshot::channel();
        let of = Arc::clone(node);
        node.spawn_on_applier(move |_| async move {
            let begun = Instant::now();
            let sections = ["everything", slotward_metrics::SECTION].map(str::to_owned);
            // The request may have been cancelled.
            let _ = told.send((info::render(&of, &sections), begun.elapsed()));
        });
        let Ok(Ok((info, counting))) = tokio::time::timeout(PATIENCE, counted).await else {
            return Response::text(
                Status::SERVICE_UNAVAILABLE,
                "the node is busy or shutting down",
            );
        };
        let begun = Instant::now();
        let text = slotward_metrics::node(&info, clock::unix_now().0 as f64 / 1000.0).render();
        let text = Bytes::from(text);
        let now = Instant::now();
        let good_until = now + (counting + (now - begun)) * REST;
        *last = Some(Text { text: text.clone(), good_until });
        Response::ok(slotward_metrics::CONTENT_TYPE, text)
    }
}
