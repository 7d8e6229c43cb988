//! What an index keeps of its fields, but for words: columns by document, and ways to find documents.

mod geo;
mod numeric;
mod strings;
mod tag;

pub use geo::GeoUnit;
pub(crate) use geo::{Area, Circle, GeoField, is_place};
pub(crate) use numeric::{NumericField, Range};
pub(crate) use strings::StringColumn;
pub(crate) use tag::{TAG_BYTES_MAX, TagField, values_of};
