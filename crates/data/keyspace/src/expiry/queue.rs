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
pub(crate) struct KeyDeadline([u32; 3]);

impl Ord for KeyDeadline {
    #[inline]
    fn cmp(&self, other: &KeyDeadline) -> Ordering {
        self.bits().cmp(&other.bits())
    }
}

impl PartialOrd for KeyDeadline {
    #[inline]
    fn partial_cmp(&self, other: &KeyDeadline) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

const TIME_BITS: u32 = 44;
const TIME_MAX: i64 = (1 << TIME_BITS) - 1;
const TAG_BITS: u32 = 8;
const LOW_BITS: u32 = 96 - TIME_BITS - TAG_BITS;

impl KeyDeadline {
    /// Clamps a time to the representable range, 1970 to 2527.
    pub(crate) fn clamp_time(at: UnixMillis) -> UnixMillis {
        UnixMillis(at.0.clamp(0, TIME_MAX))
    }

    pub(crate) fn new(at: UnixMillis, hash: u64) -> KeyDeadline {
        let time = KeyDeadline::clamp_time(at).0 as u128;
        let tag = u128::from(hash >> (64 - TAG_BITS));
        let low = u128::from(hash) % (1 << LOW_BITS);
        let bits = (time << TAG_BITS | tag) << LOW_BITS | low;
        KeyDeadline([(bits >> 64) as u32, (bits >> 32) as u32, bits as u32])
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

    /// Reconstructs a hash with the same bucket and tag as the key's hash.
    pub(crate) fn hash(self) -> u64 {
        let tag = (self.bits() >> LOW_BITS) as u64;
        let low = self.bits() as u64 % (1 << LOW_BITS);
        tag << (64 - TAG_BITS) | low
    }
}

/// Above this length, the deque is converted to a tree.
const DEQUE_MAX: usize = 128;
/// At or below this length, the tree is converted back.
const TREE_MIN: usize = 32;

/// An ordered set of deadlines.
#[derive(Debug)]
pub(crate) enum Queue {
    Deque(VecDeque<KeyDeadline>),
    Tree(BTreeSet<KeyDeadline>),
}

impl Queue {
    pub(crate) const EMPTY: Queue = Queue::Deque(VecDeque::new());

    pub(crate) fn len(&self) -> usize {
        match self {
            Queue::Deque(deque) => deque.len(),
            Queue::Tree(tree) => tree.len(),
        }
    }

    #[inline]
    pub(crate) fn first(&self) -> Option<KeyDeadline> {
        match self {
            Queue::Deque(deque) => deque.front().copied(),
            Queue::Tree(tree) => tree.first().copied(),
        }
    }

    /// Iterates in ascending order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = KeyDeadline> {
        let (deque, tree) = match self {
            Queue::Deque(deque) => (Some(deque), None),
            Queue::Tree(tree) => (None, Some(tree)),
        };
        deque.into_iter().flatten().chain(tree.into_iter().flatten()).copied()
    }

    pub(crate) fn last(&self) -> Option<KeyDeadline> {
        match self {
            Queue::Deque(deque) => deque.back().copied(),
            Queue::Tree(tree) => tree.last().copied(),
        }
    }

    #[inline]
    pub(crate) fn insert(&mut self, deadline: KeyDeadline) {
        match self {
            Queue::Tree(tree) => _ = tree.insert(deadline),
            // Fast path: deadlines mostly arrive in order.
            Queue::Deque(deque) if deque.back().is_none_or(|last| *last < deadline) => {
                deque.push_back(deadline)
            }
            Queue::Deque(deque) => {
                if let Err(at) = deque.binary_search(&deadline) {
                    deque.insert(at, deadline);
                }
            }
        }
        if let Queue::Deque(deque) = self
            && deque.len() > DEQUE_MAX
        {
            *self = Queue::Tree(deque.iter().copied().collect());
        }
    }

    pub(crate) fn remove(&mut self, deadline: KeyDeadline) {
        match self {
            // Fast path: most removals are expirations at the front.
            Queue::Deque(deque) if deque.front() == Some(&deadline) => _ = deque.pop_front(),
            Queue::Deque(deque) => {
                if let Ok(at) = deque.binary_search(&deadline) {
                    deque.remove(at);
                }
            }
            Queue::Tree(tree) => _ = tree.remove(&deadline),
        }
        self.shrink_excess();
    }

    /// Releases excess memory.
    fn shrink_excess(&mut self) {
        match self {
            Queue::Deque(deque) if deque.capacity() > 16 && deque.len() < deque.capacity() / 4 => {
                deque.shrink_to(deque.len() * 2);
            }
            Queue::Tree(tree) if tree.len() <= TREE_MIN => {
                *self = Queue::Deque(tree.iter().copied().collect());
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deadline_preserves_time_tag_and_bucket() {
        for at in [0, 1, 1_800_000_000_000, TIME_MAX] {
            for hash in [0, u64::MAX, 0xab12_3456_789a_bcde] {
                let deadline = KeyDeadline::new(UnixMillis(at), hash);
                assert_eq!(deadline.at(), UnixMillis(at));
                assert_eq!(
                    (deadline.hash() >> 56, deadline.hash() as u32),
                    (hash >> 56, hash as u32)
                );
            }
        }
        assert_eq!(KeyDeadline::new(UnixMillis(-5), 1).at(), UnixMillis(0));
        assert_eq!(KeyDeadline::new(UnixMillis(i64::MAX), 1).at(), UnixMillis(TIME_MAX));
        assert!(KeyDeadline::new(UnixMillis(1), u64::MAX) < KeyDeadline::new(UnixMillis(2), 0));
        assert_eq!(size_of::<KeyDeadline>(), 12);
    }

    #[test]
    fn deque_and_tree_agree() {
        let (mut queue, mut model) = (Queue::EMPTY, BTreeSet::new());
        let mut seed = 1u64;
        let mut forms = [0; 2];
        for round in 0..20_000 {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            let deadline = KeyDeadline::new(UnixMillis((seed >> 33) as i64 % 500), seed >> 50 & 1);
            // The queue grows, then shrinks.
            if round / 500 % 2 == 0 {
                queue.insert(deadline);
                model.insert(deadline);
            } else {
                let deadline = model.range(deadline..).next().copied().unwrap_or(deadline);
                queue.remove(deadline);
                model.remove(&deadline);
            }
            forms[usize::from(matches!(queue, Queue::Tree(_)))] += 1;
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
