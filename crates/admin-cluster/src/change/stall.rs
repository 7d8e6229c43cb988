//! Distinguishes a slow operation from a stalled one by the activity that the involved nodes
//! report.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use slotward_admin_client::access::Access;
use slotward_admin_client::client::ClientError;
use slotward_resp::Value;
use slotward_resp::info::field;
use slotward_topology::cluster_nodes::NodeLine;

/// Interval between probes.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout for one probe reply.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// Memory growth that counts as progress, since a single large key advances no counter.
const GROWTH_BYTES: u64 = 8 << 20;
/// A move that restarts more often is stalled, however many keys it copies each time.
const RESTARTS_MAX: u32 = 3;

/// A node's reported activity.
#[derive(Debug, Clone, Copy, Default)]
struct Activity {
    /// Whether it is writing or loading a file, or is in a full sync.
    is_busy: bool,
    /// Keys that its running slot moves have copied.
    keys_moved: i64,
    memory: u64,
    /// Number of times `keys_moved` has decreased during this wait.
    restarts: u32,
}

impl Activity {
    /// Also returns why the node could not store its latest slot move.
    fn query(access: &Access, node: &str) -> Result<(Activity, Option<String>), ClientError> {
        let mut client = access.connect_with_timeout(node, PROBE_TIMEOUT)?;
        let info = client.text(&["INFO"])?;
        // Rejected during loading, and by other servers.
        let moves = client.call(&["CLUSTER", "GETSLOTMIGRATIONS"]).unwrap_or(Value::Null);
        Ok((Activity::of(&info, &moves), last_move_error(&moves).map(str::to_owned)))
    }

    fn of(info: &str, moves: &Value) -> Activity {
        const BUSY: [&str; 4] = [
            "rdb_bgsave_in_progress",
            "aof_rewrite_in_progress",
            "loading",
            "master_sync_in_progress",
        ];
        let mut replicas = (0..).map_while(|index| field(info, &format!("slave{index}")));
        let keys = running_moves(moves).filter_map(|one| entry(one, "keys_done")?.as_integer());
        Activity {
            is_busy: BUSY.iter().any(|name| field(info, name) == Some("1"))
                || replicas.any(|replica| !replica.contains("state=online")),
            keys_moved: keys.sum(),
            memory: field(info, "used_memory").and_then(|text| text.parse().ok()).unwrap_or(0),
            restarts: 0,
        }
    }

    /// Returns whether there was progress since `baseline`, and updates `baseline`.
    fn progressed_since(self, baseline: &mut Activity) -> bool {
        let has_grown = self.memory >= baseline.memory.saturating_add(GROWTH_BYTES);
        let restarts = baseline.restarts + u32::from(self.keys_moved < baseline.keys_moved);
        let has_copied = self.keys_moved > baseline.keys_moved && restarts <= RESTARTS_MAX;
        let memory = if has_grown { self.memory } else { baseline.memory };
        *baseline = Activity { memory, restarts, ..self };
        self.is_busy || has_grown || has_copied
    }
}

/// The unfinished moves in a `CLUSTER GETSLOTMIGRATIONS` reply.
pub(super) fn running_moves(reply: &Value) -> impl Iterator<Item = &Value> {
    reply.as_array().unwrap_or_default().iter().filter(|one| {
        entry(one, "state").is_some_and(|state| {
            !matches!(state.as_str(), Some("success" | "failed" | "cancelled"))
        })
    })
}

/// Why the latest move in a `CLUSTER GETSLOTMIGRATIONS` reply has failed, if the node knows.
fn last_move_error(reply: &Value) -> Option<&str> {
    let ended =
        reply.as_array()?.iter().filter(|one| !running_moves(reply).any(|running| running == *one));
    let latest = ended.max_by_key(|one| entry(one, "create_time").and_then(Value::as_integer))?;
    entry(latest, "message")?.as_str().filter(|text| !text.is_empty())
}

fn entry<'v>(map: &'v Value, name: &str) -> Option<&'v Value> {
    let mut pairs = map.as_array()?.chunks_exact(2);
    pairs.find(|pair| pair[0].as_str() == Some(name)).map(|pair| &pair[1])
}

/// Measures for how long a wait has made no progress.
pub(super) struct StallDetector {
    last_progress: Instant,
    last_probe: Instant,
    baselines: BTreeMap<String, Activity>,
    /// Errors from the last probe.
    pub(super) failures: Vec<String>,
}

impl StallDetector {
    /// Starts tracking a wait.
    pub(super) fn new() -> StallDetector {
        let now = Instant::now();
        StallDetector {
            last_progress: now,
            last_probe: now,
            baselines: BTreeMap::new(),
            failures: Vec::new(),
        }
    }

    /// Probes the nodes if due. Progress means that all of them reply and that one of them or of
    /// their replicas is active.
    pub(super) fn probe(
        &mut self,
        access: &Access,
        lines: &[NodeLine],
        nodes: &dyn Fn(&[NodeLine]) -> Vec<String>,
    ) {
        if self.last_probe.elapsed() < PROBE_INTERVAL {
            return;
        }
        self.failures.clear();
        let mut has_progressed = false;
        let mut move_errors = Vec::new();
        let required = nodes(lines);
        let masters = lines.iter().filter(|line| required.contains(&line.address));
        let replicas =
            masters.flat_map(|line| line.replicas(lines)).filter(|line| !line.has_flag("fail"));
        let replicas = replicas.map(|line| &line.address).filter(|node| !required.contains(node));
        for node in required.iter().chain(replicas) {
            match Activity::query(access, node) {
                Ok((now, move_error)) => {
                    move_errors.extend(
                        move_error
                            .map(|error| format!("the last slot move to {node} failed: {error}")),
                    );
                    has_progressed |=
                        now.progressed_since(self.baselines.entry(node.clone()).or_insert(now))
                }
                Err(error) if required.contains(node) => self.failures.push(error.to_string()),
                Err(_) => {}
            }
        }
        self.last_probe = Instant::now();
        if has_progressed && self.failures.is_empty() {
            self.last_progress = self.last_probe;
        }
        // These may be old, so they explain a stall but do not cause one.
        self.failures.extend(move_errors);
    }

    /// The time from the last progress to the last probe.
    pub(super) fn duration(&self) -> Duration {
        self.last_probe - self.last_progress
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn moves(state: &str, keys: i64) -> Value {
        let bulk = |text: &str| Value::Bulk(text.as_bytes().to_vec());
        let one = vec![bulk("state"), bulk(state), bulk("keys_done"), Value::Integer(keys)];
        Value::Array(vec![Value::Array(one)])
    }

    #[test]
    fn slow_work_is_progress() {
        for (info, moves, want) in [
            ("used_memory:2000\r\nslave0:state=online\r\n", moves("migrating", 5), false),
            ("", moves("cancelled", 9), false),
            ("", moves("migrating", 6), true),
            ("rdb_bgsave_in_progress:1\r\n", moves("migrating", 5), true),
            ("loading:1\r\n", Value::Null, true),
            ("slave0:state=send_bulk\r\n", Value::Null, true),
            ("used_memory:99000000\r\n", Value::Null, true),
        ] {
            let mut baseline = Activity { keys_moved: 5, memory: 1000, ..Activity::default() };
            assert_eq!(
                Activity::of(info, &moves).progressed_since(&mut baseline),
                want,
                "{info} {moves:?}"
            );
        }
    }

    #[test]
    fn restarting_move_counts_as_stalled() {
        let mut baseline = Activity::default();
        let mut attempt = || {
            Activity::default().progressed_since(&mut baseline);
            Activity::of("", &moves("migrating", 9)).progressed_since(&mut baseline)
        };
        assert!((0..=RESTARTS_MAX).all(|_| attempt()));
        assert!(!attempt());
    }
}
