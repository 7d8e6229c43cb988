//! Object uploads: a single `PUT` for small files, multipart otherwise.

use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use ureq::http::{HeaderValue, Method};

use super::list;
use super::response::{CreatedUpload, ListedObject};
use super::session::{Header, Request, Session, sleep_with_jitter};
use crate::{Upload, UploadOptions};

/// Minimum part size. Large files use larger parts.
const PART_BYTES_MIN: u64 = 8 << 20;
/// Number of equal-sized parts, out of the 10,000 allowed. Some stores require all parts but the
/// last to have the same size.
const EQUAL_PARTS: u64 = 9_000;
/// Size factor for further parts, if a file is much larger than expected. Works only on stores that
/// allow unequal parts.
const OVERFLOW_PART_FACTOR: u64 = 32;
const PART_BYTES_MAX: u64 = 128 << 20;

/// Delays between checks for the object: the store may still be assembling it.
const CHECK_DELAYS: [Duration; 4] =
    [Duration::ZERO, Duration::from_secs(1), Duration::from_secs(3), Duration::from_secs(9)];

/// Returns the size of part `number` for a file of the expected size.
fn part_bytes(bytes_expected: u64, number: u64) -> u64 {
    let wanted = bytes_expected.div_ceil(EQUAL_PARTS).next_multiple_of(1 << 20);
    let bytes = wanted.clamp(PART_BYTES_MIN, PART_BYTES_MAX);
    if number <= EQUAL_PARTS { bytes } else { bytes * OVERFLOW_PART_FACTOR }
}

// Stores accept parts of up to 5 GiB.
const _: () = assert!(PART_BYTES_MAX * OVERFLOW_PART_FACTOR <= 5 << 30);

/// The headers that a new object is created with. S3 refuses them on a part.
pub(super) struct ObjectHeaders {
    encryption: Vec<Header>,
    storage_class: Option<Header>,
}

impl ObjectHeaders {
    pub(super) fn new(options: &UploadOptions) -> anyhow::Result<ObjectHeaders> {
        let UploadOptions { s3_sse, s3_sse_kms_key_id: key_id, s3_storage_class } = options.clone();
        ensure!(
            key_id.is_none() || s3_sse.as_deref() != Some("AES256"),
            "--s3-sse-kms-key-id needs --s3-sse aws:kms or aws:kms:dsse"
        );
        for value in key_id.iter().chain(&s3_storage_class) {
            let is_valid = value.is_ascii() && HeaderValue::from_str(value).is_ok();
            ensure!(is_valid && !value.is_empty(), "{value:?} is not a KMS key or a storage class");
        }
        let kind = s3_sse.or_else(|| key_id.as_ref().map(|_| "aws:kms".to_owned()));
        let encryption = [
            kind.map(|kind| ("x-amz-server-side-encryption", kind)),
            key_id.map(|id| ("x-amz-server-side-encryption-aws-kms-key-id", id)),
        ];
        Ok(ObjectHeaders {
            encryption: encryption.into_iter().flatten().collect(),
            storage_class: s3_storage_class.map(|class| ("x-amz-storage-class", class)),
        })
    }

    /// The JSON documents keep the default class: they are small, often rewritten, and read by
    /// retention.
    pub(super) fn for_file(&self, name: &str) -> Vec<Header> {
        let class = self.storage_class.clone().filter(|_| !name.ends_with(".json"));
        self.encryption.iter().cloned().chain(class).collect()
    }
}

/// An upload in progress.
pub(super) struct S3Upload {
    session: Arc<Session>,
    key: String,
    headers: Vec<Header>,
    context: String,
    bytes_expected: u64,
    bytes: u64,
    part: Vec<u8>,
    /// The multipart upload ID, once there is a part.
    id: Option<String>,
    etags: Vec<String>,
}

impl S3Upload {
    /// Starts an upload with an upper size estimate.
    pub(super) fn new(
        session: Arc<Session>,
        key: String,
        headers: Vec<Header>,
        bytes_expected: u64,
    ) -> S3Upload {
        let context = format!("cannot write {key}");
        let part = Vec::new();
        let etags = Vec::new();
        S3Upload { session, key, headers, context, bytes_expected, bytes: 0, part, id: None, etags }
    }

    fn request(&self, method: Method) -> Request<'_> {
        Request::new(&self.context, method, Some(&self.key))
    }

    fn begin(&self) -> anyhow::Result<String> {
        let begin = Request {
            query: &[("uploads", "")],
            headers: &self.headers,
            ..self.request(Method::POST)
        };
        let (_, text) = self.session.call(&begin)?;
        let created = quick_xml::de::from_str::<CreatedUpload>(&text);
        Ok(created
            .with_context(|| format!("{}: the store returned no upload ID", self.context))?
            .upload_id)
    }

    fn remaining_capacity(&self) -> usize {
        let size = part_bytes(self.bytes_expected, self.etags.len() as u64 + 1);
        usize::try_from(size).unwrap_or(usize::MAX).saturating_sub(self.part.len())
    }

    fn send_part(&mut self) -> anyhow::Result<()> {
        let id = match self.id.take() {
            Some(id) => id,
            None => self.begin()?,
        };
        self.id = Some(id.clone());
        let number = (self.etags.len() + 1).to_string();
        let query = [("partNumber", number.as_str()), ("uploadId", id.as_str())];
        let put = Request { query: &query, body: &self.part, ..self.request(Method::PUT) };
        let (head, _) = self.session.call(&put)?;
        let etag = head.headers().get("etag").and_then(|etag| etag.to_str().ok());
        let etag = etag.with_context(|| format!("{}: the store returned no ETag", self.context))?;
        self.etags.push(etag.to_owned());
        self.part.clear();
        Ok(())
    }

    /// Completes the multipart upload. If the response is lost, the retry fails with "no such
    /// upload"; the object's existence then decides the outcome.
    fn complete(&self, id: &str) -> anyhow::Result<()> {
        let body = completion_body(&self.etags);
        let query = [("uploadId", id)];
        // S3 sends the status before it knows the outcome.
        let expected = "</CompleteMultipartUploadResult>";
        let complete = Request {
            expected,
            query: &query,
            body: body.as_bytes(),
            ..self.request(Method::POST)
        };
        let Err(error) = self.session.call(&complete) else { return Ok(()) };
        if !error.refusal.is_not_found() {
            return Err(error.into());
        }
        let is_match = |object: &ListedObject| object.key == self.key && object.size == self.bytes;
        for pause in CHECK_DELAYS {
            sleep_with_jitter(pause);
            if list(&self.session, &self.key)?.iter().any(is_match) {
                return Ok(());
            }
        }
        Err(error.into())
    }
}

/// Builds the `CompleteMultipartUpload` request body.
fn completion_body(etags: &[String]) -> String {
    let part = |(index, etag): (usize, &String)| {
        let etag = quick_xml::escape::escape(etag.as_str());
        format!("<Part><PartNumber>{}</PartNumber><ETag>{etag}</ETag></Part>", index + 1)
    };
    let parts: String = etags.iter().enumerate().map(part).collect();
    format!("<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>")
}

impl Write for S3Upload {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.remaining_capacity() == 0 {
            self.send_part().map_err(io::Error::other)?;
        }
        let taken = self.remaining_capacity().min(bytes.len());
        self.part.extend_from_slice(&bytes[..taken]);
        self.bytes += taken as u64;
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Upload for S3Upload {
    fn finish(mut self: Box<Self>) -> anyhow::Result<()> {
        if self.id.is_none() {
            let put =
                Request { headers: &self.headers, body: &self.part, ..self.request(Method::PUT) };
            self.session.call(&put)?;
            return Ok(());
        }
        if !self.part.is_empty() {
            self.send_part()?;
        }
        let id = self.id.clone().expect("multipart upload has an ID");
        self.complete(&id)?;
        self.id = None;
        Ok(())
    }
}

impl Drop for S3Upload {
    fn drop(&mut self) {
        if let Some(id) = self.id.take() {
            // If the abort fails, cleanup is left to the bucket's lifecycle rules.
            let query = [("uploadId", id.as_str())];
            self.session
                .send_best_effort(&Request { query: &query, ..self.request(Method::DELETE) });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_are_equal_and_cover_the_file() {
        for expected in [0, 1 << 20, 70 << 30, 1 << 40] {
            let first = part_bytes(expected, 1);
            assert!((2..=EQUAL_PARTS).all(|number| part_bytes(expected, number) == first));
            assert!(first * EQUAL_PARTS >= expected, "{expected} bytes do not fit");
            assert!(part_bytes(expected, 10_000) > first, "one that is longer than expected");
        }
        assert_eq!(part_bytes(0, 1), 8 << 20);
    }

    #[test]
    fn completion_lists_parts_in_order() {
        let etags = ["\"a\"".to_owned(), "b<".to_owned()];
        let want = "<CompleteMultipartUpload><Part><PartNumber>1</PartNumber><ETag>&quot;a&quot;</ETag></Part>\
            <Part><PartNumber>2</PartNumber><ETag>b&lt;</ETag></Part></CompleteMultipartUpload>";
        assert_eq!(completion_body(&etags), want);
    }
}
