//! Client-facing errors.

use std::borrow::Cow;
use std::fmt;

/// An invalid definition, document or query.
///
/// Only a message: all are client errors, and no caller matches on the kind.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SearchError(Cow<'static, str>);

impl SearchError {
    /// Creates an error with this message.
    pub fn new(text: impl Into<Cow<'static, str>>) -> SearchError {
        SearchError(text.into())
    }

    /// A query syntax error. Clients match on `Syntax error at offset`.
    pub(crate) fn syntax(offset: usize, near: &[u8]) -> SearchError {
        SearchError(format!("Syntax error at offset {offset} near {}", text(near)).into())
    }

    /// Invalid arguments for `option`.
    pub(crate) fn bad_arguments(option: &str, reason: &str) -> SearchError {
        SearchError(format!("Bad arguments for {option}: {reason}").into())
    }
}

impl fmt::Display for SearchError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for SearchError {}

/// Converts client input to a string for display.
pub(crate) fn text(bytes: &[u8]) -> Cow<'_, str> {
    String::from_utf8_lossy(bytes)
}
