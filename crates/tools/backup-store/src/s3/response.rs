//! Parses S3 responses: listings and errors.
//!
//! Only element names are matched. Namespaces and unused elements differ between stores.

use std::time::Duration;

use jiff::Timestamp;
use jiff::fmt::rfc2822;
use serde::Deserialize;
use ureq::http::HeaderMap;

/// Error codes that are retryable regardless of the HTTP status.
const TRANSIENT_CODES: [&str; 10] = [
    "BadDigest",
    "ConditionalRequestConflict",
    "IncompleteBody",
    "InternalError",
    "OperationAborted",
    "RequestTimeout",
    "ServiceUnavailable",
    "SlowDown",
    "TooManyRequests",
    "XAmzContentSHA256Mismatch",
];
/// Minimum clock skew to report. Stores reject signatures that are off by more than 15 minutes.
const SKEW_MIN_S: i64 = 600;
/// Maximum number of characters shown from a non-XML response.
const SHOWN_CHARS: usize = 200;
/// Upper bound for `Retry-After`.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(60);

/// A `ListObjectsV2` or `ListObjects` response.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct Listing {
    /// The objects.
    pub(super) contents: Vec<ListedObject>,
    is_truncated: Option<bool>,
    next_continuation_token: Option<String>,
    next_marker: Option<String>,
    encoding_type: Option<String>,
}

/// An object in a list.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct ListedObject {
    /// The object key.
    pub(super) key: String,
    /// Size in bytes.
    pub(super) size: u64,
    /// Modification time.
    pub(super) last_modified: Option<String>,
}

/// The cursor for a listing's next page.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ListCursor {
    /// A continuation token.
    Token(String),
    /// Continue after this key.
    Marker(String),
}

impl Listing {
    /// Parses a listing. Any other document, such as a proxy's page, is an error rather than an
    /// empty list.
    pub(super) fn parse(text: &str) -> anyhow::Result<Listing> {
        anyhow::ensure!(text.contains("ListBucketResult"), "the response is not an S3 listing");
        let mut list: Listing = quick_xml::de::from_str(text)?;
        if list.encoding_type.as_deref() == Some("url") {
            for object in &mut list.contents {
                let plain = object.key.replace('+', " ");
                let decoded = percent_encoding::percent_decode_str(&plain).decode_utf8();
                object.key = decoded.map_or(plain.clone(), Into::into);
            }
        }
        Ok(list)
    }

    /// Returns the cursor for the next page, if any.
    pub(super) fn next_cursor(&self) -> Option<ListCursor> {
        let non_empty = |text: &Option<String>| text.clone().filter(|text| !text.is_empty());
        if self.is_truncated == Some(false) {
            return None;
        }
        if let Some(token) = non_empty(&self.next_continuation_token) {
            return Some(ListCursor::Token(token));
        }
        // Version 1 listings continue after the last key.
        let last = || self.contents.last().map(|object| object.key.clone());
        let marker = || non_empty(&self.next_marker).or_else(last).map(ListCursor::Marker);
        self.is_truncated.and_then(|_| marker())
    }
}

/// A `CreateMultipartUpload` response.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct CreatedUpload {
    /// The ID under which parts are uploaded.
    pub(super) upload_id: String,
}

/// The XML of an error.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct ErrorBody {
    code: String,
    message: String,
    region: Option<String>,
    endpoint: Option<String>,
}

/// A failed request.
#[derive(Debug, Default, thiserror::Error)]
#[error("{text}")]
pub(super) struct S3Error {
    /// The HTTP status, or 0 if there was no response.
    pub(super) status: u16,
    /// The S3 error code, if any.
    pub(super) code: String,
    /// The bucket's region, if reported.
    pub(super) region: Option<String>,
    /// The redirect target, if any.
    pub(super) location: Option<String>,
    /// The `Retry-After` delay.
    pub(super) retry_after: Option<Duration>,
    /// The human-readable message.
    pub(super) text: String,
}

impl S3Error {
    /// Wraps a transport error: the response is missing or incomplete.
    pub(super) fn from_transport(error: &dyn std::error::Error) -> S3Error {
        S3Error { text: error.to_string(), ..S3Error::default() }
    }

    /// Parses an error response.
    pub(super) fn read(status: u16, headers: &HeaderMap, body: &str) -> S3Error {
        let problem: ErrorBody = quick_xml::de::from_str(body).unwrap_or_default();
        let header = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
        let ErrorBody { code, message, region, endpoint } = problem;
        let about = if code.is_empty() { String::new() } else { format!(" ({code})") };
        let message = if message.is_empty() {
            body.trim().chars().take(SHOWN_CHARS).collect()
        } else {
            message
        };
        let mut text = format!("the store returned {status}{about}: {message}");
        if let Some(skew) =
            (status == 403).then(|| skew(header("date")?, Timestamp::now())).flatten()
        {
            text.push_str(&format!("; {skew}"));
        }
        // Some stores report the region only in the message.
        let region = region.or_else(|| {
            let (_, rest) = text.split_once("region is wrong; expecting '")?;
            rest.split_once('\'').map(|(region, _)| region.to_owned())
        });
        let retry_after = header("retry-after").and_then(|seconds| seconds.trim().parse().ok());
        S3Error {
            status,
            region: header("x-amz-bucket-region").map(str::to_owned).or(region),
            // The query is not needed, and may hold credentials.
            location: header("location")
                .and_then(|url| url.split('?').next())
                .map(str::to_owned)
                .or(endpoint),
            retry_after: retry_after
                .map(|seconds| Duration::from_secs(seconds).min(RETRY_AFTER_MAX)),
            code,
            text,
        }
    }

    /// Detects an error in the body of a 200 response.
    pub(super) fn from_ok_body(headers: &HeaderMap, body: &str) -> Option<S3Error> {
        let refusal = S3Error::read(200, headers, body);
        (!refusal.code.is_empty()).then_some(refusal)
    }

    /// Appends a hint for the user.
    pub(super) fn add_hint(&mut self, hint: &str) {
        self.text.push_str("; ");
        self.text.push_str(hint);
    }

    /// Whether a retry may succeed.
    pub(super) fn is_transient(&self) -> bool {
        let has_transient_code = TRANSIENT_CODES.contains(&self.code.as_str());
        match self.status {
            0 | 408 | 429 => true,
            // Retrying an unsupported operation is pointless.
            501 | 505 => false,
            status => status >= 500 || has_transient_code,
        }
    }

    /// Whether the object or upload does not exist. A gateway's own 404 does not prove that.
    pub(super) fn is_not_found(&self) -> bool {
        self.status == 404 && ["NoSuchKey", "NoSuchUpload"].contains(&self.code.as_str())
    }
}

/// Describes the local clock's skew, if it is large enough to explain a rejected signature.
fn skew(date: &str, now: Timestamp) -> Option<String> {
    let theirs = rfc2822::DateTimeParser::new().parse_timestamp(date).ok()?;
    let ahead = now.as_second() - theirs.as_second();
    let way = if ahead > 0 { "ahead of" } else { "behind" };
    (ahead.abs() >= SKEW_MIN_S).then(|| {
        let minutes = ahead.abs() / 60;
        format!(
            "this machine's clock is {minutes} minutes {way} the store's, which invalidates \
             request signatures: set the clock"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(pairs: &[(&'static str, &'static str)]) -> HeaderMap {
        pairs.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect()
    }

    #[test]
    fn parses_listings_of_all_stores() {
        let amazon = "<?xml version=\"1.0\"?>\n<ListBucketResult xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\">\
            <IsTruncated>true</IsTruncated><EncodingType>url</EncodingType><Contents><Key>a+b%2Fc</Key>\
            <LastModified>2026-01-01T00:00:00.000Z</LastModified><Size>5</Size><Owner><ID>x</ID></Owner></Contents>\
            <CommonPrefixes><Prefix>p</Prefix></CommonPrefixes><Contents><Key>d</Key><Size>6</Size></Contents>\
            <NextContinuationToken>t/=</NextContinuationToken></ListBucketResult>";
        let list = Listing::parse(amazon).unwrap();
        let names: Vec<_> = list.contents.iter().map(|it| (it.key.as_str(), it.size)).collect();
        assert_eq!(names, [("a b/c", 5), ("d", 6)]);
        assert_eq!(list.next_cursor(), Some(ListCursor::Token("t/=".to_owned())));
        let google = "<?xml version='1.0' encoding='UTF-8'?><ListBucketResult \
            xmlns='http://doc.s3.amazonaws.com/2006-03-01'><IsTruncated>true</IsTruncated><Contents><Key>a+b</Key>\
            <Generation>1</Generation><MetaGeneration>1</MetaGeneration><Size>7</Size></Contents></ListBucketResult>";
        let list = Listing::parse(google).unwrap();
        assert_eq!(
            list.next_cursor(),
            Some(ListCursor::Marker("a+b".to_owned())),
            "as the first version does"
        );
        let empty = "<ListBucketResult><IsTruncated>false</IsTruncated><NextContinuationToken/></ListBucketResult>";
        let list = Listing::parse(empty).unwrap();
        assert!(list.contents.is_empty() && list.next_cursor().is_none());
        assert!(Listing::parse("no list").is_err(), "a non-list response is not an empty listing");
    }

    #[test]
    fn errors_include_hints() {
        let error = |code: &str| format!("<Error><Code>{code}</Code><Message>m</Message></Error>");
        let read = |status, code| S3Error::read(status, &HeaderMap::new(), &error(code));
        for (status, code, passes) in [
            (503, "SlowDown", true),
            (500, "InternalError", true),
            (429, "", true),
            (400, "RequestTimeout", true),
            (400, "BadDigest", true),
            (400, "InvalidPart", false),
            (501, "NotImplemented", false),
            (403, "AccessDenied", false),
            (404, "NoSuchUpload", false),
        ] {
            assert_eq!(read(status, code).is_transient(), passes, "{status} {code}");
        }
        assert!(read(404, "NoSuchKey").is_not_found() && !read(404, "NoSuchBucket").is_not_found());
        assert_eq!(read(403, "X").to_string(), "the store returned 403 (X): m");
        let moved = headers(&[("x-amz-bucket-region", "eu-west-1"), ("retry-after", "9999")]);
        let moved = S3Error::read(301, &moved, "<html>\u{e4}</html>");
        assert_eq!(
            (moved.region.as_deref(), moved.retry_after),
            (Some("eu-west-1"), Some(RETRY_AFTER_MAX))
        );
        let now = "2026-12-22T12:00:00Z".parse().unwrap();
        assert_eq!(skew("Tue, 22 Dec 2026 12:05:00 GMT", now), None, "near enough");
        let ahead = skew("Tue, 22 Dec 2026 10:00:00 GMT", now).unwrap();
        assert!(ahead.contains("120 minutes ahead of the store's"), "{ahead}");
    }
}
