//! Persistence of watched groups.
//!
//! The file `watched` in `dir` holds the runtime state: epochs, votes, masters, replicas and peers.
//! It also holds the hashes of changed passwords.
//! The config file is rewritten only when a command changes it, so several sentinels can share one,
//! and it can be read-only.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use slotward_config::{
    Config, Lines, SentinelLines, bytes_of, included_masters_changed, included_users, rewrite_only,
    strip_for_redis, text_of,
};
use slotward_redis_sentinel::{Address, Monitor, PersistentState};

use super::passwords::SavedPasswords;
use crate::disk;

pub(crate) const STATE_FILE: &str = "watched";
/// A copy of the config file that `redis-sentinel` can read.
pub(crate) const REDIS_CONFIG_FILE: &str = "redis-sentinel.conf";
const MAGIC: [u8; 4] = *b"SWwd";
/// The directives that clients can change.
const MUTABLE_DIRECTIVES: &[&str] = &["sentinel", "loglevel", "user", "encryption-key-file"];

/// An error rewriting the config file.
#[derive(Debug, thiserror::Error)]
#[error("ERR Failed to save config file: {0}")]
pub(crate) struct SaveError(#[from] io::Error);

/// Writes the state file and the config file.
pub(super) struct Files {
    dir: PathBuf,
    config: Option<PathBuf>,
    last_written: Vec<u8>,
}

/// The contents of the state file.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct StateFile {
    pub(super) memory: PersistentState,
    /// Each master's configured address. If an operator has changed it since, the configuration
    /// wins.
    pub(super) told: BTreeMap<String, Address>,
    /// The `sentinel` directives, if there is no config file.
    pub(super) lines: Option<Vec<Vec<String>>>,
    /// Groups that clients have excluded from adoption. Not in the config file, which Redis
    /// Sentinel may read later.
    #[serde(default)]
    pub(super) kept_out: BTreeSet<String>,
    #[serde(default)]
    pub(super) passwords: SavedPasswords,
}

impl Files {
    pub(super) fn open(dir: PathBuf, config: Option<PathBuf>) -> io::Result<(Files, StateFile)> {
        let stored = match disk::read_encrypted(&dir, STATE_FILE)? {
            Some(bytes) => serde_json::from_slice(disk::unseal(MAGIC, &bytes)?)?,
            None => StateFile::default(),
        };
        Ok((Files { dir, config, last_written: Vec::new() }, stored))
    }

    /// Writes the state file if its contents have changed.
    pub(super) fn persist(
        &mut self,
        state: &PersistentState,
        lines: &SentinelLines,
        excluded: &BTreeSet<String>,
        passwords: &SavedPasswords,
    ) -> io::Result<()> {
        let configured_address = |name: &String| {
            let monitor = lines.monitor(name)?;
            Some((name.clone(), Address::new(&monitor.host, monitor.port)))
        };
        let stored = StateFile {
            memory: state.clone(),
            told: state.groups.keys().filter_map(configured_address).collect(),
            lines: self.config.is_none().then(|| lines.lines().to_vec()),
            kept_out: excluded.clone(),
            passwords: passwords.changed(),
        };
        let bytes = serde_json::to_vec(&stored)?;
        if bytes != self.last_written {
            disk::replace_encrypted(&self.dir, STATE_FILE, &disk::seal(MAGIC, &bytes))?;
            self.last_written = bytes;
        }
        Ok(())
    }

    /// Returns the users defined in included config files, each as its directive's arguments.
    pub(super) fn included_users(&self, config: &Config) -> Lines {
        // A read error is reported later, by the rewrite.
        let bytes = self.config.as_ref().and_then(|path| fs::read(path).ok());
        bytes.map_or_else(Lines::default, |bytes| included_users(&text_of(&bytes), config))
    }

    /// Rewrites the config file with the current settings and master addresses.
    pub(super) fn save(
        &self,
        config: &mut Config,
        monitor: &Monitor,
        is_requirepass_revoked: bool,
    ) -> Result<(), SaveError> {
        let mut lines = config.settings().sentinel.clone();
        for (name, group) in monitor.persistent_state().groups {
            let Some(quorum) = lines.monitor(&name).map(|known| known.quorum.to_string()) else {
                continue;
            };
            let Address { host, port } = group.master;
            let line = ["monitor", &name, &host, &port.to_string(), &quorum];
            lines = lines.with_line(&line).map_err(io::Error::other)?;
        }
        config.set_sentinel(lines);
        let Some(path) = &self.config else { return Ok(()) };
        let text = text_of(&fs::read(path)?);
        let mut written = rewrite_only(&text, config, MUTABLE_DIRECTIVES);
        if is_requirepass_revoked {
            // Only in the file: other sentinels may not have changed their password yet.
            let mut cleared = config.clone();
            cleared.force_set("requirepass", "").map_err(io::Error::other)?;
            written = rewrite_only(&written, &cleared, &["requirepass"]);
        }
        if config.settings().has_secrets() {
            slotward_system::make_private(path);
        }
        slotward_system::replace(path, &bytes_of(&written))?;
        // For migrating back: Redis Sentinel rejects Slotward-only settings.
        disk::replace_encrypted(
            &self.dir,
            REDIS_CONFIG_FILE,
            &bytes_of(&strip_for_redis(&written)),
        )?;
        let changed = included_masters_changed(&text, config);
        if !changed.is_empty() {
            return Err(io::Error::other(format!(
                "saved except for the master '{}', which an included file defines. Change it there",
                changed.join("', '")
            ))
            .into());
        }
        Ok(())
    }
}
