//! Backup storage: a directory or an S3-compatible bucket.
//!
//! A [`Store`] holds named files, and knows nothing of their format.
//!
//! **Invariant:** files appear atomically once complete; an aborted upload leaves nothing behind.

mod directory;
mod s3;

use std::io::{Read, Write};
use std::time::Duration;

use anyhow::Context;
use clap::Args;

use directory::DirectoryStore;
use s3::S3Store;

pub use directory::UNFINISHED_SUFFIX;

/// S3 connection options. Credentials and unset options come from the standard AWS variables and
/// files.
#[derive(Debug, Clone, Default, Args)]
pub struct StoreOptions {
    /// Endpoint of a non-AWS S3 store: http(s)://HOST[:PORT] [env: AWS_ENDPOINT_URL_S3,
    /// AWS_ENDPOINT_URL, or the profile]
    #[allow(rustdoc::broken_intra_doc_links, reason = "help text")]
    #[arg(long, value_name = "URL", help_heading = "S3")]
    s3_endpoint: Option<String>,
    /// The region of the bucket [env: AWS_REGION, AWS_DEFAULT_REGION, or the profile]
    #[arg(long, value_name = "NAME", help_heading = "S3")]
    s3_region: Option<String>,
    /// Use only this source of credentials, instead of searching as the AWS SDKs do
    #[arg(long, value_name = "SOURCE", help_heading = "S3")]
    s3_credentials: Option<s3::CredentialSource>,
    /// Set by commands that write.
    #[arg(skip)]
    pub uploads: UploadOptions,
}

/// How S3 stores new objects.
#[derive(Debug, Clone, Default, Args)]
pub struct UploadOptions {
    /// Server-side encryption; defaults to that of the bucket
    #[arg(long, value_name = "TYPE", value_parser = ["AES256", "aws:kms", "aws:kms:dsse"], help_heading = "S3")]
    s3_sse: Option<String>,
    /// KMS key for server-side encryption; implies --s3-sse aws:kms
    #[arg(long, value_name = "KEY", help_heading = "S3")]
    s3_sse_kms_key_id: Option<String>,
    /// Storage class of the data files, such as STANDARD_IA
    #[arg(long, value_name = "CLASS", help_heading = "S3")]
    s3_storage_class: Option<String>,
}

/// A file store. Names are `/`-separated paths.
pub trait Store: Send + Sync {
    /// Starts an upload. `bytes_expected` is an upper size estimate, or 0 if unknown.
    fn create(&self, name: &str, bytes_expected: u64) -> anyhow::Result<Box<dyn Upload>>;

    /// Writes a small file unless it exists. Returns whether it was written. Not every S3 store
    /// can check that, and a retry can meet its own file, so the caller should read it back.
    fn create_new(&self, name: &str, content: &[u8]) -> anyhow::Result<bool>;

    /// Opens a file at byte offset `from`. Returns `None` if it does not exist.
    fn open(&self, name: &str, from: u64) -> anyhow::Result<Option<Box<dyn Read + Send>>>;

    /// Lists all files with this prefix, sorted by name.
    fn list(&self, prefix: &str) -> anyhow::Result<Vec<StoredObject>>;

    /// Removes a file if it exists.
    fn remove(&self, name: &str) -> anyhow::Result<()>;

    /// Removes those of the files that exist, in any order.
    fn remove_all(&self, names: &[&str]) -> anyhow::Result<()> {
        names.iter().try_for_each(|name| self.remove(name))
    }
}

/// A file being written. Dropping it before [`Upload::finish`] discards it.
pub trait Upload: Write + Send {
    /// Makes the file unreadable to other users of this host.
    fn make_private(&self) {}

    /// Makes the file durable and visible under its final name.
    fn finish(self: Box<Self>) -> anyhow::Result<()>;
}

/// A file in a store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredObject {
    /// Path within the store.
    pub name: String,
    /// File size.
    pub bytes: u64,
    /// Time since the last modification, if the store reports it.
    pub age: Option<Duration>,
}

/// Opens the store at `location`: a directory or `s3://BUCKET/PREFIX`.
pub fn open(location: &str, options: &StoreOptions) -> anyhow::Result<Box<dyn Store>> {
    match location.strip_prefix("s3://") {
        Some(rest) => {
            let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
            let store = S3Store::new(bucket, prefix, options);
            Ok(Box::new(store.with_context(|| format!("cannot use {location}"))?))
        }
        None if location.contains("://") || location.starts_with("s3:") => {
            anyhow::bail!("{location} is neither a directory nor s3://BUCKET/PREFIX")
        }
        None => {
            let UploadOptions { s3_sse, s3_sse_kms_key_id, .. } = &options.uploads;
            anyhow::ensure!(
                s3_sse.is_none() && s3_sse_kms_key_id.is_none(),
                "{location} is a directory, which has no server-side encryption: use --recipient"
            );
            Ok(Box::new(DirectoryStore::new(location)))
        }
    }
}
