//! `slotward restore`: loads a backup into a cluster with any number of shards.
//!
//! **Invariant:** the target changes only after the whole backup was fetched, replayed, and verified against it.

mod cluster;
mod dataset;
mod definitions;
mod engine;
mod folders;
mod plan;
pub(crate) mod preflight;
mod scan;
mod scratch;

use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context, ensure};
use clap::Args;
use jiff::Timestamp;
use slotward_admin_client::access::Access;
use slotward_admin_client::output::report;
use slotward_admin_client::stop;
use slotward_backup_store::StoreOptions;

use super::archive::{Archive, checksum};
use super::encryption::{ENCRYPTED_SUFFIX, IdentityOptions, Keys};
use super::manifest::Manifest;
use super::state::Kind;
use crate::encryption::KeyFileOption;
use crate::modules::ModuleOptions;
pub(crate) use cluster::Cluster;
pub(crate) use dataset::Dataset;
pub(crate) use definitions::Definitions;
pub(super) use plan::Plan;
pub(crate) use scratch::{AlreadyRunning, Scratch};

/// How long a restore may wait for a node or the store after Ctrl-C.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// The options of `restore`.
#[derive(Debug, Clone, Args)]
#[allow(clippy::struct_excessive_bools, reason = "flags of the command line")]
pub struct Options {
    /// Backup location: a directory, or s3://BUCKET/PREFIX
    store: String,
    /// Backup name; defaults to the newest suitable backup
    #[arg(long)]
    name: Option<String>,
    /// Restore all writes acknowledged before this second, e.g. 2026-11-21T10:00:00Z (needs
    /// `backup --follow`); UTC if no zone is given
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    to_time: Option<Timestamp>,
    /// Write snapshots to these data directories instead of restoring into a running cluster; slots
    /// are split evenly in the order given
    #[arg(long, value_name = "DIR", value_delimiter = ',')]
    folders: Vec<PathBuf>,
    #[command(flatten)]
    target: TargetOptions,
    /// Scratch directory with space for the backup plus one shard
    #[arg(long, value_name = "DIR")]
    scratch: Option<PathBuf>,
    #[command(flatten)]
    modules: ModuleOptions,
    /// Restore the users, except the one running the restore and the one that nodes log in as
    #[arg(long, conflicts_with = "folders")]
    users: bool,
    /// Restore the settings that all nodes share, except secrets
    #[arg(long, conflicts_with = "folders")]
    settings: bool,

    /// Restore up to the first missing or damaged increment
    #[arg(long)]
    accept_gap: bool,

    /// Resume an interrupted restore from the files it left in --scratch
    #[arg(long)]
    resume: bool,
    /// Verify the backup against the target, and change nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    keys: KeyFileOption,
    #[command(flatten)]
    identity: IdentityOptions,
    #[command(flatten)]
    store_options: StoreOptions,
}

/// What may be lost at the target.
#[derive(Debug, Clone, Args)]
#[allow(clippy::struct_excessive_bools, reason = "flags of the command line")]
pub(crate) struct TargetOptions {
    /// Delete the target's existing data
    #[arg(long)]
    pub(crate) replace: bool,
    /// Skip search indexes, for a target that does not support them
    #[arg(long)]
    pub(crate) skip_indexes: bool,
    /// Continue even if the keys may not fit in maxmemory
    #[arg(long)]
    pub(crate) allow_eviction: bool,
    /// Continue even if the source encrypts its files and the target does not
    #[arg(long, env = "BACKUP_ALLOW_PLAINTEXT")]
    pub(crate) allow_plaintext: bool,
}

/// Parses a timestamp. Defaults to UTC, like all times that these commands print.
fn parse_time(text: &str) -> Result<Timestamp, String> {
    let in_utc = || format!("{text}Z").parse::<Timestamp>();
    text.parse().or_else(|_| in_utc()).map_err(|error: jiff::Error| {
        format!("{error}; a time looks like 2026-11-21T10:00:00, or with a zone 2026-11-21T10:00:00+01:00")
    })
}

impl Options {
    /// Returns the reason to skip this kind, if any.
    fn skip_reason(&self, kind: Kind) -> Option<&'static str> {
        match kind {
            Kind::Functions => None,
            Kind::Indexes => self.target.skip_indexes.then_some("--skip-indexes"),
            Kind::Users | Kind::Settings if !self.folders.is_empty() => {
                Some("snapshots do not hold them")
            }
            Kind::Users => (!self.users).then_some("--users restores them"),
            Kind::Settings => (!self.settings).then_some("--settings restores them"),
        }
    }
}

/// Opens the scratch directory. Also returns whether this resumes a run that already emptied the
/// target.
fn open_scratch(
    access: &Access,
    plan: &Plan<'_>,
    options: &Options,
) -> anyhow::Result<(Scratch, bool)> {
    let parent = options.scratch.as_deref();
    let source = &checksum(&serde_json::json!([plan.manifest.checksum, plan.second]))[..12];
    let target =
        &checksum(&serde_json::json!([access.seeds(), format!("{:?}", options.folders)]))[..8];
    let mut interrupted_id = None;
    if options.resume && access.has_seeds() {
        interrupted_id =
            Scratch::find_interrupted(parent, source, &Cluster::connect(access, true)?.repl_ids());
        if interrupted_id.is_none() {
            report("No earlier run has written keys to this target.");
        }
    }
    let scratch = match &interrupted_id {
        _ if options.dry_run => Scratch::temporary(parent)?,
        Some(id) => Scratch::open(parent, id, true)?.resumed(),
        None => Scratch::open(parent, &format!("{source}-{target}"), options.resume)?,
    };
    Ok((scratch, interrupted_id.is_some()))
}

/// The checks that need no download.
fn check_target(
    access: &Access,
    manifest: &Manifest,
    options: &Options,
    may_hold_keys: bool,
) -> anyhow::Result<()> {
    // Plaintext was accepted already if the backup is not encrypted.
    let is_encrypted = manifest.origin.as_ref().is_some_and(|origin| origin.is_encrypted)
        && manifest.files().any(|file| file.name.ends_with(ENCRYPTED_SUFFIX));
    let needs_key = is_encrypted && !options.target.allow_plaintext;
    if access.has_seeds() {
        let cluster = Cluster::connect(access, may_hold_keys)?;
        return if needs_key { cluster.ensure_encrypted() } else { Ok(()) };
    }
    ensure!(
        !needs_key || slotward_encryption::key_store().is_enabled(),
        "the source encrypted its files, and these snapshots would be plaintext: encrypt them with \
         --encryption-key-file, or accept that with --allow-plaintext"
    );
    folders::check(&options.folders, options.target.replace)
}

/// Restores a backup.
pub(crate) fn run(access: &Access, options: &Options) -> anyhow::Result<()> {
    const UNCHANGED: &str = "nothing was changed";
    ensure!(
        access.has_seeds() == options.folders.is_empty(),
        "specify exactly one target: --cluster HOST:PORT or --folders"
    );
    ensure!(
        options.to_time.is_none_or(|time| time.subsec_nanosecond() == 0),
        "--to-time takes whole seconds"
    );
    stop::listen_with_timeout(STOP_TIMEOUT)?;
    options.keys.load()?;
    let keys = &Keys::for_reading(&options.identity)?;
    let store = &*slotward_backup_store::open(&options.store, &options.store_options)?;
    let (name, manifest) = plan::choose(store, options)?;
    let archive = Archive { store, name: &name, keys };
    let plan = Plan::read(archive, manifest, options)?;
    report(&format!(
        "Restoring {name}: all writes acknowledged before {:.3}.",
        plan.restore_point()?
    ));
    let (mut scratch, has_begun) = open_scratch(access, &plan, options)?;
    let may_hold_keys = options.target.replace || has_begun;
    check_target(access, &plan.manifest, options, may_hold_keys)?;
    let mut definitions =
        Definitions::read(&plan, |kind| options.skip_reason(kind)).context(UNCHANGED)?;
    let dataset = Dataset::fetch(&plan, &mut scratch, &options.modules).context(UNCHANGED)?;
    definitions.verify(&dataset, &scratch).context(UNCHANGED)?;
    let result = if access.has_seeds() {
        let mut cluster = Cluster::connect(access, may_hold_keys)?;
        preflight::check(&mut cluster, &dataset, &mut definitions, &options.target)
            .context(UNCHANGED)?;
        let restore = || cluster.restore(&dataset, &mut definitions, &mut scratch, &options.target);
        (!options.dry_run).then(restore).transpose().with_context(|| {
            let time = plan.second.and_then(|_| plan.restore_point().ok()).map(|time| format!(" --to-time {time}"));
            let time = time.unwrap_or_default();
            let files = scratch.path().display();
            format!("the restore is incomplete; continue with --resume --name {name}{time}, or remove {files}")
        })?
    } else if options.dry_run {
        dataset.scan_in_parallel("verifying", |_, _| Ok(())).map(|_| None)?
    } else {
        Some(folders::write_snapshots(&options.folders, &dataset, &definitions)?)
    };
    scratch.finish();
    if let count @ 1.. = dataset.unserved.load(Ordering::Relaxed) {
        definitions.omitted.push(format!("{count} keys on masters that did not serve their slots (copies or remains of a slot move)"));
    }
    report(
        result
            .as_deref()
            .unwrap_or("The backup can be restored there. Nothing was changed (--dry-run)."),
    );
    definitions.summary(result.is_some()).iter().for_each(|line| report(line));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::parse_time;

    #[test]
    fn a_time_without_a_zone_is_utc() {
        let want = parse_time("2026-11-21T10:00:00Z").unwrap();
        for text in ["2026-11-21T10:00:00", "2026-11-21 10:00", "2026-11-21T11:00:00+01:00"] {
            assert_eq!(parse_time(text), Ok(want), "{text}");
        }
        assert!(parse_time("yesterday").unwrap_err().contains("a time looks like"));
    }
}
