//! Once a second: requests time marks from the masters, checks that every shard with data is
//! followed, adds new masters, and polls for changes to state that the logs do not carry.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, Scope, ScopedJoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, ensure};
use indicatif::ProgressBar;
use slotward_admin_client::access::{Access, Shard, Topology};
use slotward_admin_client::client::{Client, ClientError};
use slotward_topology::cluster_nodes;

use super::Queue;
use crate::backup::archive::Archive;
use crate::backup::cut::Cut;
use crate::backup::pool::Pool;
use crate::backup::shard::Copier;
use crate::backup::state::State;

/// Masters emit marks for a minute after a request. After this long without one, a mark may be
/// missing.
const MARKS_TIMEOUT: Duration = Duration::from_secs(50);
const WARN_AFTER: Duration = Duration::from_secs(10);
/// State is read this long before a second begins, so that a restore to that second has it.
const STATE_LEAD_MS: i64 = 100;

/// Requests per-second time marks in a master's log. Returns the master's current second.
///
/// The master gives no slots to a master that has none, unless its ID is among `followed`.
pub(in crate::backup) fn request_marks(
    client: &mut Client,
    followed: &[String],
) -> Result<i64, ClientError> {
    let words = ["SLOTWARD", "TIMES", "60"].into_iter().chain(followed.iter().map(String::as_str));
    Ok(client.call(&Vec::from_iter(words))?.as_integer().unwrap_or_default())
}

fn node_id(client: &mut Client) -> Result<Option<String>, ClientError> {
    let lines = cluster_nodes::parse(&client.text(&["CLUSTER", "NODES"])?);
    Ok(lines.into_iter().find(|line| line.has_flag("myself")).map(|line| line.id))
}

/// What a poll has found out about the masters.
#[derive(Default)]
struct Poll {
    /// The current second of each followed shard, by its index.
    seen: BTreeMap<usize, i64>,
    /// The node IDs of the followed masters without slots.
    empty_ids: Vec<String>,
}

/// The chain cannot cover the cluster any more.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct CoverageLost(String);

pub(in crate::backup) struct Monitor<'a> {
    access: &'a Access,
    archive: Archive<'a>,
    pool: Pool<'a>,
    /// The empty masters that the last poll found to be not followed.
    new_masters: Vec<Shard>,
    /// The number of snapshots that were started, which names the next one.
    copy_count: usize,
    state: State,
    slots: Vec<Vec<(u16, u16)>>,
}

impl<'a> Monitor<'a> {
    pub(in crate::backup) fn new(
        access: &'a Access,
        archive: Archive<'a>,
        cut: &Cut,
        state: State,
    ) -> Monitor<'a> {
        let slots = cut.claims.iter().map(|claim| claim.owned.ranges().to_vec()).collect();
        let copy_count = cut.points.len();
        Monitor {
            access,
            archive,
            pool: Pool::new(access),
            new_masters: Vec::new(),
            copy_count,
            state,
            slots,
        }
    }

    pub(in crate::backup) fn run(mut self, queue: &Queue, cancelled: &Arc<AtomicBool>) {
        thread::scope(|scope| self.watch(scope, queue, cancelled));
    }

    fn watch<'s>(&mut self, scope: &'s Scope<'s, '_>, queue: &'s Queue, cancelled: &Arc<AtomicBool>)
    where
        'a: 's,
    {
        let mut added = BTreeMap::new();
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
            self.add_masters(scope, queue, cancelled, &mut added);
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
                        slotward_admin_client::output::warn(&format!("{error:#}; retrying"));
                    }
                    continue;
                }
            };
            let verified = queue.state.lock().verified_until;
            return queue.end_at(verified, Some(error));
        }
    }

    /// Starts a thread for each new master that has none. One that has failed is started again.
    fn add_masters<'s>(
        &mut self,
        scope: &'s Scope<'s, '_>,
        queue: &'s Queue,
        cancelled: &Arc<AtomicBool>,
        threads: &mut BTreeMap<String, ScopedJoinHandle<'s, ()>>,
    ) where
        'a: 's,
    {
        threads.retain(|_, thread| !thread.is_finished());
        for shard in std::mem::take(&mut self.new_masters) {
            if queue.is_ending() || threads.contains_key(&shard.master) {
                continue;
            }
            let Monitor { access, archive, copy_count: index, .. } = *self;
            self.copy_count += 1;
            let address = shard.master.clone();
            let cancelled = Arc::clone(cancelled);
            let join = move || {
                let bar = ProgressBar::hidden();
                let copier = Copier { access, archive, index, shard: &shard, cancelled, bar };
                if let Err(error) = copier.join(queue).with_context(|| shard.master.clone()) {
                    slotward_admin_client::output::warn(&format!(
                        "cannot follow the new master {error:#}"
                    ));
                }
            };
            threads.insert(address, scope.spawn(join));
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
        let shard_count = queue.state.lock().shards.len();
        let mut poll = Poll::default();
        let mut failure = Ok(());
        // Masters without slots come first, so that the others learn which of them are followed.
        for shard in topology.shards.iter().rev() {
            match self.verify_master(queue, shard, &mut poll) {
                Ok(()) => {}
                Err(error) if error.is::<CoverageLost>() => return Err(error),
                Err(_) if shard.slots.is_empty() => {}
                Err(error) => failure = Err(error),
            }
        }
        failure?;
        // A shard that is gone holds up the increments until its follower retires it or ends the chain.
        let shards = &mut queue.state.lock().shards;
        for (index, shard) in shards.iter_mut().enumerate().take(shard_count) {
            shard.is_gone = !poll.seen.contains_key(&index);
        }
        if !self.has_same_slots(&topology) {
            let claiming = Vec::from_iter(shards.iter().map(|shard| shard.reports_slots));
            let why = "slots have moved, and a shard's log does not report its slots";
            ensure!(!claiming.contains(&Some(false)), CoverageLost(why.to_owned()));
            // A follower that still copies its snapshot has seen no mark yet, so this is retried.
            ensure!(!claiming.contains(&None), why);
        }
        poll.seen.into_values().min().context("no master is followed")
    }

    fn verify_master(
        &mut self,
        queue: &Queue,
        shard: &Shard,
        poll: &mut Poll,
    ) -> anyhow::Result<()> {
        let master = &shard.master;
        let has_slots = !shard.slots.is_empty();
        let info =
            self.pool.with(master, |client| client.text(&["INFO", "replication", "keyspace"]))?;
        let index = queue.recognize_history(&info);
        ensure!(
            index.is_some() || !has_slots && !info.contains(":keys="),
            CoverageLost(format!("{master} is a new master, or has lost its history"))
        );
        let second = self.pool.with(master, |client| request_marks(client, &poll.empty_ids))?;
        let Some(index) = index else {
            self.new_masters.push(shard.clone());
            return Ok(());
        };
        poll.seen.insert(index, second);
        if has_slots {
            queue.state.lock().shards[index].had_slots_at = second;
        } else {
            poll.empty_ids.extend(self.pool.with(master, node_id)?);
        }
        Ok(())
    }

    fn has_same_slots(&self, topology: &Topology) -> bool {
        topology
            .shards
            .iter()
            .all(|shard| shard.slots.is_empty() || self.slots.contains(&shard.slots))
    }
}
