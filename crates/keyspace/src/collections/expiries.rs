//! Expiry times of hash fields, and of the members of sets and sorted sets.

use std::collections::{BTreeMap, BTreeSet};

use slotward_types::{Defrag, Relocate, UnixMillis};

use crate::entry::round_up;

/// Expiry times of the fields that have a TTL.
#[derive(Debug, Clone)]
pub enum Expiries {
    /// Packed entries of expiry time, name length and name, earliest first.
    Packed(Box<[u8]>),
    /// The indexed encoding, for many fields or long names.
    Indexed(Box<ExpiryMaps>),
}

/// Expiry times indexed by field and by time.
#[derive(Debug, Clone, Default)]
pub struct ExpiryMaps {
    by_field: BTreeMap<Box<[u8]>, i64>,
    by_time: BTreeSet<(i64, Box<[u8]>)>,
    /// Total size of the field names in both maps.
    name_bytes: usize,
}

/// Maximum size of the packed encoding, which is searched linearly.
const PACKED_BYTES_MAX: usize = 1024;
/// Approximate overhead per field across both maps: two fat pointers, two timestamps and unused
/// node capacity.
const ENTRY_BYTES: usize = 2 * (size_of::<(i64, Box<[u8]>)>() * 3 / 2);

/// An expiry time and its field name.
type ExpiryEntry<'a> = (i64, &'a [u8]);

/// Splits the first entry off the packed encoding.
fn split_entry(packed: &[u8]) -> Option<(ExpiryEntry<'_>, &[u8])> {
    let (at, rest) = packed.split_first_chunk()?;
    let (len, rest) = rest.split_first()?;
    let (field, rest) = rest.split_at(usize::from(*len));
    Some(((i64::from_le_bytes(*at), field), rest))
}

fn packed_entries(mut packed: &[u8]) -> impl Iterator<Item = ExpiryEntry<'_>> {
    std::iter::from_fn(move || {
        let (first, rest) = split_entry(packed)?;
        packed = rest;
        Some(first)
    })
}

fn entry_size(field: &[u8]) -> usize {
    size_of::<i64>() + 1 + field.len()
}

impl Default for Expiries {
    fn default() -> Self {
        Expiries::Packed(Box::default())
    }
}

impl ExpiryMaps {
    fn set(&mut self, field: &[u8], at: i64) {
        self.remove(field);
        self.by_field.insert(field.into(), at);
        self.by_time.insert((at, field.into()));
        self.name_bytes += 2 * field.len();
    }

    fn remove(&mut self, field: &[u8]) {
        if let Some((field, at)) = self.by_field.remove_entry(field) {
            self.name_bytes -= 2 * field.len();
            let existed = self.by_time.remove(&(at, field));
            assert!(existed, "both maps have the same fields");
        }
    }
}

impl Expiries {
    pub(crate) fn len(&self) -> usize {
        match self {
            Expiries::Packed(packed) => packed_entries(packed).count(),
            Expiries::Indexed(maps) => maps.by_field.len(),
        }
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        match self {
            Expiries::Packed(packed) => round_up(packed.len()),
            Expiries::Indexed(maps) => {
                size_of::<ExpiryMaps>() + maps.name_bytes + maps.by_field.len() * ENTRY_BYTES
            }
        }
    }

    pub(crate) fn get(&self, field: &[u8]) -> Option<UnixMillis> {
        let at = match self {
            Expiries::Packed(packed) => {
                packed_entries(packed).find(|(_, other)| *other == field)?.0
            }
            Expiries::Indexed(maps) => *maps.by_field.get(field)?,
        };
        Some(UnixMillis(at))
    }

    /// Returns a copy keyed by field.
    pub(crate) fn by_field(&self) -> BTreeMap<Box<[u8]>, i64> {
        match self {
            Expiries::Packed(packed) => {
                packed_entries(packed).map(|(at, field)| (field.into(), at)).collect()
            }
            Expiries::Indexed(maps) => maps.by_field.clone(),
        }
    }

    /// The earliest expiry time.
    pub(crate) fn earliest(&self) -> Option<UnixMillis> {
        let earliest = match self {
            Expiries::Packed(packed) => split_entry(packed).map(|((at, _), _)| at),
            Expiries::Indexed(maps) => maps.by_time.first().map(|(at, _)| *at),
        };
        earliest.map(UnixMillis)
    }

    /// The latest expiry time.
    pub(crate) fn latest(&self) -> Option<UnixMillis> {
        let latest = match self {
            Expiries::Packed(packed) => packed_entries(packed).last().map(|(at, _)| at),
            Expiries::Indexed(maps) => maps.by_time.last().map(|(at, _)| *at),
        };
        latest.map(UnixMillis)
    }

    pub(crate) fn set(&mut self, field: &[u8], at: UnixMillis) {
        self.remove(field);
        let Expiries::Packed(packed) = self else {
            return self.maps().set(field, at.0);
        };
        let Some(len) = u8::try_from(field.len())
            .ok()
            .filter(|_| packed.len() + entry_size(field) <= PACKED_BYTES_MAX)
        else {
            return self.maps().set(field, at.0);
        };
        let before = packed_entries(packed).take_while(|other| *other < (at.0, field));
        let start: usize = before.map(|(_, other)| entry_size(other)).sum();
        let (earlier, later) = packed.split_at(start);
        *packed = [earlier, &at.0.to_le_bytes(), &[len], field, later].concat().into();
    }

    /// Converts to the indexed encoding if necessary and returns the maps.
    fn maps(&mut self) -> &mut ExpiryMaps {
        if let Expiries::Packed(packed) = self {
            let mut maps = Box::<ExpiryMaps>::default();
            packed_entries(packed).for_each(|(at, field)| maps.set(field, at));
            *self = Expiries::Indexed(maps);
        }
        match self {
            Expiries::Indexed(maps) => maps,
            Expiries::Packed(_) => unreachable!("converted above"),
        }
    }

    pub(crate) fn remove(&mut self, field: &[u8]) {
        match self {
            Expiries::Packed(packed) => {
                let before: usize = packed_entries(packed)
                    .take_while(|(_, other)| *other != field)
                    .map(|(_, f)| entry_size(f))
                    .sum();
                if before < packed.len() {
                    *packed =
                        [&packed[..before], &packed[before + entry_size(field)..]].concat().into();
                }
            }
            Expiries::Indexed(maps) => maps.remove(field),
        }
    }

    /// Returns up to `max` fields that expired before `now`, earliest first.
    pub(crate) fn expired(&self, now: UnixMillis, max: usize) -> Vec<Box<[u8]>> {
        let is_expired = |at: i64| now.0 > at;
        match self {
            Expiries::Packed(packed) => {
                let expired = packed_entries(packed).take_while(|(at, _)| is_expired(*at));
                expired.take(max).map(|(_, field)| field.into()).collect()
            }
            Expiries::Indexed(maps) => {
                let expired = maps.by_time.iter().take_while(|(at, _)| is_expired(*at));
                expired.take(max).map(|(_, field)| field.clone()).collect()
            }
        }
    }

    /// Number of fields that expired before `now`.
    pub(crate) fn expired_len(&self, now: UnixMillis) -> usize {
        let is_expired = |at: i64| now.0 > at;
        match self {
            Expiries::Packed(packed) => {
                packed_entries(packed).take_while(|(at, _)| is_expired(*at)).count()
            }
            Expiries::Indexed(maps) => {
                maps.by_time.iter().take_while(|(at, _)| is_expired(*at)).count()
            }
        }
    }

    /// Iterates over fields and their expiry times, sorted by name.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&[u8], UnixMillis)> {
        let mut entries: Vec<(&[u8], UnixMillis)> = match self {
            Expiries::Packed(packed) => {
                packed_entries(packed).map(|(at, field)| (field, UnixMillis(at))).collect()
            }
            Expiries::Indexed(maps) => {
                maps.by_field.iter().map(|(field, at)| (&**field, UnixMillis(*at))).collect()
            }
        };
        entries.sort_unstable();
        entries.into_iter()
    }

    /// Moves the copies of a field's name.
    pub(crate) fn defragment_field(&mut self, field: &[u8], defrag: &mut Defrag) {
        let Expiries::Indexed(maps) = self else { return };
        let Some((name, at)) = maps.by_field.remove_entry(field) else { return };
        let mut entry = (at, name);
        let mut timed = maps.by_time.take(&entry).expect("both maps have the same fields");
        entry.1.relocate(defrag);
        timed.1.relocate(defrag);
        maps.by_field.insert(entry.1, at);
        maps.by_time.insert(timed);
    }
}

impl Relocate for Expiries {
    fn relocate(&mut self, defrag: &mut Defrag) {
        match self {
            Expiries::Packed(packed) => packed.relocate(defrag),
            Expiries::Indexed(maps) => maps.relocate(defrag),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Both encodings give the same results after any sequence of updates.
    #[test]
    fn packed_and_indexed_encodings_agree() {
        let (mut packed, mut many) = (Expiries::default(), Expiries::default());
        many.maps();
        let mut seed = 1u64;
        for round in 0..3000 {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            let field = format!("field {}", (seed >> 33) % 20);
            let at = UnixMillis((seed >> 40) as i64 % 50 - 10);
            for expiries in [&mut packed, &mut many] {
                match round % 3 {
                    0 => expiries.remove(field.as_bytes()),
                    _ => expiries.set(field.as_bytes(), at),
                }
            }
            assert!(matches!(packed, Expiries::Packed(_)));
            assert!(packed.iter().eq(many.iter()));
            assert_eq!(packed.by_field(), many.by_field());
            for max in [2, usize::MAX] {
                assert_eq!(packed.expired(at, max), many.expired(at, max));
            }
            assert_eq!(packed.get(field.as_bytes()), many.get(field.as_bytes()));
            assert_eq!(
                (packed.len(), packed.earliest(), packed.latest()),
                (many.len(), many.earliest(), many.latest())
            );
        }
        packed.set(&[b'x'; 300], UnixMillis(1));
        many.set(&[b'x'; 300], UnixMillis(1));
        assert!(matches!(packed, Expiries::Indexed(_)) && packed.iter().eq(many.iter()));
    }
}
