//! The source's functions, users and indexes. They are polled, because the streams lack some of them.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, ensure};
use serde::{Deserialize, Serialize};
use slotward_rdb::{ReadLimits, restore_functions};
use slotward_resp::KnownError;

use super::discovery::Product;
use super::follow::Migration;
use crate::backup::restore::{Cluster, Dataset, Definitions, preflight};
use crate::backup::state::{Argv, Kind, strings};
use crate::client::is_known;

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Catalog {
    libraries: BTreeSet<Vec<u8>>,
    users: Vec<Argv>,
    indexes: Vec<Argv>,
}

impl Catalog {
    pub(super) fn definitions(&self) -> Definitions {
        Definitions::new(
            self.libraries.iter().cloned().collect(),
            self.users.clone(),
            &self.indexes,
        )
    }

    pub(super) fn summary(&self) -> String {
        let indexes = self.indexes.iter().filter(|words| words[0] == b"FT.CREATE").count();
        format!(
            "function libraries: {}, users: {}, indexes: {indexes}",
            self.libraries.len(),
            self.users.len()
        )
    }
}

impl Migration<'_> {
    /// Reads the union of all masters' definitions. `dataset` saves fetching a snapshot for the indexes.
    pub(super) fn read_catalog(&mut self, dataset: Option<&Dataset>) -> anyhow::Result<Catalog> {
        let source = &mut self.copier.source;
        let mut libraries = BTreeMap::new();
        let mut users = BTreeMap::new();
        let mut conflicts = Vec::new();
        for address in source.addresses() {
            if source.is_at_least([7, 0]) {
                let dump =
                    source.with_client(&address, |client| Ok(Kind::Functions.fetch(client)?))?;
                for code in restore_functions(&dump, ReadLimits::default())? {
                    let name = code
                        .split(u8::is_ascii_whitespace)
                        .find_map(|word| word.strip_prefix(b"name="))
                        .unwrap_or(&code)
                        .escape_ascii()
                        .to_string();
                    if *libraries.entry(name.clone()).or_insert_with(|| code.clone()) != code {
                        conflicts.push(format!("library {name}"));
                    }
                }
            }
            if !self.options.skip_users {
                let list = source
                    .with_client(&address, |client| Ok(Kind::Users.fetch(client)?))
                    .context("cannot read the users (--skip-users)")?;
                for words in Kind::Users.commands(&list)? {
                    if *users.entry(words[2].clone()).or_insert_with(|| words.clone()) != words {
                        conflicts.push(format!("user {}", words[2].escape_ascii()));
                    }
                }
            }
        }
        self.conflicts = conflicts.into_iter().collect();
        let indexes =
            self.read_indexes(dataset).context("cannot read the indexes (--skip-indexes)")?;
        Ok(Catalog {
            libraries: libraries.into_values().collect(),
            users: users.into_values().collect(),
            indexes,
        })
    }

    fn read_indexes(&mut self, dataset: Option<&Dataset>) -> anyhow::Result<Vec<Argv>> {
        let source = &mut self.copier.source;
        let version = if dataset.is_some() { 0 } else { self.copier.changes.lock().index_changes };
        let master = source.masters[0].clone();
        if self.options.target.skip_indexes {
            return Ok(Vec::new());
        }
        if source.product() == Product::Slotward {
            return source.with_client(master.address(), |client| {
                Kind::Indexes.commands(&Kind::Indexes.fetch(client)?)
            });
        }
        if let Some((_, indexes)) =
            self.snapshot_indexes.as_ref().filter(|(known, _)| *known == version)
        {
            return Ok(indexes.clone());
        }
        let mut indexes = Vec::new();
        match source.call(master.address(), &["FT._LIST"]) {
            Err(error) if is_known(&error, KnownError::UnknownCommand) => {}
            names => {
                let count = strings(&names?).len();
                // Only a snapshot has the complete definitions.
                let modules = match dataset {
                    Some(dataset) => dataset.module_data()?,
                    None => {
                        self.fetch_snapshots(&[master], &Default::default())?.0.module_data()?
                    }
                };
                for data in modules {
                    match slotward_search::index_commands(data) {
                        Ok(commands) => indexes.extend(commands),
                        Err(error) => ensure!(count == 0, error),
                    }
                }
            }
        }
        self.snapshot_indexes = Some((version, indexes.clone()));
        Ok(indexes)
    }

    /// Applies changes of the source's definitions. `is_forced` also brings them to new target nodes.
    pub(super) fn sync_catalog(&mut self, is_forced: bool) -> anyhow::Result<()> {
        let catalog = self.read_catalog(None)?;
        if catalog == self.catalog && !is_forced {
            return Ok(());
        }
        // The definitions may have been lost in a restart, rather than dropped.
        self.poll()?;
        let access = self.target_access();
        let mut cluster = Cluster::connect(&access, true)?;
        let mut old = self.catalog.definitions();
        let mut new = catalog.definitions();
        preflight::adapt_definitions(&mut cluster, &mut old)?;
        preflight::adapt_definitions(&mut cluster, &mut new)?;
        self.omitted.clone_from(&new.omitted);
        cluster.update(&old, &mut new)?;
        self.catalog = catalog;
        self.save_catalog()
    }

    /// One line for each thing that does not carry over.
    pub(super) fn omissions(&self) -> Vec<String> {
        let mut all = vec!["settings, cached scripts, subscriptions and LRU/LFU data".to_owned()];
        all.extend(self.options.skip_users.then(|| "users (--skip-users)".to_owned()));
        all.extend(self.options.target.skip_indexes.then(|| "indexes (--skip-indexes)".to_owned()));
        all.extend(self.omitted.iter().cloned());
        all.extend(self.conflicts.iter().map(|name| {
            format!("the variants of {name} (the source's masters differ; the first one counts)")
        }));
        all.extend(
            self.copier.losses.iter().map(|(what, key)| format!("{what}, such as of {key}")),
        );
        all.iter().map(|what| format!("Not migrated: {what}.")).collect()
    }
}
