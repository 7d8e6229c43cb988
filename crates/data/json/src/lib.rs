//! Packed JSON documents: parsing, serialization, paths and in-place updates.
//!
//! A [`Document`] is the value of a key. [`Path`]s match [`Location`]s in it, and [`Changes`]
//! modify the values there. Files and dumps use the format of Redis's module. The crate is
//! independent of keys, commands and replies.
//!
//! **Invariants:** A document is never deeper than [`DEPTH_MAX`], so recursion over it is safe.
//! Strings are UTF-8. Member names are unique within an object. The cost of evaluating a path is
//! bounded by the document's size.

mod append;
mod cbor;
mod change;
mod chunked;
mod document;
pub mod elements;
mod floats;
mod members;
mod merge;
mod node;
mod number;
mod parse;
mod patch;
mod path;
mod payload;
#[cfg(test)]
mod tests;
mod value;
mod write;

pub use append::NewMember;
pub use change::{ChangeError, ChangeLimits, Changes};
pub use document::Document;
pub use floats::{FloatKind, FloatOverflow, round_float_arrays};
pub use members::{Member, Members};
pub use merge::{merge, merge_at};
pub use number::{NumberError, Operation};
pub use parse::{ParseError, parse};
pub use path::{BudgetExceeded, InsertTarget, Location, Path, PathError};
pub use payload::{TYPE_NAME, VERSION};
pub use value::{Number, Value, ValueRef};
pub use write::{Format, write, write_quoted};

/// Maximum nesting depth. Redis has the same limit when parsing.
pub const DEPTH_MAX: usize = 127;

/// Maximum in-memory size of a document, in bytes.
pub const BYTES_MAX: usize = 1 << 30;
