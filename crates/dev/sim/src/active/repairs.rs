//! The specification of the writes that a merge makes by itself.

use std::collections::BTreeSet;
use std::rc::Rc;

use slotward_crdt::{KeyName, Kind, Name, Precedence, Store, Version};

use super::clients::keys;
use super::data::{Data, OBJECT, union};
use super::spec::{Action, Knowledge, Write};

/// Whether a side may have a tentative removal in this key.
fn has_tentative_removal(writes: &[Write], side: &Knowledge, key: &KeyName) -> bool {
    let mut known = writes.iter().enumerate().filter(|(id, _)| side.known.contains(*id));
    side.is_pruned || known.any(|(_, write)| write.key == *key && write.action.is_tentative())
}

/// Rule 25: the local region writes a key or member again, which the other one has removed tentatively.
pub(super) fn restore(
    writes: &mut Vec<Write>,
    own: &mut Rc<Knowledge>,
    theirs: &Knowledge,
    address @ (key, _): &(KeyName, Name),
    version: Version,
) -> Result<(), String> {
    let live = own.live_in(writes, address);
    let is_own = |id: &usize| writes[*id].version.region == version.region;
    // The removal of a member's TTL leaves no value, but is a write to its key.
    let is_unseen_persist = |id: usize| {
        let Write { key: written, action, .. } = &writes[id];
        matches!(action, Action::Assign(at, _) if at.is_infinite())
            && written == key
            && is_own(&id)
            && !theirs.known.contains(id)
    };
    let has_written = live.iter().any(is_own) || (0..writes.len()).any(is_unseen_persist);
    if !has_tentative_removal(writes, theirs, key) || !has_written {
        return Err("data was restored without a reason".to_owned());
    }
    if live.iter().any(|id| theirs.deleted.contains(*id)) {
        return Err("a key was restored although a client had deleted it".to_owned());
    }
    let values = own.values(writes);
    for name in BTreeSet::from_iter(live.into_iter().filter_map(|id| writes[id].name.clone())) {
        let value = values[&(key.clone(), name.clone())];
        if value.is_finite() {
            let precedence =
                if name.kind.is_expiry() { Precedence::Latest } else { Precedence::Restored };
            let action = Action::Assign(value, precedence);
            let write = Write { key: key.clone(), name: Some(name), action, version };
            Rc::make_mut(own).add(writes, write);
        }
    }
    Ok(())
}

pub(super) struct Repairs<'a> {
    pub(super) writes: &'a mut Vec<Write>,
    pub(super) merged: &'a mut Knowledge,
    /// The local region and the other one, before the merge.
    pub(super) sides: [&'a Knowledge; 2],
    pub(super) is_copy: bool,
    pub(super) version: Version,
}

impl Repairs<'_> {
    fn write(&mut self, key: &KeyName, name: Name, action: Action) {
        let write = Write { key: key.clone(), name: Some(name), action, version: self.version };
        self.merged.add(self.writes, write);
    }

    fn live(&self, key: &KeyName, name: &Name) -> Vec<usize> {
        let mut ids = self.merged.live(self.writes);
        ids.retain(|id| {
            self.writes[*id].key == *key && self.writes[*id].name.as_ref() == Some(name)
        });
        ids
    }

    /// Rule 25: removes what a tentative removal on one side has left of a key or member.
    pub(super) fn discard(&mut self, address @ (key, _): &(KeyName, Name)) -> Result<(), String> {
        let has_removed = |side: &&Knowledge| {
            side.live_in(self.writes, address).is_empty()
                && has_tentative_removal(self.writes, side, key)
        };
        if !self.sides.iter().any(has_removed) {
            return Err("data was discarded without a reason".to_owned());
        }
        for id in self.merged.live_in(self.writes, address) {
            self.merged.removed.insert(id);
        }
        Ok(())
    }

    /// Rule 27: a string that only one side has keeps the TTL that it was given there, or a shorter one.
    pub(super) fn bound_ttl(&mut self, key: &KeyName) {
        let is_assigned = |id: &usize| matches!(self.writes[*id].action, Action::Assign(_, precedence) if precedence != Precedence::Union);
        let Some(string) = self.live(key, &Name::STRING).into_iter().find(is_assigned) else {
            return;
        };
        let origins = Vec::from_iter(self.sides.into_iter().filter(|it| it.known.contains(string)));
        let [origin] = origins[..] else { return };
        let is_given = |id: &usize| {
            self.writes[*id].name == Some(Name::EXPIRY)
                && origin.version(self.writes, *id) >= origin.version(self.writes, string)
        };
        let address = (key.clone(), Name::EXPIRY);
        let given = origin.live_in(self.writes, &address).into_iter().find(is_given);
        if let Some(Action::Assign(at, _)) = given.map(|id| self.writes[id].action)
            && self.merged.values(self.writes).get(&address).is_some_and(|merged| *merged > at)
        {
            self.write(key, Name::EXPIRY, Action::Assign(at, Precedence::Restored));
        }
    }

    /// Rule 23: concurrent HyperLogLogs are replaced by their union, unless one contains the other.
    pub(super) fn unite_sketches(&mut self, key: &KeyName) {
        let sketch = |id: usize| match self.writes[id].action {
            Action::Assign(value, Precedence::Union) => Some((id, value)),
            _ => None,
        };
        let sketches: Vec<_> =
            self.live(key, &Name::STRING).into_iter().filter_map(sketch).collect();
        let [(_, first), (_, second)] = sketches[..] else { return };
        let all = union(first, second);
        let is_new = self.is_copy || (all != first && all != second);
        for (id, value) in sketches {
            if is_new || value != all {
                self.merged.removed.insert(id);
            }
        }
        if is_new {
            self.merged.known.insert(self.writes.len());
            let action = Action::Assign(all, Precedence::Union);
            self.writes.push(Write {
                key: key.clone(),
                name: Some(Name::STRING),
                action,
                version: self.version,
            });
        }
    }

    /// Rule 21: each value has the objects or the stream that it is in.
    pub(super) fn restore_parents(&mut self) {
        let mut values = self.merged.values(self.writes);
        for (key, name) in
            Vec::from_iter(values.keys().filter(|(_, name)| name.parent().is_some()).cloned())
        {
            let container = if name.kind == Kind::Json { OBJECT } else { 0.0 };
            for parent in name.ancestors() {
                if values.insert((key.clone(), parent.clone()), container) != Some(container) {
                    self.write(&key, parent, Action::Assign(container, Precedence::Latest));
                }
            }
        }
    }

    /// Rules 10 and 24, given the merged data. What has lost its TTL to a removal may get back the
    /// one that either side had.
    pub(super) fn follow_ttls(&mut self, data: &Data) -> Result<(), String> {
        let expected = self.merged.values(self.writes);
        let of_keys = keys()
            .into_iter()
            .filter(|key| data.kind(key).is_some())
            .map(|key| (key, Name::EXPIRY));
        let of_members = expected.keys().filter_map(|(key, name)| {
            let expiry = if name.kind.is_data() {
                name.partner()?
            } else {
                name.partner().map(|_| name.clone())?
            };
            Some((key.clone(), expiry))
        });
        for (key, name) in BTreeSet::from_iter(of_keys.chain(of_members)) {
            let wanted = expected.get(&(key.clone(), name.clone())).copied();
            let found = data.number(&key, &name);
            let before = self.sides.map(|side| side.expiry(self.writes, &key, &name));
            if let Some(at) = found.filter(|_| wanted.is_none() && before.contains(&found)) {
                self.write(&key, name.clone(), Action::Assign(at, Precedence::Latest));
            }
            let Some(member) = name.partner() else { continue };
            let terms = self.live(&key, &member);
            let is_origin = self.sides.map(|side| terms.iter().any(|id| side.known.contains(*id)));
            let times: Vec<_> = before
                .into_iter()
                .zip(is_origin)
                .filter_map(|(at, is_origin)| is_origin.then_some(at))
                .collect();
            let is_assigned =
                terms.iter().all(|id| matches!(self.writes[*id].action, Action::Assign(..)));
            // A copy changes the TTLs only of what is repeated on it.
            let applies = !(self.is_copy && is_origin[1]);
            let is_persistent = applies && is_assigned && times.iter().all(Option::is_none);
            if terms.is_empty() || (is_persistent && wanted.is_some_and(f64::is_finite)) {
                self.live(&key, &name).into_iter().for_each(|id| self.merged.removed.insert(id));
            } else if applies
                && wanted.is_none()
                && found.is_none()
                && times.iter().all(Option::is_some)
            {
                return Err("a member has lost its TTL".to_owned());
            }
        }
        Ok(())
    }
}
