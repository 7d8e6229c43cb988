//! `INFO regions` and `SLOTWARD REGIONS` in an active region.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use anyhow::Context;
use slotward_engine::Node;
use slotward_regions::active::{ActiveMaster, ActiveStatus, Member, Membership, PeerLag};
use slotward_runtime::clock;
use slotward_types::Slot;

use super::membership::{NOT_ACTIVE, committed};
use super::protocol::{ActiveRequest, MasterReport};
use super::route::{Destination, peer_named};
use crate::members;
use crate::protocol::Request;
use crate::status::{UNKNOWN_LAG, problem, write_field};

const OUT_OF_MEMORY: &str = "the other regions' writes do not fit: raise maxmemory, or delete keys";

/// The highest lag, or `None` if any is unknown.
fn worst(lags: impl Iterator<Item = Option<u64>>) -> Option<u64> {
    lags.max_by_key(|lag| lag.unwrap_or(u64::MAX))?
}

fn master_report(node: &Node) -> MasterReport {
    let active = &node.regions.active;
    let age = |time: &AtomicI64| {
        let time = time.load(Ordering::Relaxed);
        (time > 0).then(|| (clock::unix_now().0 - time).max(0).unsigned_abs())
    };
    // First, because a session resets the status before the next one sets its roster.
    let roster = active.roster.lock().clone();
    let slots = active.status.lock().clone();
    let lag = |peer: &Member| PeerLag {
        name: peer.name.clone(),
        lag_ms: age(&active.heard_at[peer.id.index()]),
    };
    let lags: Vec<PeerLag> =
        active.membership().iter().flat_map(|own| own.peers()).map(lag).collect();
    let status = ActiveMaster {
        lag_ms: worst(lags.iter().map(|lag| lag.lag_ms)),
        stable_age_ms: age(&active.stable_at),
        metadata_bytes: active.metadata_bytes(),
        conflicts: active.conflicts.load(Ordering::Relaxed),
        error: (slots.stopped > 0).then(|| OUT_OF_MEMORY.to_owned()).or_else(|| problem(node)),
        ..slots
    };
    MasterReport { status, lags, roster, blank: 0 }
}

/// Like [`master_report`], but also visits every slot to count the blank ones.
pub(super) fn full_report(node: &Node) -> MasterReport {
    let metadata = node.regions.active.used_metadata();
    let is_blank =
        |slot| metadata.and_then(|it| it.clock(slot)).is_none_or(|clock| clock.is_blank());
    MasterReport {
        blank: Slot::all().filter(|slot| node.owns(*slot) && is_blank(*slot)).count(),
        ..master_report(node)
    }
}

/// A master may not have noticed yet that its region has left and joined again. Its progress is then
/// that of the earlier group, and must not complete the new join.
fn status_under(region: &Membership, report: MasterReport) -> ActiveMaster {
    if region.roster().eq(report.roster) {
        return report.status;
    }
    let ActiveMaster { metadata_bytes, conflicts, error, .. } = report.status;
    ActiveMaster { metadata_bytes, conflicts, error, ..ActiveMaster::default() }
}

/// Collects the state of this region's masters.
pub(crate) async fn region_status(node: &Arc<Node>) -> ActiveStatus {
    let Some(region) = committed(node) else { return ActiveStatus::default() };
    let me = node.cluster.slot_map.load().me();
    let members = members::masters(node);
    let others: Vec<_> = members.iter().filter(|member| Some(member.id) != me).cloned().collect();
    let request = Request::Active(ActiveRequest::MasterReport);
    let mut replies = members::call_each::<MasterReport>(node, &others, request).await.into_iter();
    let mut lags = Vec::new();
    let mut masters = Vec::new();
    for member in members {
        let reply = if Some(member.id) == me { None } else { replies.next() };
        let status = match reply.unwrap_or_else(|| Ok(master_report(node))) {
            Ok(mut report) => {
                lags.append(&mut report.lags);
                status_under(&region, report)
            }
            Err(error) => {
                ActiveMaster { error: Some(format!("{error:#}")), ..ActiveMaster::default() }
            }
        };
        let slots = if node.is_cluster() { member.slots.count() } else { Slot::COUNT.into() };
        masters.push(ActiveMaster {
            address: member.address,
            shard: member.shard,
            slots,
            ..status
        });
    }
    let lag = |Member { name, .. }: &Member| PeerLag {
        name: name.clone(),
        lag_ms: worst(lags.iter().filter(|it| it.name == *name).map(|it| it.lag_ms)),
    };
    let lags = region.peers().map(lag).collect();
    ActiveStatus { region: Some(region), masters, lags }
}

/// Asks the region with this name for its state, or else the first.
pub(crate) async fn peer_status(
    node: &Arc<Node>,
    name: Option<&str>,
) -> anyhow::Result<ActiveStatus> {
    let own = committed(node).context(NOT_ACTIVE)?;
    let destination = Destination::new(node, &own, peer_named(&own, name)?.id);
    destination.call(ActiveRequest::RegionStatus).await
}

/// Writes the `regions` section of `INFO`.
pub(crate) fn info(node: &Node, own: &Membership, out: &mut String) {
    let MasterReport { status, lags, .. } = master_report(node);
    let stats = &node.regions.stats;
    let mut field = |name: &str, value: &dyn ToString| write_field(out, name, value);
    field("role", &own.phase.name());
    field("name", &own.name);
    field("peer", &own.peer_names());
    field("merge_version", &own.merge_version);
    field("port", &node.live.load().settings.region_port);
    if node.role.load().is_master() && !node.shard_slots().is_empty() {
        field("lag_ms", &status.lag_ms.map_or(UNKNOWN_LAG, |lag| lag as i64));
        field("stable_age_ms", &status.stable_age_ms.map_or(UNKNOWN_LAG, |age| age as i64));
        for (index, PeerLag { name, lag_ms }) in lags.into_iter().enumerate() {
            let lag = lag_ms.map_or(UNKNOWN_LAG, |lag| lag as i64);
            field(&format!("peer{index}"), &format!("name={name},lag_ms={lag}"));
        }
    }
    field("metadata_bytes", &status.metadata_bytes);
    field("conflicts", &status.conflicts);
    field("messages_dropped", &node.regions.active.messages_dropped.load(Ordering::Relaxed));
    field("sent_bytes", &stats.sent_bytes.load(Ordering::Relaxed));
    field("wire_bytes", &stats.wire_bytes.load(Ordering::Relaxed));
    field("slots_copied", &stats.slots_copied.load(Ordering::Relaxed));
    field("slots_copying", &status.copying);
    field("slots_unconfirmed", &node.regions.active.unconfirmed.load(Ordering::Relaxed));
    field("slots_stopped", &status.stopped);
    field("error", &status.error.unwrap_or_default());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_in_an_earlier_group_completes_no_join() {
        let group = |token| Membership::founding(Member::new(token, "east".to_owned(), Vec::new()));
        let has_joined = |reported: &Membership, committed: Membership| {
            let status =
                ActiveMaster { receiving: 9, stable_age_ms: Some(0), ..ActiveMaster::default() };
            let roster = reported.roster().collect();
            let report = MasterReport { status, lags: Vec::new(), roster, blank: 0 };
            let masters = vec![ActiveMaster { slots: 9, ..status_under(&committed, report) }];
            ActiveStatus { region: Some(committed), masters, lags: Vec::new() }.has_joined()
        };
        assert!(has_joined(&group(1), group(1)));
        assert!(!has_joined(&group(1), group(2)));
    }
}
