//! The shared lock that a running node holds on its data directory. Best effort: not all file
//! systems support locks.

use std::fs::{File, TryLockError};
use std::path::Path;

use parking_lot::Mutex;

static DIRECTORY: Mutex<Option<File>> = Mutex::new(None);

/// Locks the working directory until the process exits, so that `restore --folders` refuses it.
pub fn acquire() {
    *DIRECTORY.lock() = File::open(".").ok().filter(|dir| dir.try_lock_shared().is_ok());
}

/// Whether another node is running in `dir`.
pub(super) fn is_shared(dir: &Path) -> bool {
    let is_locked = |handle: &File| matches!(handle.try_lock(), Err(TryLockError::WouldBlock));
    let own = DIRECTORY.lock();
    // `CONFIG SET dir` does not move the lock.
    let Some(own) = own.as_ref().filter(|own| slotward_system::is_same_file(own, dir)) else {
        return File::open(dir).is_ok_and(|other| is_locked(&other));
    };
    let is_shared = is_locked(own);
    // The attempt has given up the shared lock, even if it failed.
    let _best_effort = own.try_lock_shared();
    is_shared
}
