//! Keeps the HNSW graphs of vector fields with snapshots, so that a load need not rebuild them.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use slotward_runtime::working_memory::WorkingMemory;
use slotward_search::{GraphExport, SavedGraphs};

use super::Search;
use super::feed::STEPS_PER_LOCK;
use super::index::SearchIndex;

/// The graphs of a snapshot that is being loaded.
#[derive(Default)]
pub struct LoadedGraphs {
    graphs: SavedGraphs,
    /// They are freed once the keys are indexed, so no keys are evicted for them.
    memory: Option<Arc<WorkingMemory>>,
}

impl LoadedGraphs {
    /// Adds a chunk of [`Search::graph_chunks`].
    pub fn read(&mut self, chunk: &[u8]) {
        self.graphs.read(chunk);
    }

    /// Call after the last chunk.
    pub fn finish(&mut self) {
        if self.graphs.is_damaged() {
            tracing::warn!(
                "A vector graph in the snapshot is damaged or incomplete, and will be rebuilt"
            );
        }
        let mut memory = WorkingMemory::default();
        memory.set(self.graphs.heap_bytes());
        self.memory = Some(Arc::new(memory));
    }

    /// Call before the index gets its first document.
    pub(super) fn offer_to(&self, index: &SearchIndex) {
        let mut content = index.content.write();
        content.index.start_restore(&index.name, &self.graphs);
        content.restore_memory = self.memory.clone().filter(|_| content.index.is_restoring());
    }
}

impl Search {
    /// The graphs of the current indexes. Each chunk is read under a lock of its own when it is needed,
    /// so a graph is never copied as a whole.
    pub fn graph_chunks(&self) -> impl Iterator<Item = Vec<u8>> + use<> {
        let indexes: Vec<_> = self.all().iter().map(Arc::downgrade).collect();
        indexes.into_iter().flat_map(|index| {
            let mut export = None::<GraphExport>;
            std::iter::from_fn(move || {
                let index =
                    index.upgrade().filter(|index| !index.dropped.load(Ordering::Relaxed))?;
                let content = &index.content.read().index;
                content.export_graph_chunk(
                    export.get_or_insert_with(|| content.start_graph_export(&index.name)),
                )
            })
        })
    }

    /// Takes a step towards the end of restoring an index's graphs. Returns whether more remain.
    pub(super) fn finish_restore(&self, index: &SearchIndex) -> bool {
        if self.is_scanning(index) || !index.read(|content| content.index.is_restoring()) {
            return false;
        }
        let mut content = index.content.write();
        content.index.finish_restore(STEPS_PER_LOCK);
        if content.index.is_restoring() {
            return true;
        }
        content.restore_memory = None;
        tracing::info!(
            index = %index.name.escape_ascii(),
            unlinked_vectors = content.index.unlinked_vectors(),
            "restored the vector graph from the snapshot"
        );
        false
    }
}
