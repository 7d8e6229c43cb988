//! Function libraries, and the scripts that Redis before version 7 stored in a snapshot.

use std::sync::Arc;

use slotward_engine::node::Node;
use slotward_engine::script::{self, Functions};
use slotward_engine::worker::Worker;
use slotward_rdb::{Event, Writer};

use super::{LateFields, PartLoader, SnapshotPart};
use crate::load::LoadError;

/// The auxiliary field of such a script. It occurs once per script.
const SCRIPT_AUX: &[u8] = b"lua";

pub(super) struct FunctionsPart;

impl SnapshotPart for FunctionsPart {
    fn capture(&self, node: &Node, _is_whole: bool, writer: &mut Writer) -> Option<LateFields> {
        node.scripts.functions.load().sources().for_each(|text| writer.function(text));
        None
    }

    fn loader(&self) -> Box<dyn PartLoader> {
        Box::<Loader>::default()
    }
}

#[derive(Default)]
pub(super) struct Loader {
    pub(super) sources: Vec<Vec<u8>>,
    /// Later commands of the log may call these with `EVALSHA`.
    scripts: Vec<Vec<u8>>,
    compiled: Arc<Functions>,
}

impl PartLoader for Loader {
    fn read(&mut self, event: Event) -> Result<Option<Event>, LoadError> {
        match event {
            Event::Function(text) => self.sources.push(text),
            Event::Aux { name, value } if name == SCRIPT_AUX => self.scripts.push(value),
            other => return Ok(Some(other)),
        }
        Ok(None)
    }

    fn prepare(&mut self, worker: &Worker) -> Result<(), LoadError> {
        let compiled = Functions::from_rdb(worker, &self.sources).map_err(LoadError::Function)?;
        self.compiled = Arc::new(compiled);
        // A cached script does nothing until it is called, so this need not wait for the keys.
        script::cache_scripts(worker, &self.scripts);
        Ok(())
    }

    fn install(&self, node: &Node) -> Result<(), LoadError> {
        node.scripts.install_loaded(self.compiled.clone());
        Ok(())
    }
}
