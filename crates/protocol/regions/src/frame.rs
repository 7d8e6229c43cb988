//! The framing of messages on links and in files.
//!
//! ```text
//! frame = length: u32, codec: u8, is_last: u8, checksum: u32, payload      (little-endian)
//! ```
//!
//! A message is encoded with postcard and split into frames of up to 256 KiB before compression.
//! The checksum is XXH3 of the payload, seeded with the two flag bytes.

use std::io::{self, Read};

use serde::Serialize;
use serde::de::DeserializeOwned;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The size of a frame's header.
pub const HEADER_BYTES: usize = 10;
const PAYLOAD_BYTES_MAX: usize = 256 << 10;
/// Maximum size of a message, which may be one large value.
const MESSAGE_BYTES_MAX: usize = 2 << 30;

/// The compression of a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Codec {
    /// Uncompressed.
    None = 0,
    /// The LZ4 block format, preceded by the original length.
    Lz4 = 1,
}

fn checksum(flags: [u8; 2], payload: &[u8]) -> [u8; 4] {
    (xxh3_64_with_seed(payload, u16::from_le_bytes(flags).into()) as u32).to_le_bytes()
}

fn damaged(why: impl std::fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("damaged block: {why}"))
}

/// Encodes a message as frames.
pub fn encode(message: &impl Serialize, codec: Codec) -> Vec<u8> {
    let bytes = postcard::to_vec(message).expect("messages are serializable");
    let mut out = Vec::new();
    let mut rest = &bytes[..];
    loop {
        let plain;
        (plain, rest) = rest.split_at(rest.len().min(PAYLOAD_BYTES_MAX));
        let packed = (codec == Codec::Lz4).then(|| lz4_flex::block::compress_prepend_size(plain));
        let (codec, payload) = match &packed {
            Some(packed) if packed.len() < plain.len() => (Codec::Lz4, &packed[..]),
            _ => (Codec::None, plain),
        };
        let flags = [codec as u8, u8::from(rest.is_empty())];
        for part in
            [&(payload.len() as u32).to_le_bytes()[..], &flags, &checksum(flags, payload), payload]
        {
            out.extend_from_slice(part);
        }
        if rest.is_empty() {
            return out;
        }
    }
}

/// An empty frame, which keeps an idle connection open.
pub fn keepalive() -> Vec<u8> {
    [&[0; 6][..], &checksum([0, 0], &[])].concat()
}

/// The length of the payload that follows this header.
///
/// # Errors
/// If the length exceeds the limit.
pub fn payload_len(&[a, b, c, d, ..]: &[u8; HEADER_BYTES]) -> io::Result<usize> {
    let len = u32::from_le_bytes([a, b, c, d]) as usize;
    if len > PAYLOAD_BYTES_MAX { Err(damaged("invalid length")) } else { Ok(len) }
}

/// Reassembles messages from frames.
#[derive(Debug, Default)]
pub struct Decoder(Vec<u8>);

impl Decoder {
    /// Adds a frame, and returns the message if it is complete.
    ///
    /// # Errors
    /// If the frame is damaged.
    pub fn push<T: DeserializeOwned>(
        &mut self,
        header: &[u8; HEADER_BYTES],
        payload: &[u8],
    ) -> io::Result<Option<T>> {
        let [_, _, _, _, codec, is_last, sum @ ..] = *header;
        if sum != checksum([codec, is_last], payload) {
            return Err(damaged("wrong checksum"));
        }
        if self.0.len() > MESSAGE_BYTES_MAX {
            return Err(damaged("the message exceeds 2 GiB"));
        }
        match codec {
            0 => self.0.extend_from_slice(payload),
            1 => {
                let (len, packed) = lz4_flex::block::uncompressed_size(payload).map_err(damaged)?;
                self.0.extend(
                    lz4_flex::block::decompress(packed, len.min(PAYLOAD_BYTES_MAX))
                        .map_err(damaged)?,
                );
            }
            other => return Err(damaged(format_args!("unknown codec {other}"))),
        }
        (is_last != 0)
            .then(|| postcard::from_bytes(&std::mem::take(&mut self.0)).map_err(damaged))
            .transpose()
    }
}

/// Reads one message.
///
/// # Errors
/// If a frame is damaged, or with `UnexpectedEof` if the source ends.
pub fn read<T: DeserializeOwned>(source: &mut impl Read) -> io::Result<T> {
    let mut decoder = Decoder::default();
    let mut header = [0; HEADER_BYTES];
    loop {
        source.read_exact(&mut header)?;
        let mut payload = vec![0; payload_len(&header)?];
        source.read_exact(&mut payload)?;
        if let Some(message) = decoder.push(&header, &payload)? {
            return Ok(message);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_large_message_spans_frames() {
        let message = "abc".repeat(PAYLOAD_BYTES_MAX);
        for codec in [Codec::None, Codec::Lz4] {
            assert_eq!(read::<String>(&mut &encode(&message, codec)[..]).unwrap(), message);
        }
        assert!(encode(&message, Codec::Lz4).len() < message.len() / 50);
    }

    proptest! {
        #[test]
        fn damage_is_detected(text in "[ab]{0,300}", at: prop::sample::Index, mask in 1..=255u8) {
            let mut bytes = encode(&text, Codec::Lz4);
            let at = at.index(bytes.len());
            prop_assert!(read::<String>(&mut &bytes[..at]).is_err());
            bytes[at] ^= mask;
            prop_assert!(read::<String>(&mut &bytes[..]).is_err());
        }
    }
}
