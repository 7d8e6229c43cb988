//! The files of a node that are encrypted at rest.
//!
//! The node's identity, the addresses of its sentinels and the AOF manifest hold no data and no
//! secrets, and stay readable. So do the configuration and ACL files, which the operator edits.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{bail, ensure};
use slotward_config::Settings;
use slotward_encryption::{KeyError, KeySet, files_in, key_store};
use slotward_engine::node::SentinelFiles;
use slotward_engine::state::regions::segments;
use slotward_persistence::aof::{FileNames, Journal};

use super::{aof, dir_lock};
use crate::rollback_files;

/// Loads the keys, and checks that they fit all files. Nothing may be read or written before this.
pub fn start(settings: &Settings, sentinel_files: SentinelFiles) -> anyhow::Result<()> {
    let files = match files(settings, sentinel_files) {
        // A directory that cannot be listed matters only to those who use it.
        Err(_) if settings.encryption_key_file.is_empty() => caches(settings),
        files => files?,
    };
    // Redis and version 0.5 leave them readable, and a replacement inherits the mode.
    files.iter().for_each(|path| slotward_system::restrict_if_public(path));
    key_store().start(keys(settings)?, &files)?;
    key_store().watch_key_file();
    // Their readers treat any error as a missing file, and would start the node without its users.
    for path in caches(settings) {
        if let Err(error) = key_store().read(&path)
            && error.kind() == io::ErrorKind::InvalidData
        {
            bail!(
                "cannot read {}: {error}. Restore it, or remove it to start from the configuration",
                path.display()
            );
        }
    }
    Ok(())
}

/// Reads the key file again. Does not touch the data directory.
pub fn reload(settings: &Settings) -> Result<(), KeyError> {
    key_store().set_keys(keys(settings)?)?;
    key_store().watch_key_file();
    Ok(())
}

/// Reads the key file again, and starts to convert all files. Blocks on the disk.
pub fn rekey(settings: &Settings, sentinel_files: SentinelFiles) -> anyhow::Result<()> {
    let is_shared = dir_lock::is_shared(Path::new(&settings.dir));
    // The other node would keep appending to the file that a conversion has replaced.
    ensure!(
        settings.appendonly || aof_files(settings)?.is_empty() || !is_shared,
        "the AOF in {} may belong to another node that runs in {}: give each node its own \
         appenddirname",
        settings.appenddirname,
        settings.dir
    );
    let mut files = files(settings, sentinel_files)?;
    if !is_shared {
        files.extend(leftovers(settings)?);
    }
    Ok(key_store().start_rekey(keys(settings)?, &files)?)
}

fn keys(settings: &Settings) -> Result<KeySet, KeyError> {
    KeySet::from_setting(&settings.encryption_key_file, Path::new(&settings.dir))
}

/// The paths of all encrypted files. Some may not exist.
fn files(settings: &Settings, sentinel_files: SentinelFiles) -> io::Result<Vec<PathBuf>> {
    let dir = Path::new(&settings.dir);
    let port = settings.own_port();
    let kept_snapshots =
        ["with-modules", "unloaded"].map(|reason| format!("{}.{reason}-", settings.dbfilename));
    let mut files = files_in(dir, |name| {
        name == settings.dbfilename
            || name == settings.appendfilename
            || kept_snapshots.iter().any(|prefix| name.starts_with(prefix))
    })?;
    files.extend(aof_files(settings)?);
    let kept_aof = format!("{}.replaced-", settings.appenddirname);
    for directory in files_in(dir, |name| name.starts_with(&kept_aof))? {
        files.extend(files_in(&directory, |name| is_aof_part(settings, name))?);
    }
    let rollbacks = rollback_files::list(settings)?;
    files.extend(rollbacks.iter().map(|file| rollback_files::directory(settings).join(&file.name)));
    files.extend(segments::files(settings)?);
    files.extend(caches(settings));
    files.push(format!("slotward-keys-{port}").into());
    files.push(format!("slotward-cluster-{port}.bin").into());
    files.push(format!("slotward-topology-{port}.bin").into());
    files.extend(sentinel_files(Path::new(&format!("slotward-sentinel-{port}")))?);
    Ok(files)
}

/// Files of earlier runs with another port or other settings. Nothing reads them, but they hold data.
fn leftovers(settings: &Settings) -> io::Result<Vec<PathBuf>> {
    let dir = Path::new(&settings.dir);
    let names = FileNames::new(&settings.appendfilename);
    let is_temporary = |name: &str| {
        let is_snapshot = name.starts_with("temp-") && name.ends_with(".rdb");
        let is_aof = names.is_temporary(name) && name != names.manifest_temporary();
        is_snapshot || is_aof || name.ends_with(".rdb.unfinished")
    };
    let mut files = Vec::new();
    for directory in [dir, &dir.join(&settings.appenddirname), &rollback_files::directory(settings)]
    {
        files.extend(files_in(directory, is_temporary)?);
    }
    let kept_aof = format!("temp-{}.replaced-", settings.appenddirname);
    for directory in files_in(dir, |name| name.starts_with(&kept_aof))? {
        files.extend(files_in(&directory, |name| is_aof_part(settings, name))?);
    }
    for directory in files_in(dir, |name| name.starts_with("region-log-"))? {
        files.extend(files_in(&directory, segments::is_file_name)?);
    }
    Ok(files)
}

/// The local copies of users, passwords and settings.
fn caches(settings: &Settings) -> Vec<PathBuf> {
    let port = settings.own_port();
    vec![
        format!("slotward-users-{port}.acl").into(),
        format!("slotward-settings-{port}.conf").into(),
        format!("slotward-password-{port}").into(),
        format!("slotward-secrets-{port}").into(),
    ]
}

fn aof_files(settings: &Settings) -> io::Result<Vec<PathBuf>> {
    let names = FileNames::new(&settings.appendfilename);
    // Loading reports an invalid manifest.
    let journal = Journal::open(Arc::new(aof::directory(settings)), names).ok();
    let is_listed = |name: &str| {
        journal.iter().flat_map(|journal| journal.manifest().parts()).any(|part| part.name == name)
    };
    let directory = Path::new(&settings.dir).join(&settings.appenddirname);
    files_in(&directory, |name| is_listed(name) || is_aof_part(settings, name))
}

/// Whether this is a part of this node's AOF, or a copy or the saved tail of one. Other nodes may use
/// the same directory, with an `appendfilename` that begins with this one's.
fn is_aof_part(settings: &Settings, name: &str) -> bool {
    let Some(rest) = name.strip_prefix(&settings.appendfilename) else { return false };
    match rest.split('.').collect::<Vec<_>>()[..] {
        [""] => true,
        ["", copy] => copy.starts_with("from-") || copy.starts_with("with-modules-"),
        ["", sequence, "base" | "incr", ..] => sequence.parse::<u64>().is_ok(),
        _ => false,
    }
}
