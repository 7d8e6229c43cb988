//! Moves values between memory and the tier.
//!
//! Such a move is not a write. The key keeps its bucket and its value, so snapshots, watches, indexes
//! and replicas are not told. Each move happens under the slot's lock, so no value can change between
//! being copied and being replaced.

use std::collections::BTreeMap;

use slotward_tier::{AppendError, Item, Location, Record};

use super::{Db, EntryPtr, SampledKey};
use crate::entry::{Entry, EntryView};
use crate::hash::Key;
use crate::keyspace::DbIndex;
use crate::tiering::{self, SizeRange, Tiering};
use crate::value::{Kind, Str, Value, ValueRef};

/// A shorter string is usually read and written whole, so a base would only add a read.
const PARTLY_READ_BYTES_MIN: usize = 128 << 10;

impl<'a> Db<'a> {
    fn tiering(&self) -> &'a dyn Tiering {
        self.keyspace.tiering().expect("only a keyspace with a tier offloads")
    }

    /// Where the key's value is, if it is offloaded.
    #[inline]
    pub fn offloaded_at(&self, key: &Key<'_>) -> Option<Location> {
        self.stored_entry(key)?.record().map(Record::location)
    }

    /// Whether reading the key's value would block on the disk.
    #[inline]
    pub fn needs_disk(&self, key: &Key<'_>) -> bool {
        self.keyspace.tiering().is_some() && self.offloaded_at(key).is_some()
    }

    /// Moves the key's value to the tier, if it is eligible. Returns the memory that this frees.
    ///
    /// # Errors
    /// If the tier has no room for it. Nothing has changed then.
    pub fn offload(&mut self, key: &Key<'_>) -> Result<usize, AppendError> {
        self.end_borrow();
        let tiering = self.tiering();
        let Some(entry) = self.stored_entry(key) else { return Ok(0) };
        let Some(form) = tiering::eligible_form(entry, SizeRange::of(tiering)) else {
            return Ok(0);
        };
        if tiering.store().is_busy() {
            return Err(AppendError::Busy);
        }
        let encoded;
        let value = match entry.value() {
            ValueRef::String(Str::Bytes(bytes)) => bytes,
            value => {
                encoded = tiering.encode(&value);
                &encoded
            }
        };
        let form = tiering::form_byte(form, entry.memory(), key.bytes.len() + value.len());
        let item = Item { key: key.bytes, expires_at: entry.expires_at(), form, value };
        let offloaded = entry.with_record(tiering.store().offload(key.hash, &item)?);
        let freed = entry.memory().saturating_sub(offloaded.view().memory());
        self.exchange(self.index, key, offloaded);
        // The key may be back at its old location, with a patch.
        if let Some(cold) = &mut self.cold {
            cold.copies.clear();
        }
        Ok(freed)
    }

    /// Appends a record again, if a key in any database still refers to it.
    ///
    /// # Errors
    /// If the tier has no room for it. Nothing has changed then.
    pub fn move_record(&mut self, location: &Location, item: Item<'_>) -> Result<(), AppendError> {
        self.end_borrow();
        let key = self.key(item.key);
        self.assert_held(key.slot);
        let found = self.keyspace.slots.databases_in(key.slot).into_iter().find_map(|db| {
            let entry = self.table_at(db, key.slot)?.find(key.hash, key.bytes)?;
            Some((db, entry, entry.record().filter(|record| record.is_at(location))?))
        });
        let Some((db, entry, record)) = found else { return Ok(()) };
        let item = Item { expires_at: entry.expires_at(), ..item };
        let moved = entry.with_record(self.tiering().store().rewrite(record, item)?);
        self.exchange(db, &key, moved);
        Ok(())
    }

    /// Replaces a key's entry by one with the same contents, and returns its address.
    fn exchange(&mut self, db: DbIndex, key: &Key<'_>, new: Entry) -> EntryPtr {
        let table = self.table_mut(db, key.slot).expect("the key exists");
        let mut occupied = table.find_mut(key.hash, key.bytes).expect("the key exists");
        let old = occupied.replace(new);
        self.count_bytes(db, old.view().memory(), occupied.view().memory());
        EntryPtr::of(&occupied)
    }

    /// Builds the value of a record. Blocks, unless the record is prefetched.
    pub(super) fn read_record(&self, record: &Record) -> Value {
        record.read(|item| tiering::decode(self.tiering(), item, self.limits))
    }

    /// Brings the key's value back into memory, if it is offloaded. Records no access.
    pub fn load(&mut self, key: &Key<'_>) {
        self.end_borrow();
        if self.stored_entry(key).is_some_and(EntryView::is_offloaded) {
            self.load_entry(key);
        }
    }

    /// Like [`Db::load`], for an entry that was just looked up. Returns its new address.
    #[inline]
    pub(super) fn resident(&mut self, key: &Key<'_>, ptr: EntryPtr) -> EntryPtr {
        // SAFETY: the entry is live; the view is not kept.
        let is_offloaded = unsafe { ptr.view() }.is_offloaded();
        if is_offloaded { self.load_entry(key) } else { ptr }
    }

    /// Keeps the record as a base, so that a small change need not write the whole value again.
    #[cold]
    fn load_entry(&mut self, key: &Key<'_>) -> EntryPtr {
        let (ptr, location) = self.replace_record(key);
        self.tiering().store().keep_base(key.hash, location);
        ptr
    }

    /// Replaces a key's record by its value. Returns the entry's address, and where the record was.
    fn replace_record(&mut self, key: &Key<'_>) -> (EntryPtr, Location) {
        let entry = self.stored_entry(key).expect("the key exists");
        let record = entry.record().expect("it is offloaded");
        let location = record.location();
        let loaded = entry.with_loaded(self.read_record(record));
        (self.exchange(self.index, key, loaded), location)
    }

    /// Prepares a read of an offloaded key, before the access is recorded: promotes its value if that
    /// is worthwhile. Returns the entry's address.
    #[cold]
    pub(super) fn consider_promotion(&mut self, key: &Key<'_>, ptr: EntryPtr) -> EntryPtr {
        // SAFETY: the entry is live; the view is not kept.
        let sampled = SampledKey::of(unsafe { ptr.view() }, self.clock);
        // A write such as `APPEND` also reads the value first, and needs its base.
        let is_only_read = self.may_hide_members;
        let is_short_string =
            sampled.kind() == Kind::String && self.stored_bytes(key) < PARTLY_READ_BYTES_MIN;
        if !self.tiering().should_promote(&sampled, key.hash) {
            ptr
        } else if is_only_read && is_short_string {
            self.replace_record(key).0
        } else {
            self.load_entry(key)
        }
    }

    /// An entry with the value of a live one: itself, or a temporary copy if it is offloaded.
    ///
    /// Reads therefore work without room in memory, and do not have to cause a later write.
    #[inline]
    pub(super) fn readable(&mut self, ptr: EntryPtr) -> EntryView<'_> {
        // SAFETY: the entry is live, and the borrow does not outlive `&mut self`.
        let view: EntryView<'_> = unsafe { ptr.view() };
        if view.is_offloaded() { self.temporary_copy(view) } else { view }
    }

    #[cold]
    fn temporary_copy(&mut self, entry: EntryView<'_>) -> EntryView<'_> {
        let record = entry.record().expect("it is offloaded");
        if !self.cold().copies.last().is_some_and(|(location, _)| record.is_at(location)) {
            // One command may read any number of keys. No earlier borrow outlives `&mut self`.
            self.cold().copies.clear();
            self.add_copy(entry);
        }
        self.cold().copies.last().expect("added above").1.view()
    }

    fn add_copy(&mut self, entry: EntryView<'_>) {
        let record = entry.record().expect("it is offloaded");
        let copy = entry.with_loaded(self.read_record(record));
        self.cold().copies.push((record.location(), copy));
    }

    /// The values of several live entries at once.
    pub(super) fn values_of(&mut self, ptrs: &[Option<EntryPtr>]) -> Vec<Option<ValueRef<'_>>> {
        // SAFETY: the entries are live, and no borrow outlives `&mut self`.
        let view = |ptr: EntryPtr| unsafe { ptr.view() };
        if let Some(cold) = &mut self.cold {
            cold.copies.clear();
        }
        // A key may be named any number of times.
        let mut copy_indexes = BTreeMap::new();
        for &ptr in ptrs.iter().flatten().filter(|ptr| view(**ptr).is_offloaded()) {
            let next_index = copy_indexes.len();
            copy_indexes.entry(ptr).or_insert_with(|| {
                self.add_copy(view(ptr));
                next_index
            });
        }
        let copies = self.cold.as_ref().map_or(&[][..], |cold| &cold.copies);
        let value = |ptr: EntryPtr| match copy_indexes.get(&ptr) {
            Some(index) => copies[*index].1.view().value(),
            None => view(ptr).value(),
        };
        ptrs.iter().map(|ptr| ptr.map(value)).collect()
    }
}
