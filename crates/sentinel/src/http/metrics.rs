//! `/metrics` of a sentinel.

use std::time::{SystemTime, UNIX_EPOCH};

use slotward_http::{Response, Status};
use slotward_metrics::Exposition;
use slotward_metrics::sentinel::{self as metrics, Master};
use slotward_resp::Value;
use slotward_topology::Shard;

use super::Http;
use crate::control::SentinelView;
use crate::resp;
use crate::status;

pub(super) async fn handle(http: &Http) -> Response {
    let Some(view) = http.server.control.view().await else {
        return Response::text(Status::SERVICE_UNAVAILABLE, "this sentinel is stopping");
    };
    let info = resp::run_command(&http.server, &view, &["INFO"]);
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let mut out = slotward_metrics::node(info.as_str().unwrap_or_default(), now.as_secs_f64());
    add_master_metrics(http, &view, &mut out);
    add_shard_metrics(http, &view, &mut out);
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
        words.chunks_exact(2).map(|pair| (text(&pair[0]), text(&pair[1]))).collect()
    };
    reply.as_array().unwrap_or_default().iter().map(fields).collect()
}

/// Adds the shard and node metrics from the topology.
fn add_shard_metrics(http: &Http, view: &SentinelView, out: &mut Exposition) {
    let flag = |value: bool| f64::from(u8::from(value));
    out.add(&metrics::HAS_LEADER, &[], flag(view.has_quorum()));
    let lost = http.lost_bytes.count(&view.topology);
    for (id, shard) in &view.topology.shards {
        let name = shard.name.as_str();
        let serves = status::shard_state(view, shard) == "ok";
        out.add(&metrics::SHARD_SERVING, &[name], flag(serves));
        out.add(&metrics::SHARD_REPLICAS, &[name], shard.replicas().count() as f64);
        out.add(&metrics::SHARD_PROMOTABLE, &[name], count_promotable(view, shard) as f64);
        out.add(&metrics::SHARD_EPOCH, &[name], shard.epoch.0 as f64);
        out.add(&metrics::SHARD_SLOTS, &[name], shard.slots.count() as f64);
        out.add(&metrics::LOST_BYTES, &[name], lost.get(id).copied().unwrap_or(0) as f64);
    }
    for node in view.topology.nodes.values() {
        let shard = view.topology.shard_of(node.id).map_or("", |shard| shard.name.as_str());
        let online = view.nodes.get(&node.id).is_some_and(|seen| seen.connected && !seen.sdown);
        let address = format!("{}:{}", node.host, node.port);
        out.add(&metrics::NODE_ONLINE, &[&address, shard], flag(online));
    }
}

/// Counts the reachable in-sync replicas.
fn count_promotable(view: &SentinelView, shard: &Shard) -> usize {
    let members = shard.in_sync.members.iter().filter(|member| member.node != shard.master.node);
    let online = members.filter_map(|member| view.nodes.get(&member.node));
    online.filter(|status| status.connected && !status.sdown).count()
}
