//! Liveness, readiness and role checks, for supervisors and load balancers.
//!
//! Readiness requires neither full slot coverage nor a caught-up replica. Otherwise one lost shard
//! would take all others out of service.

use std::sync::atomic::Ordering;

use slotward_cluster::control;
use slotward_engine::Node;
use slotward_http::Status;
use slotward_types::Millis;

pub(super) const INDEXING: &str = "building search indexes";

/// The result of a health check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct CheckResult {
    pub(super) status: Status,
    /// A human-readable reason.
    pub(super) reason: String,
}

impl CheckResult {
    /// A passing result.
    pub(super) fn pass(reason: impl Into<String>) -> CheckResult {
        CheckResult { status: Status::OK, reason: reason.into() }
    }

    /// Fails the check if a worker is stuck.
    pub(super) fn fail_if_stuck(self, node: &Node) -> CheckResult {
        if node.process.stalls.is_stuck() { CheckResult::fail("a worker is stuck") } else { self }
    }

    /// A failing result.
    pub(super) fn fail(reason: impl Into<String>) -> CheckResult {
        CheckResult { status: Status::SERVICE_UNAVAILABLE, reason: reason.into() }
    }
}

/// The node state that health checks depend on.
#[derive(Debug, Clone)]
pub(super) struct HealthState {
    /// Loading progress in percent, while loading.
    loading_percent: Option<f64>,
    /// Whether the node is managed by sentinels but in no shard.
    unassigned: bool,
    /// Whether the indexes of the loaded data are being built.
    indexing: bool,
    /// Whether the node has a proxy port and is shutting down.
    draining: bool,
    /// Whether the node is a master.
    master: bool,
    /// Whether the node holds a valid lease.
    has_lease: bool,
    /// Whether the replication link is up.
    link_up: bool,
    /// An upper bound on data staleness; `None` before the first sync.
    staleness: Option<Millis>,
}

/// Samples the node's current state.
pub(super) fn sample(node: &Node) -> HealthState {
    let role = node.role.load();
    let map = node.cluster.slot_map.load();
    let shard = map.me().and_then(|me| map.topology().shard_of(me));
    HealthState {
        loading_percent: node
            .persistence
            .loading
            .is_active()
            .then(|| node.persistence.loading.current().fraction_done() * 100.0),
        unassigned: role.is_managed() && shard.is_none(),
        indexing: node.search.is_rebuilding() && node.is_indexing(),
        draining: node.process.shutdown.is_requested()
            && !node.network.proxy.accept_loops.lock().is_empty(),
        master: role.is_master(),
        has_lease: node.role.holds_lease(role),
        link_up: node.replication.is_link_up(),
        staleness: node.replication.data_age(),
    }
}

/// Checks whether the node is ready for clients.
pub(super) fn ready(node: &Node) -> CheckResult {
    let result = sample(node).ready();
    // The topology still lists the previous run of a node whose registration is refused. If that
    // counted, a rolling update would go on to take down the other nodes.
    let is_unregistered =
        control::has_sentinels(node) && !node.cluster.is_registered.load(Ordering::Relaxed);
    match &*node.cluster.registration_error.lock() {
        Some(cause) if is_unregistered => CheckResult::fail(cause.clone()),
        None if is_unregistered && result.status == Status::OK => {
            CheckResult::fail("not registered with the sentinels yet")
        }
        _ => result,
    }
}

impl HealthState {
    fn ready(&self) -> CheckResult {
        if let Some(percent) = self.loading_percent {
            return CheckResult::fail(format!("loading data: {percent:.0} %"));
        }
        match self {
            HealthState { draining: true, .. } => CheckResult::fail("shutting down"),
            HealthState { unassigned: true, .. } => CheckResult::fail("in no shard yet"),
            HealthState { master: false, staleness: None, .. } => {
                CheckResult::fail("the initial sync with the master has not finished")
            }
            HealthState { indexing: true, .. } => CheckResult::fail(INDEXING),
            _ => CheckResult::pass("ready"),
        }
    }

    /// Checks whether the node accepts writes.
    pub(super) fn master(&self) -> CheckResult {
        match self {
            HealthState { master: false, .. } => CheckResult::fail("not a master"),
            HealthState { loading_percent: Some(_), .. } => {
                CheckResult::fail("a master that is loading data")
            }
            HealthState { has_lease: false, .. } => CheckResult::fail("a master without a lease"),
            _ => CheckResult::pass("master"),
        }
    }

    /// Checks whether the node can serve replica reads. `lag` is the maximum staleness.
    pub(super) fn replica(&self, lag: Option<&str>) -> CheckResult {
        let Some(limit_ms) = lag.map_or(Some(u64::MAX), parse_millis) else {
            let reason = "lag must be a duration: 500ms, 2s, 1m";
            return CheckResult { status: Status::BAD_REQUEST, reason: reason.to_owned() };
        };
        match self {
            HealthState { master: true, .. } => CheckResult::fail("not a replica"),
            HealthState { loading_percent: Some(_), .. } => {
                CheckResult::fail("a replica that is loading data")
            }
            HealthState { link_up: false, .. } => {
                CheckResult::fail("a replica without a link to its master")
            }
            HealthState { staleness: Some(Millis(age_ms)), .. } if *age_ms > limit_ms => {
                CheckResult::fail(format!("a replica with data that may be {age_ms} ms old"))
            }
            HealthState { indexing: true, .. } => CheckResult::fail(INDEXING),
            _ => CheckResult::pass("replica"),
        }
    }
}

fn parse_millis(text: &str) -> Option<u64> {
    let digits = text.trim_end_matches(|ch: char| ch.is_ascii_alphabetic());
    let factor = match &text[digits.len()..] {
        "ms" => 1,
        "s" => 1000,
        "m" => 60_000,
        _ => return None,
    };
    digits.parse::<u64>().ok()?.checked_mul(factor)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MASTER: HealthState = HealthState {
        loading_percent: None,
        unassigned: false,
        indexing: false,
        draining: false,
        master: true,
        has_lease: true,
        link_up: false,
        staleness: None,
    };
    const REPLICA: HealthState =
        HealthState { master: false, link_up: true, staleness: Some(Millis(700)), ..MASTER };

    #[test]
    fn check_results_for_each_state() {
        let loading_percent = Some(45.0);
        for (reason, condition, want) in [
            ("a master", MASTER, [200, 200, 503]),
            ("that lost its lease", HealthState { has_lease: false, ..MASTER }, [200, 503, 503]),
            ("that loads", HealthState { loading_percent, ..MASTER }, [503, 503, 503]),
            ("a replica", REPLICA, [200, 503, 200]),
            ("whose master is gone", HealthState { link_up: false, ..REPLICA }, [200, 503, 503]),
            (
                "that is new",
                HealthState { link_up: false, staleness: None, ..REPLICA },
                [503, 503, 503],
            ),
            (
                "that is not in a shard",
                HealthState { unassigned: true, link_up: false, staleness: None, ..REPLICA },
                [503, 503, 503],
            ),
        ] {
            let verdicts = [condition.ready(), condition.master(), condition.replica(None)];
            assert_eq!(verdicts.map(|verdict| verdict.status.as_u16()), want, "{reason}");
        }
    }

    #[test]
    fn stale_replica_fails_lag_check() {
        for (lag, want) in [
            ("1s", 200),
            ("700ms", 200),
            ("699ms", 503),
            ("0s", 503),
            ("1mb", 400),
            ("1", 400),
            ("", 400),
            ("-1s", 400),
            ("99999999999999999999s", 400),
            ("1é", 400),
        ] {
            assert_eq!(REPLICA.replica(Some(lag)).status.as_u16(), want, "{lag}");
        }
    }
}
