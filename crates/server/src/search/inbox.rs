//! Keys that have changed and are not indexed yet, in the order of their first change.

use std::collections::{HashSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use crate::services::pressure::Pressure;

/// What a key counts for beside its own bytes. Some 16,000 are too many: the next query waits for all of them.
const KEY_BYTES: u64 = 4 << 10;

/// Keys that wait to be indexed. Each is there once, however often it changes meanwhile.
#[derive(Default)]
pub(super) struct Inbox {
    queue: Mutex<Queue>,
    /// How many keys were ever added.
    added: AtomicU64,
    /// Writers wait a little when all keys together take up too much.
    pressure: Pressure,
}

#[derive(Default)]
struct Queue {
    keys: VecDeque<Arc<[u8]>>,
    known: HashSet<Arc<[u8]>>,
}

impl Inbox {
    /// A key has changed. Its slot is held. Gives how many wait now.
    pub(super) fn add(&self, key: &[u8]) -> usize {
        let mut queue = self.queue.lock();
        if !queue.known.contains(key) {
            let key: Arc<[u8]> = key.into();
            queue.known.insert(key.clone());
            self.pressure.add(bytes(&key));
            queue.keys.push_back(key);
            self.added.fetch_add(1, Ordering::Release);
        }
        queue.keys.len()
    }

    /// The moment after the last change: see [`Inbox::is_behind`].
    pub(super) fn end(&self) -> u64 {
        self.added.load(Ordering::Acquire)
    }

    /// Whether there are keys that were added before this moment. What was taken out last has to be indexed.
    pub(super) fn is_behind(&self, end: u64) -> bool {
        let queue = self.queue.lock();
        self.end() - (queue.keys.len() as u64) < end
    }

    /// Whether a key waits.
    pub(super) fn has(&self, key: &[u8]) -> bool {
        self.queue.lock().known.contains(key)
    }

    /// The first key.
    pub(super) fn take(&self) -> Option<Arc<[u8]>> {
        let mut queue = self.queue.lock();
        let key = queue.keys.pop_front()?;
        queue.known.remove(&key);
        self.pressure.take(bytes(&key));
        Some(key)
    }

    /// A key that could not be indexed yet is the first again, also if it has changed once more.
    pub(super) fn put_back(&self, key: Arc<[u8]>) {
        let mut queue = self.queue.lock();
        self.pressure.add(bytes(&key));
        queue.known.insert(key.clone());
        queue.keys.push_front(key);
    }

    /// Forgets all keys.
    pub(super) fn clear(&self) {
        while self.take().is_some() {}
    }

    /// How many keys wait.
    pub(super) fn len(&self) -> usize {
        self.queue.lock().keys.len()
    }

    pub(super) fn pressure(&self) -> &Pressure {
        &self.pressure
    }
}

fn bytes(key: &[u8]) -> u64 {
    KEY_BYTES + key.len() as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_waits_once_and_in_the_place_of_its_first_change() {
        let inbox = Inbox::default();
        for key in ["a", "b", "a"] {
            inbox.add(key.as_bytes());
        }
        let end = inbox.end();
        inbox.add(b"c");
        assert_eq!((inbox.len(), inbox.is_behind(end)), (3, true));
        let first = inbox.take().unwrap();
        inbox.add(b"a");
        inbox.put_back(first);
        let mut taken = Vec::new();
        while inbox.is_behind(end) {
            taken.push(inbox.take().unwrap());
        }
        assert_eq!(taken, [Arc::from(&b"a"[..]), Arc::from(&b"b"[..])]);
        assert_eq!(inbox.len(), 2, "what came later is not waited for");
        inbox.clear();
        assert!(!inbox.is_behind(inbox.end()));
    }
}
