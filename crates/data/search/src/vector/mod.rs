//! `VECTOR` fields.
//!
//! A new vector is only stored. Background work links it into the graph with [`VectorField::link`];
//! until then, searches check it by brute force. Writers therefore do not block, and no vector is
//! missed. Linking can be parallelized: [`VectorField::place`] is read-only, and
//! [`VectorField::link_at`] is short.
//!
//! A JSON document can have several vectors. The nearest vector determines the document's distance.

mod duplicates;
mod graph;
mod number;
mod restore;
mod saved;
mod search;
mod space;
mod sums;

use std::collections::{BTreeMap, BTreeSet};

use roaring::RoaringBitmap;
use slotward_hnsw::Neighbour;
use slotward_types::Defrag;

pub(crate) use restore::Export;
pub use saved::SavedGraphs;
pub(crate) use search::{DocFilter, SearchGoal, VectorSearch};

use crate::definition::{HnswOptions, Metric, VectorAlgorithm, VectorOptions};
use crate::store::{IdPool, IdRange, SparseVec};
use duplicates::{Duplicates, NearDuplicates, Removed};
use graph::{Graph, Placement};
use restore::Restore;
use space::Vectors;

/// The document ID of an unused row.
const NO_DOC: u32 = u32::MAX;

/// A field's vectors and their nearest-neighbour index.
#[derive(Debug)]
pub(crate) struct VectorField {
    options: VectorOptions,
    vectors: Box<dyn Vectors>,
    /// Per row: its document ID plus one, or 0 if it is unused.
    docs: SparseVec<u32>,
    /// Per document: its first row plus one, or 0 for none.
    rows: SparseVec<u32>,
    /// The remaining rows of multi-vector documents.
    extra_rows: BTreeMap<u32, Box<[u32]>>,
    /// Links between the IDs of a renumbered document, while suspended queries see the older one.
    newer_ids: BTreeMap<u32, u32>,
    older_ids: BTreeMap<u32, u32>,
    row_ids: IdPool,
    graph: Option<Graph>,
    /// Empty without a graph.
    duplicates: Duplicates,
    near_duplicates: NearDuplicates,
    /// Rows in the graph.
    linked: RoaringBitmap,
    /// Rows that are not in the graph yet.
    unlinked: BTreeSet<u32>,
    /// Total number of removals, used to detect stale placements.
    removals: u64,
    /// Set from a load until its keys are indexed.
    restore: Option<Box<Restore>>,
}

/// A placement and the removal count when it was computed.
#[derive(Debug)]
pub(crate) struct PendingLink {
    placement: Placement,
    removals: u64,
}

impl VectorField {
    pub(crate) fn new(seed: u64, options: &VectorOptions) -> VectorField {
        let graph = match &options.algorithm {
            VectorAlgorithm::Flat => None,
            VectorAlgorithm::Hnsw(hnsw) => Some(Graph::new(hnsw.links, seed)),
        };
        VectorField {
            vectors: space::vectors(options),
            options: options.clone(),
            docs: SparseVec::default(),
            rows: SparseVec::default(),
            extra_rows: BTreeMap::new(),
            newer_ids: BTreeMap::new(),
            older_ids: BTreeMap::new(),
            row_ids: IdPool::default(),
            graph,
            linked: RoaringBitmap::new(),
            unlinked: BTreeSet::new(),
            duplicates: Duplicates::new(seed),
            near_duplicates: NearDuplicates::default(),
            removals: 0,
            restore: None,
        }
    }

    /// Number of vectors.
    pub(crate) fn len(&self) -> usize {
        self.row_ids.used()
    }

    /// Encodes numbers in the field's element type.
    pub(crate) fn encode(&self, id_bytes: &[f64]) -> Vec<u8> {
        self.vectors.encode(id_bytes)
    }

    fn row(&self, doc: u32) -> Option<u32> {
        self.rows[doc].checked_sub(1)
    }

    /// The row's document, or [`NO_DOC`].
    #[inline]
    fn doc(&self, row: u32) -> u32 {
        self.docs[row].wrapping_sub(1)
    }

    /// All rows of a document.
    fn rows_of(&self, doc: u32) -> impl Iterator<Item = u32> {
        self.row(doc).into_iter().chain(self.extra_rows.get(&doc).into_iter().flatten().copied())
    }

    /// Replaces a document's vectors, given concatenated. Skips those with NaN or infinite elements,
    /// which have no distance.
    pub(crate) fn set(&mut self, doc: u32, vectors: Option<&[u8]>) {
        let vectors = vectors.unwrap_or_default().chunks(self.options.bytes());
        let vectors =
            Vec::from_iter(vectors.filter(|vector| self.options.element_type.is_finite(vector)))
                .into_iter();
        let is_unchanged = |(row, vector): (u32, &[u8])| self.vectors.row_bytes(row) == vector;
        if self.rows_of(doc).count() == vectors.len()
            && self.rows_of(doc).zip(vectors.clone()).all(is_unchanged)
        {
            return;
        }
        self.take_rows(doc).into_iter().for_each(|row| self.remove(row));
        let rows: Vec<u32> = vectors.map(|vector| self.add(vector)).collect();
        self.assign_rows(doc, &rows);
    }

    /// Moves a document's vectors to a new ID without changing the graph.
    pub(crate) fn renumber(&mut self, old_doc: u32, new_doc: u32) {
        let rows = self.take_rows(old_doc);
        self.assign_rows(new_doc, &rows);
        self.newer_ids.insert(old_doc, new_doc);
        self.older_ids.insert(new_doc, old_doc);
    }

    /// Forgets a deleted document's ID before it is reused.
    pub(crate) fn forget(&mut self, doc: u32) {
        if let Some(newer) = self.newer_ids.remove(&doc) {
            self.older_ids.remove(&newer);
        }
        if let Some(older) = self.older_ids.remove(&doc) {
            self.newer_ids.remove(&older);
        }
    }

    /// The ID that has a document's vectors now.
    fn newest_id(&self, mut doc: u32) -> u32 {
        while let Some(newer) = self.newer_ids.get(&doc) {
            doc = *newer;
        }
        doc
    }

    /// The IDs of a row's document, newest first.
    #[inline]
    fn ids(&self, row: u32) -> impl Iterator<Item = u32> {
        std::iter::successors(Some(self.doc(row)), |doc| self.older_ids.get(doc).copied())
    }

    fn take_rows(&mut self, doc: u32) -> Vec<u32> {
        let rows: Vec<u32> = self.rows_of(doc).collect();
        if !rows.is_empty() {
            self.rows.take(doc);
            self.extra_rows.remove(&doc);
        }
        rows
    }

    fn assign_rows(&mut self, doc: u32, rows: &[u32]) {
        let Some((first, others)) = rows.split_first() else { return };
        self.rows[doc] = first + 1;
        if !others.is_empty() {
            self.extra_rows.insert(doc, others.into());
        }
        rows.iter().for_each(|row| self.docs[*row] = doc + 1);
    }

    fn add(&mut self, vector: &[u8]) -> u32 {
        let row = self.row_ids.allocate();
        self.vectors.insert(row, vector);
        if self.graph.is_some()
            && self.duplicates.add(row, vector, &*self.vectors)
            && !self.restore_row(row, vector)
        {
            self.unlinked.insert(row);
        }
        row
    }

    fn remove(&mut self, row: u32) {
        self.docs.take(row);
        self.removals += 1;
        self.forget_restored(row);
        if self.graph.is_some()
            && let Removed::Representative { successor } =
                self.duplicates.remove(row, &*self.vectors)
        {
            self.unlinked.remove(&row);
            self.unlinked.extend(successor.into_iter().chain(self.near_duplicates.remove(row)));
            self.unlink(row);
        }
        self.vectors.remove(row);
        self.row_ids.release(row);
    }

    /// Takes a row out of the graph, if it is there.
    fn unlink(&mut self, row: u32) {
        if let Some(graph) = &mut self.graph
            && self.linked.remove(row)
        {
            graph.remove(row, &*self.vectors);
            if graph.has_no_entry() {
                graph.reset_entry_point(self.linked.iter());
            }
        }
    }

    /// Number of vectors that are not in the graph yet.
    pub(crate) fn unlinked(&self) -> usize {
        self.unlinked.len()
    }

    /// The rows that [`link`](VectorField::link) would link now.
    pub(crate) fn unlinked_rows(&self) -> impl Iterator<Item = u32> {
        (!self.is_restoring()).then_some(&self.unlinked).into_iter().flatten().copied()
    }

    /// Links one pending vector. Returns whether there was one.
    pub(crate) fn link(&mut self) -> bool {
        let pending = self.unlinked_rows().next().and_then(|row| self.place(row));
        pending.is_some_and(|pending| self.link_at(&pending))
    }

    /// Finds a row's neighbours, if it is still unlinked.
    pub(crate) fn place(&self, row: u32) -> Option<PendingLink> {
        let (hnsw, graph) = self.hnsw().filter(|_| self.unlinked.contains(&row))?;
        let place = graph.placement(row, &*self.vectors, hnsw.ef_construction.max(hnsw.links));
        Some(PendingLink { placement: place, removals: self.removals })
    }

    /// Links a vector unless its placement is stale. Returns whether it was linked.
    pub(crate) fn link_at(
        &mut self,
        PendingLink { placement: place, removals }: &PendingLink,
    ) -> bool {
        let is_unchanged = |hit: &Neighbour| {
            self.linked.contains(hit.node)
                && self.vectors.row_distance(place.row, hit.node) == hit.distance
        };
        // After a removal, a candidate row may be unused or hold a different vector.
        let is_valid = self.unlinked.contains(&place.row)
            && (*removals == self.removals || place.candidates().all(is_unchanged));
        let Some(graph) = self.graph.as_mut().filter(|graph| is_valid && graph.is_current(place))
        else {
            return false;
        };
        self.unlinked.remove(&place.row);
        if let Some(nearest) = place.candidates().next()
            && self.vectors.are_close(place.row, nearest.node)
            && self.near_duplicates.attach(place.row, nearest.node)
        {
            return true;
        }
        self.linked.insert(place.row);
        graph.insert(place, &*self.vectors);
        true
    }

    fn has_groups(&self) -> bool {
        !self.duplicates.is_empty() || !self.near_duplicates.is_empty()
    }

    /// Removes the rounding error that keeps a vector from being at distance 0 from itself.
    fn reported(&self, distance: f64) -> f64 {
        if self.options.metric == Metric::Cosine && distance < 4.0 * f64::EPSILON {
            0.0
        } else {
            distance
        }
    }

    fn hnsw(&self) -> Option<(&HnswOptions, &Graph)> {
        let VectorAlgorithm::Hnsw(hnsw) = &self.options.algorithm else { return None };
        Some((hnsw, self.graph.as_ref()?))
    }

    /// Heap usage in bytes.
    pub(crate) fn heap_bytes(&self) -> usize {
        let graph = self.graph.as_ref().map_or(0, Graph::heap_bytes)
            + self.duplicates.heap_bytes()
            + self.near_duplicates.heap_bytes();
        let id_bytes = self.docs.heap_bytes() + self.rows.heap_bytes() + self.row_ids.heap_bytes();
        // Including node overhead, a set entry takes 8 bytes and a map entry about 48.
        self.vectors.heap_bytes()
            + id_bytes
            + graph
            + self.unlinked.len() * 8
            + self.extra_rows.len() * 48
    }

    /// Defragments the data of these IDs. Returns whether there are higher IDs.
    pub(crate) fn defragment(&mut self, ids: &IdRange, defrag: &mut Defrag) -> bool {
        self.vectors.defragment(ids, defrag);
        self.graph.as_mut().is_some_and(|graph| graph.defragment(ids, defrag))
            || ids.end < self.docs.end()
    }
}

#[cfg(test)]
mod tests;
