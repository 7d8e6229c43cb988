//! Parallel apply: each slot's commands run in order on one thread.
//!
//! Commands are collected into a batch and partitioned by slot; later commands wait until the batch
//! is done. No barrier action runs in the meantime, so whole-keyspace operations see data
//! consistent with the log.

use std::rc::Rc;

use slotward_commands::{Flags, Group};
use slotward_keyspace::DbIndex;
use slotward_resp::{Args, Span};
use smallvec::SmallVec;
use tokio::sync::oneshot;

use super::{Applier, ApplyError, PREFETCH_GROUP, SingleKeyCommand};
use crate::execution::worker::Worker;

/// Buffer capacity kept after a large command.
const RETAINED_CAPACITY: usize = 2 << 20;

/// Number of commands per thread in a batch: a fraction of a millisecond of work.
const LANE_COMMANDS: usize = 1024;

/// The commands assigned to one thread.
#[derive(Default)]
struct Lane {
    bytes: Vec<u8>,
    spans: Vec<Span>,
    /// The database of each command, and the index after its last span.
    commands: Vec<(DbIndex, usize)>,
}

impl Lane {
    fn push(&mut self, db: DbIndex, argv: Args<'_>) {
        for arg in argv.iter() {
            self.spans.push(Span { start: self.bytes.len() as u32, len: arg.len() as u32 });
            self.bytes.extend_from_slice(arg);
        }
        self.commands.push((db, self.spans.len()));
    }

    fn command(&self, at: usize) -> (DbIndex, Args<'_>) {
        let from = if at == 0 { 0 } else { self.commands[at - 1].1 };
        let (db, to) = self.commands[at];
        (db, Args::new(&self.bytes, &self.spans[from..to]))
    }

    /// Applies all commands. Returns the buffers and the first failure.
    async fn apply(mut self, worker: &Rc<Worker>) -> (Lane, Result<(), ApplyError>) {
        let mut applier = Applier::new(worker);
        let mut at = 0;
        while at < self.commands.len() {
            let group: SmallVec<[SingleKeyCommand<'_>; PREFETCH_GROUP]> =
                (at..self.commands.len().min(at + PREFETCH_GROUP))
                    .map(|at| {
                        let (db, argv) = self.command(at);
                        SingleKeyCommand::of(&worker.node, db, argv)
                            .expect("only single-key commands are queued")
                    })
                    .collect();
            let applied_count = {
                let _barrier = worker.participant.enter();
                applier.apply_single_key(&group)
            };
            at += applied_count;
            if applied_count < group.len() {
                // The next command's slot is locked: wait for it.
                applier.apply(&[self.command(at)], || ()).await;
                at += 1;
            }
        }
        self.bytes.clear();
        self.bytes.shrink_to(RETAINED_CAPACITY);
        self.spans.clear();
        self.commands.clear();
        (self, applier.outcome())
    }
}

/// Fans commands out across all workers and the coordinating thread.
pub(crate) struct ParallelApplier<'w> {
    worker: &'w Rc<Worker>,
    /// The first lane is the coordinator's.
    lanes: Vec<Lane>,
    queued: usize,
    /// Whether a queued command stores a whole value (`RESTORE`), which may introduce the first
    /// cross-slot compaction rule.
    has_restore: bool,
}

impl<'w> ParallelApplier<'w> {
    /// Creates an empty applier.
    pub(crate) fn new(worker: &'w Rc<Worker>) -> ParallelApplier<'w> {
        let lanes = (0..=worker.node.worker_count()).map(|_| Lane::default()).collect();
        ParallelApplier { worker, lanes, queued: 0, has_restore: false }
    }

    /// Whether the batch is full.
    pub(crate) fn is_full(&self) -> bool {
        self.queued >= self.lanes.len() * LANE_COMMANDS
    }

    /// Queues the unit if it is one single-key command. Starts no new batch while a barrier action
    /// is pending.
    pub(crate) fn try_queue(&mut self, commands: &[(DbIndex, Args<'_>)]) -> bool {
        let node = &self.worker.node;
        let [(db, argv)] = commands else { return false };
        let Some(command) = SingleKeyCommand::of(node, *db, *argv) else { return false };
        let row = node.commands.registry().command(command.id);
        if command.may_need_more_slots(node)
            || (self.has_restore && row.flags.contains(Flags::FOLLOWS_COMPACTION_RULES))
        {
            return false;
        }
        if self.queued == 0 && node.barrier.has_pending_action() {
            return false;
        }
        let lane = command.slot_and_db().0.index() % self.lanes.len();
        self.lanes[lane].push(*db, *argv);
        self.queued += 1;
        self.has_restore |= row.group == Group::Generic && row.flags.contains(Flags::DENYOOM);
        true
    }

    /// Applies the queued commands. `after` is called before any barrier action can run.
    ///
    /// # Errors
    /// A command that failed. All others were applied.
    pub(crate) async fn finish(&mut self, after: impl FnOnce()) -> Result<(), ApplyError> {
        self.has_restore = false;
        if std::mem::take(&mut self.queued) == 0 {
            return Ok(());
        }
        let node = &self.worker.node;
        let _long_guard = {
            let _barrier = self.worker.participant.enter();
            node.barrier.long_guard()
        };
        let mut receivers = Vec::new();
        for (at, lane) in self.lanes.iter_mut().enumerate().skip(1) {
            let (lane, (sender, receiver)) = (std::mem::take(lane), oneshot::channel());
            node.spawn_on(at - 1, move |worker| async move {
                // The receiver is dropped only during shutdown.
                let _ignored = sender.send(lane.apply(&worker).await);
            });
            receivers.push((at, receiver));
        }
        let (lane, mut outcome) = std::mem::take(&mut self.lanes[0]).apply(self.worker).await;
        self.lanes[0] = lane;
        for (at, receiver) in receivers {
            let (lane, lane_outcome) = match receiver.await {
                Ok(applied) => applied,
                // Shutting down: never expose a partially applied batch.
                Err(_) => std::future::pending().await,
            };
            self.lanes[at] = lane;
            outcome = outcome.and(lane_outcome);
        }
        after();
        outcome
    }
}
