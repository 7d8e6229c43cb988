//! Deltas: the part of a slot's state that another region lacks.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use slotward_types::{Slot, slot_of};

use crate::clock::{Progress, RegionId, Timestamp, Vector};
use crate::element::Element;
use crate::metadata::SlotState;
use crate::plant::{Plant, planted};
use crate::store::{KeyName, Kind, Name, Store};
use crate::table::Record;
use crate::{Error, encode};

/// The size at which a chunk is complete.
const CHUNK_BYTES: usize = 256 << 10;

/// A slot's changes, or a copy of the whole slot.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Delta {
    /// The slot that it belongs to.
    pub slot: Slot,
    pub(crate) extent: Extent,
    pub(crate) vector: Vector,
    pub(crate) stable: Timestamp,
    /// The encoded keys and elements. A transport may send the chunks one by one.
    pub chunks: Vec<ByteBuf>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Extent {
    /// The changes that this vector does not cover.
    Since(Vector),
    /// All data, and the source's progress.
    Copy(Box<Progress>),
}

#[derive(Serialize, Deserialize)]
enum Item<K> {
    /// Starts a key, and gives its deletions.
    Key(K, Vector),
    Element(Name, Element),
}

/// Some or all of a key's elements, with their values.
#[derive(Default)]
pub(crate) struct KeyState {
    pub(crate) cleared: Vector,
    pub(crate) elements: BTreeMap<Name, Element>,
}

impl KeyState {
    pub(crate) fn collect(&mut self, stable: Timestamp) {
        self.cleared.collect(stable);
        for (name, element) in &mut self.elements {
            element.collect(name.kind, stable);
        }
    }

    pub(crate) fn expiry(&self) -> Option<Vec<u8>> {
        self.elements.get(&Name::EXPIRY)?.value(Kind::Expiry)
    }
}

impl Delta {
    /// Whether this replaces the slot.
    pub fn is_copy(&self) -> bool {
        matches!(self.extent, Extent::Copy(_))
    }

    /// The approximate encoded size.
    pub fn bytes(&self) -> usize {
        size_of::<Vector>() + self.chunks.iter().map(|chunk| chunk.len()).sum::<usize>()
    }

    fn push(&mut self, item: &Item<&KeyName>) {
        if self.chunks.last().is_none_or(|chunk| chunk.len() >= CHUNK_BYTES) {
            self.chunks.push(ByteBuf::new());
        }
        encode(item, self.chunks.last_mut().expect("a chunk was added"));
    }

    fn push_element(&mut self, store: &dyn Store, key: &KeyName, name: Name, mut element: Element) {
        element.fill(name.kind, store.value(key, &name));
        element.removed_at = Timestamp(0);
        self.push(&Item::Element(name, element));
    }

    /// Decodes the keys one at a time.
    pub(crate) fn for_each_key(
        &self,
        mut visit: impl FnMut(KeyName, KeyState),
    ) -> Result<(), Error> {
        let mut current: Option<(KeyName, KeyState)> = None;
        for chunk in &self.chunks {
            let mut rest = &chunk[..];
            while !rest.is_empty() {
                let item: Item<KeyName>;
                (item, rest) = postcard::take_from_bytes(rest)?;
                match (item, &mut current) {
                    (Item::Key(key, cleared), _) if slot_of(&key.name) == self.slot => {
                        let state = KeyState { cleared, elements: BTreeMap::new() };
                        if let Some((key, state)) = current.replace((key, state)) {
                            visit(key, state);
                        }
                    }
                    (Item::Element(name, element), Some((_, state))) if element.is_valid(&name) => {
                        state.elements.insert(name, element);
                    }
                    _ => {
                        return Err(Error::Damaged(format!("invalid delta of slot {}", self.slot)));
                    }
                }
            }
        }
        if let Some((key, state)) = current {
            visit(key, state);
        }
        Ok(())
    }
}

impl SlotState {
    fn empty_delta(&self, slot: Slot, extent: Extent) -> Delta {
        let stable = self.clock.progress.stable;
        Delta { slot, extent, vector: self.clock.vector, stable, chunks: Vec::new() }
    }

    /// The changes that `since` does not cover, whichever region made them (rule 2).
    pub(crate) fn delta(&self, slot: Slot, store: &dyn Store, mut since: Vector) -> Delta {
        let mut delta = self.empty_delta(slot, Extent::Since(since));
        if planted(Plant::SendsOwnWritesOnly) {
            for other in RegionId::all().filter(|region| *region != self.clock.identity.region) {
                since[other] = self.clock.vector[other];
            }
        }
        let changed = self.table().changed_since(&since, &self.clock.vector);
        for records in changed.chunk_by(|record, next| record.has_same_key(next)) {
            let key = records[0].key();
            let (head, all_members) = self.table().key(&key);
            // The receiver takes an element that is missing after a deletion for deleted. What has
            // survived a deletion that is not stable is not stable either, and so has a record.
            let is_whole = !since.includes(&head.cleared);
            delta.push(&Item::Key(&key, if is_whole { head.cleared } else { Vector::default() }));
            // Rule 10 needs the expiry time, whether or not it has changed.
            delta.push_element(store, &key, Name::EXPIRY, head.expiry);
            if is_whole || !since.includes(&head.string.changed) {
                delta.push_element(store, &key, Name::STRING, head.string);
            }
            let push = |(name, element)| delta.push_element(store, &key, name, element);
            if is_whole {
                all_members.for_each(push);
            } else {
                records.iter().filter_map(|record| record.member()).for_each(push);
            }
        }
        delta
    }

    /// The keys that have a value or a record.
    pub(crate) fn keys(&self, slot: Slot, store: &dyn Store) -> BTreeSet<KeyName> {
        let mut keys = BTreeSet::from_iter(store.keys(slot));
        keys.extend(self.table().records().map(Record::key));
        keys
    }

    /// The whole slot.
    pub(crate) fn copy(&self, slot: Slot, store: &dyn Store) -> Result<Delta, Error> {
        let mut copy = self.empty_delta(slot, Extent::Copy(Box::new(self.clock.progress)));
        for key in self.keys(slot, store) {
            if matches!(store.shape(&key), Some((Kind::Unsupported, _))) {
                return Err(Error::Unsupported(key));
            }
            let (head, members) = self.table().key(&key);
            let members = BTreeMap::from_iter(members);
            copy.push(&Item::Key(&key, head.cleared));
            copy.push_element(store, &key, Name::EXPIRY, head.expiry);
            copy.push_element(store, &key, Name::STRING, head.string);
            store.for_each_name(&key, &mut |name| {
                if name.kind != Kind::String && !members.contains_key(&name) {
                    copy.push_element(store, &key, name, Element::default());
                }
            });
            for (name, element) in members {
                copy.push_element(store, &key, name, element);
            }
        }
        Ok(copy)
    }
}
