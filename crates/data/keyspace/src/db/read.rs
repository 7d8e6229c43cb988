//! Read accessors.

use bytes::Bytes;
use slotward_json::Document;
use slotward_sketch::SketchType;
use slotward_suggest::Suggestions;
use slotward_tier::Record;
use slotward_timeseries::Series;
use slotward_types::{ModuleValue, UnixMillis};

use super::{Db, EntryPtr, ExpiryPolicy};
use crate::collections::{
    Array, Expiring, HashView, List, SetView, Stream, VectorSet, View, ZSetView,
};
use crate::entry::{Collection, Entry, EntryView, Foreign, collection_ref};
use crate::hash::Key;
use crate::listen::DbEvent;
use crate::value::{Kind, ObjectInfo, Str, Value, ValueRef, WrongType};

impl Db<'_> {
    /// The key's stored entry, even if expired.
    #[inline]
    pub(super) fn stored_entry(&self, key: &Key<'_>) -> Option<EntryView<'_>> {
        self.table_at(self.index, key.slot)?.find(key.hash, key.bytes)
    }

    /// Returns the key's entry, after applying the expiry policy.
    #[inline]
    pub(super) fn live_entry(&mut self, key: &Key<'_>) -> Option<EntryPtr> {
        self.live_entry_with(key, self.may_hide_members)
    }

    /// Like `live_entry`, for an operation that does not look at members.
    #[inline]
    pub(super) fn live_key(&mut self, key: &Key<'_>) -> Option<EntryPtr> {
        self.live_entry_with(key, true)
    }

    #[inline]
    fn live_entry_with(&mut self, key: &Key<'_>, may_hide_members: bool) -> Option<EntryPtr> {
        self.end_borrow();
        let occupied = self.find_mut(key)?;
        let view = occupied.view();
        let ptr = EntryPtr::of(&occupied);
        if view.is_expired(self.now) && !self.handle_expired(key) {
            return None;
        }
        match view.field_expiry() {
            Some(at) if self.now > at => self.handle_expired_fields(key, ptr, may_hide_members),
            _ => Some(ptr),
        }
    }

    /// Applies the expiry policy to a collection with expired members. Returns its entry if any member
    /// remains visible.
    #[cold]
    fn handle_expired_fields(
        &mut self,
        key: &Key<'_>,
        ptr: EntryPtr,
        may_hide: bool,
    ) -> Option<EntryPtr> {
        match self.policy {
            ExpiryPolicy::Delete => {
                self.expire_on_access(key, may_hide);
                self.find_ptr(key)
            }
            ExpiryPolicy::Hide => {
                // SAFETY: the entry is live; the view is not kept.
                let is_expired = unsafe { ptr.view() }.is_fully_expired(self.now);
                (!is_expired).then_some(ptr)
            }
            ExpiryPolicy::Ignore => Some(ptr),
        }
    }

    /// Runs a lookup that leaves no expired member on a master.
    #[inline]
    fn without_hiding<R>(&mut self, lookup: impl FnOnce(&mut Self) -> R) -> R {
        let may_hide_members = std::mem::take(&mut self.may_hide_members);
        let result = lookup(self);
        self.may_hide_members = may_hide_members;
        result
    }

    /// Under `Hide`, prepares a copy of the key's value without its expired members. Returns `true`
    /// if the caller must use that copy.
    fn prepare_filtered_value(&mut self, key: &Key<'_>) -> bool {
        if self.policy != ExpiryPolicy::Hide || self.live_entry(key).is_none() {
            return false;
        }
        let filtered_value = self
            .stored_entry(key)
            .filter(|entry| !entry.is_offloaded())
            .and_then(|entry| entry.value().without_expired(self.now));
        let is_filtered = filtered_value.is_some();
        if is_filtered || self.cold.is_some() {
            self.cold().filtered_value = filtered_value;
        }
        is_filtered
    }

    /// The copy made by [`Db::prepare_filtered_value`].
    fn filtered_value(&self) -> Option<ValueRef<'_>> {
        self.cold.as_ref()?.filtered_value.as_ref().map(Value::as_ref)
    }

    /// Applies the expiry policy to an expired key. Returns `true` if it counts as present.
    #[cold]
    fn handle_expired(&mut self, key: &Key<'_>) -> bool {
        match self.policy {
            ExpiryPolicy::Delete => {
                self.expire(self.index, key);
                false
            }
            ExpiryPolicy::Hide => false,
            ExpiryPolicy::Ignore => true,
        }
    }

    /// Like `live_entry`, but counts a hit or a miss.
    #[inline]
    pub(super) fn lookup(&mut self, key: &Key<'_>) -> Option<EntryPtr> {
        let found = self.live_entry(key);
        self.count_lookup(key, found)
    }

    /// Like `live_key`, but counts a hit or a miss.
    #[inline]
    fn lookup_key(&mut self, key: &Key<'_>) -> Option<EntryPtr> {
        let found = self.live_key(key);
        self.count_lookup(key, found)
    }

    #[inline]
    fn count_lookup(&mut self, key: &Key<'_>, found: Option<EntryPtr>) -> Option<EntryPtr> {
        if found.is_some() {
            self.hits += 1;
        } else {
            self.misses += 1;
            self.record_event(DbEvent::Missed, key);
        }
        found
    }

    /// Looks up the live entry and records the access.
    #[inline]
    fn lookup_and_touch(&mut self, key: &Key<'_>) -> Option<EntryView<'_>> {
        let ptr = self.lookup(key)?;
        Some(self.read_entry(key, ptr))
    }

    /// Records a read of an entry that was just looked up, and returns an entry with its value.
    #[inline]
    fn read_entry(&mut self, key: &Key<'_>, ptr: EntryPtr) -> EntryView<'_> {
        let ptr = self.begin_read(key, ptr);
        self.readable(ptr)
    }

    /// Records a read of an entry's value. Returns the entry's address, which may have changed.
    #[inline]
    fn begin_read(&mut self, key: &Key<'_>, ptr: EntryPtr) -> EntryPtr {
        // SAFETY: the entry is live; the view is not kept.
        let is_offloaded = unsafe { ptr.view() }.is_offloaded();
        let ptr = if is_offloaded { self.consider_promotion(key, ptr) } else { ptr };
        self.touch_entry(key, ptr);
        ptr
    }

    /// Records an access to an entry that was just looked up.
    #[inline]
    fn touch_entry(&mut self, key: &Key<'_>, ptr: EntryPtr) {
        // SAFETY: the entry is live; the view is not kept.
        let view = unsafe { ptr.view() };
        let access = self.clock.after_read(view.access());
        if access != view.access() {
            Entry::touch(view, access);
            self.record_event(DbEvent::Touched, key);
        }
    }

    /// The key's LFU counter, even if it has expired. It is 0 under the time-based rules.
    pub fn access_count(&self, key: &Key<'_>) -> Option<u8> {
        Some(self.clock.count(self.stored_entry(key)?.access()))
    }

    /// Whether the key exists. Updates its LRU/LFU metadata.
    pub fn touch(&mut self, key: &Key<'_>) -> bool {
        self.lookup(key).inspect(|ptr| self.touch_entry(key, *ptr)).is_some()
    }

    /// Whether the key exists. Does not update its LRU/LFU metadata.
    pub fn exists(&mut self, key: &Key<'_>) -> bool {
        self.lookup_key(key).is_some()
    }

    /// The key's type, if it exists. Does not touch it or count a hit or miss.
    pub fn kind(&mut self, key: &Key<'_>) -> Option<Kind> {
        self.live_key(key)?;
        self.stored_entry(key).map(EntryView::kind)
    }

    /// The value of the key, whatever its type.
    pub fn value(&mut self, key: &Key<'_>) -> Option<ValueRef<'_>> {
        if self.prepare_filtered_value(key) {
            self.lookup_and_touch(key)?;
            return self.filtered_value();
        }
        let ptr = self.without_hiding(|db| db.lookup(key))?;
        Some(self.read_entry(key, ptr).value())
    }

    /// The key's value, of any type. Does not touch the key.
    pub fn peek(&mut self, key: &Key<'_>) -> Option<ValueRef<'_>> {
        let is_filtered = self.prepare_filtered_value(key);
        let ptr = self.without_hiding(|db| db.lookup(key))?;
        if is_filtered {
            return self.filtered_value();
        }
        Some(self.readable(ptr).value())
    }

    /// Returns the values of several keys. Duplicate keys are allowed. The caller hides
    /// expired members: see [`Db::hidden_before`].
    pub fn values(&mut self, keys: &[Key<'_>]) -> Vec<Option<ValueRef<'_>>> {
        // Remove expired keys and promote values first: nothing may change while values are borrowed.
        let is_live: Vec<bool> = keys
            .iter()
            .map(|key| self.lookup(key).map(|ptr| self.begin_read(key, ptr)).is_some())
            .collect();
        let ptrs: Vec<Option<EntryPtr>> = keys
            .iter()
            .zip(is_live)
            .map(|(key, is_live)| self.find_ptr(key).filter(|_| is_live))
            .collect();
        self.values_of(&ptrs)
    }

    /// The string at the key.
    ///
    /// # Errors
    /// When the key holds another type.
    #[inline]
    pub fn string(&mut self, key: &Key<'_>) -> Result<Option<Str<'_>>, WrongType> {
        match self.lookup_and_touch(key).map(EntryView::value) {
            None => Ok(None),
            Some(ValueRef::String(string)) => Ok(Some(string)),
            Some(_) => Err(WrongType),
        }
    }

    /// The buffer of a string that this operation has already looked up, if it can be shared.
    pub fn shared_string(&self, key: &Key<'_>) -> Option<&Bytes> {
        self.stored_entry(key)?.holder().shared()
    }

    /// The size of the key in memory and in the tier, even if it has expired. Records no access.
    pub fn stored_bytes(&self, key: &Key<'_>) -> usize {
        let bytes = |entry: EntryView<'_>| entry.memory() + entry.record().map_or(0, Record::bytes);
        self.stored_entry(key).map_or(0, bytes)
    }

    /// The length of the key's string, even if it has expired; an estimate if it is offloaded.
    /// Records no access.
    pub fn approximate_string_len(&self, key: &Key<'_>) -> usize {
        let Some(entry) = self.stored_entry(key).filter(|entry| entry.kind() == Kind::String)
        else {
            return 0;
        };
        entry.record().map_or_else(|| entry.value().content_bytes(), Record::bytes)
    }

    /// The key's string, even if it has expired. Records no access.
    pub fn stored_string(&mut self, key: &Key<'_>) -> Option<Str<'_>> {
        let ptr = self.find_ptr(key)?;
        match self.readable(ptr).value() {
            ValueRef::String(string) => Some(string),
            _ => None,
        }
    }

    fn collection<C: Collection>(&mut self, key: &Key<'_>) -> Result<Option<&C>, WrongType> {
        self.lookup_and_touch(key).map(|view| collection_ref(view).ok_or(WrongType)).transpose()
    }

    /// The argument for [`View::new`].
    #[inline]
    pub fn hidden_before(&self) -> Option<UnixMillis> {
        (self.policy != ExpiryPolicy::Ignore).then_some(self.now)
    }

    #[inline]
    fn view<C: Collection + Expiring>(
        &mut self,
        key: &Key<'_>,
    ) -> Result<Option<View<'_, C>>, WrongType> {
        let hidden_before = self.hidden_before();
        Ok(self.collection(key)?.map(|stored| View::new(stored, hidden_before)))
    }

    /// The hash, set or sorted set at the key.
    ///
    /// # Errors
    /// When the key holds another type than `kind`.
    pub fn expiring(
        &mut self,
        key: &Key<'_>,
        kind: Kind,
    ) -> Result<Option<View<'_, dyn Expiring + '_>>, WrongType> {
        let hidden_before = self.hidden_before();
        let Some(value) = self.lookup_and_touch(key).map(EntryView::value) else { return Ok(None) };
        let stored = value.as_expiring().filter(|_| value.kind() == kind).ok_or(WrongType)?;
        Ok(Some(View::new(stored, hidden_before)))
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
        self.view(key)
    }

    /// The set at the key.
    ///
    /// # Errors
    /// When the key holds another type.
    pub fn set(&mut self, key: &Key<'_>) -> Result<Option<SetView<'_>>, WrongType> {
        self.view(key)
    }

    /// The sorted set at the key.
    ///
    /// # Errors
    /// When the key holds another type.
    pub fn zset(&mut self, key: &Key<'_>) -> Result<Option<ZSetView<'_>>, WrongType> {
        // Leaving members out of each rank costs as much as removing them once.
        let Some(ptr) = self.without_hiding(|db| db.lookup(key)) else { return Ok(None) };
        let hidden_before = self.hidden_before();
        let stored = collection_ref(self.read_entry(key, ptr)).ok_or(WrongType)?;
        Ok(Some(View::new(stored, hidden_before)))
    }

    /// Like [`Db::zset`], for an operation that needs no ranks.
    ///
    /// # Errors
    /// When the key holds another type.
    pub fn zset_members(&mut self, key: &Key<'_>) -> Result<Option<ZSetView<'_>>, WrongType> {
        self.view(key)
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
        Ok(self.collection::<Foreign<Document>>(key)?.map(|wrapper| &wrapper.0))
    }

    /// The suggestions at the key.
    ///
    /// # Errors
    /// When the key holds another type.
    pub fn suggestions(&mut self, key: &Key<'_>) -> Result<Option<&Suggestions>, WrongType> {
        Ok(self.collection::<Foreign<Suggestions>>(key)?.map(|wrapper| &wrapper.0))
    }

    /// The key's value, if it has a module's type. Counts no access.
    pub fn module_value(&mut self, key: &Key<'_>) -> Option<&ModuleValue> {
        self.live_key(key)?;
        Some(&collection_ref::<Foreign<ModuleValue>>(self.stored_entry(key)?)?.0)
    }

    /// The time series at the key, if any. Does not touch the key or count a hit or miss.
    pub fn peek_series(&mut self, key: &Key<'_>) -> Option<&Series> {
        self.live_entry(key)?;
        self.stored_series(key)
    }

    /// Returns a time series that this operation has already looked up. Takes `&self`, so several
    /// can be borrowed at once.
    pub fn stored_series(&self, key: &Key<'_>) -> Option<&Series> {
        self.stored_entry(key)?.series()
    }

    /// The time series at the key.
    ///
    /// # Errors
    /// When the key holds another type.
    pub fn series(&mut self, key: &Key<'_>) -> Result<Option<&Series>, WrongType> {
        Ok(self.collection::<Foreign<Series>>(key)?.map(|wrapper| &wrapper.0))
    }

    /// The key's expiry time: `None` if the key does not exist, `Some(None)` if it has no TTL.
    pub fn expires_at(&mut self, key: &Key<'_>) -> Option<Option<UnixMillis>> {
        self.lookup_key(key)?;
        self.stored_entry(key).map(EntryView::expires_at)
    }

    /// Metadata of the key's value. Does not touch the key.
    pub fn object_info(&mut self, key: &Key<'_>) -> Option<ObjectInfo> {
        self.live_entry(key)?;
        let view = self.stored_entry(key)?;
        let serialized_bytes =
            view.record().map_or_else(|| view.value().content_bytes(), Record::bytes);
        Some(ObjectInfo {
            encoding: view.encoding(),
            memory_bytes: view.memory(),
            serialized_bytes,
            idle_seconds: u64::from(self.clock.idle_seconds(view.access())),
            lfu_count: self.clock.count(view.access()),
            refcount: 1,
        })
    }
}
