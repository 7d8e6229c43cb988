//! Data structures for field indexes.

mod chunked_vec;
mod dictionary;
mod doc_set;
mod interner;
mod sorted;

pub(crate) use chunked_vec::ChunkedVec;
pub(crate) use dictionary::Dictionary;
pub(crate) use doc_set::{DocSet, bitmap_bytes};
pub(crate) use interner::Interner;
pub(crate) use sorted::Sorted;

/// A vector's allocated size in bytes.
pub(crate) fn vec_bytes<T>(vec: &Vec<T>) -> usize {
    vec.capacity() * size_of::<T>()
}
