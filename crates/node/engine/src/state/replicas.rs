//! The replicas connected to this node, and what each has acknowledged.
//!
//! Each link's task (`session`) updates its own entry. Any thread may read the entries.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use slotward_clients::registry::Client;
use slotward_failover::LeasePing;
use slotward_replication::Peer;
use slotward_runtime::clock;
use slotward_types::{Millis, ReplOffset, host_port};
use tokio::sync::Notify;

/// The value of `Replica::durable` for a replica without an AOF. An offset is stored plus 1,
/// because an AOF that is still starting reports offset 0.
const NO_AOF: u64 = 0;
/// A replica that has made no progress for this long delays a reply only briefly.
const SILENT_AFTER: Millis = Millis(500);
/// After this long, it is ignored. Redis reports its progress once a second.
pub const IGNORED_AFTER: Millis = Millis(2000);
/// The write limit of a replica that delays nobody.
pub const NO_LIMIT: u64 = u64::MAX;

/// The sync state of a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplicaState {
    /// Waiting for the snapshot, or receiving it as it is generated.
    Waiting,
    /// Receiving a completed snapshot.
    Sending,
    /// Streaming the log.
    Online,
}

impl ReplicaState {
    /// The state as shown in `INFO`.
    pub fn name(self) -> &'static str {
        match self {
            ReplicaState::Waiting => "wait_bgsave",
            ReplicaState::Sending => "send_bulk",
            ReplicaState::Online => "online",
        }
    }
}

/// A lease ping that has not been sent yet.
#[derive(Debug, Clone, Copy)]
pub struct PendingPing {
    /// When the master asked for it, on its own clock.
    pub sent: Millis,
    /// The duration of the lease.
    pub lease: Millis,
}

/// Shared state of one connected replica.
#[derive(Debug)]
pub struct Replica {
    client_id: u64,
    /// The replica's `REPLCONF` options.
    pub peer: Peer,
    /// The displayed address.
    pub ip: String,
    /// Whether the replica consumes and acknowledges the stream after the RDB. Some backup tools do
    /// not.
    pub is_follower: bool,
    state: AtomicU8,
    acked: AtomicU64,
    /// The fsynced offset plus 1, or [`NO_AOF`].
    durable: AtomicU64,
    /// Monotonic time of the last acknowledgement.
    acked_at: AtomicU64,
    /// Whether the last acknowledgement reported an index build.
    pub is_indexing: AtomicBool,
    /// Capacity of the link's output buffer.
    pub output_bytes: AtomicU64,
    /// The next lease ping. A newer one replaces it, since that renews the lease for longer.
    pub pending_ping: Mutex<Option<PendingPing>>,
    /// How far writers may be ahead of it.
    pub write_limit: WriteLimit,
    /// Asks its link's task to end.
    pub must_disconnect: AtomicBool,
    /// Wakes its link's task.
    pub notify: Notify,
}

impl Replica {
    /// Whether this is the link of a backup or a migration, which can never be promoted.
    pub fn is_tool(&self) -> bool {
        self.peer.is_copy_only || self.peer.rdb_only
    }

    /// Whether the replica is building search indexes.
    pub fn is_indexing(&self) -> bool {
        self.is_indexing.load(Ordering::Relaxed)
    }

    /// How far the replica's sync has come.
    pub fn state(&self) -> ReplicaState {
        match self.state.load(Ordering::Acquire) {
            0 => ReplicaState::Waiting,
            1 => ReplicaState::Sending,
            _ => ReplicaState::Online,
        }
    }

    /// Records the state of its link.
    pub fn set_state(&self, state: ReplicaState) {
        self.state.store(state as u8, Ordering::Release);
    }

    /// The acknowledged offset.
    pub fn acked(&self) -> ReplOffset {
        ReplOffset(self.acked.load(Ordering::Acquire))
    }

    /// Memory used by the link's output buffer.
    pub(crate) fn output_bytes(&self) -> u64 {
        self.output_bytes.load(Ordering::Relaxed)
    }

    /// The fsynced offset, if the replica has an AOF.
    pub fn durable(&self) -> Option<ReplOffset> {
        match self.durable.load(Ordering::Acquire) {
            NO_AOF => None,
            stored => Some(ReplOffset(stored - 1)),
        }
    }

    /// Records the offset that its AOF has synced, or `None` if it has no AOF.
    pub fn set_durable(&self, offset: Option<ReplOffset>) {
        self.durable.store(offset.map_or(NO_AOF, |offset| offset.0 + 1), Ordering::Release);
    }

    /// Seconds since the last acknowledgement.
    pub fn lag_seconds(&self) -> u64 {
        clock::boot_now().since(Millis(self.acked_at.load(Ordering::Relaxed))).0 / 1000
    }

    /// Records that it has applied the log up to here.
    pub fn acknowledge(&self, offset: ReplOffset) {
        self.acked.fetch_max(offset.0, Ordering::AcqRel);
        self.acked_at.store(clock::boot_now().0, Ordering::Relaxed);
    }
}

/// All replicas of this node.
#[derive(Debug, Default)]
pub struct Replicas {
    /// Workers read this for each batch, which must not write a shared cache line.
    connected: ArcSwap<Vec<Arc<Replica>>>,
    /// Notified of every acknowledgement.
    pub ack_notify: Notify,
    /// At most the lowest write limit. Workers read this for each batch, so it is raised only when a
    /// writer reaches it.
    write_limit_floor: AtomicU64,
    /// Notified when a write limit has changed.
    write_limit_notify: Notify,
    /// Held by the first of the writers that wait before they execute.
    pub(crate) writers_turn: tokio::sync::Mutex<()>,
    /// The log up to this offset is sent without batching, because a client or a shutdown waits for it.
    awaited_offset: AtomicU64,
}

impl Replicas {
    /// All links but those of tools, in connection order.
    pub fn without_tools(&self) -> Vec<Arc<Replica>> {
        self.connected.load().iter().filter(|replica| !replica.is_tool()).cloned().collect()
    }

    /// All links, in connection order.
    pub fn all(&self) -> Vec<Arc<Replica>> {
        Vec::clone(&self.connected.load())
    }

    /// The number of online replicas for which `counts` holds.
    pub fn count_online(&self, counts: impl Fn(&Replica) -> bool) -> usize {
        let connected = self.connected.load();
        let online = connected.iter().filter(|replica| replica.state() == ReplicaState::Online);
        online.filter(|replica| counts(replica)).count()
    }

    /// Number of online replicas that acknowledged within `lag_seconds_max`. The link of a backup or a
    /// migration does not count, because it cannot be promoted.
    pub fn count_good(&self, lag_seconds_max: u64) -> usize {
        self.count_online(|replica| !replica.is_tool() && replica.lag_seconds() <= lag_seconds_max)
    }

    /// Number of replicas that have acknowledged the offset.
    pub(crate) fn count_acked(&self, offset: ReplOffset) -> usize {
        self.count_online(|replica| !replica.is_tool() && replica.acked() >= offset)
    }

    /// Number of replicas that have fsynced the offset.
    pub(crate) fn count_durable(&self, offset: ReplOffset) -> usize {
        self.count_online(|replica| replica.durable() >= Some(offset))
    }

    /// Memory used by the output buffers of all links.
    pub(crate) fn output_bytes(&self) -> u64 {
        self.connected.load().iter().map(|replica| replica.output_bytes()).sum()
    }

    /// Notified of every acknowledgement.
    pub fn ack_notify(&self) -> &Notify {
        &self.ack_notify
    }

    /// Whether a write that ends at this offset may be too far ahead of a replica.
    #[inline]
    pub(crate) fn may_hold_back(&self, offset: ReplOffset) -> bool {
        offset.0 > self.write_limit_floor.load(Ordering::Relaxed)
    }

    /// Whether a write that ends at this offset is too far ahead of a replica. See
    /// [`WriteLimit::get`] for `has_waited`.
    pub(crate) fn holds_back(&self, offset: ReplOffset, has_waited: bool) -> bool {
        let now = clock::boot_now();
        let connected = self.connected.load();
        let lowest = |has_waited| {
            let limits = connected.iter().map(|replica| replica.write_limit.get(now, has_waited));
            limits.min().unwrap_or(u64::MAX)
        };
        // This may overwrite a limit that was just lowered, until its link publishes the next one.
        self.write_limit_floor.store(lowest(false), Ordering::Relaxed);
        offset.0 > lowest(has_waited)
    }

    /// Whether a bulk writer must not add to a log that ends at this offset.
    pub(crate) fn holds_back_bulk(&self, end: ReplOffset) -> bool {
        let now = clock::boot_now();
        self.connected.load().iter().map(|replica| &replica.write_limit).any(|limit| {
            limit.silence(now) < IGNORED_AFTER && end.0 > limit.bulk_offset.load(Ordering::Relaxed)
        })
    }

    /// Notified when a write limit has changed.
    pub(crate) fn write_limit_notify(&self) -> &Notify {
        &self.write_limit_notify
    }

    /// Wakes the delayed writers after a replica's limit has changed.
    pub fn on_write_limit(&self, limit: u64) {
        if limit < self.write_limit_floor.load(Ordering::Relaxed) {
            self.write_limit_floor.fetch_min(limit, Ordering::Relaxed);
        }
        self.write_limit_notify.notify_waiters();
    }

    /// Makes the links send the log up to `offset` without batching it.
    pub(crate) fn expedite(&self, offset: ReplOffset) {
        // Not a maximum, because the log's offset can fall at a full sync.
        self.awaited_offset.store(offset.0, Ordering::Relaxed);
        self.connected.load().iter().for_each(|replica| replica.notify.notify_one());
    }

    /// The offset of the last call of [`Replicas::expedite`].
    pub fn awaited_offset(&self) -> ReplOffset {
        ReplOffset(self.awaited_offset.load(Ordering::Relaxed))
    }

    /// Disconnects all replicas, forcing a new handshake.
    pub fn disconnect_all(&self) {
        for replica in self.connected.load().iter() {
            replica.must_disconnect.store(true, Ordering::Release);
            replica.notify.notify_one();
        }
    }

    /// Sends the master's clock to every replica that is a member of the shard in this epoch.
    pub(crate) fn ping(&self, ping: &LeasePing) {
        for replica in self.connected.load().iter() {
            if replica.peer.member.is_some_and(|member| member.epoch == ping.epoch) {
                *replica.pending_ping.lock() =
                    Some(PendingPing { sent: ping.sent, lease: ping.lease });
                replica.notify.notify_one();
            }
        }
    }

    /// Adds a replica that has asked for a sync.
    pub fn register(&self, client: &Client, peer: Peer, psync: bool) -> Arc<Replica> {
        let address = client.address();
        let ip = host_port::host(&address);
        let ip = peer.ip.clone().unwrap_or_else(|| host_port::unbracket(ip).to_owned());
        let replica = Arc::new(Replica {
            client_id: client.id,
            ip,
            is_follower: psync && !peer.is_copy_only && !peer.rdb_only,
            peer,
            state: AtomicU8::new(ReplicaState::Waiting as u8),
            acked: AtomicU64::new(0),
            durable: AtomicU64::new(NO_AOF),
            is_indexing: AtomicBool::new(false),
            acked_at: AtomicU64::new(clock::boot_now().0),
            output_bytes: AtomicU64::new(0),
            pending_ping: Mutex::new(None),
            write_limit: WriteLimit::new(),
            must_disconnect: AtomicBool::new(false),
            notify: Notify::new(),
        });
        self.connected.rcu(|connected| [&connected[..], std::slice::from_ref(&replica)].concat());
        replica
    }

    /// Removes a replica whose link has ended.
    pub fn unregister(&self, replica: &Replica) {
        let is_other = |other: &&Arc<Replica>| other.client_id != replica.client_id;
        self.connected.rcu(|connected| Vec::from_iter(connected.iter().filter(is_other).cloned()));
    }

    /// Whether any replica is waiting for a snapshot.
    pub fn is_any_waiting(&self) -> bool {
        self.connected.load().iter().any(|replica| replica.state() == ReplicaState::Waiting)
    }
}

/// One replica's limit on writers.
#[derive(Debug)]
pub struct WriteLimit {
    /// Replies to writes beyond this offset wait.
    pub offset: AtomicU64,
    /// The lower limit for a copy that this node receives or deletes.
    pub bulk_offset: AtomicU64,
    /// The time of the replica's last progress, on the monotonic clock.
    progress_at: AtomicU64,
}

impl WriteLimit {
    fn new() -> WriteLimit {
        WriteLimit {
            offset: AtomicU64::new(NO_LIMIT),
            bulk_offset: AtomicU64::new(NO_LIMIT),
            progress_at: AtomicU64::new(0),
        }
    }

    /// Records that the replica has advanced.
    pub fn record_progress(&self) {
        self.progress_at.store(clock::boot_now().0, Ordering::Relaxed);
    }

    /// The time since it last did.
    pub fn silence(&self, now: Millis) -> Millis {
        now.since(Millis(self.progress_at.load(Ordering::Relaxed)))
    }

    /// The limit, unless the replica is ignored. A writer that has already waited for a while also
    /// ignores a replica that is silent.
    pub fn get(&self, now: Millis, has_waited: bool) -> u64 {
        let silence_max = if has_waited { SILENT_AFTER } else { IGNORED_AFTER };
        if self.silence(now) < silence_max { self.offset.load(Ordering::Relaxed) } else { NO_LIMIT }
    }
}
