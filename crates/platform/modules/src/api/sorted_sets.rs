//! Members of sorted sets, and iteration over a range of them.

use std::ffi::c_int;
use std::ops::Bound;

use slotward_keyspace::Kind;
use slotward_resp::format_double;
use slotward_types::number::parse_double;

use super::ffi::{ERR, OK, Out, status};
use super::keys::KeyHandle;
use super::strings::StringRef;
use super::{Context, call_reply};

functions! {
    ZsetAdd => add,
    ZsetIncrby => increment,
    ZsetScore => score,
    ZsetRem => remove,
    ZsetFirstInScoreRange => start_by_score::<true>,
    ZsetLastInScoreRange => start_by_score::<false>,
    ZsetFirstInLexRange => start_by_member::<true>,
    ZsetLastInLexRange => start_by_member::<false>,
    ZsetRangeCurrentElement => current,
    ZsetRangeNext => step::<true>,
    ZsetRangePrev => step::<false>,
    ZsetRangeEndReached => has_ended,
    ZsetRangeStop => stop,
}

// The values of `REDISMODULE_ZADD_…`.
const XX: c_int = 1;
const NX: c_int = 1 << 1;
const ADDED: c_int = 1 << 2;
const UPDATED: c_int = 1 << 3;
const SKIPPED: c_int = 1 << 4;
const GT: c_int = 1 << 5;
const LT: c_int = 1 << 6;

/// The position of a key's iterator.
#[derive(Clone)]
pub(super) struct RangeCursor {
    range: Range,
    member: Vec<u8>,
    score: f64,
    /// The member's rank when it was reached, for the case that it has been removed since.
    rank: u64,
    has_ended: bool,
}

#[derive(Clone)]
enum Range {
    Scores(Bound<f64>, Bound<f64>),
    Members(Bound<Vec<u8>>, Bound<Vec<u8>>),
}

impl Range {
    /// Only the end in the direction of travel counts, as in Redis.
    fn allows_step_to(&self, member: &[u8], score: f64, is_forward: bool) -> bool {
        match self {
            Range::Scores(min, max) => is_before_end(&score, min, max, is_forward),
            Range::Members(min, max) => is_before_end(&member.to_vec(), min, max, is_forward),
        }
    }
}

fn is_before_end<T: PartialOrd>(
    value: &T,
    min: &Bound<T>,
    max: &Bound<T>,
    is_forward: bool,
) -> bool {
    match if is_forward { max } else { min } {
        Bound::Unbounded => true,
        Bound::Included(end) | Bound::Excluded(end) if value != end => (value < end) == is_forward,
        Bound::Included(_) => true,
        Bound::Excluded(_) => false,
    }
}

fn is_sorted_set(key: KeyHandle) -> bool {
    key.kind() == Some(Kind::ZSet)
}

fn is_writable_sorted_set(key: KeyHandle) -> bool {
    key.is_writable() && matches!(key.kind(), None | Some(Kind::ZSet))
}

fn score_of(key: KeyHandle, member: &[u8]) -> Option<f64> {
    let reply =
        key.run("ZSCORE", &[member]).filter(|reply| reply.kind != call_reply::Kind::Null)?;
    parse_double(reply.contents())
}

fn rank_of(key: KeyHandle, member: &[u8]) -> Option<u64> {
    key.run("ZRANK", &[member])?.number()
}

/// Sets or increments a score. Returns the result flags, and the new score unless it was skipped.
fn update(
    key: KeyHandle,
    member: &[u8],
    number: f64,
    is_increment: bool,
    flags: c_int,
) -> Option<(c_int, Option<f64>)> {
    if number.is_nan() {
        return None;
    }
    let old = score_of(key, member);
    if flags & if old.is_some() { NX } else { XX } != 0 {
        return Some((SKIPPED, None));
    }
    let new = old.filter(|_| is_increment).map_or(number, |old| old + number);
    let result = match old {
        _ if new.is_nan() => return None,
        None => ADDED,
        Some(old) if (flags & GT != 0 && new <= old) || (flags & LT != 0 && new >= old) => {
            return Some((SKIPPED, None));
        }
        Some(old) if old == new => return Some((0, Some(new))),
        Some(_) => UPDATED,
    };
    let command = if is_increment { "ZINCRBY" } else { "ZADD" };
    key.write(command, &[format_double(number).as_bytes(), member])?;
    Some((result, Some(new)))
}

/// `flags` holds the conditions before the call, and its result afterwards.
fn update_with_flags(
    key: KeyHandle,
    member: StringRef,
    number: f64,
    is_increment: bool,
    flags: Option<&mut c_int>,
) -> Result<Option<f64>, ()> {
    if !is_writable_sorted_set(key) {
        return Err(());
    }
    let conditions = flags.as_deref().copied().unwrap_or(0);
    let outcome = update(key, member.bytes(), number, is_increment, conditions);
    if let Some(flags) = flags {
        *flags = outcome.map_or(0, |(result, _)| result);
    }
    outcome.map(|(_, score)| score).ok_or(())
}

extern "C" fn add(
    key: KeyHandle,
    score: f64,
    member: StringRef,
    flags: Option<&mut c_int>,
) -> c_int {
    status(update_with_flags(key, member, score, false, flags).is_ok())
}

extern "C" fn increment(
    key: KeyHandle,
    delta: f64,
    member: StringRef,
    flags: Option<&mut c_int>,
    new_score: Out<f64>,
) -> c_int {
    let Ok(score) = update_with_flags(key, member, delta, true, flags) else { return ERR };
    new_score.set_some(score);
    OK
}

extern "C" fn score(key: KeyHandle, member: StringRef, score: Out<f64>) -> c_int {
    score.set_some(score_of(key, member.bytes()))
}

extern "C" fn remove(key: KeyHandle, member: StringRef, is_removed: Out<c_int>) -> c_int {
    if !is_writable_sorted_set(key) {
        return ERR;
    }
    is_removed.set_some(key.write("ZREM", &[member.bytes()]).and_then(|reply| reply.number()))
}

/// The first member that `ZRANGE` returns for these arguments, and its score.
fn first_of_range(key: KeyHandle, args: &[&[u8]]) -> Option<(Vec<u8>, f64)> {
    let member = key.run("ZRANGE", args)?.first_element()?.contents().to_vec();
    let score = score_of(key, &member)?;
    Some((member, score))
}

/// Puts the key's iterator on the first or last member of a range, which `ZRANGE` knows as `words`.
fn start(key: KeyHandle, range: Range, words: [&[u8]; 3], is_first: bool) {
    let [min, max, by] = words;
    let found = if is_first {
        first_of_range(key, &[min, max, by, b"LIMIT", b"0", b"1"])
    } else {
        first_of_range(key, &[max, min, by, b"REV", b"LIMIT", b"0", b"1"])
    };
    key.set_cursor(found.and_then(|(member, score)| {
        let rank = rank_of(key, &member)?;
        Some(RangeCursor { range, member, score, rank, has_ended: false })
    }));
}

extern "C" fn start_by_score<const IS_FIRST: bool>(
    key: KeyHandle,
    min: f64,
    max: f64,
    excludes_min: c_int,
    excludes_max: c_int,
) -> c_int {
    if !is_sorted_set(key) {
        return ERR;
    }
    let bound = |score: f64, excludes: c_int| match excludes {
        0 => (Bound::Included(score), format_double(score).as_bytes().to_vec()),
        _ => (Bound::Excluded(score), [b"(", format_double(score).as_bytes()].concat()),
    };
    let (min, min_word) = bound(min, excludes_min);
    let (max, max_word) = bound(max, excludes_max);
    start(key, Range::Scores(min, max), [&min_word, &max_word, b"BYSCORE"], IS_FIRST);
    OK
}

extern "C" fn start_by_member<const IS_FIRST: bool>(
    key: KeyHandle,
    min: StringRef,
    max: StringRef,
) -> c_int {
    // A range that starts at `+` or ends at `-` is empty, so no step is ever checked against those.
    let bound = |word: &[u8]| match word {
        b"-" | b"+" => Some(Bound::Unbounded),
        [b'[', member @ ..] => Some(Bound::Included(member.to_vec())),
        [b'(', member @ ..] => Some(Bound::Excluded(member.to_vec())),
        _ => None,
    };
    key.set_cursor(None);
    let bounds = bound(min.bytes()).zip(bound(max.bytes())).filter(|_| is_sorted_set(key));
    let Some((from, to)) = bounds else { return ERR };
    start(key, Range::Members(from, to), [min.bytes(), max.bytes(), b"BYLEX"], IS_FIRST);
    OK
}

extern "C" fn current(key: KeyHandle, score: Out<f64>) -> StringRef {
    let Some(cursor) = key.cursor() else { return StringRef::default() };
    score.set(cursor.score);
    StringRef::new(Context::CURRENT, &cursor.member)
}

fn neighbor(key: KeyHandle, cursor: &RangeCursor, is_forward: bool) -> Option<RangeCursor> {
    // The module may have added or removed members since the last step.
    let rank = match (rank_of(key, &cursor.member), is_forward) {
        (Some(rank), true) => rank + 1,
        (None, true) => cursor.rank,
        (rank, false) => rank.unwrap_or(cursor.rank).checked_sub(1)?,
    };
    let word = rank.to_string();
    let (member, score) = first_of_range(key, &[word.as_bytes(), word.as_bytes()])?;
    let is_in_range = cursor.range.allows_step_to(&member, score, is_forward);
    is_in_range.then(|| RangeCursor { member, score, rank, ..cursor.clone() })
}

extern "C" fn step<const IS_FORWARD: bool>(key: KeyHandle) -> c_int {
    let Some(cursor) = key.cursor() else { return 0 };
    let next = neighbor(key, &cursor, IS_FORWARD);
    let has_moved = next.is_some();
    key.set_cursor(Some(next.unwrap_or(RangeCursor { has_ended: true, ..cursor })));
    has_moved.into()
}

extern "C" fn has_ended(key: KeyHandle) -> c_int {
    key.cursor().is_none_or(|cursor| cursor.has_ended).into()
}

extern "C" fn stop(key: KeyHandle) {
    key.set_cursor(None);
}
