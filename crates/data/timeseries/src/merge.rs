//! K-way merge of series, reducing the values at each timestamp.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use crate::Sample;
use crate::aggregate::{Aggregation, Aggregator};

/// The samples of several series, reduced, oldest first.
pub struct Merged<I> {
    sources: Vec<I>,
    /// Each source's next sample: timestamp, source index and value bits.
    next: BinaryHeap<Reverse<(u64, usize, u64)>>,
    aggregation: Aggregation,
}

/// Merges sources that are in ascending time order.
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
            // One series' empty bucket (NaN) must not affect the others.
            let sample = Sample { time, value: f64::from_bits(bits) };
            if self.aggregation.aggregator().accepts(sample.value) {
                self.aggregation.add(sample);
                value = self.aggregation.value();
            }
        }
        self.aggregation.reset();
        Some(Sample { time, value: value.unwrap_or(f64::NAN) })
    }
}
