//! Array commands: strings at 64-bit indexes, as in Redis 8.8.
//!
//! Behavior that Redis does not document follows servers and clients that were tested against it;
//! see docs/reference/compatibility.md.

use slotward_keyspace::{Array, ArrayElement};
use slotward_resp::Reply;

use crate::call::Call;
use crate::error::CmdError;

mod aggregate;
mod grep;
mod read;
mod rows;
#[cfg(test)]
mod tests;
mod write;

pub(crate) use rows::COMMANDS;

const BAD_INDEX: CmdError = CmdError::text("ERR invalid array index");
const BAD_LIMIT: CmdError = CmdError::text("ERR LIMIT must be positive");

/// Parses an unsigned number. As in Redis, it may have a plus sign or leading zeros.
fn parse_unsigned(text: &[u8]) -> Option<u64> {
    if text == b"-0" { Some(0) } else { std::str::from_utf8(text).ok()?.parse().ok() }
}

fn parse_index(text: &[u8]) -> Result<u64, CmdError> {
    parse_unsigned(text).filter(|index| *index <= Array::INDEX_MAX).ok_or(BAD_INDEX)
}

impl Call<'_> {
    /// Parses the argument at `at` as an array index.
    fn index(&self, at: usize) -> Result<u64, CmdError> {
        parse_index(self.arg(at))
    }

    /// Parses the arguments starting at `at` as array indexes.
    fn indexes(&self, at: usize) -> Result<Vec<u64>, CmdError> {
        self.argv.from(at).iter().map(parse_index).collect()
    }

    /// Parses the argument at `at` as a positive `LIMIT`.
    fn limit(&self, at: usize) -> Result<u64, CmdError> {
        u64::try_from(self.int(at)?).ok().filter(|limit| *limit > 0).ok_or(BAD_LIMIT)
    }
}

fn reply_element(reply: &mut Reply, element: ArrayElement<'_>) {
    match element {
        ArrayElement::Int(number) => reply.bulk_integer(number),
        other => other.with_bytes(|text| reply.bulk(text)),
    }
}

fn reply_element_or_null(reply: &mut Reply, element: Option<ArrayElement<'_>>) {
    match element {
        Some(element) => reply_element(reply, element),
        None => reply.null(),
    }
}
