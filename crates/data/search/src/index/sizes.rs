//! Index memory usage.

use super::{Columns, Index};
use crate::fields::StringColumn;
use crate::store::{bitmap_bytes, vec_bytes};

/// An index's memory usage by component, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Sizes {
    /// Per-document metadata.
    pub documents: usize,
    /// The term dictionaries.
    pub terms: usize,
    /// Posting lists.
    pub postings: usize,
    /// Sortable text values and payloads.
    pub texts: usize,
    /// `TAG` fields.
    pub tags: usize,
    /// `NUMERIC` fields.
    pub numbers: usize,
    /// `GEO` fields.
    pub geo: usize,
    /// `GEOSHAPE` fields.
    pub shapes: usize,
    /// `VECTOR` fields.
    pub vectors: usize,
}

impl Sizes {
    /// The sum of all components.
    pub fn total(&self) -> usize {
        let Sizes { documents, terms, postings, texts, tags, numbers, geo, shapes, vectors } = self;
        documents + terms + postings + texts + tags + numbers + geo + shapes + vectors
    }
}

impl Index {
    /// Returns the memory usage.
    pub fn sizes(&self) -> Sizes {
        let (terms, postings) = self.text.heap_bytes();
        let mut sizes = Sizes {
            documents: self.documents.heap_bytes()
                + self.late_synonyms.heap_bytes()
                + vec_bytes(&self.fields),
            terms,
            postings,
            texts: self.payloads.as_ref().map_or(0, StringColumn::heap_bytes),
            ..Sizes::default()
        };
        for field in &self.fields {
            sizes.documents += field.missing.as_ref().map_or(0, bitmap_bytes);
            match &field.columns {
                Columns::Text(column) => {
                    sizes.texts += column.as_ref().map_or(0, |column| column.heap_bytes());
                }
                Columns::Tag(tags) => sizes.tags += tags.heap_bytes(),
                Columns::Numeric(numbers) => sizes.numbers += numbers.heap_bytes(),
                Columns::Geo(geo) => sizes.geo += geo.heap_bytes(),
                Columns::Shape(shapes) => sizes.shapes += shapes.heap_bytes(),
                Columns::Vector(vectors) => sizes.vectors += vectors.heap_bytes(),
            }
        }
        sizes
    }

    /// Number of terms.
    pub fn term_count(&self) -> usize {
        self.text.term_count()
    }

    /// Number of postings plus vectors.
    pub fn record_count(&self) -> u64 {
        let vectors = self.fields.iter().map(|field| match &field.columns {
            Columns::Vector(vectors) => vectors.len() as u64,
            _ => 0,
        });
        self.text.records() + vectors.sum::<u64>()
    }
}
