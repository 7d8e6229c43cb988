//! Reads a rollback file as a stream, and turns its commands or keys into requests.

use std::io::Read;

use anyhow::{Context, bail, ensure};
use jiff::Timestamp;
use serde::Serialize;
use slotward_admin_client::output::print_line;
use slotward_keyspace::EncodingLimits;
use slotward_persistence::aof::Verifier;
use slotward_rdb::{Entry, Event, ReadLimits, Reader, dump};
use slotward_regions::{SeenWrites, WriteId};
use slotward_replication::{SLOT_MOVE_MARK, StreamLimits, StreamParser, Unit};
use slotward_resp::ErrorCode;
use slotward_transfer::KEY_OVERHEAD_BYTES;
use slotward_types::{ModuleTypes, ReplOffset};

use super::demand::Demand;
use super::filter::Filter;
use super::router::{Command, ErrorReply, Request, Router};
use super::streams::{DeletedEntries, StreamReplay, remove_bookkeeping};

const LIMITS: StreamLimits = StreamLimits { databases: u16::MAX, annotated: true };
const CHUNK_BYTES: usize = 1 << 20;
/// Maximum key count and size of one `RESTORE` pipeline.
const BATCH_KEYS: usize = 512;
const BATCH_BYTES: usize = 1 << 20;
/// Maximum number of messages kept. Further failures are only counted.
const MESSAGES_MAX: usize = 100;
/// These commands would also affect newer writes, and have no slot to route by.
const NOT_REPLAYED: [&str; 3] = ["FLUSHALL", "FLUSHDB", "SWAPDB"];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Format {
    Aof,
    Rdb,
}

impl Format {
    pub(super) fn from_name(name: &str) -> anyhow::Result<Format> {
        match name.rsplit_once('.') {
            Some((_, "aof")) => Ok(Format::Aof),
            Some((_, "rdb")) => Ok(Format::Rdb),
            _ => bail!("the name of a rollback file ends in .aof or .rdb"),
        }
    }
}

/// Counts of keys, or of commands. A transaction counts as one command.
#[derive(Debug, Default, Serialize)]
pub(super) struct Summary {
    pub(super) total: u64,
    applied: u64,
    /// Keys that already existed and were left unchanged.
    existing: u64,
    expired: u64,
    /// Commands that are never replayed.
    skipped: u64,
    /// Commands that were part of a slot move, which are not replayed either.
    slot_moves: u64,
    /// Lost writes of a region that an earlier file contains too.
    pub(super) duplicates: u64,
    /// Commands or keys that the filter excludes.
    filtered: u64,
    /// Commands that only record deliveries or trims of a stream, or that have nothing left to do.
    stream_state: u64,
    /// Stream entries that were added under a new ID.
    renumbered: u64,
    /// Whether a file was edited, or has no checksum as those of version 0.3 and older.
    unverified: bool,
    pub(super) failed: u64,
    /// Keys that the masters evicted during the replay.
    pub(super) evicted: u64,
    /// Messages for the first failed and skipped entries.
    messages: Vec<String>,
    #[serde(skip)]
    seen: SeenWrites,
    /// The commands that the check found to send, and the stream entries that they delete.
    #[serde(skip)]
    pub(super) selected: u64,
    #[serde(skip)]
    deleted: DeletedEntries,
}

impl Summary {
    /// An empty summary that takes the writes of the files that this one has read for duplicates.
    pub(super) fn into_seen(self) -> Summary {
        Summary { seen: self.seen, ..Summary::default() }
    }

    /// An empty summary for the replay that follows this check. It skips what `earlier` has seen.
    pub(super) fn for_replay(self, earlier: Summary) -> Summary {
        Summary { deleted: self.deleted, ..earlier.into_seen() }
    }

    fn add_message(&mut self, text: String) {
        if self.messages.len() < MESSAGES_MAX {
            self.messages.push(text);
        }
    }

    fn record(&mut self, format: Format, request: &Request, error: ErrorReply) {
        match error {
            None => self.applied += 1,
            Some(text) if format == Format::Rdb && ErrorCode::of(&text) == ErrorCode::BusyKey => {
                self.existing += 1
            }
            Some(text) => {
                self.failed += 1;
                self.add_message(format!("Failed: {}: {text}", request.label));
            }
        }
    }

    pub(super) fn describe(&self, format: Format, dry_run: bool) -> String {
        let unit = if format == Format::Aof { "commands" } else { "keys" };
        let mut line = match dry_run {
            true if self.unverified => {
                format!(
                    "The file is well-formed, but was edited or has no checksum. It has {} {unit}",
                    self.total
                )
            }
            true => format!("The file is intact and has {} {unit}", self.total),
            false => format!("{} of {} {unit} were replayed", self.applied, self.total),
        };
        for (count, what) in [
            (self.existing, "already exist (--replace overwrites them)"),
            (self.expired, "have expired"),
            (self.skipped, "skipped"),
            (self.slot_moves, "skipped as part of a slot move"),
            (self.duplicates, "skipped as duplicates from an earlier file"),
            (self.filtered, "excluded by the filter"),
            (self.stream_state, "skipped because the stream has moved on"),
            (self.renumbered, "added to a stream under a new ID"),
            (self.failed, "failed"),
            (self.evicted, "keys were evicted meanwhile"),
        ] {
            if count > 0 {
                line += &format!(", {count} {what}");
            }
        }
        [&self.messages[..], &[line + "."]].concat().join("\n")
    }
}

/// A file, and the part of it to use.
pub(super) struct Input<'a> {
    pub(super) format: Format,
    pub(super) source: Box<dyn Read + 'a>,
    pub(super) filter: &'a Filter,
}

/// Validates the whole file without sending any request.
pub(super) fn check(input: Input<'_>, summary: &mut Summary) -> anyhow::Result<()> {
    match input.format {
        Format::Aof => read_commands(input, summary, |summary, commands| {
            summary.selected += 1;
            commands.iter().for_each(|command| summary.deleted.on_command(command));
            Ok(())
        }),
        Format::Rdb => read_keys(input, summary, |_, _, _| Ok(())),
    }
}

/// Adds the memory that a replay would need. A command counts with the size of its arguments.
pub(super) fn measure(input: Input<'_>, demand: &mut Demand) -> anyhow::Result<()> {
    let summary = &mut Summary::default();
    match input.format {
        Format::Aof => read_commands(input, summary, |_, commands| {
            let arguments = commands.iter().flat_map(|(_, words)| &words[1..]);
            demand.add(&Request::new(&commands), arguments.map(|word| word.len() as u64).sum());
            Ok(())
        }),
        Format::Rdb => read_keys(input, summary, |_, db, entry| {
            let bytes = entry.key.len() + entry.value.as_ref().content_bytes();
            demand.add_key(db, &entry.key, bytes as u64 + KEY_OVERHEAD_BYTES)
        }),
    }
}

/// Prints what a replay would send: one line per key or command, starting with its database.
pub(super) fn show(input: Input<'_>, summary: &mut Summary) -> anyhow::Result<()> {
    match input.format {
        Format::Aof => read_commands(input, summary, |_, commands| {
            let mut lines = Vec::from_iter(commands.iter().map(|(db, words)| line(*db, words)));
            if let [(db, _), _, ..] = commands[..] {
                lines.insert(0, line(db, &[b"MULTI"]));
                lines.push(line(db, &[b"EXEC"]));
            }
            print_line(&lines.join("\n"))
        }),
        Format::Rdb => {
            read_keys(input, summary, |_, db, entry| print_line(&line(db, &[&entry.key])))
        }
    }
}

/// Quotes and escapes the words, as `MONITOR` does.
fn line(db: u16, words: &[&[u8]]) -> String {
    let quoted = words.iter().map(|word| format!("\"{}\"", word.escape_ascii()));
    format!("[{db}] {}", Vec::from_iter(quoted).join(" "))
}

/// Sends the file to the masters.
pub(super) fn replay(
    input: Input<'_>,
    router: &mut Router,
    replace: bool,
    summary: &mut Summary,
) -> anyhow::Result<()> {
    let outcome = match input.format {
        Format::Aof => send_commands(input, summary, router),
        Format::Rdb => restore_keys(input, summary, router, replace),
    };
    outcome.with_context(|| {
        let Summary { applied, failed, .. } = summary;
        format!("the replay stopped after {applied} were applied and {failed} failed")
    })
}

/// Sends one request at a time: a redirect in a pipeline would change the order.
fn send_commands(
    input: Input<'_>,
    summary: &mut Summary,
    router: &mut Router,
) -> anyhow::Result<()> {
    let mut streams = StreamReplay::new(summary.deleted.clone());
    let outcome = read_commands(input, summary, |summary, logged| {
        let mut commands = Vec::new();
        for command in logged {
            commands.extend(streams.adapt(router, command)?);
        }
        if commands.is_empty() {
            summary.stream_state += 1;
        } else {
            let request = Request::new(&commands);
            summary.record(Format::Aof, &request, router.send(&request)?);
        }
        Ok(())
    });
    summary.renumbered += streams.renumbered_count;
    outcome
}

/// What the annotations say about the next command or transaction.
#[derive(Default)]
struct Marks {
    is_slot_move: bool,
    is_duplicate: bool,
}

fn read_commands(
    Input { mut source, filter, .. }: Input<'_>,
    summary: &mut Summary,
    mut send: impl FnMut(&mut Summary, Vec<Command<'_>>) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let mut parser = StreamParser::new(ReplOffset(0), 0, LIMITS);
    let mut chunk = vec![0; CHUNK_BYTES];
    let mut bytes = 0;
    let mut valid_bytes = 0;
    let mut marks = Marks::default();
    let mut verifier = Verifier::default();
    loop {
        let read = source.read(&mut chunk)?;
        if read == 0 {
            ensure!(
                valid_bytes == bytes,
                "it ends inside the command or transaction at offset {valid_bytes}"
            );
            summary.unverified |= !verifier.is_verified();
            return Ok(());
        }
        bytes += read as u64;
        parser.feed(&chunk[..read]);
        while let Some(unit) = parser
            .next_unit()
            .with_context(|| format!("it is damaged after offset {valid_bytes}"))?
        {
            valid_bytes = unit.end.0;
            verifier.on_unit(&unit).context("it is damaged")?;
            if unit.is_empty() {
                marks.is_slot_move |= unit.bytes() == SLOT_MOVE_MARK;
                marks.is_duplicate |= WriteId::from_annotation(unit.bytes())
                    .is_some_and(|id| !summary.seen.insert(id));
            } else if let Some(commands) =
                select(&unit, std::mem::take(&mut marks), filter, summary)
            {
                send(summary, commands)?;
            }
        }
    }
}

/// Returns the unit's commands to replay, or counts why there are none.
fn select<'u>(
    unit: &Unit<'u>,
    marks: Marks,
    filter: &Filter,
    summary: &mut Summary,
) -> Option<Vec<Command<'u>>> {
    let mut commands: Vec<Command<'u>> =
        unit.commands().map(|(db, args)| (db, args.iter().collect())).collect();
    let has_command = |name: &&str| {
        commands.iter().any(|(_, words)| words[0].eq_ignore_ascii_case(name.as_bytes()))
    };
    let is_flush = unit.commands().any(|(_, argv)| slotward_regions::is_empty_command(argv));
    let excluded = NOT_REPLAYED.into_iter().find(has_command).or(is_flush.then_some("a flush"));
    remove_bookkeeping(&mut commands);
    summary.total += 1;
    if marks.is_duplicate {
        summary.duplicates += 1;
    } else if marks.is_slot_move {
        summary.slot_moves += 1;
    } else if !unit.commands().any(|(_, argv)| filter.selects_command(argv)) {
        summary.filtered += 1;
    } else if let Some(name) = excluded {
        summary.skipped += 1;
        summary.add_message(format!("Skipped: {name}, which would also affect newer data"));
    } else if commands.is_empty() {
        summary.stream_state += 1;
    } else if commands.iter().all(|(_, words)| sets_past_expiry(words)) {
        // It would delete a newer value.
        summary.expired += 1;
        summary.add_message(format!("Expired: {}", Request::new(&commands).label));
    } else {
        return Some(commands);
    }
    None
}

/// Whether a logged `SET` has an expiry time that has passed.
fn sets_past_expiry(words: &[&[u8]]) -> bool {
    let [name, _, _, options @ ..] = words else { return false };
    let is_past = |at| {
        String::from_utf8_lossy(at)
            .parse()
            .is_ok_and(|at: i64| at <= Timestamp::now().as_millisecond())
    };
    name.eq_ignore_ascii_case(b"SET")
        && options.windows(2).any(|pair| pair[0].eq_ignore_ascii_case(b"PXAT") && is_past(pair[1]))
}

fn read_keys(
    Input { source, filter, .. }: Input<'_>,
    summary: &mut Summary,
    mut send: impl FnMut(&mut Summary, u16, &Entry) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let limits = EncodingLimits { module_types: ModuleTypes::OPAQUE, ..EncodingLimits::default() };
    let mut reader = Reader::new(source, &limits, ReadLimits::NONE);
    let mut db = 0;
    loop {
        let at = reader.position();
        match reader.next_event().with_context(|| format!("it cannot be read after offset {at}"))? {
            Event::Select(number) => db = u16::try_from(number).context("no such database")?,
            Event::Entry(entry) => {
                summary.total += 1;
                let now = Timestamp::now().as_millisecond();
                if !filter.selects_key(&entry.key) {
                    summary.filtered += 1;
                } else if entry.expires_at.is_some_and(|at| at.0 <= now) {
                    // With REPLACE, restoring an expired key would delete the existing key.
                    summary.expired += 1;
                } else {
                    send(summary, db, &entry)?;
                }
            }
            Event::End => return Ok(()),
            _ => {}
        }
    }
}

fn restore_keys(
    input: Input<'_>,
    summary: &mut Summary,
    router: &mut Router,
    replace: bool,
) -> anyhow::Result<()> {
    let mut flush = |summary: &mut Summary, batch: &mut Vec<Request>| {
        let errors = router.send_all(batch)?;
        for (request, error) in batch.drain(..).zip(errors) {
            summary.record(Format::Rdb, &request, error);
        }
        anyhow::Ok(())
    };
    let mut batch = Vec::new();
    let mut batch_db = 0;
    let mut bytes = 0;
    read_keys(input, summary, |summary, db, entry| {
        if db != batch_db || batch.len() >= BATCH_KEYS || bytes >= BATCH_BYTES {
            flush(summary, &mut batch)?;
            batch_db = db;
            bytes = 0;
        }
        let expiry = entry.expires_at.map_or(0, |at| at.0).to_string();
        let value = dump(&entry.value.as_ref(), false);
        let mut words = vec![&b"RESTORE"[..], &entry.key, expiry.as_bytes(), &value, b"ABSTTL"];
        words.extend(replace.then_some(&b"REPLACE"[..]));
        let request = Request::new(&[(db, words)]);
        bytes += request.encoded_len();
        batch.push(request);
        Ok(())
    })?;
    flush(summary, &mut batch)
}

#[cfg(test)]
mod tests {
    use slotward_resp::encode_command;

    use super::*;

    fn log(commands: &[&str]) -> Vec<u8> {
        let mut bytes = Vec::new();
        for command in commands {
            encode_command(&mut bytes, command.split(' ').map(str::as_bytes).collect::<Vec<_>>());
        }
        bytes
    }

    fn check_all(format: Format, bytes: &[u8], summary: &mut Summary) -> anyhow::Result<()> {
        check(Input { format, source: Box::new(bytes), filter: &Filter::default() }, summary)
    }

    #[test]
    fn transactions_count_once_and_flushes_are_skipped() {
        let bytes = log(&["SELECT 0", "SET a 1", "MULTI", "INCR b", "INCR b", "EXEC", "flushall"]);
        let mut summary = Summary::default();
        check_all(Format::Aof, &bytes, &mut summary).unwrap();
        assert_eq!((summary.total, summary.skipped), (3, 1));
    }

    #[test]
    fn damage_is_an_error() {
        let error = |format, bytes: &[u8]| {
            check_all(format, bytes, &mut Summary::default()).unwrap_err().to_string()
        };
        assert!(error(Format::Aof, &log(&["SET a 1", "MULTI", "INCR b"])).ends_with("offset 27"));
        assert!(error(Format::Aof, b"text").contains("damaged"));
        assert!(error(Format::Rdb, b"REDIS0011").contains("cannot be read"));
    }
}
