//! The keys that clients have read, on their way to the other active regions. Those would otherwise
//! evict them as unused.

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use slotward_types::Slot;

/// The size of the keys that are reported with one heartbeat.
const BATCH_BYTES_MAX: usize = 1 << 20;

/// A key whose access time or frequency a read has changed.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ReadKey {
    /// The key's slot.
    pub slot: Slot,
    /// The key's database.
    pub db: u16,
    /// The key.
    #[serde(with = "serde_bytes")]
    pub name: Vec<u8>,
    /// Its LFU counter, or 0 under another policy.
    pub count: u8,
}

#[derive(Default)]
struct Batch {
    keys: Vec<ReadKey>,
    bytes: usize,
}

/// The keys that were read since the last heartbeat.
#[derive(Default)]
pub struct Reads(Mutex<Batch>);

impl Reads {
    /// Adds a key if there is room. A popular one that is left out is added by a later read.
    pub fn push(&self, key: ReadKey) {
        let mut batch = self.0.lock();
        let bytes = batch.bytes + size_of::<ReadKey>() + key.name.len();
        if bytes <= BATCH_BYTES_MAX {
            batch.bytes = bytes;
            batch.keys.push(key);
        }
    }

    /// Removes and returns all keys.
    pub fn take(&self) -> Vec<ReadKey> {
        std::mem::take(&mut *self.0.lock()).keys
    }
}
