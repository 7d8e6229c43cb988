//! One search on its way down through the layers of a graph.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use super::Near;
use super::graph::{Graph, Target};

/// A search that is under way. It asks for the distance of a row once, in however many layers it meets it.
pub(super) struct Walk<'w> {
    graph: &'w Graph,
    target: &'w dyn Target,
    visited: Visited,
    /// The rows of the layers above whose distances are known. Each layer begins with the best of them.
    met: Vec<Near>,
    /// The rows that are looked at in one step, and their distances.
    new: Vec<u32>,
    nears: Vec<Near>,
    /// At how many more rows it may look.
    pub(super) looks: usize,
}

impl<'w> Walk<'w> {
    pub(super) fn new(
        graph: &'w Graph,
        target: &'w dyn Target,
        entry: u32,
        looks: usize,
    ) -> Walk<'w> {
        let mut visited = Visited(vec![0; graph.rows().div_ceil(64)]);
        visited.insert(entry);
        let mut met = Vec::with_capacity(256);
        met.push(Near { distance: target.distance(entry), row: entry });
        let (new, nears) = (Vec::with_capacity(64), Vec::with_capacity(64));
        Walk { graph, target, visited, met, new, nears, looks }
    }

    /// The nearest accepted rows of a layer, so many at most, nearest first. Layers are searched from the top down.
    pub(super) fn through(
        &mut self,
        layer: usize,
        keep: usize,
        mut accept: impl FnMut(u32) -> bool,
    ) -> Vec<Near> {
        let mut candidates = Candidates::new(keep);
        // The latest are the nearest, and spare the others a place.
        for near in self.met.iter().rev() {
            if candidates.offer(*near, &mut accept) {
                self.graph.prefetch_links(near.row, layer);
            }
        }
        let (new, nears) = (&mut self.new, &mut self.nears);
        while let Some(from) = candidates.next().filter(|_| self.looks > 0) {
            self.visited.add_new(self.graph.links(from, layer), new);
            self.looks = self.looks.saturating_sub(new.len());
            self.target.distances(new, nears);
            for near in &*nears {
                if candidates.offer(*near, &mut accept) {
                    self.graph.prefetch_links(near.row, layer);
                }
            }
            if layer > 0 {
                self.met.extend_from_slice(nears);
            }
        }
        candidates.into_nearest()
    }
}

/// The best rows so far, and those whose links are still to be followed.
struct Candidates {
    keep: usize,
    best: BinaryHeap<Rank>,
    open: BinaryHeap<Reverse<Rank>>,
    /// What lies beyond is of no use.
    bound: Rank,
}

impl Candidates {
    fn new(keep: usize) -> Candidates {
        let room = keep.min(1024);
        let (best, open) = (BinaryHeap::with_capacity(room), BinaryHeap::with_capacity(4 * room));
        Candidates { keep: keep.max(1), best, open, bound: Rank(u128::MAX) }
    }

    /// Says whether its links may be followed. A row that is not accepted may still lead to some that are.
    #[inline(always)]
    fn offer(&mut self, near: Near, accept: &mut impl FnMut(u32) -> bool) -> bool {
        let rank = Rank::from(near);
        if rank > self.bound {
            return false;
        }
        self.open.push(Reverse(rank));
        if !accept(near.row) {
            return true;
        }
        if self.best.len() < self.keep {
            self.best.push(rank);
        } else {
            *self.best.peek_mut().expect("some are kept") = rank;
        }
        if self.best.len() == self.keep {
            self.bound = *self.best.peek().expect("some are kept");
        }
        true
    }

    /// The nearest row whose links were not followed, if they can lead to a better one.
    #[inline]
    fn next(&mut self) -> Option<u32> {
        let Reverse(rank) = self.open.pop()?;
        (rank <= self.bound).then(|| Near::from(rank).row)
    }

    fn into_nearest(self) -> Vec<Near> {
        let mut best = self.best.into_vec();
        best.sort_unstable();
        best.into_iter().map(Near::from).collect()
    }
}

/// A [`Near`] as one number with the same order, which is compared without a branch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank(u128);

const SIGN: u64 = 1 << 63;

impl From<Near> for Rank {
    #[inline]
    fn from(near: Near) -> Rank {
        let bits = near.distance.to_bits();
        let ordered = if bits & SIGN == 0 { bits | SIGN } else { !bits };
        Rank(u128::from(ordered) << 64 | u128::from(!near.row))
    }
}

impl From<Rank> for Near {
    #[inline]
    fn from(Rank(rank): Rank) -> Near {
        let ordered = (rank >> 64) as u64;
        let bits = if ordered & SIGN == 0 { !ordered } else { ordered & !SIGN };
        Near { distance: f64::from_bits(bits), row: !(rank as u32) }
    }
}

/// Which rows a search has seen.
struct Visited(Vec<u64>);

impl Visited {
    /// Marks a row; false if it was.
    #[inline]
    fn insert(&mut self, row: u32) -> bool {
        let (word, bit) = (&mut self.0[row as usize / 64], 1 << (row % 64));
        let is_new = *word & bit == 0;
        *word |= bit;
        is_new
    }

    /// Marks these rows. Replaces `new` by those that were not.
    #[inline]
    fn add_new(&mut self, rows: &[u32], new: &mut Vec<u32>) {
        // Without a branch: nobody can guess which are new.
        new.resize(rows.len(), 0);
        let mut count = 0;
        for &row in rows {
            new[count] = row;
            count += usize::from(self.insert(row));
        }
        new.truncate(count);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranks_are_ordered_as_what_they_stand_for() {
        let distances = [f64::NEG_INFINITY, -2.5, -0.0, 0.0, 1e-300, 7.0, f64::INFINITY, f64::NAN];
        let rows = |distance| [0, 1, u32::MAX].map(|row| Near { distance, row });
        let nears = distances.map(rows).concat();
        for a in &nears {
            assert!(Near::from(Rank::from(*a)).cmp(a).is_eq(), "{a:?}");
            for b in &nears {
                assert_eq!(Rank::from(*a).cmp(&Rank::from(*b)), a.cmp(b), "{a:?} {b:?}");
            }
        }
    }
}
