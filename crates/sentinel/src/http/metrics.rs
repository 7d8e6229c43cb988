//! `/metrics` of a sentinel.

use std::time::{SystemTime, UNIX_EPOCH};

use slotward_http::{Response, Status};
use slotward_metrics::Exposition;
use slotward_metrics::sentinel::Master;
use slotward_resp::Value;

use super::Http;
use crate::control::SentinelView;
use crate::resp;

pub(super) async fn handle(http: &Http) -> Response {
    let Some(view) = http.server.control.view().await else {
        return Response::text(Status::SERVICE_UNAVAILABLE, "this sentinel is stopping");
    };
    let info = resp::run_command(&http.server, &view, &["INFO"]);
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let mut out = slotward_metrics::node(info.as_str().unwrap_or_default(), now.as_secs_f64());
    add_master_metrics(http, &view, &mut out);
    http.shard_metrics.add_to(&view, &mut out);
    Response::ok(slotward_metrics::CONTENT_TYPE, out.render())
}

/// Adds the per-master metrics that exporters collect from a sentinel.
fn add_master_metrics(http: &Http, view: &SentinelView, out: &mut Exposition) {
    let query = |words: &[&str]| resp::run_command(&http.server, view, words);
    let is_healthy = |fields: &Vec<(String, String)>| {
        let flags = fields.iter().find(|(name, _)| name == "flags").map_or("", |(_, flags)| flags);
        !flags.contains("_down") && !flags.contains("disconnected")
    };
    for fields in entries(&query(&["SENTINEL", "MASTERS"])) {
        let Some((_, name)) = fields.iter().find(|(name, _)| name == "name") else { continue };
        let count_healthy = |subcommand| {
            entries(&query(&["SENTINEL", subcommand, name]))
                .iter()
                .filter(|e| is_healthy(e))
                .count()
        };
        let quorum = query(&["SENTINEL", "CKQUORUM", name]);
        let quorum = match &quorum {
            Value::Error(text) => Err(text.as_str()),
            value => Ok(value.as_str().unwrap_or_default()),
        };
        let ok_replicas = count_healthy("REPLICAS");
        let ok_sentinels = count_healthy("SENTINELS");
        Master { fields: &fields, ok_replicas, ok_sentinels, quorum }.add_to(out);
    }
}

/// Names and values of each entry of a reply.
pub(super) fn entries(reply: &Value) -> Vec<Vec<(String, String)>> {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let fields = |entry: &Value| {
        let words = entry.as_array().unwrap_or_default();
        words.as_chunks::<2>().0.iter().map(|pair| (text(&pair[0]), text(&pair[1]))).collect()
    };
    reply.as_array().unwrap_or_default().iter().map(fields).collect()
}
