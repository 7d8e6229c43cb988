//! Runs a query, a stretch of work at a time.

use std::sync::Arc;

use roaring::RoaringBitmap;

use crate::definition::KeyType;
use crate::document::{DocNumber, Locator};
use crate::documents::Pin;
use crate::index::{Columns, Index};
use crate::plan::{Builder, Preparation, Scorer, Scoring, WINDOW, by_number};
use crate::query::{Kind, Node, Query};
use crate::read::{Found, Read};
use crate::value::Value;
use crate::vector::{Accepted, VectorSearch, Wanted};

/// Rows after which a stretch ends.
const BATCH_ROWS: usize = WINDOW as usize;

/// The most nearest vectors that are kept while they are looked for.
const NEAREST_MAX: usize = 1_000_000;

/// The name under which rows have the terms of the query that fit. No expression can spell it.
pub(crate) const TERMS: &[u8] = b"matched terms";

/// What a row of the answer has.
#[derive(Debug, Clone, PartialEq)]
pub enum Column {
    /// A value that the index has.
    Field(usize),
    /// The same, and never in lower case.
    Written(usize),
    /// How far a vector is away: from that of the `KNN`, or of the range with this number.
    Distance(Option<usize>),
    /// The document's score.
    Score,
    /// How the score comes about, as lines of a text.
    Explanation,
    /// The terms of the query that the document has.
    Terms,
    /// Something that only the document has. The caller puts it in.
    Load,
}

/// Documents that fit, with what is known of them.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Batch {
    /// Where each document is, and its score.
    pub rows: Vec<(Locator, f64)>,
    /// The values of all rows, one row after the other.
    pub values: Vec<Value>,
    /// What a document has to reach to get a row.
    pub(crate) threshold: Threshold,
    /// How many documents fit and did not reach it.
    pub(crate) counted: u64,
}

/// What the last of the first documents so far has. Who is behind that cannot be among the first of all.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(crate) enum Threshold {
    /// All get rows.
    #[default]
    None,
    /// A higher score than this.
    Score(f64),
    /// The first value of the row is at least this number.
    AtLeast(f64),
    /// It is at most this number.
    AtMost(f64),
    /// Only the count is wanted.
    Unreachable,
}

/// A query that is being answered.
#[derive(Debug)]
pub struct Run {
    query: Arc<Query>,
    columns: Vec<Column>,
    scorer: Option<Scorer>,
    stage: Stage,
    preparation: Preparation,
    /// What a `KNN` found, by the documents' numbers.
    nearest: Option<Vec<(u32, f64)>>,
    /// All others are left out.
    only: Option<Vec<u32>>,
    /// A bit for each partition, if only some are wanted.
    partitions: Option<Box<[u64]>>,
    /// What `HAMMING` compares with the payloads of documents.
    payload: Option<Box<[u8]>>,
    next: u32,
    pin: Option<Pin>,
}

#[derive(Debug)]
enum Stage {
    Prepare,
    /// Collects the documents among which the nearest are looked for.
    Accept(RoaringBitmap),
    Nearest(VectorSearch),
    Read,
    Done,
}

impl Run {
    /// Begins to answer a query. Rows will have a value for each of these names.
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
            next: 0,
            pin: None,
        }
    }

    /// Looks among these documents only, as `INKEYS` wants it. To be called before the first step.
    pub fn only(&mut self, documents: impl IntoIterator<Item = DocNumber>) {
        let mut only: Vec<u32> = documents.into_iter().map(|DocNumber(doc)| doc).collect();
        only.sort_unstable();
        self.only = Some(only);
    }

    /// Leaves out documents whose [locators](Locator) name other partitions than these.
    pub fn only_partitions(&mut self, partitions: impl IntoIterator<Item = usize>) {
        let mut bits = vec![0; (Locator(u64::MAX).partition() + 1) / 64];
        partitions.into_iter().for_each(|one| bits[one / 64] |= 1 << (one % 64));
        self.partitions = Some(bits.into());
    }

    /// Sets the `PAYLOAD` with which `HAMMING` compares those of documents.
    pub fn set_payload(&mut self, payload: &[u8]) {
        self.payload = (self.scorer == Some(Scorer::Hamming)).then(|| payload.into());
    }

    /// Has a column show texts as the documents have them. Of a JSON array the index knows only the elements.
    pub(crate) fn as_written(&mut self, index: &Index, column: usize) {
        let Column::Field(field) = self.columns[column] else { return };
        self.columns[column] =
            if index.fields[field].has_lists { Column::Load } else { Column::Written(field) };
    }

    /// Has a column show all that its JSON path leads to. As in Redis, single `SORTABLE` values stand for themselves.
    pub(crate) fn with_matches(&mut self, index: &Index, column: usize) {
        let (Column::Field(field) | Column::Written(field)) = self.columns[column] else { return };
        if index.definition.key_type == KeyType::Json
            && (index.fields[field].has_lists || !index.definition.fields[field].sortable)
        {
            self.columns[column] = Column::Load;
        }
    }

    /// Has rows end with an [explanation](Column::Explanation). Its parts are indented by a space for each level.
    pub fn explain_scores(&mut self) {
        self.columns.push(Column::Explanation);
    }

    /// What rows have, in the order of the names.
    pub fn columns(&self) -> &[Column] {
        &self.columns
    }

    /// Whether a pattern stands for more words than were looked for.
    pub fn is_truncated(&self) -> bool {
        self.preparation.is_truncated()
    }

    /// The share of all documents that the present pass has behind it. It stands still while patterns are expanded or
    /// vectors compared.
    pub fn progress(&self) -> f64 {
        self.pin.as_ref().map_or(0.0, |pin| f64::from(self.next) / f64::from(pin.end.max(1)))
    }

    /// Looks for more documents and adds them to the batch. Says whether there may be others.
    ///
    /// A step of the budget is about a document or a word. Between two calls the index may change: the
    /// answer has the documents that there were at the first one, and each once.
    pub fn step(&mut self, index: &Index, budget: u32, batch: &mut Batch) -> bool {
        // Without a budget nothing would ever be done.
        let mut budget = budget.max(1);
        let has_more = self.work(index, &mut budget, batch);
        if has_more && self.pin.is_none() {
            self.pin = Some(index.documents.pin());
        }
        has_more
    }

    fn work(&mut self, index: &Index, budget: &mut u32, batch: &mut Batch) -> bool {
        if let Stage::Prepare = self.stage {
            if !self.preparation.run(index, budget) {
                return true;
            }
            self.stage = self.after_preparation();
        }
        if let Stage::Accept(docs) = &mut self.stage {
            let mut docs = std::mem::take(docs);
            let has_more = self.read(index, budget, &mut Found::Accepted(&mut docs));
            if has_more {
                self.stage = Stage::Accept(docs);
                return true;
            }
            self.stage = self.search(Accepted::These(docs));
        }
        if let Stage::Nearest(search) = &mut self.stage {
            let name = self.query.nearest.as_ref().map(|nearest| &nearest.field);
            let columns = name.and_then(|name| index.columns(name));
            let found = match columns {
                Some(Columns::Vector(field)) => {
                    if !search.run(field, budget) {
                        return true;
                    }
                    by_number(search, field)
                }
                _ => Vec::new(),
            };
            self.nearest = Some(found);
            (self.stage, self.next) = (Stage::Read, 0);
        }
        if let Stage::Read = self.stage {
            let until = batch.rows.len() + BATCH_ROWS;
            if self.read(index, budget, &mut Found::Rows { batch, until }) {
                return true;
            }
            self.stage = Stage::Done;
        }
        false
    }

    fn after_preparation(&self) -> Stage {
        match (&self.query.root, &self.query.nearest) {
            (None, None) => Stage::Done,
            (_, None) => Stage::Read,
            (None | Some(Node { kind: Kind::All, .. }), Some(_)) => {
                let these = |only: &Vec<u32>| Accepted::These(only.iter().copied().collect());
                self.search(self.only.as_ref().map_or(Accepted::All, these))
            }
            (Some(_), Some(_)) => Stage::Accept(RoaringBitmap::new()),
        }
    }

    fn search(&self, accepted: Accepted) -> Stage {
        let Some(nearest) = &self.query.nearest else { return Stage::Done };
        let count = nearest.count.min(NEAREST_MAX);
        if count == 0 {
            return Stage::Done;
        }
        let wanted = Wanted::Nearest { count, candidates: nearest.candidates };
        Stage::Nearest(VectorSearch::new(&nearest.vector, wanted, accepted))
    }

    /// Reads documents that fit, until there are enough or the budget ends. Says whether there may be more.
    fn read(&mut self, index: &Index, budget: &mut u32, found: &mut Found<'_>) -> bool {
        let Some(root) = &self.query.root else { return false };
        let (prepared, nearest) = (self.preparation.done(), self.nearest.as_deref());
        let scorer = self.scorer.filter(|_| matches!(found, Found::Rows { .. }));
        let pin = self.pin.as_ref();
        let mut read = Read {
            index,
            cursor: Builder::new(index, &self.query, prepared).cursor(root),
            scoring: scorer.map(|scorer| Scoring::new(scorer, &index.documents)),
            columns: &self.columns,
            nearest,
            only: self.only.as_deref(),
            partitions: self.partitions.as_deref(),
            prepared,
            payload: self.payload.as_deref(),
            pin,
        };
        let next = read.from(self.next, budget, found);
        self.next = next.unwrap_or(self.next);
        next.is_some()
    }
}

/// Where the values for a name come from.
fn column(index: &Index, query: &Query, preparation: &Preparation, name: &[u8]) -> Column {
    if let Some(nearest) = &query.nearest
        && *nearest.distance_as == *name
    {
        return Column::Distance(None);
    }
    if let Some(number) = preparation.distance_named(name) {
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

    /// Whether it knows a field's values as they are shown.
    fn has_values(&self, field: usize) -> bool {
        matches!(
            self.fields[field].columns,
            Columns::Text(Some(_)) | Columns::Tag(_) | Columns::Numeric(_)
        )
    }
}
