//! The writes of a region's clients, and its expiry and eviction.

use std::rc::Rc;

use slotward_crdt::{Change, KeyName, Kind, Name, Note, Precedence, Store, Timestamp, Version};
use slotward_types::{UnixMillis, tag_of};

use super::World;
use super::bitmap::Usage;
use super::data::{Data, encode};
use super::shard::SLOT;
use super::spec::{Action, Write};

pub(super) fn keys() -> [KeyName; 2] {
    [0, 1].map(|db| KeyName { db, name: tag_of(SLOT).into() })
}

/// A transaction on one key.
pub(super) struct Transaction<'w> {
    pub(super) world: &'w mut World,
    pub(super) region: usize,
    pub(super) key: KeyName,
    notes: Vec<Note>,
    /// Whether the command has found the key's last member expired.
    has_expired: bool,
}

/// What happens to an element or, without a name, to the whole key.
type Step = (Option<Name>, Action);

impl Transaction<'_> {
    pub(super) fn data(&self) -> &Data {
        &self.world.shards[self.region].data
    }

    pub(super) fn data_mut(&mut self) -> &mut Data {
        Rc::make_mut(&mut self.world.shards[self.region].data)
    }

    pub(super) fn number(&self, name: &Name) -> Option<f64> {
        self.data().number(&self.key, name)
    }

    /// An expiry time in the near future.
    pub(super) fn any_time(&mut self) -> f64 {
        (self.world.time_in(self.region).0 + 30 + self.world.random.below(700) as i64) as f64
    }

    /// Changes the data.
    pub(super) fn perform(&mut self, actions: &[Step]) {
        let key = self.key.clone();
        for (name, action) in actions {
            let Some(name) = name else {
                self.data_mut().delete(&key);
                continue;
            };
            let number = match *action {
                Action::Assign(number, _) => Some(number).filter(|number| number.is_finite()),
                Action::Add(number) => Some(self.number(name).unwrap_or(0.0) + number),
                Action::Remove | Action::Expire | Action::Evict => None,
            };
            self.data_mut().set(&key, name, number.map(|number| encode(name.kind, number)));
        }
    }

    /// Changes the metadata, and returns the last version. Before the region joins, there is none.
    pub(super) fn record(&mut self, changes: &[Change]) -> Version {
        let now = Timestamp::at(self.world.time_in(self.region));
        let shard = &self.world.shards[self.region];
        let changes = changes.iter().map(|change| (&self.key, change));
        self.notes
            .extend(shard.metadata.write(SLOT, &*shard.data, changes, now).into_iter().flatten());
        let time = shard.metadata.clock(SLOT).map(|clock| clock.vector[shard.id]);
        Version { time: time.unwrap_or_default(), region: shard.id }
    }

    /// Tells the specification.
    pub(super) fn specify(&mut self, actions: &[Step], version: Version) {
        let knowledge = Rc::make_mut(&mut self.world.shards[self.region].knowledge);
        for (name, action) in actions.iter().cloned() {
            knowledge.add(
                &mut self.world.writes,
                Write { key: self.key.clone(), name, action, version },
            );
        }
    }

    /// Performs the actions, which are what the changes stand for.
    pub(super) fn run(&mut self, changes: &[Change], actions: &[Step]) {
        self.perform(actions);
        let version = self.record(changes);
        self.specify(actions, version);
    }

    pub(super) fn kind(&self) -> Option<Kind> {
        self.data().kind(&self.key)
    }

    fn delete(&mut self, changes: &[Change]) {
        self.run(changes, &[(None, Action::Remove)]);
        let knowledge = Rc::make_mut(&mut self.world.shards[self.region].knowledge);
        knowledge.note_deletion(&self.world.writes, &self.key);
    }

    /// Expires or evicts a key, or expires one of its members.
    pub(super) fn delete_tentatively(&mut self, member: Option<Name>, mut action: Action) {
        let expiry = member.as_ref().and_then(Name::partner).unwrap_or(Name::EXPIRY);
        let change = match (&member, action) {
            (Some(name), _) => Change::MemberExpired(name.clone()),
            (None, Action::Evict) => Change::Evicted,
            (None, _) => Change::Expired,
        };
        if self.must_outlast_copy(&expiry, action) {
            action = Action::Remove;
        }
        let mut actions = vec![(member.clone(), action)];
        actions.extend(member.map(|_| (Some(expiry), action)));
        self.run(&[change], &actions);
    }

    /// Rule 26: whether a copy would take back what a client has written since a loss.
    fn must_outlast_copy(&self, expiry: &Name, action: Action) -> bool {
        let shard = &self.world.shards[self.region];
        let writes = &self.world.writes;
        let Some(written) = shard.clock().written_before_resume() else { return false };
        let is_recent = |id: &usize| {
            let version = shard.knowledge.version(writes, *id);
            writes[*id].key == self.key && version.region == shard.id && version.time > written
        };
        if action == Action::Evict {
            return (0..writes.len())
                .any(|id| shard.knowledge.known.contains(id) && is_recent(&id));
        }
        let live = shard.knowledge.live(writes);
        live.into_iter().filter(is_recent).any(|id| writes[id].name.as_ref() == Some(expiry))
    }

    /// `DEL` of a key that does not exist.
    fn delete_missing(&mut self) {
        let metadata = &self.world.shards[self.region].metadata;
        if metadata.read(SLOT, |state| state.may_key_return(&self.key)) == Some(true) {
            self.delete(&[Change::DeletedMissing]);
        } else if metadata.clock(SLOT).is_some_and(|clock| !clock.is_confirmed()) {
            // Rule 37: the specification has it in any case.
            self.delete(&[]);
        }
    }

    /// Expires a member. The last one takes its key with it.
    pub(super) fn expire_member(&mut self, name: Name) {
        let is_last = self.data().count(&self.key, 2) == 1;
        self.has_expired = is_last;
        self.delete_tentatively((!is_last).then_some(name), Action::Expire);
    }

    pub(super) fn assign(&mut self, name: Name, number: f64, precedence: Precedence) {
        let change = Change::Assigned(name.clone(), precedence);
        self.run(&[change], &[(Some(name), Action::Assign(number, precedence))]);
    }

    /// Removes elements, and members with their TTLs.
    pub(super) fn remove(&mut self, names: &[Name]) {
        let changes: Vec<_> = names.iter().cloned().map(Change::Removed).collect();
        let all = names.iter().cloned().chain(names.iter().filter_map(Name::partner));
        self.run(&changes, &Vec::from_iter(all.map(|name| (Some(name), Action::Remove))));
    }

    pub(super) fn commit(self) {
        self.world.shards[self.region].append(self.notes);
    }
}

impl World {
    pub(super) fn begin(&mut self, region: usize, key: KeyName) -> Transaction<'_> {
        Transaction { world: self, region, key, notes: Vec::new(), has_expired: false }
    }

    fn expired_at(&self, region: usize, key: &KeyName, now: UnixMillis) -> Option<f64> {
        self.shards[region].data.number(key, &Name::EXPIRY).filter(|at| *at < now.0 as f64)
    }

    pub(super) fn run_command(&mut self, region: usize) {
        if self.plan.bitmap != Usage::None && self.random.chance(700) {
            return self.run_bitmap_command(region);
        }
        let now = self.time_in(region);
        let key = keys()[self.random.below(2) as usize].clone();
        let has_metadata = !self.shards[region].metadata.is_empty();
        let is_expired = has_metadata && self.expired_at(region, &key, now).is_some();
        let always_ttl = self.plan.always_ttl;
        let has_ttl = always_ttl || self.random.chance(400);
        let command = self.random.below(self.plan.commands_per_deletion);
        let new_kind = self.random.one_of(&self.plan.kinds);

        let mut transaction = self.begin(region, key);
        let expiry = if has_ttl { transaction.any_time() } else { f64::INFINITY };
        if is_expired {
            transaction.delete_tentatively(None, Action::Expire);
        }
        let kind = transaction.kind();
        if kind.is_none() && command != 1 {
            transaction.record(&[Change::Created]);
        }
        match command {
            0 => transaction.replace(new_kind, expiry),
            1 if kind.is_some() => transaction.delete(&[Change::Deleted]),
            1 => transaction.delete_missing(),
            2 if kind.is_some() => transaction.assign(Name::EXPIRY, expiry, Precedence::Latest),
            _ => {
                transaction.change(kind.unwrap_or(new_kind));
                if transaction.kind().is_none() && !transaction.has_expired {
                    transaction.remove(&[Name::EXPIRY]);
                } else if always_ttl && kind.is_none() {
                    transaction.assign(Name::EXPIRY, expiry, Precedence::Latest);
                }
            }
        }
        transaction.commit();
    }

    pub(super) fn evict(&mut self, region: usize) {
        let key = keys()[self.random.below(2) as usize].clone();
        let mut transaction = self.begin(region, key);
        if transaction.kind().is_some() {
            transaction.delete_tentatively(None, Action::Evict);
            transaction.commit();
        }
    }

    pub(super) fn expire(&mut self, region: usize) {
        // By the slowest clock, and not always at once.
        let now = (0..self.shards.len()).map(|region| self.time_in(region).0).min();
        let has_passed = |at: f64| Some(at as i64) < now;
        let data = self.shards[region].data.clone();
        for (key, name) in data.elements.keys().filter(|(_, name)| name.kind.is_expiry()) {
            if self.shards[region].data.number(key, name).is_some_and(has_passed)
                && self.random.chance(300)
            {
                let mut transaction = self.begin(region, key.clone());
                match name.partner() {
                    Some(member) => transaction.expire_member(member),
                    None => transaction.delete_tentatively(None, Action::Expire),
                }
                transaction.commit();
            }
        }
    }
}
