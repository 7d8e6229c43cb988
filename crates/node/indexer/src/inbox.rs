//! Keys that have changed and are not indexed yet, in the order of their first change.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use slotward_runtime::pressure::Pressure;

/// Backpressure weight of a key in addition to its length. Limits the backlog to about 16,000 keys,
/// since the next query waits for all of them.
const KEY_WEIGHT_BYTES: u64 = 4 << 10;

/// The deduplicated queue of keys to index.
#[derive(Default)]
pub(super) struct Inbox {
    queue: Mutex<Queue>,
    /// Total number of keys ever added.
    total_added: AtomicU64,
    /// Applies backpressure to writers when the backlog is too large.
    pressure: Pressure,
}

#[derive(Default)]
struct Queue {
    keys: VecDeque<Arc<[u8]>>,
    /// The sequence number of each key's first place in `keys`.
    queued: HashMap<Arc<[u8]>, u64>,
    /// The sequence number of the oldest key.
    start: u64,
}

impl Inbox {
    /// Queues a changed key and returns the queue length. A writer must hold the key's slot.
    pub(super) fn add(&self, key: &[u8]) -> usize {
        let mut queue = self.queue.lock();
        if !queue.queued.contains_key(key) {
            let key: Arc<[u8]> = key.into();
            let number = queue.start + queue.keys.len() as u64;
            queue.queued.insert(key.clone(), number);
            self.pressure.add(weight(&key));
            queue.keys.push_back(key);
            self.total_added.fetch_add(1, Ordering::Release);
        }
        queue.keys.len()
    }

    /// The sequence number after the last change: see [`Inbox::has_pending_before`].
    pub(super) fn end(&self) -> u64 {
        self.total_added.load(Ordering::Acquire)
    }

    /// Whether keys added before `end` are still queued. The last dequeued key must already be
    /// indexed.
    pub(super) fn has_pending_before(&self, end: u64) -> bool {
        let queue = self.queue.lock();
        self.end() - (queue.keys.len() as u64) < end
    }

    /// Whether a key is queued.
    pub(super) fn has(&self, key: &[u8]) -> bool {
        self.queue.lock().queued.contains_key(key)
    }

    /// The oldest key.
    pub(super) fn first(&self) -> Option<Arc<[u8]>> {
        self.queue.lock().keys.front().cloned()
    }

    /// Dequeues a key, unless it is no longer the oldest because it has been renamed.
    pub(super) fn take(&self, key: &[u8]) -> bool {
        let mut queue = self.queue.lock();
        if queue.keys.pop_front_if(|first| **first == *key).is_none() {
            return false;
        }
        queue.start += 1;
        queue.queued.remove(key);
        self.pressure.sub(weight(key));
        true
    }

    /// Gives the place of a queued key to its new name, so that a query that waits for the change
    /// finds the document. The slots of both keys must be locked.
    pub(super) fn rename(&self, from: &[u8], to: &[u8]) {
        let mut queue = self.queue.lock();
        let Some(number) = queue.queued.remove(from) else { return };
        let index = (number - queue.start) as usize;
        let key = Arc::<[u8]>::from(to);
        queue.keys[index] = key.clone();
        let first = queue.queued.entry(key).or_insert(number);
        *first = number.min(*first);
        self.pressure.add(weight(to));
        self.pressure.sub(weight(from));
    }

    /// Removes all keys.
    pub(super) fn clear(&self) {
        while let Some(key) = self.first() {
            self.take(&key);
        }
    }

    /// The number of queued keys.
    pub(super) fn len(&self) -> usize {
        self.queue.lock().keys.len()
    }

    /// About the number of queued keys, without locking.
    #[inline]
    pub(super) fn approximate_len(&self) -> u64 {
        self.pressure.bytes() / KEY_WEIGHT_BYTES
    }

    pub(super) fn pressure(&self) -> &Pressure {
        &self.pressure
    }
}

fn weight(key: &[u8]) -> u64 {
    KEY_WEIGHT_BYTES + key.len() as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_queued_once_in_order_of_first_change() {
        let inbox = Inbox::default();
        for key in ["a", "b", "a"] {
            inbox.add(key.as_bytes());
        }
        let end = inbox.end();
        inbox.add(b"c");
        assert_eq!((inbox.len(), inbox.has_pending_before(end)), (3, true));
        inbox.rename(b"a", b"d");
        assert!(!inbox.take(b"a"));
        inbox.add(b"a");
        let mut taken = Vec::new();
        while inbox.has_pending_before(end) {
            let key = inbox.first().unwrap();
            assert!(inbox.take(&key));
            taken.push(key);
        }
        assert_eq!(taken, [Arc::from(&b"d"[..]), Arc::from(&b"b"[..])]);
        assert_eq!(inbox.len(), 2, "what came later is not waited for");
        inbox.clear();
        assert!(!inbox.has_pending_before(inbox.end()));
    }
}
