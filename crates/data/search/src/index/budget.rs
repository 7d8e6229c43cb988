//! Refuses a document whose terms alone would take too much memory.

use std::collections::BTreeSet;
use std::hash::BuildHasher;

use foldhash::quality::FixedState;

use super::content::Content;
use super::{Index, ValidatedDocument};
use crate::definition::FieldKind;
use crate::document::Document;
use crate::error::SearchError;
use crate::text::is_separator;

/// The memory of a term that only one document has, with its stem.
const TERM_BYTES: usize = 240;
/// Smaller documents are always indexed, which saves counting their terms.
const TEXT_BYTES_MIN: usize = 32 << 10;

impl Index {
    /// Counts distinct terms before the analysis, which needs much of that memory itself. The error
    /// includes the index of the field that exceeds the budget.
    pub(super) fn check_budget(
        &self,
        validated: &ValidatedDocument<'_>,
        document: &impl Document,
    ) -> Result<(), (usize, SearchError)> {
        let texts = || {
            let fields = self.definition.fields.iter().zip(&validated.contents).enumerate();
            fields.filter(|(_, (field, _))| !field.no_index).flat_map(|(at, (field, content))| {
                let texts = if let Content::Texts(texts) = content { &texts[..] } else { &[] };
                texts.iter().map(move |text| (at, &field.kind, text))
            })
        };
        if texts().map(|(_, _, text)| text.len()).sum::<usize>() < TEXT_BYTES_MIN {
            return Ok(());
        }
        let Some(bytes_max) = document.index_bytes_max() else { return Ok(()) };
        let mut terms = BTreeSet::new();
        let mut bytes = 0;
        for (at, kind, text) in texts() {
            let ends_term = |byte: &u8| match kind {
                FieldKind::Tag(options) => options.separator == Some(*byte),
                _ => is_separator(*byte),
            };
            for term in text.split(ends_term) {
                if terms.insert(FixedState::default().hash_one(term)) {
                    bytes += TERM_BYTES.max(term.len());
                }
                if bytes > bytes_max {
                    let why = format!(
                        "The document needs more than the {bytes_max} bytes of index memory that 'maxmemory' allows"
                    );
                    return Err((at, SearchError::over_limit(why)));
                }
            }
        }
        Ok(())
    }
}
