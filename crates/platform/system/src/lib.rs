//! Operating system utilities shared by nodes, sentinels and tools.
//!
//! Provides atomic file replacement ([`replace()`], and [`Directory`] for streamed writes), the pid
//! file, the open file limit and connection rejection at that limit, randomness, and the log format
//! and context. Independent of the settings.
//!
//! **Invariant:** after a crash, a replaced file has either its old or its new contents. Only a
//! file that cannot be replaced by renaming, such as a bind mount, is overwritten in place.

mod cgroup;
mod descriptors;
mod directory;
mod keepalive;
mod log;
mod permissions;
mod pid_file;
mod random;
mod replace;
mod seccomp;
mod writeback;

pub use cgroup::cgroup_memory_limit;
pub use descriptors::{
    DescriptorReserve, SpareDescriptor, has_pending_connection, open_files_limit, raise_open_files,
};
pub use directory::Directory;
pub use keepalive::set_keepalive;
pub use log::{LogContext, LogFormat, log_context, log_format, set_log_context, set_log_format};
pub use permissions::{restrict_if_public, restrict_umask};
pub use pid_file::PidFile;
pub use random::{fill_random, random_bytes};
pub use replace::{
    is_same_file, make_private, remove_temp_file, replace, replace_private, resolve_symlinks,
    sync_directory,
};
pub use seccomp::{may_schedule, probe_syscall_filter, set_nice};

/// The page size: 4, 16 or 64 KiB, depending on the kernel build.
pub fn page_bytes() -> u64 {
    rustix::param::page_size() as u64
}
