//! The check, and the first copy from the source's snapshots.

use std::collections::BTreeMap;
use std::io::Write;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use indicatif::HumanBytes;
use parking_lot::Mutex;
use slotward_admin_client::copies::{CopyKind, CopyStatus};
use slotward_admin_client::output::{report, warn};
use slotward_admin_client::stop;
use slotward_encryption::Policy;
use slotward_keyspace::{DbIndex, EntryRef};
use slotward_rdb::{Preamble, RdbOptions, Writer};
use slotward_topology::SlotRanges;
use slotward_types::UnixMillis;

use super::changes::Changes;
use super::discovery::{Master, Product};
use super::feed::{self, Feed};
use super::follow::{Migration, REPORT_INTERVAL};
use super::side::is_transient;
use super::values::SizedKey;
use crate::backup::restore::{Cluster, Dataset, Definitions, preflight};

const UNWRITABLE: &str = "cannot write to --scratch";
const UNCHANGED: &str = "nothing was changed";
/// Covers a failover during the check.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
/// How often an attempt that outlasts [`RETRY_TIMEOUT`] is repeated.
const LONG_RETRIES_MAX: u32 = 2;
const CLOCK_SKEW_MS_MAX: i64 = 1000;

/// Limits the retries of a step by the time for which it has been failing, not working.
#[derive(Default)]
struct Retries {
    failing_since: Option<Instant>,
    long_count: u32,
}

impl Retries {
    /// Whether to repeat an attempt that has just failed.
    fn allows(&mut self, started: Instant, now: Instant) -> bool {
        if now - started >= RETRY_TIMEOUT {
            self.long_count += 1;
            self.failing_since = None;
        }
        self.long_count <= LONG_RETRIES_MAX
            && now - *self.failing_since.get_or_insert(now) < RETRY_TIMEOUT
    }
}

impl Migration<'_> {
    /// Checks that the target can take the source's data and, unless this is a dry run, copies it.
    pub(super) fn start(&mut self) -> anyhow::Result<()> {
        self.check_servers().context(UNCHANGED)?;
        self.with_retries(Self::check_encryption).context(UNCHANGED)?;
        ensure!(
            !(self.options.dry_run && self.copier.target.is_fenced().unwrap_or(false)),
            "the target refuses writes since its cutover, and the check would have to lift that. Without --dry-run, the check still comes before any change"
        );
        let dataset = self.fetch_dataset().context(UNCHANGED)?;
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
        for failure in self.copier.target.save_fence(&fenced) {
            warn(&format!(
                "min-replicas-to-write was reset on the target, but not in its configuration file: {failure}"
            ));
        }
        report("The check has passed. Copying the snapshots.");
        let loaded = self.with_retries(|this| this.load(&dataset, &mut definitions));
        self.remove_snapshots();
        loaded
    }

    /// Keeps the data of an encrypted source off a target without a key.
    fn check_encryption(&mut self) -> anyhow::Result<()> {
        let source = &mut self.copier.source;
        if self.options.target.allow_plaintext || source.product() != Product::Slotward {
            return Ok(());
        }
        for address in source.addresses() {
            let info = source.call(&address, &["INFO", "encryption"])?;
            if Policy::from_info(info.as_str().unwrap_or_default()) != Policy::Plaintext {
                return Cluster::connect(&self.target_access(), true)?.ensure_encrypted();
            }
        }
        Ok(())
    }

    fn fetch_dataset(&mut self) -> anyhow::Result<Dataset> {
        if !self.scans() {
            let fetched = self.with_retries(|this| {
                let masters = this.copier.source.masters.clone();
                let changes = Arc::clone(&this.copier.changes);
                let (dataset, feeds) = this.fetch_snapshots(&masters, &changes)?;
                this.feeds = feeds;
                Ok(dataset)
            });
            match fetched {
                Err(error) if feed::is_forbidden(&error) => self.fall_back_to_scan(error)?,
                fetched => return self.check_own_cutover_options().and(fetched),
            }
        }
        self.check_own_cutover_options()?;
        self.scan_to_snapshot()
    }

    fn check_own_cutover_options(&self) -> anyhow::Result<()> {
        let fence = &self.options.cutover_options.fence;
        if self.options.cutover {
            fence.check(self.scans()).and_then(|()| self.check_fence(fence))
        } else {
            Ok(())
        }
    }

    /// Reads all keys into a file, so that they are checked like a snapshot. It may miss keys that
    /// change or move meanwhile, which the first comparison copies.
    fn scan_to_snapshot(&mut self) -> anyhow::Result<Dataset> {
        self.remove_snapshots();
        let path = self.scratch.path().join("scan.rdb");
        let mut file = self.scratch.store().create(&path).context(UNWRITABLE)?;
        let mut writer = Writer::new(
            &Preamble::default(),
            RdbOptions { compress: false, ..RdbOptions::default() },
        );
        let mut reported = Instant::now();
        for master in self.copier.source.masters.clone() {
            for db in master.databases() {
                let mut next = Some("0".to_owned());
                while let Some(cursor) = next {
                    stop::check()?;
                    let mut save = |this: &mut Self| {
                        this.save_page(master.address(), db, &cursor, &mut writer, &mut file)
                    };
                    next = match save(self) {
                        Err(error) if is_transient(&error) => self.with_retries(save)?,
                        outcome => outcome?,
                    };
                    if reported.elapsed() >= REPORT_INTERVAL {
                        reported = Instant::now();
                        report(&format!(
                            "Scanning: {} of {} keys.",
                            writer.entries(),
                            self.copier.source.key_count()
                        ));
                    }
                }
            }
        }
        file.write_all(&writer.finish()).context(UNWRITABLE)?;
        Ok(Dataset::from_snapshots(&self.scratch, vec![(SlotRanges::full(), path)]))
    }

    /// Saves the keys of one page. Returns the cursor of the next, if there is one.
    fn save_page(
        &mut self,
        address: &str,
        db: u16,
        cursor: &str,
        writer: &mut Writer,
        file: &mut dyn Write,
    ) -> anyhow::Result<Option<String>> {
        let source = &mut self.copier.source;
        if !source.masters.iter().any(|master| master.address() == address) {
            warn(&format!(
                "{address} is no longer a master. Its remaining keys are checked when they are copied"
            ));
            return Ok(None);
        }
        let (next, names) = source.scan_page(address, db, cursor)?;
        for keys in source.chunks(db, names)? {
            for (key, stored) in keys.iter().zip(source.read(db, &keys)?) {
                let Some(stored) = stored else { continue };
                let expires_at = stored.expires_at.map(UnixMillis);
                writer.entry(
                    DbIndex(db),
                    &EntryRef { key: &key.name, value: stored.value.as_ref(), expires_at },
                );
            }
            file.write_all(&writer.take()).context(UNWRITABLE)?;
        }
        Ok((next != "0").then_some(next))
    }

    fn with_retries<T>(
        &mut self,
        mut run: impl FnMut(&mut Self) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let mut retries = Retries::default();
        loop {
            stop::check()?;
            let started = Instant::now();
            match self
                .copier
                .source
                .refresh()
                .and_then(|()| self.copier.target.refresh())
                .and_then(|()| run(self))
            {
                Err(error) if is_transient(&error) && retries.allows(started, Instant::now()) => {
                    self.warn_and_wait(&error)
                }
                outcome => return outcome,
            }
        }
    }

    /// Checks versions, clocks, and the permissions for all later steps.
    fn check_servers(&mut self) -> anyhow::Result<()> {
        self.choose_method()?;
        let source = &mut self.copier.source;
        let target = &mut self.copier.target;
        ensure!(target.is_at_least([7, 0]), "the target must run Redis 7.0 or later");
        ensure!(
            !source.is_fenced()?,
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
            (source, "source", &["SCAN invalid"][..]),
            (target, "target", &["WAIT invalid 0", "SCAN invalid"]),
        ];
        for (side, name, commands) in needed {
            let context = || format!("the {name} refuses a command that the migration needs");
            side.probe(commands).with_context(context)?;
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
            let file = self.scratch.store().create(&path).context(UNWRITABLE)?;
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
                let access = &self.copier.source.access;
                for address in feeds.keys() {
                    for copy in CopyStatus::query(access, address, &[CopyKind::Backup]) {
                        report(&format!("{address}: {copy}."));
                    }
                }
            }
        }
        Ok((Dataset::from_snapshots(&self.scratch, snapshots), feeds))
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
        // The source may write any type, or flush, at any time.
        anyhow::ensure!(
            !cluster.is_active_region(),
            "slotward migrate is not supported with active-active replication: migrate first, then join the other region"
        );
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
        cluster.save_definitions(definitions)?;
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_of_a_long_attempt_does_not_use_up_the_retries() {
        let start = Instant::now();
        let run = |attempts: &[(u64, u64)]| {
            let mut retries = Retries::default();
            let at = |seconds| start + Duration::from_secs(seconds);
            attempts.iter().take_while(|(from, to)| retries.allows(at(*from), at(*to))).count()
        };
        assert_eq!(run(&[(0, 1), (30, 31), (70, 71)]), 2);
        assert_eq!(run(&[(0, 1), (1, 900), (900, 901), (901, 1800), (1800, 2700)]), 4);
    }
}
