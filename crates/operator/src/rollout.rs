//! The order of a rolling update: broken pods, sentinels, replicas, then masters after a handover.

use slotward_admin::Snapshot;

use crate::inventory::Pod;
use crate::resource::{Component, Updates};

#[derive(Debug)]
pub(crate) enum Step<'p> {
    Replace(&'p Pod),
    HandOver { from: &'p Pod, to: &'p Pod },
    Wait(String),
}

/// Returns an outdated pod that does not work. It is replaced at any time, so that a failed update
/// can be reverted.
pub(crate) fn broken_pod<'p>(pods: &'p [Pod], snapshot: Option<&Snapshot>) -> Option<&'p Pod> {
    pods.iter().filter(|pod| pod.is_outdated && !pod.is_terminating && !pod.is_ready).find(|pod| {
        let is_unhealthy = |snapshot: &Snapshot| {
            !snapshot.is_healthy(&pod.address) && snapshot.has_other_copy(&pod.address)
        };
        !pod.is_running || snapshot.is_some_and(is_unhealthy)
    })
}

/// Returns the next step, or `None` if all pods are up to date. `expected` is the number of pods.
pub(crate) fn next_step<'p>(
    pods: &'p [Pod],
    expected: usize,
    snapshot: &Snapshot,
    updates: Updates,
) -> Option<Step<'p>> {
    let outdated = pods.iter().filter(|pod| pod.is_outdated);
    let next = outdated
        .min_by_key(|pod| (pod.component == Component::Node, snapshot.is_leading(&pod.address)))?;
    let is_master = next.component == Component::Node && snapshot.is_leading(&next.address);
    let successors = snapshot.successors(&next.address);
    let is_pending = |pod: &&Pod| {
        // An in-sync replica may still be waiting for DNS. That matters only for a handover.
        let needs_readiness =
            pod.component == Component::Sentinel || (is_master && successors.is_empty());
        pod.is_terminating
            || !pod.is_running
            || !snapshot.is_healthy(&pod.address)
            || (needs_readiness && !pod.is_ready)
    };
    let pending = pods.iter().find(is_pending).map(|pod| format!("{} is not ready", pod.name()));
    let missing = (pods.len() < expected).then(|| "a pod is missing".to_owned());
    if let Some(why) = pending.or(missing).or_else(|| snapshot.stop_obstacle(&next.address)) {
        return Some(Step::Wait(why));
    }
    if next.is_losing_volume && !snapshot.has_other_copy(&next.address) {
        return Some(Step::Wait(format!(
            "{} has the only copy of its data, and its claim is being deleted",
            next.name()
        )));
    }
    if is_master && updates == Updates::PauseBeforeMasters {
        return Some(Step::Wait("paused before the masters: set updates to automatic".to_owned()));
    }
    Some(match pods.iter().find(|pod| pod.is_ready && successors.contains(&pod.address)) {
        Some(to) => Step::HandOver { from: next, to },
        None if successors.is_empty() => Step::Replace(next),
        None => Step::Wait(format!("no replica of {} is ready", next.name())),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Outdated pods: the master `m`, its replica `r`, and the sentinel `s`.
    fn cluster(replica_state: &str) -> (Vec<Pod>, Snapshot) {
        let node = |address, role, state| {
            json!({
                "id": address, "address": address, "role": role, "state": state, "link": "up",
                "serving": true, "lease_ms_left": 0, "promotable": true,
            })
        };
        let members = [node("m:1", "master", "online"), node("r:1", "replica", replica_state)];
        let status = json!({
            "leader": "s:1", "term": 1, "version": 1, "slots_assigned": 0, "unassigned": [],
            "sentinels": [{"address": "s:1", "down": false}],
            "shards": [{"name": "g", "state": "ok", "epoch": 1, "slots": [], "members": members}],
        });
        let pods = ["m", "r", "s"].map(|name| Pod {
            component: if name == "s" { Component::Sentinel } else { Component::Node },
            address: format!("{name}:1"),
            is_running: true,
            is_ready: true,
            is_terminating: false,
            is_outdated: true,
            is_losing_volume: false,
            object: json!({"metadata": {"name": name}}),
        });
        (pods.to_vec(), Snapshot::from_json(status).unwrap())
    }

    fn step(pods: &[Pod], snapshot: &Snapshot) -> String {
        match next_step(pods, 3, snapshot, Updates::Automatic).unwrap() {
            Step::Replace(pod) => format!("replace {}", pod.name()),
            Step::HandOver { to, .. } => format!("promote {}", to.name()),
            Step::Wait(why) => why,
        }
    }

    #[test]
    fn a_master_goes_last_and_only_to_a_ready_replica() {
        let (mut pods, snapshot) = cluster("online");
        assert_eq!(step(&pods, &snapshot), "replace s");
        assert_eq!(step(&pods[..2], &snapshot), "a pod is missing");
        pods[2].is_outdated = false;
        assert_eq!(step(&pods, &snapshot), "replace r");
        (pods[1].is_outdated, pods[1].is_ready) = (false, false);
        assert_eq!(step(&pods, &snapshot), "no replica of m is ready");
        pods[1].is_ready = true;
        assert_eq!(step(&pods, &snapshot), "promote r");
    }

    #[test]
    fn a_broken_pod_is_replaced_once_and_blocks_the_others() {
        let (mut pods, snapshot) = cluster("failed");
        pods[1].is_ready = false;
        assert_eq!(broken_pod(&pods, Some(&snapshot)).map(Pod::name), Some("r"));
        pods[1].is_outdated = false;
        assert!(broken_pod(&pods, Some(&snapshot)).is_none());
        assert_eq!(step(&pods, &snapshot), "r is not ready");
    }
}
