//! Converts an RDB snapshot into a command-format AOF base (`aof-use-rdb-preamble no`).

use std::io::{BufWriter, Write};
use std::sync::Arc;

use slotward_engine::node::live::LiveSettings;
use slotward_engine::state::regions::POSITIONS_AUX;
use slotward_engine::state::regions::active::NOTE_AUX;
use slotward_keyspace::EncodingLimits;
use slotward_persistence::aof::{Segment, timestamp_line, write_entry};
use slotward_persistence::{Disk, Replacement};
use slotward_rdb::{Event, ReadLimits, Reader};
use slotward_regions::Record;
use slotward_replication::attachment_unit;
use slotward_resp::encode_command;
use slotward_runtime::clock;
use slotward_search::index_commands;
use slotward_types::ModuleTypes;

/// Converts a snapshot file into the base and removes the snapshot. Returns the size of the base.
pub(super) fn write(
    disk: &Arc<dyn Disk>,
    snapshot: &str,
    base: &str,
    live: &LiveSettings,
) -> anyhow::Result<u64> {
    let result = rdb_to_commands(disk, snapshot, base, live);
    disk.remove(snapshot)?;
    result
}

fn rdb_to_commands(
    disk: &Arc<dyn Disk>,
    snapshot: &str,
    base: &str,
    live: &LiveSettings,
) -> anyhow::Result<u64> {
    let limits = ReadLimits::NONE;
    let encodings =
        EncodingLimits { module_types: ModuleTypes::OPAQUE, ..live.data.limits.clone() };
    let mut reader = Reader::new(disk.open(snapshot)?, &encodings, limits);
    let mut file = BufWriter::with_capacity(
        1 << 20,
        Replacement::begin(disk.clone(), &format!("temp-{base}"))?,
    );
    let mut segment = Segment::default();
    let mut commands = Vec::new();
    let mut positions = None;
    if live.settings.aof_timestamp_enabled {
        commands.extend_from_slice(timestamp_line(clock::unix_now().0 / 1000).as_bytes());
    }
    loop {
        match reader.next_event()? {
            Event::Select(db) => {
                encode_command(&mut commands, [&b"SELECT"[..], db.to_string().as_bytes()]);
            }
            Event::Entry(entry) => {
                write_entry(&mut commands, &entry.key, &entry.value, entry.expires_at);
            }
            Event::Function(text) => {
                encode_command(&mut commands, [&b"FUNCTION"[..], b"LOAD", b"REPLACE", &text]);
            }
            Event::ModuleData(data) => {
                for command in index_commands(data)? {
                    encode_command(&mut commands, command.iter().map(Vec::as_slice));
                }
            }
            Event::Aux { name, value } if name == POSITIONS_AUX.as_bytes() => {
                positions = Record::from_text(&value)
            }
            Event::Aux { name, value } if name == NOTE_AUX.as_bytes() => {
                commands.extend(attachment_unit(&[value]));
            }
            Event::End => break,
            _ => {}
        }
        segment.update(&commands);
        file.write_all(&commands)?;
        commands.clear();
    }
    // Last, so that the commands above are not counted.
    commands.extend(positions.iter().flat_map(Record::to_unit));
    segment.update(&commands);
    let bytes = segment.bytes();
    let seal = segment.seal();
    file.write_all(&commands)?;
    file.write_all(seal.as_bytes())?;
    file.into_inner().map_err(std::io::IntoInnerError::into_error)?.commit(base)?;
    Ok(bytes + seal.len() as u64)
}
