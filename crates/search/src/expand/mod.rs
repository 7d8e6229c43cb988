//! Expands query patterns into matching terms or tags.

mod fuzzy;
mod pattern;
mod scan;
mod trigrams;

pub(crate) use pattern::Pattern;
pub(crate) use scan::Scan;
pub(crate) use trigrams::Trigrams;
