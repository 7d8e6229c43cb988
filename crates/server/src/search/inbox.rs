//! Keys that have changed and are not indexed yet, in the order of their first change.

use std::collections::{HashSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use crate::services::pressure::Pressure;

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
    queued: HashSet<Arc<[u8]>>,
}

impl Inbox {
    /// Queues a changed key and returns the queue length. The key's slot must be locked.
    pub(super) fn add(&self, key: &[u8]) -> usize {
        let mut queue = self.queue.lock();
        if !queue.queued.contains(key) {
            let key: Arc<[u8]> = key.into();
            queue.queued.insert(key.clone());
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
        self.queue.lock().queued.contains(key)
    }

    /// Dequeues the oldest key.
    pub(super) fn take(&self) -> Option<Arc<[u8]>> {
        let mut queue = self.queue.lock();
        let key = queue.keys.pop_front()?;
        queue.queued.remove(&key);
        self.pressure.sub(weight(&key));
        Some(key)
    }

    /// Returns a key that could not be indexed to the front, even if it has been queued again.
    pub(super) fn put_back(&self, key: Arc<[u8]>) {
        let mut queue = self.queue.lock();
        self.pressure.add(weight(&key));
        queue.queued.insert(key.clone());
        queue.keys.push_front(key);
    }

    /// Removes all keys.
    pub(super) fn clear(&self) {
        while self.take().is_some() {}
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
        let first = inbox.take().unwrap();
        inbox.add(b"a");
        inbox.put_back(first);
        let mut taken = Vec::new();
        while inbox.has_pending_before(end) {
            taken.push(inbox.take().unwrap());
        }
        assert_eq!(taken, [Arc::from(&b"a"[..]), Arc::from(&b"b"[..])]);
        assert_eq!(inbox.len(), 2, "what came later is not waited for");
        inbox.clear();
        assert!(!inbox.has_pending_before(inbox.end()));
    }
}
