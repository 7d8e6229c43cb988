//! Patterns that match many terms.
//!
//! A union visits each of its cursors for every document, and is rebuilt for every time slice. So the
//! postings of many terms are merged first, and only the current document's terms get cursors.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::build::TermSource;
use super::cursor::{Cursor, Step};

/// Budget cost of adding a posting, and of opening a term's cursor.
const INSERT_COST: u32 = 2;
const OPEN_COST: u32 = 8;

/// The merged postings of a pattern's terms.
#[derive(Debug, Clone, Default)]
pub(crate) struct MergedPostings {
    terms: Vec<Arc<[u8]>>,
    /// Each document, with the position in `terms` of a term that it has.
    postings: BTreeSet<(u32, u32)>,
    /// Where merging continues.
    next_term: u32,
    next_doc: u32,
}

impl MergedPostings {
    pub(super) fn new(terms: Vec<Arc<[u8]>>) -> MergedPostings {
        MergedPostings { terms, ..MergedPostings::default() }
    }

    /// The number of postings merged so far.
    pub(super) fn len(&self) -> usize {
        self.postings.len()
    }

    /// Merges until the budget runs out. Returns whether all terms are done.
    pub(super) fn run(&mut self, source: TermSource<'_>, budget: &mut u32) -> bool {
        while let Some(term) = self.terms.get(self.next_term as usize) {
            let mut cursor = source.cursor(term);
            loop {
                if *budget == 0 {
                    return false;
                }
                self.next_doc = match cursor.seek(self.next_doc, u32::MAX, budget) {
                    Step::At(doc) => {
                        self.postings.insert((doc, self.next_term));
                        *budget = budget.saturating_sub(INSERT_COST);
                        doc + 1
                    }
                    Step::Yield(doc) => doc,
                    Step::End => break,
                };
            }
            self.next_term += 1;
            self.next_doc = 0;
        }
        true
    }
}

/// A position in [`MergedPostings`].
pub(super) struct MergedReader<'i> {
    merged: &'i MergedPostings,
    source: TermSource<'i>,
    /// The union of the current document's terms, which gives its score and positions.
    pub(super) current: Cursor<'i>,
}

impl<'i> MergedReader<'i> {
    pub(super) fn new(merged: &'i MergedPostings, source: TermSource<'i>) -> MergedReader<'i> {
        MergedReader { merged, source, current: Cursor::empty() }
    }

    /// Advances to the first document at or after `target`.
    pub(super) fn seek(&mut self, target: u32, end: u32, budget: &mut u32) -> Step {
        let MergedPostings { terms, postings, .. } = self.merged;
        let mut rest = postings.range((target, 0)..).peekable();
        let Some(&&(doc, _)) = rest.peek() else { return Step::End };
        let source = self.source;
        let own = rest.take_while(|(other, _)| *other == doc);
        let cursors: Vec<_> = own.map(|(_, term)| source.cursor(&terms[*term as usize])).collect();
        *budget = budget.saturating_sub((cursors.len() as u32).saturating_mul(OPEN_COST));
        self.current = source.union(cursors, 1.0);
        self.current.seek(doc, end, budget);
        Step::At(doc)
    }
}
