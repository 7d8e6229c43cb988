//! Hashing: a key with its slot and hash, computed once per command.

use std::hash::{BuildHasher, Hasher};
use std::sync::atomic::{AtomicU64, Ordering};

use foldhash::quality::FixedState;
use slotward_types::Slot;

/// A key with its slot and hash, computed once per command.
#[derive(Debug, Clone, Copy)]
pub struct Key<'a> {
    /// The key's bytes.
    pub bytes: &'a [u8],
    /// The key's hash slot.
    pub slot: Slot,
    /// The key's hash under the keyspace's seed.
    pub hash: u64,
}

/// The hash of these bytes under a seed. Low bits choose the bucket, high bits the tag.
#[inline]
pub(crate) fn hash_bytes(seed: u64, bytes: &[u8]) -> u64 {
    let mut hasher = FixedState::with_seed(seed).build_hasher();
    hasher.write(bytes);
    hasher.finish()
}

static COLLECTION_SEED: AtomicU64 = AtomicU64::new(0x9e37_79b9_7f4a_7c15);

/// The seed for collection hash tables. Each table stores its own seed, so the global seed may
/// change at any time.
pub(crate) fn collection_seed() -> u64 {
    COLLECTION_SEED.load(Ordering::Relaxed)
}

/// Sets the seed for collection tables created from now on.
pub(crate) fn set_collection_seed(seed: u64) {
    COLLECTION_SEED.store(seed, Ordering::Relaxed);
}
