//! Client-facing errors.

use std::borrow::Cow;
use std::fmt;

/// An invalid definition, document or query.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SearchError {
    text: Cow<'static, str>,
    is_over_limit: bool,
}

impl SearchError {
    /// Creates an error with this message.
    pub fn new(text: impl Into<Cow<'static, str>>) -> SearchError {
        SearchError { text: text.into(), is_over_limit: false }
    }

    /// The error for a valid document that needs too much memory or work.
    pub(crate) fn over_limit(text: impl Into<Cow<'static, str>>) -> SearchError {
        SearchError { text: text.into(), is_over_limit: true }
    }

    /// Whether a valid document needed too much memory or work.
    pub fn is_over_limit(&self) -> bool {
        self.is_over_limit
    }

    /// A query syntax error. Clients match on `Syntax error at offset`.
    pub(crate) fn syntax(offset: usize, near: &[u8]) -> SearchError {
        SearchError::new(format!("Syntax error at offset {offset} near {}", text(near)))
    }

    /// Invalid arguments for `option`.
    pub(crate) fn bad_arguments(option: &str, reason: &str) -> SearchError {
        SearchError::new(format!("Bad arguments for {option}: {reason}"))
    }
}

impl fmt::Display for SearchError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl std::error::Error for SearchError {}

/// Converts client input to a string for display.
pub(crate) fn text(bytes: &[u8]) -> Cow<'_, str> {
    String::from_utf8_lossy(bytes)
}
