//! `backup --follow`: turns the shards' logs into increments.
//!
//! ```text
//! a follower for each shard ── its log segments ───►┐
//! the monitor ── verified seconds, changed state ──►┴ Queue ──► the uploader
//! ```
//!
//! Any of them can end the chain, by lowering its last second. The others then finish up to that second.

mod follower;
mod monitor;
mod uploader;

use std::collections::{BTreeSet, VecDeque};

use slotward_resp::info::field;

use jiff::Timestamp;
use parking_lot::Mutex;

use super::cut::Cut;
use super::manifest::LogSegment;
use super::state::Kind;
use crate::access::Topology;
pub(super) use follower::Follower;
pub(super) use monitor::{Monitor, request_marks};
pub(super) use uploader::Uploader;

/// Maximum number of bytes buffered in memory while the store is down.
const QUEUE_BYTES_MAX: usize = 512 << 20;

/// A shard's part of an increment.
struct PendingSegment {
    until: i64,
    segment: LogSegment,
    /// The segment's log, unless that is in the store already or has no commands.
    log: Vec<u8>,
}

impl PendingSegment {
    fn memory(&self) -> usize {
        self.log.capacity() + size_of::<PendingSegment>()
    }
}

/// State shared by the threads.
pub(super) struct Queue {
    /// The first increment ends at this second.
    first_end: i64,
    period: i64,
    /// How far the masters' clocks are ahead of ours.
    clock_offset_ms: i64,
    state: Mutex<State>,
}

struct State {
    segments: Vec<VecDeque<PendingSegment>>,
    changes: VecDeque<(i64, Kind, Vec<u8>)>,
    bytes: usize,
    /// Whether each shard's log reports its slots, if known. Version 0.2 logs do not.
    reports_slots: Vec<Option<bool>>,
    topology: Topology,
    /// The replication ids of the followed shards. A node reports only its last two, so the monitor
    /// also needs those that only a follower has seen.
    repl_ids: BTreeSet<String>,
    /// Before this second, the followed shards held all data.
    verified_until: i64,
    /// The second at which the chain ends, and why.
    end_second: i64,
    failure: Option<anyhow::Error>,
}

impl Queue {
    pub(super) fn new(cut: &Cut, topology: &Topology, period: u32) -> Queue {
        let clock_ms = cut.points.iter().map(|point| point.clock_ms).max().unwrap_or_default();
        let state = State {
            segments: cut.points.iter().map(|_| VecDeque::new()).collect(),
            changes: VecDeque::new(),
            bytes: 0,
            reports_slots: vec![None; cut.points.len()],
            topology: topology.clone(),
            repl_ids: cut.points.iter().map(|point| point.repl_id.to_string()).collect(),
            verified_until: clock_ms / 1000,
            end_second: i64::MAX,
            failure: None,
        };
        Queue {
            first_end: clock_ms / 1000 + i64::from(period.max(2)),
            period: period.into(),
            clock_offset_ms: clock_ms - cut.at.as_millisecond() - cut.paused.as_millis() as i64,
            state: Mutex::new(state),
        }
    }

    /// The time by the masters' clocks.
    fn now_ms(&self) -> i64 {
        Timestamp::now().as_millisecond() + self.clock_offset_ms
    }

    fn end_second(&self) -> i64 {
        self.state.lock().end_second
    }

    fn is_ending(&self) -> bool {
        self.end_second() != i64::MAX
    }

    /// Ends the chain at this second, or earlier.
    fn end_at(&self, second: i64, failure: Option<anyhow::Error>) {
        let mut state = self.state.lock();
        if second < state.end_second {
            state.end_second = second;
            state.failure = state.failure.take().or(failure);
        }
    }

    /// Whether the node with this `INFO` continues a followed history. If so, records its current id.
    fn recognize_history(&self, info: &str) -> bool {
        let known = &mut self.state.lock().repl_ids;
        let is_followed = replication_ids(info).any(|id| known.contains(id));
        if is_followed {
            known.extend(replication_ids(info).take(1).map(str::to_owned));
        }
        is_followed
    }

    fn push(&self, shard: usize, segment: PendingSegment) {
        let mut state = self.state.lock();
        state.bytes += segment.memory();
        state.segments[shard].push_back(segment);
    }

    fn check_capacity(&self) -> anyhow::Result<()> {
        anyhow::ensure!(
            self.state.lock().bytes < QUEUE_BYTES_MAX,
            "{} MiB of writes wait for the store",
            QUEUE_BYTES_MAX >> 20
        );
        Ok(())
    }
}

/// The replication ids whose history a node has, the current one first.
fn replication_ids(info: &str) -> impl Iterator<Item = &str> {
    ["master_replid", "master_replid2"].into_iter().filter_map(|name| field(info, name))
}
