//! The search index and its write path.

mod budget;
mod bulk;
mod content;
mod filter;
mod graphs;
mod linking;
mod maintenance;
mod sizes;
mod synonyms;

use std::hash::{BuildHasher, Hasher};

use foldhash::quality::FixedState;
use roaring::RoaringBitmap;

use crate::definition::{Definition, Field, FieldKind, KeyType, Language, TextOptions};
use crate::document::{Content as Raw, DocId, Document, Locator};
use crate::documents::{Documents, Weights};
use crate::error::SearchError;
use crate::fields::{GeoField, NumericField, StringColumn, TagField};
use crate::shape::ShapeField;
use crate::text::{Analysis, TextIndex};
use crate::vector::VectorField;
pub use bulk::{Job, Threads};
use content::{Content, read};
pub(crate) use filter::Filter;
pub use graphs::GraphExport;
pub use linking::{NewVector, VectorPlacement};
pub use sizes::Sizes;
pub(crate) use synonyms::LateSynonyms;

/// An index over documents.
///
/// The caller stores each document's ID and passes it back on update or removal.
#[derive(Debug)]
pub struct Index {
    pub(crate) definition: Definition,
    pub(crate) documents: Documents,
    pub(crate) text: TextIndex,
    /// In schema order.
    pub(crate) fields: Vec<FieldIndex>,
    /// Document payloads, allocated on first use.
    pub(crate) payloads: Option<StringColumn>,
    pub(crate) late_synonyms: LateSynonyms,
    /// The condition for a document to be indexed.
    filter: Option<Filter>,
    seed: u64,
    failures: Failures,
    sweep: Option<maintenance::Sweep>,
}

/// The index data of one field.
#[derive(Debug)]
pub(crate) struct FieldIndex {
    pub(crate) columns: Columns,
    /// The documents that lack the field, with `INDEXMISSING`.
    pub(crate) missing: Option<RoaringBitmap>,
    /// Whether any JSON document has had an array or multiple values in this field.
    pub(crate) has_lists: bool,
    failures: Failures,
}

/// A field's values by document.
#[derive(Debug)]
pub(crate) enum Columns {
    /// Terms are in the inverted index. Full strings are stored only for sorting.
    Text(Option<StringColumn>),
    Tag(TagField),
    Numeric(NumericField),
    Geo(GeoField),
    Shape(ShapeField),
    Vector(Box<VectorField>),
}

/// A validated document.
struct ValidatedDocument<'d> {
    /// In schema order.
    contents: Vec<Content<'d>>,
    score: f32,
    language: Language,
    fingerprint: u64,
}

/// Indexing failure statistics.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Failures {
    /// Number of failures.
    pub count: u64,
    /// The key and error of the latest failure.
    pub last: Option<(Box<[u8]>, SearchError)>,
}

impl Failures {
    fn record(&mut self, key: &[u8], error: &SearchError) {
        self.count += 1;
        self.last = Some((key.into(), error.clone()));
    }
}

impl Index {
    /// Creates an empty index. The seed protects against hash flooding.
    pub fn new(definition: Definition, seed: u64) -> Index {
        let has_suffixes = |field: &Field| {
            matches!(&field.kind, FieldKind::Text(TextOptions { suffix_trie: true, .. }))
        };
        let suffixes = definition.fields.iter().any(has_suffixes);
        let mut index = Index {
            text: TextIndex::new(seed, suffixes),
            definition,
            documents: Documents::default(),
            fields: Vec::new(),
            payloads: None,
            late_synonyms: LateSynonyms::default(),
            filter: None,
            seed,
            failures: Failures::default(),
            sweep: None,
        };
        index.add_columns();
        index
    }

    /// The index definition.
    pub fn definition(&self) -> &Definition {
        &self.definition
    }

    /// Adds the fields of an `FT.ALTER`. Existing documents get them when reindexed.
    ///
    /// # Errors
    /// If the field definitions are invalid.
    pub fn extend(&mut self, arguments: &[&[u8]]) -> Result<(), SearchError> {
        self.definition.extend(arguments)?;
        self.add_columns();
        Ok(())
    }

    /// Switches to a definition that [extends](Definition::extends) the current one.
    pub fn redefine(&mut self, definition: Definition) {
        self.definition = definition;
        self.add_columns();
    }

    /// Whether the document passes the index's `FILTER`.
    pub fn passes_filter(&self, document: &impl Document) -> bool {
        self.filter.as_ref().is_none_or(|filter| filter.accepts(document))
    }

    fn add_columns(&mut self) {
        // The filter was validated with the definition. Reparse it, since it may reference the new
        // fields.
        let filter = self.definition.filter.as_deref();
        self.filter = filter.and_then(|text| Filter::parse(text, &self.definition).ok());
        let is_json = self.definition.key_type == KeyType::Json;
        for field in &self.definition.fields[self.fields.len()..] {
            let columns = match &field.kind {
                FieldKind::Text(_) => {
                    Columns::Text(field.sortable.then(|| StringColumn::new(self.seed)))
                }
                FieldKind::Tag(options) => {
                    Columns::Tag(TagField::new(self.seed, options, field.index_empty, is_json))
                }
                FieldKind::Numeric => Columns::Numeric(NumericField::default()),
                FieldKind::Geo => Columns::Geo(GeoField::default()),
                FieldKind::Shape(_) => Columns::Shape(ShapeField::default()),
                FieldKind::Vector(options) => {
                    Columns::Vector(Box::new(VectorField::new(self.seed, options)))
                }
            };
            let missing = field.index_missing.then(RoaringBitmap::new);
            self.fields.push(FieldIndex {
                columns,
                missing,
                has_lists: false,
                failures: Failures::default(),
            });
        }
    }

    /// Number of documents.
    pub fn len(&self) -> usize {
        self.documents.len()
    }

    /// Whether the index has no documents.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The locator of an indexed document.
    pub fn locator(&self, id: DocId) -> Option<Locator> {
        self.documents.find(id)
    }

    /// Inserts a document, or updates document `existing_id`. Returns the document's ID, which an
    /// update may change.
    ///
    /// # Errors
    /// If a field value is invalid. The document is then absent from the index.
    pub fn put(
        &mut self,
        existing_id: Option<DocId>,
        locator: Locator,
        document: &impl Document,
    ) -> Result<DocId, SearchError> {
        let raw = self.raw(document);
        let validated = self.validate(&raw, document).and_then(|validated| {
            // Unchanged text keeps the memory that it has.
            let is_indexed = |id| self.documents.has_fingerprint(id, validated.fingerprint);
            if !existing_id.is_some_and(is_indexed) {
                self.check_budget(&validated, document)?;
            }
            Ok(validated)
        });
        let validated = validated.map_err(|(field, error)| {
            self.failures.record(document.key(), &error);
            self.fields[field].failures.record(document.key(), &error);
            existing_id.into_iter().for_each(|existing_id| self.remove(existing_id));
            error
        })?;
        let doc = match existing_id.filter(|existing_id| {
            self.documents.has_fingerprint(*existing_id, validated.fingerprint)
        }) {
            Some(DocId(doc)) => {
                self.documents.update(doc, locator, validated.score);
                self.late_synonyms.record_write(doc);
                doc
            }
            None => {
                let mut analysis = self.analyse(&validated);
                let doc = self.add_document(locator, &validated, &mut analysis);
                self.text.insert(doc, &analysis, self.definition.options);
                if let Some(DocId(old)) = existing_id {
                    self.transfer_vectors(old, doc);
                    self.remove(DocId(old));
                }
                doc
            }
        };
        self.set_payload(doc, document);
        for ((field_index, content), raw) in
            self.fields.iter_mut().zip(&validated.contents).zip(&raw)
        {
            field_index.set(doc, content, raw);
        }
        Ok(DocId(doc))
    }

    /// Reads the raw value of each field.
    fn raw<'d>(&self, document: &'d impl Document) -> Vec<Raw<'d>> {
        self.definition.fields.iter().map(|field| document.read(&field.source)).collect()
    }

    /// Validates all fields. The error includes the invalid field's index.
    fn validate<'d>(
        &self,
        raw: &'d [Raw<'_>],
        document: &impl Document,
    ) -> Result<ValidatedDocument<'d>, (usize, SearchError)> {
        let mut contents = Vec::with_capacity(raw.len());
        for (number, (field, raw)) in self.definition.fields.iter().zip(raw).enumerate() {
            contents.push(read(field, raw).map_err(|error| (number, error))?);
        }
        let language = self.language(document);
        let fingerprint = self.fingerprint(&contents, language);
        Ok(ValidatedDocument { contents, score: self.score(document), language, fingerprint })
    }

    /// Assigns IDs to a document and its new terms.
    fn add_document(
        &mut self,
        locator: Locator,
        validated: &ValidatedDocument<'_>,
        analysis: &mut Analysis,
    ) -> u32 {
        self.text.add_terms(analysis, &self.definition);
        let frequency_max = analysis.frequency_max(self.definition.options);
        let weights = Weights { score: validated.score, length: analysis.length, frequency_max };
        let doc = self.documents.add(locator, weights, validated.fingerprint);
        self.late_synonyms.record_write(doc);
        doc
    }

    fn set_payload(&mut self, doc: u32, document: &impl Document) {
        let content = self.definition.payload_source().map(|source| document.read(source));
        let payload = content.as_ref().and_then(|content| content::text(content.items().first()?));
        if payload.is_some() || self.payloads.is_some() {
            self.payloads.get_or_insert_with(|| StringColumn::new(self.seed)).set(doc, payload);
        }
    }

    /// Tokenizes a document's text fields.
    fn analyse(&self, validated: &ValidatedDocument<'_>) -> Analysis {
        let mut analysis = Analysis::new(validated.language);
        for (field, content) in self.definition.fields.iter().zip(&validated.contents) {
            let (FieldKind::Text(options), Content::Texts(texts)) = (&field.kind, content) else {
                continue;
            };
            if field.no_index {
                continue;
            }
            for (number, text) in texts.iter().enumerate() {
                if number > 0 {
                    analysis.next_value();
                }
                if text.is_empty() && field.index_empty {
                    analysis.add_empty(options);
                }
                let text = String::from_utf8_lossy(text);
                self.text.tokenize(&mut analysis, &text, options, &self.definition);
            }
        }
        analysis.sort();
        analysis
    }

    /// Transfers the graph nodes to the document's new ID, since relinking is expensive.
    fn transfer_vectors(&mut self, old: u32, new: u32) {
        for field in &mut self.fields {
            if let Columns::Vector(vectors) = &mut field.columns {
                vectors.renumber(old, new);
            }
        }
    }

    /// Removes a document.
    ///
    /// # Panics
    /// If there is no document with this ID.
    pub fn remove(&mut self, DocId(doc): DocId) {
        if self.documents.remove(doc) {
            self.clear_fields(doc);
        }
    }

    fn clear_fields(&mut self, doc: u32) {
        self.payloads.iter_mut().for_each(|payloads| payloads.set(doc, None));
        for field_index in &mut self.fields {
            field_index.columns.set(doc, &Content::Missing);
            if let Columns::Vector(vectors) = &mut field_index.columns {
                vectors.forget(doc);
            }
            if let Some(missing) = &mut field_index.missing {
                missing.remove(doc);
            }
        }
    }

    /// The tags of a `TAG` field, in order.
    pub fn tags(&self, field: &[u8]) -> Option<impl Iterator<Item = &[u8]>> {
        let Some(Columns::Tag(field)) = self.columns(field) else { return None };
        let (texts, _) = field.tags();
        Some(texts.iter_from(b"").filter(|(_, text)| field.is_tag(*text)).map(|(text, _)| text))
    }

    /// Documents that were not indexed because of an invalid field value.
    pub fn failures(&self) -> &Failures {
        &self.failures
    }

    /// Indexing failures caused by this field.
    pub fn field_failures(&self, field: usize) -> &Failures {
        &self.fields[field].failures
    }

    fn score(&self, document: &impl Document) -> f32 {
        let from_document = self.definition.score_source().and_then(|field| {
            let content = document.read(field);
            content::number(content.items().first()?).map(|score| score.max(0.0))
        });
        from_document.unwrap_or(self.definition.score) as f32
    }

    fn language(&self, document: &impl Document) -> Language {
        let from_document = self.definition.language_source().and_then(|field| {
            let content = document.read(field);
            Language::from_name(content::text(content.items().first()?)?)
        });
        from_document.unwrap_or(self.definition.language)
    }

    /// A hash of the tokenizer's input. 0 if the schema has no text fields.
    fn fingerprint(&self, contents: &[Content<'_>], language: Language) -> u64 {
        if !self.definition.fields.iter().any(|field| matches!(field.kind, FieldKind::Text(_))) {
            return 0;
        }
        let mut hasher = FixedState::with_seed(self.seed).build_hasher();
        hasher.write_u8(language as u8);
        for (field, content) in self.definition.fields.iter().zip(contents) {
            let FieldKind::Text(options) = &field.kind else { continue };
            let Content::Texts(texts) = content else { continue };
            for text in texts {
                hasher.write_u8(options.bit);
                hasher.write_usize(text.len());
                hasher.write(text);
            }
        }
        hasher.finish()
    }
}

impl FieldIndex {
    fn set(&mut self, doc: u32, content: &Content<'_>, raw: &Raw<'_>) {
        self.has_lists |= matches!(raw, Raw::List(_));
        if let Some(missing) = &mut self.missing {
            if content.is_missing() {
                missing.insert(doc)
            } else {
                missing.remove(doc)
            };
        }
        self.columns.set(doc, content);
    }
}

impl Columns {
    fn set(&mut self, doc: u32, content: &Content<'_>) {
        match (self, content) {
            (Columns::Text(None), _) => {}
            (Columns::Text(Some(column)), Content::Texts(texts)) => {
                column.set(doc, texts.first().map(|text| &**text));
            }
            (Columns::Text(Some(column)), _) => column.set(doc, None),
            (Columns::Tag(tags), Content::Texts(texts)) => tags.set(doc, texts),
            (Columns::Tag(tags), _) => tags.set(doc, &[]),
            (Columns::Numeric(numbers), Content::Numbers(values)) => numbers.set(doc, values),
            (Columns::Numeric(numbers), _) => numbers.set(doc, &[]),
            (Columns::Geo(points), Content::GeoPoints(values)) => points.set(doc, values),
            (Columns::Geo(points), _) => points.set(doc, &[]),
            (Columns::Shape(shapes), Content::Shape(shape)) => shapes.set(doc, Some(shape)),
            (Columns::Shape(shapes), _) => shapes.set(doc, None),
            (Columns::Vector(vectors), Content::Vector(vector)) => vectors.set(doc, Some(vector)),
            (Columns::Vector(vectors), Content::Numbers(numbers)) => {
                let vector = vectors.encode(numbers);
                vectors.set(doc, Some(&vector));
            }
            (Columns::Vector(vectors), _) => vectors.set(doc, None),
        }
    }
}
