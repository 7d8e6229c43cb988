//! `GROUPBY`

use std::sync::Arc;

use foldhash::fast::FixedState;
use hashbrown::HashTable;

use super::reducer::{Reducer, State, hash, is_same_key};
use super::row::Row;
use crate::error::SearchError;
use crate::value::Value;

/// Maximum number of groups that a row with list values may belong to.
const GROUPS_PER_ROW_MAX: usize = 10_000;

/// Number of entries in the group cache.
const CACHE_ENTRIES: usize = 1024;

/// Hash aggregation: groups of rows with equal keys, and their reducer states.
#[derive(Debug)]
pub(super) struct Grouping {
    pub(super) keys: Vec<usize>,
    pub(super) reducers: Vec<Reducer>,
    /// Number of columns in the output rows.
    width: usize,
    hasher: FixedState,
    table: HashTable<u32>,
    /// Direct-mapped cache from a key string's address to its group index.
    cache: Box<[u32; CACHE_ENTRIES]>,
    pub(super) groups: Vec<Group>,
    /// Number of groups already emitted.
    pub(super) emitted: usize,
    pub(super) bytes: usize,
}

#[derive(Debug, Default)]
pub(super) struct Group {
    pub(super) keys: Box<[Value]>,
    pub(super) states: Vec<State>,
}

#[inline]
fn hash_all<'v>(hasher: &FixedState, values: impl Iterator<Item = &'v Value>) -> u64 {
    values.fold(0, |combined, value| combined.rotate_left(5) ^ hash(hasher, value))
}

impl Grouping {
    pub(super) fn new(seed: u64, keys: Vec<usize>, reducers: Vec<Reducer>) -> Grouping {
        Grouping {
            width: 0,
            hasher: FixedState::with_seed(seed),
            table: HashTable::new(),
            cache: Box::new([0; CACHE_ENTRIES]),
            groups: Vec::new(),
            emitted: 0,
            bytes: 0,
            keys,
            reducers,
        }
    }

    pub(super) fn set_width(&mut self, width: usize) {
        self.width = width;
    }

    /// Adds a row to its group. A list-valued key adds it to one group per element.
    #[inline]
    pub(super) fn add(&mut self, row: &[Value]) -> Result<(), SearchError> {
        let is_list = |index: &usize| matches!(row[*index], Value::List(_));
        if self.keys.iter().any(is_list) {
            return self.add_expanded(row);
        }
        self.add_to_group(None, row);
        Ok(())
    }

    fn add_expanded(&mut self, row: &[Value]) -> Result<(), SearchError> {
        let mut groups: Vec<Vec<Value>> = vec![Vec::new()];
        for index in &self.keys {
            let value = &row[*index];
            let values = match value {
                // An empty list is grouped as null, so the row is not dropped.
                Value::List(values) if values.is_empty() => &[Value::Null],
                Value::List(values) => &values[..],
                _ => std::slice::from_ref(value),
            };
            if groups.len() * values.len() > GROUPS_PER_ROW_MAX {
                return Err(SearchError::new("GROUPBY: a row's lists have too many values"));
            }
            let with = |group: &Vec<Value>, value: &Value| {
                [&group[..], std::slice::from_ref(value)].concat()
            };
            groups = groups
                .iter()
                .flat_map(|group| values.iter().map(|value| with(group, value)).collect::<Vec<_>>())
                .collect();
        }
        groups.iter().for_each(|keys| self.add_to_group(Some(keys), row));
        Ok(())
    }

    /// Adds a row to the group for `keys`, or for the row's key columns if `keys` is `None`.
    #[inline]
    fn add_to_group(&mut self, keys: Option<&[Value]>, row: &[Value]) {
        let number = match (keys, &self.keys[..]) {
            (Some(keys), _) => self.group_index(keys.len(), |number| &keys[number]),
            (None, &[index]) => self.single_key_index(&row[index]),
            (None, _) => {
                let columns = std::mem::take(&mut self.keys);
                let number = self.group_index(columns.len(), |number| &row[columns[number]]);
                self.keys = columns;
                number
            }
        };
        for (reducer, state) in self.reducers.iter().zip(&mut self.groups[number].states) {
            self.bytes += reducer.add(state, row);
        }
    }

    /// Returns the group index for a single key. Column strings are shared, so most lookups hit the
    /// address cache.
    #[inline]
    fn single_key_index(&mut self, key: &Value) -> usize {
        let Value::Text(text) = key else { return self.group_index(1, |_| key) };
        let mixed = (text.as_ptr().addr() as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let index = (mixed >> (u64::BITS - CACHE_ENTRIES.ilog2())) as usize;
        let cached = self.cache[index] as usize;
        let cached_key = self.groups.get(cached).and_then(|group| group.keys.first());
        if matches!(cached_key, Some(Value::Text(cached_key)) if Arc::ptr_eq(cached_key, text)) {
            return cached;
        }
        let number = self.group_index(1, |_| key);
        self.cache[index] = number as u32;
        number
    }

    /// Returns the group index for these keys, creating the group if needed.
    pub(super) fn group_index<'v>(
        &mut self,
        count: usize,
        key: impl Fn(usize) -> &'v Value,
    ) -> usize {
        let key_values = || (0..count).map(&key);
        let hasher = &self.hasher;
        let hash = hash_all(hasher, key_values());
        let groups = &mut self.groups;
        let table = &mut self.table;
        let is_same = |index: &u32| {
            groups[*index as usize].keys.iter().zip(key_values()).all(|(a, b)| is_same_key(a, b))
        };
        if let Some(index) = table.find(hash, is_same) {
            return *index as usize;
        }
        let keys: Box<[Value]> = key_values().cloned().collect();
        let key_bytes: usize = keys.iter().map(|key| size_of::<Value>() + key.heap_bytes()).sum();
        self.bytes += size_of::<Group>() + key_bytes + self.reducers.len() * size_of::<State>() + 8;
        let states =
            self.reducers.iter().map(|reducer| reducer.initial_state(&self.hasher)).collect();
        groups.push(Group { keys, states });
        let index =
            u32::try_from(groups.len() - 1).expect("the memory limit bounds the group count");
        table.insert_unique(hash, index, |index| {
            hash_all(hasher, groups[*index as usize].keys.iter())
        });
        index as usize
    }

    /// Emits the next group after all rows have been added: its keys, then the reducer results.
    pub(super) fn next(&mut self) -> Option<Row> {
        let group = std::mem::take(self.groups.get_mut(self.emitted)?);
        self.emitted += 1;
        let mut values = Vec::with_capacity(self.width);
        values.extend(group.keys);
        values.extend(
            self.reducers.iter().zip(group.states).map(|(reducer, state)| reducer.finish(state)),
        );
        values.resize(self.width, Value::Null);
        Some(Row { locator: None, score: 0.0, values })
    }

    /// Memory used by the groups, in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }
}
