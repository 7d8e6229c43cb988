//! Measures the keys of a set of slots, before they are copied.
//!
//! An average per slot or key would not do: one hash tag, or one key, can hold most of a node's data.

use slotward_engine::worker::Worker;
use slotward_keyspace::{Db, DbIndex, ExpiryPolicy, Locked};
use slotward_runtime::clock;
use slotward_topology::SlotRanges;

/// Entries measured per lock acquisition.
const ENTRIES_PER_LOCK: usize = 1024;

/// The keys of some slots, across all databases.
#[derive(Debug, Clone, Copy, Default)]
pub struct Measured {
    /// Their number.
    pub keys: u64,
    /// The size of their keys and values.
    pub bytes: u64,
}

/// Measures the slots, and lets the thread's other tasks run meanwhile.
pub async fn slots(worker: &Worker, slots: &SlotRanges) -> Measured {
    let keyspace = worker.node.keyspace;
    let live = worker.node.live.load_full();
    let now = clock::unix_now();
    let mut total = Measured::default();
    for db in (0..keyspace.databases()).map(DbIndex) {
        for slot in slots.slots().filter(|slot| keyspace.is_slot_used(db, *slot)) {
            let mut next = Some(0);
            while let Some(cursor) = next {
                tokio::task::yield_now().await;
                let (_barrier, guard) = worker.lock(slot).await;
                let mut locked = Locked::from(guard);
                let limits = &live.data.limits;
                let mut view =
                    Db::new(keyspace, &mut locked, db, now, ExpiryPolicy::Ignore, limits);
                if cursor == 0 {
                    total.keys += view.slot_len(slot) as u64;
                }
                let (bytes, cursor) = view.measure_slot(slot, cursor, ENTRIES_PER_LOCK);
                total.bytes += bytes as u64;
                next = (cursor != 0).then_some(cursor);
            }
        }
    }
    total
}
