//! Stores the HNSW graph of a vector set. The algorithms are in `slotward_hnsw`.

use std::collections::BinaryHeap;

use slotward_hnsw::{self as hnsw, GraphSearch, Links, LinksMut, Neighbour, Target};
use slotward_types::prefetch;

use super::VectorSet;
use super::quantization::RowRef;

/// Divisor for the beam width in the upper layers. A greedy descent is not enough: on clustered
/// data it can end in the wrong cluster, which layer 0 links rarely leave.
const UPPER_LAYER_EF_DIVISOR: usize = 12;

impl VectorSet {
    /// Number of layers whose links are stored in rows instead of lists: 1 (layer 0) or 0.
    pub(super) fn row_layers(&self) -> usize {
        usize::from(self.base_links.is_some())
    }

    /// A node's neighbours in `layer`, which must contain the node.
    #[inline]
    pub(super) fn links_at(&self, node: u32, layer: usize) -> &[u32] {
        match &self.base_links {
            Some(base) if layer == 0 => {
                let row = base.row(node as usize);
                &row[1..=row[0] as usize]
            }
            _ => &self.node(node).lists[layer - self.row_layers()],
        }
    }

    pub(super) fn links_mut(&mut self, node: u32, layer: usize) -> &mut [u32] {
        let lists_from = self.row_layers();
        match &mut self.base_links {
            Some(base) if layer == 0 => {
                let row = base.row_mut(node as usize);
                let count = row[0] as usize;
                &mut row[1..=count]
            }
            _ => &mut self.nodes.row_mut(node as usize)[0].lists[layer - lists_from],
        }
    }

    /// Truncates a node's links to `count`.
    fn truncate(&mut self, node: u32, layer: usize, count: usize) {
        let lists_from = self.row_layers();
        match &mut self.base_links {
            Some(base) if layer == 0 => base.row_mut(node as usize)[0] = count as u32,
            _ => {
                let list = &mut self.nodes.row_mut(node as usize)[0].lists[layer - lists_from];
                self.node_bytes -= (list.len() - count) * size_of::<u32>();
                list.truncate(count);
            }
        }
    }

    /// Distance between two nodes.
    pub(super) fn node_distance(&self, a: u32, b: u32) -> f32 {
        self.vectors.row(a).distance(self.vectors.row(b), self.shape.dim)
    }

    fn neighbour(&self, query: RowRef<'_>, node: u32) -> Neighbour {
        Neighbour { distance: query.distance(self.vectors.row(node), self.shape.dim).into(), node }
    }

    // --- searching

    /// Greedily descends through the layers above `layer` and returns the nearest node found. Used
    /// for inserts, which replicas replay, so it must give the same graph in every version.
    fn descend(&self, query: RowRef<'_>, entry: u32, layer: usize) -> Neighbour {
        let mut best = self.neighbour(query, entry);
        for layer in (layer + 1..=self.level_at(entry)).rev() {
            loop {
                let links = self.links_at(best.node, layer).iter();
                let nearest = links.map(|node| self.neighbour(query, *node)).min();
                match nearest {
                    Some(nearest) if nearest.distance < best.distance => best = nearest,
                    _ => break,
                }
            }
        }
        best
    }

    /// Approximate search for the `k` nearest accepted nodes, examining at most `candidates`
    /// candidates.
    pub(super) fn search_graph(
        &self,
        query: RowRef<'_>,
        k: usize,
        candidates: usize,
        accept: impl FnMut(u32) -> bool,
    ) -> Vec<Neighbour> {
        let Some(entry) = self.entry_point else { return Vec::new() };
        let mut starts = vec![self.neighbour(query, entry)];
        let query = Query { set: self, row: query };
        let mut walk = GraphSearch::new(self, &query, entry);
        for layer in (1..=self.level_at(entry)).rev() {
            walk.restart(&starts);
            starts = walk.search_layer(layer, k / UPPER_LAYER_EF_DIVISOR + 1, |_| true);
        }
        // All start nodes but the first count against the candidate budget.
        starts.truncate(candidates.saturating_add(1));
        walk.restart(&starts);
        walk.candidate_budget = candidates - (starts.len() - 1);
        walk.search_layer(0, k, accept)
    }

    /// Exact brute-force search for the `k` nearest accepted nodes.
    pub(super) fn search_exact(
        &self,
        query: RowRef<'_>,
        k: usize,
        mut accept: impl FnMut(u32) -> bool,
    ) -> Vec<Neighbour> {
        let mut best: BinaryHeap<Neighbour> = BinaryHeap::new();
        for node in 0..self.len() as u32 {
            let neighbour = self.neighbour(query, node);
            let is_better = best.len() < k || best.peek().is_some_and(|worst| neighbour < *worst);
            if is_better && accept(node) {
                best.push(neighbour);
                if best.len() > k {
                    best.pop();
                }
            }
        }
        best.into_sorted_vec()
    }

    // --- insertion

    /// Links a new node, which has its vector and its rows but no links, in all its layers.
    pub(super) fn connect(&mut self, node: u32, ef: usize) {
        let level = self.level_at(node);
        let Some(entry) = self.entry_point else {
            self.entry_point = Some(node);
            return;
        };
        let top = level.min(self.level_at(entry));
        let query = Query { set: self, row: self.vectors.row(node) };
        let mut walk = GraphSearch::new(self, &query, self.descend(query.row, entry, top).node);
        let mut layers = Vec::with_capacity(top + 1);
        for layer in (0..=top).rev() {
            let found = walk.search_layer(layer, ef, |_| true);
            if layer > 0 {
                walk.restart(&found);
            }
            layers.push((layer, found));
        }
        for (layer, found) in layers {
            let selected =
                hnsw::select_neighbours(&found, self.shape.links_max, |a, b| distance(self, a, b));
            hnsw::connect(self, node, layer, &selected, &found, distance);
        }
        if level > self.level_at(entry) {
            self.entry_point = Some(node);
        }
    }

    // --- removal

    /// Takes a node out of all its layers and links its neighbours with each other.
    pub(super) fn disconnect(&mut self, node: u32) {
        for layer in 0..=self.level_at(node) {
            hnsw::disconnect(self, node, layer, distance);
        }
        if self.entry_point == Some(node) {
            self.entry_point = self.entry_point_excluding(node);
        }
    }

    /// Updates the neighbours' links after a node's index has changed. Its rows have already moved.
    pub(super) fn renumber(&mut self, old_index: u32, new_index: u32) {
        for layer in 0..=self.level_at(new_index) {
            for index in 0..self.links_at(new_index, layer).len() {
                let other = self.links_at(new_index, layer)[index];
                let link = self.links_mut(other, layer).iter_mut().find(|link| **link == old_index);
                *link.expect("links are bidirectional") = new_index;
            }
        }
    }
}

impl Links for VectorSet {
    fn node_count(&self) -> usize {
        self.len()
    }

    #[inline]
    fn links(&self, node: u32, layer: usize) -> &[u32] {
        self.links_at(node, layer)
    }
}

impl LinksMut for VectorSet {
    fn capacity(&self, layer: usize) -> usize {
        if layer == 0 { 2 * self.shape.links_max } else { self.shape.links_max }
    }

    fn add_one_way(&mut self, from: u32, to: u32, layer: usize) {
        let lists_from = self.row_layers();
        match &mut self.base_links {
            Some(base) if layer == 0 => {
                let row = base.row_mut(from as usize);
                row[0] += 1;
                row[row[0] as usize] = to;
            }
            _ => {
                self.nodes.row_mut(from as usize)[0].lists[layer - lists_from].push(to);
                self.node_bytes += size_of::<u32>();
            }
        }
    }

    fn remove_one_way(&mut self, from: u32, to: u32, layer: usize) {
        let links = self.links_mut(from, layer);
        let at = links.iter().position(|node| *node == to).expect("links are bidirectional");
        // Preserve link order: replicas must reproduce it.
        links.copy_within(at + 1.., at);
        let count = links.len() - 1;
        self.truncate(from, layer, count);
    }
}

fn distance(set: &VectorSet, a: u32, b: u32) -> f64 {
    set.node_distance(a, b).into()
}

struct Query<'q> {
    set: &'q VectorSet,
    row: RowRef<'q>,
}

impl Target for Query<'_> {
    fn distance(&self, node: u32) -> f64 {
        self.set.neighbour(self.row, node).distance
    }

    fn distances(&self, nodes: &[u32], out: &mut Vec<Neighbour>) {
        nodes.iter().for_each(|node| prefetch(self.set.vectors.address(*node)));
        out.clear();
        out.extend(nodes.iter().map(|node| self.set.neighbour(self.row, *node)));
    }
}
