//! Stream ID parsing.

use slotward_keyspace::StreamId;

use crate::call::Call;
use crate::error::CmdError;
use crate::number::parse_integer;

/// Maximum length of an ID, as in Redis.
const TEXT_BYTES_MAX: usize = 127;

pub(super) const INVALID_ID: CmdError =
    CmdError::text("ERR Invalid stream ID specified as stream command argument");

/// Parses an ID component as Redis does: in canonical form, or as accepted by C's `strtoull`.
fn parse_number(text: &[u8]) -> Option<u64> {
    if let Some(number) = parse_integer(text) {
        return u64::try_from(number).ok();
    }
    let (negative, digits) = match text {
        [b'-', rest @ ..] => (true, rest),
        [b'+', rest @ ..] => (false, rest),
        rest => (false, rest),
    };
    let digits = Some(digits).filter(|digits| !digits.is_empty())?;
    let number = digits.iter().try_fold(0u64, |number, byte| {
        let digit = byte.checked_sub(b'0').filter(|digit| *digit <= 9)?;
        number.checked_mul(10)?.checked_add(u64::from(digit))
    })?;
    Some(if negative { number.wrapping_neg() } else { number })
}

/// The ID argument of `XADD`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum NewId {
    /// `*`
    Auto,
    /// `ms-*`
    AutoSeq(u64),
    /// `ms-seq`, or `ms` alone, which is `ms-0`.
    Explicit(StreamId),
}

/// Parses `ms-seq`, or `ms` with `default_seq` as its sequence number.
pub(super) fn parse(text: &[u8], default_seq: u64) -> Result<StreamId, CmdError> {
    match parse_new(text, default_seq)? {
        NewId::Explicit(id) => Ok(id),
        _ => Err(INVALID_ID),
    }
}

/// Parses an ID whose sequence number may be `*`.
pub(super) fn parse_new(text: &[u8], default_seq: u64) -> Result<NewId, CmdError> {
    if text.len() > TEXT_BYTES_MAX {
        return Err(INVALID_ID);
    }
    // As in a C string, everything after a NUL is ignored.
    let text = text.split(|byte| *byte == 0).next().unwrap_or_default();
    let (ms, seq) = match text.iter().position(|byte| *byte == b'-') {
        Some(at) => (&text[..at], Some(&text[at + 1..])),
        None => (text, None),
    };
    let ms = parse_number(ms).ok_or(INVALID_ID)?;
    Ok(match seq {
        None => NewId::Explicit(StreamId::new(ms, default_seq)),
        Some(b"*") => NewId::AutoSeq(ms),
        Some(seq) => NewId::Explicit(StreamId::new(ms, parse_number(seq).ok_or(INVALID_ID)?)),
    })
}

/// Parses an ID, or `-` and `+` for the minimum and maximum.
pub(super) fn parse_bound(text: &[u8], default_seq: u64) -> Result<StreamId, CmdError> {
    match text {
        b"-" => Ok(StreamId::MIN),
        b"+" => Ok(StreamId::MAX),
        text => parse(text, default_seq),
    }
}

/// Parses the start of a range; `(` makes it exclusive.
pub(super) fn parse_start(text: &[u8]) -> Result<StreamId, CmdError> {
    match text {
        [b'(', id @ ..] if !id.is_empty() => {
            parse(id, 0)?.next().ok_or(CmdError::text("ERR invalid start ID for the interval"))
        }
        text => parse_bound(text, 0),
    }
}

/// Parses the end of a range; `(` makes it exclusive.
pub(super) fn parse_end(text: &[u8]) -> Result<StreamId, CmdError> {
    match text {
        [b'(', id @ ..] if !id.is_empty() => parse(id, u64::MAX)?
            .previous()
            .ok_or(CmdError::text("ERR invalid end ID for the interval")),
        text => parse_bound(text, u64::MAX),
    }
}

impl Call<'_> {
    /// Parses the argument at `index` as a stream ID.
    pub(super) fn stream_id(&self, index: usize) -> Result<StreamId, CmdError> {
        parse(self.arg(index), 0)
    }

    /// Parses the arguments in `range` as stream IDs.
    pub(super) fn stream_ids(
        &self,
        range: std::ops::Range<usize>,
    ) -> Result<Vec<StreamId>, CmdError> {
        range.map(|index| self.stream_id(index)).collect()
    }

    /// Parses `numids id…` at `index` and returns the argument range of the IDs.
    pub(super) fn counted_ids(&self, index: usize) -> Result<std::ops::Range<usize>, CmdError> {
        const NOT_POSITIVE: CmdError =
            CmdError::text("ERR Number of IDs must be a positive integer");
        let count = self.int(index).ok().and_then(|count| usize::try_from(count).ok());
        let count = count.filter(|count| *count > 0).ok_or(NOT_POSITIVE)?;
        let remaining = self.argv.len() - index - 1;
        if count > remaining {
            return Err(CmdError::text(
                "ERR The `numids` parameter must match the number of arguments",
            ));
        }
        Ok(index + 1..index + 1 + count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn id_parsing_matches_redis() {
        let id = |ms, seq| Some(NewId::Explicit(StreamId::new(ms, seq)));
        for (why, text, want) in [
            ("both parts", "5-7", id(5, 7)),
            ("one part", "5", id(5, 9)),
            ("a part left open", "5-*", Some(NewId::AutoSeq(5))),
            ("the largest", "18446744073709551615-1", id(u64::MAX, 1)),
            ("one more", "18446744073709551616-1", None),
            ("leading zeros", "007-01", id(7, 1)),
            ("a plus", "+5-+1", id(5, 1)),
            ("negative", "-5-1", None),
            ("a negative second part", "5--1", None),
            ("nothing", "", None),
            ("no second part", "5-", None),
            ("three parts", "5-1-1", None),
            ("a blank", "5- 1", None),
            ("letters", "a", None),
            ("a star alone", "*", None),
        ] {
            assert_eq!(parse_new(text.as_bytes(), 9).ok(), want, "{why}");
        }
        assert_eq!(parse_start(b"(5").ok(), Some(StreamId::new(5, 1)));
        assert_eq!(parse_end(b"(5-0").ok(), Some(StreamId::new(4, u64::MAX)));
        assert_eq!(parse_end(b"(5").ok(), Some(StreamId::new(5, u64::MAX - 1)));
        assert!(parse_start(b"(+").is_err() && parse_start(b"(").is_err());
        assert!(parse_end(b"(0-0").is_err());
        assert_eq!(parse_start(b"+").ok(), Some(StreamId::MAX));
    }
}
