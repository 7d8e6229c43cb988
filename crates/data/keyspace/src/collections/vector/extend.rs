//! Copies a vector set a few elements at a time. The copy is a valid set after each step.

use std::collections::{BTreeMap, BTreeSet};

use slotward_hnsw::LinksMut;

use super::quantization::Row;
use super::{InvalidVectors, LEVEL_MAX, StoredVector, VectorSet};

impl VectorSet {
    /// An element for [`VectorSet::extend`]. IDs are indexes, and links to later elements are left
    /// out.
    pub fn stored(&self, element: u32) -> StoredVector {
        let earlier = |layer| {
            let links = self.links(element, layer).iter().filter(|link| **link < element);
            links.map(|link| u64::from(*link)).collect()
        };
        StoredVector {
            id: element.into(),
            name: self.name(element).to_vec(),
            attributes: self.attributes(element).map(<[u8]>::to_vec),
            code: self.code(element),
            range: self.code_range(element).unwrap_or(0.0),
            norm: self.norm(element),
            layers: (0..=self.level(element)).map(earlier).collect(),
        }
    }

    /// Appends untrusted elements from [`VectorSet::stored`], and links them in both directions.
    ///
    /// # Errors
    /// If an element or a link is invalid. The set is left unchanged.
    pub fn extend(
        &mut self,
        elements: Vec<StoredVector>,
        insert_count: u64,
    ) -> Result<(), InvalidVectors> {
        self.check_new(&elements)?;
        let shape = self.shape;
        let row = |new: &StoredVector| {
            Row::from_bytes(&new.code, new.range, shape.dim, shape.quantization)
        };
        let rows: Vec<Row> =
            elements.iter().map(row).collect::<Option<_>>().ok_or(InvalidVectors)?;
        for (new, row) in elements.into_iter().zip(rows) {
            let level = new.layers.len() - 1;
            let attributes = new.attributes.map(Vec::into_boxed_slice);
            let node = self.push(&new.name, attributes, new.norm, row, level);
            for (layer, links) in new.layers.iter().enumerate() {
                for other in links {
                    self.add_one_way(node, *other as u32, layer);
                    self.add_one_way(*other as u32, node, layer);
                }
            }
            if self.entry_point.is_none_or(|entry_point| level > self.level_at(entry_point)) {
                self.entry_point = Some(node);
            }
        }
        self.insert_count = insert_count.max(self.len() as u64);
        Ok(())
    }

    /// Checks the names and links of elements to be appended.
    fn check_new(&self, elements: &[StoredVector]) -> Result<(), InvalidVectors> {
        u32::try_from(self.len() + elements.len()).map_err(|_| InvalidVectors)?;
        let mut names = BTreeSet::new();
        // The link counts that change, by element and layer.
        let mut counts = BTreeMap::new();
        for (index, new) in (self.len() as u64..).zip(elements) {
            let is_new = self.find(&new.name).is_none() && names.insert(&new.name);
            if new.id != index || !is_new || !(1..=LEVEL_MAX + 1).contains(&new.layers.len()) {
                return Err(InvalidVectors);
            }
            for (layer, links) in new.layers.iter().enumerate() {
                let mut sorted = links.clone();
                sorted.sort_unstable();
                if links.len() > self.capacity(layer) || !sorted.is_sorted_by(|a, b| a < b) {
                    return Err(InvalidVectors);
                }
                for &other in links {
                    let is_stored = other < self.len() as u64 && self.level(other as u32) >= layer;
                    if is_stored {
                        let stored = || self.links(other as u32, layer).len();
                        counts.entry((other, layer)).or_insert_with(stored);
                    }
                    // Only an earlier element of this layer has a count.
                    let count = counts.get_mut(&(other, layer)).ok_or(InvalidVectors)?;
                    *count += 1;
                    if *count > self.capacity(layer) {
                        return Err(InvalidVectors);
                    }
                }
                counts.insert((index, layer), links.len());
            }
        }
        Ok(())
    }

    /// Reorders the links of the elements from index `first` on. Each has a list for each layer.
    ///
    /// # Errors
    /// If these are not the links that the elements have. The set is left unchanged.
    pub fn order_links(
        &mut self,
        first: usize,
        elements: &[Vec<Vec<u64>>],
    ) -> Result<(), InvalidVectors> {
        if first.saturating_add(elements.len()) > self.len() {
            return Err(InvalidVectors);
        }
        for (node, layers) in (first as u32..).zip(elements) {
            let is_permutation = |(layer, links): (usize, &Vec<u64>)| {
                let mut old =
                    Vec::from_iter(self.links(node, layer).iter().map(|it| u64::from(*it)));
                let mut new = links.clone();
                old.sort_unstable();
                new.sort_unstable();
                old == new
            };
            if layers.len() != self.level(node) + 1
                || !layers.iter().enumerate().all(is_permutation)
            {
                return Err(InvalidVectors);
            }
        }
        for (node, layers) in (first as u32..).zip(elements) {
            for (layer, links) in layers.iter().enumerate() {
                for (old, new) in self.links_mut(node, layer).iter_mut().zip(links) {
                    *old = *new as u32;
                }
            }
        }
        Ok(())
    }
}
