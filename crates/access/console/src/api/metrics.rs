//! The nodes' recent metrics, in the format of the live stream.

use std::collections::BTreeMap;

use serde_json::{Value as Json, json};
use slotward_http::Response;

use super::RequestContext;
use crate::fault::{ApiError, json_response};

/// Returns the samples of the last hour. Other servers than Slotward have none.
pub(super) async fn history(ctx: &RequestContext<'_>) -> Result<Response, ApiError> {
    let node = ctx.node().await?;
    let mut samples = BTreeMap::<u64, Json>::new();
    for (name, fields) in ctx.client.info(&node, "history").await?.fields() {
        let mut parts = name.splitn(3, '_').skip(1);
        let Some(at_ms) = parts.next().and_then(|digits| digits.parse().ok()) else { continue };
        let metrics = Json::Object(fields.split(',').filter_map(metric).collect());
        match parts.next() {
            Some(command) => samples.entry(at_ms).or_default()["commands"][command] = metrics,
            None => _ = samples.insert(at_ms, metrics),
        }
    }
    Ok(json_response(&json!({"samples": Vec::from_iter(samples)})))
}

fn metric(field: &str) -> Option<(String, Json)> {
    let (name, value) = field.split_once('=')?;
    let (name, value) = match (name, value.parse::<f64>().ok()?) {
        ("in_bytes", value) => ("inBytes", value),
        ("out_bytes", value) => ("outBytes", value),
        ("cpu_usec", value) => ("cpu", value / 1e4),
        ("p50" | "p99", 0.0) => return None,
        metric => metric,
    };
    Some((name.to_owned(), value.into()))
}
