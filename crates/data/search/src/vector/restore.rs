//! Saves a field's graph, and restores it while the keys are indexed after a load.
//!
//! A vector that the saved graph knows gets its links to the vectors before it, which needs no
//! distances. Once all keys are indexed, the gaps of the vectors that did not come are closed.
//!
//! **Invariant:** the graph is valid after every step, whatever the saved one contains. Nothing else is
//! linked until the end, since a search in half a graph finds poor neighbours.

use std::sync::Arc;

use slotward_hnsw::Links;

use super::VectorField;
use super::graph::Graph;
use super::saved::{self, GraphId, Position, SavedGraph, SavedGraphs, SavedNode};
use crate::store::SparseVec;

/// The nodes that are saved under one lock of the index.
const CHUNK_NODES: usize = 512;
/// If more than this fraction of the nodes is gone, closing the gaps gives a worse graph than a new one.
const MISSING_DIVISOR: usize = 3;

/// A graph that is being restored.
#[derive(Debug)]
pub(super) struct Restore {
    saved: Arc<SavedGraph>,
    /// Per saved row: its row here plus one, or 0 if its vector is not in the graph.
    rows: SparseVec<u32>,
    restored_count: usize,
    /// The next node to check, once all keys are indexed.
    repair_position: Option<Position>,
}

impl Restore {
    /// Adds a node to the graph, with its links to the nodes that are there.
    fn insert(&self, graph: &mut Graph, row: u32, node: &SavedNode<'_>) {
        graph.add_node(row, node.level);
        for (layer, links) in node.layers().enumerate() {
            let others = links.iter().filter_map(|link| self.rows[*link].checked_sub(1));
            others.clone().for_each(|other| graph.prefetch_links(other, layer));
            others.for_each(|other| graph.try_link(row, other, layer));
        }
    }
}

/// The progress of saving one graph.
#[derive(Debug)]
pub(crate) struct Export {
    id: GraphId,
    /// Saved again as it is, if the graph was still being restored at the start.
    earlier: Option<Arc<SavedGraph>>,
    chunk_count: usize,
    /// `None` after the last chunk.
    next_row: Option<u32>,
}

impl VectorField {
    fn graph_id(&self, index: &[u8], field: &[u8]) -> Option<GraphId> {
        Some(GraphId::new(index, field, &self.options, self.hnsw()?.0))
    }

    /// Returns `None` if there is no graph to save.
    pub(crate) fn start_export(&self, index: &[u8], field: &[u8]) -> Option<Export> {
        let earlier = self.restore.as_ref().map(|restore| restore.saved.clone());
        let id = self.graph_id(index, field)?;
        (earlier.is_some() || !self.linked.is_empty()).then_some(Export {
            id,
            earlier,
            chunk_count: 0,
            next_row: Some(0),
        })
    }

    /// Returns the next chunk, or `None` at the end.
    pub(crate) fn export_chunk(&self, export: &mut Export) -> Option<Vec<u8>> {
        let number = export.chunk_count;
        export.chunk_count += 1;
        if let Some(earlier) = &export.earlier {
            let is_last = export.chunk_count == earlier.chunks.len();
            return Some(saved::encode_chunk(
                export.id,
                number,
                is_last,
                earlier.chunks.get(number)?,
            ));
        }
        let graph = self.graph.as_ref()?;
        let mut rows = self.linked.range(export.next_row?..);
        let mut nodes = Vec::new();
        for row in rows.by_ref().take(CHUNK_NODES) {
            let hash = saved::vector_hash(&self.vectors.row_bytes(row));
            let layers = (0..graph.level(row) + 1).map(|layer| graph.links(row, layer));
            saved::push_node(&mut nodes, row, hash, layers);
        }
        export.next_row = rows.next();
        Some(saved::encode_chunk(export.id, number, export.next_row.is_none(), &nodes))
    }

    /// Uses a saved graph for the vectors that are added from now on. The field must be empty.
    pub(crate) fn start_restore(&mut self, index: &[u8], field: &[u8], graphs: &SavedGraphs) {
        let saved = self.graph_id(index, field).and_then(|id| graphs.get(id));
        self.restore = saved.filter(|_| self.len() == 0).map(|saved| {
            Box::new(Restore {
                saved: saved.clone(),
                rows: SparseVec::default(),
                restored_count: 0,
                repair_position: None,
            })
        });
    }

    /// Whether [`VectorField::finish_restore`] has work.
    pub(crate) fn is_restoring(&self) -> bool {
        self.restore.is_some()
    }

    /// Links a new vector as it was saved. Returns whether it was.
    pub(super) fn restore_row(&mut self, row: u32, vector: &[u8]) -> bool {
        let (Some(restore), Some(graph)) = (&mut self.restore, &mut self.graph) else {
            return false;
        };
        // The gap of a vector that comes late may have been closed.
        let node = restore.saved.find(vector).filter(|_| restore.repair_position.is_none());
        let Some(node) = node.filter(|node| restore.rows[node.row] == 0) else { return false };
        restore.insert(graph, row, &node);
        graph.raise_entry_point(row);
        restore.rows[node.row] = row + 1;
        restore.restored_count += 1;
        self.linked.insert(row)
    }

    /// Call before a row is removed, since its number will be used for another vector.
    pub(super) fn forget_restored(&mut self, row: u32) {
        if let Some(restore) = &mut self.restore
            && let Some(node) = restore.saved.find(&self.vectors.row_bytes(row))
            && restore.rows[node.row] == row + 1
        {
            restore.rows.take(node.row);
            restore.restored_count -= 1;
        }
    }

    /// Does about `budget` steps of the repair. Call once all keys are indexed.
    pub(crate) fn finish_restore(&mut self, mut budget: u32) {
        const GAP_COST: u32 = 200;
        let Some(mut restore) = self.restore.take() else { return };
        let saved = restore.saved.clone();
        let missing_count = saved.len().saturating_sub(restore.restored_count);
        if restore.repair_position.is_none() && missing_count > saved.len() / MISSING_DIVISOR {
            return self.unlink_all();
        }
        let mut position = restore.repair_position.unwrap_or_default();
        while budget > 0 {
            let Some(node) = saved.next(&mut position) else { return };
            budget -= 1;
            match restore.rows[node.row].checked_sub(1) {
                Some(row) if self.unlink_if_isolated(row) => drop(restore.rows.take(node.row)),
                Some(_) => {}
                None => {
                    self.close_gap(&restore, &node);
                    budget = budget.saturating_sub(GAP_COST);
                }
            }
        }
        restore.repair_position = Some(position);
        self.restore = Some(restore);
    }

    /// Links the neighbours of a missing vector to each other, as its deletion would have.
    fn close_gap(&mut self, restore: &Restore, node: &SavedNode<'_>) {
        let Some(graph) = &mut self.graph else { return };
        // A removal measures only between the neighbours, so this row needs no vector.
        let row = self.row_ids.allocate();
        restore.insert(graph, row, node);
        graph.remove(row, &*self.vectors);
        self.row_ids.release(row);
    }

    /// Has a row linked anew if no search could reach it. Returns whether it did.
    fn unlink_if_isolated(&mut self, row: u32) -> bool {
        let is_isolated = self.graph.as_ref().is_some_and(|graph| graph.links(row, 0).is_empty());
        if is_isolated {
            self.unlink(row);
            self.unlinked.insert(row);
        }
        is_isolated
    }

    fn unlink_all(&mut self) {
        self.unlinked.extend(std::mem::take(&mut self.linked));
        self.graph = self.graph.as_ref().map(Graph::emptied);
    }
}
