//! Per-worker state: index, RNG, buffer pools and slot locking.

mod buffers;

use std::cell::{Cell, RefCell};
use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;
use std::time::{Duration, Instant};

use slotward_clients::balance::WorkerLoad;
use slotward_clients::held_replies;
use slotward_clients::proxy::Endpoint;
use slotward_clients::pubsub::{LocalSubscribers, PushQueue};
use slotward_clients::reserved_connections::Reservation;
use slotward_clients::stats::WorkerStats;
use slotward_commands::Random;
use slotward_keyspace::{LockWait, SlotGuard};
use slotward_runtime::barrier::{BarrierGuard, LongBarrierGuard, Participant};
use slotward_runtime::clock;
use slotward_runtime::stream::AcceptedSocket;
use slotward_types::{Slot, UnixMillis};
use tokio::sync::mpsc;

use crate::connection::relocation::Invitation;
use crate::locks::slot_waiters::{LockId, SlotWaiters};
use crate::memory::policy;
use crate::node::Node;
use crate::output::pending_replies::PendingReplyCount;
use crate::output::writing::RoundEnd;
use crate::pipeline::barrier_waits::SLOW_COMMAND_MICROS;
use crate::pipeline::write_batch::StagedWrites;
use crate::proxy::LinkPool;
use crate::script::{History, InterpreterPool};
use crate::unit::undo::UndoLog;
use buffers::{BufferPool, SCRATCH_POOL_MAX};

pub(crate) use buffers::READ_BYTES;
pub use buffers::{PooledScratch, Scratch};

/// Each attempt spins briefly, unless a waiter already sleeps. Together they outlast another
/// worker's pipeline on the slot, and cost about as much as sleeping and waking up.
const LOCK_ATTEMPTS: usize = 5;
/// Running commands may overtake a parked one for this long. Then the lock is handed to it.
const OVERTAKING_TIME_MAX: Duration = Duration::from_millis(1);

/// Work that is sent to a worker from outside.
pub enum Job {
    /// A connection to serve.
    Serve(AcceptedSocket, Access),
    /// A connection that another worker wants to pass on.
    Adopt(Invitation),
    /// A task to run on the worker's thread.
    Run(Task),
}

/// What a new connection may be used for.
pub enum Access {
    /// Everything that the client port offers.
    Direct,
    /// A proxy port.
    Proxy(Endpoint),
    /// Administration, beyond `maxclients`.
    Reserved(Reservation),
}

/// A task factory, called on the worker that will run the task.
pub type Task = Box<dyn FnOnce(Rc<Worker>) -> Pin<Box<dyn Future<Output = ()>>> + Send>;

/// The sending half of a worker's job queue.
pub type Inbox = mpsc::UnboundedSender<Job>;

/// State shared by the tasks of one worker.
pub struct Worker {
    /// The node.
    pub node: Arc<Node>,
    /// The worker's barrier handle. Entered for the duration of a batch, never across an await.
    pub participant: Participant,
    /// The worker's statistics.
    pub stats: Arc<WorkerStats>,
    /// The worker's random number generator.
    pub random: RefCell<Random>,
    /// The worker's index.
    pub index: u16,
    /// The duration of a slow command.
    pub(crate) slow_command_ticks: u64,
    /// The queue of push messages for this worker's connections.
    pub(crate) push_queue: Arc<PushQueue>,
    /// Subscriptions of the worker's connections.
    pub subscribers: RefCell<LocalSubscribers>,
    /// The last time this worker found no expired key in any slot.
    pub(crate) nothing_due_at: Cell<UnixMillis>,
    /// The pool of eviction candidates.
    pub(crate) eviction_pool: RefCell<policy::Pool>,
    /// Number of connections whose replies are deferred to the end of the round.
    pub deferred_replies: Cell<usize>,
    /// Number of connections with unwritten replies that expose data.
    pub pending_replies: PendingReplyCount,
    /// The pool of Lua interpreters.
    pub interpreters: InterpreterPool,
    /// How scripts have recently behaved on this worker.
    pub(crate) script_history: History,
    /// An empty undo log, kept for its buffers.
    pub(crate) spare_undo_log: Cell<Option<Box<UndoLog>>>,
    /// Connections whose replies are held back.
    pub reply_waiters: held_replies::ReplyWaiters,
    /// Writes of the current group that are not in the log yet.
    pub(crate) staged_writes: StagedWrites,
    /// Links that forward the commands of proxy clients.
    pub(crate) proxy_links: LinkPool,
    /// The tasks that wait for a lock.
    slot_waiters: SlotWaiters,
    /// Number of connections yielding in mid-batch.
    yielding_count: Cell<usize>,
    /// Number of time slices started after a yield.
    slice_count: Cell<u64>,
    /// The buffers that connections borrow.
    buffers: RefCell<BufferPool>,
}

/// A permit to yield in mid-batch while holding buffers.
pub(crate) struct YieldPermit<'w>(&'w Cell<usize>);

impl Drop for YieldPermit<'_> {
    fn drop(&mut self) {
        self.0.set(self.0.get() - 1);
    }
}

impl Worker {
    /// Takes a permit to yield in mid-batch. Returns `None` if too many connections already hold
    /// buffers that way.
    pub(crate) fn yield_permit(&self) -> Option<YieldPermit<'_>> {
        let yielding_count = self.yielding_count.get();
        (yielding_count < SCRATCH_POOL_MAX).then(|| {
            self.yielding_count.set(yielding_count + 1);
            YieldPermit(&self.yielding_count)
        })
    }

    /// Yields between time slices of long work. Pending clients get their replies before any task
    /// starts its next slice, so they wait for one slice instead of one per task.
    pub async fn yield_slice(&self) {
        // Retry at most once, to avoid starvation.
        for _ in 0..2 {
            let slice_count = self.slice_count.get();
            tokio::task::yield_now().await;
            // One round executes new commands; the next submits their replies to the ring.
            RoundEnd::default().await;
            RoundEnd::default().await;
            if self.slice_count.get() == slice_count {
                break;
            }
        }
        self.slice_count.update(|count| count + 1);
    }

    /// Creates the worker with this index, on its own thread.
    pub fn new(node: &Arc<Node>, index: usize) -> Rc<Worker> {
        let number = u16::try_from(index).expect("worker index fits in u16");
        Rc::new(Worker {
            participant: node.barrier.participant(),
            stats: node.stats.worker(index),
            random: RefCell::new(Random::new(node.seed_for(index))),
            index: number,
            slow_command_ticks: clock::micros_to_ticks(SLOW_COMMAND_MICROS),
            push_queue: Arc::clone(node.pubsub.push_queue(index)),
            subscribers: RefCell::default(),
            nothing_due_at: Cell::new(UnixMillis(i64::MIN)),
            eviction_pool: RefCell::default(),
            deferred_replies: Cell::default(),
            pending_replies: PendingReplyCount::default(),
            slot_waiters: SlotWaiters::default(),
            yielding_count: Cell::default(),
            slice_count: Cell::default(),
            reply_waiters: held_replies::ReplyWaiters::new(number),
            staged_writes: StagedWrites::default(),
            proxy_links: LinkPool::default(),
            buffers: RefCell::default(),
            interpreters: InterpreterPool::default(),
            script_history: History::default(),
            spare_undo_log: Cell::new(None),
            node: node.clone(),
        })
    }

    /// The worker's load. Only for a worker that serves connections.
    #[inline]
    pub fn load(&self) -> &WorkerLoad {
        &self.node.workers.loads[usize::from(self.index)]
    }

    /// Locks a slot and enters the barrier together. Holding the slot outside the barrier would
    /// block a barrier action that needs the slot.
    pub async fn lock(&self, slot: Slot) -> (BarrierGuard<'_>, SlotGuard<'static>) {
        let keyspace = self.node.keyspace;
        let try_lock = || keyspace.try_lock(slot);
        {
            let barrier_guard = self.participant.enter();
            if let Some(guard) = (0..LOCK_ATTEMPTS).find_map(|_| try_lock()) {
                return (barrier_guard, guard);
            }
        }
        self.wait_for_lock(LockId::Slot(slot), try_lock, keyspace.lock(slot)).await
    }

    /// Keeps barrier actions from running, also across waits. The caller is outside the barrier.
    pub fn long_guard(&self) -> LongBarrierGuard {
        let _barrier_guard = self.participant.enter();
        self.node.barrier.long_guard()
    }

    /// Waits for a lock behind this worker's older waiters, and enters the barrier with it.
    pub(crate) async fn wait_for_lock<G>(
        &self,
        lock: LockId,
        try_lock: impl Fn() -> Option<G>,
        mut wait: LockWait<'static, G>,
    ) -> (BarrierGuard<'_>, G) {
        self.stats.parked.add(1);
        let started_at = Instant::now();
        let place = self.slot_waiters.join(lock);
        let mut is_woken = false;
        let guards = std::future::poll_fn(|context| {
            let barrier_guard = self.participant.enter();
            let guard = if place.is_first() {
                wait.set_patient(started_at.elapsed() < OVERTAKING_TIME_MAX);
                std::task::ready!(Pin::new(&mut wait).poll(context))
            } else if is_woken && let Some(guard) = try_lock() {
                guard
            } else {
                is_woken = true;
                place.sleep(context.waker());
                return Poll::Pending;
            };
            Poll::Ready((barrier_guard, guard))
        })
        .await;
        let ms = started_at.elapsed().as_millis() as u64;
        if ms > 0 {
            self.node.observe.record_latency(&self.node.live.load().settings, "slot-wait", ms);
        }
        guards
    }
}
