//! Admission control: the role, settings and time that commands run under, and the resulting
//! refusals.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use arc_swap::Guard;
use slotward_clients::observe::LogThresholds;
use slotward_clients::pause::Paused;
use slotward_commands::Flags;
use slotward_config::Settings;
use slotward_crdt::RegionId;
use slotward_keyspace::ExpiryPolicy;
use slotward_runtime::clock;
use slotward_types::{Millis, UnixMillis};

use crate::memory::policy::Policy;
use crate::node::Node;
use crate::node::live::LiveSettings;
use crate::node::role::RoleWord;
use crate::output::in_sync::NO_IN_SYNC_SET;
use crate::state::regions::{Gate, Mode};

/// The node state that a batch runs under. Refreshed after every wait and every slow command.
pub struct Admission {
    /// Role and epoch.
    pub role: RoleWord,
    /// The settings. Borrowed, because a reference count would make all workers write one cache
    /// line per batch.
    pub live: Guard<Arc<LiveSettings>>,
    /// The time.
    pub now: UnixMillis,
    /// The handling of expired keys.
    pub(crate) expiry_policy: ExpiryPolicy,
    /// Whether a pause was in effect, during which expired keys are only hidden.
    paused: bool,
    /// The region's mode.
    gate: Gate,
    /// Whether writes are recorded for another active region.
    pub(crate) records_changes: bool,
    /// If so, this region's ID.
    pub region: RegionId,
    /// Whether that leaves no room for commands that allocate.
    has_too_much_metadata: bool,
    /// Whether the other regions have not acknowledged any changes for a while.
    pub(crate) is_cut_off: bool,
    /// Whether they are told which keys clients read.
    pub(crate) reports_reads: bool,
    /// A follower's error reply for reads. It also applies to commands without keys.
    pub(crate) region_refusal: Option<&'static str>,
    /// The error reply for writes, if they are refused.
    write_refusal: Option<&'static str>,
    /// The error reply for reads, if they are refused.
    read_refusal: Option<&'static str>,
    /// The error reply for all clients while a script is running too long.
    pub(crate) busy_error: Option<&'static str>,
    /// Whether only commands flagged `STALE`, or `LOADING`, are allowed.
    is_stale: bool,
    is_loading: bool,
    /// A full sync has dropped the data. Commands that need none still run.
    is_data_dropped: bool,
    /// This replica has yet to receive its master's data.
    pub(crate) awaits_data: bool,
    /// The client's commands without keys read from the masters, and need none of this node's data.
    reads_from_masters: bool,
    /// Whether the data come from a stream, whose unordered batches readers must not see.
    pub(crate) applies_stream: bool,
    /// Whether commands that allocate must first enforce `maxmemory`.
    pub(crate) limits_memory: bool,
    /// Thresholds above which a command is inspected, e.g. for the slow log.
    pub log_thresholds: Cell<LogThresholds>,
}

pub(crate) const READ_ONLY: &str = slotward_resp::known_error::READ_ONLY_REPLICA;
/// The error reply of a cluster node without a lease.
pub const NO_LEASE_CLUSTER: &str = "CLUSTERDOWN The cluster is down";
const NO_LEASE: &str = "MASTERDOWN This master has no lease from its sentinels at the moment";
/// The same refusals in an outage that may not end by itself.
const STUCK_READ_ONLY: &str = "READONLY You can't write against a read only replica. Its shard has no master: \
    start its nodes and sentinels, or run slotward cluster recover";
const STUCK_CLUSTER: &str = "CLUSTERDOWN The cluster is down: start its nodes and sentinels, or run slotward cluster recover";
const STUCK_MASTER: &str =
    "MASTERDOWN This master has no lease: start its sentinels, or run slotward cluster recover";
const NO_REPLICAS: &str = "NOREPLICAS Not enough good replicas to write.";
/// The error reply while the data set is being loaded.
pub const LOADING: &str = "LOADING Redis is loading the dataset in memory";
const AWAITS_DATA: &str = "LOADING This replica has yet to receive its master's data";
/// The error reply for writes while snapshots are failing.
pub const MISCONF: &str = "MISCONF Redis is configured to save RDB snapshots, but it's currently unable to persist to disk. \
    Commands that may modify the data set are disabled, because this instance is configured to report errors \
    during writes if RDB snapshotting fails (stop-writes-on-bgsave-error option). Please check the Redis logs for \
    details about the RDB error.";
const STALE: &str =
    "MASTERDOWN Link with MASTER is down and replica-serve-stale-data is set to 'no'.";
const MAX_STALENESS_EXCEEDED: &str =
    "STALE This replica may be further behind than CLIENT MAX-STALENESS allows";
const REGION_TOO_STALE: &str =
    "STALE This region may be further behind than CLIENT MAX-STALENESS allows";
pub(crate) const OUT_OF_MEMORY: &str = "OOM command not allowed when used memory > 'maxmemory'.";

const TOO_MUCH_METADATA: &str = "OOM command not allowed while the changes that another region has not acknowledged exceed 'maxmemory'.";
/// For a command that was queued or parked before the region became active.
const UNMERGEABLE: &str = "ERR This command is not supported with active-active replication";

impl Admission {
    /// Captures the current state.
    pub fn new(node: &Node) -> Admission {
        let role = node.role.load();
        let live = node.live.load();
        let settings = &live.settings;
        let has_lease = node.role.holds_lease(role);
        let gate = node.regions.gate();
        let (region_refusal, region_write_refusal) = node.region_refusals(gate.mode());
        let paused = node.pause.data_mode() != Paused::Nothing;
        let is_stale = !role.is_master()
            && !settings.replica_serve_stale_data
            && !node.replication.is_link_up();
        let is_loading = node.persistence.loading.is_active();
        let needs_operator = || node.cluster.needs_operator.load(Ordering::Relaxed);
        let read_refusal = if is_loading {
            Some(LOADING)
        } else if !has_lease {
            Some(match (settings.cluster_enabled, needs_operator()) {
                (true, false) => NO_LEASE_CLUSTER,
                (true, true) => STUCK_CLUSTER,
                (false, false) => NO_LEASE,
                (false, true) => STUCK_MASTER,
            })
        } else if is_stale {
            Some(STALE)
        } else {
            None
        };
        let write_refusal = if read_refusal.is_some() {
            read_refusal
        } else if region_write_refusal.is_some() {
            region_write_refusal
        } else if !role.is_master() {
            let refusal = if needs_operator() { STUCK_READ_ONLY } else { READ_ONLY };
            (settings.replica_read_only || role.is_managed()).then_some(refusal)
        } else if settings.min_replicas_to_write > 0
            && !node.replication.has_good_replicas(settings)
        {
            Some(NO_REPLICAS)
        } else if live.waits_in_sync && !role.is_managed() {
            Some(NO_IN_SYNC_SET)
        } else if role.is_master() && node.persistence.saves.refuses_writes(settings) {
            Some(MISCONF)
        } else if role.is_master() {
            node.persistence.aof.write_error()
        } else {
            None
        };
        let records_changes = gate.mode() == Mode::Active && role.is_master();
        let membership = records_changes.then(|| node.regions.active.membership.load());
        let membership = membership.as_ref().and_then(|guard| guard.as_deref());
        Admission {
            records_changes,
            region: membership.map_or(RegionId::FOUNDER, |own| own.id),
            has_too_much_metadata: records_changes && node.has_too_much_metadata(&live),
            is_cut_off: records_changes && node.is_cut_off(),
            reports_reads: membership.is_some()
                && live.eviction_policy.is_some_and(Policy::depends_on_reads),
            role,
            now: clock::unix_now(),
            expiry_policy: node.expiry_policy_of(role, has_lease, paused),
            paused,
            limits_memory: live.maxmemory > 0
                && (role.is_master() || !settings.replica_ignore_maxmemory),
            busy_error: node.scripts.busy().filter(|_| busy_refuses_all(settings)),
            write_refusal,
            read_refusal: read_refusal.or(region_refusal),
            gate,
            region_refusal,
            is_stale,
            is_loading,
            awaits_data: node.awaits_data(role),
            reads_from_masters: false,
            applies_stream: !role.is_master() || gate.mode() == Mode::Follower,
            is_data_dropped: is_loading && node.persistence.loading.is_data_dropped(),
            log_thresholds: Cell::new(node.observe.thresholds(live.log_thresholds)),
            live,
        }
    }

    /// For replaying logged commands, which were already admitted.
    pub(crate) fn for_replay(node: &Node) -> Admission {
        Admission {
            expiry_policy: ExpiryPolicy::Ignore,
            write_refusal: None,
            records_changes: false,
            has_too_much_metadata: false,
            reports_reads: false,
            read_refusal: None,
            region_refusal: None,
            busy_error: None,
            is_stale: false,
            is_loading: false,
            awaits_data: false,
            applies_stream: false,
            limits_memory: false,
            ..Admission::new(node)
        }
    }

    /// Whether the commands come from a log or a master, and so must not be refused.
    pub(crate) fn is_replay(&self) -> bool {
        self.expiry_policy == ExpiryPolicy::Ignore
    }

    /// The expiry policy for a command. A write on a replica or in an active region treats an
    /// expired key as missing, so the key must be deleted first.
    #[inline]
    pub(crate) fn policy_for(&self, flags: Flags) -> ExpiryPolicy {
        let must_delete = self.expiry_policy == ExpiryPolicy::Hide
            && flags.contains(Flags::WRITE)
            && (!self.role.is_master() || self.records_changes);
        if must_delete { ExpiryPolicy::Delete } else { self.expiry_policy }
    }

    /// The error reply for a command that touches no data, if it is refused.
    #[inline]
    pub(crate) fn stale_refusal(&self, flags: Flags) -> Option<&'static str> {
        if self.is_loading
            && !flags.contains(Flags::LOADING)
            && (flags.accesses_data() || !self.is_data_dropped)
        {
            return Some(LOADING);
        }
        (self.is_stale && !flags.contains(Flags::STALE))
            .then_some(STALE)
            .or(self.region_refusal.filter(|_| flags.contains(Flags::READ)))
            .or_else(|| self.missing_data_refusal(flags).filter(|_| !self.reads_from_masters))
    }

    /// The error reply for a read of data that this replica does not have yet.
    #[inline]
    pub(crate) fn missing_data_refusal(&self, flags: Flags) -> Option<&'static str> {
        (self.awaits_data && flags.contains(Flags::READ)).then_some(AWAITS_DATA)
    }

    /// Refuses reads if this replica or follower may exceed the client's staleness limit.
    #[inline]
    pub(crate) fn limit_staleness(&mut self, node: &Node, staleness_max: Option<Millis>) {
        let Some(staleness_max) = staleness_max else { return };
        if self.gate.mode() == Mode::Follower {
            if node.region_lag(&node.shard_slots()).is_none_or(|lag| lag > staleness_max) {
                self.region_refusal = self.region_refusal.or(Some(REGION_TOO_STALE));
                self.read_refusal = self.read_refusal.or(self.region_refusal);
            }
        } else if !self.role.is_master() {
            // The data belong to a region whose role is not known here. It may be the follower.
            let is_age_unknown = self.gate.mode() == Mode::Off && node.regions.is_counting();
            if is_age_unknown || node.replication.staleness() > staleness_max {
                self.read_refusal = self.read_refusal.or(Some(MAX_STALENESS_EXCEEDED));
            }
        }
    }

    /// Refuses writes as a replica does, for a client of `proxy-read-port`.
    pub(crate) fn refuse_writes(&mut self) {
        self.write_refusal = self.read_refusal.or(Some(READ_ONLY));
    }

    /// Allows commands without keys on a stale replica, for a client that reads from other nodes.
    pub(crate) fn ignore_staleness(&mut self) {
        self.is_stale = false;
        self.reads_from_masters = self.live.settings.cluster_enabled;
    }

    /// Whether a snapshot or an AOF is being loaded.
    pub(crate) fn is_loading(&self) -> bool {
        self.is_loading
    }

    /// Whether the data are stale and must not be served.
    pub(crate) fn is_stale(&self) -> bool {
        self.is_stale
    }

    /// Whether the role, epoch, region or pause has changed. Overwriting an expired key hidden by a
    /// pause would not propagate its deletion, and replicas would still have it.
    #[inline]
    pub(crate) fn is_outdated(&self, node: &Node) -> bool {
        node.role.load() != self.role
            || (node.pause.data_mode() != Paused::Nothing) != self.paused
            || node.regions.gate() != self.gate
    }

    /// Whether this refuses commands for the lack of a lease, which the node no longer lacks.
    pub(crate) fn predates_lease(&self, node: &Node) -> bool {
        matches!(self.read_refusal, Some(NO_LEASE_CLUSTER | NO_LEASE))
            && node.role.holds_lease(node.role.load())
    }

    /// Whether all writes are refused.
    pub(crate) fn refuses_writes(&self) -> bool {
        self.write_refusal.is_some()
    }

    /// The error reply for a command with these flags, if it is refused.
    #[inline]
    pub(crate) fn refusal(&self, flags: Flags) -> Option<&'static str> {
        if !flags.contains(Flags::WRITE) {
            self.read_refusal.or_else(|| self.missing_data_refusal(flags))
        } else if !self.records_changes || self.write_refusal.is_some() {
            self.write_refusal
        } else if flags.contains(Flags::UNMERGEABLE) {
            Some(UNMERGEABLE)
        } else {
            (self.has_too_much_metadata && flags.contains(Flags::DENYOOM))
                .then_some(TOO_MUCH_METADATA)
        }
    }

    /// Whether a write can be undone. The metadata of an active region cannot be rolled back.
    #[inline]
    pub(crate) fn can_undo_writes(&self) -> bool {
        !self.records_changes
    }

    /// Whether this master deletes an expired key only some time after it has begun to hide it.
    pub(crate) fn defers_expiry(&self) -> bool {
        self.records_changes
    }
}

/// Whether a slow script causes `BUSY` for all clients, or only for those it blocks. With `auto`, a
/// non-default threshold selects Redis's behaviour.
fn busy_refuses_all(settings: &Settings) -> bool {
    /// The default `busy-reply-threshold`.
    const DEFAULT_THRESHOLD_MS: u64 = 5000;
    match settings.busy_reply_scope {
        "auto" => settings.busy_reply_threshold != DEFAULT_THRESHOLD_MS,
        scope => scope == "all",
    }
}
