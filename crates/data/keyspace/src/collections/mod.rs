//! Collection types: lists, hashes, sets, sorted sets, streams, arrays and vector sets.
//!
//! Most have a compact single-allocation encoding and a large one that scales to any size.
//! Conversion thresholds and encoding names follow Redis ([`Encoding`](crate::Encoding)). A
//! collection does not know its key, its TTL or the current time.
//!
//! **Invariant:** packed encodings are always well formed; the `from_untrusted` constructors
//! validate external input.

mod array;
mod blob;
mod by_time;
mod chunk;
mod codec;
mod expiries;
mod expiring;
mod frozen;
mod frozen_table;
mod hash;
mod index;
mod intset;
mod item;
mod list;
mod one_of;
mod pack;
mod record;
mod set;
mod shareable;
mod stream;
mod tree;
mod vector;
mod view;
mod zset;

use foldhash::fast::FixedState;
use hashbrown::HashSet;
use smallvec::SmallVec;

pub use array::{Array, ArrayElement, ArrayLayout, Decimal};
pub use expiring::Expiring;
pub use frozen::{Frozen, FrozenMember, FrozenTable};
pub use hash::Hash;
pub use intset::IntSet;
pub use item::Item;
pub use list::{End, List, ListIter, ListIterBack, ListNode};
pub use pack::{InvalidPack, Pack, PackIter};
pub use set::Set;
pub use stream::{
    Entries, EntriesBack, Idempotency, PendingEntry, RefPolicy, Stream, StreamConsumer,
    StreamEntry, StreamGroup, StreamId, StreamLog, StreamTooLong, Trim, TrimThreshold,
};
pub use vector::{
    DIM_MAX, InvalidVectors, LINKS_DEFAULT, LINKS_MAX, LINKS_MIN, Projection, Quantization,
    StoredVector, VectorQuery, VectorSearch, VectorSet, VectorSetLoader, VectorShape,
};
pub use view::{HashView, SetView, View, ZSetView};
pub use zset::{LexBound, ScoreBound, SortedIter, SortedIterBack, SortedSet};

/// The part of a collection to defragment in one step.
#[derive(Debug, Clone, Copy)]
pub(crate) struct DefragStep {
    /// Zero, or the result of the previous step. The collection may have changed since, so any
    /// value is valid.
    pub(crate) position: u128,
    /// Approximate number of allocations to visit; at least one.
    pub(crate) budget: usize,
}

impl DefragStep {
    /// Updating the order of expiry costs far more than moving a record.
    fn with_ttls(self) -> DefragStep {
        DefragStep { budget: self.budget.div_ceil(16), ..self }
    }

    /// The indexes to visit out of `len` items that have `weight` allocations each, and the next
    /// position.
    fn range(self, len: usize, weight: usize) -> (std::ops::Range<usize>, Option<u128>) {
        let start = self.position.min(len as u128) as usize;
        let end = start.saturating_add(self.budget.div_ceil(weight)).min(len);
        (start..end, (end < len).then_some(end as u128))
    }
}

/// Whether the `count` items contain a duplicate. A number may also be stored as its text.
fn has_duplicates<'a>(items: impl Iterator<Item = Item<'a>>, count: usize) -> bool {
    /// Comparing so few is faster than allocating a table.
    const COMPARED_MAX: usize = 12;
    let mut items = items.map(|item| item.as_int().map_or(item, Item::Int));
    if count <= COMPARED_MAX {
        let items: SmallVec<Item<'_>, COMPARED_MAX> = items.collect();
        return (1..items.len()).any(|at| items[..at].contains(&items[at]));
    }
    let hasher = FixedState::with_seed(crate::hash::collection_seed());
    let mut seen = HashSet::with_capacity_and_hasher(count, hasher);
    !items.all(|item| seen.insert(item))
}
