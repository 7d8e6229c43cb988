//! Clients blocked on keys.
//!
//! A command that finds no data registers a [`BlockedCommand`] on its keys, and its connection
//! sleeps without buffers. A writer to one of the keys reruns the command before unlocking the slot
//! ([`ExecutionContext::serve_waiting`]) and stores the reply. Clients are thus served in FIFO
//! order, and no other client sees the element in between. A timeout, `CLIENT UNBLOCK`, a role
//! change or a disconnect ends the wait without running the command.
//!
//! **Invariants:** a wait ends exactly once, decided under its lock. A blocked command runs under
//! the role and locks of the writer that serves it, and its reply is sent only if that role still
//! holds (rule 10 of the failover protocol).
//!
//! **Lock order:** slots, the blocked command, the keyspace's side table. While a blocked command
//! is locked, only the side table may be waited for.

use std::any::Any;
use std::future::poll_fn;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{Ordering, fence};
use std::task::{Poll, Waker};
use std::time::Duration;

use parking_lot::Mutex;
use slotward_commands::{CommandId, Flags, WaitFor};
use slotward_keyspace::{Db, DbIndex, ExpiryPolicy, Key, Locked, ReadyKey, Waiter, Waiting};
use slotward_resp::{Args, OwnedArgs, Protocol, Reply};
use slotward_types::{ReplOffset, Slot, UnixMillis, slot_of};

use crate::execution::admission::Admission;
use crate::execution::call::Exec;
use crate::execution::conn::{Conn, End, Replies};
use crate::execution::copies::Copies;
use crate::execution::data_command::DataCall;
use crate::execution::execute::ExecutionContext;
use crate::execution::locking;
use crate::execution::worker::{Lent, Worker};
use crate::execution::writing::deliver_mail;
use crate::node::Node;
use crate::node::role::RoleWord;
use crate::platform::clock::{self, Ticks};
use crate::platform::stream::{Stream, poll_read_vec};
use crate::services::clients::Client;

/// Maximum input buffered for a blocked client before reading stops.
const SENT_AHEAD_MAX: usize = 1 << 20;

const ROLE_CHANGED: &str = "UNBLOCKED force unblock from blocking operation, instance state changed \
                            (master -> replica?)";
const BY_COMMAND: &str = "UNBLOCKED client unblocked via CLIENT UNBLOCK";

/// The command of a blocked client.
pub(crate) struct Wait {
    client: Arc<Client>,
    id: CommandId,
    args: OwnedArgs,
    db: DbIndex,
    protocol: Protocol,
    until: Option<UnixMillis>,
    /// The slots of all its keys, ascending.
    slots: Vec<Slot>,
    /// The slots needed whichever key becomes ready.
    needed: Vec<Slot>,
    /// Set if it waits for acknowledgements of its writes instead of keys.
    copies: Option<Copies>,
    /// A replica may serve it: it only reads, and the client sent `READONLY`.
    any_copy_does: bool,
    /// The reply on timeout, for a command that accepts a partial result.
    less: Mutex<Option<Vec<u8>>>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The wait has ended. The connection may already have taken the reply.
    ended: bool,
    answer: Option<Answer>,
    waker: Option<Waker>,
}

/// The reply that ends a wait.
pub(crate) struct Answer {
    bytes: Vec<u8>,
    /// The role it was produced in, if it exposes data.
    word: Option<RoleWord>,
    /// The log offset after the command's effect, if it was executed and thus counted.
    executed: Option<ReplOffset>,
    /// Close the connection after this reply.
    last: bool,
}

/// The connection's handle to its blocked command. Dropping it leaves the wait queues.
pub(crate) struct Blocked {
    wait: Arc<Wait>,
    _place: Option<Waiting>,
}

/// A blocked client cannot be served because a slot it needs is locked.
#[derive(Debug)]
pub(crate) struct Missing {
    /// The locked slot.
    slot: Slot,
    /// The slots of the ready keys not yet served.
    pub(crate) ready: Vec<Slot>,
}

impl Wait {
    /// Marks the client as blocked on this command.
    fn note(self: &Arc<Self>) {
        let wait: Arc<dyn Any + Send + Sync> = self.clone();
        self.client.set_blocked(Arc::downgrade(&wait), self.until.is_some());
    }

    /// The client's blocked command, if any.
    fn of(client: &Client) -> Option<Arc<Wait>> {
        Some(client.blocked()?.downcast().expect("nothing else blocks clients"))
    }

    /// Stores the reply and immediately marks the client as unblocked.
    fn settle(&self, state: &mut State, answer: Answer) -> Option<Waker> {
        assert!(!state.ended, "a wait ends once");
        state.ended = true;
        state.answer = Some(answer);
        self.client.end_wait();
        state.waker.take()
    }

    /// Ends the wait. Returns `false` if it had already ended.
    fn end(&self, answer: Answer) -> bool {
        let mut state = self.state.lock();
        if state.ended {
            return false;
        }
        let waker = self.settle(&mut state, answer);
        drop(state);
        waker.into_iter().for_each(Waker::wake);
        true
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
    fn time_out(&self, node: &Node) -> bool {
        let word = Some(node.role.load());
        let mut reply = Reply::new(Vec::new(), self.protocol);
        match self.copies {
            None => match &*self.less.lock() {
                Some(less) => reply.raw(less),
                None => reply.null_array(),
            },
            Some(copies) => copies.write(node, &mut reply),
        }
        let executed = self.copies.map(|copies| copies.offset);
        self.end(Answer { bytes: reply.into_buffer(), word, executed, last: false })
    }

    fn refuse(&self, text: &str, last: bool) -> bool {
        let mut reply = Reply::new(Vec::new(), self.protocol);
        reply.error(text);
        self.end(Answer { bytes: reply.into_buffer(), word: None, executed: None, last })
    }

    /// The redirect or error reply if one of its slots is no longer served here.
    fn redirect(&self, node: &Node) -> Option<String> {
        let lost = self.slots.iter().find(|slot| !node.served.contains(**slot))?;
        let settings = &node.live.load().settings;
        if !settings.cluster_enabled {
            return None;
        }
        let map = node.slot_map.load();
        let route = map.route(*lost, self.any_copy_does, settings.cluster_require_full_coverage);
        route.refusal(&self.client.viewpoint(settings))
    }
}

impl ExecutionContext<'_> {
    /// Blocks the client after its command found no data. The caller holds the keys' slots.
    #[cold]
    pub(crate) fn block(
        &mut self,
        data: &DataCall<'_>,
        what: WaitFor,
        start: usize,
        locked: &Locked<'static>,
    ) {
        let less = what.takes_less.then(|| self.reply.as_bytes()[start..].to_vec());
        self.reply.truncate(start);
        if self.node.observe.has_watchers() {
            self.show(data.id, data.argv);
        }
        let keyspace = self.node.keyspace;
        let mut indexes = Vec::new();
        // The keys were validated before execution.
        let _ = self.node.commands.registry().keys_of(data.id, data.argv, &mut indexes);
        let slots_of = |indexes: &mut dyn Iterator<Item = usize>| {
            let mut slots: Vec<Slot> = indexes.map(|index| slot_of(&data.argv[index])).collect();
            slots.sort_unstable();
            slots.dedup();
            slots
        };
        let slots = slots_of(&mut indexes.iter().copied());
        let others = indexes.iter().copied().filter(|index| !what.keys.contains(index));
        let wait = Arc::new(Wait {
            client: self.conn.client.clone(),
            id: data.id,
            needed: slots_of(&mut others.into_iter()),
            copies: None,
            any_copy_does: self.conn.readonly
                && data.flags.has(Flags::READ)
                && !data.flags.has(Flags::WRITE),
            slots,
            db: self.conn.db,
            protocol: self.conn.protocol,
            until: what.until,
            less: Mutex::new(less),
            state: Mutex::default(),
            args: what.again.unwrap_or_else(|| data.argv.into()),
        });
        let keys: Vec<Key<'_>> = what.keys.map(|index| keyspace.key(&data.argv[index])).collect();
        let waiter: Waiter = wait.clone();
        let place = keyspace.wait_for(locked, wait.db, &keys, what.wanted, &waiter);
        wait.note();
        // Pairs with the fence in `on_role`: either it sees this wait, or we see the role change.
        fence(Ordering::SeqCst);
        if self.node.role.load() != self.admission.word {
            wait.refuse(ROLE_CHANGED, true);
        } else if let Some(text) = wait.redirect(self.node) {
            wait.refuse(&text, false);
        }
        self.conn.blocked = Some(Box::new(Blocked { wait, _place: Some(place) }));
    }

    /// Serves, in order, the clients blocked on ready keys in the locked slots.
    ///
    /// # Errors
    /// If a command needs another slot that is locked: see [`serve_waiting_in`].
    #[cold]
    pub(crate) fn serve_waiting(&mut self, locked: &mut Locked<'static>) -> Result<(), Missing> {
        assert!(
            self.conn.propagated.is_none(),
            "blocked clients are served only after a transaction ends"
        );
        // While a master refuses writes, the keys stay ready for later.
        if self.admission.word.is_master() && self.admission.refusal(Flags::WRITE).is_some() {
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
                    let left = &ready[at..];
                    left.iter().for_each(|key| keyspace.put_ready_back(key));
                    return Err(Missing { slot, ready: left.iter().map(|key| key.slot).collect() });
                }
            }
        }
    }

    fn serve_key(&mut self, key: &ReadyKey, locked: &mut Locked<'static>) -> Result<(), Slot> {
        let node = self.node;
        let mut after = 0;
        loop {
            let held = {
                let (now, limits) = (self.admission.now, &self.admission.live.data.limits);
                // Only peek: leave an expired key for others to delete.
                let policy = ExpiryPolicy::Hide;
                let mut db = Db::new(node.keyspace, locked, key.db, now, policy, limits);
                db.kind(&db.key(&key.key))
            };
            let Some((number, waiter)) = node.keyspace.next_waiter(key, after, held) else {
                return Ok(());
            };
            after = number;
            let wait = waiter.downcast::<Wait>().expect("nothing else waits in this process");
            let mut state = wait.state.lock();
            let is_write = node.commands.info(wait.id).flags.has(Flags::WRITE);
            let refused = is_write && self.admission.refusal(Flags::WRITE).is_some();
            if state.ended || refused {
                continue;
            }
            for slot in wait.slots.iter().copied() {
                if locked.holds(slot) {
                    continue;
                }
                match node.keyspace.try_lock(slot) {
                    Some(guard) => locked.insert_free(guard),
                    None if wait.needed.contains(&slot) => return Err(slot),
                    // Run without this key, which had no data for the command.
                    None => {}
                }
            }
            if let Some(answer) = self.run_for(&wait, locked, held.is_none()) {
                let waker = wait.settle(&mut state, answer);
                drop(state);
                node.keyspace.end_wait(key, number);
                waker.into_iter().for_each(Waker::wake);
            }
        }
    }

    /// Runs a blocked command. Returns `None` if it stays blocked. A command that accepts partial
    /// results stops waiting when its key is deleted.
    fn run_for(
        &mut self,
        wait: &Wait,
        locked: &mut Locked<'static>,
        is_gone: bool,
    ) -> Option<Answer> {
        let info = *self.node.commands.info(wait.id);
        let Exec::Data(run) = info.exec else { unreachable!("only data commands wait for keys") };
        let argv: Args<'_> = wait.args.as_args();
        let slot = if let [slot] = wait.slots[..] { Some(slot) } else { None };
        if let Some(text) = self.refusal_of_waiting(&wait.client, wait.db.0, (wait.id, argv)) {
            return Some(self.refuse_waiting(wait, &text));
        }
        let actor = wait.client.id;
        let data = DataCall { id: wait.id, flags: info.flags, run, argv, key: None, slot, actor };
        let db = std::mem::replace(&mut self.conn.db, wait.db);
        let replies = std::mem::replace(&mut self.conn.replies, Replies::On);
        // Do not track its reads for this connection.
        let listening = std::mem::replace(&mut self.conn.listening, false);
        // Attribute the command to the blocked client.
        let client = std::mem::replace(&mut self.conn.client, wait.client.clone());
        let last_write = self.conn.last_write;
        let mut reply = Reply::new(Vec::new(), wait.protocol);
        let mut context = ExecutionContext {
            node: self.node,
            worker: self.worker,
            conn: &mut *self.conn,
            admission: self.admission,
            reply: &mut reply,
            effects: &mut *self.effects,
            last: &mut *self.last,
            input: self.input,
        };
        let outcome = context.call_and_propagate(&data, locked);
        let what = if outcome.is_ok() { context.effects.take_wait() } else { None };
        let waits_on = what.is_some_and(|what| !(what.takes_less && is_gone));
        if !waits_on {
            context.settle(wait.id, 0, outcome, argv);
        }
        let executed = Some(self.conn.last_write);
        self.conn.db = db;
        self.conn.replies = replies;
        self.conn.listening = listening;
        self.conn.client = client;
        self.conn.last_write = last_write;
        let word = Some(self.admission.word);
        if waits_on {
            if let Some(less) = &mut *wait.less.lock() {
                *less = reply.into_buffer();
            }
            return None;
        }
        Some(Answer { bytes: reply.into_buffer(), word, executed, last: false })
    }

    /// Rejects a blocked command that is no longer permitted.
    #[cold]
    fn refuse_waiting(&self, wait: &Wait, text: &str) -> Answer {
        let stats = &self.worker.stats;
        stats.command(wait.id.index()).rejected.add(1);
        stats.on_error(text);
        let mut reply = Reply::new(Vec::new(), wait.protocol);
        reply.error(text);
        // Mark it as counted, so that delivery does not count it again.
        let executed = Some(ReplOffset(0));
        Answer { bytes: reply.into_buffer(), word: None, executed, last: false }
    }

    /// Writes the reply that ended the connection's wait.
    ///
    /// # Errors
    /// If the reply was produced in another role and may no longer be sent.
    pub(crate) fn deliver(&mut self, answer: Answer) -> Result<(), End> {
        if let Some(word) = answer.word {
            if word.is_managed() && word != self.admission.word {
                return Err(End::Dropped);
            }
            self.conn.guard(self.admission.word);
        }
        match answer.executed {
            Some(offset) => self.conn.last_write = self.conn.last_write.max(offset),
            None => self.count_unserved(&answer),
        }
        self.conn.closing |= answer.last;
        let start = self.reply.len();
        self.reply.raw(&answer.bytes);
        self.suppress_reply(start);
        Ok(())
    }

    /// Updates the statistics for a command that was unblocked without being executed.
    fn count_unserved(&mut self, answer: &Answer) {
        let stats = &self.worker.stats;
        let counters = stats.command(usize::from(self.conn.last_command));
        stats.commands.add(1);
        counters.calls.add(1);
        if let Some(error) = answer.bytes.strip_prefix(b"-") {
            counters.failed.add(1);
            stats.on_error(&String::from_utf8_lossy(error));
        }
    }
}

/// Blocks the connection until its writes have enough acknowledgements.
pub(crate) fn wait_for_copies(conn: &mut Conn, copies: Copies, until: Option<UnixMillis>) {
    let wait = Arc::new(Wait {
        client: conn.client.clone(),
        id: CommandId(conn.last_command),
        args: OwnedArgs::default(),
        db: conn.db,
        protocol: conn.protocol,
        until,
        slots: Vec::new(),
        needed: Vec::new(),
        copies: Some(copies),
        any_copy_does: false,
        less: Mutex::default(),
        state: Mutex::default(),
    });
    wait.note();
    conn.blocked = Some(Box::new(Blocked { wait, _place: None }));
}

/// Serves the clients blocked on ready keys in the locked slots, for callers without a connection.
///
/// # Errors
/// See [`ExecutionContext::serve_waiting`].
pub(crate) fn serve(worker: &Rc<Worker>, locked: &mut Locked<'static>) -> Result<(), Missing> {
    let account = Some(worker.node.acl.node());
    let mut conn = Conn::new(Client::of_the_master(), account, Waker::noop().clone());
    let mut lent = worker.lend();
    let lent = &mut *lent;
    let result = ExecutionContext {
        node: &worker.node,
        worker,
        conn: &mut conn,
        admission: &Admission::new(&worker.node),
        reply: &mut lent.reply,
        effects: &mut lent.effects,
        last: &mut Ticks::now(),
        input: &[],
    }
    .serve_waiting(locked);
    worker.node.tracking.flush();
    result
}

/// Serves the clients blocked on ready keys in these slots, waiting for all required locks.
pub(crate) async fn serve_waiting_in(worker: &Rc<Worker>, slots: Vec<Slot>) {
    for slot in slots {
        let mut needed = vec![slot];
        loop {
            let (_gate, _inside, mut locked) = locking::lock(worker, &needed).await;
            let Err(missing) = serve(worker, &mut locked) else { break };
            needed.push(missing.slot);
            needed.sort_unstable();
            needed.dedup();
        }
    }
    worker.node.replication.wake();
}

/// Waits until the blocked command is served, times out or is unblocked. Input received in the
/// meantime goes to `sent_ahead`.
///
/// # Errors
/// If the client disconnects.
pub(crate) async fn sleep(
    worker: &Rc<Worker>,
    stream: &mut Stream,
    conn: &mut Conn,
    sent_ahead: &mut Vec<u8>,
) -> Result<Answer, End> {
    let node = &worker.node;
    let blocked = conn.blocked.take().expect("the connection is blocked");
    let wait = &blocked.wait;
    let time_left = async {
        match wait.until {
            None => std::future::pending().await,
            Some(until) => {
                let millis = u64::try_from(until.0 - clock::unix_now().0).unwrap_or(0);
                tokio::time::sleep(Duration::from_millis(millis)).await;
            }
        }
    };
    let mut time_left = std::pin::pin!(time_left);
    let copied = async {
        match wait.copies {
            None => std::future::pending().await,
            Some(copies) => copies.gather(node).await,
        }
    };
    let mut copied = std::pin::pin!(copied);
    let mut is_gone = false;
    loop {
        tokio::select! {
            biased;
            () = wait.ended() => break,
            () = conn.mailbox.arrived() => {
                // Blocked clients still receive push messages. These precede a reply that arrives
                // concurrently.
                if let Err(end) = deliver_mail(worker, stream, conn).await {
                    wait.end(Answer { bytes: Vec::new(), word: None, executed: None, last: true });
                    return Err(end);
                }
            }
            outcome = &mut copied => {
                match outcome {
                    Ok(()) => wait.time_out(node),
                    Err(refusal) => wait.refuse(refusal, false),
                };
                break;
            }
            () = &mut time_left => {
                // No effect if the wait has just ended otherwise.
                wait.time_out(node);
                break;
            }
            more = read_ahead(worker, stream, sent_ahead), if sent_ahead.len() < SENT_AHEAD_MAX => {
                if !more {
                    is_gone = true;
                    break;
                }
            }
        }
    }
    if is_gone {
        let nothing = Answer { bytes: Vec::new(), word: None, executed: None, last: true };
        wait.end(nothing);
        return Err(End::Closed);
    }
    let answer = wait.state.lock().answer.take();
    Ok(answer.expect("an ended wait has a reply"))
}

/// Buffers the client's input. Returns `false` on disconnect.
async fn read_ahead(worker: &Rc<Worker>, stream: &mut Stream, into: &mut Vec<u8>) -> bool {
    let read = poll_fn(|context| {
        let mut lent: Lent = worker.lend();
        let Poll::Ready(result) = poll_read_vec(stream, context, &mut lent.read) else {
            return Poll::Pending;
        };
        into.extend_from_slice(&lent.read);
        Poll::Ready(result)
    })
    .await;
    let read = read.unwrap_or(0);
    worker.stats.bytes_in.add(read as u64);
    read > 0
}

/// The mode of `CLIENT UNBLOCK`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Force {
    /// As if the command had timed out.
    Timeout,
    /// With an error.
    Error,
}

/// Unblocks a client. Returns `false` if it was not blocked.
pub(crate) fn unblock(node: &Node, client: &Client, force: Force) -> bool {
    let Some(wait) = Wait::of(client) else { return false };
    match force {
        Force::Timeout => wait.time_out(node),
        Force::Error => wait.refuse(BY_COMMAND, false),
    }
}

/// Call after a role change. Unblocks all clients if the node is no longer a master.
pub(crate) fn on_role(node: &Node) {
    fence(Ordering::SeqCst);
    if node.role.load().is_master() {
        return;
    }
    for wait in node.clients.all().iter().filter_map(|client| Wait::of(client)) {
        wait.refuse(ROLE_CHANGED, true);
    }
}

/// Call after the served slots change. Redirects clients blocked on slots that moved away.
pub(crate) fn on_slots(node: &Node) {
    fence(Ordering::SeqCst);
    for wait in node.clients.all().iter().filter_map(|client| Wait::of(client)) {
        if let Some(text) = wait.redirect(node) {
            wait.refuse(&text, false);
        }
    }
}

impl std::fmt::Debug for Wait {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "BlockedCommand({:?})", self.args)
    }
}
