//! A field of an index and its options.

use super::vector::VectorOptions;
use crate::shape::Surface;

/// A field of an index.
#[derive(Debug, Clone, PartialEq)]
pub struct Field {
    /// The hash field or JSON path to read.
    pub source: Box<[u8]>,
    /// The name used in queries.
    pub name: Box<[u8]>,
    /// The field type.
    pub kind: FieldKind,
    /// `SORTABLE`.
    pub sortable: bool,
    /// `UNF`: sorted as written, not in lower case.
    pub unnormalized: bool,
    /// `NOINDEX`: sortable but not searchable.
    pub no_index: bool,
    /// `INDEXMISSING`: allows querying for documents that lack the field.
    pub index_missing: bool,
    /// `INDEXEMPTY`: allows querying for the empty string.
    pub index_empty: bool,
}

/// A field type and its options.
#[derive(Debug, Clone, PartialEq)]
pub enum FieldKind {
    /// Full text.
    Text(TextOptions),
    /// Exact-match strings.
    Tag(TagOptions),
    /// Numbers.
    Numeric,
    /// Geographic coordinates.
    Geo,
    /// Points and polygons.
    Shape(Surface),
    /// Vectors for similarity search.
    Vector(VectorOptions),
}

/// Options of `TEXT`.
#[derive(Debug, Clone, PartialEq)]
pub struct TextOptions {
    /// The field's bit in a posting's field mask.
    pub bit: u8,
    /// Scoring weight of the field's terms.
    pub weight: f64,
    /// `NOSTEM`.
    pub no_stem: bool,
    /// `WITHSUFFIXTRIE`: speeds up suffix and infix queries.
    pub suffix_trie: bool,
    /// `PHONETIC`: enables phonetic matching.
    pub phonetic: bool,
}

/// Options of `TAG`.
#[derive(Debug, Clone, PartialEq)]
pub struct TagOptions {
    /// The tag separator. JSON arrays need none.
    pub separator: Option<u8>,
    /// `CASESENSITIVE`.
    pub case_sensitive: bool,
    /// `WITHSUFFIXTRIE`.
    pub suffix_trie: bool,
}

impl FieldKind {
    /// The type's name in `FT.CREATE`.
    pub fn name(&self) -> &'static str {
        match self {
            FieldKind::Text(_) => "TEXT",
            FieldKind::Tag(_) => "TAG",
            FieldKind::Numeric => "NUMERIC",
            FieldKind::Geo => "GEO",
            FieldKind::Shape(_) => "GEOSHAPE",
            FieldKind::Vector(_) => "VECTOR",
        }
    }
}
