//! The follower's end of a link.

use std::rc::Rc;

use slotward_regions::{LinkId, Resync, SubscriptionReply, ToFollower, ToSource};
use slotward_replica::verify;
use slotward_runtime::clock;
use slotward_tasks::spawn_local;
use slotward_verify::Mark;
use tokio::time::{MissedTickBehavior, interval, sleep};

use super::Follower;
use crate::protocol::{Request, SourceMaster};
use crate::{RETRY_DELAY, TICK, status};

impl Follower {
    /// Runs until the connection fails or the source has none of this master's slots.
    pub(super) async fn run_link(self: Rc<Self>, link: LinkId, source: SourceMaster) {
        let result = self.stream(link, &source).await;
        self.receiver.borrow_mut().on_link_closed(link);
        if let Err(error) = result
            && self.slots_from(source.id).is_some()
        {
            status::report(
                &self.node.regions.stats.link_error,
                format!("a link to the primary region failed: {error:#}"),
            );
            sleep(RETRY_DELAY).await;
        }
    }

    async fn stream(self: &Rc<Self>, link: LinkId, source: &SourceMaster) -> anyhow::Result<()> {
        let mut connection = self.while_source_lasts(source.id, self.connect(source)).await?;
        connection.send(&Request::Link(self.region.clone())).await?;
        *self.node.regions.stats.link_error.lock() = None;
        let mut ticks = interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                message = connection.receive_reply() => {
                    self.on_message(link, message?).await?;
                    continue;
                }
                _ = ticks.tick() => self.update_ownership(),
            }
            let Some(slots) = self.slots_from(source.id) else { return Ok(()) };
            // The source does not read during a backfill, so waiting to send could deadlock.
            if connection.is_drained() {
                let now = clock::boot_now();
                let requests = self.node.with_positions(|positions, _| {
                    self.receiver.borrow_mut().requests(now, link, &slots, positions)
                });
                for request in requests.iter().chain([&ToSource::Probe(now)]) {
                    connection.send(request).await?;
                }
            }
        }
    }

    async fn on_message(self: &Rc<Self>, link: LinkId, message: ToFollower) -> anyhow::Result<()> {
        anyhow::ensure!(self.is_current(), "the node's role has changed");
        self.update_ownership();
        match message {
            ToFollower::Units(block) => self.apply_block(link, &block).await?,
            ToFollower::Subscribed { serial, accepted, diverged } => {
                let reply = SubscriptionReply { serial, accepted: &accepted, diverged: &diverged };
                let resync =
                    self.node.regions.region().map_or(Resync::Never, |region| region.resync);
                let divergence = self.node.with_positions(|positions, _| {
                    let mut receiver = self.receiver.borrow_mut();
                    receiver.on_subscribed(clock::boot_now(), link, reply, resync, positions)
                });
                if let Some(divergence) = divergence {
                    spawn_local(self.clone().save_surplus(divergence));
                }
            }
            ToFollower::Missing(slots) => self.receiver.borrow_mut().on_missing(link, &slots),
            ToFollower::Moved(slots) => self.receiver.borrow_mut().on_moved(link, &slots),
            ToFollower::Mark(text) => {
                if let Some(mark) = Mark::from_text(text.as_bytes()) {
                    // The tool sends another mark if it gets no summary.
                    let _started = verify::start_as_master(&self.node, mark, false).await;
                }
            }
            ToFollower::Answer(sent) => {
                self.receiver.borrow_mut().on_answer(link, sent);
                self.publish_freshness();
            }
        }
        Ok(())
    }
}
