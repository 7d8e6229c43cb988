//! Reads the tail of the replication stream back from the AOF.

use std::io;

use slotward_engine::node::Node;
use slotward_persistence::Disk;
use slotward_persistence::aof::CommandFile;
use slotward_replication::Unit;
use slotward_types::ReplOffset;

use super::position::PositionTracker;
use super::{directory, open_journal};

/// Visits the units from `from` to the stream's `end`. Returns `false` if the AOF lacks any of
/// them.
pub fn read_tail(
    node: &Node,
    from: ReplOffset,
    end: ReplOffset,
    mut visit: impl FnMut(&Unit<'_>) -> io::Result<()>,
) -> anyhow::Result<bool> {
    let settings = node.live.load().settings.clone();
    let disk = directory(&settings);
    let mut found_start = false;
    for part in &open_journal(node, &settings)?.manifest().increments {
        // A rewrite may have removed the file.
        let Ok(source) = disk.open(&part.name) else { return Ok(false) };
        let mut file = CommandFile::new(source, 0, node.keyspace.databases())?;
        let mut tracker = PositionTracker::default();
        while file.read_chunk()? {
            while let Some(unit) = file.parser().next_unit()? {
                tracker.on_unit(&unit);
                match tracker.position().map(|position| position.offset) {
                    // The offset is the one after the unit, so this unit precedes the tail.
                    Some(offset) if offset <= from => found_start = true,
                    Some(offset) if found_start && offset <= end => visit(&unit)?,
                    _ if unit.commands().next().is_none() => {}
                    None if !found_start => {}
                    // A command of unknown position, or one outside the range: the files are not an
                    // exact copy of that part of the stream.
                    _ => return Ok(false),
                }
            }
        }
        if file.damage().is_some() {
            return Ok(false);
        }
    }
    Ok(found_start)
}
