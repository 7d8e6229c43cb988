//! Trigram index for suffix and infix search.

use hashbrown::HashTable;
use roaring::RoaringBitmap;

use crate::store::{bitmap_bytes, shrink_if_sparse};

/// Maps each trigram to the dictionary terms that contain it.
///
/// Implements `WITHSUFFIXTRIE`. Its size is proportional to the terms, not to all their suffixes.
#[derive(Debug, Clone, Default)]
pub(crate) struct Trigrams {
    sets: HashTable<([u8; 3], RoaringBitmap)>,
}

impl Trigrams {
    /// Whether the substring is long enough to look up.
    pub(super) fn can_find(literal: &[u8]) -> bool {
        literal.len() >= 3
    }

    pub(crate) fn insert(&mut self, term_id: u32, text: &[u8]) {
        for key in trigrams(text) {
            let entry = self.sets.entry(hash(key), |known| known.0 == key, |known| hash(known.0));
            entry.or_insert_with(|| (key, RoaringBitmap::new())).get_mut().1.insert(term_id);
        }
    }

    pub(crate) fn remove(&mut self, term_id: u32, text: &[u8]) {
        for key in trigrams(text) {
            if let Ok(mut entry) = self.sets.find_entry(hash(key), |known| known.0 == key) {
                let set = &mut entry.get_mut().1;
                set.remove(term_id);
                if set.is_empty() {
                    entry.remove();
                } else if set.len().is_power_of_two() {
                    // A bitmap keeps its capacity, but its clone does not.
                    *set = set.clone();
                }
            }
        }
        shrink_if_sparse(&mut self.sets, |known| hash(known.0));
    }

    /// Candidate terms that contain all trigrams of `literal`. May include false positives.
    pub(super) fn candidates(&self, literal: &[u8]) -> RoaringBitmap {
        let mut sets = Vec::new();
        for key in trigrams(literal) {
            match self.sets.find(hash(key), |known| known.0 == key) {
                Some((_, set)) => sets.push(set),
                None => return RoaringBitmap::new(),
            }
        }
        sets.sort_by_key(|set| set.len());
        let Some((first, others)) = sets.split_first() else { return RoaringBitmap::new() };
        others.iter().fold((*first).clone(), |found, set| found & *set)
    }

    /// Heap usage in bytes.
    pub(crate) fn heap_bytes(&self) -> usize {
        let sets = self.sets.iter().map(|(_, set)| bitmap_bytes(set) - size_of::<RoaringBitmap>());
        self.sets.allocation_size() + sets.sum::<usize>()
    }
}

fn trigrams(text: &[u8]) -> impl Iterator<Item = [u8; 3]> + '_ {
    text.windows(3).map(|window| [window[0], window[1], window[2]])
}

/// The key space is too small for hash flooding to matter.
fn hash([a, b, c]: [u8; 3]) -> u64 {
    u64::from(u32::from_le_bytes([a, b, c, 0])).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(32)
}
