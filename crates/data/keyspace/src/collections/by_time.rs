//! The records of a large collection that have a TTL, in order of expiry.
#![allow(unsafe_code)]

use std::marker::PhantomData;

use slotward_types::{Defrag, UnixMillis};

use super::DefragStep;
use super::record::Record;
use super::tree::{MemberPtr, Tree, TreeEntry};

/// A leaf entry takes 16 bytes, and leaves are about three quarters full.
const BYTES_PER_RECORD: usize = 22;

/// A non-owning pointer to a record.
struct RecordPtr<R>(u64, PhantomData<fn() -> R>);

impl<R> Clone for RecordPtr<R> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<R> Copy for RecordPtr<R> {}

impl<R: Record> MemberPtr for RecordPtr<R> {
    #[inline]
    fn member(&self) -> &[u8] {
        // SAFETY: by the contract of `ByTime::insert`, the record is alive.
        unsafe { R::key(self.0) }
    }
}

/// Sorted by expiry time, then by name. The times fit a score exactly.
pub(super) struct ByTime<R>(Option<Box<Tree<RecordPtr<R>>>>);

impl<R: Record> ByTime<R> {
    pub(super) const EMPTY: ByTime<R> = ByTime(None);

    /// Adds a record if it has a TTL.
    ///
    /// # Safety
    /// The record must be passed to [`ByTime::remove`] before it is dropped.
    #[inline]
    pub(super) unsafe fn insert(&mut self, record: &R) {
        if let Some(at) = record.expires_at() {
            let entry = TreeEntry { score: at.0 as f64, ptr: RecordPtr(record.raw(), PhantomData) };
            self.0.get_or_insert_with(|| Box::new(Tree::new())).insert(entry);
        }
    }

    #[inline]
    pub(super) fn remove(&mut self, record: &R) {
        let (Some(tree), Some(at)) = (&mut self.0, record.expires_at()) else { return };
        let ptr = RecordPtr::<R>(record.raw(), PhantomData);
        assert!(tree.remove(at.0 as f64, ptr.member()), "every record with a TTL is in the tree");
        if tree.len() == 0 {
            self.0 = None;
        }
    }

    #[inline]
    pub(super) fn len(&self) -> usize {
        self.0.as_ref().map_or(0, |tree| tree.len())
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.len() * BYTES_PER_RECORD
    }

    /// Names and expiry times from this rank on.
    pub(super) fn iter_from(&self, rank: usize) -> impl Iterator<Item = (&[u8], UnixMillis)> {
        let entries = self.0.iter().flat_map(move |tree| tree.iter_from(rank));
        entries.map(|entry| (entry.ptr.member(), UnixMillis(entry.score as i64)))
    }

    /// The expiry time with this rank.
    #[inline]
    pub(super) fn time_at(&self, rank: usize) -> Option<UnixMillis> {
        Some(UnixMillis(self.0.as_ref()?.iter_from(rank).next()?.score as i64))
    }

    /// Number of records that expired before `now`.
    pub(super) fn expired_len(&self, now: UnixMillis) -> usize {
        self.0.as_ref().map_or(0, |tree| tree.partition_point(|entry| entry.score < now.0 as f64))
    }

    /// Defragments some nodes. Returns the next position.
    pub(super) fn defragment(&mut self, step: DefragStep, defrag: &mut Defrag) -> Option<u128> {
        let tree = self.0.as_mut()?;
        let (ranks, _) = step.range(tree.len(), 1);
        let mut rank = ranks.start;
        while rank < ranks.end {
            rank += tree.defragment_leaf(rank, defrag, &mut |_, _| {});
        }
        (rank < tree.len()).then_some(rank as u128)
    }
}
