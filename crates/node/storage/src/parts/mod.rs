//! The state that a snapshot holds beside the keys.
//!
//! Every snapshot saves the parts in [`PARTS`], and every load restores them: from a file, an AOF's
//! base or a master. The log offset, the epoch and the slots' positions are not parts, because they
//! must change together with the replication log.
//!
//! **Invariant:** a part changes nothing that clients can see until the whole snapshot has been read.

mod active;
mod functions;
mod indexes;

use std::any::Any;

use slotward_engine::node::Node;
use slotward_engine::worker::Worker;
use slotward_rdb::{Event, Writer};

use crate::load::LoadError;

/// All parts, in the order in which they are saved and installed.
const PARTS: [&dyn SnapshotPart; 3] =
    [&functions::FunctionsPart, &indexes::IndexesPart, &active::MetadataPart];

/// Auxiliary fields that the snapshot's thread encodes, because that takes too long for the barrier.
pub(crate) type LateFields = Box<dyn Iterator<Item = (&'static str, Vec<u8>)> + Send + Sync>;

/// One kind of state beside the keys.
trait SnapshotPart {
    /// Writes the part, or returns what is to be written later. Called inside the barrier, so that the
    /// part and the keys are of the same moment. `is_whole` is false for a snapshot of some slots.
    fn capture(&self, node: &Node, is_whole: bool, writer: &mut Writer) -> Option<LateFields>;

    /// Starts to read the part.
    fn loader(&self) -> Box<dyn PartLoader>;
}

/// Collects a part during a load.
trait PartLoader: Any + Send {
    /// Keeps an event of this part, or returns that of another.
    fn read(&mut self, event: Event) -> Result<Option<Event>, LoadError>;

    /// Whether, given the events so far, keys that have expired must be loaded too.
    fn needs_expired_keys(&self) -> bool {
        false
    }

    /// Does the work that is slow or likely to fail, while the node can still keep its old data.
    fn prepare(&mut self, _worker: &Worker) -> Result<(), LoadError> {
        Ok(())
    }

    /// Replaces the node's state, also if the snapshot had none.
    fn install(&self, node: &Node) -> Result<(), LoadError>;
}

/// Writes all parts. Call inside the barrier, and write the result before the first key.
pub(crate) fn capture(node: &Node, is_whole: bool, writer: &mut Writer) -> Vec<LateFields> {
    PARTS.iter().filter_map(|part| part.capture(node, is_whole, writer)).collect()
}

/// The parts of a snapshot that is being loaded.
pub struct LoadedParts(Vec<Box<dyn PartLoader>>);

impl Default for LoadedParts {
    fn default() -> LoadedParts {
        LoadedParts(PARTS.iter().map(|part| part.loader()).collect())
    }
}

impl LoadedParts {
    /// Passes an event to its part. Returns it if it belongs to none.
    pub(crate) fn read(&mut self, mut event: Event) -> Result<Option<Event>, LoadError> {
        for loader in &mut self.0 {
            match loader.read(event)? {
                Some(other) => event = other,
                None => return Ok(None),
            }
        }
        Ok(Some(event))
    }

    /// Whether a part needs the keys that have expired.
    pub(crate) fn need_expired_keys(&self) -> bool {
        self.0.iter().any(|loader| loader.needs_expired_keys())
    }

    /// The source code of the function libraries, for `DEBUG RELOAD`, which restores no other part.
    pub fn into_function_sources(self) -> Vec<Vec<u8>> {
        let as_functions = |loader: Box<dyn PartLoader>| {
            (loader as Box<dyn Any>).downcast::<functions::Loader>().ok()
        };
        self.0.into_iter().find_map(as_functions).map(|loader| loader.sources).unwrap_or_default()
    }

    /// Call once the snapshot is complete, before the node gives up its old data.
    pub fn prepare(mut self, worker: &Worker) -> Result<PreparedParts, LoadError> {
        self.0.iter_mut().try_for_each(|loader| loader.prepare(worker))?;
        Ok(PreparedParts(self.0))
    }
}

/// The parts of a complete snapshot. After [`PreparedParts::install`] it may hold the old state, which
/// can be slow to drop.
pub struct PreparedParts(Vec<Box<dyn PartLoader>>);

impl PreparedParts {
    /// Call once the keys are in place: inside a barrier action, or while no client is served.
    ///
    /// # Errors
    /// The first part's that fails. The others are installed all the same, to match the keys.
    pub fn install(&self, node: &Node) -> Result<(), LoadError> {
        let outcomes: Vec<_> = self.0.iter().map(|loader| loader.install(node)).collect();
        outcomes.into_iter().collect()
    }
}
