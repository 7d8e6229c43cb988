//! ID allocation.

use roaring::RoaringBitmap;

use super::bitmap_bytes;

/// Hands out the lowest unused ID, which keeps a [`SparseVec`](super::SparseVec) compact.
#[derive(Debug, Clone, Default)]
pub struct IdPool {
    free: RoaringBitmap,
    end: u32,
}

impl IdPool {
    /// Returns an unused ID.
    pub fn allocate(&mut self) -> u32 {
        if let Some(id) = self.free.min() {
            self.free.remove(id);
            return id;
        }
        self.end = self.end.checked_add(1).expect("IDs fit in u32");
        self.end - 1
    }

    /// Makes an ID available for reuse.
    pub fn release(&mut self, id: u32) {
        self.free.insert(id);
    }

    pub(crate) fn release_all(&mut self, ids: &RoaringBitmap) {
        self.free |= ids;
    }

    /// Number of IDs in use.
    pub(crate) fn used(&self) -> usize {
        self.end as usize - self.free.len() as usize
    }

    /// Heap usage in bytes.
    pub fn heap_bytes(&self) -> usize {
        bitmap_bytes(&self.free)
    }
}
