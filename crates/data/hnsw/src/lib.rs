//! HNSW (hierarchical navigable small world): approximate nearest-neighbour search, for vector sets
//! and for the vector fields of search indexes.
//!
//! Every node is in layer 0, with links to nearby nodes. A fraction of each layer is also in the
//! layer above, where links reach farther. A search descends from the entry point.
//!
//! This crate has the algorithms. The caller stores vectors and links, and chooses levels and the
//! entry point: a vector set keeps its nodes dense and persists them, while an index reuses node
//! numbers and rebuilds its graph in parallel.
//!
//! **Invariants:** links are bidirectional. The same operations give the same links in the same
//! order in every version, because replicas rebuild a vector set from its commands.

mod edit;
mod rows;
mod walk;

use std::cmp::Ordering;

pub use edit::{connect, disconnect, select_neighbours};
pub use rows::Rows;
pub use walk::GraphSearch;

/// Read access to the links of a graph.
pub trait Links {
    /// One more than the highest node number.
    fn node_count(&self) -> usize;
    /// The neighbours of a node in one of its layers.
    fn links(&self, node: u32, layer: usize) -> &[u32];
    /// Hints that these links will be read soon.
    fn prefetch_links(&self, _node: u32, _layer: usize) {}
}

/// A graph whose links can be changed.
pub trait LinksMut: Links {
    /// The maximum number of links of a node in this layer.
    fn capacity(&self, layer: usize) -> usize;
    /// Appends one direction of a link.
    fn add_one_way(&mut self, from: u32, to: u32, layer: usize);
    /// Removes one direction of a link, and preserves the order of the others.
    fn remove_one_way(&mut self, from: u32, to: u32, layer: usize);
}

/// A query vector.
pub trait Target {
    /// The distance of a node from the query.
    fn distance(&self, node: u32) -> f64;
    /// Replaces `out` with the distances of these nodes. A batch can prefetch its vectors.
    fn distances(&self, nodes: &[u32], out: &mut Vec<Neighbour>);
}

/// A node and its distance from a query. Ordered nearest first.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Neighbour {
    /// The distance.
    pub distance: f64,
    /// The node's number.
    pub node: u32,
}

impl Eq for Neighbour {}

impl Ord for Neighbour {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        // Ties go to the newest node, which has spare capacity. Otherwise equal vectors would fill
        // the oldest nodes, and later ones would be disconnected.
        self.distance.total_cmp(&other.distance).then(other.node.cmp(&self.node))
    }
}

impl PartialOrd for Neighbour {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}
