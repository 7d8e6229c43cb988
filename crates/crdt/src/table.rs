//! The records of a slot's recent changes, by address and by version.
//!
//! A record is kept in its encoded form, which is compact and goes into notes unchanged.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use crate::clock::{RegionId, Timestamp, Vector, Version};
use crate::element::Element;
use crate::store::{KeyName, Kind, Name};
use crate::{Error, encode};

/// Estimates of what the trees and the allocator add: per table, per record and per version.
const TABLE_BYTES: usize = 768;
const RECORD_BYTES: usize = 64;
const VERSION_BYTES: usize = 64;
/// Room for the usual record, besides its names.
const BODY_CAPACITY: usize = 112;
/// In the index, the region takes the bits above a timestamp.
const REGION_SHIFT: u32 = 61;

/// The metadata of a key itself. `SET` changes all three parts, so they share a record.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Head {
    /// Each region's last deletion of the whole key.
    pub(crate) cleared: Vector,
    pub(crate) string: Element,
    pub(crate) expiry: Element,
}

impl Head {
    pub(crate) fn collect(&mut self, stable: Timestamp) {
        self.cleared.collect(stable);
        self.string.collect(Kind::String, stable);
        self.string.strip();
        self.expiry.collect(Kind::Expiry, stable);
        self.expiry.strip();
    }
}

/// A database, a key, and a field or member unless the record is the key's head.
type Address<'a> = (u16, &'a Bytes, Option<(Kind, &'a Bytes)>);

/// An encoded address, the versions of the last changes, and a [`Head`] or an [`Element`].
///
/// Records compare by address. Those of one key are adjacent, with the head first.
#[derive(Debug, Clone)]
pub struct Record {
    /// Of the key. It decides most comparisons without a cache miss.
    hash: u32,
    address_len: u32,
    bytes: Arc<[u8]>,
}

impl Record {
    fn new(key: &KeyName, name: Option<&Name>, changed: Vector, body: &impl Serialize) -> Record {
        let member = name.map(|name| (name.kind, Bytes::new(&name.member)));
        let names_len = key.name.len() + name.map_or(0, |name| name.member.len());
        let mut bytes = Vec::with_capacity(names_len + BODY_CAPACITY);
        let address: Address<'_> = (key.db, Bytes::new(&key.name), member);
        encode(&address, &mut bytes);
        let address_len = bytes.len() as u32;
        if !changed.is_empty() {
            encode(&(changed, body), &mut bytes);
        }
        Record { hash: xxh3_64(&key.name) as u32, address_len, bytes: bytes.into() }
    }

    /// A record with only an address. Inserting it removes the record there.
    pub(crate) fn vacant(key: &KeyName, name: Option<&Name>) -> Record {
        Record::new(key, name, Vector::default(), &())
    }

    pub(crate) fn of_head(key: &KeyName, mut head: Head) -> Record {
        head.string.strip();
        head.expiry.strip();
        let mut changed = head.cleared;
        changed.merge(&head.string.changed);
        changed.merge(&head.expiry.changed);
        Record::new(key, None, changed, &head)
    }

    pub(crate) fn of_member(key: &KeyName, name: &Name, mut element: Element) -> Record {
        element.strip();
        let changed = std::mem::take(&mut element.changed);
        Record::new(key, Some(name), changed, &element)
    }

    /// Checks the bytes completely, so that the accessors cannot fail.
    fn decode(bytes: &[u8]) -> Result<Record, Error> {
        let ((_, key, member), body) = postcard::take_from_bytes::<Address<'_>>(bytes)?;
        let is_valid = match member {
            _ if body.is_empty() => true,
            None => {
                let (_, head) = postcard::from_bytes::<(Vector, Head)>(body)?;
                head.string.has_valid_runs(Kind::String) && head.expiry.runs.is_empty()
            }
            Some((kind, _)) => {
                let (_, element) = postcard::from_bytes::<(Vector, Element)>(body)?;
                kind > Kind::String && element.has_valid_runs(kind)
            }
        };
        let address_len = (bytes.len() - body.len()) as u32;
        let record = Record { hash: xxh3_64(key) as u32, address_len, bytes: bytes.into() };
        if !is_valid || record.changed().latest().0 >> REGION_SHIFT != 0 {
            return Err(Error::Damaged("invalid record".to_owned()));
        }
        Ok(record)
    }

    pub(crate) fn len(&self) -> usize {
        self.bytes.len()
    }

    fn address_bytes(&self) -> &[u8] {
        &self.bytes[..self.address_len as usize]
    }

    fn address(&self) -> Address<'_> {
        postcard::from_bytes(self.address_bytes()).expect("the record was checked")
    }

    /// Decodes the start of what follows the address. A vacant record has nothing there.
    fn body<T: Default + for<'a> Deserialize<'a>>(&self) -> T {
        postcard::from_bytes(&self.bytes[self.address_len as usize..]).unwrap_or_default()
    }

    pub(crate) fn key(&self) -> KeyName {
        let (db, name, _) = self.address();
        KeyName { db, name: name.to_vec() }
    }

    pub(crate) fn has_same_key(&self, other: &Record) -> bool {
        let key = |(db, name, _)| (db, name);
        self.hash == other.hash && key(self.address()) == key(other.address())
    }

    fn changed(&self) -> Vector {
        self.body()
    }

    fn head(&self) -> Head {
        let (_, head): (Vector, Head) = self.body();
        head
    }

    /// The contents, unless this is a head.
    pub(crate) fn member(&self) -> Option<(Name, Element)> {
        let (_, _, member) = self.address();
        let (kind, member) = member?;
        let (changed, element): (Vector, Element) = self.body();
        Some((Name::new(kind, member), Element { changed, ..element }))
    }

    fn collected(&self, stable: Timestamp) -> Record {
        if let Some((name, mut element)) = self.member() {
            element.collect(name.kind, stable);
            return Record::of_member(&self.key(), &name, element);
        }
        let mut head = self.head();
        head.collect(stable);
        Record::of_head(&self.key(), head)
    }
}

impl Ord for Record {
    fn cmp(&self, other: &Record) -> Ordering {
        self.hash.cmp(&other.hash).then_with(|| self.address_bytes().cmp(other.address_bytes()))
    }
}

impl PartialOrd for Record {
    fn partial_cmp(&self, other: &Record) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Record {
    fn eq(&self, other: &Record) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Record {}

impl Serialize for Record {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.bytes)
    }
}

impl<'de> Deserialize<'de> for Record {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Record, D::Error> {
        Record::decode(<&[u8]>::deserialize(deserializer)?).map_err(serde::de::Error::custom)
    }
}

/// A version's place in the index: by region, then by time.
fn rank(Version { time, region }: Version) -> u64 {
    (region.index() as u64) << REGION_SHIFT | time.0.min((1 << REGION_SHIFT) - 1)
}

/// A slot's records.
#[derive(Debug, Clone, Default)]
pub(crate) struct Table {
    records: BTreeSet<Record>,
    /// Each record under the [`rank`] of each of its versions. `None` is only a search bound.
    index: BTreeSet<(u64, Option<Record>)>,
    bytes: usize,
}

pub(crate) static EMPTY: Table =
    Table { records: BTreeSet::new(), index: BTreeSet::new(), bytes: 0 };

impl Table {
    pub(crate) fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    /// An estimate of the memory in use.
    pub(crate) fn bytes(&self) -> usize {
        if self.is_empty() { 0 } else { TABLE_BYTES + self.bytes }
    }

    pub(crate) fn records(&self) -> impl Iterator<Item = &Record> {
        self.records.iter()
    }

    /// A key's head, and its recently changed fields and members.
    pub(crate) fn key(
        &self,
        key: &KeyName,
    ) -> (Head, impl Iterator<Item = (Name, Element)> + use<'_>) {
        let start = Record::vacant(key, None);
        let mut records = self.records.range(&start..).peekable();
        let head = records.next_if_eq(&&start).map(Record::head).unwrap_or_default();
        let members = records.take_while(move |record| record.has_same_key(&start));
        (head, members.filter_map(Record::member))
    }

    pub(crate) fn member(&self, key: &KeyName, name: &Name) -> Element {
        let record = self.records.get(&Record::vacant(key, Some(name)));
        record.and_then(Record::member).map(|(_, element)| element).unwrap_or_default()
    }

    /// Replaces the record at the same address.
    pub(crate) fn insert(&mut self, record: Record) {
        let changed = record.changed();
        if changed.is_empty() {
            return self.remove(&record);
        }
        if let Some(old) = self.records.replace(record.clone()) {
            self.unindex(&old);
        }
        self.bytes += RECORD_BYTES + record.len();
        for version in changed.versions() {
            self.index.insert((rank(version), Some(record.clone())));
            self.bytes += VERSION_BYTES;
        }
    }

    fn remove(&mut self, record: &Record) {
        if let Some(old) = self.records.take(record) {
            self.unindex(&old);
        }
    }

    fn unindex(&mut self, record: &Record) {
        self.bytes -= RECORD_BYTES + record.len();
        for version in record.changed().versions() {
            self.index.remove(&(rank(version), Some(record.clone())));
            self.bytes -= VERSION_BYTES;
        }
    }

    /// The records that a region last changed after `from`, and up to `to`.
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

    /// The records with changes that `since` does not cover, by address.
    pub(crate) fn changed_since(&self, since: &Vector, vector: &Vector) -> Vec<&Record> {
        let mut records = Vec::new();
        for last in vector.versions().filter(|last| !since.covers(*last)) {
            records.extend(self.between(last.region, since[last.region], last.time));
        }
        records.sort_unstable();
        records.dedup();
        records
    }

    /// Up to `limit` records with stable metadata.
    pub(crate) fn garbage(&self, vector: &Vector, stable: Timestamp, limit: usize) -> Vec<Record> {
        let regions = vector.versions().map(|version| version.region);
        let records = regions.flat_map(|region| self.between(region, Timestamp(0), stable));
        records.take(limit).cloned().collect()
    }

    /// Drops the stable part of a record.
    pub(crate) fn collect(&mut self, record: &Record, stable: Timestamp) {
        if record.changed().latest() <= stable {
            self.remove(record);
        } else {
            self.insert(record.collected(stable));
        }
    }
}
