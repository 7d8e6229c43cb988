//! Persistence: writing and loading snapshots and the AOF.

pub mod aof;
pub mod dir_lock;
pub mod disk_monitor;
pub mod encryption;
pub mod load;
pub mod loading;
pub(crate) mod parts;
pub mod rollback;
pub mod saves;
pub(crate) mod snapshot;
pub mod spool;
