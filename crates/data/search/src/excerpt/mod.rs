//! `HIGHLIGHT` and `SUMMARIZE`: text fragments around the matched terms.

mod fragments;
mod highlighter;
mod options;
#[cfg(test)]
mod tests;

pub use highlighter::Highlighter;
pub use options::{Excerpt, Excerpts, Summary, Tags};
