//! `slotward check`: inspects and verifies snapshots, AOFs and backups.

mod aof;
mod aof_commands;

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context;
use clap::Subcommand;
use indicatif::{ProgressBar, ProgressStyle};
use slotward_admin_client::output::print_line;
use slotward_encryption::key_store;
use slotward_keyspace::EncodingLimits;
use slotward_rdb::{Event, ReadLimits, Reader};

pub use self::aof::ReplayAof;
use crate::backup;

/// The subcommands of `check`.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Verify a snapshot by loading it as a node would, and locate any corruption
    Rdb {
        /// The file
        file: PathBuf,
    },
    /// Verify an AOF: its directory, its manifest, or a single file
    Aof(aof::Options),
    /// Verify the backups in a store by reading all their files
    Backup(backup::CheckOptions),
}

/// Runs a subcommand.
pub fn run(command: &Command, replay_aof: ReplayAof) -> ExitCode {
    let checked = match command {
        Command::Rdb { file } => rdb(file),
        Command::Aof(options) => aof::run(options, replay_aof),
        Command::Backup(options) => backup::check(options),
    };
    match checked {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            // There is nowhere to report a failure to write to stderr.
            let _ = writeln!(std::io::stderr(), "Error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// Statistics of a snapshot's contents.
#[derive(Default)]
struct RdbSummary {
    by_type: BTreeMap<&'static str, u64>,
    databases: BTreeMap<u64, u64>,
    with_ttl: u64,
    functions: u64,
    empty_keys: u64,
    /// Keys whose values only modules can read, by type.
    modules: BTreeMap<String, u64>,
    /// Module types that have auxiliary data.
    module_aux: BTreeSet<String>,
    aux_fields: Vec<(String, String)>,
    last_key: Option<Vec<u8>>,
}

/// Returns whether the file is intact and loadable.
fn rdb(path: &Path) -> anyhow::Result<bool> {
    let file = key_store()
        .open_complete(path)
        .with_context(|| format!("cannot open {}", path.display()))?;
    let bytes = file.len().with_context(|| format!("cannot read {}", path.display()))?;
    // Drawn on a terminal only.
    let bar = ProgressBar::new(bytes);
    let style = "{spinner} [{bar:30}] {bytes}/{total_bytes} {eta}";
    bar.set_style(ProgressStyle::with_template(style)?.progress_chars("=> "));
    bar.enable_steady_tick(Duration::from_millis(100));
    let limits = EncodingLimits::default();
    let read_limits = ReadLimits::NONE;
    let mut reader = Reader::new(file, &limits, read_limits).skipping_modules();
    let mut summary = RdbSummary::default();
    let mut db = 0;
    let outcome = loop {
        let at = reader.position();
        bar.set_position(at);
        match reader.next_event() {
            Ok(Event::End) => break Ok(()),
            Ok(event) => summary.record(event, &mut db),
            Err(error) => break Err((at, reader.position(), error)),
        }
    };
    let version = reader.version().ok();
    bar.finish_and_clear();
    print_line(&summary.describe(version))?;
    match outcome {
        Ok(()) if summary.modules.is_empty() && summary.module_aux.is_empty() => {
            print_line(&format!("{} is intact: {bytes} bytes.", path.display()))?;
            Ok(true)
        }
        Ok(()) => {
            print_line(&format!(
                "{} is intact: {bytes} bytes. It contains module data, so a node needs those modules; with \
                 `module-data skip` it loads the rest.",
                path.display()
            ))?;
            Ok(false)
        }
        Err((from, to, error)) => {
            let after = summary.last_key.as_deref().map(String::from_utf8_lossy);
            let after =
                after.map_or_else(|| "the beginning".to_owned(), |key| format!("the key {key:?}"));
            let what = if error.is_corruption() {
                "is damaged"
            } else {
                "cannot be loaded: it is not understood"
            };
            print_line(&format!(
                "{} {what} between the bytes {from} and {to}, after {after} of database {db}: {error}",
                path.display()
            ))?;
            Ok(false)
        }
    }
}

impl RdbSummary {
    fn record(&mut self, event: Event, db: &mut u64) {
        match event {
            Event::Select(number) => *db = number,
            Event::Aux { name, .. } if name == b"slotward-placement" => {}
            // There can be thousands of these, with binary values.
            Event::Aux { name, .. }
                if name == b"slotward-crdt"
                    || name == slotward_rdb::VECTOR_GRAPH_AUX.as_bytes() => {}
            Event::Aux { name, value } => {
                let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
                self.aux_fields.push((text(&name), text(&value)));
            }
            Event::Entry(entry) => {
                *self.by_type.entry(entry.value.as_ref().type_name()).or_default() += 1;
                *self.databases.entry(*db).or_default() += 1;
                self.with_ttl += u64::from(entry.expires_at.is_some());
                self.last_key = Some(entry.key);
            }
            Event::Skipped { key, module } => {
                match module {
                    Some(module) => *self.modules.entry(module).or_default() += 1,
                    None => self.empty_keys += 1,
                }
                self.last_key = Some(key);
            }
            Event::Function(_) => self.functions += 1,
            Event::SkippedModuleData(module) => _ = self.module_aux.insert(module),
            Event::ModuleData(_) | Event::Resize { .. } | Event::End => {}
        }
    }

    fn describe(&self, version: Option<u32>) -> String {
        let mut lines = Vec::new();
        lines.extend(version.map(|version| format!("version       {version}")));
        lines.extend(self.aux_fields.iter().map(|(name, value)| format!("{name:<13} {value}")));
        for (db, keys) in &self.databases {
            lines.push(format!("database {db:<4} {keys} keys"));
        }
        lines.extend(self.by_type.iter().map(|(kind, keys)| format!("{kind:<13} {keys}")));
        for (what, count) in [
            ("keys with TTL", self.with_ttl),
            ("functions", self.functions),
            ("empty, skipped", self.empty_keys),
        ] {
            lines.extend((count > 0).then(|| format!("{what:<13} {count}")));
        }
        for (module, keys) in &self.modules {
            lines.push(format!("{keys} values of the module type {module}"));
        }
        lines.extend(
            self.module_aux.iter().map(|module| format!("data of the module type {module}")),
        );
        lines.join("\n")
    }
}
