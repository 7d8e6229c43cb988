//! Records that a node's sentinels have released it.
//!
//! The marker replaces the list of sentinels, and overrides the settings after a restart:
//!
//! ```text
//! slotward-sentinels-PORT   released / replicaof host port / sentinel host:port@grpcport …
//! ```
//!
//! `replicaof` is present if the node has a master. `sentinel` lines record the configured
//! sentinels: the setting takes effect again once it differs from them.

use std::fmt::Write;
use std::path::{Path, PathBuf};

use slotward_config::{Config, Settings};

/// The data directory, which is the process's working directory.
const DIR: &str = ".";
const FIRST_LINE: &str = "released";

/// The sentinel file, which holds either the node's sentinels or the marker.
pub fn path(dir: &Path, port: u16) -> PathBuf {
    dir.join(format!("slotward-sentinels-{port}"))
}

/// Whether the sentinel file is a release marker.
pub fn is_release_marker(text: &str) -> bool {
    text.lines().next() == Some(FIRST_LINE)
}

/// The persisted state of a released node.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ReleaseMarker {
    /// The master that the node followed at its release.
    pub replicaof: Option<String>,
    /// The sentinels that were configured then.
    pub sentinels: Vec<String>,
}

impl ReleaseMarker {
    /// Reads the marker of the node on this port, if there is one.
    pub fn read(dir: &Path, port: u16) -> Option<ReleaseMarker> {
        let text = std::fs::read_to_string(path(dir, port)).ok()?;
        let lines = |name: &str| -> Vec<String> {
            text.lines().filter_map(|line| line.strip_prefix(name)).map(str::to_owned).collect()
        };
        let replicaof = lines("replicaof ").pop();
        is_release_marker(&text).then(|| ReleaseMarker { replicaof, sentinels: lines("sentinel ") })
    }

    /// Stores the marker.
    pub fn write(&self, dir: &Path, port: u16) -> std::io::Result<()> {
        let mut text = format!("{FIRST_LINE}\n");
        let replicaof = self.replicaof.iter().map(|master| ("replicaof", master));
        for (name, value) in replicaof.chain(self.sentinels.iter().map(|at| ("sentinel", at))) {
            writeln!(text, "{name} {value}").expect("writing to a String cannot fail");
        }
        slotward_system::replace(&path(dir, port), text.as_bytes())
    }
}

/// The sentinels in these settings.
pub fn configured_sentinels(settings: &Settings) -> Vec<String> {
    settings.sentinels.iter().map(ToString::to_string).collect()
}

/// Whether the node was released from its configured or discovered sentinels.
pub fn is_released(settings: &Settings) -> bool {
    let marker = ReleaseMarker::read(Path::new(DIR), settings.own_port());
    marker.is_some_and(|marker| marker.sentinels == configured_sentinels(settings))
}

/// Whether a release marker exists, from this or an earlier incarnation.
pub fn has_release_marker(settings: &Settings) -> bool {
    ReleaseMarker::read(Path::new(DIR), settings.own_port()).is_some()
}

/// Restores a released node's master at startup, unless the settings specify one.
///
/// # Errors
/// If the configuration rejects the value.
pub fn restore_released(config: &mut Config) -> Result<(), String> {
    let settings = config.settings();
    let marker = ReleaseMarker::read(Path::new(DIR), settings.own_port());
    let Some(marker) = marker.filter(|marker| marker.sentinels == configured_sentinels(settings))
    else {
        return Ok(());
    };
    let master = marker.replicaof.filter(|_| settings.replicaof.is_none());
    let mut set_option =
        |name: &str, value: &str| config.force_set(name, value).map_err(|error| error.to_string());
    set_option("sentinels", "")?;
    match master {
        Some(master) => {
            tracing::info!("replicating {master}, saved after the release from its sentinels");
            set_option("replicaof", &master)
        }
        None => Ok(()),
    }
}

/// Persists a `REPLICAOF` change if the node was released.
pub fn persist_master(settings: &Settings, master: &str) {
    let port = settings.own_port();
    let Some(marker) = ReleaseMarker::read(Path::new(DIR), port) else { return };
    let replicaof = Some(master.to_owned()).filter(|master| !master.is_empty());
    let next = ReleaseMarker { replicaof, ..marker };
    if let Err(error) = next.write(Path::new(DIR), port) {
        tracing::error!("cannot save this node's master: {error}");
    }
}
