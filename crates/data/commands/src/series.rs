//! `TS.*` commands: time series, compaction rules and multi-series queries.
//!
//! Commands are deterministic given their arguments and the data; automatic timestamps are
//! propagated explicitly. A rule's destination may be in another slot, in which case the command
//! requests that slot before changing anything ([`rule_links`]).
//!
//! Replies and errors match RedisTimeSeries; some errors have no `ERR` prefix.

pub(crate) mod follow;
pub(crate) mod nrange;
mod options;
mod range;
pub(crate) mod read;
mod reply;
pub(crate) mod rule_links;
pub(crate) mod rules;
pub(crate) mod search;
pub(crate) mod write;

use slotward_types::UnixMillis;

use crate::arg::Arg;
use crate::call::Call;
use crate::command::{Arity, Command, Flags, Group, Run};
use crate::error::CmdError;
use crate::keys::{Access, KeySpec};
use crate::number::parse_integer;

const KEY: Arg = Arg::key("key");
const READ: Flags = Flags::READ.union(Flags::FOLLOWS_COMPACTION_RULES);
const WRITE: Flags = Flags::WRITE.union(Flags::DENYOOM).union(Flags::FOLLOWS_COMPACTION_RULES);
const READ_KEY: &[KeySpec] = &[KeySpec::at(1, Access::READ)];
const PEEK_KEY: &[KeySpec] = &[KeySpec::at(1, Access::PEEK)];
const CHANGE_KEY: &[KeySpec] = &[KeySpec::at(1, Access::CHANGE)];
const ADD_KEY: &[KeySpec] = &[KeySpec::at(1, Access::READ_UPDATE)];

const NO_SUCH_KEY: CmdError = CmdError::text("ERR TSDB: the key does not exist");
const WRONG_TYPE: CmdError =
    CmdError::text("ERR WRONGTYPE Operation against a key holding the wrong kind of value");

const fn series_command(
    name: &'static str,
    arity: Arity,
    flags: Flags,
    run: fn(&mut Call<'_>) -> Result<(), CmdError>,
) -> Command {
    let group = Group::TimeSeries;
    let run = Run::Data(run);
    Command { name, arity, flags, group, since: "1.0.0", run, ..Command::BLANK }
}

/// Returns the index of a keyword, searching from `from`.
fn find_keyword(argv: slotward_resp::Args<'_>, from: usize, word: &str) -> Option<usize> {
    (from..argv.len()).find(|at| argv[*at].eq_ignore_ascii_case(word.as_bytes()))
}

/// Parses a sample's timestamp; `*` is the current time.
fn sample_time(text: &[u8], now: UnixMillis) -> Result<u64, CmdError> {
    if text == b"*" {
        return Ok(u64::try_from(now.0).unwrap_or(0));
    }
    let time = parse_integer(text).ok_or(CmdError::text("ERR TSDB: invalid timestamp"))?;
    u64::try_from(time)
        .map_err(|_| CmdError::text("ERR TSDB: invalid timestamp, must be a nonnegative integer"))
}

/// Parses a sample's value: a JSON number or `NaN`.
fn sample_value(text: &[u8]) -> Option<f64> {
    if matches!(text, [b'+' | b'-', rest @ ..] | rest if rest.eq_ignore_ascii_case(b"nan")) {
        return Some(f64::NAN);
    }
    let digits = |text: &[u8]| text.iter().take_while(|byte| byte.is_ascii_digit()).count();
    let unsigned = text.strip_prefix(b"-").unwrap_or(text);
    let whole = digits(unsigned);
    if whole == 0 || whole > 1 && unsigned[0] == b'0' {
        return None;
    }
    let mut rest = &unsigned[whole..];
    if let Some(fraction) = rest.strip_prefix(b".") {
        let len = digits(fraction);
        if len == 0 {
            return None;
        }
        rest = &fraction[len..];
    }
    if let Some(exponent) = rest.strip_prefix(b"e").or_else(|| rest.strip_prefix(b"E")) {
        let exponent = match exponent {
            [b'+' | b'-', digits @ ..] => digits,
            digits => digits,
        };
        if exponent.is_empty() {
            return None;
        }
        rest = &exponent[digits(exponent)..];
    }
    if !rest.is_empty() {
        return None;
    }
    let value: f64 = std::str::from_utf8(text).ok()?.parse().ok()?;
    value.is_finite().then_some(value)
}

#[cfg(test)]
mod tests;
