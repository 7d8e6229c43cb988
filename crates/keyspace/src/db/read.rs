//! Read accessors.

use slotward_json::Document;
use slotward_sketch::SketchType;
use slotward_suggest::Suggestions;
use slotward_timeseries::Series;
use slotward_types::UnixMillis;

use super::{Db, ExpiryPolicy};
use crate::collections::{Array, Hash, HashView, List, Set, SortedSet, Stream, VectorSet};
use crate::entry::{Collection, Entry, EntryView, Own, collection_at};
use crate::hash::Key;
use crate::listen::Noted;
use crate::table::Thin;
use crate::value::{Kind, ObjectInfo, Str, ValueRef, WrongType};

impl Db<'_> {
    /// The key's stored entry, even if expired.
    #[inline]
    fn stored(&self, key: &Key<'_>) -> Option<EntryView<'_>> {
        self.table_at(self.index, key.slot)?.find(key.hash, key.bytes)
    }

    /// Returns the key's raw entry pointer, after applying the expiry policy.
    #[inline]
    pub(super) fn live(&mut self, key: &Key<'_>) -> Option<u64> {
        self.settle();
        let place = self.table_mut(self.index, key.slot).place(key.hash, key.bytes)?;
        let view = place.view();
        if view.is_due(self.now) && !self.meet_expired(key) {
            return None;
        }
        let raw = place.raw();
        match view.hash() {
            Some(hash) if hash.has_due(self.now) => self.meet_due_fields(key, raw),
            _ => Some(raw),
        }
    }

    /// Applies the expiry policy to a hash with expired fields. Returns its entry if any field
    /// remains visible.
    #[cold]
    fn meet_due_fields(&mut self, key: &Key<'_>, raw: u64) -> Option<u64> {
        match self.policy {
            ExpiryPolicy::Delete => {
                self.expire_fields(self.index, key, usize::MAX);
                self.table_mut(self.index, key.slot).place(key.hash, key.bytes).map(|p| p.raw())
            }
            ExpiryPolicy::Hide => {
                // SAFETY: the entry is live; the view is not kept.
                let hash = unsafe { <Entry as Thin>::view(raw) }.hash();
                let is_over = hash.is_some_and(|hash| hash.is_all_due(self.now));
                (!is_over).then_some(raw)
            }
            ExpiryPolicy::Ignore => Some(raw),
        }
    }

    /// Under `Hide`, prepares a copy of the key's hash without its expired fields. Returns `true`
    /// if the caller must use that copy.
    fn hides_fields(&mut self, key: &Key<'_>) -> bool {
        if self.policy != ExpiryPolicy::Hide || self.live(key).is_none() {
            return false;
        }
        let hash = self.stored(key).and_then(EntryView::hash);
        let due = hash.filter(|hash| hash.has_due(self.now));
        let shown = due.map(|hash| {
            let mut shown = hash.clone();
            shown.take_due(self.now);
            Box::new(shown)
        });
        let hides = shown.is_some();
        if hides || self.rare.is_some() {
            self.rare().shown = shown;
        }
        hides
    }

    /// The copy made by [`Db::prepare_filtered_hash`].
    fn shown(&self) -> Option<&Hash> {
        self.rare.as_ref()?.shown.as_deref()
    }

    /// Applies the expiry policy to an expired key. Returns `true` if it counts as present.
    #[cold]
    fn meet_expired(&mut self, key: &Key<'_>) -> bool {
        match self.policy {
            ExpiryPolicy::Delete => {
                self.expire(self.index, key);
                false
            }
            ExpiryPolicy::Hide => false,
            ExpiryPolicy::Ignore => true,
        }
    }

    /// Like `live`, but counts a hit or a miss.
    #[inline]
    pub(super) fn looked_up(&mut self, key: &Key<'_>) -> Option<u64> {
        let found = self.live(key);
        if found.is_some() {
            self.hits += 1;
        } else {
            self.misses += 1;
            self.noted(Noted::Missed, key);
        }
        found
    }

    /// Looks up the live entry and records the access.
    #[inline]
    fn used(&mut self, key: &Key<'_>) -> Option<EntryView<'_>> {
        let raw = self.looked_up(key)?;
        // SAFETY: the entry is live, and the borrow does not outlive `&mut self`.
        let view = unsafe { <Entry as Thin>::view(raw) };
        Entry::touch(view, self.clock.read(view.access()));
        Some(view)
    }

    /// Whether the key exists. Updates its LRU/LFU metadata.
    pub fn touch(&mut self, key: &Key<'_>) -> bool {
        self.used(key).is_some()
    }

    /// Whether the key exists. Does not touch it.
    pub fn exists(&mut self, key: &Key<'_>) -> bool {
        self.looked_up(key).is_some()
    }

    /// The key's type, if it exists. Does not touch it or count a hit or miss.
    pub fn kind(&mut self, key: &Key<'_>) -> Option<Kind> {
        self.live(key)?;
        self.stored(key).map(|view| view.value().kind())
    }

    /// The value of the key, whatever its type.
    pub fn value(&mut self, key: &Key<'_>) -> Option<ValueRef<'_>> {
        if self.hides_fields(key) {
            self.used(key)?;
            return self.shown().map(ValueRef::Hash);
        }
        self.used(key).map(EntryView::value)
    }

    /// The key's value, of any type. Does not touch the key.
    pub fn peek(&mut self, key: &Key<'_>) -> Option<ValueRef<'_>> {
        let hides_fields = self.hides_fields(key);
        self.looked_up(key)?;
        if hides_fields {
            return self.shown().map(ValueRef::Hash);
        }
        self.stored(key).map(EntryView::value)
    }

    /// The values of several keys at once, which may repeat.
    pub fn values(&mut self, keys: &[Key<'_>]) -> Vec<Option<ValueRef<'_>>> {
        // Remove expired keys first: nothing may change while values are borrowed.
        let live: Vec<bool> = keys.iter().map(|key| self.used(key).is_some()).collect();
        let lent = keys.iter().zip(live);
        lent.map(|(key, live)| if live { self.stored(key).map(EntryView::value) } else { None })
            .collect()
    }

    /// The string at the key.
    ///
    /// # Errors
    /// When the key holds another type.
    #[inline]
    pub fn string(&mut self, key: &Key<'_>) -> Result<Option<Str<'_>>, WrongType> {
        match self.used(key).map(EntryView::value) {
            None => Ok(None),
            Some(ValueRef::String(string)) => Ok(Some(string)),
            Some(_) => Err(WrongType),
        }
    }

    fn collection<C: Collection>(&mut self, key: &Key<'_>) -> Result<Option<&C>, WrongType> {
        let Some(raw) = self.looked_up(key) else { return Ok(None) };
        // SAFETY: the entry is live, and the borrow does not outlive `&mut self`.
        unsafe {
            let view = <Entry as Thin>::view(raw);
            Entry::touch(view, self.clock.read(view.access()));
            let collection = collection_at::<C>(raw).ok_or(WrongType)?;
            Ok(Some(collection.as_ref()))
        }
    }

    /// The list at the key.
    ///
    /// # Errors
    /// When the key holds another type.
    pub fn list(&mut self, key: &Key<'_>) -> Result<Option<&List>, WrongType> {
        self.collection(key)
    }

    /// The hash at the key.
    ///
    /// # Errors
    /// When the key holds another type.
    pub fn hash(&mut self, key: &Key<'_>) -> Result<Option<HashView<'_>>, WrongType> {
        let hidden_before = (self.policy == ExpiryPolicy::Hide).then_some(self.now);
        Ok(self.collection(key)?.map(|hash| HashView::new(hash, hidden_before)))
    }

    /// The set at the key.
    ///
    /// # Errors
    /// When the key holds another type.
    pub fn set(&mut self, key: &Key<'_>) -> Result<Option<&Set>, WrongType> {
        self.collection(key)
    }

    /// The sorted set at the key.
    ///
    /// # Errors
    /// When the key holds another type.
    pub fn zset(&mut self, key: &Key<'_>) -> Result<Option<&SortedSet>, WrongType> {
        self.collection(key)
    }

    /// The stream at the key.
    ///
    /// # Errors
    /// When the key holds another type.
    pub fn stream(&mut self, key: &Key<'_>) -> Result<Option<&Stream>, WrongType> {
        self.collection(key)
    }

    /// The array at the key.
    ///
    /// # Errors
    /// When the key holds another type.
    pub fn array(&mut self, key: &Key<'_>) -> Result<Option<&Array>, WrongType> {
        self.collection(key)
    }

    /// The vector set at the key.
    ///
    /// # Errors
    /// When the key holds another type.
    pub fn vector_set(&mut self, key: &Key<'_>) -> Result<Option<&VectorSet>, WrongType> {
        self.collection(key)
    }

    /// The sketch of this kind at the key.
    ///
    /// # Errors
    /// When the key holds another type.
    pub fn sketch<S: SketchType>(&mut self, key: &Key<'_>) -> Result<Option<&S>, WrongType> {
        self.collection(key)
    }

    /// The JSON document at the key.
    ///
    /// # Errors
    /// When the key holds another type.
    pub fn json(&mut self, key: &Key<'_>) -> Result<Option<&Document>, WrongType> {
        Ok(self.collection::<Own<Document>>(key)?.map(|own| &own.0))
    }

    /// The suggestions at the key.
    ///
    /// # Errors
    /// When the key holds another type.
    pub fn suggestions(&mut self, key: &Key<'_>) -> Result<Option<&Suggestions>, WrongType> {
        Ok(self.collection::<Own<Suggestions>>(key)?.map(|own| &own.0))
    }

    /// The time series at the key, if any. Does not touch the key or count a hit or miss.
    pub fn peek_series(&mut self, key: &Key<'_>) -> Option<&Series> {
        self.live(key)?;
        self.series_again(key)
    }

    /// Returns a time series that this operation has already looked up. Takes `&self`, so several
    /// can be borrowed at once.
    pub fn series_again(&self, key: &Key<'_>) -> Option<&Series> {
        self.stored(key)?.series()
    }

    /// The time series at the key.
    ///
    /// # Errors
    /// When the key holds another type.
    pub fn series(&mut self, key: &Key<'_>) -> Result<Option<&Series>, WrongType> {
        Ok(self.collection::<Own<Series>>(key)?.map(|own| &own.0))
    }

    /// The key's expiry time: `None` if the key does not exist, `Some(None)` if it has no TTL.
    pub fn expires_at(&mut self, key: &Key<'_>) -> Option<Option<UnixMillis>> {
        self.looked_up(key)?;
        self.stored(key).map(EntryView::expires_at)
    }

    /// Metadata of the key's value. Does not touch the key.
    pub fn object_info(&mut self, key: &Key<'_>) -> Option<ObjectInfo> {
        self.live(key)?;
        let view = self.stored(key)?;
        let serialized_bytes = view.value().content_bytes();
        Some(ObjectInfo {
            encoding: view.encoding(),
            memory_bytes: view.memory(),
            serialized_bytes,
            idle_seconds: u64::from(self.clock.idle_seconds(view.access())),
            use_count: self.clock.count(view.access()),
            refcount: 1,
        })
    }
}
