//! Point-in-time views of large values, readable while the original is modified.
//!
//! None of them copies the value. A table is [read in steps](super::frozen_table), and any other
//! value is [lent](crate::entry::LentValue).

use slotward_types::UnixMillis;

use super::frozen_table::FrozenRecords;
use super::record::{FieldRecord, MemberRecord, ScoreRecord};
use crate::entry::LentValue;
use crate::value::{Kind, ValueRef};

/// A point-in-time view of a value.
#[derive(Debug)]
pub enum Frozen {
    /// A hash, set or sorted set in its large encoding.
    Table(FrozenTable),
    /// Any other value.
    Lent(LentValue),
}

/// The members of a hash, set or sorted set, unordered.
#[derive(Debug)]
pub struct FrozenTable(Records);

#[derive(Debug)]
enum Records {
    Set(FrozenRecords<MemberRecord>),
    Hash(FrozenRecords<FieldRecord>),
    ZSet(FrozenRecords<ScoreRecord>),
}

/// A member of a [`FrozenTable`].
#[derive(Debug, Clone, Copy, Default)]
pub struct FrozenMember<'a> {
    /// The member or field.
    pub name: &'a [u8],
    /// The value, in a hash.
    pub value: &'a [u8],
    /// The score, in a sorted set.
    pub score: Option<f64>,
    /// The expiry time, if any.
    pub expires_at: Option<UnixMillis>,
}

impl ValueRef<'_> {
    /// Freezes a hash, set or sorted set that has its large encoding.
    pub fn freeze_table(&self) -> Option<FrozenTable> {
        Some(FrozenTable(match self {
            ValueRef::Set(set) => Records::Set(set.index()?.freeze()),
            ValueRef::Hash(hash) => Records::Hash(hash.index()?.freeze()),
            ValueRef::ZSet(zset) => Records::ZSet(zset.index()?.freeze()),
            _ => return None,
        }))
    }
}

impl FrozenTable {
    /// The collection's type.
    pub fn kind(&self) -> Kind {
        match self.0 {
            Records::Set(_) => Kind::Set,
            Records::Hash(_) => Kind::Hash,
            Records::ZSet(_) => Kind::ZSet,
        }
    }

    /// Number of members.
    #[allow(clippy::len_without_is_empty, reason = "never empty")]
    pub fn len(&self) -> usize {
        match &self.0 {
            Records::Set(records) => records.len(),
            Records::Hash(records) => records.len(),
            Records::ZSet(records) => records.len(),
        }
    }

    /// The earliest expiry time of a member, if any.
    pub fn next_expiry(&self) -> Option<UnixMillis> {
        match &self.0 {
            Records::Set(records) => records.next_expiry(),
            Records::Hash(records) => records.next_expiry(),
            Records::ZSet(records) => records.next_expiry(),
        }
    }

    /// Visits each member once, until `visit` returns `false`.
    pub fn read(self, visit: &mut dyn FnMut(FrozenMember<'_>) -> bool) {
        let empty = FrozenMember::default();
        match self.0 {
            Records::Set(records) => {
                records.read(|name, expires_at| visit(FrozenMember { name, expires_at, ..empty }));
            }
            Records::Hash(records) => records.read(|found, expires_at| {
                visit(FrozenMember { name: found.field, value: found.value, expires_at, ..empty })
            }),
            Records::ZSet(records) => records.read(|found, expires_at| {
                let score = Some(found.score);
                visit(FrozenMember { name: found.member, score, expires_at, ..empty })
            }),
        }
    }
}
