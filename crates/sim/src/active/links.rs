//! The links between masters. A link whose source has failed still delivers what it had sent.

use std::collections::VecDeque;
use std::rc::Rc;

use slotward_crdt::{
    Batch, Delta, LinkId, Name, Precedence, Sender, Store, Subscription, Timestamp, Version,
};

use super::clients::keys;
use super::shard::{SLOT, slots};
use super::spec::{Action, Knowledge, Write};
use super::{Report, World};

/// The number of batches in transit at which a source waits.
const WINDOW: usize = 4;

pub(super) struct Link {
    pub(super) id: LinkId,
    pub(super) source: usize,
    source_epoch: u64,
    pub(super) target: usize,
    target_epoch: u64,
    sender: Sender,
    subscriptions: VecDeque<Subscription>,
    batches: VecDeque<(Batch, Rc<Knowledge>)>,
}

impl World {
    fn has_source(&self, link: &Link) -> bool {
        self.shards[link.source].epoch == link.source_epoch
    }

    pub(super) fn connect(&mut self, target: usize, source: usize) {
        let exists =
            |link: &Link| link.target == target && link.source == source && self.has_source(link);
        if source == target || self.links.iter().any(exists) {
            return;
        }
        self.links.push(Link {
            id: LinkId(self.now as u64),
            source,
            source_epoch: self.shards[source].epoch,
            target,
            target_epoch: self.shards[target].epoch,
            sender: Sender::new(self.shards[target].id, &self.shards[source].metadata),
            subscriptions: VecDeque::new(),
            batches: VecDeque::new(),
        });
    }

    pub(super) fn step_links(
        &mut self,
        is_faulty: bool,
        report: &mut Report,
    ) -> Result<(), String> {
        for mut link in std::mem::take(&mut self.links) {
            let has_source = self.has_source(&link);
            let mut is_open = self.shards[link.target].epoch == link.target_epoch
                && (has_source || !link.batches.is_empty())
                && !(is_faulty && self.random.chance(2));
            if is_open && has_source {
                self.send(&mut link)?;
            }
            let is_cut = self.cuts.contains(&(link.source, link.target));
            if is_open
                && !is_cut
                && self.random.chance(if has_source { 450 } else { 30 })
                && let Some((batch, knowledge)) = link.batches.pop_front()
            {
                is_open = batch.check_clock(self.time_in(link.target)).is_ok();
                if is_open {
                    self.receive(&link, &batch, &knowledge, report)?;
                }
            }
            if is_open {
                self.links.push(link);
            } else {
                self.shards[link.target].receivers[link.source].close(link.id);
            }
        }
        Ok(())
    }

    fn send(&mut self, link: &mut Link) -> Result<(), String> {
        let target = &mut self.shards[link.target];
        if self.random.chance(300) {
            let receiver = &mut target.receivers[link.source];
            let subscription = receiver.subscribe(
                link.id,
                &slots(),
                &target.metadata,
                &target.recovery,
                &self.members,
            );
            if let Some(subscription) = subscription {
                target.wait_replicated();
                link.subscriptions.push_back(subscription);
            }
        }
        let source = &mut self.shards[link.source];
        if link.batches.len() >= WINDOW || !self.random.chance(350) {
            return Ok(());
        }
        if !self.cuts.contains(&(link.source, link.target))
            && let Some(subscription) = link.subscriptions.pop_front()
        {
            link.sender.subscribe(subscription, &slots(), &source.metadata, &mut source.recovery);
        }
        let with_heartbeat = self.random.chance(700);
        for slot in link.sender.due_slots(&source.metadata, with_heartbeat) {
            let visit =
                link.sender.visit(slot, &source.metadata, Some(&*source.data), with_heartbeat);
            visit.map_err(|error| error.to_string())?;
        }
        if let Some(batch) = link.sender.take_batch() {
            source.wait_replicated();
            link.batches.push_back((batch, source.knowledge.clone()));
        }
        Ok(())
    }

    fn receive(
        &mut self,
        link: &Link,
        batch: &Batch,
        theirs: &Knowledge,
        report: &mut Report,
    ) -> Result<(), String> {
        for delta in &batch.deltas {
            if self.shards[link.target].receivers[link.source].accepts(link.id, batch.serial, SLOT)
            {
                // A node that is out of memory skips a delta.
                let is_applied =
                    !self.random.chance(10) && self.merge(link.target, delta, theirs)?;
                self.shards[link.target].receivers[link.source].on_delta(SLOT, is_applied);
                report.merges += u64::from(is_applied);
                report.copies += u64::from(is_applied && delta.is_copy());
            }
        }
        let shard = &mut self.shards[link.target];
        if let Some(note) =
            shard.receivers[link.source].finish(link.id, batch, &slots(), &shard.metadata)
        {
            shard.apply(vec![note]);
        }
        Ok(())
    }

    /// Merges a delta, and compares the result with the specification.
    fn merge(&mut self, region: usize, delta: &Delta, theirs: &Knowledge) -> Result<bool, String> {
        let now = Timestamp::at(self.time_in(region));
        let shard = &mut self.shards[region];
        let before = shard.clock();
        let loss = shard.recovery.loss(SLOT, &before, &self.members);
        let mut edits = Vec::new();
        let emit = &mut |edit| edits.push(edit);
        let merged = shard.metadata.merge(delta, &*shard.data, loss, now, emit);
        let Some(merged) = merged.map_err(|error| error.to_string())? else { return Ok(false) };
        if merged.notes.is_empty() {
            return Ok(true);
        }
        if delta.is_copy() && !before.is_blank() && !shard.has_lost_data {
            return Err("a slot was copied although no data was lost".to_owned());
        }
        edits.into_iter().for_each(|edit| Rc::make_mut(&mut shard.data).apply(edit));
        merged.notes.iter().for_each(|note| shard.metadata.apply(note));

        let own = shard.knowledge.clone();
        let mut knowledge = Knowledge::clone(&own);
        knowledge.merge(theirs);

        let version = Version { time: shard.clock().vector[shard.id], region: shard.id };
        let recent = match loss {
            Some(loss) => self.repeat_removals(region, theirs, loss.received, &mut knowledge),
            None => Vec::new(),
        };
        let sides = [(theirs, &*own), (&*own, theirs)];
        // What a copy replaces is not merged at all.
        let sides = &sides[..if delta.is_copy() { 1 } else { 2 }];
        for key in &keys() {
            knowledge.remove_outlived(&self.writes, key, sides, merged.outlived.contains(key))?;
        }
        knowledge.resolve(&self.writes);
        knowledge.repeated.extend(recent.into_iter().map(|id| (id, version)));
        self.restore_ttls(region, [&own, theirs], version, &mut knowledge)?;

        let shard = &mut self.shards[region];

        knowledge.check(&self.writes, &shard.data)?;
        shard.knowledge = Rc::new(knowledge);
        shard.append(merged.notes);
        Ok(true)
    }

    /// Returns the writes since a loss. Their removals also apply to what the region had written
    /// or acknowledged before it, except for runs that have grown since.
    fn repeat_removals(
        &self,
        region: usize,
        copy: &Knowledge,
        acknowledged: Timestamp,
        merged: &mut Knowledge,
    ) -> Vec<usize> {
        let shard = &self.shards[region];
        let is_recent =
            |id: &usize| shard.knowledge.known.contains(*id) && !copy.known.contains(*id);
        let recent: Vec<usize> = (0..self.writes.len()).filter(is_recent).collect();
        for id in copy.live(&self.writes) {
            let write = &self.writes[id];
            let version = copy.version(&self.writes, id);
            let is_in_later_run = match (&write.name, write.action) {
                (Some(name), Action::Add(_)) => shard
                    .metadata
                    .read(SLOT, |state| state.is_in_run(&write.key, name, version, acknowledged)),
                _ => None,
            };
            let precedes = version.region == shard.id
                || (version.time <= acknowledged && is_in_later_run != Some(true));
            if precedes && recent.iter().any(|other| self.writes[*other].overwrites(write)) {
                merged.removed.insert(id);
            }
        }
        recent
    }

    /// Rule 10: data whose TTL was deleted may get back the one that either side had.
    fn restore_ttls(
        &mut self,
        region: usize,
        sides: [&Knowledge; 2],
        version: Version,
        merged: &mut Knowledge,
    ) -> Result<(), String> {
        let shard = &self.shards[region];
        let expected = merged.values(&self.writes);
        for key in keys().into_iter().filter(|key| shard.data.shape(key).is_some()) {
            let at = shard.data.number(&key, &Name::EXPIRY).unwrap_or(f64::INFINITY);
            if self.plan.always_ttl && at.is_infinite() {
                return Err("a key has lost its TTL".to_owned());
            }
            let address = (key.clone(), Name::EXPIRY);
            let had_it = |side: &&Knowledge| side.values(&self.writes).get(&address) == Some(&at);
            let is_missing = !expected.contains_key(&address);
            if at.is_finite() && is_missing && sides.iter().any(had_it) {
                let action = Action::Assign(at, Precedence::Latest);
                merged.add(
                    &mut self.writes,
                    Write { key, name: Some(Name::EXPIRY), action, version },
                );
            }
        }
        Ok(())
    }
}
