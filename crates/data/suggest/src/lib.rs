//! Autocomplete dictionaries: the values of `FT.SUGADD`.
//!
//! Independent of keys, commands and indexes. Separate from `search` so that the keyspace does not
//! depend on that crate.
//!
//! **Invariant:** a suggestion has 1 to 255 characters, and its score is not NaN.

mod completions;
#[cfg(test)]
mod tests;

pub use completions::{Completion, CompletionQuery, Suggestion, SuggestionError, Suggestions};
