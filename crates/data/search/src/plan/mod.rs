//! Query execution: a preparation phase, then iteration over matches in ID order.
//!
//! A plan yields when its budget runs out. Cursors borrow the index, so they are rebuilt for each
//! time slice and seek to the first unvisited document.

mod build;
mod cursor;
mod merged;
mod positions;
mod prepare;
mod score;
mod window;

pub(crate) use build::Builder;
pub(crate) use cursor::{Cursor, Step};
pub(crate) use prepare::{Preparation, PreparedNode, sorted_by_doc};
pub use score::Scorer;
pub(crate) use score::{Scoring, idf};
pub(crate) use window::{Marks, WINDOW, Window, marked};
