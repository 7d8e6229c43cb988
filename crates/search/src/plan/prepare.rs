//! Work done before iteration: expands patterns, runs vector range and shape searches, and
//! materializes ranges that are selective enough to avoid a column scan.

use std::sync::Arc;

use roaring::RoaringBitmap;

use crate::expand::{Pattern, Scan};
use crate::fields::{Circle, NumericField, Range};
use crate::index::{Columns, Index};
use crate::query::{Kind, Node, PatternLimits, TagValue, VectorRange};
use crate::shape::ShapeSearch;
use crate::vector::{DocFilter, SearchGoal, VectorField, VectorSearch};

/// Maximum number of documents to materialize for a range. Larger ranges use a column scan.
const MATERIALIZED_MAX: usize = 50_000;

/// Maximum number of tags with their own cursors. More are merged into one bitmap first.
pub(super) const TAG_CURSORS_MAX: usize = 32;

/// The relative error of a distance in a reply, which has 12 digits. Added to each radius, so that
/// a document is within its reported distance.
const DISPLAY_ERROR: f64 = 6e-12;

/// The precomputed result for a query node.
#[derive(Debug, Clone)]
pub(crate) enum PreparedNode {
    /// The terms or tags that match a pattern, sorted.
    Terms(Vec<Arc<[u8]>>),
    /// Documents and their distances, sorted by ID.
    VectorRange(Vec<(u32, f64)>),
    /// Candidate documents, possibly a superset of the matches.
    Docs(RoaringBitmap),
    /// Nothing precomputed: a column scan is cheaper.
    Column,
}

/// Pending and completed preparation tasks, in query order.
#[derive(Debug, Clone, Default)]
pub(crate) struct Preparation {
    tasks: std::collections::VecDeque<Task>,
    results: Vec<PreparedNode>,
    /// Each distance alias and the index of the task that produces it.
    distances: Vec<(Box<[u8]>, usize)>,
    truncated: bool,
    patterns: PatternLimits,
}

#[derive(Debug, Clone)]
enum Task {
    Words(Scan),
    Tags(Box<[u8]>, Scan),
    Within(Box<[u8]>, VectorSearch),
    Numeric(Box<[u8]>, Range),
    Geo(Box<[u8]>, Circle),
    Shapes(Box<[u8]>, ShapeSearch),
    TagUnion(Box<[u8]>, Vec<Box<[u8]>>),
}

impl Preparation {
    pub(crate) fn new(index: &Index, root: &Node, patterns: PatternLimits) -> Preparation {
        let mut preparation = Preparation { patterns, ..Preparation::default() };
        preparation.add(index, root);
        preparation
    }

    fn add(&mut self, index: &Index, node: &Node) {
        match &node.kind {
            Kind::Pattern(pattern) => {
                self.tasks.push_back(Task::Words(scan(pattern, self.patterns)))
            }
            Kind::Numeric(name, range) => self.tasks.push_back(Task::Numeric(name.clone(), *range)),
            Kind::Geo(name, circle) => self.tasks.push_back(Task::Geo(name.clone(), *circle)),
            Kind::Shape(filter) => {
                let search = ShapeSearch::new(filter.relation, filter.shape.clone());
                self.tasks.push_back(Task::Shapes(filter.field.clone(), search));
            }
            Kind::VectorRange(VectorRange {
                field, radius, vector, epsilon, distance_as, ..
            }) => {
                let aliases = distance_as.iter().map(|name| (name.clone(), self.tasks.len()));
                self.distances.extend(aliases);
                let radius = radius * (1.0 + DISPLAY_ERROR.copysign(*radius));
                let goal = SearchGoal::Within { radius, epsilon: *epsilon };
                let search = VectorSearch::new(vector, goal, DocFilter::All);
                self.tasks.push_back(Task::Within(field.clone(), search));
            }
            Kind::Tag(name, values) => {
                let mut tags = Vec::new();
                let mut patterns = Vec::new();
                for value in values {
                    match value {
                        TagValue::Tag(tag) => tags.push(tag.clone()),
                        TagValue::Pattern(pattern) => patterns.push(pattern),
                    }
                }
                if tags.len() > TAG_CURSORS_MAX {
                    self.tasks.push_back(Task::TagUnion(name.clone(), tags));
                }
                for pattern in patterns {
                    let pattern = match index.columns(name) {
                        Some(Columns::Tag(field)) => {
                            pattern.map_text(|part| field.normalize(part).into())
                        }
                        _ => pattern.clone(),
                    };
                    self.tasks.push_back(Task::Tags(name.clone(), scan(&pattern, self.patterns)));
                }
            }
            Kind::Phrase(nodes) | Kind::And(nodes) | Kind::Or(nodes) => {
                nodes.iter().for_each(|node| self.add(index, node));
            }
            Kind::Not(node) | Kind::Optional(node) => self.add(index, node),
            Kind::All | Kind::Word(_) | Kind::Expanded(_) | Kind::Missing(_) => {}
        }
    }

    /// Runs until the budget is exhausted. Returns whether all tasks are complete.
    pub(crate) fn run(&mut self, index: &Index, budget: &mut u32) -> bool {
        while let Some(task) = self.tasks.front_mut() {
            if *budget == 0 {
                return false;
            }
            let Some(prepared) = task.run(index, budget) else { return false };
            if let PreparedNode::Terms(terms) = &prepared {
                self.truncated |= terms.len() == self.patterns.expansions_max;
            }
            self.results.push(prepared);
            self.tasks.pop_front();
        }
        true
    }

    /// The completed results.
    pub(crate) fn results(&self) -> &[PreparedNode] {
        &self.results
    }

    /// Index of the result that holds the distances with this alias.
    pub(crate) fn distance_index(&self, name: &[u8]) -> Option<usize> {
        let found = self.distances.iter().find(|(known, _)| **known == *name);
        found.map(|(_, index)| *index)
    }

    /// Whether a pattern reached the expansion limit.
    pub(crate) fn is_truncated(&self) -> bool {
        self.truncated
    }
}

/// Creates the scan for a pattern. Too short an affix matches nothing, since it would expand to too
/// many terms.
fn scan(pattern: &Pattern, limits: PatternLimits) -> Scan {
    let limit = match pattern {
        Pattern::Prefix(part) | Pattern::Suffix(part) | Pattern::Infix(part)
            if part.len() < limits.prefix_len_min =>
        {
            0
        }
        _ => limits.expansions_max,
    };
    Scan::new(pattern.clone(), limit)
}

impl Task {
    /// Advances the task. Returns its result once complete.
    fn run(&mut self, index: &Index, budget: &mut u32) -> Option<PreparedNode> {
        match self {
            Task::Words(scan) => {
                let (words, trigrams) = index.text.words();
                let is_done = scan.run(words, trigrams, |_| true, budget);
                is_done.then(|| PreparedNode::Terms(scan.take_matches()))
            }
            Task::Tags(name, scan) => {
                let Some(Columns::Tag(field)) = index.columns(name) else {
                    return Some(PreparedNode::Terms(Vec::new()));
                };
                let (tags, trigrams) = field.tags();
                let is_done = scan.run(tags, trigrams, |text| field.is_tag(text), budget);
                is_done.then(|| PreparedNode::Terms(scan.take_matches()))
            }
            Task::Within(name, search) => {
                let Some(Columns::Vector(field)) = index.columns(name) else {
                    return Some(PreparedNode::VectorRange(Vec::new()));
                };
                search
                    .run(field, budget)
                    .then(|| PreparedNode::VectorRange(sorted_by_doc(search, field)))
            }
            Task::Numeric(name, range) => {
                let Some(Columns::Numeric(field)) = index.columns(name) else {
                    return Some(PreparedNode::Column);
                };
                Some(materialize(field, field.count(range), || field.docs(*range), budget))
            }
            Task::Geo(name, circle) => {
                let Some(Columns::Geo(field)) = index.columns(name) else {
                    return Some(PreparedNode::Column);
                };
                let area = (*circle).into();
                let count = field.count(&area);
                Some(materialize(field.cells(), count, || field.docs_near(&area), budget))
            }
            Task::Shapes(name, search) => match index.columns(name) {
                Some(Columns::Shape(field)) => search.run(field, budget).map(PreparedNode::Docs),
                _ => Some(PreparedNode::Docs(RoaringBitmap::new())),
            },
            Task::TagUnion(name, tags) => {
                let mut docs = RoaringBitmap::new();
                if let Some(Columns::Tag(field)) = index.columns(name) {
                    tags.iter().for_each(|tag| field.docs(&field.normalize(tag)).add_to(&mut docs));
                }
                *budget = budget.saturating_sub(tags.len() as u32 * 8);
                Some(PreparedNode::Docs(docs))
            }
        }
    }
}

/// Materializes a range if it is selective enough.
fn materialize<I: Iterator<Item = u32>>(
    field: &NumericField,
    count: usize,
    docs: impl FnOnce() -> I,
    budget: &mut u32,
) -> PreparedNode {
    if count > MATERIALIZED_MAX.min((field.end() as usize / 64).max(256)) {
        return PreparedNode::Column;
    }
    *budget = budget.saturating_sub(count as u32);
    PreparedNode::Docs(docs().collect())
}

/// A vector search's results, sorted by document ID.
pub(crate) fn sorted_by_doc(search: &VectorSearch, field: &VectorField) -> Vec<(u32, f64)> {
    let mut found = search.found(field);
    found.sort_unstable_by_key(|(doc, _)| *doc);
    found.dedup_by_key(|(doc, _)| *doc);
    found
}
