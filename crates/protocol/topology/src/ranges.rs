//! Slot sets, stored as ranges in canonical form.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use slotward_types::{InvalidSlot, Slot};

/// A set of slots: inclusive ranges, ascending, neither overlapping nor adjacent.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(try_from = "Vec<(u16, u16)>", into = "Vec<(u16, u16)>")]
pub struct SlotRanges(Vec<(u16, u16)>);

/// An invalid range: reversed, or outside `0..16384`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InvalidRange {
    /// The end is less than the start.
    #[error("start slot number {0} is greater than end slot number {1}")]
    Reversed(u16, u16),
    /// A bound is not a slot.
    #[error(transparent)]
    Slot(#[from] InvalidSlot),
}

impl SlotRanges {
    /// No slots.
    pub const fn new() -> Self {
        SlotRanges(Vec::new())
    }

    /// Every slot.
    pub fn full() -> Self {
        SlotRanges(vec![(0, Slot::COUNT - 1)])
    }

    /// Adds the slots from `start` to `end`, inclusive.
    ///
    /// # Errors
    /// If the range is reversed or out of bounds.
    pub fn insert_range(&mut self, start: u16, end: u16) -> Result<(), InvalidRange> {
        Slot::new(u64::from(start))?;
        Slot::new(u64::from(end))?;
        if end < start {
            return Err(InvalidRange::Reversed(start, end));
        }
        // Merge all overlapping and adjacent ranges into the new one. In-order insertion must be
        // cheap: a set may have thousands of ranges and is deserialized often.
        let first = self.0.partition_point(|&(_, to)| u32::from(to) + 1 < u32::from(start));
        let past_last = self.0.partition_point(|&(from, _)| u32::from(from) <= u32::from(end) + 1);
        let merged = match self.0.get(first..past_last) {
            Some([(from, _), ..]) => (start.min(*from), end.max(self.0[past_last - 1].1)),
            _ => (start, end),
        };
        self.0.splice(first..past_last, [merged]);
        Ok(())
    }

    /// Adds one slot.
    pub fn insert(&mut self, slot: Slot) {
        match self.0.last_mut() {
            Some((_, last)) if *last + 1 == slot.get() => *last += 1,
            _ => self.insert_range(slot.get(), slot.get()).expect("a single slot is a valid range"),
        }
    }

    /// Adds all slots of `other`.
    pub fn extend(&mut self, other: &SlotRanges) {
        let mut all = [std::mem::take(&mut self.0), other.0.clone()].concat();
        all.sort_unstable();
        for (from, to) in all {
            match self.0.last_mut() {
                Some((_, end)) if u32::from(from) <= u32::from(*end) + 1 => *end = to.max(*end),
                _ => self.0.push((from, to)),
            }
        }
    }

    /// Removes all slots of `other`.
    pub fn remove(&mut self, other: &SlotRanges) {
        let mut to_remove = other.0.iter().copied().peekable();
        for (mut from, to) in std::mem::take(&mut self.0) {
            while to_remove.next_if(|&(_, end)| end < from).is_some() {}
            while let Some(&(start, end)) = to_remove.peek().filter(|(start, _)| *start <= to) {
                if from < start {
                    self.0.push((from, start - 1));
                }
                from = end + 1;
                if end >= to {
                    break;
                }
                to_remove.next();
            }
            if from <= to {
                self.0.push((from, to));
            }
        }
    }

    /// Whether the slot is in the set.
    pub fn contains(&self, slot: Slot) -> bool {
        let at = self.0.partition_point(|&(_, to)| to < slot.get());
        self.0.get(at).is_some_and(|&(from, _)| from <= slot.get())
    }

    /// The lowest slot that both sets hold.
    pub fn first_common(&self, other: &SlotRanges) -> Option<Slot> {
        other.slots().find(|&slot| self.contains(slot))
    }

    /// The lowest slot of `other` that this set lacks.
    pub fn first_missing(&self, other: &SlotRanges) -> Option<Slot> {
        other.slots().find(|&slot| !self.contains(slot))
    }

    /// Whether the sets have a slot in common.
    pub fn intersects(&self, other: &SlotRanges) -> bool {
        self.0.iter().any(|&(start, end)| {
            let at = other.0.partition_point(|&(_, to)| to < start);
            other.0.get(at).is_some_and(|&(from, _)| from <= end)
        })
    }

    /// Whether every slot of `other` is in this set.
    pub fn includes(&self, other: &SlotRanges) -> bool {
        other.0.iter().all(|&(start, end)| {
            let at = self.0.partition_point(|&(_, to)| to < start);
            self.0.get(at).is_some_and(|&(from, to)| from <= start && end <= to)
        })
    }

    /// Returns the intersection of the two sets.
    #[must_use]
    pub fn intersection(&self, other: &SlotRanges) -> SlotRanges {
        let mut outside = self.clone();
        outside.remove(other);
        let mut intersection = self.clone();
        intersection.remove(&outside);
        intersection
    }

    /// The ranges, inclusive and ascending.
    pub fn ranges(&self) -> &[(u16, u16)] {
        &self.0
    }

    /// The slots, ascending.
    pub fn slots(&self) -> impl Iterator<Item = Slot> + '_ {
        self.0
            .iter()
            .flat_map(|&(from, to)| from..=to)
            .map(|number| Slot::new(u64::from(number)).expect("only slots are inserted"))
    }

    /// The number of slots in the set.
    pub fn count(&self) -> usize {
        self.0.iter().map(|&(from, to)| usize::from(to - from) + 1).sum()
    }

    /// Whether the set holds no slot.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl TryFrom<Vec<(u16, u16)>> for SlotRanges {
    type Error = InvalidRange;

    fn try_from(ranges: Vec<(u16, u16)>) -> Result<Self, InvalidRange> {
        let mut set = SlotRanges::new();
        for (start, end) in ranges {
            set.insert_range(start, end)?;
        }
        Ok(set)
    }
}

impl From<SlotRanges> for Vec<(u16, u16)> {
    fn from(set: SlotRanges) -> Self {
        set.0
    }
}

impl FromIterator<Slot> for SlotRanges {
    fn from_iter<I: IntoIterator<Item = Slot>>(slots: I) -> Self {
        let mut set = SlotRanges::new();
        slots.into_iter().for_each(|slot| set.insert(slot));
        set
    }
}

/// The `CLUSTER NODES` format: `0-5460 5462`.
impl fmt::Display for SlotRanges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, &(from, to)) in self.0.iter().enumerate() {
            let space = if index == 0 { "" } else { " " };
            if from == to {
                write!(f, "{space}{from}")?;
            } else {
                write!(f, "{space}{from}-{to}")?;
            }
        }
        Ok(())
    }
}

/// Parses the output of `Display`.
impl FromStr for SlotRanges {
    type Err = Box<dyn std::error::Error>;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let mut slots = SlotRanges::new();
        for word in text.split_whitespace() {
            let (first, last) = word.split_once('-').unwrap_or((word, word));
            slots.insert_range(first.parse()?, last.parse()?)?;
        }
        Ok(slots)
    }
}

/// Collapses ascending numbers into ranges.
pub fn to_ranges(numbers: impl Iterator<Item = u16>) -> Vec<(u16, u16)> {
    let mut ranges = Vec::<(u16, u16)>::new();
    for number in numbers {
        match ranges.last_mut() {
            Some((_, last)) if last.checked_add(1) == Some(number) => *last = number,
            _ => ranges.push((number, number)),
        }
    }
    ranges
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    #[test]
    fn invalid_range_is_rejected() {
        let mut set = SlotRanges::new();
        assert_eq!(set.insert_range(5, 4), Err(InvalidRange::Reversed(5, 4)));
        assert!(matches!(set.insert_range(0, 16_384), Err(InvalidRange::Slot(_))));
        assert!(set.is_empty(), "a refused range leaves nothing behind");
        assert_eq!(SlotRanges::full().count(), 16_384);
    }

    proptest! {
        #[test]
        fn behaves_like_a_set(steps in prop::collection::vec((any::<bool>(), 0u16..120, 0u16..40), 0..30)) {
            let mut ranges = SlotRanges::new();
            let mut model = BTreeSet::new();
            for (add, start, len) in steps {
                let mut piece = SlotRanges::new();
                piece.insert_range(start, start + len).unwrap();
                if add {
                    ranges.extend(&piece);
                    model.extend(start..=start + len);
                } else {
                    ranges.remove(&piece);
                    (start..=start + len).for_each(|slot| { model.remove(&slot); });
                }
            }
            let listed: Vec<u16> = ranges.slots().map(Slot::get).collect();
            prop_assert_eq!(listed, model.iter().copied().collect::<Vec<_>>());
            prop_assert_eq!(ranges.count(), model.len());
            for slot in Slot::all().take(200) {
                prop_assert_eq!(ranges.contains(slot), model.contains(&slot.get()));
            }
            let mut window = SlotRanges::new();
            window.insert_range(20, 60).unwrap();
            let inside: BTreeSet<u16> = model.range(20..=60).copied().collect();
            prop_assert_eq!(ranges.intersects(&window), !inside.is_empty());
            prop_assert_eq!(window.intersects(&ranges), !inside.is_empty());
            prop_assert_eq!(ranges.includes(&window), inside.len() == 41);
            let intersection = ranges.intersection(&window);
            prop_assert_eq!(intersection.slots().map(Slot::get).collect::<BTreeSet<_>>(), inside);
            prop_assert!(ranges.includes(&intersection) && window.includes(&intersection));
            for pair in ranges.ranges().windows(2) {
                prop_assert!(pair[0].1 + 1 < pair[1].0, "ranges touch: {:?}", pair);
            }
        }
    }
}
