//! The files of the region log.
//!
//! ```text
//! region-log-<port>/<created, ms since 1970>.log    blocks, as frames
//! region-log-<port>/<created, ms since 1970>.idx    each slot's lowest and highest count
//! ```
//!
//! An index only saves reading its segment. Reading a segment stops at the first damaged frame.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fs;
use std::io::{self, BufReader, Write};
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use slotward_config::Settings;
use slotward_encryption::{files_in, key_store};
use slotward_persistence::FileSink;
use slotward_regions::frame::{self, Codec};
use slotward_regions::{Backfill, Block};
use slotward_runtime::clock;
use slotward_types::{Slot, UnixMillis};

const SEGMENT_BYTES_MAX: u64 = 16 << 20;
/// Segments shrink so that a small log has at least this many.
const SEGMENTS_MIN: u64 = 8;
/// Segments removed at a time. New blocks wait meanwhile, and are dropped if that takes long.
const REMOVALS_MAX: usize = 16;

type Index = BTreeMap<Slot, CountRange>;

/// The lowest and highest count of a slot's units in a segment.
#[derive(Clone, Copy, Serialize, Deserialize)]
struct CountRange {
    low: u64,
    high: u64,
}

impl CountRange {
    /// No unit yet. The first count replaces both bounds.
    const EMPTY: CountRange = CountRange { low: u64::MAX, high: 0 };

    fn add(&mut self, count: u64) {
        self.low = count.min(self.low);
        self.high = count.max(self.high);
    }

    fn is_empty(self) -> bool {
        self.low > self.high
    }

    /// Whether the segment may have the unit that follows `count`.
    fn may_continue(self, count: u64) -> bool {
        (self.low.saturating_sub(1)..self.high).contains(&count)
    }
}

/// The state of the files.
#[derive(Debug, Clone, Default)]
pub struct Usage {
    /// The size of all segments.
    pub bytes: u64,
    /// The size at which old segments are removed.
    pub bytes_max: u64,
    /// The size before the last removal.
    trimmed_at: u64,
    /// The creation time of the newest segment.
    pub(super) newest: i64,
    /// The time of the oldest write.
    pub oldest: Option<UnixMillis>,
    /// Why the log cannot be written, if so.
    pub error: Option<String>,
}

impl Usage {
    /// Whether the current limit has displaced writes. `bytes` does not show this: removing a
    /// segment of large values leaves the log well below its limit.
    pub fn is_full(&self) -> bool {
        self.trimmed_at > self.bytes_max
    }
}

fn directory(settings: &Settings) -> PathBuf {
    Path::new(&settings.dir).join(format!("region-log-{}", settings.own_port()))
}

fn path(settings: &Settings, created: i64, extension: &str) -> PathBuf {
    directory(settings).join(format!("{created}.{extension}"))
}

/// The free space in `dir`, or the maximum if it is unknown.
pub fn free_bytes(settings: &Settings) -> u64 {
    rustix::fs::statvfs(&*settings.dir)
        .map_or(u64::MAX, |disk| disk.f_bavail.saturating_mul(disk.f_frsize))
}

/// All segments and indexes.
pub fn files(settings: &Settings) -> io::Result<Vec<PathBuf>> {
    files_in(&directory(settings), is_file_name)
}

/// Whether this is the name of a segment or an index.
pub fn is_file_name(name: &str) -> bool {
    name.ends_with(".log") || name.ends_with(".idx")
}

/// The segments' creation times and sizes, oldest first.
fn list(settings: &Settings) -> VecDeque<(i64, u64)> {
    let segment = |entry: fs::DirEntry| {
        Some((
            entry.file_name().to_str()?.strip_suffix(".log")?.parse().ok()?,
            entry.metadata().ok()?.len(),
        ))
    };
    BTreeMap::from_iter(
        fs::read_dir(directory(settings)).into_iter().flatten().flatten().filter_map(segment),
    )
    .into_iter()
    .collect()
}

/// Passes the units that the backfill needs to `emit`, until that returns `false`.
pub fn search(settings: &Settings, backfill: &mut Backfill, mut emit: impl FnMut(Block) -> bool) {
    /// The damaged segments that have been logged. A stopped slot searches again every 2 s.
    static REPORTED: Mutex<BTreeSet<i64>> = Mutex::new(BTreeSet::new());
    for (created, _) in list(settings) {
        let open =
            |extension| key_store().open(&path(settings, created, extension)).map(BufReader::new);
        let has_next = |index: Index| {
            backfill.counts().any(|(slot, count)| {
                index.get(&slot).is_some_and(|range| range.may_continue(count))
            })
        };
        // A segment without a readable index must be searched.
        if !open("idx").and_then(|mut file| frame::read(&mut file)).map_or(true, has_next) {
            continue;
        }
        // The segment may have been removed since.
        let Ok(mut file) = open("log") else { continue };
        let error = loop {
            match frame::read(&mut file) {
                Ok(block) if !emit(backfill.select(&block)) || backfill.is_done() => return,
                Ok(_) => {}
                Err(error) => break error,
            }
        };
        if error.kind() != io::ErrorKind::UnexpectedEof && REPORTED.lock().insert(created) {
            tracing::warn!(
                "skipping the rest of {}: {error}",
                path(settings, created, "log").display()
            );
        }
    }
}

struct OpenSegment {
    file: Box<dyn FileSink>,
    created: i64,
    bytes: u64,
    /// Indexed by slot.
    counts: Vec<CountRange>,
}

/// The size of the log beyond which a segment is removed.
#[derive(Clone, Copy)]
struct Retention {
    /// The limit for a segment that no copy needs.
    bytes_max: u64,
    /// The limit that the disk sets.
    held_bytes_max: u64,
    first_held: Option<i64>,
}

impl Retention {
    /// The number of oldest segments to remove. The newest always stays.
    fn excess_count(self, segments: &VecDeque<(i64, u64)>) -> usize {
        let mut bytes: u64 = segments.iter().map(|(_, len)| len).sum();
        let is_excess = |(created, len): &&(i64, u64)| {
            let is_held = self.first_held.is_some_and(|first| *created >= first);
            let bytes_max = if is_held { self.held_bytes_max } else { self.bytes_max };
            let is_excess = bytes > bytes_max;
            bytes -= len;
            is_excess
        };
        segments.iter().take(segments.len().saturating_sub(1)).take_while(is_excess).count()
    }
}

/// Appends to the newest segment, and removes the oldest.
#[derive(Default)]
pub(super) struct SegmentWriter {
    open: Option<OpenSegment>,
    /// The limit that `usage` was computed for.
    limit: Option<u64>,
    /// The oldest segment that a copy needs.
    first_held: Option<i64>,
    /// Whether the last trim has left segments to remove.
    has_excess: bool,
    usage: Usage,
}

impl SegmentWriter {
    /// Appends blocks. A block that cannot be written is a gap in the log.
    pub(super) fn write<'b>(
        &mut self,
        settings: &Settings,
        first_held: Option<i64>,
        blocks: impl Iterator<Item = &'b Block>,
    ) -> Usage {
        let limit = Some(settings.region_log_size);
        if self.limit != limit || self.first_held != first_held || self.has_excess {
            self.limit = limit;
            self.first_held = first_held;
            self.trim(settings);
        }
        for block in blocks {
            let error = self
                .append(settings, block)
                .err()
                .map(|error| format!("cannot write the region log: {error}"));
            if let Some(error) = error.as_ref().filter(|_| self.usage.error.is_none()) {
                tracing::warn!("{error}");
            }
            self.usage.error = error;
        }
        self.usage.clone()
    }

    fn append(&mut self, settings: &Settings, block: &Block) -> io::Result<()> {
        let mut segment = self.open.take().map_or_else(|| self.create(settings), Ok)?;
        let bytes = frame::encode(block, Codec::Lz4);
        if let Err(error) = segment.file.write_all(&bytes) {
            if segment.bytes == 0 {
                key_store().remove(&path(settings, segment.created, "log"))?;
            }
            return Err(error);
        }
        for entry in block.entries() {
            segment.counts[entry.slot.index()].add(entry.position.count);
        }
        segment.bytes += bytes.len() as u64;
        self.usage.bytes += bytes.len() as u64;
        if segment.bytes < SEGMENT_BYTES_MAX.min(settings.region_log_size / SEGMENTS_MIN) {
            self.open = Some(segment);
            return Ok(());
        }
        let index: Index =
            Slot::all().zip(segment.counts).filter(|(_, range)| !range.is_empty()).collect();
        let mut file = key_store().create(&path(settings, segment.created, "idx"))?;
        file.write_all(&frame::encode(&index, Codec::Lz4))
    }

    fn create(&mut self, settings: &Settings) -> io::Result<OpenSegment> {
        fs::create_dir_all(directory(settings))?;
        self.trim(settings);
        let created = clock::unix_now().0.max(self.usage.newest.saturating_add(1));
        let file = key_store().create(&path(settings, created, "log"))?;
        self.usage.newest = created;
        self.usage.oldest.get_or_insert(UnixMillis(created));
        Ok(OpenSegment {
            file,
            created,
            bytes: 0,
            counts: vec![CountRange::EMPTY; Slot::COUNT.into()],
        })
    }

    /// Applies `region-log-size` to the segments that no copy needs. The log always leaves as much
    /// disk space free as it uses, so that it cannot displace snapshots or the AOF.
    fn trim(&mut self, settings: &Settings) {
        let mut segments = list(settings);
        self.usage.newest = segments.back().map_or(0, |(created, _)| *created);
        let mut bytes: u64 = segments.iter().map(|(_, bytes)| bytes).sum();
        let held_bytes_max = bytes.midpoint(free_bytes(settings));
        let bytes_max = settings.region_log_size.min(held_bytes_max);
        let retention = Retention { bytes_max, held_bytes_max, first_held: self.first_held };
        let excess = retention.excess_count(&segments);
        let mut has_removed = false;
        for (created, len) in segments.drain(..excess.min(REMOVALS_MAX)) {
            // A segment may have no index.
            let _absent = key_store().remove(&path(settings, created, "idx"));
            has_removed |= key_store().remove(&path(settings, created, "log")).is_ok();
            self.usage.trimmed_at = bytes;
            bytes -= len;
        }
        self.has_excess = has_removed && excess > REMOVALS_MAX;
        let oldest = segments.front().map(|(created, _)| UnixMillis(*created));
        self.usage = Usage { bytes, bytes_max, oldest, ..std::mem::take(&mut self.usage) };
    }

    pub(super) fn remove_all(&mut self, settings: &Settings) {
        *self = SegmentWriter::default();
        for path in files(settings).unwrap_or_default() {
            let _reported_below = key_store().remove(&path);
        }
        if let Err(error) = fs::remove_dir_all(directory(settings))
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!("cannot remove the region log: {error}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segments_that_a_copy_needs_yield_only_to_the_disk() {
        let segments = (1..=10).map(|created| (created, 100)).collect();
        for (why, bytes_max, held_bytes_max, first_held, excess) in [
            ("no copy", 300, 5000, None, 7),
            ("the newest stays", 1, 5000, None, 9),
            ("a long copy", 300, 5000, Some(3), 2),
            ("a copy within the limit", 300, 5000, Some(9), 7),
            ("the disk is full", 300, 500, Some(3), 5),
        ] {
            let retention = Retention { bytes_max, held_bytes_max, first_held };
            assert_eq!(retention.excess_count(&segments), excess, "{why}");
        }
    }
}
