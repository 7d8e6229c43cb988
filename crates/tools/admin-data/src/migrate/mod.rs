//! `slotward migrate`: moves a running deployment into another one.
//!
//! The source's replication streams report which keys change, and their current values are copied. A
//! copy can be repeated, so failovers, slot moves and restarts need no exactly-once delivery. See
//! docs/internals/migration.md, also for sources that do not allow `PSYNC`.
//!
//! **Invariants:** the target changes only after the check has passed. A cutover needs a complete
//! comparison that started after the last gap in a stream and the last change of either topology.

mod catalog;
mod changes;
mod compare;
mod copier;
mod cutover;
mod discovery;
mod feed;
mod fence;
mod follow;
mod guards;
mod index_info;
mod initial;
mod method;
mod operator_fence;
mod redirects;
mod safeguards;
mod scan_cutover;
mod side;
mod source_loss;
mod state;
mod values;
mod watch;
mod write_probe;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use clap::Args;
use slotward_admin_client::access::Access;
use slotward_admin_client::client::{TlsOptions, any_bytes};
use slotward_admin_client::output::report;
use slotward_admin_client::stop;

use crate::backup::checksum;
use crate::backup::restore::{AlreadyRunning, Scratch, TargetOptions};
use crate::encryption::KeyFileOption;
use cutover::CutoverOptions;
use follow::Migration;
use method::Method;
use side::Side;

const STOP_TIMEOUT: Duration = Duration::from_secs(15);

/// The options of `migrate`.
#[derive(Debug, Clone, Args)]
#[allow(clippy::struct_excessive_bools, reason = "flags of the command line")]
pub struct Options {
    /// Nodes or sentinels of the source, as a list of HOST:PORT or URLs; or the name of a profile
    #[arg(long, value_name = "SOURCE")]
    from: String,
    /// The same for the target
    #[arg(long, value_name = "TARGET")]
    to: String,
    /// The source's group, if its sentinels monitor several
    #[arg(long, value_name = "NAME")]
    from_group: Option<String>,
    /// The target's group, if its sentinels monitor several
    #[arg(long, value_name = "NAME")]
    to_group: Option<String>,
    /// The sentinels' password, if it differs from that of the nodes
    #[arg(long, value_name = "PASSWORD", value_parser = any_bytes())]
    sentinel_pass: Option<String>,
    /// How to read the source; by default psync, if the source allows it
    #[arg(long, value_enum)]
    method: Option<Method>,
    /// Run the check, and change nothing
    #[arg(long, alias = "check", conflicts_with = "cutover")]
    dry_run: bool,
    /// Finish the migration, also one that is already running. The source then refuses writes
    #[arg(long)]
    cutover: bool,
    #[command(flatten)]
    cutover_options: CutoverOptions,
    #[command(flatten)]
    target: TargetOptions,
    /// Resume although the source has lost data in a restart or failover; the target then loses it too
    #[arg(long)]
    accept_source_loss: bool,
    /// Rebuild indexes from FT.INFO if necessary, with defaults for the options that it omits
    #[arg(long)]
    accept_index_defaults: bool,
    /// Do not copy the users
    #[arg(long)]
    skip_users: bool,
    /// Directory for the source's snapshots and the state of the migration
    #[arg(long, value_name = "DIR")]
    scratch: Option<PathBuf>,
    #[command(flatten)]
    keys: KeyFileOption,
    #[command(flatten)]
    tls: TlsOptions,
}

impl Options {
    fn access(&self, name: &str) -> anyhow::Result<Access> {
        let access = Access::for_deployment(name, &self.tls)?;
        ensure!(access.db() == 0, "all databases are migrated: remove the database number");
        Ok(access)
    }

    fn connect(&self, access: &Access, group: Option<&String>, side: &str) -> anyhow::Result<Side> {
        let name = guards::client_name(if self.dry_run { "check" } else { side })?;
        let connect = |access| {
            Side::connect(access, group.cloned(), self.sentinel_pass.clone(), name.clone())
        };
        let deployment = connect(access.clone()).inspect_err(|_| access.report_tls_mismatch())?;
        for seed in access.seeds().iter().skip(1) {
            let is_unrelated =
                |other: Side| !other.ids().iter().any(|id| deployment.ids().contains(id));
            ensure!(
                !connect(access.with_seeds(vec![seed.clone()])).is_ok_and(is_unrelated),
                "{seed} belongs to another deployment than {}",
                deployment.masters[0].address()
            );
        }
        Ok(deployment)
    }
}

/// Runs `migrate`.
pub fn run(options: &Options) -> anyhow::Result<()> {
    stop::listen_with_timeout(STOP_TIMEOUT)?;
    options.keys.load()?;
    let from = options.access(&options.from).context("--from")?;
    let to = options.access(&options.to).context("--to")?;
    let id = checksum(&serde_json::json!([
        from.seeds(),
        options.from_group,
        to.seeds(),
        options.to_group
    ]));
    let scratch = if options.dry_run {
        Scratch::temporary(options.scratch.as_deref())
    } else {
        Scratch::open(options.scratch.as_deref(), &format!("migration-{}", &id[..16]), false)
    };
    let mut scratch = match scratch.map_err(anyhow::Error::downcast) {
        Ok(scratch) => scratch,
        Err(Ok(AlreadyRunning(directory))) if options.cutover => {
            return state::request_cutover(&directory, &options.cutover_options);
        }
        Err(Ok(_)) => bail!("this migration is already running: add --cutover to finish it"),
        Err(Err(error)) => return Err(error),
    };
    let mut source = options
        .connect(&from, options.from_group.as_ref(), guards::SOURCE)
        .context("cannot use the source")?;
    let mut target = options
        .connect(&to, options.to_group.as_ref(), guards::TARGET)
        .context("cannot use the target")?;
    ensure!(
        !source.masters.iter().any(|one| target
            .masters
            .iter()
            .any(|other| one.field("run_id") == other.field("run_id"))),
        "the source and the target are the same deployment"
    );
    report(&format!("Source: {source}.\nTarget: {target}."));
    if !options.dry_run {
        guards::ensure_no_other_migration(&mut source, &mut target)?;
    }
    // A resumed migration needs none of the snapshots.
    scratch.ensure_encrypted()?;
    let mut migration = Migration::new(source, target, scratch, options)?;
    if !migration.resume()? {
        migration.start()?;
    }
    if options.dry_run {
        return Ok(());
    }
    migration.record_target_flushes()?;
    migration.follow()
}
