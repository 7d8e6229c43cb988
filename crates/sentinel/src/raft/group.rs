//! The local Raft member: startup, proposals and status. See `membership` for forming and joining a
//! group.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ClientWriteError, Fatal, RaftError};
use openraft::{Config, ServerState, SnapshotPolicy};
use slotward_auth::Connector;
use slotward_failover::Entry;
use slotward_proto::control::Directory;
use slotward_topology::Topology;
use slotward_types::NodeId;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::features::AnnouncedFeatures;
use super::formation::{Formation, GroupId};
use super::history::ClusterHistory;
use super::introductions::Introductions;
use super::log::LogStore;
use super::machine::{OnApplied, StateMachine};
use super::membership::{KnownPeers, is_running};
use super::network::Network;
use super::pace;
use super::retirement::Retirement;
use super::{Member, Proposal, Raft, RaftId, RaftOutcome, TypeConfig, WalError, ledger};
use crate::addresses::AddressBook;
use crate::config::EmbeddedMode;
use crate::report::{Failure, RateLimitedLog};

/// The status is refreshed this often while Raft publishes nothing.
const STATUS_INTERVAL: Duration = Duration::from_secs(1);

/// The local Raft member's configuration.
#[derive(Debug, Clone)]
pub(crate) struct GroupConfig {
    /// The members' current IP addresses.
    pub(crate) addresses: Arc<AddressBook>,
    /// This sentinel.
    pub(crate) me: Member,
    /// The directory for the log and snapshots. Must exist.
    pub(crate) dir: PathBuf,
    /// The gRPC addresses of the first members; empty if they find each other.
    pub(crate) peers: BTreeSet<String>,
    /// The gRPC addresses of the seed sentinels.
    pub(crate) seeds: BTreeSet<String>,
    /// Opens connections to other members.
    pub(crate) connector: Connector,
    /// Whether sentinels that are not among `peers` may take part in forming the group.
    pub(crate) open_formation: bool,
    /// This sentinel's zone, or empty.
    pub(crate) zone: String,
    /// The port that this sentinel announces to TLS clients, if it serves them.
    pub(crate) tls_port: Option<u16>,
    /// Set if this sentinel, and so every member, is embedded in a data node.
    pub(crate) embedded: Option<EmbeddedMode>,
    /// Whether peers are discovered through the monitored masters.
    pub(crate) discovers_via_masters: bool,
    /// Minimum number of sentinels needed to form a group.
    pub(crate) quorum: usize,
    /// Milliseconds between a leader's heartbeats.
    pub(crate) heartbeat_ms: u64,
    /// Minimum and maximum election timeout in milliseconds, on top of the leader's lease.
    pub(crate) election_ms: (u64, u64),
    /// Number of log entries between snapshots.
    pub(crate) snapshot_every: u64,
}

/// An error starting the Raft member.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)]
pub enum GroupError {
    #[error(transparent)]
    Log(#[from] WalError),
    #[error("the snapshot in {path}: {source}")]
    Snapshot { path: PathBuf, source: std::io::Error },
    #[error("{0}")]
    Formation(std::io::Error),
    #[error(
        "{0} holds a Raft log and no record of the group that it belongs to: restore the file \
         'formation', or remove the sentinel's directory and let it rejoin its group"
    )]
    NoRecord(PathBuf),
    #[error(
        "{0}: the snapshot is missing, or older than the log that is left. Restore it, or remove \
         this sentinel's directory and let it rejoin its group"
    )]
    NoSnapshot(PathBuf),
    #[error(
        "{dir} is a copy of the directory of the sentinel that runs at {original}: two processes \
         cannot share a sentinel id. To add a sentinel, start it with an empty directory"
    )]
    Cloned { dir: PathBuf, original: String },
    #[error("{0}")]
    Raft(String),
}

/// The reason a proposal has no outcome.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ProposeError {
    /// The proposal was not accepted and has no effect.
    #[error("this sentinel is not the leader")]
    NotLeader,
    /// The proposal may or may not be committed.
    #[error("the outcome is unknown: {0}")]
    Unknown(String),
}

/// This member's view of the Raft group.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Status {
    /// The leader, if one is known.
    pub(crate) leader: Option<RaftId>,
    /// Whether this member is the leader.
    pub(crate) is_leader: bool,
    /// The Raft term.
    pub(crate) term: u64,
    /// All members by Raft id.
    pub(crate) members: BTreeMap<RaftId, Member>,
    /// The voting members.
    pub(crate) voters: BTreeSet<RaftId>,
    /// The index of the log entry that set the members.
    pub(crate) members_version: u64,
    /// Whether this member waits for its disk, so that its view may be outdated.
    pub(crate) is_disk_stalled: bool,
}

impl Status {
    /// Returns the voters' addresses, [in the format that nodes parse](Member::full_address).
    pub(crate) fn voter_addresses(&self) -> Vec<String> {
        let voter_addresses = self.members.iter().filter(|(id, _)| self.voters.contains(id));
        voter_addresses.map(|(_, member)| member.full_address()).collect()
    }
}

/// This sentinel's handle on the group; clones share it.
#[derive(Clone)]
pub(crate) struct Group {
    pub(super) inner: Arc<Inner>,
}

pub(super) struct Inner {
    me: Member,
    raft_id: RaftId,
    addresses: Arc<AddressBook>,
    pub(super) zone: String,
    pub(super) tls_port: Option<u16>,
    pub(super) retirement: Mutex<Retirement>,
    /// Whether the leader has said that this sentinel is not a member. Its own log may disagree, if
    /// that was restored from an old copy.
    pub(super) is_excluded: AtomicBool,
    /// The members that have reached this process.
    pub(super) greeted_by: Mutex<BTreeSet<RaftId>>,
    pub(super) peers: BTreeSet<String>,
    pub(super) seeds: BTreeSet<String>,
    pub(super) open_formation: bool,
    pub(super) embedded: Option<EmbeddedMode>,
    pub(super) discovers_via_masters: bool,
    pub(super) quorum: usize,
    pub(super) dir: PathBuf,
    /// The minimum election timeout.
    pub(super) election_timeout: Duration,
    /// Operator-supplied member addresses that have not replied yet, with the time each was added.
    pub(super) peer_hints: Mutex<BTreeMap<String, Instant>>,
    pub(super) introductions: Mutex<Introductions>,
    pub(super) machine: StateMachine,
    /// The Paxos state. Locked while it is persisted.
    pub(super) formation: tokio::sync::Mutex<Formation>,
    /// The name of this sentinel's group, once it has one.
    pub(super) name: Arc<OnceLock<GroupId>>,
    pub(super) known_peers: Mutex<KnownPeers>,
    /// Times of the first and last join request from sentinels that are already members.
    pub(super) repeated_joins: Mutex<BTreeMap<RaftId, (Instant, Instant)>>,
    pub(super) failure: Failure,
    /// The features of the other members.
    pub(super) announced: Mutex<AnnouncedFeatures>,
    /// Limits the warnings about a leader with a restored log.
    pub(super) rollback_log: Mutex<RateLimitedLog>,
    /// The highest term that another member has reported.
    pub(super) highest_term: AtomicU64,
    raft: Raft,
    pub(super) log: LogStore,
    /// The last log index at startup.
    log_end: u64,
    pub(super) network: Network,
    pub(super) status: watch::Receiver<Status>,
}

impl Group {
    /// Loads the state from disk, and starts Raft and the task that forms or joins a group. Also
    /// returns the snapshot's topology; later ones go to `on_applied`. Later disk errors are
    /// reported to `failure`.
    pub(crate) async fn start(
        config: GroupConfig,
        on_applied: OnApplied,
        failure: Failure,
    ) -> Result<(Group, Arc<Topology>), GroupError> {
        let raft_id = raft_id(&config.me);
        let ledger = ledger::read(&config.dir).map_err(GroupError::Formation)?;
        let formation = Formation::new(raft_id, ledger);
        let name = Arc::new(OnceLock::new());
        if let Some(group) = formation.group() {
            name.get_or_init(|| group);
        }
        let log = LogStore::open(&config.dir)?;
        let election_timeout = Duration::from_millis(config.election_ms.0);
        log.pace_elections(raft_id, election_timeout);
        let log_end = log.last_index();
        let machine = StateMachine::open(&config.dir, on_applied)
            .map_err(|source| GroupError::Snapshot { path: config.dir.clone(), source })?;
        let topology = machine.topology();
        if log.purged() > machine.applied() {
            return Err(GroupError::NoSnapshot(config.dir));
        }
        let network = Network::new(raft_id, Arc::clone(&name), config.connector.clone());
        check_not_cloned(&config, &log, &machine, &network).await?;
        let applied = machine.clone();
        let raft_config = raft_config(&config).map_err(GroupError::Raft)?;
        let raft = Raft::new(raft_id, Arc::new(raft_config), network.clone(), log.clone(), machine)
            .await
            .map_err(|error| GroupError::Raft(error.to_string()))?;
        if name.get().is_none() && raft.is_initialized().await.unwrap_or(true) {
            return Err(GroupError::NoRecord(config.dir));
        }
        let status = watch_status(&raft, log.clone(), network.clone(), failure.clone());
        let inner = Inner {
            me: config.me,
            addresses: config.addresses,
            zone: config.zone,
            tls_port: config.tls_port,
            retirement: Mutex::new(Retirement::read(&config.dir)),
            is_excluded: AtomicBool::new(false),
            greeted_by: Mutex::default(),
            raft_id,
            peers: config.peers,
            seeds: config.seeds,
            open_formation: config.open_formation,
            embedded: config.embedded,
            discovers_via_masters: config.discovers_via_masters,
            announced: Mutex::new(AnnouncedFeatures::read(&config.dir)),
            highest_term: AtomicU64::new(0),
            rollback_log: Mutex::new(RateLimitedLog::new(Duration::from_secs(30))),
            quorum: config.quorum,
            dir: config.dir,
            election_timeout,
            peer_hints: Mutex::default(),
            introductions: Mutex::default(),
            machine: applied,
            formation: tokio::sync::Mutex::new(formation),
            name,
            known_peers: Mutex::default(),
            repeated_joins: Mutex::default(),
            failure,
            raft,
            log,
            log_end,
            network,
            status,
        };
        let group = Group { inner: Arc::new(inner) };
        group.spawn_tasks();
        Ok((group, topology))
    }

    fn spawn_tasks(&self) {
        slotward_tasks::spawn(self.clone().maintain_membership());
        slotward_tasks::spawn(self.clone().run_maintenance());
        slotward_tasks::spawn(self.clone().watch_disk());
        slotward_tasks::spawn(self.clone().send_heartbeats());
    }

    /// This sentinel.
    pub(crate) fn me(&self) -> &Member {
        &self.inner.me
    }

    /// This sentinel's Raft id.
    pub(crate) fn raft_id(&self) -> RaftId {
        self.inner.raft_id
    }

    pub(super) fn raft(&self) -> &Raft {
        &self.inner.raft
    }

    /// The last log index at startup.
    pub(crate) fn log_end(&self) -> u64 {
        self.inner.log_end
    }

    /// The last applied index.
    pub(crate) fn applied_index(&self) -> Option<u64> {
        self.inner.machine.applied().map(|id| id.index())
    }

    /// The committed cluster history.
    pub(crate) fn history(&self) -> Arc<ClusterHistory> {
        self.inner.machine.history()
    }

    /// The group's current status.
    pub(crate) fn status(&self) -> Status {
        self.inner.status.borrow().clone()
    }

    /// Subscribes to status changes.
    pub(crate) fn watch(&self) -> watch::Receiver<Status> {
        self.inner.status.clone()
    }

    /// Proposes an entry if this member is the leader. Waits at most `limit` for the outcome.
    pub(crate) async fn propose(
        &self,
        entry: Entry,
        limit: Duration,
    ) -> Result<RaftOutcome, ProposeError> {
        if !self.inner.status.borrow().is_leader {
            return Err(ProposeError::NotLeader);
        }
        let entry = match self.negotiate(entry) {
            Ok(entry) => entry,
            Err(rejected) => return Ok(Err(rejected)),
        };
        match timeout(limit, self.raft().client_write(Proposal(entry))).await {
            Ok(Ok(response)) => Ok(response.data),
            Ok(Err(error)) => Err(propose_error(error)),
            Err(_) => Err(ProposeError::Unknown("timed out waiting for a majority".into())),
        }
    }

    /// Transfers leadership to a voter that `is_reachable`, so that a planned shutdown needs no
    /// election timeout. Does nothing on a follower.
    pub(crate) async fn transfer_leadership(&self, is_reachable: impl Fn(RaftId) -> bool) {
        let status = self.status();
        if !status.is_leader {
            return;
        }
        if let Some(&successor) =
            status.voters.iter().find(|&&id| id != self.raft_id() && is_reachable(id))
        {
            let _ = self.raft().trigger().transfer_leader(successor).await;
            let mut changes = self.watch();
            let stepped_down = changes.wait_for(|status| !status.is_leader);
            let limit = Duration::from_millis(500) + self.rtt(successor) * 4;
            let _ = timeout(limit, stepped_down).await;
        }
    }

    /// Stops Raft; everything acknowledged is on disk.
    pub(crate) async fn shutdown(&self) {
        let _ = self.raft().shutdown().await;
        self.inner.log.close();
    }

    /// The members' current IP addresses.
    pub(crate) fn addresses(&self) -> &Arc<AddressBook> {
        &self.inner.addresses
    }

    /// The group and, unless they are embedded, the addresses of all its members. Learners serve
    /// clients too, so nodes must report to them.
    pub(crate) fn directory(&self) -> Directory {
        let status = self.inner.status.borrow();
        let standalone = status.members.values().filter(|_| self.inner.embedded.is_none());
        Directory {
            addresses: Vec::new(),
            sentinels: standalone.map(Member::full_address).collect(),
            members_version: status.members_version,
            group: self.name().map(|name| name.to_string()).unwrap_or_default(),
        }
    }
}

/// Derives the Raft id from a sentinel's id.
pub(crate) fn raft_id(member: &Member) -> RaftId {
    let id: NodeId = member.id.parse().expect("a member's id is valid");
    RaftId::from_be_bytes(id.as_bytes()[..8].try_into().expect("the slice has 8 bytes"))
}

fn raft_config(config: &GroupConfig) -> Result<Config, String> {
    let raft = Config {
        cluster_name: "slotward".into(),
        heartbeat_interval: pace::heartbeat_ms(config.heartbeat_ms, config.election_ms.0),
        election_timeout_min: config.election_ms.0,
        election_timeout_max: config.election_ms.1,
        install_snapshot_timeout: 10_000,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(config.snapshot_every),
        // Lets a slightly lagging member catch up without a snapshot.
        max_in_snapshot_log_to_keep: config.snapshot_every / 4,
        // More than the snapshot interval, or a member that lags a little gets snapshots for ever.
        replication_lag_threshold: config.snapshot_every * 2,
        enable_pre_vote: Some(true),
        // `send_heartbeats` replaces openraft's own timer.
        enable_tick: false,
        // A data directory may have been restored from a backup. Its sentinel then lacks entries
        // that it acknowledged, and if it resumed its term as leader it would reuse their ids.
        // openraft warns against reversion because such a member can help to elect a leader that
        // lacks committed entries. It can do so with either setting, which only decides whether the
        // leader resends the entries or panics. `check_not_rolled_back` and the nodes detect the loss.
        allow_log_reversion: Some(true),
        enable_leader_restore: Some(false),
        ..Config::default()
    };
    raft.validate().map_err(|error| error.to_string())
}

fn watch_status(
    raft: &Raft,
    log: LogStore,
    network: Network,
    failure: Failure,
) -> watch::Receiver<Status> {
    let (raft, mut metrics) = (raft.clone(), raft.metrics());
    let (tx, rx) = watch::channel(Status::default());
    slotward_tasks::spawn(async move {
        loop {
            let status = {
                let metrics = metrics.borrow_and_update();
                if let Err(fatal) = &metrics.running_state
                    && !matches!(fatal, Fatal::Stopped)
                {
                    failure.report(format!("fatal Raft error: {fatal}"));
                }
                let membership = metrics.membership_config.membership();
                // Raft publishes nothing while it saves a vote, although that ends the term.
                let is_disk_stalled = log.is_stalled();
                let has_term_ended = is_disk_stalled && log.voted_term() > metrics.current_term;
                let leader = metrics.current_leader.filter(|_| !has_term_ended);
                Status {
                    leader,
                    is_disk_stalled,
                    // A candidate whose vote has just been granted may not propose yet.
                    is_leader: metrics.state == ServerState::Leader && leader == Some(metrics.id),
                    term: metrics.current_term,
                    members: membership.nodes().map(|(id, node)| (*id, node.clone())).collect(),
                    voters: membership.voter_ids().collect(),
                    members_version: metrics.membership_config.log_id().map_or(0, |id| id.index()),
                }
            };
            tx.send_if_modified(|old| {
                let changed = *old != status;
                // Otherwise the address at which a member last replied would outlive its move.
                for (id, member) in &status.members {
                    if old.members.get(id).is_some_and(|before| before.grpc != member.grpc) {
                        network.record_address(*id, &member.grpc);
                    }
                }
                *old = status;
                changed
            });
            if let Ok(Err(_)) = timeout(STATUS_INTERVAL, metrics.changed()).await {
                // A panic publishes no final metrics.
                let is_explained = metrics.borrow_watched().running_state.is_err();
                if !is_explained
                    && let Err(fatal) = raft.is_initialized().await
                    && !matches!(fatal, Fatal::Stopped)
                {
                    failure.report(format!("fatal Raft error: {fatal}"));
                }
                return;
            }
        }
    });
    rx
}

pub(super) fn propose_error(
    error: RaftError<TypeConfig, ClientWriteError<TypeConfig>>,
) -> ProposeError {
    match error {
        RaftError::APIError(ClientWriteError::ForwardToLeader(_)) => ProposeError::NotLeader,
        other => ProposeError::Unknown(other.to_string()),
    }
}

/// Fails if the sentinel whose directory this is still runs at its recorded address.
async fn check_not_cloned(
    config: &GroupConfig,
    log: &LogStore,
    machine: &StateMachine,
    network: &Network,
) -> Result<(), GroupError> {
    let id = raft_id(&config.me);
    let listed = log.member(id).or_else(|| machine.membership().get_node(&id).cloned());
    if let Some(previous) = listed.filter(|previous| previous.grpc != config.me.grpc)
        && is_running(network, &previous).await
    {
        return Err(GroupError::Cloned { dir: config.dir.clone(), original: previous.resp });
    }
    Ok(())
}
