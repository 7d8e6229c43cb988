//! `slotward doctor`: adds the age of the newest backup to the checks of a cluster.

use std::io::Write;
use std::process::ExitCode;

use clap::Args;
use slotward_admin_client::access::Access;
use slotward_admin_cluster::doctor::{self, Facts, print_findings};
use slotward_admin_cluster::status::SentinelOptions;
use slotward_admin_data::backup;
use slotward_backup_store::StoreOptions;

/// Exit code if the cluster could not be checked.
const EXIT_UNCHECKED: u8 = 2;

/// The options of `doctor`.
#[derive(Debug, Clone, Args)]
pub(crate) struct Doctor {
    #[command(flatten)]
    sentinels: SentinelOptions,
    /// Backup location to check for a recent backup: a directory, or s3://BUCKET/PREFIX
    #[arg(long, value_name = "STORE")]
    backups: Option<String>,
    #[command(flatten)]
    store_options: StoreOptions,
    /// Print the findings as JSON
    #[arg(long)]
    json: bool,
}

/// Runs the checks. Exits with 1 on a serious finding, and with 2 if the cluster could not be
/// checked.
pub(crate) fn run(access: &Access, options: &Doctor) -> ExitCode {
    match gather_facts(access, options).and_then(|facts| print_findings(&facts, options.json)) {
        Ok(0) => ExitCode::SUCCESS,
        Ok(_) => ExitCode::FAILURE,
        Err(error) => {
            // There is nowhere to report a failure to write to stderr.
            let _ = writeln!(std::io::stderr(), "Error: {error:#}");
            ExitCode::from(EXIT_UNCHECKED)
        }
    }
}

fn gather_facts(access: &Access, options: &Doctor) -> anyhow::Result<Facts> {
    let mut facts = doctor::gather_facts(access, &options.sentinels)?;
    if let Some(store) = &options.backups {
        facts.set_newest_backup(backup::newest(access, store, &options.store_options)?);
    }
    Ok(facts)
}
