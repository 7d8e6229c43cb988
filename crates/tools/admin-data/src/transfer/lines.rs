//! Reads the lines of an import in order, while other threads parse the next ones.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::sync::mpsc::{self, Receiver};
use std::time::Duration;

use anyhow::{anyhow, ensure};
use rayon_core::{ThreadPool, ThreadPoolBuilder};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use slotward_admin_client::stop;
use slotward_transfer::{Error, Line, LineParser};

/// Fits the largest string even if every byte is escaped.
const LINE_BYTES_MAX: u64 = 4 << 30;
/// A line that does not start with an object is rejected after this many bytes.
const PREFIX_BYTES: u64 = 64 << 10;
/// A batch has the lines that one read has completed.
const READ_BYTES: usize = 64 << 10;
/// No further batch is read while the waiting ones have this much text.
const AHEAD_BYTES_MAX: usize = 1 << 20;

pub(super) struct Lines<'f> {
    input: BufReader<InterruptibleFile<'f>>,
    /// The number of lines read.
    count: u64,
    /// Set once nothing more is read. An error is reported after the lines before it.
    end: Option<anyhow::Result<()>>,
    pool: ThreadPool,
    /// The batches that are being parsed, with their sizes.
    ahead: VecDeque<(usize, Receiver<Parsed>)>,
    current: std::vec::IntoIter<Result<Line, Error>>,
    /// See [`LineParser::unfinished_exports`].
    unfinished_exports: i64,
}

struct Parsed {
    lines: Vec<Result<Line, Error>>,
    unfinished_exports: i64,
}

impl Lines<'_> {
    pub(super) fn new(file: &File) -> anyhow::Result<Lines<'_>> {
        Ok(Lines {
            input: BufReader::with_capacity(READ_BYTES, InterruptibleFile(file)),
            count: 0,
            end: None,
            pool: ThreadPoolBuilder::new().num_threads(super::threads()).build()?,
            ahead: VecDeque::new(),
            current: Vec::new().into_iter(),
            unfinished_exports: 0,
        })
    }

    pub(super) fn next(&mut self) -> anyhow::Result<Option<Line>> {
        loop {
            if let Some(line) = self.current.next() {
                return Ok(Some(line?));
            }
            while self.end.is_none() && (self.ahead.is_empty() || self.may_read_ahead()) {
                self.read_batch();
            }
            let Some((_, parsed)) = self.ahead.pop_front() else {
                self.end.replace(Ok(())).transpose()?;
                return self.check_end().map(|()| None);
            };
            let parsed = parsed.recv()?;
            self.unfinished_exports += parsed.unfinished_exports;
            self.current = parsed.lines.into_iter();
        }
    }

    /// Lines that have arrived must not wait for a pipe's next ones.
    fn may_read_ahead(&self) -> bool {
        self.ahead.iter().map(|(bytes, _)| bytes).sum::<usize>() < AHEAD_BYTES_MAX
            && self.input.get_ref().is_readable(Duration::ZERO).unwrap_or(false)
    }

    fn read_batch(&mut self) {
        let (first_number, mut text) = (self.count + 1, Vec::new());
        while self.end.is_none() && (text.is_empty() || self.input.buffer().contains(&b'\n')) {
            let start = text.len();
            if let Err(error) = self.read_line(&mut text) {
                text.truncate(start);
                self.end = Some(Err(error));
            } else if !text[start..].ends_with(b"\n") {
                // Either the input has ended, or only the start of a line was read. The parser says
                // more precisely what is wrong with such a line.
                let is_cut =
                    text.len() - start == PREFIX_BYTES as usize && !is_object(&text[start..]);
                let error = || anyhow!("line {} is not a JSON object", self.count);
                self.end = Some(if is_cut { Err(error()) } else { Ok(()) });
            }
        }
        let (sender, parsed) = mpsc::channel();
        self.ahead.push_back((text.len(), parsed));
        self.pool.spawn(move || {
            let mut parser = LineParser::default();
            let numbered = (first_number..).zip(text.split_inclusive(|byte| *byte == b'\n'));
            let lines =
                numbered.filter_map(|(number, line)| parser.parse(number, line).transpose());
            let lines = lines.collect();
            // The receiver is gone after an earlier line's error.
            let _sent =
                sender.send(Parsed { lines, unfinished_exports: parser.unfinished_exports() });
        });
    }

    fn read_line(&mut self, text: &mut Vec<u8>) -> anyhow::Result<()> {
        let start = text.len();
        if self.input.by_ref().take(PREFIX_BYTES).read_until(b'\n', text)? == 0 {
            return Ok(());
        }
        self.count += 1;
        if !text.ends_with(b"\n") && is_object(&text[start..]) {
            let bytes = self.input.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', text)?;
            ensure!((bytes as u64) < LINE_BYTES_MAX, "line {} exceeds 4 GiB", self.count);
        }
        Ok(())
    }

    fn check_end(&self) -> anyhow::Result<()> {
        // An export that fails at its start prints nothing.
        ensure!(self.count > 0, "the input is empty: check the command that has written it");
        ensure!(
            self.unfinished_exports <= 0,
            "the export lacks its last line, so it has failed or was cut off: export the keys again. \
             To import this part anyway, remove its first line"
        );
        Ok(())
    }
}

/// Whether a line with this start may hold an object.
fn is_object(start: &[u8]) -> bool {
    let text = slotward_config::strip_bom(start).unwrap_or(start);
    matches!(text.trim_ascii_start().first(), None | Some(b'{'))
}

/// Fails after `SIGINT` or `SIGTERM`, even while it waits for a pipe.
struct InterruptibleFile<'f>(&'f File);

impl InterruptibleFile<'_> {
    fn is_readable(&self, timeout: Duration) -> io::Result<bool> {
        let timeout = Timespec::try_from(timeout).map_err(io::Error::other)?;
        Ok(poll(&mut [PollFd::new(self.0, PollFlags::IN)], Some(&timeout))? > 0)
    }
}

impl Read for InterruptibleFile<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            stop::check().map_err(io::Error::other)?;
            if self.is_readable(Duration::from_millis(100))? {
                return self.0.read(buffer);
            }
        }
    }
}
