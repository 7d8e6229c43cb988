//! Keeps the slots' positions by reading the replication log, so that workers do nothing for it.
//! A background thread reads periodically, and any user of the positions reads the rest.
//!
//! See docs/internals/cross-region.md.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use slotward_commands::{CommandLookup, Flags, KeyShape};
use slotward_crdt::Clock;
use slotward_regions::{Era, Position, Record, Scope, SlotPositions, Tenure};
use slotward_replication::{StreamLimits, StreamParser, Unit};
use slotward_resp::Args;
use slotward_runtime::random::random_bytes;
use slotward_topology::SlotRanges;
use slotward_types::{ReplOffset, Slot, slot_of};

use super::log_chunks;
use crate::node::Node;
use crate::state::regions::{Counter, Freshness, Mode};

/// The size at which a block is completed.
const BLOCK_BYTES: usize = 240 << 10;
/// Maximum delay per batch of writes while counting is behind.
const COUNTER_WAIT_MAX: Duration = Duration::from_millis(100);
const COUNTER_WAIT_STEP: Duration = Duration::from_millis(1);

/// The point in the logs that the positions describe.
#[derive(Debug, Clone, Copy)]
pub struct LogEnd {
    /// The number of the region log's next block.
    pub block: u64,
    /// The replication offset after the last unit or record.
    pub offset: ReplOffset,
}

pub(crate) fn new_era() -> Era {
    Era(u64::from_le_bytes(random_bytes()))
}

/// Returns `false` at a record that ends counting. `slot` is the unit's only slot, if known.
#[inline]
fn count(counter: &mut Counter, node: &Node, unit: &Unit<'_>, slot: Option<Slot>) -> bool {
    if !unit.is_empty() {
        let scope = |db, argv: Args<'_>| match slot {
            Some(slot) => Scope::Slot(slot),
            None => node.scope_of(node.is_cluster(), db, argv),
        };
        counter.positions.count(unit.bytes(), || unit.commands(), scope, &mut counter.block);
        counter.end = unit.end;
        if counter.block.len() >= BLOCK_BYTES {
            end_block(counter, node);
        }
    } else if let Some(record) = Record::from_unit(unit.bytes()) {
        let stops = record == Record::Stop;
        // This record ends a copy from the primary region, on a master and on its replicas.
        if matches!(record, Record::Set(_)) && node.regions.gate().mode() == Mode::Follower {
            node.request_save();
        }
        counter.positions.apply(record);
        counter.end = unit.end;
        return !stops;
    }
    true
}

fn end_block(counter: &mut Counter, node: &Node) {
    if !counter.block.is_empty() {
        node.regions.log.append(counter.block.take(), counter.end);
    }
}

fn attach(counter: &mut Counter, node: &Node) {
    end_block(counter, node);
    let (reader, point) = node.replication.read_from_end();
    // A gap would invalidate every position. Writers wait instead: see `Node::wait_for_counter`.
    reader.exempt_from_lag_limit();
    counter.end = point.offset;
    counter.source = Some((reader, point.db.unwrap_or(0)));
    node.regions.set_counted(Some(point.offset));
}

/// Counts up to the end of the replication log. Returns `None` if counting has ended, or the
/// log was reset.
fn catch_up(counter: &mut Counter, node: &Node) -> Option<()> {
    let Some((mut reader, mut db)) = counter.source.take() else { return Some(()) };
    let end = node.replication.offset();
    while reader.position() < end || reader.is_lost() {
        for chunk in log_chunks::parse_next(node, &mut reader, &mut db)? {
            for (unit, slot) in chunk.units() {
                if !count(counter, node, &unit, slot) {
                    return None;
                }
            }
        }
        reader.release();
        node.regions.set_counted(Some(reader.position()));
    }
    end_block(counter, node);
    counter.source = Some((reader, db));
    Some(())
}

impl Node {
    /// A parser for commands that a master has already executed.
    pub fn log_parser(&self, offset: ReplOffset, db: u16) -> StreamParser {
        StreamParser::new(
            offset,
            db,
            StreamLimits { databases: self.keyspace.databases(), annotated: false },
        )
    }

    /// The data that a logged command changes.
    #[inline]
    pub fn scope_of(&self, is_cluster: bool, db: u16, argv: Args<'_>) -> Scope {
        let CommandLookup::Command(id) = self.commands.find_logged(argv) else {
            return Scope::Nothing;
        };
        let info = self.commands.info(id);
        if info.flags.contains(Flags::PUBSUB)
            || !(info.flags.contains(Flags::WRITE) || info.flags.contains(Flags::MAY_REPLICATE))
        {
            return Scope::Nothing;
        }
        if !is_cluster {
            return Scope::Slot(Slot::ZERO);
        }
        if let KeyShape::One(index) = info.shape
            && let Some(key) = argv.get(index.into())
        {
            return Scope::Slot(slot_of(key));
        }
        if info.flags.contains(Flags::WHOLE_DATABASES) {
            return Scope::Flush(argv[0].eq_ignore_ascii_case(b"flushdb").then_some(db));
        }
        let mut indexes = Vec::new();
        // Key extraction cannot fail for a command that was executed.
        let _ = self.commands.registry().key_indexes(id, argv, &mut indexes);
        let slots =
            Vec::from_iter(BTreeSet::from_iter(indexes.iter().map(|index| slot_of(&argv[*index]))));
        match slots[..] {
            [] => Scope::Nothing,
            [slot] => Scope::Slot(slot),
            _ => Scope::Slots(slots),
        }
    }

    /// Calls `read` with the positions at the end of the replication log.
    ///
    /// It counts the rest of the log first. Positions that lagged behind the data would make a
    /// follower request units twice, and a checkpoint omit writes.
    pub fn with_positions<R>(&self, read: impl FnOnce(&SlotPositions, LogEnd) -> R) -> R {
        let state = &self.regions;
        let empty = Counter::default();
        let mut counter = state.counter.lock();
        // Counting has ended or has missed part of the log, so no position can be trusted.
        if counter.take_if(|counter| catch_up(counter, self).is_none()).is_some() {
            state.log.discard();
        }
        if counter.is_none() {
            state.set_counted(None);
        }
        let counter = counter.as_ref().unwrap_or(&empty);
        state.set_positioned(counter.positions.slots());
        read(&counter.positions, LogEnd { block: state.log.end(), offset: counter.end })
    }

    /// Delays a writer while counting is far behind, because the log retains what is not counted.
    pub async fn wait_for_counter(&self) {
        let end = self.replication.offset();
        let mut deadline = None;
        while self.regions.is_far_ahead_of_counter(end)
            && Instant::now() < *deadline.get_or_insert_with(|| Instant::now() + COUNTER_WAIT_MAX)
        {
            tokio::time::sleep(COUNTER_WAIT_STEP).await;
        }
    }

    /// Counts the rest of the replication log.
    pub fn count_units(&self) -> LogEnd {
        self.with_positions(|_, end| end)
    }

    /// The value of [`crate::state::regions::POSITIONS_AUX`]. Call inside a barrier action.
    pub fn positions_aux(&self) -> Option<String> {
        let lineages = self.with_positions(|positions, _| positions.lineages(positions.slots()));
        self.regions.is_counting().then(|| Record::Set(lineages).to_text())
    }

    /// Adopts a snapshot's positions. `reset_log` resets the replication log to that snapshot.
    pub fn replace_positions(&self, aux: Option<&String>, reset_log: impl FnOnce()) {
        self.count_units();
        let mut counter = self.regions.counter.lock();
        reset_log();
        let next = aux.and_then(|text| Record::from_text(text.as_bytes())).map(|record| {
            let mut next = self.new_counter();
            next.positions.apply(record);
            next
        });
        if std::mem::replace(&mut *counter, next).is_some() && counter.is_none() {
            self.regions.log.discard();
        }
        drop(counter);
        self.count_units();
    }

    fn new_counter(&self) -> Counter {
        let mut counter = Counter::default();
        if self.regions.started.get().is_some() {
            attach(&mut counter, self);
        }
        self.regions.changed.send_replace(());
        counter
    }

    /// Adopts the positions of a snapshot that is loaded at startup. A later reload changes no data.
    pub fn load_positions(&self, aux: Option<&String>) {
        if self.regions.started.get().is_none() {
            self.replace_positions(aux, || ());
        }
    }

    /// Counts a unit of the AOF at startup. This also restores the end of the region log after a crash.
    pub fn count_loaded(&self, unit: &Unit<'_>) {
        if self.regions.started.get().is_some() {
            return;
        }
        let mut counter = self.regions.counter.lock();
        if counter.is_none() && unit.is_empty() && Record::from_unit(unit.bytes()).is_some() {
            *counter = Some(Counter::default());
        }
        counter.take_if(|counter| !count(counter, self, unit, None));
    }

    /// Continues from the loaded positions.
    pub fn start_counting(&self) {
        self.regions.started.get_or_init(|| {
            self.regions.counter.lock().iter_mut().for_each(|counter| attach(counter, self))
        });
        self.count_units();
    }

    /// Calls `append`, which adds this record to the replication log, and makes it take effect.
    pub fn on_record<R>(&self, record: &Record, append: impl FnOnce() -> R) -> R {
        if let Record::Era(..) = record {
            return append();
        }
        self.regions.counter.lock().get_or_insert_with(|| self.new_counter());
        let result = append();
        self.count_units();
        if *record == Record::Stop && !self.persistence.aof.is_off() {
            // Redis and older versions cannot load `SLOTWARD EMPTY`.
            self.persistence.aof.schedule_rewrite();
        }
        result
    }

    /// Appends a record to a master's log. Call inside the barrier.
    pub fn append_record(&self, record: &Record) {
        if self.replication.is_propagating() {
            self.on_record(record, || self.replication.append_record(&record.to_unit()));
        }
    }

    /// Starts a new era for those of the slots that have a position. Call inside the barrier.
    pub fn begin_era(&self, slots: &SlotRanges) {
        if slots.intersects(&self.regions.positioned.load()) {
            self.append_record(&Record::Era(slots.clone(), new_era()));
        }
    }

    /// Stops counting slots that the shard does not own, before their keys are deleted. That
    /// deletion is local: it is no write to the slots, and must take no position. Call inside the
    /// barrier.
    pub fn forget_positions(&self, slots: &SlotRanges) {
        if self.regions.active.used_metadata().is_some() && self.replication.is_propagating() {
            self.log_note(slotward_crdt::Note::Forget(slots.clone()));
        }
        if self.regions.departures.get().is_some() {
            // A new tenure ends the slots' subscriptions and copies, even if the slots return. A
            // late unit could otherwise take another's position.
            for slot in slots.slots() {
                self.regions.departures(slot).fetch_add(1, Ordering::SeqCst);
            }
            let narrowed = self.regions.freshness.load_full().map(|old| {
                let mut new = Freshness::clone(&old);
                new.slots.remove(slots);
                Arc::new(new)
            });
            self.regions.freshness.store(narrowed);
            self.regions.outdate_gate();
        }
        if slots.intersects(&self.regions.positioned.load()) {
            self.append_record(&Record::Clear(slots.clone()));
        }
    }

    /// The slot's tenure, if this master owns it.
    #[inline]
    pub fn tenure(&self, slot: Slot) -> Option<Tenure> {
        self.owns(slot).then(|| self.regions.tenure(slot))
    }

    /// Whether this master has the slot's data.
    #[inline]
    pub fn owns(&self, slot: Slot) -> bool {
        self.cluster.served_slots.contains(slot)
            || (self.cluster.slot_map.load().is_mine(slot) && !self.cluster.moves.hides(slot))
    }

    /// Drops all that relates the data to other regions, when the data are replaced. See
    /// [`Node::replace_positions`] for `restart_log`.
    pub fn reset_region_state(&self, restart_log: impl FnOnce()) {
        self.replace_metadata(None);
        self.replace_positions(None, restart_log);
    }

    /// The positions at which two regions have equal data in these slots.
    /// All slots of a non-clustered group share that of slot 0.
    pub fn comparable_positions(&self, slots: &SlotRanges) -> BTreeMap<Slot, Position> {
        if let Some(metadata) = self.regions.active.used_metadata() {
            // Active regions have the same data in a slot if they have the same vector.
            let position = |slot| {
                let clock = metadata.clock(slot).filter(Clock::is_confirmed)?;
                Some((slot, Position { era: Era(clock.vector.fingerprint()), count: 0 }))
            };
            return slots.slots().filter_map(position).collect();
        }
        let is_cluster = self.is_cluster();
        self.with_positions(|positions, _| {
            let position = |slot| {
                let lineage = positions.get(if is_cluster { slot } else { Slot::ZERO })?;
                Some((slot, lineage.position()))
            };
            slots.slots().filter_map(position).collect()
        })
    }
}
