//! `VECTOR` fields.
//!
//! A new vector is only noted. Whoever has time links it into the graph with [`VectorField::link`]; until
//! then a search looks at it one by one. So writers do not wait, and nothing is missing. Many are linked side by
//! side: [`VectorField::place`] only reads, and [`VectorField::link_at`] is short.
//!
//! A JSON document can have several vectors. It is as far away as the nearest of them.

mod graph;
mod number;
mod search;
mod space;
mod sums;

use std::collections::{BTreeMap, BTreeSet};

use slotward_hnsw::Neighbour;

pub(crate) use search::{Accepted, VectorSearch, Wanted};

use crate::definition::{HnswOptions, VectorAlgorithm, VectorOptions};
use crate::store::vec_bytes;
use graph::{Graph, Place};
use space::Vectors;

/// In place of a document, for a row without one.
const NONE: u32 = u32::MAX;

/// The vectors of documents, and what finds near ones.
#[derive(Debug)]
pub(crate) struct VectorField {
    options: VectorOptions,
    vectors: Box<dyn Vectors>,
    /// By row.
    docs: Vec<u32>,
    /// By document: one more than its first row, 0 for none.
    rows: Vec<u32>,
    /// The other rows of documents that have several.
    more: BTreeMap<u32, Box<[u32]>>,
    free: Vec<u32>,
    graph: Option<Graph>,
    /// Rows that are not in the graph yet.
    unlinked: BTreeSet<u32>,
    /// How many rows were ever removed.
    removals: u64,
}

/// Where a new vector belongs in the graph, as that was at some time.
#[derive(Debug)]
pub(crate) struct Placed {
    place: Place,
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
            docs: Vec::new(),
            rows: Vec::new(),
            more: BTreeMap::new(),
            free: Vec::new(),
            graph,
            unlinked: BTreeSet::new(),
            removals: 0,
        }
    }

    /// How many vectors there are.
    pub(crate) fn len(&self) -> usize {
        self.docs.len() - self.free.len()
    }

    /// These numbers as a vector.
    pub(crate) fn encode(&self, numbers: &[f64]) -> Vec<u8> {
        self.vectors.encode(numbers)
    }

    fn row(&self, doc: u32) -> Option<u32> {
        self.rows.get(doc as usize)?.checked_sub(1)
    }

    /// All rows of a document.
    fn rows_of(&self, doc: u32) -> impl Iterator<Item = u32> {
        self.row(doc).into_iter().chain(self.more.get(&doc).into_iter().flatten().copied())
    }

    /// Gives a document these vectors, one after the other, instead of what it had.
    pub(crate) fn set(&mut self, doc: u32, vectors: Option<&[u8]>) {
        let vectors = vectors.unwrap_or_default().chunks(self.options.bytes());
        let is_kept = |(row, vector)| self.vectors.is_at(row, vector);
        if self.rows_of(doc).count() == vectors.len()
            && self.rows_of(doc).zip(vectors.clone()).all(is_kept)
        {
            return;
        }
        self.take_rows(doc).into_iter().for_each(|row| self.remove(row));
        let rows: Vec<u32> = vectors.map(|vector| self.add(vector)).collect();
        self.give_rows(doc, &rows);
    }

    /// A document has another number now. Its vectors stay where they are in the graph.
    pub(crate) fn renumber(&mut self, was: u32, is: u32) {
        let rows = self.take_rows(was);
        self.give_rows(is, &rows);
    }

    fn take_rows(&mut self, doc: u32) -> Vec<u32> {
        let rows: Vec<u32> = self.rows_of(doc).collect();
        if !rows.is_empty() {
            self.rows[doc as usize] = 0;
            self.more.remove(&doc);
        }
        rows
    }

    fn give_rows(&mut self, doc: u32, rows: &[u32]) {
        let Some((first, others)) = rows.split_first() else { return };
        self.rows.resize(self.rows.len().max(doc as usize + 1), 0);
        self.rows[doc as usize] = first + 1;
        if !others.is_empty() {
            self.more.insert(doc, others.into());
        }
        rows.iter().for_each(|row| self.docs[*row as usize] = doc);
    }

    fn add(&mut self, vector: &[u8]) -> u32 {
        let row = self.free.pop().unwrap_or_else(|| {
            self.docs.push(NONE);
            self.docs.len() as u32 - 1
        });
        self.vectors.set(row, vector);
        if self.graph.is_some() {
            self.unlinked.insert(row);
        }
        row
    }

    fn remove(&mut self, row: u32) {
        self.docs[row as usize] = NONE;
        self.free.push(row);
        self.removals += 1;
        let Some(graph) = &mut self.graph else { return };
        if self.unlinked.remove(&row) {
            return;
        }
        graph.remove(row, &*self.vectors);
        if graph.has_no_entry() {
            let (docs, unlinked) = (&self.docs, &self.unlinked);
            let rows = (0..docs.len() as u32).filter(|row| docs[*row as usize] != NONE);
            graph.enter(rows.filter(|row| !unlinked.contains(row)));
        }
    }

    /// How many vectors wait for [`link`](VectorField::link).
    pub(crate) fn unlinked(&self) -> usize {
        self.unlinked.len()
    }

    /// Their rows.
    pub(crate) fn unlinked_rows(&self) -> impl Iterator<Item = u32> {
        self.unlinked.iter().copied()
    }

    /// Takes one new vector into the graph. Says whether there was one.
    pub(crate) fn link(&mut self) -> bool {
        let placed = self.unlinked.first().and_then(|row| self.place(*row));
        placed.is_some_and(|placed| self.link_at(&placed))
    }

    /// Finds where the vector of a row belongs, if it waits to be linked.
    pub(crate) fn place(&self, row: u32) -> Option<Placed> {
        let (hnsw, graph) = self.hnsw().filter(|_| self.unlinked.contains(&row))?;
        let place = graph.place(row, &*self.vectors, hnsw.build_candidates.max(hnsw.links));
        Some(Placed { place, removals: self.removals })
    }

    /// Takes a vector into the graph, unless too much has changed since its place was found. Says whether it did.
    pub(crate) fn link_at(&mut self, Placed { place, removals }: &Placed) -> bool {
        let is_as_found = |near: &Neighbour| {
            self.docs[near.node as usize] != NONE
                && !self.unlinked.contains(&near.node)
                && self.vectors.between(place.row, near.node) == near.distance
        };
        // A row that was removed may be gone, or have another vector.
        let holds = *removals == self.removals || place.nears().all(is_as_found);
        let Some(graph) = self.graph.as_mut().filter(|graph| holds && graph.fits(place)) else {
            return false;
        };
        let waits = self.unlinked.remove(&place.row);
        if waits {
            graph.insert(place, &*self.vectors);
        }
        waits
    }

    fn hnsw(&self) -> Option<(&HnswOptions, &Graph)> {
        let VectorAlgorithm::Hnsw(hnsw) = &self.options.algorithm else { return None };
        Some((hnsw, self.graph.as_ref()?))
    }

    /// Bytes behind it.
    pub(crate) fn heap_bytes(&self) -> usize {
        let graph = self.graph.as_ref().map_or(0, Graph::heap_bytes);
        let numbers = vec_bytes(&self.docs) + vec_bytes(&self.rows) + vec_bytes(&self.free);
        // Elements of the set take eight bytes, with the share of their node. Those of the map take about 48.
        self.vectors.heap_bytes() + numbers + graph + self.unlinked.len() * 8 + self.more.len() * 48
    }
}

#[cfg(test)]
mod tests;
