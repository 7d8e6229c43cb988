//! Commands that `slotward backup` uses in addition to replication.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::UNIX_EPOCH;

use parking_lot::Mutex;
use slotward_commands::CmdError;
use slotward_engine::Node;
use slotward_engine::commands::call::{CommandResult, NodeCall};
use slotward_runtime::clock;
use slotward_types::Millis;

use crate::Storage;

/// Marks this node's backups. It belongs to the data directory and the port, so a server that starts
/// from a restored snapshot or a copied directory has another one.
static BACKUP_ID: OnceLock<u128> = OnceLock::new();
static WRITE_LOCK: Mutex<()> = Mutex::new(());

/// Enables timestamps in the replication log for the given time. Replies with a lower bound of the
/// timestamp just written. Further arguments name the masters without slots that the caller follows.
pub(super) fn times(call: &mut NodeCall<'_>) -> CommandResult {
    let seconds = u64::try_from(call.int(2)?).map_err(|_| CmdError::NotAnInteger)?;
    let empty_masters = (3..call.argv.len()).map(|at| call.text(at).parse().ok());
    let empty_masters = empty_masters.collect::<Option<_>>().ok_or(CmdError::Syntax)?;
    let node = call.node;
    let role = node.role.load();
    if !role.is_master() || !node.role.holds_lease(role) || !node.replication.is_propagating() {
        return Err(CmdError::text(
            "ERR This node is not currently writing to its replication log",
        ));
    }
    node.subsystem::<Storage>().backups.on_report(
        call.caller.client.id,
        clock::boot_now(),
        empty_masters,
    );
    let now = clock::unix_now();
    node.replication.enable_timestamps_for(now, Millis(seconds.min(3600) * 1000));
    call.reply.integer(now.0 / 1000);
    Ok(())
}

/// Replies with the backup ID, which the first call creates, and the shard's name if there is one.
pub fn identity(call: &mut NodeCall<'_>) -> CommandResult {
    let random = slotward_system::random_bytes()
        .map_err(|_| CmdError::text("ERR The system provides no random numbers"))?;
    let id = format!("{:032x}", BACKUP_ID.get_or_init(|| u128::from_le_bytes(random)));
    let map = call.node.cluster.slot_map.load();
    let shard = map.me().and_then(|me| map.topology().shard_of(me));
    call.reply.array(1 + usize::from(shard.is_some()));
    call.reply.bulk(id.as_bytes());
    if let Some(shard) = shard {
        call.reply.bulk(shard.name.as_bytes());
    }
    let path = id_path(call.node);
    drop(slotward_tasks::spawn_blocking(move || store_id(&path, &id)));
    Ok(())
}

fn id_path(node: &Node) -> PathBuf {
    format!("slotward-backup-id-{}", node.live.load().settings.own_port()).into()
}

/// Tells the data directory, which is the working directory, from its copies.
fn directory_mark() -> String {
    let Ok(directory) = std::fs::metadata(".") else { return String::new() };
    let created = directory.created().ok().and_then(|at| at.duration_since(UNIX_EPOCH).ok());
    format!(" {} {}", directory.ino(), created.unwrap_or_default().as_nanos())
}

fn store_id(path: &Path, id: &str) {
    let _guard = WRITE_LOCK.lock();
    let id = format!("{id}{}", directory_mark());
    if std::fs::read(path).is_ok_and(|stored| stored == id.as_bytes()) {
        return;
    }
    if let Err(error) = slotward_system::replace(path, id.as_bytes()) {
        tracing::debug!(%error, "cannot store the backup ID");
    }
}

/// `SLOTWARD BACKUP unix-time-seconds`
pub(super) fn record_backup_time(call: &mut NodeCall<'_>) -> CommandResult {
    let at = u64::try_from(call.int(2)?).map_err(|_| CmdError::NotAnInteger)?;
    // A time from a clock that is ahead would silence the alert for old backups.
    let at = at.min(clock::unix_now().0.unsigned_abs() / 1000);
    if call.node.subsystem::<Storage>().last_backup_s.fetch_max(at, Ordering::Relaxed) < at {
        call.node.spawn_on(0, |worker| async move {
            let node = Arc::clone(&worker.node);
            drop(slotward_tasks::spawn_blocking(move || store_backup_time(&node)));
        });
    }
    call.reply.ok();
    Ok(())
}

fn path(node: &Node) -> PathBuf {
    format!("slotward-last-backup-{}", node.live.load().settings.own_port()).into()
}

fn store_backup_time(node: &Node) {
    let _guard = WRITE_LOCK.lock();
    let text = format!("{}\n", node.subsystem::<Storage>().last_backup_s.load(Ordering::Relaxed));
    if let Err(error) = slotward_system::replace(&path(node), text.as_bytes()) {
        tracing::debug!(%error, "cannot store the time of the last backup");
    }
}

/// Loads the persisted time of the last backup, and the ID that it was taken under.
pub fn load_backup_time(node: &Node) {
    let id = std::fs::read_to_string(id_path(node)).unwrap_or_default();
    if let Some(Ok(id)) = id.strip_suffix(&directory_mark()).map(|id| u128::from_str_radix(id, 16))
    {
        BACKUP_ID.get_or_init(|| id);
    }
    let text = std::fs::read_to_string(path(node)).unwrap_or_default();
    node.subsystem::<Storage>()
        .last_backup_s
        .store(text.trim().parse().unwrap_or(0), Ordering::Relaxed);
}
