//! Clients blocked on keys.
//!
//! A command that finds no data registers a [`BlockedCommand`] on its keys, and its connection
//! sleeps without buffers. A writer to one of the keys reruns the command before unlocking the slot
//! ([`ExecutionContext::serve_blocked`]) and stores the reply. Clients are thus served in FIFO
//! order, and no other client sees the element in between. A timeout, `CLIENT UNBLOCK`, a role
//! change or a disconnect ends the wait without running the command.
//!
//! **Invariants:** a wait ends exactly once, decided under its lock. A blocked command runs under
//! the role and locks of the writer that serves it, and its reply is sent only if that role still
//! holds.
//!
//! **Lock order:** slots, the blocked command, the keyspace's side table. While a blocked command
//! is locked, only the side table may be waited for.

pub mod wait_acks;

use std::any::Any;
use std::future::poll_fn;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{Ordering, fence};
use std::task::{Poll, Waker, ready};
use std::time::Duration;

use parking_lot::Mutex;
use slotward_clients::client_buffers::Buffer;
use slotward_clients::pause::Paused;
use slotward_clients::registry::{Client, mark};
use slotward_commands::{CommandId, Flags, WaitFor};
use slotward_keyspace::{
    Db, DbIndex, ExpiryPolicy, Key, Locked, ReadyKey, WaitRegistration, Waiter,
};
use slotward_proxy::Rejection;
use slotward_resp::{OwnedArgs, Protocol, Reply, encode_command};
use slotward_runtime::clock;
use slotward_runtime::stream::{Stream, poll_read_vec};
use slotward_types::{Millis, ReplOffset, Slot, UnixMillis, slot_of};
use tokio::sync::watch;

use crate::blocking::wait_acks::AckTarget;
use crate::connection::batch::Batch;
use crate::connection::caller::Caller;
use crate::connection::session::ClientSession;
use crate::connection::{CloseReason, Conn};
use crate::locks;
use crate::node::Node;
use crate::node::role::RoleWord;
use crate::output::output_buffer;
use crate::output::writing::deliver_pushes;
use crate::pipeline::admission::Admission;
use crate::pipeline::context::ExecutionContext;
use crate::pipeline::{Check, Origin, Request, Stop};
use crate::state::regions::Mode;
use crate::state::tier::PinnedKey;
use crate::unit::Unit;
use crate::worker::{PooledScratch, Worker};

const ROLE_CHANGED: &str = "UNBLOCKED force unblock from blocking operation, instance state changed \
                            (master -> replica?)";
const CLIENT_UNBLOCKED: &str = "UNBLOCKED client unblocked via CLIENT UNBLOCK";

/// The command of a blocked client.
pub struct BlockedCommand {
    client: Arc<Client>,
    id: CommandId,
    args: OwnedArgs,
    db: DbIndex,
    protocol: Protocol,
    no_touch: bool,
    deadline: Option<UnixMillis>,
    /// The slots of all the command's keys, ascending.
    slots: Vec<Slot>,
    /// The slots needed whichever key becomes ready.
    required_slots: Vec<Slot>,
    /// Set if the client waits for acknowledgements of its writes instead of keys.
    ack_target: Option<AckTarget>,
    /// Whether a replica may serve the command: it only reads, and the client sent `READONLY`.
    replica_ok: bool,
    /// The reply on timeout, for a command that accepts a partial result.
    partial_reply: Mutex<Option<Vec<u8>>>,
    /// For a command that time alone can satisfy: its first key, and when to run it again.
    retry: Option<(usize, watch::Sender<UnixMillis>)>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The wait has ended. The connection may already have taken the reply.
    ended: bool,
    reply: Option<UnblockReply>,
    waker: Option<Waker>,
}

/// The reply that ends a wait.
pub struct UnblockReply {
    bytes: Vec<u8>,
    /// The node's role when the reply was produced, if the reply exposes data.
    role: Option<RoleWord>,
    /// The log offset after the command's effect, or 0 if it had none. `Some` also means that the
    /// statistics already count the command.
    executed_offset: Option<ReplOffset>,
    /// Close the connection after this reply.
    closes: bool,
}

/// The connection's handle to its blocked command. Dropping it leaves the wait queues.
pub struct Blocked {
    wait: Arc<BlockedCommand>,
    _registration: Option<WaitRegistration>,
    /// The keys that it does not wait for, such as the destination of `BLMOVE`.
    _pins: Vec<PinnedKey>,
}

impl Drop for Blocked {
    fn drop(&mut self) {
        self.wait.client.buffers.set(Buffer::Blocked, 0);
    }
}

/// A blocked client cannot be served because a slot it needs is locked.
#[derive(Debug)]
pub struct SlotContended {
    /// The locked slot.
    slot: Slot,
    /// The slots of the ready keys not yet served.
    pub(crate) ready: Vec<Slot>,
}

impl Blocked {
    /// The command that waits.
    pub fn command(&self) -> Arc<BlockedCommand> {
        self.wait.clone()
    }
}

impl UnblockReply {
    /// A reply from another node, which has counted the command.
    pub(crate) fn forwarded(bytes: Vec<u8>) -> UnblockReply {
        UnblockReply { bytes, role: None, executed_offset: Some(ReplOffset(0)), closes: false }
    }
}

impl BlockedCommand {
    /// Whether the command runs at another node, so that this node's role does not matter.
    fn is_forwarded(&self) -> bool {
        self.slots.is_empty() && self.ack_target.is_none()
    }

    /// Ends a wait that cannot continue here. A proxy resumes it elsewhere.
    fn interrupt(&self, text: &str, closes: bool) -> bool {
        if !self.client.has_flag(mark::PROXY_LINK) {
            return self.fail(text, closes);
        }
        let mut command = Vec::new();
        let mut bytes = Vec::new();
        encode_command(&mut command, self.args.as_args().iter());
        let remaining = self.deadline.map(|at| Millis((at.0 - clock::unix_now().0).max(0) as u64));
        match self.ack_target {
            Some(_) => Rejection::Unavailable(text.into()).encode(&mut bytes),
            None => Rejection::Unblocked { remaining, command: &command }.encode(&mut bytes),
        }
        self.end(UnblockReply::forwarded(bytes))
    }

    /// Marks the client as blocked on this command.
    fn mark_blocked(self: &Arc<Self>) {
        let wait: Arc<dyn Any + Send + Sync> = self.clone();
        self.client.set_blocked(Arc::downgrade(&wait), self.deadline.is_some());
    }

    /// The client's blocked command, if any.
    fn of(client: &Client) -> Option<Arc<BlockedCommand>> {
        Some(client.blocked()?.downcast().expect("the wait is a BlockedCommand"))
    }

    /// Stores the reply and immediately marks the client as unblocked.
    fn complete(&self, state: &mut State, reply: UnblockReply) -> Option<Waker> {
        assert!(!state.ended, "the wait has already ended");
        state.ended = true;
        state.reply = Some(reply);
        self.client.clear_blocked();
        state.waker.take()
    }

    /// Ends the wait. Returns `false` if it had already ended.
    fn end(&self, reply: UnblockReply) -> bool {
        let mut state = self.state.lock();
        if state.ended {
            return false;
        }
        let waker = self.complete(&mut state, reply);
        drop(state);
        waker.into_iter().for_each(Waker::wake);
        true
    }

    /// Completes when the command should run again, and returns one of its keys.
    async fn retry_due(&self) -> &[u8] {
        /// Applies if the command cannot run, for example during a pause.
        const FALLBACK_MS: i64 = 100;
        let Some((key_index, retry_at)) = &self.retry else { return std::future::pending().await };
        let mut changes = retry_at.subscribe();
        loop {
            let at = *changes.borrow_and_update();
            tokio::select! {
                () = sleep_until(Some(at)) => break,
                _ = changes.changed() => {}
            }
        }
        retry_at.send_replace(UnixMillis(clock::unix_now().0 + FALLBACK_MS));
        self.args.as_args().get(*key_index).expect("the command has this key")
    }

    /// Completes when the wait has ended.
    async fn ended(&self) {
        poll_fn(|context| {
            let mut state = self.state.lock();
            if state.ended {
                return Poll::Ready(());
            }
            state.waker = Some(context.waker().clone());
            Poll::Pending
        })
        .await;
    }

    /// Ends the wait with the timeout reply, or the current acknowledgement count. Both expose
    /// data, so the role is recorded.
    pub(crate) fn time_out(&self, node: &Node) -> bool {
        // For a proxy, a dropped timeout would look like a write with an unknown outcome.
        let is_proxied = self.is_forwarded()
            || (self.client.has_flag(mark::PROXY_LINK) && self.ack_target.is_none());
        let role = (!is_proxied).then(|| node.role.load());
        let mut reply = Reply::new(Vec::new(), self.protocol);
        match self.ack_target {
            None => match &*self.partial_reply.lock() {
                Some(partial_reply) => reply.raw(partial_reply),
                None => reply.null_array(),
            },
            Some(ack_target) => ack_target.write(node, &mut reply),
        }
        let executed_offset = self.ack_target.map(|ack_target| ack_target.offset);
        self.end(UnblockReply { bytes: reply.into_buffer(), role, executed_offset, closes: false })
    }

    fn fail(&self, text: &str, closes: bool) -> bool {
        let mut reply = Reply::new(Vec::new(), self.protocol);
        reply.error(text);
        self.end(UnblockReply {
            bytes: reply.into_buffer(),
            role: None,
            executed_offset: None,
            closes,
        })
    }

    /// The reply, if the wait has ended.
    pub(crate) fn take_reply(&self) -> Option<UnblockReply> {
        self.state.lock().reply.take()
    }

    /// The client, as it was when it blocked. Its user's permissions may have changed since.
    fn caller(&self) -> Caller {
        Caller {
            db: self.db,
            protocol: self.protocol,
            no_touch: self.no_touch,
            last_command: self.id.0,
            ..Caller::of(self.client.clone())
        }
    }

    /// The redirect or error reply if one of the command's slots is no longer served here.
    fn redirect(&self, node: &Node) -> Option<String> {
        let moved_slot =
            self.slots.iter().find(|slot| !node.cluster.served_slots.contains(**slot))?;
        let settings = &node.live.load().settings;
        if !settings.cluster_enabled {
            return None;
        }
        let map = node.cluster.slot_map.load();
        let route = map.route(*moved_slot, self.replica_ok, settings.cluster_require_full_coverage);
        route.error_reply(&self.client.viewpoint(settings))
    }
}

impl ExecutionContext<'_> {
    /// Blocks the client after its command found no data. The caller holds the keys' slots.
    #[cold]
    pub(crate) fn block(
        &mut self,
        request: &Request<'_>,
        wait_for: WaitFor,
        start: usize,
        locked: &mut Locked<'static>,
    ) {
        let mut indexes = Vec::new();
        // The keys were validated before execution.
        let _result =
            self.node.commands.registry().key_indexes(request.id, request.argv, &mut indexes);
        let others = indexes.iter().copied().filter(|index| !wait_for.keys.contains(index));
        let pins =
            self.pin_keys(others.clone().filter_map(|index| request.argv.get(index)), locked);
        let allocated_before = slotward_allocator::thread_allocated_bytes();
        let partial_reply =
            wait_for.accepts_partial.then(|| self.reply.as_bytes()[start..].to_vec());
        self.reply.truncate(start);
        if self.node.observe.has_watchers() {
            self.feed_monitors(request.id, request.argv);
        }
        let keyspace = self.node.keyspace;
        let slots_of = |indexes: &mut dyn Iterator<Item = usize>| {
            let mut slots: Vec<Slot> = indexes.map(|index| slot_of(&request.argv[index])).collect();
            slots.sort_unstable();
            slots.dedup();
            slots
        };
        let slots = slots_of(&mut indexes.iter().copied());
        let wait = Arc::new(BlockedCommand {
            client: self.caller.client.clone(),
            id: request.id,
            required_slots: slots_of(&mut others.into_iter()),
            ack_target: None,
            replica_ok: self.caller.readonly
                && request.flags.contains(Flags::READ)
                && !request.flags.contains(Flags::WRITE),
            slots,
            db: self.caller.db,
            protocol: self.caller.protocol,
            no_touch: self.caller.no_touch,
            deadline: wait_for.deadline,
            partial_reply: Mutex::new(partial_reply),
            retry: wait_for.retry_at.map(|at| (wait_for.keys.start, watch::Sender::new(at))),
            state: Mutex::default(),
            args: wait_for.retry_args.unwrap_or_else(|| request.argv.into()),
        });
        let keys: Vec<Key<'_>> =
            wait_for.keys.map(|index| keyspace.key(&request.argv[index])).collect();
        let waiter: Waiter = wait.clone();
        let registration = keyspace.wait_for(locked, wait.db, &keys, wait_for.wake_mask, &waiter);
        drop(keys);
        let bytes = slotward_allocator::thread_allocated_bytes() - allocated_before;
        wait.client.buffers.set(Buffer::Blocked, bytes.max(0) as u64);
        wait.mark_blocked();
        // Pairs with the fence in `on_role_changed`: either it sees this wait, or we see the role change.
        fence(Ordering::SeqCst);
        if self.node.role.load() != self.admission.role {
            wait.interrupt(ROLE_CHANGED, true);
        } else if let Some(text) = wait.redirect(self.node) {
            wait.interrupt(&text, false);
        }
        self.session.blocked =
            Some(Box::new(Blocked { wait, _registration: Some(registration), _pins: pins }));
    }

    /// Serves, in order, the clients blocked on ready keys in the locked slots.
    ///
    /// # Errors
    /// If a command needs another slot that is locked: see [`serve_blocked_in`].
    #[cold]
    pub(crate) fn serve_blocked(
        &mut self,
        locked: &mut Locked<'static>,
    ) -> Result<(), SlotContended> {
        assert!(!self.unit.is_atomic(), "blocked clients are served only after a transaction ends");
        // While a master refuses or pauses writes, the keys stay ready for later.
        let mode = self.node.regions.gate().mode();
        if self.admission.role.is_master()
            && mode != Mode::Follower
            && (self.node.pause.blocks(true) || self.admission.refuses_writes())
        {
            return Ok(());
        }
        let keyspace = self.node.keyspace;
        loop {
            let ready = keyspace.take_ready(locked);
            if ready.is_empty() {
                return Ok(());
            }
            for (at, key) in ready.iter().enumerate() {
                if let Err(slot) = self.serve_key(key, locked) {
                    let unserved = &ready[at..];
                    unserved.iter().for_each(|key| keyspace.requeue_ready(key));
                    return Err(SlotContended {
                        slot,
                        ready: unserved.iter().map(|key| key.slot).collect(),
                    });
                }
            }
        }
    }

    fn serve_key(&mut self, key: &ReadyKey, locked: &mut Locked<'static>) -> Result<(), Slot> {
        let node = self.node;
        let mut last_waiter = 0;
        loop {
            let kind = {
                let now = self.admission.now;
                let limits = &self.admission.live.data.limits;
                // Only peek: leave an expired key for others to delete.
                let policy = ExpiryPolicy::Hide;
                let mut db = Db::new(node.keyspace, locked, key.db, now, policy, limits);
                db.kind(&db.key(&key.key))
            };
            let Some((waiter_id, waiter)) = node.keyspace.next_waiter(key, last_waiter, kind)
            else {
                return Ok(());
            };
            last_waiter = waiter_id;
            let wait = waiter.downcast::<BlockedCommand>().expect("the waiter is a BlockedCommand");
            let mut state = wait.state.lock();
            if state.ended || wait.client.is_killed() {
                continue;
            }
            for slot in wait.slots.iter().copied() {
                if locked.holds(slot) {
                    continue;
                }
                match node.keyspace.try_lock(slot) {
                    Some(guard) => locked.insert_unordered(guard),
                    None if wait.required_slots.contains(&slot) => return Err(slot),
                    // Run without this key, which had no data for the command.
                    None => {}
                }
            }
            if let Some(reply) = self.run_blocked(&wait, locked, kind.is_none()) {
                let waker = wait.complete(&mut state, reply);
                drop(state);
                node.keyspace.end_wait(key, waiter_id);
                waker.into_iter().for_each(Waker::wake);
            }
        }
    }

    /// Runs a blocked command in its client's name. Returns `None` if it stays blocked.
    fn run_blocked(
        &mut self,
        wait: &BlockedCommand,
        locked: &mut Locked<'static>,
        is_deleted: bool,
    ) -> Option<UnblockReply> {
        let mut conn = Conn::local(wait.caller());
        let mut unit = Unit { was_blocked: true, ..Unit::default() };
        let mut reply = Reply::new(Vec::new(), wait.protocol);
        let ExecutionContext { worker, admission, effects, last_tick, .. } = self;
        let attempt = ExecutionContext::new(
            worker, &mut conn, &mut unit, admission, &mut reply, effects, last_tick,
        )
        .try_blocked(wait, locked, is_deleted);
        match attempt {
            Ok(true) => Some(UnblockReply {
                bytes: reply.into_buffer(),
                role: Some(self.admission.role),
                executed_offset: Some(conn.caller.last_write),
                closes: false,
            }),
            Ok(false) => {
                if let Some(partial_reply) = &mut *wait.partial_reply.lock() {
                    *partial_reply = reply.into_buffer();
                }
                None
            }
            // The node may accept writes again. If its role ends instead, so does the wait.
            Err(Stop::Reject(Check::Role, _) | Stop::Wait(_) | Stop::Readmit) => None,
            Err(Stop::Reject(_, text)) => Some(self.reject_blocked(wait, &text)),
        }
    }

    /// Returns whether the command has its reply. One that accepts a partial result stops waiting
    /// when its key is deleted. The writer commits it together with its own command.
    fn try_blocked(
        &mut self,
        wait: &BlockedCommand,
        locked: &mut Locked<'static>,
        is_deleted: bool,
    ) -> Result<bool, Stop> {
        let request =
            Request { slots: &wait.slots, ..Request::new(self.node, wait.id, wait.args.as_args()) };
        let admitted = self.admit(Origin::Unblocked, &request)?;
        let ready = self.check_locked(admitted, locked)?;
        let completion = self.execute(ready, locked);
        if completion.outcome.is_ok()
            && let Some(wait_for) = self.effects.take_wait()
        {
            if let (Some((_, retry)), Some(at)) = (&wait.retry, wait_for.retry_at) {
                retry.send_replace(at);
            }
            if !(wait_for.accepts_partial && is_deleted) {
                return Ok(false);
            }
        }
        self.complete_nested(completion);
        Ok(true)
    }

    /// Rejects a blocked command that is no longer permitted.
    #[cold]
    fn reject_blocked(&self, wait: &BlockedCommand, text: &str) -> UnblockReply {
        let stats = &self.worker.stats;
        stats.command(wait.id.index()).rejected.add(1);
        stats.on_error(text);
        let mut reply = Reply::new(Vec::new(), wait.protocol);
        reply.error(text);
        // Mark the command as counted, so that delivery does not count it again.
        let executed_offset = Some(ReplOffset(0));
        UnblockReply { bytes: reply.into_buffer(), role: None, executed_offset, closes: false }
    }

    /// Writes the reply that ended the connection's wait.
    ///
    /// # Errors
    /// If the reply was produced in another role and may no longer be sent.
    pub fn deliver(&mut self, reply: UnblockReply) -> Result<(), CloseReason> {
        if let Some(role) = reply.role {
            if role.is_managed() && role != self.admission.role {
                return Err(CloseReason::Dropped);
            }
            self.output.pin_role(self.admission.role);
        }
        match reply.executed_offset {
            Some(offset) => {
                self.output.has_written |= offset > ReplOffset(0);
                self.caller.last_write = self.caller.last_write.max(offset);
            }
            None => self.count_unserved(&reply),
        }
        self.session.closing |= reply.closes;
        if reply.closes && self.redirect_writer() {
            return Ok(());
        }
        let start = self.reply.len();
        self.reply.raw(&reply.bytes);
        self.suppress_reply(start);
        Ok(())
    }

    /// Updates the statistics for a command that was unblocked without being executed.
    fn count_unserved(&mut self, reply: &UnblockReply) {
        let stats = &self.worker.stats;
        let counters = stats.command(usize::from(self.caller.last_command));
        stats.commands.add(1);
        counters.calls.add(1);
        if let Some(error) = reply.bytes.strip_prefix(b"-") {
            counters.failed.add(1);
            stats.on_error(&String::from_utf8_lossy(error));
        }
    }
}

/// Blocks the connection until its writes have enough acknowledgements.
pub(crate) fn wait_for_acks(
    caller: &Caller,
    session: &mut ClientSession,
    ack_target: AckTarget,
    deadline: Option<UnixMillis>,
) {
    session.blocked = Some(wait_without_keys(caller, Some(ack_target), deadline));
}

/// Blocks a proxy client while its command runs at another node.
pub(crate) fn wait_for_owner(caller: &Caller, session: &mut ClientSession) {
    session.blocked = Some(wait_without_keys(caller, None, None));
}

fn wait_without_keys(
    caller: &Caller,
    ack_target: Option<AckTarget>,
    deadline: Option<UnixMillis>,
) -> Box<Blocked> {
    let wait = Arc::new(BlockedCommand {
        client: caller.client.clone(),
        id: CommandId(caller.last_command),
        args: OwnedArgs::default(),
        db: caller.db,
        protocol: caller.protocol,
        no_touch: caller.no_touch,
        deadline,
        slots: Vec::new(),
        required_slots: Vec::new(),
        ack_target,
        replica_ok: false,
        partial_reply: Mutex::default(),
        retry: None,
        state: Mutex::default(),
    });
    wait.mark_blocked();
    Box::new(Blocked { wait, _registration: None, _pins: Vec::new() })
}

/// Serves the clients blocked on ready keys in the locked slots, for callers without a connection.
///
/// # Errors
/// See [`ExecutionContext::serve_blocked`].
pub fn serve(worker: &Rc<Worker>, locked: &mut Locked<'static>) -> Result<(), SlotContended> {
    let mut conn = Conn::local(Caller::for_replay(&worker.node, DbIndex(0)));
    let mut scratch = worker.take_scratch();
    let mut batch = Batch::new(worker, &mut conn, &mut scratch, Admission::new(&worker.node));
    let result = batch.context().serve_blocked(locked);
    worker.node.tracking.flush();
    result
}

/// Serves the clients blocked on ready keys in these slots, waiting for all required locks.
pub async fn serve_blocked_in(worker: &Rc<Worker>, slots: Vec<Slot>) {
    for slot in slots {
        let mut needed = vec![slot];
        loop {
            let (_barrier, mut locked) = locks::lock(worker, &needed).await;
            let Err(contended) = serve(worker, &mut locked) else { break };
            needed.push(contended.slot);
            needed.sort_unstable();
            needed.dedup();
        }
    }
    worker.node.replication.wake();
}

/// Waits until the blocked command is served, times out or is unblocked. Input received in the
/// meantime goes to `input`.
///
/// # Errors
/// If the client disconnects.
pub async fn sleep(
    worker: &Rc<Worker>,
    stream: &mut Stream,
    conn: &mut Conn,
    input: &mut Vec<u8>,
) -> Result<UnblockReply, CloseReason> {
    let node = &worker.node;
    let blocked = conn.session.blocked.take().expect("the connection is blocked");
    let wait = &blocked.wait;
    let mut timeout = std::pin::pin!(async {
        sleep_until(wait.deadline).await;
        // A handover gives up the lease, without which this reply would end the connection. The
        // change of role then redirects the client.
        while node.pause.hold_mode() == Paused::Everything && !wait.is_forwarded() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    });
    let acked = async {
        match wait.ack_target {
            None => std::future::pending().await,
            Some(ack_target) => ack_target.wait_until_met(node).await,
        }
    };
    let mut acked = std::pin::pin!(acked);
    let mailbox = conn.session.mailbox().clone();
    let mut is_disconnected = false;
    loop {
        tokio::select! {
            biased;
            () = wait.ended() => break,
            () = mailbox.wait_for_message(), if conn.output.buffer.is_none() => {
                // Blocked clients still receive push messages. These precede a reply that arrives
                // concurrently.
                if let Err(end) = deliver_pushes(worker, stream, conn).await {
                    wait.end(UnblockReply { bytes: Vec::new(), role: None, executed_offset: None, closes: true });
                    return Err(end);
                }
            }
            outcome = &mut acked => {
                match outcome {
                    Ok(()) => wait.time_out(node),
                    Err(refusal) => wait.fail(refusal, false),
                };
                break;
            }
            () = &mut timeout => {
                // No effect if the wait has just ended otherwise.
                wait.time_out(node);
                break;
            }
            key = wait.retry_due() => Box::pin(retry(worker, wait.db, key)).await,
            is_open = serve_socket(worker, stream, conn, input) => {
                if !is_open {
                    is_disconnected = true;
                    break;
                }
            }
        }
    }
    if is_disconnected {
        let no_reply =
            UnblockReply { bytes: Vec::new(), role: None, executed_offset: None, closes: true };
        // A peer that has only shut down its writes can still get an element popped meanwhile.
        if wait.end(no_reply) || !conn.caller.client.has_flag(mark::PROXY_LINK) {
            return Err(CloseReason::Closed);
        }
    }
    Ok(wait.take_reply().expect("an ended wait has a reply"))
}

async fn sleep_until(deadline: Option<UnixMillis>) {
    let Some(deadline) = deadline else { return std::future::pending().await };
    let millis = u64::try_from(deadline.0 - clock::unix_now().0).unwrap_or(0);
    tokio::time::sleep(Duration::from_millis(millis)).await;
}

/// Runs the commands that are blocked on a key, although it has not changed.
async fn retry(worker: &Rc<Worker>, db: DbIndex, key: &[u8]) {
    let node = &worker.node;
    let key = worker.node.keyspace.key(key);
    let (_barrier_guard, guard) = worker.lock(key.slot).await;
    if !node.pause.blocks(true) && node.may_read(key.slot) {
        node.keyspace.mark_ready(db, &key);
        // If another slot is locked, the key stays ready for the timer.
        drop(serve(worker, &mut Locked::from(guard)));
        node.replication.wake();
    }
}

/// Writes a blocked client's earlier replies, and buffers its input. Only reading all of it reveals
/// a disconnect. Returns after some progress, with `false` if the connection must be closed.
async fn serve_socket(
    worker: &Rc<Worker>,
    stream: &mut Stream,
    conn: &mut Conn,
    input: &mut Vec<u8>,
) -> bool {
    poll_fn(|context| {
        if conn.output.buffer.is_some()
            && let Poll::Ready(result) = output_buffer::poll(worker, stream, conn, context)
        {
            return Poll::Ready(result.is_ok());
        }
        let mut scratch: PooledScratch = worker.take_scratch();
        let read = ready!(poll_read_vec(stream, context, &mut scratch.read_buffer)).unwrap_or(0);
        input.extend_from_slice(&scratch.read_buffer);
        worker.stats.bytes_in.add(read as u64);
        Poll::Ready(read > 0 && may_buffer(&worker.node, &conn.caller.client, input))
    })
    .await
}

/// Publishes the size of a blocked client's input, and checks it against the limits.
fn may_buffer(node: &Node, client: &Client, input: &Vec<u8>) -> bool {
    let live = node.live.load();
    client.record_input(input.len(), input.capacity() - input.len());
    client.buffers.set(Buffer::Input, input.capacity() as u64);
    node.update_client_memory(&live, client);
    let limit = live.settings.client_query_buffer_limit.min(live.atomic_memory_limit.bytes as u64);
    if input.len() as u64 > limit {
        node.stats.input_limit_disconnects.fetch_add(1, Ordering::Relaxed);
        tracing::warn!(client = client.id, limit, "closing a blocked client: too much input");
        return false;
    }
    true
}

/// The mode of `CLIENT UNBLOCK`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnblockMode {
    /// As if the command had timed out.
    Timeout,
    /// With an error.
    Error,
}

/// Unblocks a client. Returns `false` if it was not blocked.
pub fn unblock(node: &Node, client: &Client, mode: UnblockMode) -> bool {
    let Some(wait) = BlockedCommand::of(client) else { return false };
    match mode {
        UnblockMode::Timeout => wait.time_out(node),
        UnblockMode::Error => wait.fail(CLIENT_UNBLOCKED, false),
    }
}

/// Call after a role change. Unblocks all clients if the node is no longer a master.
pub fn on_role_changed(node: &Node) {
    fence(Ordering::SeqCst);
    if node.role.load().is_master() {
        return;
    }
    node.clients.kill_flagged(mark::MASTER_ONLY);
    interrupt_all(node);
}

/// Unblocks all clients, because the node no longer accepts writes.
pub(crate) fn interrupt_all(node: &Node) {
    let clients = node.clients.all();
    for wait in clients
        .iter()
        .filter_map(|client| BlockedCommand::of(client))
        .filter(|wait| !wait.is_forwarded())
    {
        wait.interrupt(ROLE_CHANGED, true);
    }
}

/// Call after the served slots change. Redirects clients blocked on slots that moved away.
pub(crate) fn on_slots_changed(node: &Node) {
    fence(Ordering::SeqCst);
    for wait in node.clients.all().iter().filter_map(|client| BlockedCommand::of(client)) {
        if let Some(text) = wait.redirect(node) {
            wait.interrupt(&text, false);
        }
    }
}

impl std::fmt::Debug for BlockedCommand {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "BlockedCommand({:?})", self.args)
    }
}
