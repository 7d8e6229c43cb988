//! The end of a link that receives deltas.

use std::rc::Rc;
use std::time::Duration;

use anyhow::Context;
use slotward_crdt::{Batch, LinkId, Subscription};
use slotward_topology::SlotRanges;
use slotward_types::NodeId;
use slotward_verify::Mark;
use tokio::task::yield_now;
use tokio::time::{MissedTickBehavior, interval, sleep};

use super::membership::NOT_ACTIVE;
use super::protocol::LinkMessage;
use super::session::Session;
use super::{HEARTBEAT_INTERVAL, connect};
use crate::execution::apply::Applier;
use crate::platform::clock;
use crate::platform::working_memory::WorkingMemory;
use crate::regions::connection::Connection;
use crate::regions::protocol::{Request, SourceMaster};
use crate::regions::{RETRY_DELAY, status};
use crate::replication::verify;
use crate::services::regions::active::REGIONS;

/// The time after which a slot whose delta did not fit is requested again.
const STOP_TIME: Duration = Duration::from_secs(3);
const DELTAS_PER_YIELD: usize = 256;

impl Session {
    /// Runs until the connection fails, or the source has none of this master's slots.
    pub(super) async fn run_link(self: Rc<Self>, link: LinkId, source: SourceMaster) {
        let result = self.receive_all(link, &source).await;
        self.receiver.borrow_mut().close(link);
        if let Err(error) = result
            && self.slots_from(source.id).is_some()
        {
            let problem = &self.node.regions.stats.link_error;
            status::report(problem, format!("a link to the other region failed: {error:#}"));
            sleep(RETRY_DELAY).await;
        }
    }

    /// The owned slots that this master of the other region serves, if there are any.
    fn slots_from(&self, id: NodeId) -> Option<SlotRanges> {
        let sources = self.sources.borrow();
        let source = sources.iter().find(|source| source.id == id)?;
        let slots = source.slots.intersection(&self.owned_slots());
        (self.is_current() && !slots.is_empty()).then_some(slots)
    }

    async fn open_link(&self, source: &SourceMaster) -> anyhow::Result<Connection> {
        let own = self.node.regions.active.membership().context(NOT_ACTIVE)?;
        let mut connection =
            connect(&self.node, &own, Some(source.id), source.announced.clone()).await?;
        connection.call::<()>(&Request::ActiveLink((*own).clone())).await?;
        Ok(connection)
    }

    async fn receive_all(&self, link: LinkId, source: &SourceMaster) -> anyhow::Result<()> {
        let mut connection = self.open_link(source).await?;
        let mut chunks = Vec::new();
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
                    self.on_batch(link, batch).await?;
                    memory.set(0);
                }
                Some(LinkMessage::Mark(text)) => {
                    if let Some(mark) = Mark::from_text(text.as_bytes()) {
                        // The tool sends another mark if it gets no summary.
                        let _started = verify::start_as_master(&self.node, mark, false).await;
                    }
                }
                None => {
                    let Some(slots) = self.slots_from(source.id) else { return Ok(()) };
                    // The source does not read while it sends, so waiting to send could deadlock.
                    if connection.is_drained()
                        && let Some(subscription) = self.subscription(link, slots)
                    {
                        self.wait_replicated().await?;
                        connection.send(&subscription).await?;
                    }
                }
            }
        }
    }

    fn subscription(&self, link: LinkId, mut slots: SlotRanges) -> Option<Subscription> {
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
                .filter(|slot| !self.receiver.borrow().accepts(link, u64::MAX, *slot))
                .collect(),
        );
        let recovery = self.recovery.borrow();
        self.receiver.borrow_mut().subscribe(link, &slots, self.metadata(), &recovery, REGIONS)
    }

    async fn on_batch(&self, link: LinkId, mut batch: Batch) -> anyhow::Result<()> {
        batch.check_clock(clock::unix_now())?;
        let mut deltas = std::mem::take(&mut batch.deltas).into_iter();
        while deltas.len() > 0 {
            let mut applier = Applier::new(&self.worker);
            for delta in deltas.by_ref().take(DELTAS_PER_YIELD) {
                let slot = delta.slot;
                let is_accepted = || self.receiver.borrow().accepts(link, batch.serial, slot);
                self.merge(&mut applier, delta, &is_accepted).await?;
            }
            self.node.replication.wake();
            yield_now().await;
        }
        {
            let _barrier = self.worker.participant.enter();
            let may_advance = batch.has_heartbeats() && self.may_change_clocks();
            let owned = if may_advance { self.idle_slots() } else { SlotRanges::new() };
            let note = self.receiver.borrow_mut().finish(link, &batch, &owned, self.metadata());
            note.into_iter().for_each(|note| self.node.log_note(note));
        }
        self.wait_for_disk().await
    }
}
