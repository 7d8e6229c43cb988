//! Synonyms that hold only for documents which are written later: `FT.SYNUPDATE … SKIPINITIALSCAN`.
//!
//! Queries look for all words of a group, so no document has to be read again for a new synonym. To leave the older
//! documents out, each such update gets a number, and each document the number of the last one before it.

use std::collections::BTreeMap;

use super::Index;
use crate::error::SearchError;
use crate::store::Pieces;

/// Which documents are older than which synonyms. Without such updates it takes no memory.
#[derive(Debug, Default)]
pub(crate) struct LateSynonyms {
    last: u32,
    /// By group and word.
    updates: BTreeMap<Box<[u8]>, BTreeMap<Box<str>, u32>>,
    documents: Pieces<u32>,
}

impl LateSynonyms {
    /// The document has been written now.
    pub(super) fn note(&mut self, doc: u32) {
        self.documents.set_sparse(doc, self.last, 0);
    }

    /// The update that has put a word into a group, if older documents are left out.
    pub(crate) fn update_of(&self, group: &[u8], word: &str) -> Option<u32> {
        self.updates.get(group)?.get(word).copied()
    }

    /// Whether a document was last written before an update.
    pub(crate) fn is_before(&self, doc: u32, update: u32) -> bool {
        self.documents.get(doc).is_none_or(|last| *last < update)
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.documents.heap_bytes()
    }
}

impl Index {
    /// Adds words to a group of synonyms. They hold for documents that are put in from now on. With `for_all`, these
    /// and all earlier synonyms hold for all documents.
    ///
    /// # Errors
    /// When the group would have too many.
    pub fn update_synonyms(
        &mut self,
        group: &[u8],
        words: &[&[u8]],
        for_all: bool,
    ) -> Result<(), SearchError> {
        let new = self.definition.synonyms.update(group, words)?;
        if for_all || self.is_empty() {
            self.late_synonyms = LateSynonyms::default();
        } else if !new.is_empty() {
            let late = &mut self.late_synonyms;
            late.last = late.last.saturating_add(1);
            let new = new.into_iter().map(|word| (word, late.last));
            late.updates.entry(group.into()).or_default().extend(new);
        }
        Ok(())
    }
}
