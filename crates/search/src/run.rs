//! Runs a query, a stretch of work at a time.

use std::sync::Arc;

use roaring::RoaringBitmap;

use crate::definition::KeyType;
use crate::document::{DocNumber, Locator};
use crate::documents::Pin;
use crate::fields::values_of;
use crate::index::{Columns, Index};
use crate::plan::{Builder, Cursor, Preparation, Prepared, Scorer, Scoring, Step, by_number};
use crate::query::{Kind, Node, Query};
use crate::value::Value;
use crate::vector::{Accepted, VectorSearch, Wanted};

/// Rows that one stretch gives at most.
const BATCH_ROWS: usize = 1024;

/// The most nearest vectors that are kept while they are looked for.
const NEAREST_MAX: usize = 1_000_000;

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

    /// Sets the `PAYLOAD` with which `HAMMING` compares those of documents.
    pub fn set_payload(&mut self, payload: &[u8]) {
        self.payload = (self.scorer == Some(Scorer::Hamming)).then(|| payload.into());
    }

    /// Has a column show texts as the documents have them. JSON documents have lists of them, if those are wanted.
    pub(crate) fn as_written(&mut self, index: &Index, column: usize, wants_lists: bool) {
        let Column::Field(field) = self.columns[column] else { return };
        let has_lists = index.definition.key_type == KeyType::Json
            && !matches!(index.fields[field].columns, Columns::Numeric(_));
        self.columns[column] =
            if wants_lists && has_lists { Column::Load } else { Column::Written(field) };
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
            let has_more = self.read(index, budget, |_, doc| {
                docs.insert(doc);
                true
            });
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
            let columns = std::mem::take(&mut self.columns);
            let first = batch.rows.len();
            let has_more = self.read(index, budget, |read, doc| {
                read.add(&columns, doc, batch);
                batch.rows.len() - first < BATCH_ROWS
            });
            self.columns = columns;
            if has_more {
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

    /// Calls for each document that fits, until it returns false or the budget ends. Says whether there
    /// may be more.
    fn read(
        &mut self,
        index: &Index,
        budget: &mut u32,
        mut each: impl FnMut(&Read<'_>, u32) -> bool,
    ) -> bool {
        let Some(root) = &self.query.root else { return false };
        let prepared = self.preparation.done();
        let cursor = Builder::new(index, &self.query, prepared).cursor(root);
        let pin = self.pin.as_ref();
        let end = pin.map_or(index.documents.end(), |pin| pin.end);
        let scoring = self.scorer.map(|scorer| Scoring::new(scorer, &index.documents));
        let nearest = self.nearest.as_deref();
        let payload = self.payload.as_deref();
        let mut read = Read { index, cursor, scoring, nearest, prepared, payload };
        let only = self.only.as_deref();
        let has_few = nearest.is_some() || only.is_some();
        loop {
            let Some(next) = next_among(nearest, only, self.next) else { return false };
            self.next = next;
            match read.cursor.seek(self.next, end, budget) {
                Step::End => return false,
                Step::At(doc) if doc >= end => return false,
                Step::Rest(next) => {
                    self.next = next;
                    return true;
                }
                Step::At(doc) if has_few && doc != self.next => self.next = doc,
                Step::At(doc) => {
                    self.next = doc + 1;
                    if index.documents.sees(pin, doc) && !each(&read, doc) {
                        return true;
                    }
                }
            }
            if *budget == 0 {
                return true;
            }
        }
    }
}

/// The next document that can be in the answer. What is near is also among those that may be.
fn next_among(nearest: Option<&[(u32, f64)]>, only: Option<&[u32]>, from: u32) -> Option<u32> {
    match (nearest, only) {
        (Some(near), _) => near.get(near.partition_point(|near| near.0 < from)).map(|near| near.0),
        (None, Some(only)) => only.get(only.partition_point(|doc| *doc < from)).copied(),
        (None, None) => Some(from),
    }
}

/// What is needed to describe a document that was found.
struct Read<'i> {
    index: &'i Index,
    cursor: Cursor<'i>,
    scoring: Option<Scoring>,
    nearest: Option<&'i [(u32, f64)]>,
    prepared: &'i [Prepared],
    payload: Option<&'i [u8]>,
}

impl Read<'_> {
    /// Adds a row for a document.
    fn add(&self, columns: &[Column], doc: u32, batch: &mut Batch) {
        let documents = &self.index.documents;
        let score = match (self.payload, &self.scoring) {
            (Some(payload), _) => self.index.likeness(doc, payload),
            (None, Some(scoring)) => scoring.score(&self.cursor, doc, documents.weights(doc)),
            (None, None) => 0.0,
        };
        batch.rows.push((documents.locator(doc), score));
        for column in columns {
            batch.values.push(match column {
                Column::Field(field) => self.index.value(*field, doc, true),
                Column::Written(field) => self.index.value(*field, doc, false),
                Column::Score => Value::Number(score),
                Column::Explanation => self.scoring.map_or(Value::Null, |scoring| {
                    Value::text(scoring.explain(&self.cursor, doc, documents.weights(doc)))
                }),
                Column::Distance(None) => distance(self.nearest, doc),
                Column::Distance(Some(prepared)) => match self.prepared.get(*prepared) {
                    Some(Prepared::Near(near)) => distance(Some(near), doc),
                    _ => Value::Null,
                },
                Column::Load => Value::Null,
            });
        }
    }
}

fn distance(near: Option<&[(u32, f64)]>, doc: u32) -> Value {
    let Some(near) = near else { return Value::Null };
    let found = near.binary_search_by_key(&doc, |(doc, _)| *doc);
    found.map_or(Value::Null, |at| Value::Number(near[at].1))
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

    /// How much a document's payload is like this one: less for each bit that differs.
    fn likeness(&self, doc: u32, payload: &[u8]) -> f64 {
        let own = self.payloads.as_ref().and_then(|payloads| payloads.get(doc));
        let Some(own) = own.filter(|own| own.len() == payload.len()) else { return 0.0 };
        let different = own.iter().zip(payload).map(|(a, b)| (a ^ b).count_ones());
        1.0 / (1.0 + f64::from(different.sum::<u32>()))
    }

    /// Whether it knows a field's values as they are shown.
    fn has_values(&self, field: usize) -> bool {
        matches!(
            self.fields[field].columns,
            Columns::Text(Some(_)) | Columns::Tag(_) | Columns::Numeric(_)
        )
    }

    /// A document's value: as it is sorted, or as it was written.
    fn value(&self, field: usize, doc: u32, is_sorted: bool) -> Value {
        let definition = &self.definition.fields[field];
        let lower = is_sorted && definition.sortable && !definition.unnormalized;
        let text = match &self.fields[field].columns {
            Columns::Numeric(numbers) => {
                return numbers.get(doc).map_or(Value::Null, Value::Number);
            }
            Columns::Text(Some(column)) => column.get(doc),
            Columns::Tag(tags) => tags.get(doc),
            Columns::Text(None) | Columns::Geo(_) | Columns::Shape(_) | Columns::Vector(_) => None,
        };
        let Some(text) = text else { return Value::Null };
        // JSON documents can have several tags. The first stands for all, as in Redis's older dialects.
        let first = match self.definition.key_type {
            KeyType::Json => values_of(text).next().unwrap_or_default(),
            KeyType::Hash => text,
        };
        let is_lower = |byte: &u8| byte.is_ascii() && !byte.is_ascii_uppercase();
        if lower && !first.iter().all(is_lower) {
            return Value::text(String::from_utf8_lossy(first).to_lowercase());
        }
        if first.len() == text.len() { Value::Text(text.clone()) } else { Value::text(first) }
    }
}
