//! Executes a plan. Steps are idempotent: each first checks whether it is done and repeats its
//! request until it is, so failovers and reruns after an interruption are safe.

mod members;

use std::cell::{Cell, OnceCell};
use std::collections::BTreeSet;
use std::io;
use std::process::{self, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, bail, ensure};
use slotward_admin_client::access::Access;
use slotward_admin_client::client::{Client, has_code};
use slotward_admin_client::progress::Progress;
use slotward_admin_client::{copies, on_disk, stop};
use slotward_resp::ErrorCode;
use slotward_resp::info::field;
use slotward_topology::cluster_nodes::{self, NodeLine};
use slotward_topology::to_ranges;
use slotward_types::host_port;

use super::super::form::{NodeAddress, serves};
use super::super::process::wait_until;
use super::Plan;
use super::batch::{BatchLimit, Moves};
use super::plan::{Step, masters};
use super::stall::StallDetector;
use crate::CALL_TIMEOUT;
use crate::capacity::DoesNotFit;
use crate::status::SentinelOptions;
use members::GROUP_FLAG;

/// Slots per move, unless the target saves: enough for throughput, few enough to show progress.
const SLOTS_PER_BATCH: usize = 500;
/// Interval between completion checks.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Interval between repeated requests.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Delay before showing what a step is waiting for.
const REPORT_DELAY: Duration = Duration::from_secs(3);
/// Time for which errors are tolerated: a failover may be in progress.
const ERROR_TIMEOUT: Duration = Duration::from_secs(15);
/// Stall timeout multiplier for restarts, which show no progress until the node listens.
const RESTART_STALL_FACTOR: u32 = 10;
/// Timeout for one restart command, unless `--timeout-s` is given. It may save and load all data.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(3600);
/// The fewest attempts to move a single slot.
const SLOT_ATTEMPTS_MIN: u32 = 3;

/// The hint printed when a wait fails.
const ADVICE: &str = "`slotward cluster doctor` says what is wrong. Start the nodes that are down; if a shard stays \
                      without a master, `slotward cluster recover` shows a plan. Then run this command again";

/// Returns the number of progress units in these steps.
pub(super) fn progress_units(steps: &[Step]) -> usize {
    let progress_units = |step: &Step| match step {
        Step::Move { slots, .. } => expand_ranges(slots).len().div_ceil(SLOTS_PER_BATCH),
        _ => 1,
    };
    steps.iter().map(progress_units).sum()
}

fn expand_ranges(ranges: &[(u16, u16)]) -> Vec<u16> {
    ranges.iter().flat_map(|(first, last)| *first..=*last).collect()
}

fn owns_slot(line: &NodeLine, slot: u16) -> bool {
    line.slots.iter().any(|(first, last)| (*first..=*last).contains(&slot))
}

/// The node with this address or ID. Of two at one address, this is the one that runs.
fn line_named<'l>(lines: &'l [NodeLine], name: &str) -> Option<&'l NodeLine> {
    lines
        .iter()
        .filter(|line| line.address == name || line.id == name)
        .min_by_key(|line| line.is_down())
}

/// The address of the node with this name and, if it is a replica, of its master.
fn with_master(lines: &[NodeLine], name: &str) -> Vec<String> {
    let Some(node) = line_named(lines, name) else {
        return vec![name.to_owned()];
    };
    let master = lines.iter().filter(|line| node.master.as_ref() == Some(&line.id));
    [node].into_iter().chain(master).map(|line| line.address.clone()).collect()
}

/// Something to wait for.
struct Wait<'a> {
    /// Completes "waiting for".
    what: String,
    /// The nodes whose work counts as progress.
    nodes: &'a dyn Fn(&[NodeLine]) -> Vec<String>,
    /// Maximum time without progress.
    stall_timeout: Duration,
}

/// The nodes that must serve.
#[derive(Debug, Clone, Copy)]
pub(super) enum Scope {
    /// All that run.
    Running,
    /// Only the masters. A replica's full sync does not hold up a change that is not about it.
    Masters,
}

/// Executes a plan's steps.
pub(super) struct Executor<'a> {
    /// Connection options.
    pub(super) access: Access,
    /// How to reach the sentinels.
    pub(super) sentinels: &'a SentinelOptions,
    /// Whether the nodes are listed by the sentinels, which also know those outside cluster mode.
    pub(super) uses_status: bool,
    /// The overall deadline.
    pub(super) deadline: Option<Instant>,
    /// Maximum time without progress in a step.
    pub(super) stall_timeout: Duration,
    /// The progress display.
    pub(super) progress: &'a Progress,
}

impl Executor<'_> {
    /// Executes one step and blocks until it is done.
    pub(super) fn execute_step(&mut self, step: &Step) -> anyhow::Result<()> {
        self.progress.waiting(&step.to_string());
        match step {
            Step::Meet { node } => self.meet(node)?,
            Step::Follow { node, master } => self.follow(node, master)?,
            Step::Move { from, to, slots } => {
                let moved = self.move_slots(to, &expand_ranges(slots));
                if moved.is_err() && stop::is_requested() {
                    // The move would otherwise continue after this process exits.
                    self.access.connect(from)?.call(&["CLUSTER", "CANCELSLOTMIGRATIONS"])?;
                }
                return moved;
            }
            Step::TakeOver { node, from } => self.take_over(node, from)?,
            Step::Forget { node } => self.forget(node)?,
            Step::Restart { node, command } => self.restart(node, command)?,
            Step::Attend { node, group } => self.attend(node, group)?,
            Step::Sync { node } => self.sync(node)?,
            Step::Stop { node } => self.stop(node)?,
            Step::Admit { sentinel } => self.admit(sentinel)?,
            Step::Retire { sentinel } => self.retire(sentinel)?,
        }
        self.progress.done(&step.to_string());
        Ok(())
    }

    fn wait<'w>(&self, what: String, nodes: &'w dyn Fn(&[NodeLine]) -> Vec<String>) -> Wait<'w> {
        Wait { what, nodes, stall_timeout: self.stall_timeout }
    }

    fn lines(&self) -> anyhow::Result<Vec<NodeLine>> {
        if self.uses_status { Ok(self.lines_from(&self.report()?)) } else { self.access.nodes() }
    }

    /// Asks only these nodes from now on, those that run first. A dead host takes long to fail.
    fn ask_only(&mut self, mut lines: Vec<NodeLine>) {
        let seeds = self.access.seeds();
        lines.sort_by_key(|line| (line.is_down(), !seeds.contains(&line.address)));
        self.access = self.access.with_seeds(lines.into_iter().map(|line| line.address).collect());
    }

    /// Stops asking seeds that are down. One that is no member's address may be the only way in.
    pub(super) fn skip_dead_seeds(&mut self) -> anyhow::Result<()> {
        let lines = self.lines()?;
        if self.access.seeds().iter().all(|seed| line_named(&lines, seed).is_some()) {
            self.ask_only(lines);
        }
        Ok(())
    }

    /// Connects to a node that can change the cluster or, if `node` is in a group, that group.
    fn connect_peer(&self, lines: &[NodeLine], node: &str) -> anyhow::Result<Client> {
        if !self.uses_status {
            return Ok(self.access.connect_any()?.0);
        }
        let master = line_named(lines, node).and_then(|line| line.master.as_ref());
        let is_peer = |line: &&NodeLine| master.map_or(!line.slots.is_empty(), |id| line.id == *id);
        let peer = lines.iter().filter(is_peer).find(|line| !line.is_down());
        Ok(self.access.connect(&peer.context("no master runs")?.address)?)
    }

    fn is_overdue(&self) -> bool {
        self.deadline.is_some_and(|deadline| Instant::now() >= deadline)
    }

    /// Repeats `request` until `is_done` returns true, the deadline passes, or progress stalls.
    fn retry_until(
        &self,
        wait: &Wait<'_>,
        mut is_done: impl FnMut(&[NodeLine]) -> anyhow::Result<bool>,
        mut request: impl FnMut(&[NodeLine]) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let mut requested_at: Option<Instant> = None;
        let mut failing_since: Option<Instant> = None;
        let mut last_error = None;
        let mut report_at = Instant::now() + REPORT_DELAY;
        let what = &wait.what;
        let mut stall = StallDetector::new();
        let mut seen = Vec::new();
        loop {
            stop::check()?;
            if Instant::now() >= report_at {
                report_at = Instant::now() + copies::REPORT_INTERVAL;
                let copies: String = stall.copies.iter().flat_map(|copy| ["; ", copy]).collect();
                self.progress.waiting(&format!("waiting for {what}{copies}"));
            }
            let outcome = self.lines().and_then(|lines| {
                seen = lines;
                if is_done(&seen)? {
                    return Ok(true);
                }
                if requested_at.is_none_or(|at| at.elapsed() >= RETRY_INTERVAL) {
                    requested_at = Some(Instant::now());
                    request(&seen)?;
                    failing_since = None;
                }
                Ok(false)
            });
            match outcome {
                Ok(true) => return Ok(()),
                Ok(false) => {}
                Err(error) => {
                    // Loading takes as long as the data need, and the stall detector sees it.
                    if has_code(&error, ErrorCode::Loading) {
                        failing_since = None;
                    }
                    let since = *failing_since.get_or_insert_with(Instant::now);
                    if since.elapsed() > ERROR_TIMEOUT || self.is_overdue() {
                        bail!("gave up waiting for {what}: {error:#}. {ADVICE}");
                    }
                    last_error = Some(format!("{error:#}"));
                }
            }
            stall.probe(&self.access, &seen, wait.nodes);
            let why = if self.is_overdue() {
                Some("timed out (--timeout-s)".to_owned())
            } else {
                let seconds = stall.duration().as_secs();
                (stall.duration() > wait.stall_timeout)
                    .then(|| format!("no progress for {seconds} s (--stall-timeout-s)"))
            };
            if let Some(why) = why {
                let why = [
                    vec![why],
                    Vec::from_iter(failing_since.and(last_error)),
                    stall.failures,
                    stall.copies,
                ]
                .concat()
                .join("; ");
                bail!("gave up waiting for {what}: {why}. {ADVICE}");
            }
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Finds the node at this address. A new node may announce a different address than the one
    /// given.
    fn find<'l>(&self, lines: &'l [NodeLine], address: &str) -> anyhow::Result<&'l NodeLine> {
        if let Some(line) = line_named(lines, address) {
            return Ok(line);
        }
        let id = self.access.connect(address)?.text(&["CLUSTER", "MYID"])?;
        lines
            .iter()
            .find(|line| line.id == id)
            .with_context(|| format!("{address} has not joined yet"))
    }

    fn meet(&self, node: &str) -> anyhow::Result<()> {
        let NodeAddress { host, port } = node.parse().map_err(anyhow::Error::msg)?;
        self.access.refuse_proxy_port(node)?;
        // The others know it, and it knows them.
        let is_done = |lines: &[NodeLine]| {
            let Some(line) = self.find(lines, node).ok().filter(|line| !line.is_down()) else {
                return Ok(false);
            };
            let seen = self.access.connect(node)?.text(&["CLUSTER", "NODES"])?;
            Ok(lines
                .iter()
                .filter(|other| other.id != line.id)
                .any(|other| seen.contains(&other.id)))
        };
        let request = |lines: &[NodeLine]| {
            // If the address is taken, the others would meet its former owner.
            if line_named(lines, node).is_some() {
                let member =
                    masters(lines).find(|line| line.address != node && !line.slots.is_empty());
                let (host, port) = member
                    .and_then(|it| host_port::parse(&it.address))
                    .context("no master runs")?;
                self.access.connect(node)?.call(&["CLUSTER", "MEET", host, &port.to_string()])?;
            } else {
                self.connect_peer(lines, node)?.call(&[
                    "CLUSTER",
                    "MEET",
                    &host,
                    &port.to_string(),
                ])?;
            }
            Ok(())
        };
        self.retry_until(
            &self.wait(format!("{node} to join"), &|lines| with_master(lines, node)),
            is_done,
            request,
        )
    }

    fn follow(&self, node: &str, master: &str) -> anyhow::Result<()> {
        let is_done = |lines: &[NodeLine]| {
            let master = self.find_master(lines, master)?;
            Ok(self.find(lines, node)?.master.as_ref() == Some(&master.id))
        };
        let request = |lines: &[NodeLine]| {
            let master = self.find_master(lines, master)?;
            self.access.connect(node)?.call(&["CLUSTER", "REPLICATE", &master.id])?;
            Ok(())
        };
        self.retry_until(
            &self.wait(format!("{node} to follow {master}"), &|lines| with_master(lines, node)),
            is_done,
            request,
        )
    }

    fn move_slots(&self, to: &str, slots: &[u16]) -> anyhow::Result<()> {
        let mut limit = BatchLimit::default();
        let mut moved = 0;
        let mut units = slots.chunks(SLOTS_PER_BATCH).peekable();
        // The failures of the next slot on its own.
        let mut failures = 0;
        let mut failing_since = None;
        while let Some(&first) = slots.get(moved) {
            // If the target does not answer, the move waits for it and reports that.
            let len = self.batch_len(to).unwrap_or(SLOTS_PER_BATCH).min(slots.len() - moved);
            let len = limit.apply(len);
            let last = slots[moved + len - 1];
            if let Some(why) = self.move_batch(to, &slots[moved..moved + len])? {
                failures += u32::from(len == 1);
                // Attempts can fail in quick succession for as long as a failover lasts.
                let since = *failing_since.get_or_insert_with(Instant::now);
                ensure!(
                    !self.is_overdue()
                        && (failures < SLOT_ATTEMPTS_MIN || since.elapsed() < self.stall_timeout),
                    "gave up waiting for slot {first} to arrive at {to}: its move keeps failing: \
                     {why}. Its keys stay at the source. {ADVICE}"
                );
                self.progress.note(&format!("The move of slots {first}-{last} has failed: {why}"));
                limit.on_failure(len);
                continue;
            }
            limit.on_success();
            moved += len;
            failures = 0;
            failing_since = None;
            while let Some(unit) = units.next_if(|unit| unit[unit.len() - 1] <= last) {
                let range = format!("{}-{}", unit[0], unit[unit.len() - 1]);
                self.progress.done(&format!("slots {range} are at {to}"));
            }
        }
        Ok(())
    }

    /// The number of slots for the next move. A target that saves all its data for each move gets as
    /// many as it has, so that it writes a small multiple of its data in total.
    fn batch_len(&self, to: &str) -> anyhow::Result<usize> {
        let lines = self.access.nodes()?;
        let target = self.find_master(&lines, to)?;
        if !on_disk::saves_for_each_move(&mut self.access.connect(&target.address)?)? {
            return Ok(SLOTS_PER_BATCH);
        }
        Ok(expand_ranges(&target.slots).len().max(1).next_multiple_of(SLOTS_PER_BATCH))
    }

    /// The current master of a node's shard.
    fn find_master<'l>(&self, lines: &'l [NodeLine], node: &str) -> anyhow::Result<&'l NodeLine> {
        let node = self.find(lines, node)?;
        Ok(lines.iter().find(|line| node.master.as_ref() == Some(&line.id)).unwrap_or(node))
    }

    /// Returns the cause if the move has ended without the slots.
    fn move_batch(&self, to: &str, slots: &[u16]) -> anyhow::Result<Option<String>> {
        let failure = OnceCell::new();
        // The node that has accepted the last request, and its moves before that.
        let mut requested: Option<(String, Moves)> = None;
        let target = |lines: &[NodeLine]| self.find_master(lines, to).cloned();
        let is_done = |lines: &[NodeLine]| {
            let target = target(lines)?;
            Ok(failure.get().is_some() || slots.iter().all(|slot| owns_slot(&target, *slot)))
        };
        let request = |lines: &[NodeLine]| {
            let target = target(lines)?;
            let left =
                slots.iter().copied().filter(|slot| !owns_slot(&target, *slot)).collect::<Vec<_>>();
            let owner = masters(lines).find(|line| left.iter().any(|slot| owns_slot(line, *slot)));
            let owner = owner.context("some slots have no master")?;
            let mut client = self.access.connect(&owner.address)?;
            let moves = Moves(client.call(Moves::COMMAND)?);
            if moves.is_any_running() {
                return Ok(());
            }
            if let Some((_, earlier)) = requested.as_ref().filter(|(id, _)| *id == owner.id)
                && let Some(message) = moves.failure_since(earlier)
            {
                failure.get_or_init(|| self.explain_failure(message, &target.address));
                return Ok(());
            }
            let mut command = ["CLUSTER", "MIGRATESLOTS", "SLOTSRANGE"].map(str::to_owned).to_vec();
            for (first, last) in to_ranges(left.into_iter().filter(|slot| owns_slot(owner, *slot)))
            {
                command.extend([first.to_string(), last.to_string()]);
            }
            command.extend(["NODE".to_owned(), target.id]);
            client.call(&command.iter().map(String::as_str).collect::<Vec<_>>())?;
            requested = Some((owner.id.clone(), moves));
            Ok(())
        };
        let endpoints = |lines: &[NodeLine]| {
            let owners =
                lines.iter().filter(|line| slots.iter().any(|slot| owns_slot(line, *slot)));
            let endpoints = owners.cloned().chain(target(lines).ok()).map(|line| line.address);
            endpoints.collect::<BTreeSet<String>>().into_iter().collect()
        };
        self.retry_until(&self.wait(format!("slots to arrive at {to}"), &endpoints), is_done, request).map_err(|error| {
            if stop::is_requested() {
                return error;
            }
            anyhow!("{error:#}. A running move continues; CLUSTER CANCELSLOTMIGRATIONS at its source cancels it")
        })?;
        Ok(failure.into_inner())
    }

    /// Combines the source's message about a failed move with the target's. Either may be empty.
    fn explain_failure(&self, message: &str, target: &str) -> String {
        let moves =
            self.access.connect(target).and_then(|mut it| it.call(Moves::COMMAND)).map(Moves);
        let at_target = moves.as_ref().ok().and_then(Moves::last_error);
        match (message, at_target.filter(|error| !message.contains(error))) {
            ("", None) => "it was cancelled".to_owned(),
            ("", Some(error)) => error.to_owned(),
            (_, None) => message.to_owned(),
            (_, Some(error)) => format!("{message}; at the target: {error}"),
        }
    }

    fn take_over(&self, node: &str, from: &str) -> anyhow::Result<()> {
        // The node would refuse every retry. Other errors are left to the retries.
        let info = self.access.connect(node).and_then(|mut it| it.text(&["INFO", "persistence"]));
        if let Some(status) = field(&info.unwrap_or_default(), "slotward_disk_status") {
            ensure!(status == "ok", "{node} cannot take over: its disk is {status}");
        }
        let is_done = |lines: &[NodeLine]| {
            let node = self.find(lines, node)?;
            let from = self.find(lines, from)?;
            Ok(node.has_flag("master") && from.master.as_ref() == Some(&node.id))
        };
        let request = |lines: &[NodeLine]| {
            let line = self.find(lines, node)?;
            if !line.has_flag("master") {
                let command = if line.has_flag(GROUP_FLAG) {
                    ["SLOTWARD", "HANDOVER"]
                } else {
                    ["CLUSTER", "FAILOVER"]
                };
                self.access.connect(node)?.call(&command)?;
            }
            Ok(())
        };
        self.retry_until(
            &self.wait(format!("{node} to take over"), &|lines| with_master(lines, node)),
            is_done,
            request,
        )
    }

    fn forget(&mut self, node: &str) -> anyhow::Result<()> {
        let lines = self.lines()?;
        // A node that has lost its directory replaces its former ID by itself.
        let Some(removed) = line_named(&lines, node).cloned() else { return Ok(()) };
        // A removed node keeps reporting its stale topology.
        self.ask_only(lines.into_iter().filter(|line| line.id != removed.id).collect());
        let container = if removed.has_flag(GROUP_FLAG) { "SLOTWARD" } else { "CLUSTER" };
        let is_done = |lines: &[NodeLine]| Ok(lines.iter().all(|line| line.id != removed.id));
        let request = |lines: &[NodeLine]| {
            self.connect_peer(lines, &removed.id)?.call(&[container, "FORGET", &removed.id])?;
            Ok(())
        };
        self.retry_until(
            &self.wait(format!("{node} to leave"), &|_| Vec::new()),
            is_done,
            request,
        )?;
        // Another server may have been given the address of a node that is down.
        if !removed.is_down() && !removed.has_flag(GROUP_FLAG) {
            reset(&self.access, &removed.address);
        }
        Ok(())
    }

    /// Checks that the plan's moves fit. Their nodes may take a while to answer, as in any step.
    pub(super) fn check_memory(&self, plan: &Plan) -> anyhow::Result<()> {
        let refusal = Cell::new(None);
        let is_done = |_: &[NodeLine]| match plan.check_memory(&self.access) {
            Err(error) if error.is::<DoesNotFit>() => {
                refusal.set(Some(error));
                Ok(true)
            }
            outcome => outcome.map(|()| true),
        };
        let target = |step: &Step| match step {
            Step::Move { to, .. } => Some(to.clone()),
            _ => None,
        };
        let wait = Wait {
            what: "the memory use of the masters".to_owned(),
            nodes: &|_| {
                BTreeSet::from_iter(plan.steps.iter().filter_map(target)).into_iter().collect()
            },
            stall_timeout: self.stall_timeout,
        };
        self.retry_until(&wait, is_done, |_| Ok(()))?;
        refusal.take().map_or(Ok(()), Err)
    }

    fn restart(&self, node: &str, command: &str) -> anyhow::Result<()> {
        let run_id = || {
            let info = self.access.connect(node)?.text(&["INFO", "server"])?;
            anyhow::Ok(field(&info, "run_id").map(str::to_owned))
        };
        self.wait_until_serving(Scope::Running, &[])?;
        self.wait_for_other_voters(node)?;
        let before = run_id().ok();
        let mut shell = process::Command::new("sh")
            .args(["-c", command])
            .stdin(Stdio::null())
            .stdout(Stdio::from(io::stderr()))
            .spawn()
            .context("cannot start a shell")?;
        let deadline = self.deadline.unwrap_or_else(|| Instant::now() + COMMAND_TIMEOUT);
        if !wait_until(deadline, || !matches!(shell.try_wait(), Ok(None))) {
            // It may have just exited.
            let _ = shell.kill().and_then(|()| shell.wait());
            bail!(
                "gave up waiting for the command for {node} (--timeout-s), and killed its shell: {command}. It has \
                 to return once the node is started. See whether {node} runs, then run this command again"
            );
        }
        let status = shell.wait().context("waiting for the shell")?;
        ensure!(status.success(), "the command for {node} failed ({status}): {command}");
        let is_done = |_: &[NodeLine]| Ok(run_id().is_ok_and(|now| Some(now) != before));
        let wait = Wait {
            what: format!("{node} to come back"),
            nodes: &|_| vec![node.to_owned()],
            stall_timeout: self.stall_timeout.saturating_mul(RESTART_STALL_FACTOR),
        };
        self.retry_until(&wait, is_done, |_| Ok(()))?;
        self.wait_until_serving(Scope::Running, &[node])
    }

    /// Persists the moved keys on their new owners, since they were durable on the old ones. A
    /// failure is only a warning, because the move itself succeeded.
    pub(super) fn persist_moved(&self, steps: &[Step]) -> anyhow::Result<()> {
        let mut moved = BTreeSet::new();
        for step in steps {
            if let Step::Move { slots, .. } = step {
                moved.extend(expand_ranges(slots));
            }
        }
        if moved.is_empty() {
            return Ok(());
        }
        self.progress.waiting("waiting for the moved keys to be saved");
        let mut shards = self.access.topology()?.shards;
        shards.retain(|shard| {
            shard.slots.iter().any(|(first, last)| moved.range(first..=last).next().is_some())
        });
        let warnings = match on_disk::persist_until(&self.access, &shards, self.deadline) {
            Ok(written) => written.warnings,
            Err(error) => vec![format!("{error:#}")],
        };
        warnings.iter().for_each(|why| self.progress.note(&format!("Warning: {why}")));
        Ok(())
    }

    /// Waits until the nodes serve, and the replicas among them have synced. The `required` ones are
    /// waited for even if they are down.
    pub(super) fn wait_until_serving(&self, scope: Scope, required: &[&str]) -> anyhow::Result<()> {
        let listed = OnceCell::new();
        // The only seed may be the node that has just restarted.
        let list = |lines: &[NodeLine]| Ok(listed.set(lines.to_vec()).is_ok());
        let seeds = |_: &[NodeLine]| self.access.seeds().iter().take(1).cloned().collect();
        self.retry_until(&self.wait("the list of nodes".to_owned(), &seeds), list, |_| Ok(()))?;
        for line in
            listed.into_inner().into_iter().flatten().filter(|line| !line.has_flag(GROUP_FLAG))
        {
            let is_required = required.contains(&line.address.as_str());
            let is_done = |lines: &[NodeLine]| {
                let Some(line) = line_named(lines, &line.id) else { return Ok(true) };
                let is_spared = match scope {
                    Scope::Running => !is_running(&self.access, line),
                    Scope::Masters => line.is_down() || line.master.is_some(),
                };
                let serves = || serves(&mut self.access.connect(&line.address)?);
                Ok((is_spared && !is_required && line.slots.is_empty())
                    || serves().unwrap_or(false))
            };
            // A node also waits for other shards' masters, which may be loading their files.
            let nodes = |lines: &[NodeLine]| {
                let mut nodes = BTreeSet::from_iter(with_master(lines, &line.address));
                let failed = lines.iter().filter(|it| it.has_flag("fail") && !it.slots.is_empty());
                nodes.extend(failed.map(|it| it.address.clone()));
                nodes.into_iter().collect()
            };
            let wait = self.wait(format!("{} to serve", line.address), &nodes);
            self.retry_until(&wait, is_done, |_| Ok(()))?;
        }
        Ok(())
    }
}

/// Whether the node is up or is loading its files, during which the sentinels count it as down.
pub(super) fn is_running(access: &Access, line: &NodeLine) -> bool {
    let info =
        || access.connect_with_timeout(&line.address, CALL_TIMEOUT)?.text(&["INFO", "persistence"]);
    !line.is_down() || info().is_ok_and(|info| field(&info, "loading") == Some("1"))
}

/// Resets a removed node's cluster state. A node that is down finds out when it comes back.
pub(super) fn reset(access: &Access, node: &str) {
    let _down = access.connect(node).and_then(|mut node| node.call(&["CLUSTER", "RESET"]));
}

/// Whether the node runs without slots and peers, as it does after its removal.
pub(super) fn is_empty_and_alone(access: &Access, node: &str) -> bool {
    let reply = access.connect(node).and_then(|mut node| node.text(&["CLUSTER", "NODES"]));
    reply.is_ok_and(
        |text| matches!(&cluster_nodes::parse(&text)[..], [only] if only.slots.is_empty()),
    )
}
