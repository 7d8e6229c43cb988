//! Checksums of a snapshot, and their comparison.
//!
//! Each key goes into the checksum of its slot, and into that of a *bucket*, which the hash of its
//! whole name selects. Buckets narrow a difference down to a few keys even if all keys share a slot.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use slotward_commands::{Digest, DigestScope, digest_content, digest_table};
use slotward_keyspace::{DbIndex, EntryRef, Frozen, LargeEntry, Value};
use slotward_regions::Position;
use slotward_topology::SlotRanges;
use slotward_types::{Slot, UnixMillis, slot_of};
use xxhash_rust::xxh3::{xxh3_128, xxh3_128_with_seed};

use crate::Mark;

const BUCKETS: u128 = 1 << 14;
/// The number of keys that one mark should list.
const LISTED_KEYS: u64 = 50_000;
/// The number at which a node stops listing, because the buckets have grown since they were chosen.
const LISTED_KEYS_MAX: usize = 200_000;
/// Longer names are truncated in a listing.
const NAME_BYTES_MAX: usize = 256;

/// The checksum of a set of keys, which does not depend on their order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Checksum {
    /// The number of keys.
    pub keys: u64,
    hash: u128,
}

impl Checksum {
    fn add(&mut self, key: &KeyDigest) {
        self.keys += 1;
        self.hash ^= key.hash;
    }
}

/// A key, reduced to what a comparison needs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyDigest {
    /// The hash of the database and the name.
    id: u128,
    /// The hash of `id`, `value` and `expires_at_ms`.
    hash: u128,
    value: [u8; 20],
    expires_at_ms: Option<i64>,
    slot: Slot,
    db: u16,
    /// Set if the key is listed.
    name: Option<Vec<u8>>,
}

impl KeyDigest {
    /// Returns `None` for a key that has expired at the mark's cutoff.
    pub fn of_entry(
        mark: &Mark,
        scope: DigestScope,
        db: DbIndex,
        entry: &EntryRef<'_>,
    ) -> Option<KeyDigest> {
        let cutoff = UnixMillis(mark.cutoff_ms);
        if entry.value.as_expiring().is_some_and(|members| members.is_fully_expired(cutoff)) {
            return None;
        }
        let alive = entry.value.without_expired(cutoff);
        let value = digest_content(alive.as_ref().map_or(entry.value, Value::as_ref), scope);
        KeyDigest::new(mark, db, entry.key, value, entry.expires_at)
    }

    /// Gives the same result as [`KeyDigest::of_entry`], since a value may be large on one node only.
    pub fn of_large_entry(mark: &Mark, scope: DigestScope, entry: LargeEntry) -> Option<KeyDigest> {
        let LargeEntry { db, key, value, expires_at, .. } = entry;
        match value {
            Frozen::Table(table) => {
                let value = digest_table(table, UnixMillis(mark.cutoff_ms))?;
                KeyDigest::new(mark, db, &key, value, expires_at)
            }
            Frozen::Lent(value) => KeyDigest::of_entry(
                mark,
                scope,
                db,
                &EntryRef { key: &key, value: value.get(), expires_at },
            ),
        }
    }

    fn new(
        mark: &Mark,
        db: DbIndex,
        name: &[u8],
        value: Digest,
        expires_at: Option<UnixMillis>,
    ) -> Option<KeyDigest> {
        let expires_at_ms = expires_at.map(|at| at.0);
        if expires_at_ms.is_some_and(|at| at < mark.cutoff_ms) {
            return None;
        }
        let id = xxh3_128_with_seed(name, db.0.into());
        let value = value.to_bytes();
        let expiry = expires_at_ms.unwrap_or(0).to_le_bytes();
        let is_listed = mark.listed.contains(&bucket_of(id));
        Some(KeyDigest {
            id,
            hash: xxh3_128(&[&id.to_le_bytes()[..], &value, &expiry].concat()),
            value,
            expires_at_ms,
            slot: slot_of(name),
            db: db.0,
            name: is_listed.then(|| name[..name.len().min(NAME_BYTES_MAX)].to_vec()),
        })
    }

    fn difference(&self, kind: DifferenceKind) -> Difference {
        Difference {
            slot: self.slot,
            db: self.db,
            name: self.name.clone().unwrap_or_default(),
            kind,
        }
    }
}

fn bucket_of(id: u128) -> u16 {
    (id % BUCKETS) as u16
}

/// How a copy differs from the original.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum DifferenceKind {
    /// Only the original has the key.
    Missing,
    /// Only the copy has it.
    Extra,
    /// The type, the contents or the TTL of a member differ.
    Value,
    /// Only the key's TTL differs.
    Ttl,
}

/// A key that differs.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Difference {
    /// The key's slot.
    pub slot: Slot,
    /// Its database.
    pub db: u16,
    /// Up to 256 bytes of its name.
    pub name: Vec<u8>,
    /// How it differs.
    pub kind: DifferenceKind,
}

/// One node's data at a mark.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Summary {
    /// The slots that the snapshot covers.
    pub slots: SlotRanges,
    /// The slots' positions, if there is a second region.
    positions: BTreeMap<Slot, Position>,
    by_slot: BTreeMap<Slot, Checksum>,
    by_bucket: BTreeMap<u16, Checksum>,
    listed: BTreeMap<u128, KeyDigest>,
}

impl Summary {
    /// A summary without keys.
    pub fn new(slots: SlotRanges, positions: BTreeMap<Slot, Position>) -> Summary {
        Summary { slots, positions, ..Summary::default() }
    }

    /// Adds a key. Each must be added once.
    pub fn add(&mut self, key: KeyDigest) {
        self.by_slot.entry(key.slot).or_default().add(&key);
        self.by_bucket.entry(bucket_of(key.id)).or_default().add(&key);
        if key.name.is_some() && self.listed.len() < LISTED_KEYS_MAX {
            self.listed.insert(key.id, key);
        }
    }

    /// The checksum of a slot.
    pub fn slot(&self, slot: Slot) -> Checksum {
        self.by_slot.get(&slot).copied().unwrap_or_default()
    }

    /// The slots in which both snapshots follow the same writes.
    ///
    /// A replica has applied everything before the mark. A follower region has not if a slot is
    /// stopped or being copied, so there the positions must be equal too.
    pub fn comparable_slots(&self, copy: &Summary, crosses_regions: bool) -> SlotRanges {
        let has_same_position = |slot: &Slot| {
            self.positions.get(slot).is_some_and(|own| copy.positions.get(slot) == Some(own))
        };
        let common = self.slots.intersection(&copy.slots);
        common.slots().filter(|slot| !crosses_regions || has_same_position(slot)).collect()
    }

    /// Differing buckets, as many as one mark should list, and whether those are all. Both
    /// summaries must cover the same slots.
    pub fn buckets_to_list(&self, copy: &Summary) -> (BTreeSet<u16>, bool) {
        let mut buckets = BTreeSet::new();
        let mut keys = 0;
        for bucket in 0..BUCKETS as u16 {
            let own = self.by_bucket.get(&bucket).copied().unwrap_or_default();
            let other = copy.by_bucket.get(&bucket).copied().unwrap_or_default();
            if own == other {
                continue;
            }
            if keys >= LISTED_KEYS {
                return (buckets, false);
            }
            keys += own.keys.max(other.keys);
            buckets.insert(bucket);
        }
        (buckets, true)
    }

    /// The listed keys that differ. Both summaries must cover the same slots. `None` if a listing is
    /// incomplete, which would make keys look missing.
    pub fn differences(&self, copy: &Summary) -> Option<Vec<Difference>> {
        if self.listed.len().max(copy.listed.len()) >= LISTED_KEYS_MAX {
            return None;
        }
        let mut found = Vec::new();
        for (id, own) in &self.listed {
            let kind = match copy.listed.get(id) {
                None => DifferenceKind::Missing,
                Some(other) if other.value != own.value => DifferenceKind::Value,
                Some(other) if other.expires_at_ms != own.expires_at_ms => DifferenceKind::Ttl,
                Some(_) => continue,
            };
            found.push(own.difference(kind));
        }
        let extra = copy.listed.values().filter(|key| !self.listed.contains_key(&key.id));
        found.extend(extra.map(|key| key.difference(DifferenceKind::Extra)));
        found.sort();
        Some(found)
    }
}
