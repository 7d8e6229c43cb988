//! The cutover: pauses the source's writers, copies the last changes, compares, and fences the source.
//!
//! **Invariant:** an attempt that fails leaves the source writable. The pause ends by itself.

use std::collections::BTreeMap;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, ensure};
use clap::Args;
use indicatif::HumanBytes;
use serde::{Deserialize, Serialize};
use slotward_admin_client::{on_disk, stop};

use super::copier::ROUND_KEYS;
use super::follow::{Migration, same_addresses};
use super::scan_cutover::FenceOptions;
use super::side::{Unavailable, is_transient};
use super::state::Requester;
use super::values::describe;

const STILL_WRITABLE: &str = "there was no cutover, and the source still takes the writes";
const DEFAULT_MAX_PAUSE_MS: u64 = 900;
const ATTEMPTS: u32 = 3;
/// How long a cutover waits without getting closer.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// The same while writers are fenced. It covers a failover.
pub(super) const FENCED_STALL_TIMEOUT: Duration = Duration::from_secs(15);
/// How often a comparison may start while a cutover waits for one to finish.
const COMPARISONS_MAX: u64 = 50;
/// How long writers wait for `--on-cutover` before they get errors.
const HOOK_PAUSE_MS: &str = "10000";
/// A low estimate of the speed of a comparison, in memory usage.
const COMPARED_BYTES_PER_MS: u128 = 8 << 10;

#[derive(Debug, Clone, Args, Serialize, Deserialize)]
pub(super) struct CutoverOptions {
    /// Give up an attempt that would pause the writers for longer [default: 900; no limit with --fence]
    #[arg(long, value_name = "MS", value_parser = clap::value_parser!(u64).range(1..=3_600_000), requires = "cutover")]
    pub(super) max_pause_ms: Option<u64>,
    /// A shell command that points the clients to the target. They stay paused while it runs, and are then disconnected
    #[arg(long, value_name = "COMMAND", requires = "cutover")]
    on_cutover: Option<String>,
    #[command(flatten)]
    #[serde(default)]
    pub(super) fence: FenceOptions,
}

/// A cutover whose source is fenced and still paused.
pub(super) struct Committed {
    /// The source nodes that the migration has paused.
    pub(super) nodes: Vec<String>,
    pub(super) paused_at: Instant,
    /// Replayed keys that were too large to compare during the pause.
    pub(super) uncompared: usize,
}

fn retry(reason: impl Into<String>) -> anyhow::Error {
    Unavailable(reason.into()).into()
}

impl Migration<'_> {
    pub(super) fn cut_over(&mut self, options: &CutoverOptions) -> anyhow::Result<Committed> {
        options.fence.check(self.scans()).context("there was no cutover")?;
        self.report("Cutover: comparing all keys. Writers are not paused yet.");
        self.copier.verifies = true;
        self.comparison = None;
        if self.scans() {
            return self.cut_over_behind_fence(options);
        }
        let limit = Duration::from_millis(options.max_pause_ms.unwrap_or(DEFAULT_MAX_PAUSE_MS));
        self.cut_over_paused(limit).context(STILL_WRITABLE)
    }

    fn cut_over_paused(&mut self, limit: Duration) -> anyhow::Result<Committed> {
        let mut attempt = 1;
        loop {
            self.wait_until_in_sync()?;
            match self.attempt(limit) {
                Err(error) if is_transient(&error) && attempt < ATTEMPTS => {
                    self.report(&format!("Attempt {attempt} was given up: {error:#}."))
                }
                outcome => return outcome,
            }
            attempt += 1;
            stop::sleep(Duration::from_secs(1));
        }
    }

    pub(super) fn check_wanted(&self) -> anyhow::Result<()> {
        ensure!(
            self.requester.as_ref().is_none_or(Requester::is_waiting),
            "the request was withdrawn"
        );
        ensure!(
            self.deadline.is_none_or(|deadline| Instant::now() < deadline),
            "the pause has exceeded --max-pause-ms"
        );
        Ok(stop::check()?)
    }

    /// Returns the reachable members of the source and of the target.
    pub(super) fn wait_until_in_sync(&mut self) -> anyhow::Result<[Vec<String>; 2]> {
        let mut least_work = u64::MAX;
        let mut progressed = Instant::now();
        let comparisons_max = self.comparison_count + COMPARISONS_MAX;
        loop {
            self.check_wanted()?;
            ensure!(
                self.comparison_count <= comparisons_max,
                "the comparison keeps restarting, as it does after each flush, SWAPDB, slot move or broken link"
            );
            let mut fault = self.step()?;
            if fault.is_none()
                && self.is_in_sync()
                && self.lag_bytes() == Some(0)
                && self.copier.backlog() < ROUND_KEYS
            {
                match self
                    .copier
                    .source
                    .ensure_no_failover()
                    .and_then(|source| Ok([source, self.copier.target.ensure_no_failover()?]))
                {
                    Ok(members) => return Ok(members),
                    Err(error) => self.warn_and_wait(fault.insert(error)),
                }
            }
            let is_crowded = self.copier.changes.lock().is_crowded();
            let is_comparing = !self.is_in_sync() && fault.is_none() && !is_crowded;
            let backlog = self.copier.backlog() as u64;
            if is_comparing || backlog < least_work {
                least_work = backlog;
                progressed = Instant::now();
            }
            let timeout = if self.is_fencing { FENCED_STALL_TIMEOUT } else { STALL_TIMEOUT };
            if progressed.elapsed() > timeout {
                return Err(fault.unwrap_or_else(|| {
                    anyhow!("the source changes faster than it can be copied")
                }));
            }
        }
    }

    fn attempt(&mut self, limit: Duration) -> anyhow::Result<Committed> {
        self.sync_catalog(true)?;
        let prepared = self.copier.target.fingerprint();
        self.persist().map_err(|error| retry(format!("{error:#}")))?;
        let nodes = self.copier.source.nodes();
        self.poll()?;
        let members = self.wait_until_in_sync()?;
        ensure!(
            self.copier.target.fingerprint() == prepared,
            retry("the target's masters have changed")
        );
        self.copier.round(true)?;
        self.wait_for_replicas(Instant::now() + Duration::from_secs(3))?;
        self.copier.round(true)?;
        self.check_wanted()?;
        ensure!(
            self.copier.source.addresses().iter().all(|master| nodes.contains(master)),
            retry("the source has a new master")
        );
        self.copier.largest_copy = None;
        let paused_at = Instant::now();
        let outcome = self
            .on_all(&nodes, &["CLIENT", "PAUSE", &limit.as_millis().to_string(), "WRITE"])
            .and_then(|()| self.finish_paused(&nodes, members, paused_at + limit));
        if outcome.is_err() {
            let _expires = self.on_all(&nodes, &["CLIENT", "UNPAUSE"]);
        }
        Ok(Committed { uncompared: outcome?, nodes, paused_at })
    }

    fn finish_paused(
        &mut self,
        nodes: &[String],
        [source, target]: [Vec<String>; 2],
        deadline: Instant,
    ) -> anyhow::Result<usize> {
        self.drain(deadline)?;
        ensure!(
            self.read_catalog(None)? == self.catalog,
            retry("users, functions or indexes have just changed")
        );
        let uncompared = self.compare_replayed(deadline)?;
        self.wait_for_replicas(deadline)?;
        self.drain(deadline)?;
        self.compare_counts().inspect_err(|_| self.comparison = None)?;
        // Another client may have lifted the pause, so only a drain behind the fence is final.
        let updates = self.copier.update_count;
        let outcome = self.raise_fence(nodes).and_then(|()| self.drain(deadline)).and_then(|()| {
            ensure!(
                self.copier.update_count == updates,
                retry("the source took writes during the pause")
            );
            self.copier.source.ensure_one_master(source)?;
            self.copier.target.ensure_one_master(target)?;
            self.remove_checkpoint()
        });
        if outcome.is_err() {
            self.lift_fence(nodes).map_err(|error| anyhow!("a source node may refuse writes until its min-replicas-to-write is reset: {error:#}"))?;
        }
        outcome.map(|()| uncompared)
    }

    /// Applies everything up to the source's current offsets.
    fn drain(&mut self, deadline: Instant) -> anyhow::Result<()> {
        self.poll()?;
        loop {
            // In this order: a feed records its changes before it advances.
            let has_all = self.lag_bytes() == Some(0);
            let backlog = self.copier.backlog();
            ensure!(self.is_in_sync(), retry("a topology has changed, or a link broke"));
            ensure!(Instant::now() < deadline, self.timeout_error(deadline));
            match backlog {
                0 if has_all => return Ok(()),
                0 => std::thread::sleep(Duration::from_millis(1)),
                _ => self.copier.round(true)?,
            }
        }
    }

    fn timeout_error(&self, deadline: Instant) -> anyhow::Error {
        let largest = self.copier.largest_copy.as_ref().map(|(bytes, key)| {
            format!("; {key} ({}) had to be copied whole", HumanBytes(*bytes as u64))
        });
        retry(format!(
            "the last changes take longer than --max-pause-ms, by at least {} ms{}",
            deadline.elapsed().as_millis(),
            largest.unwrap_or_default()
        ))
    }

    /// Compares replayed keys for up to a third of the remaining time. Returns how many are left.
    fn compare_replayed(&mut self, deadline: Instant) -> anyhow::Result<usize> {
        let keys = self.copier.replayed_keys();
        let until = Instant::now() + time_left(deadline) / 3;
        for (index, (bytes, (db, name))) in keys.iter().enumerate() {
            if *bytes as u128 > time_left(until).as_millis() * COMPARED_BYTES_PER_MS {
                return Ok(keys.len() - index);
            }
            for name in self.copier.differences(*db, vec![name.clone()])? {
                self.report(&format!(
                    "Copying {} again, because replaying its commands gave another result.",
                    describe(*db, &name)
                ));
                self.copier.changes.lock().mark((*db, name));
                self.copier.round(true)?;
            }
        }
        Ok(0)
    }

    fn compares_counts(&self) -> bool {
        !self.options.target.allow_eviction
            && self.comparison.as_ref().is_some_and(|comparison| !comparison.has_stray_keys)
    }

    /// Counts keys without a TTL, because each side deletes expired keys at its own pace.
    fn compare_counts(&mut self) -> anyhow::Result<()> {
        let mut counts = BTreeMap::<u16, ([u64; 2], u64)>::new();
        for (index, side) in [&self.copier.source, &self.copier.target].into_iter().enumerate() {
            for master in &side.masters {
                for ((db, keys), (_, expiring)) in
                    master.keyspace("keys").zip(master.keyspace("expires"))
                {
                    counts.entry(db).or_default().0[index] += keys.saturating_sub(expiring);
                }
                for (db, count) in
                    master.keyspace("subexpiry").chain(master.keyspace("keys_with_volatile_items"))
                {
                    counts.entry(db).or_default().1 += count;
                }
            }
        }
        for (db, ([source, target], may_expire)) in
            counts.into_iter().filter(|_| self.compares_counts())
        {
            ensure!(
                source.abs_diff(target) <= may_expire,
                retry(format!(
                    "database {db} has {source} keys without a TTL at the source, and {target} at the target"
                ))
            );
        }
        Ok(())
    }

    /// Waits until a failover of the target cannot lose a write.
    pub(super) fn wait_for_replicas(&mut self, deadline: Instant) -> anyhow::Result<()> {
        let target = &mut self.copier.target;
        for master in target.masters.clone() {
            let count = master.shard.replicas.len();
            let timeout = time_left(deadline).as_millis().clamp(1, 3000);
            let reply = target
                .call(master.address(), &["WAIT", &count.to_string(), &timeout.to_string()])?;
            ensure!(
                reply.as_integer() >= Some(count as i64),
                retry(format!("a replica of {} is behind", master.address()))
            );
        }
        Ok(())
    }

    pub(super) fn persist(&self) -> anyhow::Result<String> {
        let shards: Vec<_> =
            self.copier.target.masters.iter().map(|master| master.shard.clone()).collect();
        Ok(on_disk::persist(&self.copier.target.access, &shards)?.to_string())
    }

    /// Runs a command on source nodes. Tries all, and returns the first error.
    fn on_all(&mut self, nodes: &[String], words: &[&str]) -> anyhow::Result<()> {
        let outcomes: Vec<_> =
            nodes.iter().map(|node| self.copier.source.call(node, words).map(drop)).collect();
        outcomes.into_iter().collect()
    }

    /// Releases the writers, and reports.
    pub(super) fn complete(
        &mut self,
        done: &Committed,
        options: &CutoverOptions,
    ) -> anyhow::Result<()> {
        let outcome = if options.fence.unverified_fence {
            "Cutover without a verified fence: both sides were equal, but the source may still accept writes, which the target would lack."
        } else {
            "Cutover complete: the target has every write, and the source refuses new ones."
        };
        self.report(outcome);
        if !self.scans() {
            for failure in self.copier.source.save_fence(&done.nodes) {
                self.report(&format!("Warning: a restart makes a node of the source writable again, so keep it stopped then: CONFIG REWRITE has failed: {failure}"));
            }
        }
        let hook = options
            .on_cutover
            .as_ref()
            .map_or(Ok(()), |command| self.run_hook(command, &done.nodes));
        let _expires = self.on_all(&done.nodes, &["CLIENT", "UNPAUSE"]);
        self.report(&format!(
            "Writers were paused for {} ms.",
            done.paused_at.elapsed().as_millis()
        ));
        let fenced = if self.scans() { Ok(()) } else { self.copier.source.ensure_still_fenced() };
        self.feeds.clear();
        let compared = self.comparison.as_ref().map_or(0, |comparison| comparison.key_count);
        self.report(&format!("Compared {compared} keys by value and TTL, and every later copy. The target has {} keys.", self.copier.target.key_count()));
        let evicted: u64 =
            self.copier.target.masters.iter().map(|master| master.number("evicted_keys")).sum();
        if self.options.target.allow_eviction && evicted > 0 {
            self.report(&format!(
                "Warning: the target has evicted keys (--allow-eviction). The source has {} keys.",
                self.copier.source.key_count()
            ));
        }
        for node in self
            .copier
            .source
            .members
            .iter()
            .filter(|node| !self.scans() && !done.nodes.contains(node))
        {
            self.report(&format!("Warning: {node} was not reachable as a node of the source. If it becomes a master, it accepts writes."));
        }
        if done.uncompared > 0 {
            self.report(&format!("{} large keys received commands after their comparison; a higher --max-pause-ms compares them again.", done.uncompared));
        }
        if !self.compares_counts() {
            self.report("Key counts were not compared, because of --allow-eviction or of keys outside their slot's master.");
        }
        self.omissions().iter().for_each(|line| self.report(line));
        let saved =
            self.persist().and_then(|saved| self.ensure_no_target_restart().map(|()| saved));
        self.report(&saved.context(
            "the cutover is complete, but the last writes may not be on the target's disks",
        )?);
        fenced
            .and(hook)
            .context("the cutover is complete, but the clients may still use the source")
    }

    fn ensure_no_target_restart(&mut self) -> anyhow::Result<()> {
        let before = self.copier.target.masters.clone();
        self.copier.target.refresh()?;
        for (old, new) in same_addresses(&before, &self.copier.target.masters) {
            ensure!(
                old.field("run_id") == new.field("run_id"),
                "{} has restarted. Keep the source, which has every write up to the cutover",
                new.address()
            );
        }
        Ok(())
    }

    fn run_hook(&mut self, command: &str, nodes: &[String]) -> anyhow::Result<()> {
        let _fenced_anyway = self.on_all(nodes, &["CLIENT", "PAUSE", HOOK_PAUSE_MS, "WRITE"]);
        run_shell("--on-cutover", command)?;
        ["normal", "pubsub"]
            .iter()
            .try_for_each(|kind| self.on_all(nodes, &["CLIENT", "KILL", "TYPE", kind]))
    }
}

pub(super) fn shell(script: &str) -> Command {
    let mut command = Command::new("sh");
    command.args(["-c", script]).stdin(Stdio::null());
    command
}

/// Runs the command that the operator gave with this option.
fn run_shell(option: &str, command: &str) -> anyhow::Result<()> {
    let status = shell(command).status()?;
    ensure!(status.success(), "{option} has failed ({status})");
    Ok(())
}

fn time_left(deadline: Instant) -> Duration {
    deadline.saturating_duration_since(Instant::now())
}
