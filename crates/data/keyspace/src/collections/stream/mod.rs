//! Streams: entries ordered by ID, and consumer groups.
//!
//! Entries ([`StreamLog`]) are packed in blocks as in Redis; groups ([`StreamGroup`]) track
//! deliveries. An empty stream still holds IDs and groups, so it is never deleted implicitly.

mod block;
mod group;
mod id;
mod idempotency;
mod log;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use super::DefragStep;

use slotward_types::Defrag;

pub use block::StreamEntry;
pub use group::{PendingEntry, StreamConsumer, StreamGroup};
pub use id::StreamId;
pub use idempotency::Idempotency;
pub use log::{Entries, EntriesBack, StreamLog, StreamTooLong, Trim, TrimThreshold};

/// Estimated memory per group, including index overhead but not its name or contents.
const GROUP_BYTES: usize = size_of::<StreamGroup>() + 64;

/// How deleting an entry treats consumer group references to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum RefPolicy {
    /// Keep the references (`KEEPREF`).
    #[default]
    Keep,
    /// Remove the references (`DELREF`).
    Remove,
    /// Delete the entry only if every group has read and acknowledged it (`ACKED`).
    Acked,
}

/// A stream: its entries and consumer groups.
#[derive(Debug, Clone, Default)]
pub struct Stream {
    log: StreamLog,
    groups: BTreeMap<Box<[u8]>, StreamGroup>,
    /// Memory used by the groups.
    group_bytes: usize,
    /// Producers' idempotency IDs, allocated on first use.
    idempotency: Option<Box<Idempotency>>,
}

impl Stream {
    /// An empty stream.
    pub fn new() -> Stream {
        Stream::default()
    }

    /// The entries.
    pub fn log(&self) -> &StreamLog {
        &self.log
    }

    /// Mutable access to the entries, bypassing the groups.
    pub fn log_mut(&mut self) -> &mut StreamLog {
        &mut self.log
    }

    /// The idempotency state, if it was ever used.
    pub fn idempotency(&self) -> Option<&Idempotency> {
        self.idempotency.as_deref()
    }

    /// The idempotency state, created if necessary.
    pub fn idempotency_mut(&mut self) -> &mut Idempotency {
        self.idempotency.get_or_insert_default()
    }

    /// Iterates over the groups, sorted by name.
    pub fn groups(&self) -> impl ExactSizeIterator<Item = (&[u8], &StreamGroup)> {
        self.groups.iter().map(|(name, group)| (&**name, group))
    }

    /// Looks up a group by name.
    pub fn group(&self, name: &[u8]) -> Option<&StreamGroup> {
        self.groups.get(name)
    }

    /// Modifies the named group, with read access to the entries.
    pub fn with_group<R>(
        &mut self,
        name: &[u8],
        change: impl FnOnce(&StreamLog, &mut StreamGroup) -> R,
    ) -> Option<R> {
        let group = self.groups.get_mut(name)?;
        let before = group.heap_bytes();
        let result = change(&self.log, group);
        self.group_bytes = self.group_bytes + group.heap_bytes() - before;
        Some(result)
    }

    /// Adds a group. Returns `false` if it already exists.
    pub fn add_group(&mut self, name: &[u8], group: StreamGroup) -> bool {
        if self.groups.contains_key(name) {
            return false;
        }
        self.group_bytes += GROUP_BYTES + name.len() + group.heap_bytes();
        self.groups.insert(name.into(), group);
        true
    }

    /// Removes a group. Returns whether it existed.
    pub fn remove_group(&mut self, name: &[u8]) -> bool {
        let Some(group) = self.groups.remove(name) else { return false };
        self.group_bytes -= GROUP_BYTES + name.len() + group.heap_bytes();
        true
    }

    /// Whether some group has not read this entry, or has not acknowledged it.
    pub fn is_referenced(&self, id: StreamId) -> bool {
        self.groups.values().any(|group| group.last_id < id || group.pending(id).is_some())
    }

    /// Deletes an entry by ID according to `references` and returns whether it was deleted.
    /// [`RefPolicy::Remove`] clears the groups' references even if the entry does not exist.
    pub fn remove(&mut self, id: StreamId, references: RefPolicy) -> bool {
        match references {
            RefPolicy::Keep => {}
            RefPolicy::Remove => remove_from_pels(&mut self.groups, &mut self.group_bytes, id),
            RefPolicy::Acked if self.is_referenced(id) => return false,
            RefPolicy::Acked => {}
        }
        self.log.remove(id)
    }

    /// Trims the stream and returns the number of entries removed.
    pub fn trim(&mut self, trim: &Trim, references: RefPolicy) -> u64 {
        let Stream { log, groups, group_bytes, .. } = self;
        match references {
            RefPolicy::Keep => log.trim(trim, StreamId::MAX, None),
            RefPolicy::Remove => log.trim(
                trim,
                StreamId::MAX,
                Some(&mut |id| {
                    remove_from_pels(groups, group_bytes, id);
                    true
                }),
            ),
            RefPolicy::Acked => self.trim_acknowledged(trim, &mut |_| ()),
        }
    }

    /// Trims entries that no group references. Passes each to `on_removed`, and returns their number.
    pub fn trim_acknowledged(&mut self, trim: &Trim, on_removed: &mut dyn FnMut(StreamId)) -> u64 {
        let mut may_remove = |id| {
            let has_reference =
                |group: &StreamGroup| group.last_id < id || group.pending(id).is_some();
            let is_unreferenced = !self.groups.values().any(has_reference);
            if is_unreferenced {
                on_removed(id);
            }
            is_unreferenced
        };
        // Do not scan the backlog of a group that has fallen behind.
        let read_by_all = self.groups.values().map(|group| group.last_id).min();
        self.log.trim(trim, read_by_all.unwrap_or(StreamId::MAX), Some(&mut may_remove))
    }

    /// Number of entries not yet delivered to the group, if known.
    pub fn lag(&self, group: &StreamGroup) -> Option<i64> {
        let added = self.log.entries_added();
        if added == 0 || self.log.is_empty() {
            return Some(0);
        }
        if group.last_id < self.log.first_id() && self.log.max_deleted_id() < self.log.first_id() {
            // All remaining entries are undelivered.
            return Some(self.log.len() as i64);
        }
        let read = match group.entries_read {
            Some(read) if !self.log.has_gaps_from(group.last_id) => read,
            _ => self.log.position_of(group.last_id)?,
        };
        Some(added as i64 - read as i64)
    }

    /// Approximate number of allocations.
    pub(crate) fn allocation_count(&self) -> usize {
        let pending = self.groups.values().map(StreamGroup::pending_count).sum::<usize>();
        self.log.block_count() + pending
    }

    /// Estimated heap usage in bytes.
    pub fn heap_bytes(&self) -> usize {
        let idempotency =
            self.idempotency.as_ref().map_or(0, |idempotency| idempotency.heap_bytes());
        self.log.heap_bytes() + self.group_bytes + idempotency
    }

    /// Returns a copy that shares the entries until either stream changes them.
    pub(crate) fn share(&self) -> Stream {
        let groups = self.groups.clone();
        let idempotency = self.idempotency.clone();
        Stream { log: self.log.share(), groups, idempotency, group_bytes: self.group_bytes }
    }

    /// The bytes that [`Stream::share`] copies.
    pub(crate) fn unshared_bytes(&self) -> usize {
        self.heap_bytes() - self.log.heap_bytes()
    }

    /// Runs one step of defragmentation. Returns the next position if more steps are needed.
    pub(crate) fn defragment(&mut self, step: DefragStep, defrag: &mut Defrag) -> Option<u128> {
        self.log.defragment(step, defrag)
    }
}

fn remove_from_pels(
    groups: &mut BTreeMap<Box<[u8]>, StreamGroup>,
    group_bytes: &mut usize,
    id: StreamId,
) {
    for group in groups.values_mut() {
        let before = group.heap_bytes();
        group.acknowledge(id);
        *group_bytes = *group_bytes + group.heap_bytes() - before;
    }
}
