//! Per-worker state: index, RNG, buffer pools and slot locking.

use std::cell::{Cell, RefCell};
use std::future::Future;
use std::ops::{Deref, DerefMut};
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
use slotward_commands::{Effects, EventClass, Random};
use slotward_keyspace::{LockWait, SlotGuard};
use slotward_resp::{Protocol, Reply, Span};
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
use crate::pipeline::prepare::PreparedCommand;
use crate::pipeline::write_batch::StagedWrites;
use crate::proxy::LinkPool;
use crate::script::{History, InterpreterPool};
use crate::unit::undo::UndoLog;

/// Size of the socket read buffer. Pooled, so it costs nothing per connection.
pub(crate) const READ_BYTES: usize = 64 << 10;
/// A reply buffer with a larger capacity is freed instead of reused.
const REPLY_CAPACITY_MAX: usize = 256 << 10;
/// Buffer sets pooled per worker. More are in use only while connections wait in mid-batch.
const SCRATCH_POOL_MAX: usize = 4;
/// Reply buffers pooled per worker: about the number of connections ready per round under load.
const REPLY_POOL_MAX: usize = 64;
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
    /// Buffers for replies that wait to be written.
    reply_pool: RefCell<Vec<Vec<u8>>>,
    // Boxed, so that taking and returning buffers only moves a pointer.
    #[allow(clippy::vec_box)]
    scratch_pool: RefCell<Vec<Box<Scratch>>>,
}

/// The buffers that a connection needs only during a batch.
pub struct Scratch {
    /// The read buffer.
    pub read_buffer: Vec<u8>,
    /// Argument spans of the current group.
    pub spans: Vec<Span>,
    /// The commands of the current group.
    pub group: Vec<PreparedCommand>,
    /// The slots of the group's multi-key commands.
    pub slots: Vec<Slot>,
    /// Argument indexes of keys.
    pub keys: Vec<usize>,
    /// The replies of the batch.
    pub reply: Reply,
    /// The effects of the command being executed.
    pub effects: Effects,
}

/// Pooled buffers, returned to the worker on drop.
pub struct PooledScratch {
    scratch: Option<Box<Scratch>>,
    worker: Rc<Worker>,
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
            scratch_pool: RefCell::default(),
            deferred_replies: Cell::default(),
            pending_replies: PendingReplyCount::default(),
            slot_waiters: SlotWaiters::default(),
            yielding_count: Cell::default(),
            slice_count: Cell::default(),
            reply_waiters: held_replies::ReplyWaiters::new(number),
            staged_writes: StagedWrites::default(),
            proxy_links: LinkPool::default(),
            reply_pool: RefCell::default(),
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

    /// Takes a set of empty buffers from the pool.
    pub fn take_scratch(self: &Rc<Self>) -> PooledScratch {
        let scratch = self.scratch_pool.borrow_mut().pop().unwrap_or_else(|| {
            Box::new(Scratch {
                read_buffer: Vec::with_capacity(READ_BYTES),
                spans: Vec::new(),
                group: Vec::new(),
                slots: Vec::new(),
                keys: Vec::new(),
                reply: Reply::new(Vec::new(), Protocol::Resp2),
                effects: Effects::new(EventClass::NONE),
            })
        });
        PooledScratch { scratch: Some(scratch), worker: self.clone() }
    }

    /// Returns a buffer from [`PooledScratch::take_replies`] to the pool.
    pub(crate) fn recycle_replies(&self, mut replies: Vec<u8>) {
        let mut reply_pool = self.reply_pool.borrow_mut();
        if reply_pool.len() < REPLY_POOL_MAX {
            replies.clear();
            reply_pool.push(replies);
        }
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

impl PooledScratch {
    /// Takes the reply buffer, so that the other buffers can be returned.
    pub(crate) fn take_replies(&mut self) -> Vec<u8> {
        let empty = self.worker.reply_pool.borrow_mut().pop().unwrap_or_default();
        std::mem::replace(self.reply.buffer_mut(), empty)
    }
}

impl Deref for PooledScratch {
    type Target = Scratch;
    fn deref(&self) -> &Scratch {
        self.scratch.as_ref().expect("present until drop")
    }
}

impl DerefMut for PooledScratch {
    fn deref_mut(&mut self) -> &mut Scratch {
        self.scratch.as_mut().expect("present until drop")
    }
}

impl Drop for PooledScratch {
    fn drop(&mut self) {
        let mut scratch = self.scratch.take().expect("present until drop");
        let mut pool = self.worker.scratch_pool.borrow_mut();
        // Do not pool a set whose read buffer was taken.
        if pool.len() >= SCRATCH_POOL_MAX || scratch.read_buffer.capacity() < READ_BYTES {
            return;
        }
        scratch.read_buffer.clear();
        scratch.spans.clear();
        scratch.group.clear();
        scratch.slots.clear();
        scratch.keys.clear();
        scratch.effects.clear();
        scratch.reply.truncate(0);
        scratch.reply.set_sharing(false);
        if scratch.reply.buffer_mut().capacity() > REPLY_CAPACITY_MAX {
            *scratch.reply.buffer_mut() = Vec::new();
        }
        scratch.spans.shrink_to(4096);
        scratch.slots.shrink_to(4096);
        scratch.keys.shrink_to(4096);
        pool.push(scratch);
    }
}
