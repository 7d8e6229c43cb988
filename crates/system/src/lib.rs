//! What nodes, sentinels and tools ask of the operating system alike.
//!
//! Owns the one way in which a file is replaced ([`replace`], and [`Folder`] for what is written bit by bit), the pid
//! file, the limit of open files, randomness, what each line of the log has in common, and what
//! becomes of connections when that limit is reached. Knows no setting.
//!
//! **Invariant:** a file that was replaced is the old one or the new one after a crash. Only a file that nothing can take
//! the place of, since it is mounted by itself, is written over.

mod descriptors;
mod folder;
mod keepalive;
mod log;
mod pid_file;
mod random;
mod replace;

pub use descriptors::{SpareDescriptor, raise_open_files};
pub use folder::Folder;
pub use keepalive::set_keepalive;
pub use log::{LogContext, LogFormat, log_context, log_format, set_log_context, set_log_format};
pub use pid_file::PidFile;
pub use random::{fill_random, random_bytes};
pub use replace::{
    follow, is_at, make_private, remove_remains, replace, replace_private, sync_folder,
};

/// Bytes of a page of memory: 4, 16 or 64 KiB, as the kernel was built.
pub fn page_bytes() -> u64 {
    rustix::param::page_size() as u64
}
