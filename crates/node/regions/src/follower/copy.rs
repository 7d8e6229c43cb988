//! The follower's end of a copy. Slots with a position are replaced only once their whole copy is in
//! a local file. Others have nothing to lose, so they do without the file if the disk has no room.

use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use serde_bytes::ByteBuf;
use slotward_engine::apply::{Applier, ApplyError};
use slotward_engine::state::regions::segments;
use slotward_keyspace::DbIndex;
use slotward_regions::{CopyJob, Record, Region, Scope, encode_empty};
use slotward_resp::encode_command;
use slotward_runtime::clock;
use slotward_tasks::spawn_local;
use slotward_topology::SlotRanges;
use slotward_types::{ReplOffset, Slot};
use tokio::task::JoinHandle;

use super::Follower;
use super::apply::{Commands, OUT_OF_MEMORY, UNITS_PER_YIELD};
use crate::connection::Connection;
use crate::protocol::{CopyHeader, Request, SourceMaster};
use crate::spool::Spool;
use crate::{RETRY_DELAY, TICK, definitions, memory, pairing, status};

/// The time for which a copy that did not fit is not requested again, unless memory is freed.
const REFUSAL_TTL: Duration = Duration::from_secs(60);
/// The time after which applying a copy lets the thread's other tasks run. Emptying a slot is one
/// command, but can take this long by itself.
const SLICE: Duration = Duration::from_millis(2);

/// The connection of a copy that has arrived. The source keeps the writes since while it is open.
struct SourceHold(JoinHandle<()>);

impl SourceHold {
    fn new(mut connection: Connection) -> SourceHold {
        // Only keepalives arrive.
        SourceHold(spawn_local(async move { drop(connection.receive::<()>().await) }))
    }
}

impl Drop for SourceHold {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Where a copy's parts are read from.
enum Parts {
    File(Spool<ByteBuf>, SourceHold),
    Link(Box<Connection>),
}

impl Parts {
    async fn next(&mut self) -> anyhow::Result<Option<ByteBuf>> {
        match self {
            Parts::File(spool, _) => spool.read().await,
            Parts::Link(connection) => connection.receive_reply().await,
        }
    }

    fn into_hold(self) -> SourceHold {
        match self {
            Parts::File(_, hold) => hold,
            Parts::Link(connection) => SourceHold::new(*connection),
        }
    }
}

impl Follower {
    pub(super) async fn run_copy(self: Rc<Self>, job: CopyJob, source: SourceMaster) {
        let slots = || job.slots(|slot| self.node.tenure(slot));
        let uses_file = !self.lacks_disk.get() || self.has_positions(&slots());
        // The source would not wait long for a connection that is not read.
        let turn = if uses_file { None } else { Some(self.installing.lock().await) };
        let mut hold = None;
        match self.while_source_lasts(source.id, self.download(&slots(), &source, uses_file)).await
        {
            Ok(None) => self.stop(&slots(), OUT_OF_MEMORY),
            Ok(Some((header, mut parts))) => {
                let _turn = match turn {
                    Some(turn) => turn,
                    None => self.installing.lock().await,
                };
                let installed = self.install(&job, header, &mut parts).await;
                self.node.regions.is_loading_copy.store(false, Ordering::SeqCst);
                match installed {
                    Ok(()) => hold = Some(parts.into_hold()),
                    Err(error) => self.stop(&slots(), &format!("{error:#}")),
                }
            }
            Err(error) if self.is_current() => {
                status::report(
                    &self.node.regions.stats.link_error,
                    format!("a copy from the primary region failed: {error:#}"),
                );
                tokio::time::sleep(RETRY_DELAY).await;
            }
            Err(_) => {}
        }
        self.receiver.borrow_mut().on_copy_ended(&job);
        if let Some(hold) = hold {
            spawn_local(self.clone().hold_until_caught_up(job, hold));
        }
    }

    async fn hold_until_caught_up(self: Rc<Self>, job: CopyJob, hold: SourceHold) {
        let ended_at = clock::boot_now();
        while self.is_current()
            && !hold.0.is_finished()
            && self.receiver.borrow().is_catching_up(&job, ended_at)
        {
            tokio::time::sleep(TICK).await;
        }
    }

    fn has_positions(&self, slots: &SlotRanges) -> bool {
        slots.intersects(&self.node.regions.positioned.load())
    }

    /// Whether the files of all concurrent copies of this size would leave half of the free space.
    fn has_disk_room(&self, bytes: u64) -> bool {
        let settings = self.node.live.load().settings.clone();
        let copies = if self.node.is_cluster() { settings.region_connections } else { 1 };
        bytes.saturating_mul(copies) <= segments::free_bytes(&settings) / 2
    }

    /// Whether data of this size is expected to fit in place of the slots' data.
    async fn has_room(&self, slots: &SlotRanges, bytes: u64) -> bool {
        let maxmemory = self.memory_max();
        let fits = |added: u64| {
            let added = self.node.memory_needed_for(added);
            added == 0 || self.node.measure_memory().saturating_add(added) <= maxmemory
        };
        maxmemory == 0
            || fits(bytes)
            || fits(bytes.saturating_sub(memory::of_slots(&self.node, slots).await))
    }

    /// Returns `None` if the copy does not fit in memory.
    async fn download(
        &self,
        slots: &SlotRanges,
        source: &SourceMaster,
        uses_file: bool,
    ) -> anyhow::Result<Option<(CopyHeader, Parts)>> {
        if let Some((bytes, at)) = self.refused_copy.get()
            && at.elapsed() < REFUSAL_TTL
            && !self.has_room(slots, bytes).await
        {
            return Ok(None);
        }
        let on_disk_error = |_: &anyhow::Error| self.lacks_disk.set(true);
        let spool =
            uses_file.then(|| Spool::new(&self.node)).transpose().inspect_err(on_disk_error)?;
        let mut connection = self.connect(source).await?;
        connection.send(&Request::Copy(self.region.clone(), slots.clone())).await?;
        let header: CopyHeader = connection.receive_reply().await?;
        if !self.has_room(slots, header.bytes).await {
            self.refused_copy.set(Some((header.bytes, Instant::now())));
            return Ok(None);
        }
        let Some(mut spool) = spool else {
            return Ok(Some((header, Parts::Link(Box::new(connection)))));
        };
        // Slots with a position have no other way, and the file may be far smaller than the data.
        if !self.has_positions(slots) && !self.has_disk_room(header.bytes) {
            self.lacks_disk.set(true);
            bail!("the disk has no room for it, so it will be loaded as it arrives");
        }
        while let Some(part) = connection.receive_reply().await? {
            spool.write(part).await.inspect_err(on_disk_error)?;
        }
        spool.rewind()?;
        Ok(Some((header, Parts::File(spool, SourceHold::new(connection)))))
    }

    async fn install(
        &self,
        job: &CopyJob,
        header: CopyHeader,
        parts: &mut Parts,
    ) -> anyhow::Result<()> {
        let node = &self.node;
        let slots = node.with_positions(|positions, _| {
            self.receiver.borrow().replaceable(job, &header.lineages, positions)
        });
        let covers = |slot| slots.contains(slot) && job.covers(slot, node.tenure(slot));
        if slots.is_empty() {
            return Ok(());
        }
        ensure!(self.has_room(&slots, header.bytes).await, OUT_OF_MEMORY);
        if self.has_positions(&slots) {
            self.announce_load(&slots).await?;
        }
        // The positions are cleared before the data changes, and set only after all of it is
        // logged. A crash or failover in between thus leaves slots without a position, which are
        // copied again and keep the region from switching.
        let clear = || {
            node.regions.is_loading_copy.store(true, Ordering::SeqCst);
            Record::Clear(slots.slots().filter(|slot| covers(*slot)).collect())
        };
        self.log_record(clear).await?;
        let mut deletions = Vec::new();
        if node.is_cluster() {
            // Replicas may have keys that a failed transaction deleted here.
            slots.slots().for_each(|slot| encode_empty(&mut deletions, slot, None));
        } else {
            deletions = definitions::drop_commands(node);
            encode_command(&mut deletions, [&b"FLUSHALL"[..], b"ASYNC"]);
        }
        self.apply_part(&deletions, covers).await?;
        while let Some(part) = parts.next().await? {
            self.apply_part(&part, covers).await?;
        }
        self.log_record(|| {
            Record::Set(
                header.lineages.clone().into_iter().filter(|(slot, _)| covers(*slot)).collect(),
            )
        })
        .await?;
        // Until then, a failover could leave the next master with half of the copy.
        self.master.wait_replicated(node.replication.offset()).await?;
        *node.regions.stats.link_error.lock() = None;
        tracing::info!("Copied {} slots from the primary region", slots.count());
        node.regions.stats.slots_copied.fetch_add(slots.count() as u64, Ordering::Relaxed);
        Ok(())
    }

    /// Orders this load against a forced switch, which has checked that these slots are complete.
    ///
    /// The switch reads the version of the regions, asks the masters, and commits only on that
    /// version. If this entry came before the read, the switch sees the load. If it comes before the
    /// commit, the switch asks again. Otherwise the term has changed, and the load does not start.
    async fn announce_load(&self, slots: &SlotRanges) -> anyhow::Result<()> {
        let in_this_term = |own: &Region| (own.term == self.region.term).then(|| own.clone());
        loop {
            let is_held = self.is_held(slots);
            self.node.regions.is_loading_copy.store(!is_held, Ordering::SeqCst);
            if !is_held && pairing::transition(&self.node, in_this_term).await.unwrap_or(false) {
                return Ok(());
            }
            self.node.regions.is_loading_copy.store(false, Ordering::SeqCst);
            tokio::time::sleep(if is_held { TICK } else { RETRY_DELAY }).await;
            self.wait_writable().await?;
        }
    }

    /// Whether a forced switch has asked for no load to start. That only spares it a second attempt.
    fn is_held(&self, slots: &SlotRanges) -> bool {
        let hold = *self.node.regions.copy_hold.lock();
        hold.is_some_and(|(term, until)| term == self.region.term && Instant::now() < until)
            && self.has_positions(slots)
    }

    /// Logs a record in a barrier action, which excludes the handoff of a slot move.
    async fn log_record(&self, record: impl Fn() -> Record) -> anyhow::Result<()> {
        let try_append = || {
            let record = self.is_writable().then(&record);
            record.inspect(|record| self.node.append_record(record)).is_some()
        };
        while !self.node.barrier.run(try_append).await {
            tokio::time::sleep(TICK).await;
            self.wait_writable().await?;
        }
        Ok(())
    }

    async fn apply_part(&self, part: &[u8], covers: impl Fn(Slot) -> bool) -> anyhow::Result<()> {
        let node = &self.node;
        let is_cluster = self.node.is_cluster();
        if let Some(error) = node.persistence.aof.write_error() {
            bail!(error);
        }
        let mut applier = Applier::new(&self.worker);
        let mut parser = node.log_parser(ReplOffset(0), 0);
        parser.feed(part);
        let mut slice_start = Instant::now();
        while let units = parser.next_units(UNITS_PER_YIELD)?
            && !units.is_empty()
        {
            for (db, argv) in units.iter().flat_map(|unit| unit.commands()) {
                let command = Commands::from_iter([(DbIndex(db), argv)]);
                ApplyError::check(node, &command)?;
                let Scope::Slot(slot) = node.scope_of(is_cluster, db, argv) else {
                    bail!("a copy has a command that is not a write to one slot")
                };
                let log = |has_succeeded| {
                    if has_succeeded {
                        self.append(&command)
                    }
                };
                while !applier.apply_if(&command, || self.is_writable() && covers(slot), log).await
                    && covers(slot)
                {
                    self.wait_writable().await?;
                }
                applier.outcome()?;
                if slice_start.elapsed() >= SLICE {
                    self.wait_for_log_readers().await;
                    slice_start = Instant::now();
                }
            }
        }
        self.wait_for_log_readers().await;
        Ok(())
    }
}
