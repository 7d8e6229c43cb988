//! Sends a client's window in rounds, until every command has a reply.

use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use slotward_clients::acl;
use slotward_clients::proxy::Endpoint;
use slotward_clients::registry::{Client, mark};
use slotward_keyspace::DbIndex;
use slotward_proxy::{CommandOrder, Rejection, RemoteReader, Segment, SegmentReplies, Target};
use slotward_resp::{Args, Protocol, Reply};
use slotward_runtime::clock;
use slotward_runtime::stream::Stream;
use slotward_runtime::working_memory::WorkingMemory;
use slotward_topology::SlotMap;
use slotward_types::{NodeId, slot_of};
use smallvec::SmallVec;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep, sleep_until};

use super::connect::LinkOptions;
use super::header::{Header, flag};
use super::pool::{LinkLease, Sharing};
use super::session::{RemoteWatch, Session, WindowKind};
use super::{RETRY_DELAY_MAX, RETRY_TIMEOUT, delivery, feeds, peers};
use crate::blocking::{self, UnblockReply};
use crate::connection::{CloseReason, Conn, pubsub};
use crate::memory::memory_limits;
use crate::output::writing;
use crate::worker::Worker;

/// Rounds without progress that follow each other at once: enough for `MOVED`, `ASK` and a script.
const IMMEDIATE_ROUNDS: u32 = 3;
/// A larger segment would delay the other clients of a shared link.
const SHARED_SEGMENT_BYTES_MAX: usize = 256 << 10;

const WRITES_UNCONFIRMED: &str = "UNCONFIRMED A master has failed since this connection wrote to it, so those writes may be lost";

/// The state of one window across its rounds.
struct Forwarder<'w> {
    worker: &'w Rc<Worker>,
    client: Arc<Client>,
    options: Rc<LinkOptions>,
    db: DbIndex,
    protocol: Protocol,
    no_touch: bool,
    order: CommandOrder,
    /// Set for a client that tracks keys.
    reader: Option<RemoteReader>,
    sends_scripts: bool,
    /// Cleared once a replica has failed to serve.
    prefers_replicas: bool,
    /// The replies received so far, for which no keys are evicted.
    reply_memory: WorkingMemory,
    idle_rounds: u32,
    retry_deadline: Option<Instant>,
    /// Set for a command that may block.
    block: Option<Block<'w>>,
}

/// The ways in which the entry ends a command that is blocked at its owner.
struct Block<'w> {
    unblocked: &'w Notify,
    /// The original timeout of a command that has been sent again.
    deadline: Option<Instant>,
    is_cancelled: bool,
}

impl Block<'_> {
    async fn cancelled(&mut self) {
        if !self.is_cancelled {
            tokio::select! {
                () = self.unblocked.notified() => {}
                Some(()) = async { sleep_until(self.deadline?).await; Some(()) } => {}
            }
            self.is_cancelled = true;
        }
    }
}

impl Conn {
    /// Forwards the waiting commands and writes their replies. Earlier replies must be flushed.
    pub(crate) async fn forward(
        &mut self,
        worker: &Rc<Worker>,
        stream: &Stream,
    ) -> Result<(), CloseReason> {
        let mut forwarder = Forwarder::new(worker, self);
        while self.session.must_forward() {
            self.caller.client.set_flag(mark::FORWARDING, true);
            forwarder.run_round(self.session.proxy_entry()).await;
            self.caller.client.last_active.store(clock::unix_now().0, Ordering::Relaxed);
            self.caller.client.set_flag(mark::FORWARDING, false);
            check_reply_size(
                worker,
                &forwarder.client,
                self.session.proxy_entry().window.pipeline.held_bytes(),
            )?;
            if self.session.receives_pushes {
                pubsub::deliver_pending(worker);
            }
            let mut scratch = worker.take_scratch();
            self.session.proxy_entry().window.pipeline.take_replies(&mut scratch.reply);
            writing::finish_batch(worker, stream, self, scratch).await?;
        }
        forwarder.finish(self.session.proxy_entry());
        worker.node.update_client_memory(&worker.node.live.load(), &self.caller.client);
        Ok(())
    }
}

/// Forwards the last commands of a batch.
pub async fn finish_batch(
    worker: &Rc<Worker>,
    stream: &Stream,
    conn: &mut Conn,
    has_more_input: bool,
) -> Result<(), CloseReason> {
    if conn.session.must_forward() {
        // Boxed to keep the connection's future small.
        Box::pin(conn.forward(worker, stream)).await?;
    }
    if conn.session.is_proxy_client() {
        conn.session.proxy_entry().has_timed_out &= has_more_input;
    }
    Ok(())
}

/// Like [`blocking::sleep`], for a command that runs at its owner. If the client disconnects, its
/// socket stays open until the owner has ended the wait. A push after that is not popped for it,
/// and what was popped before is put back.
pub async fn block(
    worker: &Rc<Worker>,
    stream: &mut Stream,
    conn: &mut Conn,
    input: &mut Vec<u8>,
) -> Result<UnblockReply, CloseReason> {
    let unblocked = Notify::new();
    let wait = conn.session.blocked.as_ref().expect("the client is blocked").command();
    let mut forwarder = Forwarder::new(worker, conn);
    forwarder.block = Some(Block { unblocked: &unblocked, deadline: None, is_cancelled: false });
    let mut session = std::mem::take(conn.session.proxy_entry());
    let (reply, ended) = tokio::join!(
        async {
            let reply = forwarder.run_blocking(&mut session).await;
            wait.time_out(&worker.node);
            reply
        },
        async {
            let ended = blocking::sleep(worker, stream, conn, input).await;
            unblocked.notify_one();
            ended
        },
    );
    let pop = session.window.pop.filter(|_| conn.caller.client.has_hung_up());
    forwarder.finish(&mut session);
    *conn.session.proxy_entry() = Session { has_timed_out: false, ..session };
    let Some(reply) = reply else { return ended };
    let Some(undo) = pop.and_then(|pop| pop.undo(&reply)) else {
        return Ok(UnblockReply::forwarded(reply));
    };
    if delivery::deliver(worker, stream, conn, &reply).await {
        return Ok(UnblockReply::forwarded(Vec::new()));
    }
    forwarder.put_back(conn.session.proxy_entry(), undo.as_args()).await;
    Err(CloseReason::Dropped)
}

/// Disconnects a client whose collected replies exceed the limits for its output.
fn check_reply_size(worker: &Worker, client: &Client, bytes: usize) -> Result<(), CloseReason> {
    if bytes > writing::REPLY_FLUSH_BYTES {
        let node = &worker.node;
        let live = worker.node.live.load();
        if (1..bytes as u64).contains(&live.output_limit.hard_bytes)
            || bytes > memory_limits::output_limit(node, &live).bytes
        {
            client.kill_for_output_limit(&node.stats, "its forwarded replies exceed the limit");
        }
    }
    if client.is_killed() { Err(CloseReason::Closed) } else { Ok(()) }
}

/// An owner that refuses a request for its size discards all further input, so the link must not go
/// to the next client. The owner's limits may be lower than the entry's.
fn close_if_refused(link: &LinkLease, sent_bytes: usize, replies: &SegmentReplies) {
    if sent_bytes > SHARED_SEGMENT_BYTES_MAX && replies.ends_with_error() {
        link.half_close();
    }
}

impl<'w> Forwarder<'w> {
    fn new(worker: &'w Rc<Worker>, conn: &mut Conn) -> Forwarder<'w> {
        let session = conn.session.proxy_entry();
        let endpoint = session.endpoint;
        let kind = session.window.kind;
        worker
            .node
            .network
            .proxy
            .forwarded_commands
            .fetch_add(session.window.pipeline.len() as u64, Ordering::Relaxed);
        let user = conn
            .caller
            .account
            .as_ref()
            .expect("only authenticated commands are forwarded")
            .name
            .clone();
        Forwarder {
            worker,
            client: conn.caller.client.clone(),
            options: Rc::new(LinkOptions {
                user,
                endpoint,
                write_acks: conn.caller.write_acks,
                staleness_max: conn.caller.staleness_max,
            }),
            db: conn.caller.db,
            protocol: conn.caller.protocol,
            no_touch: conn.caller.no_touch,
            order: conn.session.command_order(&worker.node.live.load().settings),
            reader: conn.session.remote_reader().filter(|_| conn.session.tracking.is_some()),
            // A watched transaction gets no second attempt.
            sends_scripts: kind == WindowKind::WatchedExec,
            prefers_replicas: endpoint == Endpoint::Reader && !matches!(kind, WindowKind::Watch(_)),
            reply_memory: WorkingMemory::default(),
            idle_rounds: 0,
            retry_deadline: None,
            block: None,
        }
    }

    fn finish(&self, session: &mut Session) {
        let failed = std::mem::take(&mut session.window).pipeline.failed_count();
        if failed > 0 {
            self.worker
                .node
                .network
                .proxy
                .failed_requests
                .fetch_add(failed as u64, Ordering::Relaxed);
        }
    }

    fn is_cancelled(&self) -> bool {
        self.block.as_ref().is_some_and(|block| block.is_cancelled)
    }

    /// Returns `None` if the command was cancelled before it had a result.
    async fn run_blocking(&mut self, session: &mut Session) -> Option<Vec<u8>> {
        while session.window.pipeline.unanswered() > 0 {
            if self.is_cancelled() {
                return None;
            }
            self.run_round(session).await;
        }
        let mut reply = Reply::default();
        session.window.pipeline.take_replies(&mut reply);
        if session.window.kind == WindowKind::Wait && !reply.as_bytes().starts_with(b"-") {
            if session.written.may_be_lost(self.worker.node.cluster.slot_map.load().topology()) {
                reply.truncate(0);
                reply.error(WRITES_UNCONFIRMED);
            }
            // The last number counts the replicas that have the writes.
            if !reply.as_bytes().ends_with(b":0\r\n") {
                session.written.settle();
            }
        }
        Some(reply.into_buffer())
    }

    /// Runs the command that undoes a pop. A consumer may not be allowed to push.
    async fn put_back(mut self, session: &mut Session, undo: Args<'_>) {
        self.block = None;
        let mut reply = self.run_one(session, undo).await;
        if reply.starts_with(b"-NOPERM") {
            self.options = Rc::new(LinkOptions { user: acl::PUSHER.into(), ..*self.options });
            reply = self.run_one(session, undo).await;
        }
        if let Some(error) = reply.strip_prefix(b"-") {
            let error = String::from_utf8_lossy(error.trim_ascii_end());
            tracing::warn!(client = self.client.id, %error, "cannot put back what was popped for a closed connection");
        }
    }

    async fn run_one(&mut self, session: &mut Session, argv: Args<'_>) -> Vec<u8> {
        session.window.pipeline.push(Target::Slot(slot_of(&argv[1])), argv, true);
        let reply = self.run_blocking(session).await;
        self.finish(session);
        reply.unwrap_or_default()
    }

    async fn run_round(&mut self, session: &mut Session) {
        if matches!(session.window.kind, WindowKind::Watch(_) | WindowKind::WatchedExec)
            && let Some(watch) = session.watch.take()
        {
            return Box::pin(self.run_watched(session, watch)).await;
        }
        let node = &self.worker.node;
        let unanswered = session.window.pipeline.unanswered();
        let map = node.cluster.slot_map.load_full();
        let segments = session.window.pipeline.plan(self.order, self.locator(&map));
        let header_bytes = self.header_bytes(session);
        let is_large = |segment: &Segment| header_bytes + segment.bytes > SHARED_SEGMENT_BYTES_MAX;
        // The previous round has been answered, so a change of link reorders nothing.
        let shared =
            if session.window.pipeline.may_write() { Sharing::Writers } else { Sharing::Readers };
        let sent: SmallVec<_, 4> = segments
            .iter()
            .map(|segment| {
                let is_shared = !session.window.needs_own_link && !is_large(segment);
                let sharing = if is_shared { shared } else { Sharing::Exclusive };
                let link = LinkLease::acquire(self.worker, segment.node, &self.options, sharing);
                let flags = if segment.is_asking { flag::ASKING } else { 0 };
                (self.send(session, segment, &link, flags), link)
            })
            .collect();
        for (segment, (receiver, link)) in segments.iter().zip(sent) {
            let Some(replies) = self.receive(&link, receiver).await else { continue };
            self.await_invalidations(session, segment.node).await;
            self.on_replies(session, &map, segment, &replies);
            close_if_refused(&link, header_bytes + segment.bytes, &replies);
            if let WindowKind::Watch(slot) = session.window.kind
                && replies.bytes.starts_with(b"+")
            {
                session.watch =
                    Some(RemoteWatch { slot, link: Some(link), is_asking: segment.is_asking });
            }
        }
        let remaining = session.window.pipeline.unanswered();
        let sent_count: usize = segments.iter().map(Segment::request_count).sum();
        if unanswered - remaining < sent_count.max(1) {
            node.network.proxy.retries.fetch_add(1, Ordering::Relaxed);
        }
        if remaining < unanswered {
            self.idle_rounds = 0;
            self.retry_deadline = None;
        } else {
            Box::pin(self.back_off(session)).await;
        }
    }

    /// Sends `EXEC` or another `WATCH` over the link that holds the watch. There is no retry: a new
    /// link or owner would not know whether the keys have changed.
    async fn run_watched(&mut self, session: &mut Session, mut watch: RemoteWatch) {
        let map = self.worker.node.cluster.slot_map.load_full();
        if let Some(link) = watch.link.take().filter(|link| link.options == self.options) {
            let segment = session.window.pipeline.plan(self.order, |_| Some(link.owner)).remove(0);
            let flags = flag::KEEP_WATCH | if watch.is_asking { flag::ASKING } else { 0 };
            let receiver = self.send(session, &segment, &link, flags);
            if let Some(replies) = self.receive(&link, receiver).await {
                self.await_invalidations(session, segment.node).await;
                self.on_replies(session, &map, &segment, &replies);
                close_if_refused(&link, self.header_bytes(session) + segment.bytes, &replies);
            }
            watch.link = (session.window.pipeline.unanswered() == 0).then_some(link);
        }
        let mut reply = Reply::new(Vec::new(), self.protocol);
        if session.window.kind == WindowKind::WatchedExec {
            reply.null_array();
        } else {
            reply.ok();
            session.watch = Some(watch);
        }
        session.window.pipeline.finish_all(&reply.into_buffer().into());
    }

    /// An upper bound on the parts of a segment's header whose size the client chooses.
    fn header_bytes(&self, session: &Session) -> usize {
        let scripts: usize = session.window.scripts.iter().map(|script| script.text().len()).sum();
        scripts + self.client.names.lock().name.len()
    }

    /// Maps targets to nodes, consistently for one round.
    fn locator<'a>(&'a self, map: &'a SlotMap) -> impl FnMut(Target) -> Option<NodeId> + 'a {
        let mut readers = std::collections::BTreeMap::new();
        move |target| match target {
            Target::Slot(slot) if self.prefers_replicas => {
                let master = map.master_for(slot)?;
                Some(*readers.entry(master).or_insert_with(|| {
                    peers::reader_for(&self.worker.node, map, master, self.client.id)
                }))
            }
            Target::Slot(slot) => map.master_for(slot),
            Target::Shard(id) => Some(map.topology().shards.get(&id)?.master.node),
            Target::Node(node) | Target::Optional(node) => Some(node),
        }
    }

    fn send(
        &self,
        session: &Session,
        segment: &Segment,
        link: &LinkLease,
        mut flags: u8,
    ) -> oneshot::Receiver<SegmentReplies> {
        let window = &session.window;
        let reader = self.reader_at(link.owner);
        for (is_set, bit) in [
            (reader.is_some() && window.tracks_reads, flag::TRACK_READS),
            (reader.is_some() && self.client.has_flag(mark::NO_LOOP), flag::NO_LOOP),
            (self.protocol == Protocol::Resp3, flag::RESP3),
            (self.no_touch, flag::NO_TOUCH),
            (link.is_shared, flag::SHARED),
            (!window.scripts.is_empty() && !self.sends_scripts, flag::HAS_SCRIPTS),
        ] {
            flags |= if is_set { bit } else { 0 };
        }
        link.send(segment.reply_count, |out| {
            let scripts =
                window.scripts.iter().filter(|_| self.sends_scripts).map(|script| script.text());
            Header {
                address: &self.client.address(),
                name: &self.client.names.lock().name,
                db: self.db,
                flags,
                reader: reader.filter(|_| flags & flag::HAS_READER != 0),
            }
            .encode(scripts, out);
            window.pipeline.encode(segment, out);
        })
    }

    /// How an owner knows this client, if it tracks keys. Without that owner's feed, nothing would
    /// invalidate what the client is about to read. Its cache is then flushed, behind the replies.
    fn reader_at(&self, owner: NodeId) -> Option<RemoteReader> {
        let node = &self.worker.node;
        let reader = self.reader?;
        let feed = node.network.feeds.connected.read().get(&owner).copied();
        if feed.is_none() {
            node.tracking.forward_invalidation(self.client.id, None);
        }
        Some(reader.on_feed(feed?))
    }

    /// Waits for the invalidations that a client's own writes have caused, so that it does not read
    /// the old values from its cache after the replies.
    async fn await_invalidations(&self, session: &Session, owner: NodeId) {
        if self.reader.is_some()
            && !self.client.has_flag(mark::NO_LOOP)
            && session.window.pipeline.may_write()
        {
            Box::pin(feeds::ping(&self.worker.node, Some(owner))).await;
        }
    }

    /// Returns `None` if a blocked command was cancelled without a result.
    async fn receive(
        &mut self,
        link: &LinkLease,
        receiver: oneshot::Receiver<SegmentReplies>,
    ) -> Option<SegmentReplies> {
        let mut replies = pin!(async {
            match receiver.await {
                Ok(replies) => replies,
                // The runtime is shutting down, and will drop this task too.
                Err(_) => std::future::pending().await,
            }
        });
        let Some(block) = &mut self.block else { return Some(replies.await) };
        tokio::select! {
            biased;
            () = Box::pin(block.cancelled()) => {}
            replies = &mut replies => return Some(replies),
        }
        // The owner may have popped an element already, so its reply is still awaited.
        link.half_close();
        Some(replies.await).filter(|replies| replies.failure.is_none())
    }

    fn on_replies(
        &mut self,
        session: &mut Session,
        map: &SlotMap,
        segment: &Segment,
        replies: &SegmentReplies,
    ) {
        let pipeline = &mut session.window.pipeline;
        let write_count = pipeline.write_count();
        self.prefers_replicas &= replies.failure.is_none();
        match (pipeline.on_replies(segment, replies), &mut self.block) {
            (Some(Rejection::WouldBlock), _) => session.window.needs_own_link = true,
            (Some(Rejection::NoScript), _) => self.sends_scripts = true,
            (Some(Rejection::Unavailable(_)), _) => self.prefers_replicas = false,
            (Some(Rejection::Unblocked { remaining, .. }), Some(block)) => {
                self.retry_deadline = None;
                let deadline = || Instant::now().checked_add(Duration::from_millis(remaining?.0));
                block.deadline = block.deadline.or_else(deadline);
            }
            _ => {}
        }
        self.reply_memory.set(pipeline.held_bytes());
        if pipeline.write_count() > write_count {
            session.written.record(map.topology(), segment.node);
        }
    }

    /// Follows a round without progress.
    async fn back_off(&mut self, session: &mut Session) {
        self.idle_rounds = self.idle_rounds.saturating_add(1);
        let deadline = *self.retry_deadline.get_or_insert_with(|| Instant::now() + RETRY_TIMEOUT);
        let is_late = Instant::now() >= deadline;
        if self.idle_rounds <= IMMEDIATE_ROUNDS && !is_late {
            return;
        }
        let map = self.worker.node.cluster.slot_map.load_full();
        if (is_late || session.has_timed_out)
            && session.window.pipeline.time_out(self.locator(&map))
        {
            session.has_timed_out = true;
            self.idle_rounds = 0;
            self.retry_deadline = None;
        } else {
            let delay =
                Duration::from_millis(self.idle_rounds.saturating_sub(IMMEDIATE_ROUNDS).into());
            sleep(delay.min(RETRY_DELAY_MAX)).await;
        }
    }
}
