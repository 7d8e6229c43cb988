//! The definitions of search indexes and dictionaries, and the graphs of vector fields. The rest of an
//! index is rebuilt from the keys.

use slotward_engine::node::Node;
use slotward_engine::worker::Worker;
use slotward_indexer::LoadedGraphs;
use slotward_rdb::{Event, VECTOR_GRAPH_AUX, Writer};
use slotward_search::StoredSearch;

use super::{LateFields, PartLoader, SnapshotPart};
use crate::load::LoadError;

pub(super) struct IndexesPart;

impl SnapshotPart for IndexesPart {
    fn capture(&self, node: &Node, is_whole: bool, writer: &mut Writer) -> Option<LateFields> {
        node.search.save(writer);
        let chunks = is_whole.then(|| node.search.graph_chunks())?;
        Some(Box::new(chunks.map(|chunk| (VECTOR_GRAPH_AUX, chunk))))
    }

    fn loader(&self) -> Box<dyn PartLoader> {
        Box::<Loader>::default()
    }
}

#[derive(Default)]
struct Loader {
    definitions: StoredSearch,
    graphs: LoadedGraphs,
}

impl PartLoader for Loader {
    fn read(&mut self, event: Event) -> Result<Option<Event>, LoadError> {
        match event {
            // Search is the only module whose auxiliary data can be loaded.
            Event::ModuleData(data) => {
                self.definitions
                    .read(data)
                    .map_err(|error| LoadError::Search(error.to_string()))?;
            }
            Event::Aux { name, value } if name == VECTOR_GRAPH_AUX.as_bytes() => {
                self.graphs.read(&value)
            }
            other => return Ok(Some(other)),
        }
        Ok(None)
    }

    fn prepare(&mut self, _worker: &Worker) -> Result<(), LoadError> {
        self.graphs.finish();
        Ok(())
    }

    fn install(&self, node: &Node) -> Result<(), LoadError> {
        let applied = node.search.apply_loaded(&self.definitions, &self.graphs);
        applied.map_err(|error| LoadError::Search(error.to_string()))
    }
}
