//! Leaves out of a delta the start of a long string that the link has already carried, as after `APPEND`.
//!
//! This only shortens the message. A receiver that no longer has that start refuses the delta, and its
//! next subscription gets the whole string (rule 32).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{xxh3_64_with_seed, xxh3_128};

use crate::name::KeyName;
use crate::plant::{Plant, planted};
use crate::store::Store;

/// Shorter strings are sent whole. The simulator's have a few bytes.
const LEN_MIN: usize = if cfg!(feature = "plants") { 1 } else { 1024 };
/// The number of strings that a link remembers, at about 70 bytes each.
const STRINGS_MAX: usize = 16 << 10;

/// Identifies the first bytes of a string.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Prefix {
    len: usize,
    hash: [u8; 16],
}

impl Prefix {
    fn of(bytes: &[u8]) -> Prefix {
        Prefix { len: bytes.len(), hash: xxh3_128(bytes).to_le_bytes() }
    }

    /// Its bytes, if a stored string starts with them.
    pub(crate) fn read(self, store: &dyn Store, key: &KeyName) -> Option<Vec<u8>> {
        let bytes = store.string_range(key, 0..self.len);
        (Prefix::of(&bytes) == self || planted(Plant::TrustsPrefix)).then_some(bytes)
    }
}

/// The long strings that a link has carried, by a hash of their key and subscription. A collision is
/// harmless, since both ends compare the contents.
#[derive(Default)]
pub(crate) struct SentStrings {
    /// Whether the receiver has merge version 3.
    pub(crate) is_enabled: bool,
    /// The subscription of the slot whose delta is being built.
    pub(crate) serial: u64,
    last: BTreeMap<u64, Prefix>,
}

impl SentStrings {
    /// Remembers a string that is about to be sent. Returns the one before it.
    fn replace(&mut self, key: &KeyName, value: &[u8]) -> Option<Prefix> {
        if !self.is_enabled || value.len() < LEN_MIN {
            return None;
        }
        let address = xxh3_64_with_seed(&key.name, self.serial << 16 | u64::from(key.db));
        if self.last.len() >= STRINGS_MAX && !self.last.contains_key(&address) {
            // The addresses are hashes, so this drops any one.
            let victim = self.last.range(address..).chain(&self.last).next().map(|(at, _)| *at);
            victim.and_then(|at| self.last.remove(&at));
        }
        self.last.insert(address, Prefix::of(value))
    }

    /// Notes that a string is sent whole.
    pub(crate) fn remember(&mut self, key: &KeyName, value: &[u8]) {
        self.replace(key, value);
    }

    /// Cuts off the start of a string that is about to be sent, if that was the last one.
    pub(crate) fn shorten(&mut self, key: &KeyName, value: &mut Vec<u8>) -> Option<Prefix> {
        let last = self.replace(key, value)?;
        value.get(..last.len).filter(|start| Prefix::of(start) == last)?;
        *value = value.split_off(last.len);
        Some(last)
    }
}
