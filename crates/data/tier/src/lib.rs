//! The store of offloaded values: an append-only log in the segments of one file.
//!
//! The store has no index. The keyspace keeps a [`Record`] per key, decides what to offload, and
//! encodes the values. The server supplies the [`Device`], and the threads that wait for it. Nothing
//! here survives a restart.
//!
//! **Invariants:** a record can be read for as long as anything refers to it, from its write buffer
//! until the device has accepted that. A read returns what was appended, or does not return.

mod bases;
mod device;
mod format;
mod heat;
#[cfg(any(test, feature = "mock"))]
pub mod mock;
mod patch;
mod plants;
mod prefetch;
mod retained;
mod scan;
mod segment;
mod space;
mod store;
#[cfg(test)]
mod tests;

pub use bases::Bases;
pub use device::{AUTH_TAG_BYTES, Cipher, Device, NONCE_BYTES, PAGE_BYTES};
pub use format::Item;
pub use heat::{HEAT_MAX, Heat};
pub use prefetch::{AsyncRead, Prefetch, ReadRequest};
pub use retained::{Retained, SegmentCopy};
pub use scan::{Selection, Victim};
pub use segment::{Location, Record};
pub use store::{AppendError, Garbage, Geometry, Purpose, Store, Usage};
