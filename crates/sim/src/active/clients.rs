//! The writes of a region's clients, and its background expiry.

use std::rc::Rc;

use slotward_crdt::{Change, KeyName, Kind, Name, Note, Precedence, Store, Timestamp, Version};
use slotward_types::{UnixMillis, tag_of};

use super::World;
use super::data::encode;
use super::shard::SLOT;
use super::spec::{Action, Write};

pub(super) fn keys() -> [KeyName; 2] {
    [0, 1].map(|db| KeyName { db, name: tag_of(SLOT).into() })
}

/// A transaction on one key.
struct Transaction<'w> {
    world: &'w mut World,
    region: usize,
    key: KeyName,
    notes: Vec<Note>,
}

impl Transaction<'_> {
    /// Performs the actions, which are what `change` stands for.
    fn run(&mut self, change: &Change, actions: &[(Option<Name>, Action)]) {
        let now = Timestamp::at(self.world.time_in(self.region));
        let shard = &mut self.world.shards[self.region];
        let data = Rc::make_mut(&mut shard.data);
        for (name, action) in actions {
            let Some(name) = name else {
                data.delete(&self.key);
                continue;
            };
            let number = match *action {
                Action::Assign(number, _) => Some(number).filter(|number| number.is_finite()),
                Action::Add(number) => Some(data.number(&self.key, name).unwrap_or(0.0) + number),
                Action::Remove => None,
            };
            data.set(&self.key, name, number.map(|number| encode(name.kind, number)));
        }
        // Before the region joins, its writes have no metadata.
        let notes = shard.metadata.write(SLOT, data, [(&self.key, change)], now);
        self.notes.extend(notes.into_iter().flatten());
        let time = shard.metadata.clock(SLOT).map(|clock| clock.vector[shard.id]);
        let version = Version { time: time.unwrap_or_default(), region: shard.id };
        for (name, action) in actions.iter().cloned() {
            let write = Write { key: self.key.clone(), name, action, version };
            Rc::make_mut(&mut shard.knowledge).add(&mut self.world.writes, write);
        }
    }

    fn kind(&self) -> Option<Kind> {
        self.world.shards[self.region].data.shape(&self.key).map(|(kind, _)| kind)
    }

    fn delete(&mut self) {
        self.run(&Change::Deleted, &[(None, Action::Remove)]);
    }

    fn assign(&mut self, name: Name, number: f64, precedence: Precedence) {
        let change = Change::Assigned(name.clone(), precedence);
        self.run(&change, &[(Some(name), Action::Assign(number, precedence))]);
    }

    fn remove(&mut self, name: Name) {
        self.run(&Change::Removed(name.clone()), &[(Some(name), Action::Remove)]);
    }

    fn commit(self) {
        self.world.shards[self.region].append(self.notes);
    }
}

impl World {
    fn begin(&mut self, region: usize, key: KeyName) -> Transaction<'_> {
        Transaction { world: self, region, key, notes: Vec::new() }
    }

    fn expired_at(&self, region: usize, key: &KeyName, now: UnixMillis) -> Option<f64> {
        self.shards[region].data.number(key, &Name::EXPIRY).filter(|at| *at < now.0 as f64)
    }

    pub(super) fn run_command(&mut self, region: usize) {
        let now = self.time_in(region);
        let key = keys()[self.random.below(2) as usize].clone();
        let is_expired = self.expired_at(region, &key, now).is_some();
        let shape = self.shards[region].data.shape(&key).filter(|_| !is_expired);
        let exists = shape.is_some();
        let always_ttl = self.plan.always_ttl;

        let random = &mut self.random;
        let command = random.below(12);
        let is_large = random.chance(500);
        let new_kind =
            random.one_of(&[Kind::String, Kind::Set, Kind::SortedSet, Kind::SortedSet, Kind::Hash]);
        let kind = shape.filter(|_| command != 0).map_or(new_kind, |(kind, _)| kind);
        let name = match kind {
            Kind::String => Name::STRING,
            _ => Name::new(kind, &[random.below(2) as u8]),
        };
        let mut number = random.below(90) as f64 - 30.0;
        let mut precedence = Precedence::Latest;
        if kind == Kind::SortedSet {
            number *= 0.1;
            precedence =
                random.one_of(&[Precedence::Latest, Precedence::Highest, Precedence::Lowest]);
        } else if kind == Kind::Set {
            number = 0.0;
        }
        let expiry = if always_ttl || random.chance(400) {
            (now.0 + 30 + random.below(700) as i64) as f64
        } else {
            f64::INFINITY
        };

        let mut transaction = self.begin(region, key.clone());
        if is_expired {
            transaction.delete();
        }
        let old = transaction.world.shards[region].data.value(&key, &name);
        match command {
            0 => {
                let assign =
                    |name, number| (Some(name), Action::Assign(number, Precedence::Latest));
                let mut actions = vec![
                    (None, Action::Remove),
                    assign(name, number),
                    assign(Name::EXPIRY, expiry),
                ];
                if kind != Kind::String && is_large {
                    actions.push(assign(Name::new(kind, b"untouched"), number));
                }
                transaction.run(&Change::Replaced, &actions);
            }
            4..=8 if kind != Kind::Set => {
                let change = Change::Incremented(name.clone(), old);
                transaction.run(&change, &[(Some(name), Action::Add(number))]);
            }
            1..=8 => transaction.assign(name, number, precedence),
            9 if old.is_some() && kind != Kind::String => {
                transaction.remove(name);
                if transaction.kind().is_none() {
                    transaction.remove(Name::EXPIRY);
                }
            }
            10 if exists => transaction.delete(),
            11 if exists => transaction.assign(Name::EXPIRY, expiry, Precedence::Latest),
            _ => {}
        }
        if always_ttl && !exists && transaction.kind().is_some() {
            transaction.assign(Name::EXPIRY, expiry, Precedence::Latest);
        }
        transaction.commit();
    }

    /// Deletes the keys whose TTL no region can still have extended in time.
    pub(super) fn expire(&mut self, region: usize) -> Result<(), String> {
        let horizon = self.shards[region].clock().expiry_horizon(&self.members);
        for key in keys() {
            let now = horizon.min(self.time_in(region));
            let Some(at) = self.expired_at(region, &key, now) else { continue };
            let known = &self.shards[region].knowledge.known;
            for other in self.members.iter().map(|id| &self.shards[id.index()]) {
                let is_missed = |id: usize| {
                    let write = &self.writes[id];
                    let is_timely = (write.version.time.millis().0 as f64) < at;
                    let is_own = write.version.region == other.id;
                    write.key == key && is_timely && is_own && !known.contains(id)
                };
                if !other.has_lost_data
                    && other.knowledge.live(&self.writes).into_iter().any(is_missed)
                {
                    return Err("a key expired before all earlier writes to it had arrived".into());
                }
            }
            let mut transaction = self.begin(region, key);
            transaction.delete();
            transaction.commit();
        }
        Ok(())
    }
}
