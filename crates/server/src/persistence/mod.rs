//! What reaches the disk and comes back from it: snapshots and the append-only file.

pub(crate) mod aof;
pub(crate) mod load;
pub(crate) mod loading;
pub(crate) mod rollback;
pub(crate) mod saves;
pub(crate) mod snapshot;
