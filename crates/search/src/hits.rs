//! The first documents of an answer, for `FT.SEARCH`.

use crate::aggregate::{Order, Row, SortKey, Sorter};
use crate::run::{Batch, Threshold};
use crate::value::Value;

/// The most rows that can be asked for, offset included. They are kept while others are looked for.
const ROWS_MAX: usize = 1_000_000;

/// Counts the documents that fit, and keeps those that are wanted.
#[derive(Debug)]
pub struct Hits {
    sorter: Sorter,
    offset: usize,
    /// Documents that fit, and were only counted.
    counted: u64,
    /// The highest score, if the others are shown as parts of it.
    highest: Option<f64>,
    /// It counts no further.
    enough: u64,
}

impl Hits {
    /// The best documents by their scores, so many after as many others.
    pub fn by_score(offset: usize, count: usize) -> Hits {
        Hits::new(SortKey::Score, false, offset, count)
    }

    /// The first documents by the first value of their rows, or the last ones.
    pub fn by_value(highest_first: bool, offset: usize, count: usize) -> Hits {
        Hits::new(SortKey::Value(0, highest_first), highest_first, offset, count)
    }

    fn new(key: SortKey, last_first: bool, offset: usize, count: usize) -> Hits {
        let order = Order { keys: vec![key], null_is_least: false, last_first };
        let limit = if count == 0 { 0 } else { offset.saturating_add(count).min(ROWS_MAX) };
        Hits {
            sorter: Sorter::new(order, limit),
            offset,
            counted: 0,
            highest: None,
            enough: u64::MAX,
        }
    }

    /// Shows scores as parts of the highest one.
    #[must_use]
    pub fn normalized(mut self) -> Hits {
        self.highest = Some(0.0);
        self
    }

    /// Wants no more documents than so many, and counts no further.
    #[must_use]
    pub(crate) fn up_to(self, enough: u64) -> Hits {
        Hits { enough, ..self }
    }

    /// Whether more documents could change the answer.
    pub fn wants_more(&self) -> bool {
        self.total() < self.enough
    }

    /// Takes documents in. The batch learns which others need only be counted.
    pub fn add(&mut self, batch: &mut Batch) {
        let width = batch.values.len().checked_div(batch.rows.len()).unwrap_or_default();
        let mut values = batch.values.drain(..);
        let mut row = Row::default();
        for (locator, score) in batch.rows.drain(..) {
            self.highest = self.highest.map(|highest| highest.max(score));
            row.values.clear();
            row.values.extend(values.by_ref().take(width));
            (row.locator, row.score) = (Some(locator), score);
            self.sorter.add(&mut row);
        }
        self.counted += std::mem::take(&mut batch.counted);
        batch.threshold = self.threshold();
    }

    fn threshold(&self) -> Threshold {
        match (self.sorter.last(), self.sorter.first_key()) {
            ((true, None), _) => Threshold::Unreachable,
            ((true, Some(last)), Some(SortKey::Score)) => Threshold::Score(last.score),
            ((true, Some(last)), Some(SortKey::Value(_, highest_first))) => match last.values[0] {
                Value::Number(number) if highest_first => Threshold::AtLeast(number),
                Value::Number(number) => Threshold::AtMost(number),
                _ => Threshold::None,
            },
            _ => Threshold::None,
        }
    }

    /// How many documents fit.
    pub fn total(&self) -> u64 {
        (self.sorter.added() + self.counted).min(self.enough)
    }

    /// Those that are wanted, in order.
    pub fn finish(mut self) -> Vec<Row> {
        let highest = self.highest.filter(|highest| *highest > 0.0).unwrap_or(1.0);
        let rows = std::iter::from_fn(|| self.sorter.next()).skip(self.offset);
        rows.map(|row| Row { score: row.score / highest, ..row }).collect()
    }
}
