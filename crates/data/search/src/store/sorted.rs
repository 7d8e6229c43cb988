//! A sorted list with rank queries.

use slotward_types::{Defrag, Relocate};

use super::{IdRange, vec_bytes};

/// Maximum number of items per chunk, which bounds the shifting per update.
const CHUNK_MAX: usize = 512;

/// A chunked list in a caller-defined order. A lookup binary-searches the chunks, then one chunk.
///
/// Effectively a two-level B-tree. Adding a chunk shifts the root vector, which is still cheap at a
/// hundred million items.
#[derive(Debug, Clone)]
pub(crate) struct Sorted<T> {
    /// No chunk is empty.
    chunks: Vec<Vec<T>>,
    len: usize,
    bytes: usize,
}

/// A position in a [`Sorted`]. Valid until the list changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Position {
    chunk: usize,
    index: usize,
}

impl<T> Default for Sorted<T> {
    fn default() -> Sorted<T> {
        Sorted { chunks: Vec::new(), len: 0, bytes: 0 }
    }
}

impl<T: Copy> Sorted<T> {
    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// The partition point: the first position at which `is_before` is false.
    pub(crate) fn find(&self, is_before: impl Fn(&T) -> bool) -> Position {
        let chunk = self.chunks.partition_point(|chunk| chunk.last().is_some_and(&is_before));
        match self.chunks.get(chunk) {
            Some(items) => Position { chunk, index: items.partition_point(is_before) },
            None => Position { chunk, index: 0 },
        }
    }

    /// Like `find`, when the result is known to be at or after `from`. Gallops, so it is fast for
    /// nearby results.
    pub(crate) fn find_from(&self, from: Position, is_before: impl Fn(&T) -> bool) -> Position {
        let items = self.chunks.get(from.chunk).map_or(&[][..], |chunk| &chunk[from.index..]);
        let mut start = 0;
        let mut step = 1;
        while start < items.len() {
            let end = (start + step).min(items.len());
            if !is_before(&items[end - 1]) {
                let index = from.index + start + items[start..end - 1].partition_point(is_before);
                return Position { index, ..from };
            }
            start = end;
            step *= 4;
        }
        self.find(is_before)
    }

    /// The next position.
    pub(crate) fn after(&self, Position { chunk, index }: Position) -> Position {
        if index + 1 < self.chunks[chunk].len() {
            Position { chunk, index: index + 1 }
        } else {
            Position { chunk: chunk + 1, index: 0 }
        }
    }

    /// The item at a position.
    pub(crate) fn get(&self, position: Position) -> Option<&T> {
        self.chunks.get(position.chunk)?.get(position.index)
    }

    /// Number of items before a position.
    pub(crate) fn rank(&self, position: Position) -> usize {
        self.chunks[..position.chunk].iter().map(Vec::len).sum::<usize>() + position.index
    }

    /// Iterates from a position.
    pub(crate) fn iter_from(&self, position: Position) -> impl Iterator<Item = T> + '_ {
        let first =
            self.chunks.get(position.chunk).map_or(&[][..], |chunk| &chunk[position.index..]);
        let others = self.chunks.get(position.chunk + 1..).unwrap_or_default();
        first.iter().copied().chain(others.iter().flatten().copied())
    }

    /// Inserts an item at a position returned by [`find`](Sorted::find).
    pub(crate) fn insert(&mut self, at: Position, item: T) {
        self.len += 1;
        let at_end = at.chunk == self.chunks.len();
        if at_end && self.chunks.last().is_none_or(|last| last.len() == CHUNK_MAX) {
            self.change_chunks(|chunks| chunks.push(Vec::new()));
        }
        let at = if at_end && at.chunk > 0 && self.chunks.len() == at.chunk {
            // Ascending inserts fill chunks completely.
            Position { chunk: at.chunk - 1, index: self.chunks[at.chunk - 1].len() }
        } else {
            at
        };
        if self.chunks[at.chunk].len() < CHUNK_MAX {
            self.change(at.chunk, |chunk| chunk.insert(at.index, item));
            return;
        }
        let mut upper = Vec::new();
        self.change(at.chunk, |chunk| {
            upper = chunk.split_off(CHUNK_MAX / 2);
            chunk.shrink_to(CHUNK_MAX * 5 / 8);
        });
        self.bytes += vec_bytes(&upper);
        self.change_chunks(|chunks| chunks.insert(at.chunk + 1, upper));
        let (chunk, index) = match at.index.checked_sub(CHUNK_MAX / 2) {
            Some(index) if index > 0 => (at.chunk + 1, index),
            _ => (at.chunk, at.index),
        };
        self.change(chunk, |chunk| chunk.insert(index, item));
    }

    /// Removes the item at a position.
    pub(crate) fn remove(&mut self, at: Position) {
        self.len -= 1;
        self.change(at.chunk, |chunk| {
            chunk.remove(at.index);
            if chunk.len() < chunk.capacity() / 4 {
                chunk.shrink_to(chunk.len() * 2);
            }
        });
        let len = self.chunks[at.chunk].len();
        if len == 0 {
            self.bytes -= vec_bytes(&self.chunks[at.chunk]);
            self.change_chunks(|chunks| drop(chunks.remove(at.chunk)));
        } else if len < CHUNK_MAX / 8 && at.chunk + 1 < self.chunks.len() {
            self.merge_with_next(at.chunk);
        }
    }

    /// Merges a chunk with the next if both are small, to bound the number of chunks.
    fn merge_with_next(&mut self, chunk: usize) {
        if self.chunks[chunk].len() + self.chunks[chunk + 1].len() > CHUNK_MAX / 2 {
            return;
        }
        self.bytes -= vec_bytes(&self.chunks[chunk + 1]);
        let mut next = Vec::new();
        self.change_chunks(|chunks| next = chunks.remove(chunk + 1));
        self.change(chunk, |items| items.append(&mut next));
    }

    fn change(&mut self, chunk: usize, change: impl FnOnce(&mut Vec<T>)) {
        let chunk = &mut self.chunks[chunk];
        self.bytes -= vec_bytes(chunk);
        change(chunk);
        self.bytes += vec_bytes(chunk);
    }

    fn change_chunks(&mut self, change: impl FnOnce(&mut Vec<Vec<T>>)) {
        self.bytes -= vec_bytes(&self.chunks);
        change(&mut self.chunks);
        self.bytes += vec_bytes(&self.chunks);
    }

    /// Heap usage in bytes.
    pub(crate) fn heap_bytes(&self) -> usize {
        self.bytes
    }

    /// Defragments the data of these IDs. Returns whether there are higher IDs.
    pub(crate) fn defragment(&mut self, ids: &IdRange, defrag: &mut Defrag) -> bool {
        // Chunks have no IDs, so spread them over the steps.
        let start = ids.start as usize / 16;
        let end = ids.end as usize / 16;
        self.chunks.iter_mut().take(end).skip(start).for_each(|chunk| chunk.relocate(defrag));
        end < self.chunks.len()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn add(sorted: &mut Sorted<u32>, item: u32) {
        sorted.insert(sorted.find(|&other| other < item), item);
    }

    fn measured_bytes(sorted: &Sorted<u32>) -> usize {
        vec_bytes(&sorted.chunks) + sorted.chunks.iter().map(vec_bytes).sum::<usize>()
    }

    #[test]
    fn ascending_items_fill_their_chunks() {
        let mut sorted = Sorted::default();
        (0..10_000).for_each(|item| add(&mut sorted, item));
        assert_eq!(sorted.chunks.len(), 10_000usize.div_ceil(CHUNK_MAX));
        assert_eq!(sorted.heap_bytes(), measured_bytes(&sorted));
    }

    proptest! {
        #[test]
        fn behaves_like_an_ordered_set_with_ranks(changes in prop::collection::vec((any::<bool>(), 0u32..3000), 0..6000)) {
            let mut sorted = Sorted::default();
            let mut model = std::collections::BTreeSet::new();
            for (add_it, item) in changes {
                let position = sorted.find(|&other| other < item);
                if add_it && model.insert(item) {
                    sorted.insert(position, item);
                } else if !add_it && model.remove(&item) {
                    prop_assert_eq!(sorted.get(position), Some(&item));
                    sorted.remove(position);
                }
            }
            prop_assert_eq!(sorted.len(), model.len());
            prop_assert!(sorted.iter_from(sorted.find(|_| false)).eq(model.iter().copied()));
            let middle = sorted.find(|&other| other < 1500);
            for until in [1500, 1501, 1510, 1700, 2999, 3000] {
                prop_assert_eq!(sorted.find_from(middle, |&other| other < until), sorted.find(|&other| other < until));
            }
            prop_assert_eq!(sorted.rank(middle), model.range(..1500).count());
            prop_assert!(sorted.iter_from(middle).eq(model.range(1500..).copied()));
            prop_assert_eq!(sorted.heap_bytes(), measured_bytes(&sorted));
        }
    }
}
