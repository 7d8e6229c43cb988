//! The keyspace as this crate sees it: keys that consist of elements.

use serde::{Deserialize, Serialize};
use slotward_types::{Slot, UnixMillis};

/// The value of a TTL that was removed explicitly. It is later than any expiry time.
pub(crate) const NEVER: [u8; 8] = [u8::MAX; 8];

/// A key and its database.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct KeyName {
    /// The database's number.
    pub db: u16,
    /// The key's bytes.
    #[serde(with = "serde_bytes")]
    pub name: Vec<u8>,
}

/// The type of an element. If a key has concurrent values of several types, the last one wins.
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
}

/// Identifies an element within its key.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Name {
    /// The element's type.
    pub kind: Kind,
    /// The field or member. Empty for a string or an expiry time.
    #[serde(with = "serde_bytes")]
    pub member: Vec<u8>,
}

impl Name {
    /// A key's string.
    pub const STRING: Name = Name { kind: Kind::String, member: Vec::new() };
    /// A key's expiry time.
    pub const EXPIRY: Name = Name { kind: Kind::Expiry, member: Vec::new() };

    /// A field or member.
    pub fn new(kind: Kind, member: &[u8]) -> Name {
        Name { kind, member: member.to_vec() }
    }

    /// Whether the keyspace could store this element.
    pub(crate) fn accepts(&self, value: &[u8]) -> bool {
        match self.kind {
            Kind::Expiry => value == NEVER || decode_expiry(value).is_some_and(|at| at.0 > 0),
            Kind::SortedSet => decode_score(value).is_some(),
            Kind::String | Kind::Hash => true,
            Kind::Set => value.is_empty(),
            Kind::Unsupported => false,
        }
    }
}

/// Read access to locked slots. Expired keys count as present.
pub trait Store {
    /// The key's type and its number of elements, without the expiry time.
    fn shape(&self, key: &KeyName) -> Option<(Kind, usize)>;

    /// An element's value.
    fn value(&self, key: &KeyName, name: &Name) -> Option<Vec<u8>>;

    /// Visits the names of the key's elements, without the expiry time.
    fn for_each_name(&self, key: &KeyName, visit: &mut dyn FnMut(Name));

    /// The slot's keys in all databases.
    fn keys(&self, slot: Slot) -> Vec<KeyName>;
}

/// A store without keys. That is enough to record deletions.
pub struct EmptyStore;

impl Store for EmptyStore {
    fn shape(&self, _: &KeyName) -> Option<(Kind, usize)> {
        None
    }

    fn value(&self, _: &KeyName, _: &Name) -> Option<Vec<u8>> {
        None
    }

    fn for_each_name(&self, _: &KeyName, _: &mut dyn FnMut(Name)) {}

    fn keys(&self, _: Slot) -> Vec<KeyName> {
        Vec::new()
    }
}

/// The changes that a merge makes to one key, in the order of the fields.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Edit {
    /// The key to change.
    pub key: KeyName,
    /// Whether the key is deleted first.
    pub deletes: bool,
    /// The elements to add or overwrite, which are all of one type.
    pub set: Vec<(Name, Vec<u8>)>,
    /// The elements to remove. At least one other remains.
    pub removed: Vec<Name>,
    /// The key's expiry time afterwards.
    pub expires_at: Option<UnixMillis>,
    /// Whether that time must be written.
    pub changes_expiry: bool,
}

/// The value of an expiry time. Later times compare higher as bytes.
pub fn encode_expiry(at: UnixMillis) -> Vec<u8> {
    at.0.max(1).to_be_bytes().to_vec()
}

pub(crate) fn decode_expiry(value: &[u8]) -> Option<UnixMillis> {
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
