//! Rows of equal length in few pieces of memory.

/// Bytes of a piece, unless a row has more. A growing index copies no more than this.
const PIECE_BYTES: usize = 1 << 18;

/// Rows by their numbers.
#[derive(Debug, Clone)]
pub(super) struct Rows<T> {
    width: usize,
    /// How many bits of a number say where the row is in its piece.
    bits: u32,
    pieces: Vec<Vec<T>>,
}

impl<T: Copy> Rows<T> {
    pub(super) fn new(width: usize) -> Rows<T> {
        let bits = (PIECE_BYTES / (width * size_of::<T>())).max(1).ilog2();
        Rows { width, bits, pieces: Vec::new() }
    }

    pub(super) fn len(&self) -> usize {
        let full = self.pieces.len().saturating_sub(1) << self.bits;
        full + self.pieces.last().map_or(0, |piece| piece.len() / self.width)
    }

    #[inline]
    pub(super) fn row(&self, number: u32) -> &[T] {
        let number = number as usize;
        let start = (number & ((1 << self.bits) - 1)) * self.width;
        &self.pieces[number >> self.bits][start..start + self.width]
    }

    pub(super) fn row_mut(&mut self, number: u32) -> &mut [T] {
        let number = number as usize;
        let start = (number & ((1 << self.bits) - 1)) * self.width;
        &mut self.pieces[number >> self.bits][start..start + self.width]
    }

    pub(super) fn push(&mut self, row: &[T]) {
        assert_eq!(row.len(), self.width, "all rows are equally long");
        if self.len().is_multiple_of(1 << self.bits) {
            self.pieces.push(Vec::new());
        }
        self.pieces.last_mut().expect("there is one now").extend_from_slice(row);
    }

    /// Bytes behind it.
    pub(super) fn heap_bytes(&self) -> usize {
        let rows: usize = self.pieces.iter().map(Vec::capacity).sum();
        rows * size_of::<T>() + self.pieces.capacity() * size_of::<Vec<T>>()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_keep_their_content() {
        let mut rows = Rows::new(3);
        for n in 0..100_000u32 {
            assert_eq!(rows.len(), n as usize);
            rows.push(&[n, n + 1, n + 2]);
        }
        rows.row_mut(99_000)[1] = 7;
        assert_eq!((rows.row(99_000), rows.row(5)), (&[99_000, 7, 99_002][..], &[5, 6, 7][..]));
        assert!(rows.heap_bytes() < 100_000 * 12 * 5 / 4 + (1 << 19));
    }
}
