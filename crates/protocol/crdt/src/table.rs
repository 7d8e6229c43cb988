//! The records of a slot's recent changes, by address and by version.
//!
//! Most slots have a few, and cache misses dominate their cost. They are kept in one sorted array.
//! Only a slot with many, as under a hot hash tag, pays for trees.

use std::collections::BTreeSet;
use std::ops::Range;

use crate::clock::{RegionId, Timestamp, Vector, Version};
use crate::element::Element;
use crate::name::{KeyName, Name};
use crate::prune::Held;
use crate::record::{Head, Record, TIMESTAMP_BITS, key_hash};

/// The number of records from which trees are used. The simulator must reach both forms.
const ARRAY_MAX: usize = if cfg!(feature = "plants") { 4 } else { 192 };
/// An estimate of an entry in either tree.
const TREE_ENTRY_BYTES: usize = 52;

/// The memory of a record with its reference counts. Whatever is missing here counts as data, and a
/// cache would evict for it.
fn allocated_bytes(record: &Record) -> usize {
    const ALIGNMENT: usize = 16;
    let bytes = record.len() + 2 * size_of::<usize>();
    // The allocator has four size classes up to each power of two.
    bytes.next_multiple_of((bytes.next_power_of_two() / 8).max(ALIGNMENT))
}

/// A record, and the range of its versions.
#[derive(Debug, Clone)]
struct ArrayEntry {
    record: Record,
    earliest: Timestamp,
    latest: Timestamp,
}

/// A version's place in the index: by region, then by time.
fn rank(Version { time, region }: Version) -> u64 {
    (region.index() as u64) << TIMESTAMP_BITS | time.0.min((1 << TIMESTAMP_BITS) - 1)
}

/// A slot's records. Either the array or the trees are empty.
#[derive(Debug, Clone, Default)]
pub(crate) struct Table {
    array: Vec<ArrayEntry>,
    tree: BTreeSet<Record>,
    /// Each record of the tree under the [`rank`] of each of its versions. `None` is only a search
    /// bound.
    index: BTreeSet<(u64, Option<Record>)>,
    record_bytes: usize,
    /// The number of elements that the records stand for.
    pub(crate) elements: usize,
    /// The memory of the records that are [`Held::UntilStable`].
    pub(crate) deletion_bytes: usize,
    /// That of those that are [`Held::UntilConfirmed`].
    removal_bytes: usize,
}

pub(crate) static EMPTY: Table = Table {
    array: Vec::new(),
    tree: BTreeSet::new(),
    index: BTreeSet::new(),
    record_bytes: 0,
    elements: 0,
    deletion_bytes: 0,
    removal_bytes: 0,
};

impl Table {
    pub(crate) fn is_empty(&self) -> bool {
        self.array.is_empty() && self.tree.is_empty()
    }

    /// An estimate of the memory in use.
    pub(crate) fn bytes(&self) -> usize {
        if self.is_empty() {
            return 0;
        }
        let array = self.array.capacity() * size_of::<ArrayEntry>();
        let trees = (self.tree.len() + self.index.len()) * TREE_ENTRY_BYTES;
        size_of::<Table>() + array + trees + self.record_bytes
    }

    /// The share of that memory that pruning cannot free.
    pub(crate) fn held_bytes(&self, is_confirmed: bool) -> usize {
        match self.deletion_bytes + if is_confirmed { 0 } else { self.removal_bytes } {
            0 => 0,
            held => (self.bytes() as u128 * held as u128 / self.record_bytes as u128) as usize,
        }
    }

    pub(crate) fn records(&self) -> impl Iterator<Item = &Record> {
        self.array.iter().map(|entry| &entry.record).chain(&self.tree)
    }

    fn records_from(&self, start: &Record) -> impl Iterator<Item = &Record> + use<'_> {
        let skipped = self.array.partition_point(|entry| entry.record < *start);
        self.array[skipped..].iter().map(|entry| &entry.record).chain(self.tree.range(start..))
    }

    /// A key's head, and its recently changed fields and members.
    pub(crate) fn key(
        &self,
        key: &KeyName,
    ) -> (Head, impl Iterator<Item = (Name, Element)> + use<'_>) {
        let mut head = Head::default();
        let members = self.may_have(key).then(|| {
            let start = Record::vacant(key, None);
            let mut records = self.records_from(&start).peekable();
            if let Some(record) = records.next_if_eq(&&start) {
                head = record.head();
            }
            records.take_while(move |record| record.has_same_key(&start))
        });
        (head, members.into_iter().flatten().filter_map(Record::member))
    }

    /// Whether a region's `SET` changes no record of its key but this head, and keeps nothing of that.
    pub(crate) fn is_plain_set(&self, head: &Record, region: RegionId) -> bool {
        let mut records = self.records_from(head).peekable();
        let old = records.next_if_eq(&head);
        old.is_none_or(|old| old.is_superseded_by(region))
            && records.next().is_none_or(|next| !next.has_same_key(head))
    }

    /// Its record at the same address.
    pub(crate) fn get(&self, record: &Record) -> Option<&Record> {
        self.records_from(record).next().filter(|own| *own == record)
    }

    /// Whether it has this record, with the same contents.
    pub(crate) fn contains(&self, record: &Record) -> bool {
        self.get(record).is_some_and(|own| own.bytes() == record.bytes())
    }

    /// The total that a record counts toward, if pruning cannot drop it.
    fn held_bytes_mut(&mut self, record: &Record) -> Option<&mut usize> {
        Some(match Held::of(record)? {
            Held::UntilStable => &mut self.deletion_bytes,
            Held::UntilConfirmed => &mut self.removal_bytes,
        })
    }

    /// Rules out most keys without building an address to search for.
    fn may_have(&self, key: &KeyName) -> bool {
        let hash = key_hash(&key.name);
        !self.tree.is_empty()
            || self.array.binary_search_by_key(&hash, |entry| entry.record.hash()).is_ok()
    }

    pub(crate) fn member(&self, key: &KeyName, name: &Name) -> Option<Element> {
        if !self.may_have(key) {
            return None;
        }
        let wanted = Record::vacant(key, Some(name));
        let record = self.records_from(&wanted).next().filter(|record| **record == wanted)?;
        record.member().map(|(_, element)| element)
    }

    /// A key's members with a record among these names, which have one type and one length.
    pub(crate) fn members_in(&self, key: &KeyName, names: Range<Name>) -> Vec<(Name, Element)> {
        if !self.may_have(key) {
            return Vec::new();
        }
        let end = Record::vacant(key, Some(&names.end));
        let records = self.records_from(&Record::vacant(key, Some(&names.start)));
        records.take_while(|record| **record < end).filter_map(Record::member).collect()
    }

    /// Replaces the record at the same address.
    pub(crate) fn insert(&mut self, record: Record) {
        let (changed, elements) = record.summary();
        let Some(earliest) = changed.versions().map(|version| version.time).min() else {
            return self.remove(&record);
        };
        self.record_bytes += allocated_bytes(&record);
        self.elements += elements;
        if let Some(total) = self.held_bytes_mut(&record) {
            *total += allocated_bytes(&record);
        }
        if self.array.len() == ARRAY_MAX {
            for ArrayEntry { record, .. } in std::mem::take(&mut self.array) {
                self.insert_in_trees(record.changed(), record);
            }
        }
        if !self.tree.is_empty() {
            return self.insert_in_trees(changed, record);
        }
        let entry = ArrayEntry { record, earliest, latest: changed.latest() };
        match self.array.binary_search_by(|other| other.record.cmp(&entry.record)) {
            Ok(index) => {
                let old = std::mem::replace(&mut self.array[index], entry);
                self.on_removed(&old.record);
            }
            Err(index) => self.array.insert(index, entry),
        }
    }

    fn insert_in_trees(&mut self, changed: Vector, record: Record) {
        if let Some(old) = self.tree.replace(record.clone()) {
            self.on_removed(&old);
        }
        self.index.extend(changed.versions().map(|version| (rank(version), Some(record.clone()))));
    }

    fn remove(&mut self, record: &Record) {
        let old = match self.array.binary_search_by(|other| other.record.cmp(record)) {
            Ok(index) => Some(self.array.remove(index).record),
            Err(_) => self.tree.take(record),
        };
        if let Some(old) = old {
            self.on_removed(&old);
        }
    }

    /// Removes the records at these addresses, and gives back the room that they took.
    pub(crate) fn remove_all(&mut self, records: &[Record]) {
        records.iter().for_each(|record| self.remove(record));
        self.array.shrink_to_fit();
    }

    fn on_removed(&mut self, record: &Record) {
        let (changed, elements) = record.summary();
        self.record_bytes -= allocated_bytes(record);
        self.elements -= elements;
        if let Some(total) = self.held_bytes_mut(record) {
            *total -= allocated_bytes(record);
        }
        if !self.index.is_empty() {
            for version in changed.versions() {
                self.index.remove(&(rank(version), Some(record.clone())));
            }
        }
    }

    /// The records of the tree that a region last changed after `from`, and up to `to`.
    fn between(
        &self,
        region: RegionId,
        from: Timestamp,
        to: Timestamp,
    ) -> impl Iterator<Item = &Record> {
        let start = (rank(Version { time: from, region }) + 1, None);
        let end = rank(Version { time: to, region });
        let entries = self.index.range(start..).take_while(move |(rank, _)| *rank <= end);
        entries.filter_map(|(_, record)| record.as_ref())
    }

    /// The time up to which no region has changed more than `count` records of the tree after `since`.
    pub(crate) fn time_after(&self, since: &Vector, vector: &Vector, count: usize) -> Timestamp {
        let of_region = |Version { time, region }| {
            let record = self.between(region, since[region], time).nth(count)?;
            Some(record.changed()[region])
        };
        vector.versions().filter_map(of_region).min().unwrap_or(Timestamp(u64::MAX))
    }

    /// The records with changes that `since` does not cover, by address. Those that `vector` does not
    /// cover may be missing.
    pub(crate) fn changed_since(&self, since: &Vector, vector: &Vector) -> Vec<&Record> {
        let mut records = Vec::new();
        for Version { time, region } in vector.versions().filter(|last| !since.covers(*last)) {
            let from = since[region];
            let recent =
                self.array.iter().filter(|entry| entry.latest > from).map(|entry| &entry.record);
            records.extend(recent.filter(|record| record.changed()[region] > from));
            records.extend(self.between(region, from, time));
        }
        records.sort_unstable();
        records.dedup();
        records
    }

    /// Drops the stable metadata of up to `limit` records, besides those of the array that go whole.
    /// Returns the number of all.
    pub(crate) fn collect(&mut self, vector: &Vector, stable: Timestamp, limit: usize) -> usize {
        let mut count = 0;
        let mut array = std::mem::take(&mut self.array);
        for ArrayEntry { record, .. } in array.extract_if(.., |it| it.latest <= stable) {
            self.on_removed(&record);
            count += 1;
        }
        self.array = array;
        for record in self.garbage(vector, stable, limit) {
            if record.changed().latest() <= stable {
                self.remove(&record);
            } else {
                self.insert(record.collected(stable));
            }
            count += 1;
        }
        count
    }

    /// Up to `limit` records with stable metadata.
    fn garbage(&self, vector: &Vector, stable: Timestamp, limit: usize) -> Vec<Record> {
        let in_array = self.array.iter().filter(|entry| entry.earliest <= stable);
        let in_tree =
            vector.versions().flat_map(|last| self.between(last.region, Timestamp(0), stable));
        in_array.map(|entry| &entry.record).chain(in_tree).take(limit).cloned().collect()
    }
}
