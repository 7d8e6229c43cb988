//! The primary's end of a link.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;

use parking_lot::Mutex;
use slotward_engine::node::positions::LogEnd;
use slotward_engine::state::regions::backlog::Transfer;
use slotward_engine::state::regions::log::LoggedBlock;
use slotward_regions::{
    Backfill, Lineages, Region, Sender, Subscription, Tenure, ToFollower, ToSource,
};
use slotward_replica::ReplicaSubsystem;
use slotward_topology::SlotRanges;
use slotward_types::Slot;

use super::backfill;
use super::connection::Connection;
use super::master::{Master, OwnershipWatch};

struct Link<'c> {
    master: Master,
    connection: &'c mut Connection,
    follower: Region,
    sender: Sender,
    tenures: BTreeMap<Slot, Tenure>,
    ownership: OwnershipWatch,
    transfer: Arc<Mutex<Transfer>>,
    /// The number of the last mark of `slotward cluster verify` that needs no sending.
    last_mark: u64,
}

/// Serves a follower's master until the connection, the epoch or the term ends.
pub(super) async fn serve(
    master: Master,
    connection: &mut Connection,
    follower: Region,
) -> anyhow::Result<Infallible> {
    let node = master.node.clone();
    let end = master.node.count_units();
    let transfer = node.regions.stats.backlog.lock().add_link(end.offset);
    let mut link = Link {
        master,
        connection,
        follower,
        sender: Sender::new(end.block),
        tenures: BTreeMap::new(),
        ownership: OwnershipWatch::default(),
        transfer,
        last_mark: node.subsystem::<ReplicaSubsystem>().verification.region_mark_count(),
    };
    loop {
        tokio::select! {
            message = link.connection.receive() => link.on_message(message?).await?,
            block = node.regions.log.block(link.sender.next_block()) => link.on_block(block).await?,
        }
        link.send_marks().await?;
        // Another master may already be writing to a slot that is being handed off.
        let has_all_writes = !node.cluster.moves.is_handing_off() && link.master.may_append();
        link.release_moved_slots().await?;
        link.transfer.lock().slots = link.sender.slots().count();
        if has_all_writes && let Some(answer) = link.sender.answer() {
            link.send(answer).await?;
        }
    }
}

impl Link<'_> {
    async fn send(&self, message: ToFollower) -> anyhow::Result<()> {
        self.master.ensure_serves(&self.follower)?;
        let bytes = if let ToFollower::Units(block) = &message { block.len() } else { 0 };
        self.connection.reply_with_data(&message, bytes).await
    }

    /// Sends the marks that precede the next block.
    async fn send_marks(&mut self) -> anyhow::Result<()> {
        let verification = &self.master.node.subsystem::<ReplicaSubsystem>().verification;
        while let Some((number, text)) =
            verification.next_region_mark(self.last_mark, self.sender.next_block())
        {
            self.send(ToFollower::Mark(text)).await?;
            self.last_mark = number;
        }
        Ok(())
    }

    async fn on_message(&mut self, message: ToSource) -> anyhow::Result<()> {
        self.master.ensure_serves(&self.follower)?;
        match message {
            ToSource::Subscribe(request) => self.subscribe(&request).await?,
            ToSource::Unsubscribe(slots) => drop(self.sender.unsubscribe(&slots)),
            ToSource::Probe(sent) => {
                let offset = self.master.node.replication.last_write_offset();
                // Writes that are not counted yet may already have been acknowledged. The answer
                // follows them too, or it would understate the lag.
                let end = self.master.node.count_units();
                if end.block == self.sender.next_block() {
                    self.transfer.lock().offset = Some(offset);
                }
                self.sender.on_probe(sent, end.block);
            }
        }
        Ok(())
    }

    /// Whether the slot has stayed here since it was subscribed. A move ends its subscription.
    fn is_owned(&self, slot: Slot) -> bool {
        self.master.node.tenure(slot).is_some_and(|tenure| self.tenures.get(&slot) == Some(&tenure))
    }

    /// The replicated lineages of those of the slots that have stayed here.
    async fn lineages(&self, slots: &SlotRanges) -> anyhow::Result<(Lineages, LogEnd)> {
        let (mut lineages, end) =
            self.master.node.with_positions(|positions, end| (positions.lineages(slots), end));
        lineages.retain(|slot, _| self.is_owned(*slot));
        // The backfill sends units up to these positions, so the in-sync set must hold them first.
        self.master.wait_replicated(end.offset).await?;
        Ok((lineages, end))
    }

    async fn subscribe(&mut self, request: &Subscription) -> anyhow::Result<()> {
        let slots = request.slots();
        self.tenures
            .extend(slots.slots().filter_map(|slot| Some((slot, self.master.node.tenure(slot)?))));
        let (lineages, end) = self.lineages(&slots).await?;
        let (reply, wanted) = self.sender.subscribe(request, &lineages, end.block);
        self.send(reply).await?;
        self.backfill(wanted).await
    }

    async fn backfill(&mut self, mut wanted: Backfill) -> anyhow::Result<()> {
        let units = wanted.remaining();
        let mut found_units = 0;
        let mut found_bytes = 0;
        self.transfer.lock().slots_behind = wanted.slots().count();
        backfill::search(&self.master.node, &mut wanted, &mut async |block| {
            // Only the number of units is known beforehand. The rest are assumed to be of the same size.
            let unsent_units = units.saturating_sub(found_units);
            found_units += block.entries().count() as u64;
            found_bytes += block.len() as u64;
            {
                let mut transfer = self.transfer.lock();
                transfer.slots = self.sender.slots().count();
                transfer.unsent_bytes =
                    unsent_units.saturating_mul(found_bytes / found_units.max(1));
            }
            self.send(ToFollower::Units(block)).await
        })
        .await?;
        self.transfer.lock().slots_behind = 0;
        self.transfer.lock().unsent_bytes = 0;
        let Some(missing) = self.sender.end_backfill(&wanted) else { return Ok(()) };
        tracing::warn!(
            advice = "unless a log was damaged or deleted, raise region-log-size",
            "no region log has the next writes of {} slots: the follower copies them",
            wanted.slots().count()
        );
        self.send(missing).await
    }

    async fn on_block(&mut self, block: Option<Arc<LoggedBlock>>) -> anyhow::Result<()> {
        self.send_marks().await?;
        let end = if let Some(LoggedBlock { block, end }) = block.as_deref() {
            // A block is sent only once the in-sync set holds it. Slots may move away during the
            // wait, which ends their subscriptions, so ownership is checked after it.
            self.master.wait_replicated(*end).await?;
            self.release_moved_slots().await?;
            for message in self.sender.on_block(block) {
                self.send(message).await?;
            }
            *end
        } else {
            // The follower is too slow for the blocks in memory. The files may still have its
            // units.
            let (lineages, end) = self.lineages(self.sender.slots()).await?;
            let wanted = self.sender.skip_to(&lineages, end.block);
            self.transfer.lock().offset = Some(end.offset);
            self.backfill(wanted).await?;
            end.offset
        };
        self.transfer.lock().offset = Some(end);
        Ok(())
    }

    async fn release_moved_slots(&mut self) -> anyhow::Result<()> {
        if self.ownership.has_changed(&self.master.node) {
            let moved = self.sender.slots().slots().filter(|slot| !self.is_owned(*slot)).collect();
            if let Some(moved) = self.sender.unsubscribe(&moved) {
                self.send(ToFollower::Moved(moved)).await?;
            }
        }
        Ok(())
    }
}
