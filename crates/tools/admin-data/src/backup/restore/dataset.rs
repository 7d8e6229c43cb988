//! The data set at the restore point, as local snapshots.

use std::fs;
use std::io::{self, BufWriter, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use anyhow::{Context, bail, ensure};
use indicatif::ProgressBar;
use slotward_admin_client::stop;
use slotward_encryption::KeyStore;
use slotward_keyspace::EncodingLimits;
use slotward_persistence::FileSink;
use slotward_rdb::{Entry, Event, ModuleData, ReadLimits, Reader};
use slotward_replication::StreamParser;
use slotward_resp::encode_command;
use slotward_topology::SlotRanges;
use slotward_types::{ModuleTypes, ReplOffset};

use super::engine::ScratchNode;
use super::plan::{Extent, Plan};
use super::scratch::Scratch;
use crate::backup::archive::Corruption;
use crate::backup::encryption::ENCRYPTED_SUFFIX;
use crate::backup::ownership::SlotSource;
use crate::backup::{STREAM_LIMITS, progress_bar};
use crate::modules::ModuleOptions;

const BUFFER_BYTES: usize = 1 << 20;
const BASE_FILE: &str = "appendonly.aof.1.base.rdb";
const INCR_FILE: &str = "appendonly.aof.1.incr.aof";

pub(crate) struct Dataset {
    pub(super) sources: Vec<(SlotSource, PathBuf)>,
    pub(super) store: Arc<KeyStore>,
    /// A restore passes on the values of modules. A migration refuses them, because it could not follow
    /// their commands.
    pub(super) module_types: ModuleTypes,
    /// Keys that the last scan found in slots which their shard did not serve.
    pub(super) unserved: AtomicU64,
}

impl Dataset {
    /// The keys of these slots in these snapshots.
    pub(crate) fn from_snapshots(
        scratch: &Scratch,
        snapshots: Vec<(SlotRanges, PathBuf)>,
    ) -> Dataset {
        let source = |(shard, (owned, path))| {
            (SlotSource { shard, end: None, owned, importing: SlotRanges::new() }, path)
        };
        Dataset {
            sources: snapshots.into_iter().enumerate().map(source).collect(),
            module_types: ModuleTypes::NONE,
            store: Arc::clone(scratch.store()),
            unserved: AtomicU64::new(0),
        }
    }

    /// Fetches and replays every slot source.
    pub(in crate::backup) fn fetch(
        plan: &Plan<'_>,
        scratch: &mut Scratch,
        modules: &ModuleOptions,
    ) -> anyhow::Result<Dataset> {
        if plan.manifest.shards.iter().any(|shard| shard.base.name.ends_with(ENCRYPTED_SUFFIX)) {
            scratch.ensure_encrypted()?;
        }
        let mut sources = Vec::new();
        for (number, part) in plan.slot_sources()?.into_iter().enumerate() {
            let path = scratch.path().join(format!("part-{number}.rdb"));
            if !scratch.can_reuse(&path) {
                fs::rename(replay(plan, &part, scratch, modules)?, &path)?;
            }
            sources.push((part, path));
        }
        Ok(Dataset {
            sources,
            module_types: ModuleTypes::OPAQUE,
            store: Arc::clone(scratch.store()),
            unserved: AtomicU64::new(0),
        })
    }

    /// Returns the indexes and dictionaries, which are identical on every shard.
    pub(crate) fn module_data(&self) -> anyhow::Result<Vec<ModuleData>> {
        self.sources.first().map_or(Ok(Vec::new()), |(_, path)| {
            read_module_data(&self.store, path, self.module_types)
        })
    }
}

/// Returns a snapshot's indexes and dictionaries.
pub(super) fn read_module_data(
    store: &Arc<KeyStore>,
    path: &Path,
    module_types: ModuleTypes,
) -> anyhow::Result<Vec<ModuleData>> {
    let bar = progress_bar("reading".to_owned(), file_bytes(path));
    read_snapshot(store, path, &bar, module_types, |_, _| Ok(()))
}

/// For a progress bar. Reading the file reports any error.
pub(super) fn file_bytes(path: &Path) -> u64 {
    fs::metadata(path).map_or(0, |metadata| metadata.len())
}

/// Calls `visit` for each key, and returns the indexes and dictionaries.
pub(super) fn read_snapshot(
    store: &Arc<KeyStore>,
    path: &Path,
    bar: &ProgressBar,
    module_types: ModuleTypes,
    mut visit: impl FnMut(u16, Entry) -> anyhow::Result<()>,
) -> anyhow::Result<Vec<ModuleData>> {
    let file =
        store.open_complete(path).with_context(|| format!("cannot read {}", path.display()))?;
    let limits = EncodingLimits { module_types, ..EncodingLimits::default() };
    let mut reader = Reader::new(bar.wrap_read(file), &limits, ReadLimits::NONE);
    let mut db = 0;
    let mut modules = Vec::new();
    loop {
        stop::check()?;
        // No wildcard arm: everything a snapshot can contain must be either restored or rejected
        // here.
        match reader.next_event().context("a data set cannot be restored")? {
            Event::Select(number) => db = u16::try_from(number)?,
            Event::Entry(entry) => visit(db, entry)?,
            Event::ModuleData(data) => modules.push(data),
            Event::Skipped { module: Some(module), .. } | Event::SkippedModuleData(module) => {
                bail!("data of the module type {module} cannot be restored")
            }
            // Functions have their own file. The rest are hints, cached scripts and empty collections.
            Event::Function(_)
            | Event::Aux { .. }
            | Event::Resize { .. }
            | Event::Skipped { module: None, .. } => {}
            Event::End => return Ok(modules),
        }
    }
}

/// Builds a slot source's snapshot in `scratch`. Backup files have the AOF format, so a node can
/// load them.
fn replay(
    plan: &Plan<'_>,
    part: &SlotSource,
    scratch: &Scratch,
    modules: &ModuleOptions,
) -> anyhow::Result<PathBuf> {
    let directory = &scratch.work_directory()?;
    let shard = plan.shards()[part.shard];
    let logs = plan.logs(part);
    let log_directory = directory.join("appendonlydir");
    fs::create_dir(&log_directory)?;
    let bytes = logs.iter().fold(shard.base.bytes, |sum, (log, _)| sum.saturating_add(log.bytes));
    let bar = progress_bar(format!("fetching shard {}", part.shard + 1), bytes);
    let create = |name| {
        scratch
            .store()
            .create(&log_directory.join(name))
            .map(|file| BufWriter::with_capacity(BUFFER_BYTES, ScratchFile(file)))
    };
    let mut out = create(BASE_FILE)?;
    plan.archive.read(&shard.base, |source| Ok(io::copy(&mut bar.wrap_read(source), &mut out)?))?;
    out.flush()?;
    if logs.is_empty() {
        return Ok(log_directory.join(BASE_FILE));
    }
    let mut out = create(INCR_FILE)?;
    let mut select = Vec::new();
    encode_command(
        &mut select,
        [&b"SELECT"[..], shard.database.unwrap_or(0).to_string().as_bytes()],
    );
    out.write_all(&select)?;
    for (log, extent) in logs {
        match plan
            .archive
            .read(log, |source| copy_log(&mut bar.wrap_read(source), extent, &mut out))
        {
            Err(error) if error.is::<Corruption>() && shard.log.as_ref() != Some(log) => {
                bail!("{error}. --accept-gap restores up to there")
            }
            outcome => outcome?,
        }
    }
    out.flush()?;
    fs::write(
        log_directory.join("appendonly.aof.manifest"),
        format!("file {BASE_FILE} seq 1 type b\nfile {INCR_FILE} seq 1 type i\n"),
    )?;
    ScratchNode::start(directory, &scratch.store().keys(), modules)?.save()
}

/// A file whose errors mention the scratch directory, so that they are not mistaken for store
/// errors.
struct ScratchFile(Box<dyn FileSink>);

impl Write for ScratchFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes).map_err(|error| {
            io::Error::new(error.kind(), format!("cannot write to --scratch: {error}"))
        })
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn copy_log(source: &mut impl Read, extent: Extent, out: &mut impl Write) -> anyhow::Result<()> {
    let second = match extent {
        Extent::Bytes(bytes) => return Ok(io::copy(&mut source.take(bytes), out).map(drop)?),
        Extent::UntilSecond(second) => second,
    };
    let mut parser = StreamParser::new(ReplOffset(0), 0, STREAM_LIMITS);
    let mut buffer = vec![0; BUFFER_BYTES];
    loop {
        let read = source.read(&mut buffer)?;
        ensure!(read > 0, "the log has no time mark for that second");
        parser.feed(&buffer[..read]);
        while let Some(unit) = parser.next_unit()? {
            if unit.timestamp_s >= Some(second) {
                return Ok(());
            }
            out.write_all(unit.bytes())?;
        }
    }
}
