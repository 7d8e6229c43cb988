//! Filter storage in copy-on-write pages.
//!
//! During a snapshot, a value is cloned before modification while its slot is locked. Filters can
//! be hundreds of megabytes, so cloning must be cheap. All unwritten pages share one zero page, so
//! they use no memory regardless of the filter's size.

use std::sync::{Arc, LazyLock};

use slotward_types::{Defrag, ReadParts, Relocate, WriteParts, note_retained};

use crate::pieces::Budget;
use crate::{BYTES_MAX, TOO_LARGE};

const PAGE_SHIFT: u32 = 16;
const PAGE_BYTES: usize = 1 << PAGE_SHIFT;
/// The page shared by all unwritten ranges.
static ZERO_PAGE: LazyLock<Arc<[u8]>> = LazyLock::new(|| vec![0; PAGE_BYTES].into());

/// A sequence of bytes. All pages but the last have [`PAGE_BYTES`].
#[derive(Debug, Clone)]
pub(crate) struct Bits {
    pages: Vec<Arc<[u8]>>,
    /// Number of full-size pages that have been written.
    written_pages: usize,
    len: usize,
}

impl Bits {
    /// Creates `len` zero bytes.
    pub(crate) fn zeros(len: usize) -> Bits {
        let mut pages = vec![ZERO_PAGE.clone(); len >> PAGE_SHIFT];
        if !len.is_multiple_of(PAGE_BYTES) {
            pages.push(vec![0; len % PAGE_BYTES].into());
        }
        Bits { pages, written_pages: 0, len }
    }

    pub(crate) fn from_bytes(bytes: &[u8]) -> Bits {
        let mut bits = Bits::zeros(bytes.len());
        for (index, page) in bytes.chunks(PAGE_BYTES).enumerate() {
            if page.iter().any(|byte| *byte != 0) {
                bits.page_mut(index).copy_from_slice(page);
            }
        }
        bits
    }

    /// Length in bytes.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Heap usage in bytes, ignoring sharing with clones.
    pub(crate) fn heap_bytes(&self) -> usize {
        let pages = self.written_pages * PAGE_BYTES + self.len % PAGE_BYTES;
        self.pages.capacity() * size_of::<Arc<[u8]>>() + pages
    }

    #[inline]
    pub(crate) fn get(&self, at: usize) -> u8 {
        *self.byte(at)
    }

    #[inline]
    pub(crate) fn byte(&self, at: usize) -> &u8 {
        &self.pages[at >> PAGE_SHIFT][at % PAGE_BYTES]
    }

    #[inline]
    pub(crate) fn set(&mut self, at: usize, value: u8) {
        self.page_mut(at >> PAGE_SHIFT)[at % PAGE_BYTES] = value;
    }

    #[inline]
    fn page_mut(&mut self, index: usize) -> &mut [u8] {
        let page = &mut self.pages[index];
        if Arc::ptr_eq(page, &ZERO_PAGE) {
            self.written_pages += 1;
        } else if Arc::strong_count(page) > 1 {
            note_retained();
        }
        Arc::make_mut(page)
    }

    /// Writes all bytes as one string, or for a blank filter only their number.
    pub(crate) fn save(&self, out: &mut impl WriteParts, is_blank: bool) {
        if is_blank {
            return out.number(self.len as u64);
        }
        out.string_in_pieces(self.len, &|visit| self.for_each_page(visit));
    }

    /// Reads what [`Bits::save`] wrote. A blank filter has a budget.
    pub(crate) fn load<R: ReadParts>(
        input: &mut R,
        blank: Option<&mut Budget>,
    ) -> Result<Bits, R::Error> {
        let Some(budget) = blank else { return Ok(Bits::from_bytes(&input.string()?)) };
        let len = usize::try_from(input.number()?).ok().filter(|len| *len <= BYTES_MAX);
        let len = len.ok_or(TOO_LARGE)?;
        // Full pages are allocated when they are written.
        budget.take(len % PAGE_BYTES)?;
        Ok(Bits::zeros(len))
    }

    pub(crate) fn for_each_page(&self, visit: &mut dyn FnMut(&[u8])) {
        self.pages.iter().for_each(|page| visit(page));
    }

    /// At most `len` bytes from `start` on.
    pub(crate) fn read(&self, start: usize, len: usize) -> Vec<u8> {
        let end = self.len.min(start.saturating_add(len));
        let mut bytes = Vec::with_capacity(end.saturating_sub(start));
        let mut at = start;
        while at < end {
            let page = &self.pages[at >> PAGE_SHIFT][at % PAGE_BYTES..];
            let part = &page[..page.len().min(end - at)];
            bytes.extend_from_slice(part);
            at += part.len();
        }
        bytes
    }

    /// Writes bytes at `start`. Returns false without writing if they are out of bounds.
    pub(crate) fn write(&mut self, start: usize, mut bytes: &[u8]) -> bool {
        let end = start.checked_add(bytes.len());
        if end.is_none_or(|end| end > self.len) {
            return false;
        }
        let mut at = start;
        while !bytes.is_empty() {
            let page = &mut self.page_mut(at >> PAGE_SHIFT)[at % PAGE_BYTES..];
            let (part, rest) = bytes.split_at(page.len().min(bytes.len()));
            page[..part.len()].copy_from_slice(part);
            at += part.len();
            bytes = rest;
        }
        true
    }
}

impl Relocate for Bits {
    fn relocate(&mut self, defrag: &mut Defrag) {
        self.pages.relocate(defrag);
        // Full pages are too large to share an allocator page.
        if let Some(last) = self.pages.last_mut() {
            last.relocate(defrag);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_written_pages_use_memory() {
        let mut bits = Bits::zeros(1000 * PAGE_BYTES + 5);
        assert!(bits.heap_bytes() < PAGE_BYTES);
        bits.set(PAGE_BYTES, 7);
        bits.set(PAGE_BYTES + 1, 7);
        let copy = bits.clone();
        bits.set(PAGE_BYTES, 8);
        assert_eq!((bits.get(PAGE_BYTES), copy.get(PAGE_BYTES)), (8, 7));
        assert_eq!((bits.written_pages, bits.len()), (1, 1000 * PAGE_BYTES + 5));
        let again = Bits::from_bytes(&bits.read(0, usize::MAX));
        assert_eq!((again.written_pages, again.get(PAGE_BYTES + 1)), (1, 7));
    }

    #[test]
    fn bytes_are_read_and_written_across_pages() {
        let bytes: Vec<u8> = (0..2 * PAGE_BYTES + 9).map(|at| (at % 251) as u8).collect();
        let mut bits = Bits::from_bytes(&bytes);
        assert_eq!(bits.read(0, usize::MAX), bytes);
        assert_eq!(bits.read(PAGE_BYTES - 3, 10), bytes[PAGE_BYTES - 3..PAGE_BYTES + 7]);
        assert!(bits.write(PAGE_BYTES - 2, &[1, 2, 3, 4]));
        assert_eq!(bits.read(PAGE_BYTES - 2, 4), [1, 2, 3, 4]);
        assert!(!bits.write(2 * PAGE_BYTES, &[0; 10]));
        assert_eq!(bits.read(2 * PAGE_BYTES, 10).len(), 9);
    }
}
