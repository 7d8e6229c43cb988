//! Fixed-width rows stored in chunks, so that growth never copies a full chunk.

/// Target chunk size. A larger row gets its own chunk.
const CHUNK_BYTES: usize = 64 << 10;

/// Rows by index. Removal swaps in the last row, so indexes stay contiguous.
#[derive(Debug)]
pub struct Rows<T> {
    chunks: Vec<Vec<T>>,
    width: usize,
    /// Log2 of the number of rows per chunk.
    shift: u32,
    len: usize,
    /// Total allocation size of the chunks.
    bytes: usize,
}

impl<T: Clone> Clone for Rows<T> {
    fn clone(&self) -> Self {
        let chunks = self.chunks.clone();
        let bytes = chunks.iter().map(Self::chunk_bytes).sum();
        Rows { chunks, bytes, ..*self }
    }
}

impl<T> Rows<T> {
    /// Creates empty storage for rows of `width` elements.
    pub fn new(width: usize) -> Rows<T> {
        assert!(width > 0, "row width must be nonzero");
        let rows = (CHUNK_BYTES / (width * size_of::<T>())).max(1);
        Rows { chunks: Vec::new(), width, shift: rows.ilog2(), len: 0, bytes: 0 }
    }

    /// Number of rows.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether there are no rows.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Heap usage in bytes.
    pub fn heap_bytes(&self) -> usize {
        self.bytes + self.chunks.capacity() * size_of::<Vec<T>>()
    }

    fn chunk_bytes(chunk: &Vec<T>) -> usize {
        chunk.capacity() * size_of::<T>()
    }

    /// Returns a row's chunk index and its offset in that chunk.
    #[inline]
    fn locate(&self, row: usize) -> (usize, usize) {
        (row >> self.shift, (row & ((1 << self.shift) - 1)) * self.width)
    }

    /// Returns the row at this index.
    #[inline]
    pub fn row(&self, row: usize) -> &[T] {
        let (chunk, at) = self.locate(row);
        &self.chunks[chunk][at..at + self.width]
    }

    /// Returns the row at this index, mutably.
    #[inline]
    pub fn row_mut(&mut self, row: usize) -> &mut [T] {
        let (chunk, at) = self.locate(row);
        &mut self.chunks[chunk][at..at + self.width]
    }

    /// Adds a row of these elements.
    pub fn push(&mut self, row: impl IntoIterator<Item = T>) {
        let (index, at) = self.locate(self.len);
        let chunk_capacity = self.width << self.shift;
        if index == self.chunks.len() {
            self.chunks.push(Vec::new());
        }
        let chunk = &mut self.chunks[index];
        debug_assert_eq!(chunk.len(), at);
        self.bytes -= Self::chunk_bytes(chunk);
        if chunk.capacity() < at + self.width {
            // The first chunk grows on demand; later ones are allocated at full size.
            let capacity = if index == 0 {
                (2 * at).clamp(self.width, chunk_capacity)
            } else {
                chunk_capacity
            };
            chunk.reserve_exact(capacity - at);
        }
        chunk.extend(row);
        assert_eq!(chunk.len(), at + self.width, "row width mismatch");
        self.bytes += Self::chunk_bytes(chunk);
        self.len += 1;
    }

    /// Removes a row and moves the last one to its index.
    pub fn swap_remove(&mut self, row: usize) {
        let last = self.len - 1;
        let ((chunk, at), (last_chunk, last_at)) = (self.locate(row), self.locate(last));
        if chunk == last_chunk {
            let (head, tail) = self.chunks[chunk].split_at_mut(last_at);
            if row != last {
                head[at..at + self.width].swap_with_slice(tail);
            }
        } else {
            let (head, tail) = self.chunks.split_at_mut(last_chunk);
            head[chunk][at..at + self.width].swap_with_slice(&mut tail[0][last_at..]);
        }
        self.len = last;
        let chunk = &mut self.chunks[last_chunk];
        self.bytes -= Self::chunk_bytes(chunk);
        chunk.truncate(last_at);
        if last_at == 0 {
            self.chunks.pop();
            return;
        }
        if chunk.capacity() > 4 * last_at {
            chunk.shrink_to(2 * last_at);
        }
        self.bytes += Self::chunk_bytes(chunk);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn rows_keep_their_content() {
        let mut rows = Rows::new(3);
        for n in 0..100_000u32 {
            assert_eq!(rows.len(), n as usize);
            rows.push([n, n + 1, n + 2]);
        }
        rows.row_mut(99_000)[1] = 7;
        assert_eq!((rows.row(99_000), rows.row(5)), (&[99_000, 7, 99_002][..], &[5, 6, 7][..]));
        assert!(rows.heap_bytes() < 100_000 * 12 * 5 / 4 + (1 << 19));
    }

    proptest! {
        #[test]
        fn behaves_like_a_vec(
            width in prop::sample::select(vec![1usize, 3, 1000, 20_000]),
            steps in prop::collection::vec((0u8..3, any::<prop::sample::Index>()), 0..150),
        ) {
            let mut rows = Rows::new(width);
            let mut model: Vec<u32> = Vec::new();
            for (number, (step, index)) in steps.into_iter().enumerate() {
                if step == 0 && !model.is_empty() {
                    let at = index.index(model.len());
                    rows.swap_remove(at);
                    model.swap_remove(at);
                } else {
                    rows.push(std::iter::repeat_n(number as u32, width));
                    model.push(number as u32);
                }
                prop_assert_eq!(rows.len(), model.len());
            }
            for (index, number) in model.iter().enumerate() {
                prop_assert!(rows.row(index).iter().all(|element| element == number));
            }
            let copy = rows.clone();
            let allocated: usize = copy.chunks.iter().map(|chunk| chunk.capacity() * 4).sum();
            prop_assert_eq!(copy.bytes, allocated);
            for _ in 0..model.len() {
                rows.swap_remove(0);
            }
            prop_assert_eq!(rows.bytes, 0);
        }
    }
}
