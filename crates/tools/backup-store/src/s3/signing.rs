//! Checksums and signatures of requests. `reqsign` implements Signature Version 4.

use std::pin::pin;
use std::task::{self, Poll, Waker};

use anyhow::Context as _;
use aws_lc_rs::{digest, hmac};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use md5::{Digest, Md5};
use reqsign_aws_v4::RequestSigner;
use reqsign_core::crypto::CryptoProvider;
use reqsign_core::{Context, Error, SignRequest};
use ureq::http::Method;
use ureq::http::request::Parts;

use super::access::Keys;
use super::session::{Header, Request};

/// The headers that protect a request's body.
pub(super) fn checksums(request: &Request<'_>) -> Vec<Header> {
    let sha256 = digest::digest(&digest::SHA256, request.body);
    let mut headers = vec![("x-amz-content-sha256", hex::encode(sha256))];
    // Object Lock and batch deletes require a checksum, and all stores support MD5.
    if request.method == Method::PUT || request.query.iter().any(|(name, _)| *name == "delete") {
        headers.push(("content-md5", BASE64.encode(Md5::digest(request.body))));
    }
    headers
}

/// Adds the `Authorization` header. The signature covers every header that is present.
pub(super) fn sign(head: &mut Parts, keys: &Keys, region: &str) -> anyhow::Result<()> {
    let signer = RequestSigner::new("s3", region);
    let context = Context::new().with_crypto(AwsLc);
    let credential = keys.to_credential();
    let signing = pin!(signer.sign_request(&context, head, Some(&credential), None));
    match signing.poll(&mut task::Context::from_waker(Waker::noop())) {
        Poll::Ready(signed) => signed.context("cannot sign the request"),
        Poll::Pending => unreachable!("signing does no I/O"),
    }
}

/// Hash functions for `reqsign`.
#[derive(Debug)]
pub(super) struct AwsLc;

fn array<const N: usize>(bytes: impl AsRef<[u8]>) -> Result<[u8; N], Error> {
    bytes.as_ref().try_into().map_err(|_| Error::unexpected("a hash has the wrong length"))
}

impl CryptoProvider for AwsLc {
    fn sha1(&self, input: &[u8]) -> Result<[u8; 20], Error> {
        array(digest::digest(&digest::SHA1_FOR_LEGACY_USE_ONLY, input))
    }

    fn sha256(&self, input: &[u8]) -> Result<[u8; 32], Error> {
        array(digest::digest(&digest::SHA256, input))
    }

    fn hmac_sha1(&self, key: &[u8], input: &[u8]) -> Result<[u8; 20], Error> {
        array(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, key), input))
    }

    fn hmac_sha256(&self, key: &[u8], input: &[u8]) -> Result<[u8; 32], Error> {
        array(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), input))
    }
}
