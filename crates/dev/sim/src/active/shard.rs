//! A region's shard for the simulated slot: its master, and the log that replicas and files have a
//! prefix of.

use std::rc::Rc;

use slotward_crdt::{
    Clock, Identity, Metadata, Note, Progress, Receiver, Recovery, RegionId, Timestamp, may_send,
};
use slotward_topology::SlotRanges;
use slotward_types::{ReplOffset, Slot};

use super::data::Data;
use super::members::{Seat, regions};
use super::spec::Knowledge;

pub(super) const SLOT: Slot = Slot::ZERO;

pub(super) fn slots() -> SlotRanges {
    SlotRanges::from_iter([SLOT])
}

/// A transaction's notes, and the data after it.
struct Unit {
    notes: Vec<Vec<u8>>,
    data: Rc<Data>,
    knowledge: Rc<Knowledge>,
}

pub(super) struct Shard {
    pub(super) id: RegionId,
    /// Changes with the master.
    pub(super) epoch: u64,
    /// Also changes with the membership.
    pub(super) session: u64,
    /// The membership as far as the region knows it, and the regions that it counts.
    pub(super) seats: Vec<Seat>,
    pub(super) counted: Vec<RegionId>,
    /// How far the master's clock is ahead, in milliseconds.
    pub(super) skew: i64,
    pub(super) data: Rc<Data>,
    pub(super) knowledge: Rc<Knowledge>,
    pub(super) metadata: Metadata,
    pub(super) recovery: Recovery,
    pub(super) last_heartbeat: Vec<(Progress, SlotRanges)>,
    /// By region.
    pub(super) receivers: Vec<Receiver>,
    log: Vec<Unit>,
    /// The number of units that the in-sync set holds, and that are on disk.
    pub(super) replicated: usize,
    pub(super) saved: usize,
    /// The notes that the target of a running move has received.
    staged: Option<Vec<Note>>,
    /// Whether the shard has ever lost data that it had sent or acknowledged.
    pub(super) has_lost_data: bool,
}

impl Shard {
    pub(super) fn new(id: RegionId, seats: Vec<Seat>) -> Shard {
        Shard {
            id,
            epoch: 0,
            session: 0,
            seats,
            counted: Vec::new(),
            skew: 0,
            data: Rc::default(),
            knowledge: Rc::default(),
            metadata: Metadata::new(1),
            recovery: Recovery::default(),
            last_heartbeat: Vec::new(),
            receivers: Vec::new(),
            log: Vec::new(),
            replicated: 0,
            saved: 0,
            staged: None,
            has_lost_data: false,
        }
    }

    pub(super) fn clock(&self) -> Clock {
        self.metadata.clock(SLOT).expect("a master opens its slots")
    }

    pub(super) fn end(&self) -> usize {
        self.log.len()
    }

    /// Logs notes that have taken effect, with the current data.
    pub(super) fn append(&mut self, notes: Vec<Note>) {
        let encode = if self.end().is_multiple_of(2) { Note::encode } else { Note::encode_short };
        self.log.push(Unit {
            notes: notes.iter().map(encode).collect(),
            data: self.data.clone(),
            knowledge: self.knowledge.clone(),
        });
        if let Some(staged) = &mut self.staged {
            staged.extend(notes.into_iter().filter_map(|note| note.for_move(&slots())));
        }
    }

    pub(super) fn apply(&mut self, notes: Vec<Note>) {
        notes.iter().for_each(|note| self.metadata.apply(note));
        self.append(notes);
    }

    /// Waits until a message that was built just now may leave.
    pub(super) fn wait_replicated(&mut self) {
        if !may_send(ReplOffset(self.end() as u64), ReplOffset(self.replicated as u64)) {
            self.replicated = self.end();
        }
    }

    /// Continues on a node that has the first `len` units. It may know that it was in sync.
    pub(super) fn change_master(&mut self, len: usize, may_lack_data: bool, now: Timestamp) {
        self.log.truncate(len);
        self.data = self.log.last().map(|unit| unit.data.clone()).unwrap_or_default();
        self.knowledge = self.log.last().map(|unit| unit.knowledge.clone()).unwrap_or_default();
        self.start_epoch();
        for note in self.log.iter().flat_map(|unit| &unit.notes) {
            self.metadata.apply(&Note::decode(note).expect("the note was encoded here"));
        }
        self.replicated = len;
        self.saved = self.saved.min(len);
        let identity = Identity { token: 1, region: self.id };
        let resume = may_lack_data.then(|| Note::Resume(slots(), now));
        self.apply(resume.into_iter().chain([Note::Open(slots(), identity, now)]).collect());
    }

    pub(super) fn start_session(&mut self, seats: Vec<Seat>) {
        self.session += 1;
        self.counted = regions(&seats, |seat| seat != Seat::Vacant);
        self.seats = seats;
        self.recovery = Recovery::default();
        self.last_heartbeat.clear();
    }

    fn start_epoch(&mut self) {
        self.epoch += 1;
        self.staged = None;
        self.metadata = Metadata::new(1);
        self.start_session(self.seats.clone());
        self.receivers = RegionId::all().map(|peer| Receiver::new(peer, &self.metadata)).collect();
    }

    /// Begins a move to another shard, or commits the running one and returns `true`.
    pub(super) fn advance_move(&mut self) -> bool {
        let Some(staged) = self.staged.take() else {
            self.staged = Some(self.metadata.snapshot(&slots()).into_notes().collect());
            return false;
        };
        self.start_epoch();
        self.log.clear();
        self.apply(staged);
        self.replicated = self.end();
        self.saved = self.end();
        true
    }
}
