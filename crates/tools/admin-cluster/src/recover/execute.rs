//! Executes the steps of a recovery. Each change is requested until the status shows it, or its
//! deadline passes.

use std::cell::Cell;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, ensure};
use slotward_admin_client::access::Access;
use slotward_admin_client::client::ClientError;
use slotward_admin_client::stop;
use slotward_resp::KnownError;

use super::plan::{Action, Recreation, SlotAssignment, Target, expand_ranges};
use super::survey::{self, Status, Survey, call};
use crate::form::{NodeAddress, is_temporary};
use crate::process::wait_until;

/// Timeout for one change.
const TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// A promotion takes seconds, and a second request would start another.
const TAKEOVER_RETRY: Duration = Duration::from_secs(10);
/// How long a refusal that does not look temporary is retried: the status may lag behind the change.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(4);

/// Executes one step and returns its result as a sentence.
pub(super) fn execute(
    access: &Access,
    contact: &str,
    action: &Action,
    accepts_split_brain: bool,
) -> anyhow::Result<String> {
    let executor = Executor { access, contact: contact.to_owned() };
    match action {
        Action::Rebuild { node, .. } => rebuild(access, node),
        Action::Promote { shard, node } => executor.promote(shard, node, accepts_split_brain),
        Action::Recreate(recreation) => executor.recreate(recreation),
    }
}

/// Bootstraps a new sentinel group from a node, and waits until the other nodes accept it.
pub(super) fn rebuild(access: &Access, node: &str) -> anyhow::Result<String> {
    call(&mut access.connect_with_timeout(node, TIMEOUT)?, &["SLOTWARD", "REBUILD"]).context(
        "the sentinel group was not rebuilt (its sentinels must be running and have free disk \
         space; with an empty data directory, a sentinel needs the nodes' masterauth or \
         cluster-secret)",
    )?;
    let mut survey = Survey::default();
    wait_until(Instant::now() + TIMEOUT, || {
        survey = Survey::collect(access);
        let joined = survey.topologies.iter().all(|(_, stored)| stored.quorum && !stored.ahead);
        stop::is_requested() || (joined && survey.has_quorum())
    });
    stop::check()?;
    ensure!(survey.has_quorum(), "timed out waiting for a majority of the new sentinel group");
    ensure!(!survey.is_ahead(), "timed out waiting for all nodes to accept the new sentinel group");
    Ok("The sentinel group is rebuilt.".to_owned())
}

struct Executor<'a> {
    access: &'a Access,
    /// A node that returns the status.
    contact: String,
}

impl Executor<'_> {
    fn status(&self) -> anyhow::Result<Status> {
        survey::status(self.access, [&self.contact].into_iter().chain(self.access.seeds()))
    }

    /// Repeats a request until the status shows its effect, and returns that status.
    fn converge(
        &self,
        what: &str,
        retry: Duration,
        is_done: impl Fn(&Status) -> bool,
        request: impl Fn(&Status) -> anyhow::Result<()>,
    ) -> anyhow::Result<Status> {
        let started = Instant::now();
        let mut next_request = started;
        let mut last_error = None;
        while started.elapsed() < TIMEOUT {
            stop::check()?;
            match self.status() {
                Ok(status) if is_done(&status) => return Ok(status),
                Ok(status) if Instant::now() >= next_request => {
                    last_error = request(&status).err();
                    next_request =
                        Instant::now() + if last_error.is_some() { RETRY_INTERVAL } else { retry };
                    let is_final = last_error.as_ref().is_some_and(|error| !is_retryable(error));
                    if is_final && started.elapsed() > REFUSAL_TIMEOUT {
                        break;
                    }
                }
                Ok(_) => {}
                Err(error) => last_error = Some(error),
            }
            thread::sleep(POLL_INTERVAL);
        }
        Err(last_error.unwrap_or_else(|| anyhow!("timeout")).context(format!("cannot {what}")))
    }

    fn send(&self, status: &Status, node: &Target, words: &[&str]) -> anyhow::Result<()> {
        let endpoint = status.node(&node.id).map(|node| node.endpoint(self.access));
        self.access.connect(endpoint.as_ref().unwrap_or(&node.address))?.call(words)?;
        Ok(())
    }

    fn promote(
        &self,
        name: &str,
        node: &Target,
        accepts_split_brain: bool,
    ) -> anyhow::Result<String> {
        let before = self.status()?;
        let shard = before.shard_of(&node.id).context("the node has left its shard")?;
        let endpoint = before.node(&node.id).map(|node| node.endpoint(self.access));
        let endpoint = endpoint.unwrap_or_default();
        let mut takeover = vec!["SLOTWARD", "TAKEOVER"];
        takeover.extend(accepts_split_brain.then_some("ACCEPT-SPLIT-BRAIN"));
        let after = self.converge(
            &format!("promote {}", node.address),
            TAKEOVER_RETRY,
            |status| status.shard_of(&node.id).is_some_and(|shard| shard.serves()),
            |_| call(&mut self.access.connect(&endpoint)?, &takeover).map(drop),
        )?;
        let now = after.shard_of(&node.id).expect("promoted node has a shard");
        let records = || now.takeovers.iter().filter(|record| record.epoch > shard.epoch);
        let bytes: u64 = records().map(|record| record.lost_bytes).sum();
        let loss = match (bytes, records().all(|record| record.exact)) {
            (0, true) => "No writes were lost.".to_owned(),
            (0, false) => "No loss is known, but the old master has not confirmed that.".to_owned(),
            (_, true) => format!("{bytes} bytes of writes were lost."),
            (_, false) => format!("At least {bytes} bytes of writes were lost."),
        };
        let master = after.node(&now.master).map_or(&node.address, |master| &master.address);
        Ok(format!("{master} is the master of {name}. {loss}"))
    }

    fn recreate(&self, recreation: &Recreation) -> anyhow::Result<String> {
        let Recreation { shard, heirs, replicas, forget } = recreation;
        for node in heirs.iter().map(|owner| &owner.node).chain(replicas) {
            self.meet(node)?;
        }
        if let (Some(owner), Some(dead)) = (heirs.first(), forget.last()) {
            let slots = |status: &Status| {
                status.shard_of(&dead.id).map(|shard| shard.slots.clone()).unwrap_or_default()
            };
            // If the dead master's last run never served, its slots stay until `assign` takes them.
            let is_accepted = Cell::new(false);
            self.converge(
                &format!("take the slots from {shard}"),
                RETRY_INTERVAL,
                |status| is_accepted.get() || slots(status).is_empty(),
                |status| {
                    self.send_slots(status, &owner.node, "DELSLOTSRANGE", &slots(status))
                        .map(|()| is_accepted.set(true))
                },
            )?;
            heirs.iter().try_for_each(|owner| self.assign(owner))?;
            replicas.iter().try_for_each(|replica| self.replicate(replica, &owner.node))?;
        }
        for dead in forget {
            self.converge(
                &format!("forget node {}", dead.id),
                RETRY_INTERVAL,
                |status| status.node(&dead.id).is_none(),
                |status| {
                    let peer = live_member(status, "").context("no node of the cluster runs")?;
                    self.send(status, &peer, &["CLUSTER", "FORGET", &dead.id])
                },
            )?;
        }
        Ok(if heirs.is_empty() {
            format!("The nodes of {shard} are forgotten.")
        } else {
            format!("The slots of {shard} are served again. Their keys are lost.")
        })
    }

    /// Sends `CLUSTER MEET` to the new node, because its address may also be that of a dead node.
    fn meet(&self, node: &Target) -> anyhow::Result<()> {
        let has_joined = |status: &Status| {
            let is_met = status.node(&node.id).is_some_and(|node| node.met && node.is_live());
            is_met || status.shard_of(&node.id).is_some()
        };
        let request = |status: &Status| {
            let peer = live_member(status, &node.id).unwrap_or_else(|| node.clone());
            let NodeAddress { host, port } = peer.address.parse().map_err(anyhow::Error::msg)?;
            self.send(status, node, &["CLUSTER", "MEET", &host, &port.to_string()])
        };
        self.converge(&format!("add {}", node.address), RETRY_INTERVAL, has_joined, request)
            .map(drop)
    }

    fn assign(&self, SlotAssignment { node, slots }: &SlotAssignment) -> anyhow::Result<()> {
        let what = format!("assign slots to {}", node.address);
        let first = expand_ranges(slots).next().unwrap_or_default();
        let owns = |status: &Status| {
            let shard = status.shard_of(&node.id);
            shard.is_some_and(|shard| expand_ranges(&shard.slots).any(|slot| slot == first))
        };
        let request = |status: &Status| {
            let mut lost = status.shards.iter().filter(|shard| shard.all_failed());
            if lost.any(|shard| expand_ranges(&shard.slots).any(|slot| slot == first)) {
                self.send_slots(status, node, "DELSLOTSRANGE", slots)?;
            }
            self.send_slots(status, node, "ADDSLOTSRANGE", slots)
        };
        self.converge(&what, RETRY_INTERVAL, owns, request)?;
        let serves = |status: &Status| status.shard_of(&node.id).is_some_and(|it| it.serves());
        self.converge(&what, RETRY_INTERVAL, serves, |_| Ok(())).map(drop)
    }

    fn replicate(&self, node: &Target, master: &Target) -> anyhow::Result<()> {
        self.converge(
            &format!("make {} a replica", node.address),
            RETRY_INTERVAL,
            |status| status.shard_of(&node.id).is_some(),
            |status| self.send(status, node, &["CLUSTER", "REPLICATE", &master.id]),
        )
        .map(drop)
    }

    fn send_slots(
        &self,
        status: &Status,
        node: &Target,
        subcommand: &str,
        slots: &[(u16, u16)],
    ) -> anyhow::Result<()> {
        let bounds = slots.iter().flat_map(|(first, last)| [first.to_string(), last.to_string()]);
        let bounds: Vec<String> = bounds.collect();
        let words = ["CLUSTER", subcommand].into_iter().chain(bounds.iter().map(String::as_str));
        self.send(status, node, &words.collect::<Vec<_>>())
    }
}

/// A connected member of a shard with slots, other than `except`.
fn live_member(status: &Status, except: &str) -> Option<Target> {
    let shards = status.shards.iter().filter(|shard| !shard.slots.is_empty());
    let mut members = shards.flat_map(|shard| &shard.members);
    members.find(|node| node.is_live() && node.id != except).map(Target::from)
}

/// Whether a request that failed with this error should be retried until the deadline.
fn is_retryable(error: &anyhow::Error) -> bool {
    match error.downcast_ref() {
        Some(ClientError::ErrorReply(_, text)) => {
            is_temporary(text)
                || KnownError::UnknownOutcome.matches(text)
                || KnownError::SlotMoving.matches(text)
        }
        other => other.is_some(),
    }
}
