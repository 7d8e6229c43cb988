//! Executes a query in time slices.

use std::sync::Arc;

use roaring::RoaringBitmap;

use crate::definition::KeyType;
use crate::document::{DocId, Locator};
use crate::documents::Pin;
use crate::index::{Columns, Index};
use crate::plan::{Builder, Preparation, Scorer, Scoring, WINDOW, sorted_by_doc};
use crate::query::{Kind, Node, Query};
use crate::read::{MatchReader, MatchSink, is_in_partitions};
use crate::value::Value;
use crate::vector::{DocFilter, SearchGoal, VectorSearch};

/// A time slice ends after this many rows.
const BATCH_ROWS: usize = WINDOW as usize;

/// Maximum k of a `KNN` search, whose results are held in memory.
const NEAREST_MAX: usize = 1_000_000;

/// Internal column name for the matched terms. Expressions cannot reference it.
pub(crate) const TERMS: &[u8] = b"matched terms";

/// The source of a result column.
#[derive(Debug, Clone, PartialEq)]
pub enum Column {
    /// A value stored in the index.
    Field(usize),
    /// Like `Field`, but never lowercased.
    RawField(usize),
    /// A vector distance: from the `KNN` if `None`, otherwise from the range query with this index.
    Distance(Option<usize>),
    /// The document's score.
    Score,
    /// A multi-line explanation of the score.
    Explanation,
    /// The matched query terms.
    Terms,
    /// A value that the caller must load from the document.
    Load,
}

/// A batch of matching documents and their column values.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Batch {
    /// Each document's locator and score.
    pub rows: Vec<(Locator, f64)>,
    /// The column values in row-major order.
    pub values: Vec<Value>,
    /// The cutoff that a match must meet to get a row.
    pub(crate) threshold: Threshold,
    /// Number of matches that missed the threshold.
    pub(crate) pruned_count: u64,
}

/// The top-k cutoff, taken from the worst retained row. Documents that rank below the cutoff cannot
/// be in the result.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(crate) enum Threshold {
    /// Every match gets a row.
    #[default]
    None,
    /// The score must be higher than this.
    Score(f64),
    /// The first column must be at least this value.
    AtLeast(f64),
    /// The first column must be at most this value.
    AtMost(f64),
    /// Matches are only counted.
    Unreachable,
}

/// A running query.
#[derive(Debug)]
pub struct Run {
    query: Arc<Query>,
    columns: Vec<Column>,
    scorer: Option<Scorer>,
    stage: Stage,
    preparation: Preparation,
    /// The `KNN` results, sorted by document ID.
    nearest: Option<Vec<(u32, f64)>>,
    /// If set, restricts the search to these documents.
    only: Option<Vec<u32>>,
    /// If set, a bitset of the partitions to search.
    partitions: Option<Box<[u64]>>,
    /// The query payload for the `HAMMING` scorer.
    payload: Option<Box<[u8]>>,
    next_doc: u32,
    pin: Option<Pin>,
}

#[derive(Debug)]
enum Stage {
    Prepare,
    /// Collects the pre-filter set of a `KNN`.
    PreFilter(RoaringBitmap),
    Nearest(VectorSearch),
    Read,
    Done,
}

impl Run {
    /// Starts a query whose rows have the columns `names`.
    pub fn new(index: &Index, query: Arc<Query>, names: &[&[u8]], scorer: Option<Scorer>) -> Run {
        let root = query.root.as_ref();
        let preparation =
            root.map(|root| Preparation::new(index, root, query.patterns)).unwrap_or_default();
        let column = |name: &&[u8]| column(index, &query, &preparation, name);
        let columns = names.iter().map(column).collect();
        Run {
            query,
            columns,
            scorer,
            stage: Stage::Prepare,
            preparation,
            nearest: None,
            only: None,
            partitions: None,
            payload: None,
            next_doc: 0,
            pin: None,
        }
    }

    /// Restricts the search to these documents, for `INKEYS`. Call before the first step.
    pub fn only(&mut self, documents: impl IntoIterator<Item = DocId>) {
        let mut only: Vec<u32> = documents.into_iter().map(|DocId(doc)| doc).collect();
        only.sort_unstable();
        self.only = Some(only);
    }

    /// Restricts the search to documents whose [locators](Locator) are in these partitions.
    pub fn only_partitions(&mut self, partitions: impl IntoIterator<Item = usize>) {
        let mut bits = vec![0; (Locator(u64::MAX).partition() + 1) / 64];
        partitions.into_iter().for_each(|id| bits[id / 64] |= 1 << (id % 64));
        self.partitions = Some(bits.into());
    }

    /// Sets the query `PAYLOAD` for the `HAMMING` scorer.
    pub fn set_payload(&mut self, payload: &[u8]) {
        self.payload = (self.scorer == Some(Scorer::Hamming)).then(|| payload.into());
    }

    /// Makes a column return raw values. JSON arrays must be loaded, since the index stores only
    /// their elements.
    pub(crate) fn use_raw_values(&mut self, index: &Index, column: usize) {
        let Column::Field(field) = self.columns[column] else { return };
        self.columns[column] =
            if index.fields[field].has_lists { Column::Load } else { Column::RawField(field) };
    }

    /// Makes a column return all matches of its JSON path. As in Redis, single `SORTABLE` values
    /// stay scalar.
    pub(crate) fn use_all_path_matches(&mut self, index: &Index, column: usize) {
        let (Column::Field(field) | Column::RawField(field)) = self.columns[column] else { return };
        if index.definition.key_type == KeyType::Json
            && (index.fields[field].has_lists || !index.definition.fields[field].sortable)
        {
            self.columns[column] = Column::Load;
        }
    }

    /// Appends an [explanation](Column::Explanation) column, indented by one space per level.
    pub fn explain_scores(&mut self) {
        self.columns.push(Column::Explanation);
    }

    /// The result columns, in the order requested.
    pub fn columns(&self) -> &[Column] {
        &self.columns
    }

    /// Whether a limit on patterns or on nearest neighbours has left out matches.
    pub fn is_truncated(&self) -> bool {
        let wanted = self.query.nearest.as_ref().map_or(0, |nearest| nearest.count);
        let found = self.nearest.as_ref().map_or(0, Vec::len);
        self.preparation.is_truncated() || (wanted > NEAREST_MAX && found == NEAREST_MAX)
    }

    /// The fraction of documents that the current pass has visited. Does not advance during pattern
    /// expansion or vector search.
    pub fn progress(&self) -> f64 {
        self.pin.as_ref().map_or(0.0, |pin| f64::from(self.next_doc) / f64::from(pin.end.max(1)))
    }

    /// Adds more matches to the batch. Returns whether more may follow.
    ///
    /// One budget unit is about one document or term. The index may change between calls: the query
    /// sees each document that existed at the first call exactly once.
    pub fn step(&mut self, index: &Index, budget: u32, batch: &mut Batch) -> bool {
        // Guarantee progress.
        let mut budget = budget.max(1);
        let has_more = self.advance(index, &mut budget, batch);
        if has_more && self.pin.is_none() {
            self.pin = Some(index.documents.pin());
        }
        has_more
    }

    fn advance(&mut self, index: &Index, budget: &mut u32, batch: &mut Batch) -> bool {
        if let Stage::Prepare = self.stage {
            if !self.preparation.run(index, budget) {
                return true;
            }
            self.stage = self.after_preparation();
        }
        if let Stage::PreFilter(docs) = &mut self.stage {
            let mut docs = std::mem::take(docs);
            let has_more = self.read(index, budget, &mut MatchSink::PreFilter(&mut docs));
            if has_more {
                self.stage = Stage::PreFilter(docs);
                return true;
            }
            self.stage = self.start_knn(DocFilter::Only(docs));
        }
        if let Stage::Nearest(search) = &mut self.stage {
            let name = self.query.nearest.as_ref().map(|nearest| &nearest.field);
            let columns = name.and_then(|name| index.columns(name));
            let found = match columns {
                Some(Columns::Vector(field)) => {
                    if !search.run(field, budget) {
                        return true;
                    }
                    sorted_by_doc(search, field)
                }
                _ => Vec::new(),
            };
            // Deleted documents and those of other partitions must not take up any of the k places.
            if !search.is_filtered() && !found.iter().all(|(doc, _)| self.may_return(index, *doc)) {
                self.stage = Stage::PreFilter(RoaringBitmap::new());
                return true;
            }
            self.nearest = Some(found);
            self.stage = Stage::Read;
            self.next_doc = 0;
        }
        if let Stage::Read = self.stage {
            let rows_max = batch.rows.len() + BATCH_ROWS;
            if self.read(index, budget, &mut MatchSink::Rows { batch, rows_max }) {
                return true;
            }
            self.stage = Stage::Done;
        }
        false
    }

    fn may_return(&self, index: &Index, doc: u32) -> bool {
        index.documents.is_visible(None, doc)
            && is_in_partitions(index, self.partitions.as_deref(), doc)
    }

    fn after_preparation(&self) -> Stage {
        match (&self.query.root, &self.query.nearest) {
            (None, None) => Stage::Done,
            (_, None) => Stage::Read,
            (None | Some(Node { kind: Kind::All, .. }), Some(_)) => {
                let to_filter = |only: &Vec<u32>| DocFilter::Only(only.iter().copied().collect());
                self.start_knn(self.only.as_ref().map_or(DocFilter::All, to_filter))
            }
            (Some(_), Some(_)) => Stage::PreFilter(RoaringBitmap::new()),
        }
    }

    fn start_knn(&self, accepted: DocFilter) -> Stage {
        let Some(nearest) = &self.query.nearest else { return Stage::Done };
        let count = nearest.count.min(NEAREST_MAX);
        if count == 0 {
            return Stage::Done;
        }
        let goal = SearchGoal::Nearest { count, ef_runtime: nearest.ef_runtime };
        Stage::Nearest(VectorSearch::new(&nearest.vector, goal, accepted))
    }

    /// Reads matches until the sink is full or the budget runs out. Returns whether more may
    /// follow.
    fn read(&mut self, index: &Index, budget: &mut u32, sink: &mut MatchSink<'_>) -> bool {
        let Some(root) = &self.query.root else { return false };
        let prepared = self.preparation.results();
        let nearest = self.nearest.as_deref();
        let scorer = self.scorer.filter(|_| matches!(sink, MatchSink::Rows { .. }));
        let pin = self.pin.as_ref();
        let mut read = MatchReader {
            index,
            cursor: Builder::new(index, &self.query, prepared).cursor(root),
            scoring: scorer.map(|scorer| Scoring::new(scorer, &index.documents)),
            columns: &self.columns,
            nearest,
            doc_filter: self.only.as_deref(),
            partitions: self.partitions.as_deref(),
            prepared,
            payload: self.payload.as_deref(),
            pin,
        };
        let next_doc = read.read_from(self.next_doc, budget, sink);
        self.next_doc = next_doc.unwrap_or(self.next_doc);
        next_doc.is_some()
    }
}

/// Resolves a property name to its source.
fn column(index: &Index, query: &Query, preparation: &Preparation, name: &[u8]) -> Column {
    if let Some(nearest) = &query.nearest
        && *nearest.distance_as == *name
    {
        return Column::Distance(None);
    }
    if let Some(number) = preparation.distance_index(name) {
        return Column::Distance(Some(number));
    }
    if name == b"__score" {
        return Column::Score;
    }
    if name == TERMS {
        return Column::Terms;
    }
    match index.definition.field(name) {
        Some(field) if index.has_values(field) => Column::Field(field),
        _ => Column::Load,
    }
}

impl Index {
    /// The columns of the field with this name.
    pub(crate) fn columns(&self, name: &[u8]) -> Option<&Columns> {
        Some(&self.fields[self.definition.field(name)?].columns)
    }

    /// Whether the index stores the field's values in a returnable form.
    fn has_values(&self, field: usize) -> bool {
        matches!(
            self.fields[field].columns,
            Columns::Text(Some(_)) | Columns::Tag(_) | Columns::Numeric(_)
        )
    }
}
