//! New vectors are linked into their graphs by several threads: each finds a place while all of them read the index.

use super::{Columns, Index};
use crate::vector::Placed;

/// A vector that waits to be linked.
#[derive(Debug, Clone, Copy)]
pub struct NewVector {
    field: usize,
    row: u32,
}

/// Where it belongs.
#[derive(Debug)]
pub struct VectorPlace {
    field: usize,
    placed: Placed,
}

impl Index {
    /// The vectors that wait to be linked. [`Index::work`] would link them one by one.
    pub fn new_vectors(&self) -> impl Iterator<Item = NewVector> {
        self.fields.iter().enumerate().flat_map(|(field, kept)| {
            let rows = match &kept.columns {
                Columns::Vector(vectors) => Some(vectors.unlinked_rows()),
                _ => None,
            };
            rows.into_iter().flatten().map(move |row| NewVector { field, row })
        })
    }

    /// Finds where one of them belongs, if it still waits. That is most of the work.
    pub fn place_vector(&self, NewVector { field, row }: NewVector) -> Option<VectorPlace> {
        let Columns::Vector(vectors) = &self.fields.get(field)?.columns else { return None };
        Some(VectorPlace { field, placed: vectors.place(row)? })
    }

    /// Links it at a place that this index has found. If that has changed meanwhile, the vector goes on waiting.
    pub fn link_vector(&mut self, place: &VectorPlace) {
        if let Columns::Vector(vectors) = &mut self.fields[place.field].columns {
            vectors.link_at(&place.placed);
        }
    }
}
