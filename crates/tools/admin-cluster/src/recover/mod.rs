//! `slotward cluster recover`: recovers a cluster that cannot heal itself.
//!
//! It takes a survey, makes a plan, shows what each step loses, and executes the steps once they are confirmed.

mod execute;
pub(super) mod guard;
mod plan;
pub mod survey;

use std::io::{IsTerminal, Write};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use clap::Args;
use serde::Serialize;
use slotward_admin_client::access::Access;
use slotward_admin_client::output::{note, print_line};

use plan::{Plan, Step};
use survey::{Survey, Unreachable};

/// Time allowed beyond `down-after-ms` for an election or an automatic failover.
const GRACE: Duration = Duration::from_secs(3);
const GRACE_MAX: Duration = Duration::from_secs(20);
/// Multiplier for the grace period while the cluster is likely to change by itself.
const IN_FLUX_FACTOR: u32 = 3;
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The options of `recover`.
#[derive(Debug, Clone, Args)]
pub struct Recover {
    /// Execute the plan without confirmation
    #[arg(long)]
    yes: bool,
    /// Go on even if a master may still serve. Its clients' writes would be lost
    #[arg(long)]
    accept_split_brain: bool,
    /// Print the steps and their results as one JSON document
    #[arg(long)]
    json: bool,
}

/// The `--json` output.
#[derive(Debug, Default, Serialize)]
struct Report {
    /// Whether all shards serve at the end.
    healthy: bool,
    steps: Vec<Outcome>,
    blocked: Vec<String>,
    unreachable: Vec<Unreachable>,
}

#[derive(Debug, Serialize)]
struct Outcome {
    #[serde(flatten)]
    step: Step,
    /// `None` if the step was not executed.
    result: Option<String>,
}

/// Plans and executes a recovery.
pub fn recover(access: &Access, options: &Recover) -> anyhow::Result<()> {
    ensure!(
        access.has_seeds(),
        "no cluster specified: pass one of its nodes with --cluster HOST:PORT"
    );
    let mut recovery = Recovery { access, options, report: Report::default() };
    let outcome = recovery.run();
    if options.json {
        recovery.report.healthy = outcome.is_ok();
        print_line(&serde_json::to_string(&recovery.report)?)?;
    }
    outcome
}

struct Recovery<'a> {
    access: &'a Access,
    options: &'a Recover,
    report: Report,
}

impl Recovery<'_> {
    fn run(&mut self) -> anyhow::Result<()> {
        let (mut plan, mut contact) = settled_plan(self.access)?;
        if plan.is_empty() {
            return self.print("Nothing to recover.");
        }
        if plan.rebuilds() {
            self.execute_plan(&plan, &contact)?;
            (plan, contact) = settled_plan(self.access)?;
            ensure!(!plan.rebuilds(), "the new sentinel group does not work: see its logs");
        }
        if !plan.steps.is_empty() {
            self.execute_plan(&plan, &contact)?;
            (plan, _) = settled_plan(self.access)?;
        }
        self.report.blocked.clone_from(&plan.blocked);
        ensure!(plan.blocked.is_empty(), "{}", plan.blocked.join("; "));
        ensure!(plan.steps.is_empty(), "more steps are needed: run this command again");
        self.print("All shards serve.")
    }

    fn execute_plan(&mut self, plan: &Plan, contact: &str) -> anyhow::Result<()> {
        for Unreachable { error, .. } in &plan.unreachable {
            self.print(&format!("Left out: {error}"))?;
        }
        for problem in &plan.blocked {
            self.print(&format!("Not recoverable now: {problem}"))?;
        }
        self.report.unreachable.extend_from_slice(&plan.unreachable);
        self.report.blocked.clone_from(&plan.blocked);
        let first = self.report.steps.len();
        for step in &plan.steps {
            self.report.steps.push(Outcome { step: step.clone(), result: None });
            self.print(&format!("{}. {step}", self.report.steps.len()))?;
        }
        if plan.rebuilds() {
            self.print("Shards that are still down after that are planned next.")?;
        }
        ensure!(
            plan.unfenced.is_empty() || self.options.accept_split_brain,
            "{} may only be cut off, and would then go on serving beside the new master. Make sure that it is \
             down, then add --accept-split-brain",
            plan.unfenced.join(" or ")
        );
        if !self.options.yes {
            confirm()?;
            let now = plan::plan(&Survey::collect(self.access));
            ensure!(
                now.actions().eq(plan.actions()) && now.unfenced == plan.unfenced,
                "the cluster has changed meanwhile: run this command again"
            );
        }
        for (index, action) in plan.actions().enumerate() {
            let result =
                execute::execute(self.access, contact, action, self.options.accept_split_brain)?;
            self.print(&result)?;
            self.report.steps[first + index].result = Some(result);
        }
        Ok(())
    }

    /// Prints to stdout, or to stderr with `--json`, which reserves stdout for the document.
    fn print(&self, text: &str) -> anyhow::Result<()> {
        if self.options.json {
            note(text);
            return Ok(());
        }
        print_line(text)
    }
}

/// The plan once the cluster has had time to recover by itself, and a node that returns the status.
fn settled_plan(access: &Access) -> anyhow::Result<(Plan, String)> {
    let started = Instant::now();
    let mut was_healthy = false;
    loop {
        let survey = Survey::collect(access);
        let best =
            survey.topologies.iter().max_by_key(|(_, stored)| (stored.quorum, stored.version));
        let Some((contact, _)) = best else {
            bail!("no node returns a topology: {}", survey.errors());
        };
        let plan = plan::plan(&survey);
        let down_after = survey.status.as_ref().map_or(0, |status| status.timing.down_after_ms);
        let grace = (GRACE + Duration::from_millis(down_after)).min(GRACE_MAX);
        let grace = if plan.in_flux { grace * IN_FLUX_FACTOR } else { grace };
        // A shard whose master has only just died still counts as serving.
        let mut shards = survey.status.iter().flat_map(|status| &status.shards);
        let is_settled =
            shards.all(|shard| shard.members.first().is_none_or(|master| master.is_live()));
        // A survey reads the nodes before the sentinels. Restored sentinels may reach the nodes'
        // version in between, and only the next survey shows that the nodes reject their topology.
        let is_healthy = plan.is_empty() && is_settled;
        if (is_healthy && was_healthy) || survey.is_ahead() || started.elapsed() > grace {
            return Ok((plan, contact.clone()));
        }
        was_healthy = is_healthy;
        thread::sleep(POLL_INTERVAL);
    }
}

fn confirm() -> anyhow::Result<()> {
    ensure!(
        std::io::stdin().is_terminal(),
        "nothing was changed: add --yes to carry out this plan"
    );
    write!(std::io::stderr(), "Carry out this plan? Type 'yes': ")?;
    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer)?;
    ensure!(answer.trim() == "yes", "the plan was not carried out");
    Ok(())
}
