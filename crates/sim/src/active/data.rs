//! The keyspace of a simulated node: one slot.

use std::collections::BTreeMap;

use slotward_crdt::{Edit, KeyName, Kind, Name, Store, decode_score, encode_expiry, encode_score};
use slotward_types::{Slot, UnixMillis};

/// Elements by key and name, including expiry times.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct Data(pub(super) BTreeMap<(KeyName, Name), Vec<u8>>);

pub(super) fn encode(kind: Kind, number: f64) -> Vec<u8> {
    match kind {
        Kind::Expiry => encode_expiry(UnixMillis(number as i64)),
        Kind::SortedSet => encode_score(number),
        Kind::Set => Vec::new(),
        _ => (number as i64).to_string().into_bytes(),
    }
}

pub(super) fn decode(kind: Kind, value: &[u8]) -> f64 {
    let number = match kind {
        Kind::Expiry => value.try_into().ok().map(|bytes| i64::from_be_bytes(bytes) as f64),
        Kind::SortedSet => decode_score(value),
        Kind::Set => Some(0.0),
        _ => String::from_utf8_lossy(value).parse().ok(),
    };
    number.unwrap_or(f64::NAN)
}

impl Data {
    pub(super) fn number(&self, key: &KeyName, name: &Name) -> Option<f64> {
        Some(decode(name.kind, &self.value(key, name)?))
    }

    pub(super) fn set(&mut self, key: &KeyName, name: &Name, value: Option<Vec<u8>>) {
        let address = (key.clone(), name.clone());
        match value {
            Some(value) => self.0.insert(address, value),
            None => self.0.remove(&address),
        };
    }

    pub(super) fn delete(&mut self, key: &KeyName) {
        self.0.retain(|(other, _), _| other != key);
    }

    pub(super) fn apply(&mut self, edit: Edit) {
        if edit.deletes {
            self.delete(&edit.key);
        }
        for (name, value) in edit.set {
            self.set(&edit.key, &name, Some(value));
        }
        for name in &edit.removed {
            self.set(&edit.key, name, None);
        }
        if edit.changes_expiry {
            self.set(&edit.key, &Name::EXPIRY, edit.expires_at.map(encode_expiry));
        }
    }

    fn names(&self, key: &KeyName) -> impl Iterator<Item = &Name> {
        let names = self.0.keys().filter(move |(other, _)| other == key).map(|(_, name)| name);
        names.filter(|name| name.kind != Kind::Expiry)
    }
}

impl Store for Data {
    fn shape(&self, key: &KeyName) -> Option<(Kind, usize)> {
        Some((self.names(key).next()?.kind, self.names(key).count()))
    }

    fn value(&self, key: &KeyName, name: &Name) -> Option<Vec<u8>> {
        self.0.get(&(key.clone(), name.clone())).cloned()
    }

    fn for_each_name(&self, key: &KeyName, visit: &mut dyn FnMut(Name)) {
        self.names(key).cloned().for_each(visit);
    }

    fn keys(&self, _slot: Slot) -> Vec<KeyName> {
        self.0.keys().map(|(key, _)| key.clone()).collect()
    }
}
