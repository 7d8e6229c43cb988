//! What an index takes in memory.

use super::{Columns, Index};
use crate::fields::StringColumn;
use crate::store::{bitmap_bytes, vec_bytes};

/// Bytes of an index by what they are for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Sizes {
    /// What is known of each document beside its fields.
    pub documents: usize,
    /// Words and stems.
    pub terms: usize,
    /// Which of them is where.
    pub postings: usize,
    /// Texts that can be sorted by.
    pub texts: usize,
    /// `TAG` fields.
    pub tags: usize,
    /// `NUMERIC` fields.
    pub numbers: usize,
    /// `GEO` fields.
    pub places: usize,
    /// `GEOSHAPE` fields.
    pub shapes: usize,
    /// `VECTOR` fields.
    pub vectors: usize,
}

impl Sizes {
    /// All of it.
    pub fn total(&self) -> usize {
        let Sizes { documents, terms, postings, texts, tags, numbers, places, shapes, vectors } =
            self;
        documents + terms + postings + texts + tags + numbers + places + shapes + vectors
    }
}

impl Index {
    /// What it takes in memory.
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
                Columns::Geo(places) => sizes.places += places.heap_bytes(),
                Columns::Shape(shapes) => sizes.shapes += shapes.heap_bytes(),
                Columns::Vector(vectors) => sizes.vectors += vectors.heap_bytes(),
            }
        }
        sizes
    }

    /// How many terms it has.
    pub fn terms(&self) -> usize {
        self.text.terms()
    }

    /// How many pairs of a term and a document, and how many vectors.
    pub fn records(&self) -> u64 {
        let vectors = self.fields.iter().map(|field| match &field.columns {
            Columns::Vector(vectors) => vectors.len() as u64,
            _ => 0,
        });
        self.text.records() + vectors.sum::<u64>()
    }
}
