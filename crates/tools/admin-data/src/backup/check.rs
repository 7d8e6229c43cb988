//! `slotward check backup`: verifies that backups can be restored, and finds leftover files.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use jiff::Timestamp;
use slotward_admin_client::output::print_line;
use slotward_admin_client::stop;
use slotward_backup_store::{StoreOptions, StoredObject};

use super::archive::{Archive, Corruption};
use super::catalog::{self, Listing};
use super::chain::Chain;
use super::encryption::{IdentityOptions, Keys};
use super::manifest::{Increment, MANIFEST, Manifest};
use super::removal::{Leftovers, MARKER};
use super::restore::{Dataset, Definitions, Plan, Scratch};
use super::state::Kind;
use super::{losses, progress_bar};
use crate::modules::ModuleOptions;

/// Minimum age of leftovers: a directory with a newer file may belong to a running backup.
const LEFTOVER_AGE_MIN: Duration = Duration::from_secs(24 * 3600);

#[derive(Debug, Args)]
pub struct Options {
    /// Backup location: a directory, or s3://BUCKET/PREFIX
    store: String,
    /// Check only this backup
    #[arg(long)]
    name: Option<String>,
    /// Remove leftovers of interrupted backups that are at least a day old
    #[arg(long)]
    fix: bool,
    /// With --fix, only list what it would remove
    #[arg(long)]
    dry_run: bool,
    /// Only verify the chain and the checksums; needs no private key, memory or scratch directory
    #[arg(long)]
    quick: bool,
    /// Scratch directory with space for one backup plus one shard
    #[arg(long, value_name = "DIR")]
    scratch: Option<PathBuf>,
    #[command(flatten)]
    modules: ModuleOptions,
    #[command(flatten)]
    identity: IdentityOptions,
    #[command(flatten)]
    store_options: StoreOptions,
}

/// Returns whether no problems remain.
pub(crate) fn run(options: &Options) -> anyhow::Result<bool> {
    stop::listen()?;
    let keys = &Keys::for_reading(&options.identity)?;
    let store = &*slotward_backup_store::open(&options.store, &options.store_options)?;
    let only = options.name.as_deref().map(|name| name.trim_end_matches('/'));
    let mut is_healthy = true;
    let mut has_backup = false;
    for (name, listing) in &catalog::list(store, only)? {
        let archive = Archive { store, name, keys };
        let manifest = listing.manifest(archive);
        has_backup |= !matches!(manifest, Ok(None));
        is_healthy &= match manifest {
            Ok(Some(manifest)) => check_backup(archive, manifest, listing, options)?,
            Ok(None) if listing.has(MARKER) => {
                // List again: the earlier checks may have taken hours.
                let listing = &Listing::of(archive)?;
                clean_leftovers(
                    archive,
                    listing,
                    &Leftovers::of_incomplete(archive, listing)?,
                    options,
                )?
            }
            Ok(None)
                if listing
                    .0
                    .keys()
                    .any(|file| file.starts_with("shard-") && catalog::is_backup_file(file)) =>
            {
                print_line(&format!(
                    "{name}: has no {MANIFEST} and cannot be restored; --fix leaves it"
                ))?;
                false
            }
            Ok(None) => true,
            Err(error) => print_line(&format!(
                "{name}: {}. It cannot be restored.",
                error.downcast::<Corruption>()?
            ))
            .map(|()| false)?,
        };
    }
    if !has_backup {
        print_line("There is no backup.")?;
        anyhow::bail!(catalog::no_backup_message(store, &options.store, only));
    }
    Ok(is_healthy)
}

/// Lists or removes leftovers. Returns `true` if no removable ones remain.
fn clean_leftovers(
    archive: Archive<'_>,
    listing: &Listing,
    leftovers: &Leftovers,
    options: &Options,
) -> anyhow::Result<bool> {
    let is_old = listing.0.values().all(|file| file.age >= Some(LEFTOVER_AGE_MIN));
    let removes = is_old && options.fix && !options.dry_run;
    if removes {
        leftovers.remove(archive)?;
    }
    for StoredObject { name, bytes, .. } in leftovers.files() {
        print_line(&match (is_old, removes) {
            (_, true) => format!("{name}: belonged to no backup, {bytes} bytes, removed"),
            (true, _) => format!("{name}: belongs to no backup, {bytes} bytes; --fix removes it"),
            _ => format!("{name}: belongs to no backup yet, {bytes} bytes"),
        })?;
    }
    Ok(removes || !is_old || leftovers.files().is_empty())
}

fn check_backup(
    archive: Archive<'_>,
    manifest: Manifest,
    listing: &Listing,
    options: &Options,
) -> anyhow::Result<bool> {
    let (name, Chain { increments, gap }) = (archive.name, Chain::read(archive, &manifest, None)?);
    let plan =
        Plan { archive, manifest, second: increments.last().map(|last| last.until), increments };
    if let Some(gap) = &gap {
        print_line(&format!("{name}: its chain of increments ends early: {gap}"))?;
    }
    let is_intact = verify_files(&plan)? && gap.is_none();
    let trial = if is_intact && !options.quick { try_restore(&plan, options) } else { Ok(()) };
    stop::check()?;
    for line in losses::list(&plan.increments) {
        print_line(&format!("{name}: {line}"))?;
    }
    let coverage = match plan.second {
        Some(_) => format!(
            "any second from {} to {}",
            Timestamp::from_second(plan.manifest.first_second())?,
            plan.restore_point()?
        ),
        None => format!("{:.3}", plan.manifest.at),
    };
    let verdict = match &trial {
        Err(error) => print_line(&format!("{name}: {error:#}"))
            .map(|()| "checksums match, but a trial restore FAILED")?,
        Ok(()) if is_intact => "intact",
        Ok(()) => "NOT intact",
    };
    print_line(&format!("{name}: {verdict}; {} shards, {coverage}", plan.manifest.shards.len()))?;
    Ok(is_intact
        && trial.is_ok()
        && clean_leftovers(
            archive,
            listing,
            &Leftovers::after_chain(listing, plan.increments.len()),
            options,
        )?)
}

/// Prints the damaged files. Returns `true` if there are none.
fn verify_files(plan: &Plan<'_>) -> anyhow::Result<bool> {
    let files = || plan.manifest.files().chain(plan.increments.iter().flat_map(Increment::files));
    let bar = progress_bar(
        plan.archive.name.to_owned(),
        files().map(|file| file.bytes).fold(0, u64::saturating_add),
    );
    let mut is_intact = true;
    for file in files() {
        if let Err(error) = plan.archive.verify(file) {
            let Corruption(damage) = error.downcast()?;
            bar.suspend(|| print_line(&damage))?;
            is_intact = false;
        }
        bar.inc(file.bytes);
    }
    Ok(is_intact)
}

/// Runs every restore step that precedes access to the target.
fn try_restore(plan: &Plan<'_>, options: &Options) -> anyhow::Result<()> {
    let is_absent = |kind| {
        matches!(kind, Kind::Users | Kind::Settings) && !plan.manifest.state.contains_key(&kind)
    };
    let mut definitions =
        Definitions::read(plan, |kind| is_absent(kind).then_some("not in the backup"))?;
    let mut scratch = Scratch::temporary(options.scratch.as_deref())?;
    let dataset = Dataset::fetch(plan, &mut scratch, &options.modules)?;
    definitions.verify(&dataset, &scratch)?;
    dataset.scan_in_parallel("verifying", |_, _| Ok(())).map(drop)
}
