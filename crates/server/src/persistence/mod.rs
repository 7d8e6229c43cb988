//! Persistence: writing and loading snapshots and the AOF.

pub(crate) mod aof;
pub(crate) mod dir_lock;
pub(crate) mod disk_monitor;
pub(crate) mod encryption;
pub(crate) mod load;
pub(crate) mod loading;
pub(crate) mod rollback;
pub(crate) mod saves;
pub(crate) mod snapshot;
mod spill;
