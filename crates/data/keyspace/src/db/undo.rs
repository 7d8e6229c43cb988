//! Copies of keys, from which an abandoned operation restores them.

use slotward_types::UnixMillis;

use super::Db;
use crate::entry::Entry;
use crate::hash::Key;
use crate::value::{Value, ValueRef};

/// A key's stored state, including any expired data. `None` if the key did not exist.
pub struct SavedKey(Option<SavedEntry>);

struct SavedEntry {
    value: Value,
    expires_at: Option<UnixMillis>,
    has_encoding_override: bool,
    /// The LRU or LFU bits.
    access: u32,
}

impl Db<'_> {
    /// Whether even a read may change the key, because it or one of its members has expired.
    pub fn has_expired_data(&self, key: &Key<'_>) -> bool {
        self.stored_entry(key).is_some_and(|entry| {
            entry.is_expired(self.now) || entry.field_expiry().is_some_and(|at| self.now > at)
        })
    }

    /// Copies the key's state. Returns `None` if its value is larger than `bytes_max`, or is a time
    /// series, which other keys may refer to, or a module's value.
    pub fn save(&self, key: &Key<'_>, bytes_max: usize) -> Option<SavedKey> {
        let Some(entry) = self.stored_entry(key) else { return Some(SavedKey(None)) };
        let loaded = match entry.record() {
            Some(record) if record.bytes() > bytes_max => return None,
            record => record.map(|record| entry.with_loaded(self.read_record(record))),
        };
        let entry = loaded.as_ref().map_or(entry, Entry::view);
        let value = entry.value();
        if matches!(value, ValueRef::Series(_) | ValueRef::Module(_))
            || value.content_bytes() > bytes_max
        {
            return None;
        }
        Some(SavedKey(Some(SavedEntry {
            value: value.to_value(),
            expires_at: entry.expires_at(),
            has_encoding_override: entry.has_encoding_override(),
            access: entry.access(),
        })))
    }

    /// Returns the key to a saved state. Use [`super::ExpiryPolicy::Ignore`], so that expired data
    /// are restored as they were.
    pub fn restore(&mut self, key: &Key<'_>, saved: SavedKey) {
        let SavedKey(Some(saved)) = saved else {
            self.remove(key);
            return;
        };
        self.insert(key, saved.value, saved.expires_at);
        if saved.has_encoding_override {
            self.set_encoding_override(key);
        }
        if let Some(entry) = self.stored_entry(key) {
            Entry::touch(entry, saved.access);
        }
    }
}
