//! Applies the primary's units in batches, as a replica does.
//!
//! A position counts a slot's units, so the log must receive them in order, whatever order the
//! threads applied them in. They are therefore logged after the batch, when their slots are no
//! longer locked. That is safe because no barrier action and no slot move runs in between.

use slotward_commands::{CommandLookup, Flags, Group};
use slotward_engine::apply::{BatchApplier, Failure, UnitBatch};
use slotward_regions::{Entry, LinkId, Record};
use slotward_resp::Args;
use slotward_runtime::clock;
use slotward_topology::SlotRanges;
use slotward_types::Slot;

use super::Follower;
use super::apply::{Commands, EntryParser};

/// Fewer entries are applied one by one.
const ENTRIES_MIN: usize = 64;

/// A unit in a batch.
struct Queued {
    slot: Slot,
    /// The start of an era, which must precede the unit in the log.
    record: Option<Record>,
}

impl Follower {
    /// Applies or skips some leading entries, and returns their number.
    pub(super) async fn apply_batch(
        &self,
        batches: &mut BatchApplier,
        parser: &mut EntryParser,
        link: LinkId,
        entries: &[Entry<'_>],
    ) -> usize {
        if entries.len() < ENTRIES_MIN {
            return 0;
        }
        let _long_guard = self.worker.long_guard();
        if !self.may_apply_batch() {
            return 0;
        }
        self.update_ownership();
        let mut queued = Vec::new();
        let mut count = 0;
        while let [entry, rest @ ..] = &entries[count..]
            && rest.first().is_none_or(|next| !next.is_joined)
            && !batches.is_full()
            && self.try_queue(batches, parser, link, entry, &mut queued)
        {
            count += 1;
        }
        // The receiver is now ahead of the log, so no slot may subscribe afresh.
        self.running_batches.update(|running| running + 1);
        let mut log = |batch: &UnitBatch, failures: &[Failure]| self.log(batch, &queued, failures);
        // `log` has handled any failure.
        let _handled = batches.finish(&mut log).await;
        self.running_batches.update(|running| running - 1);
        count
    }

    /// Whether units may be logged after their slots are unlocked. A move starts in a barrier
    /// action, so this holds for as long as the caller's guard.
    fn may_apply_batch(&self) -> bool {
        let node = &self.node;
        let memory_max = self.memory_max();
        self.is_writable()
            && !node.replication.has_frame_readers()
            && !node.cluster.moves.is_handing_off()
            && node.cluster.open_slots.is_empty()
            && (memory_max == 0 || node.memory_counted() <= memory_max)
    }

    /// Queues or skips an entry. Returns `false` if it must be applied alone, which also reports
    /// whatever is wrong with it.
    fn try_queue(
        &self,
        batches: &mut BatchApplier,
        parser: &mut EntryParser,
        link: LinkId,
        entry: &Entry<'_>,
        queued: &mut Vec<Queued>,
    ) -> bool {
        match self.receiver.borrow().accepts(link, entry, self.node.tenure(entry.slot)) {
            Ok(true) => {}
            outcome => return outcome.is_ok(),
        }
        let Ok(units) = parser.parse(std::slice::from_ref(entry)) else {
            *parser = EntryParser::new(&self.node);
            return false;
        };
        // A `SELECT` may precede the entry's own unit.
        let unit = units.get(units.len() - 1);
        let is_queued = !unit.is_empty()
            && self.writes_only_its_slot(&unit, entry)
            && !(unit.commands().any(|(_, argv)| self.may_allocate_much(argv))
                && self.memory_max() > 0)
            && batches.try_queue(&unit);
        if is_queued {
            let record = self.receiver.borrow_mut().on_applied(entry);
            queued.push(Queued { slot: entry.slot, record });
        }
        is_queued
    }

    /// Whether a command may allocate far more than its own size, as `SETRANGE` and `BF.RESERVE` do.
    /// Memory is checked only between batches.
    fn may_allocate_much(&self, argv: Args<'_>) -> bool {
        let CommandLookup::Command(id) = self.node.commands.find_logged(argv) else { return true };
        let commands = &self.node.commands;
        let info = commands.info(id);
        let group = commands.registry().command(id).group;
        let is_basic = matches!(
            group,
            Group::String
                | Group::List
                | Group::Set
                | Group::SortedSet
                | Group::Hash
                | Group::Stream
        );
        info.flags.contains(Flags::DENYOOM) && !(is_basic && info.fast_argc_max > 0)
    }

    /// Appends a batch to the log. A slot with a failed unit stops.
    fn log(&self, batch: &UnitBatch, queued: &[Queued], failures: &[Failure]) {
        let node = &self.node;
        let failed_slots: SlotRanges =
            failures.iter().map(|failure| queued[failure.unit].slot).collect();
        if let Some(Failure { error, .. }) = failures.first() {
            // Later units have run too. The data match no position, so the slots must be copied.
            node.append_record(&Record::Clear(failed_slots.clone()));
            self.stop(&failed_slots, &error.to_string());
        }
        node.replication.append_timestamp(clock::unix_now());
        for (unit, Queued { record, .. }) in queued.iter().enumerate() {
            // It would fail on this node's replicas too.
            if failures.binary_search_by_key(&unit, |failure| failure.unit).is_ok() {
                continue;
            }
            record.iter().for_each(|record| node.append_record(record));
            let commands: Commands<'_> =
                batch.commands(unit).map(|command| (command.db, command.argv)).collect();
            let slot = if let [slot] = batch.slots(unit) { Some(*slot) } else { None };
            node.replication.append(slot, &commands);
        }
    }
}
