//! An element of a large array, stored as a tagged eight-byte word.
//!
//! The two low bits are the tag:
//!
//! ```text
//! 00  a pointer to a heap-allocated string
//! 01  an integer of 62 bits
//! 10  a decimal: 58-bit signed mantissa, 4-bit scale
//! 11  an inline string: length in bits 2..5, data in the upper seven bytes
//! ```
//!
//! Strings round-trip exactly: a string is stored as a number only if formatting the number
//! reproduces it.
#![allow(unsafe_code)]

use std::marker::PhantomData;
use std::num::NonZeroUsize;
use std::ptr::NonNull;

use slotward_types::{Defrag, Relocate};

use super::super::blob::Blob;
use super::super::item::Item;
use super::super::one_of::Taggable;
use super::element::{ArrayElement, Decimal};

const TAG_MASK: u64 = 0b11;
const TAG_INT: u64 = 0b01;
const TAG_DECIMAL: u64 = 0b10;
const TAG_TEXT: u64 = 0b11;

/// Bit width of an inline integer.
const INT_BITS: u32 = 62;
const SCALE_BITS: u32 = 4;
/// Maximum length of an inline string.
const INLINE_MAX: usize = 7;
/// Byte offsets of the tag and of the inline string, depending on endianness.
const TAG_BYTE: usize = if cfg!(target_endian = "little") { 0 } else { 7 };
const TEXT_BYTE: usize = if cfg!(target_endian = "little") { 1 } else { 0 };

/// One element. Never zero, so `Option<Word>` has the same size.
pub(super) struct Word {
    bits: NonNull<u8>,
    owns: PhantomData<Blob>,
}

const _: () = assert!(size_of::<Option<Word>>() == 8);

// SAFETY: a word is a number, an inline string or an owned blob, all of which are `Send`.
unsafe impl Send for Word {}
// SAFETY: shared references only allow reads.
unsafe impl Sync for Word {}

impl Word {
    /// Encodes `text` as an element.
    pub(super) fn new(text: &[u8]) -> Word {
        if let Item::Int(number) = Item::of(text) {
            let shift = i64::BITS - INT_BITS;
            if number << shift >> shift == number {
                return Word::from_bits((number as u64) << 2 | TAG_INT);
            }
        }
        if let Some(decimal) = Decimal::parse(text) {
            let digits = (decimal.digits() as u64) << (SCALE_BITS + 2);
            return Word::from_bits(digits | u64::from(decimal.places() - 1) << 2 | TAG_DECIMAL);
        }
        if text.len() <= INLINE_MAX {
            let mut bytes = [0; 8];
            bytes[TAG_BYTE] = (text.len() as u8) << 2 | TAG_TEXT as u8;
            bytes[TEXT_BYTE..TEXT_BYTE + text.len()].copy_from_slice(text);
            return Word::from_bits(u64::from_ne_bytes(bytes));
        }
        let bits = Blob::copy_of(text).into_word();
        assert!(bits.addr().get() as u64 & TAG_MASK == 0, "blob pointer must have clear tag bits");
        Word { bits, owns: PhantomData }
    }

    fn from_bits(bits: u64) -> Word {
        let bits = NonZeroUsize::new(bits as usize).expect("a tagged word is nonzero");
        Word { bits: NonNull::without_provenance(bits), owns: PhantomData }
    }

    fn bits(&self) -> u64 {
        self.bits.addr().get() as u64
    }

    /// Returns the blob if the element is heap-allocated.
    fn blob(&self) -> Option<&Blob> {
        // SAFETY: this tag denotes a blob pointer, and the borrow does not outlive the word.
        (self.bits() & TAG_MASK == 0).then(|| unsafe { Blob::lend(&self.bits) })
    }

    /// Borrows the element.
    pub(super) fn element(&self) -> ArrayElement<'_> {
        if let Some(blob) = self.blob() {
            return ArrayElement::Bytes(blob);
        }
        let bits = self.bits();
        match bits & TAG_MASK {
            TAG_INT => ArrayElement::Int(bits as i64 >> 2),
            TAG_DECIMAL => {
                let places = (bits >> 2 & ((1 << SCALE_BITS) - 1)) as u8 + 1;
                ArrayElement::Decimal(Decimal::new(bits as i64 >> (SCALE_BITS + 2), places))
            }
            _ => {
                let len = (bits >> 2 & 0b111) as usize;
                // SAFETY: these are the word's own bytes, whose upper seven hold the string. The
                // borrow does not outlive the word.
                let bytes = unsafe { &*std::ptr::from_ref(&self.bits).cast::<[u8; 8]>() };
                ArrayElement::Bytes(&bytes[TEXT_BYTE..TEXT_BYTE + len])
            }
        }
    }

    /// Heap usage in bytes.
    pub(super) fn heap_bytes(&self) -> usize {
        self.blob().map_or(0, Blob::allocated_bytes)
    }
}

impl Relocate for Word {
    fn relocate(&mut self, defrag: &mut Defrag) {
        if self.blob().is_some() {
            // SAFETY: the word owns the blob and takes it back, and nothing in between unwinds.
            let mut blob = unsafe { Blob::from_word(self.bits) };
            blob.relocate(defrag);
            self.bits = blob.into_word();
        }
    }
}

impl Drop for Word {
    fn drop(&mut self) {
        if self.blob().is_some() {
            // SAFETY: the word owns the blob, and is not used again.
            drop(unsafe { Blob::from_word(self.bits) });
        }
    }
}

impl Clone for Word {
    fn clone(&self) -> Word {
        match self.blob() {
            Some(text) => Word::new(text),
            None => Word { bits: self.bits, owns: PhantomData },
        }
    }
}

impl std::fmt::Debug for Word {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.element().fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn kind_of(text: &[u8]) -> &'static str {
        let word = Word::new(text);
        match word.element() {
            ArrayElement::Int(_) => "int",
            ArrayElement::Decimal(_) => "decimal",
            ArrayElement::Bytes(_) if word.heap_bytes() == 0 => "inline",
            ArrayElement::Bytes(_) => "apart",
        }
    }

    #[test]
    fn small_values_are_stored_inline() {
        for (why, text, want) in [
            ("zero", "0", "int"),
            ("the largest integer of 62 bits", "2305843009213693951", "int"),
            ("one more", "2305843009213693952", "apart"),
            ("the smallest", "-2305843009213693952", "int"),
            ("one less", "-2305843009213693953", "apart"),
            ("a fraction", "0.1", "decimal"),
            ("trailing zeros", "-12.3400", "decimal"),
            ("seventeen digits", "1234567.8901234567", "decimal"),
            ("eighteen digits", "12345678.8901234567", "apart"),
            ("all places behind the point", "0.1234567890123456", "decimal"),
            ("one more place", "0.12345678901234567", "apart"),
            ("a negative zero", "-0.0", "inline"),
            ("an empty string", "", "inline"),
            ("seven bytes", "seven b", "inline"),
            ("eight bytes", "eight by", "apart"),
            ("no digit before the point", ".5", "inline"),
            ("no digit after it", "5.", "inline"),
            ("a leading zero", "01.5", "inline"),
            ("an exponent", "1.5e3", "inline"),
        ] {
            assert_eq!(kind_of(text.as_bytes()), want, "{why}");
        }
    }

    proptest! {
        #[test]
        fn any_string_round_trips(text in prop_oneof![
            "-?[0-9]{0,20}".prop_map(String::into_bytes),
            "-?[0-9]{0,10}\\.[0-9]{0,17}".prop_map(String::into_bytes),
            prop::collection::vec(any::<u8>(), 0..40),
        ]) {
            let word = Word::new(&text);
            prop_assert_eq!(word.element().to_vec(), text.clone());
            prop_assert_eq!(word.clone().element().to_vec(), text.clone());
            prop_assert_eq!(word.element().len(), text.len());
        }
    }
}
