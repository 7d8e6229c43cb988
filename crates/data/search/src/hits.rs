//! Top-k result collection for `FT.SEARCH`.

use crate::aggregate::{Order, Row, SortKey, Sorter};
use crate::run::{Batch, Threshold};
use crate::value::Value;

/// Counts matches and retains the requested page.
#[derive(Debug)]
pub struct Hits {
    sorter: Sorter,
    offset: usize,
    /// Number of matches that were counted without being collected.
    pruned_count: u64,
    /// The highest score, if scores are normalized.
    max_score: Option<f64>,
    /// Counting stops at this total.
    total_max: u64,
}

impl Hits {
    /// Collects `count` documents after `offset`, by descending score.
    pub fn by_score(offset: usize, count: usize) -> Hits {
        Hits::new(SortKey::Score, false, offset, count)
    }

    /// Collects documents sorted by their first column.
    pub fn by_value(descending: bool, offset: usize, count: usize) -> Hits {
        Hits::new(SortKey::Value(0, descending), descending, offset, count)
    }

    fn new(key: SortKey, reverse_ties: bool, offset: usize, count: usize) -> Hits {
        let order = Order { keys: vec![key], null_is_smallest: false, reverse_ties };
        let limit = if count == 0 { 0 } else { offset.saturating_add(count) };
        Hits {
            sorter: Sorter::new(order, limit),
            offset,
            pruned_count: 0,
            max_score: None,
            total_max: u64::MAX,
        }
    }

    /// Divides all scores by the highest.
    #[must_use]
    pub fn normalized(mut self) -> Hits {
        self.max_score = Some(0.0);
        self
    }

    /// Prepares for merging the sorted results of shards.
    #[must_use]
    pub fn into_coordinator(mut self) -> Hits {
        self.sorter.keep_tie_order();
        self
    }

    /// Stops collecting and counting after `total_max` matches.
    #[must_use]
    pub(crate) fn with_total_max(self, total_max: u64) -> Hits {
        Hits { total_max, ..self }
    }

    /// Whether more documents could change the result.
    pub fn wants_more(&self) -> bool {
        self.total() < self.total_max
    }

    /// Consumes a batch and updates its threshold, beyond which matches are only counted.
    pub fn add(&mut self, batch: &mut Batch) {
        let width = batch.values.len().checked_div(batch.rows.len()).unwrap_or_default();
        let mut values = batch.values.drain(..);
        let mut row = Row::default();
        for (locator, score) in batch.rows.drain(..) {
            self.max_score = self.max_score.map(|max_score| max_score.max(score));
            row.values.clear();
            row.values.extend(values.by_ref().take(width));
            row.locator = Some(locator);
            row.score = score;
            self.sorter.add(&mut row);
        }
        self.pruned_count += std::mem::take(&mut batch.pruned_count);
        batch.threshold = self.threshold();
    }

    fn threshold(&self) -> Threshold {
        match (self.sorter.worst(), self.sorter.first_key()) {
            ((true, None), _) => Threshold::Unreachable,
            ((true, Some(last)), Some(SortKey::Score)) => Threshold::Score(last.score),
            ((true, Some(last)), Some(SortKey::Value(_, descending))) => match last.values[0] {
                Value::Number(number) if descending => Threshold::AtLeast(number),
                Value::Number(number) => Threshold::AtMost(number),
                _ => Threshold::None,
            },
            _ => Threshold::None,
        }
    }

    /// Total number of matches.
    pub fn total(&self) -> u64 {
        (self.sorter.input_count() + self.pruned_count).min(self.total_max)
    }

    /// Returns the requested page, in order.
    pub fn finish(mut self) -> Vec<Row> {
        let max_score = self.max_score.filter(|max_score| *max_score > 0.0).unwrap_or(1.0);
        let rows = std::iter::from_fn(|| self.sorter.next()).skip(self.offset);
        rows.map(|row| Row { score: row.score / max_score, ..row }).collect()
    }
}
