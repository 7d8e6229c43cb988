//! Writes rollback files before the node discards data that no other node is known to have.
//!
//! **Invariant:** a function here returns `Ok` only when the file is on disk, or none is needed.
//! After an error the caller keeps the data.

use std::io::{self, BufWriter, Write};
use std::sync::Arc;

use anyhow::Context;
use slotward_config::Settings;
use slotward_encryption::key_store;
use slotward_engine::apply::slot_of_unit;
use slotward_engine::node::Node;
use slotward_keyspace::DbIndex;
use slotward_persistence::aof::Segment;
use slotward_persistence::{Disk, Replacement};
use slotward_replication::{SLOT_MOVE_MARK, Unit};
use slotward_resp::encode_command;
use slotward_runtime::clock;
use slotward_system::Directory;
use slotward_topology::{OpenSlot, SlotRanges};
use slotward_types::Slot;

use super::snapshot::{SaveTarget, begin_save_slots};
use crate::{Storage, rollback_files};

/// The reason why writes are discarded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    /// The shard's new master lacks them.
    Failover,
    /// The primary region lacks them.
    Region,
}

/// Writes commands to a rollback file.
pub struct RollbackWriter {
    file: BufWriter<Replacement>,
    checksum: Segment,
    db: Option<u16>,
    command_count: u64,
    move_filter: Option<MoveFilter>,
}

/// Recognises writes made by slot moves. Replaying them would overwrite or delete keys on the
/// slot's owner.
struct MoveFilter {
    node: Arc<Node>,
    /// The slots that the shard owned or imported when its epoch ended. For any other slot, the
    /// current owner already has all writes.
    owned_slots: SlotRanges,
    /// Slots that were migrating or have moved since. A deletion in these slots may only mean that
    /// the key moved.
    outgoing_slots: SlotRanges,
}

impl MoveFilter {
    fn new(node: Arc<Node>) -> MoveFilter {
        let mut owned_slots = SlotRanges::full();
        let mut outgoing_slots = SlotRanges::new();
        let shard_epoch = node.replication.shard_epoch().filter(|_| node.is_cluster());
        let current = Arc::clone(node.cluster.slot_map.load().topology());
        let topology = node
            .subsystem::<Storage>()
            .rollbacks
            .topology
            .load_full()
            .unwrap_or_else(|| Arc::clone(&current));
        if let Some(shard) = shard_epoch.and_then(|(id, _)| topology.shards.get(&id)) {
            owned_slots.clone_from(&shard.slots);
            // The stored topology may be from just before a move began.
            outgoing_slots.clone_from(&shard.slots);
            if let Some(now) = current.shards.get(&shard.id) {
                outgoing_slots.remove(&now.slots);
            }
            for (slot, open) in
                topology.moves.open_slots_of(shard.id).chain(current.moves.open_slots_of(shard.id))
            {
                match open {
                    OpenSlot::Importing(_) => owned_slots.insert(slot),
                    OpenSlot::Migrating(_) => outgoing_slots.insert(slot),
                }
            }
            // The node may have crashed before it stored the commit.
            for (id, slot_move) in &topology.moves.running {
                match current.moves.arrived.get(id) {
                    Some(commit) if commit.shard == shard.id => owned_slots.extend(&commit.slots),
                    Some(commit) => owned_slots.remove(&commit.slots),
                    None if slot_move.source == shard.id => outgoing_slots.extend(&slot_move.slots),
                    None => {}
                }
            }
        }
        MoveFilter { node, owned_slots, outgoing_slots }
    }

    fn matches(&self, unit: &Unit<'_>) -> bool {
        let commands: Vec<_> = unit.commands().map(|(db, args)| (DbIndex(db), args)).collect();
        let only_deletes =
            || commands.iter().all(|(_, args)| matches!(&args[0], b"DEL" | b"UNLINK"));
        slot_of_unit(&self.node, &commands).is_some_and(|slot| {
            !self.owned_slots.contains(slot)
                || (self.outgoing_slots.contains(slot) && only_deletes())
        })
    }
}

impl RollbackWriter {
    fn select(&mut self, db: u16, bytes: &mut Vec<u8>) {
        if self.db.replace(db) != Some(db) {
            encode_command(bytes, [b"SELECT".as_slice(), db.to_string().as_bytes()]);
        }
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.checksum.update(bytes);
        self.file.write_all(bytes)
    }

    /// Adds the checksum, and makes the file durable under `name`.
    fn commit(mut self, name: &str) -> io::Result<()> {
        self.file.write_all(self.checksum.seal().as_bytes())?;
        self.file.into_inner().map_err(io::IntoInnerError::into_error)?.commit(name)
    }

    /// Adds a single command.
    pub fn add_command(&mut self, db: u16, argv: &[impl AsRef<[u8]>]) -> io::Result<()> {
        let mut bytes = Vec::new();
        self.select(db, &mut bytes);
        encode_command(&mut bytes, argv.iter().map(AsRef::as_ref));
        self.command_count += 1;
        self.write(&bytes)
    }

    /// Adds a command or a transaction of a replication stream.
    pub fn add(&mut self, unit: &Unit<'_>) -> io::Result<()> {
        self.add_annotated(unit, "")
    }

    /// Like `add`, after an annotation line.
    pub fn add_annotated(&mut self, unit: &Unit<'_>, annotation: &str) -> io::Result<()> {
        if unit.is_control {
            return Ok(());
        }
        // Replaying an expiry or eviction would delete a newer value.
        let commands =
            || unit.commands().filter(|(_, argv)| !slotward_regions::is_automatic(*argv));
        if commands().next().is_none() {
            return Ok(());
        }
        let mut bytes = Vec::from(annotation);
        let is_transaction = commands().count() > 1;
        if self.move_filter.as_ref().is_some_and(|filter| filter.matches(unit)) {
            bytes.extend_from_slice(SLOT_MOVE_MARK);
        }
        for (index, (db, args)) in commands().enumerate() {
            self.select(db, &mut bytes);
            if is_transaction && index == 0 {
                encode_command(&mut bytes, [b"MULTI".as_slice()]);
            }
            encode_command(&mut bytes, args.iter());
            self.command_count += 1;
        }
        if is_transaction {
            encode_command(&mut bytes, [b"EXEC".as_slice()]);
        }
        self.write(&bytes)
    }
}

/// Returns the directory and name for a new file, or `None` if rollback files are disabled or an
/// earlier attempt already wrote the file.
fn prepare(node: &Node, reason: &str, label: &str) -> io::Result<Option<(Arc<dyn Disk>, String)>> {
    let settings = node.live.load().settings.clone();
    if !settings.rollback_files {
        tracing::warn!(
            reason,
            "discarding data that no other node is known to have: rollback-files is off"
        );
        return Ok(None);
    }
    let suffix = format!("-{reason}-{}-{label}", settings.own_port());
    let files = rollback_files::list(&settings)?;
    if files.iter().any(|file| file.name.ends_with(&suffix)) {
        return Ok(None);
    }
    let path = rollback_files::directory(&settings);
    std::fs::create_dir_all(&path)?;
    // The directory may be new. If a crash lost its name, it would lose the files in it too.
    Directory::new(&settings.dir).sync_dir()?;
    // Retention relies on the order of the names, even if the clock was set back.
    let created = clock::unix_now().0.max(files.last().map_or(0, |last| last.created.0 + 1));
    Ok(Some((Arc::new(key_store().disk(Directory::new(path))), format!("{created}{suffix}"))))
}

/// Removes temporary files left by a crash. Call this only at the start: saves run concurrently.
pub(super) fn remove_temp_files(settings: &Settings) -> io::Result<()> {
    let directory = Directory::new(rollback_files::directory(settings));
    match super::snapshot::remove_temp_files(&directory, settings.port) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

fn report(node: &Node, name: &str, content: &str) {
    let text = format!("{content} are in the rollback file {name}");
    let now = clock::unix_now();
    tracing::warn!(
        event = "rollback",
        advice = "slotward cluster rollback lists and replays such files",
        "{text}"
    );
    node.subsystem::<Storage>().rollbacks.report(vec![(now, text)]);
    if let Err(error) = node.subsystem::<Storage>().rollbacks.prune(&node.live.load().settings, now)
    {
        tracing::warn!("cannot apply the retention of rollback files: {error}");
    }
}

/// Writes the commands that `source` adds, with `label` in the file name. Returns `false` and
/// writes no file if `source` is incomplete.
pub async fn save_commands(
    node: &Arc<Node>,
    cause: Cause,
    label: &str,
    source: impl FnOnce(&Node, &mut RollbackWriter) -> anyhow::Result<bool> + Send + 'static,
) -> anyhow::Result<bool> {
    let node = Arc::clone(node);
    let label = format!("{label}.aof");
    let (reason, successor) = match cause {
        Cause::Failover => ("tail", "new master"),
        Cause::Region => ("region", "primary region"),
    };
    let write = move || {
        let Some((disk, name)) = prepare(&node, reason, &label)? else { return Ok(true) };
        let temp_name = super::snapshot::temporary_name(node.live.load().settings.port);
        let file = BufWriter::new(Replacement::begin(disk, &temp_name)?);
        let mut commands = RollbackWriter {
            file,
            checksum: Segment::default(),
            db: None,
            command_count: 0,
            move_filter: (cause == Cause::Failover).then(|| MoveFilter::new(Arc::clone(&node))),
        };
        let is_complete = source(&node, &mut commands)?;
        let count = commands.command_count;
        // An incomplete file is dropped, because a later attempt would find its name and take the
        // data for saved.
        if is_complete && count > 0 {
            commands.commit(&name)?;
            report(&node, &name, &format!("{count} writes that the {successor} lacks"));
        }
        anyhow::Ok(is_complete)
    };
    slotward_tasks::spawn_blocking(write).await?.context(WRITE_FAILED)
}

const WRITE_FAILED: &str = "cannot write a rollback file, so the data are kept (free disk space, or set rollback-files no)";

/// Writes the whole data set, with `label` in the file name.
pub async fn save_data_set(node: &Arc<Node>, label: &str) -> anyhow::Result<()> {
    save_keys(node, "diverged", label, None, "of a data set that the master's replaces").await
}

/// Writes the keys of slots that this node's shard does not own.
pub async fn save_slots(node: &Arc<Node>, slots: &SlotRanges) -> anyhow::Result<()> {
    save_slots_as(node, slots, "of slots that belong to other shards").await
}

/// Like [`save_slots`], before another region's copy replaces them.
pub async fn save_replaced_slots(node: &Arc<Node>, slots: &SlotRanges) -> anyhow::Result<()> {
    save_slots_as(node, slots, "that another region's data replaces").await
}

async fn save_slots_as(
    node: &Arc<Node>,
    slots: &SlotRanges,
    description: &str,
) -> anyhow::Result<()> {
    // A label that already has a file is skipped, so other slots at this offset need another one.
    let first = slots.slots().next().map_or(0, Slot::get);
    let label = format!("{}-from-{first}-at-{}", slots.count(), node.replication.offset());
    save_keys(node, "slots", &label, Some(slots.slots().collect()), description).await
}

/// Writes the keys that a copy from the primary region is about to replace.
pub async fn save_replaced(
    node: &Arc<Node>,
    label: &str,
    slots: &SlotRanges,
) -> anyhow::Result<()> {
    let slots = node.is_cluster().then(|| slots.slots().collect());
    save_keys(node, "region", label, slots, "that a copy from the primary region replaces").await
}

async fn save_keys(
    node: &Arc<Node>,
    reason: &str,
    label: &str,
    slots: Option<Arc<[Slot]>>,
    description: &str,
) -> anyhow::Result<()> {
    let Some((disk, name)) =
        prepare(node, reason, &format!("{label}.rdb")).context(WRITE_FAILED)?
    else {
        return Ok(());
    };
    let target =
        SaveTarget { disk, name: name.clone(), is_aof_base: false, progress: Arc::default() };
    let progress = Arc::clone(&target.progress);
    let saving = begin_save_slots(node, target, slots, || ()).await.context(WRITE_FAILED)?;
    saving.handle.finish().await.context(WRITE_FAILED)?;
    let keys = progress.keys.load(std::sync::atomic::Ordering::Relaxed);
    report(node, &name, &format!("{keys} keys {description}"));
    Ok(())
}
