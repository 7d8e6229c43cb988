//! Reloading certificates when their files change.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, Instant};

use slotward_config::Settings;

use crate::config::Tls;

/// A file's inode and change time. Uses ctime, because mtime can survive a copy or symlink swap.
pub(crate) type FileStamp = Option<(u64, i64, i64)>;
type FileStamps = [FileStamp; 6];

/// Watches the configured certificate and key files.
#[derive(Debug)]
pub struct Reloader {
    checked_at: Instant,
    stamps: FileStamps,
}

impl Reloader {
    /// Call this before the files are first read.
    pub fn new(settings: &Settings) -> Reloader {
        Reloader { checked_at: Instant::now(), stamps: stamps(settings) }
    }

    /// Reloads the files if `tls-auto-reload-interval` has passed and they have changed.
    pub fn tick(&mut self, tls: &Tls, settings: &Settings) {
        let interval = Duration::from_secs(settings.tls_auto_reload_interval);
        if interval.is_zero() || self.checked_at.elapsed() < interval || tls.configs().is_none() {
            return;
        }
        let before = std::mem::replace(self, Reloader::new(settings));
        if before.stamps == self.stamps {
            return;
        }
        // Key and certificate mismatch while only one has been replaced. The next change triggers a
        // retry.
        match tls.reload(settings) {
            Ok(()) => tracing::info!("TLS certificates reloaded"),
            Err(error) => {
                tracing::warn!(%error, "cannot reload TLS certificates; keeping the previous ones")
            }
        }
    }
}

fn stamps(settings: &Settings) -> FileStamps {
    let files = [
        &settings.tls_cert_file,
        &settings.tls_key_file,
        &settings.tls_client_cert_file,
        &settings.tls_client_key_file,
        &settings.tls_ca_cert_file,
        &settings.tls_ca_cert_dir,
    ];
    files.map(stamp)
}

pub(crate) fn stamp(path: impl AsRef<Path>) -> FileStamp {
    std::fs::metadata(path).ok().map(|file| (file.ino(), file.ctime(), file.ctime_nsec()))
}
