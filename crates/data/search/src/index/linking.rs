//! Parallel HNSW insertion: threads search for neighbours under shared access to the index.

use super::{Columns, Index};
use crate::vector::PendingLink;

/// A vector not yet linked into its graph.
#[derive(Debug, Clone, Copy)]
pub struct NewVector {
    field: usize,
    row: u32,
}

/// The neighbours selected for a new vector.
#[derive(Debug)]
pub struct VectorPlacement {
    field: usize,
    link: PendingLink,
}

impl Index {
    /// The unlinked vectors. [`Index::maintain`] would link them sequentially.
    pub fn new_vectors(&self) -> impl Iterator<Item = NewVector> {
        self.fields.iter().enumerate().flat_map(|(field, field_index)| {
            let rows = match &field_index.columns {
                Columns::Vector(vectors) => Some(vectors.unlinked_rows()),
                _ => None,
            };
            rows.into_iter().flatten().map(move |row| NewVector { field, row })
        })
    }

    /// Selects a vector's neighbours if it is still unlinked. This is the expensive part.
    pub fn place_vector(&self, NewVector { field, row }: NewVector) -> Option<VectorPlacement> {
        let Columns::Vector(vectors) = &self.fields.get(field)?.columns else { return None };
        Some(VectorPlacement { field, link: vectors.place(row)? })
    }

    /// Links a vector using a placement computed by this index. If the placement is stale, the
    /// vector stays unlinked.
    pub fn link_vector(&mut self, placement: &VectorPlacement) {
        if let Columns::Vector(vectors) = &mut self.fields[placement.field].columns {
            vectors.link_at(&placement.link);
        }
    }
}
