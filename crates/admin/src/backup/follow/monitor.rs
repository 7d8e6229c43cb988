//! Once a second: requests time marks from the masters, checks that every shard with data is
//! followed, and polls for changes to state that the logs do not carry.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{anyhow, ensure};

use super::Queue;
use crate::access::{Access, Topology};
use crate::backup::cut::Cut;
use crate::backup::pool::Pool;
use crate::backup::state::State;
use crate::client::{Client, ClientError};

/// Masters emit marks for a minute after a request. After this long without one, a mark may be
/// missing.
const MARKS_TIMEOUT: Duration = Duration::from_secs(50);
const WARN_AFTER: Duration = Duration::from_secs(10);
/// State is read this long before a second begins, so that a restore to that second has it.
const STATE_LEAD_MS: i64 = 100;

/// Requests per-second time marks in a master's log. Returns the master's current second.
pub(in crate::backup) fn request_marks(client: &mut Client) -> Result<i64, ClientError> {
    Ok(client.call(&["SLOTWARD", "TIMES", "60"])?.as_integer().unwrap_or_default())
}

/// The chain cannot cover the cluster any more.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct CoverageLost(String);

pub(in crate::backup) struct Monitor<'a> {
    pool: Pool<'a>,
    state: State,
    slots: Vec<Vec<(u16, u16)>>,
}

impl<'a> Monitor<'a> {
    pub(in crate::backup) fn new(access: &'a Access, cut: &Cut, state: State) -> Monitor<'a> {
        let slots = cut.claims.iter().map(|claim| claim.owned.ranges().to_vec()).collect();
        Monitor { pool: Pool::new(access), state, slots }
    }

    pub(in crate::backup) fn run(mut self, queue: &Queue, cancelled: &AtomicBool) {
        let mut last_success = Instant::now();
        let mut warned = None;
        let wait_until = |ms: i64| {
            thread::sleep(Duration::from_millis((ms - queue.now_ms()).clamp(0, 1000) as u64))
        };
        while !cancelled.load(Ordering::Relaxed) {
            let second_ms = (queue.now_ms() / 1000 + 1) * 1000;
            wait_until(second_ms - STATE_LEAD_MS);
            let polled = self.poll_state(queue);
            wait_until(second_ms + 5);
            let outcome = self.verify(queue).and_then(|second| polled.map(|()| second));
            let is_late = last_success.elapsed() > MARKS_TIMEOUT;
            let error = match outcome {
                Ok(_) if is_late => anyhow!("the masters may not have marked every second"),
                Ok(second) => {
                    (queue.state.lock().verified_until, last_success) = (second, Instant::now());
                    if second > queue.end_second() { return } else { continue }
                }
                Err(error) if is_late || error.is::<CoverageLost>() || queue.is_ending() => error,
                Err(error) => {
                    if last_success.elapsed() > WARN_AFTER
                        && warned.replace(last_success) != Some(last_success)
                    {
                        crate::backup::warn(&format!("{error:#}; retrying"));
                    }
                    continue;
                }
            };
            let verified = queue.state.lock().verified_until;
            return queue.end_at(verified, Some(error));
        }
    }

    fn poll_state(&mut self, queue: &Queue) -> anyhow::Result<()> {
        let master = queue.state.lock().topology.shards[0].master.clone();
        for (kind, known) in &mut self.state {
            let content = self.pool.with(&master, |client| kind.fetch(client))?;
            if content != *known {
                known.clone_from(&content);
                let mut state = queue.state.lock();
                state.bytes += content.len();
                state.changes.push_back((queue.now_ms() / 1000, *kind, content));
            }
        }
        Ok(())
    }

    /// Returns a second before which the followed shards held all data.
    fn verify(&mut self, queue: &Queue) -> anyhow::Result<i64> {
        let topology = self.pool.topology()?;
        queue.state.lock().topology = topology.clone();
        let mut second = i64::MAX;
        let mut followed = 0;
        let mut failure = Ok(());
        for shard in &topology.shards {
            match self.verify_master(queue, &shard.master, !shard.slots.is_empty()) {
                Ok(Some(at)) => (second, followed) = (second.min(at), followed + 1),
                Ok(None) => {}
                Err(error) if error.is::<CoverageLost>() => return Err(error),
                Err(_) if shard.slots.is_empty() => {}
                Err(error) => failure = Err(error),
            }
        }
        failure?;
        ensure!(
            followed >= self.slots.len(),
            CoverageLost("a master has left the cluster".to_owned())
        );
        if !self.has_same_slots(&topology) {
            let claiming = &queue.state.lock().reports_slots;
            let why = "slots have moved, and a shard's log does not report its slots";
            ensure!(!claiming.contains(&Some(false)), CoverageLost(why.to_owned()));
            // A follower that still copies its snapshot has seen no mark yet, so this is retried.
            ensure!(!claiming.contains(&None), why);
        }
        Ok(second)
    }

    /// Returns the master's current second, or `None` if it is not followed.
    fn verify_master(
        &mut self,
        queue: &Queue,
        master: &str,
        has_slots: bool,
    ) -> anyhow::Result<Option<i64>> {
        let info =
            self.pool.with(master, |client| client.text(&["INFO", "replication", "keyspace"]))?;
        if queue.recognize_history(&info) {
            return Ok(Some(self.pool.with(master, request_marks)?));
        }
        ensure!(
            !has_slots && !info.contains(":keys="),
            CoverageLost(format!("{master} is a new master, or has lost its history"))
        );
        Ok(None)
    }

    fn has_same_slots(&self, topology: &Topology) -> bool {
        topology
            .shards
            .iter()
            .all(|shard| shard.slots.is_empty() || self.slots.contains(&shard.slots))
    }
}
