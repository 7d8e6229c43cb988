//! Borrowed array elements.

use crate::collections::Item;

/// A borrowed array element. Numbers are stored in binary form, so sums need no parsing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ArrayElement<'a> {
    /// An integer, representing its decimal string.
    Int(i64),
    /// A fixed-point decimal.
    Decimal(Decimal),
    /// Any other string.
    Bytes(&'a [u8]),
}

impl ArrayElement<'_> {
    /// Calls `f` on the element's string form.
    pub fn with_bytes<R>(self, f: impl FnOnce(&[u8]) -> R) -> R {
        match self {
            ArrayElement::Int(number) => f(itoa::Buffer::new().format(number).as_bytes()),
            ArrayElement::Decimal(decimal) => f(decimal.to_string().as_bytes()),
            ArrayElement::Bytes(bytes) => f(bytes),
        }
    }

    /// Returns a copy of the string form.
    pub fn to_vec(self) -> Vec<u8> {
        self.with_bytes(<[u8]>::to_vec)
    }

    /// Length of the string form in bytes.
    #[expect(clippy::len_without_is_empty, reason = "empty elements are not special")]
    pub fn len(self) -> usize {
        match self {
            ArrayElement::Bytes(bytes) => bytes.len(),
            number => number.with_bytes(<[u8]>::len),
        }
    }
}

impl<'a> From<Item<'a>> for ArrayElement<'a> {
    fn from(item: Item<'a>) -> Self {
        match item {
            Item::Int(number) => ArrayElement::Int(number),
            Item::Bytes(bytes) => ArrayElement::Bytes(bytes),
        }
    }
}

/// A fixed-point decimal in plain notation: no exponent, at least one digit on each side of the
/// point, at most 17 digits in total, and no redundant leading zero.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Decimal {
    digits: i64,
    places: u8,
}

impl Decimal {
    /// Maximum total number of digits.
    const DIGITS_MAX: usize = 17;
    /// Integers up to this value are exactly representable as `f64`.
    const EXACT_MAX: u64 = 1 << 53;

    pub(super) const fn new(digits: i64, places: u8) -> Decimal {
        Decimal { digits, places }
    }

    /// All digits as an integer.
    pub(super) const fn digits(self) -> i64 {
        self.digits
    }

    /// Number of decimal places: 1..=16.
    pub(super) const fn places(self) -> u8 {
        self.places
    }

    /// Parses `text`, if it has the required notation.
    pub(super) fn parse(text: &[u8]) -> Option<Decimal> {
        let (negative, digits) = match text {
            [b'-', rest @ ..] => (true, rest),
            rest => (false, rest),
        };
        if digits.len() > Decimal::DIGITS_MAX + 1 {
            return None;
        }
        let point = digits.iter().position(|byte| *byte == b'.')?;
        let whole = &digits[..point];
        let fraction = &digits[point + 1..];
        let well_formed = match whole {
            [] => false,
            [b'0'] => true,
            [first, ..] => *first != b'0',
        };
        if !well_formed || fraction.is_empty() {
            return None;
        }
        let mut number = 0i64;
        for &byte in whole.iter().chain(fraction) {
            number = number * 10 + i64::from(byte.checked_sub(b'0').filter(|digit| *digit <= 9)?);
        }
        // An integer cannot represent negative zero.
        if negative && number == 0 {
            return None;
        }
        let digits = if negative { -number } else { number };
        Some(Decimal { digits, places: fraction.len() as u8 })
    }

    /// The nearest double.
    pub fn to_f64(self) -> f64 {
        if self.digits.unsigned_abs() <= Decimal::EXACT_MAX {
            // Both operands are exact, so the result is rounded only once.
            return self.digits as f64 / 10f64.powi(i32::from(self.places));
        }
        self.to_string().parse().expect("a decimal parses as f64")
    }
}

impl std::fmt::Display for Decimal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let sign = if self.digits < 0 { "-" } else { "" };
        let unit = 10u64.pow(u32::from(self.places));
        let whole = self.digits.unsigned_abs() / unit;
        let fraction = self.digits.unsigned_abs() % unit;
        write!(f, "{sign}{whole}.{fraction:0width$}", width = usize::from(self.places))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn to_f64_matches_parsing_the_text(
            text in "-?(0|[1-9][0-9]{0,7})\\.[0-9]{1,9}",
        ) {
            if let Some(decimal) = Decimal::parse(text.as_bytes()) {
                prop_assert_eq!(decimal.to_string(), text.clone());
                prop_assert_eq!(decimal.to_f64(), text.parse::<f64>().unwrap());
            }
        }
    }
}
