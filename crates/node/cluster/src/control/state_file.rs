//! A node's durable state: its id, its incarnation and its highest promised epoch.
//!
//! **Invariant:** the file is replaced atomically, and it and its directory are fsynced before
//! success is reported. Only on a full disk is it overwritten in place, within one sector.

use std::fs::{self, File, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use anyhow::Context;
use parking_lot::Mutex;
use slotward_failover::NodeState;
use slotward_runtime::clock;
use slotward_topology::{Member, ShardId};
use slotward_types::{Epoch, Incarnation, NodeId};

/// The number of possible incarnations per millisecond. Keeps incarnations below 2^53, for JSON
/// parsers.
const INCARNATIONS_PER_MS: u64 = 1024;

/// A node's identity and durable promise.
#[derive(Debug)]
pub(super) struct StateFile {
    path: PathBuf,
    member: Member,
    state: NodeState,
    /// The last requested contents: the promise, and the incarnation that the next start must
    /// exceed.
    contents: Mutex<(NodeState, Incarnation)>,
    /// Held for the life of the process, so that two processes cannot share an identity.
    _lock: File,
}

impl StateFile {
    /// Loads the state of the node at `port` in `dir`, or creates a node with `new_id`. Raises the
    /// incarnation and persists it before returning.
    pub(super) fn open(dir: &Path, port: u16, new_id: NodeId) -> anyhow::Result<StateFile> {
        let path = dir.join(format!("slotward-node-{port}.state"));
        let lock = lock(&path.with_extension("lock"))?;
        let (id, incarnation, state) = match fs::read_to_string(&path) {
            Ok(text) => parse(&text).with_context(|| {
                format!("{} is damaged: restore it or remove it", path.display())
            })?,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                (new_id, Incarnation(0), NodeState::default())
            }
            Err(error) => {
                return Err(error).with_context(|| format!("cannot read {}", path.display()));
            }
        };
        // Use the clock as well as the file, so that a copy of the directory does not repeat an
        // incarnation.
        let random = u64::from_le_bytes(slotward_system::random_bytes()?) % INCARNATIONS_PER_MS;
        let next = (clock::unix_now().0.unsigned_abs() * INCARNATIONS_PER_MS)
            .max(incarnation.0.saturating_add(1));
        let member = Member { node: id, incarnation: Incarnation(next.saturating_add(random)) };
        let contents = Mutex::new((state, member.incarnation));
        let file = StateFile { path, member, state, contents, _lock: lock };
        file.write(state).with_context(|| format!("cannot write {}", file.path.display()))?;
        Ok(file)
    }

    /// This node's id and incarnation.
    pub(super) fn member(&self) -> Member {
        self.member
    }

    /// The lock file, whose contents mean nothing.
    pub(super) fn lock_path(&self) -> PathBuf {
        self.path.with_extension("lock")
    }

    /// The promise loaded at startup.
    pub(super) fn state(&self) -> NodeState {
        self.state
    }

    /// Persists the promise.
    pub(super) fn write(&self, state: NodeState) -> std::io::Result<()> {
        self.change(|(stored, _)| *stored = state)
    }

    /// Ensures that the next incarnation exceeds `incarnation`, regardless of the clock.
    pub(super) fn raise_incarnation(&self, incarnation: Incarnation) -> std::io::Result<()> {
        self.change(|(_, stored)| *stored = incarnation.max(*stored))
    }

    fn change(&self, change: impl FnOnce(&mut (NodeState, Incarnation))) -> std::io::Result<()> {
        let mut contents = self.contents.lock();
        change(&mut contents);
        let (state, incarnation) = *contents;
        let shard = state.shard.map_or_else(|| "-".to_owned(), |shard| shard.to_string());
        let fields = format!(
            "id {}\nincarnation {}\nshard {shard}\nepoch {}\n",
            self.member.node, incarnation.0, state.epoch
        );
        let text = format!("{fields}checksum {}\n", checksum(&fields));
        match slotward_system::replace(&self.path, text.as_bytes()) {
            Err(error) if is_disk_full(&error) && self.path.exists() => self.overwrite(text),
            result => result,
        }
    }

    /// Overwrites in place. This allocates no block, so a node with a full disk can still hand over
    /// and replicate.
    fn overwrite(&self, text: String) -> std::io::Result<()> {
        let file = OpenOptions::new().write(true).open(&self.path)?;
        let mut bytes = text.into_bytes();
        bytes.resize(bytes.len().max(file.metadata()?.len() as usize), b'\n');
        file.write_all_at(&bytes, 0)?;
        file.sync_all()
    }
}

fn is_disk_full(error: &std::io::Error) -> bool {
    matches!(error.kind(), std::io::ErrorKind::StorageFull | std::io::ErrorKind::QuotaExceeded)
}

fn lock(path: &Path) -> anyhow::Result<File> {
    let lock = OpenOptions::new()
        .create(true)
        .truncate(false)
        .write(true)
        .open(path)
        .with_context(|| format!("cannot open {}", path.display()))?;
    lock.try_lock().with_context(|| format!("another process has locked {}", path.display()))?;
    Ok(lock)
}

fn checksum(fields: &str) -> String {
    format!("{:016x}", slotward_rdb::crc64(0, fields.as_bytes()))
}

fn parse(text: &str) -> anyhow::Result<(NodeId, Incarnation, NodeState)> {
    let is_intact = match text.split_once("checksum ") {
        Some((fields, stored)) => stored.trim_end() == checksum(fields),
        // Files of version 0.3 and older have four fields, and no checksum.
        None => text.trim_end().lines().count() <= 4,
    };
    anyhow::ensure!(is_intact, "the checksum does not match");
    let field = |name: &str| {
        text.lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(' '))
            .with_context(|| format!("`{name}` is missing"))
    };
    let number = |name: &str| -> anyhow::Result<u64> {
        field(name)?.parse().with_context(|| format!("`{name}` is not a number"))
    };
    let shard = match field("shard")? {
        "-" => None,
        _ => Some(ShardId(number("shard")?)),
    };
    let state = NodeState { shard, epoch: Epoch(number("epoch")?) };
    let id = field("id")?.parse().context("`id` is not an id")?;
    Ok((id, Incarnation(number("incarnation")?), state))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(byte: u8) -> NodeId {
        NodeId::from_bytes([byte; 20])
    }

    #[test]
    fn id_persists_and_incarnation_increases() {
        let directory = tempfile::tempdir().unwrap();
        let first = StateFile::open(directory.path(), 7000, id(1)).unwrap();
        assert_eq!(first.member().node, id(1));
        // Simulate a clock that was set back after a later incarnation.
        let later = Incarnation(first.member().incarnation.0 + (1 << 40));
        first.raise_incarnation(later).unwrap();
        let promised = NodeState { shard: Some(ShardId(3)), epoch: Epoch(9) };
        first.write(promised).unwrap();
        let twice = StateFile::open(directory.path(), 7000, id(2)).unwrap_err();
        assert!(twice.to_string().starts_with("another process has locked"), "{twice}");
        drop(first);
        let second = StateFile::open(directory.path(), 7000, id(2)).unwrap();
        assert_eq!(second.member().node, id(1));
        assert!(second.member().incarnation > later);
        assert_eq!(second.state(), promised);
        let other = StateFile::open(directory.path(), 7001, id(2)).unwrap();
        assert_eq!(other.member().node, id(2), "another port is another node");
    }

    #[test]
    fn corrupt_file_fails_startup() {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join("slotward-node-7000.state"), "id 12\n").unwrap();
        let error = StateFile::open(directory.path(), 7000, id(1)).unwrap_err();
        assert!(error.to_string().contains("is damaged"), "{error}");
    }

    #[test]
    fn changed_epoch_is_detected() {
        let directory = tempfile::tempdir().unwrap();
        let path = StateFile::open(directory.path(), 7000, id(1)).unwrap().path;
        let text = fs::read_to_string(&path).unwrap();
        assert!(parse(&text).is_ok());
        assert!(parse(&text.replace("epoch 0", "epoch 8")).is_err());
        assert!(parse(&text.replace("checksum", "checksun")).is_err());
    }
}
