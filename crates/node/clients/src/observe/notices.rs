//! Log warnings about problems that affect clients, with advice on fixing them.
//!
//! They are derived from existing counters, so they add no per-command cost. Tools depend on the
//! event names.

use std::collections::BTreeMap;

use parking_lot::Mutex;

use super::Observe;
use super::logs::Cost;

/// Minimum interval between repeats of a notice.
const REPEAT_INTERVAL_S: i64 = 60;
/// A replica that lags by more than this is not promoted.
const LAG_BYTES_MAX: u64 = 1 << 20;

/// A cause of rejected commands that an operator can fix.
struct RejectionCause {
    /// The error code.
    kind: &'static str,
    why: &'static str,
    advice: &'static str,
}

const REJECTION_CAUSES: [RejectionCause; 4] = [
    RejectionCause {
        kind: "OOM",
        why: "writes are refused: the memory limit is reached",
        advice: "raise maxmemory, remove keys, or let a cache evict them: maxmemory-policy allkeys-lru",
    },
    RejectionCause {
        kind: "MISCONF",
        why: "writes are refused: they could not be saved to disk",
        advice: "check the disks of the data directory (dir) and of any tier-dir, and their free space; INFO persistence shows what failed",
    },
    RejectionCause {
        kind: "NOREPLICAS",
        why: "writes are refused: too few replicas are available",
        advice: "start the replicas, or lower min-replicas-to-write",
    },
    RejectionCause {
        kind: "CLUSTERDOWN",
        why: "commands are refused: no node currently serves their slots",
        advice: "slotward cluster status shows what is missing, slotward cluster history what happened",
    },
];

/// Rate-limiting state of the notices.
#[derive(Debug, Default)]
pub(crate) struct Notices(Mutex<NoticeState>);

#[derive(Debug, Default)]
struct NoticeState {
    /// Error counts at the last notice, by error code.
    error_counts: BTreeMap<&'static str, u64>,
    /// The ID of the first unreported slow log entry.
    next_slow_id: u64,
    /// When each event was last logged, in Unix seconds.
    logged_at_s: BTreeMap<String, i64>,
}

impl NoticeState {
    /// Whether this event may be logged again.
    fn is_due(&mut self, event: &str, now_s: i64) -> bool {
        // A clock that was set back must not suppress notices indefinitely.
        let is_fresh = |at: &i64| (0..REPEAT_INTERVAL_S).contains(&(now_s - at));
        if self.logged_at_s.get(event).is_some_and(is_fresh) {
            return false;
        }
        self.logged_at_s.insert(event.to_owned(), now_s);
        true
    }
}

impl Observe {
    /// Logs why a client of a group's proxy port was refused.
    pub fn log_proxy_failure(&self, now_s: i64, cause: &str) {
        if self.notices.0.lock().is_due("proxy-failed", now_s) {
            tracing::warn!(event = "proxy-failed", cause, "a proxy port cannot reach the master");
        }
    }

    /// Logs notices for changes since the last call. `errors` counts error replies by code;
    /// `lagging` yields replica addresses and their lag in bytes.
    pub fn log_notices(
        &self,
        now_s: i64,
        errors: &BTreeMap<String, u64>,
        lagging: impl Iterator<Item = (String, u64)>,
    ) {
        let mut state = self.notices.0.lock();
        for RejectionCause { kind, why, advice } in &REJECTION_CAUSES {
            let count = errors.get(*kind).copied().unwrap_or(0);
            let reported = state.error_counts.get(kind).copied().unwrap_or(0);
            if count > reported && state.is_due(kind, now_s) {
                state.error_counts.insert(kind, count);
                let count = count - reported;
                tracing::warn!(event = "refused", error = kind, count, advice, "{why}");
            } else if count < reported {
                // The statistics were reset.
                state.error_counts.insert(kind, count);
            }
        }
        let slow = &self.logs[Cost::Time as usize];
        if let Some((id, micros, command)) = slow.slowest_since(state.next_slow_id)
            && state.is_due("slow-command", now_s)
        {
            let count = id + 1 - state.next_slow_id;
            state.next_slow_id = id + 1;
            let advice = "SLOWLOG GET shows the most recent ones; read large keys incrementally: SCAN, HSCAN, LRANGE";
            tracing::warn!(
                event = "slow-command",
                command,
                micros,
                count,
                advice,
                "a slow command"
            );
        }
        for (replica, behind_bytes) in lagging.filter(|(_, bytes)| *bytes > LAG_BYTES_MAX) {
            if state.is_due(&format!("replica-lags {replica}"), now_s) {
                let advice = "a failover would lose what it lacks: check its disk, CPU and network";
                let event = "replica-lags";
                tracing::warn!(event, replica, behind_bytes, advice, "a replica lags behind");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_notice_is_logged_once_a_minute() {
        let mut state = NoticeState::default();
        let due: Vec<bool> = [0, 59, 60, 10, 11].map(|now| state.is_due("OOM", now)).into();
        assert_eq!(due, [true, false, true, true, false], "also when the clock was set back");
        assert!(state.is_due("MISCONF", 11), "each for itself");
    }
}
