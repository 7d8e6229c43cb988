//! The tools that read or write a cluster's data: backup and restore, migration, export and import,
//! rollback files, and the checks and decryption of files.
//!
//! A restore changes its target only after replaying the whole backup and checking its keys.
//!
//! **Invariants:** a running cluster is changed only through RESP commands. A backup's manifest is
//! written after everything it lists is stored. Only `backup/removal.rs` deletes from a store.

pub mod backup;
pub mod check;
pub mod encryption;
pub mod migrate;
mod modules;
pub mod rollback;
pub mod transfer;

/// Set in the environment of a tool's temporary node, which must exit if the tool is killed.
pub const SCRATCH_NODE_VARIABLE: &str = "_SLOTWARD_SCRATCH_NODE";
