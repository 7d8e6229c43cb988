//! The graph that finds near vectors: a navigable small world in layers (HNSW).
//!
//! Every row is in layer 0 and has links to rows near it. A few rows of each layer
//! are in the next layer too, where links reach farther. A search walks down from the row where the graph is entered,
//! and in each layer keeps the best that it has seen.
//!
//! **Invariant:** links go both ways, so a row that is removed knows all that know it.

use std::cmp::Reverse;

use slotward_types::prefetch;

use super::Near;
use super::rows::Rows;
use super::walk::Walk;

/// The highest layer.
const LEVEL_MAX: u32 = 15;

/// A search keeps this many times fewer rows in the upper layers than at the bottom. To keep just one is not enough:
/// among many clusters it ends in a wrong one, and the links at the bottom seldom lead out of a cluster.
const SEARCH_NARROWING: usize = 3;
/// The same for the search for a new row's neighbours, which keeps many more.
const BUILD_NARROWING: usize = 12;

/// Links of a removed row that are looked at together: the work grows with its square.
const RECONNECTED_TOGETHER: usize = 64;

/// How far rows are from each other.
pub(super) trait Space {
    fn between(&self, a: u32, b: u32) -> f64;
    /// How far rows are from this one.
    fn target_at(&self, row: u32) -> Box<dyn Target + '_>;
}

/// How far rows are from what is looked for.
pub(super) trait Target {
    fn distance(&self, row: u32) -> f64;
    /// Replaces `out` by these rows with their distances. That is quicker than one by one.
    fn distances(&self, rows: &[u32], out: &mut Vec<Near>);
}

/// Links between rows.
#[derive(Debug, Clone)]
pub(super) struct Graph {
    links_max: usize,
    /// Links of layer 0, their count first.
    base: Rows<u32>,
    /// Links of the layers above, by row.
    upper: Vec<Box<[Vec<u32>]>>,
    upper_bytes: usize,
    entry: Option<u32>,
    seed: u64,
}

/// Where a new row belongs.
#[derive(Debug)]
pub(crate) struct Place {
    pub(super) row: u32,
    /// The lowest layer first.
    layers: Vec<Neighbours>,
}

/// The rows of one layer that are near a new one.
#[derive(Debug)]
struct Neighbours {
    found: Vec<Near>,
    /// Those of them that it is to be linked with.
    chosen: Vec<Near>,
}

impl Place {
    /// The rows that were found, with their distances from the new one.
    pub(super) fn nears(&self) -> impl Iterator<Item = &Near> {
        self.layers.iter().flat_map(|neighbours| &neighbours.found)
    }
}

impl Graph {
    pub(super) fn new(links_max: usize, seed: u64) -> Graph {
        let base = Rows::new(2 * links_max + 1);
        Graph { links_max, base, upper: Vec::new(), upper_bytes: 0, entry: None, seed }
    }

    /// One more than the highest row that was ever linked.
    pub(super) fn rows(&self) -> usize {
        self.upper.len()
    }

    #[inline]
    pub(super) fn links(&self, row: u32, layer: usize) -> &[u32] {
        match layer.checked_sub(1) {
            None => {
                let links = self.base.row(row);
                &links[1..=links[0] as usize]
            }
            Some(above) => &self.upper[row as usize][above],
        }
    }

    /// Asks the processor to fetch a row's links, or the way to them.
    #[inline]
    pub(super) fn prefetch_links(&self, row: u32, layer: usize) {
        if layer > 0 {
            return prefetch((&raw const self.upper[row as usize]).cast());
        }
        let links = self.base.row(row);
        for at in [0, self.links_max, 2 * self.links_max] {
            prefetch(links.as_ptr().wrapping_add(at).cast());
        }
    }

    fn level(&self, row: u32) -> usize {
        self.upper[row as usize].len()
    }

    fn room(&self, layer: usize) -> usize {
        if layer == 0 { 2 * self.links_max } else { self.links_max }
    }

    fn has_room(&self, row: u32, layer: usize) -> bool {
        self.links(row, layer).len() < self.room(layer)
    }

    fn add_one_way(&mut self, from: u32, to: u32, layer: usize) {
        match layer.checked_sub(1) {
            None => {
                let links = self.base.row_mut(from);
                links[0] += 1;
                links[links[0] as usize] = to;
            }
            Some(above) => {
                let links = &mut self.upper[from as usize][above];
                let before = links.capacity();
                links.push(to);
                self.upper_bytes += (links.capacity() - before) * size_of::<u32>();
            }
        }
    }

    fn remove_one_way(&mut self, from: u32, to: u32, layer: usize) {
        let at = self.links(from, layer).iter().position(|link| *link == to);
        let at = at.expect("links go both ways");
        match layer.checked_sub(1) {
            None => {
                let links = self.base.row_mut(from);
                let last = links[0] as usize;
                links.copy_within(at + 2..=last, at + 1);
                links[0] -= 1;
            }
            Some(above) => drop(self.upper[from as usize][above].remove(at)),
        }
    }

    fn link(&mut self, a: u32, b: u32, layer: usize) {
        self.add_one_way(a, b, layer);
        self.add_one_way(b, a, layer);
    }

    fn unlink(&mut self, a: u32, b: u32, layer: usize) {
        self.remove_one_way(a, b, layer);
        self.remove_one_way(b, a, layer);
    }

    // --- searching

    /// The rows nearest to something that are accepted, as well as the graph finds them. Keeps so many on
    /// the way, and looks at no more than `looks` closely: with few that are accepted it would see all.
    pub(super) fn search(
        &self,
        target: &dyn Target,
        keep: usize,
        looks: &mut usize,
        accept: impl FnMut(u32) -> bool,
    ) -> Vec<Near> {
        let Some(entry) = self.entry else { return Vec::new() };
        let mut walk = Walk::new(self, target, entry, *looks);
        for layer in (1..=self.level(entry)).rev() {
            walk.through(layer, keep / SEARCH_NARROWING + 1, |_| true);
        }
        let found = walk.through(0, keep, accept);
        *looks = walk.looks;
        found
    }

    // --- growing

    /// Looks for the neighbours of a row that is not in the graph. That is most of the work, and changes nothing.
    pub(super) fn place(
        &self,
        row: u32,
        space: &(impl Space + ?Sized),
        candidates: usize,
    ) -> Place {
        let mut place = Place { row, layers: Vec::new() };
        let Some(entry) = self.entry else { return place };
        let layers = self.layers_with_others(row);
        let target = space.target_at(row);
        let mut walk = Walk::new(self, &*target, entry, usize::MAX);
        for layer in (layers..=self.level(entry)).rev() {
            walk.through(layer, candidates / BUILD_NARROWING + 1, |_| true);
        }
        for layer in (0..layers).rev() {
            let found = walk.through(layer, candidates, |_| true);
            place.layers.push(Neighbours { chosen: choose(space, &found, self.links_max), found });
        }
        place.layers.reverse();
        place
    }

    /// In how many layers a new row meets others.
    fn layers_with_others(&self, row: u32) -> usize {
        self.entry.map_or(0, |entry| self.new_level(row).min(self.level(entry)) + 1)
    }

    /// Whether a place that was found earlier still has neighbours in each layer that needs them.
    pub(super) fn fits(&self, place: &Place) -> bool {
        place.layers.len() == self.layers_with_others(place.row)
    }

    /// Takes up a row that is new, or that comes back under its number, and links it. Its place fits, and the rows
    /// there are in the graph.
    pub(super) fn insert(&mut self, place: &Place, space: &(impl Space + ?Sized)) {
        let (row, level) = (place.row, self.new_level(place.row));
        let lists: Box<[Vec<u32>]> = vec![Vec::new(); level].into();
        self.upper_bytes += size_of_val(&*lists);
        while self.upper.len() <= row as usize {
            self.upper.push(Box::default());
            self.base.push(&vec![0; 2 * self.links_max + 1]);
        }
        self.upper[row as usize] = lists;
        for (layer, neighbours) in place.layers.iter().enumerate() {
            for &near in &neighbours.chosen {
                if self.has_room(near.row, layer) || self.make_room(space, near, row, layer) {
                    self.link(row, near.row, layer);
                }
            }
            if self.links(row, layer).is_empty() {
                self.force_link(row, &neighbours.found, layer);
            }
        }
        if self.entry.is_none_or(|entry| level > self.level(entry)) {
            self.entry = Some(row);
        }
    }

    /// In how many layers above the lowest a row is: from its number, so that runs can be repeated. With 16
    /// links, each layer has a 16th of the rows of the one below.
    fn new_level(&self, row: u32) -> usize {
        let mixed = (u64::from(row) ^ self.seed).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let mixed = (mixed ^ mixed >> 32).wrapping_mul(0xd6e8_feb8_6659_fd93);
        ((mixed ^ mixed >> 32).trailing_zeros() / self.links_max.max(4).ilog2()).min(LEVEL_MAX)
            as usize
    }

    /// Takes a link away from a row that has no room for the new one, if the new one is worth it: the
    /// farthest that can be reached through a nearer one, else the farthest. No row is left with few.
    fn make_room(
        &mut self,
        space: &(impl Space + ?Sized),
        at: Near,
        new: u32,
        layer: usize,
    ) -> bool {
        let few = self.room(layer) / 4;
        let near = |row: &u32| Near { distance: space.between(at.row, *row), row: *row };
        let mut links: Vec<Near> = self.links(at.row, layer).iter().map(near).collect();
        links.sort_unstable_by(|a, b| b.cmp(a));
        let mut farthest = None;
        for (index, far) in links.iter().enumerate() {
            if far.distance <= at.distance {
                break;
            }
            if self.links(far.row, layer).len() <= few {
                continue;
            }
            farthest.get_or_insert(far.row);
            let shadows = |row: u32| space.between(row, far.row) < far.distance;
            if shadows(new) || links[index + 1..].iter().rev().any(|near| shadows(near.row)) {
                farthest = Some(far.row);
                break;
            }
        }
        if let Some(row) = farthest {
            self.unlink(at.row, row, layer);
        }
        farthest.is_some()
    }

    /// Links a row that none had room for with the nearest that has, or that can part with a row that
    /// has other links.
    fn force_link(&mut self, row: u32, found: &[Near], layer: usize) {
        for near in found {
            if !self.has_room(near.row, layer) {
                let mut links = self.links(near.row, layer).iter().copied();
                let other = links.rfind(|other| self.links(*other, layer).len() > 1);
                let Some(other) = other else { continue };
                self.unlink(near.row, other, layer);
            }
            self.link(row, near.row, layer);
            return;
        }
    }

    // --- shrinking

    /// Takes a row out and links its neighbours with each other.
    pub(super) fn remove(&mut self, row: u32, space: &(impl Space + ?Sized)) {
        for layer in 0..=self.level(row) {
            let links = self.links(row, layer).to_vec();
            for other in &links {
                self.unlink(row, *other, layer);
            }
            let mut rest = &links[..];
            while rest.len() > 1 {
                let block = &rest[..rest.len().min(RECONNECTED_TOGETHER)];
                self.reconnect(block, space, layer);
                // Blocks share a row, so that all stay connected.
                rest = &rest[block.len() - 1..];
            }
        }
        let lists = std::mem::take(&mut self.upper[row as usize]);
        let links: usize = lists.iter().map(Vec::capacity).sum();
        self.upper_bytes -= size_of_val(&*lists) + links * size_of::<u32>();
        if self.entry == Some(row) {
            self.entry = None;
        }
    }

    /// Whether it is not known where searches begin.
    pub(super) fn has_no_entry(&self) -> bool {
        self.entry.is_none()
    }

    /// Begins searches at the highest of these rows, which are all that are linked.
    pub(super) fn enter(&mut self, rows: impl Iterator<Item = u32>) {
        self.entry = rows.max_by_key(|row| (self.level(*row), Reverse(*row)));
    }

    /// Links rows that were connected through one that is gone: first so that each can be reached from
    /// each, then so that none has lost a link, the nearest pairs first.
    fn reconnect(&mut self, rows: &[u32], space: &(impl Space + ?Sized), layer: usize) {
        let mut groups: Vec<usize> = (0..rows.len()).collect();
        let mut pairs = Vec::new();
        for a in 0..rows.len() {
            for b in a + 1..rows.len() {
                if self.links(rows[a], layer).contains(&rows[b]) {
                    unite(&mut groups, a, b);
                } else {
                    pairs.push((space.between(rows[a], rows[b]), a, b));
                }
            }
        }
        pairs.sort_unstable_by(|x, y| x.0.total_cmp(&y.0).then((x.1, x.2).cmp(&(y.1, y.2))));
        let mut gained = vec![false; rows.len()];
        for only_apart in [true, false] {
            for &(_, a, b) in &pairs {
                let is_wanted = if only_apart {
                    groups[a] != groups[b]
                } else {
                    (!gained[a] || !gained[b]) && !self.links(rows[a], layer).contains(&rows[b])
                };
                if is_wanted && self.has_room(rows[a], layer) && self.has_room(rows[b], layer) {
                    self.link(rows[a], rows[b], layer);
                    unite(&mut groups, a, b);
                    (gained[a], gained[b]) = (true, true);
                }
            }
        }
    }

    /// Bytes behind it.
    pub(super) fn heap_bytes(&self) -> usize {
        let upper = self.upper.capacity() * size_of::<Box<[Vec<u32>]>>();
        self.base.heap_bytes() + upper + self.upper_bytes
    }
}

/// Of what was found, nearest first, those that lie in different directions: none is nearer to one chosen
/// before than to the new row. Then the nearest others, up to half of what may be.
fn choose(space: &(impl Space + ?Sized), found: &[Near], most: usize) -> Vec<Near> {
    let mut chosen: Vec<Near> = Vec::with_capacity(most);
    let mut others = Vec::new();
    for near in found {
        if chosen.len() == most {
            break;
        }
        if chosen.iter().all(|other| space.between(other.row, near.row) >= near.distance) {
            chosen.push(*near);
        } else {
            others.push(*near);
        }
    }
    let missing = (most / 2).saturating_sub(chosen.len());
    chosen.extend(others.into_iter().take(missing));
    chosen
}

/// Makes one group of two.
fn unite(groups: &mut [usize], a: usize, b: usize) {
    let (from, to) = (groups[a], groups[b]);
    if from != to {
        groups.iter_mut().filter(|group| **group == from).for_each(|group| *group = to);
    }
}
