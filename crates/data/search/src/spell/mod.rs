//! `FT.SPELLCHECK` and its custom dictionaries.

mod check;
mod dictionaries;
#[cfg(test)]
mod tests;

pub use check::{Misspelled, SpellCheck};
pub use dictionaries::Dictionaries;
