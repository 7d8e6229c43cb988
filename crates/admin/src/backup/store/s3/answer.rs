//! What stores answer: lists, and why they refuse.
//!
//! Only the names of elements count. Namespaces differ from store to store, and so do the elements
//! that nobody here needs.

use std::time::Duration;

use jiff::Timestamp;
use jiff::fmt::rfc2822;
use serde::Deserialize;
use ureq::http::HeaderMap;

/// Refusals that may be another answer next time, whatever their status is.
const PASSING: [&str; 8] = [
    "BadDigest",
    "IncompleteBody",
    "InternalError",
    "OperationAborted",
    "RequestTimeout",
    "ServiceUnavailable",
    "SlowDown",
    "TooManyRequests",
];
/// Stores refuse signatures that are off by more than a quarter of an hour.
const SKEW_S: i64 = 600;
/// As much of an answer that is no XML is shown.
const SHOWN_CHARS: usize = 200;
/// A store may ask us to wait so long at most.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// A list of objects, by the second version of the request or the first.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct Listing {
    /// The objects.
    pub(super) contents: Vec<Listed>,
    is_truncated: Option<bool>,
    next_continuation_token: Option<String>,
    next_marker: Option<String>,
    encoding_type: Option<String>,
}

/// An object in a list.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct Listed {
    /// Its name.
    pub(super) key: String,
    /// How long it is.
    pub(super) size: u64,
    /// When it was written.
    pub(super) last_modified: Option<String>,
}

/// How a list goes on.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Next {
    /// With this token.
    Token(String),
    /// Behind this name.
    Marker(String),
}

impl Listing {
    /// Reads a list. What is none (a page of some proxy) is an error, not an empty list.
    pub(super) fn parse(text: &str) -> anyhow::Result<Listing> {
        anyhow::ensure!(text.contains("ListBucketResult"), "what answers there is no store");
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

    /// How to get the rest, if there is more.
    pub(super) fn next(&self) -> Option<Next> {
        let some = |text: &Option<String>| text.clone().filter(|text| !text.is_empty());
        if self.is_truncated == Some(false) {
            return None;
        }
        if let Some(token) = some(&self.next_continuation_token) {
            return Some(Next::Token(token));
        }
        // The first version goes on behind the last name.
        let last = || self.contents.last().map(|object| object.key.clone());
        let marker = || some(&self.next_marker).or_else(last).map(Next::Marker);
        self.is_truncated.and_then(|_| marker())
    }
}

/// The upload that was begun.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Begun {
    /// Under which name its parts are sent.
    pub(super) upload_id: String,
}

/// The XML of an error.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Problem {
    code: String,
    message: String,
    region: Option<String>,
    endpoint: Option<String>,
}

/// Why a request came to nothing.
#[derive(Debug, Default, thiserror::Error)]
#[error("{text}")]
pub(super) struct Refusal {
    /// The status of the answer; 0 if there was none.
    pub(super) status: u16,
    /// S3's word for it, if the store has one.
    pub(super) code: String,
    /// The region that the bucket is in, if the store names one.
    pub(super) region: Option<String>,
    /// Where to send the request, if the store names another place.
    pub(super) place: Option<String>,
    /// How long it asks us to wait.
    pub(super) wait: Option<Duration>,
    /// For people.
    pub(super) text: String,
}

impl Refusal {
    /// No answer came, or only a part of it.
    pub(super) fn of_connection(error: &dyn std::error::Error) -> Refusal {
        Refusal { text: error.to_string(), ..Refusal::default() }
    }

    /// The store says no.
    pub(super) fn read(status: u16, headers: &HeaderMap, body: &str) -> Refusal {
        let problem: Problem = quick_xml::de::from_str(body).unwrap_or_default();
        let header = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
        let Problem { code, message, region, endpoint } = problem;
        let about = if code.is_empty() { String::new() } else { format!(" ({code})") };
        let message = match message.is_empty() {
            true => body.trim().chars().take(SHOWN_CHARS).collect(),
            false => message,
        };
        let mut text = format!("the store answers {status}{about}: {message}");
        if let Some(skew) =
            (status == 403).then(|| skew(header("date")?, Timestamp::now())).flatten()
        {
            text.push_str(&format!("; {skew}"));
        }
        // Some name the region in the message alone.
        let region = region.or_else(|| {
            let (_, rest) = text.split_once("region is wrong; expecting '")?;
            rest.split_once('\'').map(|(region, _)| region.to_owned())
        });
        let wait = header("retry-after").and_then(|seconds| seconds.trim().parse().ok());
        Refusal {
            status,
            region: header("x-amz-bucket-region").map(str::to_owned).or(region),
            place: header("location").map(str::to_owned).or(endpoint),
            wait: wait.map(|seconds| Duration::from_secs(seconds).min(WAIT_MAX)),
            code,
            text,
        }
    }

    /// An answer that begins as a success may end as an error.
    pub(super) fn in_success(headers: &HeaderMap, body: &str) -> Option<Refusal> {
        let refusal = Refusal::read(200, headers, body);
        (!refusal.code.is_empty()).then_some(refusal)
    }

    /// Adds what the user can do about it.
    pub(super) fn advise(&mut self, advice: &str) {
        self.text.push_str("; ");
        self.text.push_str(advice);
    }

    /// Whether the answer may be another one next time.
    pub(super) fn is_passing(&self) -> bool {
        let is_known = PASSING.contains(&self.code.as_str());
        match self.status {
            0 | 408 | 429 => true,
            // What a store cannot do it will not have learned a moment later.
            501 | 505 => false,
            status => status >= 500 || is_known,
        }
    }

    /// Whether the object, or the upload, is not there.
    pub(super) fn is_absence(&self) -> bool {
        self.status == 404 && self.code != "NoSuchBucket"
    }
}

/// Says how far our clock is off, if that is why signatures are refused.
fn skew(date: &str, now: Timestamp) -> Option<String> {
    let theirs = rfc2822::DateTimeParser::new().parse_timestamp(date).ok()?;
    let ahead = now.as_second() - theirs.as_second();
    let way = if ahead > 0 { "ahead of" } else { "behind" };
    (ahead.abs() >= SKEW_S).then(|| {
        let minutes = ahead.abs() / 60;
        format!(
            "this machine's clock is {minutes} minutes {way} the store's, which refuses signatures of \
             another time: set the clock"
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
    fn lists_of_all_stores_are_read() {
        let amazon = "<?xml version=\"1.0\"?>\n<ListBucketResult xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\">\
            <IsTruncated>true</IsTruncated><EncodingType>url</EncodingType><Contents><Key>a+b%2Fc</Key>\
            <LastModified>2026-01-01T00:00:00.000Z</LastModified><Size>5</Size><Owner><ID>x</ID></Owner></Contents>\
            <CommonPrefixes><Prefix>p</Prefix></CommonPrefixes><Contents><Key>d</Key><Size>6</Size></Contents>\
            <NextContinuationToken>t/=</NextContinuationToken></ListBucketResult>";
        let list = Listing::parse(amazon).unwrap();
        let names: Vec<_> = list.contents.iter().map(|it| (it.key.as_str(), it.size)).collect();
        assert_eq!(names, [("a b/c", 5), ("d", 6)]);
        assert_eq!(list.next(), Some(Next::Token("t/=".to_owned())));
        let google = "<?xml version='1.0' encoding='UTF-8'?><ListBucketResult \
            xmlns='http://doc.s3.amazonaws.com/2006-03-01'><IsTruncated>true</IsTruncated><Contents><Key>a+b</Key>\
            <Generation>1</Generation><MetaGeneration>1</MetaGeneration><Size>7</Size></Contents></ListBucketResult>";
        let list = Listing::parse(google).unwrap();
        assert_eq!(list.next(), Some(Next::Marker("a+b".to_owned())), "as the first version does");
        let empty = "<ListBucketResult><IsTruncated>false</IsTruncated><NextContinuationToken/></ListBucketResult>";
        let list = Listing::parse(empty).unwrap();
        assert!(list.contents.is_empty() && list.next().is_none());
        assert!(Listing::parse("no list").is_err(), "what is no list is not an empty one");
    }

    #[test]
    fn refusals_say_what_to_do() {
        let error = |code: &str| format!("<Error><Code>{code}</Code><Message>m</Message></Error>");
        let read = |status, code| Refusal::read(status, &HeaderMap::new(), &error(code));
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
            assert_eq!(read(status, code).is_passing(), passes, "{status} {code}");
        }
        assert!(read(404, "NoSuchKey").is_absence() && !read(404, "NoSuchBucket").is_absence());
        assert_eq!(read(403, "X").to_string(), "the store answers 403 (X): m");
        let moved = headers(&[("x-amz-bucket-region", "eu-west-1"), ("retry-after", "9999")]);
        let moved = Refusal::read(301, &moved, "<html>\u{e4}</html>");
        assert_eq!((moved.region.as_deref(), moved.wait), (Some("eu-west-1"), Some(WAIT_MAX)));
        let now = "2026-12-22T12:00:00Z".parse().unwrap();
        assert_eq!(skew("Tue, 22 Dec 2026 12:05:00 GMT", now), None, "near enough");
        let ahead = skew("Tue, 22 Dec 2026 10:00:00 GMT", now).unwrap();
        assert!(ahead.contains("120 minutes ahead of the store's"), "{ahead}");
    }
}
