//! Stores the HNSW graph of a vector field. The algorithms are in `slotward_hnsw`.

use std::cmp::Reverse;

use slotward_hnsw::{self as hnsw, GraphSearch, Links, LinksMut, Neighbour, Target};
use slotward_types::{Defrag, Relocate, prefetch};

use crate::store::{IdRange, SparseRows, SparseVec};

/// The highest layer.
pub(super) const LEVEL_MAX: u32 = 15;

/// Divisor of the beam width in the upper layers. A width of one is not enough: on clustered data
/// the search ends in the wrong cluster, which layer 0 links rarely leave.
const SEARCH_BEAM_DIVISOR: usize = 3;
/// The divisor during insertion, which uses a much wider beam.
const BUILD_BEAM_DIVISOR: usize = 12;

/// Distances between rows.
pub(super) trait Space {
    fn row_distance(&self, a: u32, b: u32) -> f64;
    /// A search target for this row's vector.
    fn target_at(&self, row: u32) -> Box<dyn Target + '_>;
}

/// The adjacency lists of all layers.
#[derive(Debug, Clone)]
pub(super) struct Graph {
    links_max: usize,
    /// Layer 0 links, prefixed with their count.
    base: SparseRows<u32>,
    /// Links of the layers above, by row.
    upper: SparseVec<Box<[Vec<u32>]>>,
    upper_bytes: usize,
    entry: Option<u32>,
    seed: u64,
}

/// The neighbours found for a new row.
#[derive(Debug)]
pub(crate) struct Placement {
    pub(super) row: u32,
    /// The lowest layer first.
    layers: Vec<Neighbours>,
}

/// A new row's neighbour candidates in one layer.
#[derive(Debug)]
struct Neighbours {
    found: Vec<Neighbour>,
    /// The candidates selected for linking.
    selected: Vec<Neighbour>,
}

impl Placement {
    /// All candidates, with their distances from the new row.
    pub(super) fn candidates(&self) -> impl Iterator<Item = &Neighbour> {
        self.layers.iter().flat_map(|neighbours| &neighbours.found)
    }
}

impl Graph {
    pub(super) fn new(links_max: usize, seed: u64) -> Graph {
        let base = SparseRows::new(2 * links_max + 1);
        Graph { links_max, base, upper: SparseVec::default(), upper_bytes: 0, entry: None, seed }
    }

    /// An empty graph with the same options.
    pub(super) fn emptied(&self) -> Graph {
        Graph::new(self.links_max, self.seed)
    }

    /// A row's top layer.
    pub(super) fn level(&self, row: u32) -> usize {
        self.upper[row].len()
    }

    // --- searching

    /// Returns the approximate nearest accepted rows, up to `beam_width`. `visit_budget` bounds the
    /// work: with a selective filter the search would otherwise visit every row.
    pub(super) fn search(
        &self,
        target: &dyn Target,
        beam_width: usize,
        visit_budget: &mut usize,
        accept: impl FnMut(u32) -> bool,
    ) -> Vec<Neighbour> {
        let Some(entry) = self.entry else { return Vec::new() };
        let mut walk = GraphSearch::new(self, target, entry);
        walk.distance_budget = *visit_budget;
        for layer in (1..=self.level(entry)).rev() {
            walk.search_layer(layer, beam_width / SEARCH_BEAM_DIVISOR + 1, |_| true);
        }
        let found = walk.search_layer(0, beam_width, accept);
        *visit_budget = walk.distance_budget;
        found
    }

    // --- insertion

    /// Finds the neighbours of an unlinked row. This is the expensive part of insertion, and is
    /// read-only.
    pub(super) fn placement(
        &self,
        row: u32,
        space: &(impl Space + ?Sized),
        candidates: usize,
    ) -> Placement {
        let mut placement = Placement { row, layers: Vec::new() };
        let Some(entry) = self.entry else { return placement };
        let layers = self.shared_layers(row);
        let target = space.target_at(row);
        let mut walk = GraphSearch::new(self, &*target, entry);
        for layer in (layers..=self.level(entry)).rev() {
            walk.search_layer(layer, candidates / BUILD_BEAM_DIVISOR + 1, |_| true);
        }
        for layer in (0..layers).rev() {
            let found = walk.search_layer(layer, candidates, |_| true);
            let selected =
                hnsw::select_neighbours(&found, self.links_max, |a, b| space.row_distance(a, b));
            placement.layers.push(Neighbours { selected, found });
        }
        placement.layers.reverse();
        placement
    }

    /// Number of layers that a new row shares with existing rows.
    fn shared_layers(&self, row: u32) -> usize {
        self.entry.map_or(0, |entry| self.new_level(row).min(self.level(entry)) + 1)
    }

    /// Whether an earlier placement still covers exactly the required layers.
    pub(super) fn is_current(&self, placement: &Placement) -> bool {
        placement.layers.len() == self.shared_layers(placement.row)
    }

    /// Inserts and links a new or reused row. The placement must be current, and its rows must be
    /// in the graph.
    pub(super) fn insert(&mut self, placement: &Placement, space: &(impl Space + ?Sized)) {
        let row = placement.row;
        self.add_node(row, self.new_level(row));
        for (layer, neighbours) in placement.layers.iter().enumerate() {
            hnsw::connect(self, row, layer, &neighbours.selected, &neighbours.found, |_, a, b| {
                space.row_distance(a, b)
            });
        }
        self.raise_entry_point(row);
    }

    /// Adds a row without links.
    pub(super) fn add_node(&mut self, row: u32, level: usize) {
        let lists: Box<[Vec<u32>]> = vec![Vec::new(); level].into();
        self.upper_bytes += size_of_val(&*lists);
        self.base.insert(row, &vec![0; 2 * self.links_max + 1]);
        self.upper[row] = lists;
    }

    /// Makes a row the entry point if it is the highest.
    pub(super) fn raise_entry_point(&mut self, row: u32) {
        if self.entry.is_none_or(|entry| self.level(row) > self.level(entry)) {
            self.entry = Some(row);
        }
    }

    /// Links a row of this layer to another row of the graph, unless that would break an invariant.
    pub(super) fn try_link(&mut self, row: u32, other: u32, layer: usize) {
        let has_room = |row| self.links(row, layer).len() < self.capacity(layer);
        let is_in_layer = layer == 0 || layer <= self.level(other);
        let is_new = row != other && !self.links(row, layer).contains(&other);
        if is_in_layer && is_new && has_room(row) && has_room(other) {
            self.add_one_way(row, other, layer);
            self.add_one_way(other, row, layer);
        }
    }

    /// A row's top layer, derived from its number for reproducibility. With 16 links, each layer
    /// has 1/16 of the rows of the one below.
    fn new_level(&self, row: u32) -> usize {
        let mixed = (u64::from(row) ^ self.seed).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let mixed = (mixed ^ mixed >> 32).wrapping_mul(0xd6e8_feb8_6659_fd93);
        ((mixed ^ mixed >> 32).trailing_zeros() / self.links_max.max(4).ilog2()).min(LEVEL_MAX)
            as usize
    }

    // --- removal

    /// Removes a row and reconnects its neighbours.
    pub(super) fn remove(&mut self, row: u32, space: &(impl Space + ?Sized)) {
        for layer in 0..=self.level(row) {
            hnsw::disconnect(self, row, layer, |_, a, b| space.row_distance(a, b));
        }
        let lists = self.upper.take(row);
        self.base.remove(row);
        let links: usize = lists.iter().map(Vec::capacity).sum();
        self.upper_bytes -= size_of_val(&*lists) + links * size_of::<u32>();
        if self.entry == Some(row) {
            self.entry = None;
        }
    }

    /// Whether the graph lacks an entry point.
    pub(super) fn has_no_entry(&self) -> bool {
        self.entry.is_none()
    }

    /// Sets the entry point to the highest-level row. `rows` must be all linked rows.
    pub(super) fn reset_entry_point(&mut self, rows: impl Iterator<Item = u32>) {
        self.entry = rows.max_by_key(|row| (self.level(*row), Reverse(*row)));
    }

    /// Heap usage in bytes.
    pub(super) fn heap_bytes(&self) -> usize {
        self.base.heap_bytes() + self.upper.heap_bytes() + self.upper_bytes
    }

    /// Defragments the data of these IDs. Returns whether there are higher IDs.
    pub(crate) fn defragment(&mut self, ids: &IdRange, defrag: &mut Defrag) -> bool {
        self.base.defragment(ids, defrag);
        self.upper.defragment(ids, defrag, |lists, defrag| {
            lists.relocate(defrag);
            lists.iter_mut().for_each(|links| links.relocate(defrag));
        })
    }
}

impl Links for Graph {
    fn node_count(&self) -> usize {
        self.upper.end() as usize
    }

    #[inline]
    fn links(&self, row: u32, layer: usize) -> &[u32] {
        match layer.checked_sub(1) {
            None => {
                let links = self.base.row(row);
                &links[1..=links[0] as usize]
            }
            Some(above) => &self.upper[row][above],
        }
    }

    #[inline]
    fn prefetch_links(&self, row: u32, layer: usize) {
        if layer > 0 {
            return prefetch((&raw const self.upper[row]).cast());
        }
        let links = self.base.row(row);
        for at in [0, self.links_max, 2 * self.links_max] {
            prefetch(links.as_ptr().wrapping_add(at).cast());
        }
    }
}

impl LinksMut for Graph {
    fn capacity(&self, layer: usize) -> usize {
        if layer == 0 { 2 * self.links_max } else { self.links_max }
    }

    fn add_one_way(&mut self, from: u32, to: u32, layer: usize) {
        match layer.checked_sub(1) {
            None => {
                let links = self.base.row_mut(from);
                links[0] += 1;
                links[links[0] as usize] = to;
            }
            Some(above) => {
                let links = &mut self.upper[from][above];
                let before = links.capacity();
                links.push(to);
                self.upper_bytes += (links.capacity() - before) * size_of::<u32>();
            }
        }
    }

    fn remove_one_way(&mut self, from: u32, to: u32, layer: usize) {
        let at = self.links(from, layer).iter().position(|link| *link == to);
        let at = at.expect("links are bidirectional");
        match layer.checked_sub(1) {
            None => {
                let links = self.base.row_mut(from);
                let last = links[0] as usize;
                links.copy_within(at + 2..=last, at + 1);
                links[0] -= 1;
            }
            Some(above) => drop(self.upper[from][above].remove(at)),
        }
    }
}
