//! Lends a large value to snapshots, which encode it later without its slot's lock.
//!
//! The entry is moved behind a reference count, and a wrapper takes its place in the table. Reads
//! see through the wrapper. It has the key's TTL and access bits, so changing those or deleting the
//! key copies nothing. The next change of the value takes the entry back, or copies it if a snapshot
//! still needs it.
//!
//! **Invariant:** a lent entry does not change.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use slotward_sketch::Sketch;
use slotward_types::note_retained;

use super::{Entry, EntryView, LENT, Payload, payload_offset};
use crate::value::{Value, ValueRef};

/// The shared part of a lent entry.
pub(crate) struct Lent {
    entry: Entry,
    /// Whether writers have given up waiting for it.
    is_overdue: AtomicBool,
}

/// A snapshot's handle to a value.
pub struct LentValue(Arc<Lent>);

impl LentValue {
    /// The value, as it was when it was lent.
    pub fn get(&self) -> ValueRef<'_> {
        self.0.entry.view().value()
    }
}

impl From<Value> for LentValue {
    fn from(value: Value) -> LentValue {
        LentValue(Lent::new(Entry::new(b"", value.into(), None, 0)))
    }
}

impl std::fmt::Debug for LentValue {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "LentValue({})", self.get().type_name())
    }
}

/// A value that a writer would have to copy, because a snapshot has not encoded it yet.
#[derive(Debug)]
pub struct SnapshotRef {
    lent: Weak<Lent>,
    /// The size of that copy.
    pub copy_bytes: usize,
}

impl SnapshotRef {
    /// Whether there is still reason to wait.
    pub fn is_outstanding(&self) -> bool {
        self.lent.strong_count() > 1
    }

    /// Lets all writers copy the value.
    pub fn give_up(&self) {
        if let Some(lent) = self.lent.upgrade() {
            lent.is_overdue.store(true, Ordering::Relaxed);
        }
    }
}

impl Lent {
    fn new(entry: Entry) -> Arc<Lent> {
        Arc::new(Lent { entry, is_overdue: AtomicBool::new(false) })
    }

    /// Takes the entry back, or copies it.
    pub(super) fn into_entry(self: Arc<Lent>) -> Entry {
        Arc::try_unwrap(self).map_or_else(|lent| lent.copy(), |lent| lent.entry)
    }

    #[cold]
    fn copy(&self) -> Entry {
        note_retained();
        let view = self.entry.view();
        let value = match view.value() {
            ValueRef::List(list) => Value::List(list.share()),
            ValueRef::Stream(stream) => Value::Stream(Box::new(stream.share())),
            value => value.to_value(),
        };
        let copy = Entry::new(view.key(), value.into(), None, 0);
        if view.has_encoding_override() {
            Entry::set_encoding_override(copy.view());
        }
        copy
    }

    /// The bytes that [`Lent::copy`] copies at once. Some types share their parts instead.
    fn copy_bytes(&self) -> usize {
        match self.entry.view().value() {
            ValueRef::List(_) | ValueRef::Series(_) => 0,
            ValueRef::Sketch(Sketch::Bloom(_) | Sketch::Cuckoo(_)) => 0,
            ValueRef::Stream(stream) => stream.unshared_bytes(),
            value => value.content_bytes(),
        }
    }
}

impl<'a> EntryView<'a> {
    #[inline]
    fn lent(self) -> Option<&'a Arc<Lent>> {
        // SAFETY: the payload of a `LENT` entry is an `Arc<Lent>`, which lives for 'a.
        self.is_lent().then(|| unsafe { &*self.at(payload_offset(self.shape())) })
    }

    /// Whether this is the wrapper of a lent entry.
    #[inline]
    pub(crate) fn is_lent(self) -> bool {
        self.kind_code() == LENT
    }

    /// The entry that has the value: the lent one, or else this one. Only for reading.
    #[inline]
    pub(crate) fn holder(self) -> EntryView<'a> {
        self.lent().map_or(self, |lent| lent.entry.view())
    }

    /// A handle for a snapshot, if the entry is lent.
    pub(crate) fn lent_value(self) -> Option<LentValue> {
        let lent = self.lent()?;
        lent.is_overdue.store(false, Ordering::Relaxed);
        Some(LentValue(lent.clone()))
    }

    /// Whether a snapshot still has the value.
    pub(crate) fn is_borrowed(self) -> bool {
        self.lent().is_some_and(|lent| Arc::strong_count(lent) > 1)
    }

    /// The snapshot reference that a writer could wait for, if any.
    pub(crate) fn snapshot_ref(self) -> Option<SnapshotRef> {
        let lent = self.lent().filter(|lent| !lent.is_overdue.load(Ordering::Relaxed))?;
        self.is_borrowed()
            .then(|| SnapshotRef { lent: Arc::downgrade(lent), copy_bytes: lent.copy_bytes() })
    }
}

impl Entry {
    /// Wraps the entry, so that it can be lent.
    pub(crate) fn into_lent(self) -> Entry {
        let view = self.view();
        let key = view.key().to_vec();
        let expires_at = view.expires_at();
        let access = view.access();
        Entry::new(&key, Payload::Lent(Lent::new(self)), expires_at, access)
    }

    /// Undoes [`Entry::into_lent`], by copying the value if a snapshot still has it.
    pub(crate) fn into_owned(self) -> Entry {
        let view = self.view();
        let Some(lent) = view.lent().cloned() else { return self };
        let expires_at = view.expires_at();
        let access = view.access();
        drop(self);
        let entry = lent.into_entry().with_expiry(expires_at);
        entry.write_access(access);
        entry
    }
}
