//! Loads and validates vector sets from untrusted input.

use slotward_hnsw::LinksMut;

use super::quantization::Row;
use super::{LEVEL_MAX, Projection, VectorSet, VectorShape};
use crate::hash::collection_seed;
use crate::table::mix;

/// Error for an invalid serialized vector set.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a vector set is damaged")]
pub struct InvalidVectors;

/// A serialized element.
#[derive(Debug, Clone, PartialEq)]
pub struct StoredVector {
    /// The ID that links refer to.
    pub id: u64,
    /// The element's name.
    pub name: Vec<u8>,
    /// The element's attributes.
    pub attributes: Option<Vec<u8>>,
    /// The quantized vector's bytes.
    pub code: Vec<u8>,
    /// The int8 quantization range; 0 for other formats.
    pub range: f32,
    /// The original vector's L2 norm.
    pub norm: f32,
    /// Links per layer, starting at layer 0.
    pub layers: Vec<Vec<u64>>,
}

/// Builds a vector set from serialized elements.
#[derive(Debug)]
pub struct VectorSetLoader {
    set: VectorSet,
    ids: Vec<(u64, u32)>,
    /// The links of all elements and layers, as serialized IDs.
    links: Vec<u64>,
    /// Link count per element and layer.
    link_counts: Vec<u32>,
}

impl VectorSetLoader {
    /// Creates a loader for a set of this shape.
    ///
    /// # Errors
    /// If the shape is invalid or does not match the projection.
    pub fn new(
        shape: VectorShape,
        projection: Option<Projection>,
    ) -> Result<VectorSetLoader, InvalidVectors> {
        let fits = projection.as_ref().is_none_or(|given| given.output_dim() == shape.dim);
        if !shape.is_valid() || !fits {
            return Err(InvalidVectors);
        }
        let set = VectorSet::new(shape, projection);
        Ok(VectorSetLoader { set, ids: Vec::new(), links: Vec::new(), link_counts: Vec::new() })
    }

    /// Maximum number of links per element in `layer`.
    pub fn links_max(&self, layer: usize) -> usize {
        self.set.capacity(layer)
    }

    /// Maximum number of layers.
    pub const fn layers_max() -> usize {
        LEVEL_MAX + 1
    }

    /// Adds an element.
    ///
    /// # Errors
    /// If the element is invalid for this set or is a duplicate.
    pub fn push(&mut self, element: StoredVector) -> Result<(), InvalidVectors> {
        let set = &mut self.set;
        let shape = set.shape;
        let row = Row::from_bytes(&element.code, element.range, shape.dim, shape.quantization);
        let level = element.layers.len().checked_sub(1).filter(|level| *level <= LEVEL_MAX);
        let (Some(row), Some(level)) = (row, level) else { return Err(InvalidVectors) };
        if set.find(&element.name).is_some() || u32::try_from(set.len() + 1).is_err() {
            return Err(InvalidVectors);
        }
        let attributes = element.attributes.map(Vec::into_boxed_slice);
        let node = set.push(&element.name, attributes, element.norm, row, level);
        self.ids.push((element.id, node));
        for (layer, links) in element.layers.iter().enumerate() {
            if links.len() > set.capacity(layer) {
                return Err(InvalidVectors);
            }
            self.link_counts.push(links.len() as u32);
            self.links.extend(links);
        }
        set.insert_count = set.insert_count.max(element.id);
        Ok(())
    }

    /// Resolves the links and returns the set.
    ///
    /// # Errors
    /// If a link is dangling, one-way or duplicated.
    pub fn finish(mut self) -> Result<VectorSet, InvalidVectors> {
        self.ids.sort_unstable();
        if self.ids.windows(2).any(|pair| pair[0].0 == pair[1].0) {
            return Err(InvalidVectors);
        }
        let set = &mut self.set;
        let mut links = self.links.iter();
        let mut link_counts = self.link_counts.iter();
        let mut neighbours = Vec::new();
        // The hashes of a link's two directions cancel out. The seed is secret, so a client cannot
        // craft one-way links that sum to zero.
        let seed = collection_seed();
        let mut checksum = 0u128;
        for node in 0..set.len() as u32 {
            for layer in 0..=set.level_at(node) {
                neighbours.clear();
                for _ in 0..*link_counts.next().expect("all layers were counted") {
                    let id = *links.next().expect("link counts match the stored links");
                    let found = self.ids.binary_search_by_key(&id, |(id, _)| *id);
                    let other = self.ids[found.map_err(|_| InvalidVectors)?].1;
                    if other == node || set.level_at(other) < layer {
                        return Err(InvalidVectors);
                    }
                    set.add_one_way(node, other, layer);
                    neighbours.push(other);
                    let hash = link_hash(seed, node.min(other), node.max(other), layer);
                    checksum = if node < other {
                        checksum.wrapping_add(hash)
                    } else {
                        checksum.wrapping_sub(hash)
                    };
                }
                neighbours.sort_unstable();
                if neighbours.windows(2).any(|pair| pair[0] == pair[1]) {
                    return Err(InvalidVectors);
                }
            }
        }
        if checksum != 0 {
            return Err(InvalidVectors);
        }
        set.insert_count = set.insert_count.max(set.len() as u64);
        set.entry_point = set.entry_point_excluding(u32::MAX);
        Ok(self.set)
    }
}

/// Seeded hash of a link.
fn link_hash(seed: u64, low: u32, high: u32, layer: usize) -> u128 {
    let pair = u64::from(low) << 32 | u64::from(high);
    let first = mix(seed ^ mix(pair) ^ layer as u64);
    let second = mix(seed.rotate_left(32) ^ mix(first ^ pair));
    u128::from(first) << 64 | u128::from(second)
}
