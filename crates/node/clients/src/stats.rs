//! Per-worker statistics and their aggregation.
//!
//! Each worker is the only writer of its counters and uses plain loads and stores; readers sum
//! them. `CONFIG RESETSTAT` therefore does not clear them: it saves the current sums as a baseline
//! to subtract.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI32, AtomicU16, AtomicU64, Ordering};

use parking_lot::Mutex;
use slotward_commands::{CommandId, Expiration};
use slotward_runtime::clock::{self, CpuSeconds};
use slotward_types::Millis;

use crate::observe::{Durations, Histogram};

/// A counter with one writer.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    /// Adds `count`. Only the owning thread may call this.
    #[inline]
    pub fn add(&self, count: u64) {
        self.0.store(self.0.load(Ordering::Relaxed).wrapping_add(count), Ordering::Relaxed);
    }

    /// The count so far.
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// Per-command counters.
#[derive(Debug, Default)]
pub struct CommandCounters {
    /// Executions.
    pub calls: Counter,
    /// Total execution time in ticks.
    pub ticks: Counter,
    /// Refused before execution.
    pub rejected: Counter,
    /// Executed with an error.
    pub failed: Counter,
    /// The latency histogram.
    pub durations: Histogram,
}

/// The counters of one worker.
#[repr(align(128))]
#[derive(Debug)]
pub struct WorkerStats {
    /// The ID of the last command started, plus one.
    pub last_command: AtomicU16,
    /// Commands executed.
    pub commands: Counter,
    /// Total execution time in ticks.
    pub ticks: Counter,
    /// Bytes read from clients.
    pub bytes_in: Counter,
    /// Bytes written to clients.
    pub bytes_out: Counter,
    /// Batches read.
    pub reads: Counter,
    /// Batches written.
    pub writes: Counter,
    /// Look-ups by reading commands that found the key.
    pub hits: Counter,
    /// Look-ups by reading commands that missed.
    pub misses: Counter,
    /// Error replies.
    pub errors: Counter,
    /// Microseconds spent on active expiry.
    pub expiry_micros: Counter,
    /// Prefetched command groups.
    pub prefetched_groups: Counter,
    /// Commands in prefetched groups.
    pub prefetched: Counter,
    /// Evicted keys.
    pub evicted: Counter,
    /// Changes to the data set.
    pub changes: Counter,
    /// Commands that had to wait for a slot.
    pub parked: Counter,
    /// Times that the multi-slot lock was taken exclusively.
    pub exclusive_locks: Counter,
    by_command: Box<[CommandCounters]>,
    by_error: Mutex<BTreeMap<String, u64>>,
}

impl WorkerStats {
    /// Counters at zero for this many commands.
    pub(crate) fn new(commands: usize) -> Self {
        WorkerStats {
            last_command: AtomicU16::new(0),
            commands: Counter::default(),
            ticks: Counter::default(),
            bytes_in: Counter::default(),
            bytes_out: Counter::default(),
            reads: Counter::default(),
            writes: Counter::default(),
            hits: Counter::default(),
            misses: Counter::default(),
            errors: Counter::default(),
            expiry_micros: Counter::default(),
            prefetched_groups: Counter::default(),
            prefetched: Counter::default(),
            evicted: Counter::default(),
            changes: Counter::default(),
            parked: Counter::default(),
            exclusive_locks: Counter::default(),
            by_command: (0..commands).map(|_| CommandCounters::default()).collect(),
            by_error: Mutex::default(),
        }
    }

    /// Counts a prefetched group of commands.
    #[inline]
    pub fn on_prefetch(&self, commands: usize) {
        if commands > 1 {
            self.prefetched_groups.add(1);
            self.prefetched.add(commands as u64);
        }
    }

    /// The counters of the command with this ID.
    #[inline]
    pub fn command(&self, id: usize) -> &CommandCounters {
        &self.by_command[id]
    }

    /// Counts an error reply by its error code.
    #[cold]
    pub fn on_error(&self, text: &str) {
        self.errors.add(1);
        let kind = text.split(' ').next().unwrap_or_default();
        let mut by_error = self.by_error.lock();
        if let Some(count) = by_error.get_mut(kind) {
            *count += 1;
        } else if by_error.len() < ERROR_KINDS_MAX {
            by_error.insert(kind.to_owned(), 1);
        }
    }
}

/// Maximum number of distinct error codes tracked, since scripts can invent them.
const ERROR_KINDS_MAX: usize = 128;

/// Sums over all workers.
#[derive(Debug, Clone, Default)]
pub struct Totals {
    /// See [`WorkerStats`].
    pub commands: u64,
    /// Bytes received.
    pub bytes_in: u64,
    /// Bytes sent.
    pub bytes_out: u64,
    /// Reads from sockets.
    pub reads: u64,
    /// Writes to sockets.
    pub writes: u64,
    /// Lookups that found their key.
    pub hits: u64,
    /// Lookups that did not.
    pub misses: u64,
    /// Error replies.
    pub errors: u64,
    /// Time spent on active expiry.
    pub expiry_micros: u64,
    /// Groups of commands that were prefetched together.
    pub prefetched_groups: u64,
    /// The commands in those groups.
    pub prefetched: u64,
    /// Evicted keys.
    pub evicted: u64,
    /// Changes to the data.
    pub changes: u64,
    /// Commands that were parked.
    pub parked: u64,
    /// Exclusive acquisitions of the multi-slot lock.
    pub exclusive_locks: u64,
    /// Calls, ticks, rejected, failed, by command number.
    by_command: Vec<[u64; 4]>,
    /// Error replies by kind.
    pub by_error: BTreeMap<String, u64>,
}

impl Totals {
    fn add(&mut self, stats: &WorkerStats) {
        for (total, counter) in [
            (&mut self.commands, &stats.commands),
            (&mut self.bytes_in, &stats.bytes_in),
            (&mut self.bytes_out, &stats.bytes_out),
            (&mut self.reads, &stats.reads),
            (&mut self.writes, &stats.writes),
            (&mut self.hits, &stats.hits),
            (&mut self.misses, &stats.misses),
            (&mut self.errors, &stats.errors),
            (&mut self.expiry_micros, &stats.expiry_micros),
            (&mut self.prefetched_groups, &stats.prefetched_groups),
            (&mut self.prefetched, &stats.prefetched),
            (&mut self.evicted, &stats.evicted),
            (&mut self.changes, &stats.changes),
            (&mut self.parked, &stats.parked),
            (&mut self.exclusive_locks, &stats.exclusive_locks),
        ] {
            *total += counter.get();
        }
        for (total, counters) in self.by_command.iter_mut().zip(&stats.by_command) {
            let counters = [&counters.calls, &counters.ticks, &counters.rejected, &counters.failed];
            for (total, counter) in total.iter_mut().zip(counters) {
                *total += counter.get();
            }
        }
        for (kind, count) in stats.by_error.lock().iter() {
            *self.by_error.entry(kind.clone()).or_default() += count;
        }
    }

    fn subtract(&mut self, base: &Totals) {
        for (total, base) in [
            (&mut self.commands, base.commands),
            (&mut self.bytes_in, base.bytes_in),
            (&mut self.bytes_out, base.bytes_out),
            (&mut self.reads, base.reads),
            (&mut self.writes, base.writes),
            (&mut self.hits, base.hits),
            (&mut self.misses, base.misses),
            (&mut self.errors, base.errors),
            (&mut self.expiry_micros, base.expiry_micros),
            (&mut self.prefetched_groups, base.prefetched_groups),
            (&mut self.prefetched, base.prefetched),
            (&mut self.evicted, base.evicted),
            (&mut self.parked, base.parked),
            (&mut self.exclusive_locks, base.exclusive_locks),
        ] {
            *total -= base;
        }
        // `changes` drives the save points, so it is not reset.
        for (total, base) in self.by_command.iter_mut().zip(&base.by_command) {
            for (total, base) in total.iter_mut().zip(base) {
                *total -= base;
            }
        }
        for (kind, base) in &base.by_error {
            if let Some(count) = self.by_error.get_mut(kind) {
                *count -= base;
            }
        }
        self.by_error.retain(|_, count| *count > 0);
    }
}

/// Node-wide counters, updated rarely enough for threads to share them.
#[derive(Debug, Default)]
pub struct SharedCounters {
    /// Expired keys.
    pub expired_keys: AtomicU64,
    /// Expired fields and members.
    pub expired_fields: AtomicU64,
    /// The shares of both that active expiry removed.
    pub expired_keys_active: AtomicU64,
    /// Hash fields removed by active expiry.
    pub expired_fields_active: AtomicU64,
    /// Client certificates that named no enabled user.
    pub unmatched_certificates: AtomicU64,
    /// Active expiry cycles that hit their time limit.
    pub expiry_time_cap_reached: AtomicU64,
    /// Full sync and log bytes read from the master.
    pub replication_in: AtomicU64,
    /// Full sync and log bytes written to replicas.
    pub replication_out: AtomicU64,
    /// Commands from the master that failed here.
    pub master_command_errors: AtomicU64,
    /// Milliseconds spent above the memory limit, excluding the current period.
    pub memory_exceeded_ms: AtomicU64,
    /// Times that a writer was delayed to stay within `maxmemory`.
    pub throttled_writes: AtomicU64,
    /// Times that a writer has waited for a replica that was behind.
    pub repl_throttled_writes: AtomicU64,
    /// Allocations that defragmentation has moved.
    pub defrag_hits: AtomicU64,
    /// Allocations that defragmentation has left in place.
    pub defrag_misses: AtomicU64,
    /// Keys with a moved allocation.
    pub defrag_key_hits: AtomicU64,
    /// Keys that defragmentation has left in place.
    pub defrag_key_misses: AtomicU64,
    /// Duration of the completed defragmentation passes.
    pub defrag_ms: AtomicU64,
    /// Scripts and transactions that were undone and run again under the multi-slot lock.
    pub script_restarts: AtomicU64,
    /// Connections that moved to another worker.
    pub connections_moved: AtomicU64,
}

impl SharedCounters {
    fn all(&self) -> [&AtomicU64; 19] {
        [
            &self.expired_keys,
            &self.expired_fields,
            &self.expired_keys_active,
            &self.expired_fields_active,
            &self.unmatched_certificates,
            &self.expiry_time_cap_reached,
            &self.replication_in,
            &self.replication_out,
            &self.master_command_errors,
            &self.memory_exceeded_ms,
            &self.throttled_writes,
            &self.repl_throttled_writes,
            &self.defrag_hits,
            &self.defrag_misses,
            &self.defrag_key_hits,
            &self.defrag_key_misses,
            &self.defrag_ms,
            &self.script_restarts,
            &self.connections_moved,
        ]
    }

    /// Counts these expirations.
    #[cold]
    pub fn on_expirations(&self, expirations: &[Expiration]) {
        let fields: usize = expirations.iter().map(Expiration::field_count).sum();
        let keys = expirations.iter().filter(|expiration| expiration.field_count() == 0).count();
        self.on_expired(keys, fields);
    }

    /// Counts expired keys and fields.
    pub fn on_expired(&self, keys: usize, fields: usize) {
        self.expired_keys.fetch_add(keys as u64, Ordering::Relaxed);
        if fields > 0 {
            self.expired_fields.fetch_add(fields as u64, Ordering::Relaxed);
        }
    }
}

/// Totals of the commands that have entered the slow log.
#[derive(Debug, Clone, Copy, Default)]
pub struct SlowTotals {
    /// The number of slow calls.
    pub count: u64,
    /// Their total duration.
    pub sum_ms: f64,
    /// The longest duration.
    pub max_ms: f64,
}

impl SlowTotals {
    /// The totals of both.
    pub fn merge(self, other: &SlowTotals) -> SlowTotals {
        SlowTotals {
            count: self.count + other.count,
            sum_ms: self.sum_ms + other.sum_ms,
            max_ms: self.max_ms.max(other.max_ms),
        }
    }
}

/// The statistics of the node.
#[derive(Debug)]
pub struct Stats {
    workers: Vec<Arc<WorkerStats>>,
    baseline: Mutex<Totals>,
    durations_baseline: Mutex<BTreeMap<CommandId, Durations>>,
    /// Connections accepted.
    pub connections: AtomicU64,
    /// Connections rejected by the connection limit.
    pub connections_refused: AtomicU64,
    /// Clients evicted by `maxmemory-clients`.
    pub clients_evicted: AtomicU64,
    /// Clients disconnected for exceeding the output or query buffer limit.
    pub output_limit_disconnects: AtomicU64,
    /// Clients disconnected for too much input.
    pub input_limit_disconnects: AtomicU64,
    /// Peak number of connections.
    pub clients_peak: AtomicU64,
    /// The counters that all threads write.
    pub shared: SharedCounters,
    /// The calls that entered the slow log, by command.
    pub slow_commands: Mutex<BTreeMap<CommandId, SlowTotals>>,
    /// Monotonic time at which memory usage exceeded the limit; 0 if it is within the limit.
    memory_exceeded_since: AtomicU64,
    /// The OS thread ID of the timer thread.
    main_thread: AtomicI32,
    rates: Mutex<Rates>,
    /// Timer runs: count, total microseconds and maximum microseconds.
    timers: [AtomicU64; 3],
}

#[derive(Debug, Default)]
struct Rates {
    last_ms: i64,
    last_counts: [u64; 7],
    per_second: [f64; 7],
}

/// Event loop statistics for monitoring tools. Each command batch and each timer run counts as a
/// cycle.
#[derive(Debug, Clone, Copy, Default)]
pub struct EventLoopStats {
    /// The number of cycles.
    pub count: u64,
    /// Microseconds that commands took.
    pub command_micros: u64,
    /// Microseconds that the timers took.
    pub timer_micros: u64,
    /// The longest run of the timers.
    pub longest_micros: u64,
}

impl Stats {
    /// Statistics of this many workers and commands.
    pub fn new(workers: usize, commands: usize) -> Self {
        Stats {
            workers: (0..workers).map(|_| Arc::new(WorkerStats::new(commands))).collect(),
            baseline: Mutex::default(),
            durations_baseline: Mutex::default(),
            connections: AtomicU64::new(0),
            connections_refused: AtomicU64::new(0),
            clients_evicted: AtomicU64::new(0),
            output_limit_disconnects: AtomicU64::new(0),
            input_limit_disconnects: AtomicU64::new(0),
            clients_peak: AtomicU64::new(0),
            shared: SharedCounters::default(),
            slow_commands: Mutex::default(),
            memory_exceeded_since: AtomicU64::new(0),
            main_thread: AtomicI32::new(0),
            rates: Mutex::default(),
            timers: Default::default(),
        }
    }

    /// The counters of one worker.
    pub fn worker(&self, index: usize) -> Arc<WorkerStats> {
        self.workers[index].clone()
    }

    /// Total dataset changes since startup.
    pub fn changes(&self) -> u64 {
        self.workers.iter().map(|stats| stats.changes.get()).sum()
    }

    /// The batches of requests that were read since startup.
    pub fn client_reads(&self) -> u64 {
        self.workers.iter().map(|stats| stats.reads.get()).sum()
    }

    /// The sums since the start or the last reset, without the per-command counters.
    pub fn totals(&self) -> Totals {
        self.since_reset(self.sums(0))
    }

    /// The per-command sums: see [`Totals::by_command`].
    pub fn command_totals(&self) -> Vec<[u64; 4]> {
        self.since_reset(self.sums(self.command_count())).by_command
    }

    fn command_count(&self) -> usize {
        self.workers.first().map_or(0, |stats| stats.by_command.len())
    }

    fn since_reset(&self, mut totals: Totals) -> Totals {
        totals.subtract(&self.baseline.lock());
        totals
    }

    /// Per-command latency histograms since startup or the last reset.
    pub fn durations(&self) -> Vec<(CommandId, Durations)> {
        let baseline = self.durations_baseline.lock();
        let mut durations = self.all_durations();
        for (id, durations) in &mut durations {
            if let Some(baseline) = baseline.get(id) {
                durations.subtract(baseline);
            }
        }
        durations.retain(|(_, durations)| durations.count() > 0);
        durations
    }

    fn all_durations(&self) -> Vec<(CommandId, Durations)> {
        let ids = (0..self.command_count())
            .map(|index| CommandId(u16::try_from(index).expect("command IDs fit in a u16")));
        // Most commands are never used, and each has hundreds of buckets.
        let is_used = |id: &CommandId| {
            self.workers.iter().any(|w| w.by_command[id.index()].durations.is_used())
        };
        ids.filter(is_used)
            .map(|id| {
                let mut durations = Durations::default();
                self.workers
                    .iter()
                    .for_each(|w| durations.add(&w.by_command[id.index()].durations));
                (id, durations)
            })
            .filter(|(_, durations)| durations.count() > 0)
            .collect()
    }

    /// Resets the statistics.
    pub fn reset(&self) {
        *self.durations_baseline.lock() = self.all_durations().into_iter().collect();
        let mut baseline = self.baseline.lock();
        *baseline = self.sums(self.command_count());
        for counter in [
            &self.connections,
            &self.connections_refused,
            &self.clients_evicted,
            &self.output_limit_disconnects,
            &self.input_limit_disconnects,
        ] {
            counter.store(0, Ordering::Relaxed);
        }
        self.shared.all().into_iter().for_each(|counter| counter.store(0, Ordering::Relaxed));
        self.slow_commands.lock().clear();
        self.rates.lock().per_second = Default::default();
    }

    /// Counts an entry of the slow log.
    pub fn on_slow_command(&self, id: CommandId, micros: u64) {
        let mut by_command = self.slow_commands.lock();
        let ms = micros as f64 / 1000.0;
        let totals = by_command.entry(id).or_default();
        *totals = totals.merge(&SlowTotals { count: 1, sum_ms: ms, max_ms: ms });
    }

    /// Records the duration of a timer run.
    pub fn on_timers(&self, micros: u64) {
        self.timers[0].fetch_add(1, Ordering::Relaxed);
        self.timers[1].fetch_add(micros, Ordering::Relaxed);
        self.timers[2].fetch_max(micros, Ordering::Relaxed);
    }

    /// Event loop statistics since startup.
    pub fn event_loop(&self) -> EventLoopStats {
        let [runs, timer_micros, longest_micros] =
            std::array::from_fn(|at| self.timers[at].load(Ordering::Relaxed));
        let reads: u64 = self.workers.iter().map(|stats| stats.reads.get()).sum();
        let ticks = self.workers.iter().map(|stats| stats.ticks.get()).sum();
        EventLoopStats {
            count: runs + reads,
            command_micros: clock::ticks_to_micros(ticks),
            timer_micros,
            longest_micros,
        }
    }

    /// Records whether memory usage still exceeds the limit after eviction.
    pub fn set_memory_exceeded(&self, exceeds: bool) {
        let now = clock::boot_now().0.max(1);
        let since = self.memory_exceeded_since.load(Ordering::Relaxed);
        if exceeds && since == 0 {
            self.memory_exceeded_since.store(now, Ordering::Relaxed);
        } else if !exceeds && since != 0 {
            self.shared.memory_exceeded_ms.fetch_add(now.saturating_sub(since), Ordering::Relaxed);
            self.memory_exceeded_since.store(0, Ordering::Relaxed);
        }
    }

    /// Milliseconds in the current period above the memory limit.
    pub fn current_over_limit_ms(&self) -> u64 {
        match self.memory_exceeded_since.load(Ordering::Relaxed) {
            0 => 0,
            since => clock::boot_now().since(Millis(since)).0,
        }
    }

    /// Registers the calling thread as the timer thread.
    pub fn register_main_thread(&self) {
        let id = rustix::thread::gettid().as_raw_nonzero().get();
        self.main_thread.store(id, Ordering::Relaxed);
    }

    /// CPU time of the timer thread.
    pub fn main_thread_seconds(&self) -> CpuSeconds {
        clock::thread_cpu_seconds(self.main_thread.load(Ordering::Relaxed))
    }

    /// Rates as of the last [`Stats::sample`]: commands, total bytes in and out, replication bytes
    /// in and out, event loop cycles and their microseconds.
    pub fn per_second(&self) -> [f64; 7] {
        self.rates.lock().per_second
    }

    /// Updates the rates. Call periodically.
    pub fn sample(&self, now_ms: i64) {
        let sum = |pick: fn(&WorkerStats) -> &Counter| {
            self.workers.iter().map(|stats| pick(stats).get()).sum::<u64>()
        };
        let event_loop = self.event_loop();
        let micros = event_loop.command_micros + event_loop.timer_micros;
        let repl_bytes = [&self.shared.replication_in, &self.shared.replication_out];
        let [repl_in, repl_out] = repl_bytes.map(|bytes| bytes.load(Ordering::Relaxed));
        let counts = [
            sum(|s| &s.commands),
            sum(|s| &s.bytes_in) + repl_in,
            sum(|s| &s.bytes_out) + repl_out,
            repl_in,
            repl_out,
            event_loop.count,
            micros,
        ];
        let mut rates = self.rates.lock();
        let elapsed_ms = now_ms - rates.last_ms;
        if rates.last_ms != 0 && elapsed_ms > 0 {
            let last = rates.last_counts;
            let samples = rates.per_second.iter_mut().zip(counts).zip(last);
            for ((per_second, count), last) in samples {
                // The counts start over with CONFIG RESETSTAT.
                let rate = count.saturating_sub(last) as f64 * 1000.0 / elapsed_ms as f64;
                // Smooth with a moving average over a second or two.
                *per_second = *per_second * 0.9 + rate * 0.1;
            }
        }
        rates.last_counts = counts;
        rates.last_ms = now_ms;
    }

    fn sums(&self, commands: usize) -> Totals {
        let mut totals = Totals { by_command: vec![[0; 4]; commands], ..Totals::default() };
        self.workers.iter().for_each(|stats| totals.add(stats));
        totals
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sums_are_over_workers_and_since_the_reset() {
        let stats = Stats::new(2, 3);
        for index in 0..2 {
            let worker = stats.worker(index);
            worker.commands.add(5);
            worker.command(1).calls.add(5);
            worker.on_error("WRONGTYPE no such thing");
        }
        let totals = stats.totals();
        assert_eq!((totals.commands, stats.command_totals()[1][0]), (10, 10));
        assert_eq!(totals.by_error["WRONGTYPE"], 2);
        stats.reset();
        stats.worker(0).commands.add(1);
        let totals = stats.totals();
        assert_eq!((totals.commands, totals.errors), (1, 0));
        assert!(totals.by_error.is_empty(), "kinds without errors are not listed");
    }

    #[test]
    fn distinct_error_codes_are_bounded() {
        let worker = WorkerStats::new(0);
        (0..1000).for_each(|number| worker.on_error(&format!("E{number} x")));
        assert_eq!(worker.by_error.lock().len(), ERROR_KINDS_MAX);
        assert_eq!(worker.errors.get(), 1000);
    }
}
