//! The operator's own probes and metrics.

use std::convert::Infallible;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Response, StatusCode};
use hyper_util::rt::TokioIo;
use kube::ResourceExt;
use kube::api::DynamicObject;
use kube::runtime::reflector::Store;
use parking_lot::Mutex;
use tokio::net::TcpListener;

use crate::api::has_condition;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const ACCEPT_RETRY_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(crate) struct Monitor {
    /// Set once the API server has been reached. A standby is ready too, or an update of the
    /// Deployment would wait for the lease forever.
    pub(crate) is_ready: AtomicBool,
    /// The watched resources. Only the leader has them.
    pub(crate) clusters: OnceLock<Store<DynamicObject>>,
    totals: Mutex<Totals>,
}

#[derive(Default, Clone, Copy)]
struct Totals {
    reconciliations: u64,
    errors: u64,
    time: Duration,
}

impl Monitor {
    pub(crate) fn record(&self, time: Duration, has_failed: bool) {
        let mut totals = self.totals.lock();
        totals.reconciliations += 1;
        totals.errors += u64::from(has_failed);
        totals.time += time;
    }

    pub(crate) async fn serve(self: Arc<Self>, listener: TcpListener) {
        loop {
            let Ok((socket, _)) = listener.accept().await else {
                tokio::time::sleep(ACCEPT_RETRY_INTERVAL).await;
                continue;
            };
            let monitor = Arc::clone(&self);
            let service = service_fn(move |request: hyper::Request<_>| {
                std::future::ready(Ok::<_, Infallible>(monitor.respond(request.uri().path())))
            });
            let connection = http1::Builder::new()
                .keep_alive(false)
                .serve_connection(TokioIo::new(socket), service);
            tokio::spawn(tokio::time::timeout(REQUEST_TIMEOUT, connection));
        }
    }

    fn respond(&self, path: &str) -> Response<String> {
        let (status, body) = match path {
            "/readyz" if !self.is_ready.load(Ordering::Relaxed) => {
                (StatusCode::SERVICE_UNAVAILABLE, "the API server has not answered".to_owned())
            }
            "/healthz" | "/readyz" => (StatusCode::OK, "ok".to_owned()),
            "/metrics" => (StatusCode::OK, self.metrics()),
            _ => (StatusCode::NOT_FOUND, "not found".to_owned()),
        };
        let mut response = Response::new(body + "\n");
        *response.status_mut() = status;
        let content_type = HeaderValue::from_static("text/plain; version=0.0.4");
        response.headers_mut().insert(CONTENT_TYPE, content_type);
        response
    }

    fn metrics(&self) -> String {
        let totals = *self.totals.lock();
        let is_leader = u8::from(self.clusters.get().is_some());
        let header = |name: &str, help: &str| {
            let kind = if name.ends_with("_total") { "counter" } else { "gauge" };
            format!(
                "# HELP slotward_operator_{name} {help}\n# TYPE slotward_operator_{name} {kind}"
            )
        };
        let mut lines = Vec::new();
        for (name, help, value) in [
            ("leader", "Whether this instance holds the lease.", f64::from(is_leader)),
            ("reconcile_total", "Reconciliations.", totals.reconciliations as f64),
            ("reconcile_errors_total", "Failed reconciliations.", totals.errors as f64),
            ("reconcile_seconds_total", "Time spent reconciling.", totals.time.as_secs_f64()),
        ] {
            lines.extend([header(name, help), format!("slotward_operator_{name} {value}")]);
        }
        lines.push(header("cluster_condition", "Whether a condition of a cluster is true."));
        for cluster in self.clusters.get().map(Store::state).unwrap_or_default() {
            // Object names have no characters that need escaping.
            let namespace = cluster.namespace().unwrap_or_default();
            let labels = format!(r#"namespace="{namespace}",cluster="{}""#, cluster.name_any());
            lines.extend(["Ready", "Available", "Degraded"].map(|kind| {
                let value = u8::from(has_condition(&cluster.data, kind));
                format!(r#"slotward_operator_cluster_condition{{{labels},type="{kind}"}} {value}"#)
            }));
        }
        lines.join("\n")
    }
}
