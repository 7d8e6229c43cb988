//! Data structures for field indexes.

mod dictionary;
mod doc_set;
mod id_pool;
mod interner;
mod sorted;
mod sparse_rows;
mod sparse_vec;

pub(crate) use dictionary::Dictionary;
pub(crate) use doc_set::{DocSet, bitmap_bytes};
pub use id_pool::IdPool;
pub(crate) use interner::Interner;
pub(crate) use sorted::Sorted;
pub(crate) use sparse_rows::SparseRows;
pub(crate) use sparse_vec::vacant_as;
pub use sparse_vec::{SparseVec, Vacant};

/// A vector's allocated size in bytes.
pub(crate) fn vec_bytes<T>(vec: &Vec<T>) -> usize {
    vec.capacity() * size_of::<T>()
}

/// Shrinks a hash table that is less than a sixth full.
pub fn shrink_if_sparse<T>(table: &mut hashbrown::HashTable<T>, hash: impl Fn(&T) -> u64) {
    if table.num_buckets() > (6 * table.len()).max(64) {
        table.shrink_to(table.len() * 3 / 2, hash);
    }
}

/// The IDs of documents, terms or rows that one step of defragmentation visits.
pub(crate) type IdRange = std::ops::Range<u32>;
