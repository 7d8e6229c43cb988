//! The summaries that this node computes for `slotward cluster verify`.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use slotward_verify::{Mark, Response, Summary};

/// A further job cancels the oldest one. A follower's node gets one per source master at a time.
const JOBS_MAX: usize = 4;
/// How long a summary, or a mark for a slow link, is kept for a tool that may have exited.
const TTL: Duration = Duration::from_secs(600);

/// Where a job's thread leaves its summary. The thread stops if this is dropped.
pub type Outcome = Mutex<Option<(Summary, Instant)>>;

/// A mark that the links to the follower region have to pass on.
struct RegionMark {
    /// Increases with each mark.
    number: u64,
    /// The first block of the region log after the mark.
    block: u64,
    text: String,
    added_at: Instant,
}

#[derive(Default)]
struct State {
    jobs: VecDeque<(u64, Arc<Outcome>)>,
    region_marks: VecDeque<RegionMark>,
    region_mark_count: u64,
}

/// The jobs of `slotward cluster verify` on this node.
#[derive(Default)]
pub struct Verification(Mutex<State>);

impl Verification {
    /// Registers a job, whose result is fetched later.
    pub fn add_job(&self, id: u64, outcome: Arc<Outcome>) {
        let jobs = &mut self.0.lock().jobs;
        if jobs.len() == JOBS_MAX {
            jobs.pop_front();
        }
        jobs.push_back((id, outcome));
    }

    /// Returns the state of a job, and forgets it if it is done.
    pub fn fetch(&self, id: u64) -> Response {
        let jobs = &mut self.0.lock().jobs;
        let Some(index) = jobs.iter().position(|(job, _)| *job == id) else {
            return Response::NotStarted;
        };
        let Some((summary, _)) = jobs[index].1.lock().take() else { return Response::Running };
        jobs.remove(index);
        Response::Done(summary)
    }

    /// Call inside a barrier action, so that `block` does not exist yet.
    pub fn add_region_mark(&self, mark: &Mark, block: u64) {
        let mut state = self.0.lock();
        if state.region_marks.len() == JOBS_MAX {
            state.region_marks.pop_front();
        }
        state.region_mark_count += 1;
        let number = state.region_mark_count;
        let mark = RegionMark { number, block, text: mark.to_text(), added_at: Instant::now() };
        state.region_marks.push_back(mark);
    }

    /// The number of the latest mark for the follower region.
    pub fn region_mark_count(&self) -> u64 {
        self.0.lock().region_mark_count
    }

    /// The number and text of the first mark after number `sent` that precedes `block`.
    pub fn next_region_mark(&self, sent: u64, block: u64) -> Option<(u64, String)> {
        let state = self.0.lock();
        let mark =
            state.region_marks.iter().find(|mark| mark.number > sent && mark.block <= block)?;
        Some((mark.number, mark.text.clone()))
    }

    /// Frees what no tool has asked for.
    pub fn tick(&self) {
        let mut state = self.0.lock();
        state.region_marks.retain(|mark| mark.added_at.elapsed() < TTL);
        state.jobs.retain(|(_, outcome)| {
            outcome.lock().as_ref().is_none_or(|(_, done_at)| done_at.elapsed() < TTL)
        });
    }
}
