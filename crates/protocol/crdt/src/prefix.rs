//! Leaves out of a delta the start of a long string that the link has already carried, as after `APPEND`.
//!
//! This only shortens the message. A receiver that no longer has that start refuses the delta, and its
//! next subscription gets the whole string (rule 32). Where order matters, it refuses the whole step.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed, xxh3_128};

use crate::name::KeyName;
use crate::plant::{Plant, planted};
use crate::store::Store;

/// Shorter strings are sent whole. The simulator's have a few bytes.
const LEN_MIN: usize = if cfg!(feature = "plants") { 1 } else { 1024 };
/// The unit in which changes to the start are sent again.
const BLOCK_BYTES: usize = if cfg!(feature = "plants") { 2 } else { 4096 };
/// The memory in which a link remembers strings.
const MEMORY_BYTES_MAX: usize = 2 << 20;
/// What a string takes of it, besides its hashes.
const ENTRY_BYTES: usize = 96;

/// Stands for the first bytes of a string.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Prefix {
    len: usize,
    /// By offset: the blocks that differ from those that the link has carried.
    changed: Vec<(usize, ByteBuf)>,
    hash: [u8; 16],
}

impl Prefix {
    /// Its bytes, if a stored string has those that are left out.
    pub(crate) fn read(&self, store: &dyn Store, key: &KeyName) -> Option<Vec<u8>> {
        let mut bytes = store.string_range(key, 0..self.len);
        if planted(Plant::TrustsPrefix) {
            return Some(bytes);
        }
        for (offset, block) in &self.changed {
            bytes.get_mut(*offset..offset.checked_add(block.len())?)?.copy_from_slice(block);
        }
        (xxh3_128(&bytes).to_le_bytes() == self.hash).then_some(bytes)
    }
}

/// A string as it was last sent whole or shortened. Patches may have changed it since.
struct Sent {
    len: usize,
    /// One for each block.
    hashes: Box<[u64]>,
}

impl Sent {
    fn memory_bytes(&self) -> usize {
        ENTRY_BYTES + size_of_val(&*self.hashes)
    }
}

/// The long strings that a link has carried, by a hash of their key and subscription. A collision is
/// harmless, since the receiver checks the result.
#[derive(Default)]
pub(crate) struct SentStrings {
    /// The subscription of the slot whose delta is being built.
    pub(crate) serial: u64,
    last: BTreeMap<u64, Sent>,
    memory_bytes: usize,
}

impl SentStrings {
    fn forget(&mut self, address: u64) -> Option<Sent> {
        let sent = self.last.remove(&address)?;
        self.memory_bytes -= sent.memory_bytes();
        Some(sent)
    }

    /// Remembers a string that is about to be sent. Returns the one before it.
    fn replace(&mut self, key: &KeyName, value: &[u8]) -> Option<Sent> {
        let is_long = value.len() >= LEN_MIN;
        if !is_long && self.last.is_empty() {
            return None;
        }
        let address = xxh3_64_with_seed(&key.name, self.serial << 16 | u64::from(key.db));
        let before = self.forget(address);
        if !is_long {
            return None;
        }
        let hashes = value.chunks(BLOCK_BYTES).map(xxh3_64).collect();
        let sent = Sent { len: value.len(), hashes };
        self.memory_bytes += sent.memory_bytes();
        // The addresses are hashes, so this drops any one.
        while self.memory_bytes > MEMORY_BYTES_MAX
            && let Some((&victim, _)) = self.last.range(address..).chain(&self.last).next()
        {
            self.forget(victim);
        }
        self.last.insert(address, sent);
        before
    }

    /// Notes that a string is sent whole. An empty one stands for any other state of the key.
    pub(crate) fn remember(&mut self, key: &KeyName, value: &[u8]) {
        self.replace(key, value);
    }

    /// Cuts off the start of a string that is about to be sent, if that has a part of the last one.
    pub(crate) fn shorten(&mut self, key: &KeyName, value: &mut Vec<u8>) -> Option<Prefix> {
        let Sent { len, hashes } = self.replace(key, value)?;
        let start = value.get(..len)?;
        let mut changed = Vec::new();
        for (index, (block, hash)) in start.chunks(BLOCK_BYTES).zip(&hashes).enumerate() {
            if xxh3_64(block) != *hash {
                changed.push((index * BLOCK_BYTES, ByteBuf::from(block)));
            }
        }
        if changed.len() == hashes.len() {
            return None;
        }
        let hash = xxh3_128(start).to_le_bytes();
        *value = value.split_off(len);
        Some(Prefix { len, changed, hash })
    }
}
