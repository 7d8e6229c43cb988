//! A file on its way out of a bucket. A connection that breaks is replaced by one that goes on at the same
//! byte.

use std::io::{self, Read};
use std::sync::Arc;

use anyhow::ensure;
use rusty_s3::Method;

use super::session::{Request, Session};

/// How often one read begins a new connection.
const TRIES: u32 = 5;

/// The file.
pub(super) struct Download {
    session: Arc<Session>,
    key: String,
    at: u64,
    body: ureq::BodyReader<'static>,
}

impl Download {
    /// Reads from this byte on; `None` if there is no such file.
    pub(super) fn open(
        session: &Arc<Session>,
        key: String,
        at: u64,
    ) -> anyhow::Result<Option<Download>> {
        let body = connect(session, &key, at)?;
        Ok(body.map(|body| Download { session: session.clone(), key, at, body }))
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
        Err(refused) if refused.refusal.is_absence() => return Ok(None),
        opened => opened?,
    };
    ensure!(
        from == 0 || response.status().as_u16() == 206,
        "{what}: the store does not go on in the middle of a file"
    );
    Ok(Some(response.into_body().into_with_config().limit(u64::MAX).reader()))
}

impl Read for Download {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        for tries in 1.. {
            match self.body.read(buffer) {
                Ok(read) => {
                    self.at += read as u64;
                    return Ok(read);
                }
                Err(error) if tries == TRIES => return Err(error),
                Err(_) => {
                    let body = connect(&self.session, &self.key, self.at);
                    self.body = body.map_err(io::Error::other)?.ok_or(io::ErrorKind::NotFound)?;
                }
            }
        }
        unreachable!("the last try returns")
    }
}
