//! The commands that save the data, and those that the tools send about files.

pub mod aof;
pub mod backup;
pub(crate) mod files;
pub(crate) mod saves;
