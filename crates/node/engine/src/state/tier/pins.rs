//! The keys whose values must not be offloaded for now.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

/// The number of pins on each key. They apply to all databases, and so survive `SWAPDB`.
#[derive(Clone, Default)]
pub struct Pins(Arc<Mutex<BTreeMap<Arc<[u8]>, usize>>>);

impl Pins {
    /// Pins a key. The caller holds its slot, as does the thread that offloads when it checks last.
    pub fn pin(&self, key: &[u8]) -> PinnedKey {
        let key = Arc::<[u8]>::from(key);
        *self.0.lock().entry(key.clone()).or_default() += 1;
        PinnedKey { pins: self.clone(), key }
    }

    /// Whether the key is pinned.
    pub fn contains(&self, key: &[u8]) -> bool {
        self.0.lock().contains_key(key)
    }
}

/// Keeps a key pinned until it is dropped.
pub struct PinnedKey {
    pins: Pins,
    key: Arc<[u8]>,
}

impl Drop for PinnedKey {
    fn drop(&mut self) {
        let mut counts = self.pins.0.lock();
        let count = counts.get_mut(&self.key).expect("counted in `pin`");
        *count -= 1;
        if *count == 0 {
            counts.remove(&self.key);
        }
    }
}
