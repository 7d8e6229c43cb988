//! Crash-safe files: the ordering of writes, fsyncs and renames.
//!
//! Uses no paths, threads or clocks. All I/O goes through a [`Disk`]: a real directory in the
//! server, or a [`MemoryDisk`] in tests, which drops unsynced data, tears writes and injects
//! faults.
//!
//! A repair saves the bytes that it cuts off.
//!
//! **Invariants:** a file is replaced only once its replacement is durable; data covered by a
//! failed `fsync` is never considered durable.

pub mod aof;
mod cut;
mod damage;
mod disk;
mod memory;
mod replace;

pub use cut::truncate_with_backup;
pub use damage::{DamagedRange, copy_with_holes};
pub use disk::{Disk, FileSink, FileSource};
pub use memory::{Fault, MemoryDisk};
pub use replace::Replacement;
