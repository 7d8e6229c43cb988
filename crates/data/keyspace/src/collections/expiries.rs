//! Expiry times of the members of a packed hash, set or sorted set. In the large encodings, each
//! record has its own.

use std::ops::Range;

use slotward_types::{Defrag, Relocate, UnixMillis};

use crate::entry::round_up;

const POSITION_BITS: u32 = 16;
const POSITION_MASK: u64 = (1 << POSITION_BITS) - 1;
/// A packed collection with TTLs must be converted before it has more members.
pub(crate) const MEMBERS_MAX: usize = POSITION_MASK as usize;
/// The latest time in a packed collection, in the year 10889. Only Valkey produces later ones.
pub(crate) const TIME_MAX: UnixMillis = UnixMillis((1 << 48) - 1);

/// A word for each member that has a TTL, in ascending order: its expiry time, then its position.
/// The collection reports each change of positions.
#[derive(Debug, Clone, Default)]
pub(crate) struct Expiries(Box<[u64]>);

fn position_of(word: u64) -> usize {
    (word & POSITION_MASK) as usize
}

fn time_of(word: u64) -> UnixMillis {
    UnixMillis((word >> POSITION_BITS) as i64)
}

impl Expiries {
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        round_up(size_of_val(&*self.0))
    }

    /// Positions and expiry times, earliest first.
    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = (usize, UnixMillis)> {
        self.0.iter().map(|word| (position_of(*word), time_of(*word)))
    }

    pub(crate) fn get(&self, position: usize) -> Option<UnixMillis> {
        self.iter().find(|(other, _)| *other == position).map(|(_, at)| at)
    }

    /// Number of members that expired before `now`.
    pub(crate) fn expired_len(&self, now: UnixMillis) -> usize {
        self.0.partition_point(|word| time_of(*word) < now)
    }

    /// Sets or clears an expiry time.
    pub(crate) fn set(&mut self, position: usize, at: Option<UnixMillis>) {
        let mut words = std::mem::take(&mut self.0).into_vec();
        words.retain(|word| position_of(*word) != position);
        if let Some(at) = at {
            assert!(position <= MEMBERS_MAX, "position {position} is out of range");
            let word = (at.0.clamp(0, TIME_MAX.0) as u64) << POSITION_BITS | position as u64;
            words.reserve_exact(1);
            words.insert(words.partition_point(|other| *other < word), word);
        }
        self.0 = words.into();
    }

    /// Call when a member is inserted at this position. The order of the words stays the same.
    pub(crate) fn on_insert(&mut self, position: usize) {
        self.0
            .iter_mut()
            .filter(|word| position_of(**word) >= position)
            .for_each(|word| *word += 1);
    }

    /// Call when the members at these positions are removed.
    pub(crate) fn on_remove(&mut self, positions: Range<usize>) {
        let mut words = std::mem::take(&mut self.0).into_vec();
        words.retain(|word| !positions.contains(&position_of(*word)));
        for word in words.iter_mut().filter(|word| position_of(**word) >= positions.end) {
            *word -= positions.len() as u64;
        }
        self.0 = words.into();
    }
}

impl Relocate for Expiries {
    fn relocate(&mut self, defrag: &mut Defrag) {
        self.0.relocate(defrag);
    }
}
