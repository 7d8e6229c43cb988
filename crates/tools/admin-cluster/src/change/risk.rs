//! Refuses a plan after which the deployment would survive less, unless the operator has accepted
//! that by name.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::bail;
use slotward_admin_client::access::Access;
use slotward_admin_client::stop;
use slotward_resp::info::field;
use slotward_topology::survival::{Layout, Loss};

use super::plan::Step;
use crate::CALL_TIMEOUT;
use crate::apply::is_same_address;
use crate::status::{NodeReport, Report, SentinelOptions, SentinelReport};

const SETTLE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long replicas get to be in sync again, after their master has got a new epoch.
const REJOIN_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Checks plans against the current status.
pub(super) struct RiskCheck<'a> {
    pub(super) access: &'a Access,
    pub(super) sentinels: &'a SentinelOptions,
    /// The values of `--accept-risk`.
    pub(super) accepted: &'a [String],
}

impl RiskCheck<'_> {
    /// The status, once a sentinel that has just joined or failed is seen as such by all.
    fn settled_report(&self) -> anyhow::Result<Report> {
        let deadline = Instant::now() + SETTLE_TIMEOUT;
        loop {
            let report = self.sentinels.any_report(self.access)?;
            let running = report.members().filter(|node| node.is_online());
            let is_up = |address: &String| {
                report.sentinels.iter().any(|one| !one.down && one.address == *address)
            };
            if !running.flat_map(|node| &node.unreached).any(is_up) || Instant::now() > deadline {
                return Ok(report);
            }
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Like `check`, but gives a failover that has begun during the plan the time to end.
    pub(super) fn check_midway(
        &self,
        done: &[Step],
        steps: &[Step],
        timeout: Duration,
    ) -> anyhow::Result<()> {
        let deadline = Instant::now() + timeout;
        while refuse_loss_of_copy(&self.sentinels.any_report(self.access)?, steps).is_err()
            && Instant::now() < deadline
        {
            stop::check()?;
            thread::sleep(POLL_INTERVAL);
        }
        let deadline = Instant::now() + REJOIN_TIMEOUT;
        loop {
            let outcome = self.check(done, steps);
            if outcome.is_ok() || Instant::now() >= deadline {
                return outcome;
            }
            stop::check()?;
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Without sentinels, nothing is known about failover and nothing is refused. `done` are the
    /// plan's earlier steps.
    pub(super) fn check(&self, done: &[Step], steps: &[Step]) -> anyhow::Result<()> {
        let report = self.settled_report()?;
        if report.sentinels.is_empty() {
            return Ok(());
        }
        refuse_loss_of_copy(&report, steps)?;
        let mut after = report.clone();
        // A new sentinel may take the address of one that is down.
        report.sentinels.iter().filter(|one| one.down).for_each(|one| after.connect(&one.address));
        for step in steps {
            self.predict(&mut after, step);
        }
        if report.has_embedded_sentinels() {
            after.choose_embedded_voters();
        }
        // The plan as a whole must make nothing worse, so the replicas that it has added do not count.
        let mut start = report.clone();
        for step in done {
            if let Step::Meet { node } | Step::Attend { node, .. } = step
                && let Some(added) = report.node(node).filter(|node| node.role == "replica")
            {
                start.remove(added);
            }
        }
        let mut before = start.layout();
        // A replacement may have joined by itself, which is not the state to compare with.
        let is_voter =
            |name: &str| report.sentinels.iter().any(|one| one.voter && one.has_name(name));
        if steps.iter().any(|step| matches!(step, Step::Retire { sentinel } if is_voter(sentinel)))
        {
            let is_admitted = |address: &str| {
                steps.iter().any(|step| matches!(step, Step::Admit { sentinel } if is_same_address(sentinel, address)))
            };
            before.voters.retain(|voter| !is_admitted(&voter.place.address));
        }
        refuse_new_risks(&before, &after.layout(), self.accepted)
    }

    /// A step whose node cannot be found has no effect. Executing it reports the cause.
    fn predict(&self, report: &mut Report, step: &Step) -> Option<()> {
        match step {
            Step::Meet { node } => {
                let node = NodeReport { met: true, ..self.node(report, node) };
                report.put(node);
            }
            Step::Attend { node, group } => {
                let master =
                    report.shards.iter().find(|shard| shard.name == *group)?.members[0].clone();
                report.follow(self.node(report, node), &master);
            }
            Step::Follow { node, master } => {
                report.follow(self.node(report, node), &self.node(report, master));
            }
            Step::Sync { node } => report.sync(self.node(report, node)),
            Step::Move { from, to, slots } => {
                report.move_slots(&self.node(report, from), &self.node(report, to), slots);
            }
            Step::TakeOver { node, .. } => report.hand_over(self.node(report, node)),
            Step::Forget { node } => report.remove(&report.node(node)?.clone()),
            Step::Admit { sentinel } => {
                let new = self.sentinel(report, sentinel);
                report.sentinels.retain(|one| !is_same_address(&one.address, &new.address));
                report.connect(&new.address);
                report.sentinels.push(new);
            }
            Step::Retire { sentinel } => report.sentinels.retain(|one| !one.has_name(sentinel)),
            Step::Stop { .. } | Step::Restart { .. } => {}
        }
        Some(())
    }

    /// The running node that a step names. It may be new, or announce another address.
    fn node(&self, report: &Report, name: &str) -> NodeReport {
        if let Some(node) = report.node(name).filter(|node| node.is_online()) {
            return node.clone();
        }
        let mut client = self.access.connect_with_timeout(name, CALL_TIMEOUT).ok();
        let mut ask = |command: &[&str]| client.as_mut()?.text(command).ok();
        let id = ask(&["CLUSTER", "MYID"]).unwrap_or_else(|| name.to_owned());
        let info = ask(&["INFO", "server"]).unwrap_or_default();
        report.nodes().find(|node| node.id == id).cloned().unwrap_or_else(|| NodeReport {
            id,
            address: name.to_owned(),
            state: "online".to_owned(),
            zone: field(&info, "availability_zone").unwrap_or_default().to_owned(),
            ..NodeReport::default()
        })
    }

    /// The sentinel at this address, as a voter.
    fn sentinel(&self, report: &Report, address: &str) -> SentinelReport {
        let status = self.sentinels.identify(self.access, address).ok();
        let known =
            status.as_ref().and_then(|it| report.sentinels.iter().find(|one| one.id == it.id));
        let own_zone = status.as_ref().map(|it| it.zone.clone()).filter(|zone| !zone.is_empty());
        let host = slotward_types::host_port::host(address);
        let neighbour =
            report.nodes().find(|node| slotward_types::host_port::host(&node.address) == host);
        let zone = own_zone.or_else(|| Some(neighbour?.zone.clone())).unwrap_or_default();
        let new = SentinelReport { address: address.to_owned(), zone, ..SentinelReport::default() };
        SentinelReport { voter: true, down: false, ..known.cloned().unwrap_or(new) }
    }
}

/// A shard without a master survives nothing as it is, but its running nodes may have the last copy
/// of its keys. No option accepts that: `recover` says what each step loses.
fn refuse_loss_of_copy(report: &Report, steps: &[Step]) -> anyhow::Result<()> {
    let masterless =
        report.shards.iter().filter(|shard| shard.state != "ok" || !shard.members[0].is_online());
    for shard in masterless.filter(|shard| !shard.slots.is_empty() || shard.is_group()) {
        for step in steps {
            let (Step::Forget { node } | Step::Follow { node, .. } | Step::Stop { node }) = step
            else {
                continue;
            };
            let node =
                report.node(node).filter(|node| node.is_online() && node.history_epoch != Some(0));
            if let Some(node) = node.filter(|node| shard.members.iter().any(|it| it.id == node.id))
            {
                bail!(
                    "{} has no working master, and {} may have the last copy of its keys. \
                     `slotward cluster recover` shows a plan",
                    shard.name,
                    node.address
                );
            }
        }
    }
    Ok(())
}

fn refuse_new_risks(before: &Layout, after: &Layout, accepted: &[String]) -> anyhow::Result<()> {
    let is_accepted = |loss: Loss<'_>| {
        let shards = before.shards.iter().chain(&after.shards);
        let members = shards
            .filter(|shard| Loss::Shard(&shard.name) == loss)
            .flat_map(|shard| &shard.members);
        let mut names = members.map(|member| member.place.address.as_str()).chain([loss.name()]);
        names.any(|name| accepted.iter().any(|word| word == name))
    };
    let mut risks = after.new_risks(before);
    risks.retain(|(loss, _)| !is_accepted(*loss));
    if risks.is_empty() {
        return Ok(());
    }
    let describe = |loss: &Loss<'_>| match loss {
        Loss::Shard(name) if before.shards.iter().all(|shard| shard.name != *name) => {
            "the new shard".to_owned()
        }
        loss => loss.to_string(),
    };
    let causes = risks
        .iter()
        .map(|(loss, domain)| format!("{} would not survive the loss of {domain}", describe(loss)));
    let options = risks.iter().map(|(loss, _)| format!("--accept-risk {}", loss.name()));
    bail!(
        "after this plan, {}. Add a replica or a sentinel elsewhere first (`add --master` takes \
         --with-replica), or pass {}",
        causes.collect::<Vec<_>>().join(", and "),
        options.collect::<Vec<_>>().join(" ")
    )
}
