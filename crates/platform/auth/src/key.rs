//! Keys for HMAC-SHA-256.

use std::fmt;
use std::num::NonZeroU32;

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::{hmac, pbkdf2};

/// The length of a key, a nonce and a tag.
pub(crate) const KEY_BYTES: usize = 32;
/// The salt and iteration count are part of the protocol. The salt is fixed, since a new member
/// knows nothing about its cluster.
const SALT: &[u8] = b"slotward member authentication 1";
const ITERATIONS: NonZeroU32 = NonZeroU32::new(100_000).expect("the iteration count is nonzero");

/// A secret that members share.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key(pub [u8; KEY_BYTES]);

impl Key {
    /// Derives a key with PBKDF2, which takes tens of milliseconds.
    pub(crate) fn from_password(password: &[u8]) -> Key {
        let mut key = [0; KEY_BYTES];
        pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, ITERATIONS, SALT, password, &mut key);
        Key(key)
    }

    pub(crate) fn sign(&self, message: &[u8]) -> Vec<u8> {
        hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &self.0), message).as_ref().to_vec()
    }

    /// Whether any of the concatenated tags is valid for this key and message. Comparisons are
    /// constant-time.
    pub(crate) fn verify_any(&self, message: &[u8], tags: &[u8]) -> bool {
        let key = hmac::Key::new(hmac::HMAC_SHA256, &self.0);
        tags.as_chunks::<KEY_BYTES>().0.iter().any(|tag| hmac::verify(&key, message, tag).is_ok())
    }

    pub(crate) fn to_hex(self) -> String {
        hex::encode(&self.0[..])
    }

    pub(crate) fn from_hex(text: &str) -> Option<Key> {
        let byte = |at| u8::from_str_radix(text.get(at..at + 2)?, 16).ok();
        let bytes: Option<Vec<u8>> = (0..text.len()).step_by(2).map(byte).collect();
        bytes?.try_into().ok().map(Key)
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Key(redacted)")
    }
}

pub(crate) fn random() -> [u8; KEY_BYTES] {
    aws_lc_rs::rand::generate(&SystemRandom::new()).expect("the system RNG is available").expose()
}
