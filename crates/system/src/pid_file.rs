//! The pid file.

use std::fs;
use std::io;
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
