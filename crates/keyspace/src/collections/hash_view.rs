//! A read-only view of a hash that hides expired fields without removing them.

use std::collections::BTreeSet;

use slotward_types::UnixMillis;

use super::hash::Hash;
use super::item::Item;
use crate::table::mix;

/// A reader's view of a hash. On a replica it hides expired fields, which remain stored until the
/// master removes them.
#[derive(Debug, Clone, Copy)]
pub struct HashView<'a> {
    hash: &'a Hash,
    /// Fields that expired before this time are hidden. `None` if no field is hidden.
    hidden_before: Option<UnixMillis>,
}

impl<'a> HashView<'a> {
    /// Creates a view that hides fields that expired before `hidden_before`, if given.
    pub(crate) fn new(hash: &'a Hash, hidden_before: Option<UnixMillis>) -> HashView<'a> {
        HashView { hash, hidden_before: hidden_before.filter(|now| hash.has_expired_fields(*now)) }
    }

    fn hides(self, field: &[u8]) -> bool {
        let is_expired = |now| self.hash.field_expiry(field).is_some_and(|at| now > at);
        self.hidden_before.is_some_and(is_expired)
    }

    /// Number of visible fields.
    pub fn len(self) -> usize {
        self.hash.len() - self.hidden_before.map_or(0, |now| self.hash.expired_len(now))
    }

    /// Whether no field is visible.
    pub fn is_empty(self) -> bool {
        self.len() == 0
    }

    /// The value of a field.
    #[inline]
    pub fn get(self, field: &[u8]) -> Option<Item<'a>> {
        self.hash.get(field).filter(|_| !self.hides(field))
    }

    /// Whether the field exists and is visible.
    pub fn contains(self, field: &[u8]) -> bool {
        self.hash.contains(field) && !self.hides(field)
    }

    /// The field's expiry time, if any.
    pub fn field_expiry(self, field: &[u8]) -> Option<UnixMillis> {
        self.hash.field_expiry(field).filter(|at| self.hidden_before.is_none_or(|now| now <= *at))
    }

    /// All fields with their values.
    pub fn iter(self) -> impl Iterator<Item = (Item<'a>, Item<'a>)> {
        // Collecting the expired fields once is faster than an expiry lookup per field.
        let expired = self.hidden_before.map(|now| self.hash.expired(now)).unwrap_or_default();
        let hidden: BTreeSet<Box<[u8]>> = expired.into_iter().collect();
        self.hash.iter().filter(move |(field, _)| {
            hidden.is_empty() || !field.with_bytes(|field| hidden.contains(field))
        })
    }

    /// Runs one scan step, like [`Hash::scan`].
    pub fn scan(self, cursor: u64, visit: &mut dyn FnMut(Item<'_>, Item<'_>)) -> u64 {
        self.hash.scan(cursor, &mut |field, value| {
            if self.hidden_before.is_none() || !field.with_bytes(|field| self.hides(field)) {
                visit(field, value);
            }
        })
    }

    /// Returns a field and its value, selected by `random`.
    pub fn random(self, random: u64) -> Option<(Item<'a>, Item<'a>)> {
        /// Random samples to try before a full scan, which only a mostly expired hash needs.
        const SAMPLES_MAX: u64 = 32;
        if self.hidden_before.is_none() {
            return self.hash.random(random);
        }
        let mut samples =
            (0..SAMPLES_MAX).filter_map(|draw| self.hash.random(mix(random ^ mix(draw))));
        let visible = samples.find(|(field, _)| !field.with_bytes(|field| self.hides(field)));
        visible.or_else(|| {
            let index = random.checked_rem(self.len() as u64)?;
            self.iter().nth(index as usize)
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::EncodingLimits;

    /// Builds a hash whose first `expiring` fields expire one millisecond apart.
    fn hash(fields: u32, expiring: u32) -> Hash {
        let (mut hash, limits) = (Hash::new(), EncodingLimits::default());
        for field in 0..fields {
            hash.insert(format!("f{field}").as_bytes(), b"v", &limits);
        }
        for field in 0..expiring {
            let at = UnixMillis(field.into());
            hash.set_field_expiry(format!("f{field}").as_bytes(), Some(at));
        }
        hash
    }

    #[test]
    fn view_matches_hash_with_expired_fields_removed() {
        for (fields, expiring) in [(5, 2), (5, 5), (1000, 3), (1000, 900)] {
            let hash = hash(fields, expiring);
            for now in [0, 1, 2, 700, 1000].map(UnixMillis) {
                let (view, mut left) = (HashView::new(&hash, Some(now)), hash.clone());
                left.take_expired(now);
                let all = |pairs: &mut dyn Iterator<Item = (Item<'_>, Item<'_>)>| {
                    pairs.map(|(field, value)| (field.to_vec(), value.to_vec())).collect()
                };
                let want: BTreeMap<Vec<u8>, Vec<u8>> = all(&mut left.iter());
                assert_eq!(all(&mut view.iter()), want);
                assert_eq!((view.len(), view.is_empty()), (want.len(), want.is_empty()));
                let (mut scanned, mut cursor) = (BTreeMap::new(), 0);
                loop {
                    cursor = view.scan(cursor, &mut |field, value| {
                        scanned.insert(field.to_vec(), value.to_vec());
                    });
                    if cursor == 0 {
                        break;
                    }
                }
                assert_eq!(scanned, want);
                for field in (0..fields).map(|field| format!("f{field}").into_bytes()) {
                    assert_eq!(view.get(&field).map(Item::to_vec), want.get(&field).cloned());
                    assert_eq!(view.contains(&field), want.contains_key(&field));
                    assert_eq!(view.field_expiry(&field), left.field_expiry(&field));
                }
                for random in 0..50 {
                    let samples = view.random(random).map(|(field, _)| field.to_vec());
                    assert_eq!(samples.is_none(), want.is_empty());
                    assert!(samples.is_none_or(|field| want.contains_key(&field)));
                }
            }
        }
    }

    #[test]
    fn nothing_is_hidden_without_a_cutoff() {
        let hash = hash(10, 10);
        assert_eq!(HashView::new(&hash, None).iter().count(), 10);
    }
}
