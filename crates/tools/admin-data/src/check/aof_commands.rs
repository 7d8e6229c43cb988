//! `slotward check aof --commands`: converts an AOF to plain commands, for `redis-cli --pipe`.

use std::io::{self, BufWriter, Seek, Write};

use anyhow::{Context, bail};
use slotward_admin_client::output::warn;
use slotward_keyspace::EncodingLimits;
use slotward_persistence::aof::{CommandFile, Verdict, check, has_rdb_magic, write_entry};
use slotward_persistence::{Disk, FileSource};
use slotward_rdb::{Event, ReadLimits, Reader};
use slotward_replication::Unit;
use slotward_resp::encode_command;
use slotward_search::index_commands;
use slotward_types::ModuleTypes;

use super::aof::{AofFiles, describe};

/// Writes the commands to standard output.
pub(super) fn print(log: &AofFiles) -> anyhow::Result<()> {
    // The receiver cannot tell a failure from the end of its input, so it gets nothing of a damaged
    // AOF.
    for (index, name) in log.names.iter().enumerate() {
        let report = check(&log.disk, name, None).with_context(|| format!("cannot read {name}"))?;
        match report.verdict {
            Verdict::Intact => {}
            Verdict::Torn { at } if log.is_last(index) => {
                warn(&format!("{name}: the incomplete command at offset {at} is left out"));
            }
            _ => bail!("{name}: {}", describe(&report)),
        }
    }
    let mut printer =
        Printer { out: BufWriter::new(io::stdout().lock()), bytes: Vec::new(), db: 0 };
    for name in &log.names {
        printer.file(log.disk.open(name)?).with_context(|| format!("cannot convert {name}"))?;
    }
    Ok(printer.out.flush()?)
}

struct Printer<W> {
    out: W,
    /// The commands for one key or unit.
    bytes: Vec<u8>,
    /// The receiver's database.
    db: u64,
}

impl<W: Write> Printer<W> {
    fn file(&mut self, mut source: Box<dyn FileSource>) -> anyhow::Result<()> {
        let mut from = 0;
        if has_rdb_magic(&mut *source)? {
            (source, from) = self.snapshot(source)?;
        }
        let mut file = CommandFile::new(source, from, u16::MAX)?;
        while file.read_chunk()? {
            while let Some(unit) = file.parser().next_unit()? {
                self.unit(&unit)?;
            }
        }
        Ok(())
    }

    /// Returns the file, and the offset at which the snapshot ends.
    fn snapshot(
        &mut self,
        source: Box<dyn FileSource>,
    ) -> anyhow::Result<(Box<dyn FileSource>, u64)> {
        let limits =
            EncodingLimits { module_types: ModuleTypes::OPAQUE, ..EncodingLimits::default() };
        let mut reader = Reader::new(source, &limits, ReadLimits::NONE);
        loop {
            match reader.next_event()? {
                Event::Select(db) => self.select(db),
                Event::Entry(entry) => {
                    write_entry(&mut self.bytes, &entry.key, &entry.value, entry.expires_at);
                }
                Event::Function(text) => {
                    encode_command(&mut self.bytes, [&b"FUNCTION"[..], b"LOAD", b"REPLACE", &text]);
                }
                Event::ModuleData(data) => {
                    for command in index_commands(data)? {
                        // Indexes exist only there.
                        self.select(0);
                        encode_command(&mut self.bytes, command.iter().map(Vec::as_slice));
                    }
                }
                Event::End => break,
                _ => {}
            }
            self.write()?;
        }
        let (mut source, rest) = reader.into_rest();
        let end = source.stream_position()? - rest.len() as u64;
        Ok((source, end))
    }

    fn unit(&mut self, unit: &Unit<'_>) -> io::Result<()> {
        // Messages are logged for replicas. The receiver's subscribers must not get them again.
        let is_message = |name: &[u8]| {
            name.eq_ignore_ascii_case(b"PUBLISH") || name.eq_ignore_ascii_case(b"SPUBLISH")
        };
        let commands = || unit.commands().filter(|(_, args)| !is_message(&args[0]));
        let is_transaction = commands().count() > 1;
        if is_transaction {
            encode_command(&mut self.bytes, [&b"MULTI"[..]]);
        }
        for (db, args) in commands() {
            self.select(db.into());
            encode_command(&mut self.bytes, args.iter());
        }
        if is_transaction {
            encode_command(&mut self.bytes, [&b"EXEC"[..]]);
        }
        self.write()
    }

    fn select(&mut self, db: u64) {
        if std::mem::replace(&mut self.db, db) != db {
            encode_command(&mut self.bytes, [&b"SELECT"[..], db.to_string().as_bytes()]);
        }
    }

    fn write(&mut self) -> io::Result<()> {
        self.out.write_all(&self.bytes)?;
        self.bytes.clear();
        Ok(())
    }
}
