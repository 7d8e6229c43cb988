//! The files of a sentinel that are encrypted at rest: those with users, settings or passwords.

use std::io;
use std::path::{Path, PathBuf};

use slotward_config::Settings;
use slotward_encryption::{KeyError, KeySet, files_in, key_store};

use crate::auth::KEYS_FILE;
use crate::process::raft_dir;
use crate::raft::{SEGMENT_PREFIX, SNAPSHOT_FILE};
use crate::watched::{REDIS_CONFIG_FILE, STATE_FILE};

/// The paths of the encrypted files of the sentinel in `dir`. Some may not exist.
///
/// # Errors
/// If a directory cannot be read.
pub fn encrypted_files(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut files = files_in(&raft_dir(dir), |name| name.starts_with(SEGMENT_PREFIX))?;
    files.push(raft_dir(dir).join(SNAPSHOT_FILE));
    files.extend([KEYS_FILE, STATE_FILE, REDIS_CONFIG_FILE].map(|name| dir.join(name)));
    Ok(files)
}

fn keys(settings: &Settings) -> Result<KeySet, KeyError> {
    KeySet::from_setting(&settings.encryption_key_file, Path::new(&settings.dir))
}

/// Loads the keys, and checks that they fit all files in `dir`.
pub(crate) fn start(settings: &Settings, dir: &Path) -> io::Result<()> {
    key_store().start(keys(settings)?, &encrypted_files(dir)?)?;
    key_store().watch_key_file();
    Ok(())
}

/// Reads the key file again.
pub(crate) fn reload(settings: &Settings) -> Result<(), KeyError> {
    key_store().set_keys(keys(settings)?)?;
    key_store().watch_key_file();
    Ok(())
}

/// Reads the key file again, and starts to convert all files. Blocks on the disk.
pub(crate) fn rekey(settings: &Settings) -> io::Result<()> {
    key_store().start_rekey(keys(settings)?, &encrypted_files(Path::new(&settings.dir))?)
}
