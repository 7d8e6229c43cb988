//! The thread that frees segments, by moving their last values to a new one, and merges patches.

use std::ops::ControlFlow;
use std::time::Duration;

use slotward_engine::hooks::tier::{lock_briefly, view};
use slotward_engine::memory::eviction::RETRY_DELAY;
use slotward_engine::node::Node;
use slotward_keyspace::DbIndex;
use slotward_runtime::barrier::Participant;
use slotward_runtime::threads::{Yielder, pin_to_cpus};
use slotward_tier::{AppendError, Item, Location, Store};
use slotward_types::{UnixMillis, slot_of};

const IDLE_INTERVAL: Duration = Duration::from_millis(100);

pub(super) fn run(node: &Node) {
    pin_to_cpus(&node.live.load().settings.bio_cpulist);
    let tier = node.tier().expect("the tier is open");
    let store = &tier.store;
    let participant = node.barrier.participant();
    let mut yielder = Yielder::new();
    while !node.process.shutdown.is_stopping() {
        // Without a segment to fill, the victim would be read in vain.
        let Some(victim) = store.next_victim().filter(|_| store.can_compact()) else {
            if !merge_patches(node, &participant, store) {
                tier.compactor_wakeup.wait(Some(IDLE_INTERVAL));
            }
            continue;
        };
        victim.scan(|location, item| {
            yielder.maybe_yield();
            move_record(node, &participant, location, item)
        });
        // The segment is free now, unless a snapshot still needs it.
        tier.spooler_wakeup.notify();
        tier.wakeup.notify();
    }
}

/// Writes patched values whole, while patches use too much memory. Returns whether that freed any.
fn merge_patches(node: &Node, participant: &Participant, store: &Store) -> bool {
    if !store.should_merge() {
        return false;
    }
    let bytes_before = store.patch_bytes();
    for location in store.records_to_merge() {
        let flow = location.read_stored(|item| move_record(node, participant, &location, item));
        if flow.is_break() || !store.should_merge() {
            break;
        }
    }
    store.patch_bytes() < bytes_before
}

/// Moves a record if it is live. Waits for its slot and for the disk with nothing locked.
fn move_record(
    node: &Node,
    participant: &Participant,
    location: &Location,
    item: Item<'_>,
) -> ControlFlow<()> {
    let attempt = || {
        let _barrier_guard = participant.enter();
        let mut locked = lock_briefly(node, slot_of(item.key)).ok_or(AppendError::Busy)?;
        let live = node.live.load();
        view(node, &live, &mut locked, DbIndex(0), UnixMillis(0)).move_record(location, item)
    };
    while !node.process.shutdown.is_stopping() {
        match attempt() {
            Ok(()) => return ControlFlow::Continue(()),
            Err(AppendError::Busy) => std::thread::sleep(RETRY_DELAY),
            Err(AppendError::Full | AppendError::TooLarge) => break,
        }
    }
    ControlFlow::Break(())
}
