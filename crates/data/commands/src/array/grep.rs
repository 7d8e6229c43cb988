//! Searching the elements of an array.

use std::ops::ControlFlow;

use memchr::memmem::Finder;
use regex::bytes::{Regex, RegexBuilder};
use slotward_types::{glob_match, glob_match_nocase};

use super::{parse_index, reply_element};
use crate::call::Call;
use crate::error::CmdError;

/// Maximum number of predicates per command, and maximum length of a regex.
const PREDICATES_MAX: usize = 250;
const REGEX_BYTES_MAX: usize = 2048;
/// Memory limit for all compiled regexes of one command. Their DFA caches may use the same amount
/// again.
const PROGRAMS_BYTES_MAX: usize = 4 << 20;
/// Upper and lower bounds of the per-regex memory limit.
const PROGRAM_BYTES_MAX: usize = 256 << 10;
const PROGRAM_BYTES_MIN: usize = 16 << 10;

/// A predicate before compilation.
enum RawPredicate<'a> {
    Exact(&'a [u8]),
    Substring(&'a [u8]),
    Glob(&'a [u8]),
    Regex(&'a [u8]),
}

/// A compiled predicate.
enum Predicate<'a> {
    Exact(&'a [u8]),
    ExactNoCase(&'a [u8]),
    Substring(Finder<'a>),
    /// Searches for a lowercased needle.
    SubstringNoCase(Finder<'static>),
    Glob(&'a [u8]),
    GlobNoCase(&'a [u8]),
    Regex(Regex),
}

impl Predicate<'_> {
    /// Whether `text` matches. `lower` is a scratch buffer for lowercasing.
    fn is_match(&self, text: &[u8], lower: &mut Vec<u8>) -> bool {
        match self {
            Predicate::Exact(want) => text == *want,
            Predicate::ExactNoCase(want) => text.eq_ignore_ascii_case(want),
            Predicate::Substring(finder) => finder.find(text).is_some(),
            Predicate::SubstringNoCase(finder) => {
                lower.clear();
                lower.extend(text.iter().map(u8::to_ascii_lowercase));
                finder.find(lower).is_some()
            }
            Predicate::Glob(pattern) => glob_match(pattern, text),
            Predicate::GlobNoCase(pattern) => glob_match_nocase(pattern, text),
            Predicate::Regex(regex) => regex.is_match(text),
        }
    }
}

/// The predicates and options of `ARGREP`.
struct Query<'a> {
    predicates: Vec<RawPredicate<'a>>,
    match_all: bool,
    no_case: bool,
    with_values: bool,
    limit: u64,
}

impl<'a> Query<'a> {
    fn parse(call: &Call<'a>, first: usize) -> Result<Query<'a>, CmdError> {
        let mut query = Query {
            predicates: Vec::new(),
            match_all: false,
            no_case: false,
            with_values: false,
            limit: u64::MAX,
        };
        let mut at = first;
        while at < call.argv.len() {
            let value = || call.argv.get(at + 1).ok_or(CmdError::Syntax);
            let mut consumed = 2;
            if call.is_keyword(at, "EXACT") {
                query.predicates.push(RawPredicate::Exact(value()?));
            } else if call.is_keyword(at, "MATCH") {
                query.predicates.push(RawPredicate::Substring(value()?));
            } else if call.is_keyword(at, "GLOB") {
                slotward_types::check_glob(value()?)?;
                query.predicates.push(RawPredicate::Glob(value()?));
            } else if call.is_keyword(at, "RE") {
                query.predicates.push(RawPredicate::Regex(value()?));
            } else if call.is_keyword(at, "LIMIT") {
                value()?;
                query.limit = call.limit(at + 1)?;
            } else {
                consumed = 1;
                match () {
                    () if call.is_keyword(at, "AND") => query.match_all = true,
                    () if call.is_keyword(at, "OR") => query.match_all = false,
                    () if call.is_keyword(at, "NOCASE") => query.no_case = true,
                    () if call.is_keyword(at, "WITHVALUES") => query.with_values = true,
                    () => return Err(CmdError::Syntax),
                }
            }
            at += consumed;
        }
        if query.predicates.is_empty() {
            return Err(CmdError::Syntax);
        }
        if query.predicates.len() > PREDICATES_MAX {
            return Err(CmdError::text("ERR too many predicates, maximum is 250"));
        }
        Ok(query)
    }

    fn compile(&self) -> Result<Vec<Predicate<'a>>, CmdError> {
        let expressions = self.predicates.iter().filter(|p| matches!(p, RawPredicate::Regex(_)));
        let per_program = PROGRAMS_BYTES_MAX / expressions.count().max(1);
        let program_bytes = per_program.clamp(PROGRAM_BYTES_MIN, PROGRAM_BYTES_MAX);
        let compiled = self.predicates.iter().map(|raw| {
            Ok(match *raw {
                RawPredicate::Exact(text) if self.no_case => Predicate::ExactNoCase(text),
                RawPredicate::Exact(text) => Predicate::Exact(text),
                RawPredicate::Substring(text) if self.no_case => {
                    let lower = text.to_ascii_lowercase();
                    Predicate::SubstringNoCase(Finder::new(&lower).into_owned())
                }
                RawPredicate::Substring(text) => Predicate::Substring(Finder::new(text)),
                RawPredicate::Glob(pattern) if self.no_case => Predicate::GlobNoCase(pattern),
                RawPredicate::Glob(pattern) => Predicate::Glob(pattern),
                RawPredicate::Regex(text) => {
                    Predicate::Regex(compile_regex(text, self.no_case, program_bytes)?)
                }
            })
        });
        compiled.collect()
    }
}

/// Compiles a byte regex. Matching takes linear time, so backreferences are unsupported.
fn compile_regex(text: &[u8], no_case: bool, program_bytes: usize) -> Result<Regex, CmdError> {
    if text.is_empty() {
        return Err(CmdError::text("ERR regular expression is empty"));
    }
    if text.len() > REGEX_BYTES_MAX {
        return Err(CmdError::text("ERR regular expression is too long, maximum is 2048 bytes"));
    }
    RegexBuilder::new(std::str::from_utf8(text).map_err(|_| invalid_regex("it is not UTF-8"))?)
        .unicode(false)
        .case_insensitive(no_case)
        // As in POSIX, a dot matches any byte, including a newline.
        .dot_matches_new_line(true)
        .size_limit(program_bytes)
        .dfa_size_limit(program_bytes)
        .nest_limit(100)
        .build()
        .map_err(|error| regex_error(&error))
}

fn invalid_regex(reason: &str) -> CmdError {
    CmdError::Other(format!("ERR invalid regular expression: {reason}").into())
}

/// Converts a regex error to a single-line error reply.
fn regex_error(error: &regex::Error) -> CmdError {
    let text = error.to_string();
    // Syntax errors span several lines; the last one has the reason.
    let reason = text.lines().last().unwrap_or_default();
    match reason.strip_prefix("error: ").unwrap_or(reason) {
        "backreferences are not supported" => {
            CmdError::text("ERR regular expression backreferences are not supported")
        }
        reason => invalid_regex(reason),
    }
}

/// Parses a range bound: an index or `-`. Returns `None` for `+`, the array's last index.
fn parse_bound(text: &[u8]) -> Result<Option<u64>, CmdError> {
    match text {
        b"-" => Ok(Some(0)),
        b"+" => Ok(None),
        text => parse_index(text).map(Some),
    }
}

pub(super) fn argrep(call: &mut Call<'_>) -> Result<(), CmdError> {
    let key = call.key(1);
    let from = parse_bound(call.arg(2))?;
    let to = parse_bound(call.arg(3))?;
    let query = Query::parse(call, 4)?;
    let predicates = query.compile()?;
    let array = call.db.array(&key)?;
    let at = call.reply.deferred_array();
    let mut found = 0;
    let mut lower = Vec::new();
    if let Some(array) = array {
        let last = array.len().saturating_sub(1);
        let _ = array.visit(from.unwrap_or(last), to.unwrap_or(last), &mut |index, element| {
            let matches = element.with_bytes(|text| {
                let mut outcomes = predicates.iter().map(|p| p.is_match(text, &mut lower));
                if query.match_all {
                    outcomes.all(|is_match| is_match)
                } else {
                    outcomes.any(|is_match| is_match)
                }
            });
            if !matches {
                return ControlFlow::Continue(());
            }
            if query.with_values {
                call.reply.array(2);
            }
            call.reply.unsigned(index);
            if query.with_values {
                reply_element(call.reply, element);
            }
            found += 1;
            if found < query.limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
    }
    call.reply.set_len(at, found as usize);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expressions_are_limited() {
        for (reason, text, valid) in [
            ("alternatives", &b"^[A-Za-z]+: (cpu|net)$"[..], true),
            ("POSIX classes", b"[[:digit:]]{2,3}", true),
            ("binary data", b"\xff", false),
            ("a backreference", b"(a)\\1", false),
            ("an unclosed group", b"(a", false),
            ("nothing to repeat", b"*a", false),
            ("repetitions of repetitions", b"((a{100}){100}){100}", false),
            ("deep nesting", &[b'('; 500], false),
            ("an empty one", b"", false),
        ] {
            assert_eq!(compile_regex(text, false, PROGRAM_BYTES_MAX).is_ok(), valid, "{reason}");
        }
        let long = vec![b'a'; REGEX_BYTES_MAX + 1];
        assert!(compile_regex(&long[1..], true, PROGRAM_BYTES_MAX).is_ok());
        assert!(compile_regex(&long, true, PROGRAM_BYTES_MAX).is_err());
    }

    #[test]
    fn dot_matches_any_byte() {
        let any = compile_regex(b"^a.b$", false, PROGRAM_BYTES_MAX).unwrap();
        for byte in 0..=255u8 {
            assert!(any.is_match(&[b'a', byte, b'b']), "{byte}");
        }
    }
}
