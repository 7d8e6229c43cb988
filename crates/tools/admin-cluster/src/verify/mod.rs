//! `slotward cluster verify`: compares each master with its replicas and with the follower region.
//!
//! A *pass* sends one mark and collects the summaries; see [`slotward_verify`]. Slots that a pass
//! could not compare, as during a failover or a slot move, go into the next. Two more passes name the
//! keys of slots that differ.

mod nodes;
mod report;

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::process::ExitCode;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use clap::Args;
use slotward_admin_client::access::Access;
use slotward_topology::SlotRanges;
use slotward_types::Backoff;
use slotward_verify::{Difference, Mark, Request, Response, Summary};

use nodes::{Layout, Node};
use report::{EXIT_INCOMPLETE, Findings, Report};

const POLL_BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(1));
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// How long the first pass waits for a node to reach the mark. A link that reconnects loses it.
const FIRST_MARK_TIMEOUT: Duration = Duration::from_secs(3);
const NOT_COMPARABLE: &str = "its slots are moving, catching up, being copied or stopped, or two active regions keep writing to them";

/// The options of `verify`.
#[derive(Debug, Clone, Args)]
pub struct Verify {
    /// Compare only this region's masters with their replicas
    #[arg(long)]
    local: bool,
    /// Give up on nodes that are down or behind after this many seconds without progress
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    timeout_s: u64,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
}

/// Exits with 1 if data differs, and with 2 if not everything could be compared.
pub fn run(access: &Access, options: &Verify) -> ExitCode {
    let verifier = Verifier { access, findings: BTreeMap::new(), mark_timeout: FIRST_MARK_TIMEOUT };
    verifier.run(options).and_then(|report| report.print(options.json)).unwrap_or_else(|error| {
        let _ = writeln!(std::io::stderr(), "Error: {error:#}");
        ExitCode::from(EXIT_INCOMPLETE)
    })
}

struct Verifier<'a> {
    access: &'a Access,
    /// By the name of the node that holds the copy.
    findings: BTreeMap<String, Findings>,
    mark_timeout: Duration,
}

impl Verifier<'_> {
    fn run(mut self, options: &Verify) -> anyhow::Result<Report> {
        let timeout = Duration::from_secs(options.timeout_s);
        let mut layout = Layout::discover(self.access, options.local)?;
        let mut progress_at = Instant::now();
        loop {
            for source in &layout.sources {
                if self.compare(source, &layout.copies) {
                    progress_at = Instant::now();
                }
            }
            let is_complete = layout.peer_error.is_none()
                && layout.copies.iter().all(|copy| self.pending(copy).is_empty());
            if is_complete || progress_at.elapsed() > timeout {
                return Ok(Report::new(&layout, self.findings));
            }
            sleep(RETRY_DELAY);
            self.mark_timeout = timeout.min(2 * self.mark_timeout);
            let Ok(next) = Layout::discover(self.access, options.local) else { continue };
            // Without its primary, a follower's replicas were compared with their own masters. Those
            // are compared in turn, so the results stay valid.
            layout = next;
        }
    }

    /// The slots of a node that have not been compared.
    fn pending(&self, copy: &Node) -> SlotRanges {
        let mut slots = copy.member.slots.clone();
        if let Some(findings) = self.findings.get(&copy.name()) {
            slots.remove(&findings.compared);
        }
        slots
    }

    /// Compares a master with the copies of its slots. Returns whether there was progress.
    fn compare(&mut self, source: &Node, copies: &[Node]) -> bool {
        let mut slots = SlotRanges::new();
        let mut targets = Vec::new();
        for copy in copies {
            let pending = self.pending(copy).intersection(&source.member.slots);
            if pending.is_empty() {
                continue;
            }
            // A pass reads all keys on several nodes, which must not be repeated for one that is down.
            match copy.call(self.access, &Request::Fetch(0)) {
                Ok(_) => {
                    slots.extend(&pending);
                    targets.push(copy);
                }
                Err(error) => self.set_problem(copy, format!("{error:#}")),
            }
        }
        if targets.is_empty() {
            return false;
        }
        let (original, summaries) = match self.pass(source, &targets, slots, BTreeSet::new()) {
            Ok(found) => found,
            Err(error) => {
                targets.iter().for_each(|copy| {
                    self.set_problem(copy, format!("{}: {error:#}", source.name()))
                });
                return false;
            }
        };
        let mut has_progress = false;
        for (copy, summary) in targets.into_iter().zip(summaries) {
            match summary {
                Ok(summary) => has_progress |= self.record(source, &original, copy, &summary),
                Err(error) => self.set_problem(copy, format!("{error:#}")),
            }
        }
        has_progress
    }

    fn set_problem(&mut self, copy: &Node, problem: String) {
        self.findings.entry(copy.name()).or_default().problem = Some(problem);
    }

    /// Compares two summaries. Returns whether they had a pending slot in common.
    fn record(
        &mut self,
        source: &Node,
        original: &Summary,
        copy: &Node,
        summary: &Summary,
    ) -> bool {
        let pending = self.pending(copy).intersection(&source.member.slots);
        let slots = original
            .comparable_slots(summary, crosses_regions(source, copy))
            .intersection(&pending);
        if slots != pending {
            self.set_problem(copy, NOT_COMPARABLE.to_owned());
        }
        let differing: SlotRanges =
            slots.slots().filter(|slot| original.slot(*slot) != summary.slot(*slot)).collect();
        // The slots differ even if their keys cannot be named.
        let (keys, are_all) = self.find_keys(source, copy, &differing).unwrap_or_default();
        let findings = self.findings.entry(copy.name()).or_default();
        findings.compared.extend(&slots);
        findings.key_count += slots.slots().map(|slot| original.slot(slot).keys).sum::<u64>();
        findings.differing.extend(&differing);
        findings.keys.extend(keys);
        findings.has_more_keys |= !are_all;
        !slots.is_empty()
    }

    /// Names keys that differ in these slots, and returns whether those are all.
    fn find_keys(
        &self,
        source: &Node,
        copy: &Node,
        slots: &SlotRanges,
    ) -> Option<(Vec<Difference>, bool)> {
        const ATTEMPTS: usize = 3;
        if slots.is_empty() {
            return Some((Vec::new(), true));
        }
        let try_pass = |listed: &BTreeSet<u16>| {
            let (original, mut summaries) =
                self.pass(source, &[copy], slots.clone(), listed.clone()).ok()?;
            let summary = summaries.pop()?.ok()?;
            let is_comparable =
                original.comparable_slots(&summary, crosses_regions(source, copy)) == *slots;
            is_comparable.then_some((original, summary))
        };
        let (original, summary) = (0..ATTEMPTS).find_map(|_| try_pass(&BTreeSet::new()))?;
        let (buckets, are_all) = original.buckets_to_list(&summary);
        let (original, summary) = (0..ATTEMPTS).find_map(|_| try_pass(&buckets))?;
        Some((original.differences(&summary)?, are_all))
    }

    /// Returns the summaries of the source and of each target.
    fn pass(
        &self,
        source: &Node,
        targets: &[&Node],
        slots: SlotRanges,
        listed: BTreeSet<u16>,
    ) -> anyhow::Result<(Summary, Vec<anyhow::Result<Summary>>)> {
        let id = u64::from_le_bytes(slotward_system::random_bytes()?);
        let start = Request::Start {
            mark: Mark { id, slots, cutoff_ms: 0, listed },
            crosses_regions: targets.iter().any(|copy| crosses_regions(source, copy)),
        };
        source.call(self.access, &start)?;
        let original = self.fetch(source, id, Instant::now()).context("cannot read its summary")?;
        let deadline = Instant::now() + self.mark_timeout;
        Ok((original, targets.iter().map(|copy| self.fetch(copy, id, deadline)).collect()))
    }

    /// Waits for a summary. The deadline is for reaching the mark: reading the data may take longer.
    fn fetch(&self, node: &Node, id: u64, deadline: Instant) -> anyhow::Result<Summary> {
        let mut backoff = POLL_BACKOFF;
        loop {
            match node.call(self.access, &Request::Fetch(id))? {
                Response::Done(summary) => return Ok(summary),
                Response::Running => {}
                Response::NotStarted => {
                    ensure!(Instant::now() < deadline, "its link is down, or it is too far behind")
                }
                Response::Members(_) => bail!("the reply is not a summary"),
            }
            sleep(backoff.next_delay());
        }
    }
}

fn crosses_regions(source: &Node, copy: &Node) -> bool {
    source.remote_region != copy.remote_region
}
