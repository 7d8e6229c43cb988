//! The replication log, and the state of the links that read and fill it.

use std::cell::RefCell;
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::{Mutex, RwLock};
use slotward_config::Settings;
use slotward_failover::{LeaseAck, LeasePing, NodeEvent};
use slotward_keyspace::DbIndex;
use slotward_rdb::ReplicationAux;
use slotward_replication::{
    Batch, Boundary, FrameReader, Log, LogReader, Member, Retention, Sequence, StreamPoint, Target,
};
use slotward_resp::Args;
use slotward_runtime::random::random_id;
use slotward_runtime::serial_time::timed;
use slotward_topology::ShardId;
use slotward_types::{Epoch, Millis, ReplId, ReplOffset, Slot};

use super::log_timestamps::LogTimestamps;
use super::master_link::{LinkPhase, MasterLink};
use super::read_order::ReadOrder;
use super::replicas::Replicas;
use crate::state::copies::Copies;

/// The epoch of a node without sentinels, and of data that belongs to no epoch of its shard.
pub const NO_EPOCH: Epoch = Epoch(0);

/// Receives events for the control plane. Called from any thread; must not block.
pub(crate) type EventSink = Arc<dyn Fn(NodeEvent) + Send + Sync>;

/// The node's replication state.
pub struct Replication {
    /// The replication log.
    pub log: Arc<Log>,
    /// Whether local effects are appended: the log is active and the node is not a replica.
    pub is_propagating: AtomicBool,
    pub(crate) following: AtomicBool,
    /// Whether this replica's data came from files without checksums, and needs a full sync.
    pub is_unverified: AtomicBool,
    /// Whether this master persists its data but has started without files, and has had no replica.
    pub lacks_files: AtomicBool,
    /// Whether the data have been those of this node's master, or its own as a shard's master, since
    /// the node started or last stood alone.
    pub was_current: AtomicBool,
    pub(crate) read_order: Arc<ReadOrder>,
    /// The connected replicas.
    pub replicas: Replicas,
    /// The progress of the full syncs, slot moves and other copies that this node sends.
    pub copies: Copies,
    /// The memory of the changes that wait for those copies.
    pub spool_memory_bytes: Arc<AtomicU64>,
    /// The link to this node's master.
    pub link: MasterLink,
    /// Held while `REPLICAOF` changes role and link, which takes several steps.
    pub(crate) role_change_lock: tokio::sync::Mutex<()>,
    /// This node's identity in a managed shard.
    pub identity: Mutex<Option<Member>>,
    /// In a managed shard, the shard that the data belongs to and its newest epoch.
    shard_epoch: Mutex<Option<(ShardId, Epoch)>>,
    /// The log offset of each slot's last change. Set once this node has been a managed master.
    pub slot_offsets: OnceLock<SlotOffsets>,
    /// Takes the events for the control plane, if sentinels manage the node.
    pub event_sink: RwLock<Option<EventSink>>,
    /// Counts a replica's progress that its log does not show yet: the time slices of slow batches,
    /// and the chunks of a snapshot.
    pub work_steps: AtomicU64,
    /// The statistics of syncs.
    pub counters: SyncCounters,
    pub(crate) timestamps: LogTimestamps,
}

/// Sync counters for `INFO stats`.
#[derive(Debug, Default)]
pub struct SyncCounters {
    /// Full syncs served.
    pub full: AtomicU64,
    /// Partial resyncs accepted.
    pub partial: AtomicU64,
    /// Partial resyncs denied.
    pub partial_denied: AtomicU64,
    /// Whether any sync was ever served.
    has_served: AtomicBool,
}

impl SyncCounters {
    /// Counts a sync in one of these counters.
    pub fn on_sync_served(&self, counter: &AtomicU64) {
        counter.fetch_add(1, Ordering::Relaxed);
        self.has_served.store(true, Ordering::Relaxed);
    }

    /// Resets the counters.
    pub fn reset(&self) {
        for counter in [&self.full, &self.partial, &self.partial_denied] {
            counter.store(0, Ordering::Relaxed);
        }
    }
}

impl fmt::Debug for Replication {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Replication").field("end", &self.log.end()).finish_non_exhaustive()
    }
}

thread_local! {
    static BATCH: RefCell<Batch> = RefCell::new(Batch::new());
}

impl Replication {
    /// Unless `is_active`, the log stays off until it has a reader.
    pub(crate) fn new(retention: Retention, is_active: bool) -> Self {
        let log = Arc::new(Log::new(random_id(), retention));
        if is_active {
            log.activate(random_id());
        }
        Replication {
            is_propagating: AtomicBool::new(log.is_active()),
            following: AtomicBool::new(false),
            is_unverified: AtomicBool::new(false),
            lacks_files: AtomicBool::new(false),
            was_current: AtomicBool::new(false),
            read_order: Arc::default(),
            log,
            replicas: Replicas::default(),
            copies: Copies::default(),
            spool_memory_bytes: Arc::default(),
            link: MasterLink::default(),
            role_change_lock: tokio::sync::Mutex::default(),
            identity: Mutex::new(None),
            shard_epoch: Mutex::new(None),
            slot_offsets: OnceLock::new(),
            event_sink: RwLock::default(),
            work_steps: AtomicU64::new(0),
            counters: SyncCounters::default(),
            timestamps: LogTimestamps::default(),
        }
    }

    /// Whether effects have to be appended.
    #[inline]
    pub fn is_propagating(&self) -> bool {
        self.is_propagating.load(Ordering::Relaxed)
    }

    /// Appends one execution's effects atomically, as a transaction if there are several. Returns
    /// the new offset. Call with their slots locked; `slot` is `None` for multi-slot effects.
    pub fn append(&self, slot: Option<Slot>, commands: &[(DbIndex, Args<'_>)]) -> ReplOffset {
        if !self.is_propagating() {
            // Writes to a writable replica stay local: its log mirrors its master's.
            return self.offset();
        }
        if let [(db, args)] = commands
            && let Some(bytes) = args.as_received()
        {
            return self.append_encoded(slot, *db, bytes);
        }
        let target = slot.map_or(Target::Barrier, Target::Slot);
        let end = BATCH.with_borrow_mut(|batch| {
            for (db, args) in commands {
                batch.command(db.0, target, args.iter());
            }
            let end = timed(|| self.log.append(batch));
            // Free a large buffer now: the next use may never come.
            batch.clear();
            end
        });
        self.record_slot_offset(slot, end)
    }

    /// Appends encoded commands for one database that need not be applied atomically.
    pub fn append_encoded(&self, slot: Option<Slot>, db: DbIndex, bytes: &[u8]) -> ReplOffset {
        let target = slot.map_or(Target::Barrier, Target::Slot);
        self.record_slot_offset(slot, timed(|| self.log.append_one(db.0, target, bytes)))
    }

    /// Appends independent commands. All their slots must be locked.
    pub(crate) fn append_each(&self, commands: &Sequence) -> ReplOffset {
        if !self.is_propagating() {
            return self.offset();
        }
        let end = timed(|| self.log.append_each(commands));
        if let Some(slot_offsets) = self.slot_offsets.get() {
            commands.slots().for_each(|slot| slot_offsets.record(Some(slot), end));
        }
        end
    }

    fn record_slot_offset(&self, slot: Option<Slot>, end: ReplOffset) -> ReplOffset {
        if let Some(slot_offsets) = self.slot_offsets.get() {
            slot_offsets.record(slot, end);
        }
        end
    }

    /// The offset of the slot's last change, or the log's end if unknown. The caller holds the
    /// slot.
    pub(crate) fn slot_offset(&self, slot: Slot) -> ReplOffset {
        self.slot_offsets.get().map_or_else(|| self.offset(), |slot_offsets| slot_offsets.get(slot))
    }

    /// Wakes the log's readers. Called once per batch of commands.
    #[inline]
    pub fn wake(&self) {
        self.log.wake();
    }

    /// Appends a control command (`PING`, `REPLCONF GETACK`). The caller is inside the barrier.
    pub fn append_control(&self, argv: &[&[u8]]) {
        if self.is_propagating() {
            let mut batch = Batch::new();
            // Stay in the selected database, or use 0 if there is none.
            let db = self.log.db().unwrap_or(0);
            batch.command(db, Target::Barrier, argv.iter().copied());
            self.log.append_control(&batch);
            self.log.wake();
        }
    }

    /// The log position, if the log is active. The caller holds the worker barrier.
    pub fn stream_point(&self) -> Option<StreamPoint> {
        self.log.snapshot_point()
    }

    /// Restores the replication position loaded from disk, before any command runs.
    ///
    /// A replica resumes from this position. A master accepts partial resyncs only up to this
    /// position, since replicas may hold later writes from the master's previous run under the old
    /// ID.
    ///
    /// Data that no checksum has verified is not trusted for a partial resync in either direction.
    /// Its position still tells the sentinels how new it is.
    pub fn restore_position(&self, stream: ReplicationAux, is_master: bool, is_verified: bool) {
        let id = if is_master && !is_verified { random_id() } else { stream.id };
        self.log.restart(id, stream.offset, stream.db);
        self.is_unverified.store(!is_master && !is_verified, Ordering::Relaxed);
        if is_master {
            self.log.promote(random_id());
        }
        self.is_propagating.store(is_master, Ordering::SeqCst);
        self.following.store(!is_master, Ordering::Release);
    }

    /// The data's shard and newest epoch, if sentinels manage the shard.
    pub fn shard_epoch(&self) -> Option<(ShardId, Epoch)> {
        *self.shard_epoch.lock()
    }

    /// Sets the data's shard and epoch.
    pub fn set_shard_epoch(&self, shard_epoch: Option<(ShardId, Epoch)>) {
        *self.shard_epoch.lock() = shard_epoch;
    }

    /// Updates the shard and epoch from the control plane, which may be unaware of a recent full
    /// sync. The old value stays while the node waits for another shard's data.
    pub fn advance_shard_epoch(&self, next: Option<(ShardId, Epoch)>) {
        let mut shard_epoch = self.shard_epoch.lock();
        if let Some((shard, epoch)) = *shard_epoch
            && let Some((next_shard, next_epoch)) = next
        {
            let is_waiting_for_data = next_epoch == NO_EPOCH;
            let is_outdated = next_shard == shard && next_epoch < epoch;
            if is_waiting_for_data || is_outdated {
                return;
            }
        }
        *shard_epoch = next;
    }

    /// Whether this node is a replica or has ever served a sync.
    pub fn is_log_shared(&self) -> bool {
        self.is_following() || self.counters.has_served.load(Ordering::Relaxed)
    }

    /// Requests an acknowledgement from all replicas.
    pub fn request_acks(&self) {
        self.append_control(&[b"REPLCONF", b"GETACK", b"*"]);
        self.send_promptly();
    }

    /// Makes the replicas' links send what they are batching.
    pub fn send_promptly(&self) {
        self.replicas.expedite(self.offset());
    }

    /// Attaches a reader at the log's end for the AOF, activating the log on a master. Call inside
    /// a barrier action.
    pub fn attach_reader(&self, new_id: ReplId) -> (LogReader, StreamPoint) {
        let is_master = !self.is_following();
        if is_master {
            self.log.activate(new_id);
            self.is_propagating.store(true, Ordering::SeqCst);
        }
        self.log.attach_at_end(is_master)
    }

    /// Attaches a reader at the log's end, without changing the log.
    pub(crate) fn read_from_end(&self) -> (LogReader, StreamPoint) {
        self.log.attach_at_end(false)
    }

    /// Appends a unit that changes no data, but must reach the AOF.
    pub fn append_record(&self, unit: &[u8]) {
        self.log.append_one(self.log.db().unwrap_or(0), Target::Barrier, unit);
        self.wake();
    }

    /// Attaches a frame reader at the log's end. Call inside a barrier action.
    pub fn read_frames(&self) -> FrameReader {
        FrameReader::attach(&self.log)
    }

    /// Whether a slot move reads the log.
    pub fn has_frame_readers(&self) -> bool {
        self.log.has_frame_readers()
    }

    /// See [`Log::boundaries`].
    pub(crate) fn boundaries(&self, from: ReplOffset, max: usize) -> Vec<Boundary> {
        self.log.boundaries(from, max)
    }

    /// Marks the log's end for a snapshot whose reader is already attached.
    pub fn mark_end(&self) -> StreamPoint {
        self.log.mark_end(!self.is_following())
    }

    /// Collects the ranges of control commands between two offsets.
    pub fn control_ranges(
        &self,
        from: ReplOffset,
        to: ReplOffset,
        out: &mut Vec<(ReplOffset, ReplOffset)>,
    ) {
        self.log.control_ranges(from, to, out);
    }

    /// Offset after the last byte of the log.
    pub fn offset(&self) -> ReplOffset {
        self.log.end()
    }

    /// Frees log memory that readers have caught up with. Call periodically.
    pub(crate) fn trim_log(&self) {
        self.log.trim();
    }

    /// Memory used by the log, including the backlog.
    pub fn memory_bytes(&self) -> u64 {
        self.log.status().memory_bytes
    }

    /// Memory beyond the configured `backlog`: data not yet read by or sent to replicas, and spare
    /// capacity.
    pub(crate) fn bytes_beyond_backlog(&self, backlog: u64) -> u64 {
        let (memory, retained) = self.log.memory_and_retained_bytes();
        let unsent = self.replicas.output_bytes() + self.spool_memory_bytes.load(Ordering::Relaxed);
        (memory + unsent).saturating_sub(backlog.min(retained))
    }

    /// The counts of full and partial syncs.
    pub fn counters(&self) -> &SyncCounters {
        &self.counters
    }

    /// Applies changed buffer sizes.
    pub(crate) fn set_retention(&self, retention: Retention) {
        self.log.set_retention(retention);
    }

    /// As a replica: the master's host and port.
    pub(crate) fn master_address(&self) -> Option<(String, u16)> {
        self.link.target().map(|target| (target.host.clone(), target.port))
    }

    /// As a replica: whether the master answers on the replication link, even if the sync is yet to
    /// start.
    pub fn is_linked(&self) -> bool {
        self.link.has_answered.load(Ordering::Relaxed)
    }

    /// Whether this node is, or is becoming, a replica.
    pub fn is_following(&self) -> bool {
        self.following.load(Ordering::Acquire)
    }

    /// As a replica: the staleness of the data, or `None` before the first sync.
    pub fn data_age(&self) -> Option<Millis> {
        self.link.has_synced().then(|| self.link.staleness())
    }

    /// As a replica: whether the link to the master is up.
    pub fn is_link_up(&self) -> bool {
        self.link.is_up()
    }

    /// As a replica: whether a full sync is in progress. The old data may still be served.
    pub fn is_syncing(&self) -> bool {
        self.link.phase() == LinkPhase::Syncing
    }

    /// As a replica: an upper bound on the age of the data.
    pub(crate) fn staleness(&self) -> Millis {
        self.link.staleness()
    }

    /// As a master: whether `min-replicas-to-write` is satisfied.
    pub(crate) fn has_good_replicas(&self, settings: &Settings) -> bool {
        let good = self.replicas.count_good(settings.min_replicas_max_lag);
        settings.min_replicas_max_lag == 0 || good >= settings.min_replicas_to_write as usize
    }

    /// Sets the receiver of acknowledgements, lease pings and link state changes.
    pub fn set_event_sink(&self, sink: EventSink) {
        *self.event_sink.write() = Some(sink);
    }

    /// Tells the control plane, if there is one.
    pub fn emit_event(&self, event: NodeEvent) {
        if let Some(sink) = &*self.event_sink.read() {
            sink(event);
        }
    }

    /// The current replication ID and log offset (on a replica, the applied offset).
    pub fn id_and_offset(&self) -> (ReplId, ReplOffset) {
        let resume = self.log.resume_position();
        (resume.id, resume.next)
    }

    /// Offset after the last data change.
    pub fn last_write_offset(&self) -> ReplOffset {
        self.log.last_write_offset()
    }

    /// See [`MasterLink::is_replaced`].
    pub(crate) fn is_link_replaced(&self) -> bool {
        self.link.is_replaced()
    }

    /// Sends the master's clock to all replicas of the same epoch.
    pub fn ping_replicas(&self, ping: &LeasePing) {
        self.replicas.ping(ping);
    }

    /// Sends the master a lease acknowledgement, which carries a promise.
    pub fn send_lease_ack(&self, ack: &LeaseAck) {
        self.link.lease_ack(ack);
    }

    /// Reports the node as a replica immediately when a transaction has deferred a
    /// `REPLICAOF host port`.
    pub fn announce_replica(&self, is_replica: bool) {
        if is_replica {
            self.following.store(true, Ordering::Release);
        }
    }
}

/// The log offset of each slot's last change, which replies about that slot depend on.
pub struct SlotOffsets {
    per_slot: Box<[AtomicU64]>,
    /// The offset of the last multi-slot change, or the initial offset.
    global: AtomicU64,
}

impl SlotOffsets {
    /// Initializes every slot to `end`.
    pub fn new(end: ReplOffset) -> SlotOffsets {
        let per_slot = (0..Slot::COUNT).map(|_| AtomicU64::new(0)).collect();
        SlotOffsets { per_slot, global: AtomicU64::new(end.0) }
    }

    /// Records a change. Call with the affected slots locked.
    #[inline]
    pub fn record(&self, slot: Option<Slot>, end: ReplOffset) {
        match slot {
            Some(slot) => self.per_slot[slot.index()].store(end.0, Ordering::Relaxed),
            None => drop(self.global.fetch_max(end.0, Ordering::Relaxed)),
        }
    }

    /// The offset that a reply produced under this slot's lock depends on.
    #[inline]
    pub(crate) fn get(&self, slot: Slot) -> ReplOffset {
        let per_slot = self.per_slot[slot.index()].load(Ordering::Relaxed);
        ReplOffset(per_slot.max(self.global.load(Ordering::Relaxed)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slot_offset_includes_multi_slot_changes() {
        let ends = SlotOffsets::new(ReplOffset(5));
        let [a, b] = [1, 2].map(|slot| Slot::new(slot).expect("there is one"));
        ends.record(Some(a), ReplOffset(9));
        assert_eq!((ends.get(a), ends.get(b)), (ReplOffset(9), ReplOffset(5)));
        ends.record(None, ReplOffset(12));
        assert_eq!((ends.get(a), ends.get(b)), (ReplOffset(12), ReplOffset(12)));
    }
}
