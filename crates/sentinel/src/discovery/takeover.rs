//! Hands a monitored group over from the Redis Sentinel protocol to the Raft group.
//!
//! ```text
//! watched ──► claimed ──► shard of the log ──► released
//!    ▲           │
//!    └───────────┘ its master does not register
//! ```
//!
//! The leader claims a group when all its servers are Slotward nodes, all its sentinels are in the
//! leader's Raft group, and the master is healthy. A sentinel that applies the claim stops failing
//! the group over. The master is then invited to attach, and the shard that it registers is managed
//! by Raft. If it does not register, the claim is released and monitoring resumes; a late
//! registration is rejected.

use std::collections::BTreeMap;
use std::io;
use std::time::{Duration, Instant};

use slotward_failover::Entry;
use slotward_redis_sentinel::{Composition, Role, Survey};
use slotward_topology::{Phase, Shard, Topology};
use slotward_types::{Backoff, NodeId};
use tokio::task::JoinSet;

use super::Discovery;
use super::adopt::{Address, Invitations, fetch_report, resolve_master, sentinels};
use super::recall::Recalls;
use crate::config::Monitor;
use crate::control::SentinelView;
use crate::report::RateLimitedLog;

const CHECK_INTERVAL: Duration = Duration::from_millis(300);
/// Check interval during a takeover, while the group's clients are blocked.
const FAST_CHECK_INTERVAL: Duration = Duration::from_millis(30);
/// Time that a member must have had a leader before it treats its topology as current.
const CATCH_UP_TIME: Duration = Duration::from_secs(1);
/// Time allowed for peers to apply a claim, and for any replica they promoted to report its role.
const SETTLE_TIME: Duration = Duration::from_millis(300);
/// Base timeout for the master to register after accepting, excluding network latency.
const REGISTER_TIMEOUT: Duration = Duration::from_secs(4);
/// The delay after a failed claim.
const CLAIM_BACKOFF: Backoff = Backoff::new(Duration::from_secs(3), Duration::from_secs(60));
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// A group's management state, according to the topology.
enum Ownership<'a> {
    /// Managed by the Raft group.
    Shard(&'a Shard),
    /// Being taken over; briefly unmanaged.
    Claimed,
    /// Released to the operator.
    Released,
    /// Managed with the Redis Sentinel protocol.
    Watched,
}

impl Ownership<'_> {
    fn of<'a>(topology: &'a Topology, name: &str) -> Ownership<'a> {
        let unmanaged = &topology.unmanaged;
        match topology.plain_group(name) {
            Some(shard) => Ownership::Shard(shard),
            None if unmanaged.claimed.contains(name) => Ownership::Claimed,
            None if unmanaged.released.get(name).is_some_and(|it| it.master.is_some()) => {
                Ownership::Released
            }
            None => Ownership::Watched,
        }
    }
}

/// The local state of a group's takeover.
struct TakeoverState {
    invitations: Invitations,
    /// Whether the configured server is monitored as the master only because it did not reply.
    is_master_assumed: bool,
    /// When a leader became known.
    leader_since: Option<Instant>,
    /// When this sentinel first saw the claim as leader, and when the master accepted.
    claimed_at: Option<Instant>,
    accepted_at: Option<Instant>,
    /// Earliest time of the next claim, and the next backoff.
    next_claim_at: Instant,
    backoff: Backoff,
}

impl Discovery {
    /// Keeps a group managed for as long as it is configured.
    pub(super) async fn manage(self, monitor: Monitor) {
        // By kind, so that a refused connection does not hide a later refusal by the server.
        let mut logs = BTreeMap::new();
        let mut state = TakeoverState {
            invitations: Invitations::default(),
            is_master_assumed: false,
            leader_since: None,
            claimed_at: None,
            accepted_at: None,
            next_claim_at: Instant::now(),
            backoff: CLAIM_BACKOFF,
        };
        let mut recalls = Recalls::default();
        // Between two passes, `REMOVE` and `MONITOR` may give the name to another server.
        let is_same = |other: &Monitor| {
            (&other.name, &other.host, other.port) == (&monitor.name, &monitor.host, monitor.port)
        };
        while let Some(current) = self.watched.adoptable().into_iter().find(is_same) {
            let monitor =
                Monitor { user: current.user, password: current.password, ..monitor.clone() };
            let Some(view) = self.control.view().await else { return };
            recalls.update(&monitor, &view);
            let ownership = Ownership::of(&view.topology, &monitor.name);
            let is_changing = match &ownership {
                Ownership::Shard(shard) => shard.phase == Phase::New,
                Ownership::Claimed => true,
                Ownership::Released | Ownership::Watched => false,
            };
            if let Err(error) = self.reconcile(&monitor, &view, ownership, &mut state).await {
                let name = &monitor.name;
                tracing::debug!("{name}: {error}");
                let log = logs
                    .entry(error.kind())
                    .or_insert_with(|| RateLimitedLog::new(Duration::from_secs(30)));
                log.info(|| format!("{name} is not fully adopted: {error}"));
            }
            tokio::time::sleep(if is_changing { FAST_CHECK_INTERVAL } else { CHECK_INTERVAL })
                .await;
        }
    }

    async fn reconcile(
        &self,
        monitor: &Monitor,
        view: &SentinelView,
        ownership: Ownership<'_>,
        state: &mut TakeoverState,
    ) -> io::Result<()> {
        let name = &monitor.name;
        let is_leader = view.group.is_leader;
        state.leader_since = view
            .group
            .leader
            .and(state.leader_since)
            .or_else(|| view.group.leader.map(|_| Instant::now()));
        if !matches!(ownership, Ownership::Claimed) {
            state.claimed_at = None;
            state.accepted_at = None;
        }
        if !is_leader || !matches!(ownership, Ownership::Shard(_)) {
            state.invitations = Invitations::default();
        }
        match ownership {
            Ownership::Shard(shard) => {
                self.watched.suspend_failover(name, true);
                let survey = self.watched.survey(name);
                let result = if is_leader {
                    let group = (shard, survey.as_ref());
                    self.invite_all(monitor, view, group, &mut state.invitations).await
                } else {
                    Ok(())
                };
                // Until all replicas have registered, the next leader may have to invite them.
                if survey.is_none_or(|survey| is_fully_adopted(shard, &survey)) {
                    self.watched.hand_over(name);
                }
                result
            }
            Ownership::Claimed => {
                self.watched.suspend_failover(name, true);
                if is_leader { self.take_over(monitor, view, state).await } else { Ok(()) }
            }
            Ownership::Released => {
                self.watched.hand_over(name);
                let reason = "it was released: SENTINEL SET name adopt yes adopts it again";
                Err(io::Error::other(reason))
            }
            Ownership::Watched => {
                // The local topology may lag behind the log.
                let is_behind = self.group.name().is_some()
                    && state.leader_since.is_none_or(|since| since.elapsed() < CATCH_UP_TIME);
                if is_behind {
                    return Ok(());
                }
                self.watch(monitor, state).await;
                self.watched.suspend_failover(name, false);
                if is_leader { self.claim(name, view, state).await } else { Ok(()) }
            }
        }
    }

    /// Starts monitoring the master of the configured server, which may be a replica.
    async fn watch(&self, monitor: &Monitor, state: &mut TakeoverState) {
        let name = &monitor.name;
        let configured = slotward_redis_sentinel::Address::new(&monitor.host, monitor.port);
        let is_resolved = |is_assumed: bool| {
            self.watched.survey(name).is_some_and(|it| !is_assumed || it.master != configured)
        };
        if is_resolved(state.is_master_assumed) {
            state.is_master_assumed = false;
            return;
        }
        let found = resolve_master(monitor).await;
        // A failover may have finished meanwhile.
        if is_resolved(state.is_master_assumed) {
            return;
        }
        state.is_master_assumed = found.is_err();
        // As in Redis, a configured server that is down is assumed to be the master.
        let master = found.map_or(configured.clone(), |(host, port)| {
            slotward_redis_sentinel::Address::new(host, port)
        });
        if master != configured {
            self.watched.hand_over(name);
        }
        self.watched.watch_with_master(name, master);
    }

    /// Claims a group if it is eligible for takeover.
    async fn claim(
        &self,
        name: &str,
        view: &SentinelView,
        state: &TakeoverState,
    ) -> io::Result<()> {
        let Some(survey) =
            self.watched.survey(name).filter(|_| Instant::now() >= state.next_claim_at)
        else {
            return Ok(());
        };
        // Raft would not know it, so it would return as a second master.
        if let Some(former) = &survey.former_master {
            return Err(io::Error::other(format!(
                "its former master {former} is not a replica yet: start it, or remove it with SENTINEL RESET"
            )));
        }
        let is_member =
            |id: &NodeId| view.group.members.values().any(|member| member.id == id.to_string());
        match survey.composition {
            Composition::Mixed(other) => {
                let why = format!(
                    "{other} is not a Slotward node, so the Redis Sentinel protocol is used"
                );
                Err(io::Error::other(why))
            }
            Composition::Slotward if !survey.sentinels.iter().all(is_member) => {
                Err(io::Error::other("sentinels outside this group watch it, too"))
            }
            Composition::Slotward if survey.is_stable => {
                self.propose(Entry::Claim { group: name.to_owned() }).await
            }
            Composition::Slotward | Composition::Unknown => Ok(()),
        }
    }

    /// Invites the master of a claimed group to attach, or releases the claim.
    async fn take_over(
        &self,
        monitor: &Monitor,
        view: &SentinelView,
        state: &mut TakeoverState,
    ) -> io::Result<()> {
        let waited = state.claimed_at.get_or_insert_with(Instant::now).elapsed();
        let is_registering =
            state.accepted_at.is_some_and(|since| since.elapsed() < self.register_timeout(view));
        if waited < SETTLE_TIME || is_registering {
            return Ok(());
        }
        let outcome = if state.accepted_at.is_some() {
            Err(io::Error::other("its master accepted adoption but did not register"))
        } else {
            self.invite_master(monitor, view).await
        };
        match outcome {
            Ok(()) => state.accepted_at = Some(Instant::now()),
            Err(error) => {
                state.next_claim_at = Instant::now() + state.backoff.next_delay();
                let epoch = Default::default();
                self.propose(Entry::Release { group: monitor.name.clone(), epoch }).await?;
                return Err(error);
            }
        }
        Ok(())
    }

    /// Timeout for a master to register after accepting. Registration takes several round trips.
    fn register_timeout(&self, view: &SentinelView) -> Duration {
        let rtt = view.group.members.keys().map(|id| self.group.rtt(*id)).max();
        REGISTER_TIMEOUT + rtt.unwrap_or_default() * 10
    }

    async fn invite_master(&self, monitor: &Monitor, view: &SentinelView) -> io::Result<()> {
        let survey = self.watched.survey(&monitor.name);
        let (Some(survey), Some(group)) = (survey, self.group.name()) else {
            return Err(io::Error::other("this sentinel does not know its master"));
        };
        let address =
            |at: &slotward_redis_sentinel::Address| -> Address { (at.host.clone(), at.port) };
        let master = address(&survey.master);
        self.check_roles(monitor, &master, &survey).await?;
        self.invite(monitor, ("ATTEND", group), &master, &sentinels(view)).await
    }

    /// Checks that the master is unchanged: a failover that started before the claim may have
    /// promoted a replica.
    async fn check_roles(
        &self,
        monitor: &Monitor,
        master: &Address,
        survey: &Survey,
    ) -> io::Result<()> {
        if fetch_report(monitor, master).await?.role != Role::Master {
            return Err(io::Error::other("its master has just changed"));
        }
        // Concurrently, since clients are blocked meanwhile.
        let mut checks = JoinSet::new();
        for replica in survey.replicas.clone() {
            let monitor = monitor.clone();
            checks.spawn(async move {
                let report = fetch_report(&monitor, &(replica.host.clone(), replica.port)).await;
                report.is_ok_and(|report| report.role == Role::Master).then_some(replica)
            });
        }
        match checks.join_all().await.into_iter().flatten().next() {
            Some(replica) => Err(io::Error::other(format!("{replica} is a master, too"))),
            None => Ok(()),
        }
    }

    async fn propose(&self, entry: Entry) -> io::Result<()> {
        match self.group.propose(entry, PROPOSE_TIMEOUT).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(rejection)) => Err(io::Error::other(rejection)),
            Err(error) => Err(io::Error::other(error)),
        }
    }
}

/// Whether the shard is served and has at least as many nodes as before the takeover.
fn is_fully_adopted(shard: &Shard, survey: &Survey) -> bool {
    shard.phase == Phase::Served && shard.members.len() > survey.replicas.len()
}
