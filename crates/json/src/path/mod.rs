//! JSON paths: RFC 9535, with RedisJSON's extensions.
//!
//! Redis has two dialects with one grammar. A path that is `$`, or begins with `$.` or `$[`,
//! returns all matches. All other paths are *legacy* paths, which return a single value: `a.b` and
//! `.a.b` mean `$.a.b`.

mod evaluate;
mod filter;
mod parse;
mod parse_filter;
#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::cell::Cell;

use filter::Condition;

pub use evaluate::{BudgetExceeded, InsertTarget, Location};

/// A parsed path. Borrows its member names from the source text.
#[derive(Debug)]
pub struct Path<'a> {
    text: &'a str,
    /// The implicit prefix of a legacy path: `$` or `$.`.
    prefix: &'static str,
    steps: Vec<Step<'a>>,
    /// See [`Path::is_portable`].
    is_portable: Cell<bool>,
    /// See [`Path::replayed`].
    is_replayed: bool,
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

impl Step<'_> {
    fn is_singular(&self) -> bool {
        !self.is_recursive && matches!(self.select, Select::Name(_) | Select::Index(_))
    }
}

/// A member selector.
#[derive(Debug)]
enum Select<'a> {
    /// `.*`, `[*]`
    All,
    /// `.name`, `["name"]`
    Name(Name<'a>),

    /// `[1]`, `[-1]`
    Index(i64),
    /// `[1,"name",2:4]`
    Union(Vec<Select<'a>>),
    /// `[1:5:2]`
    Slice { from: Option<i64>, to: Option<i64>, step: i64 },
    /// `[?(@.a>1)]`
    Filter(Condition<'a>),
}

/// A member name, borrowed from the path unless it contains escapes.
type Name<'a> = Cow<'a, str>;

impl<'a> Path<'a> {
    /// Whether `text` uses the legacy dialect. Does not validate it.
    pub fn is_legacy_text(text: &str) -> bool {
        match text.as_bytes() {
            [b'$'] => false,
            [b'$', rest @ ..] => !matches!(rest.trim_ascii_start(), [b'.' | b'[', ..]),
            _ => true,
        }
    }

    /// Whether this is a legacy path, which returns a single value.
    pub fn is_legacy(&self) -> bool {
        !self.prefix.is_empty()
    }

    /// Evaluates the path as part of a replication stream or AOF: without a cost limit, and with
    /// RedisJSON's results where they differ from the RFC's.
    #[must_use]
    pub fn replayed(self, is_replayed: bool) -> Path<'a> {
        Path { is_replayed, ..self }
    }

    /// Whether RedisJSON accepts the path, and would have found the same values so far.
    pub fn is_portable(&self) -> bool {
        self.is_portable.get() || self.is_replayed
    }

    /// The number of steps, if the path has only single names and indexes.
    pub fn singular_depth(&self) -> Option<usize> {
        self.steps.iter().all(Step::is_singular).then_some(self.steps.len())
    }

    /// The path in RedisJSON's syntax, if it has only single names and indexes.
    pub fn portable_text(&self) -> Option<String> {
        self.steps.iter().try_fold("$".to_owned(), |text, step| match &step.select {
            _ if step.is_recursive => None,
            Select::Index(index) => Some(text + &format!("[{index}]")),
            Select::Name(name) => {
                Some(text + "[\"" + &name.replace('\\', r"\\").replace('"', "\\\"") + "\"]")
            }
            _ => None,
        })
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
