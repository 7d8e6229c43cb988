//! The keys of an index's documents, and their numbers there.

use std::hash::BuildHasher;

use foldhash::quality::FixedState;
use hashbrown::HashTable;
use slotward_search::{DocNumber, Locator};
use slotward_types::slot_of;

/// A locator has the key's slot as its partition, then a generation, then 32 bits of its place.
const GENERATIONS: u32 = 1 << (Locator::PARTITION_SHIFT - 32);
/// In place of a document's number. No index has so many.
const NO_NUMBER: u32 = u32::MAX;

/// Keys by locators, and back.
pub(super) struct Keys {
    by_key: HashTable<u32>,
    entries: Vec<Entry>,
    free: Vec<u32>,
    hasher: FixedState,
}

struct Entry {
    key: Box<[u8]>,
    number: u32,
    /// Tells its keys apart: a query that rests may come back with the locator of one that is gone.
    generation: u32,
}

impl Entry {
    fn number(&self) -> Option<DocNumber> {
        (self.number != NO_NUMBER).then_some(DocNumber(self.number))
    }
}

impl Keys {
    pub(super) fn new(seed: u64) -> Keys {
        Keys {
            by_key: HashTable::new(),
            entries: Vec::new(),
            free: Vec::new(),
            hasher: FixedState::with_seed(seed),
        }
    }

    fn find(&self, key: &[u8]) -> Option<u32> {
        let is_it = |place: &u32| *self.entries[*place as usize].key == *key;
        self.by_key.find(self.hasher.hash_one(key), is_it).copied()
    }

    /// The document's number, if there is such a document.
    pub(super) fn number(&self, key: &[u8]) -> Option<DocNumber> {
        self.entries[self.find(key)? as usize].number()
    }

    /// Where this key is from now on.
    pub(super) fn add(&mut self, key: &[u8]) -> Locator {
        let place = self.find(key).unwrap_or_else(|| {
            let place = self.free.pop().unwrap_or_else(|| {
                if self.entries.len() == self.entries.capacity() {
                    self.entries.reserve_exact(self.entries.len() / 8 + 4);
                }
                self.entries.push(Entry { key: Box::default(), number: NO_NUMBER, generation: 0 });
                u32::try_from(self.entries.len() - 1).expect("documents have numbers of 32 bits")
            });
            self.entries[place as usize].key = key.into();
            let Keys { by_key, entries, hasher, .. } = self;
            by_key.insert_unique(hasher.hash_one(key), place, |other| {
                hasher.hash_one(&*entries[*other as usize].key)
            });
            place
        });
        let generation = self.entries[place as usize].generation;
        let slot = (slot_of(key).index() as u64) << Locator::PARTITION_SHIFT;
        Locator(slot | u64::from(generation) << 32 | u64::from(place))
    }

    /// The document at this place has this number.
    pub(super) fn set_number(&mut self, Locator(locator): Locator, number: DocNumber) {
        self.entries[locator as u32 as usize].number = number.0;
    }

    /// Forgets a key; gives the number of its document.
    pub(super) fn remove(&mut self, key: &[u8]) -> Option<DocNumber> {
        let Keys { by_key, entries, free, hasher } = self;
        let is_it = |place: &u32| *entries[*place as usize].key == *key;
        let (place, _) = by_key.find_entry(hasher.hash_one(key), is_it).ok()?.remove();
        let entry = &mut entries[place as usize];
        let number = entry.number();
        *entry = Entry { key: Box::default(), number: NO_NUMBER, generation: entry.generation + 1 };
        // A place whose generations are used up stays empty.
        if entry.generation < GENERATIONS {
            free.push(place);
        }
        number
    }

    /// The key of a document. `None` if it is gone.
    pub(super) fn key(&self, Locator(locator): Locator) -> Option<&[u8]> {
        let entry = &self.entries[locator as u32 as usize];
        (entry.generation == (locator >> 32) as u32 % GENERATIONS).then_some(&*entry.key)
    }

    /// All keys.
    pub(super) fn iter(&self) -> impl Iterator<Item = &[u8]> {
        self.by_key.iter().map(|place| &*self.entries[*place as usize].key)
    }

    /// Bytes that they take.
    pub(super) fn heap_bytes(&self) -> usize {
        let keys: usize = self.iter().map(<[u8]>::len).sum();
        keys + self.entries.capacity() * size_of::<Entry>() + self.by_key.allocation_size()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_locator_leads_to_its_key_and_to_no_other() {
        let mut keys = Keys::new(3);
        let places: Vec<Locator> = (0..100u32).map(|n| keys.add(&n.to_le_bytes())).collect();
        for (number, place) in (0u32..).zip(&places) {
            keys.set_number(*place, DocNumber(number));
            assert_eq!(keys.key(*place), Some(&number.to_le_bytes()[..]));
            assert_eq!(keys.add(&number.to_le_bytes()), *place, "it is there already");
        }
        assert_eq!(keys.remove(&7u32.to_le_bytes()), Some(DocNumber(7)));
        assert_eq!(keys.remove(&7u32.to_le_bytes()), None);
        let new = keys.add(b"new");
        assert_eq!(new.0 as u32, places[7].0 as u32, "the place is used again");
        assert_eq!((keys.key(places[7]), keys.key(new)), (None, Some(&b"new"[..])));
        assert_eq!((keys.number(b"new"), keys.iter().count()), (None, 100));
    }
}
