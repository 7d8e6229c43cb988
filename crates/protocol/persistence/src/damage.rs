//! Parts of a file that a [`Disk`](crate::Disk) knows to be damaged.

use std::io::{self, Read, SeekFrom, Write};

use crate::disk::FileSource;

/// The error of a read that reaches damaged bytes. The rest of the file may be intact.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the bytes from {start} to {end} are damaged: they fail authentication")]
pub struct DamagedRange {
    /// The offset of the first byte that could not be read.
    pub start: u64,
    /// The offset at which reading can continue.
    pub end: u64,
}

impl DamagedRange {
    /// The range that caused this error, if any.
    pub fn of(error: &io::Error) -> Option<DamagedRange> {
        error.get_ref()?.downcast_ref().copied()
    }
}

impl From<DamagedRange> for io::Error {
    fn from(range: DamagedRange) -> io::Error {
        io::Error::new(io::ErrorKind::InvalidData, range)
    }
}

/// Copies the rest of a file, with zeros in place of damaged ranges. Only for data with checksums
/// of its own, or that is not loaded again. Returns whether there were any.
///
/// # Errors
/// Any other I/O error.
pub fn copy_with_holes(source: &mut dyn FileSource, out: &mut dyn Write) -> io::Result<bool> {
    let mut has_holes = false;
    while let Err(error) = io::copy(source, out) {
        let range = DamagedRange::of(&error).ok_or(error)?;
        io::copy(&mut io::repeat(0).take(range.end - range.start), out)?;
        source.seek(SeekFrom::Start(range.end))?;
        has_holes = true;
    }
    Ok(has_holes)
}
