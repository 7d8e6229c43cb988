//! The elements that keys consist of, and the encodings of their values.

use serde::{Deserialize, Serialize};
use slotward_types::UnixMillis;

use crate::patch::Place;

/// The value of a TTL that was removed explicitly. It is later than any expiry time.
pub(crate) const NEVER: [u8; 8] = [u8::MAX; 8];
/// Precedes each member name in the path of a JSON value. It does not occur in UTF-8.
pub const PATH_SEPARATOR: u8 = 0xff;
/// The value of a JSON object, whose members are elements of their own.
pub const JSON_OBJECT: &[u8] = b"{}";
/// The first byte of a stream's elements.
const ENTRY_TAG: u8 = b'e';
const GROUP_TAG: u8 = b'g';

/// The ID of a stream entry: its time, followed by its sequence number.
pub type EntryId = u128;

/// A key and its database.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct KeyName {
    /// The database's number.
    pub db: u16,
    /// The key's bytes.
    #[serde(with = "serde_bytes")]
    pub name: Vec<u8>,
}

/// The type of an element. If a key has concurrent data of several types, the last one wins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Kind {
    /// A key's expiry time: see [`encode_expiry`].
    Expiry,
    /// A value that cannot be merged. It has no elements.
    Unsupported,
    /// A whole string.
    String,
    /// A member of a set. Its value is empty.
    Set,
    /// A member of a sorted set: see [`encode_score`].
    SortedSet,
    /// A field of a hash.
    Hash,
    /// A value in a JSON document, by its path. The value is text, or [`JSON_OBJECT`].
    Json,
    /// An element of a list, by its permanent position.
    List,
    /// A stream itself, one of its entries or one of its consumer groups.
    Stream,
    /// The expiry time of a set's member.
    SetExpiry,
    /// The expiry time of a sorted set's member.
    SortedSetExpiry,
    /// The expiry time of a field.
    HashExpiry,
    /// A consumer group's acknowledgement of an entry. It only ever has a tombstone.
    Acknowledgement,
    /// Some bits of a string. Its record has its value.
    Patch,
}

impl Kind {
    /// Whether such an element makes its key exist.
    pub fn is_data(self) -> bool {
        (Kind::String..=Kind::Stream).contains(&self)
    }

    /// Whether this is the expiry time of a key, field or member.
    pub fn is_expiry(self) -> bool {
        matches!(self, Kind::Expiry | Kind::SetExpiry | Kind::SortedSetExpiry | Kind::HashExpiry)
    }

    /// For a field or member, the type of its expiry time, and the other way round.
    pub fn partner(self) -> Option<Kind> {
        match self {
            Kind::Set => Some(Kind::SetExpiry),
            Kind::SortedSet => Some(Kind::SortedSetExpiry),
            Kind::Hash => Some(Kind::HashExpiry),
            Kind::SetExpiry => Some(Kind::Set),
            Kind::SortedSetExpiry => Some(Kind::SortedSet),
            Kind::HashExpiry => Some(Kind::Hash),
            _ => None,
        }
    }

    /// The value of an element that others are nested in.
    pub(crate) fn container_value(self) -> &'static [u8] {
        if self == Kind::Json { JSON_OBJECT } else { b"" }
    }
}

/// Identifies an element within its key.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Name {
    /// The element's type.
    pub kind: Kind,
    /// The field, member, path or position.
    #[serde(with = "serde_bytes")]
    pub member: Vec<u8>,
}

impl Name {
    /// A key's string.
    pub const STRING: Name = Name { kind: Kind::String, member: Vec::new() };
    /// A key's expiry time.
    pub const EXPIRY: Name = Name { kind: Kind::Expiry, member: Vec::new() };
    /// A stream itself, which exists even without entries.
    pub const STREAM: Name = Name { kind: Kind::Stream, member: Vec::new() };

    /// A field, member or path.
    pub fn new(kind: Kind, member: &[u8]) -> Name {
        Name { kind, member: member.to_vec() }
    }

    /// A stream entry.
    pub fn entry(id: EntryId) -> Name {
        Name { kind: Kind::Stream, member: [&[ENTRY_TAG][..], &id.to_be_bytes()].concat() }
    }

    /// A consumer group. Its value is empty.
    pub fn group(group: &[u8]) -> Name {
        Name { kind: Kind::Stream, member: [&[GROUP_TAG], group].concat() }
    }

    /// The element whose removal says that a group has processed an entry.
    pub fn acknowledgement(group: &[u8], id: EntryId) -> Name {
        Name { kind: Kind::Acknowledgement, member: [&id.to_be_bytes(), group].concat() }
    }

    /// The inverse of [`Name::entry`].
    pub fn as_entry(&self) -> Option<EntryId> {
        let id = self.member.strip_prefix(&[ENTRY_TAG]).filter(|_| self.kind == Kind::Stream)?;
        Some(EntryId::from_be_bytes(id.try_into().ok()?))
    }

    /// The inverse of [`Name::group`].
    pub fn as_group(&self) -> Option<&[u8]> {
        self.member.strip_prefix(&[GROUP_TAG]).filter(|_| self.kind == Kind::Stream)
    }

    pub(crate) fn as_acknowledgement(&self) -> Option<(&[u8], EntryId)> {
        let (id, group) = self.member.split_first_chunk()?;
        (self.kind == Kind::Acknowledgement).then(|| (group, EntryId::from_be_bytes(*id)))
    }

    /// See [`Kind::partner`].
    pub fn partner(&self) -> Option<Name> {
        Some(Name::new(self.kind.partner()?, &self.member))
    }

    /// The JSON object or the stream that this element is in.
    pub fn parent(&self) -> Option<Name> {
        match self.kind {
            Kind::Json => {
                let end = self.member.iter().rposition(|byte| *byte == PATH_SEPARATOR)?;
                Some(Name::new(Kind::Json, &self.member[..end]))
            }
            Kind::Stream if !self.member.is_empty() => Some(Name::STREAM),
            _ => None,
        }
    }

    /// The parent, its parent, and so on.
    pub fn ancestors(&self) -> impl Iterator<Item = Name> + use<> {
        std::iter::successors(self.parent(), Name::parent)
    }

    /// Whether the keyspace could store this element.
    pub(crate) fn accepts(&self, value: &[u8]) -> bool {
        match self.kind {
            Kind::Expiry | Kind::SetExpiry | Kind::SortedSetExpiry | Kind::HashExpiry => {
                value == NEVER || decode_expiry(value).is_some_and(|at| at.0 > 0)
            }
            Kind::SortedSet => decode_score(value).is_some(),
            Kind::String | Kind::Hash | Kind::Json | Kind::Stream => true,
            Kind::List => crate::positions::Position::of(self).is_some(),
            Kind::Set => value.is_empty(),
            Kind::Patch => Place::of(self).is_some_and(|place| place.bytes().len() == value.len()),
            Kind::Unsupported | Kind::Acknowledgement => false,
        }
    }
}

/// The value of an expiry time. Later times compare higher as bytes.
pub fn encode_expiry(at: UnixMillis) -> Vec<u8> {
    at.0.max(1).to_be_bytes().to_vec()
}

/// The inverse of [`encode_expiry`].
pub fn decode_expiry(value: &[u8]) -> Option<UnixMillis> {
    let bytes = value.try_into().ok().filter(|bytes| *bytes != NEVER)?;
    Some(UnixMillis(i64::from_be_bytes(bytes)))
}

/// The value of a sorted set's member.
pub fn encode_score(score: f64) -> Vec<u8> {
    score.to_le_bytes().to_vec()
}

/// The inverse of [`encode_score`].
pub fn decode_score(value: &[u8]) -> Option<f64> {
    Some(f64::from_le_bytes(value.try_into().ok()?)).filter(|score| !score.is_nan())
}
