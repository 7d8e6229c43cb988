//! Parks a client's command until its values are read, or until memory has room for its write.
//!
//! The command holds no lock meanwhile, and then starts again from its admission.

use std::pin::pin;
use std::sync::atomic::Ordering;
use std::time::Duration;

use slotward_commands::{CmdError, CommandLookup};
use slotward_keyspace::{DbIndex, Locked, loaded_bytes};
use slotward_tier::{Location, Prefetch};

use super::lookup::{self, Lookup};
use crate::commands::call::{CommandResult, NodeCall};
use crate::connection::CloseReason;
use crate::connection::batch::Batch;
use crate::memory::backpressure::is_above_target;
use crate::memory::eviction::RETRY_DELAY;
use crate::node::Node;
use crate::pipeline::context::Attempt;
use crate::state::tier::{
    CHECK_INTERVAL, DISK_HUNG, LoadClass, LoadKind, Permit, Tier, TierStatus, total_loaded_bytes,
};

/// Other clients and compaction may keep moving a command's values. After this many waits, it reads
/// the rest itself, so that it cannot starve.
pub(crate) const ROUNDS_MAX: u8 = 8;
/// How long a command keeps its records and its permit while it waits for something else.
const HOLD_TIME_MAX: Duration = Duration::from_millis(250);

/// A connection's loads, which last for one group of pipelined commands.
#[derive(Default)]
pub struct Loads {
    /// The records that the current command must wait for.
    pub(crate) wanted: Vec<Location>,
    /// Whether it may bring their values into memory.
    pub(super) needs_memory: bool,
    /// Whether it has just found free memory. Its own request does not count while it is parked, so
    /// a second check could send it back at once, over and over.
    pub(super) has_memory: bool,
    /// How often it has waited for records.
    pub(super) rounds: u8,
    pub(crate) held: Held,
}

impl Loads {
    /// Returns whether the command that needs these records may run. If not, they become `wanted`.
    pub(super) fn claim(&mut self, locations: Vec<Location>) -> bool {
        match lookup::hold(&locations) {
            Some(reads) => self.held.reads.extend(reads),
            None if self.rounds == ROUNDS_MAX => {}
            None => {
                self.wanted = locations;
                return false;
            }
        }
        self.rounds = 0;
        true
    }
}

/// Keeps records in memory until their commands have run.
#[derive(Default)]
pub(crate) struct Held {
    reads: Vec<Prefetch>,
    permit: Option<Permit>,
}

impl Held {
    /// Awaits `wait`. If that takes long, as behind a script or a pause, gives way to other commands.
    pub(crate) async fn during<T>(&mut self, wait: impl Future<Output = T>) -> T {
        let mut wait = pin!(wait);
        if let Ok(output) = tokio::time::timeout(HOLD_TIME_MAX, &mut wait).await {
            return output;
        }
        *self = Held::default();
        wait.await
    }
}

/// Whether offloading has fallen behind, but will catch up.
#[inline]
pub(super) fn must_wait_for_memory(node: &Node, maxmemory: u64) -> bool {
    // A writer that offloads its own value needs room in the write buffers.
    let lacks_buffers = |tier: &Tier| {
        tier.needs_writers.load(Ordering::Relaxed)
            && tier.store.is_busy()
            && tier.status() == TierStatus::Working
    };
    let is_above_limit = maxmemory > 0
        && node.memory_counted() > maxmemory
        && node.is_above_limit_with_tier(TierStatus::Working)
        && is_above_target(node, maxmemory);
    is_above_limit || node.tier().is_some_and(lacks_buffers)
}

impl Batch<'_> {
    /// Serves `Wait::FreeMemory`.
    pub(crate) async fn wait_for_memory(&mut self) -> Result<(), CloseReason> {
        self.flush().await?;
        until_memory_is_free(self).await;
        self.unit.loads.get_or_insert_default().has_memory = true;
        self.refresh_admission()
    }

    /// Serves `Wait::Load` for the command at `index`. It is done only if it was rejected.
    pub(crate) async fn wait_for_values(
        &mut self,
        buffer: &[u8],
        index: usize,
    ) -> Result<Attempt, CloseReason> {
        let node = &self.worker.node;
        let tier = node.tier().expect("only a tier makes commands wait");
        let mut loads = self.unit.loads.take().expect("the command has asked for values");
        let has_replies =
            !self.scratch.reply.is_empty() || self.conn.output.pending_replies.is_some();
        if loads.rounds == 0 {
            tier.load_waits.fetch_add(1, Ordering::Relaxed);
        }
        // Those are of earlier commands, or the client may be slow to take its replies.
        if loads.rounds == 0 || !self.scratch.reply.is_empty() {
            loads.held = Held::default();
        }
        if has_replies {
            loads.held.during(self.flush()).await?;
        }
        add_pipelined(self, buffer, index, &mut loads);
        let is_loaded = {
            let mut load = pin!(load(self, tier, &mut loads));
            loop {
                if tokio::time::timeout(CHECK_INTERVAL, &mut load).await.is_ok() {
                    break true;
                }
                if tier.is_read_hung.load(Ordering::Relaxed)
                    || self.conn.caller.client.is_killed()
                    || self.admission.is_outdated(node)
                {
                    break false;
                }
            }
        };
        self.refresh_admission()?;
        if is_loaded {
            self.unit.loads = Some(loads);
        } else if tier.is_read_hung.load(Ordering::Relaxed)
            && let CommandLookup::Command(id) = self.scratch.group[index].lookup()
        {
            self.context().reject_or_abort(id, DISK_HUNG);
            return Ok(Attempt::Done);
        }
        Ok(Attempt::Retry)
    }
}

/// This ends without the disk's help, because a tier that makes no progress counts as stalled.
async fn until_memory_is_free(batch: &Batch<'_>) {
    let node = &batch.worker.node;
    let tier = node.tier().expect("only a tier makes commands wait");
    tier.memory_waits.fetch_add(1, Ordering::Relaxed);
    while must_wait_for_memory(node, node.live.load().maxmemory)
        && !batch.conn.caller.client.is_killed()
    {
        tier.wakeup.notify();
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Reads the wanted records. The permit comes before the check for free memory, and lasts until the command
/// has run, so only a few commands can count on the same free memory.
async fn load(batch: &Batch<'_>, tier: &Tier, loads: &mut Loads) {
    let locations = std::mem::take(&mut loads.wanted);
    let kind = if loads.needs_memory { LoadKind::Writer } else { LoadKind::Reader };
    let class = LoadClass::of(kind, &locations);
    if loads.held.permit.as_ref().is_none_or(|permit| permit.class != class) {
        loads.held = Held::default();
        loads.held.permit = Some(tier.permits.enter(class).await);
    }
    if loads.needs_memory
        && must_wait_for_memory(&batch.worker.node, batch.admission.live.maxmemory)
    {
        until_memory_is_free(batch).await;
    }
    loads.held.reads = tier.read(&locations).await;
    loads.has_memory = loads.needs_memory;
    loads.rounds += 1;
}

/// Adds the records of the commands after `index`, so that a pipeline waits for the disk once.
fn add_pipelined(batch: &Batch<'_>, buffer: &[u8], index: usize, loads: &mut Loads) {
    let later = &batch.scratch.group[index + 1..];
    let mut bytes = total_loaded_bytes(&loads.wanted);
    let bytes_max = LoadClass::bytes_max(bytes);
    if later.is_empty() || bytes >= bytes_max {
        return;
    }
    let node = &batch.worker.node;
    let _barrier_guard = batch.worker.participant.enter();
    let mut no_slots = Locked::new();
    let mut lookup = Lookup::new(node, &batch.admission.live, &mut no_slots, batch.conn.caller.db);
    for prepared in later {
        let argv = prepared.argv(buffer, &batch.scratch.spans);
        if let CommandLookup::Command(id) = prepared.lookup()
            && node.commands.info(id).arity.accepts(argv.len())
            && bytes + lookup.bytes < bytes_max
        {
            lookup.add_declared_keys(id, argv);
        }
    }
    loads.needs_memory |= lookup.needs_memory;
    loads.wanted.extend(lookup.finish().into_iter().take_while(|location| {
        bytes += loaded_bytes(location);
        bytes <= bytes_max
    }));
}

impl NodeCall<'_> {
    /// Reads the values of keys that a node command has found, in place of those it has read before.
    /// Does nothing inside a transaction or script, where the command cannot wait.
    pub async fn prefetch_keys(&mut self, db: DbIndex, keys: impl Iterator<Item = &[u8]>) {
        let Some(tier) = self.node.tier().filter(|_| self.locked.is_none()) else { return };
        let mut locations = Vec::new();
        for key in keys {
            locations.extend(Box::pin(lookup::locate(self.worker, db, key)).await);
        }
        let loads = self.unit.loads.get_or_insert_default();
        match lookup::hold(&locations) {
            Some(reads) => loads.held.reads.extend(reads),
            None => {
                loads.held = Held::default();
                loads.held.reads = Box::pin(tier.prefetch(&locations)).await;
            }
        }
    }

    /// Like [`NodeCall::prefetch_keys`], in the connection's database.
    ///
    /// # Errors
    /// If the disk hangs.
    pub async fn try_prefetch_keys(&mut self, keys: impl Iterator<Item = &[u8]>) -> CommandResult {
        let Some(tier) = self.node.tier().filter(|_| self.locked.is_none()) else { return Ok(()) };
        let prefetch = self.prefetch_keys(self.caller.db, keys);
        tier.unless_hung(prefetch, || true).await.ok_or(CmdError::text(DISK_HUNG))
    }

    /// Runs `read`, which blocks on the disk, on another thread unless the caller is a transaction.
    /// Returns `None` if the node is stopping.
    ///
    /// # Errors
    /// If the disk hangs.
    pub async fn read_from_disk<T: Send + 'static>(
        &self,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> Result<Option<T>, CmdError> {
        let Some(tier) = self.node.tier().filter(|_| self.locked.is_none()) else {
            return Ok(Some(read()));
        };
        let outcome = tier.unless_hung(slotward_tasks::spawn_blocking(read), || true).await;
        outcome.map(Result::ok).ok_or(CmdError::text(DISK_HUNG))
    }
}
