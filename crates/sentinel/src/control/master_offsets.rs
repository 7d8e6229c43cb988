//! The masters' last known offsets, stored next to the revoked epochs. Used only to report data
//! loss after a full restart, so the file is not fsynced.
//!
//! ```text
//! reached  sealed "SWRO": postcard(map of shard to epoch and offset)
//! ```

use std::io;
use std::path::Path;

use slotward_failover::MasterOffsets;

use crate::disk;

const FILE: &str = "reached";
const MAGIC: [u8; 4] = *b"SWRO";

/// Reads the stored offsets. Returns an empty map on error.
pub(super) fn read(dir: &Path) -> MasterOffsets {
    let read = disk::read(dir, FILE)
        .and_then(|bytes| bytes.map_or(Ok(MasterOffsets::new()), |b| decode(&b)));
    read.unwrap_or_else(|error| {
        tracing::warn!("cannot read the masters' last offsets: {error}");
        MasterOffsets::new()
    })
}

/// Replaces the stored offsets.
pub(super) fn write(dir: &Path, offsets: &MasterOffsets) -> io::Result<()> {
    let body = postcard::to_vec(offsets).map_err(io::Error::other)?;
    disk::replace_unsynced(dir, FILE, &disk::seal(MAGIC, &body))
}

fn decode(bytes: &[u8]) -> io::Result<MasterOffsets> {
    postcard::from_bytes(disk::unseal(MAGIC, bytes)?).map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;
    use slotward_topology::ShardId;
    use slotward_types::{Epoch, ReplOffset};

    #[test]
    fn offsets_round_trip_and_corruption_reads_as_empty() {
        let folder = TempDir::new().unwrap();
        let dir = folder.path();
        assert!(read(dir).is_empty());
        let offsets = MasterOffsets::from([(ShardId(1), (Epoch(7), ReplOffset(1 << 40)))]);
        write(dir, &offsets).unwrap();
        assert_eq!(read(dir), offsets);
        std::fs::write(dir.join(FILE), b"torn").unwrap();
        assert!(read(dir).is_empty());
    }
}
