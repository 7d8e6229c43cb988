//! The functions, indexes, users and settings to restore, and the list of omissions.

use std::collections::BTreeMap;

use anyhow::{Context, bail};
use slotward_rdb::{ModuleData, ReadLimits, restore_functions};
use slotward_types::ModuleTypes;

use super::dataset::{Dataset, read_module_data};
use super::engine::ScratchNode;
use super::plan::Plan;
use super::scratch::Scratch;
use crate::backup::state::{Argv, Kind};
use crate::modules::ModuleOptions;

#[derive(Default)]
pub(crate) struct Definitions {
    /// The functions in `FUNCTION DUMP` format. `libraries` has their source.
    pub(super) function_dump: Vec<u8>,
    pub(super) libraries: Vec<Vec<u8>>,
    /// The indexes as commands. `module_data` has them in snapshot form.
    pub(super) indexes: Vec<Argv>,
    pub(super) module_data: Vec<ModuleData>,
    pub(super) users: Vec<Argv>,
    pub(super) settings: Vec<Argv>,
    /// Items that are not restored, each with the reason.
    pub(crate) omitted: Vec<String>,
    are_indexes_in_snapshot: bool,
}

impl Definitions {
    /// The definitions of a running deployment.
    pub(crate) fn new(libraries: Vec<Vec<u8>>, users: Vec<Argv>, indexes: &[Argv]) -> Definitions {
        let function_dump = slotward_rdb::dump_functions(libraries.iter().map(Vec::as_slice), true);
        Definitions {
            function_dump,
            libraries,
            users,
            indexes: normalize_index_commands(indexes),
            ..Definitions::default()
        }
    }

    /// Reads every kind for which `skip_reason` returns `None`.
    pub(in crate::backup) fn read(
        plan: &Plan<'_>,
        skip_reason: impl Fn(Kind) -> Option<&'static str>,
    ) -> anyhow::Result<Definitions> {
        let mut all = Definitions::default();
        for kind in Kind::all() {
            match (kind, plan.state_file(kind), skip_reason(kind)) {
                (Kind::Users | Kind::Settings, None, None) => {
                    bail!("the backup holds no {}", kind.name())
                }
                (Kind::Users | Kind::Settings, None, _) => {
                    all.omitted.push(format!("{} (not in the backup)", kind.name()))
                }
                (_, _, Some(why)) => all.omitted.push(format!("{} ({why})", kind.name())),
                (_, Some(file), None) => plan.archive.read(file, |source| {
                    let mut content = Vec::new();
                    source.read_to_end(&mut content)?;
                    all.add(kind, content)
                })?,
                (Kind::Indexes, None, None) => all.are_indexes_in_snapshot = true,
                (Kind::Functions, None, None) => {}
            }
        }
        if all.are_indexes_in_snapshot && plan.manifest.is_cluster && plan.second.is_some() {
            all.omitted.push(format!(
                "changes of indexes after {:.0} (not in the backup)",
                plan.manifest.at
            ));
        }
        Ok(all)
    }

    fn add(&mut self, kind: Kind, content: Vec<u8>) -> anyhow::Result<()> {
        match kind {
            Kind::Functions => {
                self.libraries = restore_functions(&content, ReadLimits::default())?;
                // Dump in an RDB version that every server can read.
                self.function_dump =
                    slotward_rdb::dump_functions(self.libraries.iter().map(Vec::as_slice), true);
            }
            Kind::Indexes => self.indexes = kind.commands(&content)?,
            Kind::Users => self.users = kind.commands(&content)?,
            Kind::Settings => {
                self.settings = kind.commands(&content)?;
                self.omitted.push("secret and per-node settings (never in a backup)".to_owned());
            }
        }
        Ok(())
    }

    /// Takes the indexes from the snapshots if they have no file of their own, then validates all
    /// definitions on a temporary node.
    pub(crate) fn verify(&mut self, dataset: &Dataset, scratch: &Scratch) -> anyhow::Result<()> {
        if self.are_indexes_in_snapshot {
            for data in dataset.module_data()? {
                self.indexes.extend(
                    slotward_search::index_commands(data)
                        .context("cannot read the indexes (--skip-indexes)")?,
                );
            }
        }
        self.indexes = normalize_index_commands(&self.indexes);
        if self.indexes.is_empty() && self.libraries.is_empty() && self.users.len() <= 1 {
            return Ok(());
        }
        let mut engine = ScratchNode::start(
            &scratch.work_directory()?,
            &scratch.store().keys(),
            &ModuleOptions::default(),
        )?;
        for library in &self.libraries {
            engine
                .client
                .call_bytes(&[&b"FUNCTION"[..], b"LOAD", library])
                .context("a function library is invalid")?;
        }
        for words in &self.indexes {
            engine
                .client
                .call_bytes(words)
                .with_context(|| format!("index {} is invalid", words[1].escape_ascii()))?;
        }
        for mut words in self.users.clone() {
            // Use another name so that this connection keeps its permissions.
            let name = std::mem::replace(&mut words[2], b"trial".to_vec());
            engine
                .client
                .call_bytes(&words)
                .with_context(|| format!("user {} is invalid", name.escape_ascii()))?;
        }
        self.module_data = read_module_data(scratch.store(), &engine.save()?, ModuleTypes::NONE)?;
        Ok(())
    }

    /// Returns the summary lines to print.
    pub(super) fn summary(&self, is_restored: bool) -> Vec<String> {
        let count = |name: &[u8]| self.indexes.iter().filter(|words| words[0] == name).count();
        let counts = [
            ("function libraries", self.libraries.len()),
            ("indexes", count(b"FT.CREATE")),
            ("dictionaries", count(b"FT.DICTADD")),
            ("users", self.users.len()),
            ("settings", self.settings.len()),
        ];
        let counts = counts.iter().filter(|(_, count)| is_restored && *count > 0);
        let restored = counts.map(|(name, count)| format!("Restored {name}: {count}."));
        restored.chain(self.omitted.iter().map(|what| format!("Not restored: {what}."))).collect()
    }
}

/// Merges each synonym group into one command, and drops empty dictionaries and aliases shadowed by
/// an index.
fn normalize_index_commands(commands: &[Argv]) -> Vec<Argv> {
    const SKIP_SCAN: &[u8] = b"SKIPINITIALSCAN";
    let is_index =
        |name: &[u8]| commands.iter().any(|words| words[0] == b"FT.CREATE" && words[1] == name);
    let (mut kept, mut groups) = (Vec::new(), BTreeMap::<_, Argv>::new());
    for words in commands {
        match &words[0][..] {
            b"FT.DICTADD" if words.len() == 2 => {}
            b"FT.ALIASADD" if is_index(&words[1]) => {}
            b"FT.SYNUPDATE" => {
                groups.entry(&words[..3]).or_default().extend_from_slice(&words[3..])
            }
            _ => kept.push(words.clone()),
        }
    }
    for (head, mut terms) in groups {
        if terms.first().is_some_and(|term| term.eq_ignore_ascii_case(SKIP_SCAN)) {
            terms.insert(0, SKIP_SCAN.to_vec());
        }
        kept.push([head, &terms].concat());
    }
    kept
}
