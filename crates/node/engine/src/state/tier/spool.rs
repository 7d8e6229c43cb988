//! A temporary file in the data directory, for the segments that only snapshots still need.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Arc;

use slotward_runtime::file_system::FileSystem;
use slotward_tier::SegmentCopy;

/// The room for one segment.
struct Extent {
    file: Arc<File>,
    position: u64,
}

impl SegmentCopy for Extent {
    fn write_at(&self, bytes: &[u8], offset: u32) -> io::Result<()> {
        self.file.write_all_at(bytes, self.position + u64::from(offset))
    }

    fn read_at(&self, buffer: &mut [u8], offset: u32) -> io::Result<()> {
        let outcome = self.file.read_exact_at(buffer, self.position + u64::from(offset));
        outcome.map_err(|error| io::Error::other(format!("its temporary copy in dir: {error}")))
    }
}

/// Keeps a reference to each extent, so that no worker ever closes the file. All methods block.
#[derive(Default)]
pub struct Spool {
    extents: Vec<Arc<Extent>>,
}

fn is_free(extent: &Arc<Extent>) -> bool {
    Arc::strong_count(extent) == 1
}

impl Spool {
    /// Finds room for a segment, and leaves `spared_bytes` of the disk free.
    ///
    /// # Errors
    /// If the directory has no such room.
    pub fn reserve(
        &mut self,
        dir: &Path,
        segment_bytes: u64,
        spared_bytes: u64,
    ) -> io::Result<Arc<dyn SegmentCopy>> {
        if let Some(extent) = self.extents.iter().find(|extent| is_free(extent)) {
            return Ok(extent.clone());
        }
        let file = match self.extents.first() {
            Some(extent) => extent.file.clone(),
            None => Arc::new(create_unnamed(dir)?),
        };
        let disk = FileSystem::of(&file)?;
        if disk.is_memory {
            return Err(io::Error::other("it is on a tmpfs"));
        }
        if disk.free_bytes < segment_bytes + spared_bytes {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let extent = Arc::new(Extent { file, position: self.extents.len() as u64 * segment_bytes });
        self.extents.push(extent.clone());
        Ok(extent)
    }

    /// Frees the file, if no segment is in it any more.
    pub fn close_if_unused(&mut self) {
        if self.extents.iter().all(is_free) {
            self.extents.clear();
        }
    }
}

fn create_unnamed(dir: &Path) -> io::Result<File> {
    let path = dir.join(format!("temp-tier-{}", slotward_runtime::clock::unix_now().0));
    let file = File::options().read(true).write(true).create_new(true).mode(0o600).open(&path)?;
    fs::remove_file(path)?;
    Ok(file)
}
