//! The parts of an HTTP request that handlers use.

use std::borrow::Cow;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http_body_util::{BodyExt, LengthLimitError, Limited};
use hyper::body::Incoming;
use hyper::header::{AUTHORIZATION, HOST, HeaderValue};
use hyper::{HeaderMap, Method, Uri};
use percent_encoding::percent_decode_str;
use slotward_types::host_port;
use tokio::time::timeout;

use crate::response::{Response, Status};

/// Timeout for receiving a request body.
const BODY_TIMEOUT: Duration = Duration::from_secs(20);

/// A user's name and password.
#[derive(Clone, PartialEq, Eq)]
pub struct Credentials {
    /// The user name; empty for the default user.
    pub user: Vec<u8>,
    /// The password.
    pub password: Vec<u8>,
}

/// An HTTP request. The body is not read until [`Request::body`] is called.
#[derive(Clone)]
pub struct Request {
    /// The method.
    pub method: Method,
    /// The raw path.
    pub path: String,
    /// The decoded query parameters, in order.
    pub query: Vec<(String, String)>,
    /// The requested host name, without the port. Browsers always send it.
    pub host: Option<String>,
    /// Basic auth credentials, not yet verified.
    pub credentials: Option<Credentials>,
    /// The name in the client certificate.
    pub cert_name: Option<String>,
    /// The client's IP address.
    pub peer: IpAddr,
    /// Whether the connection uses TLS.
    pub is_tls: bool,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Arc<Mutex<Option<Incoming>>>,
}

impl Request {
    pub(crate) fn new(request: hyper::Request<Incoming>, peer_info: &PeerInfo) -> Request {
        let (head, body) = request.into_parts();
        let body = Arc::new(Mutex::new(Some(body)));
        let parsed = Request::from_head((&head.method, &head.uri), head.headers, peer_info);
        Request { body, ..parsed }
    }

    /// A request without a body.
    fn from_head(
        (method, uri): (&Method, &Uri),
        headers: HeaderMap,
        peer_info: &PeerInfo,
    ) -> Request {
        let host = uri.host().or_else(|| headers.get(HOST)?.to_str().ok());
        Request {
            method: method.clone(),
            path: uri.path().to_owned(),
            query: uri.query().map(parse_query).unwrap_or_default(),
            host: host.map(|host| without_port(host).to_ascii_lowercase()),
            credentials: headers
                .get(AUTHORIZATION)
                .and_then(|value| parse_basic_auth(value.as_bytes())),
            cert_name: peer_info.cert_name.clone(),
            peer: peer_info.peer,
            is_tls: peer_info.is_tls,
            headers,
            body: Arc::default(),
        }
    }

    /// Builds a GET request, for handler tests.
    pub fn get(path: &str, peer: IpAddr) -> Request {
        let uri = path.parse().unwrap_or_default();
        let peer_info = PeerInfo { peer, cert_name: None, is_tls: false };
        Request::from_head((&Method::GET, &uri), HeaderMap::new(), &peer_info)
    }

    /// Adds a header, for tests.
    #[must_use]
    pub fn with_header(mut self, name: &'static str, value: &str) -> Request {
        if let Ok(value) = HeaderValue::from_str(value) {
            self.headers.append(name, value);
        }
        self
    }

    /// The first header of this name, if it is text.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    /// Reads the body. Authenticate the client first: nothing is buffered before this call.
    ///
    /// # Errors
    /// An error response if the body exceeds `bytes_max` or is not received.
    pub async fn body(&self, bytes_max: usize) -> Result<Bytes, Response> {
        let body = self.body.lock().expect("the lock is not poisoned").take();
        let Some(body) = body else { return Ok(Bytes::new()) };
        match timeout(BODY_TIMEOUT, Limited::new(body, bytes_max).collect()).await {
            Ok(Ok(collected)) => Ok(collected.to_bytes()),
            Ok(Err(error)) if error.is::<LengthLimitError>() => {
                let line = format!("the body exceeds {bytes_max} bytes");
                Err(Response::text(Status::PAYLOAD_TOO_LARGE, &line))
            }
            Ok(Err(_)) => Err(Response::text(Status::BAD_REQUEST, "cannot read the request body")),
            Err(_) => {
                Err(Response::text(Status::REQUEST_TIMEOUT, "timed out reading the request body"))
            }
        }
    }

    /// Reads the next part of the body. Returns `None` at its end.
    ///
    /// # Errors
    /// An error response if the body is incomplete or stalls.
    pub async fn next_chunk(&self) -> Result<Option<Bytes>, Response> {
        let body = self.body.lock().expect("the lock is not poisoned").take();
        let Some(mut body) = body else { return Ok(None) };
        let frame = timeout(BODY_TIMEOUT, body.frame()).await;
        *self.body.lock().expect("the lock is not poisoned") = Some(body);
        match frame {
            Ok(None) => Ok(None),
            Ok(Some(Ok(frame))) => Ok(frame.into_data().ok()),
            _ => Err(Response::text(Status::BAD_REQUEST, "the request body is incomplete")),
        }
    }

    /// Returns the first query parameter with this name.
    pub fn query_param(&self, name: &str) -> Option<&str> {
        self.query.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
    }
}

/// The client side of a connection.
pub(crate) struct PeerInfo {
    pub(crate) peer: IpAddr,
    pub(crate) cert_name: Option<String>,
    pub(crate) is_tls: bool,
}

fn parse_query(query: &str) -> Vec<(String, String)> {
    let decoded = |text: &str| {
        let spaced: Cow<'_, str> =
            if text.contains('+') { text.replace('+', " ").into() } else { text.into() };
        percent_decode_str(&spaced).decode_utf8_lossy().into_owned()
    };
    let parts = query.split('&').filter(|part| !part.is_empty());
    parts
        .map(|part| part.split_once('=').unwrap_or((part, "")))
        .map(|(name, value)| (decoded(name), decoded(value)))
        .collect()
}

/// `host`, `host:port`, `[v6]:port`: the host, without brackets.
fn without_port(host: &str) -> &str {
    host_port::unbracket(host_port::host(host))
}

/// Parses an `Authorization: Basic` header value.
fn parse_basic_auth(value: &[u8]) -> Option<Credentials> {
    let (scheme, text) = value.split_at_checked(6)?;
    if !scheme.eq_ignore_ascii_case(b"basic ") {
        return None;
    }
    let decoded = STANDARD.decode(text.trim_ascii()).ok()?;
    let colon = decoded.iter().position(|byte| *byte == b':')?;
    // The Prometheus Operator sends a Secret's final line break, which RFC 7617 does not allow.
    let end = decoded.iter().rposition(|byte| !b"\r\n".contains(byte))?;
    Some(Credentials {
        user: decoded[..colon].to_vec(),
        password: decoded[colon + 1..=end].to_vec(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn port_is_stripped_from_host() {
        for (host, want) in
            [("a.b:9", "a.b"), ("a.b", "a.b"), ("[::1]:9", "::1"), ("[::1]", "::1"), ("", "")]
        {
            assert_eq!(without_port(host), want);
        }
    }

    #[test]
    fn a_password_may_have_colons_and_any_bytes() {
        let header = |text: &[u8]| [b"Basic ", STANDARD.encode(text).as_bytes()].concat();
        let parsed = parse_basic_auth(&header(b"ann:a:b\xff")).unwrap();
        assert_eq!((&parsed.user[..], &parsed.password[..]), (&b"ann"[..], &b"a:b\xff"[..]));
        assert!(parse_basic_auth(&header(b":x")).is_some_and(|parsed| parsed.user.is_empty()));
        assert_eq!(parse_basic_auth(&header(b"ann:x\r\n")).unwrap().password, b"x");
        let without_colon = header(b"name");
        for wrong in [&b"Basic"[..], b"Basic !", b"Bearer YTpi", &without_colon[..], b""] {
            assert!(parse_basic_auth(wrong).is_none(), "{wrong:?}");
        }
    }

    #[test]
    fn queries_are_decoded() {
        let pairs = parse_query("target=redis%3A%2F%2Fh%3A7&&flag&a=b+c&bad=%zz%ff");
        let pairs: Vec<(&str, &str)> = pairs.iter().map(|(a, b)| (&**a, &**b)).collect();
        let want = [("target", "redis://h:7"), ("flag", ""), ("a", "b c"), ("bad", "%zz\u{fffd}")];
        assert_eq!(pairs, want);
    }
}
