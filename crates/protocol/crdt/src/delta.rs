//! Deltas: the part of a slot's state that another region lacks.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_bytes::{ByteBuf, Bytes};
use slotward_types::{Slot, slot_of};

use crate::clock::{Progress, RegionId, Timestamp, Vector, Version};
use crate::element::Element;
use crate::list::View;
use crate::metadata::SlotState;
use crate::name::{KeyName, Kind, Name};
use crate::plant::{Plant, planted};
use crate::prefix::{Prefix, SentStrings};
use crate::record::{Fill, Head, Record};
use crate::store::{Access, Store};
use crate::stream::Cursor;
use crate::{Error, encode};

/// The size at which a chunk is complete.
const CHUNK_BYTES: usize = 256 << 10;
/// The age from which a write no longer counts as a use of its key just now. Idle times are in seconds.
const LATE_MS: i64 = 500;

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
    /// Starts a key, and gives its deletions and its number of elements.
    Key(K, Vector, usize),
    Element(Name, Element),
    /// The origin of the key's plain members. Without this item, they are stable.
    Fill(Fill),
    /// A member without a record, and its value.
    Plain(Name, ByteBuf),
    /// The deliveries of a consumer group that is among the elements.
    Cursor(ByteBuf, Cursor),
    /// The key's definite deletions, unless all are.
    Definite(Vector),
    /// The mark of an expiry time that precedes this item.
    Mark(Name, Vector),
    /// The string without its value, which the receiver has or does not need.
    BareString(Element),
    /// What the value of the preceding string lacks at its start.
    Prefix(Prefix),
    /// Before any key: all keys follow whole, because the source has pruned
    /// tombstones up to these versions.
    Pruned(Vector),
    /// The first item of a delta that has an [`Item::Prefix`].
    HasPrefixes,
    /// The use of a key that was not written just now.
    Access(Access),
}

/// Some or all of a key's elements, with their values.
#[derive(Default)]
pub(crate) struct KeyState {
    pub(crate) cleared: Vector,
    /// See [`Head::definite`].
    pub(crate) definite: Vector,
    /// In a rebase: see [`Head::deleted_at`].
    pub(crate) deleted_at: Option<Timestamp>,
    /// In a delta: the number of data elements that the source has, or any number above those here.
    pub(crate) len: usize,
    pub(crate) elements: BTreeMap<Name, Element>,
    /// In a delta with the whole key: the members without a record.
    pub(crate) plain: Vec<(Name, Vec<u8>)>,
    pub(crate) fill: Option<Fill>,
    /// In a delta: the order of JSON values in the source's document.
    pub(crate) order: BTreeMap<Name, usize>,
    /// In a delta: by group.
    pub(crate) cursors: Vec<(Vec<u8>, Cursor)>,
    /// In a delta: whether the string's value is left out.
    pub(crate) lacks_string: bool,
    /// In a delta: the start of that value, if only the rest is there.
    pub(crate) prefix: Option<Prefix>,
    /// In a delta: the versions of the tombstones that it may lack.
    pub(crate) pruned: Vector,
    /// In a delta: see [`Item::Access`].
    pub(crate) access: Option<Access>,
}

impl KeyState {
    pub(crate) fn collect(&mut self, stable: Timestamp) {
        self.cleared.collect(stable);
        self.definite.collect(stable);
        self.fill.take_if(|fill| fill.version.time <= stable);
        for (name, element) in &mut self.elements {
            element.collect(name.kind, stable);
        }
    }

    /// Whether a region with this vector lacks a deletion that has left no tombstones for the elements.
    /// The state then has the whole key.
    pub(crate) fn has_unseen_deletion(&self, vector: &Vector) -> bool {
        !vector.includes(&self.cleared) || !vector.includes(&self.pruned)
    }

    /// The key's head, without the string and the expiry time.
    pub(crate) fn empty_head(&self) -> Head {
        let KeyState { cleared, definite, deleted_at, fill, .. } = *self;
        Head { cleared, definite, deleted_at, fill, ..Head::default() }
    }

    /// Turns the plain members into elements, so that they can be merged one by one.
    pub(crate) fn expand(&mut self) {
        let template = self.fill.take().map(Fill::element).unwrap_or_default();
        for (name, value) in std::mem::take(&mut self.plain) {
            let mut element = template.clone();
            element.fill(name.kind, Some(value));
            self.elements.insert(name, element);
        }
    }

    pub(crate) fn remove_all(&mut self, version: Version) {
        for element in self.elements.values_mut().filter(|element| element.exists()) {
            element.remove(version);
        }
    }

    /// Completes a string whose start was left out. Returns whether the store has that start.
    pub(crate) fn complete_string(&mut self, store: &dyn Store, key: &KeyName) -> bool {
        let Some(prefix) = self.prefix.take() else { return true };
        let rest = self.elements.get_mut(&Name::STRING).and_then(Element::single_value);
        let Some((rest, mut whole)) = rest.zip(prefix.read(store, key)) else { return false };
        whole.append(rest);
        *rest = whole;
        true
    }

    fn note_order(&mut self, name: &Name) {
        if name.kind == Kind::Json {
            self.order.insert(name.clone(), self.order.len());
        }
    }

    pub(crate) fn member_expiry(&self, member: &Name) -> Option<Vec<u8>> {
        let name = member.partner()?;
        self.elements.get(&name)?.stored_value(name.kind)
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

    /// Whether it lists all keys of the slot, so that merging it visits the receiver's too.
    pub fn has_all_keys(&self) -> bool {
        self.is_copy() || matches!(self.first_item(), Some(Item::Pruned(_)))
    }

    /// Whether it leaves out the start of a string.
    pub fn has_prefixes(&self) -> bool {
        matches!(self.first_item(), Some(Item::HasPrefixes))
    }

    fn first_item(&self) -> Option<Item<(u16, &Bytes)>> {
        postcard::from_bytes(self.chunks.first()?).ok()
    }

    /// Whether a store lacks the start of a string that these deltas of one slot leave out. A string that
    /// one of them replaces is taken to be there for the next.
    ///
    /// # Errors
    ///
    /// If a delta is damaged.
    pub fn lack_prefix<'d>(
        deltas: impl IntoIterator<Item = &'d Delta>,
        store: &dyn Store,
    ) -> Result<bool, Error> {
        let mut replaced = BTreeSet::new();
        let mut is_lacking = false;
        for delta in deltas {
            delta.for_each_key(|key, mut state| {
                let has_value = state.elements.contains_key(&Name::STRING) && !state.lacks_string;
                if has_value && !replaced.contains(&key) {
                    is_lacking |= !state.complete_string(store, &key);
                    replaced.insert(key);
                }
            })?;
        }
        Ok(is_lacking)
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

    fn push_cursors(&mut self, store: &View<'_>, key: &KeyName, is_sent: impl Fn(&[u8]) -> bool) {
        for (group, last) in store.groups(key).into_iter().filter(|(group, _)| is_sent(group)) {
            let pending = store.pending(key, &group).into_iter().collect();
            self.push(&Item::Cursor(group.into(), Cursor { last, pending }));
        }
    }

    fn push_element(&mut self, store: &View<'_>, key: &KeyName, name: Name, mut element: Element) {
        element.fill(name.kind, store.value(key, &name));
        self.push_filled(name, element);
    }

    fn push_filled(&mut self, name: Name, mut element: Element) {
        element.removed_at = Timestamp(0);
        let mark = element.mark.take().map(|mark| Item::Mark(name.clone(), *mark));
        self.push(&Item::Element(name, element));
        if let Some(mark) = mark {
            self.push(&mark);
        }
    }

    /// Adds a key's string. With `may_shorten`, the receiver is likely to have the last one that was sent.
    fn push_string(
        &mut self,
        store: &View<'_>,
        key: &KeyName,
        mut string: Element,
        sent: &mut SentStrings,
        may_shorten: bool,
    ) {
        string.fill(Kind::String, store.value(key, &Name::STRING));
        let mut prefix = None;
        match string.single_value() {
            Some(value) if may_shorten => prefix = sent.shorten(key, value),
            Some(value) => sent.remember(key, value),
            None => sent.remember(key, &[]),
        }
        self.push_filled(Name::STRING, string);
        if let Some(prefix) = prefix {
            self.push(&Item::Prefix(prefix));
            if !self.has_prefixes() {
                let mut marker = Vec::new();
                encode(&Item::<&KeyName>::HasPrefixes, &mut marker);
                self.chunks[0].splice(..0, marker);
            }
        }
    }

    /// Decodes the keys one at a time. Returns the versions that the source has pruned, if it has sent
    /// all keys for that reason.
    pub(crate) fn for_each_key(
        &self,
        mut visit: impl FnMut(KeyName, KeyState),
    ) -> Result<Vector, Error> {
        let mut pruned = Vector::default();
        let mut current: Option<(KeyName, KeyState)> = None;
        for chunk in &self.chunks {
            let mut rest = &chunk[..];
            while !rest.is_empty() {
                let item: Item<KeyName>;
                (item, rest) = postcard::take_from_bytes(rest)?;
                match (item, &mut current) {
                    (Item::Key(key, cleared, len), _) if slot_of(&key.name) == self.slot => {
                        let definite = cleared;
                        let state =
                            KeyState { cleared, definite, len, pruned, ..KeyState::default() };
                        if let Some((key, state)) = current.replace((key, state)) {
                            visit(key, state);
                        }
                    }
                    (Item::Element(name, element), Some((_, state))) if element.is_valid(&name) => {
                        state.note_order(&name);
                        state.elements.insert(name, element);
                    }
                    (Item::Cursor(group, cursor), Some((_, state))) => {
                        state.cursors.push((group.into_vec(), cursor))
                    }
                    (Item::Definite(definite), Some((_, state))) => state.definite = definite,
                    (Item::Mark(name, mark), Some((_, state))) if name.kind.is_expiry() => {
                        state.elements.entry(name).or_default().mark = Some(Box::new(mark));
                    }
                    (Item::BareString(string), Some((_, state)))
                        if !string.is_sum() && string.is_valid(&Name::STRING) =>
                    {
                        state.lacks_string = true;
                        state.elements.insert(Name::STRING, string);
                    }
                    (Item::Prefix(prefix), Some((_, state))) if !self.is_copy() => {
                        state.prefix = Some(prefix);
                    }
                    (Item::Pruned(versions), None) if self.vector.includes(&versions) => {
                        pruned = versions;
                    }
                    (Item::HasPrefixes, None) => {}
                    (Item::Access(access), Some((_, state))) => state.access = Some(access),
                    (Item::Fill(fill), Some((_, state))) => state.fill = Some(fill),
                    (Item::Plain(name, value), Some((_, state)))
                        if name.kind > Kind::String && name.accepts(&value) =>
                    {
                        state.note_order(&name);
                        state.plain.push((name, value.into_vec()));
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
        Ok(pruned)
    }
}

impl SlotState {
    fn empty_delta(&self, slot: Slot, extent: Extent) -> Delta {
        let stable = self.clock.progress.stable;
        Delta { slot, extent, vector: self.clock.vector, stable, chunks: Vec::new() }
    }

    /// The changes that `since` does not cover, whichever region made them (rule 2).
    pub(crate) fn delta(
        &self,
        slot: Slot,
        store: &View<'_>,
        mut since: Vector,
        sent: &mut SentStrings,
    ) -> Result<Delta, Error> {
        let mut delta = self.empty_delta(slot, Extent::Since(since));
        if self.pruned_beyond(&since).is_some() && !planted(Plant::SendsNoPrunedKeys) {
            return self.with_all_keys(delta, store, sent);
        }
        if planted(Plant::SendsOwnWritesOnly) {
            for other in RegionId::all().filter(|region| *region != self.clock.identity.region) {
                since[other] = self.clock.vector[other];
            }
        }
        let changed = self.table().changed_since(&since, &self.clock.vector);
        for records in changed.chunk_by(|record, next| record.has_same_key(next)) {
            let key = records[0].key();
            let (head, _) = self.table().key(&key);
            // The receiver takes an element that is missing after a deletion for deleted.
            if !since.includes(&head.cleared) {
                self.push_whole_key(&mut delta, store, &key, &since, sent);
                continue;
            }
            self.push_changes(&mut delta, store, head, records, &since, sent);
        }
        Ok(delta)
    }

    fn push_changes(
        &self,
        delta: &mut Delta,
        store: &View<'_>,
        head: Head,
        records: &[&Record],
        since: &Vector,
        sent: &mut SentStrings,
    ) {
        let key = &records[0].key();
        let mut members = BTreeMap::from_iter(records.iter().filter_map(|record| record.member()));
        self.add_partners(store, key, &head, &mut members);
        delta.push(&Item::Key(key, Vector::default(), store.count(key, members.len() + 1)));
        self.push_access(delta, store, key, records[0].changed());
        let has_one_writer = head.changed().versions().count() == 1;
        let Head { mut string, expiry, .. } = head;
        // Rule 10 needs the expiry time, whether or not it has changed.
        delta.push_element(store, key, Name::EXPIRY, expiry);
        // Rule 31 needs to know which string the patches belong to.
        let has_patches = members.keys().next_back().is_some_and(|last| last.kind == Kind::Patch);
        if has_patches || !since.includes(&string.changed) {
            let is_needless = string.is_blank() || (has_patches && !string.is_new_to(since));
            if is_needless && !string.is_sum() && store.kind(key) == Some(Kind::String) {
                string.fill(Kind::String, Some(Vec::new()));
                delta.push(&Item::BareString(Element { removed_at: Timestamp(0), ..string }));
            } else {
                delta.push_string(store, key, string, sent, has_one_writer);
            }
        }
        if members.keys().any(|name| name.as_group().is_some()) {
            delta.push_cursors(store, key, |group| members.contains_key(&Name::group(group)));
        }
        let mut members = Vec::from_iter(members);
        if members.iter().any(|(name, _)| name.kind == Kind::Json) {
            members.sort_by_cached_key(|(name, _)| store.offset(key, name));
        }
        for (name, element) in members {
            delta.push_element(store, key, name, element);
        }
    }

    /// After an outage, each region would otherwise take the other's keys for the newest, and evict its
    /// own. Since evictions cross, none would remain.
    fn push_access(&self, delta: &mut Delta, store: &View<'_>, key: &KeyName, changed: Vector) {
        let now = self.clock.progress.heard[self.clock.identity.region];
        let is_late = now.millis().0 - changed.latest().millis().0 > LATE_MS;
        if is_late && let Some(access) = store.access(key) {
            delta.push(&Item::Access(access));
        }
    }

    /// `known` covers the writes that the receiver has.
    fn push_whole_key(
        &self,
        delta: &mut Delta,
        store: &View<'_>,
        key: &KeyName,
        known: &Vector,
        sent: &mut SentStrings,
    ) {
        let (head, members) = self.table().key(key);
        let mut members = BTreeMap::from_iter(members);
        delta.push(&Item::Key(key, head.cleared, store.count(key, usize::MAX)));
        self.push_access(delta, store, key, head.changed());
        if head.definite != head.cleared {
            delta.push(&Item::Definite(head.definite));
        }
        delta.push_element(store, key, Name::EXPIRY, head.expiry);
        delta.push_string(store, key, head.string, sent, false);
        if let Some(fill) = head.fill {
            delta.push(&Item::Fill(fill));
        }
        store.for_each_member(key, &mut |name, value| match members.remove(&name) {
            Some(element) => delta.push_element(store, key, name, element),
            None => delta.push(&Item::Plain(name, value.into())),
        });
        delta.push_cursors(store, key, |_| true);
        for (name, element) in &members {
            // A hash of counters that is deleted again and again would send all its tombstones each time.
            let is_needless = element.is_reset_counter()
                && known.includes(&element.changed)
                && name.partner().is_none_or(|expiry| !members.contains_key(&expiry));
            if !is_needless {
                delta.push_element(store, key, name.clone(), element.clone());
            }
        }
    }

    /// The keys that have a value or a record.
    pub(crate) fn keys(&self, slot: Slot, store: &View<'_>) -> BTreeSet<KeyName> {
        let mut keys = BTreeSet::from_iter(store.keys(slot));
        keys.extend(self.table().records().map(Record::key));
        keys
    }

    /// The whole slot.
    pub(crate) fn copy(
        &self,
        slot: Slot,
        store: &View<'_>,
        sent: &mut SentStrings,
    ) -> Result<Delta, Error> {
        let copy = self.empty_delta(slot, Extent::Copy(Box::new(self.clock.progress)));
        self.with_all_keys(copy, store, sent)
    }

    fn with_all_keys(
        &self,
        mut delta: Delta,
        store: &View<'_>,
        sent: &mut SentStrings,
    ) -> Result<Delta, Error> {
        if self.pruned.latest() > self.clock.progress.stable {
            delta.push(&Item::Pruned(self.pruned));
        }
        for key in self.keys(delta.slot, store) {
            if store.kind(&key) == Some(Kind::Unsupported) {
                return Err(Error::Unsupported(key));
            }
            self.push_whole_key(&mut delta, store, &key, &Vector::default(), sent);
        }
        Ok(delta)
    }
}
