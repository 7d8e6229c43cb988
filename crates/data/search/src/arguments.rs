//! A cursor over a command's arguments.

use std::str::FromStr;

use crate::error::SearchError;

const MISSING: &str = "Expected an argument, but none provided";
const INVALID_TYPE: &str = "Could not convert argument to expected type";

/// Error for a well-formed number that is out of range.
pub(crate) const OUT_OF_BOUNDS: &str = "Value is outside acceptable bounds";

/// The arguments that have not been read yet.
#[derive(Debug, Clone)]
pub(crate) struct Arguments<'a> {
    rest: &'a [&'a [u8]],
    /// Whether an argument before `AS name TYPE` is a field, even if an option has the same name.
    prefers_fields: bool,
}

impl<'a> Arguments<'a> {
    pub(crate) fn new(arguments: &'a [&'a [u8]]) -> Arguments<'a> {
        Arguments { rest: arguments, prefers_fields: false }
    }

    pub(crate) fn preferring_fields(&self) -> Arguments<'a> {
        Arguments { rest: self.rest, prefers_fields: true }
    }

    fn is_at_field(&self) -> bool {
        let is = |word: &[u8], name: &str| word.eq_ignore_ascii_case(name.as_bytes());
        let kinds = ["TEXT", "TAG", "NUMERIC", "GEO", "VECTOR", "GEOSHAPE"];
        matches!(self.rest, [source, keyword, _, kind, ..]
            if !is(source, "AS") && is(keyword, "AS") && kinds.iter().any(|name| is(kind, name)))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.rest.len()
    }

    pub(crate) fn peek(&self) -> Option<&'a [u8]> {
        self.rest.first().copied()
    }

    pub(crate) fn next(&mut self) -> Option<&'a [u8]> {
        let (first, rest) = self.rest.split_first()?;
        self.rest = rest;
        Some(first)
    }

    /// Consumes the next argument if it equals `word`, ignoring case. Returns whether it did.
    pub(crate) fn consume(&mut self, word: &str) -> bool {
        let found = self.peek().is_some_and(|next| next.eq_ignore_ascii_case(word.as_bytes()))
            && !(self.prefers_fields && self.is_at_field());
        if found {
            self.next();
        }
        found
    }

    /// Reads the value of `option`.
    pub(crate) fn value(&mut self, option: &str) -> Result<&'a [u8], SearchError> {
        self.next().ok_or_else(|| SearchError::bad_arguments(option, MISSING))
    }

    /// Reads the numeric value of `option`.
    pub(crate) fn number<N: FromStr>(&mut self, option: &str) -> Result<N, SearchError> {
        let value = self.value(option)?;
        let is_number = || parse::<i128>(value).is_some();
        let invalid = || {
            SearchError::bad_arguments(
                option,
                if is_number() { OUT_OF_BOUNDS } else { INVALID_TYPE },
            )
        };
        parse(value).ok_or_else(invalid)
    }

    /// Reads the numeric value of `option`, which must be positive.
    pub(crate) fn positive<N: FromStr + Default + PartialOrd>(
        &mut self,
        option: &str,
    ) -> Result<N, SearchError> {
        let number: N = self.number(option)?;
        let fits = number > N::default();
        if fits { Ok(number) } else { Err(SearchError::bad_arguments(option, OUT_OF_BOUNDS)) }
    }

    /// Reads the `N` required values of `option`.
    pub(crate) fn take<const N: usize>(
        &mut self,
        option: &str,
    ) -> Result<[&'a [u8]; N], SearchError> {
        let missing = || SearchError::new(format!("{option} requires {N} arguments"));
        let (taken, rest) = self.rest.split_first_chunk::<N>().ok_or_else(missing)?;
        self.rest = rest;
        Ok(*taken)
    }

    /// The arguments consumed since `start`.
    pub(crate) fn since(&self, start: &Arguments<'a>) -> &'a [&'a [u8]] {
        &start.rest[..start.rest.len() - self.rest.len()]
    }

    /// Consumes all remaining arguments.
    pub(crate) fn skip_all(&mut self) {
        self.rest = &[];
    }

    /// Reads a count-prefixed list.
    pub(crate) fn list(&mut self, option: &str) -> Result<&'a [&'a [u8]], SearchError> {
        let count: usize = self.number(option)?;
        if count > self.rest.len() {
            return Err(SearchError::bad_arguments(option, MISSING));
        }
        let (list, rest) = self.rest.split_at(count);
        self.rest = rest;
        Ok(list)
    }
}

/// Parses a numeric argument.
pub(crate) fn parse<N: FromStr>(text: &[u8]) -> Option<N> {
    std::str::from_utf8(text).ok()?.parse().ok()
}
