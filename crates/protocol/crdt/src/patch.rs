//! A *patch* is a change to some bits of a string, as by `SETBIT`, `BITFIELD` or `SETRANGE`.
//!
//! It is an element of its own, beside the string that it was made to. The keyspace has the string
//! with all of its patches applied, in the order of their versions (rule 30). A string that a patch has
//! created is *blank*: it consists of zeros and its patches.
//!
//! Each region has its own element for a range of bits, so two patches never conflict as elements.

use std::ops::Range;

use crate::clock::RegionId;
use crate::name::{Kind, Name};

/// No patch crosses the border of a block, so that those which overlap are easy to find. The simulator
/// must reach that border.
const BLOCK_BITS: u64 = if cfg!(feature = "plants") { 16 } else { 2048 };
/// A larger change counts as a write of the whole string.
const CHANGE_BITS_MAX: u64 = 8 * (256 << 10);
/// So does one beyond this offset, which bounds what a delta can make a region allocate.
const OFFSET_BITS_MAX: u64 = 8 * (4 << 30);

/// The bits of a string that a patch covers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Place {
    start: u64,
    end: u64,
}

impl Place {
    /// The patches for a change to these bits, unless it is too large for any.
    pub(crate) fn split(bits: &Range<u64>) -> Option<impl Iterator<Item = Place> + use<>> {
        let Range { start, end } = *bits;
        let in_block = move |block: u64| Place {
            start: start.max(block * BLOCK_BITS),
            end: end.min((block + 1) * BLOCK_BITS),
        };
        let blocks = start / BLOCK_BITS..end.div_ceil(BLOCK_BITS);
        (end - start <= CHANGE_BITS_MAX && end <= OFFSET_BITS_MAX).then(|| blocks.map(in_block))
    }

    /// The place of a patch, if its name is valid.
    pub(crate) fn of(name: &Name) -> Option<Place> {
        let (start, rest) = name.member.split_first_chunk().filter(|_| name.kind == Kind::Patch)?;
        let [high, low, _region] = *rest else { return None };
        let start = u64::from_be_bytes(*start);
        let len = u64::from(u16::from_be_bytes([high, low]));
        let is_valid = len > 0 && start < OFFSET_BITS_MAX && start % BLOCK_BITS + len <= BLOCK_BITS;
        is_valid.then(|| Place { start, end: start + len })
    }

    pub(crate) fn name(self, region: RegionId) -> Name {
        let len = (self.end - self.start) as u16;
        let parts = [&self.start.to_be_bytes()[..], &len.to_be_bytes(), &[region.index() as u8]];
        Name { kind: Kind::Patch, member: parts.concat() }
    }

    pub(crate) fn block(self) -> u64 {
        self.start / BLOCK_BITS
    }

    /// The bytes that contain it. A patch's value has all of them.
    pub(crate) fn bytes(self) -> Range<usize> {
        (self.start / 8) as usize..self.end.div_ceil(8) as usize
    }

    /// Copies a patch's bits into `part`, which holds the string's bytes from `offset` on.
    pub(crate) fn apply(self, value: &[u8], offset: usize, part: &mut [u8]) {
        for (index, new) in self.bytes().zip(value) {
            let Some(byte) = index.checked_sub(offset).and_then(|at| part.get_mut(at)) else {
                continue;
            };
            let first_bit = 8 * index as u64;
            let before = self.start.saturating_sub(first_bit);
            let after = (first_bit + 8).saturating_sub(self.end);
            let mask = (u8::MAX >> before) & (u8::MAX << after);
            *byte = (*byte & !mask) | (new & mask);
        }
    }

    /// Like [`Place::apply`], for a whole string, which grows as needed.
    pub(crate) fn apply_to_whole(self, value: &[u8], string: &mut Vec<u8>) {
        string.resize(string.len().max(self.bytes().end), 0);
        self.apply(value, 0, string);
    }
}

/// The names of the patches in these blocks. They sort alike as names and as records.
pub(crate) fn names_in(blocks: Range<u64>) -> Range<Name> {
    let first = |block: u64| {
        let start = block * BLOCK_BITS;
        Place { start, end: start }.name(RegionId::FOUNDER)
    };
    first(blocks.start)..first(blocks.end)
}

/// The names of all patches.
pub(crate) fn all_names() -> Range<Name> {
    names_in(0..OFFSET_BITS_MAX / BLOCK_BITS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patches_copy_exactly_their_bits() {
        let new = [0xff; 600];
        for bits in [0..1, 7..8, 3..13, 8..16, 2040..2055, 1..4799] {
            let mut string = Vec::new();
            for place in Place::split(&bits).unwrap() {
                assert_eq!(Place::of(&place.name(RegionId::SECOND)), Some(place));
                assert!(all_names().contains(&place.name(RegionId::SECOND)));
                place.apply_to_whole(&new[place.bytes()], &mut string);
            }
            let is_set = |bit: &u64| string[*bit as usize / 8] & (0x80 >> (bit % 8)) != 0;
            let set = (0..8 * string.len() as u64).filter(is_set);
            assert_eq!(Vec::from_iter(set), Vec::from_iter(bits));
        }
    }

    #[test]
    fn a_name_that_no_write_makes_is_invalid() {
        let name = |start: u64, end: u64| Place { start, end }.name(RegionId::FOUNDER);
        assert_eq!(Place::of(&name(5, 5)), None);
        assert_eq!(Place::of(&name(BLOCK_BITS - 1, BLOCK_BITS + 1)), None);
        assert_eq!(Place::of(&name(u64::MAX - 1, u64::MAX)), None);
        assert_eq!(Place::of(&Name::new(Kind::Patch, b"short")), None);
    }
}
