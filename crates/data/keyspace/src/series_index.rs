//! Per-database label indexes for time series, and a flag for cross-slot compaction rules.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::RwLock;
use slotward_timeseries::{Label, LabelIndex, Matcher, Series};
use slotward_types::slot_of;

use crate::keyspace::{DbIndex, Keyspace};

/// Inverted index of all series' labels, stored outside the tables because queries span all slots.
///
/// A series is indexed or removed only under its slot lock. Adding samples never touches the index.
#[derive(Default)]
pub(crate) struct SeriesIndex {
    databases: RwLock<BTreeMap<u16, LabelIndex>>,
    has_cross_slot_rules: AtomicBool,
}

impl SeriesIndex {
    /// Indexes a series stored at `key`.
    pub(crate) fn insert(&self, db: DbIndex, key: &[u8], series: &Series) {
        if !series.labels().is_empty() {
            self.databases.write().entry(db.0).or_default().insert(key, series.labels());
        }
        let slot = slot_of(key);
        if series.rules().iter().any(|rule| slot_of(&rule.dest) != slot) {
            self.mark_cross_slot_rule();
        }
    }

    /// Removes the series at `key` from the index.
    pub(crate) fn remove(&self, db: DbIndex, key: &[u8], labels: &[Label]) {
        if !labels.is_empty()
            && let Some(index) = self.databases.write().get_mut(&db.0)
        {
            index.remove(key, labels);
        }
    }

    /// Reallocates the index entries of a series, for defragmentation.
    pub(crate) fn reinsert(&self, db: DbIndex, key: &[u8], labels: &[Label]) {
        if let Some(index) = self.databases.write().get_mut(&db.0) {
            index.remove(key, labels);
            index.insert(key, labels);
        }
    }

    pub(crate) fn mark_cross_slot_rule(&self) {
        self.has_cross_slot_rules.store(true, Ordering::Relaxed);
    }

    /// Takes a flushed database's index, which may be slow to free.
    pub(crate) fn take_db(&self, db: DbIndex) -> Option<LabelIndex> {
        self.databases.write().remove(&db.0)
    }

    /// Swaps the indexes of two databases.
    pub(crate) fn swap(&self, a: DbIndex, b: DbIndex) {
        let mut databases = self.databases.write();
        let index_a = databases.remove(&a.0);
        let index_b = databases.remove(&b.0);
        index_a.into_iter().for_each(|index| drop(databases.insert(b.0, index)));
        index_b.into_iter().for_each(|index| drop(databases.insert(a.0, index)));
    }

    /// Replaces all indexes with those of `other` and returns the old ones.
    pub(crate) fn move_from(
        &self,
        other: &SeriesIndex,
    ) -> impl Iterator<Item = LabelIndex> + use<> {
        if other.has_cross_slot_rules.load(Ordering::Relaxed) {
            self.mark_cross_slot_rule();
        }
        let incoming = std::mem::take(&mut *other.databases.write());
        std::mem::replace(&mut *self.databases.write(), incoming).into_values()
    }
}

impl Keyspace {
    /// Returns the keys of the series that satisfy all matchers, unordered. A series may change,
    /// expire or be deleted at any time, so the caller must recheck it under its slot lock.
    pub fn find_series(&self, db: DbIndex, matchers: &[Matcher]) -> Vec<Arc<[u8]>> {
        let databases = self.series.databases.read();
        databases.get(&db.0).map(|index| index.find(matchers)).unwrap_or_default()
    }

    /// Whether any series has ever had a cross-slot compaction rule, in which case single-key
    /// commands may need additional slots. Reliable for a series whose slot is held.
    #[inline]
    pub fn has_cross_slot_rules(&self) -> bool {
        self.series.has_cross_slot_rules.load(Ordering::Relaxed)
    }
}
