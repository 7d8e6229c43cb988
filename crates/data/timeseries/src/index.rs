//! An inverted index from labels to series.

use std::collections::BTreeMap;
use std::sync::Arc;

use roaring::RoaringBitmap;

use crate::matcher::{MatchOp, Matcher};
use crate::series::Label;

/// Maps labels to series keys. Each series has an ID, so posting lists are bitmaps.
///
/// The caller must remove a series with the labels it was inserted with, before the key is reused.
#[derive(Debug, Default)]
pub struct LabelIndex {
    ids: BTreeMap<Arc<[u8]>, u32>,
    keys: Vec<Option<Arc<[u8]>>>,
    free_ids: Vec<u32>,
    labels: BTreeMap<Box<[u8]>, LabelPostings>,
}

/// The posting lists of one label name.
#[derive(Debug, Default)]
struct LabelPostings {
    all: RoaringBitmap,
    by_value: BTreeMap<Box<[u8]>, RoaringBitmap>,
}

impl LabelIndex {
    /// Number of indexed series.
    pub fn len(&self) -> usize {
        self.ids.len()
    }

    /// Whether the index is empty.
    pub fn is_empty(&self) -> bool {
        self.ids.is_empty()
    }

    /// Indexes a series, unless it has no labels.
    pub fn insert(&mut self, key: &[u8], labels: &[Label]) {
        if labels.is_empty() {
            return;
        }
        let key: Arc<[u8]> = key.into();
        let id = self.free_ids.pop().unwrap_or_else(|| {
            self.keys.push(None);
            u32::try_from(self.keys.len() - 1).expect("series IDs fit in u32")
        });
        let previous = self.ids.insert(key.clone(), id);
        assert!(previous.is_none(), "a key was indexed twice");
        self.keys[id as usize] = Some(key);
        for Label { name, value } in labels {
            let series = entry(&mut self.labels, name);
            series.all.insert(id);
            entry(&mut series.by_value, value).insert(id);
        }
    }

    /// Removes a series that was indexed with these labels.
    pub fn remove(&mut self, key: &[u8], labels: &[Label]) {
        let Some(id) = self.ids.remove(key) else { return };
        self.keys[id as usize] = None;
        self.free_ids.push(id);
        for Label { name, value } in labels {
            let Some(series) = self.labels.get_mut(name) else { continue };
            series.all.remove(id);
            if let Some(with_value) = series.by_value.get_mut(value) {
                with_value.remove(id);
                if with_value.is_empty() {
                    series.by_value.remove(value);
                }
            }
            if series.all.is_empty() {
                self.labels.remove(name);
            }
        }
    }

    /// The sorted keys of the series that satisfy all matchers. Returns all keys if there are no
    /// matchers, and none if no matcher is positive.
    pub fn find(&self, matchers: &[Matcher]) -> Vec<Arc<[u8]>> {
        if matchers.is_empty() {
            return self.ids.keys().cloned().collect();
        }
        let (positive, others): (Vec<_>, Vec<_>) = matchers.iter().partition(|m| m.is_positive());
        let mut postings: Vec<RoaringBitmap> =
            positive.into_iter().map(|matcher| self.postings_for(matcher)).collect();
        postings.sort_by_key(RoaringBitmap::len);
        let Some(mut found) = postings.into_iter().reduce(|found, next| found & next) else {
            return Vec::new();
        };
        for matcher in others {
            if found.is_empty() {
                break;
            }
            match &matcher.op {
                MatchOp::Present => found &= self.postings_for(matcher),
                _ => found -= self.postings_for(matcher),
            }
        }
        let mut keys: Vec<Arc<[u8]>> =
            found.iter().filter_map(|id| self.keys[id as usize].clone()).collect();
        keys.sort_unstable();
        keys
    }

    /// The series with the matcher's label or values, ignoring negation.
    fn postings_for(&self, matcher: &Matcher) -> RoaringBitmap {
        let Some(series) = self.labels.get(&matcher.label) else { return RoaringBitmap::new() };
        match &matcher.op {
            MatchOp::Present | MatchOp::Absent => series.all.clone(),
            MatchOp::OneOf(values) | MatchOp::NoneOf(values) => {
                let mut matched = RoaringBitmap::new();
                values.iter().filter_map(|v| series.by_value.get(v)).for_each(|ids| matched |= ids);
                matched
            }
        }
    }
}

/// Gets or inserts an entry, copying the name only on insertion.
fn entry<'m, V: Default>(map: &'m mut BTreeMap<Box<[u8]>, V>, name: &[u8]) -> &'m mut V {
    if !map.contains_key(name) {
        map.insert(name.into(), V::default());
    }
    map.get_mut(name).expect("the entry exists")
}
