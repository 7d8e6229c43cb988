//! A node's files: snapshots, the AOF, rollback files and the health of their disk.
//!
//! `slotward_persistence` has the crash-safe order of writes, and this crate the threads that follow
//! it. The engine keeps only what a command must read, such as the offset that the AOF has synced.

pub mod aof;
pub mod backups;
pub mod commands;
pub mod dir_lock;
pub mod disk_monitor;
pub mod encryption;
mod info;
pub mod load;
pub mod loading;
pub mod parts;
pub mod rollback;
pub mod rollback_files;
pub mod saves;
pub mod snapshot;
pub mod spool;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use parking_lot::Mutex;
use slotward_engine::commands::call::NodeCommand;
use slotward_engine::node::Node;
use slotward_engine::node::subsystem::Subsystem;
use slotward_engine::state::saves::Progress;

use crate::backups::Backups;
use crate::rollback_files::Rollbacks;

/// The storage subsystem.
#[derive(Default)]
pub struct Storage {
    aof: aof::state::AofState,
    /// The snapshots that are being made for replicas.
    pub replica_snapshots: Mutex<Vec<Arc<Progress>>>,
    /// Files with data that the node had to discard.
    pub rollbacks: Rollbacks,
    /// The continuous backups that are running.
    pub backups: Backups,
    /// Time of the last backup reported to this node, in Unix seconds; 0 if none.
    last_backup_s: AtomicU64,
}

impl Subsystem for Storage {
    fn commands(&self) -> Vec<NodeCommand> {
        commands::saves::COMMANDS.to_vec()
    }

    fn subcommands(&self) -> Option<(&'static str, &'static [NodeCommand])> {
        Some(("slotward", commands::files::SUBCOMMANDS))
    }

    fn info(&self, node: &Node, section: &str, out: &mut String) {
        if section == "persistence" {
            info::write(node, out);
        }
    }
}
