//! Row sorting and top-k selection.

use std::cmp::{Ordering, Reverse};
use std::collections::BinaryHeap;
use std::sync::Arc;

use super::row::Row;

/// A sort order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Order {
    /// Sort keys, most significant first.
    pub(crate) keys: Vec<SortKey>,
    /// Whether null is the smallest value, as it is for groups. Documents without a value always
    /// sort last.
    pub(crate) null_is_least: bool,
    /// Whether ties are in reverse insertion order.
    pub(crate) reverse_ties: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SortKey {
    /// Highest score first.
    Score,
    /// A column index, and whether the order is descending.
    Value(usize, bool),
}

impl Order {
    fn compare(&self, a: &Row, b: &Row) -> Ordering {
        let by = |key: &SortKey| match *key {
            SortKey::Score => b.score.total_cmp(&a.score),
            SortKey::Value(column, descending) => {
                let (a, b) = (&a.values[column], &b.values[column]);
                match (a.is_null(), b.is_null()) {
                    _ if self.null_is_least && descending => b.order(a),
                    _ if self.null_is_least => a.order(b),
                    // Nulls sort last in both directions.
                    (false, false) if descending => b.order(a),
                    (false, false) => a.order(b),
                    (a, b) => a.cmp(&b),
                }
            }
        };
        self.keys.iter().map(by).find(|order| order.is_ne()).unwrap_or(Ordering::Equal)
    }
}

/// A heap entry: a row, its sequence number and the sort order.
#[derive(Debug)]
struct Ranked {
    row: Row,
    number: u64,
    order: Arc<Order>,
}

impl Ord for Ranked {
    fn cmp(&self, other: &Ranked) -> Ordering {
        let found = self.number.cmp(&other.number);
        let found = if self.order.reverse_ties { found.reverse() } else { found };
        self.order.compare(&self.row, &other.row).then(found)
    }
}

impl PartialOrd for Ranked {
    fn partial_cmp(&self, other: &Ranked) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Ranked {
    fn eq(&self, other: &Ranked) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Ranked {}

/// Sorts rows, retaining the first `limit`.
#[derive(Debug)]
pub(crate) struct Sorter {
    order: Arc<Order>,
    limit: usize,
    /// Max-heap: the worst retained row is on top.
    kept: BinaryHeap<Ranked>,
    /// Min-heap for output, filled after all rows have been added.
    sorted: BinaryHeap<Reverse<Ranked>>,
    added: u64,
    bytes: usize,
}

impl Sorter {
    /// Column index of the primary sort key.
    pub(super) fn first_column(&self) -> Option<usize> {
        let SortKey::Value(column, _) = self.order.keys.first()? else { return None };
        Some(*column)
    }

    pub(crate) fn new(order: Order, limit: usize) -> Sorter {
        Sorter {
            order: order.into(),
            limit,
            kept: BinaryHeap::new(),
            sorted: BinaryHeap::new(),
            added: 0,
            bytes: 0,
        }
    }

    /// Sets the number of rows to retain. Call before adding any.
    pub(super) fn set_limit(&mut self, limit: usize) {
        self.limit = limit;
    }

    /// Takes the row if it ranks within the limit.
    pub(crate) fn add(&mut self, row: &mut Row) {
        self.added += 1;
        if self.kept.len() >= self.limit {
            let Some(last) = self.kept.peek() else { return };
            let order = self.order.compare(row, &last.row);
            if order.is_gt() || (order.is_eq() && !self.order.reverse_ties) {
                return;
            }
            let last = self.kept.pop().expect("the heap is not empty");
            self.bytes -= last.row.bytes();
        }
        let row = std::mem::take(row);
        self.bytes += row.bytes();
        self.kept.push(Ranked { row, number: self.added, order: self.order.clone() });
    }

    /// Returns whether the heap is full, and its worst row.
    pub(crate) fn last(&self) -> (bool, Option<&Row>) {
        (self.kept.len() >= self.limit, self.kept.peek().map(|last| &last.row))
    }

    /// The primary sort key.
    pub(crate) fn first_key(&self) -> Option<SortKey> {
        self.order.keys.first().copied()
    }

    /// Number of rows added, including discarded ones.
    pub(crate) fn added(&self) -> u64 {
        self.added
    }

    /// Returns the next row after all have been added. Pops lazily, to avoid stalling on a full
    /// sort.
    pub(crate) fn next(&mut self) -> Option<Row> {
        if !self.kept.is_empty() {
            let kept = std::mem::take(&mut self.kept).into_vec();
            self.sorted = kept.into_iter().map(Reverse).collect::<Vec<_>>().into();
        }
        let Reverse(first) = self.sorted.pop()?;
        self.bytes -= first.row.bytes();
        Some(first.row)
    }

    /// Memory used by the rows, in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::value::Value;

    fn sorted(descending: bool, limit: usize) -> Vec<Option<f64>> {
        let keys = vec![SortKey::Value(0, descending)];
        let mut sorter =
            Sorter::new(Order { keys, null_is_least: false, reverse_ties: descending }, limit);
        for (number, value) in [3.0, 1.0, f64::NAN, 2.0, 1.0].into_iter().enumerate() {
            let value = if value.is_nan() { Value::Null } else { Value::Number(value) };
            let score = number as f64;
            sorter.add(&mut Row { locator: None, score, values: vec![value] });
        }
        assert_eq!(sorter.added(), 5);
        let rows: Vec<Row> = std::iter::from_fn(|| sorter.next()).collect();
        assert_eq!(sorter.bytes(), 0);
        rows.iter().map(|row| row.values[0].number()).collect()
    }

    #[test]
    fn rows_without_a_value_come_last() {
        assert_eq!(sorted(false, 9), [Some(1.0), Some(1.0), Some(2.0), Some(3.0), None]);
        assert_eq!(sorted(true, 9), [Some(3.0), Some(2.0), Some(1.0), Some(1.0), None]);
        assert_eq!(sorted(false, 2), [Some(1.0), Some(1.0)]);
        assert_eq!(sorted(true, 0), []);
    }
}
