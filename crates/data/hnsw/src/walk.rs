//! Best-first search through the layers of a graph.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use crate::{Links, Neighbour, Target};

/// A search in progress. It computes each node's distance once for all layers.
pub struct GraphSearch<'w, G, T: ?Sized> {
    graph: &'w G,
    target: &'w T,
    visited: Visited,
    /// The nodes visited in higher layers. Each layer starts from the best of them.
    entry_points: Vec<Neighbour>,
    /// Buffers for the unvisited neighbours of one node, and their distances.
    batch: Vec<u32>,
    distances: Vec<Neighbour>,
    /// Remaining number of distance computations.
    pub distance_budget: usize,
    /// Remaining number of candidates, which bounds the calls to the filter.
    pub candidate_budget: usize,
}

impl<'w, G: Links, T: Target + ?Sized> GraphSearch<'w, G, T> {
    /// Starts at `entry`, with unlimited budgets.
    pub fn new(graph: &'w G, target: &'w T, entry: u32) -> Self {
        let mut search = GraphSearch {
            graph,
            target,
            visited: Visited(vec![0; graph.node_count().div_ceil(64)]),
            entry_points: Vec::with_capacity(256),
            batch: Vec::with_capacity(64),
            distances: Vec::with_capacity(64),
            distance_budget: usize::MAX,
            candidate_budget: usize::MAX,
        };
        search.restart(&[Neighbour { distance: target.distance(entry), node: entry }]);
        search
    }

    /// Forgets the nodes of the higher layers, so that the next layer starts from `starts` alone.
    pub fn restart(&mut self, starts: &[Neighbour]) {
        for near in self.entry_points.drain(..) {
            self.visited.0[near.node as usize / 64] = 0;
        }
        self.entry_points.extend(starts.iter().rev().filter(|near| self.visited.insert(near.node)));
    }

    /// Returns the `limit` nearest accepted nodes of a layer, nearest first. Search layers top
    /// down.
    pub fn search_layer(
        &mut self,
        layer: usize,
        limit: usize,
        mut accept: impl FnMut(u32) -> bool,
    ) -> Vec<Neighbour> {
        let mut candidates = Candidates::new(limit);
        // The most recent entry points are the nearest, so they tighten the bound soonest.
        for near in self.entry_points.iter().rev() {
            if candidates.offer(*near, &mut accept) {
                self.graph.prefetch_links(near.node, layer);
            }
        }
        'walk: while let Some(from) = candidates.next().filter(|_| self.distance_budget > 0) {
            self.visited.add_new(self.graph.links(from, layer), &mut self.batch);
            self.distance_budget = self.distance_budget.saturating_sub(self.batch.len());
            self.target.distances(&self.batch, &mut self.distances);
            if layer > 0 {
                self.entry_points.extend_from_slice(&self.distances);
            }
            for near in &self.distances {
                if self.candidate_budget == 0 {
                    break 'walk;
                }
                if candidates.offer(*near, &mut accept) {
                    self.candidate_budget -= 1;
                    self.graph.prefetch_links(near.node, layer);
                }
            }
        }
        candidates.into_nearest()
    }
}

/// The best results so far, and the frontier of nodes to expand.
struct Candidates {
    limit: usize,
    best: BinaryHeap<Rank>,
    frontier: BinaryHeap<Reverse<Rank>>,
    /// Candidates beyond this bound are pruned.
    bound: Rank,
}

impl Candidates {
    fn new(limit: usize) -> Candidates {
        let capacity = limit.min(1024);
        let best = BinaryHeap::with_capacity(capacity);
        let frontier = BinaryHeap::with_capacity(4 * capacity);
        Candidates { limit: limit.max(1), best, frontier, bound: Rank(u128::MAX) }
    }

    /// Returns whether the node was added to the frontier. A rejected node may still lead to
    /// accepted ones.
    #[inline(always)]
    fn offer(&mut self, near: Neighbour, accept: &mut impl FnMut(u32) -> bool) -> bool {
        let rank = Rank::from(near);
        if rank > self.bound {
            return false;
        }
        self.frontier.push(Reverse(rank));
        if !accept(near.node) {
            return true;
        }
        if self.best.len() < self.limit {
            self.best.push(rank);
        } else {
            *self.best.peek_mut().expect("the heap is not empty") = rank;
        }
        if self.best.len() == self.limit {
            self.bound = *self.best.peek().expect("the heap is not empty");
        }
        true
    }

    /// Pops the nearest unexpanded node, if it is within the bound.
    #[inline]
    fn next(&mut self) -> Option<u32> {
        let Reverse(rank) = self.frontier.pop()?;
        (rank <= self.bound).then(|| Neighbour::from(rank).node)
    }

    fn into_nearest(self) -> Vec<Neighbour> {
        let mut best = self.best.into_vec();
        best.sort_unstable();
        best.into_iter().map(Neighbour::from).collect()
    }
}

/// A [`Neighbour`] packed into an order-preserving integer for branchless comparison.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank(u128);

const SIGN: u64 = 1 << 63;

impl From<Neighbour> for Rank {
    #[inline]
    fn from(near: Neighbour) -> Rank {
        let bits = near.distance.to_bits();
        let ordered = if bits & SIGN == 0 { bits | SIGN } else { !bits };
        Rank(u128::from(ordered) << 64 | u128::from(!near.node))
    }
}

impl From<Rank> for Neighbour {
    #[inline]
    fn from(Rank(rank): Rank) -> Neighbour {
        let ordered = (rank >> 64) as u64;
        let bits = if ordered & SIGN == 0 { !ordered } else { ordered & !SIGN };
        Neighbour { distance: f64::from_bits(bits), node: !(rank as u32) }
    }
}

/// Bitset of visited nodes.
struct Visited(Vec<u64>);

impl Visited {
    /// Marks a node. Returns false if it was already marked.
    #[inline]
    fn insert(&mut self, node: u32) -> bool {
        let word = &mut self.0[node as usize / 64];
        let bit = 1 << (node % 64);
        let is_new = *word & bit == 0;
        *word |= bit;
        is_new
    }

    /// Marks these nodes and replaces `new` with the previously unmarked ones.
    #[inline]
    fn add_new(&mut self, nodes: &[u32], new: &mut Vec<u32>) {
        // Branchless, since the outcome is unpredictable.
        new.resize(nodes.len(), 0);
        let mut count = 0;
        for &node in nodes {
            new[count] = node;
            count += usize::from(self.insert(node));
        }
        new.truncate(count);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rank_preserves_order() {
        let distances = [f64::NEG_INFINITY, -2.5, -0.0, 0.0, 1e-300, 7.0, f64::INFINITY, f64::NAN];
        let nodes = |distance| [0, 1, u32::MAX].map(|node| Neighbour { distance, node });
        let nears = distances.map(nodes).concat();
        for a in &nears {
            assert!(Neighbour::from(Rank::from(*a)).cmp(a).is_eq(), "{a:?}");
            for b in &nears {
                assert_eq!(Rank::from(*a).cmp(&Rank::from(*b)), a.cmp(b), "{a:?} {b:?}");
            }
        }
    }
}
