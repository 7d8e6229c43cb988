//! The last hour of load and latency, for `INFO history`. It lets the console draw charts of the time
//! before it was opened.

use std::cmp::Reverse;
use std::collections::VecDeque;
use std::fmt::Write;

use slotward_commands::CommandId;
use slotward_runtime::{clock, memory};

use super::Durations;
use crate::stats::Stats;

/// Samples are taken at multiples of this interval, so that those of all nodes line up.
const INTERVAL_MS: i64 = 10_000;
const SAMPLES_MAX: usize = 360;
/// The number of commands per sample, by calls.
const COMMANDS_MAX: usize = 6;
const RATES: [&str; 6] = ["ops", "hits", "misses", "in_bytes", "out_bytes", "cpu_usec"];

/// A ring of samples.
#[derive(Debug, Default)]
pub struct History {
    samples: VecDeque<Sample>,
    previous: Option<Counters>,
}

#[derive(Debug)]
struct Counters {
    at_ms: i64,
    /// In the order of [`RATES`].
    totals: [u64; 6],
    latencies: Buckets,
    commands: Vec<CommandCounters>,
}

#[derive(Debug)]
struct CommandCounters {
    id: CommandId,
    calls: u64,
    ticks: u64,
    latencies: Buckets,
}

/// The buckets of `LATENCY HISTOGRAM`: a bound in microseconds, and a cumulative count.
type Buckets = Vec<(u64, u64)>;

#[derive(Debug)]
struct Sample {
    at_ms: i64,
    rates: [f32; 6],
    memory_bytes: u64,
    clients: usize,
    percentiles: [u32; 2],
    commands: Box<[CommandSample]>,
}

/// A command with its calls and microseconds per second, and its percentiles.
type CommandSample = (CommandId, [f32; 2], [u32; 2]);

impl History {
    /// Takes a sample if one is due.
    pub fn tick(&mut self, now_ms: i64, stats: &Stats, clients: impl FnOnce() -> usize) {
        if self.previous.as_ref().is_some_and(|it| it.at_ms / INTERVAL_MS == now_ms / INTERVAL_MS) {
            return;
        }
        let counters = Counters::read(now_ms, stats);
        if let Some(previous) = self.previous.as_ref().filter(|it| it.at_ms < now_ms) {
            if self.samples.len() == SAMPLES_MAX {
                self.samples.pop_front();
            }
            self.samples.push_back(counters.since(previous, clients()));
        }
        self.previous = Some(counters);
    }

    /// Appends the samples as `INFO` lines, oldest first.
    pub fn info(&self, name_of: impl Fn(CommandId) -> String, out: &mut String) {
        for Sample { at_ms, rates, memory_bytes, clients, percentiles: [p50, p99], commands } in
            &self.samples
        {
            let _infallible = write!(out, "sample_{at_ms}:memory={memory_bytes},clients={clients}");
            for (name, rate) in RATES.iter().zip(rates) {
                let _infallible = write!(out, ",{name}={rate:.1}");
            }
            let _infallible = write!(out, ",p50={p50},p99={p99}\r\n");
            for (id, [calls, usec], [p50, p99]) in commands {
                let name = name_of(*id);
                let _infallible = write!(
                    out,
                    "sample_{at_ms}_{name}:calls={calls:.1},usec={usec:.1},p50={p50},p99={p99}\r\n"
                );
            }
        }
    }
}

impl Counters {
    fn read(at_ms: i64, stats: &Stats) -> Counters {
        let sums = stats.totals();
        let cpu = clock::cpu_seconds();
        let durations = stats.durations();
        let cpu_usec = ((cpu.user + cpu.system) * 1e6) as u64;
        let used = (0..).map(CommandId).zip(stats.command_totals()).filter(|(_, it)| it[0] > 0);
        let commands = used.map(|(id, [calls, ticks, ..])| {
            let found = durations.iter().find(|(other, _)| *other == id);
            let latencies = found.map(|(_, it)| it.cumulative_buckets()).unwrap_or_default();
            CommandCounters { id, calls, ticks, latencies }
        });
        let mut all = Durations::default();
        durations.iter().for_each(|(_, durations)| all.merge(durations));
        Counters {
            at_ms,
            totals: [
                sums.commands,
                sums.hits,
                sums.misses,
                sums.bytes_in,
                sums.bytes_out,
                cpu_usec,
            ],
            latencies: all.cumulative_buckets(),
            commands: commands.collect(),
        }
    }

    fn since(&self, before: &Counters, clients: usize) -> Sample {
        // `CONFIG RESETSTAT` lowers the counters.
        let rate = |now: u64, then: u64| {
            now.saturating_sub(then) as f32 * 1000.0 / (self.at_ms - before.at_ms) as f32
        };
        let commands = self.commands.iter().map(|now| {
            let then = before.commands.iter().find(|then| then.id == now.id);
            let (calls, ticks, latencies) =
                then.map_or((0, 0, &[][..]), |it| (it.calls, it.ticks, &it.latencies));
            let usec = rate(clock::ticks_to_micros(now.ticks.saturating_sub(ticks)), 0);
            (now.id, [rate(now.calls, calls), usec], percentiles(&now.latencies, latencies))
        });
        let mut commands: Vec<_> = commands.filter(|(_, [calls, _], _)| *calls > 0.0).collect();
        commands.sort_by_key(|(_, [calls, _], _)| Reverse(*calls as u64));
        commands.truncate(COMMANDS_MAX);
        Sample {
            at_ms: self.at_ms / INTERVAL_MS * INTERVAL_MS,
            rates: std::array::from_fn(|index| rate(self.totals[index], before.totals[index])),
            memory_bytes: memory::usage().allocated,
            clients,
            percentiles: percentiles(&self.latencies, &before.latencies),
            commands: commands.into(),
        }
    }
}

/// The median and the 99th percentile in microseconds, or 0 without calls.
fn percentiles(now: &[(u64, u64)], before: &[(u64, u64)]) -> [u32; 2] {
    [0.5, 0.99].map(|quantile| {
        let micros = slotward_metrics::percentile_between(now, before, quantile).unwrap_or(0);
        u32::try_from(micros).unwrap_or(u32::MAX)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_hour_of_rates_is_kept() {
        let (stats, mut history) = (Stats::new(1, 1), History::default());
        for second in 0..=7200 {
            stats.worker(0).hits.add(7);
            history.tick(second * 1000, &stats, || 3);
        }
        let mut text = String::new();
        history.info(|_| String::new(), &mut text);
        assert!(text.starts_with("sample_3610000:"), "{text:.100}");
        assert_eq!(text.matches("clients=3,ops=0.0,hits=7.0").count(), SAMPLES_MAX);
    }
}
