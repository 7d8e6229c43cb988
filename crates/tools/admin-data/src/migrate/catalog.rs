//! The source's functions, users and indexes. They are polled, because the streams lack some of them.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, bail, ensure};
use serde::{Deserialize, Serialize};
use slotward_admin_client::client::{has_code, is_known};
use slotward_rdb::{ReadLimits, restore_functions};
use slotward_resp::{ErrorCode, KnownError};

use super::discovery::{Master, Product};
use super::follow::Migration;
use super::index_info;
use super::side::{Side, Unavailable, is_refusal};
use crate::backup::restore::{Cluster, Dataset, Definitions, preflight};
use crate::backup::state::{Argv, Kind, strings};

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

    /// The number of these definitions that `other` lacks, or has in another form.
    pub(super) fn count_missing_in(&self, other: &Catalog) -> usize {
        self.libraries.difference(&other.libraries).count()
            + self.users.iter().filter(|user| !other.users.contains(user)).count()
            + self.indexes.iter().filter(|index| !other.indexes.contains(index)).count()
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
        let mut libraries = BTreeMap::new();
        let mut users = BTreeMap::new();
        let mut conflicts = Vec::new();
        for address in self.copier.source.addresses() {
            if self.copier.source.is_at_least([7, 0])
                && let Some(dump) = self.fetch(&address, Kind::Functions, "functions")?
            {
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
            if !self.options.skip_users
                && let Some(list) = self
                    .fetch(&address, Kind::Users, "users")
                    .context("cannot read the users (--skip-users)")?
            {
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
        let mut catalog = Catalog {
            libraries: libraries.into_values().collect(),
            users: users.into_values().collect(),
            indexes,
        };
        if self.scans() && dataset.is_none() {
            self.keep_copied_users(&mut catalog);
            // A fence that takes a permission away must not delete the target's functions.
            if self.unread.contains(&refused("functions")) {
                catalog.libraries.clone_from(&self.catalog.libraries);
            }
        }
        Ok(catalog)
    }

    /// Returns `None` if a source without `PSYNC` does not offer this kind, as managed services do.
    fn fetch(&mut self, address: &str, kind: Kind, name: &str) -> anyhow::Result<Option<Vec<u8>>> {
        if self.unread.contains(&refused(name)) {
            return Ok(None);
        }
        match self.copier.source.with_client(address, |client| Ok(kind.fetch(client)?)) {
            Err(error) if self.scans() && is_refusal(&error) => {
                self.unread.insert(refused(name));
                Ok(None)
            }
            content => content.map(Some),
        }
    }

    /// An operator's fence usually changes a user, and must not reach the target. It cannot be told from
    /// other changes, so only new users are copied after the start.
    fn keep_copied_users(&mut self, catalog: &mut Catalog) {
        for copied in &self.catalog.users {
            if catalog.users.contains(copied) {
                continue;
            }
            let name = &copied[2];
            if !self.unread.contains(&refused("users")) {
                let name = name.escape_ascii();
                self.unread
                    .insert(format!("changes of user {name} since its copy, such as a fence"));
            }
            catalog.users.retain(|words| words[2] != *name);
            catalog.users.push(copied.clone());
        }
        catalog.users.sort();
    }

    fn read_indexes(&mut self, dataset: Option<&Dataset>) -> anyhow::Result<Vec<Argv>> {
        let scans = self.scans();
        let source = &mut self.copier.source;
        let version = if dataset.is_some() { 0 } else { self.copier.changes.lock().index_changes };
        let master = source.masters[0].clone();
        if self.options.target.skip_indexes {
            return Ok(Vec::new());
        }
        if source.product() == Product::Slotward {
            match source.with_client(master.address(), |client| Ok(Kind::Indexes.fetch(client)?)) {
                Err(error) if scans && is_refusal(&error) => {}
                content => return Kind::Indexes.commands(&content?),
            }
        }
        if let Some((_, indexes)) =
            self.snapshot_indexes.as_ref().filter(|(known, _)| *known == version && !scans)
        {
            return Ok(indexes.clone());
        }
        let indexes = match source.call(master.address(), &["FT._LIST"]) {
            Err(error) if is_known(&error, KnownError::UnknownCommand) => Vec::new(),
            // The fence has taken the command from a login that the migration shares.
            Err(error) if scans && self.is_fencing && has_code(&error, ErrorCode::NoPerm) => {
                self.unread.insert("changes of indexes since the start of the cutover".to_owned());
                self.catalog.indexes.clone()
            }
            names => {
                let mut names = strings(&names?);
                if source.product() == Product::Valkey {
                    names = source.indexes_of_valkey(&master)?;
                }
                match self.indexes_in_snapshot(&master, dataset)? {
                    Some(indexes) => indexes,
                    None => self.indexes_from_info(&master, names)?,
                }
            }
        };
        self.snapshot_indexes = Some((version, indexes.clone()));
        Ok(indexes)
    }

    /// Only a snapshot has the complete definitions. Returns `None` if there is none that can be read.
    fn indexes_in_snapshot(
        &mut self,
        master: &Master,
        dataset: Option<&Dataset>,
    ) -> anyhow::Result<Option<Vec<Argv>>> {
        if self.scans() || self.has_opaque_indexes {
            return Ok(None);
        }
        let modules = match dataset {
            Some(dataset) => dataset.module_data()?,
            None => self
                .fetch_snapshots(std::slice::from_ref(master), &Default::default())?
                .0
                .module_data()?,
        };
        let commands: Result<Vec<_>, _> =
            modules.into_iter().map(slotward_search::index_commands).collect();
        self.has_opaque_indexes = commands.is_err();
        Ok(commands.ok().map(|commands| commands.concat()))
    }

    fn indexes_from_info(
        &mut self,
        master: &Master,
        mut names: Vec<Vec<u8>>,
    ) -> anyhow::Result<Vec<Argv>> {
        let mut indexes = Vec::new();
        names.sort();
        for name in names {
            if self.copier.source.product() != Product::Valkey {
                ensure!(
                    self.options.accept_index_defaults,
                    "the index {} must be rebuilt from FT.INFO, which loses {}. If it uses none of \
                     these, pass --accept-index-defaults. Otherwise create it on the target",
                    name.escape_ascii(),
                    index_info::HIDDEN
                );
                self.unread.insert(index_info::HIDDEN.to_owned());
            }
            match self
                .copier
                .source
                .with_client(master.address(), |client| index_info::read(client, &name))
            {
                // It has just been dropped.
                Err(error) if is_known(&error, KnownError::NoSuchDefinition) => {
                    return Err(Unavailable(error.to_string()).into());
                }
                commands => indexes.extend(commands?),
            }
        }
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
        all.extend(self.omitted.iter().chain(&self.unread).cloned());
        if self.copier.source.is_keydb() {
            all.push("the TTLs of EXPIREMEMBER (KeyDB's DUMP omits them; loading its RDB file keeps them)".to_owned());
        }
        all.extend(self.conflicts.iter().map(|name| {
            format!("the variants of {name} (the source's masters differ; the first one counts)")
        }));
        all.extend(
            self.copier.losses.iter().map(|(what, key)| format!("{what}, such as of {key}")),
        );
        all.iter().map(|what| format!("Not migrated: {what}.")).collect()
    }
}

impl Side {
    /// Valkey has indexes in any database, but lists only those of the selected one.
    fn indexes_of_valkey(&mut self, master: &Master) -> anyhow::Result<Vec<Vec<u8>>> {
        for db in master.databases().into_iter().filter(|db| *db != 0) {
            if let Some(name) = strings(&self.call_in(master.address(), db, &["FT._LIST"])?).first()
            {
                bail!(
                    "the index {} is in database {db}, and only 0 can have one",
                    name.escape_ascii()
                );
            }
        }
        // Last, because `FT.INFO` needs the same database.
        Ok(strings(&self.call_in(master.address(), 0, &["FT._LIST"])?))
    }
}

fn refused(kind: &str) -> String {
    format!("{kind} (the source refuses to list them)")
}
