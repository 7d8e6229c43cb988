//! JSON paths.
//!
//! Redis has two dialects with one grammar. A path that is `$`, or begins with `$.` or `$[`,
//! returns all matches. All other paths are *legacy* paths, which return a single value: `a.b` and
//! `.a.b` mean `$.a.b`.

mod evaluate;
mod filter;
mod parse;
#[cfg(test)]
mod tests;

use std::borrow::Cow;

use filter::Condition;

pub use evaluate::{BudgetExceeded, InsertTarget, Location};

/// A parsed path. Borrows its member names from the source text.
#[derive(Debug)]
pub struct Path<'a> {
    text: &'a str,
    /// The implicit prefix of a legacy path: `$` or `$.`.
    prefix: &'static str,
    steps: Vec<Step<'a>>,
}

/// A path syntax error.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct PathError(String);

/// A path segment.
#[derive(Debug)]
struct Step<'a> {
    /// Recursive descent (`..`).
    is_recursive: bool,
    select: Select<'a>,
}

/// A member selector.
#[derive(Debug)]
enum Select<'a> {
    /// `.*`, `[*]`
    All,
    /// `.name`, `["name"]`
    Name(Name<'a>),
    /// `["name","name"]`
    Names(Vec<Name<'a>>),
    /// `[1]`, `[-1]`
    Index(i64),
    /// `[1,2]`
    Indexes(Vec<i64>),
    /// `[1:5:2]`
    Slice { from: Option<i64>, to: Option<i64>, step: usize },
    /// `[?(@.a>1)]`
    Filter(Condition<'a>),
}

/// A member name, borrowed from the path unless it contains escapes.
type Name<'a> = Cow<'a, str>;

impl<'a> Path<'a> {
    /// Whether `text` uses the legacy dialect. Does not validate it.
    pub fn is_legacy_text(text: &str) -> bool {
        !matches!(text.as_bytes(), [b'$'] | [b'$', b'.' | b'[', ..])
    }

    /// Whether this is a legacy path, which returns a single value.
    pub fn is_legacy(&self) -> bool {
        !self.prefix.is_empty()
    }

    /// Whether this is the root path.
    pub fn is_root(&self) -> bool {
        self.steps.is_empty()
    }

    /// The path as it was given.
    pub fn text(&self) -> &'a str {
        self.text
    }

    /// The path with its `$` prefix, as shown in most errors.
    pub fn full_text(&self) -> Cow<'a, str> {
        match self.prefix {
            "" => Cow::Borrowed(self.text),
            _ if self.text == "." => Cow::Borrowed("$"),
            prefix => Cow::Owned(format!("{prefix}{}", self.text)),
        }
    }
}
