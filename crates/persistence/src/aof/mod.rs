//! The AOF: a base, the increments that follow it, and the manifest that lists them.

mod check;
mod content;
mod entry;
mod journal;
mod manifest;
mod schedule;
#[cfg(test)]
mod tests;

pub use check::{Checked, Verdict, check, cut};
pub use content::{CommandFile, begins_as_rdb};
pub use entry::write_entry;
pub use journal::{Journal, OpenError};
pub use manifest::{BaseFormat, FileNames, Manifest, ManifestError, Part};
pub use schedule::{GrowthLimits, Retries, Retry, SyncPolicy};
