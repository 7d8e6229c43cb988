//! A field of an index and its options.

use super::vector::VectorOptions;
use crate::shape::Surface;

/// A field of an index.
#[derive(Debug, Clone, PartialEq)]
pub struct Field {
    /// Where its content is: a hash's field, or a path in a JSON document.
    pub source: Box<[u8]>,
    /// What queries call it.
    pub name: Box<[u8]>,
    /// What it holds.
    pub kind: FieldKind,
    /// `SORTABLE`.
    pub sortable: bool,
    /// `UNF`: sorted as written, not in lower case.
    pub unnormalized: bool,
    /// `NOINDEX`: can be sorted by, not searched.
    pub no_index: bool,
    /// `INDEXMISSING`: documents without it can be asked for.
    pub index_missing: bool,
    /// `INDEXEMPTY`: the empty text can be asked for.
    pub index_empty: bool,
}

/// What a field holds.
#[derive(Debug, Clone, PartialEq)]
pub enum FieldKind {
    /// Words.
    Text(TextOptions),
    /// Names that are compared as a whole.
    Tag(TagOptions),
    /// Numbers.
    Numeric,
    /// Places on earth.
    Geo,
    /// Points and polygons.
    Shape(Surface),
    /// Vectors, found by distance.
    Vector(VectorOptions),
}

/// Options of `TEXT`.
#[derive(Debug, Clone, PartialEq)]
pub struct TextOptions {
    /// Its bit in the postings.
    pub bit: u8,
    /// How much a word in it counts.
    pub weight: f64,
    /// `NOSTEM`.
    pub no_stem: bool,
    /// `WITHSUFFIXTRIE`: endings and parts of words are found quickly.
    pub suffixes: bool,
    /// `PHONETIC`: words that sound alike are found, too.
    pub phonetic: bool,
}

/// Options of `TAG`.
#[derive(Debug, Clone, PartialEq)]
pub struct TagOptions {
    /// What stands between two tags. JSON arrays need none.
    pub separator: Option<u8>,
    /// `CASESENSITIVE`.
    pub case_sensitive: bool,
    /// `WITHSUFFIXTRIE`.
    pub suffixes: bool,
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
