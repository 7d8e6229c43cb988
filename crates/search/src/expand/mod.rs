//! Patterns in queries, and the words or tags that fit them.

mod fuzzy;
mod pattern;
mod scan;
mod trigrams;

pub(crate) use pattern::Pattern;
pub(crate) use scan::Scan;
pub(crate) use trigrams::Trigrams;
