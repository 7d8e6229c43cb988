//! The expiry times of an index's documents.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use slotward_types::UnixMillis;

/// An expiry time, and the entry of the key table that has it.
pub(crate) type Expiry = (UnixMillis, u32);

/// Documents without a TTL take no space here.
#[derive(Default)]
pub(super) struct Expiries {
    by_time: BTreeSet<Expiry>,
    by_entry: BTreeMap<u32, UnixMillis>,
}

impl Expiries {
    /// Sets or removes an entry's expiry time.
    pub(super) fn set(&mut self, entry: u32, expires_at: Option<UnixMillis>) {
        let old = match expires_at {
            Some(at) => self.by_entry.insert(entry, at),
            None => self.by_entry.remove(&entry),
        };
        if old == expires_at {
            return;
        }
        if let Some(at) = old {
            self.by_time.remove(&(at, entry));
        }
        self.by_time.extend(expires_at.map(|at| (at, entry)));
    }

    /// An estimate: the nodes of both trees are about two thirds full.
    pub(super) fn heap_bytes(&self) -> usize {
        self.by_entry.len() * 3 * size_of::<Expiry>()
    }

    /// The expiries before `now` in ascending order, starting behind `after`.
    pub(super) fn due(
        &self,
        after: Option<Expiry>,
        now: UnixMillis,
    ) -> impl Iterator<Item = Expiry> {
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.by_time.range((start, Bound::Unbounded)).copied().take_while(move |(at, _)| *at < now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_latest_time_of_an_entry_counts() {
        let mut expiries = Expiries::default();
        for (entry, at) in [(1, Some(10)), (2, Some(20)), (3, Some(5)), (1, Some(40)), (3, None)] {
            expiries.set(entry, at.map(UnixMillis));
        }
        let due = |after, now| expiries.due(after, UnixMillis(now)).collect::<Vec<_>>();
        assert_eq!(due(None, 30), [(UnixMillis(20), 2)]);
        assert_eq!(due(Some((UnixMillis(20), 2)), 41), [(UnixMillis(40), 1)]);
    }
}
