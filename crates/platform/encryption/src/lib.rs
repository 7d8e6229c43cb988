//! Encryption at rest.
//!
//! [`EncryptedDisk`] wraps any [`Disk`](slotward_persistence::Disk), and its callers see plaintext
//! bytes and offsets. A [`KeyStore`] holds the keys, knows which file needs which of them, and
//! converts files to the current key while they are being written. Which files are encrypted is
//! left to nodes and sentinels.
//!
//! Any invalid frame but an unfinished last one is damage, even if it was not fsynced: with
//! `appendfsync no`, a flipped bit would otherwise discard the rest of the AOF. Each GiB has its
//! own derived key, which keeps random nonces safe. Files are converted by copying, because a new
//! snapshot would need memory, miss open files, and replace one that the operator meant to keep.
//!
//! **Invariants:** a key that a known file needs is never dropped. A missing key is an error of its
//! own, never a missing, torn or damaged file. Without a key, files are written unchanged.

mod convert;
mod disk;
mod ephemeral;
mod files;
mod format;
mod keys;
mod open_file;
mod policy;
mod reader;
mod rekey;
mod spool;
mod store;
#[cfg(test)]
mod tests;
mod watch;
mod writer;

pub use disk::EncryptedDisk;
pub use ephemeral::EphemeralCipher;
pub use files::files_in;
pub use keys::{KeyError, KeyId, KeySet, Protection};
pub use policy::Policy;
pub use spool::SpoolFile;
pub use store::{KeyStore, key_store};
