//! Maps the member names of a chunked object to their chunks.

use std::hash::{BuildHasher, RandomState};

use hashbrown::HashTable;

/// A hash index. It refers to chunks by stable IDs, so that adding a chunk rehashes no other.
#[derive(Debug, Clone, Default)]
pub(super) struct Names {
    /// The hash of each name, and the ID of its chunk.
    entries: HashTable<(u32, u32)>,
    /// The position of each chunk, by ID.
    positions: Vec<u32>,
    free_ids: Vec<u32>,
    hasher: RandomState,
}

fn widen(hash: u32) -> u64 {
    u64::from(hash) << 32 | u64::from(hash)
}

impl Names {
    fn hash(&self, name: &[u8]) -> u32 {
        self.hasher.hash_one(name) as u32
    }

    /// The positions of the chunks that may have this name.
    pub(super) fn candidates(&self, name: &[u8]) -> impl Iterator<Item = usize> {
        let hash = self.hash(name);
        let entries = self.entries.iter_hash(widen(hash)).filter(move |entry| entry.0 == hash);
        entries.map(|(_, id)| self.positions[*id as usize] as usize)
    }

    pub(super) fn insert(&mut self, name: &[u8], id: u32) {
        let hash = self.hash(name);
        self.entries.insert_unique(widen(hash), (hash, id), |entry| widen(entry.0));
    }

    pub(super) fn remove(&mut self, name: &[u8], id: u32) {
        let hash = self.hash(name);
        let entry = self.entries.find_entry(widen(hash), |entry| *entry == (hash, id));
        entry.expect("every name is indexed").remove();
        if self.entries.len() < self.entries.capacity() / 4 {
            self.entries.shrink_to(2 * self.entries.len(), |entry| widen(entry.0));
        }
    }

    pub(super) fn allocate_id(&mut self) -> u32 {
        self.free_ids.pop().unwrap_or_else(|| {
            self.positions.push(0);
            self.positions.len() as u32 - 1
        })
    }

    pub(super) fn release_id(&mut self, id: u32) {
        self.free_ids.push(id);
    }

    pub(super) fn set_position(&mut self, id: u32, position: usize) {
        self.positions[id as usize] = position as u32;
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.entries.allocation_size()
            + (self.positions.capacity() + self.free_ids.capacity()) * size_of::<u32>()
    }
}
