//! Keeps the metadata of active-active replication in step with the replication log.
//!
//! Its records travel as attachments, which the log, the AOF and slot moves carry without reading them.
//!
//! **Invariant:** a note is logged in one transaction with the commands that it describes, and no
//! barrier action runs between its effect and its append.

use std::sync::atomic::Ordering;

use slotward_commands::DigestScope;
use slotward_crdt::{Change, EmptyStore, Error, KeyName, Metadata, NOTE_PREFIX, Note, Store};
use slotward_keyspace::DbIndex;
use slotward_regions::active::Membership;
use slotward_replication::{Sequence, attachment_command, attachment_unit, attachments};
use slotward_resp::{Args, OwnedArgs};
use slotward_runtime::clock;
use slotward_topology::SlotRanges;
use slotward_types::{Epoch, Slot, UnixMillis, slot_of};

use super::Node;
use super::live::LiveSettings;
use crate::state::regions::Mode;

/// Metadata may always use this much beyond `maxmemory`, or this fraction of it.
const METADATA_BYTES_MIN: u64 = 32 << 20;
const METADATA_DIVISOR: u64 = 4;
/// The part of the allowance that remains for other writes once deletions are refused.
const RESERVE_DIVISOR: u64 = 8;
/// The TTLs of a slot that is not confirmed may be stale, or its host's clock wrong. Its keys
/// expire in the background only after this time, or if their metadata piles up. If a copy then
/// replaces the slot, those deletions are not repeated on it.
const UNCONFIRMED_EXPIRY_DELAY_MS: i64 = 60_000;
/// Up to this age, metadata is about to be collected anyway.
const HEALTHY_STABLE_AGE_MS: i64 = 5000;

/// The encoded notes in some units of a log.
fn notes_in(units: &[u8]) -> impl Iterator<Item = &[u8]> {
    attachments(units).filter(|bytes| bytes.starts_with(NOTE_PREFIX))
}

impl Node {
    /// Whether the node's writes must be recorded for another region.
    #[inline]
    pub fn is_active_region(&self) -> bool {
        self.regions.gate().mode() == Mode::Active
    }

    /// Applies the notes in units from a master, the AOF or a slot move.
    ///
    /// # Errors
    ///
    /// If a note is damaged.
    pub fn apply_attachments(&self, units: &[u8]) -> Result<(), Error> {
        for note in notes_in(units) {
            let metadata = self.regions.active.metadata();
            let was_empty = metadata.is_empty();
            metadata.apply(&Note::decode(note)?);
            if metadata.is_empty() != was_empty {
                self.regions.changed.send_replace(());
            }
        }
        Ok(())
    }

    /// After a damaged note, the replica keeps no metadata. If it is promoted, it then copies its slots
    /// from the other region.
    pub fn apply_master_attachments(&self, units: &[u8]) {
        if let Err(error) = self.apply_attachments(units) {
            tracing::error!("{error}");
            self.replace_metadata(None);
        }
    }

    /// The attachments in these units that [`Node::apply_attachments`] applies.
    pub fn known_attachments(units: &[u8]) -> Vec<&[u8]> {
        notes_in(units).collect()
    }

    /// Those of them that concern a move of these slots, narrowed to the slots.
    pub fn attachments_for_move(units: &[u8], slots: &SlotRanges) -> Vec<Vec<u8>> {
        let notes = notes_in(units).filter_map(|note| Note::decode(note).ok()?.for_move(slots));
        notes.map(|note| note.encode()).collect()
    }

    /// Adopts the metadata of a snapshot, or drops all. No write may be in progress.
    pub fn replace_metadata(&self, loaded: Option<&Metadata>) {
        match (loaded, self.regions.active.used_metadata()) {
            (Some(loaded), _) => self.regions.active.metadata().swap(loaded),
            (None, Some(metadata)) => metadata.apply(&Note::Forget(SlotRanges::full())),
            (None, None) => return,
        }
        self.regions.changed.send_replace(());
    }

    /// The attachments that recreate the metadata of these slots. Call inside a barrier action. They
    /// are encoded only as they are read, which would take too long there.
    pub fn capture_attachments(&self, slots: &SlotRanges) -> impl Iterator<Item = Vec<u8>> + use<> {
        let metadata = self.regions.active.used_metadata();
        let snapshot = metadata.map(|metadata| metadata.snapshot(slots)).unwrap_or_default();
        snapshot.into_notes().map(|note| note.encode())
    }

    /// Logs notes that have taken effect on this master, and change no values. Call inside the
    /// barrier.
    pub fn append_notes(&self, notes: &[Note]) {
        if !notes.is_empty() && self.replication.is_propagating() {
            let encoded: Vec<_> = notes.iter().map(Note::encode).collect();
            self.replication.append_record(&attachment_unit(&encoded));
        }
    }

    /// Applies a note on this master, and logs it. Call inside the barrier.
    pub fn log_note(&self, note: Note) {
        self.regions.active.metadata().apply(&note);
        self.append_notes(&[note]);
    }

    /// Logs commands that have run, and their encoded notes. The slots must be locked.
    pub fn append_with_attachments(
        &self,
        slot: Option<Slot>,
        commands: &[(DbIndex, Args<'_>)],
        notes: &[impl AsRef<[u8]>],
    ) {
        self.replication.append_timestamp(clock::unix_now());
        let Some(&(db, _)) = commands.last() else {
            return self.replication.append_record(&attachment_unit(notes));
        };
        let notes =
            notes.iter().map(|note| OwnedArgs::from_iter(attachment_command(note.as_ref())));
        let notes: Vec<OwnedArgs> = notes.collect();
        let all = commands.iter().copied().chain(notes.iter().map(|note| (db, note.as_args())));
        self.replication.append(slot, &all.collect::<Vec<_>>());
    }

    /// Records changes to a locked slot of an active region. Returns the notes to log with them.
    pub(crate) fn record_changes<'a>(
        &self,
        slot: Slot,
        store: &dyn Store,
        changes: impl Iterator<Item = (&'a KeyName, &'a Change)> + Clone,
        now: UnixMillis,
    ) -> Vec<Note> {
        let active = &self.regions.active;
        let now = active.timestamp(now);
        let write = || active.metadata().write(slot, store, changes.clone(), now);
        write().unwrap_or_else(|| {
            // The first heartbeat has not opened the slot yet.
            let Some(membership) = active.membership() else { return Vec::new() };
            let open = Note::Open(SlotRanges::from_iter([slot]), membership.identity(), now);
            active.metadata().apply(&open);
            [open].into_iter().chain(write().into_iter().flatten()).collect()
        })
    }

    /// Records removals that no data command has made. Returns the commands to log with them.
    pub fn record_removal(&self, db: DbIndex, key: &[u8], changes: Vec<Change>) -> Vec<OwnedArgs> {
        if !self.is_active_region() {
            return Vec::new();
        }
        let name = KeyName { db: db.0, name: key.to_vec() };
        let changes = changes.iter().map(|change| (&name, change));
        let notes = self.record_changes(slot_of(key), &EmptyStore, changes, clock::unix_now());
        let encoded = notes.iter().map(Note::encode_short);
        encoded.map(|note| attachment_command(&note).into_iter().collect()).collect()
    }

    /// Adds the command of an expiry or eviction to `out`.
    pub(crate) fn push_removal(
        &self,
        db: DbIndex,
        slot: Slot,
        command: Args<'_>,
        changes: impl FnOnce() -> Vec<Change>,
        out: &mut Sequence,
    ) {
        if !self.is_active_region() {
            return out.push(db.0, slot, command);
        }
        let notes = self.record_removal(db, &command[1], changes());
        out.push_transaction(
            db.0,
            slot,
            [command].into_iter().chain(notes.iter().map(OwnedArgs::as_args)),
        );
    }

    /// Like [`Node::push_removal`], for an evicted key.
    pub(crate) fn push_eviction(
        &self,
        db: DbIndex,
        slot: Slot,
        command: Args<'_>,
        out: &mut Sequence,
    ) {
        self.push_removal(db, slot, command, || vec![Change::Evicted], out);
    }

    /// Drops what is left from an earlier group. Call on a master, inside a barrier action.
    pub fn forget_other_groups(&self) {
        let active = &self.regions.active;
        let Some(metadata) = active.used_metadata() else { return };
        let own = active.membership().as_deref().map(Membership::identity);
        let is_foreign =
            |slot: &Slot| metadata.clock(*slot).is_some_and(|it| Some(it.identity) != own);
        let foreign: SlotRanges = Slot::all().filter(is_foreign).collect();
        if !foreign.is_empty() {
            self.log_note(Note::Forget(foreign));
        }
    }

    /// Marks the slots as unconfirmed if this new master may lack writes that other regions have.
    /// They then exchange no deltas until they are confirmed or copied. Call inside a barrier
    /// action, before a new master writes.
    pub(crate) fn resume_metadata(&self, epoch: Epoch) {
        let active = &self.regions.active;
        if active.membership().is_some() {
            self.forget_other_groups();
        }
        // Asking is harmless with one other region. With more, a lost one would hold up the rest.
        if active.counted().len() <= 2 || !self.was_promoted_in_sync(epoch) {
            self.log_note(Note::Resume(SlotRanges::full(), active.timestamp(clock::unix_now())));
        }
    }

    /// Whether this master was promoted from the in-sync set. It then has all that its predecessors
    /// have sent, since nothing leaves before that set holds it. Any other promotion leaves it
    /// alone in the set.
    fn was_promoted_in_sync(&self, epoch: Epoch) -> bool {
        let map = self.cluster.slot_map.load();
        let shard = map.me().and_then(|me| map.topology().shard_of(me));
        shard.is_some_and(|shard| shard.epoch == epoch && shard.in_sync.members.len() > 1)
    }

    /// What digests cover on this node.
    pub fn digest_scope(&self) -> DigestScope {
        if self.regions.active.used_metadata().is_some() {
            DigestScope::Merged
        } else {
            DigestScope::Exact
        }
    }

    /// The time up to which keys are deleted in the background.
    pub(crate) fn expiry_time(&self) -> UnixMillis {
        let now = clock::unix_now();
        if !self.is_active_region() {
            return now;
        }
        now.min(UnixMillis(self.regions.active.expiry_horizon.load(Ordering::Relaxed)))
    }

    /// Whether a slot's keys are deleted in the background up to this time.
    pub(crate) fn may_expire_in(&self, slot: Slot, time: UnixMillis) -> bool {
        let active = &self.regions.active;
        if !self.is_active_region() {
            return true;
        }
        let Some(clock) = active.metadata().clock(slot) else { return false };
        clock.resumed_at().is_none_or(|at| time.0 - at.0 > UNCONFIRMED_EXPIRY_DELAY_MS)
            || active.metadata_bytes() > self.metadata_allowance() / 2
    }

    /// Whether metadata piles up, because another region is unreachable or cannot keep up.
    pub fn is_cut_off(&self) -> bool {
        let stable_at = self.regions.active.stable_at.load(Ordering::Relaxed);
        clock::unix_now().0 - stable_at > HEALTHY_STABLE_AGE_MS
    }

    /// The memory that metadata may use in addition to `maxmemory`.
    pub fn metadata_allowance(&self) -> u64 {
        let maxmemory = self.live.load().maxmemory;
        let data = if maxmemory > 0 { maxmemory } else { self.keyspace.memory_used() };
        METADATA_BYTES_MIN.max(data / METADATA_DIVISOR)
    }

    /// Whether a write must be refused because the tombstones that cannot be pruned fill their room.
    /// Deletions are refused first. Other writes can leave such tombstones too, but seldom do.
    pub(crate) fn holds_too_many_deletions(
        &self,
        live: &LiveSettings,
        is_deletion: impl FnOnce() -> bool,
    ) -> bool {
        let active = &self.regions.active;
        let held = active.metadata().held_bytes();
        if held <= METADATA_BYTES_MIN - METADATA_BYTES_MIN / RESERVE_DIVISOR {
            return false;
        }
        // They may also take the place of data, except in a cache, which would evict for them.
        let spare = match live.maxmemory {
            0 => active.peak_data_bytes.load(Ordering::Relaxed),
            _ if live.eviction_policy.is_some() => 0,
            limit => (limit + active.displacing_bytes()).saturating_sub(self.memory_counted()),
        };
        let allowance = self.metadata_allowance();
        let reserve = if is_deletion() { allowance / RESERVE_DIVISOR } else { 0 };
        held + reserve > allowance + spare
    }

    /// Whether writes must be refused because eviction cannot make room for more metadata.
    pub(crate) fn has_too_much_metadata(&self, live: &LiveSettings) -> bool {
        live.maxmemory > 0
            && live.eviction_policy.is_none()
            && self.regions.active.displacing_bytes() > 0
            && self.memory_counted() > live.maxmemory
    }
}
