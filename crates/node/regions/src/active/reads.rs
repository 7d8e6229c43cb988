//! Tells the other regions which keys clients read, so that no region evicts them as unused. These
//! are hints: they are neither logged nor repeated.

use slotward_crdt::{Access, KeyName};
use slotward_engine::Node;
use slotward_engine::state::regions::reads::ReadKey;
use slotward_engine::worker::Worker;
use slotward_keyspace::{Db, DbIndex, ExpiryPolicy, Locked};
use slotward_runtime::clock;
use tokio::task::yield_now;

const KEYS_PER_YIELD: usize = 512;

/// Counts another region's reads as accesses. A key whose slot is locked is skipped.
pub(super) async fn apply(worker: &Worker, keys: &[ReadKey]) {
    for slice in keys.chunks(KEYS_PER_YIELD) {
        touch(worker, slice);
        yield_now().await;
    }
}

/// Gives keys that a merge has just created the use that they have had in the other region.
pub(super) fn restore(node: &Node, locked: &mut Locked<'static>, accesses: &[(KeyName, Access)]) {
    if accesses.is_empty() {
        return;
    }
    let limits = &node.live.load().data.limits;
    let now = clock::unix_now();
    let mut db = Db::new(node.keyspace, locked, DbIndex(0), now, ExpiryPolicy::Ignore, limits);
    for (key, Access { idle_seconds, count }) in accesses {
        db.select(DbIndex(key.db));
        // A region without an LFU policy has no count.
        let count = Some(*count).filter(|count| *count > 0);
        db.restore_access(&node.keyspace.key(&key.name), Some(*idle_seconds), count);
    }
}

fn touch(worker: &Worker, keys: &[ReadKey]) {
    let _barrier = worker.participant.enter();
    let node = &worker.node;
    let keyspace = node.keyspace;
    let limits = &node.live.load().data.limits;
    let now = clock::unix_now();
    for read in keys.iter().filter(|read| read.db < keyspace.databases()) {
        let key = keyspace.key(&read.name);
        let Some(guard) = keyspace.try_lock(key.slot) else { continue };
        let mut locked = Locked::from(guard);
        let mut db =
            Db::new(keyspace, &mut locked, DbIndex(read.db), now, ExpiryPolicy::Ignore, limits);
        if let Some(own) = db.access_count(&key) {
            db.restore_access(&key, Some(0), Some(own.max(read.count)));
        }
    }
}
