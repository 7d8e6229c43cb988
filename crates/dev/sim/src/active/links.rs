//! The links between masters. A link whose source has failed still delivers what it had sent.

use std::collections::{BTreeSet, VecDeque};
use std::rc::Rc;

use slotward_crdt::{
    Batch, Delta, LinkId, MergeOptions, Name, Precedence, Sender, Store, Subscription, Timestamp,
    Version,
};

use super::bitmap;
use super::clients::keys;
use super::repairs::{self, Repairs};
use super::shard::{SLOT, slots};
use super::spec::{Action, Knowledge, Write};
use super::{Report, World};

/// The number of batches in transit at which a source waits.
const WINDOW: usize = 4;

pub(super) struct Link {
    pub(super) id: LinkId,
    pub(super) source: usize,
    /// Of the source and the target.
    sessions: [u64; 2],
    pub(super) target: usize,
    target_epoch: u64,
    sender: Sender,
    subscriptions: VecDeque<Subscription>,
    batches: VecDeque<(Batch, Rc<Knowledge>)>,
}

impl World {
    fn has_source(&self, link: &Link) -> bool {
        [link.source, link.target].map(|end| self.shards[end].session) == link.sessions
    }

    pub(super) fn connect(&mut self, target: usize, source: usize) {
        let exists =
            |link: &Link| link.target == target && link.source == source && self.has_source(link);
        if source == target
            || !self.know_each_other(source, target)
            || self.links.iter().any(exists)
        {
            return;
        }
        let sender = Sender::new(self.shards[target].id, &self.shards[source].metadata);
        self.links.push(Link {
            id: LinkId(self.now as u64),
            source,
            sessions: [source, target].map(|end| self.shards[end].session),
            target,
            target_epoch: self.shards[target].epoch,
            sender,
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
                &target.counted,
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
        for slot in link.sender.lacking_slots(&source.metadata, |_| true) {
            // A slot may be locked for longer than a link waits.
            if !self.random.chance(20) {
                let visit = link.sender.visit(slot, &source.metadata, &*source.data);
                visit.map_err(|error| error.to_string())?;
            }
        }
        if self.random.chance(700) {
            link.sender.add_heartbeat(&source.last_heartbeat);
        }
        let batch = link.sender.take_batch();
        if !batch.is_empty() {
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
                    !self.random.chance(10) && self.merge(link.target, delta, theirs, report)?;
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
    fn merge(
        &mut self,
        region: usize,
        delta: &Delta,
        theirs: &Knowledge,
        report: &mut Report,
    ) -> Result<bool, String> {
        let now = Timestamp::at(self.time_in(region));
        let shard = &mut self.shards[region];
        let before = shard.clock();
        let loss = shard.recovery.loss(SLOT, &before, &shard.counted);
        let options = MergeOptions { now, restored_len_max: usize::MAX };
        let mut edits = Vec::new();
        let emit = &mut |edit| edits.push(edit);
        let merged = shard.metadata.merge(delta, &*shard.data, loss, options, emit);
        let Some(mut merged) = merged.map_err(|error| error.to_string())? else { return Ok(false) };
        if merged.notes.is_empty() {
            return Ok(true);
        }
        if delta.is_copy() && !before.is_blank() && !shard.has_lost_data {
            return Err("a slot was copied although no data was lost".to_owned());
        }
        // The bitmap has a specification of its own.
        for addresses in [&mut merged.restored, &mut merged.discarded, &mut merged.outlived] {
            addresses.retain(|(key, _)| *key != bitmap::key());
        }
        let data_before = shard.data.clone();
        edits.into_iter().for_each(|edit| Rc::make_mut(&mut shard.data).apply(edit));
        merged.notes.iter().for_each(|note| shard.metadata.apply(note));

        let version = Version { time: shard.clock().vector[shard.id], region: shard.id };
        for address in &merged.restored {
            repairs::restore(&mut self.writes, &mut shard.knowledge, theirs, address, version)?;
            report.restorations += 1;
        }
        let own = shard.knowledge.clone();
        let mut knowledge = Knowledge::clone(&own);
        knowledge.merge(theirs);

        let stable = shard.clock().progress.stable;
        let recent = match loss {
            Some(loss) => {
                self.repeat_removals(region, theirs, loss.received.max(stable), &mut knowledge)
            }
            None => Vec::new(),
        };
        let sides = [(theirs, &*own), (&*own, theirs)];
        // What a copy replaces is not merged at all.
        let sides = &sides[..if delta.is_copy() { 1 } else { 2 }];
        let known = sides.iter().flat_map(|(old, _)| old.values(&self.writes).into_keys());
        let expiries =
            known.filter(|(_, name)| name.kind.is_expiry()).chain(merged.outlived.clone());
        for expiry @ (key, name) in &BTreeSet::from_iter(expiries) {
            if *name == Name::EXPIRY || !merged.outlived.contains(&(key.clone(), Name::EXPIRY)) {
                knowledge.remove_outlived(
                    &self.writes,
                    expiry,
                    sides,
                    merged.outlived.contains(expiry),
                )?;
            }
        }
        let shard = &mut self.shards[region];
        let mut repairs = Repairs {
            writes: &mut self.writes,
            merged: &mut knowledge,
            sides: [&own, theirs],
            is_copy: delta.is_copy(),
            version,
        };
        merged.discarded.iter().try_for_each(|address| repairs.discard(address))?;
        keys().iter().for_each(|key| repairs.unite_sketches(key));
        repairs.merged.resolve(repairs.writes);
        repairs.merged.repeated.extend(recent.into_iter().map(|id| (id, version)));
        repairs.restore_parents();
        if !delta.is_copy() {
            keys().iter().for_each(|key| repairs.bound_ttl(key));
        }
        repairs.follow_ttls(&shard.data)?;
        let lacks_ttl =
            |key| shard.data.kind(key).is_some() && shard.data.value(key, &Name::EXPIRY).is_none();
        if self.plan.always_ttl && keys().iter().any(lacks_ttl) {
            return Err("a key has lost its TTL".to_owned());
        }

        knowledge.check(&self.writes, &shard.data)?;
        shard.knowledge = Rc::new(knowledge);
        shard.append(merged.notes);
        self.check_bitmap(&self.shards[region].knowledge, &self.shards[region].data)?;
        if self.plan.is_standby {
            self.check_standby_bitmap(region, &data_before)?;
            self.check_standby(region, &own, theirs)?;
        }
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
        let revoked = merged.revoke_removals(copy);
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
                || revoked.contains(&id)
                || (version.time <= acknowledged && is_in_later_run != Some(true));
            let is_sketch =
                |write: &Write| matches!(write.action, Action::Assign(_, Precedence::Union));
            let removes = |other: &Write| {
                other.overwrites(write)
                    && !other.action.is_tentative()
                    && !(is_sketch(other) && is_sketch(write))
            };
            if precedes && recent.iter().any(|other| removes(&self.writes[*other])) {
                merged.removed.insert(id);
            }
        }
        recent
    }
}
