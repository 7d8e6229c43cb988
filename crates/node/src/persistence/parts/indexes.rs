//! The definitions of search indexes and dictionaries. The indexes are rebuilt from the keys.

use slotward_rdb::{Event, Writer};
use slotward_search::StoredSearch;

use super::{LateFields, PartLoader, SnapshotPart};
use crate::node::Node;
use crate::persistence::load::LoadError;

pub(super) struct IndexesPart;

impl SnapshotPart for IndexesPart {
    fn capture(&self, node: &Node, _is_whole: bool, writer: &mut Writer) -> Option<LateFields> {
        node.search.save(writer);
        None
    }

    fn loader(&self) -> Box<dyn PartLoader> {
        Box::<Loader>::default()
    }
}

#[derive(Default)]
struct Loader(StoredSearch);

impl PartLoader for Loader {
    /// Search is the only module whose auxiliary data can be loaded.
    fn read(&mut self, event: Event) -> Result<Option<Event>, LoadError> {
        let Event::ModuleData(data) = event else { return Ok(Some(event)) };
        self.0.read(data).map_err(|error| LoadError::Search(error.to_string()))?;
        Ok(None)
    }

    fn install(&self, node: &Node) -> Result<(), LoadError> {
        node.search.apply_loaded(&self.0).map_err(|error| LoadError::Search(error.to_string()))
    }
}
