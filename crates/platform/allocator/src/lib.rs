//! The global allocator: slabs for small allocations, jemalloc for the rest and for slab pages.
//!
//! It counts the bytes in use, so that `maxmemory` can be checked on every command, and tells the
//! defragmenter which allocations to move.
//!
//! Slabs serve up to 128 bytes, in classes 8 or 2 bytes apart. jemalloc needs a build option for
//! 8-byte classes, which `cargo install` does not set. jemalloc's decay time is one second instead
//! of ten, which saves memory during bulk loads. Defragmentation flushes the workers' caches first,
//! because a cached block pins its page.
//!
//! **Invariant:** allocating and freeing never call back into the global allocator.

#![allow(unsafe_code)]

pub mod c_heap;
mod defrag;
mod global;
pub mod jemalloc;
mod slab;
mod usage;

pub use defrag::{disable_thread_caches, flush_thread_caches, prepare_move, trim};
pub use global::Allocator;
pub use usage::{TransientScope, allocated_bytes, thread_allocated_bytes, transient_bytes};
