//! `slotward check aof`.

use crate::modules::ModuleOptions;

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use clap::Args;
use slotward_config::{Config, Sources};
use slotward_encryption::{EncryptedDisk, key_store};
use slotward_persistence::aof::{AofCheckReport, Manifest, Verdict, check};
use slotward_persistence::{Disk, truncate_with_backup};
use slotward_system::Directory;

/// The default AOF directory.
const DEFAULT_AOF_DIR: &str = "appendonlydir";

/// The default of the setting `databases`.
const DEFAULT_DATABASES: u64 = 16;

/// The server's AOF loader, which takes settings, a directory and the names of the files in it. The
/// caller supplies it, so that this crate builds without the server.
pub type ReplayAof = fn(Config, &Path, &[String]) -> anyhow::Result<()>;

#[derive(Debug, Args)]
pub struct Options {
    /// The AOF directory, its manifest, or a single file
    path: PathBuf,
    /// Truncate the last file at the first error; the removed tail is saved next to it
    #[arg(long)]
    fix: bool,
    /// Truncate everything after this Unix time (with `aof-timestamp-enabled`); needs --fix
    #[arg(long, value_name = "SECONDS", requires = "fix")]
    until: Option<i64>,
    /// Print the AOF as plain commands, for `redis-cli --pipe`, instead of a report
    #[arg(long, conflicts_with = "fix")]
    commands: bool,
    /// Only parse the commands; a full replay needs as much memory as the data set
    #[arg(long)]
    syntax_only: bool,
    /// The server's setting `databases` [default: as many as the log selects, at least 16]
    #[arg(long, value_name = "COUNT")]
    databases: Option<u64>,
    #[command(flatten)]
    modules: ModuleOptions,
}

/// The files of an AOF, in order.
pub(super) struct AofFiles {
    pub(super) disk: EncryptedDisk,
    directory: PathBuf,
    pub(super) names: Vec<String>,
    /// False for a lone incremental file, whose commands depend on the preceding files.
    is_complete: bool,
}

impl AofFiles {
    /// Whether no data follows the file at this index.
    pub(super) fn is_last(&self, index: usize) -> bool {
        self.names[index + 1..].iter().all(|name| is_empty(&self.disk, name))
    }
}

/// Returns whether the AOF is intact, after any fix.
pub(super) fn run(options: &Options, replay_aof: ReplayAof) -> anyhow::Result<bool> {
    let log = find_files(&options.path)?;
    if options.commands {
        return super::aof_commands::print(&log).map(|()| true);
    }
    let mut out = io::stdout().lock();
    let mut is_intact = true;
    let mut databases = DEFAULT_DATABASES;
    for (index, name) in log.names.iter().enumerate() {
        let report = check(&log.disk, name, options.until)
            .with_context(|| format!("cannot read {}", log.directory.join(name).display()))?;
        writeln!(out, "{name}: {}", describe(&report))?;
        databases = databases.max(report.databases);
        let Some(at) = report.verdict.truncate_at() else {
            is_intact &= report.verdict == Verdict::Intact;
            continue;
        };
        if !log.is_last(index) {
            writeln!(
                out,
                "  It is not the last file: the later files are unusable without the missing commands."
            )?;
            return Ok(false);
        }
        if options.fix {
            let tail_file = truncate_with_backup(&log.disk, name, at)?;
            let bytes = report.bytes - at;
            writeln!(
                out,
                "  It was truncated there. The {bytes} bytes that followed are in {tail_file}."
            )?;
        } else {
            writeln!(out, "  --fix truncates the file there and saves the tail next to it.")?;
            is_intact = false;
        }
    }
    if databases > DEFAULT_DATABASES {
        writeln!(out, "A server needs `databases {databases}` or more to load it.")?;
    }
    if is_intact
        && log.is_complete
        && !options.syntax_only
        && let Err(error) =
            replay(&log, options.databases.unwrap_or(databases), &options.modules, replay_aof)
    {
        writeln!(out, "A server would not start from this log: {error:#}")?;
        return Ok(false);
    }
    writeln!(out, "{}", if is_intact { "The AOF is intact." } else { "The AOF is not intact." })?;
    Ok(is_intact)
}

/// Replays the AOF with the server's own loader.
fn replay(
    log: &AofFiles,
    databases: u64,
    modules: &ModuleOptions,
    replay_aof: ReplayAof,
) -> anyhow::Result<()> {
    // With save points, a `FLUSHALL` in the AOF would empty the snapshot in the working directory.
    let mut directives = vec![
        vec!["databases".to_owned(), databases.to_string()],
        vec!["save".to_owned(), String::new()],
    ];
    directives.extend(modules.directives()?);
    let sources = Sources {
        file: None,
        stdin: None,
        environment: &[],
        directives: &directives,
        read: &mut |_| Ok(Vec::new()),
    };
    replay_aof(slotward_config::load(Config::new(), sources)?, &log.directory, &log.names)
}

fn is_empty(disk: &EncryptedDisk, name: &str) -> bool {
    disk.open(name).and_then(|file| file.is_empty()).unwrap_or(false)
}

pub(super) fn describe(report: &AofCheckReport) -> String {
    let AofCheckReport { bytes, keys, commands, verdict, .. } = report;
    let content = match (keys, commands) {
        (0, commands) => format!("{bytes} bytes, {commands} commands"),
        (keys, 0) => format!("{bytes} bytes, {keys} keys"),
        (keys, commands) => format!("{bytes} bytes, {keys} keys and {commands} commands"),
    };
    let verdict = match verdict {
        Verdict::Intact => match report.edited_at {
            Some(at) => format!("well-formed, but edited after offset {at}"),
            None => "intact".to_owned(),
        },
        Verdict::Torn { at } => format!("the command at offset {at} is not complete"),
        Verdict::Damaged { at, why } => format!("damaged at offset {at}: {why}"),
        Verdict::PastTimestamp { at } => format!("the commands from offset {at} on happened later"),
        Verdict::BadPreamble { why } => format!("the data set cannot be read: {why}"),
    };
    format!("{content}, {verdict}")
}

fn find_files(path: &Path) -> anyhow::Result<AofFiles> {
    if path.is_dir() {
        let inner = path.join(DEFAULT_AOF_DIR);
        let directory = if inner.is_dir() { inner } else { path.to_owned() };
        let names = Directory::new(&directory).names()?;
        let manifests: Vec<&String> =
            names.iter().filter(|name| name.ends_with(".manifest")).collect();
        return match manifests[..] {
            [only] => from_manifest(&directory, only),
            [] => bail!("there is no manifest in {}", directory.display()),
            _ => bail!("there are several logs in {}: specify a manifest", directory.display()),
        };
    }
    let name =
        path.file_name().and_then(|name| name.to_str()).context("the path has no file name")?;
    let directory = match path.parent() {
        Some(parent) if parent != Path::new("") => parent,
        _ => Path::new("."),
    };
    if name.ends_with(".manifest") {
        return from_manifest(directory, name);
    }
    let names = vec![name.to_owned()];
    Ok(AofFiles {
        disk: key_store().disk(Directory::new(directory)),
        directory: directory.to_owned(),
        names,
        is_complete: !name.ends_with(".incr.aof"),
    })
}

fn from_manifest(directory: &Path, name: &str) -> anyhow::Result<AofFiles> {
    let path = directory.join(name);
    let bytes = std::fs::read(&path).with_context(|| format!("cannot read {}", path.display()))?;
    let manifest = Manifest::parse(&bytes).with_context(|| path.display().to_string())?;
    let names = manifest.parts().map(|part| part.name.clone()).collect();
    Ok(AofFiles {
        disk: key_store().disk(Directory::new(directory)),
        directory: directory.to_owned(),
        names,
        is_complete: true,
    })
}
