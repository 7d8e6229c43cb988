//! RDB decoding errors.

use std::io;

use crate::wire::unsupported_type_name;

/// An error while reading an RDB stream or `DUMP` payload.
#[derive(Debug, thiserror::Error)]
pub enum RdbError {
    /// The stream lacks the Redis or Valkey magic bytes.
    #[error("not an RDB stream: it does not begin with REDIS and a version")]
    BadMagic,
    /// The version is outside the supported range.
    #[error("unknown RDB version {0}")]
    BadVersion(u32),
    /// The stream is truncated.
    #[error("the RDB stream is truncated")]
    Truncated,
    /// The checksum at the end does not match.
    #[error("RDB CRC error: the checksum does not match")]
    BadChecksum,
    /// The bytes are invalid in every version of the format.
    #[error("the RDB stream is damaged: {0}")]
    Corrupt(&'static str),
    /// A function payload contains other data.
    #[error("the payload contains data other than functions")]
    NotAFunction,
    /// A compressed string does not decompress to its declared length.
    #[error("the RDB stream is damaged: invalid compressed string")]
    BadCompression,
    /// A string above the limit.
    #[error("the RDB stream holds a string of {0} bytes, above the limit")]
    StringTooLong(u64),
    /// The compressed strings exceed the limit on their total size.
    #[error("the decompressed data are too large")]
    DecompressedTooLarge,
    /// A feature that this server does not support.
    #[error("the RDB stream holds {0}, which this server does not support")]
    Unsupported(&'static str),
    /// The whole stream is compressed, as in Valkey 9.2 and later (`rdbcompression lz4|zstd`).
    #[error(
        "whole-stream compression is not supported: save it on the source server with `rdbcompression yes`"
    )]
    StreamCompression,
    /// A key whose value only a module can read.
    #[error(
        "the key {key:?} holds a value of the module type {module}, which this server does not support without its module"
    )]
    ModuleValue {
        /// The key.
        key: String,
        /// The name of the type.
        module: String,
    },
    /// A value that its module has failed to load.
    #[error("the key {key:?} holds an invalid value of the module type {module}: {reason}")]
    ModuleRejected {
        /// The key.
        key: Box<str>,
        /// The name of the type.
        module: Box<str>,
        /// Names the module.
        reason: Box<str>,
    },
    /// Auxiliary data that only a module can read.
    #[error("found data of the module type {0}, which this server does not support")]
    ModuleData(String),
    /// A key with an unknown value type.
    #[error("the key {key:?} holds a value of unknown type {kind}{}", name.map(|name| format!(" ({name})")).unwrap_or_default())]
    UnknownKind {
        /// The key.
        key: String,
        /// The type byte.
        kind: u8,
        /// The type's name in newer servers.
        name: Option<&'static str>,
    },
    /// A value that exceeds a size limit.
    #[error("the key {key:?} holds {what}")]
    ValueTooLarge {
        /// The key.
        key: String,
        /// The type and the limit.
        what: &'static str,
    },
    /// An unknown opcode.
    #[error("unknown RDB opcode {0}")]
    UnknownOpcode(u8),
    /// A parse error in a stream of an unknown version.
    #[error("cannot parse unknown RDB version {version}: {error}")]
    InUnknownVersion {
        /// The version.
        version: u32,
        /// The underlying error.
        error: Box<RdbError>,
    },
    /// Reading failed.
    #[error("reading the RDB stream failed: {0}")]
    Io(#[from] io::Error),
}

/// Maximum number of key bytes shown in a message.
const KEY_DISPLAY_BYTES_MAX: usize = 100;

/// Formats a key for an error message.
pub(crate) fn display_key(key: &[u8]) -> String {
    String::from_utf8_lossy(&key[..key.len().min(KEY_DISPLAY_BYTES_MAX)]).into_owned()
}

impl RdbError {
    pub(crate) fn unknown_kind(key: &[u8], version: u32, kind: u8) -> RdbError {
        RdbError::UnknownKind {
            key: display_key(key),
            kind,
            name: unsupported_type_name(version, kind),
        }
    }

    /// Attaches the key to an error about its value.
    pub(crate) fn with_key(self, key: &[u8]) -> RdbError {
        match self {
            RdbError::ModuleValue { module, .. } => {
                RdbError::ModuleValue { key: display_key(key), module }
            }
            RdbError::ModuleRejected { module, reason, .. } => {
                RdbError::ModuleRejected { key: display_key(key).into(), module, reason }
            }
            RdbError::Corrupt(what) if what == slotward_sketch::TOO_LARGE.0 => {
                RdbError::ValueTooLarge { key: display_key(key), what }
            }
            other => other,
        }
    }

    /// Whether the data is corrupt, as opposed to unsupported.
    pub fn is_corruption(&self) -> bool {
        match self {
            RdbError::Truncated
            | RdbError::BadChecksum
            | RdbError::Corrupt(_)
            | RdbError::NotAFunction
            | RdbError::BadCompression => true,
            RdbError::BadMagic
            | RdbError::BadVersion(_)
            | RdbError::StringTooLong(_)
            | RdbError::DecompressedTooLarge
            | RdbError::Unsupported(_)
            | RdbError::StreamCompression
            | RdbError::ModuleValue { .. }
            | RdbError::ModuleRejected { .. }
            | RdbError::ModuleData(_)
            | RdbError::ValueTooLarge { .. }
            | RdbError::UnknownKind { .. }
            | RdbError::UnknownOpcode(_)
            | RdbError::InUnknownVersion { .. }
            | RdbError::Io(_) => false,
        }
    }

    /// Whether a retry would fail again. Truncation and I/O errors may be transient.
    pub fn is_permanent(&self) -> bool {
        !matches!(self, RdbError::Truncated | RdbError::Io(_))
    }
}
