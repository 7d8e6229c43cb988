//! Parks a client's command until its values are read, or until memory has room for its write.
//!
//! The command holds no lock meanwhile, and then starts again from its admission.

use std::pin::pin;
use std::sync::atomic::Ordering;
use std::time::Duration;

use slotward_commands::{CommandId, CommandLookup, Flags, KeyShape};
use slotward_keyspace::{DbIndex, Locked};
use slotward_resp::Args;
use slotward_tier::{Location, Prefetch};

use super::lookup::{self, Lookup};
use crate::execution::admission::OUT_OF_MEMORY;
use crate::execution::backpressure::is_above_target;
use crate::execution::batch::Batch;
use crate::execution::call::{CommandInfo, Exec, NodeCall};
use crate::execution::conn::CloseReason;
use crate::execution::data_command::DataCall;
use crate::execution::eviction::{self, RETRY_DELAY};
use crate::execution::execute::{ExecutionContext, Flow, Wait};
use crate::node::Node;
use crate::platform::stream::Stream;
use crate::services::tier::{Tier, TierStatus};

/// Other clients and compaction may keep moving a command's values. After this many waits, it reads
/// the rest itself, so that it cannot starve.
const ROUNDS_MAX: u8 = 8;
/// How often a command that waits for a read checks whether it still should.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
const DISK_HUNG: &str = "MISCONF The value is offloaded, and the disk of tier-dir does not respond. See the server log.";

/// A connection's loads, which last for one group of pipelined commands.
#[derive(Default)]
pub(crate) struct Loads {
    /// The records that the current command must wait for.
    wanted: Vec<Location>,
    /// Whether it will bring their values into memory.
    is_write: bool,
    /// How often it has waited.
    rounds: u8,
    /// Keeps records in memory until their commands have run.
    held: Vec<Prefetch>,
}

/// Whether offloading has fallen behind, but will catch up.
#[inline]
fn must_wait_for_room(node: &Node, maxmemory: u64) -> bool {
    maxmemory > 0
        && node.memory_counted() > maxmemory
        && node.is_above_limit_with_tier(TierStatus::Working)
        && is_above_target(node, maxmemory)
}

impl ExecutionContext<'_> {
    /// The checks before any command of a node with a tier. Returns `None` if it may go on.
    pub(crate) fn check_tier(
        &mut self,
        id: CommandId,
        info: &CommandInfo,
        argv: Args<'_>,
    ) -> Option<Flow> {
        // The command has found its values missing after it had waited for its slots.
        if self.conn.loads.as_ref().is_some_and(|loads| !loads.wanted.is_empty()) {
            return Some(Flow::Wait(Wait::Load));
        }
        let transaction = self.conn.transaction.as_deref();
        let queue = || transaction.into_iter().flat_map(|transaction| transaction.commands());
        let allocates = |info: &CommandInfo| match info.exec {
            Exec::Script(invocation) => !invocation.read_only,
            _ => info.flags.contains(Flags::DENYOOM),
        };
        let commands = &self.node.commands;
        let runs_queue = info.flags.contains(Flags::RUNS_QUEUE);
        let is_write = allocates(info) || queue().any(|(id, _)| allocates(commands.info(id)));
        if is_write && must_wait_for_room(self.node, self.admission.live.maxmemory) {
            return Some(Flow::Wait(Wait::Room));
        }
        // These check their values under their slots' locks.
        if matches!(info.exec, Exec::Data(_) | Exec::Script(_)) {
            return None;
        }
        let mut no_slots = Locked::new();
        let mut lookup = Lookup::new(self.node, &self.admission.live, &mut no_slots, self.conn.db);
        match runs_queue {
            true => queue().for_each(|(id, argv)| lookup.add_command(id, argv)),
            false => lookup.add_command(id, argv),
        }
        let is_write = is_write || info.flags.contains(Flags::WRITE);
        self.require(id, lookup.finish(), is_write)
    }

    /// Checks the values of a data command whose slots are locked. Returns `None` if it may run.
    pub(crate) fn check_data_values(
        &mut self,
        data: &DataCall<'_>,
        locked: &mut Locked<'static>,
    ) -> Option<Flow> {
        let commands = &self.node.commands;
        let mut lookup = Lookup::new(self.node, &self.admission.live, locked, self.conn.db);
        match (&data.key, commands.info(data.id).shape) {
            (Some(key), KeyShape::One(_)) => {
                if commands.registry().command(data.id).needs_values(data.argv) {
                    lookup.add_key(key);
                }
            }
            _ => lookup.add_command(data.id, data.argv),
        }
        let locations = lookup.finish();
        self.require(data.id, locations, data.flags.contains(Flags::WRITE))
    }

    /// Checks the values of a script's declared keys. Returns `None` if it may run.
    pub(crate) fn check_script_values(
        &mut self,
        id: CommandId,
        argv: Args<'_>,
        locked: &mut Locked<'static>,
    ) -> Option<Flow> {
        // The debugger starts its script outside the loop that serves waits.
        if self.conn.debug.is_some() {
            return None;
        }
        let mut lookup = Lookup::new(self.node, &self.admission.live, locked, self.conn.db);
        lookup.add_command(id, argv);
        let locations = lookup.finish();
        self.require(id, locations, false)
    }

    #[inline]
    fn require(&mut self, id: CommandId, locations: Vec<Location>, is_write: bool) -> Option<Flow> {
        if !locations.is_empty() {
            return self.require_offloaded(id, locations, is_write);
        }
        if let Some(loads) = &mut self.conn.loads {
            loads.rounds = 0;
        }
        None
    }

    #[cold]
    fn require_offloaded(
        &mut self,
        id: CommandId,
        locations: Vec<Location>,
        is_write: bool,
    ) -> Option<Flow> {
        let node = self.node;
        let live = &self.admission.live;
        let flags = node.commands.info(id).flags;
        let bytes = locations.iter().map(Location::bytes).sum();
        if let Err(error) = live.atomic_memory_limit.check(bytes) {
            return Some(self.reject_or_abort(id, flags, &error.to_string()));
        }
        // Even a write that only removes elements brings its value back into memory.
        if is_write
            && live.maxmemory > 0
            && !node.is_tier(TierStatus::Working)
            && eviction::is_far_above_target(node, live)
        {
            return Some(self.reject_or_abort(id, flags, OUT_OF_MEMORY));
        }
        let loads = self.conn.loads.get_or_insert_default();
        let done = |location: &Location| location.find_prefetch().filter(Prefetch::is_done);
        match locations.iter().map(done).collect::<Option<Vec<_>>>() {
            // They may be another client's, which could drop them before this command runs.
            Some(reads) => loads.held.extend(reads),
            None if loads.rounds == ROUNDS_MAX => {}
            None => {
                loads.wanted = locations;
                loads.is_write = is_write;
                return Some(Flow::Wait(Wait::Load));
            }
        }
        loads.rounds = 0;
        None
    }

    /// Implements `tier-offload-all` for a command that has just run.
    #[cold]
    pub(crate) fn offload_keys(&mut self, data: &DataCall<'_>, locked: &mut Locked<'static>) {
        let node = self.node;
        let mut indexes = Vec::new();
        // A module may hold a pointer into a string until its own command ends.
        if !slotward_modules::loaded().is_empty()
            || node.commands.registry().key_indexes(data.id, data.argv, &mut indexes).is_err()
        {
            return;
        }
        let admission = self.admission;
        let mut db = lookup::view(node, &admission.live, locked, self.conn.db, admission.now);
        for key in indexes.into_iter().map(|index| node.keyspace.key(&data.argv[index])) {
            if db.holds(key.slot)
                && db.kind(&key).is_some_and(|kind| !node.is_indexed(db.index(), key.bytes, kind))
            {
                // The offloading thread tries again.
                let _result = db.offload(&key);
            }
        }
    }
}

/// Serves [`Wait::Room`].
pub(crate) async fn wait_for_room(
    batch: &mut Batch<'_>,
    stream: &Stream,
) -> Result<(), CloseReason> {
    batch.flush(stream).await?;
    let node = &batch.worker.node;
    let tier = node.tier().expect("only a tier makes commands wait");
    tier.room_waits.fetch_add(1, Ordering::Relaxed);
    // This ends without the disk's help, because a tier that makes no progress counts as stalled.
    while must_wait_for_room(node, node.live.load().maxmemory) && !batch.conn.client.is_killed() {
        tier.wakeup.notify();
        tokio::time::sleep(RETRY_DELAY).await;
    }
    batch.refresh_admission()
}

/// Serves [`Wait::Load`] for the command at `index`. Returns whether it has been rejected.
pub(crate) async fn wait_for_values(
    batch: &mut Batch<'_>,
    stream: &Stream,
    buffer: &[u8],
    index: usize,
) -> Result<bool, CloseReason> {
    let node = &batch.worker.node;
    let tier = node.tier().expect("only a tier makes commands wait");
    let mut loads = batch.conn.loads.take().expect("the command has asked for values");
    if loads.rounds == 0 {
        // Those are of earlier commands, and the client may be slow to take their replies.
        loads.held.clear();
        tier.load_waits.fetch_add(1, Ordering::Relaxed);
    }
    if loads.is_write && must_wait_for_room(node, batch.admission.live.maxmemory) {
        wait_for_room(batch, stream).await?;
    } else if !batch.scratch.reply.is_empty() || batch.conn.pending_replies.is_some() {
        batch.flush(stream).await?;
    }
    let mut locations = std::mem::take(&mut loads.wanted);
    add_pipelined(batch, buffer, index, &mut locations);
    let mut prefetch = pin!(tier.prefetch(&locations));
    loop {
        if let Ok(reads) = tokio::time::timeout(CHECK_INTERVAL, &mut prefetch).await {
            loads.held = reads;
            loads.rounds += 1;
            batch.conn.loads = Some(loads);
            break;
        }
        if tier.is_read_hung.load(Ordering::Relaxed) {
            batch.refresh_admission()?;
            let CommandLookup::Command(id) = batch.scratch.group[index].lookup() else { break };
            batch.context().reject_or_abort(id, node.commands.info(id).flags, DISK_HUNG);
            return Ok(true);
        }
        if batch.conn.client.is_killed() || batch.admission.is_outdated(node) {
            break;
        }
    }
    batch.refresh_admission().map(|()| false)
}

/// Reads the values of keys that a node command has found, in place of those it has read before. The
/// command holds no slot.
pub(crate) async fn prefetch_keys(
    call: &mut NodeCall<'_>,
    db: DbIndex,
    keys: impl Iterator<Item = &[u8]>,
) {
    let node = call.node;
    let Some(tier) = node.tier() else { return };
    let locations = {
        let _barrier_guard = call.worker.participant.enter();
        let mut no_slots = Locked::new();
        let mut lookup = Lookup::new(node, call.live, &mut no_slots, db);
        keys.for_each(|key| lookup.add_key(&node.keyspace.key(key)));
        lookup.finish()
    };
    call.conn.loads = None;
    if !locations.is_empty() {
        let held = Box::pin(tier.prefetch(&locations)).await;
        call.conn.loads = Some(Box::new(Loads { held, ..Loads::default() }));
    }
}

/// Adds the records of the commands after `index`, so that a pipeline waits for the disk once.
fn add_pipelined(batch: &Batch<'_>, buffer: &[u8], index: usize, locations: &mut Vec<Location>) {
    let later = &batch.scratch.group[index + 1..];
    let mut bytes: usize = locations.iter().map(Location::bytes).sum();
    let bytes_max = Tier::lane_bytes(bytes);
    if later.is_empty() || bytes >= bytes_max {
        return;
    }
    let node = &batch.worker.node;
    let _barrier_guard = batch.worker.participant.enter();
    let mut no_slots = Locked::new();
    let mut lookup = Lookup::new(node, &batch.admission.live, &mut no_slots, batch.conn.db);
    for prepared in later {
        let argv = prepared.argv(buffer, &batch.scratch.spans);
        if let CommandLookup::Command(id) = prepared.lookup()
            && node.commands.info(id).arity.accepts(argv.len())
            && bytes + lookup.bytes < bytes_max
        {
            lookup.add_command(id, argv);
        }
    }
    locations.extend(lookup.finish().into_iter().take_while(|location| {
        bytes += location.bytes();
        bytes <= bytes_max
    }));
}
