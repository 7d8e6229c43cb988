//! The format of encrypted files.
//!
//! ```text
//! header  "SWEN" version:u32 key-id[8] salt[32] checksum[16]
//! frame   length:u16 !length:u16 offset:u64 nonce[12] ciphertext[length] tag[16]
//! ```
//!
//! Numbers are little-endian. An *offset* counts plaintext bytes, and a *position* counts stored
//! bytes. Frames never cross a boundary between blocks of 64 KiB, so seeking is a binary search.
//! The end of a block that has no room for a frame is filled with zeros.
//!
//! The checksum is the start of the SHA-256 of the fields before it. It needs no key, and so tells
//! a damaged header from a missing key. A forged header yields a key under which no frame is valid.
//!
//! Frames use AES-256-GCM. The tag also covers the length, offset and position, so a frame cannot
//! be moved. Nonces are random, because a position is written again after a truncation.

use std::io::{self, BufRead, BufReader, Read};

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::digest::{SHA256, digest};
use aws_lc_rs::hkdf::Prk;

use crate::keys::{KeyId, MasterKey, Protection};

const MAGIC: &[u8; 4] = b"SWEN";
const VERSION: u32 = 1;
const CHECKSUM_AT: usize = 48;
pub(crate) const HEADER_BYTES: usize = 64;
pub(crate) const BLOCK_BYTES: u64 = 64 << 10;
/// The length and its complement.
pub(crate) const LENGTH_BYTES: usize = 4;
const NONCE_AT: usize = 12;
pub(crate) const FRAME_HEADER_BYTES: usize = NONCE_AT + NONCE_LEN;
const TAG_BYTES: usize = 16;
pub(crate) const FRAME_OVERHEAD: usize = FRAME_HEADER_BYTES + TAG_BYTES;
/// Each extent of a file has a key of its own.
const EXTENT_BYTES: u64 = 1 << 30;

// NIST SP 800-38D allows 2^32 random nonces per key.
const _: () = assert!(EXTENT_BYTES / (FRAME_OVERHEAD as u64) < 1 << 25);

pub(crate) fn random<const N: usize>() -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    aws_lc_rs::rand::fill(&mut bytes).map_err(|_| io::Error::other("cannot get random bytes"))?;
    Ok(bytes)
}

/// The header of an encrypted file.
pub(crate) struct Header {
    pub(crate) key_id: KeyId,
    salt: [u8; 32],
}

impl Header {
    pub(crate) fn generate(key: &MasterKey) -> io::Result<Header> {
        Ok(Header { key_id: key.id, salt: random()? })
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let fields = [&VERSION.to_le_bytes()[..], &self.key_id.0, &self.salt].concat();
        [&MAGIC[..], &fields, &checksum(&fields)].concat()
    }
}

/// The checksum of a header with these fields after the magic.
fn checksum(fields: &[u8]) -> [u8; 16] {
    let hash = digest(&SHA256, &[&MAGIC[..], fields].concat());
    *hash.as_ref().first_chunk().expect("16 of 32 bytes")
}

/// What the start of a file shows.
pub(crate) enum FileKind {
    Plaintext,
    /// The file is empty, or a crash has left only zeros and a part of the magic.
    Blank,
    /// The start is zeros and the rest is not, so the file may have been encrypted.
    LostHeader,
    /// A crash has left a part of the header, and no frame.
    TornHeader,
    Encrypted(Header),
}

impl FileKind {
    /// Reads the start of a file.
    pub(crate) fn read(file: &mut dyn Read) -> io::Result<FileKind> {
        let mut head = Vec::with_capacity(HEADER_BYTES);
        let read = file.take(HEADER_BYTES as u64).read_to_end(&mut head)?;
        head.resize(HEADER_BYTES, 0);
        let written = without_trailing_zeros(&head);
        let has_magic = head.starts_with(MAGIC);
        let has_checksum =
            read == HEADER_BYTES && head[CHECKSUM_AT..] == checksum(&head[4..CHECKSUM_AT]);
        if !has_magic && !has_checksum {
            if MAGIC.starts_with(written) && has_only_zeros(file)? {
                return Ok(FileKind::Blank);
            }
            let is_lost = head[..HEADER_BYTES / 2].iter().all(|byte| *byte == 0);
            return Ok(if is_lost { FileKind::LostHeader } else { FileKind::Plaintext });
        }
        if !has_checksum && written.len() < HEADER_BYTES && has_only_zeros(file)? {
            return Ok(FileKind::TornHeader);
        }
        if !has_magic || !has_checksum {
            return Err(damaged_header());
        }
        let version = u32::from_le_bytes(head[4..8].try_into().expect("4 bytes"));
        if version != VERSION {
            let cause = format!("encryption format {version} needs a newer version of Slotward");
            return Err(io::Error::new(io::ErrorKind::Unsupported, cause));
        }
        Ok(FileKind::Encrypted(Header {
            key_id: KeyId(head[8..16].try_into().expect("8 bytes")),
            salt: head[16..CHECKSUM_AT].try_into().expect("32 bytes"),
        }))
    }

    pub(crate) fn protection(&self) -> Protection {
        match self {
            FileKind::Encrypted(header) => Protection::Key(header.key_id),
            FileKind::Plaintext | FileKind::Blank | FileKind::TornHeader | FileKind::LostHeader => {
                Protection::Plaintext
            }
        }
    }
}

pub(crate) fn damaged_header() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "the encryption header is damaged")
}

fn without_trailing_zeros(bytes: &[u8]) -> &[u8] {
    &bytes[..bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)]
}

/// Whether the rest of the file is zeros.
pub(crate) fn has_only_zeros(file: &mut dyn Read) -> io::Result<bool> {
    let mut file = BufReader::new(file);
    loop {
        let chunk = file.fill_buf()?;
        let read = chunk.len();
        if read == 0 || chunk.iter().any(|byte| *byte != 0) {
            return Ok(read == 0);
        }
        file.consume(read);
    }
}

/// A place between two frames.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Boundary {
    pub(crate) offset: u64,
    pub(crate) position: u64,
}

impl Boundary {
    pub(crate) const FIRST: Boundary = Boundary { offset: 0, position: HEADER_BYTES as u64 };

    /// The start of the next frame, after any padding.
    pub(crate) fn padded(self) -> Boundary {
        if self.room() > 0 {
            return self;
        }
        Boundary { position: self.position.next_multiple_of(BLOCK_BYTES), ..self }
    }

    /// The most plaintext bytes that a frame can hold if it starts here.
    pub(crate) fn room(self) -> usize {
        ((BLOCK_BYTES - self.position % BLOCK_BYTES) as usize).saturating_sub(FRAME_OVERHEAD)
    }

    /// The end of a frame that starts here.
    pub(crate) fn after(self, length: usize) -> Boundary {
        Boundary {
            offset: self.offset + length as u64,
            position: self.position + (length + FRAME_OVERHEAD) as u64,
        }
    }
}

/// The length that the frame at the start of `bytes` claims to have.
pub(crate) fn frame_length(bytes: &[u8]) -> Option<usize> {
    let [low, high, not_low, not_high] = *bytes.first_chunk()?;
    let length = u16::from_le_bytes([low, high]);
    (length > 0 && !length == u16::from_le_bytes([not_low, not_high])).then_some(length.into())
}

/// Encrypts and decrypts the frames of one file.
pub(crate) struct FileCipher {
    secret: Prk,
    /// The extent that was last used, and its key.
    cached: Option<(u64, LessSafeKey)>,
}

impl Clone for FileCipher {
    fn clone(&self) -> FileCipher {
        FileCipher { secret: self.secret.clone(), cached: None }
    }
}

impl FileCipher {
    pub(crate) fn new(key: &MasterKey, header: &Header) -> FileCipher {
        FileCipher { secret: key.file_secret(&header.salt), cached: None }
    }

    fn key_at(&mut self, position: u64) -> &LessSafeKey {
        let extent = position / EXTENT_BYTES;
        self.cached.take_if(|(cached, _)| *cached != extent);
        let (_, key) = self.cached.get_or_insert_with(|| {
            let info = [&b"slotward frames"[..], &extent.to_le_bytes()];
            let output = self.secret.expand(&info, &AES_256_GCM).expect("a key is short enough");
            (extent, LessSafeKey::new(UnboundKey::from(output)))
        });
        key
    }

    /// Completes the frame in `buffer[from..]`, which holds room for its header and the plaintext.
    pub(crate) fn seal(
        &mut self,
        start: Boundary,
        buffer: &mut Vec<u8>,
        from: usize,
    ) -> io::Result<()> {
        let (header, body) = buffer[from..].split_at_mut(FRAME_HEADER_BYTES);
        let length = u16::try_from(body.len()).expect("a frame is smaller than a block");
        let nonce = random()?;
        header[..2].copy_from_slice(&length.to_le_bytes());
        header[2..LENGTH_BYTES].copy_from_slice(&(!length).to_le_bytes());
        header[LENGTH_BYTES..NONCE_AT].copy_from_slice(&start.offset.to_le_bytes());
        header[NONCE_AT..].copy_from_slice(&nonce);
        let context = associated_data(header, start.position);
        let tag = self
            .key_at(start.position)
            .seal_in_place_separate_tag(Nonce::assume_unique_for_key(nonce), context, body)
            .map_err(|_| io::Error::other("cannot encrypt"))?;
        buffer.extend_from_slice(tag.as_ref());
        Ok(())
    }

    /// Decrypts the frame at the start of `stored` to the start of `out`. Returns its offset and
    /// length, or `None` if no valid frame is there.
    pub(crate) fn open(
        &mut self,
        position: u64,
        stored: &[u8],
        out: &mut [u8],
    ) -> Option<(u64, usize)> {
        let length = frame_length(stored)?;
        let (header, body) = stored.get(..length + FRAME_OVERHEAD)?.split_at(FRAME_HEADER_BYTES);
        let (ciphertext, tag) = body.split_at(length);
        let offset = u64::from_le_bytes(header[LENGTH_BYTES..NONCE_AT].try_into().ok()?);
        let nonce = Nonce::try_assume_unique_for_key(&header[NONCE_AT..]).ok()?;
        let context = associated_data(header, position);
        self.key_at(position)
            .open_separate_gather(nonce, context, ciphertext, tag, &mut out[..length])
            .ok()?;
        (offset < position).then_some((offset, length))
    }
}

fn associated_data(header: &[u8], position: u64) -> Aad<[u8; NONCE_AT + 8]> {
    let mut data = [0; NONCE_AT + 8];
    data[..NONCE_AT].copy_from_slice(&header[..NONCE_AT]);
    data[NONCE_AT..].copy_from_slice(&position.to_le_bytes());
    Aad::from(data)
}
