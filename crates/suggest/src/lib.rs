//! Texts that complete what somebody types: the values of `FT.SUGADD`.
//!
//! Knows no key, command or index. It stands apart from `search`, so the keyspace does not depend on that crate.
//!
//! **Invariant:** a text has 1 to 255 letters, and its score is a number.

mod completions;
#[cfg(test)]
mod tests;

pub use completions::{Completion, Suggestion, Suggestions, Typed, Unfit};
