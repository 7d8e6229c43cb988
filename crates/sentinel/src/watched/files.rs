//! What is on disk about watched groups.
//!
//! `watched` in `dir` holds what the sentinel has learned: epochs, votes, who is master, who else is there. The
//! file of the settings is written only when a command has changed what it says, so several sentinels may start
//! from one file, or from one that cannot be written.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use slotward_config::{
    Config, Lines, SentinelLines, bytes_of, for_redis, included_masters_changed, included_users,
    rewrite_only, text_of,
};
use slotward_redis_sentinel::{Address, Memory, Monitor};

use crate::disk;

const MEMORY_FILE: &str = "watched";
/// The file of the settings as `redis-sentinel` can read it.
pub(crate) const FOR_REDIS: &str = "redis-sentinel.conf";
const MAGIC: [u8; 4] = *b"SWwd";
/// What clients of a sentinel can change.
const CHANGEABLE: &[&str] = &["sentinel", "loglevel", "user"];

/// Why the settings are not in their file.
#[derive(Debug, thiserror::Error)]
#[error("ERR Failed to save config file: {0}")]
pub(crate) struct SaveError(#[from] io::Error);

/// Where things are written.
pub(super) struct Files {
    dir: PathBuf,
    config: Option<PathBuf>,
    last: Vec<u8>,
}

/// What a former process has left.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Kept {
    pub(super) memory: Memory,
    /// Where the settings had each master: if they say something else by now, an operator knows better.
    pub(super) told: BTreeMap<String, Address>,
    /// All lines about sentinels, if no file of settings has them.
    pub(super) lines: Option<Vec<Vec<String>>>,
    /// Groups that clients keep out of the sentinels' log. Not in the file, which sentinels of Redis may read next.
    #[serde(default)]
    pub(super) kept_out: BTreeSet<String>,
}

impl Files {
    pub(super) fn open(dir: PathBuf, config: Option<PathBuf>) -> io::Result<(Files, Kept)> {
        let kept = match disk::read(&dir, MEMORY_FILE)? {
            Some(bytes) => serde_json::from_slice(disk::unseal(MAGIC, &bytes)?)?,
            None => Kept::default(),
        };
        Ok((Files { dir, config, last: Vec::new() }, kept))
    }

    /// Keeps what has been learned, if it is new.
    pub(super) fn remember(
        &mut self,
        memory: &Memory,
        lines: &SentinelLines,
        kept_out: &BTreeSet<String>,
    ) -> io::Result<()> {
        let told = |name: &String| {
            let monitor = lines.monitor(name)?;
            Some((name.clone(), Address::new(&monitor.host, monitor.port)))
        };
        let kept = Kept {
            memory: memory.clone(),
            told: memory.groups.keys().filter_map(told).collect(),
            lines: self.config.is_none().then(|| lines.lines().to_vec()),
            kept_out: kept_out.clone(),
        };
        let bytes = serde_json::to_vec(&kept)?;
        if bytes != self.last {
            disk::replace(&self.dir, MEMORY_FILE, &disk::seal(MAGIC, &bytes))?;
            self.last = bytes;
        }
        Ok(())
    }

    /// The users that files name which that of the settings includes, each as the words of its line.
    pub(super) fn included_users(&self, config: &Config) -> Lines {
        // If it cannot be read, it cannot be written either, which is said then.
        let bytes = self.config.as_ref().and_then(|path| fs::read(path).ok());
        bytes.map_or_else(Lines::default, |bytes| included_users(&text_of(&bytes), config))
    }

    /// Writes the settings as they are, with the masters where they are by now.
    pub(super) fn save(&self, config: &mut Config, monitor: &Monitor) -> Result<(), SaveError> {
        let mut lines = config.settings().sentinel.clone();
        for (name, group) in monitor.memory().groups {
            let Some(quorum) = lines.monitor(&name).map(|known| known.quorum.to_string()) else {
                continue;
            };
            let Address { host, port } = group.master;
            let line = ["monitor", &name, &host, &port.to_string(), &quorum];
            lines = lines.with(&line).map_err(io::Error::other)?;
        }
        config.set_sentinel(lines);
        let Some(path) = &self.config else { return Ok(()) };
        let text = text_of(&fs::read(path)?);
        let written = rewrite_only(&text, config, CHANGEABLE);
        if config.settings().has_secrets() {
            slotward_system::make_private(path);
        }
        slotward_system::replace(path, &bytes_of(&written))?;
        // The way back: a sentinel of Redis stops at settings that only we have.
        disk::replace(&self.dir, FOR_REDIS, &bytes_of(&for_redis(&written)))?;
        let changed = included_masters_changed(&text, config);
        if !changed.is_empty() {
            return Err(io::Error::other(format!(
                "it was written, but for '{}': a file that it includes names this master. Change it there",
                changed.join("', '")
            ))
            .into());
        }
        Ok(())
    }
}
