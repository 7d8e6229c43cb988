//! Random commands on each type.

use slotward_crdt::{
    Change, EntryId, Kind, ListChange, ListEdit, Name, PATH_SEPARATOR, Precedence, Store, Version,
};

use super::clients::Transaction;
use super::data::{OBJECT, SKETCH, encode, union};
use super::spec::{Action, Write};

const GROUP: &[u8] = b"group";

/// The element at a path of members with one-letter names.
fn json_name(path: &str) -> Name {
    Name {
        kind: Kind::Json,
        member: path.bytes().flat_map(|name| [PATH_SEPARATOR, name]).collect(),
    }
}

/// The place of a list's element has the time of its push above these bits.
const PLACE_TIME_SHIFT: u32 = 40;

/// Gives a write an earlier version, and likewise the place of an element that it has pushed.
pub(super) fn shift_back(write: &mut Write, amount: u64) {
    write.version.time.0 -= amount;
    let Some(Name { kind: Kind::List, member }) = &mut write.name else { return };
    let place = i128::from_be_bytes(member[..].try_into().expect("a place")) ^ i128::MIN;
    // The commands before the start are much older.
    if place.abs() >> PLACE_TIME_SHIFT > i128::from(write.version.time.0 + amount / 2) {
        let shifted = place - place.signum() * (i128::from(amount) << PLACE_TIME_SHIFT);
        *member = (shifted ^ i128::MIN).to_be_bytes().to_vec();
    }
}

impl Transaction<'_> {
    fn any_number(&mut self, kind: Kind) -> f64 {
        let number = self.world.random.below(90) as f64 - 30.0;
        match kind {
            Kind::SortedSet => number * 0.1,
            Kind::Set => 0.0,
            _ => number,
        }
    }

    fn any_name(&mut self, kind: Kind) -> Name {
        match kind {
            Kind::String => Name::STRING,
            _ => Name::new(kind, &[self.world.random.below(2) as u8]),
        }
    }

    /// An ID by the region's clock, which no other entry has.
    fn new_id(&self) -> EntryId {
        (self.world.time_in(self.region).0 as EntryId) << 64 | self.world.writes.len() as EntryId
    }

    /// `SET`, or `RENAME` to this key.
    pub(super) fn replace(&mut self, kind: Kind, expiry: f64) {
        let number = self.any_number(kind);
        let name = self.any_name(kind);
        let mut elements = match kind {
            Kind::String => vec![(name, number)],
            Kind::List => Vec::new(),
            Kind::Json => {
                vec![(json_name(""), OBJECT), (json_name("a"), OBJECT), (json_name("ab"), number)]
            }
            Kind::Stream => vec![
                (Name::STREAM, 0.0),
                (Name::entry(self.new_id()), number),
                (Name::group(GROUP), 0.0),
            ],
            _ => {
                let ttl = name.partner().map(|name| (name, self.any_time()));
                [(name, number), (Name::new(kind, b"untouched"), number)]
                    .into_iter()
                    .chain(ttl)
                    .collect()
            }
        };
        let count = 1 + self.world.random.below(3) as usize;
        elements.truncate(count);
        elements.push((Name::EXPIRY, expiry));

        let mut actions = vec![(None, Action::Remove)];
        actions.extend(
            elements
                .into_iter()
                .map(|(name, number)| (Some(name), Action::Assign(number, Precedence::Latest))),
        );
        self.perform(&actions);
        let pushed = self.push_values(false, if kind == Kind::List { count } else { 0 });
        let version = self.record(&[Change::Replaced]);
        self.specify(&actions, version);
        self.specify_pushes(false, &pushed, version);
    }

    /// Runs a command on a key that is missing or has this type.
    pub(super) fn change(&mut self, kind: Kind) {
        match kind {
            Kind::List => self.change_list(),
            Kind::Json => self.change_document(),
            Kind::Stream => self.change_stream(),
            Kind::String => self.change_string(),
            _ => self.change_member(kind),
        }
    }

    fn increment(&mut self, name: Name, number: f64) {
        let change = Change::Incremented(name.clone(), self.data().value(&self.key, &name));
        self.run(&[change], &[(Some(name), Action::Add(number))]);
    }

    fn change_string(&mut self) {
        let number = self.any_number(Kind::String);
        let old = self.number(&Name::STRING);
        if old.map_or(self.world.random.chance(400), |old| old >= SKETCH) {
            let element = SKETCH + f64::from(1 << self.world.random.below(8));
            self.assign(Name::STRING, union(old.unwrap_or(SKETCH), element), Precedence::Union);
        } else if self.world.random.chance(600) {
            self.increment(Name::STRING, number);
        } else {
            self.assign(Name::STRING, number, Precedence::Latest);
        }
    }

    fn change_member(&mut self, kind: Kind) {
        let number = self.any_number(kind);
        let name = self.any_name(kind);
        let expiry = name.partner().expect("members can have TTLs");
        if self.number(&expiry).is_some_and(|at| at < self.world.time_in(self.region).0 as f64) {
            return self.expire_member(name);
        }
        let exists = self.number(&name).is_some();
        match self.world.random.below(12) {
            0 if exists => self.remove(&[name]),
            1 if exists => {
                self.remove(&Vec::from_iter(self.data().names(&self.key).take(2).cloned()))
            }
            2 | 3 if exists => {
                let at =
                    if self.world.random.chance(200) { f64::INFINITY } else { self.any_time() };
                self.assign(expiry, at, Precedence::Latest);
            }
            4..=8 if kind != Kind::Set => self.increment(name, number),
            _ => {
                let precedence = match kind {
                    Kind::SortedSet => self.world.random.one_of(&[
                        Precedence::Latest,
                        Precedence::Highest,
                        Precedence::Lowest,
                    ]),
                    _ => Precedence::Latest,
                };
                let mut actions = vec![(Some(name.clone()), Action::Assign(number, precedence))];
                // `SADD` and `ZADD` keep a member's TTL.
                if kind == Kind::Hash || self.number(&expiry).is_none() {
                    actions.push((Some(expiry), Action::Remove));
                }
                self.run(&[Change::Assigned(name, precedence)], &actions);
            }
        }
    }

    fn change_document(&mut self) {
        let number = self.any_number(Kind::Json);
        let mut name = json_name(self.world.random.one_of(&["a", "b", "aa", "ab", "aba"]));
        while let Some(parent) = name.parent().filter(|parent| self.number(parent) != Some(OBJECT))
        {
            name = parent;
        }
        let old = self.number(&name);
        let mut contents = self.data().descendants(&self.key, &name);
        match self.world.random.below(8) {
            0 if old.is_some() && name.parent().is_some() => {
                contents.push(name);
                self.remove(&contents);
            }
            1..=3 if old.is_some_and(|old| old != OBJECT) => self.increment(name, number),
            choice => {
                self.remove(&contents);
                self.assign(name, if choice < 5 { number } else { OBJECT }, Precedence::Latest);
            }
        }
    }

    /// Pushes distinct values, and returns them.
    fn push_values(&mut self, is_head: bool, count: usize) -> Vec<f64> {
        let key = self.key.clone();
        let values: Vec<f64> =
            (0..count).map(|offset| (self.world.writes.len() + offset) as f64).collect();
        for value in &values {
            let index = if is_head { 0 } else { self.data().count(&key, usize::MAX) };
            self.data_mut().edit_list(&key, index, ListEdit::Insert(encode(Kind::List, *value)));
        }
        values
    }

    /// A later push lies further out.
    fn specify_pushes(&mut self, is_head: bool, values: &[f64], version: Version) {
        for value in values {
            let distance = i128::from(version.time.0) << PLACE_TIME_SHIFT
                | (version.region.index() << 32 | self.world.writes.len()) as i128;
            let place = if is_head { -distance } else { distance } ^ i128::MIN;
            let name = Name::new(Kind::List, &place.to_be_bytes());
            self.specify(&[(Some(name), Action::Assign(*value, Precedence::Latest))], version);
        }
    }

    fn change_list(&mut self) {
        let key = self.key.clone();
        let expected = self.world.shards[self.region].knowledge.values(&self.world.writes);
        let in_list =
            expected.into_keys().filter(|(other, name)| *other == key && name.kind == Kind::List);
        let names: Vec<Name> = in_list.map(|(_, name)| name).collect();
        let len = names.len();
        let count = 1 + self.world.random.below(3) as usize;
        let index = self.world.random.below(len.max(1) as u64) as usize;
        match self.world.random.below(9) {
            0 if len > 0 => {
                let value = self.world.writes.len() as f64;
                self.data_mut().edit_list(&key, index, ListEdit::Set(encode(Kind::List, value)));
                let version = self.record(&[Change::List(len, ListChange::Assigned(index))]);
                self.specify(
                    &[(Some(names[index].clone()), Action::Assign(value, Precedence::Latest))],
                    version,
                );
            }
            1..=4 if len > 0 => {
                let range = index..len.min(index + count);
                range
                    .clone()
                    .for_each(|_| self.data_mut().edit_list(&key, index, ListEdit::Remove));
                let version = self.record(&[Change::List(len, ListChange::Removed(range.clone()))]);
                let actions = names[range].iter().map(|name| (Some(name.clone()), Action::Remove));
                self.specify(&Vec::from_iter(actions), version);
            }
            _ => {
                let is_head = self.world.random.chance(500);
                let values = self.push_values(is_head, count);
                let version =
                    self.record(&[Change::List(len, ListChange::Pushed { is_head, count })]);
                self.specify_pushes(is_head, &values, version);
            }
        }
    }

    fn change_stream(&mut self) {
        if self.number(&Name::STREAM).is_none() {
            self.assign(Name::STREAM, 0.0, Precedence::Latest);
        }
        let address = (self.key.clone(), GROUP.to_vec());
        let ids = self.data().entries(&self.key, 0, EntryId::MAX);
        let mut group = self.data().groups.get(&address).cloned();
        match (self.world.random.below(30), &mut group) {
            (0, Some(_)) => return self.remove(&[Name::group(GROUP)]),
            // `XGROUP SETID` or `CREATE`, at `0` or `$`.
            (1, Some(_)) | (0..=9, None) => {
                let skipped = if self.world.random.chance(500) { &ids[..] } else { &[] };
                self.assign(Name::group(GROUP), 0.0, Precedence::Latest);
                group.get_or_insert_default().last = skipped.last().copied().unwrap_or(0);
                let version = self.record(&[]);
                let actions = skipped
                    .iter()
                    .map(|id| (Some(Name::acknowledgement(GROUP, *id)), Action::Remove));
                self.specify(&Vec::from_iter(actions), version);
            }
            (2..=8, Some(group)) => {
                for id in Vec::from_iter(ids.into_iter().filter(|id| *id > group.last).take(2)) {
                    group.last = id;
                    group.pending.insert(id);
                }
            }
            (9..=15, Some(group)) if !group.pending.is_empty() => {
                let id = self.world.random.one_of(&Vec::from_iter(group.pending.clone()));
                group.pending.remove(&id);
                self.remove(&[Name::acknowledgement(GROUP, id)]);
            }
            (choice @ 16..=18, _) => {
                self.remove(&Vec::from_iter(
                    ids.into_iter().take(choice as usize - 15).map(Name::entry),
                ));
            }
            (_, group) => {
                let id = self.new_id();
                self.assign(Name::entry(id), 1.0, Precedence::Latest);
                if let Some(group) = group.as_mut().filter(|group| id <= group.last) {
                    group.pending.insert(id);
                }
            }
        }
        self.data_mut().groups.extend(group.map(|group| (address, group)));
    }
}
