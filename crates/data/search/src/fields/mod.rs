//! Storage for fields other than full text: per-document columns and their secondary indexes.

mod geo;
mod numeric;
mod strings;
mod tag;

pub use geo::GeoUnit;
pub(crate) use geo::{Area, Circle, GeoField, is_valid_point};
pub(crate) use numeric::{NumericField, Range};
pub(crate) use strings::StringColumn;
pub(crate) use tag::{TagField, split_list};
