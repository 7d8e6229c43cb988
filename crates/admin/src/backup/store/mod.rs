//! Where backups are kept: a folder, or a bucket of a store that speaks S3.
//!
//! A file appears under its name when it is whole, not before; one that is given up leaves nothing.

mod folder;
mod s3;

use std::io::{Read, Write};
use std::time::Duration;

use anyhow::Context;
use clap::Args;

use folder::FolderStore;
pub(super) use folder::UNFINISHED;
use s3::S3Store;

/// How an S3 store is reached; keys, and what is not told here, come from where other tools have them.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct StoreOptions {
    /// Where the S3 store is, if it is not Amazon's: http(s)://HOST[:PORT] [env: AWS_ENDPOINT_URL_S3,
    /// AWS_ENDPOINT_URL, or the profile]
    #[arg(long, value_name = "URL", help_heading = "S3")]
    s3_endpoint: Option<String>,
    /// The region of the bucket [env: AWS_REGION, AWS_DEFAULT_REGION, or the profile]
    #[arg(long, value_name = "NAME", help_heading = "S3")]
    s3_region: Option<String>,
    /// Get credentials from a metadata service; without this option, none is asked
    #[arg(long, value_name = "SOURCE", help_heading = "S3")]
    s3_credentials: Option<s3::MetadataService>,
}

/// A place for files. Their names have folders in them, with `/`.
pub(super) trait Store: Send + Sync {
    /// Begins a file that may become so long; 0 if nobody knows.
    fn create(&self, name: &str, bytes_expected: u64) -> anyhow::Result<Box<dyn Upload>>;

    /// Reads a file from this byte on; `None` if there is no such file.
    fn open(&self, name: &str, from: u64) -> anyhow::Result<Option<Box<dyn Read + Send>>>;

    /// All files whose names begin so, sorted.
    fn list(&self, prefix: &str) -> anyhow::Result<Vec<Kept>>;

    /// Removes a file, if it is there.
    fn remove(&self, name: &str) -> anyhow::Result<()>;
}

/// A file that is being written. Dropped before [`Upload::finish`], it is gone.
pub(super) trait Upload: Write + Send {
    /// Keeps other accounts of this host from reading it.
    fn make_private(&self) {}

    /// Makes it durable and gives it its name.
    fn finish(self: Box<Self>) -> anyhow::Result<()>;
}

/// A file in a store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Kept {
    /// Its name.
    pub(super) name: String,
    /// How long it is.
    pub(super) bytes: u64,
    /// How long ago it was written, if the store tells.
    pub(super) age: Option<Duration>,
}

/// The store that this names: a folder, or `s3://BUCKET/PREFIX`.
pub(super) fn open(place: &str, options: &StoreOptions) -> anyhow::Result<Box<dyn Store>> {
    match place.strip_prefix("s3://") {
        Some(rest) => {
            let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
            let store = S3Store::new(bucket, prefix, options);
            Ok(Box::new(store.with_context(|| format!("cannot use {place}"))?))
        }
        None if place.contains("://") || place.starts_with("s3:") => {
            anyhow::bail!("{place} is neither a folder nor s3://BUCKET/PREFIX")
        }
        None => Ok(Box::new(FolderStore::new(place))),
    }
}
