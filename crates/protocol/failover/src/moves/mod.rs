//! The slot move state machine, for both the source and the target shard.
//!
//! A move starts with a Raft log entry ([`Entry::BeginMove`]) and ends with a commit, a cancel, or
//! a new epoch of either shard. In between:
//!
//! 1. Source: `OpenStream` to the target's master: a snapshot of the slots, then subsequent writes
//!    to them.
//! 2. Target: appends the stream to its own log as staged data, which is replicated like any other
//!    write.
//! 3. Target: reports its offset to the source, and whether its in-sync set holds the snapshot.
//! 4. Source, once the lag is small enough: `Pause`, under the worker barrier; then the last
//!    effects and [`Piece::Final`].
//! 5. Target: once the copy is sealed (and, in in-sync mode, replicated to the whole in-sync set),
//!    proposes [`Entry::CommitMove`].
//! 6. Both learn the outcome from the topology. Target: `Install`, and serves. Source: `Leave`, and
//!    replies `MOVED` to waiting clients; or `Resume`.
//!
//! The outcome is never sent by the peer or inferred from a timeout: a source that times out
//! proposes a cancel and keeps waiting.
//!
//! A copy is staged in place: its keys enter the data set and the log as ordinary writes, in slots
//! that the shard does not serve. So replicas, snapshots and the append-only log have them without
//! knowing of moves, and the topology alone determines what is visible. Which copies are staged is
//! known only to the master, for one epoch. A new master serves the slots that the topology gives
//! its shard, and removes the keys of all others.
//!
//! **Invariants:** a paused source serves the slots again only after a cancel; a staged copy
//! becomes visible only after its own move commits; a node that may execute commands on a slot
//! holds the slot's complete copy ([`MoveMachine::admit`]).

mod source;
mod stages;
mod target;

pub use stages::{MoveRecord, Piece, Stage, StageKey, Stages};

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use slotward_topology::{Member, MoveId, OpenSlot, Shard, ShardId, SlotRanges, Topology};
use slotward_types::{Epoch, Millis, ReplOffset, Slot};

use crate::entry::Entry;
use crate::plant::{Plant, planted};
use source::{Source, StagedReport};
use target::Target;

/// Grace period for keys left in a reassigned slot, so that `redis-cli --cluster fix` can still
/// migrate them.
const REASSIGNED_GRACE: Millis = Millis(5000);

/// A node's slot move configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MoveConfig {
    /// This node, in its current incarnation.
    pub me: Member,
    /// Whether writes are acknowledged only when the whole in-sync set holds them.
    pub in_sync: bool,
    /// Maximum target lag at which the source pauses.
    pub lag_bytes_max: u64,
    /// A source also pauses once the target's delay has stayed below this for a while. A busy master
    /// writes more than `lag_bytes_max` during each round trip.
    pub delay_max: Millis,
    /// Maximum pause before the source proposes a cancel.
    pub pause_max: Millis,
    /// Maximum time without progress before the source reconnects.
    pub stall_max: Millis,
    /// The wait before a reconnection, and before a proposal or a progress report is repeated.
    pub retry_interval: Millis,
    /// Maximum number of connection attempts by a source.
    pub attempts_max: u32,
}

/// Offsets in the node's own replication log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct MoveOffsets {
    /// The end of the log.
    pub end: ReplOffset,
    /// On a master: the offset replicated to all promotable replicas.
    pub replicated: ReplOffset,
    /// The offset recoverable from a snapshot or the AOF; the log's end if persistence is off.
    pub saved: ReplOffset,
    /// The offset fsynced to the AOF; the log's end if there is no AOF.
    pub fsynced: ReplOffset,
}

/// An input to the slot move state machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MoveEvent {
    /// Time passes, or the log was acknowledged.
    Tick,
    /// A topology arrived. Stale versions are harmless.
    Topology(Arc<Topology>),
    /// The node became its shard's master in this epoch. The corresponding topology was delivered
    /// earlier.
    BecameMaster(Epoch),
    /// The node is not a master.
    NotMaster,

    /// Source: the pause is in effect; nothing after this offset touches the slots.
    Paused {
        /// The move.
        id: MoveId,
        /// The end of the log.
        end: ReplOffset,
    },
    /// Source: the connection was closed or refused.
    StreamDown {
        /// The move.
        id: MoveId,
        /// The connection attempt.
        attempt: u32,
    },
    /// Source: part of the copy was sent, or is being throttled.
    CopyProgress {
        /// The move.
        id: MoveId,
        /// The connection attempt.
        attempt: u32,
    },
    /// Source: the target reported its progress.
    Staged {
        /// The move.
        id: MoveId,
        /// The connection attempt.
        attempt: u32,
        /// The offset in our log that the target has staged.
        upto: ReplOffset,
        /// Whether the target's in-sync set holds the snapshot.
        replicated: bool,
    },
    /// Target: a source opened a connection.
    StreamOpened {
        /// The staged copy.
        key: StageKey,
        /// The source's connection attempt.
        attempt: u32,
        /// The source's master.
        from: Member,
    },
    /// Target: a piece arrived. If [`MoveEffect::Append`] follows, the piece's data is appended
    /// with it.
    Piece {
        /// The staged copy.
        key: StageKey,
        /// The connection attempt.
        attempt: u32,
        /// The piece.
        piece: Piece,
        /// Whether the piece is a log range without writes to the slots.
        empty: bool,
    },
    /// Target: the copy cannot be stored (out of memory).
    StageFailed(MoveId),
}

/// An output of the slot move state machine. All effects must be executed before the next event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MoveEffect {
    /// Propose an entry to the sentinels. The outcome shows in the topology.
    Propose(Entry),
    /// Append the record to the log and apply it.
    Append(MoveRecord),
    /// Connect to the target's master; send a snapshot of the slots, then their effects.
    OpenStream {
        /// The staged copy.
        key: StageKey,
        /// The connection attempt.
        attempt: u32,
        /// The target's master.
        to: Member,
        /// The slots to send.
        slots: SlotRanges,
    },
    /// Send nothing more for this move.
    CloseStream {
        /// The move.
        id: MoveId,
    },
    /// Block new commands on the slots. Report [`MoveEvent::Paused`] once running commands have
    /// finished.
    Pause {
        /// The move.
        id: MoveId,
        /// The slots to pause.
        slots: SlotRanges,
    },
    /// Send the end-of-stream marker after all effects up to `end`.
    SendFinal {
        /// The move.
        id: MoveId,
        /// The connection attempt.
        attempt: u32,
        /// The end of the log when the pause took effect.
        end: ReplOffset,
    },
    /// Cancelled: execute the waiting commands.
    Resume {
        /// The move.
        id: MoveId,
    },
    /// Committed: reply `MOVED` to the waiting commands.
    Redirect {
        /// The move.
        id: MoveId,
    },
    /// Make the log durable up to its end, with a snapshot if `needs_snapshot` is set and there is
    /// no AOF.
    Flush {
        /// The move.
        id: MoveId,
        /// Whether the move waits for [`MoveOffsets::saved`] rather than only
        /// [`MoveOffsets::fsynced`].
        needs_snapshot: bool,
    },
    /// Refuse or close this incoming connection.
    RefuseStream {
        /// The move.
        id: MoveId,
        /// The connection attempt.
        attempt: u32,
    },
    /// Report the copy's progress to the source.
    ReportStaged {
        /// The move.
        id: MoveId,
        /// The connection attempt.
        attempt: u32,
        /// The source's master.
        to: Member,
        /// The staged offset in the source's log.
        upto: ReplOffset,
        /// Whether our in-sync set holds the snapshot.
        replicated: bool,
    },
}

/// The admission decision for a command on a slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Admission {
    /// Execute, as the master of this epoch, if the lease allows.
    Execute(Epoch),
    /// Wait: the slot is paused for this move.
    Wait(MoveId),
    /// Another shard owns the slot.
    Elsewhere(ShardId),
    /// The slot is unassigned.
    Unassigned,
    /// This node is not, or not yet, the master named in the topology.
    NotMaster,
}

/// A node's state machine for the slot moves of its shard.
#[derive(Debug)]
pub struct MoveMachine {
    config: MoveConfig,
    topology: Arc<Topology>,
    /// The epoch in which this node acts as master.
    master_epoch: Option<Epoch>,
    stages: Stages,
    sources: BTreeMap<MoveId, Source>,
    targets: BTreeMap<MoveId, Target>,
    /// Slots that this incarnation has seen in a move from or to this shard. Any local keys left in
    /// these slots also exist on another shard.
    moved_slots: SlotRanges,
    /// Oldest first. Their keys are discarded after [`REASSIGNED_GRACE`].
    reassigned_slots: VecDeque<Reassignment>,
}

/// Slots that the shard lost without a move, so that their owner may lack the local keys.
#[derive(Debug)]
struct Reassignment {
    learned_at: Millis,
    slots: SlotRanges,
}

/// Applies a record to the stages and appends it to the log.
fn record(stages: &mut Stages, effects: &mut Vec<MoveEffect>, record: MoveRecord) {
    stages.apply(&record);
    effects.push(MoveEffect::Append(record));
}

impl MoveMachine {
    /// Creates the state machine at node startup.
    pub fn new(config: MoveConfig) -> Self {
        MoveMachine {
            config,
            topology: Arc::default(),
            master_epoch: None,
            stages: Stages::default(),
            sources: BTreeMap::new(),
            targets: BTreeMap::new(),
            moved_slots: SlotRanges::new(),
            reassigned_slots: VecDeque::new(),
        }
    }

    /// Processes one event.
    pub fn step(
        &mut self,
        now: Millis,
        offsets: MoveOffsets,
        event: MoveEvent,
        effects: &mut Vec<MoveEffect>,
    ) {
        // The effects of the previous step have been executed, so its records are in the log now.
        // This must precede the event, which may add a record that is not.
        self.targets.values_mut().for_each(|target| target.resolve_offset(offsets));
        self.on_event(now, offsets, event, effects);
        self.discard_reassigned(now, effects);
        let me = self.config.me;
        for source in self.sources.values_mut() {
            source.tick(now, &self.config, effects);
        }
        for target in self.targets.values_mut() {
            target.advance(now, me, offsets, &self.config, &self.stages, effects);
        }
        self.check_invariants();
    }

    /// Whether this node has no move-related work in progress.
    pub fn is_idle(&self) -> bool {
        self.sources.is_empty()
            && self.targets.is_empty()
            && self.stages.is_empty()
            && self.reassigned_slots.is_empty()
    }

    /// The copies staged on this node.
    pub fn stages(&self) -> &Stages {
        &self.stages
    }

    /// Whether a command may execute on this slot. The slot's lock must be held from this check
    /// through execution; any earlier check is only a hint (rule 11).
    pub fn admit(&self, slot: Slot) -> Admission {
        let Some((shard, epoch)) = self.mastered_shard() else { return Admission::NotMaster };
        if !shard.slots.contains(slot) {
            let owner = self.topology.owner_of(slot);
            return owner.map_or(Admission::Unassigned, |owner| Admission::Elsewhere(owner.id));
        }
        // The topology still names this shard, but the commit may already be in the Raft log. A
        // write would then miss the copy, and a read could miss the new owner's writes.
        for source in self.sources.values() {
            if source.slot_move.slots.contains(slot) && source.is_paused() {
                return Admission::Wait(source.id);
            }
        }
        assert!(
            !self.stages.0.iter().any(|(key, stage)| {
                let received_slots = self.topology.moves.received_slots(key.id, shard.id);
                stage.slots.contains(slot)
                    && received_slots.is_some_and(|slots| slots.contains(slot))
            }),
            "slot {slot} would be served while its imported data is still staged (rule 11)"
        );
        Admission::Execute(epoch)
    }

    /// Returns the shard and epoch if this node is the master both in the topology and in its local
    /// role.
    ///
    /// The two change at different times. Either alone would let a deposed master go on, or a new
    /// one begin before it has taken over.
    fn mastered_shard(&self) -> Option<(&Shard, Epoch)> {
        let shard = self.topology.shard_of(self.config.me.node)?;
        let epoch = self.master_epoch?;
        (shard.epoch == epoch && shard.master == self.config.me).then_some((shard, epoch))
    }

    fn on_event(
        &mut self,
        now: Millis,
        offsets: MoveOffsets,
        event: MoveEvent,
        effects: &mut Vec<MoveEffect>,
    ) {
        let config = &self.config;
        match event {
            MoveEvent::Tick => {}
            MoveEvent::Topology(topology) => {
                if topology.version > self.topology.version {
                    self.on_topology(now, topology, effects);
                }
            }
            MoveEvent::BecameMaster(epoch) => self.on_became_master(now, epoch, effects),
            MoveEvent::NotMaster => {
                self.master_epoch = None;
                self.abandon_moves(effects);
            }

            MoveEvent::Paused { id, end } => {
                if let Some(source) = self.sources.get_mut(&id) {
                    source.on_paused(end, effects);
                }
            }
            MoveEvent::StreamDown { id, attempt } => {
                if let Some(source) = self.sources.get_mut(&id) {
                    source.on_stream_down(now, config, attempt, effects);
                }
            }
            MoveEvent::CopyProgress { id, attempt } => {
                if let Some(source) = self.sources.get_mut(&id) {
                    source.on_copy_progress(now, attempt);
                }
            }
            MoveEvent::Staged { id, attempt, upto, replicated } => {
                if let Some(source) = self.sources.get_mut(&id) {
                    let report = StagedReport { attempt, staged_offset: upto, replicated };
                    source.on_staged(now, config, offsets, report, effects);
                }
            }
            MoveEvent::StreamOpened { key, attempt, from } => {
                // The source may have learned of the move before this node. It will try again.
                let is_accepted = match self.targets.get_mut(&key.id) {
                    Some(target) => target.on_open(key, attempt, from, &mut self.stages, effects),
                    None => false,
                };
                if !is_accepted {
                    effects.push(MoveEffect::RefuseStream { id: key.id, attempt });
                }
            }
            MoveEvent::Piece { key, attempt, piece, empty } => {
                self.on_piece(key, attempt, piece, empty, effects);
            }
            MoveEvent::StageFailed(id) => {
                if self.targets.contains_key(&id) {
                    effects.push(MoveEffect::Propose(Entry::CancelMove { id }));
                }
            }
        }
    }

    /// Rule 11: a piece is accepted only if its move, source epoch and connection attempt all match
    /// the staged copy.
    ///
    /// Pieces of a closed connection can still arrive. They belong to another snapshot, so mixing
    /// them into this copy would corrupt it.
    fn matching_move(&self, key: StageKey, attempt: u32) -> Option<MoveId> {
        if planted(Plant::MoveStreamUnchecked) {
            return self.targets.keys().next().copied();
        }
        self.stages.get(key).filter(|stage| stage.attempt == attempt).map(|_| key.id)
    }

    fn on_piece(
        &mut self,
        key: StageKey,
        attempt: u32,
        piece: Piece,
        empty: bool,
        effects: &mut Vec<MoveEffect>,
    ) {
        let target = self.matching_move(key, attempt).and_then(|id| self.targets.get_mut(&id));
        let is_accepted = match target {
            Some(target) => target.on_piece(piece, empty, &mut self.stages, effects),
            None => false,
        };
        if !is_accepted {
            effects.push(MoveEffect::RefuseStream { id: key.id, attempt });
        }
    }

    fn on_became_master(&mut self, now: Millis, epoch: Epoch, effects: &mut Vec<MoveEffect>) {
        self.abandon_moves(effects);
        self.master_epoch = Some(epoch);
        if self.mastered_shard().is_none() {
            return;
        }
        // The previous master may have failed before it deleted a cancelled copy, or the keys of
        // slots that moved away. If this node saw the slots move, their owner has the keys.
        // Otherwise these may be the only copy, so they go to a rollback file first.
        let mut foreign_slots = self.foreign_slots();
        let moved_away = foreign_slots.intersection(&self.moved_slots);
        foreign_slots.remove(&moved_away);
        if !moved_away.is_empty() {
            record(&mut self.stages, effects, MoveRecord::Leave { slots: moved_away });
        }
        if !foreign_slots.is_empty() {
            record(&mut self.stages, effects, MoveRecord::Discard { slots: foreign_slots });
        }
        self.apply_decisions(now, effects);
    }

    /// Returns the slots owned by other shards, excluding slots being imported.
    fn foreign_slots(&self) -> SlotRanges {
        let mut foreign_slots = SlotRanges::new();
        let Some(shard) = self.topology.shard_of(self.config.me.node) else { return foreign_slots };
        let others = self.topology.shards.values().filter(|other| other.id != shard.id);
        others.for_each(|other| foreign_slots.extend(&other.slots));
        let open = self.topology.moves.open_slots_of(shard.id);
        let imported = open.filter(|(_, open)| matches!(open, OpenSlot::Importing(_)));
        foreign_slots.remove(&imported.map(|(slot, _)| slot).collect());
        foreign_slots
    }

    /// Discards the keys left in reassigned slots. They would reappear if the slot came back.
    fn discard_reassigned(&mut self, now: Millis, effects: &mut Vec<MoveEffect>) {
        let is_due = |oldest: &mut Reassignment| now.since(oldest.learned_at) >= REASSIGNED_GRACE;
        while let Some(reassignment) = self.reassigned_slots.pop_front_if(is_due) {
            // During the grace period, a slot may have returned or begun to receive a copy.
            let mut slots = reassignment.slots.intersection(&self.foreign_slots());
            slots.remove(&self.moved_slots);
            if !slots.is_empty() {
                record(&mut self.stages, effects, MoveRecord::Discard { slots });
            }
        }
    }

    /// Drops the move state of this node's epoch as master. Staged keys remain for the next master
    /// to handle.
    fn abandon_moves(&mut self, effects: &mut Vec<MoveEffect>) {
        for &id in self.sources.keys() {
            effects.push(MoveEffect::CloseStream { id });
        }
        self.sources.clear();
        self.targets.clear();
        self.reassigned_slots.clear();
        // Another master may import the same slots before this node is promoted again. A stage kept
        // from now would then be dropped, and would delete keys that the shard owns.
        if !planted(Plant::MoveStagesOutliveEpoch) {
            self.stages = Stages::default();
        }
    }

    fn on_topology(&mut self, now: Millis, topology: Arc<Topology>, effects: &mut Vec<MoveEffect>) {
        let mut lost_slots =
            self.mastered_shard().map(|(shard, _)| shard.slots.clone()).unwrap_or_default();
        // Keys imported from a removed shard would otherwise remain here, inaccessible.
        if let Some((shard, _)) = self.mastered_shard() {
            for (slot, open) in self.topology.moves.open_slots_of(shard.id) {
                if let OpenSlot::Importing(from) = open
                    && !topology.shards.contains_key(&from)
                {
                    lost_slots.insert(slot);
                }
            }
        }
        self.topology = topology;
        self.track_moved_slots();
        lost_slots.remove(&self.moved_slots);
        if let Some((shard, _)) = self.mastered_shard() {
            lost_slots.remove(&shard.slots);
        }
        if !lost_slots.is_empty() {
            self.reassigned_slots.push_back(Reassignment { learned_at: now, slots: lost_slots });
        }
        // If deposed, neither resume nor finish any move: `admit` rejects the slots, and the node
        // is about to step down.
        if self.mastered_shard().is_some() {
            self.apply_decisions(now, effects);
        } else {
            self.abandon_moves(effects);
        }
    }

    fn track_moved_slots(&mut self) {
        let Some(shard) = self.topology.shard_of(self.config.me.node) else { return };
        self.moved_slots.remove(&self.moved_slots.intersection(&shard.slots));
        for slot_move in self.topology.moves.running.values() {
            if slot_move.source == shard.id || slot_move.target == shard.id {
                self.moved_slots.extend(&slot_move.slots);
            }
        }
    }

    /// Applies the move starts, commits and cancels in the topology that concern this node.
    fn apply_decisions(&mut self, now: Millis, effects: &mut Vec<MoveEffect>) {
        let topology = Arc::clone(&self.topology);
        let me = topology.shard_of(self.config.me.node).expect("this node is a shard's master");
        // One topology can show both the end of a move and the start of another of the same slots.
        // The old move is finished first, so that its cleanup is ordered before the new copy.
        self.finish_outgoing(me, effects);
        self.finish_incoming(me, effects);
        for (&id, slot_move) in &topology.moves.running {
            let master_of = |shard: ShardId| topology.shards[&shard].master;
            if slot_move.source == me.id && slot_move.source_epoch == me.epoch {
                let new = || Source::new(now, id, slot_move.clone(), master_of(slot_move.target));
                self.sources.entry(id).or_insert_with(new);
            }
            if slot_move.target == me.id && slot_move.target_epoch == me.epoch {
                let new = || Target::new(id, slot_move.clone(), master_of(slot_move.source));
                self.targets.entry(id).or_insert_with(new);
            }
        }
    }

    /// Applies the outcomes of outgoing moves.
    ///
    /// The topology keeps no record of a cancel, so the outcome is read from ownership: a shard
    /// that still owns all the slots of a finished move goes on serving them.
    fn finish_outgoing(&mut self, me: &Shard, effects: &mut Vec<MoveEffect>) {
        let running = &Arc::clone(&self.topology).moves.running;
        let finished_ids: Vec<MoveId> =
            self.sources.keys().filter(|id| !running.contains_key(id)).copied().collect();
        for id in finished_ids {
            let source = self.sources.remove(&id).expect("listed above");
            let slots = source.slot_move.slots;
            if me.slots.includes(&slots) {
                effects.extend([MoveEffect::CloseStream { id }, MoveEffect::Resume { id }]);
                continue;
            }
            // Slots released after a cancel are treated like a committed move. If the shard has
            // since regained any of them, it did so through a move that this node has yet to
            // install.
            record(&mut self.stages, effects, MoveRecord::Leave { slots });
            // After the record, because this unlocks the slots: their keys would expire here too.
            effects.extend([MoveEffect::CloseStream { id }, MoveEffect::Redirect { id }]);
        }
    }

    /// Applies the outcomes of incoming moves: each staged copy is installed, kept while its move
    /// runs, or dropped.
    fn finish_incoming(&mut self, me: &Shard, effects: &mut Vec<MoveEffect>) {
        let topology = Arc::clone(&self.topology);
        let keys: Vec<StageKey> = self.stages.0.keys().copied().collect();
        for key in keys {
            if let Some(slots) = topology.moves.received_slots(key.id, me.id) {
                if self.targets.contains_key(&key.id) {
                    let stage = self.stages.get(key).expect("listed above");
                    assert!(
                        stage.sealed,
                        "move {} was committed before its copy was sealed (rule 11)",
                        key.id
                    );
                }
                let slots = slots.clone();
                record(&mut self.stages, effects, MoveRecord::Install { key, slots });
            } else if !topology.moves.running.contains_key(&key.id) {
                record(&mut self.stages, effects, MoveRecord::Drop { key });
            }
        }
        self.targets.retain(|id, _| topology.moves.running.contains_key(id));
    }

    /// Asserts the invariants that hold after every event.
    fn check_invariants(&self) {
        if self.mastered_shard().is_none() {
            assert!(
                self.sources.is_empty() && self.targets.is_empty(),
                "a node that is not master moves slots (rule 11)"
            );
            return;
        }
        for &id in self.targets.keys() {
            assert!(!self.sources.contains_key(&id), "move {id} has the same source and target");
        }
        for key in self.stages.0.keys() {
            let slot_move = self.topology.moves.running.get(&key.id);
            assert!(
                slot_move.is_some_and(|slot_move| slot_move.source_epoch == key.source_epoch),
                "copy {key:?} is staged, but its move is not running (rule 11)"
            );
        }
    }
}
