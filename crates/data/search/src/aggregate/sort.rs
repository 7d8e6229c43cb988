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
    pub(crate) null_is_smallest: bool,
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
                let a = &a.values[column];
                let b = &b.values[column];
                match (a.is_null(), b.is_null()) {
                    _ if self.null_is_smallest && descending => b.order(a),
                    _ if self.null_is_smallest => a.order(b),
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
struct HeapEntry {
    row: Row,
    seq: u64,
    order: Arc<Order>,
}

impl Ord for HeapEntry {
    fn cmp(&self, other: &HeapEntry) -> Ordering {
        let tie_break = self.seq.cmp(&other.seq);
        let tie_break = if self.order.reverse_ties { tie_break.reverse() } else { tie_break };
        self.order.compare(&self.row, &other.row).then(tie_break)
    }
}

impl PartialOrd for HeapEntry {
    fn partial_cmp(&self, other: &HeapEntry) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for HeapEntry {
    fn eq(&self, other: &HeapEntry) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for HeapEntry {}

/// Sorts rows, retaining the first `limit`.
#[derive(Debug)]
pub(crate) struct Sorter {
    order: Arc<Order>,
    limit: usize,
    /// Max-heap: the worst retained row is on top.
    top_k: BinaryHeap<HeapEntry>,
    /// Min-heap for output, filled after all rows have been added.
    sorted: BinaryHeap<Reverse<HeapEntry>>,
    input_count: u64,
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
            top_k: BinaryHeap::new(),
            sorted: BinaryHeap::new(),
            input_count: 0,
            bytes: 0,
        }
    }

    /// Sets the number of rows to retain. Call before adding any.
    pub(super) fn set_limit(&mut self, limit: usize) {
        self.limit = limit;
    }

    /// Keeps ties in input order, for rows that shards have sorted. Otherwise their order would
    /// depend on how many rows each shard sent, and pages would overlap. Call before adding rows.
    pub(crate) fn keep_tie_order(&mut self) {
        Arc::make_mut(&mut self.order).reverse_ties = false;
    }

    /// Takes the row if it ranks within the limit.
    pub(crate) fn add(&mut self, row: &mut Row) {
        self.input_count += 1;
        if self.top_k.len() >= self.limit {
            let Some(worst) = self.top_k.peek() else { return };
            let order = self.order.compare(row, &worst.row);
            if order.is_gt() || (order.is_eq() && !self.order.reverse_ties) {
                return;
            }
            let worst = self.top_k.pop().expect("the heap is not empty");
            self.bytes -= worst.row.bytes();
        }
        let row = std::mem::take(row);
        self.bytes += row.bytes();
        self.top_k.push(HeapEntry { row, seq: self.input_count, order: self.order.clone() });
    }

    /// Returns whether the heap is full, and its worst row.
    pub(crate) fn worst(&self) -> (bool, Option<&Row>) {
        (self.top_k.len() >= self.limit, self.top_k.peek().map(|worst| &worst.row))
    }

    /// The primary sort key.
    pub(crate) fn first_key(&self) -> Option<SortKey> {
        self.order.keys.first().copied()
    }

    /// Number of rows added, including discarded ones.
    pub(crate) fn input_count(&self) -> u64 {
        self.input_count
    }

    /// Returns the next row after all have been added. Pops lazily, to avoid stalling on a full
    /// sort.
    pub(crate) fn next(&mut self) -> Option<Row> {
        if !self.top_k.is_empty() {
            let top_k = std::mem::take(&mut self.top_k).into_vec();
            self.sorted = top_k.into_iter().map(Reverse).collect::<Vec<_>>().into();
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
            Sorter::new(Order { keys, null_is_smallest: false, reverse_ties: descending }, limit);
        for (seq, value) in [3.0, 1.0, f64::NAN, 2.0, 1.0].into_iter().enumerate() {
            let value = if value.is_nan() { Value::Null } else { Value::Number(value) };
            let score = seq as f64;
            sorter.add(&mut Row { locator: None, score, values: vec![value] });
        }
        assert_eq!(sorter.input_count(), 5);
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
