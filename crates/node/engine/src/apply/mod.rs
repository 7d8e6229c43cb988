//! Applies the replication stream, using the normal command handlers without admission checks.

mod parallel;
pub mod replayed;
pub mod replica_expiry;
pub mod replicaof;
mod schedule;
mod slot_arguments;
mod unit_batch;

use std::cell::Cell;
use std::iter::once;
use std::rc::Rc;
use std::sync::atomic::Ordering;

use slotward_commands::{
    Call, CmdError, CommandId, CommandLookup, EventClass, Fieldsets, Flags, KeyShape,
};
use slotward_keyspace::{Db, DbIndex, ExpiryPolicy, Key, Keyspace, Locked};
use slotward_resp::Args;
use slotward_runtime::clock::{self, Ticks};
use slotward_types::{Slot, UnixMillis, slot_of};
use smallvec::SmallVec;

use crate::blocking;
use crate::commands::call::{CommandResult, Exec, Handler, NodeCall};
use crate::connection::Conn;
use crate::connection::caller::Caller;
use crate::hooks::tier::{self, Prepared, StreamCommand};
use crate::locks::{self, ExclusiveGuard, snapshot_refs};
use crate::module::{ModuleReplay, needs_exclusive};
use crate::node::Node;
use crate::node::capacity::CapacityError;
use crate::node::live::LiveSettings;
use crate::unit::Unit;
use crate::unit::transaction::follows_cross_slot_rules;
use crate::worker::{PooledScratch, Worker};

/// A batch of slow commands lets the thread's other tasks run this often.
const SLICE_MICROS: f64 = 2000.0;

pub use parallel::BatchApplier;
pub use slot_arguments::deleted_slots;
pub use unit_batch::UnitBatch;

/// A replicated command that this node cannot apply, which would make it diverge from its master.
#[derive(Debug, Clone, thiserror::Error)]
#[error("the command '{name}' of the master cannot be applied: {why}")]
pub struct ApplyError {
    name: String,
    why: String,
    /// Whether other commands in the same unit or after it were already applied.
    pub is_partial: bool,
    /// Whether nothing is wrong with the command: see [`OnHang::Interrupt`].
    pub is_interrupted: bool,
}

/// A command of a [`UnitBatch`] that failed.
#[derive(Debug)]
pub struct Failure {
    /// The index of its unit.
    pub unit: usize,
    /// What went wrong.
    pub error: ApplyError,
}

/// Maximum length of a command's or key's name in an error message.
const NAME_BYTES_MAX: usize = 100;

impl ApplyError {
    fn new(node: &Node, argv: Args<'_>, why: &str) -> ApplyError {
        let name = match node.commands.find_logged(argv) {
            CommandLookup::Command(id) => node.commands.registry().full_name(id).to_owned(),
            found => {
                let name_parts = if matches!(found, CommandLookup::Unknown) { 1 } else { 2 };
                let word = |word: &[u8]| {
                    String::from_utf8_lossy(&word[..word.len().min(NAME_BYTES_MAX)]).into_owned()
                };
                argv.iter().take(name_parts).map(word).collect::<Vec<_>>().join(" ")
            }
        };
        ApplyError { name, why: why.to_owned(), is_partial: false, is_interrupted: false }
    }

    fn interrupted() -> ApplyError {
        let why = CapacityError::Hung.to_string();
        ApplyError { name: String::new(), why, is_partial: false, is_interrupted: true }
    }

    /// The error for a command that failed during execution.
    pub(crate) fn partial(node: &Node, argv: Args<'_>, why: &str) -> ApplyError {
        let key = only_key(node, argv).map(|key| {
            format!(
                " (key \"{}\")",
                key.bytes[..key.bytes.len().min(NAME_BYTES_MAX)].escape_ascii()
            )
        });
        ApplyError {
            is_partial: true,
            ..ApplyError::new(node, argv, &format!("{why}{}", key.unwrap_or_default()))
        }
    }

    /// Validates commands before any is applied.
    ///
    /// # Errors
    /// For the first command that is unknown or has the wrong arity.
    pub fn check(node: &Node, commands: &[(DbIndex, Args<'_>)]) -> Result<(), ApplyError> {
        for (_, argv) in commands {
            match node.commands.find_logged(*argv) {
                CommandLookup::Command(id) if node.commands.info(id).arity.accepts(argv.len()) => {}
                CommandLookup::Command(_) => {
                    return Err(ApplyError::new(node, *argv, "wrong number of arguments"));
                }
                _ => return Err(ApplyError::new(node, *argv, "unknown command")),
            }
        }
        Ok(())
    }
}

/// The error for a write that masters log only as its effects. Skipping it would lose them.
fn needs_client() -> CommandResult {
    Err(CmdError::text("ERR only a client can run it in this form. Log its effects instead"))
}

fn lock_requirements(node: &Node, commands: &[(DbIndex, Args<'_>)]) -> LockRequirements {
    let table = &node.commands;
    let mut required =
        LockRequirements { slots: Vec::new(), whole_keyspace: false, dynamic_slots: false };
    let mut indexes = Vec::new();
    for (_, argv) in commands {
        let CommandLookup::Command(id) = table.find_logged(*argv) else { continue };
        indexes.clear();
        if table.registry().key_indexes(id, *argv, &mut indexes).is_ok() {
            required.slots.extend(indexes.iter().map(|index| slot_of(&argv[*index])));
        }
        let info = table.info(id);
        required.whole_keyspace |= info.exec.needs_whole_keyspace();
        required.dynamic_slots |= matches!(info.exec, Exec::Module(command)
            if needs_exclusive(node, command, !indexes.is_empty()));
        required.dynamic_slots |= follows_cross_slot_rules(node, info.flags);
        required.dynamic_slots |= table.registry().may_need_more_slots(id) && !node.is_cluster();
    }
    required.slots.sort_unstable();
    required.slots.dedup();
    required
}

/// The slot of these commands' keys, if they all share one.
pub fn slot_of_unit(node: &Node, commands: &[(DbIndex, Args<'_>)]) -> Option<Slot> {
    if let [(_, argv)] = commands
        && let Some(key) = only_key(node, *argv)
    {
        return Some(key.slot);
    }
    match lock_requirements(node, commands).slots[..] {
        [slot] => Some(slot),
        _ => None,
    }
}

/// Applies one received batch of the replication stream.
pub struct Applier<'w> {
    worker: &'w Rc<Worker>,
    live: std::sync::Arc<LiveSettings>,
    scratch: PooledScratch,
    now: UnixMillis,
    /// What to do while a read of the tier hangs.
    pub on_hang: OnHang,
    /// The first command that failed.
    failure: Option<ApplyError>,
    /// Additional slots that the last command needs before it can run.
    missing_slots: Vec<Slot>,
    modules: Option<Box<ModuleReplay>>,
    /// The time the last command ended, or the next one's slots were locked.
    last_tick: Ticks,
}

/// Number of commands whose keys are prefetched together.
pub const PREFETCH_GROUP: usize = 32;

/// A data command of a kind that always has exactly one key.
pub struct SingleKeyCommand<'a> {
    db: DbIndex,
    id: CommandId,
    argv: Args<'a>,
    key: Key<'a>,
}

impl<'a> SingleKeyCommand<'a> {
    /// Whether the command may need slots besides its key's, through compaction rules.
    fn may_need_more_slots(&self, node: &Node) -> bool {
        follows_cross_slot_rules(node, node.commands.info(self.id).flags)
    }

    /// The key's slot and database.
    pub fn slot_and_db(&self) -> (Slot, DbIndex) {
        (self.key.slot, self.db)
    }

    /// Returns `None` unless this is a single-key data command.
    pub fn of(node: &Node, db: DbIndex, argv: Args<'a>) -> Option<SingleKeyCommand<'a>> {
        let CommandLookup::Command(id) = node.commands.find_logged(argv) else { return None };
        let info = node.commands.info(id);
        match (info.exec, info.shape) {
            (Exec::Data(_), KeyShape::One(index)) if info.arity.accepts(argv.len()) => {
                let key = node.keyspace.key(argv.get(usize::from(index))?);
                Some(SingleKeyCommand { db, id, argv, key })
            }
            _ => None,
        }
    }
}

/// The key of a data command that always has exactly one.
fn only_key<'a>(node: &Node, argv: Args<'a>) -> Option<Key<'a>> {
    SingleKeyCommand::of(node, DbIndex(0), argv).map(|command| command.key)
}

/// What a stream does while a read of the tier hangs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OnHang {
    /// It waits for the disk.
    Wait,
    /// It stops between two units once a barrier action or a change of master waits for it. That is
    /// safe for a replica, which has not acknowledged the rest and can request it again.
    Interrupt,
}

/// See [`tier::prepare_to_apply`]. Returns `None` if it was interrupted. Does nothing without a tier.
#[inline]
async fn read_ahead<'a>(
    worker: &Worker,
    units: impl ExactSizeIterator<Item = impl Iterator<Item = StreamCommand<'a>>>,
    on_hang: OnHang,
) -> Option<Prepared> {
    let node = &worker.node;
    let Some(tier) = node.tier() else { return Some(Prepared::default()) };
    let may_give_up = || {
        on_hang == OnHang::Interrupt
            && (node.barrier.has_pending_action() || node.replication.is_link_replaced())
    };
    Box::pin(tier.unless_hung(tier::prepare_to_apply(worker, tier, units), may_give_up)).await
}

/// The locks that a unit of commands needs.
struct LockRequirements {
    slots: Vec<Slot>,
    /// Whether a command affects the whole keyspace.
    whole_keyspace: bool,
    /// Whether a command may discover more slots while running.
    dynamic_slots: bool,
}

impl<'w> Applier<'w> {
    /// Captures the current settings and time.
    pub fn new(worker: &'w Rc<Worker>) -> Self {
        let live = worker.node.live.load_full();
        let (now, last_tick) = (clock::unix_now(), Ticks::now());
        Applier {
            worker,
            live,
            scratch: worker.take_scratch(),
            now,
            on_hang: OnHang::Wait,
            failure: None,
            missing_slots: Vec::new(),
            modules: None,
            last_tick,
        }
    }

    /// Checks that all commands applied so far succeeded.
    ///
    /// # Errors
    /// The first failure. Later commands were still applied.
    pub fn outcome(&mut self) -> Result<(), ApplyError> {
        self.failure.take().map_or(Ok(()), Err)
    }

    /// The worker this runs on.
    pub fn worker(&self) -> &'w Rc<Worker> {
        self.worker
    }

    /// Applies these units of a batch in order, unless it is interrupted. The caller holds a long
    /// barrier guard.
    async fn apply_units(
        &mut self,
        batch: &UnitBatch,
        units: impl Iterator<Item = usize> + Clone,
        failures: &mut Vec<Failure>,
    ) {
        let worker = self.worker;
        let mut prefetched = 0;
        let mut upcoming = units.clone();
        let slice_ticks = (SLICE_MICROS * clock::ticks_per_micro()) as u64;
        let mut slice_start = Ticks::now();
        for unit in units {
            if prefetched == 0 {
                prefetched = self.prefetch_units(batch, &mut upcoming);
                self.last_tick = Ticks::now();
            }
            prefetched -= 1;
            if worker.node.keyspace.has_snapshots() {
                self.wait_for_snapshot_refs(batch, unit).await;
            }
            let Some(_values) = read_ahead(worker, once(batch.calls(unit)), self.on_hang).await
            else {
                failures.push(Failure { unit, error: ApplyError::interrupted() });
                return;
            };
            let mut locked = match locks::try_lock(&worker.node, batch.slots(unit)) {
                Some(locked) => locked,
                None => {
                    let (_barrier, locked) = Box::pin(locks::lock(worker, batch.slots(unit))).await;
                    self.last_tick = Ticks::now();
                    locked
                }
            };
            for command in batch.commands(unit) {
                let key = Some(command.first_key);
                let argv = command.argv;
                // Only a client of a writable replica can have added such a rule meanwhile.
                if !self.run_by_id(command.id, command.db, argv, key, &mut locked) {
                    let why = "a local compaction rule leads to another slot";
                    self.failure
                        .get_or_insert_with(|| ApplyError::partial(&worker.node, argv, why));
                }
            }
            self.serve_blocked(&mut locked);
            failures.extend(self.failure.take().map(|error| Failure { unit, error }));
            drop(locked);
            if self.last_tick.since(slice_start) > slice_ticks {
                worker.node.replication.work_steps.fetch_add(1, Ordering::Relaxed);
                tokio::task::yield_now().await;
                slice_start = Ticks::now();
                self.last_tick = slice_start;
            }
        }
    }

    /// Waits until a unit need not copy large values for a snapshot.
    async fn wait_for_snapshot_refs(&self, batch: &UnitBatch, unit: usize) {
        let node = &self.worker.node;
        for command in batch.commands(unit) {
            let reference = node.keyspace.try_lock(command.first_key.slot).and_then(|guard| {
                let call = (command.id, command.db, command.argv);
                snapshot_refs::find(node, &mut Locked::from(guard), call, Some(command.first_key))
            });
            if let Some(reference) = reference {
                // The caller's barrier guard would delay a pending action.
                Box::pin(snapshot_refs::wait(node, reference, || {
                    node.barrier.has_pending_action()
                }))
                .await;
            }
        }
    }

    /// Prefetches the keys of the next few units, and returns the number of those units.
    fn prefetch_units(&self, batch: &UnitBatch, units: &mut impl Iterator<Item = usize>) -> usize {
        let mut keys = SmallVec::<_, { 2 * PREFETCH_GROUP }>::new();
        let mut count = 0;
        while keys.len() < PREFETCH_GROUP
            && let Some(unit) = units.next()
        {
            keys.extend(batch.keys(unit).take(PREFETCH_GROUP));
            count += 1;
        }
        for fetch in [Keyspace::prefetch_slot, Keyspace::prefetch_group, Keyspace::prefetch_entry] {
            keys.iter().for_each(|(db, key)| fetch(self.worker.node.keyspace, *db, key));
        }
        count
    }

    /// Runs commands under one slot's lock, and calls `after` before releasing it, if all have
    /// succeeded.
    pub async fn apply_in_slot(&mut self, commands: &[SingleKeyCommand<'_>], after: impl FnOnce()) {
        let calls = commands.iter().map(|command| (command.id, command.db, command.argv));
        let _values = read_ahead(self.worker, once(calls), OnHang::Wait).await;
        let (_barrier, guard) = self.worker.lock(commands[0].key.slot).await;
        let mut locked = Locked::from(guard);
        self.run_in_slot(commands, &mut locked);
        if self.failure.is_none() {
            after();
        }
    }

    fn run_in_slot(&mut self, commands: &[SingleKeyCommand<'_>], locked: &mut Locked<'static>) {
        self.prefetch(commands);
        self.last_tick = Ticks::now();
        for command in commands {
            self.run_by_id(command.id, command.db, command.argv, Some(command.key), locked);
        }
        self.serve_blocked(locked);
    }

    fn prefetch(&self, commands: &[SingleKeyCommand<'_>]) {
        for fetch in [Keyspace::prefetch_slot, Keyspace::prefetch_group, Keyspace::prefetch_entry] {
            commands.iter().for_each(|cmd| fetch(self.worker.node.keyspace, cmd.db, &cmd.key));
        }
    }

    /// Runs commands atomically with all their slots locked. `after` runs under the locks, so its
    /// log append is ordered with the effects. The caller must call [`ApplyError::check`] before
    /// and [`Applier::outcome`] after.
    pub async fn apply(&mut self, commands: &[(DbIndex, Args<'_>)], after: impl FnOnce()) {
        self.apply_if(commands, || true, |_| after()).await;
    }

    /// Like [`Applier::apply`], but returns `false` without running the commands unless `admit` holds
    /// under the locks. `after` receives whether all commands have succeeded.
    pub async fn apply_if(
        &mut self,
        commands: &[(DbIndex, Args<'_>)],
        admit: impl Fn() -> bool,
        after: impl FnOnce(bool),
    ) -> bool {
        let table = &self.worker.node.commands;
        let calls = commands.iter().filter_map(|(db, argv)| match table.find_logged(*argv) {
            CommandLookup::Command(id) => Some((id, *db, *argv)),
            _ => None,
        });
        let Some(_values) = read_ahead(self.worker, once(calls), self.on_hang).await else {
            self.failure.get_or_insert_with(ApplyError::interrupted);
            return false;
        };
        if let [(db, argv)] = commands
            && let Some(command) = SingleKeyCommand::of(&self.worker.node, *db, *argv)
            && !command.may_need_more_slots(&self.worker.node)
        {
            let (_barrier, guard) = self.worker.lock(command.key.slot).await;
            if !admit() {
                return false;
            }
            let mut locked = Locked::from(guard);
            self.run_in_slot(&[command], &mut locked);
            after(self.failure.is_none());
            return true;
        }
        let mut required = lock_requirements(&self.worker.node, commands);
        let node = &self.worker.node;
        if required.whole_keyspace && required.dynamic_slots {
            required.slots = Slot::all().collect();
        }
        if required.dynamic_slots && !required.whole_keyspace {
            return self.apply_with_dynamic_slots(commands, &required.slots, admit, after).await;
        }
        if required.whole_keyspace {
            // A command with invalid ranges fails when it runs.
            for deleted in commands.iter().flat_map(|(_, argv)| deleted_slots(*argv)) {
                required.slots.extend(deleted.slots());
            }
            required.slots.sort_unstable();
            required.slots.dedup();
            let mut after = Some(after);
            return node
                .barrier
                .run_when(|| {
                    let mut locked = locks::try_lock_in_action(node, &required.slots)?;
                    if !admit() {
                        return Some(false);
                    }
                    self.run_all(commands, &mut locked);
                    after.take()?(self.failure.is_none());
                    Some(true)
                })
                .await;
        }
        let (_barrier, mut locked) = locks::lock(self.worker, &required.slots).await;
        if !admit() {
            return false;
        }
        self.run_all(commands, &mut locked);
        after(self.failure.is_none());
        true
    }

    /// Runs commands that may discover more slots. Holds the multi-slot lock exclusively, so it can
    /// wait for slots in any order.
    async fn apply_with_dynamic_slots(
        &mut self,
        commands: &[(DbIndex, Args<'_>)],
        slots: &[Slot],
        admit: impl Fn() -> bool,
        after: impl FnOnce(bool),
    ) -> bool {
        let worker = self.worker;
        let multi_slot = ExclusiveGuard::acquire(worker).await;
        let (barrier, mut locked) = locks::lock_under(&multi_slot, worker, slots).await;
        if !admit() {
            return false;
        }
        let mut barrier = Some(barrier);
        self.last_tick = Ticks::now();
        for (db, argv) in commands {
            while !self.run(*db, *argv, None, &mut locked) {
                for slot in std::mem::take(&mut self.missing_slots) {
                    if !locked.holds(slot) {
                        locks::lock_one_more(worker, slot, &mut barrier, &mut locked).await;
                    }
                }
            }
        }
        self.serve_blocked(&mut locked);
        after(self.failure.is_none());
        true
    }

    fn run_all(&mut self, commands: &[(DbIndex, Args<'_>)], locked: &mut Locked<'static>) {
        self.run_locked(commands, locked);
        self.serve_blocked(locked);
    }

    /// Runs commands whose slots are all locked. The caller serves blocked clients.
    pub fn run_locked(&mut self, commands: &[(DbIndex, Args<'_>)], locked: &mut Locked<'static>) {
        self.last_tick = Ticks::now();
        for (db, argv) in commands {
            let is_done = self.run(*db, *argv, None, locked);
            assert!(is_done, "commands with dynamic slots use apply_with_dynamic_slots");
        }
    }

    /// Serves blocked clients: `XREAD` can block on a replica too.
    fn serve_blocked(&self, locked: &mut Locked<'static>) {
        if self.worker.node.keyspace.has_ready() {
            // A blocked reader needs only its key's slot, so none remains unserved.
            drop(blocking::serve(self.worker, locked));
        }
    }

    /// Returns `false`, with nothing changed, if the command needs the additional slots in
    /// `missing_slots`.
    fn run(
        &mut self,
        db: DbIndex,
        argv: Args<'_>,
        first_key: Option<Key<'_>>,
        locked: &mut Locked<'static>,
    ) -> bool {
        let node = &self.worker.node;
        let CommandLookup::Command(id) = node.commands.find_logged(argv) else {
            self.failure.get_or_insert_with(|| ApplyError::new(node, argv, "unknown command"));
            return true;
        };
        self.run_by_id(id, db, argv, first_key, locked)
    }

    fn run_by_id(
        &mut self,
        id: CommandId,
        db: DbIndex,
        argv: Args<'_>,
        first_key: Option<Key<'_>>,
        locked: &mut Locked<'static>,
    ) -> bool {
        let node = &self.worker.node;
        let info = *node.commands.info(id);
        let outcome = match info.exec {
            Exec::Data(handler) => self.run_data(handler, db, argv, first_key, locked),
            Exec::Node(Handler::Exclusive(run) | Handler::Immediate(run)) => {
                self.run_node_command(run, db, argv, locked)
            }
            Exec::Module(_) => {
                let modules =
                    self.modules.get_or_insert_with(|| Box::new(ModuleReplay::new(self.worker)));
                modules.run(self.worker, id, db, argv, locked, &mut self.scratch.effects)
            }
            Exec::Script(_) => Err(CmdError::text("ERR a master's scripts are not run here")),
            // Nothing can wait here, so a write is applied at once or fails.
            Exec::Node(Handler::ImmediateOrAsync(run, _)) if info.flags.contains(Flags::WRITE) => {
                self.run_node_command(
                    |call| run(call).unwrap_or_else(needs_client),
                    db,
                    argv,
                    locked,
                )
            }
            Exec::Node(Handler::Async(_)) if info.flags.contains(Flags::WRITE) => needs_client(),
            // The other async commands affect only the node, not its data.
            Exec::Node(Handler::Async(_) | Handler::ImmediateOrAsync(..) | Handler::Script(_))
            | Exec::Container => Ok(()),
        };
        if self.scratch.effects.needs_more_slots() {
            self.missing_slots = self.scratch.effects.take_needed_slots();
            self.scratch.reply.truncate(0);
            return false;
        }
        // Otherwise new values that nobody uses would displace those that the master keeps changing.
        if node.tier().is_some() && matches!(info.exec, Exec::Data(_)) {
            let command = (id, db, argv);
            tier::record_uses(node, &self.live, command, first_key.as_ref(), self.now, locked);
        }
        let has_failed = outcome.is_err();
        if let Err(error) = outcome {
            node.stats.shared.master_command_errors.fetch_add(1, Ordering::Relaxed);
            // The command succeeded on the master, so this replica has now diverged.
            self.failure.get_or_insert_with(|| ApplyError::partial(node, argv, &error.to_string()));
        }
        self.record_stats(id, has_failed);
        self.worker.stats.changes.add(self.scratch.effects.changes());
        self.scratch.reply.truncate(0);
        self.scratch.effects.clear();
        node.tracking.flush();
        true
    }

    fn record_stats(&mut self, id: CommandId, has_failed: bool) {
        let stats = &self.worker.stats;
        let counters = stats.command(id.index());
        let now = Ticks::now();
        let ticks = now.since(std::mem::replace(&mut self.last_tick, now));
        counters.calls.add(1);
        counters.ticks.add(ticks);
        counters.failed.add(u64::from(has_failed));
        stats.commands.add(1);
        stats.ticks.add(ticks);
        if self.live.tracks_latency {
            counters.durations.record(ticks);
        }
    }

    fn run_data(
        &mut self,
        handler: fn(&mut Call<'_>) -> CommandResult,
        db: DbIndex,
        argv: Args<'_>,
        first_key: Option<Key<'_>>,
        locked: &mut Locked<'static>,
    ) -> CommandResult {
        let mut random = self.worker.random.borrow_mut();
        let scratch = &mut *self.scratch;
        // A master propagates the resulting hashes, not fieldsets.
        let mut fieldsets = Fieldsets::default();
        scratch.effects.set_event_mask(self.live.data.notify);
        let mut call = Call {
            argv,
            db: Db::new(
                self.worker.node.keyspace,
                locked,
                db,
                self.now,
                ExpiryPolicy::Ignore,
                &self.live.data.limits,
            ),
            reply: &mut scratch.reply,
            random: &mut random,
            settings: &self.live.replay_data,
            effects: &mut scratch.effects,
            fieldsets: &mut fieldsets,
            first_key,
            acl_check: None,
        };
        let event_classes = self.live.data.notify;
        if event_classes.intersects(EventClass::IMPLICIT) {
            call.db.enable_events();
        }
        let outcome = handler(&mut call);
        let db_events = call.db.take_events();
        drop(call);
        let notifier = self.worker.node.pubsub.replay_notifier(event_classes);
        notifier.notify_command((db_events, scratch.effects.events()), false);
        outcome
    }

    fn run_node_command(
        &mut self,
        run: impl FnOnce(&mut NodeCall<'_>) -> CommandResult,
        db: DbIndex,
        argv: Args<'_>,
        locked: &mut Locked<'static>,
    ) -> CommandResult {
        let mut conn = Conn::local(Caller::for_replay(&self.worker.node, db));
        let scratch = &mut *self.scratch;
        run(&mut NodeCall {
            argv,
            caller: &mut conn.caller,
            session: &mut conn.session,
            unit: &mut Unit::default(),
            output: &mut conn.output,
            node: &self.worker.node,
            worker: self.worker,
            live: &self.live,
            log_thresholds: &Cell::new(self.live.log_thresholds),
            reply: &mut scratch.reply,
            effects: &mut scratch.effects,
            now: self.now,
            role: self.worker.node.role.load(),
            locked: Some(locked),
        })
    }
}
