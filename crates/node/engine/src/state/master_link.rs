//! The shared state and target of the link to the master. `slotward_replica` drives the link.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use slotward_failover::LeaseAck;
use slotward_replication::Identities;
use slotward_runtime::clock;
use slotward_types::{Epoch, Millis};
use tokio::sync::{Notify, watch};

/// The value of `fresh_as_of` before the first sync.
const NEVER_FRESH: u64 = 0;

/// The master to replicate from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicationTarget {
    /// The master's host.
    pub host: String,
    /// The master's port.
    pub port: u16,
    /// This node and the master, if sentinels manage the shard.
    pub members: Option<Identities>,
}

/// The state of the link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LinkPhase {
    /// No master is configured.
    None,
    /// Waiting to connect.
    Connect,
    /// Connecting to the master.
    Connecting,
    /// The handshake is in progress.
    Handshake,
    /// Receiving and loading an RDB.
    Syncing,
    /// Applying the stream.
    Up,
}

impl LinkPhase {
    const ALL: [LinkPhase; 6] = [
        LinkPhase::None,
        LinkPhase::Connect,
        LinkPhase::Connecting,
        LinkPhase::Handshake,
        LinkPhase::Syncing,
        LinkPhase::Up,
    ];

    /// The state as shown by `ROLE`.
    pub fn name(self) -> &'static str {
        match self {
            LinkPhase::None => "none",
            LinkPhase::Connect => "connect",
            LinkPhase::Connecting => "connecting",
            LinkPhase::Handshake => "handshake",
            LinkPhase::Syncing => "sync",
            LinkPhase::Up => "connected",
        }
    }
}

/// A replication target with its sequence number.
#[derive(Debug, Clone, Default)]
pub struct VersionedTarget {
    /// Increases with each change of the target.
    pub version: u64,
    /// The master, or `None` for no link.
    pub target: Option<Arc<ReplicationTarget>>,
}

/// The node's handle for observing and controlling the link.
pub struct MasterLink {
    /// The master that the link's task is to follow.
    pub targets: watch::Sender<VersionedTarget>,
    /// Sequence number of the target in effect. All older links have stopped.
    pub active_version: watch::Sender<u64>,
    phase: AtomicU8,
    /// Whether the master has accepted a request on the current connection.
    pub has_answered: AtomicBool,
    /// Monotonic time of the last data from the master.
    last_io_at: AtomicU64,
    /// Monotonic time as of which the data is known to be current.
    pub fresh_as_of: AtomicU64,
    /// The time the link went down.
    pub down_since: AtomicU64,
    /// Total downtime in milliseconds before the link last came up.
    total_down_ms: AtomicU64,
    /// Sync attempts since the link was last up.
    current_attempts: AtomicU64,
    total_attempts: AtomicU64,
    /// Bytes of the data set received so far.
    pub received_bytes: AtomicU64,
    /// Monotonic time at which the link last came up.
    up_since: AtomicU64,
    /// The local data cannot be resumed from, so the next sync must be full.
    pub needs_full_sync: AtomicBool,
    /// The error if the link is down because this node rejected the master's data.
    pub refusal: Mutex<Option<String>>,
    /// The last link or connection error, while the link is down.
    pub error: Mutex<Option<String>>,
    /// The epoch and the master's timestamp for the pending lease acknowledgement.
    pub lease_ack: Mutex<Option<(Epoch, u64)>>,
    /// Wakes the link's task.
    pub notify: Notify,
}

impl Default for MasterLink {
    fn default() -> Self {
        MasterLink {
            targets: watch::Sender::default(),
            active_version: watch::Sender::default(),
            phase: AtomicU8::new(LinkPhase::None as u8),
            has_answered: AtomicBool::new(false),
            last_io_at: AtomicU64::new(0),
            fresh_as_of: AtomicU64::new(NEVER_FRESH),
            down_since: AtomicU64::new(0),
            total_down_ms: AtomicU64::new(0),
            current_attempts: AtomicU64::new(0),
            total_attempts: AtomicU64::new(0),
            received_bytes: AtomicU64::new(0),
            up_since: AtomicU64::new(0),
            needs_full_sync: AtomicBool::new(false),
            refusal: Mutex::new(None),
            error: Mutex::new(None),
            lease_ack: Mutex::new(None),
            notify: Notify::new(),
        }
    }
}

impl MasterLink {
    /// Follows this master from now on.
    pub(crate) fn follow(&self, target: ReplicationTarget) {
        self.set_target(Some(Arc::new(target)));
    }

    /// Stops replicating. Returns once all received data has been applied and the link has stopped.
    ///
    /// The offset cannot change afterwards, so the sentinels can compare it with those of other
    /// candidates.
    pub async fn halt(&self) {
        let version = self.set_target(None);
        let mut active_version = self.active_version.subscribe();
        // The sender lives in `self`, so this cannot fail.
        let _result = active_version.wait_for(|active_version| *active_version >= version).await;
    }

    fn set_target(&self, target: Option<Arc<ReplicationTarget>>) -> u64 {
        let mut version = 0;
        self.targets.send_modify(|versioned| {
            versioned.version += 1;
            versioned.target = target;
            version = versioned.version;
        });
        version
    }

    /// Whether the target has changed, and the link to the previous one has not ended yet.
    pub(crate) fn is_replaced(&self) -> bool {
        let active_version = *self.active_version.borrow();
        self.targets.borrow().version != active_version
    }

    /// The current replication target.
    pub fn target(&self) -> Option<Arc<ReplicationTarget>> {
        self.targets.borrow().target.clone()
    }

    /// The state of the link.
    pub fn phase(&self) -> LinkPhase {
        LinkPhase::ALL[usize::from(self.phase.load(Ordering::Acquire))]
    }

    /// Whether the link is streaming.
    pub(crate) fn is_up(&self) -> bool {
        self.phase() == LinkPhase::Up
    }

    /// Seconds since the last data from the master.
    pub fn last_io_seconds(&self) -> u64 {
        clock::boot_now().since(Millis(self.last_io_at.load(Ordering::Relaxed))).0 / 1000
    }

    /// Whether the node has ever been in sync with its master.
    pub fn has_synced(&self) -> bool {
        self.fresh_as_of.load(Ordering::Relaxed) != NEVER_FRESH
    }

    /// The monotonic time as of which the data are known to be current.
    pub fn fresh_as_of(&self) -> Millis {
        Millis(self.fresh_as_of.load(Ordering::Relaxed))
    }

    /// Upper bound on the age of the local data.
    pub fn staleness(&self) -> Millis {
        clock::boot_now().since(self.fresh_as_of())
    }

    /// Seconds since the link went down.
    pub fn down_seconds(&self) -> u64 {
        clock::boot_now().since(Millis(self.down_since.load(Ordering::Relaxed))).0 / 1000
    }

    /// Seconds for which the link has been up.
    pub fn up_seconds(&self) -> u64 {
        clock::boot_now().since(Millis(self.up_since.load(Ordering::Relaxed))).0 / 1000
    }

    /// Total seconds the link was down while a master was configured.
    pub fn total_down_seconds(&self) -> u64 {
        let current_ms = match self.phase() {
            LinkPhase::None | LinkPhase::Up => 0,
            _ => clock::boot_now().since(Millis(self.down_since.load(Ordering::Relaxed))).0,
        };
        (self.total_down_ms.load(Ordering::Relaxed) + current_ms) / 1000
    }

    /// Sync attempts since the link was last up.
    pub fn current_attempts(&self) -> u64 {
        self.current_attempts.load(Ordering::Relaxed)
    }

    /// Sync attempts since the node started.
    pub fn total_attempts(&self) -> u64 {
        self.total_attempts.load(Ordering::Relaxed)
    }

    /// Counts a sync attempt.
    pub fn on_attempt(&self) {
        self.current_attempts.fetch_add(1, Ordering::Relaxed);
        self.total_attempts.fetch_add(1, Ordering::Relaxed);
    }

    /// Bytes of the data set received so far.
    pub fn received_bytes(&self) -> u64 {
        self.received_bytes.load(Ordering::Relaxed)
    }

    /// The error if the link is down because this node rejected the master's data.
    pub fn refusal(&self) -> Option<String> {
        self.refusal.lock().clone()
    }

    /// The reason the link is down, if known.
    pub fn error(&self) -> Option<String> {
        self.error.lock().clone()
    }

    /// Queues a lease acknowledgement for the master.
    pub(crate) fn lease_ack(&self, ack: &LeaseAck) {
        *self.lease_ack.lock() = Some((ack.epoch, ack.sent.0));
        self.notify.notify_one();
    }

    /// Sets the phase and updates the uptime and downtime.
    pub fn set_phase(&self, phase: LinkPhase) {
        let was_up = self.phase() == LinkPhase::Up;
        let is_up = phase == LinkPhase::Up;
        if was_up && !is_up {
            self.down_since.store(clock::boot_now().0, Ordering::Relaxed);
            self.current_attempts.store(0, Ordering::Relaxed);
        } else if is_up && !was_up {
            let since = Millis(self.down_since.load(Ordering::Relaxed));
            self.total_down_ms.fetch_add(clock::boot_now().since(since).0, Ordering::Relaxed);
        }
        if phase == LinkPhase::Up {
            self.up_since.store(clock::boot_now().0, Ordering::Relaxed);
        }
        if matches!(phase, LinkPhase::None | LinkPhase::Connect) {
            self.has_answered.store(false, Ordering::Relaxed);
        }
        self.phase.store(phase as u8, Ordering::Release);
    }

    /// The link's uptime; zero while it is down.
    pub fn uptime(&self) -> Duration {
        match self.phase() {
            LinkPhase::Up => {
                let since = Millis(self.up_since.load(Ordering::Relaxed));
                Duration::from_millis(clock::boot_now().since(since).0)
            }
            _ => Duration::ZERO,
        }
    }

    /// Records the number of RDB bytes received.
    pub fn on_received(&self, bytes: u64) {
        self.received_bytes.store(bytes, Ordering::Relaxed);
        self.record_io();
    }

    /// Records that data arrived from the master.
    pub fn record_io(&self) {
        self.last_io_at.store(clock::boot_now().0, Ordering::Relaxed);
    }
}
