//! `backup --follow`: turns the shards' logs into increments.
//!
//! ```text
//! a follower for each shard ── pieces of its log ──►┐
//! the monitor ── verified seconds, changed state ──►┴ Queue ──► the uploader
//! ```
//!
//! Any of them can end the chain, by lowering its last second. The others then finish up to that second.

mod follower;
mod monitor;
mod uploader;

use std::collections::VecDeque;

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
    /// Its log, unless that is in the store already or has no commands.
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
    first: i64,
    period: i64,
    /// How far the masters' clocks are ahead of ours.
    clock_offset_ms: i64,
    state: Mutex<State>,
}

struct State {
    pieces: Vec<VecDeque<PendingSegment>>,
    changes: VecDeque<(i64, Kind, Vec<u8>)>,
    bytes: usize,
    /// Whether each shard's log reports its slots, once that is known. Those of version 0.2 do not.
    claiming: Vec<Option<bool>>,
    topology: Topology,
    /// Before this second, the followed shards held all data.
    verified: i64,
    /// The second at which the chain ends, and why.
    last: i64,
    failure: Option<anyhow::Error>,
}

impl Queue {
    pub(super) fn new(cut: &Cut, topology: &Topology, period: u32) -> Queue {
        let clock_ms = cut.points.iter().map(|point| point.clock_ms).max().unwrap_or_default();
        let state = State {
            pieces: cut.points.iter().map(|_| VecDeque::new()).collect(),
            changes: VecDeque::new(),
            bytes: 0,
            claiming: vec![None; cut.points.len()],
            topology: topology.clone(),
            verified: clock_ms / 1000,
            last: i64::MAX,
            failure: None,
        };
        Queue {
            first: clock_ms / 1000 + i64::from(period.max(2)),
            period: period.into(),
            clock_offset_ms: clock_ms - cut.at.as_millisecond() - cut.paused.as_millis() as i64,
            state: Mutex::new(state),
        }
    }

    /// The time by the masters' clocks.
    fn now_ms(&self) -> i64 {
        Timestamp::now().as_millisecond() + self.clock_offset_ms
    }

    fn last(&self) -> i64 {
        self.state.lock().last
    }

    fn is_ending(&self) -> bool {
        self.last() != i64::MAX
    }

    /// Ends the chain at this second, or earlier.
    fn end_at(&self, second: i64, failure: Option<anyhow::Error>) {
        let mut state = self.state.lock();
        if second < state.last {
            state.last = second;
            state.failure = state.failure.take().or(failure);
        }
    }

    fn push(&self, shard: usize, piece: PendingSegment) {
        let mut state = self.state.lock();
        state.bytes += piece.memory();
        state.pieces[shard].push_back(piece);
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
