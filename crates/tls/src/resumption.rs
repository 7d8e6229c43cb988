//! The session resumption cache, bounded by size and TTL.

use std::collections::{HashMap, VecDeque};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use rustls::server::StoresServerSessions;

/// Maximum cache size, also used when the setting is unlimited.
const COUNT_MAX: usize = 1 << 20;

/// A server's session cache. A reload starts with an empty one.
#[derive(Debug)]
pub(crate) struct Sessions {
    count_max: usize,
    lifetime: Duration,
    known: Mutex<Known>,
}

#[derive(Debug, Default)]
struct Known {
    values: HashMap<Vec<u8>, (Instant, Vec<u8>)>,
    /// Insertion order. May include sessions that were already removed.
    order: VecDeque<(Instant, Vec<u8>)>,
}

impl Sessions {
    /// Caches at most `count` sessions (0 is unlimited), each for `seconds`.
    pub(crate) fn new(count: usize, seconds: u64) -> Sessions {
        let count_max = if count == 0 { COUNT_MAX } else { count.min(COUNT_MAX) };
        let lifetime = Duration::from_secs(seconds);
        Sessions { count_max, lifetime, known: Mutex::default() }
    }

    fn known(&self) -> std::sync::MutexGuard<'_, Known> {
        // Ignore poisoning: this is only a cache.
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn is_young(&self, since: Instant) -> bool {
        since.elapsed() < self.lifetime
    }
}

impl StoresServerSessions for Sessions {
    fn put(&self, key: Vec<u8>, value: Vec<u8>) -> bool {
        let mut known = self.known();
        while let Some((since, _)) = known.order.front()
            && (known.order.len() >= self.count_max || !self.is_young(*since))
        {
            let (since, key) = known.order.pop_front().expect("the queue is not empty");
            if known.values.get(&key).is_some_and(|(newest, _)| *newest == since) {
                known.values.remove(&key);
            }
        }
        let now = Instant::now();
        known.order.push_back((now, key.clone()));
        known.values.insert(key, (now, value));
        true
    }

    fn get(&self, key: &[u8]) -> Option<Vec<u8>> {
        let known = self.known();
        let (since, value) = known.values.get(key)?;
        self.is_young(*since).then(|| value.clone())
    }

    fn take(&self, key: &[u8]) -> Option<Vec<u8>> {
        let (since, value) = self.known().values.remove(key)?;
        self.is_young(since).then_some(value)
    }

    fn can_cache(&self) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_are_kept_and_only_for_their_time() {
        let sessions = Sessions::new(2, 1000);
        for key in 0..4u8 {
            assert!(sessions.put(vec![key], vec![key]));
        }
        assert_eq!((sessions.get(&[1]), sessions.get(&[2])), (None, Some(vec![2])));
        assert_eq!((sessions.take(&[3]), sessions.take(&[3])), (Some(vec![3]), None));
        let short = Sessions::new(0, 0);
        short.put(vec![1], vec![1]);
        assert_eq!(short.get(&[1]), None);
        for key in 0..4u8 {
            short.put(vec![key], vec![key]);
        }
        assert_eq!(short.known().order.len(), 1, "what has ended goes");
    }
}
