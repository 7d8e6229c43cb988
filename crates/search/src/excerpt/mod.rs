//! `HIGHLIGHT` and `SUMMARIZE`: text fragments around the matched terms.

mod marker;
mod options;
mod parts;
#[cfg(test)]
mod tests;

pub use marker::Marker;
pub use options::{Excerpt, Excerpts, Summary, Tags};
