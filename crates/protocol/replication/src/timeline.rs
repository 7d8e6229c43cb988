//! When the log reached which offset, to express a replica's lag as a time.

use std::collections::VecDeque;

use slotward_types::{Millis, ReplOffset};

const SAMPLE_INTERVAL: Millis = Millis(20);
/// Further samples are skipped while a replica acknowledges nothing.
const SAMPLES_MAX: usize = 4096;

/// Samples of the log's end that a replica has not reached yet, oldest first.
#[derive(Debug, Default)]
pub struct Timeline {
    samples: VecDeque<(Millis, ReplOffset)>,
}

impl Timeline {
    /// Records the end of the log.
    pub fn record(&mut self, now: Millis, end: ReplOffset) {
        let is_due = self.samples.back().is_none_or(|(at, _)| now.since(*at) >= SAMPLE_INTERVAL);
        if is_due && self.samples.len() < SAMPLES_MAX {
            self.samples.push_back((now, end));
        }
    }

    /// Drops the samples up to an acknowledged offset, and returns the time of the last of them. The
    /// replica has everything that was written until then.
    pub fn advance(&mut self, acked: ReplOffset) -> Option<Millis> {
        let reached = self.samples.partition_point(|(_, end)| *end <= acked);
        self.samples.drain(..reached).next_back().map(|(at, _)| at)
    }

    /// The minimum age of the oldest write that is not acknowledged.
    pub fn lag(&self, now: Millis) -> Millis {
        self.samples.front().map_or(Millis(0), |(at, _)| now.since(*at))
    }
}
