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
pub(crate) enum Metric {
    /// Time, in CPU ticks.
    Processor,
    /// Bytes of requests and replies.
    Network,
}

/// The top keys by total.
#[derive(Debug)]
struct Top {
    count: usize,
    /// `ROWS` times `WIDTH`.
    sketch: Vec<u64>,
    /// The keys with the highest counts, in no order.
    kept: Vec<(Box<[u8]>, u64)>,
}

impl Top {
    fn new(count: usize) -> Top {
        Top { count, sketch: vec![0; ROWS * WIDTH], kept: Vec::with_capacity(count) }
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
        if let Some((_, known)) = self.kept.iter_mut().find(|(known, _)| **known == *key) {
            *known = sum;
            return;
        }
        if self.kept.len() < self.count {
            self.kept.push((key.into(), sum));
            return;
        }
        let least = self.kept.iter_mut().min_by_key(|(_, known)| *known);
        if let Some(least) = least.filter(|(_, known)| *known < sum) {
            *least = (key.into(), sum);
        }
    }

    /// Highest first.
    fn ranked(&self) -> Vec<(&[u8], u64)> {
        let mut ranked: Vec<_> = self.kept.iter().map(|(key, sum)| (&**key, *sum)).collect();
        ranked.sort_by_key(|(key, sum)| (std::cmp::Reverse(*sum), *key));
        ranked
    }
}

/// The options of `HOTKEYS START`.
#[derive(Debug, Clone)]
pub(crate) struct Wish {
    /// The enabled metrics, by [`Metric`].
    pub(crate) metrics: [bool; 2],
    /// The number of keys to report.
    pub(crate) count: usize,
    /// Time after which tracking stops automatically.
    pub(crate) duration: Option<Millis>,
    /// Sample one in this many commands.
    pub(crate) sample: u64,
    /// The slots to track, ascending; empty means all.
    pub(crate) slots: Vec<Slot>,
}

/// Session totals across all keys, by [`Metric`].
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Sums {
    /// All commands.
    pub(crate) all: [u64; 2],
    /// Commands on the selected slots.
    pub(crate) selected: [u64; 2],
    /// Sampled commands on the selected slots.
    pub(crate) sampled: [u64; 2],
}

/// A hot key tracking session.
#[derive(Debug)]
pub(crate) struct Session {
    /// The session's options.
    pub(crate) wish: Wish,
    /// When it began.
    pub(crate) since: UnixMillis,
    /// When it ended, if it has.
    pub(crate) until: Option<UnixMillis>,
    /// User and system CPU seconds of the process: the baseline while running, the amount used once
    /// stopped.
    pub(crate) processor: [f64; 2],
    /// Totals of the executed commands.
    pub(crate) sums: Sums,
    tops: [Option<Top>; 2],
    hasher: RandomState,
    seen: u64,
}

impl Session {
    /// Starts a session.
    pub(crate) fn new(wish: Wish, now: UnixMillis, processor: [f64; 2]) -> Session {
        let tops = wish.metrics.map(|wanted| wanted.then(|| Top::new(wish.count)));
        Session {
            wish,
            since: now,
            until: None,
            processor,
            sums: Sums::default(),
            tops,
            hasher: RandomState::new(),
            seen: 0,
        }
    }

    /// Whether the session has stopped or reached its duration.
    pub(crate) fn is_over(&self, now: UnixMillis) -> bool {
        self.until.is_some()
            || self.wish.duration.is_some_and(|most| now.0 - self.since.0 >= most.0 as i64)
    }

    /// Stops the session and keeps its results.
    pub(crate) fn stop(&mut self, now: UnixMillis, processor: [f64; 2]) {
        if self.until.is_none() {
            let end = self.wish.duration.map_or(now.0, |most| self.since.0 + most.0 as i64);
            self.until = Some(UnixMillis(end.min(now.0)));
            self.processor = std::array::from_fn(|at| processor[at] - self.processor[at]);
        }
    }

    /// Records a command's cost against its keys.
    pub(crate) fn note<'k>(
        &mut self,
        cost: [u64; 2],
        keys: impl Iterator<Item = (&'k [u8], Slot)>,
    ) {
        add(&mut self.sums.all, cost);
        let wanted = &self.wish.slots;
        let mut keys = keys
            .filter(|(_, slot)| wanted.is_empty() || wanted.binary_search(slot).is_ok())
            .peekable();
        if keys.peek().is_none() {
            return;
        }
        add(&mut self.sums.selected, cost);
        self.seen += 1;
        if !self.seen.is_multiple_of(self.wish.sample) {
            return;
        }
        add(&mut self.sums.sampled, cost);
        for (key, _) in keys {
            let hash = self.hasher.hash_one(key);
            for (top, amount) in self.tops.iter_mut().zip(cost) {
                if let Some(top) = top {
                    // Scale by the sampling ratio.
                    top.add(key, hash, amount * self.wish.sample);
                }
            }
        }
    }

    /// The top keys for a metric, if it is enabled.
    pub(crate) fn ranked(&self, metric: Metric) -> Option<Vec<(&[u8], u64)>> {
        self.tops[metric as usize].as_ref().map(Top::ranked)
    }
}

fn add(sums: &mut [u64; 2], amounts: [u64; 2]) {
    sums.iter_mut().zip(amounts).for_each(|(sum, amount)| *sum += amount);
}

#[cfg(test)]
mod tests {
    use super::*;
    use slotward_types::slot_of;

    fn wish() -> Wish {
        Wish { metrics: [true, false], count: 3, duration: None, sample: 1, slots: Vec::new() }
    }

    #[test]
    fn the_hottest_keys_are_found_among_many() {
        let mut session = Session::new(wish(), UnixMillis(0), [0.0; 2]);
        for round in 0..20_000u32 {
            let key = match round % 10 {
                0..3 => "first".to_owned(),
                3..5 => "second".to_owned(),
                5 => "third".to_owned(),
                _ => format!("key:{round}"),
            };
            session.note([10, 1], [(key.as_bytes(), slot_of(key.as_bytes()))].into_iter());
        }
        let ranked = session.ranked(Metric::Processor).unwrap();
        let names: Vec<_> = ranked.iter().map(|(key, _)| String::from_utf8_lossy(key)).collect();
        assert_eq!(names, ["first", "second", "third"]);
        assert!((60_000..66_000).contains(&ranked[0].1), "{ranked:?}");
        assert!(session.ranked(Metric::Network).is_none());
        assert_eq!(session.sums.all, [200_000, 20_000]);
    }

    #[test]
    fn slots_samples_and_durations_limit_what_is_seen() {
        let (a, b) = (slot_of(b"a"), slot_of(b"b"));
        let wish = Wish { sample: 2, slots: vec![a], duration: Some(Millis(50)), ..wish() };
        let mut session = Session::new(wish, UnixMillis(100), [1.0, 1.0]);
        for _ in 0..10 {
            session.note([1, 1], [(&b"a"[..], a)].into_iter());
            session.note([1, 1], [(&b"b"[..], b)].into_iter());
            session.note([1, 1], std::iter::empty());
        }
        let Sums { all, selected, sampled } = session.sums;
        assert_eq!((all[0], selected[0], sampled[0]), (30, 10, 5));
        assert_eq!(session.ranked(Metric::Processor).unwrap(), [(&b"a"[..], 10)]);
        assert!(!session.is_over(UnixMillis(149)) && session.is_over(UnixMillis(150)));
        session.stop(UnixMillis(500), [3.0, 1.5]);
        assert_eq!((session.until, session.processor), (Some(UnixMillis(150)), [2.0, 0.5]));
    }
}
