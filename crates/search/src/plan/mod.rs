//! How a query is answered: what it needs to know first, then documents in the order of their numbers.
//!
//! A plan rests wherever its budget ends. Its cursors point into the index, so they are made anew for each
//! stretch of work and go to the first document that was not looked at.

mod build;
mod cursor;
mod positions;
mod prepare;
mod score;
mod window;

pub(crate) use build::Builder;
pub(crate) use cursor::{Cursor, Step};
pub(crate) use prepare::{Preparation, Prepared, by_number};
pub use score::Scorer;
pub(crate) use score::{Scoring, rarity};
pub(crate) use window::{Marks, WINDOW, Window, marked};
