//! The replicated state: the topology, changed by `failover::apply` and by nothing else.
//!
//! The state is in memory. It is recovered from a periodic snapshot and the log after it.
//!
//! ```text
//! snapshot  sealed "SWSN": head_length:u32  head  topology
//! ```
//!
//! **Invariant:** a snapshot is only replaced by a newer one, since the entries that it covers may
//! be purged.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use openraft::alias::{LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf};
use openraft::entry::RaftEntry;
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder, Snapshot, SnapshotMeta};
use slotward_topology::Topology;
use tokio_stream::{Stream, StreamExt};

use super::history::{ClusterHistory, events_in};
use super::{RaftOutcome, TypeConfig, host, stored};
use crate::disk;

pub(crate) const FILE: &str = "snapshot";
const MAGIC: [u8; 4] = *b"SWSN";

/// Called with every applied topology, in order.
pub(crate) type OnApplied = Arc<dyn Fn(Arc<Topology>) + Send + Sync>;

/// The Raft state machine. Shared by clones.
#[derive(Clone)]
pub(crate) struct StateMachine {
    state: Arc<Mutex<State>>,
    /// Held while a snapshot is written: one may be built while another is installed.
    write_lock: Arc<tokio::sync::Mutex<()>>,
    dir: PathBuf,
    on_applied: OnApplied,
}

#[derive(Default)]
struct State {
    last_applied: Option<LogIdOf<TypeConfig>>,
    membership: StoredMembershipOf<TypeConfig>,
    topology: Arc<Topology>,
    history: Arc<ClusterHistory>,
    snapshot: Option<StoredSnapshot>,
}

/// A snapshot.
#[derive(Clone)]
pub(super) struct StoredSnapshot {
    meta: SnapshotMetaOf<TypeConfig>,
    topology: Vec<u8>,
}

impl StateMachine {
    /// Starts from the snapshot in `dir`, if there is one.
    pub(crate) fn open(dir: &Path, on_applied: OnApplied) -> io::Result<StateMachine> {
        let mut state = State::default();
        if let Some(bytes) = disk::read_encrypted(dir, FILE)? {
            let stored = StoredSnapshot::decode(&bytes)?;
            state.restore(stored)?;
        }
        let state = Arc::new(Mutex::new(state));
        Ok(StateMachine { state, write_lock: Arc::default(), dir: dir.to_owned(), on_applied })
    }

    /// The current topology.
    pub(crate) fn topology(&self) -> Arc<Topology> {
        Arc::clone(&self.lock().topology)
    }

    /// The committed cluster history.
    pub(crate) fn history(&self) -> Arc<ClusterHistory> {
        Arc::clone(&self.lock().history)
    }

    /// The id of the last applied entry.
    pub(crate) fn applied(&self) -> Option<LogIdOf<TypeConfig>> {
        self.lock().last_applied
    }

    /// The members as of the last entry that was applied.
    pub(super) fn membership(&self) -> StoredMembershipOf<TypeConfig> {
        self.lock().membership.clone()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("the lock is not poisoned")
    }

    fn apply_one(&self, entry: &openraft::alias::EntryOf<TypeConfig>) -> RaftOutcome {
        let mut state = self.lock();
        let id = entry.log_id();
        state.last_applied = Some(id);
        match &entry.payload {
            EntryPayload::Blank => {}
            EntryPayload::Membership(membership) => {
                state.membership =
                    StoredMembershipOf::<TypeConfig>::new(Some(id), membership.clone());
            }
            EntryPayload::Normal(proposal) => {
                if let Some(events) = events_in(&proposal.0) {
                    Arc::make_mut(&mut state.history).add(id.index(), events);
                    return Ok(state.topology.version);
                }
                let topology = Arc::make_mut(&mut state.topology);
                slotward_failover::apply(topology, id.index(), &proposal.0)?;
                let topology = Arc::clone(&state.topology);
                drop(state);
                // A no-op entry does not create a new version.
                let version = topology.version;
                (self.on_applied)(topology);
                return Ok(version);
            }
        }
        Ok(state.topology.version)
    }

    /// Captures the applied state as a snapshot.
    pub(super) fn capture(&self) -> io::Result<StoredSnapshot> {
        let (meta, topology, history) = {
            let state = self.lock();
            let last_membership = state.membership.clone();
            let meta = SnapshotMeta { last_log_id: state.last_applied, last_membership };
            (meta, Arc::clone(&state.topology), Arc::clone(&state.history))
        };
        let topology = stored::encode(&topology, &history)?;
        Ok(StoredSnapshot { meta, topology })
    }

    /// Persists and caches a snapshot, unless the current snapshot is at least as new. Returns the
    /// newer of the two.
    pub(super) async fn store(&self, stored: StoredSnapshot) -> io::Result<StoredSnapshot> {
        let _guard = self.write_lock.lock().await;
        let current = self.lock().snapshot.clone();
        if let Some(current) =
            current.filter(|current| current.meta.last_log_id >= stored.meta.last_log_id)
        {
            return Ok(current);
        }
        let dir = self.dir.clone();
        let bytes = stored.encode()?;
        host::write_file(move || disk::replace_encrypted(&dir, FILE, &bytes)).await?;
        self.lock().snapshot = Some(stored.clone());
        Ok(stored)
    }
}

impl State {
    fn restore(&mut self, stored: StoredSnapshot) -> io::Result<()> {
        let (topology, history) = stored::decode(&stored.topology)?;
        self.topology = Arc::new(topology);
        // A leader of an older version sends no history. Keep the local one.
        if let Some(history) = history {
            self.history = Arc::new(history);
        }
        self.last_applied = stored.meta.last_log_id;
        self.membership = stored.meta.last_membership.clone();
        self.snapshot = Some(stored);
        Ok(())
    }
}

impl StoredSnapshot {
    fn encode(&self) -> io::Result<Vec<u8>> {
        let head = postcard::to_vec(&self.meta).map_err(io::Error::other)?;
        let mut body = (head.len() as u32).to_le_bytes().to_vec();
        body.extend_from_slice(&head);
        body.extend_from_slice(&self.topology);
        Ok(disk::seal(MAGIC, &body))
    }

    fn decode(bytes: &[u8]) -> io::Result<StoredSnapshot> {
        let damaged = || io::Error::new(io::ErrorKind::InvalidData, "not an intact snapshot");
        let body = disk::unseal(MAGIC, bytes)?;
        let (length, body) = body.split_at_checked(4).ok_or_else(damaged)?;
        let length = u32::from_le_bytes(length.try_into().expect("4 bytes")) as usize;
        let (meta, topology) = body.split_at_checked(length).ok_or_else(damaged)?;
        Ok(StoredSnapshot { meta: decode(meta)?, topology: topology.to_vec() })
    }
}

fn decode<T: serde::de::DeserializeOwned>(bytes: &[u8]) -> io::Result<T> {
    postcard::from_bytes(bytes).map_err(|e| io::Error::new(io::ErrorKind::InvalidData, e))
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = Vec<u8>;
    type SnapshotBuilder = StateMachine;

    async fn applied_state(
        &mut self,
    ) -> Result<(Option<LogIdOf<TypeConfig>>, StoredMembershipOf<TypeConfig>), io::Error> {
        let state = self.lock();
        Ok((state.last_applied, state.membership.clone()))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            let outcome = self.apply_one(&entry);
            if let Some(responder) = responder {
                responder.send(outcome);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self::SnapshotBuilder {
        self.clone()
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMetaOf<TypeConfig>,
        snapshot: Vec<u8>,
    ) -> Result<(), io::Error> {
        let stored = StoredSnapshot { meta: meta.clone(), topology: snapshot };
        let topology = Arc::new(stored::decode(&stored.topology)?.0);
        self.store(stored.clone()).await?;
        self.lock().restore(stored)?;
        (self.on_applied)(topology);
        Ok(())
    }

    async fn get_current_snapshot(
        &mut self,
    ) -> Result<Option<SnapshotOf<TypeConfig, Vec<u8>>>, io::Error> {
        let stored = self.lock().snapshot.clone();
        Ok(stored.map(|stored| Snapshot { meta: stored.meta, snapshot: stored.topology }))
    }
}

impl RaftSnapshotBuilder<TypeConfig> for StateMachine {
    type SnapshotData = Vec<u8>;

    async fn build_snapshot(&mut self) -> Result<SnapshotOf<TypeConfig, Vec<u8>>, io::Error> {
        let StoredSnapshot { meta, topology } = self.store(self.capture()?).await?;
        Ok(Snapshot { meta, snapshot: topology })
    }
}
