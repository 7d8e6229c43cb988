//! Parses the replication stream into whole commands and transactions, preserving their raw bytes.

use std::ops::Range;

use slotward_resp::{Args, CommandDecoder, Decoded, Limits, ProtocolError, Span};
use slotward_types::ReplOffset;

/// An invalid replication stream. The link must be closed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs)]
pub enum StreamError {
    #[error("the command stream is damaged: {0}")]
    Protocol(#[from] ProtocolError),
    #[error("the command stream is damaged: byte {0:#04x} where a command begins")]
    NoCommand(u8),
    #[error("the master's stream selects database {0}, which this server does not have")]
    BadDatabase(String),
    #[error("the command stream is damaged: unexpected {0}")]
    Misplaced(&'static str),
    #[error("the master's stream has a command larger than {0} bytes")]
    TooLong(usize),
}

/// Parser options. A transaction may have any size, since the master has already acknowledged it.
#[derive(Debug, Clone, Copy)]
pub struct StreamLimits {
    /// The number of databases.
    pub databases: u16,
    /// Whether to skip `#` annotation lines between units, as in an AOF.
    pub annotated: bool,
}

/// In a rollback file, the annotation before a command or transaction that was part of a slot move.
/// Replaying it would overwrite or delete keys on the slot's owner.
pub const SLOT_MOVE_MARK: &[u8] = b"#SLOT-MOVE\r\n";

/// Maximum size of one command, whose arguments are addressed with 32 bits here as on the master.
const COMMAND_BYTES_MAX: usize = u32::MAX as usize;
/// Maximum annotation length. A longer one is treated as corruption.
const ANNOTATION_BYTES_MAX: usize = 1024;

/// Finds commands and transactions in the master's stream, and tracks its database.
pub struct StreamParser {
    buffer: Vec<u8>,
    /// Buffer index of the current unit.
    start: usize,
    /// Buffer index of the next command.
    at: usize,
    /// The stream's offset at `start`.
    offset: u64,
    decoder: CommandDecoder,
    /// The arguments, each relative to the start of its command.
    spans: Vec<Span>,
    commands: Vec<ParsedCommand>,
    in_transaction: bool,
    /// Units returned to the caller; their spans and commands come first.
    parsed: Vec<ParsedUnit>,
    /// A parse error that follows the units in `parsed`.
    failure: Option<StreamError>,
    db: u16,
    ack_requested: bool,
    /// The current unit is only a control command.
    is_control: bool,
    has_attachments: bool,
    timestamp_s: Option<i64>,
    limits: StreamLimits,
}

/// The location of a parsed command.
#[derive(Debug, Clone, Copy)]
struct ParsedCommand {
    db: u16,
    /// The buffer index of its first byte.
    start: usize,
    /// The index after its last span.
    spans_end: usize,
}

/// The location of a parsed unit.
#[derive(Debug)]
struct ParsedUnit {
    /// The range in the buffer.
    bytes: Range<usize>,
    commands: Range<usize>,
    end: ReplOffset,
    db: u16,
    ack_requested: bool,
    is_control: bool,
    has_attachments: bool,
    timestamp_s: Option<i64>,
}

/// A command or transaction that the replica applies atomically. It may have no commands (`SELECT`,
/// `PING`), but still advances the offset.
pub struct Unit<'p> {
    buffer: &'p [u8],
    bytes: &'p [u8],
    spans: &'p [Span],
    commands: &'p [ParsedCommand],
    /// Index of the unit's first span in `spans`.
    first_span: usize,
    /// The stream offset after the unit.
    pub end: ReplOffset,
    /// The database selected after the unit.
    pub db: u16,
    /// Whether the master asks for an acknowledgement.
    pub ack_requested: bool,
    /// Whether the unit is a control command (`PING`, `REPLCONF`), which the AOF omits.
    pub is_control: bool,
    /// Whether the unit may have [`attachments`](crate::attachments).
    pub has_attachments: bool,
    /// The master's Unix time in seconds, from `PING <second>`. Writes acknowledged before that
    /// second precede this unit; writes sent later follow it.
    pub timestamp_s: Option<i64>,
}

impl<'p> Unit<'p> {
    /// The bytes as the master sent them, `SELECT`, `MULTI` and `EXEC` included.
    pub fn bytes(&self) -> &'p [u8] {
        self.bytes
    }

    /// The number of commands to apply.
    pub fn len(&self) -> usize {
        self.commands.len()
    }

    /// Whether nothing is to be applied.
    pub fn is_empty(&self) -> bool {
        self.commands.is_empty()
    }

    /// The commands to be applied, with the database of each.
    pub fn commands(&self) -> impl ExactSizeIterator<Item = (u16, Args<'p>)> + use<'p> {
        let buffer = self.buffer;
        let spans = self.spans;
        let commands = self.commands;
        let first_span = self.first_span;
        (0..commands.len()).map(move |index| {
            let begin = if index == 0 { first_span } else { commands[index - 1].spans_end };
            let ParsedCommand { db, start, spans_end } = commands[index];
            (db, Args::new(&buffer[start..], &spans[begin..spans_end]))
        })
    }
}

/// Consecutive units.
pub struct Units<'p> {
    parser: &'p StreamParser,
}

impl<'p> Units<'p> {
    /// The number of units.
    pub fn len(&self) -> usize {
        self.parser.parsed.len()
    }

    /// Whether no complete unit is available yet.
    pub fn is_empty(&self) -> bool {
        self.parser.parsed.is_empty()
    }

    /// Iterates over the units.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = Unit<'p>> + use<'p> {
        let parser = self.parser;
        parser.parsed.iter().map(|found| parser.unit(found))
    }

    /// Returns the unit at `index`.
    ///
    /// # Panics
    /// If `index` is out of bounds.
    pub fn get(&self, index: usize) -> Unit<'p> {
        self.parser.unit(&self.parser.parsed[index])
    }

    /// The raw bytes of a range of units.
    ///
    /// # Panics
    /// If the range is out of bounds.
    pub fn bytes(&self, range: Range<usize>) -> &'p [u8] {
        match &self.parser.parsed[range] {
            [] => &[],
            [one] => &self.parser.buffer[one.bytes.clone()],
            [first, .., last] => &self.parser.buffer[first.bytes.start..last.bytes.end],
        }
    }
}

impl StreamParser {
    /// Creates a parser that starts at `offset`, in database `db`.
    pub fn new(offset: ReplOffset, db: u16, limits: StreamLimits) -> StreamParser {
        StreamParser {
            buffer: Vec::new(),
            start: 0,
            at: 0,
            offset: offset.0,
            decoder: CommandDecoder::default(),
            spans: Vec::new(),
            commands: Vec::new(),
            in_transaction: false,
            parsed: Vec::new(),
            failure: None,
            db,
            ack_requested: false,
            is_control: false,
            has_attachments: false,
            timestamp_s: None,
            limits,
        }
    }

    /// Buffers received bytes.
    pub fn feed(&mut self, bytes: &[u8]) {
        const RETAINED_BYTES: usize = 2 << 20;
        self.release_units();
        // Compact only once most of the buffer is consumed.
        if self.start == self.buffer.len() || self.start > self.buffer.len() / 2 {
            self.compact(RETAINED_BYTES);
        }
        self.buffer.extend_from_slice(bytes);
    }

    /// The number of bytes that were fed, and are in no returned unit.
    pub fn pending_bytes(&self) -> usize {
        self.buffer.len() - self.start
    }

    /// Frees all spare capacity. An incomplete unit is kept.
    pub fn release_buffers(&mut self) {
        self.release_units();
        self.compact(0);
    }

    /// Discards the consumed bytes. No parsed unit may refer to them.
    fn compact(&mut self, retained_bytes: usize) {
        fn shrink<T>(items: &mut Vec<T>, retained_bytes: usize) {
            items.shrink_to((retained_bytes / size_of::<T>()).max(2 * items.len()));
        }
        self.buffer.drain(..self.start);
        self.commands.iter_mut().for_each(|command| command.start -= self.start);
        self.at -= self.start;
        self.start = 0;
        shrink(&mut self.buffer, retained_bytes);
        shrink(&mut self.spans, retained_bytes);
        shrink(&mut self.commands, retained_bytes);
        shrink(&mut self.parsed, retained_bytes);
    }

    fn release_units(&mut self) {
        let Some(last) = self.parsed.last() else { return };
        let commands = last.commands.end;
        let spans = self.commands[..commands].last().map_or(0, |command| command.spans_end);
        self.parsed.clear();
        self.spans.drain(..spans);
        self.commands.drain(..commands);
        self.commands.iter_mut().for_each(|command| command.spans_end -= spans);
    }

    /// The stream offset after the last returned unit.
    pub fn offset(&self) -> ReplOffset {
        ReplOffset(self.offset)
    }

    /// The next whole unit; `None` if more bytes are needed.
    ///
    /// # Errors
    /// If the stream is invalid. The error is permanent.
    pub fn next_unit(&mut self) -> Result<Option<Unit<'_>>, StreamError> {
        Ok(self.next_units(1)?.iter().next())
    }

    /// The next whole units, at most `max`; none if more bytes are needed.
    ///
    /// # Errors
    /// If the stream is invalid. The error is permanent.
    pub fn next_units(&mut self, max: usize) -> Result<Units<'_>, StreamError> {
        self.release_units();
        while self.parsed.len() < max && self.failure.is_none() {
            match self.find_unit() {
                Ok(true) => {}
                Ok(false) => break,
                Err(error) => self.failure = Some(error),
            }
        }
        match &self.failure {
            // Return the valid units before reporting the error.
            Some(error) if self.parsed.is_empty() => Err(error.clone()),
            _ => Ok(Units { parser: self }),
        }
    }

    /// The result of the last [`StreamParser::next_units`], until more bytes are fed.
    pub fn last_units(&self) -> Units<'_> {
        Units { parser: self }
    }

    /// Finds one more whole unit; false if more bytes are needed.
    fn find_unit(&mut self) -> Result<bool, StreamError> {
        loop {
            let Some(end) = self.next_command()? else { return Ok(false) };
            let start = std::mem::replace(&mut self.at, end);
            self.on_command(start)?;
            // The offset advances only by whole transactions. If the link breaks inside one, the
            // replica has applied none of it, and resumes from its `MULTI`.
            if !self.in_transaction {
                let first = self.parsed.last().map_or(0, |parsed| parsed.commands.end);
                self.offset += (self.at - self.start) as u64;
                self.parsed.push(ParsedUnit {
                    bytes: self.start..self.at,
                    commands: first..self.commands.len(),
                    end: ReplOffset(self.offset),
                    db: self.db,
                    ack_requested: std::mem::take(&mut self.ack_requested),
                    is_control: std::mem::take(&mut self.is_control),
                    has_attachments: std::mem::take(&mut self.has_attachments),
                    timestamp_s: self.timestamp_s.take(),
                });
                self.start = self.at;
                return Ok(true);
            }
        }
    }

    /// Decodes one command, appends its spans to `spans`, and returns its end index.
    fn next_command(&mut self) -> Result<Option<usize>, StreamError> {
        match self.buffer.get(self.at) {
            None => return Ok(None),
            Some(b'*') => {}
            // A master that is busy keeps the link alive with empty lines.
            Some(b'\n') => return Ok(Some(self.at + 1)),
            Some(b'#') if self.limits.annotated => return self.annotation(),
            Some(other) => return Err(StreamError::NoCommand(*other)),
        }
        let limits = Limits { bulk_bytes_max: COMMAND_BYTES_MAX, ..Limits::default() };
        let end = self.buffer.len().min(self.at + COMMAND_BYTES_MAX);
        let input = &mut self.buffer[self.at..end];
        match self.decoder.decode(input, 0, &mut self.spans, &limits)? {
            Decoded::Command { end } => Ok(Some(self.at + end)),
            Decoded::Incomplete { .. } if input.len() == COMMAND_BYTES_MAX => {
                Err(StreamError::TooLong(COMMAND_BYTES_MAX))
            }
            Decoded::Incomplete { .. } => Ok(None),
        }
    }

    /// The index after a line of annotation.
    fn annotation(&self) -> Result<Option<usize>, StreamError> {
        let rest = &self.buffer[self.at..];
        let rest = &rest[..rest.len().min(ANNOTATION_BYTES_MAX)];
        match rest.iter().position(|byte| *byte == b'\n') {
            Some(len) => Ok(Some(self.at + len + 1)),
            None if rest.len() == ANNOTATION_BYTES_MAX => Err(StreamError::NoCommand(b'#')),
            None => Ok(None),
        }
    }

    /// Handles the command decoded at `start`: control commands take effect here, others are queued.
    fn on_command(&mut self, start: usize) -> Result<(), StreamError> {
        let begin = self.commands.last().map_or(0, |command| command.spans_end);
        let args = Args::new(&self.buffer[start..], &self.spans[begin..]);
        let is_command =
            |name: &str| args.get(0).is_some_and(|arg| arg.eq_ignore_ascii_case(name.as_bytes()));
        if args.is_empty() || is_command("ping") {
            self.is_control = !self.in_transaction;
            self.has_attachments = self.in_transaction;
            let timestamp_s = args.get(1).filter(|_| self.is_control);
            self.timestamp_s =
                timestamp_s.and_then(|text| std::str::from_utf8(text).ok()?.parse().ok());
        } else if is_command("select") {
            self.db = self.parse_select(args)?;
        } else if is_command("multi") {
            if std::mem::replace(&mut self.in_transaction, true) {
                return Err(StreamError::Misplaced("MULTI"));
            }
        } else if is_command("exec") {
            if !std::mem::replace(&mut self.in_transaction, false) {
                return Err(StreamError::Misplaced("EXEC"));
            }
        } else if is_command("replconf") {
            self.is_control = !self.in_transaction;
            self.ack_requested |=
                args.get(1).is_some_and(|arg| arg.eq_ignore_ascii_case(b"getack"));
        } else {
            self.commands.push(ParsedCommand { db: self.db, start, spans_end: self.spans.len() });
            return Ok(());
        }
        self.spans.truncate(begin);
        Ok(())
    }

    fn parse_select(&self, args: Args<'_>) -> Result<u16, StreamError> {
        let text = args.get(1).map(String::from_utf8_lossy).unwrap_or_default();
        let db = text.parse().ok().filter(|db| *db < self.limits.databases);
        db.ok_or_else(|| StreamError::BadDatabase(text.into_owned()))
    }

    fn unit(&self, parsed: &ParsedUnit) -> Unit<'_> {
        let before = self.commands[..parsed.commands.start].last();
        Unit {
            buffer: &self.buffer,
            bytes: &self.buffer[parsed.bytes.clone()],
            spans: &self.spans,
            commands: &self.commands[parsed.commands.clone()],
            first_span: before.map_or(0, |command| command.spans_end),
            end: parsed.end,
            db: parsed.db,
            ack_requested: parsed.ack_requested,
            is_control: parsed.is_control,
            has_attachments: parsed.has_attachments,
            timestamp_s: parsed.timestamp_s,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use slotward_resp::encode_command;

    const LIMITS: StreamLimits = StreamLimits { databases: 16, annotated: false };

    fn encode(commands: &[&str]) -> Vec<u8> {
        let mut bytes = Vec::new();
        for command in commands {
            let words: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
            encode_command(&mut bytes, words);
        }
        bytes
    }

    /// Feeds `bytes` in chunks of `chunk_size` and formats each unit as `db:command,…`. Checks that
    /// the offsets add up.
    fn units(bytes: &[u8], chunk_size: usize) -> Result<Vec<String>, StreamError> {
        let mut parser = StreamParser::new(ReplOffset(1000), 0, LIMITS);
        let (mut seen, mut verbatim) = (Vec::new(), Vec::new());
        for (number, chunk_size) in bytes.chunks(chunk_size).enumerate() {
            parser.feed(chunk_size);
            // One by one, or several at once.
            while let found = parser.next_units(number % 3 + 1)?
                && !found.is_empty()
            {
                assert_eq!(
                    found.bytes(0..found.len()).len(),
                    found.iter().map(|unit| unit.bytes().len()).sum::<usize>()
                );
                for unit in found.iter() {
                    verbatim.extend_from_slice(unit.bytes());
                    assert_eq!(unit.end.0, 1000 + verbatim.len() as u64);
                    let words = |args: Args<'_>| {
                        let words: Vec<_> = args.iter().map(String::from_utf8_lossy).collect();
                        words.join(" ")
                    };
                    let mut text: Vec<String> =
                        unit.commands().map(|(db, args)| format!("{db}:{}", words(args))).collect();
                    if unit.ack_requested {
                        text.push("ack".to_owned());
                    }
                    text.extend(
                        unit.timestamp_s.map(|timestamp_s| format!("second {timestamp_s}")),
                    );
                    seen.push(text.join(","));
                }
            }
            if number % 2 == 1 {
                parser.release_buffers();
            }
        }
        assert_eq!(verbatim, bytes[..verbatim.len()]);
        Ok(seen)
    }

    #[test]
    fn units_with_their_databases() {
        for (why, commands, want) in [
            ("plain commands", vec!["SET a 1", "DEL b"], vec!["0:SET a 1", "0:DEL b"]),
            ("a database", vec!["SELECT 3", "SET a 1"], vec!["", "3:SET a 1"]),
            ("keepalives have bytes, not effects", vec!["PING", "SET a 1"], vec!["", "0:SET a 1"]),
            (
                "a transaction is one unit, whatever database it selects",
                vec!["MULTI", "SET a 1", "SELECT 2", "SET b 2", "EXEC", "DEL c"],
                vec!["0:SET a 1,2:SET b 2", "2:DEL c"],
            ),
            ("an acknowledgement request", vec!["REPLCONF GETACK *"], vec!["ack"]),
            (
                "a timestamp",
                vec!["PING 1795255200", "PING", "PING x"],
                vec!["second 1795255200", "", ""],
            ),
            ("half a transaction waits", vec!["MULTI", "SET a 1"], vec![]),
        ] {
            let bytes = encode(&commands);
            for chunk_size in [1, 2, 7, 1000] {
                assert_eq!(
                    units(&bytes, chunk_size).unwrap(),
                    want,
                    "{why}, in pieces of {chunk_size}"
                );
            }
        }
    }

    #[test]
    fn invalid_streams_report_their_error() {
        let database = || StreamError::BadDatabase("16".to_owned());
        for (bytes, want) in [
            (encode(&["SELECT 16"]), database()),
            (encode(&["EXEC"]), StreamError::Misplaced("EXEC")),
            (encode(&["MULTI", "MULTI"]), StreamError::Misplaced("MULTI")),
            (b"SET a b\r\n".to_vec(), StreamError::NoCommand(b'S')),
        ] {
            assert_eq!(units(&bytes, 64), Err(want));
        }
    }

    #[test]
    fn a_transaction_may_exceed_a_gibibyte() {
        let mut command = Vec::new();
        slotward_resp::encode_command(&mut command, [&b"SET"[..], b"k", &vec![7; 64 << 20]]);
        let mut parser = StreamParser::new(ReplOffset(0), 0, LIMITS);
        parser.feed(&encode(&["MULTI"]));
        for _ in 0..17 {
            parser.feed(&command);
            assert!(parser.next_unit().unwrap().is_none());
        }
        parser.feed(&encode(&["DEL k", "EXEC"]));
        let unit = parser.next_unit().unwrap().unwrap();
        assert_eq!((unit.len(), &unit.commands().last().unwrap().1[0]), (18, &b"DEL"[..]));
    }

    #[test]
    fn empty_lines_count_as_bytes() {
        let mut bytes = b"\n".to_vec();
        bytes.extend(encode(&["SET a 1"]));
        assert_eq!(units(&bytes, 3).unwrap(), ["", "0:SET a 1"]);
    }

    proptest! {
        #[test]
        fn random_input_never_panics(noise in prop::collection::vec(prop::sample::select(&b"*$012\r\nSEMULTI"[..]), 0..80)) {
            let _ = units(&noise, 5);
        }
    }
}
