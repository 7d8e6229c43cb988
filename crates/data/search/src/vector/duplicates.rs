//! Groups of equal vectors. Only one row of a group is in the graph: equal vectors would fill each
//! other's links and the search's candidate list, and cut off the other vectors.

use std::collections::BTreeMap;
use std::hash::BuildHasher;

use foldhash::quality::FixedState;
use hashbrown::HashTable;
use roaring::RoaringBitmap;

use super::space::Vectors;
use crate::store::shrink_if_sparse;

/// Approximate memory of a group, without its rows.
const GROUP_BYTES: usize = 200;

#[derive(Debug)]
pub(super) struct Duplicates {
    /// The hash and the representative row of each distinct vector.
    distinct: HashTable<(u32, u32)>,
    /// The other rows of each group, by its representative.
    others: BTreeMap<u32, RoaringBitmap>,
    hasher: FixedState,
}

/// The role of a removed row.
pub(super) enum Removed {
    Duplicate,
    Representative { successor: Option<u32> },
}

fn widen(hash: u32) -> u64 {
    u64::from(hash) << 32 | u64::from(hash)
}

impl Duplicates {
    pub(super) fn new(seed: u64) -> Duplicates {
        Duplicates {
            distinct: HashTable::new(),
            others: BTreeMap::new(),
            hasher: FixedState::with_seed(seed),
        }
    }

    /// Adds a row. Returns whether it represents a new vector.
    pub(super) fn add(&mut self, row: u32, vector: &[u8], vectors: &dyn Vectors) -> bool {
        let hash = self.hasher.hash_one(vector) as u32;
        if let Some((_, first)) = self
            .distinct
            .find(widen(hash), |entry| entry.0 == hash && vectors.row_bytes(entry.1) == vector)
        {
            self.others.entry(*first).or_default().insert(row);
            return false;
        }
        self.distinct.insert_unique(widen(hash), (hash, row), |entry| widen(entry.0));
        true
    }

    /// Removes a row whose vector is still stored.
    pub(super) fn remove(&mut self, row: u32, vectors: &dyn Vectors) -> Removed {
        let hash = self.hasher.hash_one(&*vectors.row_bytes(row)) as u32;
        let has_row = |(_, first): &(u32, u32)| {
            *first == row || self.others.get(first).is_some_and(|others| others.contains(row))
        };
        let mut entry = self.distinct.find_entry(widen(hash), has_row).expect("the row was added");
        let first = &mut entry.get_mut().1;
        let Some(mut others) = self.others.remove(first) else {
            entry.remove();
            shrink_if_sparse(&mut self.distinct, |entry| widen(entry.0));
            return Removed::Representative { successor: None };
        };
        let successor = others.max().filter(|_| *first == row);
        others.remove(successor.unwrap_or(row));
        *first = successor.unwrap_or(*first);
        if !others.is_empty() {
            self.others.insert(*first, others);
        }
        if successor.is_some() { Removed::Representative { successor } } else { Removed::Duplicate }
    }

    /// Whether all vectors are distinct.
    pub(super) fn is_empty(&self) -> bool {
        self.others.is_empty()
    }

    /// The rows that a representative stands for, starting with itself.
    pub(super) fn group(&self, row: u32) -> impl Iterator<Item = u32> {
        std::iter::once(row).chain(self.others.get(&row).into_iter().flatten())
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.distinct.allocation_size() + self.others.len() * GROUP_BYTES
    }
}

/// Groups of nearly equal vectors, such as embeddings of one text from different batches. A search
/// that finds a group's anchor computes the distance of every member.
#[derive(Debug, Default)]
pub(super) struct NearDuplicates {
    members: BTreeMap<u32, RoaringBitmap>,
    anchors: BTreeMap<u32, u32>,
}

impl NearDuplicates {
    /// Adds a row to an anchor's group. Returns false if the row is an anchor itself.
    pub(super) fn attach(&mut self, row: u32, anchor: u32) -> bool {
        if self.members.contains_key(&row) {
            return false;
        }
        self.anchors.insert(row, anchor);
        self.members.entry(anchor).or_default().insert(row)
    }

    /// Removes a row. If it was an anchor, returns the new one.
    pub(super) fn remove(&mut self, row: u32) -> Option<u32> {
        let anchor = self.anchors.remove(&row).unwrap_or(row);
        let mut members = self.members.remove(&anchor)?;
        let successor = members.max().filter(|_| anchor == row);
        members.remove(successor.unwrap_or(row));
        if let Some(successor) = successor {
            self.anchors.remove(&successor);
            self.anchors.extend(members.iter().map(|member| (member, successor)));
        }
        if !members.is_empty() {
            self.members.insert(successor.unwrap_or(anchor), members);
        }
        successor
    }

    pub(super) fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// An anchor and its members.
    pub(super) fn group(&self, row: u32) -> impl Iterator<Item = u32> {
        std::iter::once(row).chain(self.members.get(&row).into_iter().flatten())
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.members.len() * GROUP_BYTES + self.anchors.len() * 20
    }
}
