//! S3 requests with retries and redirects.
//!
//! `rusty-s3` presigns URLs and `ureq` sends the requests, independently of each other. Every retry
//! or redirect is signed again.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use jiff::Timestamp;
use md5::{Digest, Md5};
use parking_lot::Mutex;
use rusty_s3::{Bucket, Credentials, Method, UrlStyle, signing};
use slotward_types::host_port;
use ureq::http::Response;
use ureq::tls::{PemItem, RootCerts, TlsConfig, parse_pem};
use ureq::{Agent, Body};

use super::access::S3Config;
use super::credentials::CredentialCache;
use super::response::S3Error;
use crate::stop;

/// Validity of a presigned URL, in seconds.
const SIGNATURE_TTL_S: u64 = 3600;
/// Maximum number of attempts if the store has never responded, or during shutdown.
const FAIL_FAST_ATTEMPTS: u32 = 5;
/// Maximum number of attempts once the store has responded: it may be busy for a minute.
const ATTEMPTS_MAX: u32 = 10;
/// Initial retry delay. It doubles up to `BACKOFF_MAX`.
const BACKOFF_MIN: Duration = Duration::from_millis(200);
const BACKOFF_MAX: Duration = Duration::from_secs(10);
/// Read and write timeout, after which the connection counts as broken.
const IO_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of redirects and credential renewals per request.
const REDIRECTS_MAX: u32 = 3;
/// Maximum size of a response that is not an object.
const RESPONSE_BYTES_MAX: u64 = 64 << 20;

/// A request.
#[derive(Debug, Clone, Copy)]
pub(super) struct Request<'r> {
    /// Context for error messages.
    pub(super) context: &'r str,
    pub(super) method: Method,
    /// The object key, or `None` for the bucket itself.
    pub(super) key: Option<&'r str>,
    /// Query parameters, sorted by name.
    pub(super) query: &'r [(&'r str, &'r str)],
    pub(super) body: &'r [u8],
    /// Start offset of a range request.
    pub(super) from: u64,
}

impl<'r> Request<'r> {
    /// A request without parameters and body.
    pub(super) fn new(context: &'r str, method: Method, key: Option<&'r str>) -> Request<'r> {
        Request { context, method, key, query: &[], body: &[], from: 0 }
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

#[derive(Debug, Clone)]
struct BucketLocation {
    endpoint: Option<String>,
    region: String,
    bucket: Bucket,
}

/// Whether the name is a single DNS label, as virtual-hosted addressing needs to match the wildcard
/// certificate.
fn is_dns_label(name: &str) -> bool {
    let is_plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    !name.is_empty() && name.len() <= 63 && name.chars().all(is_plain)
}

impl BucketLocation {
    fn new(
        access: &S3Config,
        name: &str,
        endpoint: Option<String>,
        region: String,
    ) -> anyhow::Result<BucketLocation> {
        let url = endpoint.clone().unwrap_or_else(|| {
            let more = if region.starts_with("cn-") { ".cn" } else { "" };
            format!("https://s3.{region}.amazonaws.com{more}")
        });
        // Stores other than AWS rarely have a host name per bucket.
        let style = match access.style {
            Some(style) => style,
            None if endpoint.is_none() && is_dns_label(name) => UrlStyle::VirtualHost,
            None => UrlStyle::Path,
        };
        ensure!(
            url.starts_with("http://") || url.starts_with("https://"),
            "the address of the store, '{url}', does not begin with http:// or https://"
        );
        let parsed = url.parse().with_context(|| format!("'{url}' is not a valid endpoint URL"))?;
        let bucket = Bucket::new(parsed, style, name.to_owned(), region.clone())
            .with_context(|| format!("invalid bucket '{name}' at {url}"))?;
        Ok(BucketLocation { endpoint, region, bucket })
    }

    /// Returns the endpoint and region that an error redirects to: the bucket's region, or another
    /// port or scheme on the same host. Never downgrades from TLS to plaintext or follows to
    /// another host.
    fn redirect_target(&self, refusal: &S3Error) -> Option<(Option<String>, String)> {
        let region = refusal.region.clone().unwrap_or_else(|| self.region.clone());
        let url = self.bucket.base_url();
        let mut endpoint = self.endpoint.clone();
        if let Some(named) = endpoint.as_mut().filter(|url| url.contains(".amazonaws.com")) {
            // An explicit AWS endpoint serves a single region.
            *named = named.replace(&self.region, &region);
        }
        if let Some(location) =
            refusal.location.as_deref().filter(|_| (300..400).contains(&refusal.status))
        {
            let (scheme, rest) = location.split_once("://").unwrap_or((url.scheme(), location));
            let authority = rest.split(['/', '?']).next().unwrap_or_default();
            let host = host_port::host(authority);
            let is_safe = scheme == "https" || scheme == url.scheme();
            if is_safe && endpoint.is_some() && Some(host) == url.host_str() {
                let before =
                    endpoint.as_deref().and_then(|url| url.split_once("://")?.1.split_once('/'));
                let path = before.map(|(_, path)| format!("/{path}")).unwrap_or_default();
                endpoint = Some(format!("{scheme}://{authority}{path}"));
            }
        }
        (region != self.region || endpoint != self.endpoint).then_some((endpoint, region))
    }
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
        let (bucket_name, location) = (bucket_name.to_owned(), Mutex::new(location));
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
        let _ignored = self.send(request, None);
    }

    fn send_with_retries<T>(
        &self,
        request: &Request<'_>,
        handle: impl Fn(Response<Body>) -> Result<T, S3Error>,
    ) -> Result<T, RequestError> {
        let checksum =
            (request.method == Method::Put).then(|| BASE64.encode(Md5::digest(request.body)));
        let (mut pause, mut tries, mut redirects) = (BACKOFF_MIN, 0, 0);
        loop {
            let outcome = self.send(request, checksum.as_deref()).and_then(&handle);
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
            sleep_with_jitter(refusal.retry_after.unwrap_or(pause));
            pause = (pause * 2).min(BACKOFF_MAX);
        }
    }

    /// Makes one attempt. Any status other than 2xx is an error.
    fn send(
        &self,
        request: &Request<'_>,
        checksum: Option<&str>,
    ) -> Result<Response<Body>, S3Error> {
        let keys = self
            .credentials
            .get(&self.agent)
            .map_err(|error| S3Error { text: format!("{error:#}"), ..S3Error::default() })?;
        let signed_url = self.signed_url(request, keys.as_ref());
        let sent = match request.method {
            Method::Put => {
                let put = self.agent.put(&signed_url);
                // Buckets with Object Lock require a checksum, and all stores support MD5.
                let put = checksum.into_iter().fold(put, |put, sum| put.header("Content-MD5", sum));
                put.send(request.body)
            }
            Method::Post => self.agent.post(&signed_url).send(request.body),
            Method::Delete => self.agent.delete(&signed_url).call(),
            _ if request.from > 0 => {
                let range = format!("bytes={}-", request.from);
                self.agent.get(&signed_url).header("Range", &range).call()
            }
            _ => self.agent.get(&signed_url).call(),
        };
        let response = sent.map_err(|error| S3Error::from_transport(&error))?;
        let status = response.status();
        if status.is_success() {
            self.has_responded.store(true, Ordering::Relaxed);
            return Ok(response);
        }
        let (head, body) = response.into_parts();
        let text = body.into_with_config().limit(RESPONSE_BYTES_MAX).read_to_string();
        let refusal = S3Error::read(status.as_u16(), &head.headers, &text.unwrap_or_default());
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

    fn signed_url(&self, request: &Request<'_>, keys: Option<&Credentials>) -> String {
        let BucketLocation { bucket, region, .. } = &*self.location.lock();
        let mut url = match request.key {
            Some(key) => bucket.object_url(key),
            None => bucket.base_url().clone(),
        };
        let query = request.query.iter().copied();
        let Some(keys) = keys else {
            if !request.query.is_empty() {
                url.query_pairs_mut().extend_pairs(query);
            }
            return url.into();
        };
        let (key, secret, token) = (Credentials::key(keys), keys.secret(), keys.token());
        let headers = std::iter::empty::<(&str, &str)>();
        let (now, method) = (Timestamp::now(), request.method);
        signing::sign(
            &now,
            method,
            url,
            key,
            secret,
            token,
            region,
            SIGNATURE_TTL_S,
            query,
            headers,
        )
        .into()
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
                 profile, or pass --s3-credentials for a container or instance role",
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
    let (end, was_stopping) = (Instant::now() + pause + jitter, stop::is_requested());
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

#[cfg(test)]
mod tests {
    use super::*;

    fn access(endpoint: Option<&str>, region: &str) -> S3Config {
        let (endpoint, region) = (endpoint.map(str::to_owned), region.to_owned());
        S3Config { endpoint, region, ..S3Config::default() }
    }

    fn location(
        name: &str,
        endpoint: Option<&str>,
        region: &str,
    ) -> anyhow::Result<BucketLocation> {
        let access = access(endpoint, region);
        BucketLocation::new(&access, name, access.endpoint.clone(), access.region.clone())
    }

    #[test]
    fn addressing_style_matches_certificates() {
        for (name, endpoint, region, want) in [
            ("prod", None, "eu-west-1", "https://prod.s3.eu-west-1.amazonaws.com/"),
            ("my.prod", None, "eu-west-1", "https://s3.eu-west-1.amazonaws.com/my.prod/"),
            ("Old_One", None, "us-east-1", "https://s3.us-east-1.amazonaws.com/Old_One/"),
            ("prod", None, "cn-north-1", "https://prod.s3.cn-north-1.amazonaws.com.cn/"),
            ("prod", Some("http://minio:9000"), "x", "http://minio:9000/prod/"),
        ] {
            assert_eq!(location(name, endpoint, region).unwrap().bucket.base_url().as_str(), want);
        }
        let error = location("prod", Some("minio:9000"), "x").unwrap_err().to_string();
        assert!(error.contains("does not begin with http"), "{error}");
    }

    #[test]
    fn redirects_may_change_region_but_not_host() {
        let sent = |endpoint, region: Option<&str>, to: Option<&str>| {
            let location = location("prod", endpoint, "us-east-1").unwrap();
            let refusal = S3Error {
                status: 301,
                region: region.map(str::to_owned),
                location: to.map(str::to_owned),
                ..S3Error::default()
            };
            location.redirect_target(&refusal).map(|(endpoint, region)| {
                format!("{} {region}", endpoint.as_deref().unwrap_or("-"))
            })
        };
        let (clear, tls) = (Some("http://s:9000"), Some("https://s"));
        for (why, endpoint, region, to, want) in [
            ("Amazon names the region", None, Some("eu-west-1"), None, Some("- eu-west-1")),
            (
                "also where its endpoint was named",
                Some("https://s3-fips.us-east-1.amazonaws.com"),
                Some("us-west-2"),
                None,
                Some("https://s3-fips.us-west-2.amazonaws.com us-west-2"),
            ),
            ("so do others", clear, Some("a"), None, Some("http://s:9000 a")),
            (
                "from plaintext to TLS",
                clear,
                None,
                Some("https://s/prod/x"),
                Some("https://s us-east-1"),
            ),
            ("an endpoint alone", clear, None, Some("s:9001"), Some("http://s:9001 us-east-1")),
            ("from TLS to plaintext", tls, None, Some("http://s/prod/x"), None),
            ("to another host", tls, None, Some("https://t/prod/x"), None),
            ("nowhere new", clear, Some("us-east-1"), Some("s:9000"), None),
            (
                "below a path",
                Some("http://s/a"),
                None,
                Some("https://s/a/prod/x"),
                Some("https://s/a us-east-1"),
            ),
        ] {
            assert_eq!(sent(endpoint, region, to).as_deref(), want, "{why}");
        }
    }
}
