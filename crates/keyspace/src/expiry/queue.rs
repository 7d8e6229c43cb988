//! A time-ordered queue of key deadlines: a deque while small and a B-tree when large, so that
//! every update is fast.

use std::cmp::Ordering;
use std::collections::{BTreeSet, VecDeque};

use slotward_types::UnixMillis;

/// A key's expiry time (44 bits), followed by the tag and low bits of its hash, which locate it in
/// its table.
///
/// Stored as three `u32`s, most significant first, so that it takes 12 bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct End([u32; 3]);

impl Ord for End {
    #[inline]
    fn cmp(&self, other: &End) -> Ordering {
        self.bits().cmp(&other.bits())
    }
}

impl PartialOrd for End {
    #[inline]
    fn partial_cmp(&self, other: &End) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

const TIME_BITS: u32 = 44;
const TIME_MAX: i64 = (1 << TIME_BITS) - 1;
const TAG_BITS: u32 = 8;
const LOW_BITS: u32 = 96 - TIME_BITS - TAG_BITS;

impl End {
    /// Clamps a time to the representable range, 1970 to 2527.
    pub(crate) fn time(at: UnixMillis) -> UnixMillis {
        UnixMillis(at.0.clamp(0, TIME_MAX))
    }

    pub(crate) fn new(at: UnixMillis, hash: u64) -> End {
        let time = End::time(at).0 as u128;
        let (tag, low) = (u128::from(hash >> (64 - TAG_BITS)), u128::from(hash) % (1 << LOW_BITS));
        let bits = (time << TAG_BITS | tag) << LOW_BITS | low;
        End([(bits >> 64) as u32, (bits >> 32) as u32, bits as u32])
    }

    #[inline]
    fn bits(self) -> u128 {
        let [high, middle, low] = self.0;
        u128::from(high) << 64 | u128::from(u64::from(middle) << 32 | u64::from(low))
    }

    #[inline]
    pub(crate) fn at(self) -> UnixMillis {
        UnixMillis((self.bits() >> (96 - TIME_BITS)) as i64)
    }

    /// A hash that leads to the same home and has the same tag as the key's.
    pub(crate) fn hash(self) -> u64 {
        let (tag, low) = ((self.bits() >> LOW_BITS) as u64, self.bits() as u64 % (1 << LOW_BITS));
        tag << (64 - TAG_BITS) | low
    }
}

/// Above this length, the deque is converted to a tree.
const FEW_MAX: usize = 128;
/// At or below this length, the tree is converted back.
const FEW_AGAIN: usize = 32;

/// An ordered set of deadlines.
#[derive(Debug)]
pub(crate) enum Queue {
    Few(VecDeque<End>),
    Many(BTreeSet<End>),
}

impl Queue {
    pub(crate) const EMPTY: Queue = Queue::Few(VecDeque::new());

    pub(crate) fn len(&self) -> usize {
        match self {
            Queue::Few(few) => few.len(),
            Queue::Many(many) => many.len(),
        }
    }

    #[inline]
    pub(crate) fn first(&self) -> Option<End> {
        match self {
            Queue::Few(few) => few.front().copied(),
            Queue::Many(many) => many.first().copied(),
        }
    }

    /// Iterates in ascending order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = End> {
        let (few, many) = match self {
            Queue::Few(few) => (Some(few), None),
            Queue::Many(many) => (None, Some(many)),
        };
        few.into_iter().flatten().chain(many.into_iter().flatten()).copied()
    }

    pub(crate) fn last(&self) -> Option<End> {
        match self {
            Queue::Few(few) => few.back().copied(),
            Queue::Many(many) => many.last().copied(),
        }
    }

    #[inline]
    pub(crate) fn insert(&mut self, end: End) {
        match self {
            Queue::Many(many) => _ = many.insert(end),
            // Fast path: deadlines mostly arrive in order.
            Queue::Few(few) if few.back().is_none_or(|last| *last < end) => few.push_back(end),
            Queue::Few(few) => {
                if let Err(at) = few.binary_search(&end) {
                    few.insert(at, end);
                }
            }
        }
        if let Queue::Few(few) = self
            && few.len() > FEW_MAX
        {
            *self = Queue::Many(few.iter().copied().collect());
        }
    }

    pub(crate) fn remove(&mut self, end: End) {
        match self {
            // Fast path: most removals are expirations at the front.
            Queue::Few(few) if few.front() == Some(&end) => _ = few.pop_front(),
            Queue::Few(few) => {
                if let Ok(at) = few.binary_search(&end) {
                    few.remove(at);
                }
            }
            Queue::Many(many) => _ = many.remove(&end),
        }
        self.give_back();
    }

    /// Releases excess memory.
    fn give_back(&mut self) {
        match self {
            Queue::Few(few) if few.capacity() > 16 && few.len() < few.capacity() / 4 => {
                few.shrink_to(few.len() * 2);
            }
            Queue::Many(many) if many.len() <= FEW_AGAIN => {
                *self = Queue::Few(many.iter().copied().collect());
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_end_keeps_time_tag_and_home() {
        for at in [0, 1, 1_800_000_000_000, TIME_MAX] {
            for hash in [0, u64::MAX, 0xab12_3456_789a_bcde] {
                let end = End::new(UnixMillis(at), hash);
                assert_eq!(end.at(), UnixMillis(at));
                assert_eq!((end.hash() >> 56, end.hash() as u32), (hash >> 56, hash as u32));
            }
        }
        assert_eq!(End::new(UnixMillis(-5), 1).at(), UnixMillis(0));
        assert_eq!(End::new(UnixMillis(i64::MAX), 1).at(), UnixMillis(TIME_MAX));
        assert!(End::new(UnixMillis(1), u64::MAX) < End::new(UnixMillis(2), 0));
        assert_eq!(size_of::<End>(), 12);
    }

    #[test]
    fn few_and_many_answer_alike() {
        let (mut queue, mut model) = (Queue::EMPTY, BTreeSet::new());
        let mut seed = 1u64;
        let mut forms = [0; 2];
        for round in 0..20_000 {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            let end = End::new(UnixMillis((seed >> 33) as i64 % 500), seed >> 50 & 1);
            // It grows for a while, then shrinks.
            if round / 500 % 2 == 0 {
                queue.insert(end);
                model.insert(end);
            } else {
                let end = model.range(end..).next().copied().unwrap_or(end);
                queue.remove(end);
                model.remove(&end);
            }
            forms[usize::from(matches!(queue, Queue::Many(_)))] += 1;
            assert_eq!(queue.len(), model.len());
            assert!(queue.iter().take(3).eq(model.iter().copied().take(3)));
            assert_eq!(
                (queue.first(), queue.last()),
                (model.first().copied(), model.last().copied())
            );
        }
        assert!(forms.into_iter().all(|rounds| rounds > 1000), "{forms:?}");
    }
}
