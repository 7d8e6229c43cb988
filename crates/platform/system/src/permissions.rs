//! Keeps other accounts from reading the files that this process writes.
//!
//! A umask or a mode that shuts out all but the owner's group is the operator's choice, and stays.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rustix::fs::Mode;
use rustix::process::umask;

use crate::replace::make_private;

/// Makes new files and directories private to their owner. Call before any thread starts.
pub fn restrict_umask() {
    let inherited = umask(Mode::RWXG | Mode::RWXO);
    if inherited.contains(Mode::RWXO) {
        umask(inherited);
    }
}

/// Makes an existing file private if every account has access to it.
pub fn restrict_if_public(path: &Path) {
    if path.metadata().is_ok_and(|file| file.is_file() && file.mode() & 0o007 != 0) {
        make_private(path);
    }
}
