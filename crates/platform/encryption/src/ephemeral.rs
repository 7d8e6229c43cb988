//! Encryption of data that no later process reads.

use std::io;

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use slotward_tier::{AUTH_TAG_BYTES, Cipher, NONCE_BYTES};
use zeroize::Zeroizing;

use crate::format::random;

/// AES-256-GCM under a random key that never leaves memory, and so needs no rotation.
pub struct EphemeralCipher(LessSafeKey);

impl EphemeralCipher {
    /// Creates a cipher with a new key.
    ///
    /// # Errors
    /// If the system has no random bytes.
    pub fn new() -> io::Result<EphemeralCipher> {
        let bytes = Zeroizing::new(random::<32>()?);
        let key = UnboundKey::new(&AES_256_GCM, &*bytes).expect("the key has the right length");
        Ok(EphemeralCipher(LessSafeKey::new(key)))
    }
}

impl Cipher for EphemeralCipher {
    fn seal(&self, nonce: [u8; NONCE_BYTES], text: &mut [u8]) -> [u8; AUTH_TAG_BYTES] {
        let nonce = Nonce::assume_unique_for_key(nonce);
        let tag = self.0.seal_in_place_separate_tag(nonce, Aad::empty(), text);
        let tag = tag.expect("a record is far below the length limit");
        tag.as_ref().try_into().expect("GCM has a tag of this size")
    }

    fn open(&self, nonce: [u8; NONCE_BYTES], text_and_tag: &mut [u8]) -> bool {
        self.0
            .open_in_place(Nonce::assume_unique_for_key(nonce), Aad::empty(), text_and_tag)
            .is_ok()
    }
}
