//! Replacing a file as a whole.
//!
//! The new content is written beside the file, made durable, and renamed into its place:
//!
//! ```text
//! users.acl      the file; a symbolic link is followed to the file it means
//! .users.acl.tmp what is to take its place; locked by its writer, so that what a crash has left is told apart
//! ```

use std::fs::{self, File, Metadata, Permissions, TryLockError};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::Errno;

/// How long another process that replaces the same file is waited for: so many times this pause.
const TRIES: u32 = 1000;
const PAUSE: Duration = Duration::from_millis(1);
/// As many symbolic links as Linux follows.
const LINKS_MAX: usize = 40;
/// Readable by its owner alone, until it has the permissions of the file whose place it takes.
const SECRET: u32 = 0o600;
/// What programs ask for; the process's umask takes away from it.
const ORDINARY: u32 = 0o666;

/// Replaces a file by one that holds these bytes, with the same permissions and owner, or makes it. When this
/// returns, the new content is on disk; a crash before that leaves the old one.
///
/// A file that is mounted by itself, or whose folder takes no new files, is written over instead. Only then can a
/// crash of the machine leave a part of it.
///
/// # Errors
/// When the disk fails, or the file may not be written. The old content is there then.
pub fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    replace_or_create(path, bytes, ORDINARY)
}

/// The same for content with secrets: only the owner can read the file.
///
/// # Errors
/// As for [`replace`].
pub fn replace_private(path: &Path, bytes: &[u8]) -> io::Result<()> {
    make_private(path);
    replace_or_create(path, bytes, SECRET)
}

/// Removes the permissions of group and others from a file, or from all files in a folder.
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
    let path = follow(path)?;
    match replace_whole(&path, bytes, new_mode) {
        Err(error) if is_about_the_folder(&error) && path.exists() => {
            write_over(&path, &mut &bytes[..], bytes.len() as u64)
        }
        done => done,
    }
}

/// Removes what a crash has left beside a file while it was replaced.
///
/// # Errors
/// When it cannot be removed.
pub fn remove_remains(path: &Path) -> io::Result<()> {
    remove_if_left(&temporary_of(&follow(path)?))
}

/// The file that a path means, which need not exist yet: symbolic links to it are followed, so that the links stay.
///
/// # Errors
/// When they lead round in a circle.
pub fn follow(path: &Path) -> io::Result<PathBuf> {
    let mut path = path.to_owned();
    for _ in 0..LINKS_MAX {
        match fs::read_link(&path) {
            Ok(target) => path = folder_of(&path).join(target),
            // It is no link, or nothing at all.
            Err(_) => return Ok(path),
        }
    }
    Err(io::Error::other(format!("{}: too many levels of symbolic links", path.display())))
}

/// Whether this path still leads to an open file, which others may have moved or removed.
pub fn is_at(file: &File, path: &Path) -> bool {
    let numbers = |found: io::Result<Metadata>| found.ok().map(|file| (file.dev(), file.ino()));
    let open = numbers(file.metadata());
    open.is_some() && open == numbers(fs::metadata(path))
}

/// Gives a complete and durable file another name, in the place of the one that has it, whose permissions and owner it
/// takes over.
pub(crate) fn take_place(from: &Path, to: &Path) -> io::Result<()> {
    if let Ok(old) = fs::metadata(to) {
        resemble(from, &old)?;
    }
    match fs::rename(from, to) {
        // It is mounted by itself: nothing else can have its name.
        Err(error) if error.kind() == ErrorKind::ResourceBusy => {
            let mut source = File::open(from)?;
            let length = source.metadata()?.len();
            write_over(to, &mut source, length)?;
            fs::remove_file(from)
        }
        renamed => renamed,
    }
}

fn replace_whole(path: &Path, bytes: &[u8], new_mode: u32) -> io::Result<()> {
    let temporary = temporary_of(path);
    // Held until the end: its lock says that somebody is at work.
    let mut file = begin(&temporary, if path.exists() { SECRET } else { new_mode })?;
    let replaced = file
        .write_all(bytes)
        .and_then(|()| file.sync_all())
        .and_then(|()| take_place(&temporary, path));
    if let Err(error) = replaced {
        // If it stays, the next one who replaces the file removes it.
        let _remains = fs::remove_file(&temporary);
        return Err(error);
    }
    sync_folder(folder_of(path))
}

/// Makes the names in a folder durable: those of files that were made, and that others are gone.
///
/// # Errors
/// When the disk fails.
pub fn sync_folder(folder: &Path) -> io::Result<()> {
    let here = folder.as_os_str().is_empty();
    File::open(if here { Path::new(".") } else { folder })?.sync_all()
}

pub(crate) fn folder_of(path: &Path) -> &Path {
    path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

fn temporary_of(path: &Path) -> PathBuf {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    folder_of(path).join(format!(".{name}.tmp"))
}

/// Makes a file that nobody else writes to.
fn begin(temporary: &Path, mode: u32) -> io::Result<File> {
    for _ in 0..TRIES {
        match File::options().write(true).create_new(true).mode(mode).open(temporary) {
            // Before it was locked, another process may have taken it for a left one.
            Ok(file) if is_free(&file) && is_at(&file, temporary) => return Ok(file),
            Ok(_) => {}
            Err(error) if error.kind() == ErrorKind::AlreadyExists => remove_if_left(temporary)?,
            Err(error) => return Err(error),
        }
        std::thread::sleep(PAUSE);
    }
    Err(io::Error::new(ErrorKind::TimedOut, "another process is replacing the file"))
}

/// Removes a temporary file, unless somebody is writing it.
fn remove_if_left(temporary: &Path) -> io::Result<()> {
    let no_link = rustix::fs::OFlags::NOFOLLOW.bits().cast_signed();
    // Kept open, and so locked, until it is gone: who has just made it would take it for free otherwise.
    let _locked = match File::options().write(true).custom_flags(no_link).open(temporary) {
        Ok(file) if !is_free(&file) || !is_at(&file, temporary) => return Ok(()),
        Ok(file) => Some(file),
        // It has just taken its place: what stands there next is somebody else's.
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        // One that cannot be opened is somebody else's, or a link, and certainly in the way.
        Err(_) => None,
    };
    match fs::remove_file(temporary) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Locks a file, unless another process has. Where the file system knows no locks, nobody has.
fn is_free(file: &File) -> bool {
    !matches!(file.try_lock(), Err(TryLockError::WouldBlock))
}

/// Whether a file cannot be replaced because of the folder it is in.
fn is_about_the_folder(error: &io::Error) -> bool {
    use ErrorKind::{InvalidFilename, PermissionDenied, ReadOnlyFilesystem};
    matches!(error.kind(), PermissionDenied | ReadOnlyFilesystem | InvalidFilename)
}

/// Gives a file the permissions and the owner of another one.
fn resemble(path: &Path, old: &Metadata) -> io::Result<()> {
    let new = fs::metadata(path)?;
    if (new.uid(), new.gid()) != (old.uid(), old.gid()) {
        // Only root gives files away. Others keep the group, if they are in it.
        let _not_permitted = chown(path, Some(old.uid()), Some(old.gid()))
            .or_else(|_| chown(path, None, Some(old.gid())));
    }
    let mode = old.mode() & 0o7777;
    if new.mode() & 0o7777 != mode {
        fs::set_permissions(path, Permissions::from_mode(mode))?;
    }
    Ok(())
}

/// Writes new content over that of a file. A full disk is noticed before anything is lost.
fn write_over(path: &Path, source: &mut dyn Read, length: u64) -> io::Result<()> {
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

    struct Folder(PathBuf);

    impl Folder {
        fn new(name: &str) -> Folder {
            let path = std::env::temp_dir().join(format!("slotward-{name}-{}", std::process::id()));
            fs::create_dir_all(&path).unwrap();
            Folder(path)
        }

        fn names(&self) -> Vec<String> {
            let names = fs::read_dir(&self.0).unwrap();
            let mut names: Vec<String> =
                names.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
            names.sort();
            names
        }
    }

    impl Drop for Folder {
        fn drop(&mut self) {
            fs::remove_dir_all(&self.0).unwrap();
        }
    }

    #[test]
    fn permissions_and_links_stay() {
        let folder = Folder::new("replace");
        let (file, link) = (folder.0.join("kept"), folder.0.join("link"));
        fs::create_dir(folder.0.join("below")).unwrap();
        symlink("below/../link2", &link).unwrap();
        symlink("kept", folder.0.join("link2")).unwrap();
        replace(&link, b"first").unwrap();
        assert_eq!(fs::read(&file).unwrap(), b"first", "a link may be there before its file");
        for mode in [0o600, 0o640, 0o666, 0o444] {
            fs::set_permissions(&file, Permissions::from_mode(mode)).unwrap();
            replace(&link, b"next").unwrap();
            assert_eq!(fs::metadata(&file).unwrap().mode() & 0o7777, mode);
        }
        assert_eq!(fs::read(&link).unwrap(), b"next");
        assert_eq!(folder.names(), ["below", "kept", "link", "link2"]);
        symlink("round", folder.0.join("round")).unwrap();
        assert!(replace(&folder.0.join("round"), b"").unwrap_err().to_string().contains("links"));
    }

    #[test]
    fn what_a_crash_has_left_goes_and_what_another_writes_does_not() {
        let folder = Folder::new("remains");
        let (file, temporary) = (folder.0.join("kept"), folder.0.join(".kept.tmp"));
        fs::write(&temporary, b"half of it, and longer than what comes").unwrap();
        replace(&file, b"whole").unwrap();
        assert_eq!(
            (fs::read(&file).unwrap(), folder.names()),
            (b"whole".to_vec(), vec!["kept".to_owned()])
        );
        let other = begin(&temporary, SECRET).unwrap();
        remove_remains(&file).unwrap();
        assert!(temporary.exists(), "somebody is writing it");
        drop(other);
        remove_remains(&file).unwrap();
        assert_eq!(folder.names(), ["kept"]);
    }

    #[test]
    fn many_who_replace_a_file_at_once_leave_one_of_theirs() {
        let folder = Folder::new("together");
        let file = folder.0.join("kept");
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
        assert_eq!(folder.names(), ["kept"]);
    }

    #[test]
    fn what_is_written_over_has_the_new_length() {
        let folder = Folder::new("over");
        let file = folder.0.join("kept");
        fs::write(&file, b"a long one").unwrap();
        for bytes in [&b"short"[..], b"", b"longer than it was"] {
            write_over(&file, &mut &bytes[..], bytes.len() as u64).unwrap();
            assert_eq!(fs::read(&file).unwrap(), bytes);
        }
    }
}
