//! A store backed by an S3-compatible bucket: Amazon S3, Cloudflare R2, Google Cloud Storage, MinIO
//! and others.

mod access;
mod credentials;
mod download;
mod response;
mod session;
mod upload;

use std::io::Read;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use jiff::Timestamp;
use rusty_s3::Method;

use super::{Store, StoreOptions, StoredObject, Upload};
use access::S3Config;
use credentials::CredentialCache;
pub(super) use credentials::MetadataService;
use download::Download;
use response::{ListCursor, ListedObject, Listing};
use session::{Request, Session};
use upload::S3Upload;

/// A bucket and a key prefix.
pub(super) struct S3Store {
    session: Arc<Session>,
    prefix: String,
}

impl S3Store {
    /// The store in this bucket, under this prefix.
    pub(super) fn new(
        bucket: &str,
        prefix: &str,
        options: &StoreOptions,
    ) -> anyhow::Result<S3Store> {
        ensure!(!bucket.is_empty(), "the name of the bucket is missing");
        let session = Arc::new(Session::new(
            S3Config::resolve(options)?,
            CredentialCache::new(options),
            bucket,
        )?);
        let prefix = match prefix.trim_matches('/') {
            "" => String::new(),
            prefix => format!("{prefix}/"),
        };
        Ok(S3Store { session, prefix })
    }

    fn key(&self, name: &str) -> String {
        format!("{}{name}", self.prefix)
    }
}

/// Lists all objects with this prefix.
fn list(session: &Session, prefix: &str) -> anyhow::Result<Vec<ListedObject>> {
    let what = "cannot list the store";
    let mut found = Vec::new();
    let mut next = None;
    loop {
        let mut query = vec![("encoding-type", "url"), ("list-type", "2"), ("prefix", prefix)];
        match &next {
            Some(ListCursor::Token(token)) => query.push(("continuation-token", token)),
            Some(ListCursor::Marker(marker)) => query.push(("marker", marker)),
            None => {}
        }
        query.sort_unstable();
        let request = Request { query: &query, ..Request::new(what, Method::Get, None) };
        let (_, text) = session.call(&request)?;
        let list = Listing::parse(&text).context(what)?;
        let after = list.next_cursor();
        ensure!(after.is_none() || after != next, "{what}: pagination does not advance");
        found.extend(list.contents);
        if after.is_none() {
            return Ok(found);
        }
        next = after;
    }
}

impl Store for S3Store {
    fn create(&self, name: &str, bytes_expected: u64) -> anyhow::Result<Box<dyn Upload>> {
        let upload = S3Upload::new(self.session.clone(), self.key(name), bytes_expected);
        Ok(Box::new(upload))
    }

    fn open(&self, name: &str, from: u64) -> anyhow::Result<Option<Box<dyn Read + Send>>> {
        let download = Download::open(&self.session, self.key(name), from)?;
        Ok(download.map(|download| Box::new(download) as Box<dyn Read + Send>))
    }

    fn list(&self, prefix: &str) -> anyhow::Result<Vec<StoredObject>> {
        let age = |written: Option<String>| {
            let written = written?.parse::<Timestamp>().ok()?;
            Duration::try_from(Timestamp::now().duration_since(written)).ok()
        };
        let stored = |object: ListedObject| {
            let name = object.key.strip_prefix(&self.prefix)?.to_owned();
            Some(StoredObject { name, bytes: object.size, age: age(object.last_modified) })
        };
        let listed = list(&self.session, &self.key(prefix))?;
        let mut found: Vec<StoredObject> = listed.into_iter().filter_map(stored).collect();
        found.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(found)
    }

    fn remove(&self, name: &str) -> anyhow::Result<()> {
        let (key, what) = (self.key(name), format!("cannot remove {name}"));
        match self.session.call(&Request::new(&what, Method::Delete, Some(&key))) {
            Err(refused) if !refused.refusal.is_not_found() => Err(refused.into()),
            _ => Ok(()),
        }
    }
}
