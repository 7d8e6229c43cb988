//! The specification of the writes that a merge makes by itself.

use slotward_crdt::{KeyName, Kind, Name, Precedence, Store, Version};

use super::clients::keys;
use super::data::{Data, OBJECT, union};
use super::spec::{Action, Knowledge, Write};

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
        for (key, name) in std::collections::BTreeSet::from_iter(of_keys.chain(of_members)) {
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
