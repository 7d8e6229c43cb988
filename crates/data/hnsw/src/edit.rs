//! Inserts and removes nodes, one layer at a time.

use crate::{LinksMut, Neighbour};

/// The neighbours of a removed node are reconnected in blocks of this size: the work is quadratic.
const RECONNECT_BLOCK: usize = 64;

/// Selects at most `limit` of the candidates, which are sorted nearest first.
///
/// Prefers different directions: skips a candidate that is nearer to a selected one than to the new
/// node. Then fills up to half of `limit` with the nearest skipped ones.
pub fn select_neighbours(
    candidates: &[Neighbour],
    limit: usize,
    distance: impl Fn(u32, u32) -> f64,
) -> Vec<Neighbour> {
    let mut selected: Vec<Neighbour> = Vec::with_capacity(limit);
    let mut skipped = Vec::new();
    for near in candidates {
        if selected.len() == limit {
            break;
        }
        if selected.iter().all(|other| distance(other.node, near.node) >= near.distance) {
            selected.push(*near);
        } else {
            skipped.push(*near);
        }
    }
    let missing = (limit / 2).saturating_sub(selected.len());
    selected.extend(skipped.into_iter().take(missing));
    selected
}

/// Links a new node to its selected neighbours or, if none accepts it, to one of the candidates.
pub fn connect<G: LinksMut>(
    graph: &mut G,
    node: u32,
    layer: usize,
    selected: &[Neighbour],
    candidates: &[Neighbour],
    distance: impl Fn(&G, u32, u32) -> f64,
) {
    let mut layer = Layer { graph, index: layer, distance };
    for near in selected {
        if layer.has_capacity(near.node) || layer.prune(*near, node) {
            layer.link(node, near.node);
        }
    }
    if layer.links(node).is_empty() {
        layer.force_link(node, candidates);
    }
}

/// Removes a node's links, and links its former neighbours to each other.
pub fn disconnect<G: LinksMut>(
    graph: &mut G,
    node: u32,
    layer: usize,
    distance: impl Fn(&G, u32, u32) -> f64,
) {
    let mut layer = Layer { graph, index: layer, distance };
    let links = layer.links(node).to_vec();
    for other in &links {
        layer.unlink(node, *other);
    }
    let mut rest = &links[..];
    while rest.len() > 1 {
        let block = &rest[..rest.len().min(RECONNECT_BLOCK)];
        layer.reconnect(block);
        // Blocks overlap by one node, so that they stay connected.
        rest = &rest[block.len() - 1..];
    }
}

struct Layer<'g, G, D> {
    graph: &'g mut G,
    index: usize,
    distance: D,
}

impl<G: LinksMut, D: Fn(&G, u32, u32) -> f64> Layer<'_, G, D> {
    fn links(&self, node: u32) -> &[u32] {
        self.graph.links(node, self.index)
    }

    fn distance(&self, a: u32, b: u32) -> f64 {
        (self.distance)(self.graph, a, b)
    }

    fn has_capacity(&self, node: u32) -> bool {
        self.links(node).len() < self.graph.capacity(self.index)
    }

    fn link(&mut self, a: u32, b: u32) {
        self.graph.add_one_way(a, b, self.index);
        self.graph.add_one_way(b, a, self.index);
    }

    fn unlink(&mut self, a: u32, b: u32) {
        self.graph.remove_one_way(a, b, self.index);
        self.graph.remove_one_way(b, a, self.index);
    }

    /// Frees a link on node `full` by dropping a neighbour that is farther away than `new`. Returns
    /// whether a link was dropped.
    ///
    /// Prefers the farthest neighbour that is closer to another neighbour than to this node. Skips
    /// neighbours with few links.
    fn prune(&mut self, full: Neighbour, new: u32) -> bool {
        let links_min = self.graph.capacity(self.index) / 4;
        let measure = |&node: &u32| Neighbour { distance: self.distance(full.node, node), node };
        let mut links: Vec<Neighbour> = self.links(full.node).iter().map(measure).collect();
        links.sort_unstable_by(|a, b| b.cmp(a));
        let mut victim = None;
        for (index, far) in links.iter().enumerate() {
            if far.distance <= full.distance {
                break;
            }
            if self.links(far.node).len() <= links_min {
                continue;
            }
            victim.get_or_insert(far.node);
            let shadows = |node: u32| self.distance(node, far.node) < far.distance;
            if shadows(new) || links[index + 1..].iter().rev().any(|near| shadows(near.node)) {
                victim = Some(far.node);
                break;
            }
        }
        if let Some(node) = victim {
            self.unlink(full.node, node);
        }
        victim.is_some()
    }

    /// Links to the nearest candidate that has capacity, or can free some without isolating a node.
    fn force_link(&mut self, node: u32, candidates: &[Neighbour]) {
        for near in candidates {
            if !self.has_capacity(near.node) {
                let mut links = self.links(near.node).iter().copied();
                let Some(other) = links.rfind(|other| self.links(*other).len() > 1) else {
                    continue;
                };
                self.unlink(near.node, other);
            }
            self.link(node, near.node);
            return;
        }
    }

    /// Links the nearest pairs: first until the nodes are connected, then until each has a new link.
    fn reconnect(&mut self, nodes: &[u32]) {
        let mut components: Vec<usize> = (0..nodes.len()).collect();
        let mut pairs = Vec::new();
        for a in 0..nodes.len() {
            for b in a + 1..nodes.len() {
                if self.links(nodes[a]).contains(&nodes[b]) {
                    merge(&mut components, a, b);
                } else {
                    let distance = self.distance(nodes[a], nodes[b]);
                    pairs.push((Neighbour { distance, node: a as u32 }, b));
                }
            }
        }
        pairs.sort_unstable();
        let mut has_new_link = vec![false; nodes.len()];
        for joins_components in [true, false] {
            for (near, b) in &pairs {
                let a = near.node as usize;
                let b = *b;
                let is_useful = if joins_components {
                    components[a] != components[b]
                } else {
                    (!has_new_link[a] || !has_new_link[b])
                        && !self.links(nodes[a]).contains(&nodes[b])
                };
                if is_useful && self.has_capacity(nodes[a]) && self.has_capacity(nodes[b]) {
                    self.link(nodes[a], nodes[b]);
                    merge(&mut components, a, b);
                    (has_new_link[a], has_new_link[b]) = (true, true);
                }
            }
        }
    }
}

fn merge(components: &mut [usize], a: usize, b: usize) {
    let from = components[a];
    let to = components[b];
    if from != to {
        components.iter_mut().filter(|id| **id == from).for_each(|id| *id = to);
    }
}
