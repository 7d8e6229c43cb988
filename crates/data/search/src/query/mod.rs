//! The query language of `FT.SEARCH` and `FT.AGGREGATE`.

mod attributes;
mod chinese;
mod expansion;
mod explain;
mod lexer;
mod outline;
mod parser;
#[cfg(test)]
mod tests;
mod values;

use std::sync::Arc;

pub(crate) use expansion::Expansion;
pub use outline::Subquery;

use crate::definition::Language;
use crate::error::{SearchError, text};
use crate::expand::Pattern;
use crate::fields::{Circle, Range};
use crate::shape::{Relation, Shape};

/// Maximum nesting depth. The parser and planner are recursive.
const DEPTH_MAX: usize = 100;

/// Maximum number of query nodes. Each costs memory and work per document.
const NODES_MAX: usize = 50_000;

/// Maximum number of tags in a query. Long tag lists are looked up once and merged.
const TAGS_MAX: usize = 1_000_000;

/// Maximum total size of a query's shapes. A parameter is parsed again at each use.
const SHAPE_BYTES_MAX: usize = 2 << 20;

/// A version of the query language.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
#[allow(missing_docs)]
pub enum Dialect {
    #[default]
    One,
    Two,
    Three,
    Four,
}

impl Dialect {
    /// The dialect with this number.
    pub fn new(number: u64) -> Option<Dialect> {
        Some(match number {
            1 => Dialect::One,
            2 => Dialect::Two,
            3 => Dialect::Three,
            4 => Dialect::Four,
            _ => return None,
        })
    }
}

/// Limits on the expansion of patterns such as `re*`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PatternLimits {
    /// `MAXEXPANSIONS`: maximum number of terms or tags per pattern. More truncate the result.
    pub expansions_max: usize,
    /// `MINPREFIX`: a shorter prefix, suffix or infix truncates the result. Wildcard patterns are
    /// exempt.
    pub prefix_len_min: usize,
}

impl Default for PatternLimits {
    fn default() -> PatternLimits {
        PatternLimits { expansions_max: 1_000_000, prefix_len_min: 1 }
    }
}

/// Options for parsing a query.
#[derive(Debug, Clone, Copy, Default)]
pub struct QueryOptions<'a> {
    /// `DIALECT`
    pub dialect: Dialect,
    /// `PARAMS`: names and values.
    pub params: &'a [(&'a [u8], &'a [u8])],
    /// `LANGUAGE`: selects the stemmer.
    pub language: Language,
    /// `VERBATIM`: disables query expansion.
    pub verbatim: bool,
    /// `NOSTOPWORDS`: keeps stop words in the query, although they are not indexed.
    pub keep_stop_words: bool,
    /// Whether a stop word in a phrase is a syntax error in dialect 1, as in Redis Stack.
    pub strict_phrases: bool,
    /// `INFIELDS`: the text fields to search. Empty means all.
    pub in_fields: &'a [&'a [u8]],
    /// `SLOP`: maximum number of words between the query terms.
    pub slop: Option<u32>,
    /// `INORDER`: whether terms must occur in query order.
    pub in_order: bool,
    /// Pattern expansion limits.
    pub patterns: PatternLimits,
}

/// A parsed query.
#[derive(Debug, Clone, PartialEq)]
pub struct Query {
    /// `None` if the query has only stop words.
    pub(crate) root: Option<Node>,
    pub(crate) nearest: Option<KnnClause>,
    /// Default slop for nodes without a `$slop` attribute.
    pub(crate) slop: Option<u32>,
    pub(crate) in_order: bool,
    /// The stemming language.
    pub(crate) language: Language,
    pub(crate) patterns: PatternLimits,
    dialect: Dialect,
}

impl Query {
    /// The aliases of the vector distances that the query yields.
    pub fn distance_names(&self) -> Vec<Box<[u8]>> {
        let mut names = Vec::new();
        self.root.iter().for_each(|root| root.distance_names(&mut names));
        names.extend(self.nearest.iter().map(|nearest| nearest.distance_as.clone()));
        names
    }

    /// Whether text terms or a `KNN` rank the matches.
    pub(crate) fn is_ranked(&self) -> bool {
        self.nearest.is_some() || self.root.as_ref().is_some_and(Node::has_words)
    }

    /// Checks that distance aliases are unique.
    fn check_distance_names(&self) -> Result<(), SearchError> {
        let mut names = self.distance_names();
        names.sort_unstable();
        match names.windows(2).find(|pair| pair[0] == pair[1]) {
            Some(pair) => {
                let name = text(&pair[0]);
                Err(SearchError::new(format!("Property `{name}` specified more than once")))
            }
            None => Ok(()),
        }
    }

    /// The k of a `KNN` query. Each shard returns up to k results.
    pub fn nearest_count(&self) -> Option<usize> {
        self.nearest.as_ref().map(|nearest| nearest.count)
    }

    /// The distance alias and k of a `KNN` query.
    pub(crate) fn nearest(&self) -> Option<(&[u8], usize)> {
        self.nearest.as_ref().map(|nearest| (&*nearest.distance_as, nearest.count))
    }

    /// Makes tags filter without contributing to scores.
    pub(crate) fn zero_tag_weights(&mut self) {
        self.root.iter_mut().for_each(Node::zero_tag_weights);
    }

    /// Intersects the query with a filter. A query of only stop words still matches nothing.
    pub(crate) fn add_filter(&mut self, kind: Kind) {
        let filter = Node::new(kind);
        self.root = match self.root.take() {
            None if self.nearest.is_none() => None,
            None | Some(Node { kind: Kind::All, .. }) => Some(filter),
            // Use a new node so that the root's attributes are unaffected.
            Some(root) => Some(Node::new(Kind::And(vec![root, filter]))),
        };
    }
}

/// `=>[KNN …]`: the nearest neighbours among the matching documents.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct KnnClause {
    pub(crate) field: Box<[u8]>,
    pub(crate) count: usize,
    pub(crate) vector: Box<[u8]>,
    /// Name of the vector parameter.
    pub(crate) param: Box<[u8]>,
    pub(crate) ef_runtime: Option<usize>,
    /// The distance's field name in the reply.
    pub(crate) distance_as: Box<[u8]>,
}

/// A node of the query tree.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Node {
    pub(crate) kind: Kind,
    /// Mask of the text fields to search. `None` means all.
    pub(crate) fields: Option<u128>,
    pub(crate) attributes: Attributes,
}

/// The type of a query node.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Kind {
    /// `*`
    All,
    /// A word in lower case.
    Word(Box<str>),
    /// A word or any of its expansions.
    Expanded(Box<Expansion>),
    /// A prefix, suffix, infix, wildcard or fuzzy pattern.
    Pattern(Pattern),
    /// `"exact phrase"`
    Phrase(Vec<Node>),
    And(Vec<Node>),
    Or(Vec<Node>),
    Not(Box<Node>),
    Optional(Box<Node>),
    Numeric(Box<[u8]>, Range),
    Geo(Box<[u8]>, Circle),
    /// A spatial predicate, such as `[WITHIN $shape]`.
    Shape(Box<ShapeFilter>),
    Tag(Box<[u8]>, Vec<TagValue>),
    Missing(Box<[u8]>),
    /// `[VECTOR_RANGE …]`
    VectorRange(VectorRange),
}

/// A vector range query.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct VectorRange {
    pub(crate) field: Box<[u8]>,
    pub(crate) radius: f64,
    pub(crate) vector: Box<[u8]>,
    /// Name of the vector parameter.
    pub(crate) param: Box<[u8]>,
    pub(crate) epsilon: Option<f64>,
    pub(crate) distance_as: Option<Box<[u8]>>,
}

/// A spatial predicate on a `GEOSHAPE` field.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct ShapeFilter {
    pub(crate) field: Box<[u8]>,
    pub(crate) relation: Relation,
    pub(crate) shape: Arc<Shape>,
    pub(crate) wkt: Box<[u8]>,
}

/// One of the tags between braces.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum TagValue {
    Tag(Box<[u8]>),
    Pattern(Pattern),
}

/// `=>{$name: value;}`
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub(crate) struct Attributes {
    pub(crate) weight: Option<f64>,
    pub(crate) slop: Option<u32>,
    pub(crate) in_order: Option<bool>,
    /// Whether to use phonetic matching.
    pub(crate) phonetic: Option<bool>,
}

impl Node {
    fn new(kind: Kind) -> Node {
        Node { kind, fields: None, attributes: Attributes::default() }
    }

    /// Intersection. An operand is `None` if it has only stop words.
    fn and(left: Option<Node>, right: Option<Node>) -> Option<Node> {
        let (left, right) = match (left, right) {
            (Some(left), Some(right)) => (left, right),
            (one, None) | (None, one) => return one,
        };
        Some(match left {
            // Attributes must not spread to the new operand.
            Node { kind: Kind::And(mut nodes), fields: None, attributes }
                if attributes == Attributes::default() =>
            {
                nodes.push(right);
                Node { attributes, ..Node::new(Kind::And(nodes)) }
            }
            left => Node::new(Kind::And(vec![left, right])),
        })
    }

    /// Union.
    fn or(left: Option<Node>, right: Option<Node>) -> Option<Node> {
        let (left, right) = match (left, right) {
            (Some(left), Some(right)) => (left, right),
            (one, None) | (None, one) => return one,
        };
        Some(match left {
            Node { kind: Kind::Or(mut nodes), fields: None, attributes }
                if attributes == Attributes::default() =>
            {
                nodes.push(right);
                Node { attributes, ..Node::new(Kind::Or(nodes)) }
            }
            left => Node::new(Kind::Or(vec![left, right])),
        })
    }

    fn distance_names(&self, names: &mut Vec<Box<[u8]>>) {
        match &self.kind {
            Kind::VectorRange(within) => names.extend(within.distance_as.clone()),
            Kind::Phrase(nodes) | Kind::And(nodes) | Kind::Or(nodes) => {
                nodes.iter().for_each(|node| node.distance_names(names));
            }
            Kind::Not(node) | Kind::Optional(node) => node.distance_names(names),
            _ => {}
        }
    }

    fn has_words(&self) -> bool {
        match &self.kind {
            Kind::Word(_) | Kind::Expanded(_) | Kind::Pattern(_) | Kind::Phrase(_) => true,
            Kind::And(nodes) | Kind::Or(nodes) => nodes.iter().any(Node::has_words),
            Kind::Not(node) | Kind::Optional(node) => node.has_words(),
            _ => false,
        }
    }

    fn is_empty_text(&self) -> bool {
        match &self.kind {
            Kind::Word(word) => word.is_empty(),
            Kind::Phrase(nodes) => nodes.iter().all(Node::is_empty_text),
            _ => false,
        }
    }

    fn zero_tag_weights(&mut self) {
        match &mut self.kind {
            Kind::Tag(..) => self.attributes.weight = Some(0.0),
            Kind::And(nodes) | Kind::Or(nodes) => nodes.iter_mut().for_each(Node::zero_tag_weights),
            Kind::Optional(node) => node.zero_tag_weights(),
            _ => {}
        }
    }

    /// Restricts the subtree to these fields, intersecting with existing restrictions.
    fn restrict_to_fields(&mut self, fields: u128) {
        self.fields = Some(self.fields.unwrap_or(u128::MAX) & fields);
        match &mut self.kind {
            Kind::Phrase(nodes) | Kind::And(nodes) | Kind::Or(nodes) => {
                nodes.iter_mut().for_each(|node| node.restrict_to_fields(fields));
            }
            Kind::Not(node) | Kind::Optional(node) => node.restrict_to_fields(fields),
            _ => {}
        }
    }
}
