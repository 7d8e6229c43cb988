//! The query language: what `FT.SEARCH` and `FT.AGGREGATE` ask for.

mod attributes;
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
pub use outline::Part;

use crate::definition::Language;
use crate::error::{SearchError, text};
use crate::expand::Pattern;
use crate::fields::{Circle, Range};
use crate::shape::{Relation, Shape};

/// The deepest nesting. Parser and plan use the stack for each level.
const DEPTH_MAX: usize = 100;

/// The most parts of a query: each takes memory, and a step for each document.
const NODES_MAX: usize = 10_000;

/// The most tags of a query. All of a field are looked up once and put together.
const TAGS_MAX: usize = 1_000_000;

/// The most text of all shapes of a query. Each part that names a parameter reads it again.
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

/// How far patterns such as `re*` go.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PatternLimits {
    /// `MAXEXPANSIONS`: the most words or tags that one stands for. What fits beyond is left out.
    pub words_max: usize,
    /// `MINPREFIX`: a shorter one fits nothing, unless it has wildcards.
    pub bytes_min: usize,
}

impl Default for PatternLimits {
    fn default() -> PatternLimits {
        PatternLimits { words_max: 200, bytes_min: 2 }
    }
}

/// What a query is read with.
#[derive(Debug, Clone, Copy, Default)]
pub struct QueryOptions<'a> {
    /// `DIALECT`
    pub dialect: Dialect,
    /// `PARAMS`: names and values.
    pub params: &'a [(&'a [u8], &'a [u8])],
    /// `LANGUAGE`, of the stems.
    pub language: Language,
    /// `VERBATIM`: no stems.
    pub verbatim: bool,
    /// `NOSTOPWORDS`: words are looked for that are not indexed.
    pub with_stop_words: bool,
    /// `INFIELDS`: the text fields in which words count. All, if there is none.
    pub in_fields: &'a [&'a [u8]],
    /// `SLOP`: how many words may stand between those of the query.
    pub slop: Option<u32>,
    /// `INORDER`: whether they stand in the order of the query.
    pub in_order: bool,
    /// How far patterns go.
    pub patterns: PatternLimits,
}

/// A query that has been read.
#[derive(Debug, Clone, PartialEq)]
pub struct Query {
    /// Nothing, if it has only stop words.
    pub(crate) root: Option<Node>,
    pub(crate) nearest: Option<Nearest>,
    /// Where a part does not say how far its words may be from each other.
    pub(crate) slop: Option<u32>,
    pub(crate) in_order: bool,
    /// The language of its stems.
    pub(crate) language: Language,
    pub(crate) patterns: PatternLimits,
    dialect: Dialect,
}

impl Query {
    /// The names under which rows have distances.
    pub fn distance_names(&self) -> Vec<Box<[u8]>> {
        let mut names = Vec::new();
        self.root.iter().for_each(|root| root.distance_names(&mut names));
        names.extend(self.nearest.iter().map(|nearest| nearest.distance_as.clone()));
        names
    }

    /// Whether words or a vector say which documents fit better than others.
    pub(crate) fn is_ranked(&self) -> bool {
        self.nearest.is_some() || self.root.as_ref().is_some_and(Node::has_words)
    }

    /// Each distance has a name of its own.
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

    /// How many of the nearest vectors are wanted, if that is asked: parts of an index give as many each.
    pub fn nearest_count(&self) -> Option<usize> {
        self.nearest.as_ref().map(|nearest| nearest.count)
    }

    /// The name of the distance, and how many of the nearest vectors are wanted.
    pub(crate) fn nearest(&self) -> Option<(&[u8], usize)> {
        self.nearest.as_ref().map(|nearest| (&*nearest.distance_as, nearest.count))
    }

    /// Tags choose documents, and add nothing to their scores.
    pub(crate) fn mute_tags(&mut self) {
        self.root.iter_mut().for_each(Node::mute_tags);
    }

    /// Documents have to fit this as well. Nothing fits a query of stop words, then as before.
    pub(crate) fn narrow(&mut self, kind: Kind) {
        let filter = Node::new(kind);
        self.root = match self.root.take() {
            None if self.nearest.is_none() => None,
            None | Some(Node { kind: Kind::All, .. }) => Some(filter),
            // A part of its own, so that what is said of the others does not change.
            Some(root) => Some(Node::new(Kind::And(vec![root, filter]))),
        };
    }
}

/// `=>[KNN …]`: the nearest vectors of the documents that fit.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Nearest {
    pub(crate) field: Box<[u8]>,
    pub(crate) count: usize,
    pub(crate) vector: Box<[u8]>,
    /// The parameter that has the vector.
    pub(crate) param: Box<[u8]>,
    pub(crate) candidates: Option<usize>,
    /// The name of the field in which the reply has the distance.
    pub(crate) distance_as: Box<[u8]>,
}

/// A part of a query.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Node {
    pub(crate) kind: Kind,
    /// The text fields in which its words count, if not all.
    pub(crate) fields: Option<u128>,
    pub(crate) attributes: Attributes,
}

/// What a part of a query asks for.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Kind {
    /// `*`
    All,
    /// A word in lower case.
    Word(Box<str>),
    /// The same, or a word that stands for it.
    Expanded(Box<Expansion>),
    /// A word of which a part is known.
    Pattern(Pattern),
    /// `"one after the other"`
    Phrase(Vec<Node>),
    And(Vec<Node>),
    Or(Vec<Node>),
    Not(Box<Node>),
    Optional(Box<Node>),
    Numeric(Box<[u8]>, Range),
    Geo(Box<[u8]>, Circle),
    /// `[WITHIN $shape]` and its like.
    Shape(Box<ShapeFilter>),
    Tag(Box<[u8]>, Vec<TagValue>),
    Missing(Box<[u8]>),
    /// `[VECTOR_RANGE …]`
    Within(Within),
}

/// Documents whose vector is near another one.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Within {
    pub(crate) field: Box<[u8]>,
    pub(crate) radius: f64,
    pub(crate) vector: Box<[u8]>,
    /// The parameter that has the vector.
    pub(crate) param: Box<[u8]>,
    pub(crate) epsilon: Option<f64>,
    pub(crate) distance_as: Option<Box<[u8]>>,
}

/// Documents whose shape lies in some way to another one.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct ShapeFilter {
    pub(crate) field: Box<[u8]>,
    pub(crate) relation: Relation,
    pub(crate) shape: Arc<Shape>,
    pub(crate) written: Box<[u8]>,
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
    /// Whether words that sound alike are wanted.
    pub(crate) phonetic: Option<bool>,
}

impl Node {
    fn new(kind: Kind) -> Node {
        Node { kind, fields: None, attributes: Attributes::default() }
    }

    /// Both, where either may be nothing but stop words.
    fn and(left: Option<Node>, right: Option<Node>) -> Option<Node> {
        let (left, right) = match (left, right) {
            (Some(left), Some(right)) => (left, right),
            (one, None) | (None, one) => return one,
        };
        Some(match left {
            // What was said of the first parts counts for this one as well, as in Redis.
            Node { kind: Kind::And(mut nodes), fields: None, attributes } => {
                nodes.push(right);
                Node { attributes, ..Node::new(Kind::And(nodes)) }
            }
            left => Node::new(Kind::And(vec![left, right])),
        })
    }

    /// One or the other.
    fn or(left: Option<Node>, right: Option<Node>) -> Option<Node> {
        let (left, right) = match (left, right) {
            (Some(left), Some(right)) => (left, right),
            (one, None) | (None, one) => return one,
        };
        Some(match left {
            Node { kind: Kind::Or(mut nodes), fields: None, attributes } => {
                nodes.push(right);
                Node { attributes, ..Node::new(Kind::Or(nodes)) }
            }
            left => Node::new(Kind::Or(vec![left, right])),
        })
    }

    fn distance_names(&self, names: &mut Vec<Box<[u8]>>) {
        match &self.kind {
            Kind::Within(within) => names.extend(within.distance_as.clone()),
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

    fn mute_tags(&mut self) {
        match &mut self.kind {
            Kind::Tag(..) => self.attributes.weight = Some(0.0),
            Kind::And(nodes) | Kind::Or(nodes) => nodes.iter_mut().for_each(Node::mute_tags),
            Kind::Optional(node) => node.mute_tags(),
            _ => {}
        }
    }

    /// Limits its words to these fields, those that have fields of their own to both.
    fn limit(&mut self, fields: u128) {
        self.fields = Some(self.fields.unwrap_or(u128::MAX) & fields);
        match &mut self.kind {
            Kind::Phrase(nodes) | Kind::And(nodes) | Kind::Or(nodes) => {
                nodes.iter_mut().for_each(|node| node.limit(fields));
            }
            Kind::Not(node) | Kind::Optional(node) => node.limit(fields),
            _ => {}
        }
    }
}
