//! Vector sets: named vectors with similarity search.
//!
//! Vectors are normalized and quantized ([`Quantization`]); an HNSW graph finds neighbours without
//! a full scan. A node is identified by its row index. Removal moves the last node into the vacated
//! index.
//!
//! **Invariants:** indexes are contiguous; links are bidirectional; the same sequence of operations
//! gives the same set and graph on every machine, even across a save and reload.

mod distance;
mod extend;
mod graph;
mod load;
mod projection;
mod quantization;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use slotward_hnsw::Rows;
use slotward_types::{Defrag, Relocate};

pub use load::{InvalidVectors, StoredVector, VectorSetLoader};
pub use projection::Projection;
pub use quantization::Quantization;

use super::DefragStep;
use crate::table::mix;
use quantization::{Row, Vectors};

/// Maximum vector dimension. Keeps int8 dot products within 32 bits.
pub const DIM_MAX: usize = 1 << 16;
/// Minimum `M`, the link limit per node in the upper layers.
pub const LINKS_MIN: usize = 4;
/// Maximum `M`. Layer 0 allows twice as many links.
pub const LINKS_MAX: usize = 4096;
/// Default `M`.
pub const LINKS_DEFAULT: usize = 16;
/// Maximum `M` for which layer 0 links are preallocated in rows. With a larger `M`, a small command
/// or payload could allocate a lot of unused memory.
const ROW_LINKS_MAX: usize = 64;
/// The highest layer.
const LEVEL_MAX: usize = 15;
/// Estimated memory per element in the name index.
const NAME_BYTES: usize = 64;

/// Parameters shared by all vectors in a set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VectorShape {
    /// Dimension of the stored vectors.
    pub dim: usize,
    /// The storage format.
    pub quantization: Quantization,
    /// Maximum links per node in the upper layers (`M`).
    pub links_max: usize,
}

impl VectorShape {
    /// Whether the parameters are within their limits.
    pub fn is_valid(&self) -> bool {
        (1..=DIM_MAX).contains(&self.dim) && (LINKS_MIN..=LINKS_MAX).contains(&self.links_max)
    }
}

/// Per-element data other than its vector, level and link rows.
#[derive(Clone)]
struct Node {
    name: Arc<[u8]>,
    attributes: Option<Box<[u8]>>,
    /// Links not stored in rows: the upper layers, and layer 0 if `M` is large.
    lists: Box<[Vec<u32>]>,
    /// The original vector's L2 norm.
    norm: f32,
}

impl Node {
    fn heap_bytes(&self) -> usize {
        let attributes = self.attributes.as_ref().map_or(0, |text| text.len());
        let links: usize = self.lists.iter().map(Vec::len).sum();
        let lists = size_of_val(&*self.lists) + links * size_of::<u32>();
        NAME_BYTES + self.name.len() + attributes + lists
    }
}

/// A query vector, quantized like the set's vectors.
#[derive(Debug, Clone)]
pub struct VectorQuery(Row);

/// The search strategy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VectorSearch {
    /// Exact brute-force scan.
    Exact,
    /// Approximate HNSW search.
    Graph {
        /// Beam width. Higher values improve recall.
        ef: usize,
        /// Maximum number of candidates to examine.
        candidates: usize,
    },
}

/// A set of named vectors with an HNSW index.
#[derive(Clone)]
pub struct VectorSet {
    shape: VectorShape,
    projection: Option<Projection>,
    vectors: Vectors,
    nodes: Rows<Node>,
    levels: Rows<u8>,
    /// Layer 0 links, each row prefixed by its count. `None` if `M` exceeds `ROW_LINKS_MAX`.
    base_links: Option<Rows<u32>>,
    names: BTreeMap<Arc<[u8]>, u32>,
    /// The search entry point: the lowest-indexed node on the top level.
    entry_point: Option<u32>,
    /// Total number of inserts, including replacements.
    insert_count: u64,
    /// Number of elements with attributes.
    attributes_count: usize,
    /// Heap bytes of the nodes, excluding their rows.
    node_bytes: usize,
    /// Identifies the set within this process.
    id: u64,
}

impl VectorSet {
    /// An empty set.
    ///
    /// # Panics
    /// If the shape is invalid or does not match the projection's output dimension.
    pub fn new(shape: VectorShape, projection: Option<Projection>) -> VectorSet {
        static NEXT_ID: AtomicU64 = AtomicU64::new(0);
        assert!(shape.is_valid(), "invalid vector set shape");
        assert!(projection.as_ref().is_none_or(|projection| projection.output_dim() == shape.dim));
        VectorSet {
            shape,
            projection,
            vectors: Vectors::new(shape.dim, shape.quantization),
            nodes: Rows::new(1),
            levels: Rows::new(1),
            base_links: (shape.links_max <= ROW_LINKS_MAX)
                .then(|| Rows::new(2 * shape.links_max + 1)),
            names: BTreeMap::new(),
            entry_point: None,
            insert_count: 0,
            attributes_count: 0,
            node_bytes: 0,
            id: NEXT_ID.fetch_add(1, Ordering::Relaxed) + 1,
        }
    }

    // --- the set

    /// The set's parameters.
    pub fn shape(&self) -> VectorShape {
        self.shape
    }

    /// The projection applied to vectors before they are stored.
    pub fn projection(&self) -> Option<&Projection> {
        self.projection.as_ref()
    }

    /// Dimension of input vectors, before projection.
    pub fn input_dim(&self) -> usize {
        self.projection.as_ref().map_or(self.shape.dim, Projection::input_dim)
    }

    /// Number of elements.
    pub fn len(&self) -> usize {
        self.vectors.len()
    }

    /// Whether the set is empty.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Number of elements with attributes.
    pub fn attributes_count(&self) -> usize {
        self.attributes_count
    }

    /// Total number of inserts, including replacements.
    pub fn insert_count(&self) -> u64 {
        self.insert_count
    }

    /// Identifies the set within this process.
    pub fn id(&self) -> u64 {
        self.id
    }

    /// The highest layer that has an element.
    pub fn level_max(&self) -> usize {
        self.entry_point.map_or(0, |entry_point| self.level_at(entry_point))
    }

    /// Estimated heap usage in bytes.
    pub fn heap_bytes(&self) -> usize {
        let base_links = self.base_links.as_ref().map_or(0, Rows::heap_bytes);
        let rows = self.nodes.heap_bytes() + self.levels.heap_bytes() + base_links;
        let projection = self.projection.as_ref().map_or(0, Projection::heap_bytes);
        self.vectors.heap_bytes() + rows + projection + self.node_bytes
    }

    // --- access by element index, valid until the set is modified

    /// Returns the index of the named element.
    pub fn find(&self, name: &[u8]) -> Option<u32> {
        self.names.get(name).copied()
    }

    /// The element's name.
    pub fn name(&self, element: u32) -> &[u8] {
        &self.node(element).name
    }

    /// The element's attributes.
    pub fn attributes(&self, element: u32) -> Option<&[u8]> {
        self.node(element).attributes.as_deref()
    }

    /// The original vector's L2 norm.
    pub fn norm(&self, element: u32) -> f32 {
        self.node(element).norm
    }

    /// The quantized vector's bytes.
    pub fn code(&self, element: u32) -> Vec<u8> {
        self.vectors.row(element).to_bytes()
    }

    /// The quantization range (int8 only).
    pub fn code_range(&self, element: u32) -> Option<f32> {
        self.vectors.row(element).range()
    }

    /// The dequantized vector. Binary vectors have components of ±1.
    pub fn vector(&self, element: u32) -> Vec<f32> {
        let norm = match self.shape.quantization {
            Quantization::Binary => 1.0,
            _ => self.norm(element),
        };
        let unit = self.vectors.row(element).decode(self.shape.dim);
        unit.into_iter().map(|x| x * norm).collect()
    }

    /// The element's highest layer.
    pub fn level(&self, element: u32) -> usize {
        self.level_at(element)
    }

    /// The element's neighbours in `layer`, which must contain it.
    pub fn links(&self, element: u32, layer: usize) -> &[u32] {
        self.links_at(element, layer)
    }

    /// Cosine distance between two elements, from 0 (same direction) to 2.
    pub fn distance(&self, a: u32, b: u32) -> f32 {
        self.node_distance(a, b)
    }

    /// The element names in a range, in lexicographic order.
    pub fn range<'s>(
        &'s self,
        from: Bound<&[u8]>,
        to: Bound<&[u8]>,
    ) -> impl Iterator<Item = &'s [u8]> + use<'s> {
        let is_empty = match (from, to) {
            (Bound::Excluded(from), Bound::Excluded(to)) => from >= to,
            (
                Bound::Included(from) | Bound::Excluded(from),
                Bound::Included(to) | Bound::Excluded(to),
            ) => from > to,
            _ => false,
        };
        let range = (!is_empty).then(|| self.names.range::<[u8], _>((from, to)));
        range.into_iter().flatten().map(|(name, _)| &**name)
    }

    // --- nearest neighbour search

    /// Builds a query from a vector of either [`VectorSet::input_dim`] or the stored dimension.
    ///
    /// # Panics
    /// On a dimension mismatch.
    pub fn query(&self, vector: &[f32]) -> VectorQuery {
        let (unit, _) = if vector.len() == self.input_dim() {
            normalize(&self.project(vector))
        } else {
            assert_eq!(vector.len(), self.shape.dim, "query dimension mismatch");
            normalize(vector)
        };
        VectorQuery(Row::quantize(&unit, self.shape.quantization))
    }

    /// Builds a query from an element's vector.
    pub fn query_of(&self, element: u32) -> VectorQuery {
        let (unit, _) = normalize(&self.vectors.row(element).decode(self.shape.dim));
        VectorQuery(Row::quantize(&unit, self.shape.quantization))
    }

    /// Returns up to `count` nearest elements that pass `accept`, with their distances, nearest
    /// first.
    pub fn search(
        &self,
        query: &VectorQuery,
        count: usize,
        search: VectorSearch,
        accept: impl FnMut(u32) -> bool,
    ) -> Vec<(u32, f32)> {
        let query = query.0.as_ref();
        let mut found = match search {
            VectorSearch::Exact => self.search_exact(query, count, accept),
            VectorSearch::Graph { ef, candidates } => {
                self.search_graph(query, ef.max(count), candidates, accept)
            }
        };
        found.truncate(count);
        found.into_iter().map(|near| (near.node, near.distance as f32)).collect()
    }

    // --- mutation

    /// Inserts an element or replaces its vector, and returns `true` if it is new. `ef` is the beam
    /// width (`efConstruction`). The vector must have [`VectorSet::input_dim`] finite components.
    ///
    /// # Panics
    /// On a dimension mismatch.
    pub fn insert(&mut self, name: &[u8], vector: &[f32], ef: usize) -> bool {
        assert_eq!(vector.len(), self.input_dim(), "vector dimension mismatch");
        let (unit, norm) = normalize(&self.project(vector));
        let old = self.find(name).map(|node| self.take(node));
        let is_new = old.is_none();
        let row = Row::quantize(&unit, self.shape.quantization);
        let level = level_of(name, self.len());
        let attributes = old.and_then(|node| node.attributes);
        let node = self.push(name, attributes, norm, row, level);
        self.insert_count = self.insert_count.saturating_add(1);
        self.connect(node, ef.max(1));
        is_new
    }

    /// Removes the named element. Returns whether it existed.
    pub fn remove(&mut self, name: &[u8]) -> bool {
        let Some(node) = self.find(name) else { return false };
        self.take(node);
        true
    }

    /// Sets or clears an element's attributes.
    pub fn set_attributes(&mut self, element: u32, attributes: Option<&[u8]>) {
        let node = &mut self.nodes.row_mut(element as usize)[0];
        self.node_bytes -= node.heap_bytes();
        self.attributes_count -= usize::from(node.attributes.is_some());
        node.attributes = attributes.map(Box::from);
        self.attributes_count += usize::from(node.attributes.is_some());
        self.node_bytes += node.heap_bytes();
    }

    fn project(&self, vector: &[f32]) -> Vec<f32> {
        match &self.projection {
            Some(projection) => projection.apply(vector),
            None => vector.to_vec(),
        }
    }

    fn node(&self, node: u32) -> &Node {
        &self.nodes.row(node as usize)[0]
    }

    fn level_at(&self, node: u32) -> usize {
        usize::from(self.levels.row(node as usize)[0])
    }

    /// Adds a node without links.
    fn push(
        &mut self,
        name: &[u8],
        attributes: Option<Box<[u8]>>,
        norm: f32,
        row: Row,
        level: usize,
    ) -> u32 {
        let index = u32::try_from(self.len()).expect("a set has fewer than 2^32 elements");
        let lists = vec![Vec::new(); level + 1 - self.row_layers()].into_boxed_slice();
        let node = Node { name: name.into(), attributes, lists, norm };
        self.node_bytes += node.heap_bytes();
        self.attributes_count += usize::from(node.attributes.is_some());
        self.names.insert(Arc::clone(&node.name), index);
        self.vectors.push(row);
        self.levels.push([level as u8]);
        if let Some(base_links) = &mut self.base_links {
            base_links.push(std::iter::repeat_n(0, 2 * self.shape.links_max + 1));
        }
        self.nodes.push([node]);
        index
    }

    /// Removes a node and moves the last one to its index.
    fn take(&mut self, index: u32) -> Node {
        self.disconnect(index);
        let node = self.node(index).clone();
        self.node_bytes -= node.heap_bytes();
        self.attributes_count -= usize::from(node.attributes.is_some());
        self.names.remove(&node.name);
        self.vectors.swap_remove(index);
        self.levels.swap_remove(index as usize);
        if let Some(base_links) = &mut self.base_links {
            base_links.swap_remove(index as usize);
        }
        self.nodes.swap_remove(index as usize);
        let last = self.len() as u32;
        if index != last {
            let name = Arc::clone(&self.node(index).name);
            *self.names.get_mut(&name).expect("every node has its name in the index") = index;
            self.renumber(last, index);
            self.entry_point = self.entry_point.map(|entry_point| match entry_point {
                entry_point if entry_point == last => index,
                // The moved node may now precede the entry point, which must be first on its level.
                entry_point
                    if index < entry_point
                        && self.level_at(index) == self.level_at(entry_point) =>
                {
                    index
                }
                entry_point => entry_point,
            });
        }
        node
    }

    /// The first node on the highest level, excluding `node`.
    fn entry_point_excluding(&self, node: u32) -> Option<u32> {
        let others = (0..self.len() as u32).filter(|other| *other != node);
        others.max_by_key(|other| (self.level_at(*other), std::cmp::Reverse(*other)))
    }

    /// Defragments names, attributes and links. Vectors are stored without gaps.
    pub(crate) fn defragment(&mut self, step: DefragStep, defrag: &mut Defrag) -> Option<u128> {
        let (rows, next) = step.range(self.nodes.len(), 16);
        for row in rows {
            let node = &mut self.nodes.row_mut(row)[0];
            // A shared name cannot move.
            self.names.remove(&node.name);
            node.name.relocate(defrag);
            self.names.insert(node.name.clone(), row as u32);
            if let Some(attributes) = &mut node.attributes {
                attributes.relocate(defrag);
            }
            node.lists.relocate(defrag);
            node.lists.iter_mut().for_each(|links| links.relocate(defrag));
        }
        next
    }
}

impl std::fmt::Debug for VectorSet {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("VectorSet").field("shape", &self.shape).field("len", &self.len()).finish()
    }
}

/// Returns the unit vector and the L2 norm. A zero vector is returned unchanged, with norm 1.
fn normalize(vector: &[f32]) -> (Vec<f32>, f32) {
    let squares = vector.iter().map(|x| f64::from(*x) * f64::from(*x));
    // Round to `f32` first, so that normalizing and rescaling use the same factor.
    let norm = squares.sum::<f64>().sqrt() as f32;
    if norm == 0.0 {
        return (vector.to_vec(), 1.0);
    }
    (vector.iter().map(|x| x / norm).collect(), norm)
}

/// Picks a new element's level, so that each layer has about a quarter of the nodes below it.
/// Depends only on replicated state, so that all replicas build the same graph.
fn level_of(name: &[u8], elements: usize) -> usize {
    let mut hash = mix(elements as u64 ^ (name.len() as u64) << 32);
    for chunk in name.chunks(8) {
        let mut bytes = [0; 8];
        bytes[..chunk.len()].copy_from_slice(chunk);
        hash = mix(hash ^ u64::from_le_bytes(bytes));
    }
    (hash.trailing_zeros() as usize / 2).min(LEVEL_MAX)
}
