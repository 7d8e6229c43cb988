//! The drill's workload: writers and readers on each shard, and their observations.
//!
//! A writer appends 1, 2, 3… to its own list and never sends a number twice, so the final list
//! shows which writes took effect, whatever the replies were. A reader polls the list's length,
//! which shrinks only if a write is lost. [`count_violations`] checks the result for
//! linearizability.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use parking_lot::Mutex;
use slotward_resp::Value;

use super::history::{Read, Write, count_violations, non_monotonic_reads};
use super::route::{CallError, ConnectionSetup, Route};

/// Number of elements per `LRANGE` when reading a list back.
const READ_BACK_CHUNK: usize = 5_000;
/// Reply timeout when reading lists back.
const READ_BACK_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval between a reader's requests.
const READ_INTERVAL: Duration = Duration::from_millis(5);
/// Maximum number of error times recorded. Further errors are only counted.
const ERROR_TIMES_MAX: usize = 100_000;

/// One writer's observations.
#[derive(Debug, Default, Clone)]
pub(super) struct WriterLog {
    /// The send time of each number, starting at 1.
    pub(super) send_times: Vec<Instant>,
    /// Each acknowledged number, when, and by which node (an index into `nodes`).
    pub(super) acks: Vec<(u64, Instant, usize)>,
    /// The addresses of the nodes that acknowledged writes.
    pub(super) nodes: Vec<String>,
    /// The times of errors.
    pub(super) error_times: Vec<Instant>,
    /// Error counts by kind.
    pub(super) error_counts: BTreeMap<String, u64>,
    /// Redirects followed.
    pub(super) redirects: u64,
}

impl WriterLog {
    fn record(&mut self, number: u64, result: Result<String, CallError>) {
        match result {
            Ok(node) => {
                let known = self.nodes.iter().position(|known| *known == node);
                let index = known.unwrap_or_else(|| {
                    self.nodes.push(node);
                    self.nodes.len() - 1
                });
                self.acks.push((number, Instant::now(), index));
            }
            Err(error) => {
                if self.error_times.len() < ERROR_TIMES_MAX {
                    self.error_times.push(Instant::now());
                }
                *self.error_counts.entry(error.label().to_owned()).or_default() += 1;
            }
        }
    }

    /// Returns the longest gap between consecutive acknowledgements that ends in `from..=to`,
    /// including the gap from the last one to `to`.
    pub(super) fn longest_gap(&self, from: Instant, to: Instant) -> Duration {
        let first = self.acks.partition_point(|(_, at, _)| *at < from);
        let mut last = match first {
            0 => from,
            _ => self.acks[first - 1].1,
        };
        let mut longest = Duration::ZERO;
        for (_, at, _) in self.acks[first..].iter().take_while(|(_, at, _)| *at <= to) {
            longest = longest.max(at.saturating_duration_since(last));
            last = *at;
        }
        longest.max(to.saturating_duration_since(last))
    }
}

/// A shard as a target of the workload.
#[derive(Debug, Clone)]
pub(super) struct ShardTarget {
    /// The shard's name.
    pub(super) shard: String,
    /// The shard's nodes, the master first.
    pub(super) nodes: Vec<String>,
    /// A hash tag that maps to one of the shard's slots.
    pub(super) tag: String,
    /// Whether the shard is a non-clustered group, whose replicas also serve reads.
    pub(super) is_plain: bool,
}

/// Client settings.
#[derive(Debug, Clone)]
pub(super) struct LoadConfig {
    /// Reply timeout.
    pub(super) timeout: Duration,
    /// Interval between a writer's writes.
    pub(super) write_interval: Duration,
    /// Writers on each shard.
    pub(super) writers: usize,
    /// Setup for every new connection.
    pub(super) setup: ConnectionSetup,
}

/// A running writer.
pub(super) struct Writer {
    /// The target shard.
    pub(super) target: ShardTarget,
    key: String,
    log: Arc<Mutex<WriterLog>>,
    thread: JoinHandle<()>,
}

impl Writer {
    /// Calls `inspect` with the observations so far.
    pub(super) fn with_log<T>(&self, inspect: impl FnOnce(&WriterLog) -> T) -> T {
        inspect(&self.log.lock())
    }
}

/// All clients of a round.
pub(super) struct Load {
    /// The writers.
    pub(super) writers: Vec<Writer>,
    /// One reader per shard, which polls the list of the shard's first writer.
    readers: Vec<JoinHandle<Vec<Read>>>,
    stop: Arc<AtomicBool>,
    config: LoadConfig,
}

/// The outcome of one writer's writes.
#[derive(Debug)]
pub(super) struct WriterOutcome {
    /// The target shard's name.
    pub(super) shard: String,
    /// The writer's observations.
    pub(super) log: WriterLog,
    /// Acknowledged numbers that are not in the list.
    pub(super) lost_writes: u64,
    /// Unacknowledged numbers that are in the list.
    pub(super) unacked_applied: u64,
    /// Number of times a reader saw the list shrink.
    pub(super) non_monotonic_reads: u64,
    /// Number of linearizability violations.
    pub(super) violations: u64,
}

impl Load {
    /// Starts the clients. `run_id` makes their keys unique to this round.
    pub(super) fn start(targets: &[ShardTarget], config: &LoadConfig, run_id: &str) -> Load {
        let stop = Arc::new(AtomicBool::new(false));
        let mut load = Load {
            writers: Vec::new(),
            readers: Vec::new(),
            stop: Arc::clone(&stop),
            config: config.clone(),
        };
        for target in targets {
            for index in 0..config.writers {
                let key = format!("drill:{{{}}}:{run_id}:{index}", target.tag);
                let log = Arc::new(Mutex::new(WriterLog::default()));
                let work = (load.route(target), key.clone(), Arc::clone(&log), Arc::clone(&stop));
                let pause = config.write_interval;
                let thread = std::thread::spawn(move || {
                    let (route, key, log, stop) = work;
                    write(route, &key, &log, &stop, pause);
                });
                load.writers.push(Writer { target: target.clone(), key, log, thread });
            }
            let key = format!("drill:{{{}}}:{run_id}:0", target.tag);
            let work = (load.route(target), Arc::clone(&stop));
            let is_plain = target.is_plain;
            let reader = std::thread::spawn(move || read(work.0, &key, &work.1, is_plain));
            load.readers.push(reader);
        }
        load
    }

    fn route(&self, target: &ShardTarget) -> Route {
        Route::new(&target.nodes, &self.config.setup, self.config.timeout)
    }

    /// Stops the clients, then reads back and deletes their lists. Returns each writer's outcome.
    ///
    /// # Errors
    /// Fails if a shard does not reply in time.
    pub(super) fn finish(self, deadline: Instant) -> anyhow::Result<Vec<WriterOutcome>> {
        self.stop.store(true, Ordering::Relaxed);
        let mut readers = self.readers.into_iter().peekable();
        let mut results = Vec::new();
        for (index, Writer { target, key, log, thread }) in self.writers.into_iter().enumerate() {
            thread.join().map_err(|_| anyhow::anyhow!("a writer panicked"))?;
            let reader = readers.next_if(|_| index.is_multiple_of(self.config.writers));
            let reads = reader.map_or_else(|| Ok(Vec::new()), JoinHandle::join);
            let reads = reads.map_err(|_| anyhow::anyhow!("a reader panicked"))?;
            let timeout = self.config.timeout.max(READ_BACK_TIMEOUT);
            let mut route = Route::new(&target.nodes, &self.config.setup, timeout);
            let stored = read_back(&mut route, &key, deadline)
                .with_context(|| format!("reading back what was written to {}", target.shard))?;
            let log = log.lock().clone();
            results.push(WriterOutcome::of(target.shard, log, &stored, &reads)?);
        }
        Ok(results)
    }
}

impl WriterOutcome {
    /// Checks the clients' observations against the stored list.
    fn of(
        shard: String,
        log: WriterLog,
        stored: &[u64],
        reads: &[Read],
    ) -> anyhow::Result<WriterOutcome> {
        let acked_at: HashMap<u64, Instant> =
            log.acks.iter().map(|(number, at, _)| (*number, *at)).collect();
        let present: HashSet<u64> = stored.iter().copied().collect();
        ensure!(present.len() == stored.len(), "a write was executed twice");
        let write = |number: &u64| {
            let sent = number.checked_sub(1).and_then(|index| log.send_times.get(index as usize));
            let began = *sent.context("the list holds a number that was never sent")?;
            Ok(Write { sent_at: began, acked_at: acked_at.get(number).copied() })
        };
        let list = stored.iter().map(write).collect::<anyhow::Result<Vec<_>>>()?;
        Ok(WriterOutcome {
            shard,
            lost_writes: acked_at.keys().filter(|number| !present.contains(number)).count() as u64,
            unacked_applied: present.iter().filter(|number| !acked_at.contains_key(number)).count()
                as u64,
            non_monotonic_reads: non_monotonic_reads(reads),
            violations: count_violations(&list, reads),
            log,
        })
    }
}

fn write(mut route: Route, key: &str, log: &Mutex<WriterLog>, stop: &AtomicBool, pause: Duration) {
    for number in 1.. {
        if stop.load(Ordering::Relaxed) {
            return;
        }
        log.lock().send_times.push(Instant::now());
        let reply = route.call(&["RPUSH", key, &number.to_string()]);
        let mut log = log.lock();
        log.redirects += reply.redirects;
        log.record(number, reply.outcome.map(|(_, node)| node));
        drop(log);
        std::thread::sleep(pause);
    }
}

/// A no-op write that only a master accepts. A plain group's replica serves reads, and may lack the
/// latest writes.
fn master_probe(key: &str) -> [&str; 4] {
    ["LTRIM", key, "0", "-1"]
}

/// Polls the list's length on the master until stopped.
fn read(mut route: Route, key: &str, stop: &AtomicBool, is_plain: bool) -> Vec<Read> {
    let mut reads = Vec::new();
    let is_master = |route: &mut Route| route.call(&master_probe(key)).outcome.is_ok();
    while !stop.load(Ordering::Relaxed) {
        // In a cluster only masters serve reads. Otherwise the node must be the master both before
        // and after the read.
        if !is_plain || is_master(&mut route) {
            let began = Instant::now();
            let reply = route.call(&["LLEN", key]).outcome;
            let ended = Instant::now();
            if let Ok((Value::Integer(length), _)) = reply
                && (!is_plain || is_master(&mut route))
            {
                reads.push(Read { sent_at: began, replied_at: ended, length: length as usize });
            }
        }
        std::thread::sleep(READ_INTERVAL);
    }
    reads
}

fn read_back(route: &mut Route, key: &str, deadline: Instant) -> anyhow::Result<Vec<u64>> {
    let mut stored = Vec::new();
    for chunk in 0.. {
        let first = chunk * READ_BACK_CHUNK;
        let last = (chunk + 1) * READ_BACK_CHUNK - 1;
        route
            .call_with_retry(&master_probe(key), deadline)
            .map_err(|error| anyhow::anyhow!("no master: {}", error.label()))?;
        let argv = ["LRANGE", key, &first.to_string(), &last.to_string()];
        let value = route
            .call_with_retry(&argv, deadline)
            .map_err(|error| anyhow::anyhow!("no reply: {}", error.label()))?;
        let Value::Array(items) = value else { bail!("{key} is not a list") };
        for item in &items {
            let number = item.as_str().and_then(|text| text.parse().ok());
            stored.push(number.context("the list holds something that no writer wrote")?);
        }
        if items.len() < READ_BACK_CHUNK {
            break;
        }
    }
    // A leftover key is harmless.
    let _ = route.call_with_retry(&["UNLINK", key], deadline);
    Ok(stored)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_gap_is_between_acknowledgements() {
        let start = Instant::now();
        let at = |ms: u64| start + Duration::from_millis(ms);
        let mut log = WriterLog { nodes: vec!["a:1".into(), "b:1".into()], ..WriterLog::default() };
        for (number, ms, node) in [(1, 10, 0), (2, 20, 0), (4, 320, 1), (5, 330, 1)] {
            log.acks.push((number, at(ms), node));
        }
        for (why, from, to, want) in [
            ("over the fault", 15, 340, 300),
            ("from before the span", 100, 340, 300),
            ("before it", 5, 25, 10),
            ("nothing came any more", 325, 900, 570),
            ("nothing at all", 400, 900, 570),
        ] {
            let gap = log.longest_gap(at(from), at(to)).as_millis();
            assert_eq!(gap, want, "{why}");
        }
    }
}
