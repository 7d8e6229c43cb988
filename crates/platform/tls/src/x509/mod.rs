//! Certificates in AWS-LC's form, for its chain verifier. aws-lc-rs has no safe interface to them.
#![allow(unsafe_code)]

mod verify;

use std::ptr::{self, NonNull};

use aws_lc_sys as sys;
use rustls::pki_types::CertificateDer;

use crate::certificate::{Certificate, first_element};

pub(crate) use verify::{Purpose, verify};

/// The strength that OpenSSL's security level 2 requires, which is its default.
const SECURITY_BITS_MIN: i32 = 112;
/// The size that gives RSA and DSA keys that strength.
const MODULUS_BITS_MIN: i32 = 2048;

/// A certificate that AWS-LC has parsed.
#[derive(Debug)]
pub(crate) struct X509 {
    raw: NonNull<sys::X509>,
    der: CertificateDer<'static>,
}

// SAFETY: the object belongs to no thread.
unsafe impl Send for X509 {}
// SAFETY: it is not changed after parsing, except for caches that AWS-LC fills under a lock.
unsafe impl Sync for X509 {}

impl Drop for X509 {
    fn drop(&mut self) {
        // SAFETY: this releases the reference that `parse` got.
        unsafe { sys::X509_free(self.raw.as_ptr()) }
    }
}

impl X509 {
    /// Parses a certificate. Returns `None` if it is malformed.
    pub(crate) fn parse(der: &CertificateDer<'_>) -> Option<X509> {
        // A peer must not supply trust settings.
        X509::parse_trusted(der).filter(|parsed| parsed.der == *der)
    }

    /// Parses a certificate and the trust settings that may follow it, such as a rejected purpose.
    pub(crate) fn parse_trusted(bytes: &[u8]) -> Option<X509> {
        let der = first_element(bytes)?.to_vec().into();
        let mut next = bytes.as_ptr();
        let length = bytes.len().try_into().ok()?;
        // SAFETY: `next` points to `length` bytes, which the result does not borrow.
        let raw = unsafe { sys::d2i_X509_AUX(ptr::null_mut(), &raw mut next, length) };
        clear_errors();
        let mut parsed = X509 { raw: NonNull::new(raw)?, der };
        parsed.ignore_path_length_of_leaf();
        Some(parsed)
    }

    /// Some issuers write `CA:FALSE,pathlen:0`. OpenSSL ignores the length, while AWS-LC takes the
    /// certificate for malformed. It checks the signature over the original bytes.
    fn ignore_path_length_of_leaf(&mut self) {
        const NOT_A_CA: [u8; 2] = [0x30, 0];
        let raw = self.raw.as_ptr();
        // SAFETY: nothing else refers to the certificate yet. An extension that was found has a
        // value, whose bytes are not read after they are replaced.
        unsafe {
            let index = sys::X509_get_ext_by_NID(raw, sys::NID_basic_constraints, -1);
            if index < 0 {
                return;
            }
            let value = sys::X509_EXTENSION_get_data(sys::X509_get_ext(raw, index));
            let Ok(length @ 1..) = usize::try_from(sys::ASN1_STRING_length(value)) else { return };
            let bytes = std::slice::from_raw_parts(sys::ASN1_STRING_get0_data(value), length);
            // A sequence of the length alone, or of an explicit FALSE and the length.
            if matches!(bytes, [0x30, 3, 2, 1, _] | [0x30, 6, 1, 1, 0, 2, 1, _]) {
                sys::ASN1_STRING_set(value, NOT_A_CA.as_ptr().cast(), NOT_A_CA.len() as _);
            }
        }
    }

    /// The bytes that it was parsed from.
    pub(crate) fn der(&self) -> &CertificateDer<'static> {
        &self.der
    }

    /// Whether its issuer name matches the subject of `issuer`.
    pub(crate) fn has_issuer_name(&self, issuer: &X509) -> bool {
        // SAFETY: both certificates are alive, and own their names.
        unsafe {
            let name = sys::X509_get_issuer_name(self.raw.as_ptr());
            sys::X509_NAME_cmp(name, sys::X509_get_subject_name(issuer.raw.as_ptr())) == 0
        }
    }

    /// Whether the issuer name matches and the signature verifies with the key of `issuer`.
    pub(crate) fn is_signed_by(&self, issuer: &X509) -> bool {
        if !self.has_issuer_name(issuer) {
            return false;
        }
        // SAFETY: both certificates are alive, and `issuer` owns the key.
        let is_signed = unsafe {
            let key = sys::X509_get0_pubkey(issuer.raw.as_ptr());
            !key.is_null() && sys::X509_verify(self.raw.as_ptr(), key) == 1
        };
        clear_errors();
        is_signed
    }

    /// The number of intermediates that may follow below it, if that is limited.
    fn path_length_max(&self) -> Option<usize> {
        // SAFETY: the certificate is alive.
        unsafe { sys::X509_get_pathlen(self.raw.as_ptr()) }.try_into().ok()
    }

    /// Whether its key is too short. AWS-LC knows no curve that is.
    fn has_weak_key(&self) -> bool {
        // SAFETY: the certificate is alive, and owns the key.
        unsafe {
            let key = sys::X509_get0_pubkey(self.raw.as_ptr());
            key.is_null()
                || matches!(
                    sys::EVP_PKEY_id(key),
                    sys::EVP_PKEY_RSA | sys::EVP_PKEY_RSA_PSS | sys::EVP_PKEY_DSA
                ) && sys::EVP_PKEY_bits(key) < MODULUS_BITS_MIN
        }
    }

    /// Whether it is signed with SHA-1 or a weaker digest.
    fn has_weak_signature(&self) -> bool {
        let mut digest = sys::NID_undef;
        let mut bits = 0;
        // SAFETY: the certificate is alive, and each output is a local variable or null.
        let is_known = unsafe {
            let raw = self.raw.as_ptr();
            let (key_type, flags) = (ptr::null_mut(), ptr::null_mut());
            sys::X509_get_signature_info(raw, &raw mut digest, key_type, &raw mut bits, flags) == 1
        };
        if is_known && digest == sys::NID_undef {
            // Ed25519 has no choice of digest, and RSA-PSS has it in its parameters.
            return Certificate::parse(&self.der).is_none_or(|it| it.is_signed_with_pss_sha1());
        }
        !is_known || bits < SECURITY_BITS_MIN
    }
}

/// Empties the thread's error queue, where AWS-LC would keep the details of a failure.
fn clear_errors() {
    // SAFETY: it has no preconditions.
    unsafe { sys::ERR_clear_error() }
}
