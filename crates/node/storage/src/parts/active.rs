//! An active region's metadata of recent changes.

use slotward_crdt::{Metadata, Note};
use slotward_engine::node::Node;
use slotward_engine::state::regions::active::NOTE_AUX;
use slotward_rdb::{Event, Writer};
use slotward_topology::SlotRanges;

use super::{LateFields, PartLoader, SnapshotPart};
use crate::load::LoadError;

pub(super) struct MetadataPart;

impl SnapshotPart for MetadataPart {
    fn capture(&self, node: &Node, is_whole: bool, _writer: &mut Writer) -> Option<LateFields> {
        let notes = is_whole.then(|| node.capture_attachments(&SlotRanges::full()))?;
        Some(Box::new(notes.map(|note| (NOTE_AUX, note))))
    }

    fn loader(&self) -> Box<dyn PartLoader> {
        Box::<Loader>::default()
    }
}

#[derive(Default)]
struct Loader(Option<Metadata>);

impl PartLoader for Loader {
    fn read(&mut self, event: Event) -> Result<Option<Event>, LoadError> {
        match event {
            Event::Aux { name, value } if name == NOTE_AUX.as_bytes() => {
                let note = Note::decode(&value).map_err(|error| LoadError::Part(error.into()))?;
                self.0.get_or_insert_default().apply(&note);
                Ok(None)
            }
            other => Ok(Some(other)),
        }
    }

    /// Another region may have extended a TTL.
    fn needs_expired_keys(&self) -> bool {
        self.0.is_some()
    }

    fn install(&self, node: &Node) -> Result<(), LoadError> {
        node.replace_metadata(self.0.as_ref());
        Ok(())
    }
}
