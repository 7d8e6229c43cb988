//! The documents that describe a backup. docs/operate/backup.md lists its files.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::ensure;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use slotward_topology::SlotRanges;
use slotward_types::Slot;

use super::archive::{Archive, Corruption, FileDigest};
use super::losses::Loss;
use super::origin::Origin;
use super::ownership::Claim;
use super::state::Kind;

/// Versions 0.1 and 0.2 wrote format 1, which lacks the fields that have a default.
pub(super) const FORMAT: u32 = 2;
/// The format of an increment that adds shards, which versions before 0.5 cannot read.
pub(super) const FORMAT_WITH_NEW_SHARDS: u32 = 3;
pub(super) const MANIFEST: &str = "manifest.json";
pub(super) const HEAD: &str = "head.json";

/// Describes a point-in-time backup of a whole cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Manifest {
    pub(super) format: u32,
    /// The Slotward version that took the backup.
    pub(super) slotward: String,
    /// The version reported by the nodes.
    pub(super) server: String,
    /// The deployment. Missing before version 0.6.
    #[serde(default)]
    pub(super) origin: Option<Origin>,
    /// Time of the cut, by the backup client's clock.
    pub(super) at: Timestamp,
    /// Duration of the write pause.
    pub(super) held_ms: u64,
    /// Whether cluster mode was enabled.
    pub(super) is_cluster: bool,
    /// The shards, in the order of their slots.
    pub(super) shards: Vec<ShardCopy>,
    /// The functions, in format 1.
    #[serde(default, skip_serializing)]
    pub(super) functions: Option<FileDigest>,
    /// The cluster's non-key state, as far as it could be read.
    #[serde(default)]
    pub(super) state: BTreeMap<Kind, FileDigest>,
    /// Whether there is a [`Head`].
    #[serde(default)]
    pub(super) is_followed: bool,
    #[serde(skip)]
    pub(super) checksum: String,
}

/// One shard at the cut.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ShardCopy {
    /// Inclusive slot ranges.
    pub(super) slots: Vec<(u16, u16)>,
    /// Slots that it imports key by key. Unknown in format 1.
    #[serde(default = "SlotRanges::full")]
    pub(super) importing: SlotRanges,
    /// The master's address.
    pub(super) master: String,
    /// The node the data was copied from.
    pub(super) source: String,
    /// The replication ID.
    pub(super) history: String,
    /// The base snapshot.
    pub(super) base: FileDigest,
    /// The snapshot's replication offset.
    pub(super) base_offset: u64,
    /// The database selected at `base_offset`, unless the log selects one next.
    pub(super) database: Option<u16>,
    /// The log from the snapshot to the cut, if any.
    pub(super) log: Option<FileDigest>,
    /// The replication offset at the cut.
    pub(super) offset: u64,
    /// The master's clock at the cut, in milliseconds.
    pub(super) clock_ms: i64,
}

/// The changes since the base backup or the previous increment.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Increment {
    pub(super) format: u32,
    /// Unix time in seconds. In each shard, the increment ends where this second begins.
    pub(super) until: i64,
    /// Shards that are new in this increment, copied while they had no slots.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) new_shards: Vec<ShardCopy>,
    /// The shards of the manifest, then the new ones of each increment so far.
    pub(super) shards: Vec<LogSegment>,
    /// The functions at its end, if they have changed, in format 1.
    #[serde(default, skip_serializing)]
    pub(super) functions: Option<FileDigest>,
    /// Changes to non-key state, in order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) changes: Vec<Change>,
    /// The checksum of the previous increment, or of the manifest.
    #[serde(default)]
    pub(super) previous: String,
}

/// New functions, indexes, users or settings.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Change {
    /// The second in which they were first seen.
    pub(super) second: i64,
    pub(super) kind: Kind,
    pub(super) file: FileDigest,
}

/// Points to the last increment. Without it, a truncated chain would look complete.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Head {
    pub(super) number: u32,
    pub(super) checksum: String,
    /// When the next increment is due; `None` after the last.
    pub(super) next_at: Option<i64>,
}

/// A segment of a shard's replication log.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LogSegment {
    /// Start offset.
    pub(super) from: u64,
    /// End offset.
    pub(super) to: u64,
    /// The log file, if any.
    pub(super) log: Option<FileDigest>,
    /// The second in which it begins.
    #[serde(default)]
    pub(super) second: i64,
    /// Changes of the shard's slots.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) claims: Vec<Claim>,
    /// Mass deletions in this segment.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) losses: Vec<Loss>,
}

/// The name of an increment's manifest.
pub(super) fn increment_name(number: u32) -> String {
    format!("{number:06}.json")
}

/// Returns a shard's file name in an increment or in the base backup. Shards are numbered from 1.
pub(super) fn shard_file(number: Option<u32>, index: usize, kind: &str) -> String {
    let number = number.map(|number| format!("{number:06}-")).unwrap_or_default();
    format!("{number}shard-{}.{kind}", index + 1)
}

/// Rejects file names that could point outside the manifest's directory.
fn check_file(digest: &FileDigest) -> anyhow::Result<()> {
    let is_plain = !digest.name.contains(['/', '\\']) && !digest.name.starts_with('.');
    ensure!(is_plain && !digest.name.is_empty(), "'{}' is not a valid file name", digest.name);
    Ok(())
}

impl ShardCopy {
    fn files(&self) -> impl Iterator<Item = &FileDigest> {
        std::iter::once(&self.base).chain(&self.log)
    }
}

impl Manifest {
    /// Reads the manifest in this directory, if there is one.
    pub(super) fn read(archive: Archive<'_>) -> anyhow::Result<Option<Manifest>> {
        let Some((manifest, checksum)) = archive.read_json::<Manifest>(MANIFEST)? else {
            return Ok(None);
        };
        manifest.check().map_err(|error| {
            Corruption(format!("{} cannot be used: {error}", archive.path(MANIFEST)))
        })?;
        Ok(Some(Manifest { checksum, ..manifest }))
    }

    fn check(&self) -> anyhow::Result<()> {
        ensure!(
            (1..=FORMAT).contains(&self.format),
            "its format is {}, and this version reads up to {FORMAT}",
            self.format
        );
        let mut owned = BTreeSet::new();
        for shard in &self.shards {
            for (first, last) in &shard.slots {
                ensure!(
                    first <= last && *last < Slot::COUNT,
                    "{first}-{last} is not a valid slot range"
                );
                ensure!(
                    (*first..=*last).all(|slot| owned.insert(slot)),
                    "slots are assigned twice"
                );
            }
            ensure!(shard.base_offset <= shard.offset, "a shard ends before it begins");
        }
        ensure!(owned.len() == usize::from(Slot::COUNT), "slots are missing");
        self.files().try_for_each(check_file)
    }

    /// All referenced files.
    pub(super) fn files(&self) -> impl Iterator<Item = &FileDigest> {
        self.shards
            .iter()
            .flat_map(ShardCopy::files)
            .chain(&self.functions)
            .chain(self.state.values())
    }

    /// The earliest second available for point-in-time restore.
    pub(super) fn first_second(&self) -> i64 {
        let clocks = self.shards.iter().map(|shard| shard.clock_ms);
        clocks.max().unwrap_or_default().div_euclid(1000) + 1
    }
}

impl Increment {
    /// All referenced files.
    pub(super) fn files(&self) -> impl Iterator<Item = &FileDigest> {
        self.shards
            .iter()
            .filter_map(|shard| shard.log.as_ref())
            .chain(self.new_shards.iter().flat_map(ShardCopy::files))
            .chain(&self.functions)
            .chain(self.changes.iter().map(|change| &change.file))
    }

    /// Checks that this increment continues shards that end at these offsets.
    pub(super) fn check(&self, ends: &[u64]) -> anyhow::Result<()> {
        ensure!(
            (1..=FORMAT_WITH_NEW_SHARDS).contains(&self.format),
            "its format is {}, and this version reads up to {FORMAT_WITH_NEW_SHARDS}",
            self.format
        );
        ensure!(
            self.shards.len() == ends.len() + self.new_shards.len(),
            "it belongs to another cluster"
        );
        ensure!(
            self.new_shards.iter().all(|shard| shard.slots.is_empty()),
            "a new shard has slots"
        );
        let ends = ends.iter().chain(self.new_shards.iter().map(|shard| &shard.offset));
        for (shard, end) in self.shards.iter().zip(ends) {
            ensure!(
                shard.from == *end && shard.from <= shard.to,
                "it does not start where its predecessor ends"
            );
        }
        self.files().try_for_each(check_file)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn digest(name: &str) -> FileDigest {
        FileDigest { name: name.to_owned(), bytes: 1, sha256: String::new() }
    }

    fn manifest() -> Manifest {
        let shard = |first, last| ShardCopy {
            slots: vec![(first, last)],
            importing: SlotRanges::new(),
            master: String::new(),
            source: String::new(),
            history: String::new(),
            base: digest("shard.rdb"),
            base_offset: 5,
            database: None,
            log: None,
            offset: 9,
            clock_ms: 7100,
        };
        Manifest {
            format: FORMAT,
            shards: vec![shard(0, 99), shard(100, 16383)],
            ..Manifest::default()
        }
    }

    #[test]
    fn invalid_manifests_are_rejected() {
        assert!(manifest().check().is_ok());
        assert_eq!(manifest().first_second(), 8);
        let bad: &[fn(&mut Manifest)] = &[
            |m| m.format = FORMAT + 1,
            |m| m.shards[0].slots[0].1 = 98,
            |m| m.shards[0].slots[0].1 = 100,
            |m| m.shards[1].slots[0].1 = 16384,
            |m| m.shards[0].offset = 4,
            |m| m.shards[0].base.name = "../x".to_owned(),
        ];
        for (index, spoil) in bad.iter().enumerate() {
            let mut manifest = manifest();
            spoil(&mut manifest);
            assert!(manifest.check().is_err(), "{index}");
        }
    }

    #[test]
    fn increments_must_be_contiguous() {
        let segment = |from, to| LogSegment { from, to, ..LogSegment::default() };
        let next = |from| Increment {
            format: FORMAT,
            shards: vec![segment(9, 20), segment(from, 12)],
            ..Increment::default()
        };
        assert!(next(9).check(&[9, 9]).is_ok());
        assert!(next(10).check(&[9, 9]).is_err(), "a gap");
        assert!(next(9).check(&[9]).is_err(), "another number of shards");
    }
}
