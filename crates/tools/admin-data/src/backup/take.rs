//! `slotward backup`: a point-in-time backup of a whole cluster, continuous with `--follow`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::{self, Scope};
use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use clap::Args;
use indicatif::{MultiProgress, ProgressBar, ProgressStyle};
use jiff::Timestamp;
use slotward_admin_client::access::{Access, Topology};
use slotward_admin_client::client::ClientError;
use slotward_admin_client::copies::{self, CopyKind, CopyStatus};
use slotward_admin_client::output::{note, report, warn};
use slotward_admin_client::stop;
use slotward_backup_store::{Store, StoreOptions, UploadOptions};
use slotward_resp::info::field;

use super::archive::Archive;
use super::catalog;
use super::cut::cut;
use super::encryption::Keys;
use super::follow::{Monitor, Queue, Uploader, request_marks};
use super::link::LinkError;
use super::manifest::{FORMAT, HEAD, Head, MANIFEST, Manifest};
use super::origin::{self, Origin};
use super::pool::Pool;
use super::removal;
use super::retention::Retention;
use super::shard::{Copier, CutNotice, Report};
use super::state::{self, Kind, State};

/// Maximum number of attempts. A failover during a backup restarts it.
const ATTEMPTS_MAX: u32 = 3;
/// The longest wait before `--follow` tries a new backup.
const BACKOFF_MAX: Duration = Duration::from_secs(30);

/// The options of `backup`.
#[derive(Debug, Clone, Args)]
#[allow(clippy::struct_excessive_bools, reason = "flags of the command line")]
pub struct Options {
    /// Destination: a directory, or s3://BUCKET/PREFIX (credentials: AWS_ACCESS_KEY_ID,
    /// AWS_SECRET_ACCESS_KEY)
    store: String,
    /// Backup name; defaults to the current time
    #[arg(long)]
    name: Option<String>,
    /// Keep backing up writes until interrupted, for point-in-time restore to any second
    #[arg(long)]
    follow: bool,
    /// Interval between uploads of increments; bounds the data loss if the cluster is lost
    #[arg(long, default_value_t = 10, value_name = "SECONDS", requires = "follow",
          value_parser = clap::value_parser!(u32).range(1..=86_400))]
    every: u32,
    /// Remove this deployment's older backups once this one is complete; keep a count (7) or a
    /// duration (36h, 14d, 8w)
    #[arg(long, value_name = "COUNT|TIME")]
    keep: Option<Retention>,
    /// Treat this backup, and the older ones of its deployment, as this deployment's own
    #[arg(long, value_name = "NAME")]
    adopt: Option<String>,
    /// Only list the backups that --keep would remove; take none
    #[arg(long, requires = "keep")]
    dry_run: bool,
    /// Encrypt to this age public key (age1…); may be repeated
    #[arg(long, value_name = "KEY")]
    recipient: Vec<String>,
    /// Write an unencrypted backup even if the servers encrypt their files
    #[arg(long, env = "BACKUP_ALLOW_PLAINTEXT")]
    allow_plaintext: bool,
    /// Leave out the users
    #[arg(long)]
    skip_users: bool,
    /// Leave out a cluster's changes of indexes after the snapshot
    #[arg(long)]
    skip_indexes: bool,
    /// Leave out the cluster-wide settings
    #[arg(long)]
    skip_settings: bool,
    #[command(flatten)]
    store_options: StoreOptions,
    #[command(flatten)]
    uploads: UploadOptions,
}

impl Options {
    fn skipped(&self) -> Vec<Kind> {
        let is_skipped = |kind: &Kind| match kind {
            Kind::Functions => false,
            Kind::Indexes => self.skip_indexes,
            Kind::Users => self.skip_users,
            Kind::Settings => self.skip_settings,
        };
        Kind::all().filter(is_skipped).collect()
    }

    /// The checksums of the manifests that `--adopt` applies to.
    fn adopted(&self, store: &dyn Store) -> anyhow::Result<BTreeSet<String>> {
        let Some(name) = &self.adopt else { return Ok(BTreeSet::new()) };
        let backups = catalog::backups(store)?.0;
        let from_named = backups.iter().skip_while(|backup| backup.name != *name);
        let mut manifests = from_named.map(|backup| &backup.manifest);
        let Some(named) = manifests.next() else {
            anyhow::bail!("--adopt: the store has no complete backup named {name}");
        };
        let mut lineage = origin::Lineage::new(named, origin::Evidence::Address);
        let adopted = manifests.filter(|older| lineage.admit(older)).chain([named]);
        Ok(adopted.map(|manifest| manifest.checksum.clone()).collect())
    }
}

/// The progress of an attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Preparing,
    Copying,
    /// The manifest may be in the store even if its upload has failed.
    Committing,
    Complete,
}

/// Takes a backup. With `--follow`, takes a new one whenever the chain of increments breaks.
pub(crate) fn run(access: &Access, options: &Options) -> anyhow::Result<()> {
    stop::listen_with_timeout(std::time::Duration::from_secs(75))?;
    let keys = &Keys::for_writing(&options.recipient)?;
    let mut store_options = options.store_options.clone();
    store_options.uploads = options.uploads.clone();
    let store = &*slotward_backup_store::open(&options.store, &store_options)?;
    let now = || Timestamp::now().strftime("%Y-%m-%dT%H-%M-%SZ").to_string();
    let mut name = options.name.clone().unwrap_or_else(now);
    let is_plain = !name.is_empty() && !name.starts_with('.') && !name.contains(['/', '\\']);
    ensure!(is_plain, "'{name}' cannot be the name of a backup");
    if let Some(keep) = options.keep.filter(|_| options.dry_run) {
        let mut next = origin::next_manifest(access)?;
        next.origin.get_or_insert_default().adopted = options.adopted(store)?;
        keep.try_apply(Archive { store, name: &name, keys }, &next, true)?;
        report("Nothing was changed (--dry-run).");
        return Ok(());
    }
    let mut attempts = 0;
    let mut has_followed = false;
    let mut backoff = Duration::ZERO;
    loop {
        // With count-based retention, a crash-looping master would displace all good backups within
        // minutes.
        let keep =
            options.keep.filter(|keep| !has_followed || matches!(keep, Retention::Window(_)));
        let archive = Archive { store, name: &name, keys };
        let mut attempt = Attempt { access, options, archive, keep, phase: Phase::Preparing };
        let started = Instant::now();
        let Err(error) = attempt.take_backup() else { return Ok(()) };
        attempts += 1;
        has_followed |= attempt.phase == Phase::Complete;
        let is_transient = match error.downcast_ref() {
            // Another snapshot would burden the node, and end in the same way.
            Some(LinkError::OutputLimit(_)) => false,
            Some(_) => true,
            None => error.is::<ClientError>(),
        };
        let is_retryable = is_transient && attempts < ATTEMPTS_MAX;
        let error = attempt.clean_up(error);
        if stop::is_requested() || !(has_followed || is_retryable) {
            return Err(error);
        }
        warn(&format!("{error:#}; starting a new backup"));
        if attempt.phase == Phase::Complete && started.elapsed() > BACKOFF_MAX {
            backoff = Duration::ZERO;
        }
        stop::sleep(if has_followed { backoff } else { Duration::from_secs(1) });
        backoff = (backoff * 2).clamp(Duration::from_secs(1), BACKOFF_MAX);
        if has_followed {
            name = options.name.as_ref().map_or_else(now, |name| format!("{name}-{}", now()));
        }
    }
}

/// In a follower region, the data is older than the backup's time.
fn warn_of_region_lag(pool: &mut Pool<'_>, masters: &[&str]) {
    let lags = masters.iter().filter_map(|master| {
        let info = pool.with(master, |client| client.text(&["INFO", "regions"])).ok()?;
        Some(field(&info, "region_lag_ms")?.parse().unwrap_or(u64::MAX))
    });
    let lag = match lags.max() {
        None => return,
        Some(u64::MAX) => "an unknown time".to_owned(),
        Some(lag) => format!("up to {lag} ms"),
    };
    warn(&format!("this region lags the other one by {lag}: the backup may lack those writes"));
}

/// A backup in progress.
struct Attempt<'a> {
    access: &'a Access,
    options: &'a Options,
    archive: Archive<'a>,
    keep: Option<Retention>,
    phase: Phase,
}

impl<'a> Attempt<'a> {
    /// Removes an incomplete backup, and adds to the error what is left in the store.
    fn clean_up(&self, error: anyhow::Error) -> anyhow::Error {
        let name = self.archive.name;
        error.context(match self.phase {
            Phase::Preparing => "no backup was taken".to_owned(),
            Phase::Copying if removal::remove_failed(self.archive).is_ok() => {
                "no backup was taken, and nothing is left of it".to_owned()
            }
            Phase::Copying => {
                "no backup was taken; `slotward check backup --fix` removes its files".to_owned()
            }
            Phase::Committing => {
                format!("backup {name} may be incomplete, which `slotward check backup` shows")
            }
            Phase::Complete => format!("backup {name} is complete, but following it ended"),
        })
    }

    /// The shards with slots or keys. With `--follow`, empty masters are added after the cut.
    fn topology(&self) -> anyhow::Result<Topology> {
        let mut pool = Pool::new(self.access);
        let mut topology = pool.topology()?;
        topology.shards.retain(|shard| {
            !shard.slots.is_empty()
                || pool
                    .with(&shard.master, |client| client.text(&["INFO", "keyspace"]))
                    .is_ok_and(|info| info.contains("keys="))
        });
        Ok(topology)
    }

    fn take_backup(&mut self) -> anyhow::Result<()> {
        let topology = self.topology()?;
        let server = self.server_version(&topology.shards[0].master)?;
        ensure!(
            !self.options.follow || server.starts_with("slotward"),
            "--follow needs Slotward nodes, which write time marks to their logs. For a one-time \
             backup of these servers, leave --follow out"
        );
        let mut origin = Origin::read(&mut Pool::new(self.access), &topology)?;
        ensure!(
            !origin.is_encrypted || self.archive.keys.encrypts() || self.options.allow_plaintext,
            "the servers encrypt their files, and this backup would be plaintext: encrypt it with \
             --recipient (a public key from `age-keygen`), or accept that with --allow-plaintext"
        );
        origin.adopted = self.options.adopted(self.archive.store)?;
        removal::reserve(self.archive, &self.options.store)?;
        self.phase = Phase::Copying;
        thread::scope(|scope| {
            let (sender, reports) = channel();
            let mut copiers = Copiers {
                reports,
                cut_notices: Vec::new(),
                cancelled: Arc::default(),
                bars: MultiProgress::new(),
            };
            for (index, shard) in topology.shards.iter().enumerate() {
                let (cut_sender, cut_notices) = channel();
                copiers.cut_notices.push(cut_sender);
                let reports = sender.clone();
                let cancelled = Arc::clone(&copiers.cancelled);
                let bar = copiers.bars.add(bar(index));
                let copier = Copier {
                    access: self.access,
                    archive: self.archive,
                    index,
                    shard,
                    cancelled,
                    bar,
                };
                scope.spawn(move || copier.run(&reports, &cut_notices));
            }
            drop(sender);
            self.coordinate(scope, &topology, &copiers, server, origin)
        })
    }

    fn coordinate<'s>(
        &mut self,
        scope: &'s Scope<'s, '_>,
        topology: &Topology,
        copiers: &Copiers,
        server: String,
        origin: Origin,
    ) -> anyhow::Result<()>
    where
        'a: 's,
    {
        let sources = copiers.gather(
            |report| if let Report::Started(source) = report { Some(source) } else { None },
            || (),
        )?;
        let masters: Vec<&str> =
            topology.shards.iter().map(|shard| shard.master.as_str()).collect();
        let mut pool = Pool::new(self.access);
        // A master keeps a log once it has a reader. Every second after the cut needs a time mark.
        for master in masters.iter().filter(|_| self.options.follow) {
            pool.with(master, |client| request_marks(client, &[]))?;
        }
        let cut = cut(self.access, &masters, topology.is_cluster)?;
        warn_of_region_lag(&mut pool, &masters);
        let state = state::fetch_all(
            &mut self.access.connect(masters[0])?,
            topology.is_cluster,
            server.starts_with("slotward"),
            &self.options.skipped(),
        )?;
        ensure!(
            self.topology()?.shards.iter().all(|shard| masters.contains(&shard.master.as_str())),
            LinkError::Broken(std::io::Error::other("slots have changed their master"))
        );
        let queue =
            self.options.follow.then(|| Arc::new(Queue::new(&cut, topology, self.options.every)));
        if let Some(queue) = queue.clone() {
            let monitor = Monitor::new(self.access, self.archive, &cut, state.clone());
            let cancelled = Arc::clone(&copiers.cancelled);
            scope.spawn(move || monitor.run(&queue, &cancelled));
        }
        for (cut_sender, (point, claim)) in
            copiers.cut_notices.iter().zip(cut.points.into_iter().zip(cut.claims))
        {
            // A thread that has exited reports its own error.
            let _ended = cut_sender.send(CutNotice { point, claim, queue: queue.clone() });
        }
        let mut manifest = Manifest {
            format: FORMAT,
            slotward: env!("CARGO_PKG_VERSION").to_owned(),
            server,
            origin: Some(origin),
            at: cut.at,
            held_ms: u64::try_from(cut.paused.as_millis())?,
            is_cluster: topology.is_cluster,
            shards: copiers.gather(
                |report| if let Report::Copied(copy) = report { Some(*copy) } else { None },
                || copiers.show_progress(self.access, &sources),
            )?,
            is_followed: self.options.follow,
            ..Manifest::default()
        };
        self.commit(&mut manifest, &state)?;
        if let Some(refusal) = pool.report_backup_time(topology, manifest.at.as_second()) {
            warn(&format!("the nodes do not record the time of this backup: {refusal}"));
        }
        self.print_summary(&manifest);
        if let (Some(keep), archive) = (self.keep, self.archive) {
            let manifest = manifest.clone();
            scope.spawn(move || keep.apply(archive, &manifest));
        }
        queue.map_or(Ok(()), |queue| Uploader::new(self.archive, &queue, pool, &manifest).run())
    }

    fn commit(&mut self, manifest: &mut Manifest, state: &State) -> anyhow::Result<()> {
        for (kind, content) in state {
            manifest.state.insert(*kind, kind.store(self.archive, "", content)?);
        }
        if manifest.is_followed {
            let next_at = Some(Timestamp::now().as_second() + i64::from(self.options.every));
            self.archive.write_json(HEAD, &Head { next_at, ..Head::default() })?;
        }
        self.phase = Phase::Committing;
        manifest.checksum = self.archive.write_json(MANIFEST, manifest)?;
        self.phase = Phase::Complete;
        removal::unmark(self.archive);
        Ok(())
    }

    fn server_version(&self, master: &str) -> anyhow::Result<String> {
        let info = self.access.connect(master)?.text(&["INFO", "server"])?;
        let version = |name: &str| Some(format!("{name} {}", field(&info, name)?));
        let names = ["slotward_version", "valkey_version", "redis_version"];
        Ok(names.into_iter().filter_map(version).collect::<Vec<_>>().join(", "))
    }

    fn print_summary(&self, manifest: &Manifest) {
        let bytes: u64 = manifest.files().map(|file| file.bytes).sum();
        let from_replicas = manifest.shards.iter().filter(|shard| shard.source != shard.master);
        report(&format!(
            "Backup {}: all writes acknowledged before {:.3}, {} shards ({} of them from replicas), {} MB; \
             writes waited for {} ms.",
            self.archive.name,
            manifest.at,
            manifest.shards.len(),
            from_replicas.count(),
            bytes.div_ceil(1_000_000),
            manifest.held_ms,
        ));
    }
}

fn bar(index: usize) -> ProgressBar {
    let bar = ProgressBar::no_length();
    let style =
        ProgressStyle::with_template("{spinner} {prefix} {bytes} {bytes_per_sec} {elapsed}");
    bar.set_style(style.expect("the template is well-formed"));
    bar.set_prefix(format!("shard {}", index + 1));
    bar.enable_steady_tick(Duration::from_millis(100));
    bar
}

/// The threads that copy the shards. Dropping this cancels them.
struct Copiers {
    reports: Receiver<(usize, Report)>,
    cut_notices: Vec<Sender<CutNotice>>,
    cancelled: Arc<AtomicBool>,
    bars: MultiProgress,
}

impl Copiers {
    /// Prints what the sources report, since only they know how much is left.
    fn show_progress(&self, access: &Access, sources: &[String]) {
        for source in sources {
            for copy in CopyStatus::query(access, source, &[CopyKind::Backup]) {
                self.bars.suspend(|| note(&format!("{source}: {copy}")));
            }
        }
    }

    /// Waits for one report from each shard, and calls `show_progress` now and then.
    fn gather<T>(
        &self,
        pick: impl Fn(Report) -> Option<T>,
        show_progress: impl Fn(),
    ) -> anyhow::Result<Vec<T>> {
        let mut found = BTreeMap::new();
        let mut shown_at = Instant::now();
        while found.len() < self.cut_notices.len() {
            stop::check()?;
            match self.reports.recv_timeout(Duration::from_millis(100)) {
                Ok((_, Report::Failed(error))) => return Err(error),
                Ok((index, report)) => found.extend(pick(report).map(|picked| (index, picked))),
                Err(RecvTimeoutError::Timeout) if shown_at.elapsed() >= copies::REPORT_INTERVAL => {
                    show_progress();
                    shown_at = Instant::now();
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => {
                    bail!("the threads that copy the shards have ended")
                }
            }
        }
        Ok(found.into_values().collect())
    }
}

impl Drop for Copiers {
    fn drop(&mut self) {
        self.cancelled.store(true, Ordering::Relaxed);
    }
}
