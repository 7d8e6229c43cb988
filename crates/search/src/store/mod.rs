//! Data structures for field indexes.

mod dictionary;
mod doc_set;
mod interner;
mod pieces;
mod sorted;

pub(crate) use dictionary::Dictionary;
pub(crate) use doc_set::{DocSet, bitmap_bytes};
pub(crate) use interner::Interner;
pub(crate) use pieces::Pieces;
pub(crate) use sorted::Sorted;

/// A vector's allocated size in bytes.
pub(crate) fn vec_bytes<T>(vec: &Vec<T>) -> usize {
    vec.capacity() * size_of::<T>()
}
