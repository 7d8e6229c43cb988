//! `slotward export`.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, ensure};
use clap::Args;
use slotward_admin_client::access::Access;
use slotward_admin_client::client::any_bytes;
use slotward_config::bytes_of;
use slotward_transfer::{Exporter, Selection};

use super::{Meter, connect, interruptible, keys, report, threads};

/// The values of `--type`, and what `TYPE` returns for them.
const TYPES: &[(&str, &str)] = &[
    ("string", "string"),
    ("list", "list"),
    ("set", "set"),
    ("zset", "zset"),
    ("hash", "hash"),
    ("stream", "stream"),
    ("json", "ReJSON-RL"),
    ("array", "array"),
    ("vectorset", "vectorset"),
    ("timeseries", "TSDB-TYPE"),
    ("bloom", "MBbloom--"),
    ("cuckoo", "MBbloomCF"),
    ("cms", "CMSk-TYPE"),
    ("topk", "TopK-TYPE"),
    ("tdigest", "TDIS-TYPE"),
    ("suggestions", "trietype0"),
];

/// The options of `export`.
#[derive(Debug, Clone, Args)]
pub struct Options {
    /// The file to write; - is the standard output
    #[arg(default_value = "-")]
    file: PathBuf,
    /// Export only the keys that match this glob pattern
    #[arg(long, alias = "match", default_value = "*", value_parser = any_bytes())]
    pattern: String,
    /// Export only the keys of this type
    #[arg(long = "type", value_name = "TYPE", value_parser = parse_type)]
    type_name: Option<String>,
    /// The database to export; 0 unless the URL or profile names one
    #[arg(long, value_name = "NUMBER")]
    db: Option<u32>,
    /// Replace the file if it exists
    #[arg(long)]
    force: bool,
    /// Read a large value even if Redis or Valkey would evict keys for the reply
    #[arg(long)]
    allow_eviction: bool,
    /// Export even if the servers encrypt their files; an export is not encrypted
    #[arg(long)]
    allow_plaintext: bool,
}

pub(super) fn parse_type(text: &str) -> Result<String, String> {
    let found = TYPES
        .iter()
        .find(|(name, reply)| [name, reply].iter().any(|it| it.eq_ignore_ascii_case(text)));
    let names: Vec<&str> = TYPES.iter().map(|(name, _)| *name).collect();
    found
        .map(|(_, reply)| (*reply).to_owned())
        .ok_or_else(|| format!("expected {}", names.join(", ")))
}

/// Runs `export`.
pub fn run(access: &Access, options: &Options) -> ExitCode {
    super::run(export(access, options))
}

async fn export(access: &Access, options: &Options) -> anyhow::Result<()> {
    let Options { file, pattern, type_name, db, force, allow_eviction, allow_plaintext } = options;
    let selection =
        Selection::Matching { pattern: bytes_of(pattern), type_name: type_name.clone() };
    let mut exporter = Exporter::start(connect(access, *db).await?, selection).await?;
    ensure!(
        *allow_plaintext || !exporter.is_source_encrypted().await?,
        "the servers encrypt their files, and an export is plaintext: accept that with \
         --allow-plaintext, or use `slotward backup --recipient`"
    );
    if !allow_eviction {
        exporter.forbid_eviction().await?;
    }
    exporter.set_readers(threads()).await?;
    let total = exporter.total_keys().await.filter(|_| pattern == "*" && type_name.is_none());
    let meter = Meter::new("Exporting", total);
    if file == Path::new("-") {
        copy(&mut exporter, &mut io::stdout(), meter).await.context("the export is incomplete")?;
    } else {
        let saved = save(&mut exporter, file, *force, meter).await;
        saved.with_context(|| format!("{} was not written", file.display()))?;
    }
    let counts = exporter.counts();
    report(&format!("Exported {}.", keys(counts.exported)));
    if counts.denied > 0 {
        report(&format!("Skipped {} that this user may not read.", keys(counts.denied)));
    }
    if counts.evicted > 0 {
        report(&format!(
            "Warning: the servers evicted {} during the export, which may lack them.",
            keys(counts.evicted)
        ));
    }
    if db.is_none() && exporter.has_other_databases().await {
        report("Other databases also hold keys. Export each with --db.");
    }
    Ok(())
}

/// Gives the file its name only when it is complete.
async fn save(
    exporter: &mut Exporter,
    path: &Path,
    force: bool,
    meter: Meter,
) -> anyhow::Result<()> {
    match fs::metadata(path) {
        // A pipe or device must not be replaced.
        Ok(existing) if !existing.is_file() => {
            return copy(exporter, &mut File::create(path)?, meter).await;
        }
        Ok(existing) => ensure!(force || existing.len() == 0, "it exists; --force replaces it"),
        Err(_) => {}
    }
    let path = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
    let partial = path.with_added_extension(format!("{}.partial", std::process::id()));
    let mut file = File::options().write(true).create_new(true).mode(0o600).open(&partial)?;
    let copied = copy(exporter, &mut file, meter).await;
    let saved =
        copied.and_then(|()| Ok(file.sync_all().and_then(|()| fs::rename(&partial, path))?));
    saved.inspect_err(|_| drop(fs::remove_file(partial)))
}

async fn copy(
    exporter: &mut Exporter,
    out: &mut dyn Write,
    mut meter: Meter,
) -> anyhow::Result<()> {
    interruptible(async {
        while let Some(lines) = exporter.next_chunk().await? {
            out.write_all(lines.as_bytes())?;
            meter.set(exporter.counts().exported);
        }
        Ok(out.flush()?)
    })
    .await
}
