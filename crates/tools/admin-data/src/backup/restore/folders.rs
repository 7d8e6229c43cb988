//! Offline restore into the data directories of nodes that start later.

use std::collections::BTreeSet;
use std::fs;
use std::io::Write;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context, ensure};
use slotward_admin_client::output::warn;
use slotward_admin_cluster::form::slot_share;
use slotward_encryption::key_store;
use slotward_keyspace::{DbIndex, EntryRef};
use slotward_persistence::Replacement;
use slotward_rdb::{Entry, Preamble, RdbOptions, Writer};
use slotward_system::{Directory, sync_directory};
use slotward_types::{Slot, UnixMillis, slot_of};

use super::{Dataset, Definitions};

/// Default names of the files that a node loads at startup.
const SNAPSHOT: &str = "dump.rdb";
const AOF_DIR: &str = "appendonlydir";
const BUFFER_BYTES: usize = 1 << 20;

pub(super) fn check(folders: &[PathBuf], replace: bool) -> anyhow::Result<()> {
    let mut seen = BTreeSet::new();
    for folder in folders {
        let name = folder.display();
        ensure!(folder.is_dir() || !folder.exists(), "{name} is not a directory");
        ensure!(
            seen.insert(fs::canonicalize(folder).or_else(|_| std::path::absolute(folder))?),
            "{name} is listed twice"
        );
        let lock = fs::File::open(folder).map(|folder| folder.try_lock());
        ensure!(
            !matches!(lock, Ok(Err(fs::TryLockError::WouldBlock))),
            "a node is running in {name}: stop it, or use --cluster"
        );
        let holds_data = folder.join(SNAPSHOT).exists() || folder.join(AOF_DIR).exists();
        ensure!(replace || !holds_data, "{name} holds data: --replace drops them");
        for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
            let file = entry.file_name().to_string_lossy().into_owned();
            let is_other_aof =
                file != AOF_DIR && entry.path().join("appendonly.aof.manifest").exists();
            ensure!(
                !is_other_aof
                    && !file.starts_with("slotward-topology-")
                    && !file.starts_with("slotward-sentinel"),
                "{name} holds {file}, which would bring older data back: use empty directories \
                 for all nodes, or --cluster"
            );
        }
    }
    Ok(())
}

/// Writes a snapshot to each directory, splitting the slots evenly. Returns a summary.
pub(super) fn write_snapshots(
    folders: &[PathBuf],
    dataset: &Dataset,
    definitions: &Definitions,
) -> anyhow::Result<String> {
    let cannot_write =
        |index: usize| move || format!("cannot write to {}", folders[index].display());
    let mut snapshots = Vec::new();
    let mut owners = vec![0; usize::from(Slot::COUNT)];
    for (index, folder) in folders.iter().enumerate() {
        slot_share(index, folders.len()).for_each(|slot| owners[usize::from(slot)] = index);
        let begin = |()| {
            let disk = key_store().disk(Directory::new(folder));
            Replacement::begin(Arc::new(disk), &format!("{SNAPSHOT}.unfinished"))
        };
        snapshots.push((
            writer(definitions),
            fs::create_dir_all(folder).and_then(begin).with_context(cannot_write(index))?,
        ));
    }
    let mut last_db = 0;
    let keys = dataset.scan("restoring", |db, Entry { key, value, expires_at }| {
        last_db = last_db.max(db);
        let index = owners[usize::from(slot_of(key).get())];
        let (writer, file) = &mut snapshots[index];
        writer
            .entry(DbIndex(db), &EntryRef { key, value: value.as_ref(), expires_at: *expires_at });
        if writer.pending_bytes() >= BUFFER_BYTES {
            file.write_all(&writer.take()).with_context(cannot_write(index))?;
        }
        Ok(())
    })?;
    if last_db > 0 && folders.len() > 1 {
        warn(&format!(
            "the backup has keys in database {last_db}: start the nodes with cluster-databases {}",
            u32::from(last_db) + 1
        ));
    }
    // Fsync all snapshots before replacing any file.
    for (index, (writer, file)) in snapshots.iter_mut().enumerate() {
        file.write_all(&writer.finish())
            .and_then(|()| file.sync())
            .with_context(cannot_write(index))?;
    }
    for (index, (_, file)) in snapshots.into_iter().enumerate() {
        file.commit(SNAPSHOT).with_context(cannot_write(index))?;
        // A node would load the AOF and ignore the snapshot.
        let log = folders[index].join(AOF_DIR);
        if log.exists() {
            fs::remove_dir_all(&log)
                .and_then(|()| sync_directory(&folders[index]))
                .with_context(cannot_write(index))?;
        }
    }
    Ok(format!(
        "{keys} keys were restored. They are on disk in the folder{}.",
        if folders.len() == 1 { "" } else { "s" }
    ))
}

fn writer(definitions: &Definitions) -> Writer {
    let preamble = Preamble {
        redis_version: slotward_types::REDIS_VERSION.to_owned(),
        created_at: UnixMillis(jiff::Timestamp::now().as_millisecond()),
        ..Preamble::default()
    };
    let mut writer =
        Writer::new(&preamble, RdbOptions { field_ttls: true, ..RdbOptions::default() });
    definitions.libraries.iter().for_each(|text| writer.function(text));
    definitions.module_data.iter().for_each(|data| data.copy_to(&mut writer));
    writer
}
