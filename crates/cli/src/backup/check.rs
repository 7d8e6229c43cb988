//! `slotward check backup`: whether backups are whole, and what of them is left over.

use std::collections::BTreeSet;
use std::io::{BufReader, Read};
use std::time::Duration;

use anyhow::Context;
use clap::Args;
use indicatif::{ProgressBar, ProgressStyle};
use jiff::Timestamp;
use slotward_keyspace::EncodingLimits;
use slotward_rdb::{Event, ReadLimits, Reader};
use slotward_replication::{StreamLimits, StreamParser};
use slotward_types::ReplOffset;

use super::losses;
use super::manifest::{Manifest, backups, increments};
use super::store::{self, FileSeal, Kept, Store, StoreOptions, Unsealing};
use crate::cluster::say;
use crate::stop;

const LIMITS: StreamLimits =
    StreamLimits { unit_bytes_max: 1 << 30, databases: u16::MAX, annotated: false };
const PIECE_BYTES: usize = 1 << 20;
/// What is younger may belong to a backup that is being taken.
const LEFT_OVER_AFTER: Duration = Duration::from_secs(24 * 3600);

#[derive(Debug, Args)]
pub(crate) struct Options {
    /// Where the backups are: a folder, or s3://BUCKET/PREFIX
    store: String,
    /// Look at this backup only
    #[arg(long)]
    name: Option<String>,
    /// Remove what interrupted backups have left behind a day ago or earlier
    #[arg(long)]
    fix: bool,
    #[command(flatten)]
    store_options: StoreOptions,
}

/// Whether all is well, afterwards.
pub(crate) fn run(options: &Options) -> anyhow::Result<bool> {
    stop::listen()?;
    let store = store::open(&options.store, &options.store_options)?;
    let names = match &options.name {
        Some(name) => vec![name.clone()],
        None => backups(&*store)?,
    };
    let mut is_whole = true;
    let mut known = BTreeSet::new();
    for name in &names {
        is_whole &= check_backup(&*store, name, &mut known)?;
    }
    let prefix = options.name.as_ref().map(|name| format!("{name}/")).unwrap_or_default();
    let mut left_over = store.list(&prefix)?;
    left_over.retain(|file| !known.contains(&file.name));
    is_whole &= tidy(&*store, &left_over, options.fix)?;
    if names.is_empty() {
        say("There is no backup.")?;
    }
    Ok(is_whole && !names.is_empty())
}

/// Tells of files that belong to no backup. Whether none is left that should go.
fn tidy(store: &dyn Store, left_over: &[Kept], fix: bool) -> anyhow::Result<bool> {
    let mut is_tidy = true;
    for Kept { name, bytes, age } in left_over {
        let is_old = age.is_some_and(|age| age >= LEFT_OVER_AFTER);
        if is_old && fix {
            store.remove(name)?;
            say(&format!("{name}: belonged to no backup, {bytes} bytes, removed"))?;
        } else if is_old {
            is_tidy = false;
            say(&format!("{name}: belongs to no backup, {bytes} bytes; --fix removes it"))?;
        } else {
            say(&format!("{name}: belongs to no backup yet, {bytes} bytes"))?;
        }
    }
    Ok(is_tidy)
}

fn check_backup(
    store: &dyn Store,
    name: &str,
    known: &mut BTreeSet<String>,
) -> anyhow::Result<bool> {
    known.insert(format!("{name}/manifest.json"));
    let manifest = match Manifest::read(store, name) {
        Ok(manifest) => manifest.with_context(|| format!("there is no backup {name}"))?,
        Err(error) => {
            say(&format!("{name}: {error:#}. It cannot be restored."))?;
            // Its files are not known, and not to be taken for left over.
            known.extend(store.list(&format!("{name}/"))?.into_iter().map(|file| file.name));
            return Ok(false);
        }
    };
    let (increments, damage) = increments(store, name, &manifest)?;
    let mut files: Vec<&FileSeal> = manifest.files().collect();
    files.extend(increments.iter().flat_map(|increment| increment.files()));
    known.extend(files.iter().map(|file| format!("{name}/{}", file.name)));
    known.extend((1..=increments.len() + 1).map(|number| format!("{name}/{number:06}.json")));
    if damage.is_some() {
        known.extend(store.list(&format!("{name}/"))?.into_iter().map(|file| file.name));
    }
    let bar = ProgressBar::new(files.iter().map(|file| file.bytes).sum());
    let style = "{spinner} {prefix} [{bar:30}] {bytes}/{total_bytes} {eta}";
    bar.set_style(ProgressStyle::with_template(style)?.progress_chars("=> "));
    bar.set_prefix(name.to_owned());
    bar.enable_steady_tick(Duration::from_millis(100));
    let mut is_whole = damage.is_none();
    for file in files {
        if let Err(error) = check_file(store, name, file, &bar) {
            stop::check()?;
            is_whole = false;
            bar.suspend(|| say(&format!("{name}/{}: {error:#}", file.name)))?;
        }
    }
    bar.finish_and_clear();
    if let Some(damage) = damage {
        say(&format!("{name}: what follows it ends early: {damage:#}"))?;
    }
    let reach = match increments.last() {
        Some(last) => format!(
            "any second from {} to {}",
            Timestamp::from_second(manifest.first_second())?,
            Timestamp::from_second(last.until)?
        ),
        None => format!("{:.3}", manifest.at),
    };
    for line in losses::list(&increments) {
        say(&format!("{name}: {line}"))?;
    }
    let verdict = if is_whole { "whole" } else { "NOT whole" };
    say(&format!("{name}: {verdict}; {} shards, {reach}", manifest.shards.len()))?;
    Ok(is_whole)
}

/// Reads a file as whoever restores it would.
fn check_file(
    store: &dyn Store,
    folder: &str,
    seal: &FileSeal,
    bar: &ProgressBar,
) -> anyhow::Result<()> {
    let mut source = Unsealing::open(store, folder, seal)?;
    let content = match seal.name.rsplit_once('.') {
        Some((_, "rdb")) => check_data_set(&mut bar.wrap_read(&mut source)),
        Some((_, "aof")) => check_log(&mut bar.wrap_read(&mut source)),
        _ => Ok(()),
    };
    // The place of the damage says more than that there is some; but what is whole by itself may still be
    // another file.
    content.and(source.finish())
}

/// Reads a data set to its end, as whoever restores it would.
pub(super) fn check_data_set(source: &mut impl Read) -> anyhow::Result<()> {
    let limits = EncodingLimits::default();
    let source = BufReader::with_capacity(PIECE_BYTES, source);
    let mut reader = Reader::new(source, &limits, ReadLimits::NONE);
    loop {
        let from = reader.position();
        match reader.next_event() {
            Ok(Event::End) => return Ok(()),
            Ok(_) => {}
            Err(error) => {
                let to = reader.position();
                if !error.is_damage() {
                    return Err(error).context("it cannot be restored");
                }
                return Err(error)
                    .with_context(|| format!("damaged between the bytes {from} and {to}"));
            }
        }
    }
}

fn check_log(source: &mut impl Read) -> anyhow::Result<()> {
    let mut parser = StreamParser::new(ReplOffset(0), 0, LIMITS);
    let mut piece = vec![0; PIECE_BYTES];
    let mut bytes = 0;
    loop {
        let read = source.read(&mut piece)?;
        if read == 0 {
            break;
        }
        bytes += read as u64;
        parser.feed(&piece[..read]);
        loop {
            let at = parser.offset();
            match parser.next_unit() {
                Ok(Some(_)) => {}
                Ok(None) => break,
                Err(error) => {
                    return Err(error).with_context(|| format!("damaged at byte {at}"));
                }
            }
        }
    }
    anyhow::ensure!(parser.offset().0 == bytes, "damaged at byte {}: cut off", parser.offset());
    Ok(())
}
