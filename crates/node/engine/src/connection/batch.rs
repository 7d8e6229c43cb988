//! A batch: the commands that have arrived together, executed in groups.

use std::rc::Rc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use slotward_clients::client_buffers::Buffer;
use slotward_clients::registry::mark;
use slotward_commands::{CommandLookup, Flags};
use slotward_keyspace::SHARED_BYTES_MIN;
use slotward_resp::{CommandDecoder, Decoded, Limits, Reply};
use slotward_runtime::clock::{self, Ticks};
use slotward_runtime::stream::Stream;
use slotward_runtime::working_memory::WorkingMemory;
use slotward_types::{has_retained, take_retained};

use crate::blocking;
use crate::commands::call::Exec;
use crate::connection::{CloseReason, Conn};
use crate::output::delay::Point;
use crate::output::replica_lag;
use crate::output::replies::Replies;
use crate::output::writing::{self, REPLY_FLUSH_BYTES, WriteTiming};
use crate::pipeline::admission::Admission;
use crate::pipeline::context::{Attempt, ExecutionContext, Flow, Wait};
use crate::pipeline::parked;
use crate::pipeline::prepare::{self, PREFETCH_GROUP, PreparedCommand};
use crate::unit::Unit;
use crate::worker::{READ_BYTES, Scratch, Worker, YieldPermit};

/// Time slice after which a connection yields to the worker's other connections.
const TIME_SLICE_MICROS: f64 = 250.0;

/// The admission state is read again after this time, which is well below the precision of a TTL.
const ADMISSION_TTL_MICROS: u64 = 250;

/// Maximum time for which replies to pipelined queries are coalesced.
const QUERY_COALESCE_MICROS: f64 = 1000.0;

/// Space reserved after a large argument, for options such as `EX 60`.
pub const LARGE_REQUEST_SLACK: usize = 128;

/// The state of a batch being served.
pub struct Batch<'b> {
    /// The worker.
    pub worker: &'b Rc<Worker>,
    /// The connection.
    pub conn: &'b mut Conn,
    /// The socket. Without one, the replies stay in the buffer.
    pub stream: Option<&'b Stream>,
    /// The running command, transaction or script.
    pub(crate) unit: Unit,
    /// The buffers.
    pub scratch: &'b mut Scratch,
    /// The admission state.
    pub admission: Admission,
    /// When the admission state must be read again.
    admission_expires_at: Ticks,
    /// When the last command ended.
    pub last_tick: Ticks,
    /// Whether the input buffer belongs to the connection rather than to the worker's pool.
    pub owns_input: bool,
    /// The buffered replies, if all are replies to queries.
    query_replies: Option<QueryReplies>,
}

/// Replies to commands that only read and may wait, such as `FT.SEARCH` and `SCAN`.
#[derive(Clone, Copy)]
struct QueryReplies {
    bytes: usize,
    since: Ticks,
}

impl<'b> Batch<'b> {
    /// Starts a batch.
    #[inline]
    pub fn new(
        worker: &'b Rc<Worker>,
        conn: &'b mut Conn,
        scratch: &'b mut Scratch,
        admission: Admission,
    ) -> Self {
        let now = Ticks::now();
        Batch {
            worker,
            conn,
            stream: None,
            unit: Unit::default(),
            scratch,
            admission,
            admission_expires_at: now.after(clock::micros_to_ticks(ADMISSION_TTL_MICROS)),
            last_tick: now,
            owns_input: false,
            query_replies: None,
        }
    }

    /// Executes all complete commands in the buffer.
    ///
    /// # Errors
    /// If the connection must be closed.
    pub async fn run(
        &mut self,
        buffer: &mut Vec<u8>,
        decoder: &mut CommandDecoder,
    ) -> Result<BatchRemainder, CloseReason> {
        let mut at = 0;
        let mut slice_start = self.last_tick;
        loop {
            let decoded = self.decode_group(buffer, &mut at, decoder);
            prepare::prepare(&self.worker.node, self.conn.caller.db, buffer, self.scratch);
            self.worker.stats.on_prefetch(self.scratch.group.len());
            if buffer.len() >= replica_lag::LARGE_INPUT_BYTES
                && self.has_writes()
                && Point::BeforeLargeWrites.is_due(self.worker, self.conn)
            {
                Box::pin(self.flush_and_wait(Point::BeforeLargeWrites)).await?;
            }
            self.last_tick = Ticks::now();
            let is_large = self.is_large_request(buffer, at);
            let outcome = if is_large {
                Box::pin(self.execute_large(buffer, std::mem::take(&mut at))).await
            } else {
                self.execute_group(buffer).await
            };
            let stop_index = outcome?;
            self.unit.end_group();
            if Point::AfterGroup.is_due(self.worker, self.conn) {
                Box::pin(Point::AfterGroup.wait(self.worker, self.stream, self.conn)).await?;
            }
            self.conn.caller.client.commands.add(self.scratch.group.len() as u64);
            if let Some(index) = stop_index {
                // Do not execute anything after a command that blocked or ended the connection.
                let end = if is_large { 0 } else { self.scratch.group[index].end() };
                self.flush().await?;
                return Ok(BatchRemainder {
                    consumed: end,
                    needed: end,
                    ends_connection: self.conn.session.ends_batch()
                        && self.conn.session.blocked.is_none(),
                });
            }
            match decoded {
                Ok(DecodedGroup::Full) => {
                    if self.scratch.reply.bytes_after(0) > REPLY_FLUSH_BYTES {
                        self.flush().await?;
                    }
                    if self.last_tick.since(slice_start) as f64
                        > TIME_SLICE_MICROS * clock::ticks_per_micro()
                        && let Some(permit) = self.worker.yield_permit()
                    {
                        Box::pin(self.yield_turn(permit)).await?;
                        slice_start = self.last_tick;
                    }
                }
                Ok(DecodedGroup::Last { needed }) => {
                    return Ok(BatchRemainder { consumed: at, needed, ends_connection: false });
                }
                Err(error) => {
                    Box::pin(self.reply_protocol_error(error)).await?;
                    return Ok(BatchRemainder { consumed: at, needed: at, ends_connection: true });
                }
            }
        }
    }

    async fn reply_protocol_error(
        &mut self,
        error: slotward_resp::ProtocolError,
    ) -> Result<(), CloseReason> {
        if self.conn.session.must_forward() {
            self.forward().await?;
        }
        self.worker.stats.on_error("ERR");
        self.scratch.reply.error(&format!("ERR {error}"));
        self.flush().await
    }

    /// Forwards a proxy client's waiting commands in mid-batch.
    pub(crate) async fn forward(&mut self) -> Result<(), CloseReason> {
        self.flush().await?;
        let stream = self.stream.expect("a proxy client has a socket");
        Box::pin(self.conn.forward(self.worker, stream)).await?;
        self.refresh_admission()
    }

    /// Whether the group is one command, ending at `end`, that nearly fills the connection's own
    /// buffer.
    #[inline]
    fn is_large_request(&self, buffer: &[u8], end: usize) -> bool {
        self.owns_input
            && end > SHARED_BYTES_MIN
            && buffer.len() - end <= LARGE_REQUEST_SLACK
            && matches!(self.scratch.group[..], [only] if only.input_range == (0, end))
    }

    /// Executes a large request, which may keep the buffer as its value. Leaves the input after
    /// `end` in a new buffer.
    async fn execute_large(
        &mut self,
        buffer: &mut Vec<u8>,
        end: usize,
    ) -> Result<Option<usize>, CloseReason> {
        let capacity = buffer.capacity();
        let rest = buffer[end..].to_vec();
        let request = Bytes::from(std::mem::replace(buffer, rest));
        if self.admission.limits_memory {
            // The request is about to become data, so it counts towards `maxmemory` from here on.
            self.conn.caller.client.buffers.set(Buffer::Input, 0);
            self.worker.node.measure_memory();
        }
        self.unit.large_request = Some(Box::new((request.clone(), capacity)));
        let result = self.execute_group(&request).await;
        self.unit.large_request = None;
        result
    }

    /// Whether a command of the group may add to the log.
    fn has_writes(&self) -> bool {
        let node = &self.worker.node;
        let writes = |prepared: &PreparedCommand| {
            let CommandLookup::Command(id) = prepared.lookup() else { return false };
            let info = node.commands.info(id);
            match info.exec {
                Exec::Script(invocation) => !invocation.read_only,
                _ => info.flags.contains(Flags::WRITE),
            }
        };
        node.replication.is_propagating() && self.scratch.group.iter().any(writes)
    }

    /// Waits in mid-batch. The replies so far and the tier's permit must not wait too.
    async fn flush_and_wait(&mut self, point: Point) -> Result<(), CloseReason> {
        self.unit.release_values();
        self.flush().await?;
        point.wait(self.worker, self.stream, self.conn).await?;
        self.refresh_admission()
    }

    /// Yields to the worker's other connections during a long batch.
    async fn yield_turn(&mut self, _permit: YieldPermit<'_>) -> Result<(), CloseReason> {
        self.worker.yield_slice().await;
        self.refresh_admission()
    }

    /// Finds up to a group of complete commands from `at` on, and leaves `at` after them.
    fn decode_group(
        &mut self,
        buffer: &mut [u8],
        at: &mut usize,
        decoder: &mut CommandDecoder,
    ) -> Result<DecodedGroup, slotward_resp::ProtocolError> {
        let Scratch { spans, group, slots, .. } = &mut *self.scratch;
        if !group.is_empty() {
            spans.clear();
        }
        group.clear();
        slots.clear();
        // Before authentication, decode one command at a time: `AUTH` lifts the limits for the next
        // command.
        let (limits, group_max) = match self.conn.caller.account {
            Some(_) => (&self.admission.live.limits, PREFETCH_GROUP),
            None => (&Limits::UNAUTHENTICATED, 1),
        };
        let mut from = 0;
        while group.len() < group_max {
            // Inline commands are decoded in place and cannot be parsed twice, so none may follow a
            // command that might block.
            if !group.is_empty() && buffer.get(*at).is_some_and(|byte| *byte != b'*') {
                return Ok(DecodedGroup::Full);
            }
            match decoder.decode(buffer, *at, spans, limits)? {
                Decoded::Command { end } => {
                    if spans.len() > from {
                        group.push(PreparedCommand::new(from, spans.len(), (*at, end)));
                    }
                    // See `is_large_request`.
                    if std::mem::replace(at, end) == 0 && end > SHARED_BYTES_MIN {
                        return Ok(DecodedGroup::Full);
                    }
                    from = spans.len();
                }
                Decoded::Incomplete { needed } => return Ok(DecodedGroup::Last { needed }),
            }
        }
        Ok(DecodedGroup::Full)
    }

    /// Executes the group. Returns the index of the command that blocked or ended the connection,
    /// if any.
    async fn execute_group(&mut self, buffer: &[u8]) -> Result<Option<usize>, CloseReason> {
        let mut index = 0;
        while index < self.scratch.group.len() {
            match self.execute_some(buffer, &mut index) {
                Flow::Next => {}
                Flow::Outdated => self.refresh_admission()?,
                Flow::Wait(wait) => {
                    // Boxed to keep the connection's future small.
                    if Box::pin(self.park(buffer, index, wait)).await? == Attempt::Done {
                        index += 1;
                        if self.conn.session.receives_pushes {
                            self.context().after_push_client_command();
                        }
                    }
                }
            }
            if !self.unit.unserved_slots.is_empty() {
                self.unit.release_values();
                let slots = std::mem::take(&mut self.unit.unserved_slots);
                Box::pin(blocking::serve_blocked_in(self.worker, slots)).await;
                self.refresh_admission()?;
            }
            if take_retained() && Point::AfterRetention.is_due(self.worker, self.conn) {
                Box::pin(self.flush_and_wait(Point::AfterRetention)).await?;
            }
            if self.conn.session.ends_batch() {
                return Ok(Some(index - 1));
            }
            if self.conn.caller.client.is_killed() {
                // An evicted client gets its replies, so that the reason can follow them.
                let last = index.checked_sub(1).filter(|_| self.conn.caller.client.is_evicted());
                return last.map(Some).ok_or(CloseReason::Closed);
            }
        }
        Ok(None)
    }

    /// See [`parked::wait`]. Meanwhile, no keys are evicted for the request and its buffers.
    async fn park(
        &mut self,
        buffer: &[u8],
        index: usize,
        wait: Wait,
    ) -> Result<Attempt, CloseReason> {
        let buffers = &self.conn.caller.client.buffers;
        let bytes_before = buffers.get(Buffer::Input);
        let mut pooled_buffers = WorkingMemory::default();
        if self.admission.limits_memory {
            let large_bytes = self.unit.large_request.as_deref().map_or(0, |large| large.1);
            buffers.set(Buffer::Input, bytes_before.max(large_bytes as u64));
            pooled_buffers.set(READ_BYTES);
        }
        let result = match &mut self.unit.loads {
            Some(loads) if !matches!(wait, Wait::Load) => {
                let mut held = std::mem::take(&mut loads.held);
                let result = held.during(Box::pin(parked::wait(self, buffer, index, wait))).await;
                if let Some(loads) = &mut self.unit.loads {
                    loads.held = held;
                }
                result
            }
            _ => parked::wait(self, buffer, index, wait).await,
        };
        self.conn.caller.client.buffers.set(Buffer::Input, bytes_before);
        result
    }

    /// Executes commands from `index` until one must wait or ends the connection, or all are done.
    fn execute_some(&mut self, buffer: &[u8], index: &mut usize) -> Flow {
        let worker = self.worker;
        let mut barrier = worker.participant.enter();
        if barrier.has_waited() {
            self.last_tick = Ticks::now();
        }
        let Scratch { group, spans, slots, reply, effects, .. } = &mut *self.scratch;
        worker.staged_writes.open(group.len() - *index);
        let (conn, unit, admission) = (&mut *self.conn, &mut self.unit, &self.admission);
        let mut context = ExecutionContext::new(
            worker,
            conn,
            unit,
            admission,
            reply,
            effects,
            &mut self.last_tick,
        );
        let output_max = context.admission.live.output_limit.hard_bytes;
        let mut flow = Flow::Next;
        // Forget what other tasks of this thread have retained.
        take_retained();
        while let Some(prepared) = group.get(*index) {
            if *context.last_tick > self.admission_expires_at {
                flow = Flow::Outdated;
                break;
            }
            flow = context.run(prepared, prepared.argv(buffer, spans), slots);
            if !matches!(flow, Flow::Next) {
                break;
            }
            *index += 1;
            if context.session.receives_pushes {
                context.after_push_client_command();
            }
            if context.session.ends_batch()
                || !context.unit.unserved_slots.is_empty()
                || has_retained()
            {
                break;
            }
            if output_max > 0
                && context.reply.bytes_after(0) as u64 > output_max
                && context.caller.client.has_output_limit()
            {
                context
                    .caller
                    .client
                    .kill_for_output_limit(&context.node.stats, "its replies exceed the limit");
                // Free the oversized shared buffer.
                *context.reply = Reply::default();
                break;
            }
            if barrier.should_yield() {
                context.append_staged();
                barrier.yield_to_action();
                *context.last_tick = Ticks::now();
            }
        }
        context.end_staging();
        flow
    }

    /// The execution context for one command.
    pub fn context(&mut self) -> ExecutionContext<'_> {
        let Batch { worker, conn, unit, admission, scratch, last_tick, .. } = self;
        let Scratch { reply, effects, .. } = scratch;
        ExecutionContext::new(worker, conn, unit, admission, reply, effects, last_tick)
    }

    /// Refreshes role, settings and time. If replies from a previous managed role are pending, the
    /// connection is dropped.
    pub(crate) fn refresh_admission(&mut self) -> Result<(), CloseReason> {
        let role = self.admission.role;
        self.admission = Admission::new(&self.worker.node);
        self.apply_conn_options();
        self.scratch.effects.set_event_mask(self.admission.live.data.notify);
        self.last_tick = Ticks::now();
        self.admission_expires_at =
            self.last_tick.after(clock::micros_to_ticks(ADMISSION_TTL_MICROS));
        let managed = role.is_managed() || self.admission.role.is_managed();
        if self.admission.role != role && self.conn.output.pending_replies.is_some() {
            if managed && !self.scratch.reply.is_empty() {
                return Err(CloseReason::Dropped);
            }
            self.conn.output.pending_replies = None;
        }
        Ok(())
    }

    /// Applies the connection's options to the admission state.
    pub fn apply_conn_options(&mut self) {
        self.conn.output.refresh_ack_mode(
            self.conn.caller.write_acks,
            self.admission.role,
            self.admission.live.waits_in_sync,
        );
        self.admission.limit_staleness(&self.worker.node, self.conn.caller.staleness_max);
        if self.conn.session.is_proxy_client() {
            self.admission.ignore_staleness();
        }
        if self.conn.caller.client.has_flag(mark::READER) {
            self.admission.refuse_writes();
        }
        // A large command requires a large input buffer.
        let bytes = self.conn.caller.client.input_bytes.load(Ordering::Relaxed);
        self.admission
            .log_thresholds
            .set(self.admission.log_thresholds.get().for_input(bytes as usize));
    }

    /// Writes the replies so far.
    #[inline]
    pub async fn flush(&mut self) -> Result<(), CloseReason> {
        let Some(stream) = self.stream else {
            self.conn.output.release(self.conn.caller.last_write);
            return Ok(());
        };
        if self.conn.session.has_pushes_to_write() && self.conn.session.blocked.is_none() {
            self.conn.session.mailbox().drain_into(self.scratch.reply.buffer_mut());
        }
        let replies = Replies::of(&self.scratch.reply);
        writing::write(self.worker, stream, self.conn, replies, WriteTiming::Immediately).await?;
        self.scratch.reply.truncate(0);
        self.query_replies = None;
        writing::pace(self.worker, stream, self.conn).await
    }

    /// Flushes before a query, unless the buffer holds only replies to quick queries: a write per
    /// query would add a fifth to their cost. Replies to writes are never delayed.
    pub(crate) async fn flush_before_query(&mut self) -> Result<(), CloseReason> {
        let bytes = self.scratch.reply.len();
        let now = Ticks::now();
        let may_coalesce = |query_replies: QueryReplies| {
            let is_recent = (now.since(query_replies.since) as f64)
                < QUERY_COALESCE_MICROS * clock::ticks_per_micro();
            is_recent && query_replies.bytes == bytes && bytes <= REPLY_FLUSH_BYTES
        };
        if let Some(stream) = self.stream
            && self.query_replies.is_some_and(may_coalesce)
            && !self.conn.output.awaits_in_sync
        {
            // Clear the pending-reply state as a flush would: a handover does not wait for queries.
            return writing::write(
                self.worker,
                stream,
                self.conn,
                Replies::default(),
                WriteTiming::Immediately,
            )
            .await;
        }
        self.flush().await?;
        self.query_replies = Some(QueryReplies { bytes: 0, since: now });
        Ok(())
    }

    /// Records that a query's reply has been buffered.
    pub(crate) fn record_query_reply(&mut self) {
        if let Some(query_replies) = &mut self.query_replies {
            query_replies.bytes = self.scratch.reply.len();
        }
    }

    /// Publishes the connection state that the batch changed, and its load.
    pub fn publish_client_state(&mut self, busy_ticks: u64) {
        let micros = clock::ticks_to_micros(busy_ticks);
        self.worker.load().record(&mut self.conn.load, self.admission.now, micros);
        let client = &self.conn.caller.client;
        client.busy_ticks.add(busy_ticks);
        // A client is not idle while its command runs.
        let is_slow = self.last_tick > self.admission_expires_at;
        let now = if is_slow { clock::unix_now() } else { self.admission.now };
        client.last_active.store(now.0, Ordering::Relaxed);
        client.last_command.store(self.conn.caller.last_command, Ordering::Relaxed);
        client.db.store(self.conn.caller.db.0, Ordering::Relaxed);
        if self.conn.session.has_retained_state() || client.buffers.get(Buffer::State) > 0 {
            self.conn.session.publish_retained_bytes();
        }
        self.worker.node.update_client_memory(&self.admission.live, client);
    }
}

/// The result of [`Batch::decode_group`].
enum DecodedGroup {
    /// As many commands as fit into a group; there may be more.
    Full,
    /// The last complete commands in the buffer.
    Last {
        /// See [`Decoded::Incomplete`].
        needed: usize,
    },
}

/// Where a batch stopped.
pub struct BatchRemainder {
    /// Index of the first byte that was not consumed.
    pub consumed: usize,
    /// The buffer length needed to complete the next command.
    pub needed: usize,
    /// Whether the connection ends here.
    pub ends_connection: bool,
}
