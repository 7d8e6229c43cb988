//! `INFO regions` and `SLOTWARD REGIONS`.

use std::fmt::Write;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::Context;
use parking_lot::Mutex;
use slotward_engine::Node;
use slotward_engine::state::regions::backlog::{Source, Totals};
use slotward_regions::status::{NodeStatus, RegionStatus};
use slotward_runtime::clock;
use slotward_types::NodeId;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::dial::{self, MEMBER_TIMEOUT};
use super::members::{self, Member};
use super::pairing;
use super::protocol::Request;

/// The timeout for a single request to the other region.
pub(super) const PEER_TIMEOUT: Duration = Duration::from_secs(4);

/// The time for which a problem of the follower is shown after its last report.
const PROBLEM_TTL: Duration = Duration::from_secs(2);

/// The lag from which a follower reports it to the primary as a problem.
const REPORTED_LAG_MS: u64 = 10_000;

const EXPIRED: &str = "the certificate of region-port or its CA has expired, so no new link can open: replace the files";

/// The value of `region_lag_ms` while the age of the data has no bound.
pub(super) const UNKNOWN_LAG: i64 = -1;

/// Stores a problem, and logs it unless it is a repetition.
pub(super) fn report(problem: &Mutex<Option<String>>, text: String) {
    if problem.lock().replace(text.clone()).as_ref() != Some(&text) {
        tracing::warn!("{text}");
    }
}

/// What this node has yet to send, if it is a master of the primary.
pub(super) fn update_backlog(node: &Node) -> Totals {
    let is_source = node.role.load().is_master()
        && node.regions.region().is_some_and(|region| !region.role.is_follower());
    let mut backlog = node.regions.stats.backlog.lock();
    if !is_source {
        backlog.sent_offset = None;
        return Totals::default();
    }
    backlog.update(Source {
        slots: node.shard_slots().count(),
        last_write: node.replication.last_write_offset(),
        data_bytes: node.keyspace.memory_used(),
    })
}

/// What a follower's master tells the primary, which cannot see whether its writes are applied.
pub(super) fn follower_problem(node: &Node) -> Option<String> {
    let stats = &node.regions.stats;
    if let Some(why) = stats.progress.lock().stopped.keys().next() {
        return Some(format!("slots have stopped: {why}"));
    }
    let slots = node.shard_slots();
    match node.region_lag(&slots) {
        Some(lag) if lag.0 > REPORTED_LAG_MS && !slots.is_empty() => {
            Some(format!("its lag is {} s", lag.0 / 1000))
        }
        _ => stats.users_problem.lock().clone(),
    }
}

/// The node's most urgent problem.
pub(super) fn problem(node: &Node) -> Option<String> {
    let stats = &node.regions.stats;
    // Open links outlive the certificate, so nothing else would show this.
    let expires_at = node.network.security.region_cert_expires_at.load(Ordering::Relaxed);
    if (1..clock::unix_now().0 / 1000).contains(&(expires_at as i64)) {
        return Some(EXPIRED.to_owned());
    }
    let reported = stats.follower_problem.lock().clone();
    [&stats.peer_error, &stats.link_error, &stats.users_problem]
        .iter()
        .find_map(|error| error.lock().clone())
        .or_else(|| node.regions.log.usage.lock().error.clone())
        .or(reported.filter(|(at, _)| at.elapsed() < PROBLEM_TTL).map(|(_, text)| text))
}

pub(crate) fn node_status(node: &Node) -> NodeStatus {
    let stats = &node.regions.stats;
    let usage = node.regions.log.usage.lock().clone();
    let slots = node.shard_slots();
    let backlog = update_backlog(node);
    let is_loading = node.regions.is_loading_copy.load(Ordering::SeqCst);
    NodeStatus {
        slots: slots.count(),
        // A load that has been announced is about to empty some.
        incomplete: node.incomplete_slots().count().max(usize::from(is_loading)),
        term: node.regions.region().map_or(0, |region| region.term),
        lag_ms: node.region_lag(&slots).map(|lag| lag.0),
        progress: stats.progress.lock().clone(),
        links: backlog.links,
        behind_bytes: backlog.bytes,
        log_bytes: usage.bytes,
        log_seconds: usage.oldest.map_or(0, |oldest| {
            clock::unix_now().0.saturating_sub(oldest.0).max(0).unsigned_abs() / 1000
        }),
        error: problem(node),
        ..NodeStatus::default()
    }
}

/// Collects the state of this region's masters.
pub(crate) async fn region_status(node: &Arc<Node>) -> RegionStatus {
    let region = pairing::committed(node);
    let masters = if region.is_some() { members::masters(node) } else { Vec::new() };
    let mut calls = JoinSet::new();
    for (index, Member { id, address, shard, slots, .. }) in masters.into_iter().enumerate() {
        let node = node.clone();
        calls.spawn_local(async move {
            let status = member_status(&node, id).await.unwrap_or_else(|error| NodeStatus {
                error: Some(format!("{error:#}")),
                ..NodeStatus::default()
            });
            (index, NodeStatus { address, shard, slots: slots.count(), ..status })
        });
    }
    let mut masters = calls.join_all().await;
    masters.sort_by_key(|(index, _)| *index);
    RegionStatus { region, masters: masters.into_iter().map(|(_, status)| status).collect() }
}

/// Asks a node of this region. A forced switch depends on the reply, so either port will do: the
/// region's certificate may have expired, or a firewall may have closed `region-port`.
async fn member_status(node: &Arc<Node>, id: NodeId) -> anyhow::Result<NodeStatus> {
    if node.cluster.slot_map.load().me() == Some(id) {
        return Ok(node_status(node));
    }
    let call = async { dial::member(node, id).await?.call(&Request::NodeStatus).await };
    let error =
        match timeout(MEMBER_TIMEOUT, call).await.ok().context("the request timed out").flatten() {
            Ok(status) => return Ok(status),
            Err(error) => error,
        };
    let call = dial::call_client_port(node, id, &["SLOTWARD", "REGIONS", "NODE"]);
    let Ok(Ok(json)) = timeout(MEMBER_TIMEOUT, call).await else { return Err(error) };
    let mut status: NodeStatus = serde_json::from_str(&json)?;
    status.error.get_or_insert_with(|| format!("cannot reach its region-port: {error:#}"));
    Ok(status)
}

/// Asks the other region for its state.
pub(crate) async fn peer_status(node: &Arc<Node>) -> anyhow::Result<RegionStatus> {
    let region = pairing::committed(node).context(pairing::NO_REGION)?;
    let call =
        async { dial::peer(node, &region, None, None).await?.call(&Request::RegionStatus).await };
    timeout(PEER_TIMEOUT, call).await.ok().context("the request timed out")?
}

pub(super) fn write_field(out: &mut String, name: &str, value: &dyn ToString) {
    write!(out, "region_{name}:{}\r\n", value.to_string().replace(['\r', '\n'], " "))
        .expect("writing to a string cannot fail");
}

/// Writes the `regions` section of `INFO`.
pub(crate) fn info(node: &Node, out: &mut String) {
    if let Some(membership) = node.regions.active.membership() {
        return super::active::info(node, &membership, out);
    }
    let Some(region) = node.regions.region() else { return out.push_str("region_role:none\r\n") };
    let status = node_status(node);
    let stats = &node.regions.stats;
    let mut field = |name: &str, value: &dyn ToString| write_field(out, name, value);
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
        field("slots_behind", &update_backlog(node).slots_behind);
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
