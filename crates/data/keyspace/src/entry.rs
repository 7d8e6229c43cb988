//! An entry: key, expiry and value in one allocation behind a thin pointer.
//!
//! ```text
//! byte 0     shape: the value's kind, and flags for expiry, long key,
//!            encoding override and compact layout
//!      1..4  LRU/LFU access bits
//!      4..6  length of the key, if it is not long
//!      6..8  length of the value, if it is inline
//!      8..   [length of a long key: 8] [expiry: 8] [integer 8 | collection 8 | record in the tier 16 |
//!            array, document or buffer 24 | shared buffer 32] key [inline value]
//! ```
//!
//! Everything before the key is aligned to 8. But short strings are *compact*: aligned to 2, and with a byte for each length.
//!
//! ```text
//! byte 4     length of the key
//!      5     length of the value
//!      6..   [expiry: 8] key value
//! ```
//!
//! A key of 16 bytes with a string of 32 takes 54 bytes.
//! The size of the allocation follows from the header, so nothing is stored for it.
#![allow(unsafe_code)]

mod collection;
mod defrag;
mod lent;
mod offloaded;
mod other;
mod shape;

use std::alloc::{Layout, alloc, dealloc, handle_alloc_error};
use std::marker::PhantomData;
use std::ptr::NonNull;
use std::sync::Arc;

use bytes::Bytes;
use slotward_json::Document;
use slotward_sketch::Sketch;
use slotward_tier::Record;
use slotward_timeseries::Series;
use slotward_types::{UnixMillis, prefetch};

use crate::collections::Expiring;
use crate::collections::{Array, Hash, List, Set, SortedSet, Stream, VectorSet};
use crate::table::Thin;
use crate::tiering::Form;
use crate::value::{Encoding, EntryRef, KeyRef, Kind, Str, StrBuf, Value, ValueRef, parse_int};

pub(crate) use collection::{Collection, Foreign, collection_at, collection_ref};
use lent::Lent;
pub use lent::{LentValue, SnapshotRef};
use other::Other;
pub(crate) use shape::round_up;
use shape::{
    ALIGN, HEADER, SHAPE_COMPACT, SHAPE_ENCODING_OVERRIDE, SHAPE_EXPIRY, SHAPE_KIND,
    SHAPE_LONG_KEY, expiry_offset, payload_offset,
};

/// Maximum inline string length. Longer strings get a separate buffer.
const INLINE_MAX: usize = 1024;

/// Minimum length of a string that shares its buffer with requests and replies.
pub const SHARED_BYTES_MIN: usize = 32 << 10;

const INT: u8 = 0;
const INLINE: u8 = 1;
const BUFFER: u8 = 2;
const SHARED: u8 = 3;
const LIST: u8 = 4;
const HASH: u8 = 5;
const SET: u8 = 6;
const ZSET: u8 = 7;
const STREAM: u8 = 8;
const ARRAY: u8 = 9;
const OFFLOADED: u8 = 10;
const SKETCH: u8 = 11;
const JSON: u8 = 12;
const SERIES: u8 = 13;
const OTHER: u8 = 14;
const LENT: u8 = 15;

/// Pointer tag for entries with a TTL. The bit is free because entries are at least 2-byte aligned.
pub(crate) const VOLATILE: u64 = 1;

// Inline payloads must be small, need no more than entry alignment, and mostly share one size.
const _: () = assert!(
    size_of::<Array>() == 24
        && align_of::<Record>() <= ALIGN
        && size_of::<Document>() == 24
        && align_of::<Array>() <= ALIGN
        && align_of::<Document>() <= ALIGN
        && size_of::<Hash>() == 8
        && size_of::<Set>() == 8
        && size_of::<SortedSet>() == 8
        && size_of::<List>() == 8
        && align_of::<Hash>() <= ALIGN
        && align_of::<Set>() <= ALIGN
        && align_of::<SortedSet>() <= ALIGN
        && align_of::<List>() <= ALIGN
);

/// The value to store in an entry.
pub(crate) enum Payload<'a> {
    /// An integer.
    Int(i64),
    /// An integer whose encoding is reported as a string.
    IntText(i64),
    /// Borrowed bytes.
    Bytes(&'a [u8]),
    /// Owned bytes.
    Buffer(Vec<u8>),
    /// Owned bytes from an edit; never stored as an integer.
    Edited(Vec<u8>),
    /// Reference-counted bytes, in an allocation of the size class of their length.
    Shared(Bytes),
    /// A list.
    List(List),
    /// A hash.
    Hash(Hash),
    /// A set.
    Set(Set),
    /// A sorted set.
    ZSet(SortedSet),
    /// A stream.
    Stream(Box<Stream>),
    /// A sparse array.
    Array(Array),
    /// A value in the tier: see [`offloaded`].
    Offloaded(Record),
    /// A sketch.
    Sketch(Box<Sketch>),
    /// A JSON document.
    Json(Document),
    /// A time series.
    Series(Box<Series>),
    /// One of the remaining types.
    Other(Box<Other>),
    /// Another entry: see [`lent`].
    Lent(Arc<Lent>),
}

impl<'a> Payload<'a> {
    /// Wraps a client's string, as an integer if it is in canonical decimal form.
    #[inline]
    pub(crate) fn string(bytes: &'a [u8]) -> Payload<'a> {
        parse_int(bytes).map_or(Payload::Bytes(bytes), Payload::Int)
    }

    fn kind(&self) -> u8 {
        match self {
            Payload::Int(_) | Payload::IntText(_) => INT,
            Payload::Bytes(bytes) if bytes.len() <= INLINE_MAX => INLINE,
            Payload::Buffer(bytes) | Payload::Edited(bytes) if bytes.len() <= INLINE_MAX => INLINE,
            Payload::Bytes(_) | Payload::Buffer(_) | Payload::Edited(_) => BUFFER,
            Payload::Shared(_) => SHARED,
            Payload::List(_) => LIST,
            Payload::Hash(_) => HASH,
            Payload::Set(_) => SET,
            Payload::ZSet(_) => ZSET,
            Payload::Stream(_) => STREAM,
            Payload::Array(_) => ARRAY,
            Payload::Offloaded(_) => OFFLOADED,
            Payload::Sketch(_) => SKETCH,
            Payload::Json(_) => JSON,
            Payload::Series(_) => SERIES,
            Payload::Other(_) => OTHER,
            Payload::Lent(_) => LENT,
        }
    }

    /// The shape byte of an entry with this payload.
    #[inline]
    fn shape(&self, key_len: usize, expires_at: Option<UnixMillis>) -> u8 {
        let encoding_override = if matches!(self, Payload::IntText(_) | Payload::Edited(_)) {
            SHAPE_ENCODING_OVERRIDE
        } else {
            0
        };
        let expiry = if expires_at.is_some() { SHAPE_EXPIRY } else { 0 };
        shape::with_length_flags(
            self.kind() | encoding_override | expiry,
            key_len,
            self.inline_len(),
        )
    }

    fn inline_len(&self) -> usize {
        match self {
            Payload::Bytes(bytes) if bytes.len() <= INLINE_MAX => bytes.len(),
            Payload::Buffer(bytes) | Payload::Edited(bytes) if bytes.len() <= INLINE_MAX => {
                bytes.len()
            }
            _ => 0,
        }
    }
}

/// Whether a string of `len` bytes can share a buffer of this capacity without wasting memory.
pub(crate) fn can_share(len: usize, capacity: usize) -> bool {
    len >= SHARED_BYTES_MIN && round_up(len) == round_up(capacity)
}

impl From<Value> for Payload<'static> {
    fn from(value: Value) -> Self {
        match value {
            Value::String(StrBuf::Int(value)) => Payload::Int(value),
            Value::String(StrBuf::Bytes(bytes)) if can_share(bytes.len(), bytes.capacity()) => {
                Payload::Shared(bytes.into())
            }
            Value::String(StrBuf::Bytes(bytes)) => Payload::Buffer(bytes),
            Value::List(list) => Payload::List(list),
            Value::Hash(hash) => Payload::Hash(hash),
            Value::Set(set) => Payload::Set(set),
            Value::ZSet(zset) => Payload::ZSet(zset),
            Value::Stream(stream) => Payload::Stream(stream),
            Value::Array(array) => Payload::Array(array),
            Value::VectorSet(set) => Payload::Other(Box::new(Other::VectorSet(set))),
            Value::Sketch(sketch) => Payload::Sketch(sketch),
            Value::Json(document) => Payload::Json(document),
            Value::Series(series) => Payload::Series(series),
            Value::Suggestions(suggestions) => {
                Payload::Other(Box::new(Other::Suggestions(*suggestions)))
            }
            Value::Module(value) => Payload::Other(Box::new(Other::Module(value))),
        }
    }
}

/// A borrowed live entry.
#[derive(Clone, Copy)]
pub(crate) struct EntryView<'a> {
    at: NonNull<u8>,
    marker: PhantomData<&'a Entry>,
}

impl<'a> EntryView<'a> {
    #[inline]
    fn byte(self, offset: usize) -> u8 {
        // SAFETY: callers stay within the header; the entry lives for 'a.
        unsafe { *self.at.as_ptr().add(offset) }
    }

    #[inline]
    fn read_u16(self, offset: usize) -> usize {
        // SAFETY: callers stay within the header, at even offsets.
        usize::from(unsafe { self.at.as_ptr().add(offset).cast::<u16>().read() })
    }

    #[inline]
    fn at<T>(self, offset: usize) -> *mut T {
        // SAFETY: callers pass offsets within the allocation.
        unsafe { self.at.as_ptr().add(offset).cast() }
    }

    #[inline]
    fn shape(self) -> u8 {
        self.byte(0)
    }

    #[inline]
    fn kind_code(self) -> u8 {
        self.shape() & SHAPE_KIND
    }

    #[inline]
    fn is_compact(self) -> bool {
        self.shape() & SHAPE_COMPACT != 0
    }

    #[inline]
    fn key_len(self) -> usize {
        if self.is_compact() {
            return usize::from(self.byte(4));
        }
        if self.shape() & SHAPE_LONG_KEY == 0 {
            return self.read_u16(4);
        }
        // SAFETY: a long-key entry stores the key length at this aligned offset.
        unsafe { *self.at::<usize>(HEADER) }
    }

    #[inline]
    fn key_offset(self) -> usize {
        shape::key_offset(self.shape())
    }

    #[inline]
    fn inline_len(self) -> usize {
        if self.is_compact() { usize::from(self.byte(5)) } else { self.read_u16(6) }
    }

    /// # Safety
    /// The entry must be borrowed exclusively, and its allocation must match a value of this
    /// length.
    #[inline]
    unsafe fn set_inline_len(self, len: usize) {
        // SAFETY: the shape determines the offset of the length field, which is aligned.
        unsafe {
            if self.is_compact() {
                self.at::<u8>(5).write(len as u8);
            } else {
                self.at::<u16>(6).write(len as u16);
            }
        }
    }

    /// Whether this shape and length fit the same allocation without moving the key.
    #[inline]
    fn fits_in_place(self, shape: u8, inline_len: usize) -> bool {
        shape::key_offset(shape) == self.key_offset()
            && shape::layout(shape, self.key_len(), inline_len) == self.layout()
    }

    /// The key.
    #[inline]
    pub(crate) fn key(self) -> &'a [u8] {
        // SAFETY: the header gives the key's offset and length; the key lives for 'a and is
        // immutable.
        unsafe { std::slice::from_raw_parts(self.at(self.key_offset()), self.key_len()) }
    }

    /// Prefetches the start of the value. Useful once the entry's header is cached.
    #[inline]
    pub(crate) fn prefetch_value(self) {
        const LINE_BYTES: usize = 64;
        let (start, len) = match self.kind_code() {
            INLINE => (self.key().as_ptr_range().end, self.inline_len()),
            LIST | HASH | SET | ZSET | STREAM => {
                // SAFETY: the payload of these kinds is one aligned pointer. A tag in its low bits
                // does not change the cache line.
                (unsafe { *self.at::<*const u8>(payload_offset(self.shape())) }, 2 * LINE_BYTES)
            }
            _ => return,
        };
        // A fixed count avoids a branch on the length.
        for line in 1..=3 {
            prefetch(start.wrapping_add((line * LINE_BYTES).min(len)));
        }
        prefetch(start);
    }

    /// The expiry time, if any.
    #[inline]
    pub(crate) fn expires_at(self) -> Option<UnixMillis> {
        if self.shape() & SHAPE_EXPIRY == 0 {
            return None;
        }
        // SAFETY: `SHAPE_EXPIRY` is set, so the expiry field exists.
        Some(UnixMillis(unsafe { self.at::<i64>(expiry_offset(self.shape())).read_unaligned() }))
    }

    /// The earliest expiry time of a field or member.
    #[inline]
    pub(crate) fn field_expiry(self) -> Option<UnixMillis> {
        if !matches!(self.kind_code(), HASH | SET | ZSET) {
            return None;
        }
        match self.value() {
            ValueRef::Hash(hash) => hash.next_expiry(),
            ValueRef::Set(set) => set.next_expiry(),
            ValueRef::ZSet(zset) => zset.next_expiry(),
            _ => None,
        }
    }

    /// Whether the value is a collection whose members have all expired.
    #[inline]
    pub(crate) fn is_fully_expired(self, now: UnixMillis) -> bool {
        self.field_expiry().is_some()
            && self.value().as_expiring().is_some_and(|members| members.is_fully_expired(now))
    }

    /// Returns the value if it is a time series.
    #[inline]
    pub(crate) fn series(self) -> Option<&'a Series> {
        if !matches!(self.kind_code(), SERIES | LENT) {
            return None;
        }
        match self.value() {
            ValueRef::Series(series) => Some(series),
            _ => None,
        }
    }

    /// Whether the entry has expired.
    #[inline]
    pub(crate) fn is_expired(self, now: UnixMillis) -> bool {
        // As in Redis, a key is still live during the millisecond of its expiry time.
        self.expires_at().is_some_and(|at| now > at)
    }

    /// Whether the value is a string stored as an integer.
    #[inline]
    pub(crate) fn is_integer(self) -> bool {
        self.kind_code() == INT
    }

    /// Whether the value has the type of a loadable module.
    pub(crate) fn is_module_value(self) -> bool {
        self.kind_code() == OTHER && matches!(self.value(), ValueRef::Module(_))
    }

    /// Whether the value is a string.
    #[inline]
    pub(crate) fn is_string(self) -> bool {
        self.kind_code() <= SHARED
    }

    /// The value's type.
    #[inline]
    pub(crate) fn kind(self) -> Kind {
        match self.record() {
            Some(record) => Form::of_record(record).kind,
            None => self.value().kind(),
        }
    }

    /// The value, which must not be offloaded.
    #[inline]
    pub(crate) fn value(self) -> ValueRef<'a> {
        let offset = payload_offset(self.shape());
        // SAFETY: the shape identifies the payload, which is aligned and initialised. The entry's
        // owner keeps it alive and unchanged for 'a.
        unsafe {
            match self.kind_code() {
                INT => ValueRef::String(Str::Int(*self.at(offset))),
                INLINE => ValueRef::String(Str::Bytes({
                    let begin = self.at(self.key_offset() + self.key_len());
                    std::slice::from_raw_parts(begin, self.inline_len())
                })),
                BUFFER => ValueRef::String(Str::Bytes(&*self.at::<Vec<u8>>(offset))),
                SHARED => ValueRef::String(Str::Bytes(&*self.at::<Bytes>(offset))),
                LIST => ValueRef::List(&*self.at::<List>(offset)),
                HASH => ValueRef::Hash(&*self.at::<Hash>(offset)),
                SET => ValueRef::Set(&*self.at::<Set>(offset)),
                ZSET => ValueRef::ZSet(&*self.at::<SortedSet>(offset)),
                STREAM => ValueRef::Stream(&*self.at::<Box<Stream>>(offset)),
                ARRAY => ValueRef::Array(&*self.at::<Array>(offset)),
                SKETCH => ValueRef::Sketch(&*self.at::<Box<Sketch>>(offset)),
                JSON => ValueRef::Json(&*self.at::<Document>(offset)),
                SERIES => ValueRef::Series(&*self.at::<Box<Series>>(offset)),
                OTHER => (*self.at::<Box<Other>>(offset)).value(),
                _ => self.indirect_value(),
            }
        }
    }

    #[cold]
    fn indirect_value(self) -> ValueRef<'a> {
        assert!(self.is_lent(), "an offloaded value is used without being loaded");
        self.holder().value()
    }

    /// The string's buffer, if it is reference-counted.
    pub(crate) fn shared(self) -> Option<&'a Bytes> {
        // SAFETY: the payload of a `SHARED` entry is a `Bytes`, which lives for 'a.
        (self.kind_code() == SHARED).then(|| unsafe { &*self.at(payload_offset(self.shape())) })
    }

    /// The encoding reported by `OBJECT ENCODING`.
    pub(crate) fn encoding(self) -> Encoding {
        match self.kind_code() {
            BUFFER | SHARED => Encoding::Raw,
            LENT => self.holder().encoding(),
            OFFLOADED => Form::of_record(self.record().expect("it is offloaded")).encoding,
            INLINE if self.has_encoding_override() => Encoding::Raw,
            INT if self.has_encoding_override() => Encoding::EmbStr,
            _ => self.value().encoding(),
        }
    }

    /// Whether the string's reported encoding differs from the one its contents imply.
    pub(crate) fn has_encoding_override(self) -> bool {
        self.shape() & SHAPE_ENCODING_OVERRIDE != 0
    }

    /// The public view: key, value and expiry time.
    pub(crate) fn entry_ref(self) -> EntryRef<'a> {
        EntryRef { key: self.key(), value: self.value(), expires_at: self.expires_at() }
    }

    /// The public view without the value.
    pub(crate) fn key_ref(self) -> KeyRef<'a> {
        KeyRef { key: self.key(), kind: self.kind() }
    }

    /// The 24 LRU/LFU access bits.
    pub(crate) fn access(self) -> u32 {
        u32::from_le_bytes([self.byte(1), self.byte(2), self.byte(3), 0])
    }

    #[inline]
    fn layout(self) -> Layout {
        shape::layout(self.shape(), self.key_len(), self.inline_len())
    }

    /// Total memory usage, including the value's heap allocations. Lending does not change it.
    #[inline]
    pub(crate) fn memory(self) -> usize {
        if self.kind_code() <= INLINE {
            return self.layout().size();
        }
        let holder = self.holder();
        holder.layout().size() + holder.heap_bytes()
    }

    /// Heap bytes outside the entry's own allocation.
    fn heap_bytes(self) -> usize {
        if let Some(record) = self.record() {
            return record.heap_bytes();
        }
        match self.value() {
            ValueRef::String(_) if self.kind_code() == BUFFER => {
                // SAFETY: the payload of a `BUFFER` entry is a `Vec<u8>`.
                round_up(unsafe { (*self.at::<Vec<u8>>(payload_offset(self.shape()))).capacity() })
            }
            ValueRef::String(_) => self.shared().map_or(0, |bytes| round_up(bytes.len())),
            ValueRef::List(list) => list.heap_bytes(),
            ValueRef::Hash(hash) => hash.heap_bytes(),
            ValueRef::Set(set) => set.heap_bytes(),
            ValueRef::ZSet(zset) => zset.heap_bytes(),
            ValueRef::Stream(stream) => size_of::<Stream>() + stream.heap_bytes(),
            ValueRef::Array(array) => array.heap_bytes(),
            ValueRef::VectorSet(set) => size_of::<(Other, VectorSet)>() + set.heap_bytes(),
            ValueRef::Sketch(sketch) => size_of::<Sketch>() + sketch.heap_bytes(),
            ValueRef::Json(document) => document.heap_bytes(),
            ValueRef::Series(series) => size_of::<Series>() + series.heap_bytes(),
            ValueRef::Suggestions(suggestions) => size_of::<Other>() + suggestions.heap_bytes(),
            ValueRef::Module(value) => size_of::<Other>() + value.bytes,
        }
    }
}

/// An owned entry.
pub(crate) struct Entry(NonNull<u8>);

// SAFETY: an entry exclusively owns its allocation, and all payload types are `Send`.
unsafe impl Send for Entry {}
// SAFETY: shared references only allow reads, and all payload types are `Sync`.
unsafe impl Sync for Entry {}
const _: () = {
    const fn assert_send_sync<T: Send + Sync>() {}
    assert_send_sync::<(Vec<u8>, List, Hash, Set, SortedSet, Box<Stream>, Array, Record)>();
    assert_send_sync::<(Box<Sketch>, Box<Series>, Document, Box<Other>)>();
};

impl Entry {
    /// A new entry.
    pub(crate) fn new(
        key: &[u8],
        payload: Payload<'_>,
        expires_at: Option<UnixMillis>,
        access: u32,
    ) -> Entry {
        let shape = payload.shape(key.len(), expires_at);
        let inline = payload.inline_len();
        let layout = shape::layout(shape, key.len(), inline);
        // SAFETY: the layout's size is at least the header's.
        let Some(at) = NonNull::new(unsafe { alloc(layout) }) else { handle_alloc_error(layout) };
        let entry = Entry(at);
        let view = entry.view();
        // SAFETY: the allocation is sized for this shape, and only its fields are written. They are
        // aligned as described in the module docs.
        unsafe {
            view.at::<u8>(0).write(shape);
            if view.is_compact() {
                view.at::<u8>(4).write(key.len() as u8);
            } else {
                view.at::<u16>(4).write(key.len() as u16);
            }
            view.set_inline_len(inline);
            if shape & SHAPE_LONG_KEY != 0 {
                view.at::<usize>(HEADER).write(key.len());
            }
            std::ptr::copy_nonoverlapping(key.as_ptr(), view.at(view.key_offset()), key.len());
        }
        entry.write_access(access);
        entry.write_expiry(expires_at);
        entry.write_payload(payload);
        entry
    }

    /// Borrows the entry.
    #[inline]
    pub(crate) fn view(&self) -> EntryView<'_> {
        EntryView { at: self.0, marker: PhantomData }
    }

    fn write_access(&self, access: u32) {
        let bytes = access.to_le_bytes();
        // SAFETY: the write is within header bytes 1..4.
        unsafe { std::ptr::copy_nonoverlapping(bytes.as_ptr(), self.view().at(1), 3) };
    }

    /// Writes the expiry time, if given. The entry must then have an expiry field.
    fn write_expiry(&self, expires_at: Option<UnixMillis>) {
        let view = self.view();
        if let Some(at) = expires_at {
            assert!(view.shape() & SHAPE_EXPIRY != 0, "entry has no expiry field");
            // SAFETY: `SHAPE_EXPIRY` is set, so the expiry field exists.
            unsafe { view.at::<i64>(expiry_offset(view.shape())).write_unaligned(at.0) };
        }
    }

    /// Writes the payload into uninitialised or moved-out storage. The shape must match it.
    fn write_payload(&self, payload: Payload<'_>) {
        let view = self.view();
        debug_assert_eq!(view.kind_code(), payload.kind());
        let offset = payload_offset(view.shape());
        let inline = |bytes: &[u8]| {
            // SAFETY: the allocation fits an inline value of this length after the key.
            unsafe {
                let begin = view.at(view.key_offset() + view.key_len());
                std::ptr::copy_nonoverlapping(bytes.as_ptr(), begin, bytes.len());
            }
        };
        let is_inline = view.kind_code() == INLINE;
        // SAFETY: this shape has aligned storage for the payload at `offset`.
        unsafe {
            match payload {
                Payload::Int(value) | Payload::IntText(value) => {
                    view.at::<i64>(offset).write(value);
                }
                Payload::Bytes(bytes) if is_inline => inline(bytes),
                Payload::Buffer(bytes) | Payload::Edited(bytes) if is_inline => inline(&bytes),
                Payload::Bytes(bytes) => view.at::<Vec<u8>>(offset).write(bytes.to_vec()),
                Payload::Buffer(bytes) | Payload::Edited(bytes) => {
                    view.at::<Vec<u8>>(offset).write(bytes);
                }
                Payload::Shared(bytes) => view.at::<Bytes>(offset).write(bytes),
                Payload::List(list) => view.at::<List>(offset).write(list),
                Payload::Hash(hash) => view.at::<Hash>(offset).write(hash),
                Payload::Set(set) => view.at::<Set>(offset).write(set),
                Payload::ZSet(zset) => view.at::<SortedSet>(offset).write(zset),
                Payload::Stream(stream) => view.at::<Box<Stream>>(offset).write(stream),
                Payload::Array(array) => view.at::<Array>(offset).write(array),
                Payload::Offloaded(record) => view.at::<Record>(offset).write(record),
                Payload::Sketch(sketch) => view.at::<Box<Sketch>>(offset).write(sketch),
                Payload::Json(document) => view.at::<Document>(offset).write(document),
                Payload::Series(series) => view.at::<Box<Series>>(offset).write(series),
                Payload::Other(other) => view.at::<Box<Other>>(offset).write(other),
                Payload::Lent(lent) => view.at::<Arc<Lent>>(offset).write(lent),
            }
        }
    }

    /// Moves the payload out. Afterwards the entry may only be freed or rewritten.
    ///
    /// # Safety
    /// The entry's copy of the payload must not be used again.
    unsafe fn read_payload(&self) -> Payload<'_> {
        let view = self.view();
        let offset = payload_offset(view.shape());
        // SAFETY: the shape identifies the payload's type, and the caller does not use the original
        // again.
        unsafe {
            match view.kind_code() {
                BUFFER => Payload::Buffer(view.at::<Vec<u8>>(offset).read()),
                SHARED => Payload::Shared(view.at::<Bytes>(offset).read()),
                LIST => Payload::List(view.at::<List>(offset).read()),
                HASH => Payload::Hash(view.at::<Hash>(offset).read()),
                SET => Payload::Set(view.at::<Set>(offset).read()),
                ZSET => Payload::ZSet(view.at::<SortedSet>(offset).read()),
                STREAM => Payload::Stream(view.at::<Box<Stream>>(offset).read()),
                ARRAY => Payload::Array(view.at::<Array>(offset).read()),
                OFFLOADED => Payload::Offloaded(view.at::<Record>(offset).read()),
                SKETCH => Payload::Sketch(view.at::<Box<Sketch>>(offset).read()),
                JSON => Payload::Json(view.at::<Document>(offset).read()),
                SERIES => Payload::Series(view.at::<Box<Series>>(offset).read()),
                OTHER => Payload::Other(view.at::<Box<Other>>(offset).read()),
                LENT => Payload::Lent(view.at::<Arc<Lent>>(offset).read()),
                _ => match view.value() {
                    ValueRef::String(Str::Int(value)) => Payload::Int(value),
                    ValueRef::String(Str::Bytes(bytes)) => Payload::Bytes(bytes),
                    _ => unreachable!("collections are handled above"),
                },
            }
        }
    }

    /// Frees the allocation without dropping the payload.
    ///
    /// # Safety
    /// The payload must have been moved out.
    unsafe fn free(self) {
        let layout = self.view().layout();
        let at = self.0;
        std::mem::forget(self);
        // SAFETY: the header still gives the allocation's layout.
        unsafe { dealloc(at.as_ptr(), layout) };
    }

    /// Updates the access bits.
    #[inline]
    pub(crate) fn touch(view: EntryView<'_>, access: u32) {
        if view.access() != access & 0xff_ffff {
            let bytes = access.to_le_bytes();
            // SAFETY: no outstanding reference covers header bytes 1..4, and the caller holds the
            // slot, so there are no concurrent readers.
            unsafe { std::ptr::copy_nonoverlapping(bytes.as_ptr(), view.at(1), 3) };
        }
    }

    /// Sets a string's encoding override flag.
    pub(crate) fn set_encoding_override(view: EntryView<'_>) {
        assert!(view.is_string(), "only strings have an encoding override");
        // SAFETY: no outstanding reference covers the first header byte, and the caller holds the
        // slot, so there are no concurrent readers.
        unsafe { view.at::<u8>(0).write(view.shape() | SHAPE_ENCODING_OVERRIDE) };
    }

    /// Clears the encoding override flag before the string is overwritten.
    #[inline]
    fn clear_encoding_override(view: EntryView<'_>) {
        if view.has_encoding_override() {
            // SAFETY: this is the first header byte, and the view is exclusive.
            unsafe { view.at::<u8>(0).write(view.shape() & !SHAPE_ENCODING_OVERRIDE) };
        }
    }

    /// Overwrites a string in place if the new one has the same representation and size class.
    /// Otherwise does nothing and returns `false`. The view must be exclusive.
    #[inline]
    pub(crate) fn overwrite(view: EntryView<'_>, payload: &Payload<'_>) -> bool {
        match payload {
            Payload::Int(value) if view.is_integer() => Self::set_integer(view, *value),
            Payload::Bytes(bytes) if view.kind_code() == INLINE && bytes.len() <= INLINE_MAX => {
                let begin = view.key_offset() + view.key_len();
                let len = bytes.len();
                if len != view.inline_len()
                    && !view.fits_in_place(
                        shape::with_length_flags(view.shape(), view.key_len(), len),
                        len,
                    )
                {
                    return false;
                }
                Self::clear_encoding_override(view);
                // SAFETY: the allocation fits an inline value of this length after the key, and no
                // other reference to it exists.
                unsafe {
                    view.set_inline_len(len);
                    std::ptr::copy_nonoverlapping(bytes.as_ptr(), view.at(begin), bytes.len());
                }
            }
            _ => return false,
        }
        true
    }

    /// Overwrites the entry's integer. The view must be exclusive.
    ///
    /// # Panics
    /// If the value is not an integer.
    #[inline]
    pub(crate) fn set_integer(view: EntryView<'_>, value: i64) {
        assert!(view.is_integer(), "entry is not an integer");
        Self::clear_encoding_override(view);
        // SAFETY: the payload is an aligned `i64`, and the view is exclusive.
        unsafe { view.at::<i64>(payload_offset(view.shape())).write(value) };
    }

    /// Replaces the payload and expiry time, in place if the size class is unchanged.
    #[inline]
    pub(crate) fn with_payload(
        self,
        payload: Payload<'_>,
        expires_at: Option<UnixMillis>,
        access: u32,
    ) -> Entry {
        let view = self.view();
        let shape = payload.shape(view.key_len(), expires_at);
        let inline = payload.inline_len();
        if !view.fits_in_place(shape, inline) {
            return Entry::new(view.key(), payload, expires_at, access);
        }
        // SAFETY: the payload is dropped here and rewritten below; in between nothing panics.
        drop(unsafe { self.read_payload() });
        // SAFETY: these are header fields, and the layout they imply is unchanged, as checked
        // above.
        unsafe {
            view.at::<u8>(0).write(shape);
            view.set_inline_len(inline);
        }
        self.write_access(access);
        self.write_expiry(expires_at);
        self.write_payload(payload);
        self
    }

    /// Replaces the expiry time.
    pub(crate) fn with_expiry(mut self, expires_at: Option<UnixMillis>) -> Entry {
        if let Some(record) = self.record_mut() {
            record.mark_new_expiry();
        }
        let view = self.view();
        if expires_at.is_some() == view.expires_at().is_some() {
            self.write_expiry(expires_at);
            return self;
        }
        // SAFETY: the payload moves to the new entry, and the old one is freed without dropping it.
        unsafe {
            let payload = self.read_payload();
            let new = Entry::new(view.key(), payload, expires_at, view.access());
            if view.has_encoding_override() {
                Entry::set_encoding_override(new.view());
            }
            self.free();
            new
        }
    }

    /// Consumes the entry and returns its value and expiry time.
    pub(crate) fn into_value(self) -> (Value, Option<UnixMillis>) {
        let expires_at = self.view().expires_at();
        // SAFETY: the payload moves to the value, and the entry is freed without dropping it.
        unsafe {
            let value = match self.read_payload() {
                Payload::Int(value) | Payload::IntText(value) => Value::String(StrBuf::Int(value)),
                Payload::Bytes(bytes) => Value::String(StrBuf::Bytes(bytes.to_vec())),
                Payload::Buffer(bytes) | Payload::Edited(bytes) => {
                    Value::String(StrBuf::Bytes(bytes))
                }
                Payload::Shared(bytes) => Value::String(StrBuf::Bytes(bytes.into())),
                Payload::List(list) => Value::List(list),
                Payload::Hash(hash) => Value::Hash(hash),
                Payload::Set(set) => Value::Set(set),
                Payload::ZSet(zset) => Value::ZSet(zset),
                Payload::Stream(stream) => Value::Stream(stream),
                Payload::Array(array) => Value::Array(array),
                Payload::Offloaded(_) => unreachable!("an offloaded value is loaded first"),
                Payload::Sketch(sketch) => Value::Sketch(sketch),
                Payload::Json(document) => Value::Json(document),
                Payload::Series(series) => Value::Series(series),
                Payload::Other(other) => other.into_value(),
                Payload::Lent(lent) => lent.into_entry().into_value().0,
            };
            self.free();
            (value, expires_at)
        }
    }

    /// Makes a reference-counted string editable. It is copied only if a reply still uses it.
    pub(crate) fn into_editable(self) -> Entry {
        let view = self.view();
        let Some(bytes) = view.shared().cloned() else { return self };
        let key = view.key().to_vec();
        let expires_at = view.expires_at();
        let access = view.access();
        drop(self);
        Entry::new(&key, Payload::Edited(bytes.into()), expires_at, access)
    }

    /// Returns the string's heap buffer for in-place edits, or `None` if the value has no such
    /// buffer.
    pub(crate) fn buffer_mut(&mut self) -> Option<&mut Vec<u8>> {
        let view = self.view();
        (view.kind_code() == BUFFER)
            // SAFETY: the payload of a `BUFFER` entry is a `Vec<u8>`; `&mut self` guarantees
            // exclusive access.
            .then(|| unsafe { &mut *view.at::<Vec<u8>>(payload_offset(view.shape())) })
    }
}

impl Entry {
    #[inline]
    unsafe fn view_of<'a>(raw: u64) -> EntryView<'a> {
        let address = (raw & !VOLATILE) as usize;
        let at = std::ptr::with_exposed_provenance_mut(address);
        // SAFETY: entries are never at address zero.
        EntryView { at: unsafe { NonNull::new_unchecked(at) }, marker: PhantomData }
    }
}

// SAFETY: entries have stable 48-bit addresses, aligned so that the tag fits, and their keys never
// change.
unsafe impl Thin for Entry {
    type View<'a> = EntryView<'a>;

    #[inline]
    fn into_raw(self) -> u64 {
        let tag = if self.view().shape() & SHAPE_EXPIRY != 0 { VOLATILE } else { 0 };
        let address = self.0.as_ptr().expose_provenance() as u64;
        std::mem::forget(self);
        address | tag
    }

    #[inline]
    unsafe fn from_raw(raw: u64) -> Self {
        // SAFETY: `raw` came from `into_raw`.
        Entry(unsafe { Entry::view_of(raw) }.at)
    }

    #[inline]
    unsafe fn key<'a>(raw: u64) -> &'a [u8] {
        // SAFETY: guaranteed by the trait's contract.
        unsafe { Entry::view_of::<'a>(raw) }.key()
    }

    #[inline]
    unsafe fn view<'a>(raw: u64) -> EntryView<'a> {
        // SAFETY: guaranteed by the trait's contract.
        unsafe { Entry::view_of(raw) }
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        let layout = self.view().layout();
        // SAFETY: the payload is dropped once, then the allocation is freed with its size.
        unsafe {
            drop(self.read_payload());
            dealloc(self.0.as_ptr(), layout);
        }
    }
}

#[cfg(test)]
mod tests;
