//! A chunked vector.

/// Chunk size in bytes. Bounds how much a push copies or reserves.
const CHUNK_BYTES: usize = 1 << 16;

/// A vector stored in chunks, so growth causes neither a full copy nor a large over-allocation.
#[derive(Debug, Clone)]
pub(crate) struct ChunkedVec<T> {
    chunks: Vec<Vec<T>>,
}

impl<T> Default for ChunkedVec<T> {
    fn default() -> ChunkedVec<T> {
        ChunkedVec { chunks: Vec::new() }
    }
}

impl<T> ChunkedVec<T> {
    /// Number of low index bits that give the offset within a chunk.
    pub(crate) const BITS: u32 = (CHUNK_BYTES / size_of::<T>()).ilog2();

    pub(crate) fn len(&self) -> usize {
        let full = self.chunks.len().saturating_sub(1) << Self::BITS;
        full + self.chunks.last().map_or(0, Vec::len)
    }

    #[inline]
    pub(crate) fn get(&self, index: u32) -> Option<&T> {
        let chunk = self.chunks.get((index >> Self::BITS) as usize)?;
        chunk.get(index as usize & ((1 << Self::BITS) - 1))
    }

    /// The items from `index` to the end of its chunk.
    pub(crate) fn slice_from(&self, index: u32) -> &[T] {
        let chunk = self.chunks.get((index >> Self::BITS) as usize);
        let at = index as usize & ((1 << Self::BITS) - 1);
        chunk.and_then(|chunk| chunk.get(at..)).unwrap_or_default()
    }

    pub(crate) fn get_mut(&mut self, index: u32) -> Option<&mut T> {
        let chunk = self.chunks.get_mut((index >> Self::BITS) as usize)?;
        chunk.get_mut(index as usize & ((1 << Self::BITS) - 1))
    }

    pub(crate) fn push(&mut self, item: T) {
        if self.chunks.last().is_none_or(|last| last.len() == 1 << Self::BITS) {
            self.chunks.push(Vec::new());
        }
        self.chunks.last_mut().expect("a chunk exists").push(item);
    }

    /// Returns the item at `index`, growing the vector if needed.
    pub(crate) fn entry(&mut self, index: u32, empty: impl Fn() -> T) -> &mut T {
        while self.len() <= index as usize {
            self.push(empty());
        }
        self.get_mut(index).expect("the vector was grown to this index")
    }

    /// Sets an item. Items past the end have the value `implicit` and use no memory.
    pub(crate) fn set_sparse(&mut self, index: u32, item: T, implicit: T)
    where
        T: Copy + PartialEq,
    {
        if item != implicit || (index as usize) < self.len() {
            *self.entry(index, || implicit) = item;
        }
    }

    /// Heap usage in bytes, excluding the items' own allocations.
    pub(crate) fn heap_bytes(&self) -> usize {
        let items: usize = self.chunks.iter().map(Vec::capacity).sum();
        items * size_of::<T>() + self.chunks.capacity() * size_of::<Vec<T>>()
    }
}

impl<T> std::ops::Index<u32> for ChunkedVec<T> {
    type Output = T;

    #[inline]
    fn index(&self, index: u32) -> &T {
        self.get(index).expect("the index is in bounds")
    }
}

impl<T> std::ops::IndexMut<u32> for ChunkedVec<T> {
    fn index_mut(&mut self, index: u32) -> &mut T {
        self.get_mut(index).expect("the index is in bounds")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn items_keep_their_indexes() {
        let mut chunks = ChunkedVec::default();
        for index in 0..100_000u32 {
            assert_eq!(chunks.len(), index as usize);
            chunks.push([index; 3]);
        }
        chunks[77_000][1] = 5;
        assert_eq!((chunks[77_000], chunks.get(100_000)), ([77_000, 5, 77_000], None));
        assert_eq!(*chunks.entry(100_005, || [0; 3]), [0; 3]);
        assert!(chunks.heap_bytes() < 100_000 * 12 + 2 * CHUNK_BYTES);
    }
}
