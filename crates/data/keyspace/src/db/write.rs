//! Write accessors. Every write captures its bucket for running snapshots, dirties watches and
//! updates counters.

use std::mem::ManuallyDrop;
use std::ptr::NonNull;

use bytes::Bytes;
use slotward_json::Document;
use slotward_sketch::SketchType;
use slotward_suggest::Suggestions;
use slotward_timeseries::{Label, Series};
use slotward_types::{ModuleValue, Slot, UnixMillis, note_retained};

use super::{Db, EntryPtr, ExpiryPolicy, MutBorrow, SetExpiry};
use crate::collections::{Array, Expiring, Hash, List, Set, SortedSet, Stream, VectorSet};
use crate::counters::DbCounter;
use crate::entry::{
    Collection, Entry, EntryView, Foreign, Payload, SHARED_BYTES_MIN, SnapshotRef, can_share,
    collection_at, collection_ref,
};
use crate::hash::Key;
use crate::keyspace::DbIndex;
use crate::listen::DbEvent;
use crate::snapshot;
use crate::table::{Bucket, OccupiedEntry, Table, Thin};
use crate::tiering::Form;
use crate::value::{Kind, Str, Value, ValueRef, WrongType, parse_int};

/// Values with at least this many elements are freed lazily, via
/// [`crate::Keyspace::take_lazy_free`].
const LAZY_FREE_MIN: usize = 1024;

impl<'a> Db<'a> {
    // --- strings

    /// Sets the key to a string, replacing any value. Canonical integers are stored in binary form.
    #[inline]
    pub fn set_string(&mut self, key: &Key<'_>, value: &[u8], expiry: SetExpiry) {
        if value.len() >= SHARED_BYTES_MIN {
            return self.set_large_string(key, value, expiry);
        }
        self.put(key, Payload::string(value), expiry);
    }

    #[cold]
    fn set_large_string(&mut self, key: &Key<'_>, value: &[u8], expiry: SetExpiry) {
        let request = self.cold.as_mut().and_then(|cold| {
            cold.request.take_if(|(request, capacity)| {
                request.as_ptr_range().contains(&value.as_ptr())
                    && can_share(value.len(), *capacity)
            })
        });
        let bytes = match request {
            Some((request, _)) => request.slice_ref(value),
            None => Bytes::copy_from_slice(value),
        };
        self.put(key, Payload::Shared(bytes), expiry);
    }

    /// Offers the request's buffer, which has this capacity. [`Db::set_string`] keeps the buffer
    /// instead of copying a value that nearly fills it.
    #[cold]
    pub fn share_request(&mut self, request: Bytes, capacity: usize) {
        self.cold().request = Some((request, capacity));
    }

    /// Sets the key to an integer, replacing any value.
    #[inline]
    pub fn set_integer(&mut self, key: &Key<'_>, value: i64, expiry: SetExpiry) {
        self.put(key, Payload::Int(value), expiry);
    }

    /// Sets the key to computed bytes. The encoding is reported as `raw`, and the value is never
    /// stored as an integer.
    pub fn set_raw_string(&mut self, key: &Key<'_>, value: Vec<u8>, expiry: SetExpiry) {
        self.put(key, Payload::Edited(value), expiry);
    }

    /// Sets the key to computed text. A string encoding is reported even if the value is stored as
    /// an integer.
    pub fn set_text(&mut self, key: &Key<'_>, value: &[u8], expiry: SetExpiry) {
        let payload = parse_int(value).map_or(Payload::Bytes(value), Payload::IntText);
        self.put(key, payload, expiry);
    }

    /// Whether the string's reported encoding was overridden by [`Db::set_raw_string`],
    /// [`Db::set_text`] or an edit. The flag is lost when the value is taken or copied.
    pub fn has_encoding_override(&mut self, key: &Key<'_>) -> bool {
        self.live_key(key).is_some_and(|ptr| {
            // SAFETY: the entry is live; the view is not kept.
            let entry: EntryView<'_> = unsafe { ptr.view() };
            match entry.record() {
                Some(record) => Form::of_record(record).has_encoding_override,
                None => entry.holder().has_encoding_override(),
            }
        })
    }

    /// Restores the encoding override on a string that was just stored at the key.
    pub fn set_encoding_override(&mut self, key: &Key<'_>) {
        if let Some(ptr) = self.live_entry(key) {
            // SAFETY: the entry is live; the view is not kept.
            Entry::set_encoding_override(unsafe { ptr.view() });
        }
    }

    /// Replaces the string at the key (0 if missing) with the integer that `change` returns. Keeps
    /// the TTL and counts a hit or miss.
    ///
    /// # Errors
    /// If the key holds another type or `change` fails. The value is then unchanged.
    #[inline]
    pub fn update_integer<E: From<WrongType>>(
        &mut self,
        key: &Key<'_>,
        change: impl FnOnce(Str<'_>) -> Result<i64, E>,
    ) -> Result<i64, E> {
        let Some(ptr) = self.lookup(key) else {
            let new = change(Str::Int(0))?;
            self.set_integer(key, new, SetExpiry::Keep);
            return Ok(new);
        };
        let ptr = self.resident(key, ptr);
        // SAFETY: the entry is live; the view is not used past the change.
        let view: EntryView<'_> = unsafe { ptr.view() };
        let ValueRef::String(old) = view.value() else { return Err(WrongType.into()) };
        let new = change(old)?;
        if !view.is_integer() {
            self.set_integer(key, new, SetExpiry::Keep);
            return Ok(new);
        }
        self.capture_key(key);
        Entry::set_integer(view, new);
        self.record_write(key, view);
        Ok(new)
    }

    /// Edits the key's string in place, creating an empty string if the key is missing. Keeps the
    /// TTL.
    ///
    /// # Errors
    /// When the key holds another type.
    pub fn string_edit<R>(
        &mut self,
        key: &Key<'_>,
        edit: impl FnOnce(&mut Vec<u8>) -> R,
    ) -> Result<R, WrongType> {
        let Some(ptr) = self.live_entry(key) else {
            self.drop_hidden(key);
            let mut bytes = Vec::new();
            let result = edit(&mut bytes);
            self.add(key, Payload::Edited(bytes), None);
            return Ok(result);
        };
        let ptr = self.resident(key, ptr);
        // SAFETY: the entry is live; the view is not used past the change.
        if !unsafe { ptr.view() }.holder().is_string() {
            return Err(WrongType);
        }
        let mut occupied = self.entry_for_write(key).expect("the key is live");
        let before = occupied.view().memory();
        if occupied.view().is_lent() {
            occupied.update(Entry::into_owned);
        }
        if occupied.view().shared().is_some() {
            occupied.update(Entry::into_editable);
        }
        // SAFETY: the entry is live and exclusively borrowed; it is not dropped here.
        let mut entry = ManuallyDrop::new(unsafe { Entry::from_raw(occupied.raw()) });
        let Some(buffer) = entry.buffer_mut() else {
            let ValueRef::String(old) = occupied.view().value() else { return Err(WrongType) };
            let mut bytes = old.to_vec();
            let result = edit(&mut bytes);
            self.overwrite(key, occupied, Payload::Edited(bytes), SetExpiry::Keep);
            return Ok(result);
        };
        let result = edit(buffer);
        Entry::touch(occupied.view(), self.clock.after_write(occupied.view().access()));
        self.record_change(key, before, occupied.view());
        Ok(result)
    }

    /// Puts a null byte behind the key's string, for C code, and returns the string. This is no change
    /// of the value, and the byte stays until the next one. Returns `None` if the string has no buffer
    /// of its own, or a snapshot has borrowed it.
    pub fn terminated_string(&mut self, key: &Key<'_>) -> Option<&[u8]> {
        self.live_entry(key)?;
        let mut occupied = self.find_mut(key)?;
        let before = occupied.view().memory();
        if occupied.view().is_lent() && !occupied.view().is_borrowed() {
            occupied.update(Entry::into_owned);
        }
        if !occupied.view().is_lent() && occupied.view().shared().is_some() {
            occupied.update(Entry::into_editable);
        }
        // SAFETY: the entry is live and exclusively borrowed; it is not dropped here.
        let mut entry = ManuallyDrop::new(unsafe { Entry::from_raw(occupied.raw()) });
        let is_terminated = entry.buffer_mut().map(|buffer| {
            buffer.reserve_exact(1);
            buffer.spare_capacity_mut()[0].write(0);
        });
        self.count_bytes(self.index, before, occupied.view().memory());
        is_terminated?;
        match self.stored_entry(key)?.value() {
            ValueRef::String(Str::Bytes(bytes)) => Some(bytes),
            _ => None,
        }
    }

    // --- any type

    /// Sets the key, replacing any value.
    pub fn insert(&mut self, key: &Key<'_>, value: Value, expires_at: Option<UnixMillis>) {
        self.put(key, Payload::from(value), expires_at.map_or(SetExpiry::Clear, SetExpiry::At));
    }

    /// Removes the key. Returns whether it existed.
    pub fn remove(&mut self, key: &Key<'_>) -> bool {
        if self.live_key(key).is_none() {
            return false;
        }
        let entry = self.take_entry(self.index, key).expect("the key is live");
        self.discard(entry);
        true
    }

    /// Removes the key and returns its value and expiry time.
    pub fn take(&mut self, key: &Key<'_>) -> Option<(Value, Option<UnixMillis>)> {
        let ptr = self.live_key(key)?;
        self.resident(key, ptr);
        self.take_entry(self.index, key).map(Entry::into_value)
    }

    /// Sets an imported key's idle time or LFU counter, whichever the current access rule tracks.
    pub fn restore_access(&mut self, key: &Key<'_>, idle_seconds: Option<u32>, count: Option<u8>) {
        if let Some(ptr) = self.live_entry(key) {
            // SAFETY: the entry is live; the view is not kept.
            let view = unsafe { ptr.view() };
            Entry::touch(view, self.clock.restored(idle_seconds, count));
        }
    }

    /// Sets or clears the key's expiry time. Returns `false` if the key does not exist. For a time
    /// in the past, the caller should use [`Db::remove`] instead.
    pub fn set_expires_at(&mut self, key: &Key<'_>, at: Option<UnixMillis>) -> bool {
        if self.live_key(key).is_none() {
            return false;
        }
        let mut occupied = self.entry_for_write(key).expect("the key is live");
        let before = occupied.view().memory();
        let old_expiry = occupied.view().expires_at();
        occupied.update(|entry| entry.with_expiry(at));
        self.expiry_changed(self.index, key, old_expiry, at);
        self.record_change(key, before, occupied.view());
        true
    }

    // --- collections

    /// Mutably borrows the key's list. Call [`Db::mark_unchanged`] if it is not modified.
    ///
    /// # Errors
    /// When the key holds another type.
    pub fn list_mut(&mut self, key: &Key<'_>) -> Result<Option<&mut List>, WrongType> {
        self.collection_mut(key)
    }

    /// Mutably borrows the key's hash. Call [`Db::mark_unchanged`] if it is not modified.
    ///
    /// # Errors
    /// When the key holds another type.
    pub fn hash_mut(&mut self, key: &Key<'_>) -> Result<Option<&mut Hash>, WrongType> {
        self.collection_mut(key)
    }

    /// Mutably borrows the key's set. Call [`Db::mark_unchanged`] if it is not modified.
    ///
    /// # Errors
    /// When the key holds another type.
    pub fn set_mut(&mut self, key: &Key<'_>) -> Result<Option<&mut Set>, WrongType> {
        self.collection_mut(key)
    }

    /// Mutably borrows the key's sorted set. Call [`Db::mark_unchanged`] if it is not modified.
    ///
    /// # Errors
    /// When the key holds another type.
    pub fn zset_mut(&mut self, key: &Key<'_>) -> Result<Option<&mut SortedSet>, WrongType> {
        self.collection_mut(key)
    }

    /// Mutably borrows the key's hash, set or sorted set. Call [`Db::mark_unchanged`] if it is not
    /// modified.
    pub fn expiring_mut(&mut self, key: &Key<'_>) -> Option<&mut dyn Expiring> {
        let ptr = self.live_entry(key)?;
        Some(self.expiring_mut_at(key, ptr)?.1)
    }

    pub(super) fn expiring_mut_at(
        &mut self,
        key: &Key<'_>,
        ptr: EntryPtr,
    ) -> Option<(Kind, &mut dyn Expiring)> {
        // SAFETY: the entry is live; the view is not kept.
        let kind = unsafe { ptr.view() }.kind();
        let collection: &mut dyn Expiring = match kind {
            Kind::Hash => self.collection_mut_at::<Hash>(key, ptr).ok()?,
            Kind::Set => self.collection_mut_at::<Set>(key, ptr).ok()?,
            Kind::ZSet => self.collection_mut_at::<SortedSet>(key, ptr).ok()?,
            _ => return None,
        };
        Some((kind, collection))
    }

    /// Mutably borrows the key's stream. Call [`Db::mark_unchanged`] if it is not modified.
    ///
    /// # Errors
    /// When the key holds another type.
    pub fn stream_mut(&mut self, key: &Key<'_>) -> Result<Option<&mut Stream>, WrongType> {
        self.collection_mut(key)
    }

    /// Mutably borrows the key's vector set. Call [`Db::mark_unchanged`] if it is not modified.
    ///
    /// # Errors
    /// When the key holds another type.
    pub fn vector_set_mut(&mut self, key: &Key<'_>) -> Result<Option<&mut VectorSet>, WrongType> {
        self.collection_mut(key)
    }

    /// Mutably borrows the key's sketch. Call [`Db::mark_unchanged`] if it is not modified.
    ///
    /// # Errors
    /// When the key holds another type.
    pub fn sketch_mut<S: SketchType>(
        &mut self,
        key: &Key<'_>,
    ) -> Result<Option<&mut S>, WrongType> {
        self.collection_mut(key)
    }

    /// Mutably borrows the key's JSON document. Call [`Db::mark_unchanged`] if it is not modified.
    ///
    /// # Errors
    /// When the key holds another type.
    pub fn json_mut(&mut self, key: &Key<'_>) -> Result<Option<&mut Document>, WrongType> {
        Ok(self.collection_mut::<Foreign<Document>>(key)?.map(|wrapper| &mut wrapper.0))
    }

    /// Mutably borrows the key's suggestions. Call [`Db::mark_unchanged`] if they are not modified.
    ///
    /// # Errors
    /// When the key holds another type.
    pub fn suggestions_mut(
        &mut self,
        key: &Key<'_>,
    ) -> Result<Option<&mut Suggestions>, WrongType> {
        Ok(self.collection_mut::<Foreign<Suggestions>>(key)?.map(|wrapper| &mut wrapper.0))
    }

    /// Prepares to change the key's value, if it has a module's type. Call [`Db::mark_unchanged`] if it
    /// is not modified.
    pub fn module_value_mut(&mut self, key: &Key<'_>) -> Option<&mut ModuleValue> {
        Some(&mut self.collection_mut::<Foreign<ModuleValue>>(key).ok()??.0)
    }

    /// Mutably borrows the key's time series, whose labels must not be changed. Call
    /// [`Db::mark_unchanged`] if it is not modified.
    ///
    /// # Errors
    /// When the key holds another type.
    pub fn series_mut(&mut self, key: &Key<'_>) -> Result<Option<&mut Series>, WrongType> {
        Ok(self.collection_mut::<Foreign<Series>>(key)?.map(|wrapper| &mut wrapper.0))
    }

    /// Records that a compaction rule crosses from a held slot to another: see
    /// [`crate::Keyspace::has_cross_slot_rules`].
    pub fn mark_cross_slot_rule(&mut self) {
        self.keyspace.series.mark_cross_slot_rule();
    }

    /// Replaces the labels of the key's time series. Returns `false` if the key does not exist.
    ///
    /// # Errors
    /// When the key holds another type.
    pub fn set_series_labels(
        &mut self,
        key: &Key<'_>,
        labels: Vec<Label>,
    ) -> Result<bool, WrongType> {
        let keyspace = self.keyspace;
        let index = self.index;
        let Some(series) = self.series_mut(key)? else { return Ok(false) };
        keyspace.series.remove(index, key.bytes, series.labels());
        series.set_labels(labels);
        keyspace.series.insert(index, key.bytes, series);
        Ok(true)
    }

    /// The stream at the key, created if missing.
    ///
    /// # Errors
    /// When the key holds another type.
    pub fn stream_or_new(&mut self, key: &Key<'_>) -> Result<&mut Stream, WrongType> {
        self.collection_or_new(key)
    }

    /// Mutably borrows the key's array. Call [`Db::mark_unchanged`] if it is not modified.
    ///
    /// # Errors
    /// When the key holds another type.
    pub fn array_mut(&mut self, key: &Key<'_>) -> Result<Option<&mut Array>, WrongType> {
        self.collection_mut(key)
    }

    /// The array at the key, created if missing.
    ///
    /// # Errors
    /// When the key holds another type.
    pub fn array_or_new(&mut self, key: &Key<'_>) -> Result<&mut Array, WrongType> {
        self.collection_or_new(key)
    }

    /// The list at the key, created if missing.
    ///
    /// # Errors
    /// When the key holds another type.
    pub fn list_or_new(&mut self, key: &Key<'_>) -> Result<&mut List, WrongType> {
        self.collection_or_new(key)
    }

    /// The hash at the key, created if missing.
    ///
    /// # Errors
    /// When the key holds another type.
    pub fn hash_or_new(&mut self, key: &Key<'_>) -> Result<&mut Hash, WrongType> {
        self.collection_or_new(key)
    }

    /// The set at the key, created if missing.
    ///
    /// # Errors
    /// When the key holds another type.
    pub fn set_or_new(&mut self, key: &Key<'_>) -> Result<&mut Set, WrongType> {
        self.collection_or_new(key)
    }

    /// The sorted set at the key, created if missing.
    ///
    /// # Errors
    /// When the key holds another type.
    pub fn zset_or_new(&mut self, key: &Key<'_>) -> Result<&mut SortedSet, WrongType> {
        self.collection_or_new(key)
    }

    /// Removes the key if it holds an empty collection. Returns whether the key was removed.
    pub fn remove_if_empty(&mut self, key: &Key<'_>) -> bool {
        self.end_borrow();
        let Some(occupied) = self.find_mut(key).filter(|found| !found.view().is_offloaded()) else {
            return false;
        };
        let empty = match occupied.view().value() {
            ValueRef::String(_) => false,
            ValueRef::List(list) => list.is_empty(),
            ValueRef::Hash(hash) => hash.is_empty(),
            ValueRef::Set(set) => set.is_empty(),
            ValueRef::ZSet(zset) => zset.is_empty(),
            ValueRef::Array(array) => array.is_empty(),
            // An empty stream keeps its ids and groups: it stays until it is deleted.
            ValueRef::Stream(_) => false,
            ValueRef::VectorSet(set) => set.is_empty(),
            // An empty sketch keeps its configured parameters.
            ValueRef::Sketch(_) => false,
            // `{}` and `[]` are documents as well.
            ValueRef::Json(_) => false,
            // An empty series keeps its settings and labels.
            ValueRef::Series(_) => false,
            ValueRef::Suggestions(suggestions) => suggestions.is_empty(),
            ValueRef::Module(_) => false,
        };
        if empty {
            drop(self.take_entry(self.index, key));
        }
        empty
    }

    /// Mutably borrows the key's collection.
    fn collection_mut<C: Collection>(
        &mut self,
        key: &Key<'_>,
    ) -> Result<Option<&mut C>, WrongType> {
        let Some(ptr) = self.live_entry(key) else { return Ok(None) };
        self.collection_mut_at(key, ptr).map(Some)
    }

    /// Like `collection_mut`, for an entry that was already looked up.
    pub(super) fn collection_mut_at<C: Collection>(
        &mut self,
        key: &Key<'_>,
        ptr: EntryPtr,
    ) -> Result<&mut C, WrongType> {
        let ptr = self.resident(key, ptr);
        // SAFETY: the entry is live; the view is not kept.
        let is_lent = unsafe { ptr.view() }.is_lent();
        let is_shared = is_lent || self.keyspace.snapshots.newest() != 0;
        let ptr = if is_shared { self.make_exclusive::<C>(key, ptr)? } else { ptr };
        // SAFETY: the entry is live; the view is not kept.
        let view: EntryView<'_> = unsafe { ptr.view() };
        let mut collection: NonNull<C> = collection_at(view).ok_or(WrongType)?;
        Entry::touch(view, self.clock.after_write(view.access()));
        self.active_borrow = Some(MutBorrow {
            slot: key.slot,
            db: self.index,
            ptr,
            memory_before: view.memory(),
            expiry_before: view.field_expiry(),
            unchanged: false,
        });
        // SAFETY: the entry is live, all other references to it have ended, and the borrow does not
        // outlive `&mut self`.
        Ok(unsafe { collection.as_mut() })
    }

    /// Captures a collection for running snapshots, and takes it back if it is lent. Returns its
    /// entry.
    #[cold]
    fn make_exclusive<C: Collection>(
        &mut self,
        key: &Key<'_>,
        ptr: EntryPtr,
    ) -> Result<EntryPtr, WrongType> {
        // SAFETY: the entry is live; the view is not kept.
        collection_ref::<C>(unsafe { ptr.view() }).ok_or(WrongType)?;
        let mut occupied = self.entry_for_write(key).expect("the key is live");
        if occupied.view().is_lent() {
            let before = occupied.view().memory();
            occupied.update(Entry::into_owned);
            self.count_bytes(self.index, before, occupied.view().memory());
        }
        Ok(EntryPtr::of(&occupied))
    }

    /// Prepares for changing the key's value in place. Returns the snapshot reference to wait for,
    /// if the change would otherwise copy the value for a snapshot.
    pub fn snapshot_ref_of(&mut self, key: &Key<'_>) -> Option<SnapshotRef> {
        self.end_borrow();
        self.stored_entry(key).filter(|entry| snapshot::is_large(*entry))?;
        self.entry_for_write(key)?.view().snapshot_ref()
    }

    /// Tells the [`Observer`](crate::Observer) that a value is about to move to another key.
    pub fn announce_rename(&self, from: &Key<'_>, to: &Key<'_>) {
        self.keyspace.watches.listeners.renamed(self.index, from.bytes, to.bytes);
    }

    fn collection_or_new<C: Collection>(&mut self, key: &Key<'_>) -> Result<&mut C, WrongType> {
        let ptr = match self.live_entry(key) {
            Some(ptr) => ptr,
            None => {
                self.drop_hidden(key);
                self.add(key, C::empty().payload(), None);
                self.live_entry(key).expect("added above")
            }
        };
        self.collection_mut_at(key, ptr)
    }

    // --- write primitives

    /// Captures the key's bucket for running snapshots, then looks up its entry.
    #[inline]
    fn entry_for_write(&mut self, key: &Key<'_>) -> Option<OccupiedEntry<'a, Entry>> {
        self.capture_key(key);
        self.find_mut(key)
    }

    /// Captures the key's bucket for running snapshots, if there are any. This may replace its
    /// large entries.
    #[inline]
    fn capture_key(&mut self, key: &Key<'_>) {
        if self.keyspace.snapshots.newest() != 0 {
            self.capture_bucket_of(key);
        }
    }

    #[cold]
    fn capture_bucket_of(&mut self, key: &Key<'_>) {
        let index = self.index;
        if let Some(table) = self.table_mut(index, key.slot)
            && let Some(bucket) = table.bucket(key.hash)
        {
            self.capture(index, table, bucket);
        }
    }

    #[inline]
    fn capture(&self, db: DbIndex, table: &mut Table<Entry>, bucket: Bucket) {
        self.keyspace.snapshots.capture(|| self.keyspace.slots.content_id(db), table, bucket);
    }

    /// Sets the key to a payload, replacing any value.
    #[inline]
    fn put(&mut self, key: &Key<'_>, payload: Payload<'_>, expiry: SetExpiry) {
        self.end_borrow();
        match self.entry_for_write(key) {
            Some(occupied)
                if occupied.view().is_expired(self.now) && self.policy == ExpiryPolicy::Delete =>
            {
                self.expire(self.index, key);
                self.add(key, payload, initial_expiry(expiry));
            }
            Some(occupied) if self.events.is_some() => {
                self.overwrite_with_events(key, occupied, payload, expiry);
            }
            Some(occupied) => {
                let ttl_unchanged = match expiry {
                    SetExpiry::Clear => occupied.view().expires_at().is_none(),
                    SetExpiry::Keep => true,
                    SetExpiry::At(_) => false,
                };
                if ttl_unchanged && Entry::overwrite(occupied.view(), &payload) {
                    self.record_write(key, occupied.view());
                } else {
                    self.overwrite(key, occupied, payload, expiry);
                }
            }
            None => self.add(key, payload, initial_expiry(expiry)),
        }
    }

    /// Records an in-place write that changed neither the memory usage nor the TTL.
    #[inline]
    fn record_write(&self, key: &Key<'_>, view: EntryView<'_>) {
        Entry::touch(view, self.clock.after_write(view.access()));
        self.keyspace.watches.changed(key.slot, self.index, key.bytes, self.actor);
    }

    /// Replaces an entry's payload. Its bucket must already be captured.
    #[inline]
    fn overwrite(
        &mut self,
        key: &Key<'_>,
        mut occupied: OccupiedEntry<'a, Entry>,
        payload: Payload<'_>,
        expiry: SetExpiry,
    ) {
        let old = occupied.view();
        let before = old.memory();
        let old_expiry = old.expires_at();
        let old_field_expiry = old.field_expiry();
        let at = match expiry {
            SetExpiry::Clear => None,
            SetExpiry::Keep => old_expiry,
            SetExpiry::At(at) => Some(at),
        };
        let access = self.clock.after_write(old.access());
        if let Some(series) = old.series() {
            self.keyspace.series.remove(self.index, key.bytes, series.labels());
        }
        if old.is_string() {
            occupied.update(|entry| entry.with_payload(payload, at, access));
        } else {
            let old = occupied.replace(Entry::new(key.bytes, payload, at, access));
            self.discard(old);
        }
        if old_expiry.is_some() || at.is_some() {
            self.expiry_changed(self.index, key, old_expiry, at);
        }
        if let Some(series) = occupied.view().series() {
            self.keyspace.series.insert(self.index, key.bytes, series);
        }
        let new_field_expiry = occupied.view().field_expiry();
        self.field_expiry_changed(
            key.slot,
            self.index,
            key.bytes,
            old_field_expiry,
            new_field_expiry,
        );
        self.record_change(key, before, occupied.view());
    }

    #[cold]
    fn overwrite_with_events(
        &mut self,
        key: &Key<'_>,
        occupied: OccupiedEntry<'a, Entry>,
        payload: Payload<'_>,
        expiry: SetExpiry,
    ) {
        let old_kind = occupied.view().kind();
        self.overwrite(key, occupied, payload, expiry);
        self.record_event(DbEvent::Overwritten, key);
        if self.kind(key) != Some(old_kind) {
            self.record_event(DbEvent::TypeChanged, key);
        }
    }

    /// Removes an expired key that the policy hides, before a key of the same name is added.
    fn drop_hidden(&mut self, key: &Key<'_>) {
        if self.policy == ExpiryPolicy::Hide {
            drop(self.take_entry(self.index, key));
        }
    }

    /// Inserts a key that does not exist.
    fn add(&mut self, key: &Key<'_>, payload: Payload<'_>, at: Option<UnixMillis>) {
        let index = self.index;
        self.assert_held(key.slot);
        // SAFETY: the slot is held, and the reference ends with this function.
        let table = unsafe { &mut *self.keyspace.slots.table_or_new(index, key.slot) };
        let groups_before = table.heap_bytes();
        match table.bucket(key.hash) {
            Some(bucket) => self.capture(index, table, bucket),
            None => self.keyspace.slots.set_used(index, key.slot, true),
        }
        let is_new_table = table.buckets() == 0;
        let entry = Entry::new(key.bytes, payload, at, self.clock.initial());
        let bytes = entry.view().memory();
        let field_expiry = entry.view().field_expiry();
        if let Some(series) = entry.view().series() {
            self.keyspace.series.insert(index, key.bytes, series);
        }
        table.insert_no_grow(key.hash, entry);
        if is_new_table {
            table.set_stamp(0, self.keyspace.snapshots.newest());
        }
        table.grow_if_full();
        self.keyspace.slots.record_size(index, key.slot, table);
        self.keyspace.counters.add(index, DbCounter::Keys, 1);
        self.count_bytes(index, groups_before, table.heap_bytes() + bytes);
        if at.is_some() {
            self.expiry_changed(index, key, None, at);
        }
        self.field_expiry_changed(key.slot, index, key.bytes, None, field_expiry);
        self.keyspace.watches.changed(key.slot, index, key.bytes, self.actor);
        self.record_event(DbEvent::Added, key);
    }

    /// Removes and returns a key's entry, even if expired.
    pub(super) fn take_entry(&mut self, db: DbIndex, key: &Key<'_>) -> Option<Entry> {
        self.end_borrow();
        self.take_entry_by(db, key.slot, key.hash, |table| table.find_mut(key.hash, key.bytes))
    }

    /// Removes and returns the entry that `find` locates in the bucket of `hash`.
    pub(super) fn take_entry_by(
        &mut self,
        db: DbIndex,
        slot: Slot,
        hash: u64,
        find: impl FnOnce(&mut Table<Entry>) -> Option<OccupiedEntry<'_, Entry>>,
    ) -> Option<Entry> {
        let table = self.table_mut(db, slot)?;
        let bucket = table.bucket(hash)?;
        self.capture(db, table, bucket);
        let groups_before = table.heap_bytes();
        let entry = find(table)?.remove();
        self.shrink(db, slot, table);
        self.keyspace.counters.add(db, DbCounter::Keys, -1);
        let key = Key { bytes: entry.view().key(), slot, hash };
        if let old_expiry @ Some(_) = entry.view().expires_at() {
            self.expiry_changed(db, &key, old_expiry, None);
        }
        self.field_expiry_changed(slot, db, key.bytes, entry.view().field_expiry(), None);
        if let Some(series) = entry.view().series() {
            self.keyspace.series.remove(db, key.bytes, series.labels());
        }
        self.count_bytes(db, groups_before + entry.view().memory(), table.heap_bytes());
        self.keyspace.watches.changed(slot, db, key.bytes, self.actor);
        // SAFETY: the slot is held, and no caller keeps a reference to the table: see `table_mut`.
        unsafe { self.keyspace.slots.remove_if_empty(db, slot) };
        Some(entry)
    }

    /// Merges buckets as needed after a removal.
    fn shrink(&self, db: DbIndex, slot: Slot, table: &mut Table<Entry>) {
        while let Some((into, last)) = table.buckets_to_merge() {
            // Buckets can only be merged if the same snapshots have captured both.
            if table.stamp(into) != table.stamp(last) {
                self.capture(db, table, into);
                self.capture(db, table, last);
            }
            table.merge();
            if !table.is_empty() {
                break;
            }
        }
        if table.is_empty() {
            self.keyspace.slots.set_used(db, slot, false);
        }
        self.keyspace.slots.record_size(db, slot, table);
    }

    /// Drops an entry, or queues it for lazy freeing if that would be slow.
    pub(super) fn discard(&self, entry: Entry) {
        if entry.view().is_borrowed() {
            return note_retained();
        }
        if entry.view().is_offloaded() {
            return;
        }
        let free_effort = match entry.view().value() {
            ValueRef::String(Str::Int(_) | Str::Bytes(_)) => return,
            // Chunks are large and cheap to free, and replacing a long list reuses the memory
            // immediately.
            ValueRef::List(list) => list.chunk_count() / 4,
            ValueRef::Hash(hash) => hash.len(),
            ValueRef::Set(set) => set.len(),
            ValueRef::ZSet(zset) => zset.len(),
            ValueRef::Array(array) => usize::try_from(array.count()).unwrap_or(usize::MAX),
            // Weighted higher: stream blocks and pending entries are separate allocations.
            ValueRef::Stream(stream) => stream.allocation_count() * 8,
            ValueRef::VectorSet(set) => set.len() * 4,
            // Weighted by size: few allocations, but each spans many pages.
            ValueRef::Sketch(sketch) => sketch.heap_bytes() >> 10,
            ValueRef::Json(document) => document.heap_bytes() >> 10,
            ValueRef::Series(series) => series.chunk_count() * 2,
            ValueRef::Suggestions(suggestions) => suggestions.len() * 2,
            // Its module expects `free` before the key is used again.
            ValueRef::Module(_) => return,
        };
        if free_effort >= LAZY_FREE_MIN {
            self.keyspace.push_lazy_free(entry.into_value().0);
        }
    }

    #[inline]
    fn record_change(&self, key: &Key<'_>, bytes_before: usize, view: EntryView<'_>) {
        self.count_bytes(self.index, bytes_before, view.memory());
        self.keyspace.watches.changed(key.slot, self.index, key.bytes, self.actor);
    }

    #[inline]
    pub(super) fn count_bytes(&self, db: DbIndex, before: usize, after: usize) {
        self.keyspace.counters.add(db, DbCounter::Bytes, after as i64 - before as i64);
    }
}

/// The expiry time of a newly created key.
fn initial_expiry(expiry: SetExpiry) -> Option<UnixMillis> {
    match expiry {
        SetExpiry::Clear | SetExpiry::Keep => None,
        SetExpiry::At(at) => Some(at),
    }
}
