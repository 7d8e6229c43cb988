//! Background work on an index, in small steps: sweeping, linking and defragmentation.

use roaring::RoaringBitmap;
use slotward_types::Defrag;

use super::{Columns, Index};
use crate::store::IdRange;
use crate::text::SweepCursor;

/// A sweep starts when the tombstones reach this count plus an eighth of the live documents.
const SWEEP_TOMBSTONES_MIN: u64 = 1024;
/// It also starts when their postings take this many bytes plus an eighth of the inverted index.
const SWEEP_BYTES_MIN: usize = 128 << 10;

/// A pass that removes deleted documents from the posting lists.
#[derive(Debug)]
pub(super) struct Sweep {
    tombstones: RoaringBitmap,
    position: SweepCursor,
    /// Estimated bytes still to be freed.
    bytes_left: usize,
}

impl Index {
    /// Reclaims deleted documents, then links vectors. Returns whether work remains.
    ///
    /// One budget unit is about one posting. Linking a vector is charged in proportion to its CPU
    /// time.
    pub fn maintain(&mut self, budget: u32) -> bool {
        const VECTOR_LINK_COST: u32 = 10_000;
        if self.reclaim(budget) {
            return true;
        }
        let mut budget = budget.max(1);
        self.fields.iter_mut().any(|field| {
            let Columns::Vector(vectors) = &mut field.columns else { return false };
            while budget > 0 && vectors.link() {
                budget = budget.saturating_sub(VECTOR_LINK_COST);
            }
            vectors.unlinked_rows().next().is_some()
        })
    }

    /// Frees the memory of deleted documents, if there are enough. Returns whether work remains.
    pub fn reclaim(&mut self, budget: u32) -> bool {
        const RELEASE_BATCH: u32 = 16;
        let mut budget = budget.max(1);
        while let Some(released) = self.documents.release(RELEASE_BATCH) {
            for doc in released {
                self.clear_fields(doc);
                self.documents.add_tombstone(doc);
            }
            budget = budget.saturating_sub(RELEASE_BATCH * self.fields.len().max(1) as u32);
            if budget == 0 {
                return true;
            }
        }
        let bytes = self.text.approximate_bytes();
        if self.documents.tombstones() >= SWEEP_TOMBSTONES_MIN + self.len() as u64 / 8
            || self.garbage_bytes() >= SWEEP_BYTES_MIN + bytes / 8
        {
            self.start_sweep();
        }
        let Some(sweep) = self.sweep.take() else { return false };
        match self.text.sweep(&sweep.tombstones, sweep.position, &mut budget) {
            Some(position) => {
                let freed = bytes.saturating_sub(self.text.approximate_bytes());
                let bytes_left = sweep.bytes_left.saturating_sub(freed);
                self.sweep = Some(Sweep { position, bytes_left, ..sweep });
            }
            None => self.documents.free(&sweep.tombstones),
        }
        true
    }

    /// Makes [`Index::reclaim`] free the documents deleted so far, however few. Does nothing during
    /// a sweep.
    pub fn start_sweep(&mut self) {
        if self.sweep.is_none() && self.documents.tombstones() > 0 {
            let bytes_left = self.garbage_bytes();
            let position = SweepCursor::default();
            self.sweep =
                Some(Sweep { tombstones: self.documents.take_tombstones(), position, bytes_left });
        }
    }

    /// Estimated bytes that sweeping would free.
    pub fn garbage_bytes(&self) -> usize {
        let sweeping = self.sweep.as_ref().map_or(0, |sweep| sweep.bytes_left);
        let rest = self.text.approximate_bytes().saturating_sub(sweeping);
        sweeping + (rest as f64 * self.documents.tombstone_share()) as usize
    }

    /// Estimated bytes of the live documents that only a sweep can free, once they are deleted.
    pub fn sweepable_bytes(&self) -> usize {
        self.text.approximate_bytes().saturating_sub(self.garbage_bytes())
    }

    /// Number of deleted documents that cannot be freed, because suspended queries still see them.
    pub fn retained_documents(&self) -> usize {
        self.documents.retained()
    }

    /// Defragments the documents, terms and vectors with these IDs. The bounds should be multiples
    /// of 64. Returns whether there are higher IDs.
    pub fn defragment(&mut self, ids: &IdRange, defrag: &mut Defrag) -> bool {
        let mut has_more = self.text.defragment(ids, defrag);
        has_more |= self.payloads.as_mut().is_some_and(|column| column.defragment(ids, defrag));
        for field in &mut self.fields {
            has_more |= match &mut field.columns {
                Columns::Text(Some(column)) => column.defragment(ids, defrag),
                Columns::Tag(tags) => tags.defragment(ids, defrag),
                Columns::Numeric(numbers) => numbers.defragment(ids, defrag),
                Columns::Geo(points) => points.defragment(ids, defrag),
                Columns::Vector(vectors) => vectors.defragment(ids, defrag),
                Columns::Text(None) | Columns::Shape(_) => false,
            };
        }
        has_more
    }
}
