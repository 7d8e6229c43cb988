//! A file on its way into a bucket: in one piece if it is small, else in parts.

use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use rusty_s3::Method;

use super::answer::{Begun, Listed};
use super::list;
use super::session::{Request, Session, wait};
use crate::backup::store::Upload;

/// The least size of a part; a long file has larger ones.
const PART_BYTES: u64 = 8 << 20;
/// There may be 10 000 parts. So many have the same size, as some stores want it of all but the last.
const PARTS_ALIKE: u64 = 9_000;
/// A file that is much longer than expected goes on with larger ones, which the others take.
const LATER_PARTS: u64 = 32;
const PART_BYTES_MAX: u64 = 128 << 20;

/// When is looked whether an object is there after all: its store may still be at it.
const LOOKS: [Duration; 4] =
    [Duration::ZERO, Duration::from_secs(1), Duration::from_secs(3), Duration::from_secs(9)];

/// How large a part is, of a file that is expected to be so long.
fn part_bytes(bytes_expected: u64, number: u64) -> u64 {
    let wanted = bytes_expected.div_ceil(PARTS_ALIKE).next_multiple_of(1 << 20);
    let bytes = wanted.clamp(PART_BYTES, PART_BYTES_MAX);
    if number <= PARTS_ALIKE { bytes } else { bytes * LATER_PARTS }
}

// The largest part that stores take has 5 GiB.
const _: () = assert!(PART_BYTES_MAX * LATER_PARTS <= 5 << 30);

/// The file.
pub(super) struct S3Upload {
    session: Arc<Session>,
    key: String,
    what: String,
    bytes_expected: u64,
    bytes: u64,
    part: Vec<u8>,
    /// Under which name the parts are known, once there is one.
    id: Option<String>,
    etags: Vec<String>,
}

impl S3Upload {
    /// Begins a file that may become so long.
    pub(super) fn new(session: Arc<Session>, key: String, bytes_expected: u64) -> S3Upload {
        let what = format!("cannot write {key}");
        let (part, etags) = (Vec::new(), Vec::new());
        S3Upload { session, key, what, bytes_expected, bytes: 0, part, id: None, etags }
    }

    fn request(&self, method: Method) -> Request<'_> {
        Request::new(&self.what, method, Some(&self.key))
    }

    fn begin(&self) -> anyhow::Result<String> {
        let begin = Request { query: &[("uploads", "")], ..self.request(Method::Post) };
        let (_, text) = self.session.call(&begin)?;
        let begun = quick_xml::de::from_str::<Begun>(&text);
        Ok(begun.with_context(|| format!("{}: the store names no upload", self.what))?.upload_id)
    }

    fn room(&self) -> usize {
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
        let put = Request { query: &query, body: &self.part, ..self.request(Method::Put) };
        let (head, _) = self.session.call(&put)?;
        let etag = head.headers().get("etag").and_then(|etag| etag.to_str().ok());
        let etag = etag.with_context(|| format!("{}: the store gives no ETag", self.what))?;
        self.etags.push(etag.to_owned());
        self.part.clear();
        Ok(())
    }

    /// Makes one object of the parts. If the answer is lost, the next one is that there is no such upload:
    /// then the object tells what became of it.
    fn join(&self, id: &str) -> anyhow::Result<()> {
        let body = joined(&self.etags);
        let query = [("uploadId", id)];
        let join = Request { query: &query, body: body.as_bytes(), ..self.request(Method::Post) };
        let Err(refused) = self.session.call(&join) else { return Ok(()) };
        if !refused.refusal.is_absence() {
            return Err(refused.into());
        }
        let is_it = |object: &Listed| object.key == self.key && object.size == self.bytes;
        for pause in LOOKS {
            wait(pause);
            if list(&self.session, &self.key)?.iter().any(is_it) {
                return Ok(());
            }
        }
        Err(refused.into())
    }
}

/// The parts in order, as the store wants them named.
fn joined(etags: &[String]) -> String {
    let part = |(index, etag): (usize, &String)| {
        let etag = quick_xml::escape::escape(etag.as_str());
        format!("<Part><PartNumber>{}</PartNumber><ETag>{etag}</ETag></Part>", index + 1)
    };
    let parts: String = etags.iter().enumerate().map(part).collect();
    format!("<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>")
}

impl Write for S3Upload {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.room() == 0 {
            self.send_part().map_err(io::Error::other)?;
        }
        let taken = self.room().min(bytes.len());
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
            let put = Request { body: &self.part, ..self.request(Method::Put) };
            self.session.call(&put)?;
            return Ok(());
        }
        if !self.part.is_empty() {
            self.send_part()?;
        }
        let id = self.id.clone().expect("there are parts");
        self.join(&id)?;
        self.id = None;
        Ok(())
    }
}

impl Drop for S3Upload {
    fn drop(&mut self) {
        if let Some(id) = self.id.take() {
            // What remains then goes by the rules of the bucket.
            let query = [("uploadId", id.as_str())];
            self.session.mention(&Request { query: &query, ..self.request(Method::Delete) });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_are_alike_and_suffice() {
        for expected in [0, 1 << 20, 70 << 30, 1 << 40] {
            let first = part_bytes(expected, 1);
            assert!((2..=PARTS_ALIKE).all(|number| part_bytes(expected, number) == first));
            assert!(first * PARTS_ALIKE >= expected, "{expected} bytes do not fit");
            assert!(part_bytes(expected, 10_000) > first, "one that is longer than expected");
        }
        assert_eq!(part_bytes(0, 1), 8 << 20);
    }

    #[test]
    fn parts_are_named_in_order() {
        let etags = ["\"a\"".to_owned(), "b<".to_owned()];
        let want = "<CompleteMultipartUpload><Part><PartNumber>1</PartNumber><ETag>&quot;a&quot;</ETag></Part>\
            <Part><PartNumber>2</PartNumber><ETag>b&lt;</ETag></Part></CompleteMultipartUpload>";
        assert_eq!(joined(&etags), want);
    }
}
