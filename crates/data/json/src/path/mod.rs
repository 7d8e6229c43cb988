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

use crate::{Document, Members};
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
    pub fn singular_text(&self) -> Option<String> {
        self.steps.iter().try_fold("$".to_owned(), |text, step| match &step.select {
            _ if step.is_recursive => None,
            Select::Index(index) => Some(format!("{text}[{index}]")),
            Select::Name(name) => Some(text + &bracketed(name)),
            _ => None,
        })
    }

    /// Singular paths in RedisJSON's syntax that together select what this path selects, the last
    /// in the document first. `None` if matches overlap, or the paths would be larger than the
    /// document with `overhead` bytes each.
    pub fn portable_paths(&self, document: &Document, overhead: usize) -> Option<Vec<String>> {
        if let Some(text) = self.singular_text() {
            return Some(vec![text]);
        }
        let found = self.find(document).ok()?;
        let count = found.len();
        let found = document.outermost(found);
        let mut budget = document.root().size();
        let paths = found.iter().rev().map(|location| {
            let path = path_to(document, *location);
            budget = budget.checked_sub(path.len() + overhead)?;
            Some(path)
        });
        if found.len() == count { paths.collect() } else { None }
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

pub(crate) fn bracketed(name: &str) -> String {
    format!("[\"{}\"]", name.replace('\\', r"\\").replace('"', "\\\""))
}

fn path_to(document: &Document, location: Location) -> String {
    let mut path = "$".to_owned();
    let mut value = document.root();
    let at = location.at as usize;
    while value.at != at {
        let mut members = Members::of(value);
        let len = members.len();
        let member = members.enclosing(at);
        path += &match member.name {
            Some(name) => bracketed(&String::from_utf8_lossy(name)),
            None => format!("[{}]", len - members.len() - 1),
        };
        value = member.value;
    }
    path
}
