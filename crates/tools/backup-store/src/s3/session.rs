//! S3 requests with retries and redirects.
//!
//! Every retry or redirect is signed again. Credentials are only ever in headers, never in a URL.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Context;
use jiff::Timestamp;
use parking_lot::Mutex;
use slotward_admin_client::stop;
use slotward_types::Backoff;
use ureq::http::{self, Method, Response};
use ureq::tls::{Certificate, PemItem, RootCerts, TlsConfig, parse_pem};
use ureq::{Agent, Body};

use super::access::{Keys, S3Config};
use super::credentials::CredentialCache;
use super::location::BucketLocation;
use super::response::S3Error;
use super::{proxy, signing};

/// Maximum number of attempts if the store has never responded, or during shutdown.
const FAIL_FAST_ATTEMPTS: u32 = 5;
/// Maximum number of attempts once the store has responded: it may be busy for a minute.
const ATTEMPTS_MAX: u32 = 10;
/// The delay between attempts.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(10));
/// Read and write timeout, after which the connection counts as broken.
const IO_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of redirects and credential renewals per request.
const REDIRECTS_MAX: u32 = 3;
/// Maximum size of a response that is not an object.
const RESPONSE_BYTES_MAX: u64 = 64 << 20;

/// A header's name and value.
pub(super) type Header = (&'static str, String);

/// A request.
#[derive(Debug, Clone)]
pub(super) struct Request<'r> {
    /// Context for error messages.
    pub(super) context: &'r str,
    pub(super) method: Method,
    /// The object key, or `None` for the bucket itself.
    pub(super) key: Option<&'r str>,
    pub(super) query: &'r [(&'r str, &'r str)],
    pub(super) headers: &'r [Header],
    pub(super) body: &'r [u8],
    /// Text without which a response with status 200 counts as cut off.
    pub(super) expected: &'r str,
}

impl<'r> Request<'r> {
    /// A request without parameters and body.
    pub(super) fn new(context: &'r str, method: Method, key: Option<&'r str>) -> Request<'r> {
        Request { context, method, key, query: &[], headers: &[], body: &[], expected: "" }
    }
}

/// A client for one bucket.
pub(super) struct Session {
    access: S3Config,
    credentials: CredentialCache,
    bucket_name: String,
    /// The bucket's current location, updated by redirects.
    location: Mutex<BucketLocation>,
    agent: Agent,
    has_responded: AtomicBool,
}

impl Session {
    /// Loads the credentials, but does not contact the store yet.
    pub(super) fn new(
        access: S3Config,
        credentials: CredentialCache,
        bucket_name: &str,
    ) -> anyhow::Result<Session> {
        let location = BucketLocation::new(
            &access,
            bucket_name,
            access.endpoint.clone(),
            access.region.clone(),
        )?;
        let agent = agent(&access)?;
        credentials.get(&agent)?;
        let bucket_name = bucket_name.to_owned();
        let location = Mutex::new(location);
        Ok(Session {
            access,
            credentials,
            bucket_name,
            location,
            agent,
            has_responded: AtomicBool::new(false),
        })
    }

    /// Sends a request with a short response. Returns the response head and body text.
    pub(super) fn call(
        &self,
        request: &Request<'_>,
    ) -> Result<(Response<()>, String), RequestError> {
        self.send_with_retries(request, |response| {
            let (head, body) = response.into_parts();
            let text = body.into_with_config().limit(RESPONSE_BYTES_MAX).read_to_string();
            let text = text.map_err(|error| S3Error::from_transport(&error))?;
            match S3Error::from_ok_body(&head.headers, &text) {
                Some(refusal) => Err(refusal),
                None if !text.contains(request.expected) => {
                    let text = "the store's response is incomplete".to_owned();
                    Err(S3Error { text, ..S3Error::default() })
                }
                None => Ok((Response::from_parts(head, ()), text)),
            }
        })
    }

    /// Sends a request whose response body is an object.
    pub(super) fn open(&self, request: &Request<'_>) -> Result<Response<Body>, RequestError> {
        self.send_with_retries(request, Ok)
    }

    /// Sends a request once and ignores the result.
    pub(super) fn send_best_effort(&self, request: &Request<'_>) {
        let _ignored = self.send(request, &signing::checksums(request));
    }

    fn send_with_retries<T>(
        &self,
        request: &Request<'_>,
        handle: impl Fn(Response<Body>) -> Result<T, S3Error>,
    ) -> Result<T, RequestError> {
        let checksums = signing::checksums(request);
        let mut backoff = BACKOFF;
        let mut tries = 0;
        let mut redirects = 0;
        loop {
            let outcome = self.send(request, &checksums).and_then(&handle);
            let mut refusal = match outcome {
                Ok(value) => return Ok(value),
                Err(refusal) => refusal,
            };
            if redirects < REDIRECTS_MAX
                && (self.follow_redirect(&refusal) || self.renew_if_rejected(&refusal))
            {
                redirects += 1;
                continue;
            }
            tries += 1;
            let retries_fully = self.has_responded.load(Ordering::Relaxed) && !stop::is_requested();
            if !refusal.is_transient()
                || tries >= if retries_fully { ATTEMPTS_MAX } else { FAIL_FAST_ATTEMPTS }
            {
                self.add_hint(&mut refusal);
                return Err(RequestError {
                    what: request.context.to_owned(),
                    refusal: Box::new(refusal),
                });
            }
            sleep_with_jitter(refusal.retry_after.unwrap_or(backoff.next_delay()));
        }
    }

    /// Makes one attempt. Any status other than 2xx is an error.
    fn send(&self, request: &Request<'_>, checksums: &[Header]) -> Result<Response<Body>, S3Error> {
        let unsent =
            |error: anyhow::Error| S3Error { text: format!("{error:#}"), ..S3Error::default() };
        let keys = self.credentials.get(&self.agent).map_err(unsent)?;
        let head = self.signed_head(request, checksums, keys.as_ref()).map_err(unsent)?;
        let sent = match request.method {
            Method::PUT | Method::POST => self
                .agent
                .run(proxy::route(&self.agent, http::Request::from_parts(head, request.body))),
            _ => self.agent.run(proxy::route(&self.agent, http::Request::from_parts(head, ()))),
        };
        let response = sent.map_err(|error| S3Error::from_transport(&error))?;
        let status = response.status();
        if status.is_success() {
            self.has_responded.store(true, Ordering::Relaxed);
            return Ok(response);
        }
        let (head, body) = response.into_parts();
        let text = body.into_with_config().limit(RESPONSE_BYTES_MAX).read_to_string();
        let mut text = text.unwrap_or_default();
        // A store or a proxy may quote the request.
        if let Some(token) = keys.and_then(|keys| keys.token).filter(|token| !token.is_empty()) {
            text = text.replace(&token, "(hidden)");
        }
        let refusal = S3Error::read(status.as_u16(), &head.headers, &text);
        if !refusal.code.is_empty() {
            // An S3 error code proves that the endpoint is a store, even if a busy one.
            self.has_responded.store(true, Ordering::Relaxed);
        }
        Err(refusal)
    }

    /// Reloads the credentials if the store rejected them. Returns whether they changed recently.
    fn renew_if_rejected(&self, refusal: &S3Error) -> bool {
        matches!(refusal.status, 400 | 401 | 403) && self.credentials.renew(&self.agent)
    }

    fn signed_head(
        &self,
        request: &Request<'_>,
        checksums: &[Header],
        keys: Option<&Keys>,
    ) -> anyhow::Result<http::request::Parts> {
        let location = self.location.lock().clone();
        let url = location.url(request.key, request.query);
        let mut builder = http::Request::builder().method(&request.method).uri(url);
        for (name, value) in request.headers.iter().chain(checksums) {
            builder = builder.header(*name, value);
        }
        let (mut head, ()) = builder.body(())?.into_parts();
        if let Some(keys) = keys {
            signing::sign(&mut head, keys, &location.region)?;
        }
        Ok(head)
    }

    /// Follows a redirect. Returns `false` if the location is unchanged.
    fn follow_redirect(&self, refusal: &S3Error) -> bool {
        let mut location = self.location.lock();
        let Some((endpoint, region)) = location.redirect_target(refusal) else { return false };
        match BucketLocation::new(&self.access, &self.bucket_name, endpoint, region) {
            Ok(new) => *location = new,
            Err(_) => return false,
        }
        true
    }

    fn add_hint(&self, refusal: &mut S3Error) {
        if matches!(refusal.status, 401 | 403)
            && matches!(self.credentials.get(&self.agent), Ok(None))
        {
            refusal.add_hint(
                "no keys were given: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, use a \
                 profile, or pass --s3-credentials instance for the role of an EC2 instance",
            );
        } else if let (300..400, Some(location)) = (refusal.status, refusal.location.clone()) {
            refusal.add_hint(&format!("redirected to {location}: pass it as --s3-endpoint"));
        }
    }
}

/// A request that failed permanently.
#[derive(Debug, thiserror::Error)]
#[error("{what}: {refusal}")]
pub(super) struct RequestError {
    what: String,
    /// The cause.
    pub(super) refusal: Box<S3Error>,
}

/// Sleeps with jitter, returning early if shutdown is requested meanwhile.
pub(super) fn sleep_with_jitter(pause: Duration) {
    // Jitter keeps clients that failed together from retrying together.
    let jitter = pause.mul_f64(f64::from(Timestamp::now().subsec_nanosecond()) / 4e9);
    let end = Instant::now() + pause + jitter;
    let was_stopping = stop::is_requested();
    while Instant::now() < end && stop::is_requested() == was_stopping {
        thread::sleep(Duration::from_millis(50).min(end.saturating_duration_since(Instant::now())));
    }
}

fn agent(access: &S3Config) -> anyhow::Result<Agent> {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let mut tls = TlsConfig::builder().unversioned_rustls_crypto_provider(provider);
    if let Some(path) = &access.ca_bundle {
        let pem = std::fs::read(path).context("cannot read the file that AWS_CA_BUNDLE names")?;
        let certificates = parse_pem(&pem)
            .filter_map(|item| match item {
                Ok(PemItem::Certificate(certificate)) => Some(Ok(certificate)),
                Ok(_) => None,
                Err(error) => Some(Err(error)),
            })
            .collect::<Result<Vec<_>, _>>()
            .context("the file that AWS_CA_BUNDLE names is damaged")?;
        tls = tls.root_certs(RootCerts::new_with_certs(&certificates));
    } else {
        let roots = slotward_tls::default_roots();
        tls =
            tls.root_certs(roots.iter().map(|root| Certificate::from_der(root).to_owned()).into());
    }
    let config = Agent::config_builder()
        .tls_config(tls.build())
        .http_status_as_error(false)
        // A signature is valid for one host only.
        .max_redirects(0)
        .timeout_connect(Some(Duration::from_secs(10)))
        .timeout_per_read(Some(IO_TIMEOUT))
        .timeout_per_write(Some(IO_TIMEOUT));
    Ok(config.build().new_agent())
}
