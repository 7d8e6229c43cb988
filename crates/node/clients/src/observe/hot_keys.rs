//! `HOTKEYS`: on-demand tracking of the keys that use the most CPU time and network bytes.
//!
//! Every key is counted in a count-min sketch, which never underestimates, and only the top keys
//! are stored by name. Memory usage is independent of the number of keys.

use std::hash::{BuildHasher, RandomState};

use slotward_types::{Millis, Slot, UnixMillis};

/// Rows of the sketch and counters in each.
const ROWS: usize = 4;
const WIDTH: usize = 1 << 13;

/// A tracked metric; indexes the per-metric arrays.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Metric {
    /// Time, in CPU ticks.
    Cpu,
    /// Bytes of requests and replies.
    Network,
}

/// The top keys by total.
#[derive(Debug)]
struct TopKeys {
    capacity: usize,
    /// `ROWS` times `WIDTH`.
    sketch: Vec<u64>,
    /// The keys with the highest counts, in no order.
    entries: Vec<(Box<[u8]>, u64)>,
}

impl TopKeys {
    fn new(capacity: usize) -> TopKeys {
        TopKeys { capacity, sketch: vec![0; ROWS * WIDTH], entries: Vec::with_capacity(capacity) }
    }

    fn add(&mut self, key: &[u8], hash: u64, amount: u64) {
        let mut sum = u64::MAX;
        for row in 0..ROWS {
            // Each row uses different bits of the hash.
            let column = (hash >> (13 * row)) as usize % WIDTH;
            let counter = &mut self.sketch[row * WIDTH + column];
            *counter += amount;
            sum = sum.min(*counter);
        }
        if let Some((_, known)) = self.entries.iter_mut().find(|(known, _)| **known == *key) {
            *known = sum;
            return;
        }
        if self.entries.len() < self.capacity {
            self.entries.push((key.into(), sum));
            return;
        }
        let least = self.entries.iter_mut().min_by_key(|(_, known)| *known);
        if let Some(least) = least.filter(|(_, known)| *known < sum) {
            *least = (key.into(), sum);
        }
    }

    /// Highest first.
    fn ranked(&self) -> Vec<(&[u8], u64)> {
        let mut ranked: Vec<_> = self.entries.iter().map(|(key, sum)| (&**key, *sum)).collect();
        ranked.sort_by_key(|(key, sum)| (std::cmp::Reverse(*sum), *key));
        ranked
    }
}

/// The options of `HOTKEYS START`.
#[derive(Debug, Clone)]
pub struct HotKeysConfig {
    /// The enabled metrics, by [`Metric`].
    pub metrics: [bool; 2],
    /// The number of keys to report.
    pub count: usize,
    /// Time after which tracking stops automatically.
    pub duration: Option<Millis>,
    /// Sample one in this many commands.
    pub sample_ratio: u64,
    /// The slots to track, ascending; empty means all.
    pub slots: Vec<Slot>,
}

/// Session totals across all keys, by [`Metric`].
#[derive(Debug, Clone, Copy, Default)]
pub struct Sums {
    /// All commands.
    pub all: [u64; 2],
    /// Commands on the selected slots.
    pub selected: [u64; 2],
    /// Sampled commands on the selected slots.
    pub sampled: [u64; 2],
}

/// A hot key tracking session.
#[derive(Debug)]
pub struct Session {
    /// The session's options.
    pub config: HotKeysConfig,
    /// The start time.
    pub started_at: UnixMillis,
    /// The stop time; `None` while running.
    pub stopped_at: Option<UnixMillis>,
    /// User and system CPU seconds of the process: the baseline while running, the amount used once
    /// stopped.
    pub cpu_time: [f64; 2],
    /// Totals of the executed commands.
    pub sums: Sums,
    top_keys: [Option<TopKeys>; 2],
    hasher: RandomState,
    command_count: u64,
}

impl Session {
    /// Starts a session.
    pub fn new(config: HotKeysConfig, now: UnixMillis, cpu_time: [f64; 2]) -> Session {
        let top_keys = config.metrics.map(|enabled| enabled.then(|| TopKeys::new(config.count)));
        Session {
            config,
            started_at: now,
            stopped_at: None,
            cpu_time,
            sums: Sums::default(),
            top_keys,
            hasher: RandomState::new(),
            command_count: 0,
        }
    }

    /// Whether the session has stopped or reached its duration.
    pub fn is_finished(&self, now: UnixMillis) -> bool {
        self.stopped_at.is_some()
            || self
                .config
                .duration
                .is_some_and(|duration| now.0 - self.started_at.0 >= duration.0 as i64)
    }

    /// Stops the session and keeps its results.
    pub fn stop(&mut self, now: UnixMillis, cpu_time: [f64; 2]) {
        if self.stopped_at.is_none() {
            let end = self
                .config
                .duration
                .map_or(now.0, |duration| self.started_at.0 + duration.0 as i64);
            self.stopped_at = Some(UnixMillis(end.min(now.0)));
            self.cpu_time = std::array::from_fn(|at| cpu_time[at] - self.cpu_time[at]);
        }
    }

    /// Records a command's cost against its keys.
    pub fn record<'k>(&mut self, cost: [u64; 2], keys: impl Iterator<Item = (&'k [u8], Slot)>) {
        add(&mut self.sums.all, cost);
        let slots = &self.config.slots;
        let mut keys = keys
            .filter(|(_, slot)| slots.is_empty() || slots.binary_search(slot).is_ok())
            .peekable();
        if keys.peek().is_none() {
            return;
        }
        add(&mut self.sums.selected, cost);
        self.command_count += 1;
        if !self.command_count.is_multiple_of(self.config.sample_ratio) {
            return;
        }
        add(&mut self.sums.sampled, cost);
        for (key, _) in keys {
            let hash = self.hasher.hash_one(key);
            for (top, amount) in self.top_keys.iter_mut().zip(cost) {
                if let Some(top) = top {
                    // Scale by the sampling ratio.
                    top.add(key, hash, amount * self.config.sample_ratio);
                }
            }
        }
    }

    /// The top keys for a metric, if it is enabled.
    pub fn ranked(&self, metric: Metric) -> Option<Vec<(&[u8], u64)>> {
        self.top_keys[metric as usize].as_ref().map(TopKeys::ranked)
    }
}

fn add(sums: &mut [u64; 2], amounts: [u64; 2]) {
    sums.iter_mut().zip(amounts).for_each(|(sum, amount)| *sum += amount);
}

#[cfg(test)]
mod tests {
    use super::*;
    use slotward_types::slot_of;

    fn config() -> HotKeysConfig {
        HotKeysConfig {
            metrics: [true, false],
            count: 3,
            duration: None,
            sample_ratio: 1,
            slots: Vec::new(),
        }
    }

    #[test]
    fn the_hottest_keys_are_found_among_many() {
        let mut session = Session::new(config(), UnixMillis(0), [0.0; 2]);
        for round in 0..20_000u32 {
            let key = match round % 10 {
                0..3 => "first".to_owned(),
                3..5 => "second".to_owned(),
                5 => "third".to_owned(),
                _ => format!("key:{round}"),
            };
            session.record([10, 1], [(key.as_bytes(), slot_of(key.as_bytes()))].into_iter());
        }
        let ranked = session.ranked(Metric::Cpu).unwrap();
        let names: Vec<_> = ranked.iter().map(|(key, _)| String::from_utf8_lossy(key)).collect();
        assert_eq!(names, ["first", "second", "third"]);
        assert!((60_000..66_000).contains(&ranked[0].1), "{ranked:?}");
        assert!(session.ranked(Metric::Network).is_none());
        assert_eq!(session.sums.all, [200_000, 20_000]);
    }

    #[test]
    fn slot_filter_sampling_and_duration_apply() {
        let (a, b) = (slot_of(b"a"), slot_of(b"b"));
        let config = HotKeysConfig {
            sample_ratio: 2,
            slots: vec![a],
            duration: Some(Millis(50)),
            ..config()
        };
        let mut session = Session::new(config, UnixMillis(100), [1.0, 1.0]);
        for _ in 0..10 {
            session.record([1, 1], [(&b"a"[..], a)].into_iter());
            session.record([1, 1], [(&b"b"[..], b)].into_iter());
            session.record([1, 1], std::iter::empty());
        }
        let Sums { all, selected, sampled } = session.sums;
        assert_eq!((all[0], selected[0], sampled[0]), (30, 10, 5));
        assert_eq!(session.ranked(Metric::Cpu).unwrap(), [(&b"a"[..], 10)]);
        assert!(!session.is_finished(UnixMillis(149)) && session.is_finished(UnixMillis(150)));
        session.stop(UnixMillis(500), [3.0, 1.5]);
        assert_eq!((session.stopped_at, session.cpu_time), (Some(UnixMillis(150)), [2.0, 0.5]));
    }
}
