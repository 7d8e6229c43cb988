//! The session resumption cache, bounded by size and TTL.

use std::collections::{HashMap, VecDeque};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use rustls::server::StoresServerSessions;

/// Maximum cache size, also used when the setting is unlimited.
const COUNT_MAX: usize = 1 << 20;

/// A server's session cache. A reload starts with an empty one.
#[derive(Debug)]
pub(crate) struct SessionCache {
    count_max: usize,
    ttl: Duration,
    entries: Mutex<CacheEntries>,
}

#[derive(Debug, Default)]
struct CacheEntries {
    values: HashMap<Vec<u8>, (Instant, Vec<u8>)>,
    /// Insertion order. May include sessions that were already removed.
    order: VecDeque<(Instant, Vec<u8>)>,
}

impl SessionCache {
    /// Caches at most `count` sessions (0 is unlimited), each for `seconds`.
    pub(crate) fn new(count: usize, seconds: u64) -> SessionCache {
        let count_max = if count == 0 { COUNT_MAX } else { count.min(COUNT_MAX) };
        let ttl = Duration::from_secs(seconds);
        SessionCache { count_max, ttl, entries: Mutex::default() }
    }

    fn entries(&self) -> std::sync::MutexGuard<'_, CacheEntries> {
        // Ignore poisoning: this is only a cache.
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn is_fresh(&self, stored_at: Instant) -> bool {
        stored_at.elapsed() < self.ttl
    }
}

impl StoresServerSessions for SessionCache {
    fn put(&self, key: Vec<u8>, value: Vec<u8>) -> bool {
        let mut entries = self.entries();
        while let Some((stored_at, _)) = entries.order.front()
            && (entries.order.len() >= self.count_max || !self.is_fresh(*stored_at))
        {
            let (stored_at, key) = entries.order.pop_front().expect("the queue is not empty");
            if entries.values.get(&key).is_some_and(|(newest, _)| *newest == stored_at) {
                entries.values.remove(&key);
            }
        }
        let now = Instant::now();
        entries.order.push_back((now, key.clone()));
        entries.values.insert(key, (now, value));
        true
    }

    fn get(&self, key: &[u8]) -> Option<Vec<u8>> {
        let entries = self.entries();
        let (stored_at, value) = entries.values.get(key)?;
        self.is_fresh(*stored_at).then(|| value.clone())
    }

    fn take(&self, key: &[u8]) -> Option<Vec<u8>> {
        let (stored_at, value) = self.entries().values.remove(key)?;
        self.is_fresh(stored_at).then_some(value)
    }

    fn can_cache(&self) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cache_is_bounded_by_size_and_ttl() {
        let sessions = SessionCache::new(2, 1000);
        for key in 0..4u8 {
            assert!(sessions.put(vec![key], vec![key]));
        }
        assert_eq!((sessions.get(&[1]), sessions.get(&[2])), (None, Some(vec![2])));
        assert_eq!((sessions.take(&[3]), sessions.take(&[3])), (Some(vec![3]), None));
        let short = SessionCache::new(0, 0);
        short.put(vec![1], vec![1]);
        assert_eq!(short.get(&[1]), None);
        for key in 0..4u8 {
            short.put(vec![key], vec![key]);
        }
        assert_eq!(short.entries().order.len(), 1, "expired sessions are removed");
    }
}
