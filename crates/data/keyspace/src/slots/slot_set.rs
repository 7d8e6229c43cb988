//! A set of slots that any thread can read and change.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use slotward_types::Slot;

const WORDS: usize = Slot::COUNT as usize / 64;
/// A larger set is a bitmap, which is small compared with the keys in so many slots.
const LIST_LEN_MAX: usize = 256;

type Bitmap = [AtomicU64; WORDS];

/// A sorted list while it is small, so that many small databases take little memory.
#[derive(Default)]
pub(crate) struct SlotSet {
    /// Set once, under the list's lock. The list is unused from then on.
    bitmap: OnceLock<Box<Bitmap>>,
    list: Mutex<Vec<Slot>>,
}

impl SlotSet {
    /// An empty set that never takes a lock.
    pub(crate) fn bitmap() -> SlotSet {
        SlotSet { bitmap: OnceLock::from(bitmap_of(&[])), list: Mutex::default() }
    }

    #[inline]
    fn with<R>(
        &self,
        on_bitmap: impl FnOnce(&Bitmap) -> R,
        on_list: impl FnOnce(&mut Vec<Slot>) -> R,
    ) -> R {
        if let Some(bitmap) = self.bitmap.get() {
            return on_bitmap(bitmap);
        }
        let mut list = self.list.lock();
        match self.bitmap.get() {
            Some(bitmap) => on_bitmap(bitmap),
            None => on_list(&mut list),
        }
    }

    /// Adds or removes a slot. Returns whether that changed the set.
    pub(crate) fn set(&self, slot: Slot, is_member: bool) -> bool {
        let on_list = |list: &mut Vec<Slot>| {
            match (list.binary_search(&slot), is_member) {
                (Err(index), true) => list.insert(index, slot),
                (Ok(index), false) => _ = list.remove(index),
                _ => return false,
            }
            if list.len() > LIST_LEN_MAX {
                self.bitmap.get_or_init(|| bitmap_of(&std::mem::take(list)));
            } else if list.is_empty() {
                *list = Vec::new();
            }
            true
        };
        self.with(|bitmap| set_bit(bitmap, slot, is_member) != is_member, on_list)
    }

    pub(crate) fn contains(&self, slot: Slot) -> bool {
        let bit = 1 << (slot.index() % 64);
        self.with(
            |bitmap| bitmap[slot.index() / 64].load(Ordering::Relaxed) & bit != 0,
            |list| list.binary_search(&slot).is_ok(),
        )
    }

    /// The first slot at or after `from`.
    pub(crate) fn next(&self, from: usize) -> Option<Slot> {
        self.with(
            |bitmap| next_set_bit(from, |index| bitmap[index].load(Ordering::Relaxed)),
            |list| list.get(list.partition_point(|slot| slot.index() < from)).copied(),
        )
    }

    /// The first slot at or after `from` in either of two sets made by [`SlotSet::bitmap`].
    pub(crate) fn next_in_either(&self, other: &SlotSet, from: usize) -> Option<Slot> {
        let [first, second] = [self, other].map(|set| set.bitmap.get().expect("it is a bitmap"));
        next_set_bit(from, |index| {
            first[index].load(Ordering::Relaxed) | second[index].load(Ordering::Relaxed)
        })
    }

    pub(crate) fn len(&self) -> usize {
        self.with(
            |bitmap| words(bitmap).map(|word| word.count_ones() as usize).sum(),
            |list| list.len(),
        )
    }

    /// A random one of about `len` slots. `draw` returns a random number below its argument.
    pub(crate) fn random(&self, len: u64, draw: &mut impl FnMut(u64) -> u64) -> Option<Slot> {
        /// Guessing is faster than counting, unless most guesses fail.
        const GUESSES_MAX: u64 = 16;
        let count = u64::from(Slot::COUNT);
        if len * GUESSES_MAX >= count {
            let mut guesses = (0..GUESSES_MAX).filter_map(|_| Slot::new(draw(count)).ok());
            if let Some(slot) = guesses.find(|slot| self.contains(*slot)) {
                return Some(slot);
            }
        }
        self.nth(draw(len) as usize)
    }

    /// The slot with this rank.
    fn nth(&self, rank: usize) -> Option<Slot> {
        let on_bitmap = |bitmap: &Bitmap| {
            let mut rank = rank as u32;
            for (index, mut word) in words(bitmap).enumerate().filter(|(_, word)| *word != 0) {
                if rank < word.count_ones() {
                    (0..rank).for_each(|_| word &= word - 1);
                    return Some(slot_at(index, word));
                }
                rank -= word.count_ones();
            }
            None
        };
        self.with(on_bitmap, |list| list.get(rank).copied())
    }
}

fn words(bitmap: &Bitmap) -> impl Iterator<Item = u64> {
    bitmap.iter().map(|word| word.load(Ordering::Relaxed))
}

fn bitmap_of(slots: &[Slot]) -> Box<Bitmap> {
    let bitmap = Box::new([const { AtomicU64::new(0) }; WORDS]);
    slots.iter().for_each(|slot| _ = set_bit(&bitmap, *slot, true));
    bitmap
}

/// Returns the bit's previous value.
fn set_bit(bitmap: &Bitmap, slot: Slot, is_set: bool) -> bool {
    let word = &bitmap[slot.index() / 64];
    let bit = 1u64 << (slot.index() % 64);
    if is_set {
        word.fetch_or(bit, Ordering::Relaxed) & bit != 0
    } else {
        word.fetch_and(!bit, Ordering::Relaxed) & bit != 0
    }
}

/// The slot of a word's lowest set bit.
fn slot_at(index: usize, word: u64) -> Slot {
    Slot::new(index as u64 * 64 + u64::from(word.trailing_zeros())).expect("the slot is in range")
}

fn next_set_bit(from: usize, word: impl Fn(usize) -> u64) -> Option<Slot> {
    let mut mask = u64::MAX << (from % 64);
    for index in from / 64..WORDS {
        let found = word(index) & mask;
        if found != 0 {
            return Some(slot_at(index, found));
        }
        mask = u64::MAX;
    }
    None
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::table::mix;

    #[test]
    fn a_set_keeps_its_slots_when_it_becomes_a_bitmap() {
        let (set, mut model) = (SlotSet::default(), BTreeSet::new());
        for step in 0..2000 {
            let slot = Slot::new(mix(step) % 800 * 20).unwrap();
            let is_member = step % 3 != 0;
            let changes = if is_member { model.insert(slot) } else { model.remove(&slot) };
            assert_eq!(set.set(slot, is_member), changes);
            assert_eq!((set.len(), set.contains(slot)), (model.len(), is_member));
            assert_eq!(set.next(slot.index()), model.range(slot..).next().copied());
            assert_eq!(
                set.nth(step as usize % 500),
                model.iter().nth(step as usize % 500).copied()
            );
        }
        assert!(set.bitmap.get().is_some());
    }
}
