//! The end of a link that receives deltas.

use std::rc::Rc;
use std::time::Duration;

use anyhow::Context;
use slotward_crdt::{Batch, LinkId, RegionId, Subscription};
use slotward_node::execution::apply::Applier;
use slotward_node::replication::verify;
use slotward_node_base::platform::clock;
use slotward_node_base::platform::working_memory::WorkingMemory;
use slotward_topology::SlotRanges;
use slotward_types::NodeId;
use slotward_verify::Mark;
use tokio::task::yield_now;
use tokio::time::{MissedTickBehavior, interval, sleep};

use super::membership::NOT_ACTIVE;
use super::protocol::{Envelope, LinkMessage, Purpose};
use super::route::{self, Destination};
use super::session::{Peer, Session};
use super::{HEARTBEAT_INTERVAL, messages, reads};
use crate::connection::Connection;
use crate::protocol::{Request, SourceMaster};
use crate::{RETRY_DELAY, status};

/// The time after which a slot whose delta did not fit is requested again.
const STOP_TIME: Duration = Duration::from_secs(3);
const DELTAS_PER_YIELD: usize = 256;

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
        let request = if own.has_v2() {
            Request::Attach(Envelope { from: (*own).clone(), to }, Purpose::Link)
        } else {
            Request::AttachV1((&*own).into())
        };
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
        let mut chunks = Vec::new();
        // The slots that have had a heartbeat since the last tick.
        let mut advanced = SlotRanges::new();
        let mut memory = WorkingMemory::default();
        let mut ticks = interval(HEARTBEAT_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let message = tokio::select! {
                message = connection.receive_reply() => Some(message?),
                _ = ticks.tick() => None,
            };
            match message {
                Some(LinkMessage::Chunk(index, chunk)) => {
                    memory.add(chunk.len() as i64);
                    chunks.push((index, chunk));
                }
                Some(LinkMessage::Batch(mut batch)) => {
                    for (index, chunk) in chunks.drain(..) {
                        batch
                            .deltas
                            .get_mut(index)
                            .context("a chunk has no delta")?
                            .chunks
                            .push(chunk);
                    }
                    // A heartbeat is tiny, but visits every slot. A receiver that has fallen behind would
                    // never catch up if it applied each one.
                    let slots = batch.heartbeat_slots();
                    let is_redundant = connection.has_backlog() && advanced.includes(&slots);
                    advanced.extend(&slots);
                    self.on_batch(peer, link, batch, !slots.is_empty() && !is_redundant).await?;
                    memory.set(0);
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
        let busy = self.busy.borrow();
        slots.remove(
            &busy
                .slots()
                .filter(|slot| !peer.receiver.borrow().accepts(link, u64::MAX, *slot))
                .collect(),
        );
        let recovery = self.recovery.borrow();
        peer.receiver.borrow_mut().subscribe(
            link,
            &slots,
            self.metadata(),
            &recovery,
            &self.regions,
        )
    }

    async fn on_batch(
        &self,
        peer: &Peer,
        link: LinkId,
        mut batch: Batch,
        with_heartbeats: bool,
    ) -> anyhow::Result<()> {
        batch.check_clock(clock::unix_now())?;
        let mut deltas = std::mem::take(&mut batch.deltas).into_iter();
        while deltas.len() > 0 {
            let mut applier = Applier::new(&self.worker);
            for delta in deltas.by_ref().take(DELTAS_PER_YIELD) {
                let slot = delta.slot;
                let is_accepted = || peer.receiver.borrow().accepts(link, batch.serial, slot);
                self.merge(peer, &mut applier, delta, &is_accepted).await?;
            }
            self.node.replication.wake();
            yield_now().await;
        }
        {
            let _barrier = self.worker.participant.enter();
            let may_advance = with_heartbeats && self.may_change_clocks();
            let owned = if may_advance { self.idle_slots() } else { SlotRanges::new() };
            let note = peer.receiver.borrow_mut().finish(link, &batch, &owned, self.metadata());
            note.into_iter().for_each(|note| self.node.log_note(note));
        }
        self.wait_for_disk().await
    }
}
