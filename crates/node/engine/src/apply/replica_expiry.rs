//! Expires keys whose TTL was set on a writable replica. The master does not know about them.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use slotward_commands::CommandLookup;
use slotward_keyspace::{Db, DbIndex, ExpiryPolicy, Locked, ValueRef};
use slotward_resp::Args;
use slotward_runtime::clock;
use slotward_types::UnixMillis;

use crate::node::Node;
use crate::worker::Worker;

/// Time slice before yielding to the worker's connections.
const TIME_SLICE: Duration = Duration::from_micros(500);

/// Keys written locally on a replica that may have a TTL, ordered by next check time.
#[derive(Debug, Default)]
pub struct ReplicaExpiry {
    keys: Mutex<BTreeSet<TrackedKey>>,
}

type TrackedKey = (UnixMillis, DbIndex, Vec<u8>);

/// Check time of keys whose expiry time is not known yet.
const CHECK_NOW: UnixMillis = UnixMillis(i64::MIN);

impl ReplicaExpiry {
    /// The number of tracked keys.
    pub fn count(&self) -> usize {
        self.keys.lock().len()
    }

    /// Tracks the keys of a local write.
    #[cold]
    pub(crate) fn track(&self, node: &Node, db: DbIndex, argv: Args<'_>) {
        let CommandLookup::Command(id) = node.commands.find(argv) else { return };
        let mut indexes = Vec::new();
        if node.commands.registry().key_indexes(id, argv, &mut indexes).is_ok() {
            let mut keys = self.keys.lock();
            keys.extend(indexes.into_iter().map(|index| (CHECK_NOW, db, argv[index].to_vec())));
        }
    }

    /// Removes and returns the keys due for a check.
    fn take_due(&self, now: UnixMillis) -> BTreeSet<TrackedKey> {
        let mut keys = self.keys.lock();
        let not_due = keys.split_off(&(now, DbIndex(0), Vec::new()));
        std::mem::replace(&mut *keys, not_due)
    }
}

/// Deletes expired keys and stops tracking keys without a TTL.
pub async fn tick(worker: &Rc<Worker>) {
    let node = &worker.node;
    if node.role.load().is_master() {
        // On a master, active expiry covers all keys.
        node.housekeeping.expiry.on_replica.keys.lock().clear();
        return;
    }
    let mut slice_start = Instant::now();
    for (_, db, key) in node.housekeeping.expiry.on_replica.take_due(clock::unix_now()) {
        if let Some(at) = expire_if_due(worker, db, &key) {
            node.housekeeping.expiry.on_replica.keys.lock().insert((at, db, key));
        }
        if slice_start.elapsed() > TIME_SLICE {
            tokio::task::yield_now().await;
            slice_start = Instant::now();
        }
    }
}

/// Deletes the key or its members if they have expired. Returns the next check time, if a TTL remains.
fn expire_if_due(worker: &Worker, db: DbIndex, key: &[u8]) -> Option<UnixMillis> {
    let node = &worker.node;
    let key = node.keyspace.key(key);
    let _barrier_guard = worker.participant.enter();
    let Some(guard) = node.keyspace.try_lock(key.slot) else { return Some(CHECK_NOW) };
    let mut locked = Locked::from(guard);
    let now = clock::unix_now();
    let live = node.live.load();
    let policy = ExpiryPolicy::Delete;
    let limits = &live.data.limits;
    let mut view = Db::new(node.keyspace, &mut locked, db, now, policy, limits);
    let member_expires_at = view.peek(&key).and_then(ValueRef::next_member_expiry);
    let expires_at = view.expires_at(&key).flatten().into_iter().chain(member_expires_at).min();
    // Do not propagate: sub-replicas receive only the master's stream.
    node.take_expired(&mut view);
    expires_at
}
