//! Parses private keys in the formats that OpenSSL writes.
//!
//! Encrypted keys now use PKCS #8 (`BEGIN ENCRYPTED PRIVATE KEY`). Before OpenSSL 3,
//! `openssl genrsa -des3` wrote a legacy format with the cipher in a header
//! (`DEK-Info: DES-EDE3-CBC,…`).

use aes::cipher::block_padding::Pkcs7;
use aes::cipher::{BlockModeDecrypt, KeyIvInit};
use md5::{Digest, Md5};
use pkcs8::EncryptedPrivateKeyInfoRef;
use pkcs8::der::pem::PemLabel;
use rustls::pki_types::pem::{self, PemObject, SectionKind};
use rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};

use crate::certificate::first_element;

const NO_PASSWORD: &str = "the key is encrypted, and there is no password for it";
const WRONG_PASSWORD: &str = "the password does not decrypt the key";
const HOW_TO_CONVERT: &str = "`openssl pkcs8 -topk8 -v2 aes-256-cbc` converts it";

/// Parses the first private key in PEM text with trimmed lines.
///
/// # Errors
/// If there is no key or it cannot be decrypted.
pub(crate) fn read(text: &[u8], password: &[u8]) -> Result<PrivateKeyDer<'static>, String> {
    let mut lines = text.split(|byte| *byte == b'\n');
    let label = format!("-----BEGIN {}-----", EncryptedPrivateKeyInfoRef::PEM_LABEL);
    if lines.clone().any(|line| line == label.as_bytes()) {
        return decrypt_pkcs8(text, password);
    }
    if let Some(cipher) = lines.find_map(|line| line.strip_prefix(b"DEK-Info:")) {
        return decrypt_legacy(text, cipher, password);
    }
    PrivateKeyDer::from_pem_slice(text).map_err(pem_error)
}

fn pem_error(error: pem::Error) -> String {
    match error {
        pem::Error::NoItemsFound => "no private key found".to_owned(),
        error => format!("the key cannot be read: {error}"),
    }
}

fn decrypt_pkcs8(text: &[u8], password: &[u8]) -> Result<PrivateKeyDer<'static>, String> {
    if password.is_empty() {
        return Err(NO_PASSWORD.to_owned());
    }
    // The key may be preceded by comments that are not UTF-8.
    let text = String::from_utf8_lossy(text);
    let from = text.find("-----BEGIN ENCRYPTED").unwrap_or_default();
    let end = "-----END ENCRYPTED PRIVATE KEY-----";
    let to = text[from..].find(end).map_or(text.len(), |at| from + at + end.len());
    let (_, document) = pkcs8::SecretDocument::from_pem(&text[from..to])
        .map_err(|error| format!("the key cannot be read: {error}"))?;
    let unknown = || format!("the key uses an unsupported encryption scheme: {HOW_TO_CONVERT}");
    let info = EncryptedPrivateKeyInfoRef::try_from(document.as_bytes()).map_err(|_| unknown())?;
    let key = match info.decrypt(password) {
        Err(pkcs8::Error::EncryptedPrivateKey(
            pkcs8::pkcs5::Error::NoPbes1CryptSupport
            | pkcs8::pkcs5::Error::UnsupportedAlgorithm { .. },
        )) => return Err(unknown()),
        decrypted => decrypted.map_err(|_| WRONG_PASSWORD)?,
    };
    Ok(PrivatePkcs8KeyDer::from(key.as_bytes().to_vec()).into())
}

/// Decrypts a key in OpenSSL's legacy format. `cipher` holds the cipher name and the IV.
fn decrypt_legacy(
    text: &[u8],
    cipher: &[u8],
    password: &[u8],
) -> Result<PrivateKeyDer<'static>, String> {
    if password.is_empty() {
        return Err(NO_PASSWORD.to_owned());
    }
    let cipher = String::from_utf8_lossy(cipher).trim().to_owned();
    let (name, iv) = cipher.split_once(',').ok_or("malformed DEK-Info header")?;
    let iv = decode_hex(iv).ok_or("malformed DEK-Info header")?;
    let headers = [b"Proc-Type:".as_slice(), b"DEK-Info:"];
    let is_header = |line: &&[u8]| headers.iter().any(|header| line.starts_with(header));
    let body =
        text.split(|byte| *byte == b'\n').filter(|line| !is_header(line) && !line.is_empty());
    let body = body.collect::<Vec<_>>().join(&b'\n');
    let (kind, ciphertext) = <(SectionKind, Vec<u8>)>::pem_slice_iter(&body)
        .find(|section| !matches!(section, Ok((SectionKind::Certificate, _))))
        .unwrap_or(Err(pem::Error::NoItemsFound))
        .map_err(pem_error)?;
    let decrypted = match name {
        "DES-EDE3-CBC" => decrypt_cbc::<cbc::Decryptor<des::TdesEde3>>(&ciphertext, &iv, password),
        "AES-128-CBC" => decrypt_cbc::<cbc::Decryptor<aes::Aes128>>(&ciphertext, &iv, password),
        "AES-192-CBC" => decrypt_cbc::<cbc::Decryptor<aes::Aes192>>(&ciphertext, &iv, password),
        "AES-256-CBC" => decrypt_cbc::<cbc::Decryptor<aes::Aes256>>(&ciphertext, &iv, password),
        _ => {
            return Err(format!(
                "the cipher {name} of this key is not supported: {HOW_TO_CONVERT}"
            ));
        }
    };
    // A wrong password may still yield valid padding.
    let key =
        decrypted.filter(|key| first_element(key).is_some_and(|first| first.len() == key.len()));
    PrivateKeyDer::from_pem(kind, key.ok_or(WRONG_PASSWORD)?)
        .ok_or_else(|| "no private key found".to_owned())
}

fn decrypt_cbc<C: KeyIvInit + BlockModeDecrypt>(
    ciphertext: &[u8],
    iv: &[u8],
    password: &[u8],
) -> Option<Vec<u8>> {
    // OpenSSL's `EVP_BytesToKey`: each digest also covers the previous one.
    let salt = iv.get(..8)?;
    let mut key = Vec::new();
    let mut digest = Vec::new();
    while key.len() < C::key_size() {
        digest = Md5::digest([&digest[..], password, salt].concat()).to_vec();
        key.extend_from_slice(&digest);
    }
    key.truncate(C::key_size());
    C::new_from_slices(&key, iv).ok()?.decrypt_padded_vec::<Pkcs7>(ciphertext).ok()
}

fn decode_hex(text: &str) -> Option<Vec<u8>> {
    let digits = text.as_bytes().chunks(2);
    digits.map(|pair| u8::from_str_radix(std::str::from_utf8(pair).ok()?, 16).ok()).collect()
}
