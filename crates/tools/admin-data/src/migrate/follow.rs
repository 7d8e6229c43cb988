//! The main loop: keeps the target in sync until a cutover succeeds.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::net::UnixListener;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use slotward_admin_client::access::Access;
use slotward_admin_client::output::{report, warn};
use slotward_admin_client::stop;

use super::Options;
use super::catalog::Catalog;
use super::compare::Comparison;
use super::copier::{Copier, ROUND_KEYS};
use super::discovery::Master;
use super::feed::{Feed, Position};
use super::side::{Side, is_transient};
use super::source_loss::KnownMaster;
use super::state::{self, Message, Requester};
use super::watch::Mechanism;
use crate::backup::restore::Scratch;
use crate::backup::state::Argv;

pub(super) const REPORT_INTERVAL: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const CATALOG_INTERVAL: Duration = Duration::from_secs(2);
/// Lets the changes of a hot key accumulate.
const IDLE_INTERVAL: Duration = Duration::from_millis(20);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// The shortest time between two comparisons of a source without `PSYNC`.
const COMPARISON_INTERVAL_MIN: Duration = Duration::from_secs(5);

/// When something was last done.
#[derive(Default)]
struct Timer(Option<Instant>);

impl Timer {
    fn is_due(&mut self, interval: Duration) -> bool {
        let is_due = self.0.is_none_or(|last| last.elapsed() >= interval);
        if is_due {
            self.0 = Some(Instant::now());
        }
        is_due
    }
}

#[derive(Default)]
struct Timers {
    poll: Timer,
    catalog: Timer,
    report: Timer,
    warning: Timer,
}

pub(super) struct Migration<'a> {
    pub(super) options: &'a Options,
    pub(super) scratch: Scratch,
    pub(super) copier: Copier,
    /// By the master's address.
    pub(super) feeds: BTreeMap<String, Feed>,
    /// Where ended streams can be resumed, latest last.
    pub(super) positions: Vec<Position>,
    /// `None` while a new one must be started.
    pub(super) comparison: Option<Comparison>,
    /// The result of [`Migration::conditions`] when the comparison started.
    compared_under: String,
    /// The definitions that the target has received.
    pub(super) catalog: Catalog,
    /// The indexes of the last snapshot, with the number of index changes before it.
    pub(super) snapshot_indexes: Option<(u64, Vec<Argv>)>,
    pub(super) omitted: Vec<String>,
    /// Definitions that the source does not reveal, or that are not copied for another reason.
    pub(super) unread: BTreeSet<String>,
    /// Whether the indexes in the source's snapshots are in an unknown format.
    pub(super) has_opaque_indexes: bool,
    /// How a source without `PSYNC` reports changes, once that is known.
    mechanism: Option<Mechanism>,
    /// When the cutover behind an operator's fence is given up.
    pub(super) deadline: Option<Instant>,
    /// Definitions on which the source's masters differ.
    pub(super) conflicts: BTreeSet<String>,
    pub(super) known_masters: Vec<KnownMaster>,
    /// Set once the source has lost data. Unlike other errors of a cutover, this ends the migration.
    has_lost_source: bool,
    /// Whether a fence on the source belongs to an unfinished cutover of this migration.
    pub(super) is_fencing: bool,
    /// Without `PSYNC`: the target's flush counts after this migration's own flush.
    pub(super) target_flushes: BTreeMap<String, u64>,
    /// The number of comparisons that were started.
    pub(super) comparison_count: u64,
    /// How long the last complete ones have taken, latest first.
    pub(super) comparison_times: [Duration; 3],
    listener: UnixListener,
    pub(super) requester: Option<Requester>,
    timers: Timers,
}

impl<'a> Migration<'a> {
    pub(super) fn new(
        source: Side,
        target: Side,
        scratch: Scratch,
        options: &'a Options,
    ) -> anyhow::Result<Migration<'a>> {
        Ok(Migration {
            options,
            listener: state::listen(scratch.path())
                .context("cannot create a socket in --scratch")?,
            scratch,
            known_masters: source.masters.iter().map(KnownMaster::new).collect(),
            copier: Copier::new(source, target, options.target.allow_eviction),
            feeds: BTreeMap::new(),
            positions: Vec::new(),
            comparison: None,
            compared_under: String::new(),
            catalog: Catalog::default(),
            snapshot_indexes: None,
            omitted: Vec::new(),
            unread: BTreeSet::new(),
            has_opaque_indexes: false,
            mechanism: None,
            deadline: None,
            conflicts: BTreeSet::new(),
            has_lost_source: false,
            is_fencing: false,
            target_flushes: BTreeMap::new(),
            comparison_count: 0,
            comparison_times: Default::default(),
            requester: None,
            timers: Timers::default(),
        })
    }

    pub(super) fn follow(mut self) -> anyhow::Result<()> {
        const STOPPED: &str = "the migration has stopped";
        let mut options = self.options.cutover.then(|| self.options.cutover_options.clone());
        loop {
            if options.is_none() {
                (self.requester, options) = Requester::accept(&self.listener).unzip();
            }
            let Some(options) = options.take() else {
                if stop::is_requested() {
                    report("Stopped. The same command resumes the migration.");
                    return self.save_checkpoint();
                }
                self.step().context(STOPPED)?;
                continue;
            };
            let attempt = self.cut_over(&options);
            let is_done = attempt.is_ok();
            let outcome = attempt.and_then(|done| self.complete(&done, &options));
            if let Some(requester) = self.requester.take() {
                requester.send(&outcome.as_ref().map_or_else(
                    |error| Message::Failed(format!("{error:#}")),
                    |()| Message::Done,
                ));
                if let (Err(error), false) = (&outcome, is_done || self.has_lost_source) {
                    warn(&format!("{error:#}"));
                    self.copier.verifies = false;
                    self.timers.poll = Timer::default();
                    continue;
                }
            }
            // Without a fence of ours on the source, only this directory shows that it was cut over.
            if is_done && !self.scans() {
                self.scratch.finish();
            }
            return outcome;
        }
    }

    /// Does a bounded amount of work. Returns a transient error as a value, after a delay.
    pub(super) fn step(&mut self) -> anyhow::Result<Option<anyhow::Error>> {
        match self.try_step() {
            Err(error) if is_transient(&error) => {
                self.warn_and_wait(&error);
                self.timers.poll = Timer::default();
                Ok(Some(error))
            }
            outcome => outcome.map(|()| None),
        }
    }

    fn try_step(&mut self) -> anyhow::Result<()> {
        if self.timers.poll.is_due(POLL_INTERVAL) {
            self.poll()?;
            if self.scans() {
                self.schedule_comparison();
            } else if self.is_fencing {
                let nodes = self.copier.source.nodes();
                self.lift_fence(&nodes)?;
            } else if self.copier.source.is_fenced()? {
                // Resuming would undo the writes that the target has taken since.
                self.remove_checkpoint()?;
                anyhow::bail!("another migration has cut the source over");
            }
            self.save_checkpoint()?;
        }
        if self.timers.catalog.is_due(CATALOG_INTERVAL) {
            self.sync_catalog(false)?;
        }
        if self.copier.source.has_reconnected {
            self.poll()?;
        }
        let has_overflowed = std::mem::take(&mut self.copier.changes.lock().has_overflowed);
        if has_overflowed && self.comparison.is_some() {
            self.report(
                "The source changes keys faster than they are copied, so the comparison starts over. \
                 The migration cannot finish at this rate of writes.",
            );
        }
        if self.compared_under != self.conditions() {
            self.comparison = None;
        }
        if self.comparison.is_none() && self.lag_bytes().is_some() {
            // The databases in use must be read after the last gap.
            self.compared_under = self.conditions();
            self.poll()?;
            self.copier.forget_baselines();
            self.comparison = Some(Comparison::new(&self.copier));
            self.comparison_count += 1;
        }
        self.copier.round(false)?;
        let is_crowded = self.copier.changes.lock().is_crowded();
        if let Some(comparison) =
            self.comparison.as_mut().filter(|comparison| !comparison.is_complete() && !is_crowded)
        {
            comparison.step(&mut self.copier)?;
            if comparison.is_complete() {
                self.timers.report = Timer::default();
                self.comparison_times.rotate_right(1);
                self.comparison_times[0] = comparison.duration();
            }
        } else if self.copier.backlog() < ROUND_KEYS {
            std::thread::sleep(IDLE_INTERVAL);
        }
        if self.timers.report.is_due(REPORT_INTERVAL) {
            self.report(&self.status());
        }
        Ok(())
    }

    /// Repeats the comparison now and then, because only a replication stream reports every change.
    fn schedule_comparison(&mut self) {
        let mechanism = self.feeds.values().filter_map(|feed| feed.progress().watch).max();
        if let Some(new) = mechanism.filter(|_| mechanism != self.mechanism) {
            self.mechanism = mechanism;
            self.report(new.describe());
        }
        // Limits the share of the time for which the source is being scanned.
        let factor = if mechanism == Some(Mechanism::Tracking) { 20 } else { 3 };
        let is_due = |last: &mut Comparison| {
            last.is_complete()
                && last.updated_at.elapsed() > COMPARISON_INTERVAL_MIN.max(factor * last.duration())
        };
        // A cutover starts its own.
        if !self.copier.verifies {
            self.comparison.take_if(is_due);
        }
    }

    /// Refreshes both topologies, and starts a feed for each source master that has none.
    pub(super) fn poll(&mut self) -> anyhow::Result<()> {
        let scans = self.scans();
        let Copier { source, target, changes, .. } = &mut self.copier;
        source.refresh()?;
        source.has_reconnected = false;
        let addresses = source.addresses();
        let outcomes: Vec<_> = self.feeds.values_mut().map(Feed::check).collect();
        let ended = self
            .feeds
            .extract_if(.., |address, feed| feed.has_ended() || !addresses.contains(address));
        self.positions.extend(ended.filter_map(|(_, feed)| feed.progress().position));
        for master in &source.masters {
            if scans {
                master.databases().into_iter().for_each(|db| changes.lock().add_database(db));
            }
            self.feeds.entry(master.address().to_owned()).or_insert_with(|| {
                // Changes may have been missed, and a stream that is resumed may repeat commands.
                changes.lock().gaps += 1;
                if scans {
                    return Feed::watch(&source.access, master.address(), changes);
                }
                let position = self
                    .positions
                    .extract_if(.., |(resume, _)| {
                        master.ids().any(|id| id == resume.id.to_string())
                    })
                    .last();
                Feed::start(&source.access, master.address(), position, None, changes)
            });
        }
        let before = target.masters.clone();
        target.refresh()?;
        for (old, new) in same_addresses(&before, &target.masters) {
            ensure!(
                self.options.target.allow_eviction
                    || new.number("evicted_keys") <= old.number("evicted_keys"),
                "{} evicts keys: raise maxmemory, or use --allow-eviction",
                new.address()
            );
        }
        if let Some(loss) = self.find_source_loss()? {
            self.has_lost_source = true;
            anyhow::bail!(loss);
        }
        outcomes.into_iter().collect()
    }

    /// Everything whose change voids a comparison.
    fn conditions(&self) -> String {
        let Copier { source, target, changes, .. } = &self.copier;
        format!(
            "{} {} {} {}",
            source.fingerprint(),
            target.fingerprint(),
            target.broken_pipelines,
            changes.lock().gaps
        )
    }

    /// Whether the sides differ only by the changes that the feeds report.
    pub(super) fn is_in_sync(&self) -> bool {
        self.comparison.as_ref().is_some_and(Comparison::is_complete)
            && self.compared_under == self.conditions()
    }

    /// How far the feeds are behind the offsets of the last poll. `None` unless all are connected.
    pub(super) fn lag_bytes(&self) -> Option<u64> {
        self.copier
            .source
            .masters
            .iter()
            .map(|master| self.feeds.get(master.address())?.lag(master))
            .sum()
    }

    pub(super) fn status(&self) -> String {
        let total = self.copier.source.key_count();
        let phase = match &self.comparison {
            None => "Connecting to the source's streams".to_owned(),
            Some(_) if self.is_in_sync() => format!("In sync with {total} keys"),
            Some(comparison) => format!("Comparing, at {} of {total} keys", comparison.key_count),
        };
        if self.scans() {
            let counts = format!(
                "{} changes applied, {} waiting",
                self.copier.update_count,
                self.copier.backlog()
            );
            return match self.comparison.as_ref().filter(|_| self.is_in_sync()) {
                Some(last) => format!(
                    "{phase}, compared {} s ago: {counts}. {}",
                    last.updated_at.elapsed().as_secs(),
                    self.describe_expected_pause()
                ),
                None => format!("{phase}: {counts}."),
            };
        }
        let age = self.copier.changes.lock().age().as_secs_f64();
        format!(
            "{phase}: {} changes applied, {} waiting; lag {age:.2} s and {} bytes.",
            self.copier.update_count,
            self.copier.backlog(),
            self.lag_bytes().unwrap_or(0)
        )
    }

    pub(super) fn report(&self, line: &str) {
        report(line);
        self.requester.iter().for_each(|requester| requester.send(&Message::Line(line.to_owned())));
    }

    pub(super) fn warn_and_wait(&mut self, error: &anyhow::Error) {
        if self.timers.warning.is_due(REPORT_INTERVAL) {
            self.report(&format!("Waiting: {error:#}"));
        }
        stop::sleep(RETRY_INTERVAL);
    }

    pub(super) fn target_access(&self) -> Access {
        self.copier.target.access.with_seeds(self.copier.target.addresses())
    }
}

pub(super) fn same_addresses<'m>(
    old: &'m [Master],
    new: &'m [Master],
) -> impl Iterator<Item = (&'m Master, &'m Master)> {
    old.iter()
        .filter_map(|one| Some((one, new.iter().find(|other| other.address() == one.address())?)))
}
