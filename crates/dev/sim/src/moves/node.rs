//! The model of a data node for slot moves: a log, the resulting data, and the state machine.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use slotward_failover::{MoveConfig, MoveMachine, MoveOffsets, MoveRecord, Piece, StageKey};
use slotward_topology::{Member, MoveId, ShardId, SlotRanges};
use slotward_types::{Epoch, ReplOffset};

/// The writes in each slot.
pub(super) type SlotData = BTreeMap<u16, BTreeSet<u64>>;

/// One record of a log.
#[derive(Debug, Clone)]
pub(super) struct Record {
    /// A unique id. Two logs with the same record at an index are identical up to that index.
    pub(super) serial: u64,
    pub(super) operation: Operation,
}

/// A record's operation.
#[derive(Debug, Clone)]
pub(super) enum Operation {
    Write {
        slot: u16,
        write: u64,
    },
    /// The data is empty unless the record is a piece.
    Move(MoveRecord, Arc<SlotData>),
}

/// The source's state of a slot move stream.
#[derive(Debug)]
pub(super) struct OutgoingStream {
    pub(super) key: StageKey,
    pub(super) attempt: u32,
    pub(super) to: usize,
    pub(super) slots: SlotRanges,
    /// The snapshot's parts, and its log position.
    parts: Vec<Arc<SlotData>>,
    snapshot_index: usize,
    next_part: usize,
    sent_index: usize,
    pub(super) end: Option<usize>,
    done: bool,
}

/// A write that was executed but not yet acknowledged.
#[derive(Debug, Clone)]
pub(super) struct Reply {
    pub(super) slot: u16,
    pub(super) write: u64,
    /// The write's log index.
    pub(super) log_index: usize,
    pub(super) epoch: Epoch,
}

/// A data node.
#[derive(Debug)]
pub(super) struct Node {
    pub(super) member: Member,
    pub(super) shard: ShardId,
    pub(super) is_up: bool,
    pub(super) frozen: bool,
    /// Incremented on every start. Events for an earlier run are dropped.
    pub(super) run: u64,
    pub(super) machine: MoveMachine,
    pub(super) log: Vec<Record>,
    pub(super) live: SlotData,
    /// The slots of each staged copy. Their keys are in `live`, as in the server.
    pub(super) staged: BTreeMap<StageKey, SlotRanges>,
    /// The durable log length, and whether the disk is full.
    pub(super) saved: usize,
    pub(super) disk_full: bool,
    pub(super) flushing: bool,
    /// The epoch of the last applied role change, and the epoch in which this node is master.
    pub(super) role_epoch: Epoch,
    pub(super) master_epoch: Option<Epoch>,
    pub(super) following: Option<(Epoch, usize)>,
    /// As master: the in-sync replicas and their acknowledged positions.
    pub(super) in_sync_replicas: BTreeSet<usize>,
    pub(super) acked: BTreeMap<usize, usize>,
    pub(super) high_water: usize,
    /// The log length at promotion. The previous master may have acknowledged any of those records.
    pub(super) inherited_len: usize,
    pub(super) streams: BTreeMap<MoveId, OutgoingStream>,
}

impl Node {
    /// Starts a node by replaying this log.
    pub(super) fn start(config: MoveConfig, shard: ShardId, run: u64, log: Vec<Record>) -> Self {
        let mut node = Node {
            member: config.me,
            shard,
            is_up: true,
            frozen: false,
            run,
            machine: MoveMachine::new(config),
            saved: log.len(),
            disk_full: false,
            flushing: false,
            log: Vec::new(),
            live: SlotData::new(),
            staged: BTreeMap::new(),
            role_epoch: Epoch(0),
            master_epoch: None,
            following: None,
            in_sync_replicas: BTreeSet::new(),
            acked: BTreeMap::new(),
            high_water: 0,
            inherited_len: 0,
            streams: BTreeMap::new(),
        };
        for record in log {
            node.append(record);
        }
        node
    }

    pub(super) fn is_running(&self) -> bool {
        self.is_up && !self.frozen
    }

    pub(super) fn end(&self) -> ReplOffset {
        ReplOffset(self.log.len() as u64)
    }

    /// The log length acknowledged by all in-sync replicas.
    pub(super) fn replicated(&self) -> usize {
        let acked = |node| self.acked.get(node).copied().unwrap_or(0);
        self.in_sync_replicas.iter().map(acked).min().unwrap_or(self.log.len())
    }

    pub(super) fn data(&mut self) -> MoveOffsets {
        let replicated = if self.master_epoch.is_some() { self.replicated() } else { 0 };
        self.high_water = self.high_water.max(replicated);
        if !self.disk_full && std::mem::take(&mut self.flushing) {
            self.saved = self.log.len();
        }
        let saved = ReplOffset(self.saved as u64);
        MoveOffsets {
            end: self.end(),
            replicated: ReplOffset(replicated as u64),
            saved,
            fsynced: saved,
        }
    }

    /// Appends and applies a record.
    pub(super) fn append(&mut self, record: Record) {
        match &record.operation {
            Operation::Write { slot, write } => {
                self.live.entry(*slot).or_default().insert(*write);
            }
            Operation::Move(MoveRecord::Begin { key, slots, .. }, _) => {
                self.live.retain(|&slot, _| !contains(slots, slot));
                self.staged.insert(*key, slots.clone());
            }
            Operation::Move(MoveRecord::Piece { .. }, data) => {
                for (slot, writes) in data.iter() {
                    self.live.entry(*slot).or_default().extend(writes);
                }
            }
            Operation::Move(MoveRecord::Install { key, .. }, _) => {
                self.staged.remove(key);
            }
            Operation::Move(MoveRecord::Drop { key }, _) => {
                let slots = self.staged.remove(key).unwrap_or_default();
                self.live.retain(|&slot, _| !contains(&slots, slot));
            }
            Operation::Move(MoveRecord::Leave { slots } | MoveRecord::Discard { slots }, _) => {
                self.live.retain(|&slot, _| !contains(slots, slot));
            }
        }
        self.log.push(record);
    }

    /// Whether this log is a prefix of `other`.
    pub(super) fn is_prefix_of(&self, other: &[Record]) -> bool {
        match self.log.last() {
            None => true,
            Some(last) => {
                other.get(self.log.len() - 1).is_some_and(|record| record.serial == last.serial)
            }
        }
    }

    /// Whether this node holds the move's whole snapshot, staged or installed.
    pub(super) fn has_snapshot(&self, id: MoveId) -> bool {
        self.has_snapshot_within(id, self.log.len())
    }

    /// Whether the first `records` log records contain the move's whole snapshot.
    pub(super) fn has_snapshot_within(&self, id: MoveId, records: usize) -> bool {
        self.log.iter().take(records).any(|record| match &record.operation {
            Operation::Move(MoveRecord::Piece { key, piece: Piece::Part(_, Some(_)) }, _) => {
                key.id == id
            }
            _ => false,
        })
    }

    /// Takes a snapshot and starts sending it.
    pub(super) fn open_stream(
        &mut self,
        key: StageKey,
        attempt: u32,
        to: usize,
        slots: SlotRanges,
    ) {
        let slot_data: SlotData = self
            .live
            .iter()
            .filter(|(slot, _)| contains(&slots, **slot))
            .map(|(&slot, writes)| (slot, writes.clone()))
            .collect();
        let middle = slot_data.keys().nth(slot_data.len() / 2).copied().unwrap_or(0);
        let (low, high) = slot_data.into_iter().partition(|&(slot, _)| slot < middle);
        let at = self.log.len();
        let parts = vec![Arc::new(low), Arc::new(high)];
        let next_part = 0;
        let end = None;
        let done = false;
        let outgoing = OutgoingStream {
            key,
            attempt,
            to,
            slots,
            parts,
            snapshot_index: at,
            next_part,
            sent_index: at,
            end,
            done,
        };
        self.streams.insert(key.id, outgoing);
    }

    /// Returns a move's next piece, with at most `records_max` log records.
    pub(super) fn next_piece(
        &mut self,
        id: MoveId,
        records_max: usize,
    ) -> Option<(Piece, Arc<SlotData>)> {
        let end = self.log.len();
        let out = self.streams.get_mut(&id)?;
        let offset = |index: usize| ReplOffset(index as u64);
        if out.next_part < out.parts.len() {
            let number = out.next_part;
            out.next_part += 1;
            let last = (out.next_part == out.parts.len()).then_some(offset(out.snapshot_index));
            return Some((Piece::Part(number as u32, last), Arc::clone(&out.parts[number])));
        }
        let upto = out.end.unwrap_or(end).min(out.sent_index.saturating_add(records_max));
        if upto > out.sent_index {
            let from = out.sent_index;
            out.sent_index = upto;
            let mut data = SlotData::new();
            for record in &self.log[from..upto] {
                if let Operation::Write { slot, write } = record.operation
                    && contains(&out.slots, slot)
                {
                    data.entry(slot).or_default().insert(write);
                }
            }
            return Some((Piece::Entries(offset(from), offset(upto)), Arc::new(data)));
        }
        if out.end == Some(out.sent_index) && !out.done {
            out.done = true;
            return Some((Piece::Final(offset(out.sent_index)), Arc::default()));
        }
        None
    }
}

pub(super) fn contains(slots: &SlotRanges, slot: u16) -> bool {
    slots.ranges().iter().any(|&(first, last)| (first..=last).contains(&slot))
}
