//! The end of a link that sends deltas.

use std::convert::Infallible;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use parking_lot::Mutex;
use slotward_crdt::{Delta, RegionId, Sender, Visit};

use slotward_node_base::platform::working_memory::WorkingMemory;
use slotward_node_base::services::regions::reads::ReadKey;
use slotward_types::Slot;
use tokio::task::yield_now;
use tokio::time::{MissedTickBehavior, interval, timeout};

use super::messages;
use super::protocol::{Envelope, LinkMessage};
use super::session::Session;
use super::slot_access::HeldSlot;

use crate::connection::Connection;

/// The interval at which changed slots are sent. A slow link gets fewer, larger deltas.
const SEND_INTERVAL: Duration = Duration::from_millis(10);
/// The size at which a batch is sent before the round is complete.
const BATCH_BYTES: usize = 512 << 10;
/// A slot that stays locked for longer, as by a script, is left for a later round.
const LOCK_TIMEOUT: Duration = Duration::from_millis(50);
const DELTAS_PER_YIELD: usize = 256;

/// Serves a link until it fails or the session ends.
pub(super) async fn serve(
    connection: &mut Connection,
    envelope: &Envelope,
) -> anyhow::Result<Infallible> {
    let session = Session::current().context("the node is not a master of an active region")?;
    let own = session.node.regions.active.membership();
    own.filter(|own| envelope.is_for(own)).context("the node belongs to another group")?;
    // Subscriptions follow this reply, so their reports are newer than this master (rule 13).
    connection.reply(&()).await?;
    let mut link = Link {
        sender: Arc::new(Mutex::new(Sender::new(envelope.from.id, session.metadata()))),
        last_mark: session.node.verification.region_mark_count(),
        peer: envelope.from.id,
        last_heartbeat: None,
        memory: WorkingMemory::default(),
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
    /// The number of the last heartbeat and of the last mark that were sent.
    last_heartbeat: Option<u64>,
    last_mark: u64,
    /// The batch, for which no keys are evicted.
    memory: WorkingMemory,
}

impl Link<'_> {
    async fn send_round(&mut self) -> anyhow::Result<()> {
        let session = self.session.clone();
        let node = &session.node;
        let metadata = session.metadata();
        let mark = node.verification.next_region_mark(self.last_mark, u64::MAX);
        let heartbeat = session.heartbeats.get();
        let with_heartbeat = self.last_heartbeat.replace(heartbeat) != Some(heartbeat);
        let mut deltas = 0;
        // Taken first, so that this round has the writes before them.
        let published = {
            let sender = self.sender.lock();
            node.regions.active.outboxes[self.peer.index()]
                .for_links
                .lock()
                .take(|it| sender.serves(it.slot))
        };
        if with_heartbeat {
            // Before the deltas, for which the other region may have to evict.
            self.send_reads().await?;
        }
        let due = self.sender.lock().due_slots(metadata, with_heartbeat);
        for slot in due {
            if !node.owns(slot) {
                self.sender.lock().reject(slot);
            } else if session.busy.borrow().contains(slot) {
                continue;
            } else if self.sender.lock().visit(slot, metadata, None, with_heartbeat)?
                == Visit::NeedsStore
            {
                self.add_delta(slot, with_heartbeat).await?;
                deltas += 1;
                if self.sender.lock().batch_bytes() >= BATCH_BYTES {
                    self.send_batch().await?;
                } else if deltas % DELTAS_PER_YIELD == 0 {
                    yield_now().await;
                }
            }
        }
        self.send_batch().await?;
        messages::send(self.connection, published).await?;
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

    /// With the slot locked, no transaction is half done, and each write is in the log.
    async fn add_delta(&mut self, slot: Slot, with_heartbeat: bool) -> anyhow::Result<()> {
        let session = &self.session;
        let node = &session.node;
        let Ok((barrier, guard)) = timeout(LOCK_TIMEOUT, session.worker.lock(slot)).await else {
            return Ok(());
        };
        if !node.owns(slot) {
            self.sender.lock().reject(slot);
            return Ok(());
        }
        let mut held = HeldSlot::new(session, barrier, guard);
        held.prepare_for(self.sender.lock().is_copy_due(slot), 0);
        let sender = self.sender.clone();
        let (visit, _memory) = held
            .read(move |node, store| {
                sender.lock().visit(
                    slot,
                    node.regions.active.metadata(),
                    Some(store),
                    with_heartbeat,
                )
            })
            .await?;
        self.memory.set(self.sender.lock().batch_bytes());
        visit?;
        Ok(())
    }

    async fn send_batch(&mut self) -> anyhow::Result<()> {
        let Some(mut batch) = self.sender.lock().take_batch() else { return Ok(()) };
        self.session.wait_replicated().await?;
        for (index, delta) in
            batch.deltas.iter_mut().enumerate().filter(|(_, it)| it.chunks.len() > 1)
        {
            for chunk in std::mem::take(&mut delta.chunks) {
                let bytes = chunk.len();
                self.connection.reply_with_data(&LinkMessage::Chunk(index, chunk), bytes).await?;
            }
        }
        let bytes = batch.deltas.iter().map(Delta::bytes).sum();
        self.connection.reply_with_data(&LinkMessage::Batch(batch), bytes).await?;
        self.memory.set(0);
        Ok(())
    }
}
