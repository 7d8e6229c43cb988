//! The large array encoding: a B-tree of slices keyed by slice number, so huge indexes cost no more
//! than small ones.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use slotward_types::Defrag;

use super::element::ArrayElement;
use super::slice::{SLICE_SIZE, Slice};
use super::word::Word;
use crate::collections::DefragStep;

/// Estimated tree memory per slice: key and value, in nodes that are two thirds full.
const SLICE_BYTES: usize = (8 + size_of::<Slice>()) * 3 / 2;

/// An array stored as a tree of slices.
#[derive(Debug, Default)]
pub(super) struct LargeArray {
    slices: BTreeMap<u64, Slice>,
    count: u64,
    /// Heap bytes owned by the slices and their elements.
    bytes: usize,
}

impl Clone for LargeArray {
    fn clone(&self) -> LargeArray {
        let slices = self.slices.clone();
        // A clone does not inherit the original's spare capacity.
        let bytes =
            slices.values().map(|slice| slice.shallow_bytes() + slice.element_bytes()).sum();
        LargeArray { slices, count: self.count, bytes }
    }
}

fn split_index(index: u64) -> (u64, u16) {
    (index / SLICE_SIZE, (index % SLICE_SIZE) as u16)
}

impl LargeArray {
    pub(super) fn count(&self) -> u64 {
        self.count
    }

    /// The highest occupied index.
    pub(super) fn last_index(&self) -> Option<u64> {
        let (number, slice) = self.slices.last_key_value()?;
        Some(number * SLICE_SIZE + u64::from(slice.last()))
    }

    pub(super) fn slices(&self) -> impl ExactSizeIterator<Item = &Slice> {
        self.slices.values()
    }

    pub(super) fn heap_bytes(&self) -> usize {
        size_of::<LargeArray>() + self.slices.len() * SLICE_BYTES + self.bytes
    }

    pub(super) fn get(&self, index: u64) -> Option<ArrayElement<'_>> {
        let (number, offset) = split_index(index);
        self.slices.get(&number)?.get(offset)
    }

    /// Sets the element at `index` and returns the previous one.
    pub(super) fn set(&mut self, index: u64, word: Word) -> Option<Word> {
        let (number, offset) = split_index(index);
        self.bytes += word.heap_bytes();
        let Some(slice) = self.slices.get_mut(&number) else {
            self.slices.insert(number, Slice::One(offset, word));
            self.count += 1;
            return None;
        };
        let before = slice.shallow_bytes();
        let old = slice.set(offset, word);
        self.bytes = self.bytes + slice.shallow_bytes() - before;
        match &old {
            Some(old) => self.bytes -= old.heap_bytes(),
            None => self.count += 1,
        }
        old
    }

    /// Removes and returns the element at `index`.
    pub(super) fn remove(&mut self, index: u64) -> Option<Word> {
        let (number, offset) = split_index(index);
        let slice = self.slices.get_mut(&number)?;
        let word = if slice.count() > 1 {
            let before = slice.shallow_bytes();
            let word = slice.remove(offset)?;
            self.bytes = self.bytes + slice.shallow_bytes() - before;
            word
        } else if slice.last() == offset {
            self.slices.remove(&number).expect("found above").into_word()
        } else {
            return None;
        };
        self.bytes -= word.heap_bytes();
        self.count -= 1;
        Some(word)
    }

    /// Removes the elements in `low..=high` and returns their count.
    pub(super) fn remove_range(&mut self, low: u64, high: u64) -> u64 {
        let ((first, low_offset), (last_index, high_offset)) =
            (split_index(low), split_index(high));
        let mut removed = 0;
        let mut text_bytes = 0;
        let mut next = first;
        while let Some((&number, _)) = self.slices.range(next..=last_index).next() {
            let slice = self.slices.remove(&number).expect("found above");
            self.bytes -= slice.shallow_bytes();
            let from = if number == first { low_offset } else { 0 };
            let to = if number == last_index { high_offset } else { SLICE_SIZE as u16 - 1 };
            let rest = slice.remove_range(from, to, &mut |word| {
                removed += 1;
                text_bytes += word.heap_bytes();
            });
            if let Some(rest) = rest {
                self.bytes += rest.shallow_bytes();
                self.slices.insert(number, rest);
            }
            if number == last_index {
                break;
            }
            next = number + 1;
        }
        self.bytes -= text_bytes;
        self.count -= removed;
        removed
    }

    /// Calls `visit` on each element in `low..=high`, in ascending or descending order.
    pub(super) fn visit<'s>(
        &'s self,
        low: u64,
        high: u64,
        descending: bool,
        visit: &mut dyn FnMut(u64, ArrayElement<'s>) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        let ((first, low_offset), (last_index, high_offset)) =
            (split_index(low), split_index(high));
        let mut slices = self.slices.range(first..=last_index);
        let mut visit_slice = |(number, slice): (&u64, &'s Slice)| {
            let from = if *number == first { low_offset } else { 0 };
            let to = if *number == last_index { high_offset } else { SLICE_SIZE as u16 - 1 };
            let base = number * SLICE_SIZE;
            slice.visit(from, to, descending, &mut |offset, element| {
                visit(base + u64::from(offset), element)
            })
        };
        if descending {
            slices.rev().try_for_each(visit_slice)
        } else {
            slices.try_for_each(&mut visit_slice)
        }
    }

    /// Recomputes the expected memory usage from scratch.
    #[cfg(test)]
    pub(super) fn recount_bytes(&self) -> usize {
        let slice_bytes = |slice: &Slice| slice.shallow_bytes() + slice.element_bytes();
        size_of::<LargeArray>()
            + self.slices.len() * SLICE_BYTES
            + self.slices.values().map(slice_bytes).sum::<usize>()
    }

    /// Defragments whole slices until the step's budget is spent.
    pub(super) fn defragment(&mut self, step: DefragStep, defrag: &mut Defrag) -> Option<u128> {
        let mut visited = 0;
        for (number, slice) in self.slices.range_mut(step.position as u64..) {
            if visited >= step.budget {
                return Some((*number).into());
            }
            slice.defragment(defrag);
            visited += slice.count();
        }
        None
    }
}
