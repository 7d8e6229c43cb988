//! Notes: changes of the metadata, as they appear in the replication log and in snapshots.
//!
//! A note carries results, so replicas repeat no decision. It shares a transaction with the
//! commands that change the values.

use serde::{Deserialize, Serialize};
use serde_bytes::Bytes;
use slotward_topology::SlotRanges;
use slotward_types::Slot;

use crate::clock::{Clock, Identity, Progress, Timestamp, Vector};
use crate::name::KeyName;
use crate::plant::{Plant, planted};
use crate::positions::Splice;
use crate::prune::Pruning;
use crate::record::Record;
use crate::{Error, encode};

/// The start of an encoded note. The format's version follows.
pub const NOTE_PREFIX: &[u8] = b"crdt";
const FORMAT_VERSION: u8 = 1;
/// An update as a [`ShortUpdate`].
const SHORT_FORMAT_VERSION: u8 = 2;
const USUAL_BYTES_MAX: usize = 224;
/// The size at which the records of an update continue in another note.
const NOTE_BYTES: usize = 256 << 10;

/// A change of the metadata.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Note {
    /// A write or a merge.
    Update {
        /// The slot of all records.
        slot: Slot,
        /// The entries of the slot's vector that have changed, or all.
        vector: Vector,
        /// The timestamp up to which the records may have been collected.
        stable: Timestamp,
        /// Each replaces the record at its address.
        records: Vec<Record>,
    },
    /// Heartbeats of this region or another. They only raise timestamps, so their order relative
    /// to updates does not matter.
    Advance(Vec<(Progress, SlotRanges)>),
    /// Slots without metadata of this group start blank, at this time.
    Open(SlotRanges, Identity, Timestamp),
    /// A new master has taken over, at this time.
    Resume(SlotRanges, Timestamp),
    /// The other regions have confirmed that these slots lack nothing.
    Confirm(SlotRanges),
    /// Replaces a slot's metadata. Its records follow in updates.
    Load(Slot, Box<Clock>),
    /// The slots have moved away, or the region has left its group.
    Forget(SlotRanges),
    /// Changes the positions of a list's elements.
    List(Slot, KeyName, Vec<Splice>),
    /// Drops tombstones. Each node finds them by itself, since it changes no
    /// result which of them go.
    Prune(SlotRanges, Pruning),
    /// The slot lacks tombstones up to these versions.
    Pruned(Slot, Vector),
}

/// A slot, its vector and stable timestamp unless they do not matter, and records as they are in memory.
type ShortUpdate<'a> = (Slot, Option<(Vector, Timestamp)>, Vec<&'a Bytes>);

fn versions_of(records: &[Record]) -> Vector {
    let mut vector = Vector::default();
    records.iter().for_each(|record| vector.merge(&record.changed()));
    vector
}

impl Note {
    /// At least one update, and more if the records are large.
    pub(crate) fn updates(slot: Slot, clock: &Clock, records: Vec<Record>) -> Vec<Note> {
        let stable = clock.progress.stable;
        let update = |records| Note::Update { slot, vector: clock.vector, stable, records };
        let count = records.iter().map(Record::len).sum::<usize>().div_ceil(NOTE_BYTES);
        if count <= 1 {
            return vec![update(records)];
        }
        records.chunks(records.len().div_ceil(count)).map(|part| update(part.to_vec())).collect()
    }

    /// The bytes for the log or a snapshot.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(USUAL_BYTES_MAX);
        bytes.extend_from_slice(NOTE_PREFIX);
        encode(&(FORMAT_VERSION, self), &mut bytes);
        bytes
    }

    /// Like [`Note::encode`], but an update takes fewer bytes.
    pub fn encode_short(&self) -> Vec<u8> {
        let Note::Update { slot, vector, stable, records } = self else { return self.encode() };
        // The stable timestamp matters only for what a record has kept from earlier writes.
        let is_implied =
            records.iter().all(Record::replaces_key) && versions_of(records) == *vector;
        let clock = (!is_implied).then_some((vector, stable));
        let mut bytes = Vec::with_capacity(USUAL_BYTES_MAX);
        bytes.extend_from_slice(NOTE_PREFIX);
        encode(&(SHORT_FORMAT_VERSION, slot, clock, records.len()), &mut bytes);
        records.iter().for_each(|record| encode(&Bytes::new(record.bytes()), &mut bytes));
        bytes
    }

    fn decode_short(bytes: &[u8]) -> Result<Note, Error> {
        let (slot, clock, records): ShortUpdate<'_> = postcard::from_bytes(bytes)?;
        let records = records.into_iter().map(|bytes| Record::decode(bytes));
        let records: Vec<Record> = records.collect::<Result<_, _>>()?;
        let (vector, stable) = clock.unwrap_or_else(|| (versions_of(&records), Timestamp(0)));
        Ok(Note::Update { slot, vector, stable, records })
    }

    /// The inverse of [`Note::encode`] and [`Note::encode_short`].
    ///
    /// # Errors
    ///
    /// If the bytes are damaged, or of an unknown version.
    pub fn decode(bytes: &[u8]) -> Result<Note, Error> {
        match bytes.strip_prefix(NOTE_PREFIX) {
            Some([FORMAT_VERSION, rest @ ..]) => Ok(postcard::from_bytes(rest)?),
            Some([SHORT_FORMAT_VERSION, rest @ ..]) => Note::decode_short(rest),
            Some([version, ..]) => Err(Error::Damaged(format!("unknown format version {version}"))),
            _ => Err(Error::Damaged("invalid note".to_owned())),
        }
    }

    /// The part of the note that the target of a slot move needs. That includes heartbeats: the
    /// target must keep their promise, even if its clock is slower (rule 18).
    pub fn for_move(mut self, moving: &SlotRanges) -> Option<Note> {
        let restrict = |slots: &mut SlotRanges| {
            *slots = slots.intersection(moving);
            !slots.is_empty()
        };
        let is_needed = match &mut self {
            Note::Update { slot, .. }
            | Note::Load(slot, _)
            | Note::List(slot, ..)
            | Note::Pruned(slot, _) => moving.contains(*slot),
            Note::Advance(groups) => {
                groups.retain_mut(|(_, slots)| restrict(slots));
                !groups.is_empty() && !planted(Plant::MoveDropsHeartbeats)
            }
            Note::Open(slots, ..)
            | Note::Resume(slots, _)
            | Note::Confirm(slots)
            | Note::Prune(slots, _)
            | Note::Forget(slots) => restrict(slots),
        };
        is_needed.then_some(self)
    }
}

/// Groups slots by their progress.
#[derive(Debug, Default)]
pub(crate) struct ProgressGroups {
    groups: std::collections::BTreeMap<Progress, SlotRanges>,
    /// Adjacent slots with the same progress, which are not in `groups` yet.
    run: Option<(Progress, u16, u16)>,
}

impl ProgressGroups {
    pub(crate) fn insert(&mut self, slot: Slot, progress: &Progress) {
        match &mut self.run {
            Some((same, _, last)) if *last + 1 == slot.get() && same == progress => *last += 1,
            _ => {
                self.end_run();
                self.run = Some((*progress, slot.get(), slot.get()));
            }
        }
    }

    fn end_run(&mut self) {
        if let Some((progress, first, last)) = self.run.take() {
            let slots = self.groups.entry(progress).or_default();
            slots.insert_range(first, last).expect("both ends are slots");
        }
    }

    pub(crate) fn take(&mut self) -> Vec<(Progress, SlotRanges)> {
        self.end_run();
        std::mem::take(&mut self.groups).into_iter().collect()
    }
}

#[cfg(test)]
mod tests {
    use slotward_types::tag_of;

    use super::*;
    use crate::{Change, EmptyStore, Kind, ListChange, Metadata, Name, RegionId};

    #[test]
    fn damaged_notes_cause_no_panic() {
        let slots = SlotRanges::from_iter([Slot::ZERO]);
        let identity = Identity { token: 1, region: RegionId::SECOND };
        let open = Note::Open(slots.clone(), identity, Timestamp(1));
        let key = KeyName { db: 0, name: tag_of(Slot::ZERO).into() };
        let changes = [
            Change::Deleted,
            Change::Removed(Name::new(Kind::Hash, b"field")),
            Change::List(3, ListChange::Removed(1..2)),
            Change::List(2, ListChange::Pushed { is_head: true, count: 2 }),
        ];
        let metadata = Metadata::default();
        let write = || {
            metadata.write(
                Slot::ZERO,
                &EmptyStore,
                changes.iter().map(|it| (&key, it)),
                Timestamp(2),
            )
        };
        metadata.apply(&open);
        write().unwrap();

        let encodings =
            |note: Note| [note.encode(), note.encode_short()].map(|it| (it, note.encode()));
        for (bytes, long) in metadata.snapshot(&slots).into_notes().flat_map(encodings) {
            assert_eq!(Note::decode(&bytes).unwrap().encode(), long);
            for bit in 0..8 * bytes.len() {
                assert!(Note::decode(&bytes[..bit / 8]).is_err());
                let mut damaged = bytes.clone();
                damaged[bit / 8] ^= 1 << (bit % 8);
                let Ok(note) = Note::decode(&damaged) else { continue };
                metadata.apply(&note);
                write();
                metadata.collect(Slot::ZERO, usize::MAX);
            }
        }
    }
}
