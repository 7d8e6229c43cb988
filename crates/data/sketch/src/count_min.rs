//! Count-min sketches: frequency estimates that never undercount and rarely overcount by much.
//!
//! Each row hashes an item to a counter shared with other items. The estimate is the minimum of the
//! item's counters.

use slotward_types::{InvalidParts, ReadParts, WriteParts};

use crate::BYTES_MAX;
use crate::hash::cell_indexes;
use crate::pieces::Budget;

const INVALID: InvalidParts = InvalidParts("a count-min sketch");

/// A merged counter would be negative or overflow.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the sum of the sketches does not fit")]
pub struct CountOverflow;

/// A count-min sketch.
#[derive(Debug, Clone)]
pub struct CountMin {
    width: usize,
    depth: usize,
    /// The sum of all increments.
    total: u64,
    /// In row-major order.
    counters: Vec<u32>,
}

impl CountMin {
    /// An empty sketch of `depth` rows with `width` counters each, neither 0. `None` if it would be
    /// larger than [`BYTES_MAX`].
    pub fn new(width: u64, depth: u64) -> Option<CountMin> {
        let len = CountMin::len(width, depth)?;
        let width = width as usize;
        let depth = depth as usize;
        Some(CountMin { width, depth, total: 0, counters: vec![0; len] })
    }

    /// The number of counters, or `None` if the dimensions are invalid.
    fn len(width: u64, depth: u64) -> Option<usize> {
        let len = usize::try_from(width.checked_mul(depth)?).ok()?;
        (len > 0 && len <= BYTES_MAX / size_of::<u32>()).then_some(len)
    }

    /// The width and depth for an overestimate of at most `error` times the total, except with
    /// probability `failure`. Both are between 0 and 1.
    pub fn size_for(error: f64, failure: f64) -> (u64, u64) {
        // Redis computes the depth in 32 bits.
        let depth = (failure as f32).log10() / 0.5f32.log10();
        ((2.0 / error).ceil() as u64, f64::from(depth).ceil() as u64)
    }

    /// Increments an item's count and returns the new estimate, saturating at `u32::MAX`.
    pub fn add(&mut self, item: &[u8], times: u64) -> u32 {
        let increment = u32::try_from(times).unwrap_or(u32::MAX);
        let mut lowest = u32::MAX;
        for at in cell_indexes(item, self.depth, self.width) {
            let counter = &mut self.counters[at];
            *counter = counter.saturating_add(increment);
            lowest = lowest.min(*counter);
        }
        self.total = self.total.wrapping_add(times);
        lowest
    }

    /// The item's estimated count.
    pub fn count(&self, item: &[u8]) -> u32 {
        cell_indexes(item, self.depth, self.width).map(|at| self.counters[at]).min().unwrap_or(0)
    }

    /// Number of counters per row.
    pub fn width(&self) -> u64 {
        self.width as u64
    }

    /// Number of rows.
    pub fn depth(&self) -> u64 {
        self.depth as u64
    }

    /// The sum of all increments.
    pub fn total(&self) -> u64 {
        self.total
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        self.counters.capacity() * size_of::<u32>()
    }
}

impl CountMin {
    /// The weighted sum of sketches with equal dimensions.
    ///
    /// # Errors
    /// If a counter would be negative or overflow.
    ///
    /// # Panics
    /// If `parts` is empty or the dimensions differ.
    pub fn sum(parts: &[(&CountMin, i64)]) -> Result<CountMin, CountOverflow> {
        let CountMin { width, depth, .. } = *parts[0].0;
        let same_size = |(part, _): &(&CountMin, i64)| (part.width, part.depth) == (width, depth);
        assert!(parts.iter().all(same_size), "sketches must have equal dimensions");
        let sum = |count: &dyn Fn(&CountMin) -> i64| {
            let mut parts = parts.iter().map(|(part, weight)| count(part).checked_mul(*weight));
            let sum = parts.try_fold(0i64, |sum, part| sum.checked_add(part?));
            sum.ok_or(CountOverflow)
        };
        let total = u64::try_from(sum(&|part| part.total as i64)?).map_err(|_| CountOverflow)?;
        let counter = |at: usize| {
            u32::try_from(sum(&|part| part.counters[at].into())?).map_err(|_| CountOverflow)
        };
        let counters = (0..width * depth).map(counter).collect::<Result<Vec<u32>, _>>()?;
        Ok(CountMin { width, depth, total, counters })
    }
}

// --- RDB serialization

impl CountMin {
    /// The encoding version written by [`CountMin::save`].
    pub(crate) const VERSION: u64 = 0;

    pub(crate) fn save(&self, out: &mut impl WriteParts) {
        self.save_blank(out);
        out.string_in_pieces(size_of_val(&self.counters[..]), &|visit| {
            self.counters.iter().for_each(|counter| visit(&counter.to_le_bytes()));
        });
    }

    pub(crate) fn save_blank(&self, out: &mut impl WriteParts) {
        out.number(self.width());
        out.number(self.depth());
        out.number(self.total);
    }

    pub(crate) fn load_blank<R: ReadParts>(
        input: &mut R,
        budget: &mut Budget,
    ) -> Result<CountMin, R::Error> {
        let width = input.number()?;
        let depth = input.number()?;
        let total = input.number()?;
        budget.take(CountMin::len(width, depth).ok_or(INVALID)? * size_of::<u32>())?;
        Ok(CountMin { total, ..CountMin::new(width, depth).ok_or(INVALID)? })
    }

    pub(crate) fn counters(&self) -> &[u32] {
        &self.counters
    }

    pub(crate) fn counters_mut(&mut self) -> &mut [u32] {
        &mut self.counters
    }

    pub(crate) fn load<R: ReadParts>(input: &mut R) -> Result<CountMin, R::Error> {
        let width = input.number()?;
        let depth = input.number()?;
        let total = input.number()?;
        let bytes = input.string()?;
        let (counters, rest) = bytes.as_chunks::<4>();
        if !rest.is_empty() || CountMin::len(width, depth) != Some(counters.len()) {
            return Err(INVALID.into());
        }
        let counters = counters.iter().map(|counter| u32::from_le_bytes(*counter)).collect();
        Ok(CountMin { width: width as usize, depth: depth as usize, total, counters })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn never_undercounts() {
        let mut sketch = CountMin::new(50, 4).unwrap();
        for item in 0..200u32 {
            sketch.add(&item.to_le_bytes(), item.into());
        }
        assert!((0..200u32).all(|item| sketch.count(&item.to_le_bytes()) >= item));
        assert_eq!(sketch.total(), 199 * 200 / 2);
        assert_eq!(sketch.add(b"much", 1 << 40), u32::MAX);
    }

    #[test]
    fn sizes_follow_from_probabilities() {
        // Expected values are from Redis Stack 7.4.1.
        for (error, failure, want) in
            [(0.001, 0.01, (2000, 7)), (0.1, 0.5, (20, 1)), (0.3, 0.999, (7, 1))]
        {
            assert_eq!(CountMin::size_for(error, failure), want);
        }
        assert!(CountMin::new(1 << 40, 5).is_none());
        assert!(CountMin::new(u64::MAX, u64::MAX).is_none());
    }

    #[test]
    fn merge_rejects_overflow() {
        let mut sketch = CountMin::new(10, 2).unwrap();
        sketch.add(b"a", 3);
        let sum_of = |weights: &[i64]| {
            let parts: Vec<_> = weights.iter().map(|weight| (&sketch, *weight)).collect();
            CountMin::sum(&parts).map(|sum| (sum.count(b"a"), sum.total()))
        };
        assert_eq!(sum_of(&[2, -1, 4]), Ok((15, 15)));
        for weights in [&[-1][..], &[1 << 31], &[i64::MAX]] {
            assert_eq!(sum_of(weights), Err(CountOverflow), "{weights:?}");
        }
    }
}
