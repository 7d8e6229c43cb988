//! Resumable object downloads: after a broken connection, a new one continues at the same offset.

use std::io::{self, Read};
use std::sync::Arc;

use anyhow::ensure;
use rusty_s3::Method;

use super::session::{Request, Session};

/// Maximum number of attempts per read.
const ATTEMPTS_MAX: u32 = 5;

/// A download in progress.
pub(super) struct Download {
    session: Arc<Session>,
    key: String,
    offset: u64,
    body: ureq::BodyReader<'static>,
}

impl Download {
    /// Opens an object at byte `offset`. Returns `None` if it does not exist.
    pub(super) fn open(
        session: &Arc<Session>,
        key: String,
        offset: u64,
    ) -> anyhow::Result<Option<Download>> {
        let body = connect(session, &key, offset)?;
        Ok(body.map(|body| Download { session: session.clone(), key, offset, body }))
    }
}

fn connect(
    session: &Session,
    key: &str,
    from: u64,
) -> anyhow::Result<Option<ureq::BodyReader<'static>>> {
    let what = format!("cannot read {key}");
    let request = Request { from, ..Request::new(&what, Method::Get, Some(key)) };
    let response = match session.open(&request) {
        Err(error) if error.refusal.is_not_found() => return Ok(None),
        opened => opened?,
    };
    ensure!(
        from == 0 || response.status().as_u16() == 206,
        "{what}: the store does not support range requests"
    );
    Ok(Some(response.into_body().into_with_config().limit(u64::MAX).reader()))
}

impl Read for Download {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        for tries in 1.. {
            match self.body.read(buffer) {
                Ok(read) => {
                    self.offset += read as u64;
                    return Ok(read);
                }
                Err(error) if tries == ATTEMPTS_MAX => return Err(error),
                Err(_) => {
                    let body = connect(&self.session, &self.key, self.offset);
                    self.body = body.map_err(io::Error::other)?.ok_or(io::ErrorKind::NotFound)?;
                }
            }
        }
        unreachable!("the last attempt always returns")
    }
}
