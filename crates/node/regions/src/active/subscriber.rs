//! The end of a link that receives deltas.

use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use anyhow::Context;
use serde_bytes::ByteBuf;
use slotward_crdt::{Batch, Delta, LinkId, RegionId, Subscription};
use slotward_engine::output::replica_lag;
use slotward_replica::verify;
use slotward_runtime::clock;
use slotward_runtime::working_memory::WorkingMemory;
use slotward_topology::SlotRanges;
use slotward_types::{NodeId, Slot};
use slotward_verify::Mark;
use tokio::task::yield_now;
use tokio::time::{MissedTickBehavior, interval, sleep};

use super::membership::NOT_ACTIVE;
use super::protocol::{Envelope, LinkMessage, Purpose};
use super::route::{self, Destination};
use super::session::{Peer, Session};
use super::{HEARTBEAT_INTERVAL, messages, reads, room};
use crate::connection::Connection;
use crate::protocol::{Request, SourceMaster};
use crate::{RETRY_DELAY, status};

/// The time after which a slot whose delta did not fit is requested again.
const STOP_TIME: Duration = Duration::from_secs(3);
/// In a cluster: the number of slots that are locked at once.
const DELTAS_PER_MERGE: usize = 1024;

impl Session {
    /// Runs until the connection fails, or the source has none of this master's slots.
    pub(super) async fn run_link(
        self: Rc<Self>,
        peer: Rc<Peer>,
        link: LinkId,
        source: SourceMaster,
    ) {
        let result = self.receive_all(&peer, link, &source).await;
        peer.receiver.borrow_mut().close(link);
        if let Err(error) = result
            && self.slots_from(&peer, source.id).is_some()
        {
            let problem = &self.node.regions.stats.link_error;
            status::report(problem, format!("a link to region {} failed: {error:#}", peer.name));
            sleep(RETRY_DELAY).await;
        }
    }

    /// The owned slots that this master of the other region serves, if there are any.
    fn slots_from(&self, peer: &Peer, id: NodeId) -> Option<SlotRanges> {
        let sources = peer.sources.borrow();
        let source = sources.iter().find(|source| source.id == id)?;
        let slots = source.slots.intersection(&self.owned_slots());
        (self.is_current() && !slots.is_empty()).then_some(slots)
    }

    async fn open_link(
        &self,
        to: RegionId,
        route: &[RegionId],
        source: &SourceMaster,
    ) -> anyhow::Result<Connection> {
        let own = self.node.regions.active.membership().context(NOT_ACTIVE)?;
        let destination = Destination {
            target: Some(source.id),
            first: source.announced.clone(),
            ..Destination::new(&self.node, &own, to)
        };
        let mut connection = destination.connect_via(route).await?;
        let request = Request::Attach(Envelope { from: (*own).clone(), to }, Purpose::Link);
        connection.call::<()>(&request).await?;
        Ok(connection)
    }

    async fn receive_all(
        &self,
        peer: &Peer,
        link: LinkId,
        source: &SourceMaster,
    ) -> anyhow::Result<()> {
        let route = route::current(&self.node, peer.id);
        let mut connection = self.open_link(peer.id, &route, source).await?;
        let mut inbox = Inbox::default();
        // The slots that have had a heartbeat since the last tick.
        let mut advanced = SlotRanges::new();
        let mut ticks = interval(HEARTBEAT_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let message = tokio::select! {
                message = connection.receive_reply() => Some(message?),
                _ = ticks.tick() => None,
            };
            match message {
                Some(LinkMessage::Chunk(index, chunk)) => inbox.push_chunk(index, chunk),
                Some(LinkMessage::Part(batch)) => {
                    inbox.push_batch(batch)?;
                    // A step that does not fit is merged in parts. The latest writes stay together.
                    let bytes_max = room::step_bytes_max(&self.node);
                    if inbox.bytes > bytes_max {
                        self.on_batches(peer, link, inbox.take(bytes_max / 2), false).await?;
                        inbox.on_merged();
                    }
                }
                Some(LinkMessage::Batch(batch)) => {
                    // A heartbeat is tiny, but visits every slot. A receiver that has fallen behind would
                    // never catch up if it applied each one.
                    let slots = batch.heartbeat_slots();
                    let is_redundant = connection.has_backlog() && advanced.includes(&slots);
                    advanced.extend(&slots);
                    inbox.push_batch(batch)?;
                    let with_heartbeats = !slots.is_empty() && !is_redundant;
                    self.on_batches(peer, link, inbox.take(0), with_heartbeats).await?;
                    inbox.on_merged();
                }
                Some(LinkMessage::Published(batch)) => {
                    messages::publish(&self.worker, &self.master, batch).await
                }
                Some(LinkMessage::Read(keys)) => reads::apply(&self.worker, &keys).await,
                Some(LinkMessage::Mark(text)) => {
                    if let Some(mark) = Mark::from_text(text.as_bytes()) {
                        // The tool sends another mark if it gets no summary.
                        let _started = verify::start_as_master(&self.node, mark, false).await;
                    }
                }
                None => {
                    advanced = SlotRanges::new();
                    let Some(slots) = self.slots_from(peer, source.id) else { return Ok(()) };
                    if !route.is_empty() && route != route::current(&self.node, peer.id) {
                        return Ok(());
                    }
                    self.wait_for_merges().await;
                    // The source does not read while it sends, so waiting to send could deadlock.
                    if connection.is_drained()
                        && let Some(subscription) = self.subscription(peer, link, slots)
                    {
                        self.wait_replicated().await?;
                        connection.send(&subscription).await?;
                    }
                }
            }
        }
    }

    fn subscription(
        &self,
        peer: &Peer,
        link: LinkId,
        mut slots: SlotRanges,
    ) -> Option<Subscription> {
        // The target of a handoff may already know more than this master would report.
        if !self.may_change_clocks() {
            return None;
        }
        let stopped = self.stopped.borrow();
        let resting = stopped.iter().filter(|(_, at)| at.elapsed() < STOP_TIME);
        slots.remove(&resting.map(|(slot, _)| *slot).collect());
        // A merge in progress would outdate a report.
        let is_new = |slot: &Slot| !peer.receiver.borrow().accepts(link, u64::MAX, *slot);
        let postponed: SlotRanges = self.busy_slots().slots().filter(is_new).collect();
        // Slots that start later would get their writes out of order.
        if self.keeps_order() && postponed.intersects(&slots) {
            return None;
        }
        slots.remove(&postponed);
        let recovery = self.recovery.borrow();
        peer.receiver.borrow_mut().subscribe(
            link,
            &slots,
            self.metadata(),
            &recovery,
            &self.regions,
        )
    }

    /// Merges batches, and then applies their heartbeats.
    async fn on_batches(
        &self,
        peer: &Peer,
        link: LinkId,
        mut batches: Vec<Batch>,
        with_heartbeats: bool,
    ) -> anyhow::Result<()> {
        let mut deltas = Vec::new();
        for batch in &mut batches {
            deltas.extend(batch.deltas.drain(..).map(|delta| (batch.serial, delta)));
        }
        let has_deltas = !deltas.is_empty();
        let is_one_step = self.keeps_order();
        let count = if is_one_step { usize::MAX } else { DELTAS_PER_MERGE };
        let mut deltas = deltas.into_iter();
        while deltas.len() > 0 {
            self.merge(peer, link, deltas.by_ref().take(count), is_one_step).await?;
            yield_now().await;
        }
        if with_heartbeats {
            self.wait_for_merges().await;
        }
        for batch in &batches {
            let _barrier = self.worker.participant.enter();
            let may_advance = with_heartbeats && self.may_change_clocks();
            let owned = if may_advance { self.idle_slots() } else { SlotRanges::new() };
            let note = peer.receiver.borrow_mut().finish(link, batch, &owned, self.metadata());
            note.into_iter().for_each(|note| self.node.log_note(note));
        }
        if has_deltas {
            replica_lag::wait_for_followers(&self.node).await;
        }
        self.wait_for_disk().await
    }
}

/// What has arrived and is not merged yet. No keys are evicted for it.
#[derive(Default)]
struct Inbox {
    /// Of the next batch.
    chunks: Vec<(usize, ByteBuf)>,
    /// Each with its size.
    batches: VecDeque<(Batch, usize)>,
    bytes: usize,
    memory: WorkingMemory,
}

impl Inbox {
    fn push_chunk(&mut self, index: usize, chunk: ByteBuf) {
        self.memory.add(chunk.len() as i64);
        self.chunks.push((index, chunk));
    }

    fn push_batch(&mut self, mut batch: Batch) -> anyhow::Result<()> {
        batch.check_clock(clock::unix_now())?;
        for (index, chunk) in self.chunks.drain(..) {
            batch.deltas.get_mut(index).context("a chunk has no delta")?.chunks.push(chunk);
        }
        let bytes = batch.deltas.iter().map(|delta| size_of::<Delta>() + delta.bytes()).sum();
        self.batches.push_back((batch, bytes));
        self.bytes += bytes;
        self.memory.set(self.bytes);
        Ok(())
    }

    /// Takes the oldest batches, until less than `rest` bytes remain, or none.
    fn take(&mut self, rest: usize) -> Vec<Batch> {
        let mut taken = Vec::new();
        while self.bytes >= rest
            && let Some((batch, bytes)) = self.batches.pop_front()
        {
            self.bytes -= bytes;
            taken.push(batch);
        }
        taken
    }

    /// Call once the batches that were taken are merged.
    fn on_merged(&mut self) {
        self.memory.set(self.bytes);
    }
}
