//! Storage for 4096 consecutive array indexes.
//!
//! A single element is stored inline. A dense slice is a window with a cell for every index from
//! its first element to its last. A sparse slice is a sorted list.
//!
//! **Invariant:** a slice is never empty, and the first and last cells of a dense slice are
//! occupied.

use std::ops::ControlFlow;

use slotward_types::{Defrag, Relocate};

use super::element::ArrayElement;
use super::word::Word;

/// Number of indexes per slice.
pub(super) const SLICE_SIZE: u64 = 4096;

/// A sparse slice becomes dense when at least one in this many cells would be occupied.
const DENSE_RATIO: usize = 2;
/// A dense slice becomes sparse when fewer than one in this many cells are occupied.
const SPARSE_RATIO: usize = 5;

/// A non-empty slice in one of three encodings.
#[derive(Debug, Clone)]
pub(super) enum Slice {
    /// A single inline element.
    One(u16, Word),
    /// A sorted list of elements.
    Sparse(Box<Sparse>),
    /// A contiguous window of cells.
    Dense(Box<Dense>),
}

/// Ascending offsets and their elements, as parallel vectors.
#[derive(Debug, Clone)]
pub(super) struct Sparse {
    offsets: Vec<u16>,
    words: Vec<Word>,
}

/// Contiguous cells starting at offset `base`.
#[derive(Debug, Clone)]
pub(super) struct Dense {
    base: u16,
    count: u16,
    cells: Vec<Option<Word>>,
}

// The memory footprint of large arrays depends on this.
const _: () = assert!(size_of::<Slice>() == 16);

impl Slice {
    /// Number of elements.
    pub(super) fn count(&self) -> usize {
        match self {
            Slice::One(..) => 1,
            Slice::Sparse(sparse) => sparse.offsets.len(),
            Slice::Dense(dense) => usize::from(dense.count),
        }
    }

    /// Number of cells, if the slice is dense.
    pub(super) fn dense_len(&self) -> Option<usize> {
        match self {
            Slice::Dense(dense) => Some(dense.cells.len()),
            _ => None,
        }
    }

    /// The offsets of the first and the last element.
    fn bounds(&self) -> (u16, u16) {
        match self {
            Slice::One(offset, _) => (*offset, *offset),
            Slice::Sparse(sparse) => {
                (sparse.offsets[0], *sparse.offsets.last().expect("a slice is never empty"))
            }
            Slice::Dense(dense) => (dense.base, dense.end() - 1),
        }
    }

    /// The offset of the last element.
    pub(super) fn last(&self) -> u16 {
        self.bounds().1
    }

    /// The element at an offset.
    pub(super) fn get(&self, offset: u16) -> Option<ArrayElement<'_>> {
        match self {
            Slice::One(at, word) => (*at == offset).then(|| word.element()),
            Slice::Sparse(sparse) => {
                let at = sparse.offsets.binary_search(&offset).ok()?;
                Some(sparse.words[at].element())
            }
            Slice::Dense(dense) => {
                let at = offset.checked_sub(dense.base)?;
                dense.cells.get(usize::from(at))?.as_ref().map(Word::element)
            }
        }
    }

    /// Sets the element at `offset` and returns the previous one.
    pub(super) fn set(&mut self, offset: u16, word: Word) -> Option<Word> {
        if let Slice::One(at, old) = self
            && *at == offset
        {
            return Some(std::mem::replace(old, word));
        }
        if let Slice::Dense(dense) = self
            && let Some(cell) = dense.cell_mut(offset)
        {
            let old = cell.replace(word);
            dense.count += u16::from(old.is_none());
            return old;
        }
        if let Slice::Sparse(sparse) = self {
            match sparse.offsets.binary_search(&offset) {
                Ok(at) => return Some(std::mem::replace(&mut sparse.words[at], word)),
                Err(at) => sparse.insert(at, offset, word),
            }
            if is_dense(self.span(), self.count()) {
                self.make_dense();
            }
            return None;
        }
        // A dense or single-element slice grows: check whether the new span is dense enough.
        let (first, last) = self.bounds();
        let span = usize::from(last.max(offset) - first.min(offset)) + 1;
        let was_dense = matches!(self, Slice::Dense(_));
        let factor = if was_dense { SPARSE_RATIO } else { DENSE_RATIO };
        if span > factor * (self.count() + 1) {
            self.make_sparse();
            return self.set(offset, word);
        }
        if !was_dense {
            self.make_dense();
        }
        let Slice::Dense(dense) = self else { unreachable!("converted to dense above") };
        dense.extend_to(offset);
        *dense.cell_mut(offset).expect("the window covers the offset") = Some(word);
        dense.count += 1;
        None
    }

    /// Unwraps a single-element slice.
    pub(super) fn into_word(self) -> Word {
        match self {
            Slice::One(_, word) => word,
            other => panic!("expected one element, found {}", other.count()),
        }
    }

    /// Removes and returns the element at `offset`. The slice must have more than one element.
    pub(super) fn remove(&mut self, offset: u16) -> Option<Word> {
        let word = match self {
            Slice::One(..) => unreachable!("the last element is removed with its slice"),
            Slice::Sparse(sparse) => {
                let at = sparse.offsets.binary_search(&offset).ok()?;
                sparse.offsets.remove(at);
                let word = sparse.words.remove(at);
                shrink_excess(&mut sparse.offsets);
                shrink_excess(&mut sparse.words);
                word
            }
            Slice::Dense(dense) => {
                let word = dense.cell_mut(offset)?.take()?;
                dense.count -= 1;
                dense.trim();
                word
            }
        };
        self.reencode();
        Some(word)
    }

    /// Removes the elements in `low..=high`, passing each to `on_remove`. Returns the slice unless
    /// it is now empty.
    pub(super) fn remove_range(
        mut self,
        low: u16,
        high: u16,
        on_remove: &mut dyn FnMut(Word),
    ) -> Option<Slice> {
        match &mut self {
            Slice::One(offset, _) => {
                if !(low..=high).contains(offset) {
                    return Some(self);
                }
                let Slice::One(_, word) = self else { unreachable!("matched above") };
                on_remove(word);
                return None;
            }
            Slice::Sparse(sparse) => {
                let begin = sparse.offsets.partition_point(|offset| *offset < low);
                let end = sparse.offsets.partition_point(|offset| *offset <= high);
                sparse.offsets.drain(begin..end);
                sparse.words.drain(begin..end).for_each(on_remove);
                if sparse.offsets.is_empty() {
                    return None;
                }
                shrink_excess(&mut sparse.offsets);
                shrink_excess(&mut sparse.words);
            }
            Slice::Dense(dense) => {
                let (begin, end) = dense.cell_range(low, high);
                for cell in &mut dense.cells[begin..end] {
                    if let Some(word) = cell.take() {
                        dense.count -= 1;
                        on_remove(word);
                    }
                }
                if dense.count == 0 {
                    return None;
                }
                dense.trim();
            }
        }
        self.reencode();
        Some(self)
    }

    /// Calls `visit` on each element in `low..=high`, in ascending or descending order.
    pub(super) fn visit<'s>(
        &'s self,
        low: u16,
        high: u16,
        descending: bool,
        visit: &mut dyn FnMut(u16, ArrayElement<'s>) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        match self {
            Slice::One(offset, word) if (low..=high).contains(offset) => {
                visit(*offset, word.element())
            }
            Slice::One(..) => ControlFlow::Continue(()),
            Slice::Sparse(sparse) => {
                let begin = sparse.offsets.partition_point(|offset| *offset < low);
                let end = sparse.offsets.partition_point(|offset| *offset <= high);
                let mut pairs = sparse.offsets[begin..end].iter().zip(&sparse.words[begin..end]);
                let mut visit_one =
                    |(offset, word): (&u16, &'s Word)| visit(*offset, word.element());
                if descending {
                    pairs.rev().try_for_each(visit_one)
                } else {
                    pairs.try_for_each(&mut visit_one)
                }
            }
            Slice::Dense(dense) => {
                let (begin, end) = dense.cell_range(low, high);
                let mut cells = dense.cells[begin..end].iter().enumerate();
                let mut visit_one = |(at, cell): (usize, &'s Option<Word>)| match cell {
                    Some(word) => visit(dense.base + (begin + at) as u16, word.element()),
                    None => ControlFlow::Continue(()),
                };
                if descending {
                    cells.rev().try_for_each(visit_one)
                } else {
                    cells.try_for_each(&mut visit_one)
                }
            }
        }
    }

    /// Heap bytes of the slice, excluding those of its elements.
    pub(super) fn shallow_bytes(&self) -> usize {
        match self {
            Slice::One(..) => 0,
            Slice::Sparse(sparse) => {
                size_of::<Sparse>() + sparse.offsets.capacity() * 2 + sparse.words.capacity() * 8
            }
            Slice::Dense(dense) => size_of::<Dense>() + dense.cells.capacity() * 8,
        }
    }

    /// Heap bytes owned by the elements.
    pub(super) fn element_bytes(&self) -> usize {
        match self {
            Slice::One(_, word) => word.heap_bytes(),
            Slice::Sparse(sparse) => sparse.words.iter().map(Word::heap_bytes).sum(),
            Slice::Dense(dense) => dense.cells.iter().flatten().map(Word::heap_bytes).sum(),
        }
    }

    /// Switches to the appropriate encoding after a removal.
    fn reencode(&mut self) {
        match self {
            Slice::One(..) => {}
            Slice::Sparse(sparse) if sparse.words.len() == 1 => self.make_sparse_or_single(),
            Slice::Sparse(_) => {
                if is_dense(self.span(), self.count()) {
                    self.make_dense();
                }
            }
            Slice::Dense(_) => {
                if self.count() == 1 || self.span() > SPARSE_RATIO * self.count() {
                    self.make_sparse_or_single();
                }
            }
        }
    }

    /// Number of indexes from the first element to the last, inclusive.
    fn span(&self) -> usize {
        let (first, last) = self.bounds();
        usize::from(last - first) + 1
    }

    /// Takes all elements, in ascending order. The slice is invalid until it is reassigned.
    fn take(&mut self) -> (Vec<u16>, Vec<Word>) {
        let empty = Sparse { offsets: Vec::new(), words: Vec::new() };
        match std::mem::replace(self, Slice::Sparse(Box::new(empty))) {
            Slice::One(offset, word) => (vec![offset], vec![word]),
            Slice::Sparse(sparse) => (sparse.offsets, sparse.words),
            Slice::Dense(dense) => {
                let base = dense.base;
                let found = dense.cells.into_iter().enumerate();
                let occupied = found.filter_map(|(at, word)| Some((base + at as u16, word?)));
                occupied.unzip()
            }
        }
    }

    /// Converts to the sparse encoding.
    fn make_sparse(&mut self) {
        let (offsets, words) = self.take();
        *self = Slice::Sparse(Box::new(Sparse { offsets, words }));
    }

    /// Converts to the sparse or single-element encoding.
    fn make_sparse_or_single(&mut self) {
        self.make_sparse();
        if let Slice::Sparse(sparse) = self
            && sparse.words.len() == 1
        {
            let word = sparse.words.pop().expect("length checked above");
            *self = Slice::One(sparse.offsets[0], word);
        }
    }

    /// Converts to the dense encoding.
    fn make_dense(&mut self) {
        let (offsets, words) = self.take();
        let first = offsets[0];
        let last = offsets[offsets.len() - 1];
        let mut cells = Vec::new();
        cells.resize_with(usize::from(last - first) + 1, || None);
        for (offset, word) in offsets.iter().zip(words) {
            cells[usize::from(offset - first)] = Some(word);
        }
        *self = Slice::Dense(Box::new(Dense { base: first, count: offsets.len() as u16, cells }));
    }

    pub(super) fn defragment(&mut self, defrag: &mut Defrag) {
        match self {
            Slice::One(_, word) => word.relocate(defrag),
            Slice::Sparse(sparse) => {
                sparse.relocate(defrag);
                sparse.offsets.relocate(defrag);
                sparse.words.relocate(defrag);
                sparse.words.iter_mut().for_each(|word| word.relocate(defrag));
            }
            Slice::Dense(dense) => {
                dense.relocate(defrag);
                dense.cells.relocate(defrag);
                dense.cells.iter_mut().flatten().for_each(|word| word.relocate(defrag));
            }
        }
    }
}

/// Whether `count` elements over `span` indexes should be stored densely.
fn is_dense(span: usize, count: usize) -> bool {
    span <= DENSE_RATIO * count
}

/// Reserves capacity for `additional` elements, growing by at least a quarter.
fn reserve<T>(items: &mut Vec<T>, additional: usize) {
    if items.capacity() - items.len() < additional {
        items.reserve_exact(additional.max(4).max(items.len() / 4));
    }
}

/// Shrinks the vector if less than half of its capacity is used.
fn shrink_excess<T>(items: &mut Vec<T>) {
    if items.capacity() > 8 && items.len() < items.capacity() / 2 {
        items.shrink_to(items.len() + items.len() / 4);
    }
}

impl Sparse {
    fn insert(&mut self, at: usize, offset: u16, word: Word) {
        reserve(&mut self.offsets, 1);
        reserve(&mut self.words, 1);
        self.offsets.insert(at, offset);
        self.words.insert(at, word);
    }
}

impl Dense {
    /// The offset one past the window's end.
    fn end(&self) -> u16 {
        // Cannot overflow: a slice covers only 4096 offsets.
        self.base + self.cells.len() as u16
    }

    fn cell_mut(&mut self, offset: u16) -> Option<&mut Option<Word>> {
        self.cells.get_mut(usize::from(offset.checked_sub(self.base)?))
    }

    /// Returns the half-open range of cells for the offsets `low..=high`.
    fn cell_range(&self, low: u16, high: u16) -> (usize, usize) {
        let begin = usize::from(low.saturating_sub(self.base)).min(self.cells.len());
        let end = usize::from((high + 1).saturating_sub(self.base)).min(self.cells.len());
        (begin, end.max(begin))
    }

    /// Extends the window to cover `offset`, which is outside it.
    fn extend_to(&mut self, offset: u16) {
        if offset < self.base {
            let additional = usize::from(self.base - offset);
            reserve(&mut self.cells, additional);
            self.cells.splice(..0, std::iter::repeat_with(|| None).take(additional));
            self.base = offset;
        } else {
            let additional = usize::from(offset + 1 - self.end());
            reserve(&mut self.cells, additional);
            self.cells.resize_with(self.cells.len() + additional, || None);
        }
    }

    /// Trims vacant cells from both ends of a non-empty window.
    fn trim(&mut self) {
        if self.count == 0 {
            return;
        }
        while let Some(None) = self.cells.last() {
            self.cells.pop();
        }
        let empty = self.cells.iter().take_while(|cell| cell.is_none()).count();
        if empty > 0 {
            self.cells.drain(..empty);
            self.base += empty as u16;
        }
        shrink_excess(&mut self.cells);
    }
}
