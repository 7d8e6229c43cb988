//! Loads certificates and keys from files.

use std::path::Path;

use rustls::pki_types::pem::{PemObject, SectionKind};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use slotward_config::normalize_text;

use crate::certificate::first_element;
use crate::keys;

/// Reads a PEM file, stripping any byte order mark and the whitespace around each line.
fn read(path: &Path) -> Result<Vec<u8>, String> {
    let name = path.display();
    let bytes = std::fs::read(path).map_err(|error| format!("cannot read {name}: {error}"))?;
    let text = normalize_text(&bytes).map_err(|error| format!("{name}: {error}"))?;
    const BEGIN: &[u8] = b"-----BEGIN ";
    // DER and PKCS #12 files start with an ASN.1 SEQUENCE tag.
    if text.starts_with(&[0x30]) && !text.windows(BEGIN.len()).any(|bytes| bytes == BEGIN) {
        return Err(format!(
            "{name} is binary (DER or PKCS #12), and has to be text (PEM): `openssl x509`, `openssl pkey` or \
             `openssl pkcs12` can convert it"
        ));
    }
    // Each of several concatenated files may have its own mark.
    let lines = text.split(|byte| *byte == b'\n');
    let lines =
        lines.map(|line| line.strip_prefix("\u{feff}".as_bytes()).unwrap_or(line).trim_ascii());
    Ok(lines.collect::<Vec<_>>().join(&b'\n'))
}

/// Reads all certificates in a file.
///
/// # Errors
/// If there are none, or one is malformed.
pub(crate) fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let strip = |bytes: Vec<u8>| first_element(&bytes).unwrap_or(&bytes).to_vec().into();
    Ok(authorities(path)?.into_iter().map(strip).collect())
}

/// Like [`certificates`], but a `TRUSTED CERTIFICATE` keeps the trust settings that follow it.
///
/// # Errors
/// If there are none, or one is malformed.
pub(crate) fn authorities(path: &Path) -> Result<Vec<Vec<u8>>, String> {
    let text = normalize_labels(&read(path)?);
    let sections = <(SectionKind, Vec<u8>)>::pem_slice_iter(&text);
    let mut found = Vec::new();
    for section in sections {
        let (kind, bytes) = section.map_err(|error| format!("{}: {error}", path.display()))?;
        if kind == SectionKind::Certificate {
            found.push(bytes);
        }
    }
    if found.is_empty() {
        Err(format!("{} holds no certificate", path.display()))
    } else {
        Ok(found)
    }
}

/// Replaces OpenSSL's alternative certificate labels with the standard one.
fn normalize_labels(text: &[u8]) -> Vec<u8> {
    let normalize = |line: &[u8]| match line {
        b"-----BEGIN TRUSTED CERTIFICATE-----" | b"-----BEGIN X509 CERTIFICATE-----" => {
            b"-----BEGIN CERTIFICATE-----".to_vec()
        }
        b"-----END TRUSTED CERTIFICATE-----" | b"-----END X509 CERTIFICATE-----" => {
            b"-----END CERTIFICATE-----".to_vec()
        }
        other => other.to_vec(),
    };
    text.split(|byte| *byte == b'\n').map(normalize).collect::<Vec<_>>().join(&b'\n')
}

/// Reads all certificates in a directory, skipping other files.
///
/// # Errors
/// If the directory cannot be read or has no certificate.
pub(crate) fn authorities_in_dir(path: &Path) -> Result<Vec<Vec<u8>>, String> {
    let read_error = |error| format!("cannot read {}: {error}", path.display());
    let mut files: Vec<_> = std::fs::read_dir(path)
        .map_err(read_error)?
        .map(|entry| entry.map(|entry| entry.path()))
        .collect::<Result<_, _>>()
        .map_err(read_error)?;
    files.sort();
    let mut found = Vec::new();
    for certificate in files.iter().filter_map(|file| authorities(file).ok()).flatten() {
        // `c_rehash` puts a link beside every certificate.
        if !found.contains(&certificate) {
            found.push(certificate);
        }
    }
    if found.is_empty() {
        Err(format!("no file in {} holds a certificate", path.display()))
    } else {
        Ok(found)
    }
}

/// Reads a private key, decrypting it with `password` if needed.
///
/// # Errors
/// If there is no key or it cannot be decrypted.
pub(crate) fn key(path: &Path, password: &[u8]) -> Result<PrivateKeyDer<'static>, String> {
    keys::read(&read(path)?, password).map_err(|why| format!("{}: {why}", path.display()))
}
