//! The pid file.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

/// A file with the process ID, removed on clean shutdown.
#[derive(Debug)]
pub struct PidFile(PathBuf);

impl PidFile {
    /// Writes the file, unless the path is empty.
    ///
    /// # Errors
    /// When it cannot be written.
    pub fn write(path: &str) -> io::Result<Option<PidFile>> {
        if path.is_empty() {
            return Ok(None);
        }
        fs::write(path, format!("{}\n", std::process::id()))?;
        // Supervisors may run as another user. The path may also name a device, or a file that
        // belongs to someone else.
        if fs::metadata(path)?.is_file() {
            let _not_permitted = fs::set_permissions(path, Permissions::from_mode(0o644));
        }
        // The working directory may change.
        Ok(Some(PidFile(std::path::absolute(path)?)))
    }
}

impl Drop for PidFile {
    fn drop(&mut self) {
        // A successor may have written its own.
        let is_ours = fs::read_to_string(&self.0)
            .is_ok_and(|text| text.trim() == std::process::id().to_string());
        if is_ours && let Err(error) = fs::remove_file(&self.0) {
            tracing::debug!(%error, path = %self.0.display(), "cannot remove the pid file");
        }
    }
}
