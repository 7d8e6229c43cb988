//! A drill's results, serialised as is for `--json`.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde::Serialize;
use slotward_admin_cluster::status::TakeoverReport;

use super::Fault;
use super::load::WriterOutcome;

/// Cells in a row of a timeline.
const CELLS_MAX: u128 = 100;
/// Time shown in a timeline before the fault.
const LEAD_IN: Duration = Duration::from_millis(500);

/// One round.
#[derive(Debug, Serialize)]
pub(super) struct RoundReport {
    pub(super) round: u32,
    pub(super) fault: Fault,
    /// Time of the fault, in Unix milliseconds.
    pub(super) fault_at_ms: u64,
    /// The addresses of the targets.
    pub(super) victims: Vec<String>,
    /// The shard that lost its master, if any.
    pub(super) shard: Option<String>,
    /// The affected shard's longest time without an acknowledged write.
    pub(super) outage_ms: u64,
    /// Whether the shard accepted writes again and the targets came back.
    pub(super) recovered: bool,
    /// Time from healing the fault to full recovery.
    pub(super) back_after_ms: Option<u64>,
    /// Duration of a graceful stop. `exit_status` is known only for our own child processes.
    pub(super) stop_ms: Option<u64>,
    pub(super) exit_status: Option<i32>,
    pub(super) shards: Vec<ShardOutcome>,
    /// Acknowledged writes lost on all shards.
    pub(super) lost_acknowledged: u64,
    /// Number of times a reader saw a list shrink.
    pub(super) reads_gone_backwards: u64,
    /// Number of linearizability violations. Without `--insync` a failover may cause some, by
    /// losing writes that were already observed.
    pub(super) contradictions: u64,
    /// Writes sent to a frozen node.
    pub(super) writes_to_the_frozen: u64,
    /// Writes sent to a frozen node that it executed as a master after resuming.
    pub(super) executed_by_the_thawed: u64,
    /// The sentinels' records of this failover.
    pub(super) loss_reports: Vec<Loss>,
    pub(super) events: Vec<Event>,
    /// The duration of one timeline cell. The first starts at `first_cell_ms`.
    pub(super) cell_ms: u64,
    pub(super) first_cell_ms: i64,
    /// Violated guarantees.
    pub(super) problems: Vec<String>,
}

/// The client-side results for one shard.
#[derive(Debug, Serialize)]
pub(super) struct ShardOutcome {
    pub(super) name: String,
    /// Whether the fault targeted this shard's master.
    pub(super) affected: bool,
    pub(super) longest_gap_ms: u64,
    pub(super) acknowledged: u64,
    pub(super) lost_acknowledged: u64,
    /// Unacknowledged writes that took effect.
    pub(super) unanswered_kept: u64,
    pub(super) redirects: u64,
    pub(super) errors: BTreeMap<String, u64>,
    /// One character per cell: `#` acknowledged writes, `+` writes and errors, `x` only errors, `.`
    /// nothing.
    pub(super) timeline: String,
}

/// An event in a round.
#[derive(Debug, Serialize)]
pub(super) struct Event {
    /// Time relative to the fault.
    pub(super) at_ms: i64,
    pub(super) what: String,
}

/// The writes lost in a failover, as recorded by the sentinels.
#[derive(Debug, Clone, Serialize)]
pub(super) struct Loss {
    pub(super) epoch: u64,
    pub(super) from: String,
    pub(super) to: String,
    pub(super) taken: u64,
    pub(super) end: u64,
    pub(super) lost_bytes: u64,
    pub(super) exact: bool,
}

impl From<&TakeoverReport> for Loss {
    fn from(report: &TakeoverReport) -> Loss {
        Loss {
            epoch: report.epoch,
            from: report.from.clone(),
            to: report.to.clone(),
            taken: report.taken,
            end: report.end,
            lost_bytes: report.lost_bytes,
            exact: report.exact,
        }
    }
}

/// The whole drill.
#[derive(Debug, Serialize)]
pub(super) struct Summary {
    pub(super) fault: Fault,
    pub(super) outage_median_ms: u64,
    pub(super) outage_max_ms: u64,
    pub(super) stop_max_ms: Option<u64>,
    pub(super) acknowledged: u64,
    pub(super) lost_acknowledged: u64,
    /// Longest time without a write on unaffected shards.
    pub(super) healthy_gap_max_ms: u64,
    pub(super) healthy_errors: u64,
    pub(super) problems: usize,
    pub(super) rounds: Vec<RoundReport>,
}

impl Summary {
    /// Aggregates the rounds.
    pub(super) fn of(fault: Fault, rounds: Vec<RoundReport>) -> Summary {
        let mut outages: Vec<u64> = rounds.iter().map(|round| round.outage_ms).collect();
        outages.sort_unstable();
        let shards = || rounds.iter().flat_map(|round| round.shards.iter());
        let healthy = || shards().filter(|shard| !shard.affected);
        Summary {
            fault,
            outage_median_ms: outages.get(outages.len() / 2).copied().unwrap_or(0),
            outage_max_ms: outages.last().copied().unwrap_or(0),
            stop_max_ms: rounds.iter().filter_map(|round| round.stop_ms).max(),
            acknowledged: shards().map(|shard| shard.acknowledged).sum(),
            lost_acknowledged: shards().map(|shard| shard.lost_acknowledged).sum(),
            healthy_gap_max_ms: healthy().map(|shard| shard.longest_gap_ms).max().unwrap_or(0),
            healthy_errors: healthy().flat_map(|shard| shard.errors.values()).sum(),
            problems: rounds.iter().map(|round| round.problems.len()).sum(),
            rounds,
        }
    }
}

/// The time range of a round's timelines.
#[derive(Debug, Clone, Copy)]
pub(super) struct Span {
    pub(super) fault_at: Instant,
    pub(super) end: Instant,
    pub(super) cell_duration: Duration,
}

impl Span {
    /// Covers the time from `LEAD_IN` before the fault to `end`, in cells of at least 50 ms.
    pub(super) fn new(fault_at: Instant, end: Instant) -> Span {
        let total_ms = (end.saturating_duration_since(fault_at) + LEAD_IN).as_millis();
        let cells = [50, 100, 200, 500, 1000, 2000, 5000, 10_000];
        let fit = cells.into_iter().find(|cell| total_ms.div_ceil(*cell) <= CELLS_MAX);
        let cell = fit.unwrap_or_else(|| total_ms.div_ceil(CELLS_MAX));
        Span { fault_at, end, cell_duration: Duration::from_millis(cell as u64) }
    }

    /// Start of the first cell, relative to the fault.
    pub(super) fn first_ms(&self) -> i64 {
        -(LEAD_IN.as_millis() as i64)
    }

    fn index(&self, at: Instant) -> Option<usize> {
        let since = (at + LEAD_IN).checked_duration_since(self.fault_at)?;
        let index = (since.as_millis() / self.cell_duration.as_millis()) as usize;
        (at <= self.end).then_some(index)
    }

    fn timeline(&self, outcomes: &[&WriterOutcome]) -> String {
        let count = self.index(self.end).map_or(0, |last| last + 1);
        let mut cells = vec![(false, false); count];
        let cell_of = |at: Instant| self.index(at).filter(|index| *index < count);
        for writer in outcomes {
            let ack_cells = writer.log.acks.iter().filter_map(|(_, at, _)| cell_of(*at));
            ack_cells.for_each(|index| cells[index].0 = true);
            let error_cells = writer.log.error_times.iter().filter_map(|at| cell_of(*at));
            error_cells.for_each(|index| cells[index].1 = true);
        }
        let symbol = |cell: &(bool, bool)| match cell {
            (true, false) => '#',
            (true, true) => '+',
            (false, true) => 'x',
            (false, false) => '.',
        };
        cells.iter().map(symbol).collect()
    }

    /// Aggregates the results of one shard's writers.
    pub(super) fn shard(&self, name: &str, affected: bool, all: &[WriterOutcome]) -> ShardOutcome {
        let writers: Vec<&WriterOutcome> =
            all.iter().filter(|writer| writer.shard == name).collect();
        let mut errors = BTreeMap::new();
        for (kind, count) in writers.iter().flat_map(|writer| &writer.log.error_counts) {
            *errors.entry(kind.clone()).or_default() += count;
        }
        let gap = |writer: &&WriterOutcome| writer.log.longest_gap(self.fault_at, self.end);
        ShardOutcome {
            name: name.to_owned(),
            affected,
            longest_gap_ms: millis(writers.iter().map(gap).max().unwrap_or_default()),
            acknowledged: writers.iter().map(|writer| writer.log.acks.len() as u64).sum(),
            lost_acknowledged: writers.iter().map(|writer| writer.lost_writes).sum(),
            unanswered_kept: writers.iter().map(|writer| writer.unacked_applied).sum(),
            redirects: writers.iter().map(|writer| writer.log.redirects).sum(),
            errors,
            timeline: self.timeline(&writers),
        }
    }
}

/// Converts a duration to whole milliseconds.
pub(super) fn millis(time: Duration) -> u64 {
    time.as_millis() as u64
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::drill::load::WriterLog;

    #[test]
    fn timeline_marks_acks_and_errors() {
        let fault = Instant::now() + Duration::from_secs(10);
        let at = |ms: i64| {
            let offset = Duration::from_millis(ms.unsigned_abs());
            if ms < 0 { fault - offset } else { fault + offset }
        };
        let mut seen = WriterLog { nodes: vec!["a:1".into()], ..WriterLog::default() };
        seen.acks = [-499, -60, 210].map(|ms| (1, at(ms), 0)).into();
        seen.error_times = vec![at(-60), at(10), at(120)];
        let outcomes = WriterOutcome {
            shard: "s".into(),
            log: seen,
            lost_writes: 2,
            unacked_applied: 1,
            non_monotonic_reads: 0,
            violations: 0,
        };
        let span = Span::new(fault, at(299));
        let shard = span.shard("s", true, &[outcomes]);
        assert_eq!(span.cell_duration.as_millis(), 50);
        assert_eq!(shard.timeline, "#.......+.x.x.#.");
        assert_eq!((shard.longest_gap_ms, shard.lost_acknowledged), (270, 2));
    }

    #[test]
    fn a_long_round_has_wider_cells() {
        let now = Instant::now();
        let span = Span::new(now, now + Duration::from_secs(60));
        assert_eq!(span.cell_duration, Duration::from_secs(1));
    }
}
