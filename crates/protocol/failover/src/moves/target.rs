//! The target of a slot move: stages the data in its own log, and proposes the commit once all
//! required replicas have it.

use slotward_topology::{Member, Move, MoveId};
use slotward_types::{Millis, ReplOffset};

use super::stages::{MoveRecord, Piece, PieceOrder, StageKey, Stages};
use super::{MoveConfig, MoveEffect, MoveOffsets, record};
use crate::entry::Entry;
use crate::plant::{Plant, planted};

/// The position of a record in our own log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RecordPosition {
    /// Not appended yet.
    Absent,
    /// Just appended. The next step resolves its offset.
    Appended,
    /// At or before this offset.
    At(ReplOffset),
}

impl RecordPosition {
    fn resolve_offset(&mut self, offsets: MoveOffsets) {
        if *self == RecordPosition::Appended {
            *self = RecordPosition::At(offsets.end);
        }
    }

    fn is_before(self, end: ReplOffset) -> bool {
        matches!(self, RecordPosition::At(offset) if offset <= end)
    }

    /// Whether the record is durable, given that the log is on disk up to `end`.
    fn is_on_disk(self, end: ReplOffset) -> bool {
        self.is_before(end) || planted(Plant::MoveSkipsDiskWait)
    }
}

/// A progress report that was sent to the source.
#[derive(Debug, Clone, Copy)]
struct SentReport {
    upto: ReplOffset,
    replicated: bool,
    sent_at: Millis,
}

/// The state of one move on the target's master.
#[derive(Debug)]
pub(super) struct Target {
    id: MoveId,
    slot_move: Move,
    source_master: Member,
    attempt: u32,
    /// The last offset received from the source. Set once the whole snapshot has arrived.
    received_offset: Option<ReplOffset>,
    /// The snapshot's last part. The source pauses only once this is replicated and saved.
    snapshot_record: RecordPosition,
    /// The final piece, which the commit waits for.
    final_record: RecordPosition,
    last_report: Option<SentReport>,
    commit_proposed_at: Option<Millis>,
}

impl Target {
    pub(super) fn new(id: MoveId, slot_move: Move, source_master: Member) -> Self {
        Target {
            id,
            slot_move,
            source_master,
            attempt: 0,
            received_offset: None,
            snapshot_record: RecordPosition::Absent,
            final_record: RecordPosition::Absent,
            last_report: None,
            commit_proposed_at: None,
        }
    }

    fn key(&self) -> StageKey {
        StageKey { id: self.id, source_epoch: self.slot_move.source_epoch }
    }

    /// Handles a connection from the source's master. Rejects any other epoch or incarnation.
    pub(super) fn on_open(
        &mut self,
        key: StageKey,
        attempt: u32,
        from: Member,
        stages: &mut Stages,
        effects: &mut Vec<MoveEffect>,
    ) -> bool {
        // Attempts only increase, so a delayed connection cannot wipe the copy of a later one.
        if key != self.key() || from != self.source_master || attempt <= self.attempt {
            return false;
        }
        // A sealed copy must not be replaced: its commit may already be proposed.
        if self.final_record != RecordPosition::Absent {
            return false;
        }
        self.attempt = attempt;
        self.received_offset = None;
        self.snapshot_record = RecordPosition::Absent;
        self.last_report = None;
        let slots = self.slot_move.slots.clone();
        record(stages, effects, MoveRecord::Begin { key, slots, attempt });
        true
    }

    /// Handles a piece; `empty` means that it has no effects. Returns false if the connection must
    /// be closed.
    pub(super) fn on_piece(
        &mut self,
        piece: Piece,
        empty: bool,
        stages: &mut Stages,
        effects: &mut Vec<MoveEffect>,
    ) -> bool {
        let key = self.key();
        let Some(stage) = stages.get(key) else { return false };
        match stage.classify(self.received_offset, piece) {
            PieceOrder::Duplicate => return true,
            PieceOrder::Gap => return false,
            PieceOrder::Next => {}
        }
        let staged = match piece {
            Piece::Part(_, at) => {
                self.received_offset = at;
                if at.is_some() {
                    self.snapshot_record = RecordPosition::Appended;
                }
                piece
            }
            Piece::Entries(_, to) => {
                self.received_offset = Some(to);
                if empty {
                    return true;
                }
                Piece::Entries(stage.staged_offset.expect("entries follow the snapshot"), to)
            }
            Piece::Final(_) => {
                self.final_record = RecordPosition::Appended;
                piece
            }
        };
        record(stages, effects, MoveRecord::Piece { key, piece: staged });
        let id = self.id;
        match piece {
            Piece::Part(_, Some(_)) => effects.push(MoveEffect::Flush { id, needs_snapshot: true }),
            // The source is paused now, and its clients cannot wait for a snapshot to be saved.
            Piece::Final(_) => effects.push(MoveEffect::Flush { id, needs_snapshot: false }),
            Piece::Part(_, None) | Piece::Entries(..) => {}
        }
        true
    }

    /// Resolves the offsets of records appended in the previous step. Called before every event.
    pub(super) fn resolve_offset(&mut self, offsets: MoveOffsets) {
        self.snapshot_record.resolve_offset(offsets);
        self.final_record.resolve_offset(offsets);
    }

    /// Reports progress to the source, and proposes the commit when ready. Called after every
    /// event.
    pub(super) fn advance(
        &mut self,
        now: Millis,
        me: Member,
        offsets: MoveOffsets,
        config: &MoveConfig,
        stages: &Stages,
        effects: &mut Vec<MoveEffect>,
    ) {
        let upto = self.received_offset;
        // The copy must be durable here, because the source deletes the keys after the commit.
        let replicated = self.snapshot_record.is_before(offsets.replicated)
            && self.snapshot_record.is_on_disk(offsets.saved);
        // An unchanged report is repeated, or the source would take a target that waits for its
        // replicas or its disk for a stalled one.
        let is_reported = |upto| {
            self.last_report.is_some_and(|last| {
                last.upto == upto
                    && last.replicated == replicated
                    && now.since(last.sent_at) < config.retry_interval
            })
        };
        if let Some(upto) = upto
            && !is_reported(upto)
        {
            self.last_report = Some(SentReport { upto, replicated, sent_at: now });
            let id = self.id;
            let attempt = self.attempt;
            let to = self.source_master;
            effects.push(MoveEffect::ReportStaged { id, attempt, to, upto, replicated });
        }
        if !self.may_commit(offsets, config) {
            return;
        }
        // A proposal can be lost. Repeating it is safe: the commit names the move, and is rejected
        // once that move has ended.
        if self.commit_proposed_at.is_none_or(|last| now.since(last) >= config.retry_interval) {
            self.commit_proposed_at = Some(now);
            assert!(
                stages.get(self.key()).is_some_and(|stage| stage.sealed),
                "move {} must be sealed before its commit",
                self.id
            );
            effects.push(MoveEffect::Propose(Entry::CommitMove {
                id: self.id,
                source_epoch: self.slot_move.source_epoch,
                target_epoch: self.slot_move.target_epoch,
                by: me,
            }));
        }
    }

    /// Rule 11: in in-sync mode, every promotable replica must hold the whole copy. Otherwise the
    /// snapshot suffices, and later writes can be lost like any other unreplicated tail.
    ///
    /// The source deletes its keys after the commit. From then on, only the nodes that the target
    /// shard may promote, and its disk, can bring them back.
    fn may_commit(&self, offsets: MoveOffsets, config: &MoveConfig) -> bool {
        match self.final_record {
            // Without the final piece, the source may still be accepting writes.
            RecordPosition::Absent => false,
            _ if planted(Plant::MoveSkipsReplicaWait) => true,
            RecordPosition::Appended => !config.in_sync,
            RecordPosition::At(_) if !config.in_sync => true,
            RecordPosition::At(_) => {
                self.final_record.is_before(offsets.replicated)
                    && self.final_record.is_on_disk(offsets.fsynced)
            }
        }
    }
}
