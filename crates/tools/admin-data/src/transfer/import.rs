//! `slotward import`.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, ensure};
use clap::Args;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use slotward_admin_client::access::Access;
use slotward_admin_client::stop;
use slotward_transfer::{Error, ImportCounts, Importer, Line, LineParser};

use super::{Meter, connect, interruptible, keys, report};

/// Fits the largest string even if every byte is escaped.
const LINE_BYTES_MAX: u64 = 4 << 30;
/// A line that does not start with an object is rejected after this many bytes.
const PREFIX_BYTES: u64 = 64 << 10;

const UNCHANGED: &str = "nothing was imported";

/// The options of `import`.
#[derive(Debug, Clone, Args)]
pub struct Options {
    /// The file to read; - is the standard input
    file: PathBuf,
    /// Overwrite existing keys instead of keeping them
    #[arg(long)]
    replace: bool,
    /// The database to write to; 0 unless the URL or profile names one
    #[arg(long, value_name = "NUMBER")]
    db: Option<u32>,
    /// Continue even if the keys may not fit in maxmemory
    #[arg(long)]
    allow_eviction: bool,
    /// Only validate the file; needs no server
    #[arg(long)]
    dry_run: bool,
}

/// Runs `import`.
pub fn run(access: &Access, options: &Options) -> ExitCode {
    super::run(import(access, options))
}

async fn import(access: &Access, options: &Options) -> anyhow::Result<()> {
    let mut file =
        open(&options.file).with_context(|| format!("cannot read {}", options.file.display()))?;
    if options.dry_run {
        report(&format!("The file is valid and holds {}.", keys(validate(&file)?.keys)));
        return Ok(());
    }
    let router = connect(access, options.db).await?;
    let mut importer = Importer::start(router, options.replace).await.context(UNCHANGED)?;
    let total = prepare(&mut file, &mut importer, options).await.context(UNCHANGED)?;
    let outcome = interruptible(write(&file, &mut importer, total)).await;
    summarize(importer.counts());
    if let Err(error) = &outcome
        && let Some(Error::Connection(..)) = error.downcast_ref()
    {
        report("If a master has failed, it may have lost keys that are counted as imported.");
    }
    outcome.context("the import is incomplete")
}

fn open(path: &Path) -> io::Result<File> {
    match path.to_str() {
        Some("-") => Ok(io::stdin().as_fd().try_clone_to_owned()?.into()),
        _ if path.is_dir() => Err(io::ErrorKind::IsADirectory.into()),
        _ => File::open(path),
    }
}

/// Checks all that can be checked before the first write. Returns the number of keys, if it is known.
async fn prepare(
    file: &mut File,
    importer: &mut Importer,
    options: &Options,
) -> anyhow::Result<Option<u64>> {
    if !options.allow_eviction {
        importer.forbid_eviction().await?;
    }
    // A pipe can be read only once.
    if !file.metadata()?.is_file() {
        return Ok(None);
    }
    let start = SeekFrom::Start(file.stream_position()?);
    let totals = validate(file)?;
    file.seek(start)?;
    if !options.allow_eviction && !importer.fits_anywhere(totals.memory_bytes).await? {
        let mut lines = Lines::new(file);
        while let Some(line) = lines.next()? {
            importer.plan(line).await?;
        }
        importer.check_plan().await?;
        file.seek(start)?;
    }
    Ok(Some(totals.keys))
}

#[derive(Default)]
struct Totals {
    keys: u64,
    memory_bytes: u64,
}

fn validate(file: &File) -> anyhow::Result<Totals> {
    let mut lines = Lines::new(file);
    let mut meter = Meter::new("Validating", None);
    let mut totals = Totals::default();
    while let Some(line) = lines.next()? {
        totals.keys += u64::from(line.is_key());
        totals.memory_bytes += line.memory_bytes();
        meter.set(totals.keys);
    }
    Ok(totals)
}

async fn write(file: &File, importer: &mut Importer, total: Option<u64>) -> anyhow::Result<()> {
    let mut lines = Lines::new(file);
    let mut meter = Meter::new("Importing", total);
    let mut count = 0;
    let end = loop {
        match lines.next() {
            Ok(Some(line)) => {
                count += u64::from(line.is_key());
                importer.push(line).await?;
                meter.set(count);
            }
            end => break end,
        }
    };
    importer.finish().await?;
    end?;
    ensure!(total.is_none_or(|total| total == count), "the file changed after it was validated");
    Ok(())
}

fn summarize(counts: ImportCounts) {
    report(&format!("Imported {}.", keys(counts.imported)));
    for (count, before, after) in [
        (counts.existing, "Kept", "that already existed; --replace overwrites existing keys"),
        (counts.expired, "Skipped", "whose expiry time has passed"),
        (counts.unconfirmed, "No reply came for", "that may have been imported"),
        (
            counts.evicted,
            "Warning: the servers evicted",
            "during the import to stay within maxmemory",
        ),
    ] {
        if count > 0 {
            report(&format!("{before} {} {after}.", keys(count)));
        }
    }
    if counts.rules > 0 {
        report(&format!("Compaction rules created: {}.", counts.rules));
    }
    if counts.unlinked > 0 {
        report(&format!(
            "Compaction rules skipped because a series is missing or in another slot: {}.",
            counts.unlinked
        ));
    }
    if counts.unmonitored > 0 {
        report(
            "Evictions during the import could not be checked: that needs the permission +info.",
        );
    }
}

struct Lines<'f> {
    input: BufReader<InterruptibleFile<'f>>,
    parser: LineParser,
    number: u64,
}

impl Lines<'_> {
    fn new(file: &File) -> Lines<'_> {
        Lines {
            input: BufReader::with_capacity(1 << 16, InterruptibleFile(file)),
            parser: LineParser::default(),
            number: 0,
        }
    }

    fn check_end(&self) -> anyhow::Result<()> {
        // An export that fails at its start prints nothing.
        ensure!(self.number > 0, "the input is empty: check the command that has written it");
        ensure!(
            self.parser.unfinished_exports() <= 0,
            "the export lacks its last line, so it has failed or was cut off: export the keys again. \
             To import this part anyway, remove its first line"
        );
        Ok(())
    }

    fn next(&mut self) -> anyhow::Result<Option<Line>> {
        loop {
            let mut text = Vec::new();
            if self.input.by_ref().take(PREFIX_BYTES).read_until(b'\n', &mut text)? == 0 {
                return self.check_end().map(|()| None);
            }
            self.number += 1;
            let start = slotward_config::strip_bom(&text).unwrap_or(&text).trim_ascii_start();
            if !text.ends_with(b"\n") && matches!(start.first(), None | Some(b'{')) {
                let bytes =
                    self.input.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut text)?;
                ensure!((bytes as u64) < LINE_BYTES_MAX, "line {} exceeds 4 GiB", self.number);
            }
            if let Some(line) = self.parser.parse(self.number, &text)? {
                return Ok(Some(line));
            }
        }
    }
}

/// Fails after `SIGINT` or `SIGTERM`, even while it waits for a pipe.
struct InterruptibleFile<'f>(&'f File);

impl Read for InterruptibleFile<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let interval = Timespec::try_from(Duration::from_millis(100)).map_err(io::Error::other)?;
        loop {
            stop::check().map_err(io::Error::other)?;
            if poll(&mut [PollFd::new(self.0, PollFlags::IN)], Some(&interval))? > 0 {
                return self.0.read(buffer);
            }
        }
    }
}
