//! The size and kind of a file system.

use std::fs::File;
use std::io;

/// `TMPFS_MAGIC` and `RAMFS_MAGIC` in `linux/magic.h`.
const IN_MEMORY: [u32; 2] = [0x0102_1994, 0x8584_58f6];

/// A file system. If it reports no size, both sizes are `u64::MAX`.
#[derive(Debug, Clone, Copy)]
pub struct FileSystem {
    /// Its size.
    pub total_bytes: u64,
    /// The space that an unprivileged process can still use.
    pub free_bytes: u64,
    /// Whether its files take memory.
    pub is_memory: bool,
}

impl FileSystem {
    /// The file system of an open file or directory. Blocks.
    ///
    /// # Errors
    /// Any I/O error.
    pub fn of(file: &File) -> io::Result<FileSystem> {
        let stat = rustix::fs::fstatfs(file)?;
        let bytes = |blocks: u64| match stat.f_blocks {
            0 => u64::MAX,
            _ => blocks.saturating_mul(stat.f_frsize as u64),
        };
        Ok(FileSystem {
            total_bytes: bytes(stat.f_blocks),
            free_bytes: bytes(stat.f_bavail),
            is_memory: IN_MEMORY.contains(&(stat.f_type as u32)),
        })
    }
}
