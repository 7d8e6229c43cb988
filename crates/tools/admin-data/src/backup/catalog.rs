//! Discovers the backups in a store from its listing.

use std::collections::BTreeMap;

use anyhow::Context;
use jiff::Timestamp;
use slotward_backup_store::{Store, StoredObject, UNFINISHED_SUFFIX};

use super::archive::{Archive, FileDigest};
use super::encryption::{ENCRYPTED_SUFFIX, Keys};
use super::manifest::{HEAD, Increment, MANIFEST, Manifest, increment_name};
use super::state::Kind;

/// The files in a directory, keyed by relative name.
#[derive(Debug, Default)]
pub(super) struct Listing(pub(super) BTreeMap<String, StoredObject>);

/// Lists a store's top-level directories, or only `name`.
pub(super) fn list(
    store: &dyn Store,
    name: Option<&str>,
) -> anyhow::Result<BTreeMap<String, Listing>> {
    let mut directories: BTreeMap<String, Listing> = BTreeMap::new();
    for file in store.list(&name.map(|name| format!("{name}/")).unwrap_or_default())? {
        let at = name.map_or_else(|| file.name.find('/'), |name| Some(name.len()));
        if let Some((directory, rest)) =
            at.and_then(|at| Some((file.name.get(..at)?, file.name.get(at + 1..)?)))
        {
            directories
                .entry(directory.to_owned())
                .or_default()
                .0
                .insert(rest.to_owned(), file.clone());
        }
    }
    Ok(directories)
}

/// A directory with a manifest.
pub(super) struct Backup {
    pub(super) name: String,
    pub(super) listing: Listing,
    pub(super) manifest: Manifest,
}

/// Returns the store's backups, newest first, and the names of those with a corrupt manifest.
pub(super) fn backups(store: &dyn Store) -> anyhow::Result<(Vec<Backup>, Vec<String>)> {
    let keys = &Keys::default();
    let mut backups = Vec::new();
    let mut corrupt = Vec::new();
    for (name, listing) in list(store, None)? {
        match listing.manifest(Archive { store, name: &name, keys }) {
            Ok(Some(manifest)) => backups.push(Backup { name, listing, manifest }),
            Ok(None) => {}
            Err(error) if error.is::<super::archive::Corruption>() => corrupt.push(name),
            Err(error) => return Err(error),
        }
    }
    backups.sort_by_key(|backup| std::cmp::Reverse(backup.manifest.at));
    Ok((backups, corrupt))
}

/// The number of the increment that a file belongs to.
pub(super) fn increment_number(file: &str) -> Option<u32> {
    let digits = file.split(['-', '.']).next()?;
    digits.parse().ok().filter(|number| format!("{number:06}") == digits)
}

/// Whether a backup writes files of this name.
pub(super) fn is_backup_file(file: &str) -> bool {
    let file = file.strip_suffix(UNFINISHED_SUFFIX).unwrap_or(file);
    if [MANIFEST, HEAD].contains(&file)
        || increment_number(file).is_some_and(|number| file == increment_name(number))
    {
        return true;
    }
    let mut file = file.strip_suffix(ENCRYPTED_SUFFIX).unwrap_or(file);
    if increment_number(file).is_some() {
        file = file.trim_start_matches(|c: char| c.is_ascii_digit() || c == '-');
    }
    let shard = file.strip_prefix("shard-").and_then(|rest| rest.split_once('.'));
    matches!(shard, Some((index, "rdb" | "aof")) if index.parse::<u16>().is_ok())
        || Kind::all().any(|kind| kind.file() == file)
}

impl Listing {
    pub(super) fn of(archive: Archive<'_>) -> anyhow::Result<Listing> {
        Ok(list(archive.store, Some(archive.name))?.remove(archive.name).unwrap_or_default())
    }

    pub(super) fn has(&self, file: &str) -> bool {
        self.0.contains_key(file)
    }

    /// Whether the file exists with the expected size.
    pub(super) fn has_complete(&self, digest: &FileDigest) -> bool {
        self.0.get(&digest.name).is_some_and(|file| file.bytes == digest.bytes)
    }

    /// The highest increment number, or 0 if there is none.
    pub(super) fn last_increment(&self) -> u32 {
        let numbers = self.0.keys().filter_map(|file| {
            increment_number(file).filter(|number| *file == increment_name(*number))
        });
        numbers.max().unwrap_or(0)
    }

    /// Reads the directory's manifest. Returns `None` if it is absent or belongs to another
    /// program.
    pub(super) fn manifest(&self, archive: Archive<'_>) -> anyhow::Result<Option<Manifest>> {
        if !self.has(MANIFEST) {
            return Ok(None);
        }
        let has_data = self.0.keys().any(|file| file != MANIFEST && is_backup_file(file));
        match Manifest::read(archive) {
            Err(error) if error.is::<super::archive::Corruption>() && !has_data => Ok(None),
            read => read?
                .with_context(|| {
                    format!("{} is listed, but cannot be read", archive.path(MANIFEST))
                })
                .map(Some),
        }
    }

    /// Returns the latest point in time that the backup covers.
    pub(super) fn latest_time(
        &self,
        archive: Archive<'_>,
        manifest: &Manifest,
    ) -> anyhow::Result<Timestamp> {
        for number in
            (1..=self.last_increment()).rev().filter(|number| self.has(&increment_name(*number)))
        {
            match archive.read_json::<Increment>(&increment_name(number)) {
                // Reported when the chain is read.
                Err(error) if error.is::<super::archive::Corruption>() => {}
                read => {
                    let (last, _) = read?.with_context(|| {
                        format!("an increment of {} is listed, but cannot be read", archive.name)
                    })?;
                    return Ok(Timestamp::from_second(last.until)?);
                }
            }
        }
        Ok(manifest.at)
    }
}

/// Builds the "no backup" error, with a hint if the path is too shallow or too deep.
pub(super) fn no_backup_message(store: &dyn Store, location: &str, name: Option<&str>) -> String {
    let files = store.list("").unwrap_or_default();
    let nearby = files.iter().find_map(|file| file.name.strip_suffix(MANIFEST));
    let hint = match nearby
        .map(|directory| (directory, directory.trim_end_matches('/').rsplit_once('/')))
    {
        Some(("", _)) => {
            "; this is a single backup's directory: specify its parent and use --name".to_owned()
        }
        Some((_, Some((subdir, _)))) => {
            format!("; did you mean {}/{subdir}?", location.trim_end_matches('/'))
        }
        _ => String::new(),
    };
    format!(
        "there is no backup{} in {location}{hint}",
        name.map(|name| format!(" {name}")).unwrap_or_default()
    )
}

#[cfg(test)]
mod tests {
    use super::is_backup_file;

    #[test]
    fn recognizes_backup_file_names() {
        for file in [
            "shard-12.rdb",
            "000003-shard-1.aof.age.unfinished",
            "1000000.json",
            "000001-2-users.resp",
        ] {
            assert!(is_backup_file(file), "{file}");
        }
        for file in [
            "notes.txt",
            "1.json",
            "shard-1.rdb.bak",
            "old/shard-1.rdb",
            "dump.rdb",
            "shard-x.rdb",
            "2026-shard-1.rdb",
        ] {
            assert!(!is_backup_file(file), "{file}");
        }
    }
}
