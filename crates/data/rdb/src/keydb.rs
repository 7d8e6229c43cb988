//! KeyDB's additions to RDB version 9, which are auxiliary fields around a key.
//!
//! ```text
//! [expiry] [mvcc-tstamp] type key value {keydb-subexpire-key keydb-subexpire-when}
//! ```
//!
//! In a `DUMP` payload, `mvcc-tstamp` follows the value, and members have no expiry times.

use slotward_keyspace::Value;

use crate::error::RdbError;
use crate::input::AnyInput;
use crate::member_ttls::checked_time;

/// The only version that KeyDB writes.
pub(crate) const VERSION: u32 = 9;
/// The name of the field that orders the writes of active replicas. It is not part of the data.
pub(crate) const TIMESTAMP: &[u8] = b"mvcc-tstamp";

/// The opcode and the name of each field. Names this short are never compressed.
const TIMESTAMP_HEAD: &[u8] = b"\xfa\x0bmvcc-tstamp";
const MEMBER_HEAD: &[u8] = b"\xfa\x13keydb-subexpire-key";
const MEMBER_EXPIRY_HEAD: &[u8] = b"\xfa\x14keydb-subexpire-when";

const CORRUPT: RdbError = RdbError::Corrupt("invalid KeyDB member expiry");

/// Reads a field's value, if the input continues with that field.
fn read_field(input: &mut AnyInput<'_>, head: &[u8]) -> Result<Option<Vec<u8>>, RdbError> {
    // Reads only while the bytes so far match, so it never waits for input beyond the stream's end.
    while head.starts_with(input.buffered()) && input.read_more(head.len())? {}
    if !input.buffered().starts_with(head) {
        return Ok(None);
    }
    input.byte()?;
    input.string()?;
    input.string().map(Some)
}

/// Skips the field that ends a `DUMP` payload, if it is there.
pub(crate) fn skip_timestamp(input: &mut AnyInput<'_>) -> Result<(), RdbError> {
    read_field(input, TIMESTAMP_HEAD).map(drop)
}

/// Applies the expiry times of `EXPIREMEMBER` to the value that was just read.
pub(crate) fn read_member_expiries(
    input: &mut AnyInput<'_>,
    value: &mut Value,
) -> Result<(), RdbError> {
    while let Some(member) = read_field(input, MEMBER_HEAD)? {
        let text = read_field(input, MEMBER_EXPIRY_HEAD)?.ok_or(CORRUPT)?;
        let at: i64 = String::from_utf8_lossy(&text).parse().map_err(|_| CORRUPT)?;
        let at = checked_time(Some(at.max(1).unsigned_abs()))?;
        // KeyDB keeps the expiry time of a member that no longer exists, which has no effect.
        if let Some(members) = value.as_expiring_mut() {
            members.set_member_expiry(&member, at);
        }
    }
    Ok(())
}
