//! Several series as one: the values of each time are reduced.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use crate::Sample;
use crate::aggregate::{Aggregation, Aggregator};

/// The samples of several series, reduced, oldest first.
pub struct Merged<I> {
    sources: Vec<I>,
    /// The next sample of each source: its time, which source, its value.
    next: BinaryHeap<Reverse<(u64, usize, u64)>>,
    aggregation: Aggregation,
}

/// Merges samples that come oldest first.
pub fn merge<I: Iterator<Item = Sample>>(sources: Vec<I>, reducer: Aggregator) -> Merged<I> {
    let next = BinaryHeap::with_capacity(sources.len());
    let mut merged = Merged { sources, next, aggregation: Aggregation::new(reducer, false) };
    (0..merged.sources.len()).for_each(|source| merged.advance(source));
    merged
}

impl<I: Iterator<Item = Sample>> Merged<I> {
    fn advance(&mut self, source: usize) {
        if let Some(Sample { time, value }) = self.sources[source].next() {
            self.next.push(Reverse((time, source, value.to_bits())));
        }
    }
}

impl<I: Iterator<Item = Sample>> Iterator for Merged<I> {
    type Item = Sample;

    fn next(&mut self) -> Option<Sample> {
        let Reverse((time, ..)) = *self.next.peek()?;
        let mut value = (self.aggregation.aggregator() == Aggregator::CountNan).then_some(0.0);
        while let Some(Reverse((next, source, bits))) = self.next.peek().copied()
            && next == time
        {
            self.next.pop();
            self.advance(source);
            // An empty bucket of one series says nothing about the others.
            let sample = Sample { time, value: f64::from_bits(bits) };
            if self.aggregation.aggregator().takes(sample.value) {
                self.aggregation.add(sample);
                value = self.aggregation.value();
            }
        }
        self.aggregation.reset();
        Some(Sample { time, value: value.unwrap_or(f64::NAN) })
    }
}
