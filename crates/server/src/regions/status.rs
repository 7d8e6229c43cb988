//! `INFO regions` and `SLOTWARD REGIONS`.

use std::fmt::Write;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use anyhow::Context;
use parking_lot::Mutex;
use slotward_regions::status::{NodeStatus, RegionStatus};
use tokio::time::timeout;

use super::members::{self, Member};
use super::protocol::Request;
use super::{dial, pairing};
use crate::node::Node;
use crate::platform::clock;

/// The timeout for a single request to the other region.
pub(super) const PEER_TIMEOUT: Duration = Duration::from_secs(4);

/// The time for which a problem of the follower is shown after its last report.
const PROBLEM_TTL: Duration = Duration::from_secs(2);

/// The value of `region_lag_ms` while the age of the data has no bound.
const UNKNOWN_LAG: i64 = -1;

/// Stores a problem, and logs it unless it is a repetition.
pub(super) fn report(problem: &Mutex<Option<String>>, text: String) {
    if problem.lock().replace(text.clone()).as_ref() != Some(&text) {
        tracing::warn!("{text}");
    }
}

pub(super) fn node_status(node: &Node) -> NodeStatus {
    let stats = &node.regions.stats;
    let usage = node.regions.log.usage.lock().clone();
    let slots = node.shard_slots();
    let offsets = Vec::from_iter(
        stats
            .link_offsets
            .lock()
            .iter()
            .filter_map(Weak::upgrade)
            .map(|offset| offset.load(Ordering::Relaxed)),
    );
    NodeStatus {
        slots: slots.count(),
        incomplete: node.incomplete_slots().count(),
        term: node.regions.region().map_or(0, |region| region.term),
        lag_ms: node.region_lag(&slots).map(|lag| lag.0),
        progress: stats.progress.lock().clone(),
        links: offsets.len(),
        behind_bytes: offsets
            .iter()
            .min()
            .map_or(0, |offset| node.replication.last_write_offset().0.saturating_sub(*offset)),
        log_bytes: usage.bytes,
        log_seconds: usage.oldest.map_or(0, |oldest| {
            clock::unix_now().0.saturating_sub(oldest.0).max(0).unsigned_abs() / 1000
        }),
        error: [&stats.peer_error, &stats.link_error]
            .iter()
            .find_map(|error| error.lock().clone())
            .or(usage.error)
            .or_else(|| {
                stats
                    .follower_problem
                    .lock()
                    .clone()
                    .filter(|(at, _)| at.elapsed() < PROBLEM_TTL)
                    .map(|(_, text)| text)
            }),
        ..NodeStatus::default()
    }
}

/// Collects the state of this region's masters.
pub(crate) async fn region_status(node: &Arc<Node>) -> RegionStatus {
    let region = pairing::committed(node);
    let masters = if region.is_some() { members::masters(node) } else { Vec::new() };
    let replies = members::call_each(node, &masters, Request::NodeStatus).await;
    let masters =
        masters.into_iter().zip(replies).map(|(Member { address, shard, slots, .. }, reply)| {
            let status = reply.unwrap_or_else(|error| NodeStatus {
                error: Some(format!("{error:#}")),
                ..NodeStatus::default()
            });
            NodeStatus { address, shard, slots: slots.count(), ..status }
        });
    RegionStatus { region, masters: masters.collect() }
}

/// Asks the other region for its state.
pub(crate) async fn peer_status(node: &Arc<Node>) -> anyhow::Result<RegionStatus> {
    let region = pairing::committed(node).context(pairing::NO_REGION)?;
    let call =
        async { dial::peer(node, &region, None, None).await?.call(&Request::RegionStatus).await };
    timeout(PEER_TIMEOUT, call).await.ok().context("the request timed out")?
}

/// Writes the `regions` section of `INFO`.
pub(crate) fn info(node: &Node, out: &mut String) {
    let Some(region) = node.regions.region() else { return out.push_str("region_role:none\r\n") };
    let status = node_status(node);
    let stats = &node.regions.stats;
    let mut field = |name: &str, value: &dyn ToString| {
        write!(out, "region_{name}:{}\r\n", value.to_string().replace(['\r', '\n'], " "))
            .expect("writing to a string cannot fail");
    };
    field("role", &region.role.name());
    field("name", &region.name);
    field("peer", &region.peer_name);
    field("port", &node.live.load().settings.region_port);
    field("term", &region.term);
    if region.role.is_follower() && status.slots > 0 {
        field("lag_ms", &status.lag_ms.map_or(UNKNOWN_LAG, |lag| lag as i64));
    }
    if !region.role.is_follower() && node.role.load().is_master() && status.slots > 0 {
        field("links", &status.links);
        field("behind_bytes", &status.behind_bytes);
    }
    field("sent_bytes", &stats.sent_bytes.load(Ordering::Relaxed));
    field("wire_bytes", &stats.wire_bytes.load(Ordering::Relaxed));
    field("log_bytes", &status.log_bytes);
    field("log_bytes_max", &node.regions.log.usage.lock().bytes_max);
    field("log_full", &u8::from(node.regions.log.usage.lock().is_full()));
    field("log_seconds", &status.log_seconds);
    field("slots_copied", &stats.slots_copied.load(Ordering::Relaxed));
    field("slots_copying", &status.progress.copying);
    field("slots_stopped", &status.progress.stopped_count());
    field(
        "error",
        &status.progress.stopped.into_keys().next().or(status.error).unwrap_or_default(),
    );
}
