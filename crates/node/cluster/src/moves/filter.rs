//! Reads the writes to a set of slots from the log.

use std::sync::Arc;
use std::task::{Context, Poll};

use slotward_commands::{CommandLookup, Flags};
use slotward_engine::node::Node;
use slotward_keyspace::DbIndex;
use slotward_regions::Record;
use slotward_replica::copy::{BacklogError, CHUNK_BYTES, ChangeReader};
use slotward_replication::{Frame, FrameReader, Target, attachment_unit};
use slotward_topology::SlotRanges;
use slotward_types::{ReplOffset, Slot, slot_of};

use super::copy::Commands;

/// The changes that the target of a move needs.
pub(super) struct SlotChanges {
    pub(super) node: Arc<Node>,
    pub(super) slots: SlotRanges,
    pub(super) frames: FrameReader,
}

impl ChangeReader for SlotChanges {
    fn position(&self) -> ReplOffset {
        self.frames.position()
    }

    fn read_into(&mut self, out: &mut Vec<u8>) -> Result<(), BacklogError> {
        let mut filter = SlotFilter {
            node: &self.node,
            slots: &self.slots,
            commands: Commands::default(),
            cross_slot_command: None,
        };
        self.frames.read(CHUNK_BYTES, |frame, bytes| filter.on_frame(frame, bytes))?;
        // The target can neither run such a command, which would change its other slots, nor skip it.
        // A new snapshot includes its result.
        if let Some(command) = filter.cross_slot_command {
            return Err(BacklogError::CrossesSlots(command));
        }
        out.extend(filter.commands.take());
        Ok(())
    }

    fn poll_ready(&self, context: &mut Context<'_>) -> Poll<()> {
        self.frames.poll_ready(context)
    }
}

/// Filters the log for writes to the moving slots.
struct SlotFilter<'n> {
    node: &'n Arc<Node>,
    slots: &'n SlotRanges,
    commands: Commands,
    /// A command that affects both moving and other slots.
    cross_slot_command: Option<String>,
}

impl SlotFilter<'_> {
    fn contains(&self, slot: Slot) -> bool {
        self.slots.contains(slot)
    }

    fn on_frame(&mut self, frame: &Frame, bytes: &[u8]) {
        match frame.target {
            Target::Slot(slot) if self.contains(slot) => self.keep(frame, bytes),
            Target::Slot(_) => {}
            Target::Barrier => self.inspect(frame, bytes),
        }
    }

    fn keep(&mut self, frame: &Frame, bytes: &[u8]) {
        self.commands.append_encoded(DbIndex(frame.db), bytes);
    }

    /// Inspects a frame that is not limited to one slot, command by command.
    fn inspect(&mut self, frame: &Frame, bytes: &[u8]) {
        if let Some(record) =
            Record::from_unit(bytes).and_then(|record| record.for_move(self.slots))
        {
            return self.keep(frame, &record.to_unit());
        }
        let mut parser = self.node.log_parser(frame.start, frame.db);
        parser.feed(bytes);
        let table = &self.node.commands;
        let mut moving = 0;
        let mut others = 0;
        let mut indexes = Vec::new();
        while let Ok(Some(unit)) = parser.next_unit() {
            for (_, argv) in unit.commands() {
                let CommandLookup::Command(id) = table.find_logged(argv) else { continue };
                if table.info(id).flags.contains(Flags::WHOLE_DATABASES) {
                    self.cross_slot_command = Some(table.registry().full_name(id).to_owned());
                    return;
                }
                indexes.clear();
                // Key extraction cannot fail for a command that was executed.
                let _ = table.registry().key_indexes(id, argv, &mut indexes);
                for index in &indexes {
                    let is_moving = self.contains(slot_of(&argv[*index]));
                    moving += usize::from(is_moving);
                    others += usize::from(!is_moving);
                }
            }
        }
        match (moving, others) {
            (0, _) => {
                let attachments = Node::attachments_for_move(bytes, self.slots);
                if !attachments.is_empty() {
                    self.keep(frame, &attachment_unit(&attachments));
                }
            }
            (_, 0) => self.keep(frame, bytes),
            _ => self.cross_slot_command = Some("a transaction".to_owned()),
        }
    }
}
