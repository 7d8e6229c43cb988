//! The core hash table: linear hashing over groups of eight entries, growing one group at a time.
//!
//! A hash's low bits select its bucket, which is stored as one group in the table's array. Above
//! eight entries per bucket, one bucket is split in two; at low load, the last is merged back. So
//! there is never a full rehash, and a bucket's index determines exactly which hashes it holds,
//! which scans and snapshots rely on.
#![allow(unsafe_code)]

mod group;
mod root;

use std::marker::PhantomData;
use std::mem::ManuallyDrop;

use slotward_types::{Defrag, prefetch};

use self::group::{Entries, Group, TaggedPtr, WIDTH, tag_of};
use self::root::Root;
use crate::hash::hash_bytes;

/// An owned entry behind a thin pointer.
///
/// # Safety
/// `into_raw` must return a nonzero value below 2^48 that stays valid, with the same key, until it
/// is passed to `from_raw`.
pub(crate) unsafe trait Thin: Sized {
    /// The borrowed view that lookups return.
    type View<'a>
    where
        Self: 'a;

    /// Converts the entry into a raw pointer value.
    fn into_raw(self) -> u64;

    /// Reclaims ownership of the entry.
    ///
    /// # Safety
    /// `raw` must come from `into_raw` and be reclaimed only once.
    unsafe fn from_raw(raw: u64) -> Self;

    /// The entry's key.
    ///
    /// # Safety
    /// `raw` is a live entry, for as long as `'a`.
    unsafe fn key<'a>(raw: u64) -> &'a [u8];

    /// Borrows the entry.
    ///
    /// # Safety
    /// `raw` must be a live entry that is not modified during `'a`.
    unsafe fn view<'a>(raw: u64) -> Self::View<'a>
    where
        Self: 'a;

    /// The address to prefetch before the key is read.
    fn address(raw: u64) -> *const u8 {
        std::ptr::without_provenance(raw as usize)
    }
}

/// Number of bytes of an entry that a typical lookup reads.
const ENTRY_BYTES_LIKELY: usize = 40;

/// A bucket index.
pub(crate) type Bucket = u32;

/// The bucket of `hash` in a table with `buckets` buckets.
#[inline]
pub(crate) fn bucket_of(buckets: u32, hash: u64) -> Bucket {
    debug_assert!(buckets > 0);
    let mask = u32::MAX >> buckets.leading_zeros();
    let bucket = hash as u32 & mask;
    if bucket < buckets { bucket } else { bucket & (mask >> 1) }
}

/// Address of the hash's bucket in a flat array, for prefetching.
#[inline]
pub(crate) fn head_address(groups: *const u8, buckets: u32, hash: u64) -> *const u8 {
    groups.wrapping_add(bucket_of(buckets, hash) as usize * size_of::<Group>())
}

/// A hash table of thin entries. Takes 32 bytes and does not allocate while empty.
pub(crate) struct Table<E: Thin> {
    root: Root,
    seed: u64,
    len: usize,
    buckets: u32,
    /// Total number of entries in overflow arrays.
    overflow_len: u32,
    entries: PhantomData<E>,
}

const _: () = assert!(size_of::<Table<DummyEntry>>() == 32);

// SAFETY: a table owns its groups and entries, so it is `Send` if the entries are.
unsafe impl<E: Thin + Send> Send for Table<E> {}
// SAFETY: through a shared reference entries are only read.
unsafe impl<E: Thin + Sync> Sync for Table<E> {}

impl<E: Thin> Table<E> {
    /// An empty table that hashes under this seed.
    pub(crate) const fn new(seed: u64) -> Self {
        Self { root: Root::NONE, seed, len: 0, buckets: 0, overflow_len: 0, entries: PhantomData }
    }

    /// Number of entries.
    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Whether the table is empty.
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Hashes `key` with this table's seed.
    #[inline]
    pub(crate) fn hash(&self, key: &[u8]) -> u64 {
        hash_bytes(self.seed, key)
    }

    /// Bytes of the groups (not of the entries). O(1).
    pub(crate) fn heap_bytes(&self) -> usize {
        Root::heap_bytes(self.buckets) + self.overflow_len as usize * size_of::<TaggedPtr>()
    }

    /// The entry with this key.
    #[inline]
    pub(crate) fn find(&self, hash: u64, key: &[u8]) -> Option<E::View<'_>> {
        // SAFETY: entries in the table are live; the view borrows the table.
        self.find_raw(hash, key).map(|raw| unsafe { E::view(raw) })
    }

    /// The raw pointer of the entry with this key.
    #[inline]
    pub(crate) fn find_raw(&self, hash: u64, key: &[u8]) -> Option<u64> {
        // SAFETY: entries in the table are live.
        let is_match = |raw| keys_equal(unsafe { E::key(raw) }, key);
        Some(self.group(self.bucket(hash)?).find(tag_of(hash), is_match)?.1)
    }

    /// Returns a handle for changing or removing the entry with this key.
    #[inline]
    pub(crate) fn find_mut(&mut self, hash: u64, key: &[u8]) -> Option<OccupiedEntry<'_, E>> {
        // SAFETY: entries in the table are live.
        self.find_mut_by(hash, |raw| keys_equal(unsafe { E::key(raw) }, key))
    }

    /// Returns a handle to the entry in the hash's bucket that has its tag and satisfies
    /// `is_match`.
    #[inline]
    pub(crate) fn find_mut_by(
        &mut self,
        hash: u64,
        is_match: impl Fn(u64) -> bool,
    ) -> Option<OccupiedEntry<'_, E>> {
        let bucket = self.bucket(hash)?;
        let tag = tag_of(hash);
        let (position, raw) = self.group(bucket).find(tag, is_match)?;
        Some(OccupiedEntry { table: self, bucket, position, tag, raw })
    }

    /// Inserts an entry. Its key must not be present.
    #[inline]
    pub(crate) fn insert(&mut self, hash: u64, entry: E) {
        self.insert_no_grow(hash, entry);
        self.grow_if_full();
    }

    /// Removes the entry with this key.
    pub(crate) fn remove(&mut self, hash: u64, key: &[u8]) -> Option<E> {
        let removed = self.find_mut(hash, key)?.remove();
        self.shrink();
        Some(removed)
    }

    /// All entries, in arbitrary order.
    pub(crate) fn iter(&self) -> Iter<'_, E> {
        Iter { table: self, next_bucket: 0, entries: None }
    }

    /// The entries of one bucket.
    pub(crate) fn entries(&self, bucket: Bucket) -> Iter<'_, E> {
        Iter { table: self, next_bucket: u32::MAX, entries: Some(self.group(bucket).entries()) }
    }

    /// Visits the bucket at `cursor` (0 to start) and returns the next cursor, or 0 when done.
    /// Entries present throughout a scan are visited at least once, regardless of inserts and
    /// removals between calls.
    ///
    /// The cursor counts in reverse binary, so the visited hashes form a prefix in bit-reversed
    /// order. Splits and merges can cause duplicates but never omissions.
    pub(crate) fn scan(&self, cursor: u64, mut visit: impl FnMut(E::View<'_>)) -> u64 {
        if self.buckets == 0 {
            return 0;
        }
        self.entries(bucket_of(self.buckets, cursor)).for_each(&mut visit);
        self.scan_next(cursor)
    }

    /// Returns the next cursor. The table must not be empty.
    pub(crate) fn scan_next(&self, cursor: u64) -> u64 {
        let wide = u32::MAX >> self.buckets.leading_zeros();
        let narrow = wide >> 1;
        let bucket = bucket_of(self.buckets, cursor);
        // A bucket uses the wide mask if it was split, or created by a split, in this round.
        let split = bucket > narrow || bucket + narrow + 1 < self.buckets;
        let masked = cursor as u32 | !if split { wide } else { narrow };
        u64::from(masked.reverse_bits().wrapping_add(1).reverse_bits())
    }

    /// Returns a random entry. The distribution is uniform except for very full buckets.
    pub(crate) fn random(&self, mut random: u64) -> Option<E::View<'_>> {
        /// Larger buckets are very rare; their entries are slightly undersampled.
        const BUCKET_LEN_MAX: u64 = 24;
        if self.len == 0 {
            return None;
        }
        for _ in 0..256 {
            random = random.wrapping_add(0x9e37_79b9_7f4a_7c15);
            let draw = mix(random);
            let bucket = ((u128::from(draw) * u128::from(self.buckets)) >> 64) as u32;
            let length = self.entries(bucket).count() as u64;
            if mix(draw) % BUCKET_LEN_MAX < length {
                return self.entries(bucket).nth((mix(draw ^ random) % length) as usize);
            }
        }
        let start = ((u128::from(mix(random)) * u128::from(self.buckets)) >> 64) as u32;
        (start..self.buckets).chain(0..start).find_map(|bucket| self.entries(bucket).next())
    }

    // --- bucket-level access

    /// Number of buckets.
    #[inline]
    pub(crate) fn buckets(&self) -> u32 {
        self.buckets
    }

    /// The bucket of a hash; `None` while the table has none.
    #[inline]
    pub(crate) fn bucket(&self, hash: u64) -> Option<Bucket> {
        (self.buckets > 0).then(|| bucket_of(self.buckets, hash))
    }

    /// The raw pointers of one bucket's entries.
    pub(crate) fn raws(&self, bucket: Bucket) -> impl Iterator<Item = u64> {
        self.group(bucket).entries().map(TaggedPtr::raw)
    }

    /// Defragments a bucket. `relocate` may move each of its entries, but must keep the key.
    pub(crate) fn defragment(
        &mut self,
        bucket: Bucket,
        defrag: &mut Defrag,
        mut relocate: impl FnMut(&mut E, &mut Defrag),
    ) {
        if bucket == 0 {
            // SAFETY: `self.buckets` is the current bucket count.
            unsafe { self.root.relocate(self.buckets, defrag) };
            self.prefetch_entries(0);
        }
        self.prefetch_entries(bucket + 1);
        self.group_mut(bucket).defragment(defrag, |raw, defrag| {
            // SAFETY: the group replaces its pointer with the result.
            let mut entry = ManuallyDrop::new(unsafe { E::from_raw(raw) });
            relocate(&mut entry, defrag);
            ManuallyDrop::into_inner(entry).into_raw()
        });
    }

    /// The bucket's snapshot stamp.
    #[inline]
    pub(crate) fn stamp(&self, bucket: Bucket) -> u16 {
        self.group(bucket).stamp()
    }

    /// Sets the bucket's stamp.
    #[inline]
    pub(crate) fn set_stamp(&mut self, bucket: Bucket, stamp: u16) {
        self.group_mut(bucket).set_stamp(stamp);
    }

    /// Prefetch hint: the flat array of buckets (null if segmented) and the bucket count.
    #[inline]
    pub(crate) fn prefetch_hint(&self) -> (*const u8, u32) {
        (self.root.array(self.buckets), self.buckets)
    }

    /// Prefetches the group of the hash's bucket.
    #[inline]
    pub(crate) fn prefetch_bucket(&self, hash: u64) {
        if let Some(bucket) = self.bucket(hash) {
            prefetch(std::ptr::from_ref(self.group(bucket)).cast());
        }
    }

    /// Prefetches the first eight entries and the overflow of a bucket, if it exists.
    pub(crate) fn prefetch_entries(&self, bucket: Bucket) {
        if bucket < self.buckets {
            self.group(bucket).line_raws().for_each(Self::prefetch_raw);
            prefetch(self.group(bucket).overflow().cast());
        }
    }

    /// Prefetches the entry that likely matches `hash`.
    #[inline]
    pub(crate) fn prefetch_entry(&self, hash: u64) {
        let Some(bucket) = self.bucket(hash) else { return };
        let group = self.group(bucket);
        let mut found = false;
        for position in group.candidates(tag_of(hash)) {
            Self::prefetch_raw(group.line_raw(position));
            found = true;
        }
        if !found {
            prefetch(group.overflow().cast());
        }
    }

    #[inline]
    fn prefetch_raw(raw: u64) {
        prefetch(E::address(raw));
        // Most entries are smaller than a cache line, but many straddle two.
        prefetch(E::address(raw).wrapping_add(ENTRY_BYTES_LIKELY));
    }

    /// Like [`Table::insert`], but never splits a bucket.
    pub(crate) fn insert_no_grow(&mut self, hash: u64, entry: E) {
        if self.buckets == 0 {
            // SAFETY: there are no buckets.
            unsafe { self.root.push(0) };
            self.buckets = 1;
        }
        self.push(bucket_of(self.buckets, hash), TaggedPtr::new(tag_of(hash), entry.into_raw()));
        self.len += 1;
    }

    /// Splits a bucket if the load exceeds eight entries per bucket. Both halves keep its stamp.
    #[inline]
    pub(crate) fn grow_if_full(&mut self) {
        if self.len > self.buckets as usize * WIDTH {
            self.split();
        }
    }

    /// The two buckets to merge if the table is underfull, or the same bucket twice if an empty
    /// table should free its last one.
    #[inline]
    pub(crate) fn buckets_to_merge(&self) -> Option<(Bucket, Bucket)> {
        // Hysteresis: far below the growth threshold, so that a fluctuating length causes no
        // resizing.
        if self.buckets == 0 || self.len > 0 && self.len >= self.buckets as usize * 3 {
            return None;
        }
        let last = self.buckets - 1;
        match last {
            0 => (self.len == 0).then_some((0, 0)),
            _ => Some((last - (1 << last.ilog2()), last)),
        }
    }

    /// Merges the buckets returned by [`Table::buckets_to_merge`]. The surviving bucket gets the
    /// larger stamp.
    pub(crate) fn merge(&mut self) {
        let Some((into, last)) = self.buckets_to_merge() else { return };
        if into != last {
            self.set_stamp(into, self.stamp(into).max(self.stamp(last)));
            self.drain(last).for_each(|entry| self.push(into, entry));
        }
        // SAFETY: `self.buckets` is the current bucket count.
        unsafe { self.root.pop(self.buckets) };
        self.buckets -= 1;
    }

    fn shrink(&mut self) {
        // Keep merging if the table is empty, so that it frees all its memory.
        while self.buckets_to_merge().is_some() {
            self.merge();
            if self.len > 0 {
                break;
            }
        }
    }

    #[inline]
    fn group(&self, bucket: Bucket) -> &Group {
        assert!(bucket < self.buckets, "bucket {bucket} out of range 0..{}", self.buckets);
        // SAFETY: the bucket exists, and the reference borrows the table.
        unsafe { &*self.root.group(self.buckets, bucket) }
    }

    #[inline]
    fn group_mut(&mut self, bucket: Bucket) -> &mut Group {
        assert!(bucket < self.buckets, "bucket {bucket} out of range 0..{}", self.buckets);
        // SAFETY: the bucket exists, and `&mut self` guarantees exclusive access.
        unsafe { &mut *self.root.group(self.buckets, bucket) }
    }

    /// Puts an entry into a bucket.
    #[inline]
    fn push(&mut self, bucket: Bucket, entry: TaggedPtr) {
        self.overflow_len += u32::from(self.group_mut(bucket).push(entry));
    }

    /// Takes all entries out of a bucket.
    fn drain(&mut self, bucket: Bucket) -> impl Iterator<Item = TaggedPtr> + use<E> {
        let (in_overflow, entries) = self.group_mut(bucket).drain();
        self.overflow_len -= in_overflow as u32;
        entries
    }

    /// Splits the next bucket in linear hashing order.
    fn split(&mut self) {
        let new_bucket = self.buckets;
        let bit = 1u64 << new_bucket.ilog2();
        let bucket = new_bucket - bit as u32;
        // SAFETY: `self.buckets` is the current bucket count.
        unsafe { self.root.push(self.buckets) };
        self.buckets += 1;
        self.set_stamp(new_bucket, self.stamp(bucket));
        self.raws(bucket).for_each(|raw| prefetch(E::address(raw)));
        for entry in self.drain(bucket) {
            // SAFETY: entries in the table are live.
            let hash = self.hash(unsafe { E::key(entry.raw()) });
            self.push(if hash & bit == 0 { bucket } else { new_bucket }, entry);
        }
    }
}

impl<E: Thin> Drop for Table<E> {
    fn drop(&mut self) {
        for bucket in 0..self.buckets {
            // SAFETY: the pointers have been removed from the table.
            self.drain(bucket).for_each(|entry| drop(unsafe { E::from_raw(entry.raw()) }));
        }
        // SAFETY: `self.buckets` is the current bucket count, and the table is not used again.
        unsafe { self.root.free(self.buckets) };
    }
}

impl<E: Thin> std::fmt::Debug for Table<E> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Table")
            .field("len", &self.len)
            .field("buckets", &self.buckets)
            .field("overflows", &self.overflow_len)
            .finish_non_exhaustive()
    }
}

/// Compares two keys. They are usually short, so comparing eight bytes at a time beats calling
/// `memcmp`.
#[inline]
fn keys_equal(a: &[u8], b: &[u8]) -> bool {
    if a.len() != b.len() {
        return false;
    }
    match (a.last_chunk::<8>(), b.last_chunk::<8>()) {
        (Some(last_a), Some(last_b)) if a.len() <= SHORT_KEY_MAX => {
            let chunks = a.as_chunks::<8>().0.iter().zip(b.as_chunks::<8>().0);
            last_a == last_b && chunks.into_iter().all(|(a, b)| a == b)
        }
        _ => a == b,
    }
}

/// Maximum key length compared without `memcmp`.
const SHORT_KEY_MAX: usize = 64;

/// The SplitMix64 finalizer.
pub(crate) fn mix(mut value: u64) -> u64 {
    value = (value ^ value >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    value = (value ^ value >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    value ^ value >> 31
}

/// An exclusive handle to an entry in a table.
pub(crate) struct OccupiedEntry<'t, E: Thin> {
    table: &'t mut Table<E>,
    bucket: Bucket,
    position: usize,
    tag: u8,
    raw: u64,
}

impl<'t, E: Thin> OccupiedEntry<'t, E> {
    /// The raw entry pointer.
    #[inline]
    pub(crate) fn raw(&self) -> u64 {
        self.raw
    }

    /// Borrows the entry.
    pub(crate) fn view(&self) -> E::View<'_> {
        // SAFETY: the entry is live, and the view borrows the table.
        unsafe { E::view(self.raw()) }
    }

    /// Replaces the entry with one that has the same key, and returns the old one.
    pub(crate) fn replace(&mut self, entry: E) -> E {
        let old = self.raw();
        self.set_raw(entry.into_raw());
        // SAFETY: the pointer has been removed from the table.
        unsafe { E::from_raw(old) }
    }

    /// Replaces the entry with the result of `change`, which must keep the key.
    pub(crate) fn update(&mut self, change: impl FnOnce(E) -> E) {
        // Abort if `change` panics, since that would leave a dangling pointer in the table.
        struct AbortOnPanic;
        impl Drop for AbortOnPanic {
            fn drop(&mut self) {
                std::process::abort();
            }
        }
        let abort = AbortOnPanic;
        // SAFETY: the pointer is replaced before it can be read again.
        let entry = change(unsafe { E::from_raw(self.raw()) });
        self.set_raw(entry.into_raw());
        std::mem::forget(abort);
    }

    /// Removes the entry. The caller is responsible for shrinking ([`Table::buckets_to_merge`]).
    pub(crate) fn remove(self) -> E {
        let overflow_shrank = self.table.group_mut(self.bucket).swap_remove(self.position);
        self.table.overflow_len -= u32::from(overflow_shrank);
        self.table.len -= 1;
        // SAFETY: the pointer has been removed from the table.
        unsafe { E::from_raw(self.raw) }
    }

    fn set_raw(&mut self, raw: u64) {
        self.raw = raw;
        // SAFETY: the position was found in this bucket, and the table is borrowed exclusively.
        unsafe {
            self.table.group_mut(self.bucket).set(self.position, TaggedPtr::new(self.tag, raw))
        };
    }
}

/// The entries of a table, or of one bucket.
pub(crate) struct Iter<'a, E: Thin> {
    table: &'a Table<E>,
    next_bucket: Bucket,
    entries: Option<Entries<'a>>,
}

impl<'a, E: Thin> Iterator for Iter<'a, E> {
    type Item = E::View<'a>;

    fn next(&mut self) -> Option<E::View<'a>> {
        loop {
            if let Some(entry) = self.entries.as_mut().and_then(Iterator::next) {
                // SAFETY: the table is borrowed, so its groups and entries stay alive.
                return Some(unsafe { E::view(entry.raw()) });
            }
            if self.next_bucket >= self.table.buckets {
                return None;
            }
            self.entries = Some(self.table.group(self.next_bucket).entries());
            self.next_bucket += 1;
        }
    }
}

/// Placeholder entry type for the table size assertion.
struct DummyEntry;

// SAFETY: never constructed.
unsafe impl Thin for DummyEntry {
    type View<'a> = ();

    fn into_raw(self) -> u64 {
        unreachable!("never constructed")
    }

    unsafe fn from_raw(_raw: u64) -> Self {
        DummyEntry
    }

    unsafe fn key<'a>(_raw: u64) -> &'a [u8] {
        &[]
    }

    unsafe fn view<'a>(_raw: u64) -> Self::View<'a> {}
}

#[cfg(test)]
mod tests;
