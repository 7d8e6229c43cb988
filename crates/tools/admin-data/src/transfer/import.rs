//! `slotward import`.

use std::fs::File;
use std::io::{self, Seek, SeekFrom};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, ensure};
use clap::Args;
use slotward_admin_client::access::Access;
use slotward_transfer::{Error, ImportCounts, Importer};

use super::lines::Lines;
use super::{Meter, connect, interruptible, keys, report};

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
        let mut lines = Lines::new(file)?;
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
    let mut lines = Lines::new(file)?;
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
    let mut lines = Lines::new(file)?;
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
