//! Which time series have which labels, in each database; and whether some follow others in other slots.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::RwLock;
use slotward_timeseries::{Label, LabelIndex, Matcher, Series};
use slotward_types::slot_of;

use crate::keyspace::{DbIndex, Keyspace};

/// The labels of all series, kept beside the tables because a query asks for them across all slots.
///
/// It changes while the series' slot is held. Adding samples never touches it.
#[derive(Default)]
pub(crate) struct SeriesIndex {
    databases: RwLock<BTreeMap<u16, LabelIndex>>,
    has_far_rules: AtomicBool,
}

impl SeriesIndex {
    /// The series is at this key from now on.
    pub(crate) fn added(&self, db: DbIndex, key: &[u8], series: &Series) {
        if !series.labels().is_empty() {
            self.databases.write().entry(db.0).or_default().insert(key, series.labels());
        }
        let slot = slot_of(key);
        if series.rules().iter().any(|rule| slot_of(&rule.dest) != slot) {
            self.note_far_rule();
        }
    }

    /// The series is at this key no more.
    pub(crate) fn removed(&self, db: DbIndex, key: &[u8], labels: &[Label]) {
        if !labels.is_empty()
            && let Some(index) = self.databases.write().get_mut(&db.0)
        {
            index.remove(key, labels);
        }
    }

    pub(crate) fn note_far_rule(&self) {
        self.has_far_rules.store(true, Ordering::Relaxed);
    }

    /// The database is empty. Gives what was known of it, which takes time to free.
    pub(crate) fn forget(&self, db: DbIndex) -> Option<LabelIndex> {
        self.databases.write().remove(&db.0)
    }

    /// Two databases have changed places.
    pub(crate) fn swap(&self, a: DbIndex, b: DbIndex) {
        let mut databases = self.databases.write();
        let (of_a, of_b) = (databases.remove(&a.0), databases.remove(&b.0));
        of_a.into_iter().for_each(|index| drop(databases.insert(b.0, index)));
        of_b.into_iter().for_each(|index| drop(databases.insert(a.0, index)));
    }

    /// What was noted elsewhere is true here now, and nothing else. Gives what was known before.
    pub(crate) fn take_over(
        &self,
        other: &SeriesIndex,
    ) -> impl Iterator<Item = LabelIndex> + use<> {
        if other.has_far_rules.load(Ordering::Relaxed) {
            self.note_far_rule();
        }
        let theirs = std::mem::take(&mut *other.databases.write());
        std::mem::replace(&mut *self.databases.write(), theirs).into_values()
    }
}

impl Keyspace {
    /// The keys of the series whose labels fit all matchers, in no order. They may change, end or go at any
    /// time: who looks at one under its slot's lock has to test it again.
    pub fn find_series(&self, db: DbIndex, matchers: &[Matcher]) -> Vec<Arc<[u8]>> {
        let databases = self.series.databases.read();
        databases.get(&db.0).map(|index| index.find(matchers)).unwrap_or_default()
    }

    /// Whether there has ever been a series with a compaction rule that leads into another slot: then
    /// commands about one key may need more slots than that key's. Definite for a series whose slot is held.
    #[inline]
    pub fn has_far_rules(&self) -> bool {
        self.series.has_far_rules.load(Ordering::Relaxed)
    }
}
