//! The specification: a write counts unless a removal has seen it.
//!
//! It uses no vectors and forgets nothing. Each node carries the set of writes that have reached
//! it, and the set of those that were removed.

use std::collections::BTreeMap;

use slotward_crdt::{EntryId, KeyName, Kind, Name, Precedence, Store, Version};

use super::bitmap;
use super::clients::keys;
use super::data::{Data, OBJECT, decode};

/// Scores are summed in another order here.
pub(super) const TOLERANCE: f64 = 1e-6;

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Action {
    Assign(f64, Precedence),
    Add(f64),
    Remove,
    /// A tentative removal.
    Expire,
    /// A tentative removal, too.
    Evict,
}

impl Action {
    pub(super) fn is_tentative(self) -> bool {
        matches!(self, Action::Expire | Action::Evict)
    }
}

#[derive(Debug, Clone)]
pub(super) struct Write {
    pub(super) key: KeyName,
    /// `None` for the deletion of the key.
    pub(super) name: Option<Name>,
    pub(super) action: Action,
    pub(super) version: Version,
}

impl Write {
    /// Whether this write removes `other`, if it has seen it.
    pub(super) fn overwrites(&self, other: &Write) -> bool {
        !matches!(self.action, Action::Add(_))
            && self.key == other.key
            && (self.name.is_none() || self.name == other.name)
    }
}

/// A set of indexes into the run's writes.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct WriteSet(Vec<u64>);

impl WriteSet {
    pub(super) fn contains(&self, id: usize) -> bool {
        self.0.get(id / 64).is_some_and(|word| word >> (id % 64) & 1 == 1)
    }

    pub(super) fn insert(&mut self, id: usize) {
        self.0.resize(self.0.len().max(id / 64 + 1), 0);
        self.0[id / 64] |= 1 << (id % 64);
    }

    fn remove(&mut self, id: usize) {
        self.0[id / 64] &= !(1 << (id % 64));
    }

    fn merge(&mut self, other: &WriteSet) {
        self.0.resize(self.0.len().max(other.0.len()), 0);
        self.0.iter_mut().zip(&other.0).for_each(|(own, other)| *own |= other);
    }
}

/// What has reached a node.
#[derive(Debug, Clone, Default)]
pub(super) struct Knowledge {
    pub(super) known: WriteSet,
    pub(super) removed: WriteSet,
    /// The new versions of writes that were repeated on a copy.
    pub(super) repeated: BTreeMap<usize, Version>,
    /// The writes that the region has removed tentatively.
    revocable: Vec<usize>,
    /// Whether some removals no longer have tombstones.
    pub(super) is_pruned: bool,
    /// The writes that had reached the region when one of its own clients deleted their key.
    pub(super) deleted: WriteSet,
}

impl Knowledge {
    pub(super) fn merge(&mut self, other: &Knowledge) {
        self.known.merge(&other.known);
        self.removed.merge(&other.removed);
        self.repeated.extend(&other.repeated);
        self.is_pruned |= other.is_pruned;
    }

    pub(super) fn version(&self, writes: &[Write], id: usize) -> Version {
        self.repeated.get(&id).copied().unwrap_or(writes[id].version)
    }

    /// The writes that count.
    pub(super) fn live(&self, writes: &[Write]) -> Vec<usize> {
        let mut live = Vec::new();
        for (index, known) in self.known.0.iter().enumerate() {
            let mut word = known & !self.removed.0.get(index).unwrap_or(&0);
            while word != 0 {
                live.push(64 * index + word.trailing_zeros() as usize);
                word &= word - 1;
            }
        }
        live.retain(|id| matches!(writes[*id].action, Action::Assign(..) | Action::Add(_)));
        live
    }

    pub(super) fn add(&mut self, writes: &mut Vec<Write>, write: Write) {
        for id in self.live(writes) {
            if write.overwrites(&writes[id]) {
                self.removed.insert(id);
                self.revocable.extend(write.action.is_tentative().then_some(id));
            }
        }
        self.known.insert(writes.len());
        writes.push(write);
    }

    /// Rule 36: no region that hears of the deletion from here may restore what it has seen.
    pub(super) fn note_deletion(&mut self, writes: &[Write], key: &KeyName) {
        for (id, write) in writes.iter().enumerate() {
            if write.key == *key && self.known.contains(id) {
                self.deleted.insert(id);
            }
        }
    }

    /// Rule 26: takes back the tentative removals of writes that still count in a copy.
    /// Returns the writes that count again.
    pub(super) fn revoke_removals(&mut self, copy: &Knowledge) -> Vec<usize> {
        let mut revoked = Vec::new();
        for id in std::mem::take(&mut self.revocable) {
            if copy.known.contains(id) && !copy.removed.contains(id) {
                self.removed.remove(id);
                revoked.push(id);
            }
        }
        revoked
    }

    /// The writes that count in a key or member, which is given by the name of its expiry time.
    pub(super) fn live_in(&self, writes: &[Write], (key, expiry): &(KeyName, Name)) -> Vec<usize> {
        let member = expiry.partner();
        let mut ids = self.live(writes);
        ids.retain(|id| {
            let Write { key: written, name, .. } = &writes[*id];
            written == key && (member.is_none() || *name == member || name.as_ref() == Some(expiry))
        });
        ids
    }

    /// Rule 19: removes the first side's key or member if it had expired before the second wrote any
    /// of its data. A merge may miss that for increments, whose times it does not keep.
    pub(super) fn remove_outlived(
        &mut self,
        writes: &[Write],
        address @ (_, expiry): &(KeyName, Name),
        sides: &[(&Knowledge, &Knowledge)],
        is_removed: bool,
    ) -> Result<(), String> {
        let is_expiry = |id: &usize| writes[*id].name.as_ref() == Some(expiry);
        let of_key = |side: &Knowledge| side.live_in(writes, address);

        for (old, new) in sides {
            let expired = of_key(old);
            let expiry = expired.iter().find(|id| is_expiry(id)).map(|id| writes[*id].action);
            let Some(Action::Assign(at, _)) = expiry else { continue };
            let mut data = of_key(new);
            data.retain(|id| writes[*id].name.as_ref().is_some_and(|name| name.kind.is_data()));
            let time = |id: &usize| new.version(writes, *id).time.millis().0 as f64;
            if data.is_empty() || data.iter().any(|id| time(id) < at || old.known.contains(*id)) {
                continue;
            }
            if is_removed {
                // A member of the later key keeps a TTL that it has already taken over.
                let kept = of_key(new);
                let is_kept = |id: &usize| kept.contains(id) && !is_expiry(id);
                expired
                    .into_iter()
                    .filter(|id| !is_kept(id))
                    .for_each(|id| self.removed.insert(id));
                return Ok(());
            }
            // A restored value is older than its write.
            let is_certain = |id: &usize| match writes[*id].action {
                Action::Assign(_, precedence) => {
                    precedence != Precedence::Restored && time(id) > at
                }
                _ => false,
            };
            if data.iter().all(is_certain) && expired.iter().any(|id| !new.known.contains(*id)) {
                return Err("expired data was merged with a later key".to_owned());
            }
        }
        if is_removed {
            Err("a key was removed although it had not expired".to_owned())
        } else {
            Ok(())
        }
    }

    /// Removes the losers among concurrent assignments and types, and TTLs without data.
    pub(super) fn resolve(&mut self, writes: &[Write]) {
        let kind = |id: usize| writes[id].name.as_ref().map(|name| name.kind);
        let rank = |id: usize| {
            let Action::Assign(value, precedence) = writes[id].action else { return None };
            let by_value = match precedence {
                _ if kind(id).is_some_and(Kind::is_expiry) => value,
                Precedence::Highest => value,
                Precedence::Lowest => -value,
                _ => 0.0,
            };
            Some((precedence, by_value, self.version(writes, id)))
        };
        let live = self.live(writes);
        let loses = |&id: &usize| {
            let mut same_key =
                live.iter().copied().filter(|other| writes[*other].key == writes[id].key);
            let best_kind = same_key.clone().filter_map(kind).filter(|kind| kind.is_data()).max();
            let has_wrong_kind = match kind(id) {
                Some(Kind::Expiry) => best_kind.is_none(),
                Some(own) if own.is_expiry() => false,
                own => own != best_kind,
            };
            let beats =
                |other: usize| writes[other].name == writes[id].name && rank(other) > rank(id);
            has_wrong_kind || (rank(id).is_some() && same_key.any(beats))
        };
        let losers: Vec<usize> = live.iter().copied().filter(loses).collect();
        losers.into_iter().for_each(|id| self.removed.insert(id));
    }

    /// The expected elements. An expiry time that was removed explicitly is infinite.
    pub(super) fn values(&self, writes: &[Write]) -> BTreeMap<(KeyName, Name), f64> {
        let mut values = BTreeMap::new();
        for Write { key, name, action, .. } in self.live(writes).into_iter().map(|id| &writes[id]) {
            if let (Some(name), Action::Assign(value, _) | Action::Add(value)) = (name, action) {
                let sum: &mut f64 = values.entry((key.clone(), name.clone())).or_default();
                *sum = if sum.max(*value) >= OBJECT { sum.max(*value) } else { *sum + value };
            }
        }
        values
    }

    /// The expiry time of a key or member, if it has one.
    pub(super) fn expiry(&self, writes: &[Write], key: &KeyName, name: &Name) -> Option<f64> {
        self.live(writes).into_iter().map(|id| &writes[id]).find_map(|write| match write.action {
            Action::Assign(at, _)
                if at.is_finite() && write.key == *key && write.name.as_ref() == Some(name) =>
            {
                Some(at)
            }
            _ => None,
        })
    }

    /// Rule 22: a group passes over an entry only if that was acknowledged or skipped. At the end, it
    /// passes over all such entries, unless it was ever moved or created again.
    pub(super) fn check_groups(
        &self,
        writes: &[Write],
        data: &Data,
        is_final: bool,
    ) -> Result<(), String> {
        for ((key, name), group) in &data.groups {
            let writes_to = |name: Name| {
                let matches = |(id, write): &(usize, &Write)| {
                    self.known.contains(*id)
                        && write.key == *key
                        && write.name.as_ref() == Some(&name)
                };
                writes.iter().enumerate().filter(matches).count()
            };
            let is_exact = is_final && writes_to(Name::group(name)) == 1;
            for id in data.entries(key, 0, EntryId::MAX) {
                match (group.is_open(id), writes_to(Name::acknowledgement(name, id))) {
                    (false, 0) => return Err("a group will never deliver an entry".to_owned()),
                    (true, 1..) if is_exact => {
                        return Err("a group will deliver an acknowledged entry".to_owned());
                    }
                    _ => {}
                }
            }
        }
        Ok(())
    }

    pub(super) fn check(&self, writes: &[Write], data: &Data) -> Result<(), String> {
        let mut expected = self.values(writes);
        for key in keys() {
            let in_list = expected
                .iter()
                .filter(|((other, name), _)| *other == key && name.kind == Kind::List);
            let wanted: Vec<f64> = in_list.map(|(_, value)| *value).collect();
            let found: Vec<f64> = data
                .lists
                .get(&key)
                .into_iter()
                .flatten()
                .map(|it| decode(Kind::List, it))
                .collect();
            if found != wanted {
                return Err(format!(
                    "the list in database {} is {found:?}, not {wanted:?}",
                    key.db
                ));
            }
        }
        self.check_groups(writes, data, false)?;
        expected.retain(|(_, name), value| value.is_finite() && name.kind != Kind::List);
        let stored = data.elements.keys().filter(|(key, _)| *key != bitmap::key());
        for address @ (key, name) in expected.keys().chain(stored) {
            let wanted = expected.get(address);
            let found = data.elements.get(address).map(|value| decode(name.kind, value));
            if !wanted.zip(found).is_some_and(|(wanted, found)| (wanted - found).abs() < TOLERANCE)
            {
                return Err(format!(
                    "{name:?} in database {} is {found:?}, not {wanted:?}",
                    key.db
                ));
            }
        }
        Ok(())
    }
}
