//! Liveness, readiness and role checks, for supervisors and load balancers.
//!
//! Readiness requires neither full slot coverage nor a caught-up replica. Otherwise one lost shard
//! would take all others out of service.

use slotward_http::Status;
use slotward_types::Millis;

use crate::node::Node;

/// The result of a health check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Verdict {
    pub(super) status: Status,
    /// A human-readable reason.
    pub(super) why: String,
}

impl Verdict {
    /// A passing result.
    pub(super) fn well(why: impl Into<String>) -> Verdict {
        Verdict { status: Status::OK, why: why.into() }
    }

    /// Fails the check if a worker is stuck.
    pub(super) fn unless_stuck(self, node: &Node) -> Verdict {
        if node.stalls.is_stuck() { Verdict::not("a worker is stuck") } else { self }
    }

    fn not(why: impl Into<String>) -> Verdict {
        Verdict { status: Status::SERVICE_UNAVAILABLE, why: why.into() }
    }
}

/// The node state that health checks depend on.
#[derive(Debug, Clone)]
pub(super) struct Condition {
    /// Loading progress in percent, while loading.
    loading: Option<f64>,
    /// Whether the node is managed by sentinels but in no shard.
    homeless: bool,
    /// Whether the node is a master.
    master: bool,
    /// Whether it holds a valid lease.
    leased: bool,
    /// Whether its replication link is up.
    linked: bool,
    /// An upper bound on its data's staleness; `None` before the first sync.
    age: Option<Millis>,
}

/// Samples the node's current state.
pub(super) fn of(node: &Node) -> Condition {
    let (word, map) = (node.role.load(), node.slot_map.load());
    let shard = map.me().and_then(|me| map.topology().shard_of(me));
    Condition {
        loading: node.loading.is_active().then(|| node.loading.now().share() * 100.0),
        homeless: word.is_managed() && shard.is_none(),
        master: word.is_master(),
        leased: node.role.holds_lease(word),
        linked: node.replication.is_in_sync(),
        age: node.replication.age(),
    }
}

impl Condition {
    /// Whether clients may be sent here.
    pub(super) fn ready(&self) -> Verdict {
        if let Some(percent) = self.loading {
            return Verdict::not(format!("loading data: {percent:.0} %"));
        }
        match self {
            Condition { homeless: true, .. } => Verdict::not("in no shard yet"),
            Condition { master: false, age: None, .. } => {
                Verdict::not("the initial sync with the master has not finished")
            }
            _ => Verdict::well("ready"),
        }
    }

    /// Whether writes may be sent here.
    pub(super) fn master(&self) -> Verdict {
        match self {
            Condition { master: false, .. } => Verdict::not("not a master"),
            Condition { loading: Some(_), .. } => Verdict::not("a master that is loading data"),
            Condition { leased: false, .. } => Verdict::not("a master without a lease"),
            _ => Verdict::well("master"),
        }
    }

    /// Whether replica reads may be sent here. `lag` is the maximum staleness.
    pub(super) fn replica(&self, lag: Option<&str>) -> Verdict {
        let Some(limit_ms) = lag.map_or(Some(u64::MAX), milliseconds) else {
            let why = "lag must be a duration: 500ms, 2s, 1m";
            return Verdict { status: Status::BAD_REQUEST, why: why.to_owned() };
        };
        match self {
            Condition { master: true, .. } => Verdict::not("not a replica"),
            Condition { loading: Some(_), .. } => Verdict::not("a replica that is loading data"),
            Condition { linked: false, .. } => {
                Verdict::not("a replica without a link to its master")
            }
            Condition { age: Some(Millis(age_ms)), .. } if *age_ms > limit_ms => {
                Verdict::not(format!("a replica with data that may be {age_ms} ms old"))
            }
            _ => Verdict::well("replica"),
        }
    }
}

fn milliseconds(text: &str) -> Option<u64> {
    let digits = text.trim_end_matches(|letter: char| letter.is_ascii_alphabetic());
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

    const MASTER: Condition = Condition {
        loading: None,
        homeless: false,
        master: true,
        leased: true,
        linked: false,
        age: None,
    };
    const REPLICA: Condition =
        Condition { master: false, linked: true, age: Some(Millis(700)), ..MASTER };

    #[test]
    fn what_is_said_in_each_condition() {
        let loading = Some(45.0);
        for (why, condition, want) in [
            ("a master", MASTER, [200, 200, 503]),
            ("that lost its lease", Condition { leased: false, ..MASTER }, [200, 503, 503]),
            ("that loads", Condition { loading, ..MASTER }, [503, 503, 503]),
            ("a replica", REPLICA, [200, 503, 200]),
            ("whose master is gone", Condition { linked: false, ..REPLICA }, [200, 503, 503]),
            ("that is new", Condition { linked: false, age: None, ..REPLICA }, [503, 503, 503]),
            (
                "that nobody has placed",
                Condition { homeless: true, linked: false, age: None, ..REPLICA },
                [503, 503, 503],
            ),
        ] {
            let said = [condition.ready(), condition.master(), condition.replica(None)];
            assert_eq!(said.map(|verdict| verdict.status.as_u16()), want, "{why}");
        }
    }

    #[test]
    fn a_replica_may_be_too_old() {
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
