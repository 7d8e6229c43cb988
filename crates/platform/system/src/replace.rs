//! Atomic file replacement.
//!
//! The new content is written to a temporary file, fsynced, and renamed over the original:
//!
//! ```text
//! users.acl      the file; a symbolic link is followed to its target
//! .users.acl.tmp the replacement; locked by its writer, to distinguish it from a crash leftover
//! ```

use std::fs::{self, File, Metadata, Permissions, TryLockError};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::Errno;

/// Retry count and delay while another process is replacing the same file.
const ATTEMPTS_MAX: u32 = 1000;
const RETRY_DELAY: Duration = Duration::from_millis(1);
/// Maximum symbolic link depth, as on Linux.
const LINKS_MAX: usize = 40;
/// Owner-only mode, used until the replaced file's permissions are copied.
pub(crate) const PRIVATE_MODE: u32 = 0o600;
/// The default mode, before the umask is applied.
pub(crate) const DEFAULT_MODE: u32 = 0o666;

/// Atomically replaces or creates a file, preserving permissions and owner. The new content is
/// durable on return; an earlier crash leaves the old content.
///
/// A bind-mounted file, or one in an unwritable directory, is overwritten in place. Only then can a
/// machine crash leave partial content.
///
/// # Errors
/// On an I/O or permission error. The old content is preserved.
pub fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    replace_or_create(path, bytes, DEFAULT_MODE)
}

/// Like [`replace`], for secrets: only the owner can read the file.
///
/// # Errors
/// As for [`replace`].
pub fn replace_private(path: &Path, bytes: &[u8]) -> io::Result<()> {
    make_private(path);
    replace_or_create(path, bytes, PRIVATE_MODE)
}

/// Removes group and other permissions from a file, or from all files in a directory.
///
/// A file that another user owns or that is mounted read-only stays as it is.
pub fn make_private(path: &Path) {
    let Ok(file) = fs::metadata(path) else { return };
    if file.is_dir() {
        let entries = fs::read_dir(path).into_iter().flatten().flatten().map(|entry| entry.path());
        entries.filter(|path| path.is_file()).for_each(|path| make_private(&path));
    } else if file.is_file()
        && file.mode() & 0o077 != 0
        && file.uid() == rustix::process::geteuid().as_raw()
    {
        let _read_only = fs::set_permissions(path, Permissions::from_mode(file.mode() & 0o700));
    }
}

fn replace_or_create(path: &Path, bytes: &[u8], new_mode: u32) -> io::Result<()> {
    let path = resolve_symlinks(path)?;
    match replace_by_rename(&path, bytes, new_mode) {
        Err(error) if is_directory_error(&error) && path.exists() => {
            overwrite(&path, &mut &bytes[..], bytes.len() as u64)
        }
        done => done,
    }
}

/// Removes the temporary file left by a crash during a replacement.
///
/// # Errors
/// When it cannot be removed.
pub fn remove_temp_file(path: &Path) -> io::Result<()> {
    remove_if_stale(&temp_path(&resolve_symlinks(path)?))
}

/// Resolves symbolic links to a file that may not exist yet, so that replacing it preserves the
/// links.
///
/// # Errors
/// On a symbolic link loop.
pub fn resolve_symlinks(path: &Path) -> io::Result<PathBuf> {
    let mut path = path.to_owned();
    for _ in 0..LINKS_MAX {
        match fs::read_link(&path) {
            Ok(target) => path = directory_of(&path).join(target),
            // Not a link, or missing.
            Err(_) => return Ok(path),
        }
    }
    Err(io::Error::other(format!("{}: too many levels of symbolic links", path.display())))
}

/// Whether `path` still refers to the open file, which may have been renamed or removed.
pub fn is_same_file(file: &File, path: &Path) -> bool {
    let file_id = |found: io::Result<Metadata>| found.ok().map(|file| (file.dev(), file.ino()));
    let open = file_id(file.metadata());
    open.is_some() && open == file_id(fs::metadata(path))
}

/// Renames a complete, durable file over another, copying its permissions and owner.
pub(crate) fn rename_over(from: &Path, to: &Path) -> io::Result<()> {
    if let Ok(old) = fs::metadata(to) {
        copy_owner_and_mode(from, &old)?;
    }
    match fs::rename(from, to) {
        // A bind-mounted file cannot be renamed over.
        Err(error) if error.kind() == ErrorKind::ResourceBusy => {
            let mut source = File::open(from)?;
            let length = source.metadata()?.len();
            overwrite(to, &mut source, length)?;
            fs::remove_file(from)
        }
        renamed => renamed,
    }
}

fn replace_by_rename(path: &Path, bytes: &[u8], new_mode: u32) -> io::Result<()> {
    let temporary = temp_path(path);
    // Keep it open until the end: its lock marks it as in use.
    let mut file = create_locked(&temporary, if path.exists() { PRIVATE_MODE } else { new_mode })?;
    let replaced = file
        .write_all(bytes)
        .and_then(|()| file.sync_all())
        .and_then(|()| rename_over(&temporary, path));
    if let Err(error) = replaced {
        // A leftover is removed by the next replacement.
        let _remains = fs::remove_file(&temporary);
        return Err(error);
    }
    sync_directory(directory_of(path))
}

/// Fsyncs a directory, making file creations and removals durable.
///
/// # Errors
/// When the disk fails.
pub fn sync_directory(directory: &Path) -> io::Result<()> {
    let is_cwd = directory.as_os_str().is_empty();
    File::open(if is_cwd { Path::new(".") } else { directory })?.sync_all()
}

pub(crate) fn directory_of(path: &Path) -> &Path {
    path.parent().filter(|directory| !directory.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

fn temp_path(path: &Path) -> PathBuf {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    directory_of(path).join(format!(".{name}.tmp"))
}

/// Exclusively creates and locks the temporary file.
fn create_locked(temporary: &Path, mode: u32) -> io::Result<File> {
    for _ in 0..ATTEMPTS_MAX {
        match File::options().write(true).create_new(true).mode(mode).open(temporary) {
            // Another process may have removed it as stale before we locked it.
            Ok(file) if try_lock_file(&file) && is_same_file(&file, temporary) => return Ok(file),
            Ok(_) => {}
            Err(error) if error.kind() == ErrorKind::AlreadyExists => remove_if_stale(temporary)?,
            Err(error) => return Err(error),
        }
        std::thread::sleep(RETRY_DELAY);
    }
    Err(io::Error::new(ErrorKind::TimedOut, "another process is replacing the file"))
}

/// Removes a temporary file unless a writer has locked it.
fn remove_if_stale(temporary: &Path) -> io::Result<()> {
    let no_follow = rustix::fs::OFlags::NOFOLLOW.bits().cast_signed();
    // Hold the lock until it is removed. Otherwise a process that just created it could lock and
    // use it.
    let _locked = match File::options().write(true).custom_flags(no_follow).open(temporary) {
        Ok(file) if !try_lock_file(&file) || !is_same_file(&file, temporary) => return Ok(()),
        Ok(file) => Some(file),
        // It was just renamed. Any new file at this path belongs to another writer.
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        // It belongs to another user or is a link. Either way it must be removed.
        Err(_) => None,
    };
    match fs::remove_file(temporary) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Tries to lock a file. Succeeds if the file system does not support locks.
fn try_lock_file(file: &File) -> bool {
    !matches!(file.try_lock(), Err(TryLockError::WouldBlock))
}

/// Whether the error means that the directory does not allow the replacement.
fn is_directory_error(error: &io::Error) -> bool {
    use ErrorKind::{InvalidFilename, PermissionDenied, ReadOnlyFilesystem};
    matches!(error.kind(), PermissionDenied | ReadOnlyFilesystem | InvalidFilename)
}

/// Gives a file the permissions and the owner of another one.
fn copy_owner_and_mode(path: &Path, old: &Metadata) -> io::Result<()> {
    let new = fs::metadata(path)?;
    if (new.uid(), new.gid()) != (old.uid(), old.gid()) && crate::seccomp::may_chown() {
        // Only root can change the owner. Other users can preserve the group if they are members.
        let _not_permitted = chown(path, Some(old.uid()), Some(old.gid()))
            .or_else(|_| chown(path, None, Some(old.gid())));
    }
    let mode = old.mode() & 0o7777;
    if new.mode() & 0o7777 != mode {
        fs::set_permissions(path, Permissions::from_mode(mode))?;
    }
    Ok(())
}

/// Overwrites a file in place. Preallocates, so that a full disk is detected before data is lost.
fn overwrite(path: &Path, source: &mut dyn Read, length: u64) -> io::Result<()> {
    let mut file = File::options().write(true).open(path)?;
    if length > 0
        && let Err(error @ (Errno::NOSPC | Errno::DQUOT | Errno::FBIG)) =
            fallocate(&file, FallocateFlags::KEEP_SIZE, 0, length)
    {
        return Err(error.into());
    }
    io::copy(source, &mut file)?;
    file.set_len(length)?;
    file.sync_all()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    struct Directory(tempfile::TempDir);

    impl Directory {
        fn new() -> Directory {
            let dir = tempfile::tempdir().unwrap();
            Directory(dir)
        }

        fn names(&self) -> Vec<String> {
            let names = fs::read_dir(self.0.path()).unwrap();
            let mut names: Vec<String> =
                names.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
            names.sort();
            names
        }
    }

    #[test]
    fn preserves_permissions_and_symlinks() {
        let directory = Directory::new();
        let (file, link) = (directory.0.path().join("kept"), directory.0.path().join("link"));
        fs::create_dir(directory.0.path().join("below")).unwrap();
        symlink("below/../link2", &link).unwrap();
        symlink("kept", directory.0.path().join("link2")).unwrap();
        replace(&link, b"first").unwrap();
        assert_eq!(fs::read(&file).unwrap(), b"first", "a link may be there before its file");
        for mode in [0o600, 0o640, 0o666, 0o444] {
            fs::set_permissions(&file, Permissions::from_mode(mode)).unwrap();
            replace(&link, b"next").unwrap();
            assert_eq!(fs::metadata(&file).unwrap().mode() & 0o7777, mode);
        }
        assert_eq!(fs::read(&link).unwrap(), b"next");
        assert_eq!(directory.names(), ["below", "kept", "link", "link2"]);
        symlink("round", directory.0.path().join("round")).unwrap();
        assert!(
            replace(&directory.0.path().join("round"), b"")
                .unwrap_err()
                .to_string()
                .contains("links")
        );
    }

    #[test]
    fn only_stale_temp_files_are_removed() {
        let directory = Directory::new();
        let (file, temporary) =
            (directory.0.path().join("kept"), directory.0.path().join(".kept.tmp"));
        fs::write(&temporary, b"half of it, and longer than what comes").unwrap();
        replace(&file, b"whole").unwrap();
        assert_eq!(
            (fs::read(&file).unwrap(), directory.names()),
            (b"whole".to_vec(), vec!["kept".to_owned()])
        );
        let other = create_locked(&temporary, PRIVATE_MODE).unwrap();
        remove_temp_file(&file).unwrap();
        assert!(temporary.exists(), "it is still being written");
        drop(other);
        remove_temp_file(&file).unwrap();
        assert_eq!(directory.names(), ["kept"]);
    }

    #[test]
    fn concurrent_replacements_leave_one_version() {
        let directory = Directory::new();
        let file = directory.0.path().join("kept");
        std::thread::scope(|scope| {
            for byte in b'a'..b'i' {
                let file = &file;
                scope.spawn(move || {
                    (1..20).for_each(|length| replace(file, &vec![byte; length * 100]).unwrap());
                });
            }
        });
        let kept = fs::read(&file).unwrap();
        assert_eq!(kept, vec![kept[0]; 1900]);
        assert_eq!(directory.names(), ["kept"]);
    }

    #[test]
    fn overwrite_sets_the_new_length() {
        let directory = Directory::new();
        let file = directory.0.path().join("kept");
        fs::write(&file, b"a long one").unwrap();
        for bytes in [&b"short"[..], b"", b"longer than it was"] {
            overwrite(&file, &mut &bytes[..], bytes.len() as u64).unwrap();
            assert_eq!(fs::read(&file).unwrap(), bytes);
        }
    }
}
