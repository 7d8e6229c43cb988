//! Executes one time slice of a query, turning cursor matches into rows.

use roaring::RoaringBitmap;

use crate::definition::KeyType;
use crate::documents::Pin;
use crate::fields::{NumericField, split_list};
use crate::index::{Columns, Index};
use crate::plan::{Cursor, Marks, PreparedNode, Scoring, Step, WINDOW, Window, marked};
use crate::run::{Batch, Column, Threshold};
use crate::value::Value;

/// The destination of matching documents.
pub(crate) enum MatchSink<'f> {
    /// Collects the pre-filter set of a `KNN`.
    PreFilter(&'f mut RoaringBitmap),
    /// Adds rows until the batch reaches `rows_max`.
    Rows { batch: &'f mut Batch, rows_max: usize },
}

impl MatchSink<'_> {
    fn is_full(&self) -> bool {
        matches!(self, MatchSink::Rows { batch, rows_max } if batch.rows.len() >= *rows_max)
    }
}

/// The state needed to find matches and build their rows.
pub(crate) struct MatchReader<'i> {
    pub(crate) index: &'i Index,
    pub(crate) cursor: Cursor<'i>,
    pub(crate) scoring: Option<Scoring>,
    pub(crate) columns: &'i [Column],
    /// The `KNN` results, sorted by document ID.
    pub(crate) nearest: Option<&'i [(u32, f64)]>,
    /// If set, restricts the search to these documents.
    pub(crate) doc_filter: Option<&'i [u32]>,
    /// Bitset of the partitions to search.
    pub(crate) partitions: Option<&'i [u64]>,
    pub(crate) prepared: &'i [PreparedNode],
    pub(crate) payload: Option<&'i [u8]>,
    pub(crate) pin: Option<&'i Pin>,
}

impl MatchReader<'_> {
    /// Reads from document `next`. Returns the ID to resume at, if there may be more.
    pub(crate) fn read_from(
        &mut self,
        next: u32,
        budget: &mut u32,
        sink: &mut MatchSink<'_>,
    ) -> Option<u32> {
        let pin = self.pin.filter(|_| self.nearest.is_none());
        let end = pin.map_or(self.index.documents.end(), |pin| pin.end);
        let is_plain = self.nearest.is_none()
            && self.doc_filter.is_none()
            && self.payload.is_none()
            && !self.columns.contains(&Column::Explanation)
            && !self.columns.contains(&Column::Terms);
        if is_plain && *budget >= WINDOW && self.cursor.supports_windows(self.scoring.as_ref(), end)
        {
            self.read_by_window(next, end, budget, sink)
        } else {
            self.read_by_doc(next, end, budget, sink)
        }
    }

    fn read_by_doc(
        &mut self,
        mut next: u32,
        end: u32,
        budget: &mut u32,
        sink: &mut MatchSink<'_>,
    ) -> Option<u32> {
        let is_restricted = self.nearest.is_some() || self.doc_filter.is_some();
        loop {
            next = next_candidate(self.nearest, self.doc_filter, next)?;
            match self.cursor.seek(next, end, budget) {
                Step::End => return None,
                Step::At(doc) if doc >= end => return None,
                Step::Yield(next) => return Some(next),
                Step::At(doc) if is_restricted && doc != next => next = doc,
                Step::At(doc) => {
                    next = doc + 1;
                    if self.is_visible(doc) && self.is_in_partitions(doc) {
                        self.emit(doc, self.score(doc), sink);
                    }
                }
            }
            if *budget == 0 || sink.is_full() {
                return Some(next);
            }
        }
    }

    fn read_by_window(
        &mut self,
        mut next: u32,
        end: u32,
        budget: &mut u32,
        sink: &mut MatchSink<'_>,
    ) -> Option<u32> {
        let documents = &self.index.documents;
        let scoring = self.scoring;
        while next < end {
            if *budget == 0 || sink.is_full() {
                return Some(next);
            }
            let until = (next / WINDOW + 1).saturating_mul(WINDOW).min(end);
            let mut window = Window::new(next..until, documents, scoring.as_ref());
            let mut marks = window.read(&mut self.cursor);
            let base = window.base();
            documents.retain_visible(self.pin, base, &mut marks);
            next = until;
            *budget = budget.saturating_sub(window.cost);
            if let MatchSink::Rows { batch, .. } = sink
                && let Threshold::Score(cutoff) = batch.threshold
                && !window.has_no_scores()
            {
                // Nearly all matches are only counted, which is faster in bulk.
                let above = window.above(marks, cutoff);
                batch.pruned_count +=
                    self.count(std::array::from_fn(|at| marks[at] & !above[at]), base);
                marks = above;
            }
            let matches = marked(marks, base).filter(|doc| self.is_in_partitions(*doc));
            match sink {
                MatchSink::Rows { batch, .. } if !batch.threshold.can_be_reached_in(&window) => {
                    batch.pruned_count += self.count(marks, base);
                }
                MatchSink::Rows { batch, .. } if batch.threshold == Threshold::None => {
                    let first = batch.rows.len();
                    self.add_rows(matches, &window, batch);
                    *budget = budget.saturating_sub((batch.rows.len() - first) as u32 / 4);
                }
                _ => {
                    let count = marks.iter().map(|word| word.count_ones()).sum::<u32>();
                    *budget = budget.saturating_sub(count / 4);
                    matches.for_each(|doc| self.emit(doc, window.score(doc), sink));
                }
            }
        }
        None
    }

    /// Counts the marked documents in the selected partitions.
    fn count(&self, marks: Marks, base: u32) -> u64 {
        match self.partitions {
            Some(_) => marked(marks, base).filter(|doc| self.is_in_partitions(*doc)).count() as u64,
            None => marks.iter().map(|word| u64::from(word.count_ones())).sum(),
        }
    }

    /// A text update moves a document's vector to the new document ID. `KNN` may therefore return
    /// either the old or the new ID, so both must be visible.
    fn is_visible(&self, doc: u32) -> bool {
        let documents = &self.index.documents;
        documents.is_visible(self.pin, doc)
            || self.nearest.is_some() && documents.is_visible(None, doc)
    }

    #[inline]
    fn is_in_partitions(&self, doc: u32) -> bool {
        is_in_partitions(self.index, self.partitions, doc)
    }

    /// Scores the cursor's current document.
    fn score(&self, doc: u32) -> f64 {
        match (self.payload, &self.scoring) {
            (Some(payload), _) => self.index.hamming_score(doc, payload),
            (None, Some(scoring)) => {
                scoring.score(&self.cursor, doc, self.index.documents.weights(doc))
            }
            (None, None) => 0.0,
        }
    }

    #[inline]
    fn emit(&self, doc: u32, score: f64, sink: &mut MatchSink<'_>) {
        match sink {
            MatchSink::PreFilter(docs) => drop(docs.insert(doc)),
            MatchSink::Rows { batch, .. } if self.misses_threshold(batch.threshold, doc, score) => {
                batch.pruned_count += 1;
            }
            MatchSink::Rows { batch, .. } => self.add_row(doc, score, batch),
        }
    }

    #[inline]
    fn misses_threshold(&self, threshold: Threshold, doc: u32, score: f64) -> bool {
        // A document without a value sorts last in both directions.
        let number = || Some(self.first_numeric_field()?.get(doc));
        match threshold {
            Threshold::None => false,
            Threshold::Score(cutoff) => score <= cutoff,
            Threshold::AtLeast(cutoff) => {
                number().is_some_and(|value| value.is_none_or(|value| value < cutoff))
            }
            Threshold::AtMost(cutoff) => {
                number().is_some_and(|value| value.is_none_or(|value| value > cutoff))
            }
            Threshold::Unreachable => true,
        }
    }

    /// The field of the first column, if it is numeric.
    #[inline]
    fn first_numeric_field(&self) -> Option<&NumericField> {
        let Column::Field(field) = self.columns.first()? else { return None };
        let Columns::Numeric(numbers) = &self.index.fields[*field].columns else { return None };
        Some(numbers)
    }

    /// Adds a row for a document.
    fn add_row(&self, doc: u32, score: f64, batch: &mut Batch) {
        batch.rows.push((self.index.documents.locator(doc), score));
        batch.values.extend(self.columns.iter().map(|column| self.value(column, doc, score)));
    }

    /// Adds rows for a window's documents, column by column.
    fn add_rows(&self, matches: impl Iterator<Item = u32>, window: &Window<'_>, batch: &mut Batch) {
        let mut docs = Vec::with_capacity(WINDOW as usize);
        matches.for_each(|doc| docs.push(doc));
        let row = |doc: &u32| (self.index.documents.locator(*doc), window.score(*doc));
        batch.rows.extend(docs.iter().map(row));
        let first = batch.values.len();
        let width = self.columns.len();
        batch.values.resize_with(first + docs.len() * width, || Value::Null);
        for (at, column) in self.columns.iter().enumerate() {
            let rows = batch.values[first..].chunks_exact_mut(width);
            let cells = rows.map(|row| &mut row[at]).zip(docs.iter().copied());
            match self.index.stored_column(column) {
                Some(Columns::Numeric(numbers)) => cells.for_each(|(cell, doc)| {
                    *cell = numbers.get(doc).map_or(Value::Null, Value::Number);
                }),
                Some(Columns::Tag(tags)) => cells.for_each(|(cell, doc)| {
                    *cell = tags.get(doc).cloned().map_or(Value::Null, Value::Text);
                }),
                _ => {
                    cells.for_each(|(cell, doc)| *cell = self.value(column, doc, window.score(doc)))
                }
            }
        }
    }

    /// A document's value in a column.
    fn value(&self, column: &Column, doc: u32, score: f64) -> Value {
        let documents = &self.index.documents;
        match column {
            Column::Field(field) => self.index.value(*field, doc, true),
            Column::RawField(field) => self.index.value(*field, doc, false),
            Column::Score => Value::Number(score),
            Column::Explanation => self.scoring.map_or(Value::Null, |scoring| {
                Value::text(scoring.explain(&self.cursor, doc, documents.weights(doc)))
            }),
            Column::Distance(None) => distance(self.nearest, doc),
            Column::Distance(Some(prepared)) => match self.prepared.get(*prepared) {
                Some(PreparedNode::VectorRange(near)) => distance(Some(near), doc),
                _ => Value::Null,
            },
            Column::Terms => {
                let mut terms = Vec::new();
                self.cursor.terms(doc, &mut terms);
                if terms.is_empty() { Value::Null } else { Value::List(terms.into()) }
            }
            Column::Load => Value::Null,
        }
    }
}

impl Threshold {
    fn can_be_reached_in(self, window: &Window<'_>) -> bool {
        match self {
            Threshold::Score(cutoff) => cutoff < 0.0 || !window.has_no_scores(),
            Threshold::Unreachable => false,
            Threshold::None | Threshold::AtLeast(_) | Threshold::AtMost(_) => true,
        }
    }
}

/// The next candidate document. `nearest` is already a subset of `doc_filter`.
fn next_candidate(
    nearest: Option<&[(u32, f64)]>,
    doc_filter: Option<&[u32]>,
    from: u32,
) -> Option<u32> {
    match (nearest, doc_filter) {
        (Some(near), _) => near.get(near.partition_point(|near| near.0 < from)).map(|near| near.0),
        (None, Some(doc_filter)) => {
            doc_filter.get(doc_filter.partition_point(|doc| *doc < from)).copied()
        }
        (None, None) => Some(from),
    }
}

fn distance(near: Option<&[(u32, f64)]>, doc: u32) -> Value {
    let Some(near) = near else { return Value::Null };
    let found = near.binary_search_by_key(&doc, |(doc, _)| *doc);
    found.map_or(Value::Null, |at| Value::Number(near[at].1))
}

impl Index {
    /// Payload similarity: 1 / (1 + Hamming distance).
    fn hamming_score(&self, doc: u32, payload: &[u8]) -> f64 {
        let stored = self.payloads.as_ref().and_then(|payloads| payloads.get(doc));
        let Some(stored) = stored.filter(|stored| stored.len() == payload.len()) else {
            return 0.0;
        };
        let differing_bits = stored.iter().zip(payload).map(|(a, b)| (a ^ b).count_ones());
        1.0 / (1.0 + f64::from(differing_bits.sum::<u32>()))
    }

    /// The column's storage, if its values can be returned without conversion.
    fn stored_column(&self, column: &Column) -> Option<&Columns> {
        let (Column::Field(field) | Column::RawField(field)) = *column else { return None };
        let columns = &self.fields[field].columns;
        let is_lowered = matches!(column, Column::Field(_)) && self.sorts_lowercase(field);
        let is_text_unchanged = !is_lowered && self.definition.key_type == KeyType::Hash;
        (is_text_unchanged || matches!(columns, Columns::Numeric(_))).then_some(columns)
    }

    /// Whether the field is lowercased for sorting.
    fn sorts_lowercase(&self, field: usize) -> bool {
        let definition = &self.definition.fields[field];
        definition.sortable && !definition.unnormalized
    }

    /// A document's value, either normalized for sorting or raw.
    fn value(&self, field: usize, doc: u32, for_sorting: bool) -> Value {
        let lower = for_sorting && self.sorts_lowercase(field);
        let text = match &self.fields[field].columns {
            Columns::Numeric(numbers) => {
                return numbers.get(doc).map_or(Value::Null, Value::Number);
            }
            Columns::Text(Some(column)) => column.get(doc),
            Columns::Tag(tags) => tags.get(doc),
            Columns::Text(None) | Columns::Geo(_) | Columns::Shape(_) | Columns::Vector(_) => None,
        };
        let Some(text) = text else { return Value::Null };
        // JSON documents can have several tags. Use the first, as Redis's older dialects do.
        let first = match self.definition.key_type {
            KeyType::Json => split_list(text).next().unwrap_or_default(),
            KeyType::Hash => text,
        };
        let is_lower = |byte: &u8| byte.is_ascii() && !byte.is_ascii_uppercase();
        if lower && !first.iter().all(is_lower) {
            // Case folding: ß sorts as "ss".
            return Value::text(String::from_utf8_lossy(first).to_lowercase().replace('ß', "ss"));
        }
        if first.len() == text.len() { Value::Text(text.clone()) } else { Value::text(first) }
    }
}

/// Whether a document is in a bitset of partitions. `None` stands for all.
#[inline]
pub(crate) fn is_in_partitions(index: &Index, partitions: Option<&[u64]>, doc: u32) -> bool {
    partitions.is_none_or(|bits| {
        let partition = index.documents.locator(doc).partition();
        bits[partition / 64] >> (partition % 64) & 1 != 0
    })
}
