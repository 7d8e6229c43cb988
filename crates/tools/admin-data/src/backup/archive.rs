//! The files of one backup, with checksums and encryption.
//!
//! A checksum covers the bytes in the store, so it can be verified without a private key.

use std::io::{self, BufReader, Read, Write};

use age::stream::StreamWriter;
use anyhow::{Context, ensure};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use slotward_backup_store::{Store, Upload};

use super::encryption::{ENCRYPTED_SUFFIX, Keys};

const JSON_BYTES_MAX: u64 = 256 << 20;
const BUFFER_BYTES: usize = 256 << 10;

/// The store responded, but a file is missing or corrupt. Other errors imply nothing about the
/// backup's integrity.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct Corruption(pub(super) String);

/// A manifest's record of one file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct FileDigest {
    /// File name, relative to the backup directory.
    pub(super) name: String,
    /// File size.
    pub(super) bytes: u64,
    /// Hex-encoded checksum.
    pub(super) sha256: String,
}

/// A backup's directory in its store.
#[derive(Clone, Copy)]
pub(super) struct Archive<'a> {
    pub(super) store: &'a dyn Store,
    pub(super) name: &'a str,
    pub(super) keys: &'a Keys,
}

impl Archive<'_> {
    pub(super) fn path(&self, file: &str) -> String {
        format!("{}/{file}", self.name)
    }

    /// Creates a file. `bytes_expected` is a size hint, or 0 if unknown.
    pub(super) fn create(&self, file: &str, bytes_expected: u64) -> anyhow::Result<FileWriter> {
        self.create_as(file, bytes_expected, false)
    }

    fn create_as(
        &self,
        file: &str,
        bytes_expected: u64,
        is_private: bool,
    ) -> anyhow::Result<FileWriter> {
        let name = format!("{file}{}", if self.keys.encrypts() { ENCRYPTED_SUFFIX } else { "" });
        let upload = self.store.create(&self.path(&name), bytes_expected)?;
        if is_private {
            upload.make_private();
        }
        let hashed = Hashed::new(upload, name);
        Ok(if self.keys.encrypts() {
            FileWriter::Encrypted(Box::new(self.keys.encrypt(hashed)?))
        } else {
            FileWriter::Plain(Box::new(hashed))
        })
    }

    /// Writes a whole file.
    pub(super) fn put(
        &self,
        file: &str,
        content: &[u8],
        is_private: bool,
    ) -> anyhow::Result<FileDigest> {
        let mut writer = self.create_as(file, content.len() as u64, is_private)?;
        writer.write_all(content).with_context(|| format!("cannot write {file}"))?;
        writer.finish()
    }

    /// Passes a file's contents to `read`, then verifies the file.
    pub(super) fn read<T>(
        &self,
        expected: &FileDigest,
        read: impl FnOnce(&mut dyn Read) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        self.read_stored(expected, |stored| {
            if expected.name.ends_with(ENCRYPTED_SUFFIX) {
                read(&mut self.keys.decrypt(stored)?)
            } else {
                read(stored)
            }
        })
    }

    /// Verifies a file's length and checksum.
    pub(super) fn verify(&self, expected: &FileDigest) -> anyhow::Result<()> {
        self.read_stored(expected, |_| Ok(()))
    }

    fn read_stored<T>(
        &self,
        expected: &FileDigest,
        read: impl FnOnce(&mut dyn Read) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let path = self.path(&expected.name);
        let file =
            self.store.open(&path, 0)?.ok_or_else(|| Corruption(format!("{path} is missing")))?;
        let mut file =
            BufReader::with_capacity(BUFFER_BYTES, Hashed::new(file, expected.name.clone()));
        let outcome = read(&mut file).with_context(|| format!("cannot read {path}"));
        io::copy(&mut file, &mut io::sink()).with_context(|| format!("cannot read {path}"))?;
        let FileDigest { bytes, sha256, .. } = file.get_ref().file_digest();
        ensure!(
            bytes == expected.bytes,
            Corruption(format!("{path} is damaged: it has {bytes} bytes, not {}", expected.bytes))
        );
        ensure!(
            sha256 == expected.sha256,
            Corruption(format!(
                "{path} is damaged: its checksum is {sha256}, not {}",
                expected.sha256
            ))
        );
        outcome
    }

    /// Writes a document, never encrypted. Returns its checksum.
    pub(super) fn write_json(&self, file: &str, value: &impl Serialize) -> anyhow::Result<String> {
        let text = serde_json::to_string_pretty(value)? + "\n";
        Archive { keys: &Keys::default(), ..*self }.put(file, text.as_bytes(), false)?;
        Ok(checksum(&serde_json::to_value(value)?))
    }

    /// Reads a document and its checksum. Returns `None` if it does not exist.
    pub(super) fn read_json<T: DeserializeOwned>(
        &self,
        file: &str,
    ) -> anyhow::Result<Option<(T, String)>> {
        let path = self.path(file);
        let mut text = Vec::new();
        let Some(file) = self.store.open(&path, 0)? else { return Ok(None) };
        file.take(JSON_BYTES_MAX)
            .read_to_end(&mut text)
            .with_context(|| format!("cannot read {path}"))?;
        let parse = || {
            let value: serde_json::Value =
                serde_json::from_slice(slotward_config::strip_bom(&text)?)?;
            anyhow::Ok((T::deserialize(&value)?, checksum(&value)))
        };
        Ok(Some(parse().map_err(|error| Corruption(format!("{path} is damaged: {error}")))?))
    }
}

/// The SHA-256 of a document with sorted keys and no white space.
pub(crate) fn checksum(value: &serde_json::Value) -> String {
    let mut value = value.clone();
    value.sort_all_objects();
    hex::encode(Sha256::digest(value.to_string()))
}

/// A reader or writer that counts and hashes the bytes passing through.
pub(super) struct Hashed<T> {
    inner: T,
    name: String,
    bytes: u64,
    digest: Sha256,
}

impl<T> Hashed<T> {
    fn new(inner: T, name: String) -> Hashed<T> {
        Hashed { inner, name, bytes: 0, digest: Sha256::new() }
    }

    fn add(&mut self, bytes: &[u8]) -> usize {
        self.digest.update(bytes);
        self.bytes += bytes.len() as u64;
        bytes.len()
    }

    fn file_digest(&self) -> FileDigest {
        FileDigest {
            name: self.name.clone(),
            bytes: self.bytes,
            sha256: hex::encode(self.digest.clone().finalize()),
        }
    }
}

impl<T: Read> Read for Hashed<T> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        slotward_admin_client::stop::check().map_err(io::Error::other)?;
        let count = self.inner.read(buffer)?;
        Ok(self.add(&buffer[..count]))
    }
}

impl<T: Write> Write for Hashed<T> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = self.inner.write(bytes)?;
        Ok(self.add(&bytes[..count]))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A file being written. Dropping it aborts the upload.
pub(super) enum FileWriter {
    Plain(Box<Hashed<Box<dyn Upload>>>),
    Encrypted(Box<StreamWriter<Hashed<Box<dyn Upload>>>>),
}

impl FileWriter {
    pub(super) fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        match self {
            FileWriter::Plain(file) => file.write_all(bytes),
            FileWriter::Encrypted(file) => file.write_all(bytes),
        }
    }

    pub(super) fn finish(self) -> anyhow::Result<FileDigest> {
        let file = match self {
            FileWriter::Plain(file) => *file,
            FileWriter::Encrypted(file) => file.finish()?,
        };
        let digest = file.file_digest();
        file.inner.finish().with_context(|| format!("cannot write {}", digest.name))?;
        Ok(digest)
    }
}
