//! Records in the hash tables of collections: one allocation per member or field, behind a thin
//! pointer.
//!
//! ```text
//! MemberRecord   length | member
//! FieldRecord    length | length | field | value
//! ScoreRecord    score (8) | length | member
//! ```
//!
//! A length is one byte below 254, else 254 and four bytes. The size of the allocation follows from
//! the lengths, so nothing else is stored. In a record with a TTL, 255 and seven bytes of expiry time
//! precede the first length.
#![allow(unsafe_code)]

use std::alloc::{Layout, alloc, dealloc, handle_alloc_error};
use std::mem::ManuallyDrop;
use std::ptr::NonNull;

use slotward_types::{Defrag, UnixMillis};

use super::tree::MemberPtr;
use crate::entry::round_up;
use crate::table::Thin;

const LONG_LEN_MARKER: u8 = 254;
const TTL_MARKER: u8 = 255;
/// The size of the marker and the expiry time.
const TTL_BYTES: usize = 8;
/// Later times are stored as this one, in the year 287396. Up to it, a time is exact as a score.
const TIME_MAX: i64 = 1 << 53;

/// Encoded size of a length.
const fn len_width(len: usize) -> usize {
    if len < LONG_LEN_MARKER as usize { 1 } else { 5 }
}

/// Writes a length and returns how many bytes it took.
///
/// # Safety
/// `at` must be valid for writes of [`len_width`] bytes.
unsafe fn write_len(at: *mut u8, len: usize) -> usize {
    // SAFETY: the caller guarantees `len_width(len)` writable bytes.
    unsafe {
        if len < LONG_LEN_MARKER as usize {
            at.write(len as u8);
            return 1;
        }
        let long = u32::try_from(len).expect("a member, field or value is below 4 GiB");
        at.write(LONG_LEN_MARKER);
        at.add(1).cast::<[u8; 4]>().write(long.to_le_bytes());
        5
    }
}

/// Returns a length and its encoded size, including any expiry time before it.
///
/// # Safety
/// `at` must point to a length written by [`write_len`].
#[inline]
unsafe fn read_len(at: *const u8) -> (usize, usize) {
    // SAFETY: `at` points to an encoded length, whose first byte determines its size.
    unsafe {
        let first = at.read();
        if first < LONG_LEN_MARKER {
            return (first as usize, 1);
        }
        let skipped = if first == TTL_MARKER { TTL_BYTES } else { 0 };
        match at.add(skipped).read() {
            LONG_LEN_MARKER => {
                let len = u32::from_le_bytes(at.add(skipped + 1).cast::<[u8; 4]>().read());
                (len as usize, skipped + 5)
            }
            len => (len as usize, skipped + 1),
        }
    }
}

/// # Safety
/// `at` must point to a record's first length, or to the expiry time before it.
#[inline]
unsafe fn read_expiry(at: *const u8) -> Option<UnixMillis> {
    // SAFETY: seven bytes follow the marker.
    unsafe {
        (at.read() == TTL_MARKER).then(|| {
            let [a, b, c, d, e, f, g] = at.add(1).cast::<[u8; 7]>().read();
            UnixMillis(i64::from_le_bytes([a, b, c, d, e, f, g, 0]))
        })
    }
}

/// Allocates a copy of a record's bytes, with another expiry time at `offset`.
fn copy_with_expiry(record: &[u8], offset: usize, at: Option<UnixMillis>) -> NonNull<u8> {
    let (head, rest) = record.split_at(offset);
    let rest = if rest[0] == TTL_MARKER { &rest[TTL_BYTES..] } else { rest };
    let ttl = at.map(|at| (at.0.clamp(0, TIME_MAX) << 8 | i64::from(TTL_MARKER)).to_le_bytes());
    let parts = [head, ttl.as_ref().map_or(&[], |ttl| &ttl[..TTL_BYTES]), rest];
    let copy = allocate(parts.iter().map(|part| part.len()).sum());
    let mut written = 0;
    for part in parts {
        // SAFETY: the new allocation has room for all parts.
        unsafe { copy.as_ptr().add(written).copy_from_nonoverlapping(part.as_ptr(), part.len()) };
        written += part.len();
    }
    copy
}

fn layout(size: usize) -> Layout {
    Layout::from_size_align(size, 1).expect("record size fits in isize")
}

fn allocate(size: usize) -> NonNull<u8> {
    let layout = layout(size);
    // SAFETY: every record has at least its length byte, so the size is not zero.
    let at = unsafe { alloc(layout) };
    NonNull::new(at).unwrap_or_else(|| handle_alloc_error(layout))
}

/// # Safety
/// `at` must come from [`allocate`] with this size and not be used again.
unsafe fn free(at: NonNull<u8>, size: usize) {
    // SAFETY: the same layout was given to `alloc`.
    unsafe { dealloc(at.as_ptr(), Layout::from_size_align_unchecked(size, 1)) }
}

/// A record in a collection's hash table.
pub(crate) trait Record: Thin + Send + Sync {
    /// Allocation size, rounded up to the size class.
    fn size(&self) -> usize;

    /// The pointer that a table stores for this record.
    fn raw(&self) -> u64;

    /// The expiry time, if any.
    fn expires_at(&self) -> Option<UnixMillis>;

    /// Returns a copy with this expiry time.
    fn with_expiry(&self, at: Option<UnixMillis>) -> Self;

    /// Returns a copy if replacing the record with it reduces fragmentation.
    fn relocated(&self, defrag: &mut Defrag) -> Option<Self>;
}

/// Borrows the record behind a table's pointer.
///
/// # Safety
/// `raw` must be a record that stays alive while the result is used.
#[inline]
pub(crate) unsafe fn borrow_raw<R: Record>(raw: u64) -> ManuallyDrop<R> {
    // SAFETY: guaranteed by the caller. The record is not dropped.
    ManuallyDrop::new(unsafe { R::from_raw(raw) })
}

/// The size of a record whose last part is `last`.
fn size_through(record: NonNull<u8>, last: &[u8]) -> usize {
    last.as_ptr_range().end.addr() - record.addr().get()
}

fn raw_of(at: NonNull<u8>) -> u64 {
    at.as_ptr().expose_provenance() as u64
}

/// # Safety
/// `raw` must come from [`raw_of`].
#[inline]
unsafe fn pointer_of(raw: u64) -> NonNull<u8> {
    // SAFETY: `raw` was created from a non-null pointer.
    unsafe { NonNull::new_unchecked(std::ptr::with_exposed_provenance_mut(raw as usize)) }
}

macro_rules! record {
    ($(#[$doc:meta])* $name:ident, $view:ty, $lend:expr, $ttl_offset:expr) => {
        $(#[$doc])*
        #[repr(transparent)]
        pub(crate) struct $name(NonNull<u8>);

        // SAFETY: a record owns its allocation exclusively, like `Box<[u8]>`.
        unsafe impl Send for $name {}
        // SAFETY: nothing changes through a shared reference.
        unsafe impl Sync for $name {}

        impl Drop for $name {
            fn drop(&mut self) {
                let size = self.size();
                // SAFETY: the pointer came from `allocate` with this size, and we own it.
                unsafe { free(self.0, size) }
            }
        }

        // SAFETY: the record is just a pointer, and user-space addresses are below 2^48.
        unsafe impl Thin for $name {
            type View<'a> = $view;

            fn into_raw(self) -> u64 {
                raw_of(ManuallyDrop::new(self).0)
            }

            unsafe fn from_raw(raw: u64) -> Self {
                // SAFETY: the caller passes a value returned by `into_raw`.
                Self(unsafe { pointer_of(raw) })
            }

            #[inline]
            unsafe fn key<'a>(raw: u64) -> &'a [u8] {
                // SAFETY: the caller guarantees that the record lives for 'a.
                unsafe { Self::key_at(pointer_of(raw)) }
            }

            #[inline]
            unsafe fn view<'a>(raw: u64) -> $view
            where
                Self: 'a,
            {
                // SAFETY: the caller guarantees that the record lives for 'a.
                unsafe { $lend(pointer_of(raw)) }
            }
        }

        impl Record for $name {
            fn size(&self) -> usize {
                round_up(self.size())
            }

            #[inline]
            fn raw(&self) -> u64 {
                raw_of(self.0)
            }

            #[inline]
            fn expires_at(&self) -> Option<UnixMillis> {
                // SAFETY: the record has a length or an expiry time at this offset.
                unsafe { read_expiry(self.0.as_ptr().add($ttl_offset)) }
            }

            fn with_expiry(&self, at: Option<UnixMillis>) -> Self {
                // SAFETY: the record owns an allocation of this size, all of it initialised.
                let bytes = unsafe { std::slice::from_raw_parts(self.0.as_ptr(), self.size()) };
                Self(copy_with_expiry(bytes, $ttl_offset, at))
            }

            fn relocated(&self, defrag: &mut Defrag) -> Option<Self> {
                // SAFETY: the record owns an allocation with this layout.
                let should_move = unsafe { defrag.should_move(self.0, layout($name::size(self))) };
                should_move.then(|| self.with_expiry(self.expires_at()))
            }
        }
    };
}

record! {
    /// A member of a set.
    MemberRecord, &'a [u8], MemberRecord::key_at, 0
}
record! {
    /// A field of a hash with its value.
    FieldRecord, FieldView<'a>, FieldRecord::view_at, 0
}
record! {
    /// A member of a sorted set with its score.
    ScoreRecord, ScoreView<'a>, ScoreRecord::view_at, SCORE_BYTES
}

/// A borrowed field and value.
#[derive(Clone, Copy)]
pub(crate) struct FieldView<'a> {
    pub(crate) field: &'a [u8],
    pub(crate) value: &'a [u8],
}

/// A borrowed sorted set member.
#[derive(Clone, Copy)]
pub(crate) struct ScoreView<'a> {
    pub(crate) member: &'a [u8],
    pub(crate) score: f64,
    pub(crate) ptr: ScorePtr,
}

impl MemberRecord {
    pub(crate) fn new(member: &[u8]) -> Self {
        let at = allocate(len_width(member.len()) + member.len());
        // SAFETY: the allocation is large enough for the length and the member.
        unsafe {
            let width = write_len(at.as_ptr(), member.len());
            at.as_ptr().add(width).copy_from_nonoverlapping(member.as_ptr(), member.len());
        }
        Self(at)
    }

    pub(crate) fn member(&self) -> &[u8] {
        // SAFETY: the record lives as long as the reference to it.
        unsafe { Self::key_at(self.0) }
    }

    fn size(&self) -> usize {
        size_through(self.0, self.member())
    }

    /// # Safety
    /// The record at `raw` must live for `'a`.
    #[inline]
    unsafe fn key_at<'a>(raw: NonNull<u8>) -> &'a [u8] {
        // SAFETY: `new` wrote a length and that many bytes.
        unsafe {
            let (len, width) = read_len(raw.as_ptr());
            std::slice::from_raw_parts(raw.as_ptr().add(width), len)
        }
    }
}

impl FieldRecord {
    pub(crate) fn new(field: &[u8], value: &[u8]) -> Self {
        let header_len = len_width(field.len()) + len_width(value.len());
        let at = allocate(header_len + field.len() + value.len());
        // SAFETY: the allocation is large enough for both lengths and both strings.
        unsafe {
            let start = at.as_ptr();
            let width = write_len(start, field.len());
            write_len(start.add(width), value.len());
            start.add(header_len).copy_from_nonoverlapping(field.as_ptr(), field.len());
            start
                .add(header_len + field.len())
                .copy_from_nonoverlapping(value.as_ptr(), value.len());
        }
        Self(at)
    }

    pub(crate) fn view(&self) -> FieldView<'_> {
        // SAFETY: the record lives as long as the reference to it.
        unsafe { Self::view_at(self.0) }
    }

    /// Overwrites the value in place. Returns `false`, without writing, if the length differs.
    pub(crate) fn overwrite(&mut self, value: &[u8]) -> bool {
        let old = self.view().value;
        if old.len() != value.len() {
            return false;
        }
        let at = old.as_ptr().cast_mut();
        // SAFETY: `at` points to `value.len()` bytes of this record, which is mutably borrowed.
        unsafe { at.copy_from(value.as_ptr(), value.len()) }
        true
    }

    fn size(&self) -> usize {
        size_through(self.0, self.view().value)
    }

    /// # Safety
    /// The record at `raw` must live for `'a`.
    #[inline]
    unsafe fn key_at<'a>(raw: NonNull<u8>) -> &'a [u8] {
        // SAFETY: `new` wrote two lengths and then the field.
        unsafe {
            let (len, width) = read_len(raw.as_ptr());
            let (_, value_width) = read_len(raw.as_ptr().add(width));
            std::slice::from_raw_parts(raw.as_ptr().add(width + value_width), len)
        }
    }

    /// # Safety
    /// The record at `raw` must live for `'a`.
    #[inline]
    unsafe fn view_at<'a>(raw: NonNull<u8>) -> FieldView<'a> {
        // SAFETY: `new` wrote two lengths, the field and then the value.
        unsafe {
            let (field, width) = read_len(raw.as_ptr());
            let (value, value_width) = read_len(raw.as_ptr().add(width));
            let texts = raw.as_ptr().add(width + value_width);
            FieldView {
                field: std::slice::from_raw_parts(texts, field),
                value: std::slice::from_raw_parts(texts.add(field), value),
            }
        }
    }
}

const SCORE_BYTES: usize = size_of::<f64>();

impl ScoreRecord {
    pub(crate) fn new(member: &[u8], score: f64) -> Self {
        let at = allocate(SCORE_BYTES + len_width(member.len()) + member.len());
        // SAFETY: the allocation is large enough for the score, the length and the member.
        unsafe {
            at.as_ptr().cast::<f64>().write_unaligned(score);
            let width = SCORE_BYTES + write_len(at.as_ptr().add(SCORE_BYTES), member.len());
            at.as_ptr().add(width).copy_from_nonoverlapping(member.as_ptr(), member.len());
        }
        Self(at)
    }

    pub(crate) fn view(&self) -> ScoreView<'_> {
        // SAFETY: the record lives as long as the reference to it.
        unsafe { Self::view_at(self.0) }
    }

    pub(crate) fn set_score(&mut self, score: f64) {
        // SAFETY: the score is within our allocation, which is mutably borrowed.
        unsafe { self.0.as_ptr().cast::<f64>().write_unaligned(score) }
    }

    fn size(&self) -> usize {
        size_through(self.0, self.view().member)
    }

    /// # Safety
    /// The record at `raw` must live for `'a`.
    #[inline]
    unsafe fn key_at<'a>(raw: NonNull<u8>) -> &'a [u8] {
        // SAFETY: `new` wrote the score, a length and that many bytes.
        unsafe {
            let (len, width) = read_len(raw.as_ptr().add(SCORE_BYTES));
            std::slice::from_raw_parts(raw.as_ptr().add(SCORE_BYTES + width), len)
        }
    }

    /// # Safety
    /// The record at `raw` must live for `'a`.
    #[inline]
    unsafe fn view_at<'a>(raw: NonNull<u8>) -> ScoreView<'a> {
        // SAFETY: `new` wrote the score followed by the member.
        unsafe {
            ScoreView {
                member: Self::key_at(raw),
                score: raw.as_ptr().cast::<f64>().read_unaligned(),
                ptr: ScorePtr(raw),
            }
        }
    }
}

/// A non-owning pointer to a [`ScoreRecord`]. The sorted set keeps the record alive while the
/// pointer is in its tree, and never exposes the pointer.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ScorePtr(NonNull<u8>);

// SAFETY: the pointer is used only by the sorted set that owns the record.
unsafe impl Send for ScorePtr {}
// SAFETY: the pointer is used only to read the member, which is immutable.
unsafe impl Sync for ScorePtr {}

impl MemberPtr for ScorePtr {
    #[inline]
    fn member(&self) -> &[u8] {
        // SAFETY: the sorted set keeps the record alive while the pointer is in its tree.
        unsafe { ScoreRecord::key_at(self.0) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_round_trip() {
        for len in [0, 1, 16, 253, 254, 70_000] {
            let (long, short) = (vec![b'a'; len], b"xyz");
            let member = MemberRecord::new(&long);
            assert_eq!(member.member(), long);
            for (field, value) in [(&long[..], &short[..]), (short, &long)] {
                let mut record = FieldRecord::new(field, value);
                assert_eq!((record.view().field, record.view().value), (field, value));
                let other = vec![b'b'; value.len()];
                assert!(record.overwrite(&other));
                assert_eq!((record.view().field, record.view().value), (field, &other[..]));
                assert!(!record.overwrite(&vec![0; value.len() + 1]), "another length");
                // SAFETY: the value was just returned by `into_raw`.
                let again = unsafe { FieldRecord::from_raw(record.into_raw()) };
                assert_eq!(again.view().field, field);
            }
            let mut score = ScoreRecord::new(&long, 1.5);
            score.set_score(-2.0);
            assert_eq!((score.view().member, score.view().score), (&long[..], -2.0));
            assert_eq!(score.view().ptr.member(), long);
        }
    }

    #[test]
    fn record_sizes_are_minimal() {
        assert_eq!(MemberRecord::new(&[0; 16]).size(), 17);
        assert_eq!(FieldRecord::new(&[0; 10], &[0; 12]).size(), 24);
        assert_eq!(ScoreRecord::new(&[0; 15], 0.0).size(), 24);
    }
}
