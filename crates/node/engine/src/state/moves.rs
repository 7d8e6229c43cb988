//! The state of slot moves that their task shares with the rest of the node.

use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use parking_lot::Mutex;
use slotward_failover::{MoveEvent, Piece, StageKey};
use slotward_topology::{Member, MoveId, ShardId, SlotRanges, Topology};
use slotward_types::{ReplOffset, Slot};
use tokio::sync::{Notify, mpsc, oneshot};

use crate::state::fencing::Fencing;
use crate::state::move_reports::Reports;
use crate::state::replica_slots::ReplicaSlots;

/// A message to the slot move task.
pub enum Event {
    /// An event for the state machine.
    Machine(MoveEvent),
    /// The node is no longer master. The sender is notified once all slot locks are released.
    SteppedDown(oneshot::Sender<()>),
    /// The time at which the sentinels' majority was verified, or `None` if they have none.
    QuorumChecked(Option<Instant>),
    /// A source connected.
    Opened {
        /// The move and the source's epoch.
        key: StageKey,
        /// The number of the source's attempt.
        attempt: u32,
        /// The source.
        from: Member,
        /// Takes the progress reports for the source.
        acks: mpsc::UnboundedSender<StageAck>,
        /// Notified once old keys of the slots are marked for deletion.
        done: oneshot::Sender<()>,
    },
    /// A source sent a piece of its copy.
    Piece {
        /// The move and the source's epoch.
        key: StageKey,
        /// The number of the source's attempt.
        attempt: u32,
        /// Its place in the copy.
        piece: Piece,
        /// Its commands.
        commands: Vec<u8>,
        /// Notified once it is processed.
        done: oneshot::Sender<()>,
    },
}

/// A progress report to the source.
#[derive(Debug, Clone, Copy)]
pub struct StageAck {
    /// The staged offset in the source's log.
    pub upto: ReplOffset,
    /// Whether all promotable replicas hold the snapshot.
    pub replicated: bool,
}

/// Slots that have data but must not be served, or not yet.
#[derive(Debug, Default)]
pub struct UnservedSlots {
    /// Copies staged by incoming moves.
    pub staged: BTreeMap<MoveId, SlotRanges>,
    /// Slots that are being cleared: they have moved away, or hold a copy that was given up.
    pub to_clear: SlotRanges,
    /// Slots to clear once their keys are in a rollback file.
    pub to_save: SlotRanges,
}

/// The slot move state shared with the rest of the node.
#[derive(Default)]
pub struct Moves {
    /// The inbox of the slot move task, once that has started.
    pub inbox: OnceLock<mpsc::UnboundedSender<Event>>,
    /// The slots whose keys are hidden.
    pub unserved: Mutex<UnservedSlots>,
    /// Wakes the task that clears slots.
    pub clear_wakeup: Notify,
    /// Aborts long-running work because the node is stepping down.
    pub stepping_down: AtomicBool,
    /// Whether slots are locked for the final handoff of a move.
    pub has_paused_slots: AtomicBool,
    /// The number of database flushes.
    pub flush_count: AtomicU64,
    /// The log offset covered by the last snapshot that a move requested in this epoch.
    pub saved_offset: AtomicU64,
    /// Slots whose old keys a replica or the disk may still have.
    pub unconfirmed_removals: Mutex<SlotRanges>,
    /// Fencing tokens of `MIGRATE`.
    pub fencing: Fencing,
    /// Slots that may be incomplete on a replica.
    pub replica_slots: ReplicaSlots,
    /// The status of current and recent moves.
    pub reports: Reports,
}

impl Moves {
    /// Sends an event to the slot move task, if there is one.
    pub fn send(&self, event: Event) {
        if let Some(inbox) = self.inbox.get() {
            // The task runs until the process exits.
            let _result = inbox.send(event);
        }
    }

    /// Sends an event to the state machine.
    pub fn notify(&self, event: MoveEvent) {
        self.send(Event::Machine(event));
    }

    /// Aborts all moves because the node is stepping down. Returns once no slots are paused and
    /// nothing is being sent.
    ///
    /// A role change must wait for this. Paused slots hold the multi-slot lock, which the barrier
    /// action that changes the role needs.
    pub async fn step_down(&self) {
        self.stepping_down.store(true, Ordering::SeqCst);
        let (done, done_rx) = oneshot::channel();
        self.send(Event::SteppedDown(done));
        // There is no reply if the task was never started.
        let _result = done_rx.await;
    }

    /// Records that keys were deleted from a slot that is not served here.
    pub fn record_removal(&self, slot: Slot) {
        self.unconfirmed_removals.lock().insert(slot);
    }

    /// The slots that this shard must not serve, regardless of ownership.
    ///
    /// A slot can return while its old keys are still being deleted, and a staged copy may be
    /// incomplete unless its own move was committed.
    pub fn unservable_slots(&self, topology: &Topology, shard: Option<ShardId>) -> SlotRanges {
        let unserved = self.unserved.lock();
        let mut unservable = unserved.to_clear.clone();
        unservable.extend(&unserved.to_save);
        for (id, slots) in &unserved.staged {
            if shard.is_none_or(|shard| topology.moves.received_slots(*id, shard).is_none()) {
                unservable.extend(slots);
            }
        }
        unservable
    }

    /// Whether the slots that this move stages still have old keys.
    pub fn is_clearing_for(&self, id: MoveId) -> bool {
        let unserved = self.unserved.lock();
        unserved.staged.get(&id).is_some_and(|slots| slots.intersects(&unserved.to_clear))
    }

    /// Whether a move may have been committed without this node knowing.
    pub fn is_handing_off(&self) -> bool {
        self.has_paused_slots.load(Ordering::SeqCst)
    }

    /// Whether [`Moves::hides`] holds for some slot.
    pub fn hides_any(&self) -> bool {
        let unserved = self.unserved.lock();
        !(unserved.to_clear.is_empty() && unserved.to_save.is_empty() && unserved.staged.is_empty())
    }

    /// Whether the slot's data must be hidden from clients.
    pub fn hides(&self, slot: Slot) -> bool {
        let unserved = self.unserved.lock();
        unserved.to_clear.contains(slot)
            || unserved.to_save.contains(slot)
            || unserved.staged.values().any(|slots| slots.contains(slot))
    }
}
