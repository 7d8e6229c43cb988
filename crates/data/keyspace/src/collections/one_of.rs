//! A tagged pointer to one of up to three encodings of a collection.
//!
//! Every small collection pays for the bytes stored inline in its entry, so only one pointer is
//! stored. Its low bits, which alignment leaves free, identify the encoding. A packed
//! collection whose members have TTLs is boxed together with them, so that other collections do not grow.
//!
//! **Invariant:** the tag identifies the type that the word was created from.
#![allow(unsafe_code)]

use std::marker::PhantomData;
use std::ptr::NonNull;

use slotward_types::{Defrag, Relocate};

use super::expiries::Expiries;

/// Required pointer alignment, and therefore the number of available tags.
pub(crate) const TAG_ALIGN: usize = 8;

const PACKED: usize = 0;
const LARGE: usize = 1;
const SPECIAL: usize = 2;
const WITH_TTLS: usize = 3;

/// One of the three encodings, owned or borrowed.
pub(crate) enum Form<P, L, S> {
    /// The compact encoding.
    Packed(P),
    /// The encoding that scales to any size.
    Large(L),
    /// A type-specific third encoding.
    Special(S),
}

/// An owned value that can be stored in a tagged pointer.
///
/// # Safety
/// `into_word` must return a pointer aligned to [`TAG_ALIGN`]. The other functions must accept that
/// pointer. `lend` and `lend_mut` must accept it with a tag and preserve the tag.
pub(crate) unsafe trait Taggable: Sized {
    /// The shared borrow type.
    type Ref<'a>
    where
        Self: 'a;
    /// The mutable borrow type.
    type Mut<'a>
    where
        Self: 'a;

    /// Transfers ownership to a raw pointer.
    fn into_word(self) -> NonNull<u8>;

    /// # Safety
    /// `word` must come from [`Taggable::into_word`], be untagged and not be used again.
    unsafe fn from_word(word: NonNull<u8>) -> Self;

    /// # Safety
    /// `word` must come from [`Taggable::into_word`]; it may be tagged.
    unsafe fn lend(word: &NonNull<u8>) -> Self::Ref<'_>;

    /// # Safety
    /// `word` must come from [`Taggable::into_word`]; it may be tagged.
    unsafe fn lend_mut(word: &mut NonNull<u8>) -> Self::Mut<'_>;
}

#[inline]
fn untagged(word: NonNull<u8>) -> NonNull<u8> {
    let at = word.as_ptr().map_addr(|address| address & !(TAG_ALIGN - 1));
    // SAFETY: the address is at least `TAG_ALIGN`, so it is non-null without the tag.
    unsafe { NonNull::new_unchecked(at) }
}

// SAFETY: a box has the alignment of `T`, which is asserted. Tags are cleared before dereferencing.
unsafe impl<T> Taggable for Box<T> {
    type Ref<'a>
        = &'a T
    where
        T: 'a;
    type Mut<'a>
        = &'a mut T
    where
        T: 'a;

    fn into_word(self) -> NonNull<u8> {
        const { assert!(align_of::<T>() >= TAG_ALIGN && size_of::<T>() > 0) };
        NonNull::from(Box::leak(self)).cast()
    }

    unsafe fn from_word(word: NonNull<u8>) -> Self {
        // SAFETY: the word came from `Box::leak` in `into_word`.
        unsafe { Box::from_raw(word.as_ptr().cast()) }
    }

    #[inline]
    unsafe fn lend(word: &NonNull<u8>) -> &T {
        // SAFETY: the word owns a box, which outlives this borrow.
        unsafe { untagged(*word).cast().as_ref() }
    }

    #[inline]
    unsafe fn lend_mut(word: &mut NonNull<u8>) -> &mut T {
        // SAFETY: as above; the mutable reference guarantees exclusive access.
        unsafe { untagged(*word).cast().as_mut() }
    }
}

/// Placeholder for an unused encoding.
pub(crate) enum Never {}

// SAFETY: the type is uninhabited.
unsafe impl Taggable for Never {
    type Ref<'a> = Never;
    type Mut<'a> = Never;

    fn into_word(self) -> NonNull<u8> {
        match self {}
    }

    unsafe fn from_word(_: NonNull<u8>) -> Self {
        unreachable!("Never is uninhabited")
    }

    unsafe fn lend(_: &NonNull<u8>) -> Never {
        unreachable!("Never is uninhabited")
    }

    unsafe fn lend_mut(_: &mut NonNull<u8>) -> Never {
        unreachable!("Never is uninhabited")
    }
}

/// A tagged pointer that owns a `P`, an `L` or an `S`.
#[repr(transparent)]
pub(crate) struct OneOf<P: Taggable, L: Taggable, S: Taggable> {
    word: NonNull<u8>,
    owns: PhantomData<(P, L, S)>,
}

/// The pointee for [`WITH_TTLS`]. `plain` never has that tag.
struct WithTtls<T> {
    plain: T,
    expiries: Expiries,
}

// SAFETY: a `OneOf` owns only expiry times and a `P`, an `L` or an `S`, all of which are `Send`.
unsafe impl<P: Taggable + Send, L: Taggable + Send, S: Taggable + Send> Send for OneOf<P, L, S> {}
// SAFETY: a shared reference gives only shared access to the active variant, which is `Sync`.
unsafe impl<P: Taggable + Sync, L: Taggable + Sync, S: Taggable + Sync> Sync for OneOf<P, L, S> {}

/// A shared borrow of the active variant.
pub(crate) type FormRef<'a, P, L, S> =
    Form<<P as Taggable>::Ref<'a>, <L as Taggable>::Ref<'a>, <S as Taggable>::Ref<'a>>;
/// A mutable borrow of the active variant.
pub(crate) type FormMut<'a, P, L, S> =
    Form<<P as Taggable>::Mut<'a>, <L as Taggable>::Mut<'a>, <S as Taggable>::Mut<'a>>;

impl<P: Taggable, L: Taggable, S: Taggable> OneOf<P, L, S> {
    pub(crate) fn packed(packed: P) -> Self {
        Self::tagged(packed.into_word(), PACKED)
    }

    pub(crate) fn large(large: L) -> Self {
        Self::tagged(large.into_word(), LARGE)
    }

    pub(crate) fn special(special: S) -> Self {
        Self::tagged(special.into_word(), SPECIAL)
    }

    fn tagged(word: NonNull<u8>, tag: usize) -> Self {
        assert!(word.addr().get().is_multiple_of(TAG_ALIGN), "pointer must have clear tag bits");
        OneOf { word: word.map_addr(|address| address | tag), owns: PhantomData }
    }

    #[inline]
    fn tag(&self) -> usize {
        self.word.addr().get() % TAG_ALIGN
    }

    #[inline]
    fn with_ttls(&self) -> Option<&WithTtls<Self>> {
        // SAFETY: the tag identifies the word's type.
        (self.tag() == WITH_TTLS).then(|| unsafe { Box::<WithTtls<Self>>::lend(&self.word) })
    }

    #[inline]
    fn with_ttls_mut(&mut self) -> Option<&mut WithTtls<Self>> {
        // SAFETY: the tag identifies the word's type.
        (self.tag() == WITH_TTLS)
            .then(|| unsafe { Box::<WithTtls<Self>>::lend_mut(&mut self.word) })
    }

    #[inline]
    fn plain_mut(&mut self) -> &mut Self {
        if self.tag() == WITH_TTLS {
            &mut self.with_ttls_mut().expect("checked above").plain
        } else {
            self
        }
    }

    /// A packed collection's expiry times, if any member has ever had a TTL.
    #[inline]
    pub(crate) fn expiries(&self) -> Option<&Expiries> {
        Some(&self.with_ttls()?.expiries)
    }

    #[inline]
    pub(crate) fn expiries_mut(&mut self) -> Option<&mut Expiries> {
        Some(&mut self.with_ttls_mut()?.expiries)
    }

    pub(crate) fn expiries_or_new(&mut self) -> &mut Expiries {
        if self.tag() != WITH_TTLS {
            // Ownership passes to `plain`: overwriting the word drops nothing.
            let plain = Self { word: self.word, owns: PhantomData };
            let boxed = Box::new(WithTtls { plain, expiries: Expiries::default() });
            self.word = boxed.into_word().map_addr(|address| address | WITH_TTLS);
        }
        self.expiries_mut().expect("added above")
    }

    /// Adds a copy of another collection's expiry times.
    pub(crate) fn with_expiries_of(mut self, other: &Self) -> Self {
        if let Some(expiries) = other.expiries() {
            *self.expiries_or_new() = expiries.clone();
        }
        self
    }

    /// The heap usage of the expiry times.
    #[inline]
    pub(crate) fn expiry_bytes(&self) -> usize {
        self.expiries().map_or(0, |expiries| size_of::<WithTtls<Self>>() + expiries.heap_bytes())
    }

    /// Changes to another packed encoding with the same order, and keeps the expiry times.
    pub(crate) fn convert(&mut self, plain: Self) {
        assert!(plain.tag() != WITH_TTLS, "expiry times do not nest");
        *self.plain_mut() = plain;
    }

    /// Mutably borrows the active variant and the expiry times.
    #[inline]
    pub(crate) fn split_mut(&mut self) -> (FormMut<'_, P, L, S>, Option<&mut Expiries>) {
        if self.tag() != WITH_TTLS {
            return (self.get_mut(), None);
        }
        let WithTtls { plain, expiries } = self.with_ttls_mut().expect("checked above");
        (plain.get_mut(), Some(expiries))
    }

    /// Borrows the active variant.
    #[inline]
    pub(crate) fn get(&self) -> FormRef<'_, P, L, S> {
        let plain = self.with_ttls().map_or(self, |boxed| &boxed.plain);
        // SAFETY: the tag identifies the word's type.
        unsafe {
            match plain.tag() {
                PACKED => Form::Packed(P::lend(&plain.word)),
                LARGE => Form::Large(L::lend(&plain.word)),
                _ => Form::Special(S::lend(&plain.word)),
            }
        }
    }

    /// Mutably borrows the active variant.
    #[inline]
    pub(crate) fn get_mut(&mut self) -> FormMut<'_, P, L, S> {
        let plain = self.plain_mut();
        // SAFETY: the tag identifies the word's type.
        unsafe {
            match plain.tag() {
                PACKED => Form::Packed(P::lend_mut(&mut plain.word)),
                LARGE => Form::Large(L::lend_mut(&mut plain.word)),
                _ => Form::Special(S::lend_mut(&mut plain.word)),
            }
        }
    }
}

impl<P: Taggable, L: Taggable, S: Taggable> Drop for OneOf<P, L, S> {
    #[inline]
    fn drop(&mut self) {
        let word = untagged(self.word);
        // SAFETY: the tag identifies the word's type, and the word is not used again.
        unsafe {
            match self.tag() {
                PACKED => drop(P::from_word(word)),
                LARGE => drop(L::from_word(word)),
                WITH_TTLS => drop(Box::<WithTtls<Self>>::from_word(word)),
                _ => drop(S::from_word(word)),
            }
        }
    }
}

impl Relocate for Never {
    fn relocate(&mut self, _: &mut Defrag) {}
}

impl<P, L, S> Relocate for OneOf<P, L, S>
where
    P: Taggable + Relocate,
    L: Taggable + Relocate,
    S: Taggable + Relocate,
{
    fn relocate(&mut self, defrag: &mut Defrag) {
        fn relocated(mut form: impl Taggable + Relocate, defrag: &mut Defrag) -> NonNull<u8> {
            form.relocate(defrag);
            form.into_word()
        }
        let word = untagged(self.word);
        let tag = self.tag();
        // SAFETY: the tag identifies the word's type, and the word is replaced below.
        let moved = unsafe {
            match tag {
                PACKED => relocated(P::from_word(word), defrag),
                LARGE => relocated(L::from_word(word), defrag),
                WITH_TTLS => {
                    let mut boxed = Box::<WithTtls<Self>>::from_word(word);
                    boxed.plain.relocate(defrag);
                    boxed.expiries.relocate(defrag);
                    relocated(boxed, defrag)
                }
                _ => relocated(S::from_word(word), defrag),
            }
        };
        self.word = moved.map_addr(|address| address | tag);
    }
}

#[cfg(test)]
mod tests {
    use super::super::blob::Blob;
    use super::*;

    type Words = OneOf<Blob, Box<String2>, Box<Vec<u64>>>;
    type String2 = (String, u64);

    fn describe(words: &Words) -> String {
        match words.get() {
            Form::Packed(blob) => String::from_utf8(blob.to_vec()).unwrap(),
            Form::Large(text) => text.0.clone(),
            Form::Special(numbers) => format!("{numbers:?}"),
        }
    }

    #[test]
    fn holds_each_variant_in_one_word() {
        assert_eq!(size_of::<Words>(), 8);
        let mut all = [
            Words::packed(Blob::new()),
            Words::packed(Blob::copy_of(b"packed")),
            Words::large(Box::new(("large".into(), 1))),
            Words::special(Box::new(vec![1, 2])),
        ];
        assert_eq!(all.each_ref().map(describe), ["", "packed", "large", "[1, 2]"]);
        for words in &mut all {
            match words.get_mut() {
                Form::Packed(blob) => {
                    blob.resize(3000);
                    blob.fill(b'x');
                    blob.resize(2);
                }
                Form::Large(text) => text.0.push('!'),
                Form::Special(numbers) => numbers.push(3),
            }
        }
        assert_eq!(all.each_ref().map(describe), ["xx", "xx", "large!", "[1, 2, 3]"]);
    }

    #[test]
    fn blob_preserves_the_tag() {
        type Marked = OneOf<Never, Blob, Blob>;
        let mut words = [Marked::large(Blob::new()), Marked::special(Blob::copy_of(b"ab"))];
        for words in &mut words {
            for len in [5, 500, 0, 17] {
                match words.get_mut() {
                    Form::Large(blob) | Form::Special(blob) => blob.resize(len),
                }
            }
        }
        assert!(matches!(words[0].get(), Form::Large(blob) if blob.len() == 17));
        assert!(matches!(words[1].get(), Form::Special(blob) if blob.len() == 17));
    }
}
