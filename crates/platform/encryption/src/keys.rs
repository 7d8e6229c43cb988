//! Master keys, and the file that lists them.
//!
//! Each line is a 256-bit key in base64, or the word `plaintext`. The first line is used for new
//! files, and all lines for reading.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fmt, fs};

use aws_lc_rs::hkdf::{HKDF_SHA256, Prk, Salt};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use zeroize::Zeroizing;

use crate::format::random;
use crate::policy::Policy;

const KEY_BYTES: usize = 32;
const FILE_BYTES_MAX: usize = 64 << 10;
const PLAINTEXT: &str = "plaintext";

/// A key file cannot be used, or lacks a key. No message quotes the key file's content.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)]
pub enum KeyError {
    #[error("cannot use the encryption key file {path}: {cause}")]
    KeyFile { path: PathBuf, cause: String },
    #[error("{file} is encrypted with key {id}, and encryption-key-file is not set")]
    NoKeyFile { file: PathBuf, id: KeyId },
    #[error("{file} is encrypted with key {id}, which is not in {key_file} (it lists {listed})")]
    Missing { file: PathBuf, id: KeyId, key_file: PathBuf, listed: String },
    #[error(
        "{file} is not encrypted. To encrypt it, add the line `plaintext` to the end of \
         {key_file}, and run `slotward cluster rekey`"
    )]
    Unencrypted { file: PathBuf, key_file: PathBuf },
    #[error(
        "{file} still needs {protection}. Keep that line in the key file, below the first, until \
         `slotward cluster rekey` has finished"
    )]
    InUse { file: PathBuf, protection: Protection },
}

impl From<KeyError> for io::Error {
    /// Never [`io::ErrorKind::NotFound`], which callers take for a data file that does not exist.
    fn from(error: KeyError) -> io::Error {
        io::Error::other(error)
    }
}

/// Identifies a key without revealing it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyId(pub(crate) [u8; 8]);

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", u64::from_be_bytes(self.0))
    }
}

/// How a file is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Protection {
    /// Not encrypted.
    Plaintext,
    /// Encrypted with this key.
    Key(KeyId),
}

impl Protection {
    /// The key's ID, or `plaintext`.
    pub fn id(self) -> String {
        match self {
            Protection::Plaintext => PLAINTEXT.to_owned(),
            Protection::Key(id) => id.to_string(),
        }
    }
}

impl fmt::Display for Protection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Protection::Plaintext => write!(f, "`{PLAINTEXT}`"),
            Protection::Key(id) => write!(f, "key {id}"),
        }
    }
}

/// A key from which the keys of files are derived.
pub(crate) struct MasterKey {
    pub(crate) id: KeyId,
    bytes: Zeroizing<Vec<u8>>,
}

impl MasterKey {
    fn new(bytes: Zeroizing<Vec<u8>>) -> MasterKey {
        let mut derived = [0; 32];
        Salt::new(HKDF_SHA256, &[])
            .extract(&bytes)
            .expand(&[b"slotward key id"], HKDF_SHA256)
            .and_then(|output| output.fill(&mut derived))
            .expect("the output has the length of the hash");
        MasterKey { id: KeyId(*derived.first_chunk().expect("8 of 32 bytes")), bytes }
    }

    pub(crate) fn generate() -> io::Result<MasterKey> {
        let bytes = Zeroizing::new(random::<KEY_BYTES>()?);
        Ok(MasterKey::new(Zeroizing::new(bytes.to_vec())))
    }

    /// The secret of the file with this salt.
    pub(crate) fn file_secret(&self, salt: &[u8]) -> Prk {
        Salt::new(HKDF_SHA256, salt).extract(&self.bytes)
    }
}

/// The content of a key file. The default lists only `plaintext`.
#[derive(Clone)]
pub struct KeySet {
    /// Never empty. `None` stands for `plaintext`.
    lines: Vec<Option<Arc<MasterKey>>>,
    /// The number of last lines that are no longer in the key file, but that files still need.
    retained: usize,
    path: Option<PathBuf>,
}

impl Default for KeySet {
    fn default() -> KeySet {
        KeySet { lines: vec![None], retained: 0, path: None }
    }
}

impl KeySet {
    /// A set of one random key.
    ///
    /// # Errors
    /// If the system has no source of randomness.
    pub fn generate() -> io::Result<KeySet> {
        Ok(KeySet { lines: vec![Some(Arc::new(MasterKey::generate()?))], retained: 0, path: None })
    }

    /// Parses the content of the key file at `path`. Skips empty lines and `#` comments.
    ///
    /// # Errors
    /// If a line is invalid, or there is none.
    pub fn parse(text: &[u8], path: &Path) -> Result<KeySet, KeyError> {
        if text.starts_with(b"\xff\xfe") || text.starts_with(b"\xfe\xff") {
            return Err(unusable(path, "it is UTF-16: save it as UTF-8"));
        }
        let text = text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(text);
        let mut lines = Vec::new();
        for (number, line) in (1..).zip(text.split(|byte| *byte == b'\n')) {
            let line = line.trim_ascii();
            if line.is_empty() || line.starts_with(b"#") {
                continue;
            }
            if line == PLAINTEXT.as_bytes() {
                lines.push(None);
                continue;
            }
            let bytes = Zeroizing::new(STANDARD.decode(line).unwrap_or_default());
            if bytes.len() != KEY_BYTES {
                let cause = format!(
                    "line {number} is neither a 256-bit key in base64 nor the word `{PLAINTEXT}`"
                );
                return Err(unusable(path, cause));
            }
            lines.push(Some(Arc::new(MasterKey::new(bytes))));
        }
        if lines.is_empty() {
            return Err(unusable(path, "it holds no key. `slotward keygen` creates one"));
        }
        Ok(KeySet { lines, retained: 0, path: Some(path.to_owned()) })
    }

    /// Reads a key file, which may be a pipe.
    ///
    /// # Errors
    /// If it cannot be read, or is invalid.
    pub fn load(path: &Path) -> Result<KeySet, KeyError> {
        // A buffer that grew would leave copies of the keys behind.
        let mut text = Zeroizing::new(Vec::with_capacity(FILE_BYTES_MAX + 1));
        File::open(path)
            .and_then(|file| file.take(FILE_BYTES_MAX as u64 + 1).read_to_end(&mut text))
            .map_err(|error| unusable(path, error))?;
        if text.len() > FILE_BYTES_MAX {
            return Err(unusable(path, "it is larger than 64 KiB"));
        }
        KeySet::parse(&text, path)
    }

    /// The keys for a value of `encryption-key-file`, in a process with this data directory.
    ///
    /// # Errors
    /// As for [`KeySet::load`], and if the keys would be stolen together with the data.
    pub fn from_setting(setting: &str, data_dir: &Path) -> Result<KeySet, KeyError> {
        if setting.is_empty() {
            return Ok(KeySet::default());
        }
        let path = data_dir.join(setting);
        if let (Ok(file), Ok(dir)) = (path.canonicalize(), data_dir.canonicalize())
            && file.starts_with(&dir)
        {
            let cause = format!("it must be outside the data directory {}", dir.display());
            return Err(unusable(&path, cause));
        }
        KeySet::load_regular(&path)
    }

    /// Like [`KeySet::load`], but refuses a pipe, which would block the server.
    pub(crate) fn load_regular(path: &Path) -> Result<KeySet, KeyError> {
        if !fs::metadata(path).map_err(|error| unusable(path, error))?.is_file() {
            return Err(unusable(path, "it is not a regular file"));
        }
        KeySet::load(path)
    }

    /// Adds the lines of `old` that are needed and missing here.
    pub(crate) fn retain_from(&mut self, old: &KeySet, is_needed: impl Fn(Protection) -> bool) {
        for (line, protection) in old.lines.iter().zip(old.listed()) {
            if is_needed(protection) && !self.lists(protection) {
                self.lines.push(line.clone());
                self.retained += 1;
            }
        }
    }

    /// The lines that were read from the key file.
    pub(crate) fn without_retained(&self) -> KeySet {
        let lines = self.lines[..self.lines.len() - self.retained].to_vec();
        KeySet { lines, retained: 0, path: self.path.clone() }
    }

    pub(crate) fn path(&self) -> Option<&Path> {
        self.path.as_deref()
    }

    /// Whether these keys allow plaintext.
    pub fn policy(&self) -> Policy {
        Policy::of(self.lines.iter().map(Option::is_none))
    }

    /// Also accepts unencrypted files.
    #[must_use]
    pub fn or_plaintext(mut self) -> KeySet {
        self.lines.push(None);
        self
    }

    /// The content of a key file with these keys.
    pub fn to_text(&self) -> Zeroizing<String> {
        let mut text = Zeroizing::new(String::with_capacity(self.lines.len() * 2 * KEY_BYTES));
        for line in &self.lines {
            match line {
                Some(key) => STANDARD.encode_string(&key.bytes, &mut text),
                None => text.push_str(PLAINTEXT),
            }
            text.push('\n');
        }
        text
    }

    /// How new files are stored.
    pub fn current(&self) -> Protection {
        protection(self.current_key())
    }

    pub(crate) fn current_key(&self) -> Option<&MasterKey> {
        self.lines[0].as_deref()
    }

    pub(crate) fn has_keys(&self) -> bool {
        self.lines.iter().any(Option::is_some)
    }

    /// The lines, in order.
    pub(crate) fn listed(&self) -> impl Iterator<Item = Protection> {
        self.lines.iter().map(|line| protection(line.as_deref()))
    }

    pub(crate) fn lists(&self, wanted: Protection) -> bool {
        self.listed().any(|listed| listed == wanted)
    }

    /// The key that `file` is encrypted with.
    pub(crate) fn key(&self, id: KeyId, file: &Path) -> Result<&MasterKey, KeyError> {
        if let Some(key) = self.lines.iter().flatten().find(|key| key.id == id) {
            return Ok(key);
        }
        let file = file.to_owned();
        let Some(key_file) = self.path.clone() else {
            return Err(KeyError::NoKeyFile { file, id });
        };
        let listed = self.listed().map(Protection::id).collect::<Vec<_>>().join(", ");
        Err(KeyError::Missing { file, id, key_file, listed })
    }

    /// Fails unless the unencrypted `file` may be read.
    pub(crate) fn allow_plaintext(&self, file: &Path) -> Result<(), KeyError> {
        if self.lists(Protection::Plaintext) {
            return Ok(());
        }
        let key_file = self.path.clone().unwrap_or_default();
        Err(KeyError::Unencrypted { file: file.to_owned(), key_file })
    }
}

fn protection(key: Option<&MasterKey>) -> Protection {
    key.map_or(Protection::Plaintext, |key| Protection::Key(key.id))
}

fn unusable(path: &Path, cause: impl fmt::Display) -> KeyError {
    KeyError::KeyFile { path: path.to_owned(), cause: cause.to_string() }
}
