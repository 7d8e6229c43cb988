//! A group stores the entries of one bucket: the first eight in one cache line, the rest in an
//! overflow array.
//!
//! ```text
//! byte  0..8   tags: 0 = empty, else from the hash's high bits
//!       8..56  eight references of 48 bits
//!      56..62  address of the overflow, 48 bits, 0 = none
//!      62..64  stamp
//! ```
//!
//! The overflow array has one word per entry and no spare capacity, so every entry costs eight
//! bytes.
//!
//! **Invariant:** occupied positions are contiguous, starting at 0.
#![allow(unsafe_code)]

use std::ptr;

use slotward_types::{Defrag, Relocate};

/// Number of entries in a group's cache line.
pub(super) const WIDTH: usize = 8;

/// References fit in 48 bits, as do user-space addresses on all supported 64-bit systems.
const REF_MASK: u64 = (1 << 48) - 1;
const LOW_BITS: u64 = 0x0101_0101_0101_0101;
const HIGH_BITS: u64 = 0x8080_8080_8080_8080;
/// Marks the last word of an overflow.
const LAST: u64 = 1 << 48;

/// A group owns its overflow but has no `Drop`, because the table manages its memory and calls
/// [`Group::drain`].
#[repr(C, align(64))]
pub(super) struct Group {
    tags: [u8; WIDTH],
    refs: [[u8; 6]; WIDTH],
    /// The overflow's address in the low 48 bits, the stamp in the high 16, little endian.
    tail: [u8; 8],
}

const _: () = assert!(size_of::<Group>() == 64);

/// The tag of a hash: its high byte, never 0.
#[inline]
pub(super) fn tag_of(hash: u64) -> u8 {
    ((hash >> 56) as u8).max(1)
}

/// A tagged entry reference: the tag in the high byte, the reference in the low 48 bits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct TaggedPtr(u64);

impl TaggedPtr {
    #[inline]
    pub(super) fn new(tag: u8, raw: u64) -> TaggedPtr {
        assert!(raw & !REF_MASK == 0, "reference exceeds 48 bits: {raw:#x}");
        TaggedPtr(u64::from(tag) << 56 | raw)
    }

    #[inline]
    fn tag(self) -> u8 {
        (self.0 >> 56) as u8
    }

    #[inline]
    pub(super) fn raw(self) -> u64 {
        self.0 & REF_MASK
    }
}

/// Positions in a group's cache line, as bits 7, 15, 23… of a word.
#[derive(Clone, Copy)]
pub(super) struct Positions(u64);

impl Iterator for Positions {
    type Item = usize;

    #[inline]
    fn next(&mut self) -> Option<usize> {
        if self.0 == 0 {
            return None;
        }
        let position = (self.0.trailing_zeros() / 8) as usize;
        self.0 &= self.0 - 1;
        Some(position)
    }
}

impl Group {
    pub(super) const EMPTY: Group = Group { tags: [0; WIDTH], refs: [[0; 6]; WIDTH], tail: [0; 8] };

    /// Positions in the line that match `tag`, with rare false positives.
    #[inline]
    pub(super) fn candidates(&self, tag: u8) -> Positions {
        let differing = u64::from_le_bytes(self.tags) ^ (LOW_BITS * u64::from(tag));
        Positions(differing.wrapping_sub(LOW_BITS) & !differing & HIGH_BITS)
    }

    /// Number of entries in the line.
    #[inline]
    fn line_len(&self) -> usize {
        WIDTH - u64::from_le_bytes(self.tags).leading_zeros() as usize / 8
    }

    /// The reference at a position of the line.
    #[inline]
    pub(super) fn line_raw(&self, position: usize) -> u64 {
        let bytes = &self.refs[position];
        let low = u32::from_le_bytes([bytes[0], bytes[1], bytes[2], bytes[3]]);
        let high = u16::from_le_bytes([bytes[4], bytes[5]]);
        u64::from(low) | u64::from(high) << 32
    }

    /// The references in the line.
    pub(super) fn line_raws(&self) -> impl Iterator<Item = u64> {
        (0..self.line_len()).map(|position| self.line_raw(position))
    }

    /// The references in the overflow.
    pub(super) fn overflow_raws(&self) -> impl Iterator<Item = u64> {
        Entries { position: WIDTH, ..self.entries() }.map(TaggedPtr::raw)
    }

    /// A copy without the overflow.
    pub(super) fn copy_line(&self) -> Group {
        Group { tags: self.tags, refs: self.refs, tail: [0; 8] }
    }

    /// All entries, by position.
    #[inline]
    pub(super) fn entries(&self) -> Entries<'_> {
        Entries { group: self, position: 0, word: self.overflow() }
    }

    /// Position and reference of the first entry that has this tag and satisfies `is_match`.
    #[inline]
    pub(super) fn find(&self, tag: u8, is_match: impl Fn(u64) -> bool) -> Option<(usize, u64)> {
        for position in self.candidates(tag) {
            // A position next to a real match may be a false positive, even if it is empty.
            if self.tags[position] == tag && is_match(self.line_raw(position)) {
                return Some((position, self.line_raw(position)));
            }
        }
        (WIDTH..)
            .zip(Entries { position: WIDTH, ..self.entries() })
            .find(|(_, entry)| entry.tag() == tag && is_match(entry.raw()))
            .map(|(position, entry)| (position, entry.raw()))
    }

    /// Replaces the entry at `position`.
    ///
    /// # Safety
    /// `position` must be occupied.
    #[inline]
    pub(super) unsafe fn set(&mut self, position: usize, entry: TaggedPtr) {
        if position < WIDTH {
            return self.set_in_line(position, entry);
        }
        // SAFETY: `position` is within the overflow array, which this group owns.
        let word = unsafe { &mut *self.overflow().add(position - WIDTH) };
        *word = *word & LAST | entry.0;
    }

    #[inline]
    fn set_in_line(&mut self, position: usize, entry: TaggedPtr) {
        self.tags[position] = entry.tag();
        self.refs[position].copy_from_slice(&entry.0.to_le_bytes()[..6]);
    }

    /// Appends an entry. Returns `true` if it went to the overflow.
    #[inline]
    pub(super) fn push(&mut self, entry: TaggedPtr) -> bool {
        let len = self.line_len();
        if len < WIDTH {
            self.set_in_line(len, entry);
            return false;
        }
        let mut words = self.take_overflow();
        words.reserve_exact(1);
        words.push(entry.0);
        self.put_overflow(words);
        true
    }

    /// Removes an entry and moves the last entry into its position. Returns `true` if the overflow
    /// array shrank.
    pub(super) fn swap_remove(&mut self, position: usize) -> bool {
        let mut words = self.take_overflow();
        let Some(last) = words.pop() else {
            let last = self.line_len() - 1;
            assert!(position <= last, "position {position} is not in use");
            (self.tags[position], self.refs[position]) = (self.tags[last], self.refs[last]);
            self.tags[last] = 0;
            return false;
        };
        match position.checked_sub(WIDTH) {
            None => self.set_in_line(position, TaggedPtr(last)),
            Some(at) if at == words.len() => {}
            Some(at) => words[at] = last,
        }
        self.put_overflow(words);
        true
    }

    /// Removes all entries and returns them with the overflow's length. Keeps the stamp.
    pub(super) fn drain(&mut self) -> (usize, impl Iterator<Item = TaggedPtr> + use<>) {
        let line = self.copy_line();
        let words = self.take_overflow();
        self.tags = [0; WIDTH];
        let first = (0..line.line_len()).map(move |position| line.line_entry(position));
        (words.len(), first.chain(words.into_iter().map(TaggedPtr)))
    }

    #[inline]
    fn line_entry(&self, position: usize) -> TaggedPtr {
        TaggedPtr(u64::from(self.tags[position]) << 56 | self.line_raw(position))
    }

    /// Pointer to the overflow, or null.
    #[inline]
    pub(super) fn overflow(&self) -> *mut u64 {
        ptr::with_exposed_provenance_mut((u64::from_le_bytes(self.tail) & REF_MASK) as usize)
    }

    /// Takes the overflow out of the group and clears its end marker.
    fn take_overflow(&mut self) -> Vec<u64> {
        let len = self.overflow_raws().count();
        if len == 0 {
            return Vec::new();
        }
        // SAFETY: `put_overflow` created the pointer from a box of `len` words, and the group
        // releases it here.
        let mut words =
            unsafe { Box::from_raw(ptr::slice_from_raw_parts_mut(self.overflow(), len)) };
        self.tail[..6].fill(0);
        words[len - 1] &= !LAST;
        words.into_vec()
    }

    /// Installs an overflow. The group must not have one.
    fn put_overflow(&mut self, mut words: Vec<u64>) {
        let Some(last) = words.last_mut() else { return };
        *last |= LAST;
        let address = Box::into_raw(words.into_boxed_slice()).expose_provenance() as u64;
        assert!(address & !REF_MASK == 0, "address exceeds 48 bits: {address:#x}");
        self.tail[..6].copy_from_slice(&address.to_le_bytes()[..6]);
    }

    #[inline]
    pub(super) fn stamp(&self) -> u16 {
        u16::from_le_bytes([self.tail[6], self.tail[7]])
    }

    #[inline]
    pub(super) fn set_stamp(&mut self, stamp: u16) {
        self.tail[6..].copy_from_slice(&stamp.to_le_bytes());
    }

    /// Relocates the overflow, and replaces each reference with the result of `relocate`.
    pub(super) fn defragment(
        &mut self,
        defrag: &mut Defrag,
        mut relocate: impl FnMut(u64, &mut Defrag) -> u64,
    ) {
        let mut words = self.take_overflow();
        words.relocate(defrag);
        let mut relocated =
            |entry: TaggedPtr| TaggedPtr::new(entry.tag(), relocate(entry.raw(), defrag));
        for position in 0..self.line_len() {
            self.set_in_line(position, relocated(self.line_entry(position)));
        }
        words.iter_mut().for_each(|word| *word = relocated(TaggedPtr(*word)).0);
        self.put_overflow(words);
    }
}

/// The entries of a group.
pub(super) struct Entries<'a> {
    group: &'a Group,
    /// The next position in the line.
    position: usize,
    /// The next overflow word, or null.
    word: *const u64,
}

impl Iterator for Entries<'_> {
    type Item = TaggedPtr;

    #[inline]
    fn next(&mut self) -> Option<TaggedPtr> {
        if self.position < WIDTH && self.group.tags[self.position] != 0 {
            self.position += 1;
            return Some(self.group.line_entry(self.position - 1));
        }
        // SAFETY: the group is borrowed, so its overflow is valid up to the word marked `LAST`.
        let word = *unsafe { self.word.as_ref() }?;
        self.word = if word & LAST == 0 { self.word.wrapping_add(1) } else { ptr::null() };
        Some(TaggedPtr(word & !LAST))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(number: usize) -> TaggedPtr {
        TaggedPtr::new([1, 0x80, 0xff, 2, 1, 0x7f, 0x81][number % 7], 1 << 47 | number as u64)
    }

    #[test]
    fn group_behaves_like_a_vec_across_overflow() {
        for len in 1..=20 {
            for removed in 0..len {
                let (mut group, mut want) = (Group::EMPTY, Vec::new());
                group.set_stamp(0xabcd);
                for number in 0..len {
                    assert_eq!(group.push(entry(number)), number >= WIDTH);
                    want.push(entry(number));
                }
                // SAFETY: the position is in use.
                unsafe { group.set(len - 1, entry(99)) };
                want[len - 1] = entry(99);
                assert_eq!(group.swap_remove(removed), len > WIDTH);
                let gone = want.swap_remove(removed);
                assert_eq!(group.find(gone.tag(), |raw| raw == gone.raw()), None);
                for (position, entry) in want.iter().enumerate() {
                    let found = group.find(entry.tag(), |raw| raw == entry.raw());
                    assert_eq!(found, Some((position, entry.raw())));
                }
                assert_eq!(group.entries().collect::<Vec<_>>(), want);
                let (in_overflow, drained) = group.drain();
                assert_eq!(in_overflow, want.len().saturating_sub(WIDTH));
                assert_eq!(drained.collect::<Vec<_>>(), want);
                assert_eq!((group.entries().count(), group.stamp()), (0, 0xabcd));
            }
        }
    }
}
