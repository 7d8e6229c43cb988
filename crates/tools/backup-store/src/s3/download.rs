//! Resumable object downloads: after a broken connection, a new one continues at the same offset of
//! the same version of the object.

use std::io::{self, Read};
use std::sync::Arc;

use anyhow::{bail, ensure};
use ureq::http::Method;

use super::session::{Request, Session};

/// Maximum number of attempts per read.
const ATTEMPTS_MAX: u32 = 5;

/// A download in progress.
pub(super) struct Download {
    session: Arc<Session>,
    key: String,
    offset: u64,
    response: ObjectResponse,
}

struct ObjectResponse {
    etag: Option<String>,
    body: ureq::BodyReader<'static>,
}

impl Download {
    /// Opens an object at byte `offset`. Returns `None` if it does not exist.
    pub(super) fn open(
        session: &Arc<Session>,
        key: String,
        offset: u64,
    ) -> anyhow::Result<Option<Download>> {
        let response = connect(session, &key, offset, None)?;
        Ok(response.map(|response| Download { session: session.clone(), key, offset, response }))
    }
}

fn connect(
    session: &Session,
    key: &str,
    from: u64,
    expected_etag: Option<&str>,
) -> anyhow::Result<Option<ObjectResponse>> {
    let what = format!("cannot read {key}");
    let changed = format!("{what}: it was replaced during the download");
    let range = (from > 0).then(|| ("range", format!("bytes={from}-")));
    let condition = expected_etag.map(|etag| ("if-match", etag.to_owned()));
    let headers: Vec<_> = range.into_iter().chain(condition).collect();
    let request = Request { headers: &headers, ..Request::new(&what, Method::GET, Some(key)) };
    let response = match session.open(&request) {
        Err(error) if error.refusal.is_not_found() => return Ok(None),
        Err(error) if error.refusal.status == 412 => bail!(changed),
        opened => opened?,
    };
    // A weak tag, which a proxy may make of it, never satisfies `If-Match`.
    let etag = response.headers().get("etag").and_then(|etag| etag.to_str().ok());
    let etag = etag.filter(|etag| !etag.starts_with("W/")).or(expected_etag).map(str::to_owned);
    // Not every store evaluates the condition.
    ensure!(expected_etag.is_none() || expected_etag == etag.as_deref(), changed);
    ensure!(
        from == 0 || response.status().as_u16() == 206,
        "{what}: the store does not support range requests"
    );
    let body = response.into_body().into_with_config().limit(u64::MAX).reader();
    Ok(Some(ObjectResponse { etag, body }))
}

impl Read for Download {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        for tries in 1.. {
            match self.response.body.read(buffer) {
                Ok(read) => {
                    self.offset += read as u64;
                    return Ok(read);
                }
                Err(error) if tries == ATTEMPTS_MAX => return Err(error),
                Err(_) => {
                    let etag = self.response.etag.as_deref();
                    let response = connect(&self.session, &self.key, self.offset, etag);
                    self.response =
                        response.map_err(io::Error::other)?.ok_or(io::ErrorKind::NotFound)?;
                }
            }
        }
        unreachable!("the last attempt always returns")
    }
}
