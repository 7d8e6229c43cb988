//! Any payload that `RESTORE` accepts must round-trip through `DUMP`.
#![no_main]

use libfuzzer_sys::fuzz_target;
use slotward_commands::digest_value;
use slotward_keyspace::{EncodingLimits, Value};
use slotward_rdb::{RdbError, ReadLimits, crc64, dump, restore};

fn read(payload: &[u8]) -> Result<Value, RdbError> {
    let read_limits = ReadLimits { string_bytes_max: 1 << 20, ..ReadLimits::NONE };
    restore(payload, &EncodingLimits::default(), read_limits)
}

/// Appends the version and checksum, which the fuzzer could not guess.
fn sealed(version: u16, body: &[u8]) -> Vec<u8> {
    let mut payload = [body, &version.to_le_bytes()].concat();
    payload.extend_from_slice(&crc64(0, &payload).to_le_bytes());
    payload
}

fuzz_target!(|bytes: &[u8]| {
    let Some((version, body)) = bytes.split_first() else { return };
    let Ok(value) = read(&sealed(u16::from(*version), body)) else { return };
    let again = read(&dump(&value.as_ref(), true)).expect("what was dumped can be restored");
    assert_eq!(digest_value(value.as_ref(), None), digest_value(again.as_ref(), None));
});
