//! `slotward cluster apply`: converges on a desired state.
//!
//! Each iteration reads the sentinels' status, plans one action and performs it.
//! Nothing is carried over between iterations, so a run can be interrupted at any point.
//!
//! **Invariant:** a node leaves a shard with slots only while the remaining members are in sync.

mod driver;
mod fence;
mod plan;
mod preview;
mod progress;
mod slots;
#[cfg(test)]
mod tests;
mod transfer;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use clap::Args;
use slotward_admin_client::access::Access;
use slotward_admin_client::copies::{self, CopyKind, CopyStatus};
use slotward_admin_client::output::print_line;
use slotward_admin_client::stop;
use slotward_config::LimitChange;
use slotward_resp::{ErrorCode, KnownError, known_error};
use slotward_types::host_port;

use super::capacity::{self, DoesNotFit};
use super::form::NodeAddress;
use super::status::{Report, SentinelOptions};
pub(crate) use driver::Driver;
use fence::Fence;
use progress::ProgressClock;

/// Long, because a run also waits for members to start.
const STALL_TIMEOUT: Duration = Duration::from_secs(3600);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Waits shorter than this are not printed, and are polled more often.
const REPORT_DELAY: Duration = Duration::from_secs(2);

/// How the keys are distributed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Sharding {
    /// A cluster with this many masters.
    Cluster(usize),
    /// A non-clustered group with this name.
    Group(String),
}

/// The state to converge on. Members are identified by the addresses that they announce.
#[derive(Debug, Clone)]
pub struct DesiredState {
    /// All data nodes. Those that are not masters are spread evenly as replicas.
    pub nodes: Vec<String>,
    /// The number of masters, or the group's name.
    pub sharding: Sharding,
    /// All sentinels. If empty, the sentinels are left as they are.
    pub sentinels: Vec<String>,
    /// Finish as soon as the other members can be stopped, even if listed members are down.
    pub before_scale_in: bool,
    /// Move slots only to remove a master or to start a new one.
    pub keep_slots: bool,
    /// Move the keys of a joining node to a rollback file, rather than refuse it.
    pub discard_stale_keys: bool,
    /// Move slots even if their target then evicts keys.
    pub allow_eviction: bool,
}

/// The result of one iteration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// The desired state is reached.
    Converged,
    /// This change was requested.
    Changed(String),
    /// Nothing can be done now, for this reason.
    Waiting(String),
}

/// The options of `apply`.
#[derive(Debug, Clone, Args)]
pub struct Apply {
    /// The announced addresses of all data nodes
    #[arg(value_name = "HOST:PORT", required = true)]
    nodes: Vec<NodeAddress>,
    /// Number of masters
    #[arg(long, required_unless_present = "group", value_parser = clap::value_parser!(u16).range(1..=1000))]
    masters: Option<u16>,
    /// Replicas per master; guards against an incomplete list of nodes
    #[arg(long)]
    replicas: Option<u16>,
    /// The name of a non-clustered group, such as mymaster
    #[arg(long, value_name = "NAME", conflicts_with = "masters")]
    group: Option<String>,
    /// Finish once the unlisted members can be stopped, even if listed ones are down
    #[arg(long)]
    before_scale_in: bool,
    /// Keep an uneven distribution; move slots only to remove a master or to start a new one
    #[arg(long)]
    keep_slots: bool,
    /// Move the keys of a joining node to a rollback file, rather than refuse the node
    #[arg(long)]
    discard_stale_keys: bool,
    /// Move slots even if their target then evicts keys to stay within maxmemory
    #[arg(long)]
    allow_eviction: bool,
    /// Fail if the keys exceed this maxmemory, with which the nodes will be restarted
    #[arg(long, value_name = "SIZE")]
    next_maxmemory: Option<String>,
    /// The maxmemory-policy with which the nodes will be restarted
    #[arg(long, value_name = "POLICY")]
    next_maxmemory_policy: Option<String>,
    /// Identifies this run across restarts, so that it cannot undo a later run
    #[arg(long, value_name = "ID", value_parser = fence::parse_id)]
    run_id: Option<String>,
    /// Print the plan without executing it
    #[arg(long)]
    dry_run: bool,
    /// Overall timeout in seconds; by default, the run ends after an hour without progress
    #[arg(long)]
    timeout_s: Option<u32>,
    /// The announced addresses of all sentinels; if omitted, the sentinels are left as they are
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
    sentinels: Vec<NodeAddress>,
    /// The sentinels' password, if it differs from --pass
    #[arg(long, value_name = "PASSWORD", env = "SLOTWARD_SENTINEL_PASS", hide_env_values = true, value_parser = slotward_admin_client::client::any_bytes())]
    sentinel_pass: Option<String>,
}

impl Apply {
    fn check_next_limit(&self, access: &Access, desired: &DesiredState) -> anyhow::Result<()> {
        if self.allow_eviction {
            return Ok(());
        }
        let next = LimitChange {
            maxmemory: self.next_maxmemory.clone(),
            policy: self.next_maxmemory_policy.clone(),
        };
        capacity::check_restart(access, &desired.nodes, &next)
    }

    fn desired_state(&self) -> anyhow::Result<DesiredState> {
        let addresses =
            |list: &[NodeAddress]| Vec::from_iter(list.iter().map(NodeAddress::address));
        let nodes = addresses(&self.nodes);
        let sentinels = addresses(&self.sentinels);
        let mut seen = BTreeSet::new();
        for address in nodes.iter().chain(&sentinels) {
            ensure!(seen.insert(address), "{address} is listed twice");
        }
        let masters = usize::from(self.masters.unwrap_or(1));
        let count = nodes.len();
        ensure!(masters <= count, "{masters} masters cannot be chosen among {count} nodes");
        if let Some(replicas) = self.replicas {
            let needed = masters * (1 + usize::from(replicas));
            ensure!(
                needed == count,
                "--replicas {replicas} needs {needed} nodes, but {count} are listed"
            );
        }
        ensure!(
            [0, 1, 3, 5, 7].contains(&sentinels.len()),
            "--sentinels must list all sentinels: 1, 3, 5 or 7"
        );
        Ok(DesiredState {
            nodes,
            sharding: self.group.clone().map_or(Sharding::Cluster(masters), Sharding::Group),
            sentinels,
            before_scale_in: self.before_scale_in,
            keep_slots: self.keep_slots,
            discard_stale_keys: self.discard_stale_keys,
            allow_eviction: self.allow_eviction,
        })
    }
}

/// Whether two addresses are equal, apart from brackets around an IPv6 address.
pub(crate) fn is_same_address(one: &str, other: &str) -> bool {
    host_port::parse(one).is_some_and(|one| Some(one) == host_port::parse(other))
}

/// Runs `cluster apply`.
pub fn apply(access: &Access, options: &Apply) -> anyhow::Result<()> {
    stop::listen()?;
    let desired = options.desired_state()?;
    options.check_next_limit(access, &desired)?;
    let seeds = [&desired.nodes, access.seeds(), &desired.sentinels].concat();
    let sentinels = SentinelOptions::with_password(options.sentinel_pass.clone());
    let mut driver = Driver::new(access.with_seeds(seeds), sentinels);
    if options.dry_run {
        let report = driver.observe()?;
        print_line(&preview::lines(report.clone(), &desired).join("\n"))?;
        return match driver.check_memory(&report, &desired) {
            Err(error) if error.is::<DoesNotFit>() => Err(error),
            // Nodes that have yet to join may not be running.
            _ => Ok(()),
        };
    }
    let mut fence = Fence::new(options.run_id.clone(), &desired)?;
    let deadline =
        options.timeout_s.map(|seconds| Instant::now() + Duration::from_secs(seconds.into()));
    let mut clock = ProgressClock::new(Instant::now());
    let mut reported_at = Instant::now();
    let mut printed = String::new();
    let mut changed_at = Instant::now();
    loop {
        stop::check()?;
        let outcome = driver.observe().and_then(|report| {
            fence.check(&driver, &report)?;
            if reported_at.elapsed() >= copies::REPORT_INTERVAL {
                let copies = running_copies(&driver.access, &report);
                copies.iter().try_for_each(|copy| print_line(&format!("Running: {copy}")))?;
                reported_at = Instant::now();
                clock.on_copies(reported_at, &copies);
            }
            driver.step(&report, &desired)
        });
        let (line, is_change) = match outcome {
            Ok(Outcome::Converged) => {
                // The remaining nodes may have received the keys of others.
                options.check_next_limit(access, &desired)?;
                return print_line("Done.");
            }
            Ok(Outcome::Changed(what)) => (what, true),
            Ok(Outcome::Waiting(why)) => (format!("Waiting: {why}"), false),
            Err(error) if is_fatal(&error) => return Err(error),
            Err(error) => (format!("Retrying: {error:#}"), false),
        };
        if is_change {
            clock.on_action(Instant::now(), &line);
        }
        if is_change && line != printed {
            changed_at = Instant::now();
        }
        let is_slow = changed_at.elapsed() > REPORT_DELAY;
        if deadline.is_none() && clock.idle_time(Instant::now()) > STALL_TIMEOUT {
            bail!("no progress for an hour; run the command again to continue. {line}");
        }
        if deadline.is_some_and(|deadline| Instant::now() >= deadline) {
            bail!("timed out (--timeout-s); run the command again to continue. {line}");
        }
        if (is_change || is_slow) && line != printed {
            print_line(&line)?;
            printed = line;
        }
        stop::sleep(if is_slow { POLL_INTERVAL * 5 } else { POLL_INTERVAL });
    }
}

/// The full syncs and slot moves that the masters are sending.
fn running_copies(access: &Access, report: &Report) -> Vec<CopyStatus> {
    let kinds = [CopyKind::FullSync, CopyKind::SlotMove];
    let masters = report.shards.iter().map(|shard| &shard.members[0]).filter(|it| it.is_online());
    masters.flat_map(|master| CopyStatus::query(access, &master.address, &kinds)).collect()
}

/// A state that needs an operator's decision.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Refused(String);

/// Whether a retry cannot resolve the error.
fn is_fatal(error: &anyhow::Error) -> bool {
    let is_final = |reply: &str| {
        let reply = known_error::root_cause(reply);
        let code = ErrorCode::of(reply);
        let known = [KnownError::Unsupported, KnownError::ClusterDisabled, KnownError::ProxyPort];
        code.is_login_failure()
            || code == ErrorCode::NoPerm
            || known.iter().any(|known| known.matches(reply))
    };
    error.is::<Refused>()
        || error.is::<DoesNotFit>()
        || slotward_admin_client::client::has_reply(error, &is_final)
}
