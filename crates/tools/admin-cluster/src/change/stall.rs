//! Distinguishes a slow operation from a stalled one by the activity that the involved nodes
//! report.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use slotward_admin_client::access::Access;
use slotward_admin_client::client::ClientError;
use slotward_admin_client::copies::{CopyKind, CopyStatus};
use slotward_resp::Value;
use slotward_resp::info::field;
use slotward_topology::cluster_nodes::NodeLine;

use super::batch::Moves;

/// Interval between probes.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout for one probe reply.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// A change of memory that counts as work: a node is receiving keys, or deleting those that have left.
const MEMORY_STEP_BYTES: u64 = 8 << 20;
/// A copy that restarts more often is stalled, however much it sends each time.
const RESTARTS_MAX: u64 = 3;
/// The longest time for which nodes may be busy while no copy advances. Their work may be unrelated.
const BUSY_MAX: Duration = Duration::from_secs(3600);

/// What a probe shows. Among several nodes, the greatest decides.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Verdict {
    Idle,
    /// There is work that reports no progress.
    Busy,
    /// A copy keeps its nodes busy, but will never end.
    Endless,
    /// A copy has advanced.
    Advanced,
}

/// A node's reported activity.
#[derive(Debug, Clone, Copy, Default)]
struct Activity {
    /// Whether it is writing or loading a file, or is in a full sync.
    is_busy: bool,
    is_falling_behind: bool,
    /// Keys that its running slot moves have copied. Older versions report no bytes.
    keys_moved: i64,
    /// Bytes sent by the slot moves that can finish.
    move_bytes: u64,
    /// Bytes sent by the full syncs that can finish.
    sync_bytes: u64,
    /// Full syncs served since its start.
    sync_count: u64,
    replica_count: u64,
    memory: u64,
}

impl Activity {
    fn of(info: &str, moves: &Moves) -> Activity {
        const BUSY: [&str; 4] = [
            "rdb_bgsave_in_progress",
            "aof_rewrite_in_progress",
            "loading",
            "master_sync_in_progress",
        ];
        let number = |name| field(info, name).and_then(|text| text.parse().ok()).unwrap_or(0);
        let mut replicas = (0..).map_while(|index| field(info, &format!("slave{index}")));
        let copies = awaited_copies(info);
        let sent_bytes = |kind| {
            let gaining = copies.iter().filter(|copy| copy.kind == kind && !copy.falling_behind);
            gaining.map(|copy| copy.sent_bytes).sum()
        };
        Activity {
            is_busy: BUSY.iter().any(|name| field(info, name) == Some("1"))
                || replicas.any(|replica| !replica.contains("state=online")),
            is_falling_behind: copies.iter().any(|copy| copy.falling_behind),
            keys_moved: moves.keys_done(),
            move_bytes: sent_bytes(CopyKind::SlotMove),
            sync_bytes: sent_bytes(CopyKind::FullSync),
            sync_count: number("sync_full"),
            replica_count: number("connected_slaves"),
            memory: number("used_memory"),
        }
    }
}

/// The copies that a change of the cluster can wait for.
fn awaited_copies(info: &str) -> Vec<CopyStatus> {
    let mut copies = CopyStatus::from_info(info);
    copies.retain(|copy| matches!(copy.kind, CopyKind::FullSync | CopyKind::SlotMove));
    copies
}

/// A node's activity during one wait.
struct History {
    last: Activity,
    first_sync_count: u64,
    /// Number of times `keys_moved` has decreased.
    move_restarts: u64,
    /// Only new extremes count, so that memory that goes up and down is no work.
    memory_min: u64,
    memory_max: u64,
}

impl History {
    fn new(first: Activity) -> History {
        History {
            last: first,
            first_sync_count: first.sync_count,
            move_restarts: 0,
            memory_min: first.memory,
            memory_max: first.memory,
        }
    }

    fn repeats_syncs(&self) -> bool {
        let syncs = self.last.sync_count.saturating_sub(self.first_sync_count);
        syncs > self.last.replica_count + RESTARTS_MAX
    }

    fn add(&mut self, now: Activity) -> Verdict {
        let last = std::mem::replace(&mut self.last, now);
        self.move_restarts += u64::from(now.keys_moved < last.keys_moved);
        let has_new_extreme = now.memory >= self.memory_max.saturating_add(MEMORY_STEP_BYTES)
            || now.memory.saturating_add(MEMORY_STEP_BYTES) <= self.memory_min;
        if has_new_extreme {
            self.memory_min = self.memory_min.min(now.memory);
            self.memory_max = self.memory_max.max(now.memory);
        }
        let has_moved = now.keys_moved > last.keys_moved || now.move_bytes > last.move_bytes;
        let has_synced = now.sync_bytes > last.sync_bytes;
        if (has_moved && self.move_restarts <= RESTARTS_MAX)
            || (has_synced && !self.repeats_syncs())
        {
            Verdict::Advanced
        } else if now.is_falling_behind || self.repeats_syncs() {
            Verdict::Endless
        } else if now.is_busy || has_new_extreme {
            Verdict::Busy
        } else {
            Verdict::Idle
        }
    }
}

fn query(access: &Access, node: &str) -> Result<(String, Moves), ClientError> {
    let mut client = access.connect_with_timeout(node, PROBE_TIMEOUT)?;
    let info = client.text(&["INFO"])?;
    // Rejected during loading, and by other servers.
    Ok((info, Moves(client.call(Moves::COMMAND).unwrap_or(Value::Null))))
}

/// Measures for how long a wait has made no progress.
pub(super) struct StallDetector {
    last_progress: Instant,
    last_advance: Instant,
    last_probe: Instant,
    histories: BTreeMap<String, History>,
    /// Errors from the last probe.
    pub(super) failures: Vec<String>,
    /// The copies that the last probe found, for display.
    pub(super) copies: Vec<String>,
}

impl StallDetector {
    /// Starts tracking a wait.
    pub(super) fn new() -> StallDetector {
        let now = Instant::now();
        StallDetector {
            last_progress: now,
            last_advance: now,
            last_probe: now,
            histories: BTreeMap::new(),
            failures: Vec::new(),
            copies: Vec::new(),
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
        self.copies.clear();
        let mut verdict = Verdict::Idle;
        let mut causes = Vec::new();
        let required = nodes(lines);
        let masters = lines.iter().filter(|line| required.contains(&line.address));
        let replicas =
            masters.flat_map(|line| line.replicas(lines)).filter(|line| !line.has_flag("fail"));
        let replicas = replicas.map(|line| &line.address).filter(|node| !required.contains(node));
        for node in required.iter().chain(replicas) {
            match query(access, node) {
                Ok((info, moves)) => {
                    let now = Activity::of(&info, &moves);
                    let history =
                        self.histories.entry(node.clone()).or_insert_with(|| History::new(now));
                    verdict = verdict.max(history.add(now));
                    if history.repeats_syncs() {
                        causes.push(format!("the full syncs from {node} keep starting over"));
                    }
                    if let Some(error) = moves.last_error() {
                        causes.push(format!("the last slot move at {node} failed: {error}"));
                    }
                    self.copies.extend(awaited_copies(&info).iter().map(CopyStatus::to_string));
                }
                Err(error) if required.contains(node) => self.failures.push(error.to_string()),
                Err(_) => {}
            }
        }
        self.last_probe = Instant::now();
        if verdict == Verdict::Advanced {
            self.last_advance = self.last_probe;
        }
        if matches!(verdict, Verdict::Advanced | Verdict::Busy)
            && self.last_advance.elapsed() < BUSY_MAX
            && self.failures.is_empty()
        {
            self.last_progress = self.last_probe;
        }
        // These may be old, so they explain a stall but do not cause one.
        self.failures.extend(causes);
    }

    /// The time from the last progress to the last probe.
    pub(super) fn duration(&self) -> Duration {
        self.last_probe - self.last_progress
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn moves(state: &str, keys: i64) -> Moves {
        let bulk = |text: &str| Value::Bulk(text.as_bytes().to_vec());
        let one = vec![bulk("state"), bulk(state), bulk("keys_done"), Value::Integer(keys)];
        Moves(Value::Array(vec![Value::Array(one)]))
    }

    fn copy(kind: &str, sent_bytes: u64, falling_behind: u8) -> String {
        format!(
            "slotward_copy0:kind={kind},peer=h:1,phase=changes,sent_bytes={sent_bytes},left_bytes=1,\
             spooled_bytes=0,send_rate=1,write_rate=1,seconds_left=-1,falling_behind={falling_behind}\r\n"
        )
    }

    #[test]
    fn slow_work_is_progress() {
        for (info, keys, want) in [
            ("slave0:state=online\r\n", 5, Verdict::Idle),
            ("", 6, Verdict::Advanced),
            ("rdb_bgsave_in_progress:1\r\n", 5, Verdict::Busy),
            ("loading:1\r\n", 5, Verdict::Busy),
            ("slave0:state=send_bulk\r\n", 5, Verdict::Busy),
            ("used_memory:99000000\r\n", 5, Verdict::Busy),
            (&copy("slot-move", 11, 0), 5, Verdict::Advanced),
            (&copy("slot-move", 10, 0), 5, Verdict::Idle),
            (&copy("full-sync", 1, 0), 5, Verdict::Advanced),
            (&copy("backup", 99, 0), 5, Verdict::Idle),
            (&(copy("slot-move", 11, 1) + "loading:1"), 5, Verdict::Endless),
            (&(copy("full-sync", 1, 0) + "sync_full:9"), 5, Verdict::Endless),
        ] {
            let first = Activity { keys_moved: 5, move_bytes: 10, ..Activity::default() };
            let now = Activity::of(info, &moves("migrating", keys));
            assert_eq!(History::new(first).add(now), want, "{info}");
        }
        assert_eq!(Activity::of("", &moves("cancelled", 9)).keys_moved, 0);
    }

    #[test]
    fn memory_that_goes_up_and_down_is_work_only_once() {
        let at = |steps| Activity { memory: steps * MEMORY_STEP_BYTES, ..Activity::default() };
        let mut history = History::new(at(2));
        let verdicts = [3, 1, 3, 1].map(|steps| history.add(at(steps)));
        assert_eq!(verdicts, [Verdict::Busy, Verdict::Busy, Verdict::Idle, Verdict::Idle]);
    }

    #[test]
    fn restarting_move_counts_as_stalled() {
        let mut history = History::new(Activity::default());
        let mut attempt = || {
            history.add(Activity::default());
            history.add(Activity::of("", &moves("migrating", 9))) == Verdict::Advanced
        };
        assert!((0..=RESTARTS_MAX).all(|_| attempt()));
        assert!(!attempt());
    }
}
