//! KNN and range search, executed in time slices.

use std::collections::BinaryHeap;

use roaring::RoaringBitmap;
use slotward_hnsw::{Neighbour, Target};

use super::{NO_DOC, VectorField};

/// Maximum number of rows that a graph search visits before falling back to a time-sliced
/// brute-force scan.
const GRAPH_VISITS_MAX: usize = 50_000;

/// This many equal distances in the beam give a graph search no direction, as with
/// sparse vectors. A range query then scans.
const TIES_MAX: usize = 16;

/// The type of vector search.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum SearchGoal {
    /// The `count` nearest neighbours.
    Nearest {
        count: usize,
        /// The query's `EF_RUNTIME`, if given.
        ef_runtime: Option<usize>,
    },
    /// All vectors within a radius.
    Within { radius: f64, epsilon: Option<f64> },
}

/// The pre-filter of a vector search.
#[derive(Debug, Clone)]
pub(crate) enum DocFilter {
    All,
    Only(RoaringBitmap),
}

impl DocFilter {
    fn contains(&self, doc: u32) -> bool {
        doc != NO_DOC
            && match self {
                DocFilter::All => true,
                DocFilter::Only(docs) => docs.contains(doc),
            }
    }
}

/// A resumable vector search.
#[derive(Debug, Clone)]
pub(crate) struct VectorSearch {
    vector: Box<[u8]>,
    goal: SearchGoal,
    filter: DocFilter,
    found: BinaryHeap<VectorHit>,
    /// Multi-vector documents already visited, so that each is returned once.
    seen: RoaringBitmap,
    next: ResumeAt,
}

/// A result row. Ties prefer the oldest row, as in Redis.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct VectorHit(Neighbour);

impl Ord for VectorHit {
    fn cmp(&self, VectorHit(other): &VectorHit) -> std::cmp::Ordering {
        self.0.distance.total_cmp(&other.distance).then(self.0.node.cmp(&other.node))
    }
}

impl PartialOrd for VectorHit {
    fn partial_cmp(&self, other: &VectorHit) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

#[derive(Debug, Clone, Copy)]
enum ResumeAt {
    Begin,
    /// The next unlinked row to scan. The graph is searched afterwards.
    Unlinked(u32),
    /// The next row of a brute-force scan.
    Row(u32),
    /// The next document of the pre-filter to scan.
    Doc(u32),
}

impl VectorSearch {
    /// `vector` must have the field's dimensions.
    pub(crate) fn new(vector: &[u8], goal: SearchGoal, filter: DocFilter) -> VectorSearch {
        let vector = vector.into();
        let found = BinaryHeap::new();
        let seen = RoaringBitmap::new();
        VectorSearch { vector, goal, filter, found, seen, next: ResumeAt::Begin }
    }

    /// Visits about `budget` vectors. Returns whether the search is complete.
    pub(crate) fn run(&mut self, field: &VectorField, budget: &mut u32) -> bool {
        let target = field.vectors.target(&self.vector);
        let target = &*target;
        if let ResumeAt::Begin = self.next {
            self.next = self.first_step(field);
        }
        // Scan unlinked rows first, so that a row linked in the meantime is still found in the
        // graph.
        if let ResumeAt::Unlinked(first) = self.next {
            let rows = field.unlinked.range(first..).copied();
            if let Some(row) = self.scan_rows(field, target, rows, budget) {
                self.next = ResumeAt::Unlinked(row);
                return false;
            }
            if let Some(found) = self.search_graph(field, target) {
                let mut known: Vec<u32> =
                    self.found.iter().map(|VectorHit(hit)| hit.node).collect();
                known.sort_unstable();
                let new = found.into_iter().filter(|hit| known.binary_search(&hit.node).is_err());
                new.for_each(|hit| self.offer(field, target, hit));
                return true;
            }
            self.found.clear();
            self.seen.clear();
            self.next = ResumeAt::Row(0);
        }
        let rest = match (self.next, &self.filter) {
            (ResumeAt::Doc(first), DocFilter::Only(docs)) => {
                let docs: Vec<u32> =
                    docs.range(first..).take((*budget as usize).saturating_add(1)).collect();
                let (batch, remaining) = docs.split_at(docs.len().min(*budget as usize));
                *budget -= batch.len() as u32;
                let rows = batch.iter().filter_map(|doc| field.row(field.newest_id(*doc)));
                rows.for_each(|row| self.visit(field, target, row));
                remaining.first().copied().map(ResumeAt::Doc)
            }
            (ResumeAt::Row(first), _) => {
                self.scan_rows(field, target, first..field.docs.end(), budget).map(ResumeAt::Row)
            }
            _ => None,
        };
        self.next = rest.unwrap_or(self.next);
        rest.is_none()
    }

    /// Scans rows until the budget runs out. Returns the first unvisited row.
    fn scan_rows(
        &mut self,
        field: &VectorField,
        target: &dyn Target,
        rows: impl Iterator<Item = u32>,
        budget: &mut u32,
    ) -> Option<u32> {
        let has_groups = matches!(self.next, ResumeAt::Unlinked(_)) && field.has_groups();
        for row in rows {
            if *budget == 0 {
                return Some(row);
            }
            *budget -= 1;
            if has_groups {
                let hit = Neighbour { distance: target.distance(row), node: row };
                self.with_duplicates(field, target, vec![hit])
                    .into_iter()
                    .for_each(|hit| self.offer(field, target, hit));
            } else {
                self.visit(field, target, row);
            }
        }
        None
    }

    /// The results and their distances, nearest first. May include documents updated during the
    /// search.
    pub(crate) fn found(&self, field: &VectorField) -> Vec<(u32, f64)> {
        let found = self.found.clone().into_sorted_vec();
        // A range lists all IDs of a document. The query sees only one of them.
        let ids_max = if matches!(self.goal, SearchGoal::Within { .. }) { usize::MAX } else { 1 };
        let ids = |VectorHit(hit)| {
            let accepted = field.ids(hit.node).filter(|doc| self.filter.contains(*doc));
            accepted.take(ids_max).map(move |doc| (doc, field.reported(hit.distance)))
        };
        found.into_iter().flat_map(ids).collect()
    }

    /// Uses brute force for a selective filter, where a graph search would mostly visit rejected
    /// rows.
    fn first_step(&self, field: &VectorField) -> ResumeAt {
        let DocFilter::Only(docs) = &self.filter else {
            return if field.hnsw().is_some() { ResumeAt::Unlinked(0) } else { ResumeAt::Row(0) };
        };
        let len = docs.len() as usize;
        let Some((hnsw, _)) = field.hnsw() else { return ResumeAt::Doc(0) };
        let graph_visits = match self.goal {
            SearchGoal::Nearest { count, ef_runtime } => {
                let beam_width = ef_runtime.unwrap_or(hnsw.ef_runtime).max(count);
                beam_width * hnsw.links * (field.len() / len.max(1) + 1)
            }
            SearchGoal::Within { .. } => GRAPH_VISITS_MAX,
        };
        if len <= graph_visits { ResumeAt::Doc(0) } else { ResumeAt::Unlinked(0) }
    }

    /// Searches the graph. Returns `None` if the visit budget runs out, or it reaches too few rows.
    fn search_graph(&self, field: &VectorField, target: &dyn Target) -> Option<Vec<Neighbour>> {
        let (hnsw, graph) = field.hnsw()?;
        let mut visit_budget = GRAPH_VISITS_MAX;
        // Each row of the graph has a document.
        let is_unfiltered = matches!(self.filter, DocFilter::All);
        let accept = |row: u32| {
            is_unfiltered
                || self.accepts(field, row)
                || field.has_groups()
                    && field
                        .near_duplicates
                        .group(row)
                        .any(|row| self.accepted_in_group(field, row).next().is_some())
        };
        match self.goal {
            SearchGoal::Nearest { count, ef_runtime } => {
                let mut beam_width = ef_runtime.unwrap_or(hnsw.ef_runtime).max(count);
                loop {
                    let mut found = graph.search(target, beam_width, &mut visit_budget, accept);
                    let is_exhausted = found.len() < beam_width;
                    found = self.with_duplicates(field, target, found);
                    if !field.extra_rows.is_empty() {
                        let mut docs = RoaringBitmap::new();
                        found.retain(|hit| docs.insert(field.doc(hit.node)));
                    }
                    if visit_budget == 0 || is_exhausted || found.len() >= count {
                        found.truncate(count);
                        return (visit_budget > 0 && found.len() == count).then_some(found);
                    }
                    beam_width *= 4;
                }
            }
            SearchGoal::Within { radius, epsilon } => {
                let outer_radius = radius + radius.abs() * epsilon.unwrap_or(hnsw.epsilon);
                let mut beam_width = hnsw.ef_runtime.max(64);
                loop {
                    let found = graph.search(target, beam_width, &mut visit_budget, accept);
                    let is_tied = found
                        .windows(TIES_MAX)
                        .any(|hits| hits[0].distance == hits[TIES_MAX - 1].distance);
                    if visit_budget == 0 || is_tied || found.len() < beam_width {
                        return None;
                    }
                    if found.last().is_some_and(|last| last.distance > outer_radius) {
                        return Some(self.with_duplicates(field, target, found));
                    }
                    beam_width *= 4;
                }
            }
        }
    }

    #[inline]
    fn accepts(&self, field: &VectorField, row: u32) -> bool {
        field.ids(row).any(|doc| self.filter.contains(doc))
    }

    fn accepted_in_group(&self, field: &VectorField, row: u32) -> impl Iterator<Item = u32> {
        field.duplicates.group(row).filter(|row| self.accepts(field, *row))
    }

    /// Replaces each representative with as many accepted rows of its group as can be in the result.
    fn with_duplicates(
        &self,
        field: &VectorField,
        target: &dyn Target,
        hits: Vec<Neighbour>,
    ) -> Vec<Neighbour> {
        if !field.has_groups() {
            return hits;
        }
        let limit = match self.goal {
            SearchGoal::Nearest { count, .. } if field.extra_rows.is_empty() => count,
            _ => usize::MAX,
        };
        let rows = hits.iter().flat_map(|hit| field.near_duplicates.group(hit.node));
        let mut hits =
            Vec::from_iter(rows.map(|node| Neighbour { distance: target.distance(node), node }));
        hits.sort_unstable_by_key(|hit| VectorHit(*hit));
        let expand = |hit: Neighbour| {
            self.accepted_in_group(field, hit.node).map(move |node| Neighbour { node, ..hit })
        };
        hits.into_iter().flat_map(expand).take(limit).collect()
    }

    /// Whether the search has a pre-filter.
    pub(crate) fn is_filtered(&self) -> bool {
        matches!(self.filter, DocFilter::Only(_))
    }

    fn visit(&mut self, field: &VectorField, target: &dyn Target, row: u32) {
        if self.accepts(field, row) {
            self.offer(field, target, Neighbour { distance: target.distance(row), node: row });
        }
    }

    /// Offers a row as a result, or the nearest row of a multi-vector document.
    #[inline]
    fn offer(&mut self, field: &VectorField, target: &dyn Target, hit: Neighbour) {
        let doc = field.doc(hit.node);
        if !field.extra_rows.contains_key(&doc) {
            self.keep(field, hit);
        } else if self.seen.insert(doc) {
            let all = field
                .rows_of(doc)
                .map(|row| Neighbour { distance: target.distance(row), node: row });
            self.keep(field, all.fold(hit, Neighbour::min));
        }
    }

    fn keep(&mut self, field: &VectorField, hit: Neighbour) {
        let hit = VectorHit(hit);
        match self.goal {
            SearchGoal::Nearest { count, .. } => {
                let is_full = self.found.len() >= count;
                if !is_full || self.found.peek().is_some_and(|worst| hit < *worst) {
                    self.found.push(hit);
                    if is_full {
                        self.found.pop();
                    }
                }
            }
            SearchGoal::Within { radius, .. } if field.reported(hit.0.distance) <= radius => {
                self.found.push(hit)
            }
            SearchGoal::Within { .. } => {}
        }
    }
}
