//! Deduplication for idempotent producers, which tag each entry with an idempotency ID (IID) so
//! that retries are safe.
//!
//! Each producer's IIDs are bounded by age and by count. Old IIDs are evicted even if their
//! producer never writes again.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;

use slotward_types::UnixMillis;

use super::id::StreamId;

/// Estimated memory per IID, excluding two copies of its bytes.
const IID_BYTES: usize = 120;
/// Estimated memory per producer, excluding its name and IIDs.
const PRODUCER_BYTES: usize = 120;
/// Number of producers checked for expired IIDs on each insert.
const SWEEP_BATCH: usize = 2;

/// A stream's tracked IIDs, by producer.
#[derive(Debug, Clone)]
pub struct Idempotency {
    duration_s: u32,
    iids_max: usize,
    producers: BTreeMap<Box<[u8]>, Producer>,
    /// The last producer swept.
    sweep_cursor: Box<[u8]>,
    bytes: usize,
    iids_added: u64,
    duplicates: u64,
}

#[derive(Debug, Clone, Default)]
struct Producer {
    by_iid: BTreeMap<Box<[u8]>, StreamId>,
    /// IIDs with their timestamps, in arrival order.
    order: VecDeque<(UnixMillis, Box<[u8]>)>,
}

impl Default for Idempotency {
    fn default() -> Self {
        Idempotency {
            duration_s: 100,
            iids_max: 100,
            producers: BTreeMap::new(),
            sweep_cursor: Box::default(),
            bytes: 0,
            iids_added: 0,
            duplicates: 0,
        }
    }
}

impl Idempotency {
    /// Maximum IID retention time in seconds.
    pub const DURATION_S_MAX: u32 = 86_400;
    /// Upper bound on the per-producer IID limit.
    pub const IIDS_MAX: usize = 10_000;

    /// IID retention time in seconds.
    pub fn duration_s(&self) -> u32 {
        self.duration_s
    }

    /// Maximum number of IIDs tracked per producer.
    pub fn iids_max(&self) -> usize {
        self.iids_max
    }

    /// The numbers of producers and IIDs, without the expired ones.
    pub fn tracked(&self, now: UnixMillis) -> (usize, usize) {
        let cutoff = self.cutoff(now);
        let counts = self.producers.values().map(|producer| {
            producer.order.len() - producer.order.partition_point(|(at, _)| *at < cutoff)
        });
        counts.fold((0, 0), |(producers, iids), count| {
            (producers + usize::from(count > 0), iids + count)
        })
    }

    /// Each producer with its IIDs and their entries, oldest first.
    pub fn producers(
        &self,
    ) -> impl ExactSizeIterator<Item = (&[u8], impl ExactSizeIterator<Item = (&[u8], StreamId)>)>
    {
        self.producers.iter().map(|(name, producer)| {
            (&**name, producer.order.iter().map(|(_, iid)| (&**iid, producer.by_iid[iid])))
        })
    }

    /// Whether the state equals that of a new stream.
    pub fn is_unused(&self) -> bool {
        let new = Idempotency::default();
        (self.duration_s, self.iids_max, self.iids_added) == (new.duration_s, new.iids_max, 0)
            && self.producers.is_empty()
    }

    /// Restores the counters from a snapshot.
    pub fn set_counters(&mut self, iids_added: u64, duplicates: u64) {
        self.iids_added = iids_added;
        self.duplicates = duplicates;
    }

    /// Total number of IIDs ever recorded.
    pub fn iids_added(&self) -> u64 {
        self.iids_added
    }

    /// Number of entries skipped as duplicates.
    pub fn duplicates(&self) -> u64 {
        self.duplicates
    }

    /// Sets the retention time and per-producer limit. A change clears all IIDs.
    pub fn configure(&mut self, duration_s: Option<u32>, iids_max: Option<usize>) {
        let before = (self.duration_s, self.iids_max);
        self.duration_s = duration_s.unwrap_or(self.duration_s);
        self.iids_max = iids_max.unwrap_or(self.iids_max);
        assert!((1..=Self::DURATION_S_MAX).contains(&self.duration_s), "duration out of range");
        assert!((1..=Self::IIDS_MAX).contains(&self.iids_max), "IID limit out of range");
        if before != (self.duration_s, self.iids_max) {
            self.producers.clear();
            self.bytes = 0;
        }
    }

    /// Returns the entry that `producer` added with this IID, unless the IID has expired.
    pub fn find(&self, producer: &[u8], iid: &[u8], now: UnixMillis) -> Option<StreamId> {
        let producer = self.producers.get(producer)?;
        let id = *producer.by_iid.get(iid)?;
        // The per-producer limit keeps this linear search short.
        let (at, _) = producer.order.iter().rev().find(|(_, other)| **other == *iid)?;
        (*at >= self.cutoff(now)).then_some(id)
    }

    /// Counts an entry skipped as a duplicate.
    pub fn count_duplicate(&mut self) {
        self.duplicates = self.duplicates.saturating_add(1);
    }

    fn cutoff(&self, now: UnixMillis) -> UnixMillis {
        UnixMillis(now.0.saturating_sub(i64::from(self.duration_s) * 1000))
    }

    /// Records that `producer` added entry `id` with this IID, replacing any previous mapping.
    pub fn record(&mut self, producer: &[u8], iid: &[u8], id: StreamId, now: UnixMillis) {
        self.insert(producer, iid, id, now);
        self.after_insert(now);
    }

    /// Adds an IID from a snapshot, which stores no times. Its age is that of its entry.
    pub fn load(&mut self, producer: &[u8], iid: &[u8], id: StreamId) {
        self.insert(producer, iid, id, UnixMillis(i64::try_from(id.ms).unwrap_or(i64::MAX)));
    }

    fn insert(&mut self, producer: &[u8], iid: &[u8], id: StreamId, now: UnixMillis) {
        if let Some(state) = self.producers.get_mut(producer)
            && state.by_iid.remove(iid).is_some()
        {
            state.order.retain(|(_, other)| **other != *iid);
            self.bytes -= IID_BYTES + 2 * iid.len();
        }
        self.evict(producer, now, self.iids_max - 1);
        let state = self.producers.entry(producer.into()).or_insert_with(|| {
            self.bytes += PRODUCER_BYTES + producer.len();
            Producer::default()
        });
        let old = state.by_iid.insert(iid.into(), id);
        assert!(old.is_none(), "an IID maps to one entry");
        state.order.push_back((now, iid.into()));
        self.bytes += IID_BYTES + 2 * iid.len();
    }

    /// Counts an insert, and evicts the expired IIDs of a few producers.
    fn after_insert(&mut self, now: UnixMillis) {
        self.iids_added = self.iids_added.saturating_add(1);
        for _ in 0..SWEEP_BATCH {
            let after = (Bound::Excluded(&*self.sweep_cursor), Bound::Unbounded);
            let next = self.producers.range::<[u8], _>(after).next();
            self.sweep_cursor = next.map_or_else(Box::default, |(producer, _)| producer.clone());
            let sweep_cursor = std::mem::take(&mut self.sweep_cursor);
            self.evict(&sweep_cursor, now, self.iids_max);
            self.sweep_cursor = sweep_cursor;
        }
    }

    /// Evicts a producer's IIDs that are expired or exceed `iids_max`. Removes the producer if none
    /// remain.
    fn evict(&mut self, producer: &[u8], now: UnixMillis, iids_max: usize) {
        let cutoff = self.cutoff(now);
        let Some(state) = self.producers.get_mut(producer) else { return };
        while let Some((at, iid)) = state.order.front() {
            if *at >= cutoff && state.order.len() <= iids_max {
                return;
            }
            self.bytes -= IID_BYTES + 2 * iid.len();
            state.by_iid.remove(iid).expect("every queued IID is indexed");
            state.order.pop_front();
        }
        self.bytes -= PRODUCER_BYTES + producer.len();
        self.producers.remove(producer);
    }

    /// Estimated heap usage in bytes.
    pub(super) fn heap_bytes(&self) -> usize {
        size_of::<Idempotency>() + self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(ms: u64) -> StreamId {
        StreamId::new(ms, 0)
    }

    #[test]
    fn iids_are_bounded_by_age_and_count() {
        let mut kept = Idempotency::default();
        kept.configure(Some(10), Some(2));
        kept.record(b"p", b"a", id(1), UnixMillis(0));
        kept.record(b"p", b"b", id(2), UnixMillis(5_000));
        kept.record(b"q", b"a", id(3), UnixMillis(5_000));
        for (why, producer, iid, now, want) in [
            ("known", b"p", b"a", 10_000, Some(1)),
            ("too old", b"p", b"a", 10_001, None),
            ("of another", b"q", b"a", 10_001, Some(3)),
            ("unknown", b"q", b"b", 5_000, None),
        ] {
            assert_eq!(kept.find(producer, iid, UnixMillis(now)), want.map(id), "{why}");
        }
        kept.record(b"p", b"c", id(4), UnixMillis(6_000));
        assert_eq!(kept.find(b"p", b"a", UnixMillis(6_000)), None, "the third takes its place");
        assert_eq!((kept.tracked(UnixMillis(0)), kept.iids_added()), ((2, 3), 4));
        // An evicted IID can be reused.
        kept.record(b"p", b"a", id(5), UnixMillis(30_000));
        assert_eq!(kept.find(b"p", b"a", UnixMillis(30_000)), Some(id(5)));
        assert_eq!(kept.tracked(UnixMillis(0)), (1, 1), "others are dropped gradually");
        kept.record(b"p", b"a", id(6), UnixMillis(30_000));
        assert_eq!(kept.find(b"p", b"a", UnixMillis(30_000)), Some(id(6)));
        assert_eq!(kept.tracked(UnixMillis(0)).1, 1, "the later one has the name");
        kept.configure(None, Some(5));
        assert_eq!((kept.tracked(UnixMillis(0)).1, kept.bytes, kept.duration_s()), (0, 0, 10));
    }

    #[test]
    fn idle_producers_are_evicted() {
        let mut kept = Idempotency::default();
        for number in 0..1000u64 {
            let producer = format!("p{number}");
            kept.record(producer.as_bytes(), b"n", id(number + 1), UnixMillis(0));
        }
        assert_eq!([0, 100_001].map(|now| kept.tracked(UnixMillis(now))), [(1000, 1000), (0, 0)]);
        for number in 0..1100u64 {
            let iid = number.to_be_bytes();
            kept.record(b"one", &iid, id(number + 2000), UnixMillis(1_000_000));
        }
        assert_eq!(kept.tracked(UnixMillis(0)), (1, 100));
        let one = PRODUCER_BYTES + 3 + 100 * (IID_BYTES + 16);
        assert_eq!(kept.bytes, one, "dropped entries no longer count");
    }
}
