//! `NUMERIC` fields.

use std::collections::BTreeMap;

use slotward_types::Defrag;

use crate::store::{IdRange, Sorted, SparseVec};

/// A numeric range.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Range {
    pub(crate) min: f64,
    pub(crate) max: f64,
    /// Whether `min` is inclusive.
    pub(crate) min_inclusive: bool,
    /// Whether `max` is inclusive.
    pub(crate) max_inclusive: bool,
}

impl Range {
    /// An inclusive range.
    pub(crate) fn closed(min: f64, max: f64) -> Range {
        Range { min, max, min_inclusive: true, max_inclusive: true }
    }

    fn satisfies_min(&self, value: f64) -> bool {
        if self.min_inclusive { value >= self.min } else { value > self.min }
    }

    fn satisfies_max(&self, value: f64) -> bool {
        if self.max_inclusive { value <= self.max } else { value < self.max }
    }

    pub(crate) fn contains(&self, value: f64) -> bool {
        self.satisfies_min(value) && self.satisfies_max(value)
    }
}

/// A column of numeric values, with an index sorted by value.
#[derive(Debug, Default)]
pub(crate) struct NumericField {
    /// Indexed by document. NaN means no value.
    column: SparseVec<f64>,
    /// All values of multi-value documents. The column holds the first.
    multi_values: BTreeMap<u32, Box<[f64]>>,
    points: Sorted<Point>,
}

#[derive(Debug, Clone, Copy)]
#[repr(C, packed(4))]
struct Point {
    value: f64,
    doc: u32,
}

// There is a `Point` per value, and padding would add a third to its size.
const _: () = assert!(size_of::<Point>() == 12);

impl NumericField {
    /// A document's first value.
    #[inline]
    pub(crate) fn get(&self, doc: u32) -> Option<f64> {
        Some(self.column[doc]).filter(|value| !value.is_nan())
    }

    /// Exclusive upper bound on the IDs of documents that have had a value.
    pub(crate) fn end(&self) -> u32 {
        self.column.end()
    }

    /// All values of a document.
    pub(crate) fn doc_values(&self, doc: u32) -> impl Iterator<Item = f64> + '_ {
        let list = if self.multi_values.is_empty() { None } else { self.multi_values.get(&doc) };
        let single = if list.is_some() { None } else { self.get(doc) };
        list.into_iter().flatten().copied().chain(single)
    }

    /// Whether the document has a value in the range.
    pub(crate) fn matches(&self, doc: u32, range: &Range) -> bool {
        range.contains(self.column[doc])
            || !self.multi_values.is_empty()
                && self.doc_values(doc).any(|value| range.contains(value))
    }

    /// Sets a bit for each document with a value in the range. Bit 0 is `base`, a multiple of 64.
    pub(crate) fn mark(&self, range: &Range, base: u32, marks: &mut [u64]) {
        let min = if range.min_inclusive { range.min } else { range.min.next_up() };
        let max = if range.max_inclusive { range.max } else { range.max.next_down() };
        // The range is empty, for example because it starts after infinity.
        if !range.contains(min) || !range.contains(max) {
            return;
        }
        for (word, first) in marks.iter_mut().zip((base..).step_by(64)) {
            *word = bits_between(&self.column.window(first, 64), min, max);
        }
        let end = base.saturating_add(marks.len() as u32 * 64);
        for (doc, values) in self.multi_values.range(base..end) {
            let matches = values.iter().any(|value| range.contains(*value));
            marks[(doc - base) as usize / 64] |= u64::from(matches) << (doc % 64);
        }
    }

    /// Replaces a document's values, which must not be NaN.
    pub(crate) fn set(&mut self, doc: u32, values: &[f64]) {
        if self.doc_values(doc).eq(values.iter().copied()) {
            return;
        }
        let old: Vec<f64> = self.doc_values(doc).collect();
        for value in old {
            let position = self.points.find(|point| is_before(*point, value, doc));
            self.points.remove(position);
        }
        self.multi_values.remove(&doc);
        self.column.set(doc, values.first().copied().unwrap_or(f64::NAN));
        for &value in values {
            assert!(!value.is_nan(), "cannot index NaN");
            let position = self.points.find(|point| is_before(*point, value, doc));
            self.points.insert(position, Point { value, doc });
        }
        if values.len() > 1 {
            self.multi_values.insert(doc, values.into());
        }
    }

    /// Number of values in the range.
    pub(crate) fn count(&self, range: &Range) -> usize {
        let end = self.points.find(|point| range.satisfies_max(point.value));
        let start = self.points.find(|point| !range.satisfies_min(point.value));
        self.points.rank(end).saturating_sub(self.points.rank(start))
    }

    /// The documents with a value in the range, ordered by value.
    pub(crate) fn docs(&self, range: Range) -> impl Iterator<Item = u32> + '_ {
        let start = self.points.find(|point| !range.satisfies_min(point.value));
        let in_range =
            self.points.iter_from(start).take_while(move |point| range.satisfies_max(point.value));
        in_range.map(|point| point.doc)
    }

    /// Heap usage in bytes.
    pub(crate) fn heap_bytes(&self) -> usize {
        // A B-tree node has 11 entries and is about two thirds full.
        let multi_values =
            self.multi_values.values().map(|list| size_of_val(&**list) + 36).sum::<usize>();
        self.column.heap_bytes() + self.points.heap_bytes() + multi_values
    }

    /// Defragments the data of these IDs. Returns whether there are higher IDs.
    pub(crate) fn defragment(&mut self, ids: &IdRange, defrag: &mut Defrag) -> bool {
        self.points.defragment(ids, defrag)
    }
}

/// Bitmask of which of the first 64 values are in `min..=max`.
fn bits_between(values: &[f64], min: f64, max: f64) -> u64 {
    let bit = |(at, value): (usize, &f64)| u64::from((min <= *value) & (*value <= max)) << at;
    match values.first_chunk::<64>() {
        // A fixed length enables auto-vectorization.
        Some(values) => values.iter().enumerate().map(bit).sum(),
        None => values.iter().enumerate().map(bit).sum(),
    }
}

fn is_before(point: Point, value: f64, doc: u32) -> bool {
    let other = point.value;
    let other_doc = point.doc;
    other < value || (other == value && other_doc < doc)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn bounds_are_inclusive_or_exclusive() {
        let range = Range { min: 1.0, max: 2.0, min_inclusive: false, max_inclusive: true };
        assert_eq!(
            [1.0, 1.5, 2.0, 2.1].map(|value| range.contains(value)),
            [false, true, true, false]
        );
        assert!(!Range::closed(f64::NEG_INFINITY, f64::INFINITY).contains(f64::NAN));
    }

    proptest! {
        #[test]
        fn ranges_are_counted_exactly(
            changes in prop::collection::vec((0u32..300, prop::collection::vec(-5i8..5, 0..3)), 0..600),
            (min, max) in (-6i8..6, -6i8..6),
            min_inclusive in any::<bool>(),
            max_inclusive in any::<bool>(),
        ) {
            let (mut field, mut model) = (NumericField::default(), BTreeMap::new());
            for (doc, values) in changes {
                let values: Vec<f64> = values.into_iter().map(f64::from).collect();
                field.set(doc, &values);
                model.insert(doc, values);
            }
            let range = Range { min: min.into(), max: max.into(), min_inclusive, max_inclusive };
            let in_range = model.values().flatten().filter(|&&value| range.contains(value)).count();
            prop_assert_eq!(field.count(&range), in_range);
            prop_assert_eq!(field.docs(range).count(), in_range);
            for (doc, values) in model {
                prop_assert_eq!(field.get(doc), values.first().copied());
                prop_assert_eq!(field.matches(doc, &range), values.iter().any(|&single| range.contains(single)));
            }
        }
    }
}
