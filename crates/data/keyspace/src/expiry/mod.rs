//! Per-table expiry tracking: an index of the keys that expire soon, and a lower bound for the
//! rest.
//!
//! A key that expires within [`NEAR_MS`] is indexed immediately. For the rest, only the earliest
//! expiry time is stored. When that time passes, an incremental *sweep* of the table indexes the
//! 1/8 of the keys that expire next. Each key is thus examined only a few times, whatever its TTL,
//! and long-lived keys use almost no index memory. Keys without a TTL cost nothing.
//!
//! **Invariant:** every key with a TTL is either indexed or expires no earlier than
//! [`ExpiryIndex::next`]. Clock jumps cannot break this, because all times are absolute.

mod queue;

use slotward_types::{Defrag, Relocate, UnixMillis, prefetch};

pub(crate) use self::queue::KeyDeadline;
use self::queue::Queue;

/// Keys that expire within this time are indexed immediately.
const NEAR_MS: i64 = 10_000;
/// A sweep indexes one in this many of the table's keys.
const SWEEP_DIVISOR: usize = 8;
/// Number of keys that a sweep indexes in addition to the `SWEEP_DIVISOR` fraction.
const SWEEP_KEYS_MIN: usize = 16;

/// Later than any expiry time.
const NEVER: i64 = i64::MAX;

/// Progress of a table sweep.
#[derive(Debug, Clone, Copy)]
struct Sweep {
    /// The scan cursor in the table.
    cursor: u32,
    /// Earliest expiry time of the keys left unindexed so far.
    earliest: i64,
}

/// Tracks the expiry times of one table's keys.
#[derive(Debug)]
pub(crate) struct ExpiryIndex {
    /// The indexed keys, which expire soon.
    near: Queue,
    /// Upper bound on the expiry times of indexed keys.
    near_until: i64,
    /// Lower bound on the expiry times of unindexed keys.
    far_from: i64,
    /// Index size limit for keys that expire more than [`NEAR_MS`] from now.
    near_len_max: u32,
    /// Number of keys with a TTL.
    key_count: u32,
    sweep: Option<Sweep>,
}

impl Default for ExpiryIndex {
    fn default() -> Self {
        ExpiryIndex {
            near: Queue::EMPTY,
            near_until: i64::MIN,
            far_from: NEVER,
            near_len_max: SWEEP_KEYS_MIN as u32,
            key_count: 0,
            sweep: None,
        }
    }
}

impl ExpiryIndex {
    /// Changes the expiry time of the key with this hash from `old` to `new`. `None` means no TTL
    /// or no key.
    #[inline]
    pub(crate) fn update(
        &mut self,
        hash: u64,
        old: Option<UnixMillis>,
        new: Option<UnixMillis>,
        now: UnixMillis,
    ) {
        if let Some(at) = old.map(KeyDeadline::clamp_time) {
            self.key_count -= 1;
            if at.0 <= self.near_until {
                self.near.remove(KeyDeadline::new(at, hash));
            }
        }
        if let Some(at) = new {
            self.key_count += 1;
            self.add(hash, KeyDeadline::clamp_time(at), now);
        } else if self.key_count == 0 {
            *self = ExpiryIndex::default();
        }
    }

    /// Number of keys with a TTL.
    pub(crate) fn key_count(&self) -> usize {
        self.key_count as usize
    }

    /// Whether any key has a TTL.
    pub(crate) fn has_keys(&self) -> bool {
        self.key_count > 0
    }

    /// Tracks a key, either in the index or through the lower bound.
    fn add(&mut self, hash: u64, at: UnixMillis, now: UnixMillis) {
        let horizon = now.0.saturating_add(NEAR_MS);
        if at.0 > horizon && at.0 > self.near_until {
            return self.track_unindexed(at);
        }
        self.near.insert(KeyDeadline::new(at, hash));
        self.near_until = self.near_until.max(at.0);
        if at.0 > horizon && self.near.len() > self.near_len_max as usize {
            self.drop_last(horizon);
        }
    }

    /// Drops the key that expires last from the index, unless it expires soon.
    fn drop_last(&mut self, horizon: i64) {
        if let Some(last) = self.near.last().filter(|last| last.at().0 > horizon) {
            self.near.remove(last);
            self.near_until = last.at().0;
            self.track_unindexed(last.at());
        }
    }

    fn track_unindexed(&mut self, at: UnixMillis) {
        let earliest = match &mut self.sweep {
            Some(sweep) => &mut sweep.earliest,
            None => &mut self.far_from,
        };
        *earliest = at.0.min(*earliest);
    }

    /// Lower bound on the next expiry time; `None` if no key has a TTL.
    pub(crate) fn next(&self) -> Option<UnixMillis> {
        let near = self.near.first().map_or(NEVER, |deadline| deadline.at().0);
        (self.key_count > 0).then(|| UnixMillis(near.min(self.far_from)))
    }

    /// Prefetches the index.
    pub(crate) fn prefetch(&self) {
        prefetch((&raw const *self).cast());
        prefetch((&raw const self.sweep).cast());
    }

    /// Prefetches the earliest deadline.
    pub(crate) fn prefetch_first(&self) {
        if let Queue::Deque(deque) = &self.near
            && let Some(first) = deque.front()
        {
            prefetch((&raw const *first).cast());
        }
    }

    /// The earliest indexed deadline.
    pub(crate) fn first(&self) -> Option<KeyDeadline> {
        self.near.first()
    }

    /// The earliest indexed deadline, if it has passed.
    #[inline]
    pub(crate) fn first_due(&self, now: UnixMillis) -> Option<KeyDeadline> {
        self.near.first().filter(|deadline| now > deadline.at())
    }

    /// All indexed deadlines that have passed, earliest first.
    pub(crate) fn due(&self, now: UnixMillis) -> impl Iterator<Item = KeyDeadline> {
        self.near.iter().take_while(move |deadline| now > deadline.at())
    }

    /// Removes a stale deadline that matches no key.
    pub(crate) fn remove_stale(&mut self, deadline: KeyDeadline) {
        self.near.remove(deadline);
    }

    /// Returns the sweep's cursor, starting a sweep if one is due. `len` is the table's key count.
    pub(crate) fn sweep_cursor(&mut self, now: UnixMillis, len: usize) -> Option<u32> {
        if self.sweep.is_none() && now.0 > self.far_from {
            self.sweep = Some(Sweep { cursor: 0, earliest: NEVER });
            // Admit all keys; the latest to expire are dropped again when the index is full.
            self.near_until = NEVER;
            let max = self.near.len() + len / SWEEP_DIVISOR + SWEEP_KEYS_MIN;
            self.near_len_max = u32::try_from(max).unwrap_or(u32::MAX);
        }
        self.sweep.map(|sweep| sweep.cursor)
    }

    /// Tracks an unexpired key found by the sweep.
    pub(crate) fn add_swept(&mut self, hash: u64, at: UnixMillis, now: UnixMillis) {
        self.add(hash, KeyDeadline::clamp_time(at), now);
    }

    /// If a key expires too late to be indexed, updates the lower bound and returns `true`, so the
    /// sweep need not hash it.
    pub(crate) fn skip_if_far(&mut self, at: UnixMillis, now: UnixMillis) -> bool {
        let at = KeyDeadline::clamp_time(at);
        let is_far = at.0 > self.near_until && at.0 > now.0.saturating_add(NEAR_MS);
        if is_far {
            self.track_unindexed(at);
        }
        is_far
    }

    /// Advances the sweep to `cursor`; 0 completes it.
    pub(crate) fn advance_sweep(&mut self, cursor: u32) {
        let Some(sweep) = &mut self.sweep else { return };
        sweep.cursor = cursor;
        if cursor == 0 {
            self.far_from = sweep.earliest;
            self.sweep = None;
            self.near_until = self.near.last().map_or(i64::MIN, |last| last.at().0);
        }
    }

    /// Relocates the queue, unless it is a tree.
    pub(crate) fn defragment(&mut self, defrag: &mut Defrag) {
        if let Queue::Deque(deque) = &mut self.near {
            let mut deadlines = Vec::from(std::mem::take(deque));
            deadlines.relocate(defrag);
            *deque = deadlines.into();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: i64 = 86_400_000;

    fn hash(key: u32) -> u64 {
        crate::hash::hash_bytes(1, &key.to_le_bytes())
    }

    /// Builds an index of keys with these expiry times.
    fn with_expiry_times(times: &[i64]) -> ExpiryIndex {
        let mut index = ExpiryIndex::default();
        for (key, at) in (0..).zip(times) {
            index.update(hash(key), None, Some(UnixMillis(*at)), UnixMillis(0));
        }
        index
    }

    /// Sweeps keys with these expiry times.
    fn sweep(index: &mut ExpiryIndex, times: &[i64], now: UnixMillis) {
        assert_eq!(index.sweep_cursor(now, times.len()), Some(0));
        for (key, at) in (0..).zip(times).filter(|(_, at)| **at >= now.0) {
            if !index.skip_if_far(UnixMillis(*at), now) {
                index.add_swept(hash(key), UnixMillis(*at), now);
            }
        }
        index.advance_sweep(0);
    }

    #[test]
    fn long_lived_keys_use_no_index_memory() {
        let times: Vec<i64> = (0..10_000).map(|key| DAY + key).collect();
        let index = with_expiry_times(&times);
        assert_eq!((index.near.len(), index.next()), (0, Some(UnixMillis(DAY))));
        assert_eq!(with_expiry_times(&[DAY, 10]).next(), Some(UnixMillis(10)));
    }

    #[test]
    fn sweep_indexes_the_next_keys_to_expire() {
        let times: Vec<i64> = (0..8000).map(|key| DAY + key * 7919 % 8000 * 60_000).collect();
        let mut index = with_expiry_times(&times);
        let now = UnixMillis(DAY + 1);
        sweep(&mut index, &times, now);
        assert_eq!(index.near.len(), 8000 / SWEEP_DIVISOR + SWEEP_KEYS_MIN);
        assert_eq!(index.next(), Some(UnixMillis(DAY + 60_000)));
        let until = DAY + index.near.len() as i64 * 60_000;
        assert_eq!((index.near_until, index.far_from), (until, until + 60_000));
        assert!(index.sweep_cursor(UnixMillis(until), 8000).is_none(), "they are all known");
        assert!(index.sweep_cursor(UnixMillis(until + 60_001), 8000).is_some());
    }

    #[test]
    fn index_stays_small_when_an_indexed_key_expires_late() {
        let times = [DAY, 400 * DAY];
        let mut index = with_expiry_times(&times);
        sweep(&mut index, &times, UnixMillis(DAY + 1));
        assert_eq!(index.near.len(), 1);
        for key in 2..5000 {
            index.update(
                hash(key),
                None,
                Some(UnixMillis((key as i64 % 300 + 2) * DAY)),
                UnixMillis(DAY),
            );
        }
        assert!(index.near.len() <= SWEEP_KEYS_MIN + 1, "{}", index.near.len());
        assert_eq!(index.next(), Some(UnixMillis(2 * DAY)));
    }

    #[test]
    fn empty_index_resets() {
        let mut index = with_expiry_times(&[5, DAY]);
        index.update(hash(0), Some(UnixMillis(5)), None, UnixMillis(0));
        assert!(index.has_keys());
        index.update(hash(1), Some(UnixMillis(DAY)), None, UnixMillis(0));
        assert_eq!((index.has_keys(), index.next(), index.far_from), (false, None, NEVER));
    }
}
