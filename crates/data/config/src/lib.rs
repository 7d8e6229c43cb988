//! The settings table and the configuration sources.
//!
//! A row of [`SETTINGS`] fully describes a setting: name, aliases, type, default, mutability and
//! documentation. The table drives the typed [`Settings`] struct, the parsers for `redis.conf`, the
//! `redis-server` command line, YAML and the environment, `CONFIG GET|SET`, and the reference page.
//!
//! Later sources win: the defaults, then the file (with what it includes), then the environment
//! (`SLOTWARD_*`), then the command line.
//!
//! This crate does no I/O. The caller supplies files and the environment through [`Sources`].
//!
//! **Invariant:** every [`Config`] has passed all validation, including cross-setting checks. A
//! rejected change leaves it unmodified.

mod client_hosts;
mod command_line;
mod environment;
mod field;
mod file;
mod limit_change;
mod load;
mod memory_plan;
mod options;
mod rewrite;
mod role;
mod row;
mod secrets;
mod sentinel;
mod shared;
mod store;
mod table;
mod text;
mod values;
mod yaml;

pub use client_hosts::ClientHosts;
pub use command_line::{CommandLine, parse_command_line};
pub use field::{BadValue, parse_memory};
pub use file::{quote_word, split_words};
pub use limit_change::{LimitChange, LimitTooLow};
pub use load::{LoadError, ReadFiles, Sources, is_yaml, load};
pub use memory_plan::MemoryPlan;
pub use options::{ChunkBytes, Percentiles, Probability, ShutdownOptions, SlotStats, Tolerance};
pub use rewrite::{
    declared_users, included_masters_changed, included_users, rewrite, rewrite_all, rewrite_only,
    strip_for_redis, was_rewritten_with_secrets,
};
pub use role::Role;
pub use row::{Effect, Kind, Mutability, Setting};
pub use secrets::{REDACTED, is_secret, parse_secret_file};
pub use sentinel::{Monitor, SentinelLines};
pub use shared::SharedSettings;
pub use store::{Config, SetError, closest_name, find};
pub use table::{SETTINGS, Settings};
pub use text::{Utf16Error, bytes_of, normalize_text, strip_bom, text_of};
pub use values::{
    BufferLimit, BufferLimits, BytesOrPercent, CpuList, Endpoint, KeyspaceEvents, Lines, OomScores,
    SavePoint, SentinelAddress,
};
