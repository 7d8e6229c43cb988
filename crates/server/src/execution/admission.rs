//! What commands are admitted under: role, settings, time, and what is refused meanwhile.

use std::cell::Cell;
use std::sync::Arc;

use arc_swap::Guard;
use slotward_commands::Flags;
use slotward_config::Settings;
use slotward_keyspace::ExpiryPolicy;
use slotward_types::{Millis, UnixMillis};

use crate::execution::in_sync::NO_SET;
use crate::node::Node;
use crate::node::live::Live;
use crate::node::role::RoleWord;
use crate::platform::clock;
use crate::services::observe::Attention;
use crate::services::pause::Paused;

/// What the commands of a batch are admitted under. Read once; renewed after every wait.
pub(crate) struct Admission {
    /// Role and epoch.
    pub(crate) word: RoleWord,
    /// The settings. Borrowed: counting a reference would have all workers write one cache line for each batch.
    pub(crate) live: Guard<Arc<Live>>,
    /// The time.
    pub(crate) now: UnixMillis,
    /// What becomes of keys whose time has come.
    pub(crate) policy: ExpiryPolicy,
    /// Whether there was a pause, in which they are hidden.
    paused: bool,
    /// Why data may not be changed, if it may not.
    write_refusal: Option<&'static str>,
    /// Why data may not be read, if it may not.
    read_refusal: Option<&'static str>,
    /// A script runs for long, and everybody is to be told so.
    pub(crate) busy: Option<&'static str>,
    /// Whether only commands that do without current data are executed, and whether only those that do
    /// without any.
    is_stale: bool,
    is_loading: bool,
    /// Whether commands that need memory must make room first.
    pub(crate) limits_memory: bool,
    /// From what on a command is looked at more closely.
    pub(crate) attention: Cell<Attention>,
}

const READ_ONLY: &str = "READONLY You can't write against a read only replica.";
const NO_LEASE_CLUSTER: &str = "CLUSTERDOWN The cluster is down";
const NO_LEASE: &str = "MASTERDOWN This master has no lease from its sentinels at the moment";
const NO_REPLICAS: &str = "NOREPLICAS Not enough good replicas to write.";
pub(crate) const LOADING: &str = "LOADING Redis is loading the dataset in memory";
/// Nothing may be changed that could not be kept.
pub(crate) const MISCONF: &str = "MISCONF Redis is configured to save RDB snapshots, but it's currently unable to persist to disk. \
    Commands that may modify the data set are disabled, because this instance is configured to report errors \
    during writes if RDB snapshotting fails (stop-writes-on-bgsave-error option). Please check the Redis logs for \
    details about the RDB error.";
const STALE: &str =
    "MASTERDOWN Link with MASTER is down and replica-serve-stale-data is set to 'no'.";
const TOO_OLD: &str = "STALE This replica may lack what is older than CLIENT MAX-STALENESS allows";
pub(crate) const OUT_OF_MEMORY: &str = "OOM command not allowed when used memory > 'maxmemory'.";

impl Admission {
    /// What holds now.
    pub(crate) fn new(node: &Node) -> Admission {
        let word = node.role.load();
        let live = node.live.load();
        let settings = &live.settings;
        let leased = node.role.holds_lease(word);
        let paused = node.pause.of_data() != Paused::Nothing;
        let is_stale = !word.is_master()
            && !settings.replica_serve_stale_data
            && !node.replication.is_in_sync();
        let is_loading = node.loading.is_active();
        let read_refusal = if is_loading {
            Some(LOADING)
        } else if !leased {
            Some(if settings.cluster_enabled { NO_LEASE_CLUSTER } else { NO_LEASE })
        } else if is_stale {
            Some(STALE)
        } else {
            None
        };
        let write_refusal = if read_refusal.is_some() {
            read_refusal
        } else if !word.is_master() {
            (settings.replica_read_only || word.is_managed()).then_some(READ_ONLY)
        } else if settings.min_replicas_to_write > 0
            && !node.replication.has_good_replicas(settings)
        {
            Some(NO_REPLICAS)
        } else if live.in_sync && !word.is_managed() {
            Some(NO_SET)
        } else if word.is_master() && node.saves.refuses_writes(settings) {
            Some(MISCONF)
        } else if word.is_master() {
            node.aof.refusal()
        } else {
            None
        };
        Admission {
            word,
            now: clock::unix_now(),
            policy: node.expiry_policy_of(word, leased, paused),
            paused,
            limits_memory: settings.maxmemory > 0
                && (word.is_master() || !settings.replica_ignore_maxmemory),
            busy: node.scripts.busy().filter(|_| busy_refuses_all(settings)),
            write_refusal,
            read_refusal,
            is_stale,
            is_loading,
            attention: Cell::new(node.observe.attention(live.attention)),
            live,
        }
    }

    /// For what a log says: it was admitted when it was written.
    pub(crate) fn of_log(node: &Node) -> Admission {
        Admission {
            policy: ExpiryPolicy::Ignore,
            write_refusal: None,
            read_refusal: None,
            busy: None,
            is_stale: false,
            is_loading: false,
            limits_memory: false,
            ..Admission::new(node)
        }
    }

    /// What becomes of due keys that a command meets: one that writes on a replica has to do with the key
    /// that it sees, which is none.
    #[inline]
    pub(crate) fn policy_for(&self, flags: Flags) -> ExpiryPolicy {
        let writes_on_replica =
            self.policy == ExpiryPolicy::Hide && flags.has(Flags::WRITE) && !self.word.is_master();
        if writes_on_replica { ExpiryPolicy::Delete } else { self.policy }
    }

    /// Why a command that touches no data may not be executed, if it may not.
    #[inline]
    pub(crate) fn stale_refusal(&self, flags: Flags) -> Option<&'static str> {
        if self.is_loading && !flags.has(Flags::LOADING) {
            return Some(LOADING);
        }
        (self.is_stale && !flags.has(Flags::STALE)).then_some(STALE)
    }

    /// Refuses reads if what is here may be older than the client wants to see.
    #[inline]
    pub(crate) fn limit_staleness(&mut self, node: &Node, most: Option<Millis>) {
        if let Some(most) = most
            && !self.word.is_master()
            && node.replication.staleness() > most
        {
            self.read_refusal = self.read_refusal.or(Some(TOO_OLD));
        }
    }

    /// Whether the data are stale and must not be served.
    pub(crate) fn is_stale(&self) -> bool {
        self.is_stale
    }

    /// Whether role or epoch are others now, or a pause has begun or ended. A write that took the
    /// place of a key which a pause hid would not be told to the replicas: they still have that key.
    #[inline]
    pub(crate) fn is_outdated(&self, node: &Node) -> bool {
        node.role.load() != self.word || (node.pause.of_data() != Paused::Nothing) != self.paused
    }

    /// Why a command with these flags may not be executed, if it may not.
    #[inline]
    pub(crate) fn refusal(&self, flags: Flags) -> Option<&'static str> {
        if flags.has(Flags::WRITE) { self.write_refusal } else { self.read_refusal }
    }
}

/// Whether a script that takes long is a reason to refuse everybody, and not only whom it holds up. Whoever
/// has set how long that may be wants the answer of Redis.
fn busy_refuses_all(settings: &Settings) -> bool {
    /// In milliseconds.
    const THRESHOLD_DEFAULT: u64 = 5000;
    match settings.busy_reply_scope {
        "auto" => settings.busy_reply_threshold != THRESHOLD_DEFAULT,
        scope => scope == "all",
    }
}
