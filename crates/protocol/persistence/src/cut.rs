//! Removes data from a log without destroying it. Every repair goes through here.

use std::io::{self, SeekFrom, Write};

use crate::damage::copy_with_holes;
use crate::disk::Disk;

/// Truncates a file and saves the removed tail in another file, whose name is returned.
///
/// What cannot be decrypted is saved as zeros. A second file, whose name ends in
/// `-stored-<position>`, then holds the stored bytes from that position on.
///
/// # Errors
/// On an I/O error. The file is truncated only after the tail has been saved.
pub fn truncate_with_backup(disk: &dyn Disk, name: &str, at: u64) -> io::Result<String> {
    let backup_name = unused_name(disk, &format!("{name}.from-{at}"))?;
    let mut source = disk.open(name)?;
    source.seek(SeekFrom::Start(at))?;
    let has_holes = save(disk, &backup_name, |out| copy_with_holes(&mut *source, out))?;
    if (has_holes || source.torn_at().is_some())
        && let Some((position, stored)) = source.stored_from(at)?
    {
        save(disk, &format!("{backup_name}-stored-{position}"), |out| io::copy(stored, out))?;
    }
    // Both the backup's contents and its name must be durable before the truncation is, or a crash
    // could leave the tail in neither file.
    disk.sync_dir()?;
    let mut file = disk.append(name)?;
    file.truncate(at)?;
    file.sync()?;
    Ok(backup_name)
}

/// Creates and fsyncs a file.
fn save<T>(
    disk: &dyn Disk,
    name: &str,
    write: impl FnOnce(&mut dyn Write) -> io::Result<T>,
) -> io::Result<T> {
    let create = || {
        let mut file = disk.create(name)?;
        let output = write(&mut *file)?;
        file.sync().map(|()| output)
    };
    create().map_err(|error| {
        // Each attempt would leave another part on a disk that is probably full.
        let _absent = disk.remove(name);
        io::Error::new(error.kind(), format!("cannot keep the tail in {name}: {error}"))
    })
}

/// Adds a number to `name` if a file has it already: two crashes can tear a file at one offset.
pub(crate) fn unused_name(disk: &dyn Disk, name: &str) -> io::Result<String> {
    let names = disk.names()?;
    let mut unused = name.to_owned();
    let mut number = 1;
    while names.contains(&unused) {
        number += 1;
        unused = format!("{name}-{number}");
    }
    Ok(unused)
}
