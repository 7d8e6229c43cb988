//! The layout of a record. Numbers are little-endian.
//!
//! ```text
//! length of the body (4)  body  authentication tag (16)  zeros up to a multiple of 64
//!
//! body: expiry time (8)  length of the key (4)  form (1)  key  value
//! ```
//!
//! The body is encrypted on disk. Its nonce is the segment's ID and the record's offset, so a
//! record that is stale or in the wrong place fails like a damaged one. A length of 0 marks the
//! padding at the end of a block. No other process reads the file, so the format has no version.

use std::ops::Range;

use slotward_types::UnixMillis;

use crate::device::{AUTH_TAG_BYTES, Cipher, NONCE_BYTES};

/// The alignment of records.
pub(crate) const UNIT_BYTES: usize = 64;
pub(crate) const LENGTH_BYTES: usize = 4;
const BODY_HEADER_BYTES: usize = 13;
const NO_EXPIRY: i64 = i64::MIN;

/// The contents of a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Item<'a> {
    /// The key.
    pub key: &'a [u8],
    /// The key's expiry time when the record was written.
    pub expires_at: Option<UnixMillis>,
    /// How to decode the value. The store does not interpret it.
    pub form: u8,
    /// The encoded value.
    pub value: &'a [u8],
}

impl<'a> Item<'a> {
    fn body_bytes(&self) -> usize {
        BODY_HEADER_BYTES + self.key.len() + self.value.len()
    }

    /// The size of its record.
    pub(crate) fn record_bytes(&self) -> usize {
        record_bytes(self.body_bytes())
    }

    /// Appends its record, not yet encrypted.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let end = out.len() + self.record_bytes();
        out.extend((self.body_bytes() as u32).to_le_bytes());
        out.extend(self.expires_at.map_or(NO_EXPIRY, |at| at.0).to_le_bytes());
        out.extend((self.key.len() as u32).to_le_bytes());
        out.push(self.form);
        out.extend_from_slice(self.key);
        out.extend_from_slice(self.value);
        out.resize(end, 0);
    }

    /// Parses a record that comes from a write buffer, or has passed [`open`].
    pub(crate) fn decode(record: &'a [u8]) -> Item<'a> {
        const VALID: &str = "an authentic record has a header";
        let body = &record[body_range(record)];
        let (expiry, rest) = body.split_first_chunk().expect(VALID);
        let (key_len, rest) = rest.split_first_chunk().expect(VALID);
        let (form, rest) = rest.split_first().expect(VALID);
        let (key, value) = rest.split_at(u32::from_le_bytes(*key_len) as usize);
        let expiry = i64::from_le_bytes(*expiry);
        let expires_at = (expiry != NO_EXPIRY).then_some(UnixMillis(expiry));
        Item { key, expires_at, form: *form, value }
    }
}

fn record_bytes(body_bytes: usize) -> usize {
    (LENGTH_BYTES + body_bytes + AUTH_TAG_BYTES).next_multiple_of(UNIT_BYTES)
}

fn body_range(record: &[u8]) -> Range<usize> {
    let length = record.first_chunk().expect("a record is at least one unit long");
    LENGTH_BYTES..LENGTH_BYTES + u32::from_le_bytes(*length) as usize
}

/// The size of the record that these bytes begin with, or `None` for padding.
pub(crate) fn declared_bytes(start: &[u8]) -> Option<usize> {
    let body = body_range(start);
    (!body.is_empty()).then(|| record_bytes(body.len()))
}

fn nonce(segment_id: u64, offset: u32) -> [u8; NONCE_BYTES] {
    let mut nonce = [0; NONCE_BYTES];
    nonce[..8].copy_from_slice(&segment_id.to_le_bytes());
    nonce[8..].copy_from_slice(&offset.to_le_bytes());
    nonce
}

/// Encrypts all records of a block that starts at `offset`.
pub(crate) fn seal_block(cipher: &dyn Cipher, segment_id: u64, offset: u32, block: &mut [u8]) {
    let mut at = 0;
    while at < block.len()
        && let Some(len) = declared_bytes(&block[at..])
    {
        let record = &mut block[at..at + len];
        let body = body_range(record);
        let tag = cipher.seal(nonce(segment_id, offset + at as u32), &mut record[body.clone()]);
        record[body.end..body.end + AUTH_TAG_BYTES].copy_from_slice(&tag);
        at += len;
    }
}

/// Decrypts a record in place. Returns whether it is the one that was written there.
pub(crate) fn open(cipher: &dyn Cipher, segment_id: u64, offset: u32, record: &mut [u8]) -> bool {
    let body = body_range(record);
    declared_bytes(record) == Some(record.len())
        && cipher
            .open(nonce(segment_id, offset), &mut record[body.start..body.end + AUTH_TAG_BYTES])
}
