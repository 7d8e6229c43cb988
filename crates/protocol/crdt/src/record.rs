//! The metadata of one key or member.
//!
//! A record is kept in its encoded form, which is compact and goes into notes unchanged.

use std::cmp::Ordering;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use crate::clock::{RegionId, Timestamp, Vector, Version};
use crate::element::{Element, Precedence};
use crate::name::{KeyName, Kind, Name};
use crate::short::Short;
use crate::{Error, encode};

/// Room for the usual record, besides its names.
const BODY_CAPACITY: usize = 112;
/// Timestamps have at most this many bits, which leaves room for a region.
pub(crate) const TIMESTAMP_BITS: u32 = 61;

/// Stands for the records of a collection that one write has stored, so that `RENAME` takes constant
/// time. Each member without a record was assigned by that write.
///
/// **Invariant:** the key's other records last at least as long.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) struct Fill {
    pub(crate) version: Version,
    /// The number of members at the time, or a lower bound if there were many.
    pub(crate) len: usize,
}

impl Fill {
    /// The record that a member would have.
    pub(crate) fn element(self) -> Element {
        let mut element = Element::default();
        element.assign(self.version, Precedence::Latest, Vec::new());
        // The deletion that came with the write accounts for the removal.
        element.removed_at = Timestamp(0);
        element
    }
}

/// The metadata of a key itself. `SET` changes all three parts, so they share a record.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Head {
    /// Set if the key was given a whole collection. This field is first, so that it is cheap to decode.
    pub(crate) fill: Option<Fill>,
    /// Each region's last deletion of the whole key.
    pub(crate) cleared: Vector,
    pub(crate) string: Element,
    pub(crate) expiry: Element,
    /// Each region's last deletion that was not tentative.
    #[serde(skip)]
    pub(crate) definite: Vector,
    /// Set if the key had neither a value nor a record before this region's write at that time.
    #[serde(skip)]
    pub(crate) created_at: Option<Timestamp>,
    /// When a client deleted the key, if it has been written since. `definite` cannot tell that from a
    /// `SET`. Each node sets this by itself, in [`SlotState::insert`](crate::SlotState).
    #[serde(skip)]
    pub(crate) deleted_at: Option<Timestamp>,
}

/// The fields that a head or an element does not encode. It follows them unless it is empty, and older
/// versions ignore it.
#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Trailer {
    mark: Option<Box<Vector>>,
    /// Unless all deletions were definite.
    definite: Option<Vector>,
    created_at: Option<Timestamp>,
    /// It follows the others unless it is `None`, since older records end without it.
    #[serde(skip)]
    deleted_at: Option<Timestamp>,
}

/// Decodes what follows a record's address.
fn decode_body<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<(Vector, T, Trailer), Error> {
    let ((changed, body), rest) = postcard::take_from_bytes(bytes)?;
    if rest.is_empty() {
        return Ok((changed, body, Trailer::default()));
    }
    let (mut trailer, rest) = postcard::take_from_bytes::<Trailer>(rest)?;
    if !rest.is_empty() {
        trailer.deleted_at = Some(postcard::from_bytes(rest)?);
    }
    Ok((changed, body, trailer))
}

impl Head {
    /// Each region's last change of any part.
    pub(crate) fn changed(&self) -> Vector {
        let mut changed = self.cleared;
        changed.merge(&self.string.changed);
        changed.merge(&self.expiry.changed);
        changed
    }

    /// Records a definite deletion of the whole key.
    pub(crate) fn clear(&mut self, version: Version) {
        self.cleared.insert(version);
        self.definite.insert(version);
    }

    /// Whether the head has neither a value, a TTL nor the mark of a tentative deletion.
    pub(crate) fn is_bare(&self) -> bool {
        self.fill.is_none()
            && !self.string.exists()
            && !self.expiry.exists()
            && self.expiry.mark.is_none()
    }

    /// When a client last deleted the key, whether or not it has been written since.
    pub(crate) fn last_deletion(&self) -> Option<Timestamp> {
        let is_deleted = !self.definite.is_empty() && self.is_bare();
        is_deleted.then(|| self.definite.latest()).or(self.deleted_at)
    }

    pub(crate) fn collect(&mut self, stable: Timestamp) {
        self.deleted_at.take_if(|at| *at <= stable);
        self.cleared.collect(stable);
        self.definite.collect(stable);
        self.created_at.take_if(|at| *at <= stable);
        self.fill.take_if(|fill| fill.version.time <= stable);
        self.string.collect(Kind::String, stable);
        self.string.strip();
        self.expiry.collect(Kind::Expiry, stable);
        self.expiry.strip();
    }
}

/// A database, a key, and a field or member unless the record is the key's head.
type Address<'a> = (u16, &'a Bytes, Option<(Kind, &'a Bytes)>);

/// An encoded address and a body. That is [`Short`], or has the versions of the last changes, a [`Head`]
/// or an [`Element`], and a trailer.
///
/// Records compare by address. Those of one key are adjacent, with the head first.
#[derive(Debug, Clone)]
pub struct Record {
    /// Of the key. It decides most comparisons without a cache miss.
    hash: u32,
    address_len: u32,
    bytes: Arc<[u8]>,
}

/// The hash by which a key's records are sorted.
pub(crate) fn key_hash(name: &[u8]) -> u32 {
    xxh3_64(name) as u32
}

/// Appends a body in the long form.
fn encode_body(changed: Vector, body: &impl Serialize, trailer: &Trailer, out: &mut Vec<u8>) {
    encode(&(changed, body), out);
    if *trailer != Trailer::default() {
        encode(trailer, out);
    }
    if let Some(at) = &trailer.deleted_at {
        encode(at, out);
    }
}

fn encode_head(mut head: Head, out: &mut Vec<u8>) {
    let trailer = Trailer {
        mark: head.expiry.mark.take(),
        definite: (head.definite != head.cleared).then_some(head.definite),
        created_at: head.created_at,
        deleted_at: head.deleted_at,
    };
    encode_body(head.changed(), &head, &trailer, out);
}

fn encode_member(mut element: Element, out: &mut Vec<u8>) {
    let changed = std::mem::take(&mut element.changed);
    let trailer = Trailer { mark: element.mark.take(), ..Trailer::default() };
    encode_body(changed, &element, &trailer, out);
}

impl Record {
    fn new(key: &KeyName, name: Option<&Name>, append_body: impl FnOnce(&mut Vec<u8>)) -> Record {
        let member = name.map(|name| (name.kind, Bytes::new(&name.member)));
        let names_len = key.name.len() + name.map_or(0, |name| name.member.len());
        let mut bytes = Vec::with_capacity(names_len + BODY_CAPACITY);
        let address: Address<'_> = (key.db, Bytes::new(&key.name), member);
        encode(&address, &mut bytes);
        let address_len = bytes.len() as u32;
        append_body(&mut bytes);
        Record { hash: key_hash(&key.name), address_len, bytes: bytes.into() }
    }

    /// A record with only an address. Inserting it removes the record there.
    pub(crate) fn vacant(key: &KeyName, name: Option<&Name>) -> Record {
        Record::new(key, name, |_| {})
    }

    pub(crate) fn of_head(key: &KeyName, mut head: Head) -> Record {
        head.string.strip();
        head.expiry.strip();
        Record::new(key, None, |out| match Short::of_head(&head) {
            Some(short) => out.extend_from_slice(&short.encode()),
            None if head.changed().is_empty() => {}
            None => encode_head(head, out),
        })
    }

    /// See [`Short::of_set`].
    pub(crate) fn of_set(key: &KeyName, version: Version) -> Record {
        Record::new(key, None, |out| out.extend_from_slice(&Short::of_set(version).encode()))
    }

    pub(crate) fn of_member(key: &KeyName, name: &Name, mut element: Element) -> Record {
        if name.kind != Kind::Patch {
            element.strip();
        }
        Record::new(key, Some(name), |out| match Short::of_member(&element) {
            Some(short) => out.extend_from_slice(&short.encode()),
            None if element.changed.is_empty() => {}
            None => encode_member(element, out),
        })
    }

    /// Checks the bytes completely, so that the accessors cannot fail.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Record, Error> {
        let ((_, key, member), body) = postcard::take_from_bytes::<Address<'_>>(bytes)?;
        let is_valid = match member {
            _ if body.is_empty() => true,
            _ if Short::decode(body).is_some() => {
                member.is_none_or(|(kind, _)| kind > Kind::String)
            }
            None => {
                let (_, head, _) = decode_body::<Head>(body)?;
                head.string.has_valid_runs(Kind::String) && head.expiry.runs.is_empty()
            }
            Some((kind, _)) => {
                let (_, element, trailer) = decode_body::<Element>(body)?;
                kind > Kind::String
                    && element.has_valid_runs(kind)
                    && (kind.is_expiry() || trailer.mark.is_none())
            }
        };
        let address_len = (bytes.len() - body.len()) as u32;
        let record = Record { hash: key_hash(key), address_len, bytes: bytes.into() };
        if !is_valid || record.changed().latest().0 >> TIMESTAMP_BITS != 0 {
            return Err(Error::Damaged("invalid record".to_owned()));
        }
        Ok(record)
    }

    /// The encoded form, whose body may be short.
    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub(crate) fn hash(&self) -> u32 {
        self.hash
    }

    fn short(&self) -> Option<Short> {
        Short::decode(&self.bytes[self.address_len as usize..])
    }

    /// Whether this is a head that has nothing left from before a write that has replaced its key.
    pub(crate) fn replaces_key(&self) -> bool {
        self.short().is_some_and(Short::replaces_key)
    }

    /// Whether all of the record is one assignment, as most are. That takes no decoding.
    pub(crate) fn is_plain_assignment(&self) -> bool {
        self.short().is_some_and(Short::assigns)
    }

    pub(crate) fn is_head(&self) -> bool {
        self.address().2.is_none()
    }

    /// See [`Short::is_superseded_by`].
    pub(crate) fn is_superseded_by(&self, region: RegionId) -> bool {
        self.short().is_some_and(|short| short.is_superseded_by(region))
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

    /// Like [`Record::body`], for all of it.
    fn whole_body<T: Default + for<'a> Deserialize<'a>>(&self) -> (Vector, T, Trailer) {
        decode_body(&self.bytes[self.address_len as usize..]).unwrap_or_default()
    }

    pub(crate) fn key(&self) -> KeyName {
        let (db, name, _) = self.address();
        KeyName { db, name: name.to_vec() }
    }

    pub(crate) fn has_same_key(&self, other: &Record) -> bool {
        let key = |(db, name, _)| (db, name);
        self.hash == other.hash && key(self.address()) == key(other.address())
    }

    pub(crate) fn changed(&self) -> Vector {
        self.short().map_or_else(|| self.body(), Short::changed)
    }

    /// The versions, and the number of elements that the record stands for.
    pub(crate) fn summary(&self) -> (Vector, usize) {
        if self.short().is_some() || self.address().2.is_some() {
            return (self.changed(), 1);
        }
        let (changed, fill): (Vector, Option<Fill>) = self.body();
        (changed, fill.map_or(1, |fill| fill.len.min(u32::MAX as usize)))
    }

    pub(crate) fn head(&self) -> Head {
        if let Some(short) = self.short() {
            return short.head();
        }
        let (_, mut head, trailer) = self.whole_body::<Head>();
        head.expiry.mark = trailer.mark;
        head.definite = trailer.definite.unwrap_or(head.cleared);
        head.created_at = trailer.created_at;
        head.deleted_at = trailer.deleted_at;
        head
    }

    /// The contents, unless this is a head.
    pub(crate) fn member(&self) -> Option<(Name, Element)> {
        let (_, _, member) = self.address();
        let (kind, member) = member?;
        if let Some(short) = self.short() {
            return Some((Name::new(kind, member), short.member()));
        }
        let (changed, element, trailer) = self.whole_body::<Element>();
        Some((Name::new(kind, member), Element { changed, mark: trailer.mark, ..element }))
    }

    pub(crate) fn collected(&self, stable: Timestamp) -> Record {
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
    /// Writes the long form, which all versions read.
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Some(short) = self.short() else { return serializer.serialize_bytes(&self.bytes) };
        let mut bytes = self.address_bytes().to_vec();
        match self.address() {
            (_, _, None) => encode_head(short.head(), &mut bytes),
            (_, _, Some(_)) => encode_member(short.member(), &mut bytes),
        }
        serializer.serialize_bytes(&bytes)
    }
}

impl<'de> Deserialize<'de> for Record {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Record, D::Error> {
        Record::decode(<&[u8]>::deserialize(deserializer)?).map_err(serde::de::Error::custom)
    }
}
