//! What a node keeps on its disk: who it is, which run this is, the highest epoch it has promised.
//!
//! **Invariant:** a file is replaced as a whole, and what replaced it is on disk, with its folder,
//! before anybody is told so. Only on a full disk is it overwritten in place, within one sector.

use std::fs::{self, File, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use anyhow::Context;
use parking_lot::Mutex;
use slotward_failover::NodeState;
use slotward_topology::{Member, ShardId};
use slotward_types::{Epoch, Incarnation, NodeId};

use crate::platform::clock;

/// Random values that an incarnation has for each millisecond. It stays below 2^53, for readers of JSON.
const RUNS_PER_MS: u64 = 1024;

/// A node's memory of itself.
#[derive(Debug)]
pub(super) struct StateFile {
    path: PathBuf,
    member: Member,
    state: NodeState,
    /// What the file was last to hold: the promise, and the incarnation that the next run has to exceed.
    written: Mutex<(NodeState, Incarnation)>,
    /// Held for as long as the process lives: two processes must not be the same node.
    _lock: File,
}

impl StateFile {
    /// Reads the file of the node at `port` in `dir`, or makes a new node; raises the incarnation and
    /// has it on disk before it returns. `new_id` names a node that has no file yet.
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
        // From the clock and not from the file alone: a copy of the folder must not repeat a run.
        let random = u64::from_le_bytes(slotward_system::random_bytes()?) % RUNS_PER_MS;
        let next =
            (clock::unix_now().0.unsigned_abs() * RUNS_PER_MS).max(incarnation.0.saturating_add(1));
        let member = Member { node: id, incarnation: Incarnation(next.saturating_add(random)) };
        let written = Mutex::new((state, member.incarnation));
        let file = StateFile { path, member, state, written, _lock: lock };
        file.write(state).with_context(|| format!("cannot write {}", file.path.display()))?;
        Ok(file)
    }

    /// This run of this node.
    pub(super) fn member(&self) -> Member {
        self.member
    }

    /// What it had promised before.
    pub(super) fn state(&self) -> NodeState {
        self.state
    }

    /// Puts the promise on disk.
    pub(super) fn write(&self, state: NodeState) -> std::io::Result<()> {
        self.change(|(kept, _)| *kept = state)
    }

    /// Has the next run exceed this incarnation, whatever the clock says.
    pub(super) fn raise_past(&self, incarnation: Incarnation) -> std::io::Result<()> {
        self.change(|(_, kept)| *kept = incarnation.max(*kept))
    }

    fn change(&self, change: impl FnOnce(&mut (NodeState, Incarnation))) -> std::io::Result<()> {
        let mut written = self.written.lock();
        change(&mut written);
        let (state, incarnation) = *written;
        let shard = state.shard.map_or_else(|| "-".to_owned(), |shard| shard.to_string());
        let text = format!(
            "id {}\nincarnation {}\nshard {shard}\nepoch {}\n",
            self.member.node, incarnation.0, state.epoch
        );
        match slotward_system::replace(&self.path, text.as_bytes()) {
            Err(error) if is_full(&error) && self.path.exists() => self.overwrite(text),
            replaced => replaced,
        }
    }

    /// Needs no new block, so a node with a full disk can still hand over and follow.
    fn overwrite(&self, text: String) -> std::io::Result<()> {
        let file = OpenOptions::new().write(true).open(&self.path)?;
        let mut bytes = text.into_bytes();
        bytes.resize(bytes.len().max(file.metadata()?.len() as usize), b'\n');
        file.write_all_at(&bytes, 0)?;
        file.sync_all()
    }
}

fn is_full(error: &std::io::Error) -> bool {
    matches!(error.kind(), std::io::ErrorKind::StorageFull | std::io::ErrorKind::QuotaExceeded)
}

fn lock(path: &Path) -> anyhow::Result<File> {
    let lock = OpenOptions::new()
        .create(true)
        .truncate(false)
        .write(true)
        .open(path)
        .with_context(|| format!("cannot open {}", path.display()))?;
    lock.try_lock().with_context(|| format!("another process runs with {}", path.display()))?;
    Ok(lock)
}

fn parse(text: &str) -> anyhow::Result<(NodeId, Incarnation, NodeState)> {
    let field = |name: &str| {
        text.lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(' '))
            .with_context(|| format!("`{name}` is missing"))
    };
    let number = |name: &str| -> anyhow::Result<u64> {
        field(name)?.parse().with_context(|| format!("`{name}` is no number"))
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

    struct Folder(PathBuf);

    impl Folder {
        fn new(name: &str) -> Self {
            let path = std::env::temp_dir().join(format!("slotward-{name}-{}", std::process::id()));
            fs::create_dir_all(&path).unwrap();
            Folder(path)
        }
    }

    impl Drop for Folder {
        fn drop(&mut self) {
            fs::remove_dir_all(&self.0).unwrap();
        }
    }

    fn id(byte: u8) -> NodeId {
        NodeId::from_bytes([byte; 20])
    }

    #[test]
    fn a_node_remembers_itself_and_each_run_has_a_higher_number() {
        let folder = Folder::new("state");
        let first = StateFile::open(&folder.0, 7000, id(1)).unwrap();
        assert_eq!(first.member().node, id(1));
        // As if the clock had been set back since a later run.
        let later = Incarnation(first.member().incarnation.0 + (1 << 40));
        first.raise_past(later).unwrap();
        let promised = NodeState { shard: Some(ShardId(3)), epoch: Epoch(9) };
        first.write(promised).unwrap();
        let twice = StateFile::open(&folder.0, 7000, id(2)).unwrap_err();
        assert!(twice.to_string().starts_with("another process runs with"), "{twice}");
        drop(first);
        let second = StateFile::open(&folder.0, 7000, id(2)).unwrap();
        assert_eq!(second.member().node, id(1));
        assert!(second.member().incarnation > later);
        assert_eq!(second.state(), promised);
        let other = StateFile::open(&folder.0, 7001, id(2)).unwrap();
        assert_eq!(other.member().node, id(2), "another port is another node");
    }

    #[test]
    fn a_damaged_file_ends_the_start() {
        let folder = Folder::new("damaged");
        fs::write(folder.0.join("slotward-node-7000.state"), "id 12\n").unwrap();
        let error = StateFile::open(&folder.0, 7000, id(1)).unwrap_err();
        assert!(error.to_string().contains("is damaged"), "{error}");
    }
}
