//! HTTP responses. All are fully buffered, except for streams of [events](crate::Events).

use bytes::Bytes;
use http_body_util::{Either, Full};
pub use hyper::StatusCode as Status;
use hyper::header::{self, HeaderName, HeaderValue};

use crate::events::Stream;

/// Content type of human-readable responses.
const TEXT: &str = "text/plain; charset=utf-8";

/// An HTTP response.
#[derive(Debug)]
pub struct Response {
    /// The status code.
    pub status: Status,
    /// The response body.
    pub body: Bytes,
    content_type: &'static str,
    extra_headers: Vec<(HeaderName, HeaderValue)>,
    pub(crate) stream: Option<Stream>,
}

impl Response {
    /// A 200 response.
    pub fn ok(content_type: &'static str, body: impl Into<Bytes>) -> Response {
        let body = body.into();
        Response { status: Status::OK, body, content_type, extra_headers: Vec::new(), stream: None }
    }

    /// A line of text.
    pub fn text(status: Status, line: &str) -> Response {
        Response { status, ..Response::ok(TEXT, format!("{line}\n")) }
    }

    /// A 303 redirect. The location may be relative.
    pub fn redirect(to: &str) -> Response {
        Response { status: Status::SEE_OTHER, ..Response::text(Status::OK, to) }
            .with_header("location", to)
    }

    /// Sets the status code.
    #[must_use]
    pub fn with_status(mut self, status: Status) -> Response {
        self.status = status;
        self
    }

    /// Adds a header. An invalid value is ignored.
    #[must_use]
    pub fn with_header(mut self, name: &'static str, value: &str) -> Response {
        if let Ok(value) = HeaderValue::from_str(value) {
            self.extra_headers.push((HeaderName::from_static(name), value));
        }
        self
    }

    pub(crate) fn into_hyper(self) -> hyper::Response<Either<Full<Bytes>, Stream>> {
        let mut response = hyper::Response::new(match self.stream {
            Some(stream) => Either::Right(stream),
            None => Either::Left(Full::new(self.body)),
        });
        *response.status_mut() = self.status;
        let headers = response.headers_mut();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(self.content_type));
        // Disable caching and content type sniffing.
        headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
        headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
        headers.extend(self.extra_headers);
        response
    }
}
