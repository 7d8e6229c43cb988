//! Parsing of range bounds, and replies for members with scores.

use slotward_keyspace::{Item, Key, LexBound, ScoreBound};
use slotward_resp::{Protocol, Reply};

use crate::call::Call;
use crate::effects::EventClass;
use crate::error::CmdError;
use crate::list::reply_item;
use crate::number::parse_double;

/// Parses a score bound; a leading `(` makes it exclusive.
pub(super) fn score_bound(text: &[u8]) -> Result<ScoreBound, CmdError> {
    let (exclusive, number) = match text {
        [b'(', rest @ ..] => (true, rest),
        _ => (false, text),
    };
    // Redis parses an empty number as zero here.
    let value = if number.is_empty() { Some(0.0) } else { parse_saturating(number) };
    value.map(|value| ScoreBound { value, exclusive }).ok_or(CmdError::MinMaxNotAFloat)
}

/// Unlike a score, a bound may be out of range or have leading blanks.
fn parse_saturating(text: &[u8]) -> Option<f64> {
    parse_double(text).or_else(|| {
        std::str::from_utf8(text.trim_ascii_start())
            .ok()?
            .parse()
            .ok()
            .filter(|number: &f64| !number.is_nan())
    })
}

/// Parses a lexicographic bound: `-`, `+`, or a string after `[` or `(`.
pub(crate) fn lex_bound(text: &[u8]) -> Result<LexBound<'_>, CmdError> {
    match text {
        b"-" => Ok(LexBound::Min),
        b"+" => Ok(LexBound::Max),
        [b'[', rest @ ..] => Ok(LexBound::Inclusive(rest)),
        [b'(', rest @ ..] => Ok(LexBound::Exclusive(rest)),
        _ => Err(CmdError::MinMaxNotLex),
    }
}

/// Writes the header of a member array. With scores, it holds pairs in RESP3 and is flat in RESP2.
pub(super) fn members_header(reply: &mut Reply, len: usize, with_scores: bool) {
    let flat = with_scores && reply.protocol() == Protocol::Resp2;
    reply.array(if flat { len * 2 } else { len });
}

/// Writes one element of a member array.
pub(super) fn reply_member(reply: &mut Reply, item: Item<'_>, score: f64, with_scores: bool) {
    if with_scores && reply.protocol() == Protocol::Resp3 {
        reply.array(2);
    }
    reply_item(reply, item);
    if with_scores {
        reply.double(score);
    }
}

/// Removes a key whose sorted set has become empty.
pub(super) fn delete_if_emptied(call: &mut Call<'_>, key: &Key<'_>, emptied: bool) {
    if emptied {
        call.db.remove_if_empty(key);
        call.effects.elements.emptied(key);
        call.notify(EventClass::GENERIC, "del", key.bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn score_bounds_parse() {
        let bound = |value, exclusive| Ok(ScoreBound { value, exclusive });
        for (why, text, want) in [
            ("a number", "1.5", bound(1.5, false)),
            ("excluded", "(2", bound(2.0, true)),
            ("all below", "-inf", bound(f64::NEG_INFINITY, false)),
            ("all above", "+inf", bound(f64::INFINITY, false)),
            ("empty means zero", "(", bound(0.0, true)),
            ("not a number", "x", Err(CmdError::MinMaxNotAFloat)),
            ("not a number", "nan", Err(CmdError::MinMaxNotAFloat)),
        ] {
            assert_eq!(score_bound(text.as_bytes()), want, "{why}");
        }
    }

    #[test]
    fn lex_bounds_parse() {
        for (why, text, want) in [
            ("first", "-", Ok(LexBound::Min)),
            ("last", "+", Ok(LexBound::Max)),
            ("included", "[a", Ok(LexBound::Inclusive(b"a"))),
            ("excluded", "(", Ok(LexBound::Exclusive(b""))),
            ("no mark", "a", Err(CmdError::MinMaxNotLex)),
            ("more after a sign", "-a", Err(CmdError::MinMaxNotLex)),
            ("nothing", "", Err(CmdError::MinMaxNotLex)),
        ] {
            assert_eq!(lex_bound(text.as_bytes()), want, "{why}");
        }
    }
}
