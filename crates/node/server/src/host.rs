//! What the process that hosts a node provides to it.

use slotward_cluster::control::SentinelLauncher;
use slotward_engine::node::SentinelFiles;

/// Hooks provided by the process that hosts the node.
pub struct Host {
    /// Starts an embedded sentinel. Without it, a node with no configured sentinels cannot `MEET`
    /// others.
    pub sentinel: Option<SentinelLauncher>,
    /// Lists the encrypted files of an embedded sentinel, which need not be running.
    pub sentinel_files: SentinelFiles,
    /// Sets the log level.
    pub set_log_level: fn(&str),
}

impl Default for Host {
    /// No embedded sentinel and no log level control.
    fn default() -> Self {
        Host { sentinel: None, sentinel_files: |_| Ok(Vec::new()), set_log_level: |_| {} }
    }
}
