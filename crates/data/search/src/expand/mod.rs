//! Expands query patterns into matching terms or tags.

mod fuzzy;
mod pattern;
mod scan;
mod trigrams;

pub(crate) use pattern::{FUZZY_CHARS_MAX, Pattern};
pub(crate) use scan::Scan;
pub(crate) use trigrams::Trigrams;
