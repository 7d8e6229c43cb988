//! Synonyms that apply only to documents written later: `FT.SYNUPDATE … SKIPINITIALSCAN`.
//!
//! Synonyms are expanded at query time, so updates need no reindexing. To exclude older documents,
//! each such update gets a sequence number, and each document write records the latest sequence
//! number.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Index;
use crate::error::SearchError;
use crate::store::SparseVec;

/// Tracks which documents predate which synonyms. Uses no memory without such updates.
#[derive(Debug, Default)]
pub(crate) struct LateSynonyms {
    last_update: u32,
    /// The update's sequence number, by group and word.
    updates: BTreeMap<Box<[u8]>, BTreeMap<Arc<str>, u32>>,
    update_by_doc: SparseVec<u32>,
}

impl LateSynonyms {
    /// Records a write to the document.
    pub(super) fn record_write(&mut self, doc: u32) {
        self.update_by_doc.set(doc, self.last_update);
    }

    /// The update that added a word to a group, if it excludes older documents.
    pub(crate) fn update_of(&self, group: &[u8], word: &str) -> Option<u32> {
        self.updates.get(group)?.get(word).copied()
    }

    /// Whether a document was last written before an update.
    pub(crate) fn predates(&self, doc: u32, update: u32) -> bool {
        self.update_by_doc[doc] < update
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.update_by_doc.heap_bytes()
    }
}

impl Index {
    /// Adds words to a synonym group. They apply to documents indexed from now on. With
    /// `retroactive`, these and all earlier synonyms apply to all documents.
    ///
    /// # Errors
    /// If the group would exceed the size limit.
    pub fn update_synonyms(
        &mut self,
        group: &[u8],
        words: &[&[u8]],
        retroactive: bool,
    ) -> Result<(), SearchError> {
        let new = self.definition.synonyms.update(group, words)?;
        if retroactive || self.is_empty() {
            self.late_synonyms = LateSynonyms::default();
        } else if !new.is_empty() {
            let late = &mut self.late_synonyms;
            late.last_update = late.last_update.saturating_add(1);
            let new = new.into_iter().map(|word| (word, late.last_update));
            late.updates.entry(group.into()).or_default().extend(new);
        }
        Ok(())
    }
}
