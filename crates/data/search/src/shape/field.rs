//! A field's shapes, stored by document and indexed by an R-tree of bounding boxes.

use std::collections::BTreeMap;
use std::sync::Arc;

use roaring::RoaringBitmap;
use rstar::RTree;
use rstar::primitives::Rectangle;

use super::surface::{Bounds, Point};
use super::{Relation, Shape};
use crate::store::{DocSet, SparseVec};

/// Maximum number of boxes collected from the R-tree without yielding. Beyond that, all documents
/// are scanned.
const COLLECTED_MAX: usize = 20_000;

/// Estimated memory per box in the R-tree and the map, including unused node capacity.
const BOX_BYTES: usize = 200;

/// A `GEOSHAPE` field.
#[derive(Debug, Default)]
pub(crate) struct ShapeField {
    shapes: SparseVec<Option<Arc<Shape>>>,
    /// Boxes are deduplicated: removing one of many equal boxes would scan them all.
    boxes: RTree<Rectangle<Point>>,
    by_box: BTreeMap<[[u64; 3]; 2], DocSet>,
    shape_bytes: usize,
}

fn box_key(bounds: &Bounds) -> [[u64; 3]; 2] {
    // The R-tree treats positive and negative zero as equal.
    [bounds.lower(), bounds.upper()].map(|corner| corner.map(|coord| (coord + 0.0).to_bits()))
}

fn size_of_shape(shape: &Shape) -> usize {
    size_of::<Shape>() + shape.heap_bytes()
}

impl ShapeField {
    /// Sets or removes a document's shape.
    pub(crate) fn set(&mut self, doc: u32, shape: Option<&Arc<Shape>>) {
        if self.get(doc) == shape {
            return;
        }
        if let Some(old) = self.shapes.set(doc, shape.cloned()) {
            self.shape_bytes -= size_of_shape(&old);
            let docs = self
                .by_box
                .get_mut(&box_key(&old.bounds))
                .expect("every shape's bounding box is indexed");
            docs.remove(doc);
            if docs.is_empty() {
                self.by_box.remove(&box_key(&old.bounds));
                self.boxes.remove(&Rectangle::from_aabb(old.bounds));
            }
        }
        if let Some(new) = shape {
            self.shape_bytes += size_of_shape(new);
            let docs = self.by_box.entry(box_key(&new.bounds)).or_default();
            if docs.is_empty() {
                self.boxes.insert(Rectangle::from_aabb(new.bounds));
            }
            docs.insert(doc);
        }
    }

    fn get(&self, doc: u32) -> Option<&Arc<Shape>> {
        self.shapes[doc].as_ref()
    }

    /// A superset of the documents that satisfy the relation.
    fn candidates(&self, relation: Relation, shape: &Shape, budget: &mut u32) -> RoaringBitmap {
        let mut docs = RoaringBitmap::new();
        let mut near = self.boxes.locate_in_envelope_intersecting(shape.bounds);
        if relation != Relation::Disjoint {
            for found in near.by_ref().take(COLLECTED_MAX) {
                let bounds = Bounds::from_corners(found.lower(), found.upper());
                self.by_box.get(&box_key(&bounds)).iter().for_each(|set| set.add_to(&mut docs));
                *budget = budget.saturating_sub(1);
            }
        }
        if relation == Relation::Disjoint || near.next().is_some() {
            docs.insert_range(..self.shapes.end());
        }
        docs
    }

    /// Approximate heap usage in bytes.
    pub(crate) fn heap_bytes(&self) -> usize {
        self.shapes.heap_bytes() + self.shape_bytes + self.by_box.len() * BOX_BYTES
    }
}

/// A spatial search that runs in time slices.
#[derive(Debug, Clone)]
pub(crate) struct ShapeSearch {
    relation: Relation,
    shape: Arc<Shape>,
    candidates: Option<RoaringBitmap>,
    next: u32,
    found: RoaringBitmap,
}

impl ShapeSearch {
    pub(crate) fn new(relation: Relation, shape: Arc<Shape>) -> ShapeSearch {
        ShapeSearch { relation, shape, candidates: None, next: 0, found: RoaringBitmap::new() }
    }

    /// Advances the search. Returns the matches once complete.
    pub(crate) fn run(&mut self, field: &ShapeField, budget: &mut u32) -> Option<RoaringBitmap> {
        let ShapeSearch { relation, shape, candidates, next, found } = self;
        let candidates =
            candidates.get_or_insert_with(|| field.candidates(*relation, shape, budget));
        let points = shape.point_count();
        for doc in candidates.range(*next..) {
            if *budget == 0 {
                *next = doc;
                return None;
            }
            let stored = field.get(doc);
            *budget = budget
                .saturating_sub(stored.map_or(1, |stored| stored.point_count() + points) as u32);
            if stored.is_some_and(|stored| relation.holds(stored, shape)) {
                found.insert(doc);
            }
        }
        Some(std::mem::take(found))
    }
}
