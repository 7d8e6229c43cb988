//! Links and copies between the regions. Mirrors how the server drives `Sender` and `Receiver`.

use std::collections::VecDeque;

use slotward_regions::{
    Backfill, Block, CopyJob, Divergence, Lineages, LinkId, Plant, Record, Sender,
    SubscriptionReply, Tenure, ToFollower, ToSource, is_replicated, planted,
};
use slotward_topology::SlotRanges;
use slotward_types::{ReplOffset, Slot};

use super::shards::ShardRef;
use super::{SLOTS, Site, Verdict, World, all_slots, node};

/// The number of recent blocks in memory.
const TAIL_BLOCKS: u64 = 6;

/// A master, for one generation.
#[derive(Clone, Copy, PartialEq, Eq)]
struct End(ShardRef, u64);

pub(super) struct Link {
    id: LinkId,
    source: End,
    follower: End,
    /// Whether the follower has closed the link. Messages in transit still arrive.
    is_closed: bool,
    sender: Sender,
    tenures: [Option<Tenure>; SLOTS],
    /// A reply and a backfill that wait for the in-sync set.
    pending: Option<(ReplOffset, Option<ToFollower>, Backfill)>,
    to_source: VecDeque<ToSource>,
    to_follower: VecDeque<ToFollower>,
}

/// A copy in progress.
pub(super) struct Transfer {
    source: End,
    follower: End,
    job: CopyJob,
    lineages: Lineages,
    lists: [Vec<u64>; SLOTS],
    phase: TransferPhase,
}

enum TransferPhase {
    Unreplicated(ReplOffset),
    Sent,
    /// These slots have been cleared.
    Installing(SlotRanges),
}

impl Site {
    /// Searches the logs of all nodes, starting with this shard's master.
    fn search(&self, shard: usize, wanted: &mut Backfill) -> Vec<Block> {
        let mut found = Vec::new();
        let mut before = u64::MAX;
        while wanted.remaining() < std::mem::replace(&mut before, wanted.remaining()) {
            let others = self
                .shards
                .iter()
                .flat_map(|shard| &shard.nodes)
                .filter(|_| !planted(Plant::IgnoresOtherLogs));
            for logged in [&self.shards[shard].nodes[0]]
                .into_iter()
                .chain(others)
                .flat_map(|node| &node.blocks[node.trimmed..])
            {
                if wanted.is_done() {
                    return found;
                }
                found.extend(Some(wanted.select(&logged.0)).filter(|block| !block.is_empty()));
            }
        }
        found
    }
}

impl World<'_> {
    fn end(&self, at @ (site, shard): ShardRef) -> End {
        End(at, self.sites[site].shards[shard].generation)
    }

    fn lasts(&self, end: End) -> bool {
        self.end(end.0) == end
    }

    /// Closes a link, or stops a slot as a full follower does.
    pub(super) fn disturb_links(&mut self, at: ShardRef) {
        let slot = self.any_slot();
        let now = self.now;
        let follower = self.end(at);
        let receiver = &mut self.sites[at.0].shards[at.1].receiver;
        match self.links.iter_mut().find(|link| link.follower == follower && !link.is_closed) {
            Some(link) if self.random.chance(500) => {
                link.is_closed = true;
                receiver.on_link_closed(link.id);
            }
            _ if receiver.progress().copying == 0 => {
                receiver.stop(now, &SlotRanges::from_iter([slot]), "out of memory")
            }
            _ => {}
        }
    }

    fn open_links(&mut self) {
        for (site, slot) in (0..2).flat_map(|site| (0..SLOTS).map(move |slot| (site, slot))) {
            let [source, follower] =
                [1 - site, site].map(|site| self.end((site, self.sites[site].owners[slot])));
            let [from, to] =
                [source, follower].map(|End((site, shard), _)| &self.sites[site].shards[shard]);
            if from.applied.serves(&to.applied)
                && !self.links.iter().any(|link| {
                    (link.source, link.follower, link.is_closed) == (source, follower, false)
                })
            {
                let sender = Sender::new(from.nodes[0].blocks.len() as u64);
                let id = LinkId(self.next_serial());
                self.links.push(Link {
                    id,
                    source,
                    follower,
                    is_closed: false,
                    sender,
                    tenures: [None; SLOTS],
                    pending: None,
                    to_source: VecDeque::new(),
                    to_follower: VecDeque::new(),
                });
            }
        }
    }

    pub(super) fn advance_links(&mut self) -> Verdict {
        self.open_links();
        for mut link in std::mem::take(&mut self.links) {
            if !self.lasts(link.follower) {
                continue;
            }
            let at = link.follower.0;
            let is_open = !link.is_closed && self.lasts(link.source);
            if is_open && self.is_due(500) {
                self.send_requests(&mut link);
            }
            for _ in 0..if self.is_settling { 20 } else { self.random.one_of(&[0, 0, 1, 6]) } {
                if is_open {
                    self.serve(&mut link);
                }
                if self.is_due(800)
                    && !self.sites[at.0].is_handing_off(at.1)
                    && let Some(message) = link.to_follower.pop_front()
                {
                    self.receive(at, link.id, message)?;
                }
            }
            if is_open || !link.to_follower.is_empty() {
                self.links.push(link)
            } else {
                self.shard(at).receiver.on_link_closed(link.id)
            }
        }
        Ok(())
    }

    fn update_ownership(&mut self, at: ShardRef) {
        let tenures = self.sites[at.0].tenures(at.1);
        self.shard(at).receiver.on_ownership(&all_slots(), |slot| tenures[slot.index()]);
    }

    fn send_requests(&mut self, link: &mut Link) {
        let (End((site, index), _), now) = (link.source, self.now);
        self.update_ownership(link.follower.0);
        let slots = self.sites[site].slots_of(index);
        let shard = self.shard(link.follower.0);
        link.to_source.extend(shard.receiver.requests(
            now,
            link.id,
            &slots,
            &shard.nodes[0].positions,
        ));
        link.to_source.push_back(ToSource::Probe(now));
        if let Some(job) = shard.receiver.next_copy(&slots, 2) {
            let master = &self.sites[site].shards[index].nodes[0];
            let lineages = master.positions.lineages(&slots);
            let lists = master.lists.clone();
            let phase = TransferPhase::Unreplicated(master.offset());
            self.transfers.push(Transfer {
                source: link.source,
                follower: link.follower,
                job,
                lineages,
                lists,
                phase,
            });
        }
    }

    /// One turn of the source's end of a link.
    fn serve(&self, link: &mut Link) {
        let site = &self.sites[link.source.0.0];
        let index = link.source.0.1;
        let shard = &site.shards[index];
        let tenures = site.tenures(index);
        let sender = &mut link.sender;
        let out = &mut link.to_follower;
        let master = &shard.nodes[0];
        let log_end = shard.nodes[0].blocks.len() as u64;
        if let Some((_, reply, mut wanted)) =
            link.pending.take_if(|(end, ..)| is_replicated(*end, shard.replicated()))
        {
            out.extend(
                reply
                    .into_iter()
                    .chain(site.search(index, &mut wanted).into_iter().map(ToFollower::Units)),
            );
            out.extend(sender.end_backfill(&wanted));
        }
        if link.pending.is_some() {
            return;
        }
        let moved = all_slots()
            .slots()
            .filter(|slot| tenures[slot.index()] != link.tenures[slot.index()])
            .collect();
        out.extend(sender.unsubscribe(&moved).map(ToFollower::Moved));
        link.tenures = tenures;
        let lineages = || master.positions.lineages(&site.slots_of(index));
        if sender.next_block() + TAIL_BLOCKS < log_end {
            link.pending = Some((master.offset(), None, sender.skip_to(&lineages(), log_end)));
            return;
        }
        if let Some(logged) = master
            .blocks
            .get(sender.next_block() as usize)
            .filter(|logged| is_replicated(logged.1, shard.replicated()))
        {
            out.extend(sender.on_block(&logged.0));
        }
        out.extend(sender.answer());
        match link.to_source.pop_front() {
            Some(ToSource::Subscribe(request)) => {
                let (reply, wanted) = sender.subscribe(&request, &lineages(), log_end);
                link.pending = Some((master.offset(), Some(reply), wanted));
            }
            Some(ToSource::Unsubscribe(slots)) => drop(sender.unsubscribe(&slots)),
            Some(ToSource::Probe(sent)) => sender.on_probe(sent, log_end),
            None => {}
        }
    }

    fn receive(&mut self, at: ShardRef, link: LinkId, message: ToFollower) -> Verdict {
        // A slot may leave while a unit waits for its lock.
        if !matches!(message, ToFollower::Units(_)) {
            self.update_ownership(at);
        }
        let now = self.now;
        let tenures = self.sites[at.0].tenures(at.1);
        let shard = self.shard(at);
        let receiver = &mut shard.receiver;
        let master = &mut shard.nodes[0];
        match message {
            ToFollower::Units(block) => {
                for unit in Vec::from_iter(block.entries()).chunk_by(|_, next| next.is_joined) {
                    let mut commands = Vec::new();
                    for entry in unit {
                        if receiver
                            .accepts(link, entry, tenures[entry.slot.index()])
                            .map_err(|error| error.to_string())?
                        {
                            receiver
                                .on_applied(entry)
                                .iter()
                                .for_each(|record| master.record(record));
                            commands.extend(entry.commands);
                        }
                    }
                    if !commands.is_empty() {
                        master.append(node::transaction(&commands));
                    }
                }
            }
            ToFollower::Subscribed { serial, accepted, diverged } => {
                if let Some(divergence) = receiver.on_subscribed(
                    now,
                    link,
                    SubscriptionReply { serial, accepted: &accepted, diverged: &diverged },
                    shard.applied.resync,
                    &master.positions,
                ) {
                    self.save(at, divergence, &diverged)?;
                }
            }
            ToFollower::Missing(slots) => receiver.on_missing(link, &slots),
            ToFollower::Moved(slots) => receiver.on_moved(link, &slots),
            ToFollower::Answer(sent) => receiver.on_answer(link, sent),
            ToFollower::Mark(_) => {}
        }
        Ok(())
    }

    fn save(
        &mut self,
        (site, index): ShardRef,
        mut divergence: Divergence,
        theirs: &Lineages,
    ) -> Verdict {
        let mut listed = divergence.surplus.slots();
        let blocks = self.sites[site].search(index, &mut divergence.surplus);
        listed.remove(&divergence.surplus.slots());
        let shard = &mut self.sites[site].shards[index];
        for slot in listed.slots() {
            let report = Vec::from_iter(
                blocks
                    .iter()
                    .flat_map(Block::entries)
                    .filter(|entry| entry.slot == slot)
                    .map(|entry| entry.position),
            );
            self.oracle.check_report(slot, &shard.nodes[0], theirs[&slot].position(), &report)?;
            self.report.reported_losses += report.len() as u64;
        }
        shard.receiver.on_saved(&divergence.job, &shard.nodes[0].positions);
        Ok(())
    }

    pub(super) fn advance_copies(&mut self) -> Verdict {
        for mut transfer in std::mem::take(&mut self.transfers) {
            let at = transfer.follower.0;
            if !self.lasts(transfer.follower) {
                continue;
            }
            if !self.is_due(400)
                || self.sites[at.0].is_handing_off(at.1)
                || self.advance_copy(&mut transfer)?
            {
                self.transfers.push(transfer);
            } else {
                self.shard(at).receiver.on_copy_ended(&transfer.job);
            }
        }
        Ok(())
    }

    /// Returns whether the copy continues.
    fn advance_copy(&mut self, transfer: &mut Transfer) -> Result<bool, String> {
        let (End((site, index), _), is_served, replicated) = (
            transfer.follower,
            self.lasts(transfer.source),
            self.shard(transfer.source.0).replicated(),
        );
        let tenures = self.sites[site].tenures(index);
        let shard = &mut self.sites[site].shards[index];
        let covered = transfer.job.slots(|slot: Slot| tenures[slot.index()]);
        let master = &mut shard.nodes[0];
        match &transfer.phase {
            TransferPhase::Unreplicated(_) if !is_served => return Ok(false),
            TransferPhase::Unreplicated(end) if is_replicated(*end, replicated) => {
                transfer.phase = TransferPhase::Sent
            }
            TransferPhase::Unreplicated(_) => {}
            TransferPhase::Sent => {
                let slots = shard
                    .receiver
                    .replaceable(&transfer.job, &transfer.lineages, &master.positions)
                    .intersection(&covered);
                for slot in slots.slots() {
                    self.oracle.check_copy(slot, master, transfer.lineages[&slot].position())?;
                    master.clear(slot);
                }
                transfer.phase = TransferPhase::Installing(slots);
            }
            TransferPhase::Installing(slots) => {
                transfer
                    .lineages
                    .retain(|slot, _| slots.contains(*slot) && covered.contains(*slot));
                transfer
                    .lineages
                    .keys()
                    .for_each(|slot| master.fill(*slot, &transfer.lists[slot.index()]));
                master.record(&Record::Set(std::mem::take(&mut transfer.lineages)));
                return Ok(false);
            }
        }
        Ok(true)
    }
}
