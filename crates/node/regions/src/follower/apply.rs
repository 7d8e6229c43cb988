//! Executes the primary's units as this master's own writes, so that they reach its replicas and
//! files.

use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::ensure;
use slotward_commands::{CommandLookup, Flags};
use slotward_engine::Node;
use slotward_engine::apply::{Applier, ApplyError, BatchApplier, slot_of_unit};
use slotward_engine::output::replica_lag;
use slotward_keyspace::DbIndex;
use slotward_regions::{Block, Entry, LinkId, Record, Scope};
use slotward_replication::{StreamParser, Unit};
use slotward_resp::{Args, encode_command};
use slotward_runtime::clock;
use slotward_types::ReplOffset;
use smallvec::SmallVec;

use super::Follower;

pub(super) const OUT_OF_MEMORY: &str =
    "the primary's data does not fit: raise maxmemory, because a follower cannot evict";
/// The number of units between yields to the thread's other tasks.
pub(super) const UNITS_PER_YIELD: usize = 256;
/// A block of this size means that the primary writes fast, or that this node is catching up.
const BEHIND_BYTES: usize = 128 << 10;
const PAUSE_POLL_INTERVAL: Duration = Duration::from_millis(5);

pub(super) type Commands<'c> = SmallVec<(DbIndex, Args<'c>), 4>;

/// Parses the commands of entries.
pub(super) struct EntryParser {
    parser: StreamParser,
    /// The selected database, if known.
    db: Option<u16>,
}

impl EntryParser {
    pub(super) fn new(node: &Node) -> EntryParser {
        EntryParser { parser: node.log_parser(ReplOffset(0), 0), db: Some(0) }
    }

    /// Parses the entries of one transaction. The parser is unusable after an error.
    pub(super) fn parse(
        &mut self,
        entries: &[Entry<'_>],
    ) -> anyhow::Result<slotward_replication::Units<'_>> {
        let mut count = entries.len();
        for entry in entries {
            if self.db.take() != Some(entry.db) {
                let mut select = Vec::new();
                encode_command(&mut select, [b"SELECT", entry.db.to_string().as_bytes()]);
                self.parser.feed(&select);
                count += 1;
            }
            self.parser.feed(entry.commands);
        }
        let units = self.parser.next_units(usize::MAX)?;
        ensure!(
            units.len() == count,
            "a write of the primary is malformed, or uses a database that this node lacks"
        );
        self.db = units.iter().last().map(|unit| unit.db);
        Ok(units)
    }
}

impl Follower {
    /// Whether the log may grow. Stable inside the barrier, except for the lease.
    pub(super) fn is_writable(&self) -> bool {
        // A slot that arrived after a switch must not be changed in the previous term.
        let has_applied_role = self.node.regions.version.load(Ordering::Acquire)
            >= self.node.cluster.slot_map.load().topology().regions.version;
        has_applied_role
            && !self.node.pause.blocks(true)
            && self.master.may_append()
            && self.is_current()
            && !self.node.persistence.loading.is_active()
    }

    /// Waits out `CLIENT PAUSE` and a lapsed lease.
    pub(super) async fn wait_writable(&self) -> anyhow::Result<()> {
        while !self.is_writable() {
            ensure!(self.is_current(), "the node's role has changed");
            self.node.replication.wake();
            tokio::time::sleep(PAUSE_POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Lets replicas and the thread's other tasks run.
    pub(super) async fn yield_now(&self) {
        self.node.replication.wake();
        tokio::task::yield_now().await;
    }

    /// Yields, and waits for whatever reads the log and has fallen behind. Call with no lock held.
    pub(super) async fn wait_for_log_readers(&self) {
        self.yield_now().await;
        self.node.wait_for_counter().await;
        replica_lag::wait_for_followers(&self.node).await;
    }

    pub(super) fn append(&self, commands: &[(DbIndex, Args<'_>)]) {
        self.node.replication.append_timestamp(clock::unix_now());
        self.node.replication.append(slot_of_unit(&self.node, commands), commands);
    }

    /// Applies the accepted units of a block. A unit that cannot be applied stops its slots.
    pub(super) async fn apply_block(&self, link: LinkId, block: &Block) -> anyhow::Result<()> {
        let mut applier = Applier::new(&self.worker);
        let mut parser = EntryParser::new(&self.node);
        let entries = Vec::from_iter(block.entries());
        // The AOF would otherwise retain the replication log without limit.
        if let Some(error) = self.node.persistence.aof.write_error() {
            self.stop(&entries.iter().map(|entry| entry.slot).collect(), error);
        }
        let mut batches = BatchApplier::new(&self.worker);
        batches.is_behind = block.len() >= BEHIND_BYTES;
        let mut rest = &entries[..];
        let mut since_yield = 0;
        while let Some(unit) = rest.chunk_by(|_, next| next.is_joined).next() {
            let mut count = self.apply_batch(&mut batches, &mut parser, link, rest).await;
            if count == 0 {
                self.apply_alone(&mut applier, &mut parser, link, unit).await?;
                count = unit.len();
            }
            rest = &rest[count..];
            since_yield += count;
            if since_yield >= UNITS_PER_YIELD {
                since_yield = 0;
                self.yield_now().await;
            }
        }
        self.wait_for_log_readers().await;
        Ok(())
    }

    /// Applies the accepted entries of one unit, once the log may grow.
    async fn apply_alone(
        &self,
        applier: &mut Applier<'_>,
        parser: &mut EntryParser,
        link: LinkId,
        unit: &[Entry<'_>],
    ) -> anyhow::Result<()> {
        loop {
            let mut accepted = SmallVec::<Entry<'_>, 1>::new();
            for entry in unit {
                if self.receiver.borrow().accepts(link, entry, self.node.tenure(entry.slot))? {
                    accepted.push(*entry);
                }
            }
            if accepted.is_empty() {
                return Ok(());
            }
            match self.apply_unit(applier, parser, link, &accepted).await {
                Ok(true) => return Ok(()),
                Ok(false) => self.wait_writable().await?,
                Err(error) => {
                    *parser = EntryParser::new(&self.node);
                    self.stop(
                        &accepted.iter().map(|entry| entry.slot).collect(),
                        &error.to_string(),
                    );
                }
            }
        }
    }

    /// Whether this node would count the unit exactly as the primary did.
    ///
    /// Positions are derived from this node's own log, so any other unit would make them disagree
    /// with the primary's.
    pub(super) fn writes_only_its_slot(&self, unit: &Unit<'_>, entry: &Entry<'_>) -> bool {
        let is_cluster = self.node.is_cluster();
        unit.commands()
            .all(|(db, argv)| self.node.scope_of(is_cluster, db, argv) == Scope::Slot(entry.slot))
    }

    /// Returns `false`, with nothing applied, if a condition changed while waiting for the locks.
    async fn apply_unit(
        &self,
        applier: &mut Applier<'_>,
        parser: &mut EntryParser,
        link: LinkId,
        entries: &[Entry<'_>],
    ) -> anyhow::Result<bool> {
        let node = &self.node;
        let units = parser.parse(entries)?;
        let commands: Commands<'_> = units
            .iter()
            .flat_map(|unit| unit.commands())
            .map(|(db, argv)| (DbIndex(db), argv))
            .collect();
        ApplyError::check(node, &commands)?;
        for (unit, entry) in units.iter().filter(|unit| !unit.is_empty()).zip(entries) {
            ensure!(
                self.writes_only_its_slot(&unit, entry),
                "the primary sent a command that is not a write to its slot"
            );
        }
        ensure!(!self.lacks_memory(&commands), OUT_OF_MEMORY);
        // Checked again under the slot locks: the role may have changed, or a slot may have moved,
        // while this task waited for them. A move ends the slot's subscription.
        let admit = || {
            self.is_writable()
                && entries.iter().all(|entry| {
                    self.receiver.borrow().accepts(link, entry, node.tenure(entry.slot)) == Ok(true)
                })
        };
        let log = |has_succeeded| {
            if has_succeeded {
                // A new era must be in the log before its first unit, so that the follower can
                // resume from its position.
                for entry in entries {
                    let record = self.receiver.borrow_mut().on_applied(entry);
                    if let Some(record) = record {
                        node.append_record(&record);
                    }
                }
                self.append(&commands);
            } else if commands.len() > 1 {
                // Half a transaction matches no position, so the slots must be copied.
                node.append_record(&Record::Clear(
                    entries.iter().map(|entry| entry.slot).collect(),
                ));
            }
        };
        let is_applied = applier.apply_if(&commands, admit, log).await;
        applier.outcome()?;
        Ok(is_applied)
    }

    fn lacks_memory(&self, commands: &[(DbIndex, Args<'_>)]) -> bool {
        let node = &self.node;
        let maxmemory = self.memory_max();
        let allocates = |(_, argv): &(DbIndex, Args<'_>)| matches!(node.commands.find_logged(*argv), CommandLookup::Command(id) if node.commands.info(id).flags.contains(Flags::DENYOOM));
        maxmemory > 0
            && node.memory_counted() > maxmemory
            // The applier waits for that memory.
            && !node.frees_memory_by_itself()
            && commands.iter().any(allocates)
            && node.measure_memory() > maxmemory
    }
}
