//! Latency spikes: the events of `LATENCY`.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Write;

use parking_lot::Mutex;

/// Maximum number of samples per event, at most one per second.
const SAMPLES_MAX: usize = 160;
/// Rows and columns of a graph.
const ROWS: usize = 4;
const COLUMNS: usize = 80;

/// The time and duration of a latency spike.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Sample {
    /// Unix time in seconds.
    pub at_s: i64,
    /// Milliseconds.
    pub ms: u64,
}

/// The samples of one event.
#[derive(Debug, Default, Clone)]
pub struct Series {
    /// The most recent samples, oldest first.
    pub samples: VecDeque<Sample>,
    /// The all-time maximum.
    pub max_ms: u64,
}

/// Spikes that reached `latency-monitor-threshold`, by event.
#[derive(Debug, Default)]
pub struct Latency(Mutex<BTreeMap<&'static str, Series>>);

impl Latency {
    /// Records a spike. Only the longest in each second is kept.
    pub fn record(&self, event: &'static str, sample: Sample) {
        let mut events = self.0.lock();
        let series = events.entry(event).or_default();
        series.max_ms = series.max_ms.max(sample.ms);
        match series.samples.back_mut().filter(|last| last.at_s == sample.at_s) {
            Some(last) => last.ms = last.ms.max(sample.ms),
            None => series.samples.push_back(sample),
        }
        if series.samples.len() > SAMPLES_MAX {
            series.samples.pop_front();
        }
    }

    /// All events that have samples.
    pub fn all(&self) -> Vec<(&'static str, Series)> {
        self.0.lock().iter().map(|(event, series)| (*event, series.clone())).collect()
    }

    /// The samples of an event.
    pub fn series(&self, event: &[u8]) -> Option<Series> {
        let events = self.0.lock();
        let found = events.iter().find(|(name, _)| name.as_bytes().eq_ignore_ascii_case(event));
        found.map(|(_, series)| series.clone())
    }

    /// Clears the given events, or all if none is given. Returns the number cleared.
    pub fn reset(&self, events: &[&[u8]]) -> usize {
        let mut by_event = self.0.lock();
        let before = by_event.len();
        by_event.retain(|name, _| {
            let is_named = events.iter().any(|event| name.as_bytes().eq_ignore_ascii_case(event));
            !events.is_empty() && !is_named
        });
        before - by_event.len()
    }
}

/// Renders a series as an ASCII chart.
pub fn graph(event: &str, series: &Series, now_s: i64) -> String {
    let shown: Vec<Sample> = series.samples.iter().rev().take(COLUMNS).rev().copied().collect();
    let high = shown.iter().map(|sample| sample.ms).max().unwrap_or(0);
    let low = shown.iter().map(|sample| sample.ms).min().unwrap_or(0);
    let mut out = format!(
        "{event} - high {high} ms, low {low} ms (all time high {} ms)\n{}\n",
        series.max_ms,
        "-".repeat(COLUMNS)
    );
    // Heights in halves of a row: a bar ends in `_` or in `#`, and stands on `|`.
    let halves = |sample: &Sample| match high - low {
        0 => 1,
        range => ((sample.ms - low) as usize * (2 * ROWS - 1)) / range as usize + 1,
    };
    for row in (0..ROWS).rev() {
        let line: String = shown
            .iter()
            .map(|sample| match halves(sample) as isize - 2 * row as isize {
                ..=0 => ' ',
                1 => '_',
                2 => '#',
                _ => '|',
            })
            .collect();
        let _infallible = writeln!(out, "{}", line.trim_end());
    }
    out.push('\n');
    let labels: Vec<Vec<char>> =
        shown.iter().map(|sample| format_age(now_s - sample.at_s).chars().collect()).collect();
    for row in 0..labels.iter().map(Vec::len).max().unwrap_or(0) {
        let line: String =
            labels.iter().map(|label| label.get(row).copied().unwrap_or(' ')).collect();
        let _infallible = writeln!(out, "{}", line.trim_end());
    }
    out
}

/// A number of seconds in its largest unit.
fn format_age(seconds: i64) -> String {
    match seconds.max(0) {
        seconds @ ..60 => format!("{seconds}s"),
        seconds @ ..3600 => format!("{}m", seconds / 60),
        seconds @ ..86_400 => format!("{}h", seconds / 3600),
        seconds => format!("{}d", seconds / 86_400),
    }
}

/// Advice by event name prefix.
const ADVICE: &[(&str, &str)] = &[
    (
        "command",
        "SLOWLOG GET lists the commands; check that slowlog-log-slower-than is not above \
      latency-monitor-threshold. Read large collections incrementally (SCAN, ranges).",
    ),
    (
        "fast-command",
        "Cheap commands were slow, so the process was starved of CPU: \
      look for other load on the machine, and measure with redis-cli --intrinsic-latency 10.",
    ),
    (
        "script",
        "Slow scripts blocked commands on their keys: do less work per call. \
      SLOWLOG GET shows which ones.",
    ),
    (
        "slot-wait",
        "Commands contended for the same slot: spread a hot key or hash tag over several slots. \
         Find it with HOTKEYS, or look for a slow script in SLOWLOG GET.",
    ),
    (
        "client-output",
        "Clients did not read their replies: CLIENT LIST shows them (omem). They request too much data at \
      once, or are overloaded themselves.",
    ),
    (
        "memory-pressure",
        "Writers were faster than eviction, indexing or defragmentation: raise maxmemory, or add \
      masters.",
    ),
    (
        "snapshot-pressure",
        "Writers were stalled by a snapshot whose disk or replica cannot keep up: save at quieter \
      times (save), on a replica, or on a faster disk.",
    ),
    (
        "aof",
        "The disk stalled the AOF: use a local SSD or a different appendfsync policy; \
         no-appendfsync-on-rewrite reduces disk load during a rewrite.",
    ),
    (
        "expire",
        "Many or large keys expired at once: add jitter to their TTLs, and see \
      active-expire-effort and lazyfree-lazy-expire.",
    ),
    (
        "eviction",
        "Keys were evicted to free memory: raise maxmemory, or add masters. For single long \
      cycles see maxmemory-eviction-tenacity and lazyfree-lazy-eviction.",
    ),
];

/// Builds the `LATENCY DOCTOR` report.
pub fn diagnosis(events: &[(&'static str, Series)], threshold_ms: u64) -> String {
    if events.is_empty() && threshold_ms == 0 {
        return "Latency is not being monitored. CONFIG SET latency-monitor-threshold \
                <milliseconds> enables it.\n"
            .to_owned();
    }
    if events.is_empty() {
        return format!("Nothing has taken {threshold_ms} ms or more. All is well.\n");
    }
    let mut out = String::from("These events stalled clients:\n\n");
    for (number, (event, series)) in events.iter().enumerate() {
        let count = series.samples.len().max(1) as u64;
        let average = series.samples.iter().map(|sample| sample.ms).sum::<u64>() / count;
        let deviation =
            series.samples.iter().map(|sample| sample.ms.abs_diff(average)).sum::<u64>() / count;
        let first = series.samples.front().map_or(0, |sample| sample.at_s);
        let last = series.samples.back().map_or(0, |sample| sample.at_s);
        let _infallible = writeln!(
            out,
            "{}. {event}: {count} spikes (average {average} ms, mean deviation {deviation} ms, one in \
             {:.2} s). Worst of all time: {} ms.",
            number + 1,
            (last - first) as f64 / count as f64,
            series.max_ms,
        );
    }
    out.push_str("\nSuggestions:\n\n");
    for (prefix, text) in ADVICE {
        if events.iter().any(|(event, _)| event.starts_with(prefix)) {
            let _infallible = writeln!(out, "- {text}");
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    fn latency() -> Latency {
        let latency = Latency::default();
        for (at_s, ms) in [(10, 100), (10, 300), (11, 200), (75, 500)] {
            latency.record("command", Sample { at_s, ms });
        }
        latency
    }

    #[test]
    fn the_longest_spike_per_second_is_kept() {
        let latency = latency();
        let series = latency.series(b"COMMAND").unwrap();
        let samples: Vec<u64> = series.samples.iter().map(|sample| sample.ms).collect();
        assert_eq!((samples, series.max_ms), (vec![300, 200, 500], 500));
        (100..400).for_each(|at_s| latency.record("command", Sample { at_s, ms: 1 }));
        assert_eq!(latency.series(b"command").unwrap().samples.len(), SAMPLES_MAX);
        assert_eq!(latency.reset(&[b"expire-cycle"]), 0);
        assert_eq!(latency.reset(&[]), 1);
        assert!(latency.all().is_empty());
    }

    #[test]
    fn a_graph_shows_heights_and_ages() {
        let text = graph("command", &latency().series(b"command").unwrap(), 80);
        let want = format!(
            "command - high 500 ms, low 200 ms (all time high 500 ms)\n{}\n  #\n  |\n_ |\n|_|\n\n\
             115\nmms\n",
            "-".repeat(80)
        );
        assert_eq!(text, want);
    }

    #[test]
    fn the_diagnosis_names_events_and_remedies() {
        assert!(diagnosis(&[], 0).contains("latency-monitor-threshold"));
        assert!(diagnosis(&[], 5).contains("well"));
        let text = diagnosis(&latency().all(), 5);
        assert!(text.contains("1. command: 3 spikes") && text.contains("SLOWLOG"), "{text}");
        assert!(!text.contains("disk"), "{text}");
    }
}
