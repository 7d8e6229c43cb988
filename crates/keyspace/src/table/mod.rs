//! The table under everything: groups of eight entries, linear hashing, growth a group at a time.
//!
//! A hash's low bits choose the *home*, a group in the table's array. When there are more entries than eight for each
//! home, one home is split into two; when there are few, the last is merged back. So nothing is ever rehashed at once,
//! and a home's number says exactly which hashes it holds, which is what scans and snapshots rely on.
#![allow(unsafe_code)]

mod group;
mod root;

use std::marker::PhantomData;

use slotward_types::prefetch;

use self::group::{Entries, Group, Tagged, WIDTH, tag_of};
use self::root::Root;
use crate::hash::hash_bytes;

/// An owned entry behind a thin pointer.
///
/// # Safety
/// `into_raw` gives a non-zero number below 2^48 that stays valid, with the same key, until
/// `from_raw` takes it back.
pub(crate) unsafe trait Thin: Sized {
    /// What a lookup lends.
    type View<'a>
    where
        Self: 'a;

    /// Gives up the entry for its number.
    fn into_raw(self) -> u64;

    /// Takes the entry back.
    ///
    /// # Safety
    /// `raw` came from `into_raw`, once.
    unsafe fn from_raw(raw: u64) -> Self;

    /// The entry's key.
    ///
    /// # Safety
    /// `raw` is a live entry, for as long as `'a`.
    unsafe fn key<'a>(raw: u64) -> &'a [u8];

    /// Lends the entry.
    ///
    /// # Safety
    /// `raw` is a live entry, for as long as `'a`, and nobody changes it meanwhile.
    unsafe fn view<'a>(raw: u64) -> Self::View<'a>
    where
        Self: 'a;

    /// The address to prefetch before the key is read.
    fn address(raw: u64) -> *const u8 {
        std::ptr::without_provenance(raw as usize)
    }
}

/// How far into an entry a look-up reads, in most cases.
const ENTRY_BYTES_LIKELY: usize = 40;

/// The number of a home.
pub(crate) type Home = u32;

/// The home of a hash in a table of so many.
#[inline]
pub(crate) fn home_of(homes: u32, hash: u64) -> Home {
    debug_assert!(homes > 0);
    let mask = u32::MAX >> homes.leading_zeros();
    let home = hash as u32 & mask;
    if home < homes { home } else { home & (mask >> 1) }
}

/// Where the group of a hash's home lies in an array of homes, to be prefetched.
#[inline]
pub(crate) fn head_address(groups: *const u8, homes: u32, hash: u64) -> *const u8 {
    groups.wrapping_add(home_of(homes, hash) as usize * size_of::<Group>())
}

/// Entries found by hash and key. 32 bytes; nothing on the heap while empty.
pub(crate) struct Table<E: Thin> {
    root: Root,
    seed: u64,
    len: usize,
    homes: u32,
    /// Entries in the overflows of all groups.
    overflows: u32,
    entries: PhantomData<E>,
}

const _: () = assert!(size_of::<Table<Nothing>>() == 32);

// SAFETY: a table owns its groups and entries; what may be done with it follows from the entries.
unsafe impl<E: Thin + Send> Send for Table<E> {}
// SAFETY: through a shared reference entries are only read.
unsafe impl<E: Thin + Sync> Sync for Table<E> {}

impl<E: Thin> Table<E> {
    /// An empty table that hashes under this seed.
    pub(crate) const fn new(seed: u64) -> Self {
        Self { root: Root::NONE, seed, len: 0, homes: 0, overflows: 0, entries: PhantomData }
    }

    /// How many entries there are.
    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Whether there are none.
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The hash that this table files a key under.
    #[inline]
    pub(crate) fn hash(&self, key: &[u8]) -> u64 {
        hash_bytes(self.seed, key)
    }

    /// Bytes of the groups (not of the entries). O(1).
    pub(crate) fn heap_bytes(&self) -> usize {
        Root::heap_bytes(self.homes) + self.overflows as usize * size_of::<Tagged>()
    }

    /// The entry with this key.
    #[inline]
    pub(crate) fn find(&self, hash: u64, key: &[u8]) -> Option<E::View<'_>> {
        // SAFETY: entries in the table are live; the view borrows the table.
        unsafe {
            let is_meant = |raw| is_same(E::key(raw), key);
            let (_, raw) = self.group(self.home(hash)?).find(tag_of(hash), is_meant)?;
            Some(E::view(raw))
        }
    }

    /// The place of the entry with this key, to change or remove it.
    #[inline]
    pub(crate) fn place(&mut self, hash: u64, key: &[u8]) -> Option<Place<'_, E>> {
        // SAFETY: entries in the table are live.
        self.place_where(hash, |raw| is_same(unsafe { E::key(raw) }, key))
    }

    /// The place of the entry in the hash's home that has its tag and is the one that is meant.
    #[inline]
    pub(crate) fn place_where(
        &mut self,
        hash: u64,
        is_meant: impl Fn(u64) -> bool,
    ) -> Option<Place<'_, E>> {
        let (home, tag) = (self.home(hash)?, tag_of(hash));
        let (position, raw) = self.group(home).find(tag, is_meant)?;
        Some(Place { table: self, home, position, tag, raw })
    }

    /// Adds an entry whose key is not there yet.
    #[inline]
    pub(crate) fn insert(&mut self, hash: u64, entry: E) {
        self.insert_unbalanced(hash, entry);
        self.grow_if_full();
    }

    /// Removes the entry with this key.
    pub(crate) fn remove(&mut self, hash: u64, key: &[u8]) -> Option<E> {
        let removed = self.place(hash, key)?.remove();
        self.shrink();
        Some(removed)
    }

    /// All entries, in no useful order.
    pub(crate) fn iter(&self) -> Iter<'_, E> {
        Iter { table: self, next_home: 0, entries: None }
    }

    /// The entries of one home.
    pub(crate) fn entries(&self, home: Home) -> Iter<'_, E> {
        Iter { table: self, next_home: u32::MAX, entries: Some(self.group(home).entries()) }
    }

    /// Visits the entries of the home that the cursor names, 0 to begin, and returns the cursor of
    /// the next, 0 at the end. Entries present throughout a scan are visited at least once, whatever
    /// is added and removed between the calls.
    ///
    /// The cursor counts in reverse binary: what it has passed is a set of hashes ordered by their
    /// reversed bits, so splits and merges only ever make it visit some again.
    pub(crate) fn scan(&self, cursor: u64, mut visit: impl FnMut(E::View<'_>)) -> u64 {
        if self.homes == 0 {
            return 0;
        }
        self.entries(home_of(self.homes, cursor)).for_each(&mut visit);
        self.scan_next(cursor)
    }

    /// The cursor after this one, of a table that is not empty.
    pub(crate) fn scan_next(&self, cursor: u64) -> u64 {
        let wide = u32::MAX >> self.homes.leading_zeros();
        let narrow = wide >> 1;
        let home = home_of(self.homes, cursor);
        // A home is known by the wide mask if it was split, or born by a split, in this round.
        let split = home > narrow || home + narrow + 1 < self.homes;
        let passed = cursor as u32 | !if split { wide } else { narrow };
        u64::from(passed.reverse_bits().wrapping_add(1).reverse_bits())
    }

    /// Some entry, chosen evenly but for very full homes.
    pub(crate) fn random(&self, mut random: u64) -> Option<E::View<'_>> {
        /// Fuller homes hardly exist; their entries are chosen a little less often.
        const HOME_LEN_MAX: u64 = 24;
        if self.len == 0 {
            return None;
        }
        for _ in 0..256 {
            random = random.wrapping_add(0x9e37_79b9_7f4a_7c15);
            let draw = mix(random);
            let home = ((u128::from(draw) * u128::from(self.homes)) >> 64) as u32;
            let length = self.entries(home).count() as u64;
            if mix(draw) % HOME_LEN_MAX < length {
                return self.entries(home).nth((mix(draw ^ random) % length) as usize);
            }
        }
        let start = ((u128::from(mix(random)) * u128::from(self.homes)) >> 64) as u32;
        (start..self.homes).chain(0..start).find_map(|home| self.entries(home).next())
    }

    // --- for owners who want to know what happens to homes

    /// How many homes there are.
    #[inline]
    pub(crate) fn homes(&self) -> u32 {
        self.homes
    }

    /// The home of a hash; `None` while the table has none.
    #[inline]
    pub(crate) fn home(&self, hash: u64) -> Option<Home> {
        (self.homes > 0).then(|| home_of(self.homes, hash))
    }

    /// The numbers of the entries of one home.
    pub(crate) fn raws(&self, home: Home) -> impl Iterator<Item = u64> {
        self.group(home).entries().map(Tagged::raw)
    }

    /// Copies all groups: a quick way to remember which entries there are.
    pub(crate) fn copy_groups(&self) -> Groups {
        /// Overflows are fetched so many homes before they are read.
        const AHEAD: u32 = 16;
        let mut lines = Vec::with_capacity(self.homes as usize);
        let mut overflows = Vec::with_capacity(self.overflows as usize);
        for home in 0..self.homes {
            prefetch(self.group((home + AHEAD).min(self.homes - 1)).overflow().cast());
            lines.push(self.group(home).copy_line());
            overflows.extend(self.group(home).overflow_raws());
        }
        Groups { lines, overflows, len: self.len }
    }

    /// The home's stamp.
    #[inline]
    pub(crate) fn stamp(&self, home: Home) -> u16 {
        self.group(home).stamp()
    }

    /// Sets the home's stamp.
    #[inline]
    pub(crate) fn set_stamp(&mut self, home: Home, stamp: u16) {
        self.group_mut(home).set_stamp(stamp);
    }

    /// The array of homes, if it is one, and how many, for prefetches.
    #[inline]
    pub(crate) fn hint(&self) -> (*const u8, u32) {
        (self.root.array(self.homes), self.homes)
    }

    /// Prefetches the group of the hash's home.
    #[inline]
    pub(crate) fn prefetch_home(&self, hash: u64) {
        if let Some(home) = self.home(hash) {
            prefetch(std::ptr::from_ref(self.group(home)).cast());
        }
    }

    /// Prefetches the first eight entries of a home, if there is such a home.
    pub(crate) fn prefetch_entries(&self, home: Home) {
        if home < self.homes {
            self.group(home).line_raws().for_each(Self::prefetch_raw);
        }
    }

    /// Prefetches the entry that is likely the hash's.
    #[inline]
    pub(crate) fn prefetch_entry(&self, hash: u64) {
        let Some(home) = self.home(hash) else { return };
        let (group, mut found) = (self.group(home), false);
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
        // Most entries are shorter than a line, and many begin in one and end in the next.
        prefetch(E::address(raw).wrapping_add(ENTRY_BYTES_LIKELY));
    }

    /// [`Table::insert`] without the growth that may become due.
    pub(crate) fn insert_unbalanced(&mut self, hash: u64, entry: E) {
        if self.homes == 0 {
            // SAFETY: there are no homes.
            unsafe { self.root.push(0) };
            self.homes = 1;
        }
        self.push(home_of(self.homes, hash), Tagged::new(tag_of(hash), entry.into_raw()));
        self.len += 1;
    }

    /// Splits a home if there are more entries than eight for each. Both halves keep its stamp.
    #[inline]
    pub(crate) fn grow_if_full(&mut self) {
        if self.len > self.homes as usize * WIDTH {
            self.split();
        }
    }

    /// The two homes that a removal makes due to be merged (or the same twice if the table is empty
    /// and its last home is to go).
    #[inline]
    pub(crate) fn merge_due(&self) -> Option<(Home, Home)> {
        // Far below the bound for growth, so that a length that goes up and down costs nothing.
        if self.homes == 0 || self.len > 0 && self.len >= self.homes as usize * 3 {
            return None;
        }
        let last = self.homes - 1;
        match last {
            0 => (self.len == 0).then_some((0, 0)),
            _ => Some((last - (1 << last.ilog2()), last)),
        }
    }

    /// Merges what [`Table::merge_due`] names. The home that stays gets the larger stamp.
    pub(crate) fn merge(&mut self) {
        let Some((into, last)) = self.merge_due() else { return };
        if into != last {
            self.set_stamp(into, self.stamp(into).max(self.stamp(last)));
            self.drain(last).for_each(|entry| self.push(into, entry));
        }
        // SAFETY: `homes` is counted exactly.
        unsafe { self.root.pop(self.homes) };
        self.homes -= 1;
    }

    fn shrink(&mut self) {
        // Once more when the table has just become empty, so that it gives everything back.
        while self.merge_due().is_some() {
            self.merge();
            if self.len > 0 {
                break;
            }
        }
    }

    #[inline]
    fn group(&self, home: Home) -> &Group {
        assert!(home < self.homes, "home {home} of {}", self.homes);
        // SAFETY: the home exists, and is lent with the table.
        unsafe { &*self.root.group(self.homes, home) }
    }

    #[inline]
    fn group_mut(&mut self, home: Home) -> &mut Group {
        assert!(home < self.homes, "home {home} of {}", self.homes);
        // SAFETY: the home exists, and `&mut self` makes this its only use.
        unsafe { &mut *self.root.group(self.homes, home) }
    }

    /// Puts an entry into a home.
    #[inline]
    fn push(&mut self, home: Home, entry: Tagged) {
        self.overflows += u32::from(self.group_mut(home).push(entry));
    }

    /// Takes all entries out of a home.
    fn drain(&mut self, home: Home) -> impl Iterator<Item = Tagged> + use<E> {
        let (in_overflow, entries) = self.group_mut(home).drain();
        self.overflows -= in_overflow as u32;
        entries
    }

    /// Splits the home whose turn it is.
    fn split(&mut self) {
        let born = self.homes;
        let bit = 1u64 << born.ilog2();
        let home = born - bit as u32;
        // SAFETY: `homes` is counted exactly.
        unsafe { self.root.push(self.homes) };
        self.homes += 1;
        self.set_stamp(born, self.stamp(home));
        self.raws(home).for_each(|raw| prefetch(E::address(raw)));
        for entry in self.drain(home) {
            // SAFETY: entries in the table are live.
            let hash = self.hash(unsafe { E::key(entry.raw()) });
            self.push(if hash & bit == 0 { home } else { born }, entry);
        }
    }
}

impl<E: Thin> Drop for Table<E> {
    fn drop(&mut self) {
        for home in 0..self.homes {
            // SAFETY: the numbers have left the table.
            self.drain(home).for_each(|entry| drop(unsafe { E::from_raw(entry.raw()) }));
        }
        // SAFETY: `homes` is counted exactly; nothing uses the table after its drop.
        unsafe { self.root.free(self.homes) };
    }
}

impl<E: Thin> std::fmt::Debug for Table<E> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Table")
            .field("len", &self.len)
            .field("homes", &self.homes)
            .field("overflows", &self.overflows)
            .finish_non_exhaustive()
    }
}

/// Whether two texts are the same. Keys are short: eight bytes at a time beat a call of `memcmp`.
#[inline]
fn is_same(a: &[u8], b: &[u8]) -> bool {
    if a.len() != b.len() {
        return false;
    }
    match (a.last_chunk::<8>(), b.last_chunk::<8>()) {
        (Some(last_a), Some(last_b)) if a.len() <= SHORT_BYTES => {
            let eights = a.as_chunks::<8>().0.iter().zip(b.as_chunks::<8>().0);
            last_a == last_b && eights.into_iter().all(|(a, b)| a == b)
        }
        _ => a == b,
    }
}

/// Texts of up to this length are compared without a call.
const SHORT_BYTES: usize = 64;

/// Scrambles a number (the finish of SplitMix64).
pub(crate) fn mix(mut value: u64) -> u64 {
    value = (value ^ value >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    value = (value ^ value >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    value ^ value >> 31
}

/// Which entries a table had.
pub(crate) struct Groups {
    lines: Vec<Group>,
    overflows: Vec<u64>,
    len: usize,
}

impl Groups {
    /// How many there were.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Their numbers, in no useful order.
    pub(crate) fn raws(&self) -> impl Iterator<Item = u64> {
        self.lines.iter().flat_map(Group::line_raws).chain(self.overflows.iter().copied())
    }
}

/// Where an entry is: lent exclusively.
pub(crate) struct Place<'t, E: Thin> {
    table: &'t mut Table<E>,
    home: Home,
    position: usize,
    tag: u8,
    raw: u64,
}

impl<'t, E: Thin> Place<'t, E> {
    /// The entry's number.
    #[inline]
    pub(crate) fn raw(&self) -> u64 {
        self.raw
    }

    /// Lends the entry.
    pub(crate) fn view(&self) -> E::View<'_> {
        // SAFETY: the entry is live and lent with the table.
        unsafe { E::view(self.raw()) }
    }

    /// Puts another entry of the same key here.
    pub(crate) fn replace(&mut self, entry: E) -> E {
        let old = self.raw();
        self.set_raw(entry.into_raw());
        // SAFETY: the number is out of the table now.
        unsafe { E::from_raw(old) }
    }

    /// Lets go of the entry to make another of the same key out of it.
    pub(crate) fn update(&mut self, change: impl FnOnce(E) -> E) {
        // A panic in `change` would leave a number here whose entry is gone: end the process then.
        struct Abort;
        impl Drop for Abort {
            fn drop(&mut self) {
                std::process::abort();
            }
        }
        let abort = Abort;
        // SAFETY: the number is replaced before anybody else can see it.
        let entry = change(unsafe { E::from_raw(self.raw()) });
        self.set_raw(entry.into_raw());
        std::mem::forget(abort);
    }

    /// Removes the entry; shrinking is for the caller to see to ([`Table::merge_due`]).
    pub(crate) fn remove(self) -> E {
        let was_beyond = self.table.group_mut(self.home).swap_remove(self.position);
        self.table.overflows -= u32::from(was_beyond);
        self.table.len -= 1;
        // SAFETY: the number has left the table.
        unsafe { E::from_raw(self.raw) }
    }

    fn set_raw(&mut self, raw: u64) {
        self.raw = raw;
        // SAFETY: the position was found in this home, and the table is lent to us alone.
        unsafe { self.table.group_mut(self.home).set(self.position, Tagged::new(self.tag, raw)) };
    }
}

/// The entries of a table, or of one home.
pub(crate) struct Iter<'a, E: Thin> {
    table: &'a Table<E>,
    next_home: Home,
    entries: Option<Entries<'a>>,
}

impl<'a, E: Thin> Iterator for Iter<'a, E> {
    type Item = E::View<'a>;

    fn next(&mut self) -> Option<E::View<'a>> {
        loop {
            if let Some(entry) = self.entries.as_mut().and_then(Iterator::next) {
                // SAFETY: the table is lent, so its groups and entries live on.
                return Some(unsafe { E::view(entry.raw()) });
            }
            if self.next_home >= self.table.homes {
                return None;
            }
            self.entries = Some(self.table.group(self.next_home).entries());
            self.next_home += 1;
        }
    }
}

/// Only to state the size of a table.
struct Nothing;

// SAFETY: never made.
unsafe impl Thin for Nothing {
    type View<'a> = ();

    fn into_raw(self) -> u64 {
        unreachable!("never made")
    }

    unsafe fn from_raw(_raw: u64) -> Self {
        Nothing
    }

    unsafe fn key<'a>(_raw: u64) -> &'a [u8] {
        &[]
    }

    unsafe fn view<'a>(_raw: u64) -> Self::View<'a> {}
}

#[cfg(test)]
mod tests;
