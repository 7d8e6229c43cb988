//! Files that survive crashes: in which order they are written, made durable and named.
//!
//! Knows no path, thread or clock. Works on a [`Disk`], which is a folder: a real one in the server, a
//! [`MemoryDisk`] in tests, which forgets what was not synced, tears writes and fails on request.
//!
//! **Invariants:** a file that others rely on is replaced when its successor is on disk, not before;
//! what a failed `fsync` was about is never taken for durable.

pub mod aof;
mod disk;
mod memory;
mod replace;

pub use disk::{Disk, FileSink, FileSource};
pub use memory::{Fault, MemoryDisk};
pub use replace::Replacement;
