//! `backup --follow`: turns the shards' logs into increments.
//!
//! ```text
//! a follower for each shard ── its log segments ───►┐
//! the monitor ── verified seconds, changed state ──►┴ Queue ──► the uploader
//! ```
//!
//! Any of them can end the chain, by lowering its last second. The others then finish up to that second.
//!
//! A master is added to the chain while it has no slots, and is retired once other shards have all of
//! its slots. Either way, each slot's writes are always in the log of a followed shard.

mod follower;
mod monitor;
mod uploader;

use std::collections::{BTreeMap, VecDeque};

use slotward_resp::info::field;

use jiff::Timestamp;
use parking_lot::Mutex;
use slotward_admin_client::access::Topology;

use super::cut::Cut;
use super::manifest::{LogSegment, ShardCopy};
use super::ownership::Claim;
use super::state::Kind;
pub(super) use follower::Follower;
pub(super) use monitor::{Monitor, request_marks};
pub(super) use uploader::Uploader;

/// Maximum number of bytes buffered in memory while the store is down.
const QUEUE_BYTES_MAX: usize = 512 << 20;
/// A follower whose segment ended longer ago is reading a backlog.
const BACKLOG_AGE_S: i64 = 5;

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
    /// The second of the cut.
    start: i64,
    /// The first increment ends at this second.
    first_end: i64,
    period: i64,
    /// How far the masters' clocks are ahead of ours.
    clock_offset_ms: i64,
    state: Mutex<State>,
}

/// A shard of the chain.
#[derive(Default)]
struct FollowedShard {
    segments: VecDeque<PendingSegment>,
    /// The number of the first increment that has it.
    first_number: u32,
    /// For a shard that was added after the cut: its snapshot, until that increment is taken.
    new_copy: Option<ShardCopy>,
    /// Whether its log reports its slots, if known. Version 0.2 logs do not.
    reports_slots: Option<bool>,
    /// The last second at which the monitor saw it with slots.
    had_slots_at: i64,
    /// Whether the monitor's last poll found no master with its history.
    is_gone: bool,
    /// Once it is retired: the empty segment that stands for it in each increment.
    placeholder: Option<LogSegment>,
}

struct State {
    shards: Vec<FollowedShard>,
    /// The number of the next increment.
    next_number: u32,
    /// The claims of all shards since the cut.
    claims: Vec<Claim>,
    changes: VecDeque<(i64, Kind, Vec<u8>)>,
    bytes: usize,
    /// Whether the uploader is writing an increment.
    is_uploading: bool,
    topology: Topology,
    /// The replication ids of the followed shards, with their indexes. A node reports only its last
    /// two, so the monitor also needs those that only a follower has seen.
    repl_ids: BTreeMap<String, usize>,
    /// Before this second, the followed shards held all data.
    verified_until: i64,
    /// The second at which the chain ends, and why.
    end_second: i64,
    failure: Option<anyhow::Error>,
}

impl Queue {
    pub(super) fn new(cut: &Cut, topology: &Topology, period: u32) -> Queue {
        let clock_ms = cut.points.iter().map(|point| point.clock_ms).max().unwrap_or_default();
        let shard = |_| FollowedShard { first_number: 1, ..FollowedShard::default() };
        let state = State {
            shards: cut.points.iter().map(shard).collect(),
            next_number: 1,
            claims: Vec::new(),
            changes: VecDeque::new(),
            bytes: 0,
            is_uploading: false,
            topology: topology.clone(),
            repl_ids: cut.points.iter().map(|point| point.repl_id.to_string()).zip(0..).collect(),
            verified_until: clock_ms / 1000,
            end_second: i64::MAX,
            failure: None,
        };
        Queue {
            start: clock_ms / 1000,
            first_end: clock_ms / 1000 + i64::from(period.max(2)),
            period: period.into(),
            clock_offset_ms: clock_ms - cut.at.as_millisecond() - cut.elapsed.as_millis() as i64,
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

    /// The second at which this increment ends. For 0, that of the cut.
    fn end_of(&self, number: u32) -> i64 {
        if number == 0 { self.start } else { self.first_end + i64::from(number - 1) * self.period }
    }

    /// Adds a shard without slots, starting with the first increment that ends after its copy. Returns
    /// its index.
    pub(super) fn add_shard(&self, copy: ShardCopy) -> usize {
        let mut state = self.state.lock();
        // An increment lists the first shards, without holes.
        let mut first_number =
            state.shards.iter().map(|it| it.first_number).fold(state.next_number, u32::max);
        while self.end_of(first_number) <= copy.clock_ms.div_euclid(1000) {
            first_number += 1;
        }
        let index = state.shards.len();
        state.repl_ids.insert(copy.history.clone(), index);
        state.shards.push(FollowedShard {
            first_number,
            new_copy: Some(copy),
            reports_slots: Some(true),
            ..FollowedShard::default()
        });
        index
    }

    /// The followed shard whose history the node with this `INFO` continues. Records its current id.
    fn recognize_history(&self, info: &str) -> Option<usize> {
        let known = &mut self.state.lock().repl_ids;
        let index = replication_ids(info).find_map(|id| known.get(id).copied())?;
        known.extend(replication_ids(info).take(1).map(|id| (id.to_owned(), index)));
        Some(index)
    }

    /// Whether a follower should write the log of the segment that ends at `until` to the store itself.
    fn is_crowded(&self, until: i64) -> bool {
        let state = self.state.lock();
        is_crowded(state.bytes, state.is_uploading, self.now_ms() / 1000 - until)
    }

    fn push(&self, shard: usize, segment: PendingSegment) {
        let mut state = self.state.lock();
        state.bytes += segment.memory();
        state.shards[shard].segments.push_back(segment);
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

/// The queue is meant for outages of the store. It must not fill up while the uploader waits for
/// another shard's snapshot or log, nor with the backlog of a long snapshot, which can stay on the node.
fn is_crowded(queued_bytes: usize, is_uploading: bool, segment_age_s: i64) -> bool {
    queued_bytes > QUEUE_BYTES_MAX / 4 && (!is_uploading || segment_age_s > BACKLOG_AGE_S)
}

/// The replication ids whose history a node has, the current one first.
fn replication_ids(info: &str) -> impl Iterator<Item = &str> {
    ["master_replid", "master_replid2"].into_iter().filter_map(|name| field(info, name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_outage_fills_the_queue() {
        let half = QUEUE_BYTES_MAX / 2;
        assert!(is_crowded(half, false, 0), "another shard is still copying");
        assert!(is_crowded(half, true, 600), "the backlog of a snapshot");
        assert!(!is_crowded(half, true, 0), "the store does not answer");
        assert!(!is_crowded(0, false, 600));
    }
}
