//! ECDSA signing and verification on P-521, which `ring` does not support.

use std::sync::{Arc, OnceLock};

use p521::SecretKey;
use p521::ecdsa::signature::Signer as _;
use p521::ecdsa::signature::hazmat::PrehashVerifier;
use p521::ecdsa::{Signature, SigningKey, VerifyingKey};
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{
    AlgorithmIdentifier, InvalidSignature, PrivateKeyDer, SignatureVerificationAlgorithm,
    SubjectPublicKeyInfoDer, alg_id,
};
use rustls::sign::{self, public_key_to_spki};
use rustls::{Error, SignatureAlgorithm, SignatureScheme};
use sha2::{Digest, Sha256, Sha384, Sha512};

const SCHEME: SignatureScheme = SignatureScheme::ECDSA_NISTP521_SHA512;
/// Size of a field element.
const FIELD_BYTES: usize = 66;

/// The curve's OID, 1.3.132.0.35, as encoded in keys.
const CURVE: &[u8] = &[0x2b, 0x81, 0x04, 0x00, 0x23];

/// Returns a signer if the key is a P-521 key.
pub(crate) fn signer(key: &PrivateKeyDer<'_>) -> Option<Arc<dyn sign::SigningKey>> {
    // The library would accept a shorter key of another curve as zero-padded.
    if !key.secret_der().windows(CURVE.len()).any(|bytes| bytes == CURVE) {
        return None;
    }
    let secret = match key {
        PrivateKeyDer::Sec1(key) => SecretKey::from_sec1_der(key.secret_sec1_der()).ok()?,
        PrivateKeyDer::Pkcs8(key) => {
            let info = pkcs8::PrivateKeyInfo::try_from(key.secret_pkcs8_der()).ok()?;
            SecretKey::try_from(info).ok()?
        }
        _ => return None,
    };
    let key = SigningKey::from_slice(&secret.to_bytes()).ok()?;
    Some(Arc::new(Key(Arc::new(key))))
}

#[derive(Clone)]
struct Key(Arc<SigningKey>);

impl std::fmt::Debug for Key {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Key")
    }
}

impl sign::SigningKey for Key {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn sign::Signer>> {
        offered.contains(&SCHEME).then(|| Box::new(self.clone()) as Box<dyn sign::Signer>)
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        let point = VerifyingKey::from(&*self.0).to_encoded_point(false);
        Some(public_key_to_spki(&alg_id::ECDSA_P521, point.as_bytes()))
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::ECDSA
    }
}

impl sign::Signer for Key {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let signature: Signature =
            self.0.try_sign(message).map_err(|_| Error::General("signing failed".to_owned()))?;
        Ok(signature.to_der().as_bytes().to_vec())
    }

    fn scheme(&self) -> SignatureScheme {
        SCHEME
    }
}

/// Verifies signatures for one hash function.
#[derive(Debug)]
struct P521Verifier {
    signature: AlgorithmIdentifier,
    hash: fn(&[u8]) -> Vec<u8>,
}

static SHA256: P521Verifier = P521Verifier {
    signature: alg_id::ECDSA_SHA256,
    hash: |message| Sha256::digest(message).to_vec(),
};
static SHA384: P521Verifier = P521Verifier {
    signature: alg_id::ECDSA_SHA384,
    hash: |message| Sha384::digest(message).to_vec(),
};
static SHA512: P521Verifier = P521Verifier {
    signature: alg_id::ECDSA_SHA512,
    hash: |message| Sha512::digest(message).to_vec(),
};

static VERIFIERS: [&dyn SignatureVerificationAlgorithm; 3] = [&SHA512, &SHA384, &SHA256];

impl SignatureVerificationAlgorithm for P521Verifier {
    fn verify_signature(
        &self,
        public_key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        let key = VerifyingKey::from_sec1_bytes(public_key).map_err(|_| InvalidSignature)?;
        let signature = Signature::from_der(signature).map_err(|_| InvalidSignature)?;
        // Left-pad the hash with zeros to the length that the library requires.
        let mut padded = vec![0; FIELD_BYTES];
        let hash = (self.hash)(message);
        padded[FIELD_BYTES - hash.len()..].copy_from_slice(&hash);
        key.verify_prehash(&padded, &signature).map_err(|_| InvalidSignature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        alg_id::ECDSA_P521
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.signature
    }
}

/// `ring`'s algorithms and those of this curve.
pub(crate) fn extend_algorithms(ring: WebPkiSupportedAlgorithms) -> WebPkiSupportedAlgorithms {
    static EXTENDED: OnceLock<WebPkiSupportedAlgorithms> = OnceLock::new();
    // Leaked once, since rustls needs `'static` slices.
    *EXTENDED.get_or_init(|| WebPkiSupportedAlgorithms {
        all: [ring.all, &VERIFIERS].concat().leak(),
        mapping: [ring.mapping, &[(SCHEME, &VERIFIERS[..1])]].concat().leak(),
    })
}
