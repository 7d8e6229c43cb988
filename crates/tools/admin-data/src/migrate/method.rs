//! Chooses how to read the source.

use anyhow::{Context, ensure};
use clap::ValueEnum;
use serde::{Deserialize, Serialize};
use slotward_admin_client::output::report;

use super::fence;
use super::follow::Migration;
use super::side::{Side, is_transient};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum, Serialize, Deserialize)]
pub(super) enum Method {
    /// Follow the source like a replica, and pause its writers briefly
    #[default]
    Psync,
    /// Scan and compare; the cutover needs --fence
    Scan,
}

/// What [`Method::Psync`] needs, in forms that have no effect. Whether the user may run `PSYNC` shows
/// only when it is tried.
const PSYNC_COMMANDS: [&str; 4] = [
    "PSYNC",
    "REPLCONF invalid",
    "CLIENT PAUSE invalid",
    "CONFIG SET min-replicas-to-write invalid",
];

impl Migration<'_> {
    pub(super) fn scans(&self) -> bool {
        self.copier.source.method == Method::Scan
    }

    pub(super) fn choose_method(&mut self) -> anyhow::Result<()> {
        if self.options.method == Some(Method::Scan) {
            self.copier.source.method = Method::Scan;
            return Ok(());
        }
        self.copier.source.check_psync().or_else(|error| self.fall_back_to_scan(error))
    }

    /// Returns `cause` if it may pass, or if the operator has chosen the method.
    pub(super) fn fall_back_to_scan(&mut self, cause: anyhow::Error) -> anyhow::Result<()> {
        if is_transient(&cause) || self.options.method.is_some() {
            return Err(cause);
        }
        report(&format!(
            "Using SCAN instead of PSYNC: {cause:#}\n\
             The cutover needs --fence, a command of yours that stops the source's writers (docs/operate/managed.md)."
        ));
        self.copier.source.method = Method::Scan;
        Ok(())
    }
}

impl Side {
    fn check_psync(&mut self) -> anyhow::Result<()> {
        const REFUSED: &str = "the source refuses a command";
        self.probe(&PSYNC_COMMANDS).context(REFUSED)?;
        ensure!(
            self.is_at_least([6, 2]),
            "before Redis 6.2, the source cannot pause only its writers"
        );
        ensure!(
            !(self.is_cluster && self.hides_topology),
            "the source refuses CLUSTER NODES, so its replicas cannot be fenced"
        );
        for master in self.masters.clone() {
            self.setting(master.address(), fence::SETTING).context(REFUSED)?;
            ensure!(
                master.field("role") == "master" && !master.field("master_repl_offset").is_empty(),
                "{} does not replicate as Redis does",
                master.address()
            );
        }
        Ok(())
    }
}
