//! Per-table expiry tracking: an index of the keys that expire soon, and a lower bound for the
//! rest.
//!
//! A key that expires within [`NEAR_MS`] is indexed immediately. For the rest, only the earliest
//! expiry time is stored. When it passes, an incremental *sweep* of the table indexes the eighth of
//! the keys that expire next. Each key is thus examined only a few times, whatever its TTL, and
//! long-lived keys use almost no memory here. Keys without a TTL cost nothing.
//!
//! **Invariant:** every key with a TTL is either indexed or expires no earlier than
//! [`ExpiryIndex::next`]. Clock jumps cannot break this, because all times are absolute.

mod queue;

use slotward_types::{UnixMillis, prefetch};

pub(crate) use self::queue::End;
use self::queue::Queue;

/// Keys that expire within this time are indexed immediately.
const NEAR_MS: i64 = 10_000;
/// A sweep indexes one in this many of the table's keys.
const SHARE: usize = 8;
/// Number of keys that a sweep indexes in addition to that share.
const SHARE_MIN: usize = 16;

/// Later than any expiry time.
const NEVER: i64 = i64::MAX;

/// Progress of a table sweep.
#[derive(Debug, Clone, Copy)]
struct Pass {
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
    near_max: u32,
    /// Number of keys with a TTL.
    keys: u32,
    pass: Option<Pass>,
}

impl Default for ExpiryIndex {
    fn default() -> Self {
        ExpiryIndex {
            near: Queue::EMPTY,
            near_until: i64::MIN,
            far_from: NEVER,
            near_max: SHARE_MIN as u32,
            keys: 0,
            pass: None,
        }
    }
}

impl ExpiryIndex {
    /// Changes the expiry time of the key with this hash from `old` to `new`. `None` means no TTL
    /// or no key.
    #[inline]
    pub(crate) fn moved(
        &mut self,
        hash: u64,
        was: Option<UnixMillis>,
        is: Option<UnixMillis>,
        now: UnixMillis,
    ) {
        if let Some(at) = was.map(End::time) {
            self.keys -= 1;
            if at.0 <= self.near_until {
                self.near.remove(End::new(at, hash));
            }
        }
        if let Some(at) = is {
            self.keys += 1;
            self.add(hash, End::time(at), now);
        } else if self.keys == 0 {
            *self = ExpiryIndex::default();
        }
    }

    /// Whether any key has a TTL.
    pub(crate) fn has_keys(&self) -> bool {
        self.keys > 0
    }

    /// Tracks a key, either in the index or through the lower bound.
    fn add(&mut self, hash: u64, at: UnixMillis, now: UnixMillis) {
        let soon = now.0.saturating_add(NEAR_MS);
        if at.0 > soon && at.0 > self.near_until {
            return self.leave_out(at);
        }
        self.near.insert(End::new(at, hash));
        self.near_until = self.near_until.max(at.0);
        if at.0 > soon && self.near.len() > self.near_max as usize {
            self.drop_last(soon);
        }
    }

    /// Drops the key that expires last from the index, unless it expires soon.
    fn drop_last(&mut self, soon: i64) {
        if let Some(last) = self.near.last().filter(|last| last.at().0 > soon) {
            self.near.remove(last);
            self.near_until = last.at().0;
            self.leave_out(last.at());
        }
    }

    fn leave_out(&mut self, at: UnixMillis) {
        let earliest = match &mut self.pass {
            Some(pass) => &mut pass.earliest,
            None => &mut self.far_from,
        };
        *earliest = at.0.min(*earliest);
    }

    /// Lower bound on the next expiry time; `None` if no key has a TTL.
    pub(crate) fn next(&self) -> Option<UnixMillis> {
        let near = self.near.first().map_or(NEVER, |end| end.at().0);
        (self.keys > 0).then(|| UnixMillis(near.min(self.far_from)))
    }

    /// Prefetches the index.
    pub(crate) fn prefetch(&self) {
        prefetch((&raw const *self).cast());
        prefetch((&raw const self.pass).cast());
    }

    /// Prefetches the earliest deadline.
    pub(crate) fn prefetch_first(&self) {
        if let Queue::Few(few) = &self.near
            && let Some(first) = few.front()
        {
            prefetch((&raw const *first).cast());
        }
    }

    /// The earliest indexed deadline.
    pub(crate) fn first(&self) -> Option<End> {
        self.near.first()
    }

    /// The earliest indexed deadline, if it has passed.
    #[inline]
    pub(crate) fn first_due(&self, now: UnixMillis) -> Option<End> {
        self.near.first().filter(|end| now > end.at())
    }

    /// All indexed deadlines that have passed, earliest first.
    pub(crate) fn due(&self, now: UnixMillis) -> impl Iterator<Item = End> {
        self.near.iter().take_while(move |end| now > end.at())
    }

    /// Removes a stale deadline that matches no key.
    pub(crate) fn forget(&mut self, end: End) {
        self.near.remove(end);
    }

    /// Returns the sweep's cursor, starting a sweep if one is due. `len` is the table's key count.
    pub(crate) fn pass_cursor(&mut self, now: UnixMillis, len: usize) -> Option<u32> {
        if self.pass.is_none() && now.0 > self.far_from {
            self.pass = Some(Pass { cursor: 0, earliest: NEVER });
            // Admit all keys; the latest to expire are dropped again when the index is full.
            self.near_until = NEVER;
            let max = self.near.len() + len / SHARE + SHARE_MIN;
            self.near_max = u32::try_from(max).unwrap_or(u32::MAX);
        }
        self.pass.map(|pass| pass.cursor)
    }

    /// Tracks an unexpired key found by the sweep.
    pub(crate) fn met(&mut self, hash: u64, at: UnixMillis, now: UnixMillis) {
        self.add(hash, End::time(at), now);
    }

    /// If a key expires too late to be indexed, updates the lower bound and returns `true`, so the
    /// sweep need not hash it.
    pub(crate) fn passes_by(&mut self, at: UnixMillis, now: UnixMillis) -> bool {
        let at = End::time(at);
        let is_far = at.0 > self.near_until && at.0 > now.0.saturating_add(NEAR_MS);
        if is_far {
            self.leave_out(at);
        }
        is_far
    }

    /// Advances the sweep to `cursor`; 0 completes it.
    pub(crate) fn passed(&mut self, cursor: u32) {
        let Some(pass) = &mut self.pass else { return };
        pass.cursor = cursor;
        if cursor == 0 {
            self.far_from = pass.earliest;
            self.pass = None;
            self.near_until = self.near.last().map_or(i64::MIN, |last| last.at().0);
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
    fn with_ends(ends: &[i64]) -> ExpiryIndex {
        let mut index = ExpiryIndex::default();
        for (key, at) in (0..).zip(ends) {
            index.moved(hash(key), None, Some(UnixMillis(*at)), UnixMillis(0));
        }
        index
    }

    /// Sweeps keys with these expiry times.
    fn pass(index: &mut ExpiryIndex, ends: &[i64], now: UnixMillis) {
        assert_eq!(index.pass_cursor(now, ends.len()), Some(0));
        for (key, at) in (0..).zip(ends).filter(|(_, at)| **at >= now.0) {
            if !index.passes_by(UnixMillis(*at), now) {
                index.met(hash(key), UnixMillis(*at), now);
            }
        }
        index.passed(0);
    }

    #[test]
    fn keys_that_live_long_take_no_memory() {
        let ends: Vec<i64> = (0..10_000).map(|key| DAY + key).collect();
        let index = with_ends(&ends);
        assert_eq!((index.near.len(), index.next()), (0, Some(UnixMillis(DAY))));
        assert_eq!(with_ends(&[DAY, 10]).next(), Some(UnixMillis(10)));
    }

    #[test]
    fn a_pass_takes_those_that_end_next() {
        let ends: Vec<i64> = (0..8000).map(|key| DAY + key * 7919 % 8000 * 60_000).collect();
        let mut index = with_ends(&ends);
        let now = UnixMillis(DAY + 1);
        pass(&mut index, &ends, now);
        assert_eq!(index.near.len(), 8000 / SHARE + SHARE_MIN);
        assert_eq!(index.next(), Some(UnixMillis(DAY + 60_000)));
        let until = DAY + index.near.len() as i64 * 60_000;
        assert_eq!((index.near_until, index.far_from), (until, until + 60_000));
        assert!(index.pass_cursor(UnixMillis(until), 8000).is_none(), "they are all known");
        assert!(index.pass_cursor(UnixMillis(until + 60_001), 8000).is_some());
    }

    #[test]
    fn the_index_stays_short_when_one_key_in_it_ends_late() {
        let ends = [DAY, 400 * DAY];
        let mut index = with_ends(&ends);
        pass(&mut index, &ends, UnixMillis(DAY + 1));
        assert_eq!(index.near.len(), 1);
        for key in 2..5000 {
            index.moved(
                hash(key),
                None,
                Some(UnixMillis((key as i64 % 300 + 2) * DAY)),
                UnixMillis(DAY),
            );
        }
        assert!(index.near.len() <= SHARE_MIN + 1, "{}", index.near.len());
        assert_eq!(index.next(), Some(UnixMillis(2 * DAY)));
    }

    #[test]
    fn an_index_without_keys_is_as_new() {
        let mut index = with_ends(&[5, DAY]);
        index.moved(hash(0), Some(UnixMillis(5)), None, UnixMillis(0));
        assert!(index.has_keys());
        index.moved(hash(1), Some(UnixMillis(DAY)), None, UnixMillis(0));
        assert_eq!((index.has_keys(), index.next(), index.far_from), (false, None, NEVER));
    }
}
