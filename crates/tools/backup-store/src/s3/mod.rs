//! A store backed by an S3-compatible bucket: Amazon S3, Cloudflare R2, Google Cloud Storage, MinIO
//! and others.

mod access;
mod chain;
mod credentials;
mod delete;
mod download;
mod location;
mod process;
mod profile;
mod proxy;
mod response;
mod session;
mod signing;
mod upload;

use std::io::Read;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use anyhow::{Context, ensure};
use jiff::Timestamp;
use ureq::http::Method;

use super::{Store, StoreOptions, StoredObject, Upload};
use access::S3Config;
pub(super) use chain::CredentialSource;
use credentials::CredentialCache;
use download::Download;
use response::{ListCursor, ListedObject, Listing};
use session::{Request, Session};
use upload::{ObjectHeaders, S3Upload};

/// A bucket and a key prefix.
pub(super) struct S3Store {
    session: Arc<Session>,
    prefix: String,
    headers: ObjectHeaders,
    /// Cleared once the store has refused a batch delete.
    deletes_in_batches: AtomicBool,
}

impl S3Store {
    /// The store in this bucket, under this prefix.
    pub(super) fn new(
        bucket: &str,
        prefix: &str,
        options: &StoreOptions,
    ) -> anyhow::Result<S3Store> {
        ensure!(!bucket.is_empty(), "the name of the bucket is missing");
        let headers = ObjectHeaders::new(&options.uploads)?;
        let session = Arc::new(Session::new(
            S3Config::resolve(options)?,
            CredentialCache::new(options),
            bucket,
        )?);
        let prefix = match prefix.trim_matches('/') {
            "" => String::new(),
            prefix => format!("{prefix}/"),
        };
        Ok(S3Store { session, prefix, headers, deletes_in_batches: AtomicBool::new(true) })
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
        let request = Request { query: &query, ..Request::new(what, Method::GET, None) };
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
        let session = self.session.clone();
        let headers = self.headers.for_file(name);
        Ok(Box::new(S3Upload::new(session, self.key(name), headers, bytes_expected)))
    }

    fn create_new(&self, name: &str, content: &[u8]) -> anyhow::Result<bool> {
        let key = self.key(name);
        let what = format!("cannot write {name}");
        let put = |headers: &[_]| {
            let request = Request::new(&what, Method::PUT, Some(&key));
            self.session.call(&Request { headers, body: content, ..request })
        };
        let headers = self.headers.for_file(name);
        match put(&[&headers[..], &[("if-none-match", "*".to_owned())]].concat()) {
            Ok(_) => Ok(true),
            Err(error) if error.refusal.status == 412 => Ok(false),
            // The store has no conditional writes.
            Err(error) if matches!(error.refusal.status, 400 | 501) => {
                put(&headers)?;
                Ok(true)
            }
            Err(error) => Err(error.into()),
        }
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
        delete::one(&self.session, &self.key(name))
    }

    fn remove_all(&self, names: &[&str]) -> anyhow::Result<()> {
        let keys: Vec<String> = names.iter().map(|name| self.key(name)).collect();
        delete::all(&self.session, &keys, &self.deletes_in_batches)
    }
}
