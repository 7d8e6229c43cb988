//! Verifies a chain with AWS-LC's `X509_verify_cert`, which descends from the one that Redis uses.

use std::ffi::{CStr, c_int};
use std::marker::PhantomData;
use std::ptr::NonNull;
use std::sync::Arc;

use aws_lc_sys as sys;
use rustls::pki_types::UnixTime;
use rustls::{CertificateError, OtherError};

use super::{X509, clear_errors};

/// The end of a connection that a certificate must be valid for.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Purpose {
    Client,
    Server,
}

/// A reason that rustls has no name for.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Refused(String);

fn refused(why: &str) -> CertificateError {
    CertificateError::Other(OtherError(Arc::new(Refused(why.to_owned()))))
}

/// Verifies that `leaf` is `anchor`, or leads to it through some of `intermediates`. Of two that
/// fit, the earlier is used. Like Redis, this evaluates no certificate policies.
pub(crate) fn verify(
    leaf: &X509,
    intermediates: &[&X509],
    anchor: &X509,
    purpose: Purpose,
    now: UnixTime,
) -> Result<(), CertificateError> {
    let purpose = match purpose {
        Purpose::Client => sys::X509_PURPOSE_SSL_CLIENT,
        Purpose::Server => sys::X509_PURPOSE_SSL_SERVER,
    };
    let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    let untrusted = Stack::new(intermediates);
    let trusted = Stack::new(&[anchor]);
    // SAFETY: each object is paired with its own destructor.
    let store = unsafe { Owned::new(sys::X509_STORE_new(), sys::X509_STORE_free) };
    // SAFETY: as above.
    let context = unsafe { Owned::new(sys::X509_STORE_CTX_new(), sys::X509_STORE_CTX_free) };
    let context = context.as_ptr();
    // SAFETY: the context borrows the store, the stacks and the leaf, and is dropped before them.
    // It is configured only after a successful initialization.
    let is_valid = unsafe {
        sys::X509_STORE_CTX_init(context, store.as_ptr(), leaf.raw.as_ptr(), untrusted.as_ptr())
            == 1
            && sys::X509_STORE_CTX_set_purpose(context, purpose) == 1
            && {
                sys::X509_STORE_CTX_set0_trusted_stack(context, trusted.as_ptr());
                // The anchor need not be a root.
                sys::X509_STORE_CTX_set_flags(context, sys::X509_V_FLAG_PARTIAL_CHAIN as _);
                sys::X509_STORE_CTX_set_time_posix(context, 0, now);
                sys::X509_STORE_CTX_set_verify_cb(context, Some(accept_as_openssl));
                sys::X509_verify_cert(context) == 1
            }
    };
    clear_errors();
    if !is_valid {
        // SAFETY: the context is alive.
        return Err(error(unsafe { sys::X509_STORE_CTX_get_error(context) }));
    }
    // SAFETY: the context owns the chain, and the indexes are within it.
    let chain: Vec<_> = unsafe {
        let chain = sys::X509_STORE_CTX_get0_chain(context).cast();
        (0..sys::OPENSSL_sk_num(chain)).map(|at| sys::OPENSSL_sk_value(chain, at)).collect()
    };
    let known = || intermediates.iter().copied().chain([leaf, anchor]);
    let chain = chain.iter().map(|link| known().find(|it| it.raw.as_ptr().cast() == *link));
    let chain: Option<Vec<_>> = chain.collect();
    check_limits(&chain.ok_or(CertificateError::UnknownIssuer)?)
}

/// Applies the two limits of OpenSSL that AWS-LC lacks to a chain from leaf to anchor.
fn check_limits(chain: &[&X509]) -> Result<(), CertificateError> {
    // The signature of the anchor protects nothing.
    let mut signed = chain.iter().rev().skip(1);
    if chain.iter().any(|it| it.has_weak_key()) || signed.any(|it| it.has_weak_signature()) {
        return Err(refused("a key has less than 2048 bits, or a signature uses SHA-1"));
    }
    // AWS-LC skips the path length of a self-issued certificate, such as a root.
    let mut intermediates_below = 0;
    for issuer in chain.iter().skip(1) {
        if issuer.path_length_max().is_some_and(|max| intermediates_below > max) {
            return Err(error(sys::X509_V_ERR_PATH_LENGTH_EXCEEDED));
        }
        intermediates_below += usize::from(!issuer.has_issuer_name(issuer));
    }
    Ok(())
}

/// Overrules AWS-LC in the two cases in which it refuses what OpenSSL accepts.
///
/// # Safety
/// `context` must be that of a running verification.
unsafe extern "C" fn accept_as_openssl(ok: c_int, context: *mut sys::X509_STORE_CTX) -> c_int {
    if ok == 1 {
        return ok;
    }
    // SAFETY: the context has a chain. With the errors below, it also has a current certificate.
    let is_accepted = unsafe {
        let current = sys::X509_STORE_CTX_get_current_cert(context);
        let has = |flag: i32| sys::X509_get_extension_flags(current) & flag.cast_unsigned() != 0;
        // An anchor whose key usage makes it a CA, although it has no basic constraints.
        let is_implied_ca = || {
            let length = sys::OPENSSL_sk_num(sys::X509_STORE_CTX_get0_chain(context).cast());
            let depth = sys::X509_STORE_CTX_get_error_depth(context) as usize;
            let usage = sys::X509_get_key_usage(current);
            (depth > 0 && depth + 1 == length)
                && (has(sys::EXFLAG_KUSAGE) && !has(sys::EXFLAG_BCONS))
                && usage & sys::X509v3_KU_KEY_CERT_SIGN.cast_unsigned() != 0
        };
        match sys::X509_STORE_CTX_get_error(context) {
            sys::X509_V_ERR_INVALID_CA => is_implied_ca(),
            sys::X509_V_ERR_INVALID_PURPOSE => is_implied_ca() && !has(sys::EXFLAG_XKUSAGE),
            // No extension is unknown, so this is a critical CRL distribution point.
            sys::X509_V_ERR_UNHANDLED_CRITICAL_EXTENSION => !has(sys::EXFLAG_CRITICAL),
            _ => false,
        }
    };
    is_accepted.into()
}

/// rustls selects the alert for the peer by the variant.
fn error(code: c_int) -> CertificateError {
    match code {
        sys::X509_V_ERR_CERT_HAS_EXPIRED => CertificateError::Expired,
        sys::X509_V_ERR_CERT_NOT_YET_VALID => CertificateError::NotValidYet,
        sys::X509_V_ERR_CERT_SIGNATURE_FAILURE => CertificateError::BadSignature,
        sys::X509_V_ERR_INVALID_PURPOSE => CertificateError::InvalidPurpose,
        sys::X509_V_ERR_UNHANDLED_CRITICAL_EXTENSION => {
            CertificateError::UnhandledCriticalExtension
        }
        sys::X509_V_ERR_UNABLE_TO_GET_ISSUER_CERT
        | sys::X509_V_ERR_UNABLE_TO_GET_ISSUER_CERT_LOCALLY
        | sys::X509_V_ERR_DEPTH_ZERO_SELF_SIGNED_CERT
        | sys::X509_V_ERR_SELF_SIGNED_CERT_IN_CHAIN => CertificateError::UnknownIssuer,
        _ => {
            // SAFETY: every code has a static text.
            let text = unsafe { CStr::from_ptr(sys::X509_verify_cert_error_string(code.into())) };
            refused(&text.to_string_lossy())
        }
    }
}

/// An object of AWS-LC that is freed on drop.
struct Owned<T> {
    raw: NonNull<T>,
    free: unsafe extern "C" fn(*mut T),
}

impl<T> Owned<T> {
    /// # Safety
    /// `raw` must be null or a new object that `free` releases.
    unsafe fn new(raw: *mut T, free: unsafe extern "C" fn(*mut T)) -> Owned<T> {
        Owned { raw: NonNull::new(raw).expect("a small allocation succeeds"), free }
    }

    fn as_ptr(&self) -> *mut T {
        self.raw.as_ptr()
    }
}

impl<T> Drop for Owned<T> {
    fn drop(&mut self) {
        // SAFETY: see `new`.
        unsafe { (self.free)(self.raw.as_ptr()) }
    }
}

/// AWS-LC's list of borrowed certificates.
struct Stack<'a>(Owned<sys::OPENSSL_STACK>, PhantomData<&'a X509>);

impl<'a> Stack<'a> {
    fn new(certificates: &[&'a X509]) -> Stack<'a> {
        // SAFETY: this destructor frees the list, and not its elements.
        let stack = unsafe { Owned::new(sys::OPENSSL_sk_new_null(), sys::OPENSSL_sk_free) };
        for certificate in certificates {
            // SAFETY: the list is alive, and `'a` keeps the certificate alive.
            let length =
                unsafe { sys::OPENSSL_sk_push(stack.as_ptr(), certificate.raw.as_ptr().cast()) };
            assert!(length > 0, "a small allocation succeeds");
        }
        Stack(stack, PhantomData)
    }

    fn as_ptr(&self) -> *mut sys::stack_st_X509 {
        self.0.as_ptr().cast()
    }
}
