//! The AOF: a base, the increments that follow it, and the manifest that lists them.

mod annotation;
mod check;
mod checksum;
mod content;
mod entry;
mod journal;
mod manifest;
mod schedule;
mod tail;

pub use annotation::{AT_PREFIX, timestamp_line};
pub use check::{AofCheckReport, Verdict, check};
pub use checksum::{BadChecksum, Segment, Verifier, is_seal};
pub use content::{CommandFile, has_rdb_magic, is_emptied_base};
pub use entry::write_entry;
pub use journal::{Journal, OpenError};
pub use manifest::{AofPart, BaseFormat, FileNames, Manifest, ManifestError};
pub use schedule::{GrowthLimits, Retry, RewriteBackoff, SyncPolicy};
pub use tail::TailDamage;
