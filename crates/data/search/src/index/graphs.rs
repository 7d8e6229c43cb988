//! Saves and restores the HNSW graphs of all vector fields.

use super::{Columns, Index};
use crate::vector::{Export, SavedGraphs, VectorField};

/// The progress of saving an index's graphs.
#[derive(Debug)]
pub struct GraphExport {
    /// By field number, the next one last.
    fields: Vec<(usize, Export)>,
}

impl Index {
    fn vector_fields(&self) -> impl Iterator<Item = (usize, &VectorField)> {
        self.fields.iter().enumerate().filter_map(|(number, field)| match &field.columns {
            Columns::Vector(vectors) => Some((number, &**vectors)),
            _ => None,
        })
    }

    /// Starts to save the graphs of the index with this name.
    pub fn start_graph_export(&self, name: &[u8]) -> GraphExport {
        let start = |(number, vectors): (usize, &VectorField)| {
            Some((number, vectors.start_export(name, &self.definition.fields[number].name)?))
        };
        GraphExport { fields: self.vector_fields().filter_map(start).collect() }
    }

    /// Returns the next chunk for [`SavedGraphs::read`], or `None` at the end. The index may change
    /// between calls.
    pub fn export_graph_chunk(&self, export: &mut GraphExport) -> Option<Vec<u8>> {
        while let Some((number, field)) = export.fields.last_mut() {
            if let Columns::Vector(vectors) = &self.fields[*number].columns
                && let Some(chunk) = vectors.export_chunk(field)
            {
                return Some(chunk);
            }
            export.fields.pop();
        }
        None
    }

    /// Makes a new index with this name link its vectors as they were saved. No other vectors are
    /// linked until [`Index::finish_restore`] is done.
    pub fn start_restore(&mut self, name: &[u8], graphs: &SavedGraphs) {
        for (field, definition) in self.fields.iter_mut().zip(&self.definition.fields) {
            if let Columns::Vector(vectors) = &mut field.columns {
                vectors.start_restore(name, &definition.name, graphs);
            }
        }
    }

    /// Whether a saved graph is in use.
    pub fn is_restoring(&self) -> bool {
        self.vector_fields().any(|(_, vectors)| vectors.is_restoring())
    }

    /// Does about `budget` steps of repairing the restored graphs. Call once all keys are indexed, for
    /// as long as [`Index::is_restoring`].
    pub fn finish_restore(&mut self, budget: u32) {
        for field in &mut self.fields {
            if let Columns::Vector(vectors) = &mut field.columns {
                vectors.finish_restore(budget);
            }
        }
    }

    /// The number of vectors that searches compare one by one, because they are not in a graph yet.
    pub fn unlinked_vectors(&self) -> usize {
        self.vector_fields().map(|(_, vectors)| vectors.unlinked()).sum()
    }
}
