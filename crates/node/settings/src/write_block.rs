//! Keeps the write block of a migration's cutover across restarts.
//!
//! `slotward migrate` blocks writes by requiring more replicas than a node can have. Unlike other
//! results of `CONFIG SET`, such a value is stored in the data directory until it is changed again.

use std::io::ErrorKind;
use std::path::PathBuf;

use slotward_config::{Config, Settings};

/// The lowest value of `min-replicas-to-write` that is a write block.
const BLOCK_MIN: u32 = 1_000_000;

fn path(settings: &Settings) -> PathBuf {
    format!("slotward-write-block-{}", settings.own_port()).into()
}

/// The two settings that form the block, if there is one.
pub(super) fn of(settings: &Settings) -> Option<(u32, u64)> {
    let replicas = settings.min_replicas_to_write;
    (replicas >= BLOCK_MIN).then_some((replicas, settings.min_replicas_max_lag))
}

/// Stores or removes the block. A failure does not refuse the change, which still holds until a restart.
pub(super) fn store(settings: &Settings) {
    let path = path(settings);
    let outcome = match of(settings) {
        Some((replicas, lag)) => {
            slotward_system::replace(&path, format!("{replicas} {lag}\n").as_bytes())
        }
        None => std::fs::remove_file(&path),
    };
    if let Err(error) = outcome
        && error.kind() != ErrorKind::NotFound
    {
        tracing::error!(%error, "cannot update {}", path.display());
    }
}

/// Restores the block at startup.
///
/// # Errors
/// If its file is invalid.
pub fn load(config: &mut Config) -> Result<(), String> {
    let path = path(config.settings());
    let Ok(text) = std::fs::read_to_string(&path) else { return Ok(()) };
    let (replicas, lag) = text.trim().split_once(' ').unwrap_or_default();
    for (name, value) in [("min-replicas-to-write", replicas), ("min-replicas-max-lag", lag)] {
        config.force_set(name, value).map_err(|why| format!("{}: {why}", path.display()))?;
    }
    tracing::warn!(
        "This node was the source of a migration, and refuses writes until min-replicas-to-write is reset"
    );
    Ok(())
}
