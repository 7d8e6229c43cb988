//! A chunked vector.

/// Chunk size in bytes. Bounds how much a push copies or reserves.
const PIECE_BYTES: usize = 1 << 16;

/// A vector stored in chunks, so growth causes neither a full copy nor a large over-allocation.
#[derive(Debug, Clone)]
pub(crate) struct Pieces<T> {
    pieces: Vec<Vec<T>>,
}

impl<T> Default for Pieces<T> {
    fn default() -> Pieces<T> {
        Pieces { pieces: Vec::new() }
    }
}

impl<T> Pieces<T> {
    /// Number of low index bits that give the offset within a chunk.
    pub(crate) const BITS: u32 = (PIECE_BYTES / size_of::<T>()).ilog2();

    pub(crate) fn len(&self) -> usize {
        let full = self.pieces.len().saturating_sub(1) << Self::BITS;
        full + self.pieces.last().map_or(0, Vec::len)
    }

    #[inline]
    pub(crate) fn get(&self, number: u32) -> Option<&T> {
        let piece = self.pieces.get((number >> Self::BITS) as usize)?;
        piece.get(number as usize & ((1 << Self::BITS) - 1))
    }

    /// The items from `index` to the end of its chunk.
    pub(crate) fn from(&self, number: u32) -> &[T] {
        let piece = self.pieces.get((number >> Self::BITS) as usize);
        let at = number as usize & ((1 << Self::BITS) - 1);
        piece.and_then(|piece| piece.get(at..)).unwrap_or_default()
    }

    pub(crate) fn get_mut(&mut self, number: u32) -> Option<&mut T> {
        let piece = self.pieces.get_mut((number >> Self::BITS) as usize)?;
        piece.get_mut(number as usize & ((1 << Self::BITS) - 1))
    }

    pub(crate) fn push(&mut self, item: T) {
        if self.pieces.last().is_none_or(|last| last.len() == 1 << Self::BITS) {
            self.pieces.push(Vec::new());
        }
        self.pieces.last_mut().expect("a chunk exists").push(item);
    }

    /// Returns the item at `index`, growing the vector if needed.
    pub(crate) fn entry(&mut self, number: u32, empty: impl Fn() -> T) -> &mut T {
        while self.len() <= number as usize {
            self.push(empty());
        }
        self.get_mut(number).expect("it was just added")
    }

    /// Sets an item, treating items past the end as `implicit`. Those use no memory.
    pub(crate) fn set_sparse(&mut self, number: u32, item: T, usual: T)
    where
        T: Copy + PartialEq,
    {
        if item != usual || (number as usize) < self.len() {
            *self.entry(number, || usual) = item;
        }
    }

    /// Heap usage in bytes, excluding the items' own allocations.
    pub(crate) fn heap_bytes(&self) -> usize {
        let items: usize = self.pieces.iter().map(Vec::capacity).sum();
        items * size_of::<T>() + self.pieces.capacity() * size_of::<Vec<T>>()
    }
}

impl<T> std::ops::Index<u32> for Pieces<T> {
    type Output = T;

    #[inline]
    fn index(&self, number: u32) -> &T {
        self.get(number).expect("the number is in use")
    }
}

impl<T> std::ops::IndexMut<u32> for Pieces<T> {
    fn index_mut(&mut self, number: u32) -> &mut T {
        self.get_mut(number).expect("the number is in use")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn items_keep_their_numbers() {
        let mut pieces = Pieces::default();
        for number in 0..100_000u32 {
            assert_eq!(pieces.len(), number as usize);
            pieces.push([number; 3]);
        }
        pieces[77_000][1] = 5;
        assert_eq!((pieces[77_000], pieces.get(100_000)), ([77_000, 5, 77_000], None));
        assert_eq!(*pieces.entry(100_005, || [0; 3]), [0; 3]);
        assert!(pieces.heap_bytes() < 100_000 * 12 + 2 * PIECE_BYTES);
    }
}
