//! Executes a plan. Steps are idempotent: each first checks whether it is done and repeats its
//! request until it is, so failovers and reruns after an interruption are safe.

use std::collections::BTreeSet;
use std::io;
use std::process::{self, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, bail, ensure};
use slotward_resp::info::field;
use slotward_topology::cluster_nodes::{self, NodeLine};
use slotward_topology::to_ranges;

use super::super::form::{Place, serves};
use super::super::process::wait_until;
use super::super::progress::Progress;
use super::plan::{Step, masters};
use super::stall::{Stall, running_moves};
use crate::access::Access;
use crate::{on_disk, stop};

/// Slots per move: enough for throughput, few enough to show progress.
const SLOTS_AT_ONCE: usize = 500;
/// Interval between completion checks.
const LOOK_AGAIN: Duration = Duration::from_millis(50);
/// Interval between repeated requests.
const ASK_AGAIN: Duration = Duration::from_secs(1);
/// Delay before showing what a step is waiting for.
const SAY_AFTER: Duration = Duration::from_secs(3);
/// Time for which errors are tolerated: a failover may be in progress.
const REFUSALS: Duration = Duration::from_secs(15);
/// Stall timeout multiplier for restarts, which show no progress until the node listens.
const RESTART_STALLS: u32 = 10;

/// The hint printed when a wait fails.
const ADVICE: &str = "`slotward cluster doctor` says what is wrong. Start the nodes that are down; if a shard stays \
                      without a master, `slotward cluster recover` shows a plan. Then run this command again";

/// Returns the number of progress units in these steps.
pub(super) fn parts(steps: &[Step]) -> usize {
    let parts = |step: &Step| match step {
        Step::Move { slots, .. } => numbers(slots).len().div_ceil(SLOTS_AT_ONCE),
        _ => 1,
    };
    steps.iter().map(parts).sum()
}

fn numbers(ranges: &[(u16, u16)]) -> Vec<u16> {
    ranges.iter().flat_map(|(first, last)| *first..=*last).collect()
}

fn has(line: &NodeLine, slot: u16) -> bool {
    line.slots.iter().any(|(first, last)| (*first..=*last).contains(&slot))
}

/// The address of the node with this name and, if it is a replica, of its master.
fn with_master(lines: &[NodeLine], name: &str) -> Vec<String> {
    let Some(node) = lines.iter().find(|line| line.address == name) else {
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

/// Executes a plan's steps.
pub(super) struct Conductor<'a> {
    /// Connection options.
    pub(super) access: Access,
    /// The overall deadline.
    pub(super) deadline: Instant,
    /// Maximum time without progress in a step.
    pub(super) stall_timeout: Duration,
    /// The progress display.
    pub(super) progress: &'a Progress,
}

impl Conductor<'_> {
    /// Executes one step and blocks until it is done.
    pub(super) fn carry_out(&mut self, step: &Step) -> anyhow::Result<()> {
        self.progress.waiting(&step.to_string());
        match step {
            Step::Meet { node } => self.meet(node)?,
            Step::Follow { node, master } => self.follow(node, master)?,
            Step::Move { from, to, slots } => {
                let moved = self.shift(to, &numbers(slots));
                if moved.is_err() && stop::is_asked() {
                    // The move would otherwise continue after this process exits.
                    self.access.connect(from)?.call(&["CLUSTER", "CANCELSLOTMIGRATIONS"])?;
                }
                return moved;
            }
            Step::TakeOver { node, from } => self.take_over(node, from)?,
            Step::Forget { node } => self.forget(node)?,
            Step::Restart { node, command } => self.restart(node, command)?,
        }
        self.progress.done(&step.to_string());
        Ok(())
    }

    fn wait<'w>(&self, what: String, nodes: &'w dyn Fn(&[NodeLine]) -> Vec<String>) -> Wait<'w> {
        Wait { what, nodes, stall_timeout: self.stall_timeout }
    }

    /// Repeats `request` until `is_done` returns true, the deadline passes, or progress stalls.
    fn bring_about(
        &self,
        wait: &Wait<'_>,
        mut holds: impl FnMut(&[NodeLine]) -> anyhow::Result<bool>,
        mut ask: impl FnMut(&[NodeLine]) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let mut asked_at: Option<Instant> = None;
        let mut refused_since: Option<Instant> = None;
        let mut refusal = None;
        let (begun, what) = (Instant::now(), &wait.what);
        let (mut stall, mut seen) = (Stall::new(), Vec::new());
        loop {
            stop::check()?;
            if begun.elapsed() > SAY_AFTER {
                self.progress.waiting(&format!("waiting for {what}"));
            }
            let outcome = self.access.nodes().and_then(|lines| {
                seen = lines;
                if holds(&seen)? {
                    return Ok(true);
                }
                if asked_at.is_none_or(|at| at.elapsed() >= ASK_AGAIN) {
                    asked_at = Some(Instant::now());
                    ask(&seen)?;
                    refused_since = None;
                }
                Ok(false)
            });
            match outcome {
                Ok(true) => return Ok(()),
                Ok(false) => {}
                Err(error) => {
                    let since = *refused_since.get_or_insert_with(Instant::now);
                    if since.elapsed() > REFUSALS || Instant::now() > self.deadline {
                        bail!("gave up waiting for {what}: {error:#}. {ADVICE}");
                    }
                    refusal = Some(format!("{error:#}"));
                }
            }
            stall.probe(&self.access, &seen, wait.nodes);
            let why = if Instant::now() >= self.deadline {
                Some("timed out (--timeout-s)".to_owned())
            } else {
                let seconds = stall.duration().as_secs();
                (stall.duration() > wait.stall_timeout)
                    .then(|| format!("no progress for {seconds} s (--stall-timeout-s)"))
            };
            if let Some(why) = why {
                let why = [vec![why], Vec::from_iter(refused_since.and(refusal)), stall.failures]
                    .concat()
                    .join("; ");
                bail!("gave up waiting for {what}: {why}. {ADVICE}");
            }
            thread::sleep(LOOK_AGAIN);
        }
    }

    /// Finds the node at this address. A new node may announce a different address than the one
    /// given.
    fn find<'l>(&self, lines: &'l [NodeLine], address: &str) -> anyhow::Result<&'l NodeLine> {
        if let Some(line) = lines.iter().find(|line| line.address == address || line.id == address)
        {
            return Ok(line);
        }
        let id = self.access.connect(address)?.text(&["CLUSTER", "MYID"])?;
        lines
            .iter()
            .find(|line| line.id == id)
            .with_context(|| format!("{address} has not joined yet"))
    }

    fn meet(&self, node: &str) -> anyhow::Result<()> {
        let Place { host, port } = node.parse().map_err(anyhow::Error::msg)?;
        // The others know it, and it knows them.
        let holds = |lines: &[NodeLine]| {
            let Ok(line) = self.find(lines, node) else { return Ok(false) };
            let seen = self.access.connect(node)?.text(&["CLUSTER", "NODES"])?;
            Ok(lines
                .iter()
                .filter(|other| other.id != line.id)
                .any(|other| seen.contains(&other.id)))
        };
        let ask = |_: &[NodeLine]| {
            self.access.any()?.0.call(&["CLUSTER", "MEET", &host, &port.to_string()])?;
            Ok(())
        };
        self.bring_about(
            &self.wait(format!("{node} to join"), &|lines| with_master(lines, node)),
            holds,
            ask,
        )
    }

    fn follow(&self, node: &str, master: &str) -> anyhow::Result<()> {
        let holds = |lines: &[NodeLine]| {
            let master = self.find(lines, master)?;
            Ok(self.find(lines, node)?.master.as_ref() == Some(&master.id))
        };
        let ask = |lines: &[NodeLine]| {
            let master = self.find(lines, master)?;
            self.access.connect(node)?.call(&["CLUSTER", "REPLICATE", &master.id])?;
            Ok(())
        };
        self.bring_about(
            &self.wait(format!("{node} to follow {master}"), &|lines| with_master(lines, node)),
            holds,
            ask,
        )
    }

    fn shift(&self, to: &str, slots: &[u16]) -> anyhow::Result<()> {
        for part in slots.chunks(SLOTS_AT_ONCE) {
            self.shift_part(to, part)?;
            self.progress.done(&format!("slots {}-{} are at {to}", part[0], part[part.len() - 1]));
        }
        Ok(())
    }

    fn shift_part(&self, to: &str, slots: &[u16]) -> anyhow::Result<()> {
        // The current master of the target's shard.
        let target = |lines: &[NodeLine]| {
            let told = self.find(lines, to)?;
            let master = lines.iter().find(|line| told.master.as_ref() == Some(&line.id));
            anyhow::Ok(master.unwrap_or(told).clone())
        };
        let holds = |lines: &[NodeLine]| {
            let target = target(lines)?;
            Ok(slots.iter().all(|slot| has(&target, *slot)))
        };
        let ask = |lines: &[NodeLine]| {
            let target = target(lines)?;
            let left =
                slots.iter().copied().filter(|slot| !has(&target, *slot)).collect::<Vec<_>>();
            let owner = masters(lines).find(|line| left.iter().any(|slot| has(line, *slot)));
            let owner = owner.context("some slots have no master")?;
            let mut client = self.access.connect(&owner.address)?;
            if running_moves(&client.call(&["CLUSTER", "GETSLOTMIGRATIONS"])?).next().is_some() {
                return Ok(());
            }
            let mut command = ["CLUSTER", "MIGRATESLOTS", "SLOTSRANGE"].map(str::to_owned).to_vec();
            for (first, last) in to_ranges(left.into_iter().filter(|slot| has(owner, *slot))) {
                command.extend([first.to_string(), last.to_string()]);
            }
            command.extend(["NODE".to_owned(), target.id]);
            client.call(&command.iter().map(String::as_str).collect::<Vec<_>>())?;
            Ok(())
        };
        let ends = |lines: &[NodeLine]| {
            let owners = lines.iter().filter(|line| slots.iter().any(|slot| has(line, *slot)));
            let ends = owners.cloned().chain(target(lines).ok()).map(|line| line.address);
            ends.collect::<BTreeSet<String>>().into_iter().collect()
        };
        self.bring_about(&self.wait(format!("slots to arrive at {to}"), &ends), holds, ask).map_err(|error| {
            if stop::is_asked() {
                return error;
            }
            anyhow!("{error:#}. A running move continues; CLUSTER CANCELSLOTMIGRATIONS at its source cancels it")
        })
    }

    fn take_over(&self, node: &str, from: &str) -> anyhow::Result<()> {
        let holds = |lines: &[NodeLine]| {
            let (node, from) = (self.find(lines, node)?, self.find(lines, from)?);
            Ok(node.is("master") && from.master.as_ref() == Some(&node.id))
        };
        let ask = |lines: &[NodeLine]| {
            if !self.find(lines, node)?.is("master") {
                self.access.connect(node)?.call(&["CLUSTER", "FAILOVER"])?;
            }
            Ok(())
        };
        self.bring_about(
            &self.wait(format!("{node} to take over"), &|lines| with_master(lines, node)),
            holds,
            ask,
        )
    }

    fn forget(&mut self, node: &str) -> anyhow::Result<()> {
        let lines = self.access.nodes()?;
        let gone = self.find(&lines, node)?.id.clone();
        let others = lines.iter().filter(|line| line.id != gone).map(|line| line.address.clone());
        // A removed node keeps reporting its stale topology.
        self.access = self.access.through(others.collect());
        let holds = |lines: &[NodeLine]| Ok(lines.iter().all(|line| line.id != gone));
        let ask = |_: &[NodeLine]| {
            self.access.any()?.0.call(&["CLUSTER", "FORGET", &gone])?;
            Ok(())
        };
        self.bring_about(&self.wait(format!("{node} to leave"), &|_| Vec::new()), holds, ask)?;
        reset(&self.access, node);
        Ok(())
    }

    fn restart(&self, node: &str, command: &str) -> anyhow::Result<()> {
        let run = || {
            let info = self.access.connect(node)?.text(&["INFO", "server"])?;
            anyhow::Ok(field(&info, "run_id").map(str::to_owned))
        };
        let before = run().ok();
        let mut shell = process::Command::new("sh")
            .args(["-c", command])
            .stdin(Stdio::null())
            .stdout(Stdio::from(io::stderr()))
            .spawn()
            .context("cannot start a shell")?;
        if !wait_until(self.deadline, || !matches!(shell.try_wait(), Ok(None))) {
            // It may have just exited.
            let _ = shell.kill().and_then(|()| shell.wait());
            bail!(
                "gave up waiting for the command for {node} (--timeout-s), and killed its shell: {command}. It has \
                 to return once the node is started. See whether {node} runs, then run this command again"
            );
        }
        let status = shell.wait().context("waiting for the shell")?;
        ensure!(status.success(), "the command for {node} failed ({status}): {command}");
        let holds = |_: &[NodeLine]| Ok(run().is_ok_and(|now| Some(now) != before));
        let wait = Wait {
            what: format!("{node} to come back"),
            nodes: &|_| vec![node.to_owned()],
            stall_timeout: self.stall_timeout.saturating_mul(RESTART_STALLS),
        };
        self.bring_about(&wait, holds, |_| Ok(()))?;
        self.settle()
    }

    /// Persists the moved keys on their new owners, since they were durable on the old ones. A
    /// failure is only a warning, because the move itself succeeded.
    pub(super) fn keep(&self, steps: &[Step]) -> anyhow::Result<()> {
        let mut moved = BTreeSet::new();
        for step in steps {
            if let Step::Move { slots, .. } = step {
                moved.extend(numbers(slots));
            }
        }
        if moved.is_empty() {
            return Ok(());
        }
        self.progress.waiting("the keys that were moved to be on disk");
        let mut shards = self.access.topology()?.shards;
        shards.retain(|shard| {
            shard.slots.iter().any(|(first, last)| moved.range(first..=last).next().is_some())
        });
        let warnings = match on_disk::write_until(&self.access, &shards, Some(self.deadline)) {
            Ok(written) => written.behind,
            Err(error) => vec![format!("{error:#}")],
        };
        warnings.iter().for_each(|why| self.progress.note(&format!("Warning: {why}")));
        Ok(())
    }

    /// Waits until every node is serving and every replica has synced.
    pub(super) fn settle(&self) -> anyhow::Result<()> {
        for line in self.access.nodes()? {
            let serves = || serves(&mut self.access.connect(&line.address)?);
            // A node also waits for other shards' masters, which may be loading their files.
            let nodes = |lines: &[NodeLine]| {
                let mut nodes = BTreeSet::from_iter(with_master(lines, &line.address));
                let failed = lines.iter().filter(|it| it.is("fail") && !it.slots.is_empty());
                nodes.extend(failed.map(|it| it.address.clone()));
                nodes.into_iter().collect()
            };
            let wait = self.wait(format!("{} to serve", line.address), &nodes);
            self.bring_about(&wait, |_| Ok(serves().unwrap_or(false)), |_| Ok(()))?;
        }
        Ok(())
    }
}

/// Resets a removed node's cluster state. A node that is down finds out when it comes back.
fn reset(access: &Access, node: &str) {
    let _down = access.connect(node).and_then(|mut node| node.call(&["CLUSTER", "RESET"]));
}

/// Like `reset`, unless the node has joined another cluster meanwhile.
pub(super) fn reset_if_alone(access: &Access, node: &str) {
    let told = access.connect(node).and_then(|mut node| node.text(&["CLUSTER", "NODES"]));
    if told.is_ok_and(|text| cluster_nodes::parse(&text).len() == 1) {
        reset(access, node);
    }
}
