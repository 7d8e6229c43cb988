//! One element of a collection: bytes, or an integer that is stored as a number.

use crate::value::parse_int;

/// A borrowed collection element. Packed encodings store integers in binary form, so they are
/// formatted only on demand.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Item<'a> {
    /// The bytes of the element.
    Bytes(&'a [u8]),
    /// An integer, representing its decimal string.
    Int(i64),
}

impl<'a> Item<'a> {
    /// Returns [`Item::Int`] if `text` is the canonical decimal form of an `i64`, otherwise the
    /// bytes.
    #[inline]
    pub fn of(text: &'a [u8]) -> Item<'a> {
        match parse_int(text) {
            Some(number) => Item::Int(number),
            None => Item::Bytes(text),
        }
    }

    /// Calls `visit` with the element's text.
    #[inline]
    pub fn with_bytes<R>(self, visit: impl FnOnce(&[u8]) -> R) -> R {
        match self {
            Item::Bytes(bytes) => visit(bytes),
            Item::Int(number) => visit(itoa::Buffer::new().format(number).as_bytes()),
        }
    }

    /// The element's text, copied.
    pub fn to_vec(self) -> Vec<u8> {
        self.with_bytes(<[u8]>::to_vec)
    }

    /// Length of the string form in bytes.
    #[expect(clippy::len_without_is_empty, reason = "empty elements are not special")]
    pub fn len(self) -> usize {
        match self {
            Item::Bytes(bytes) => bytes.len(),
            Item::Int(number) => int_len(number),
        }
    }

    /// The element's integer value, parsed as in [`Item::of`].
    pub fn as_int(self) -> Option<i64> {
        match self {
            Item::Int(number) => Some(number),
            Item::Bytes(bytes) => parse_int(bytes),
        }
    }
}

/// A search string with its integer value precomputed.
#[derive(Clone, Copy)]
pub(crate) struct Needle<'a> {
    text: &'a [u8],
    number: Option<i64>,
}

impl<'a> Needle<'a> {
    #[inline]
    pub(crate) fn new(text: &'a [u8]) -> Self {
        Needle { text, number: parse_int(text) }
    }

    #[inline]
    pub(crate) fn matches(&self, item: Item<'_>) -> bool {
        match item {
            Item::Bytes(bytes) => bytes == self.text,
            Item::Int(number) => self.number == Some(number),
        }
    }
}

fn int_len(number: i64) -> usize {
    let digits = number.unsigned_abs().checked_ilog10().unwrap_or(0) as usize + 1;
    digits + usize::from(number < 0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn item_round_trips_its_text(text in "-?[0-9]{0,20}|[a-z]{0,8}") {
            let item = Item::of(text.as_bytes());
            prop_assert_eq!(item.to_vec(), text.as_bytes());
            prop_assert_eq!(item.len(), text.len());
            prop_assert!(Needle::new(text.as_bytes()).matches(item));
        }
    }
}
