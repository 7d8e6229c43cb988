//! The check, and the first copy from the source's snapshots.

use std::collections::BTreeMap;
use std::fs::File;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use indicatif::HumanBytes;
use parking_lot::Mutex;
use slotward_topology::SlotRanges;

use super::changes::Changes;
use super::deployment::is_transient;
use super::discovery::Master;
use super::feed::Feed;
use super::follow::{Migration, REPORT_INTERVAL};
use super::values::SizedKey;
use crate::backup::restore::{Cluster, Dataset, Definitions, preflight};
use crate::backup::{report, warn};
use crate::stop;

const UNCHANGED: &str = "nothing was changed";
/// Covers a failover during the check.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
const CLOCK_SKEW_MS_MAX: i64 = 1000;

impl Migration<'_> {
    /// Checks that the target can take the source's data and, unless this is a dry run, copies it.
    pub(super) fn start(&mut self) -> anyhow::Result<()> {
        self.check_servers().context(UNCHANGED)?;
        ensure!(
            !(self.options.dry_run && self.copier.target.is_fenced().unwrap_or(false)),
            "the target refuses writes since its cutover, and the check would have to lift that. Without --dry-run, the check still comes before any change"
        );
        let dataset = self
            .with_retries(|this| {
                let masters = this.copier.source.masters.clone();
                let changes = Arc::clone(&this.copier.changes);
                let (dataset, feeds) = this.fetch_snapshots(&masters, &changes)?;
                this.feeds = feeds;
                Ok(dataset)
            })
            .context(UNCHANGED)?;
        // The target of a way back is the source of an earlier cutover.
        let fenced = match self.copier.target.is_fenced() {
            Ok(true) => self.copier.target.nodes(),
            _ => Vec::new(),
        };
        let lifted = self.copier.target.set_fence(&fenced, false);
        let checked = lifted.and_then(|()| self.with_retries(|this| this.check_data(&dataset)));
        if checked.is_err() {
            self.copier.target.set_fence(&fenced, true)?;
        }
        let mut definitions = checked.context(UNCHANGED)?;
        if self.options.dry_run {
            report("The check has passed. Nothing was changed (--dry-run).");
            return Ok(());
        }
        if !fenced.is_empty() {
            warn(
                "min-replicas-to-write was reset on the target. If a failover has saved it to a configuration file, run CONFIG REWRITE there",
            );
        }
        report("The check has passed. Copying the snapshots.");
        let loaded = self.with_retries(|this| this.load(&dataset, &mut definitions));
        self.remove_snapshots();
        loaded
    }

    fn with_retries<T>(
        &mut self,
        mut run: impl FnMut(&mut Self) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let mut first_failure = None;
        loop {
            stop::check()?;
            match self
                .copier
                .source
                .refresh()
                .and_then(|()| self.copier.target.refresh())
                .and_then(|()| run(self))
            {
                Err(error)
                    if is_transient(&error)
                        && first_failure.get_or_insert_with(Instant::now).elapsed()
                            < RETRY_TIMEOUT =>
                {
                    self.warn_and_wait(&error)
                }
                outcome => return outcome,
            }
        }
    }

    /// Checks versions, clocks, and the permissions for all later steps.
    fn check_servers(&mut self) -> anyhow::Result<()> {
        let source = &mut self.copier.source;
        let target = &mut self.copier.target;
        ensure!(
            source.is_at_least([6, 2]),
            "the source must run Redis 6.2 or later, which can pause writers"
        );
        ensure!(target.is_at_least([7, 0]), "the target must run Redis 7.0 or later");
        ensure!(
            !source.is_fenced().context("the cutover needs CONFIG at the source")?,
            "the source has already been cut over. To go back, swap --from and --to. To reuse it as it is, reset min-replicas-to-write on its nodes"
        );
        ensure!(
            self.options.target.replace || target.key_count() == 0,
            "the target holds keys: --replace drops them"
        );
        let leads = source.masters.iter().chain(&target.masters).map(|master| master.clock_lead_ms);
        let skew = leads.clone().max().unwrap_or(0) - leads.min().unwrap_or(0);
        if skew > CLOCK_SKEW_MS_MAX {
            warn(&format!(
                "the masters' clocks differ by {skew} ms, and TTLs will shift by as much"
            ));
        }
        let needed = [
            (
                source,
                "source",
                &[
                    "CLIENT PAUSE invalid",
                    "CONFIG SET min-replicas-to-write invalid",
                    "REPLCONF invalid",
                    "SCAN invalid",
                ][..],
            ),
            (target, "target", &["WAIT invalid 0", "SCAN invalid"]),
        ];
        for (side, name, commands) in needed {
            let context = || format!("the {name} refuses a command that the migration needs");
            for master in side.addresses() {
                for command in commands {
                    side.with_client(&master, |client| {
                        Ok(preflight::probe(client, &Vec::from_iter(command.split(' ')))?)
                    })
                    .with_context(context)?;
                }
            }
            side.chunks(0, vec![b"\0migration probe".to_vec()])
                .and_then(|chunks| {
                    side.read(0, &[SizedKey { bytes: 1 << 20, ..chunks[0][0].clone() }])
                })
                .with_context(context)?;
        }
        Ok(())
    }

    /// Downloads the masters' snapshots. The feeds go on recording changes.
    pub(super) fn fetch_snapshots(
        &self,
        masters: &[Master],
        changes: &Arc<Mutex<Changes>>,
    ) -> anyhow::Result<(Dataset, BTreeMap<String, Feed>)> {
        let mut feeds = BTreeMap::new();
        let mut snapshots = Vec::new();
        self.remove_snapshots();
        for (index, master) in masters.iter().enumerate() {
            let path = self.scratch.path().join(format!("shard-{index}.rdb"));
            let mut slots = SlotRanges::new();
            master
                .shard
                .slots
                .iter()
                .try_for_each(|(first, last)| slots.insert_range(*first, *last))?;
            let file = File::create(&path).context("cannot write to --scratch")?;
            feeds.insert(
                master.address().to_owned(),
                Feed::start(
                    &self.copier.source.access,
                    master.address(),
                    None,
                    Some(file),
                    changes,
                ),
            );
            snapshots.push((slots, path));
        }
        let mut reported = Instant::now();
        while !feeds.values().all(|feed| feed.progress().is_streaming) {
            feeds.values_mut().try_for_each(Feed::check)?;
            stop::sleep(Duration::from_millis(50));
            stop::check()?;
            if reported.elapsed() >= REPORT_INTERVAL {
                reported = Instant::now();
                report(&format!(
                    "Receiving snapshots: {}.",
                    HumanBytes(feeds.values().map(|feed| feed.progress().snapshot_bytes).sum())
                ));
            }
        }
        Ok((Dataset::from_snapshots(snapshots), feeds))
    }

    fn remove_snapshots(&self) {
        for path in std::fs::read_dir(self.scratch.path())
            .into_iter()
            .flatten()
            .flatten()
            .map(|entry| entry.path())
        {
            if path.extension().is_some_and(|extension| extension == "rdb") {
                let _remains = std::fs::remove_file(path);
            }
        }
    }

    fn check_data(&mut self, dataset: &Dataset) -> anyhow::Result<Definitions> {
        let mut types = BTreeMap::<_, u64>::new();
        let count = dataset.scan("reading", |db, entry| {
            *types.entry(entry.value.as_ref().type_name()).or_default() += 1;
            self.copier.note_loss(db, &entry.key, entry.value.as_ref());
            Ok(())
        })?;
        self.catalog = self.read_catalog(Some(dataset))?;
        let mut definitions = self.catalog.definitions();
        let access = self.target_access();
        let mut cluster = Cluster::connect(&access, self.options.target.replace)?;
        preflight::adapt_definitions(&mut cluster, &mut definitions)?;
        definitions.verify(dataset, &self.scratch)?;
        let memory =
            preflight::check(&mut cluster, dataset, &mut definitions, &self.options.target)?;
        let types: String =
            types.iter().map(|(name, count)| format!(", {name}: {count}")).collect();
        report(&format!("Keys: {count}{types}; {}.", self.catalog.summary()));
        memory.iter().for_each(|line| report(&format!("{line}.")));
        self.omitted.clone_from(&definitions.omitted);
        self.omissions().iter().for_each(|line| report(line));
        Ok(definitions)
    }

    fn load(&mut self, dataset: &Dataset, definitions: &mut Definitions) -> anyhow::Result<()> {
        let access = self.target_access();
        let options = &self.options.target;
        let mut cluster = Cluster::connect(&access, options.replace)?;
        let reported = definitions.omitted.len();
        cluster.prepare(definitions, &mut self.scratch, options)?;
        definitions.omitted[reported..]
            .iter()
            .for_each(|what| report(&format!("Not migrated: {what}.")));
        cluster.warn_if_unsaved(definitions);
        self.save_catalog()?;
        self.save_checkpoint()?;
        match cluster.send_keys(dataset, definitions, options) {
            Ok(count) => report(&format!("Copied {count} keys.")),
            Err(error) if is_transient(&error) => {
                warn(&format!("{error:#}. The comparison copies the remaining keys"))
            }
            Err(error) => {
                return Err(
                    error.context("the migration is incomplete; the same command resumes it")
                );
            }
        }
        Ok(())
    }
}
