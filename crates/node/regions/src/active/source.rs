//! The end of a link that sends deltas.
//!
//! Outside a cluster, writes must become visible in their order, across slots. A link therefore
//! sends *steps*: deltas that together lead to a state that the source has had at one moment.

use std::convert::Infallible;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context;
use parking_lot::Mutex;
use slotward_crdt::{Batch, Delta, RegionId, Sender};
use slotward_engine::state::regions::outbox::Queued;
use slotward_engine::state::regions::reads::ReadKey;
use slotward_keyspace::{Locked, SlotGuard};
use slotward_replica::ReplicaSubsystem;
use slotward_runtime::working_memory::WorkingMemory;
use slotward_types::Slot;
use tokio::task::yield_now;
use tokio::time::{MissedTickBehavior, interval, timeout};

use super::protocol::{Envelope, LinkMessage};
use super::session::Session;
use super::slot_access::{self, Hold, LOCK_TIMEOUT, SHORT_SLOTS_MAX, lock_all};
use super::{messages, room};
use crate::connection::Connection;
use crate::meter::Meter;

/// The interval at which changed slots are sent. A slow link gets fewer, larger deltas.
const SEND_INTERVAL: Duration = Duration::from_millis(10);
/// The size at which a batch is sent before the round is complete.
const BATCH_BYTES: usize = 512 << 10;
/// After a pass of this size, so few slots have changed that they may be locked together.
const QUICK_PASS_BYTES: usize = 64 << 10;
/// If passes stay larger than this, clients write faster than deltas are built. Locking all changed
/// slots would hold them up for longer each time, so the step ends without.
const CUT_BYTES_MAX: usize = 8 << 20;
/// After changed slots were locked together, clients get this many times as long without.
const FREE_TIME_FACTOR: u32 = 4;

/// Serves a link until it fails or the session ends.
pub(super) async fn serve(
    connection: &mut Connection,
    envelope: &Envelope,
) -> anyhow::Result<Infallible> {
    let session = Session::current().context("the node is not a master of an active region")?;
    let own = session.node.regions.active.membership();
    own.filter(|own| envelope.is_for(own)).context("the node belongs to another group")?;
    // Subscriptions follow this reply, so their reports were made after this master took over. An
    // older report could miss writes that this master lacks.
    connection.reply(&()).await?;
    let mut link = Link {
        sender: Arc::new(Mutex::new(Sender::new(envelope.from.id, session.metadata()))),
        last_mark: session.node.subsystem::<ReplicaSubsystem>().verification.region_mark_count(),
        peer: envelope.from.id,
        last_heartbeat: None,
        last_reads: 0,
        queued: Vec::new(),
        queued_bytes: 0,
        memory: WorkingMemory::default(),
        has_open_step: false,
        published: Vec::new(),
        next_cut_at: Instant::now(),
        session,
        connection,
    };
    let mut ticks = interval(SEND_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            subscription = link.connection.receive() => {
                let session = &link.session;
                let recovery = &mut session.recovery.borrow_mut();
                link.sender.lock().subscribe(subscription?, &session.owned_slots(), session.metadata(), recovery);
                link.last_heartbeat = None;
            }
            _ = ticks.tick() => {}
        }
        link.session.ensure_current()?;
        link.send_round().await?;
    }
}

struct Link<'c> {
    session: Rc<Session>,
    peer: RegionId,
    connection: &'c mut Connection,
    /// Shared only to reach another thread, while this task waits.
    sender: Arc<Mutex<Sender>>,
    /// The numbers of the last heartbeat, of the last reads and of the last mark that were sent.
    last_heartbeat: Option<u64>,
    last_reads: u64,
    last_mark: u64,
    /// Full batches that have not been sent, and their size.
    queued: Vec<Batch>,
    queued_bytes: usize,
    /// The batches, for which no keys are evicted.
    memory: WorkingMemory,
    /// Whether the receiver waits for the rest of a step.
    has_open_step: bool,
    /// The messages that follow that step.
    published: Vec<Queued>,
    /// The time from which clients may be held up again.
    next_cut_at: Instant,
}

/// The result of visiting the changed slots once.
struct Pass {
    bytes: usize,
    /// Whether it could lock all of them.
    is_complete: bool,
}

impl Link<'_> {
    async fn send_round(&mut self) -> anyhow::Result<()> {
        let session = self.session.clone();
        let node = &session.node;
        // These are taken first, so that this round has the writes before them.
        let mark = node
            .subsystem::<ReplicaSubsystem>()
            .verification
            .next_region_mark(self.last_mark, u64::MAX);
        let number = session.heartbeats.get();
        let heartbeat =
            (self.last_heartbeat != Some(number)).then(|| session.last_heartbeat.borrow().clone());
        if self.published.is_empty() {
            let sender = self.sender.lock();
            let mut outbox = node.regions.active.outboxes[self.peer.index()].for_links.lock();
            self.published = outbox.take(|it| sender.serves(it.slot));
        }
        if std::mem::replace(&mut self.last_reads, number) != number {
            // Before the deltas, for which the other region may have to evict.
            self.send_reads().await?;
        }

        let due = self.lacking_slots();
        let has_copies = due.iter().any(|slot| self.sender.lock().is_copy_due(*slot));
        let is_ordered = session.keeps_order() && !has_copies;
        let first = if has_copies {
            self.copy_pass(due).await?
        } else {
            self.pass(due, is_ordered, 0, None).await?
        };
        if is_ordered && !self.complete_step(first).await? {
            return self.flush(Framing::Open).await;
        }
        if let Some(groups) = heartbeat {
            self.last_heartbeat = Some(number);
            self.sender.lock().add_heartbeat(&groups);
        }
        self.flush(Framing::Closed).await?;
        messages::send(self.connection, std::mem::take(&mut self.published)).await?;
        if let Some((number, text)) = mark {
            self.last_mark = number;
            self.connection.reply(&LinkMessage::Mark(text)).await?;
        }
        Ok(())
    }

    async fn send_reads(&self) -> anyhow::Result<()> {
        let keys: Vec<ReadKey> = {
            let sender = self.sender.lock();
            let reads = self.session.reads.borrow();
            reads.iter().filter(|read| sender.serves(read.slot)).cloned().collect()
        };
        if keys.is_empty() {
            return Ok(());
        }
        let bytes = keys.iter().map(|read| read.name.len()).sum();
        self.connection.reply_with_data(&LinkMessage::Read(keys), bytes).await
    }

    fn lacking_slots(&self) -> Vec<Slot> {
        let session = &self.session;
        self.sender.lock().lacking_slots(session.metadata(), |slot| session.node.owns(slot))
    }

    /// A pass with whole slots. Writes meanwhile change later deltas, so none waits for it.
    async fn copy_pass(&mut self, due: Vec<Slot>) -> anyhow::Result<Pass> {
        let session = self.session.clone();
        let peer = session.peers.iter().find(|peer| peer.id == self.peer);
        let name = peer.map_or("", |peer| &peer.name);
        let meter = Meter::default();
        meter.report(&session.node, name, || 0, self.pass(due, false, 0, Some(&meter))).await
    }

    /// Builds the deltas of these slots, one at a time. Sends them whenever more than `buffer` bytes wait.
    async fn pass(
        &mut self,
        due: Vec<Slot>,
        is_ordered: bool,
        buffer: usize,
        meter: Option<&Meter>,
    ) -> anyhow::Result<Pass> {
        let session = self.session.clone();
        let mut pass = Pass { bytes: 0, is_complete: true };
        let count = due.len();
        for (index, slot) in due.into_iter().enumerate() {
            // In a cluster, the other slots need not wait for a merge.
            let is_skipped = !is_ordered && session.is_busy(slot);
            let lock = timeout(LOCK_TIMEOUT, session.worker.lock(slot));
            let Some((barrier, guard)) = (if is_skipped { None } else { lock.await.ok() }) else {
                pass.is_complete = false;
                continue;
            };
            let bytes = self.add_delta(&mut Hold::new(&session.node, barrier), guard).await?;
            pass.bytes += bytes;
            if let Some(meter) = meter {
                let done = index + 1;
                meter.on_sent(bytes);
                meter.set_left((pass.bytes / done * (count - done)) as u64);
            }
            if self.queued_bytes > buffer {
                self.send_queued(is_ordered).await?;
            } else if (index + 1) % SHORT_SLOTS_MAX == 0 {
                yield_now().await;
            }
        }
        Ok(pass)
    }

    /// Adds the deltas that the receiver needs to reach a state that this region has had. Returns
    /// `false` if that is left to a later round.
    async fn complete_step(&mut self, mut pass: Pass) -> anyhow::Result<bool> {
        // These passes do not wait for the link, so each finds only the writes during the one before.
        let mut bytes_before = usize::MAX;
        while pass.is_complete && pass.bytes > QUICK_PASS_BYTES {
            let due = self.lacking_slots();
            pass = self.pass(due, true, room::step_bytes_max(&self.session.node), None).await?;
            if pass.bytes > std::mem::replace(&mut bytes_before, pass.bytes) / 4 * 3 {
                break;
            }
        }
        if pass.is_complete && pass.bytes > CUT_BYTES_MAX {
            return Ok(true);
        }
        Ok(pass.is_complete && Instant::now() >= self.next_cut_at && self.cut().await?)
    }

    /// Locks the changed slots until no other has changed, and builds their deltas. The slots that have
    /// not changed are then what they were at that moment too. Returns whether it could lock them.
    async fn cut(&mut self) -> anyhow::Result<bool> {
        let session = self.session.clone();
        let node = &session.node;
        if self.lacking_slots().is_empty() {
            return Ok(true);
        }
        if node.barrier.has_pending_action() {
            return Ok(false);
        }
        let Some((mut hold, locked)) = lock_all(&session.worker, || self.lacking_slots()).await
        else {
            return Ok(false);
        };
        let locked_at = Instant::now();
        for (index, guard) in locked.into_guards().enumerate() {
            self.add_delta(&mut hold, guard).await?;
            if (index + 1) % SHORT_SLOTS_MAX == 0 {
                hold.make_long();
                yield_now().await;
            }
        }
        self.next_cut_at = Instant::now() + FREE_TIME_FACTOR * locked_at.elapsed();
        Ok(true)
    }

    /// With the slot locked, no transaction is half done, and each write is in the log. Returns the
    /// size of the delta.
    async fn add_delta(
        &mut self,
        hold: &mut Hold<'_>,
        guard: SlotGuard<'static>,
    ) -> anyhow::Result<usize> {
        let node = &self.session.node;
        let slot = guard.slot();
        if !node.owns(slot) {
            self.sender.lock().reject(slot);
            return Ok(0);
        }
        let mut locked = Locked::from(guard);
        let has_all_keys = self.sender.lock().are_all_keys_due(slot, self.session.metadata());
        let is_large = slot_access::is_large(node, &mut locked, slot, has_all_keys);
        if is_large {
            hold.make_long();
        }
        let before = self.sender.lock().batch_bytes();
        let sender = self.sender.clone();
        let (visit, _memory) =
            slot_access::read(node, &mut locked, is_large, move |node, store| {
                sender.lock().visit(slot, node.regions.active.metadata(), store)
            })
            .await?;
        let bytes = self.sender.lock().batch_bytes();
        self.memory.set(self.queued_bytes + bytes);
        if bytes >= BATCH_BYTES {
            self.queue_batch();
        }
        visit?;
        Ok(bytes - before)
    }

    fn queue_batch(&mut self) {
        let mut sender = self.sender.lock();
        self.queued_bytes += sender.batch_bytes();
        self.queued.push(sender.take_batch());
    }

    /// Sends everything.
    async fn flush(&mut self, framing: Framing) -> anyhow::Result<()> {
        let last = self.sender.lock().take_batch();
        self.send_queued(self.session.keeps_order()).await?;
        let closes_step = framing == Framing::Closed && self.has_open_step;
        if closes_step || !last.is_empty() {
            self.session.wait_replicated().await?;
            self.send_batch(last, framing).await?;
        }
        self.memory.set(0);
        Ok(())
    }

    async fn send_queued(&mut self, is_ordered: bool) -> anyhow::Result<()> {
        if self.queued.is_empty() {
            return Ok(());
        }
        self.session.wait_replicated().await?;
        for batch in std::mem::take(&mut self.queued) {
            self.send_batch(batch, if is_ordered { Framing::Open } else { Framing::Closed })
                .await?;
        }
        self.queued_bytes = 0;
        self.memory.set(self.sender.lock().batch_bytes());
        Ok(())
    }

    async fn send_batch(&mut self, mut batch: Batch, framing: Framing) -> anyhow::Result<()> {
        for (index, delta) in
            batch.deltas.iter_mut().enumerate().filter(|(_, it)| it.chunks.len() > 1)
        {
            for chunk in std::mem::take(&mut delta.chunks) {
                let bytes = chunk.len();
                self.connection.reply_with_data(&LinkMessage::Chunk(index, chunk), bytes).await?;
            }
        }
        let bytes = batch.deltas.iter().map(Delta::bytes).sum();
        self.has_open_step = framing == Framing::Open;
        let message = match framing {
            Framing::Open => LinkMessage::Part(batch),
            Framing::Closed => LinkMessage::Batch(batch),
        };
        self.connection.reply_with_data(&message, bytes).await
    }
}

/// Whether more batches belong to the same step.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Framing {
    Open,
    Closed,
}
