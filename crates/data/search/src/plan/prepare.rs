//! Work done before iteration: expands patterns, runs vector range and shape searches, and
//! materializes ranges that are selective enough to avoid a column scan.

use std::sync::Arc;

use roaring::RoaringBitmap;

use super::build::TermSource;
use super::merged::MergedPostings;
use crate::expand::{Pattern, Scan};
use crate::fields::{Circle, NumericField, Range};
use crate::index::{Columns, Index};
use crate::query::{Kind, Node, PatternLimits, TagValue, VectorRange};
use crate::shape::ShapeSearch;
use crate::text::TermKind;
use crate::vector::{DocFilter, SearchGoal, VectorField, VectorSearch};

/// Maximum number of documents to materialize for a range. Larger ranges use a column scan.
const MATERIALIZED_MAX: usize = 50_000;

/// Maximum number of tags with their own cursors. More are merged into one bitmap first.
pub(super) const TAG_CURSORS_MAX: usize = 32;

/// Maximum number of a pattern's terms with their own cursors. The postings of more are merged first.
const PATTERN_CURSORS_MAX: usize = 512;

/// Maximum number of terms and merged postings for all patterns of a query, at about 16 bytes each.
const PATTERN_ENTRIES_MAX: usize = 1 << 24;

/// The relative error of a distance in a reply, which has 12 digits. Added to each radius, so that
/// a document is within its reported distance.
const DISPLAY_ERROR: f64 = 6e-12;

/// The precomputed result for a query node.
#[derive(Debug, Clone)]
pub(crate) enum PreparedNode {
    /// The terms or tags that match a pattern, sorted.
    Terms(Vec<Arc<[u8]>>),
    /// The documents of a pattern that matches many terms or tags.
    Merged(MergedPostings),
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
    limits: Limits,
}

/// The limits on a query's patterns.
#[derive(Debug, Clone, Default)]
struct Limits {
    patterns: PatternLimits,
    /// The terms and merged postings of the completed patterns.
    entries: usize,
    /// A limit has left out matches.
    is_exceeded: bool,
}

/// The fields that a pattern applies to.
#[derive(Debug, Clone)]
enum Fields {
    Text(u128),
    Tag(Box<[u8]>),
}

#[derive(Debug, Clone)]
enum Task {
    Expand(Fields, Scan),
    Merge(Fields, MergedPostings),
    Within(Box<[u8]>, VectorSearch),
    Numeric(Box<[u8]>, Range),
    Geo(Box<[u8]>, Circle),
    Shapes(Box<[u8]>, ShapeSearch),
    TagUnion(Box<[u8]>, Vec<Box<[u8]>>),
}

impl Preparation {
    pub(crate) fn new(index: &Index, root: &Node, patterns: PatternLimits) -> Preparation {
        let limits = Limits { patterns, ..Limits::default() };
        let mut preparation = Preparation { limits, ..Preparation::default() };
        preparation.add(index, root);
        preparation
    }

    fn add(&mut self, index: &Index, node: &Node) {
        match &node.kind {
            Kind::Pattern(pattern) => {
                let fields = Fields::Text(node.fields.unwrap_or(u128::MAX));
                self.tasks.push_back(Task::Expand(fields, self.limits.scan(pattern.clone())));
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
                    self.tasks.push_back(Task::Expand(
                        Fields::Tag(name.clone()),
                        self.limits.scan(pattern),
                    ));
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
            let Some(prepared) = task.run(index, &mut self.limits, budget) else { return false };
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

    /// Whether a limit on patterns has left out matches.
    pub(crate) fn is_truncated(&self) -> bool {
        self.limits.is_exceeded
    }
}

impl Limits {
    /// Creates the scan for a pattern. It looks for one term more than is allowed.
    fn scan(&mut self, pattern: Pattern) -> Scan {
        let is_too_short = matches!(
            &pattern,
            Pattern::Prefix(part) | Pattern::Suffix(part) | Pattern::Infix(part)
                if part.len() < self.patterns.prefix_len_min
        );
        self.is_exceeded |= is_too_short;
        let limit = if is_too_short { 0 } else { self.patterns.expansions_max.saturating_add(1) };
        Scan::new(pattern, limit)
    }

    /// The number of terms and postings that may still be kept.
    fn room(&self) -> usize {
        PATTERN_ENTRIES_MAX.saturating_sub(self.entries)
    }

    /// Counts a pattern's terms, and drops those beyond the limits.
    fn admit(&mut self, terms: &mut Vec<Arc<[u8]>>) {
        let max = self.patterns.expansions_max.min(self.room());
        if terms.len() > max {
            self.is_exceeded = true;
            terms.truncate(max);
            terms.shrink_to_fit();
        }
        self.entries += terms.len();
    }
}

impl Fields {
    /// `None` for a field that has no tags.
    fn source<'i>(&self, index: &'i Index) -> Option<TermSource<'i>> {
        match self {
            Fields::Text(mask) => Some(TermSource::Text(index, TermKind::Word, *mask)),
            Fields::Tag(name) => match index.columns(name) {
                Some(Columns::Tag(field)) => Some(TermSource::Tags(index, field)),
                _ => None,
            },
        }
    }
}

/// Advances a scan. Returns whether it is complete.
fn expand(scan: &mut Scan, source: TermSource<'_>, budget: &mut u32) -> bool {
    match source {
        TermSource::Text(index, ..) => {
            let (words, trigrams) = index.text.words();
            scan.run(words, trigrams, |_| true, budget)
        }
        TermSource::Tags(_, field) => {
            let (tags, trigrams) = field.tags();
            scan.run(tags, trigrams, |text| field.is_tag(text), budget)
        }
    }
}

impl Task {
    /// Advances the task. Returns its result once complete.
    fn run(
        &mut self,
        index: &Index,
        limits: &mut Limits,
        budget: &mut u32,
    ) -> Option<PreparedNode> {
        match self {
            Task::Expand(fields, scan) => {
                if !fields.source(index).is_none_or(|source| expand(scan, source, budget)) {
                    return None;
                }
                let mut terms = scan.take_matches();
                limits.admit(&mut terms);
                if terms.len() <= PATTERN_CURSORS_MAX {
                    return Some(PreparedNode::Terms(terms));
                }
                *self = Task::Merge(fields.clone(), MergedPostings::new(terms));
                self.run(index, limits, budget)
            }
            Task::Merge(fields, merged) => {
                if !fields.source(index).is_none_or(|source| merged.run(source, budget)) {
                    if merged.len() <= limits.room() {
                        return None;
                    }
                    limits.is_exceeded = true;
                }
                limits.entries += merged.len();
                Some(PreparedNode::Merged(std::mem::take(merged)))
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
